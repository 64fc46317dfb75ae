"""`coterie backup` with unusual files and nodes."""

from __future__ import annotations

import io
from types import SimpleNamespace
from typing import Any

import pytest

from coterie.cli.admin import backup
from coterie.storage import snapshots
from coterie.version import FORMAT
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


def test_another_format_is_not_requested_again(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert shell.run("backup", "./old").code == 0
    responses = [[(shell.folder / "old").read_bytes()]]
    monkeypatch.setattr(backup, "_pieces", lambda _: responses.pop())
    monkeypatch.setattr(snapshots, "FORMAT", FORMAT + 1)
    ran = shell.run("backup", "./new")
    assert (ran.code, "has format" in ran.err, "another backup" in ran.err) == (4, True, False), ran
