"""The text files of nodes and clients, as editors save them."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.credentials import credentials_in
from coterie.config.loading import load
from coterie.config.settings import ConfigError
from coterie.config.values import read_secrets
from coterie.fronts.gate.page import WaitingPage

SECRET = "the secret of this cluster"


def node_in(file: Path) -> str:
    return load({"data": "d"}, {}, file=file).node


READERS = [
    (node_in, 'node = "n1"\r\n', "n1"),
    (read_secrets, f"{SECRET}\r\n", (SECRET,)),
    (authorization, "ct_x\r\n", {"Authorization": "Bearer ct_x"}),
    (lambda file: WaitingPage(file)._template.template, "<p>", "<p>"),
]


@pytest.mark.parametrize(("read", "text", "result"), READERS)
def test_a_file_is_utf_8_with_or_without_a_mark(
    tmp_path: Path, read: Callable[[Path], object], text: str, result: object
) -> None:
    file = tmp_path / "file"
    file.write_bytes(text.encode("utf-8-sig"))
    assert read(file) == result
    file.write_bytes(text.encode("utf-16"))
    with pytest.raises((ConfigError, ValueError), match="is not UTF-8 text .*; save it as UTF-8"):
        read(file)
    with file.open("wb") as opened:
        opened.truncate(17 << 20)
    with pytest.raises((ConfigError, ValueError), match="is larger than"):
        read(file)


def test_a_secret_after_a_mark_is_masked(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(SECRET.encode("utf-8-sig"))
    assert SECRET in credentials_in({"COTERIE_SECRET_FILE": str(tmp_path / "secret")})


def test_a_mark_after_an_empty_line_stays_in_the_secret(tmp_path: Path) -> None:
    """The upgrade from 0.6.0 uses this to keep a secret that begins with a mark."""
    (tmp_path / "secret").write_bytes(b"\n" + SECRET.encode("utf-8-sig"))
    assert read_secrets(tmp_path / "secret") == (f"\ufeff{SECRET}",)


@pytest.mark.parametrize(
    ("text", "problem"),
    [("node = " + "[" * 5_000, "nested too deeply"), ("node" + ".a" * 1_500 + " = 1", "node|deep")],
    ids=["lists", "tables"],
)
def test_deep_settings_are_refused(tmp_path: Path, text: str, problem: str) -> None:
    (tmp_path / "file").write_text(text)
    with pytest.raises(ConfigError, match=problem):
        node_in(tmp_path / "file")


def test_a_secret_of_random_bytes_is_refused() -> None:
    secret = os.fsdecode(b"\xff" * 32)
    with pytest.raises(ConfigError, match="secret: .* is not UTF-8 text"):
        load({"node": "n1", "data": "d"}, {"COTERIE_SECRET": secret})
