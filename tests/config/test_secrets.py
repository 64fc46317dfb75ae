"""Replacing the secrets of a running node."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.config.loading import load
from coterie.config.secrets import Secrets
from coterie.config.settings import ConfigError

OLD, NEW = b"the old secret of this cluster", b"the new secret of this cluster"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "secret").write_bytes(OLD)
    return tmp_path / "secret"


def secrets_in(file: Path) -> Secrets:
    return Secrets(load({"node": "n1", "data": "d", "secret_file": str(file)}, {}))


def test_a_changed_file_changes_the_list_that_is_in_use(file: Path) -> None:
    secrets = secrets_in(file)
    in_use = secrets.keys
    assert (secrets.renew(), in_use) == (False, [OLD])
    file.write_bytes(NEW + b"\n" + OLD)
    assert (secrets.renew(), in_use) == (True, [NEW, OLD])
    assert not secrets.renew()


def test_a_secret_from_the_environment_never_changes() -> None:
    secrets = Secrets(load({"node": "n1", "data": "d"}, {"COTERIE_SECRET": OLD.decode()}))
    assert (secrets.renew(), secrets.keys) == (False, [OLD])


def test_each_error_is_reported_and_keeps_the_old_secret(file: Path) -> None:
    secrets = secrets_in(file)

    def refuses(problem: str) -> None:
        for _ in range(2):
            with pytest.raises(ConfigError, match=f'secret_file: "{file}" .*{problem}'):
                secrets.renew()
        assert secrets.keys == [OLD]

    file.write_bytes(b"short")
    refuses("of 5 characters")
    file.unlink()
    refuses("cannot be read")
    file.write_bytes(OLD)
    assert not secrets.renew()
    file.unlink()
    refuses("cannot be read")
