"""`coterie backup -`."""

from __future__ import annotations

import io
from types import SimpleNamespace
from typing import Any

import pytest

from coterie.cli.admin import backup
from tests.cli.machine import Shell


class InterruptedPipe(io.BytesIO):
    """Accepts only a part of each write, as an unbuffered pipe does if its writer is stopped."""

    def write(self, data: Any) -> int:
        return super().write(data[:10])


def test_a_partial_write_is_continued(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = InterruptedPipe()
    monkeypatch.setattr(backup, "sys", SimpleNamespace(stdout=SimpleNamespace(buffer=pipe)))
    assert shell.run("backup", "-").code == 0
    (shell.folder / "piped").write_bytes(pipe.getvalue())
    verified = shell.run("backup", "verify", "piped")
    assert verified.code == 0, verified.err
