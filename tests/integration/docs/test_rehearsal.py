"""Run the page "Maintenance rehearsal" with this version and a later one."""

from __future__ import annotations

import contextlib
import shutil
import sys
from pathlib import Path

import pytest

from jepsen.ports import claimed_ports
from jepsen.versions import LATER, copy_with
from tests.docs.pages import ROOT, blocks_of, text_of
from tests.integration.docs.examples import Place, run_console
from tests.integration.docs.shell import Shell

PAGE = "rehearsal.md"
PORTS = [str(first + number) for first in (7100, 7200) for number in range(1, 7)]


@pytest.mark.alone
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
async def test_the_rehearsal_works(tmp_path: Path) -> None:
    """`old` is this version, and `new` is a changed copy."""
    install(tmp_path / "old", ROOT / "cluster")
    install(tmp_path / "new", copy_with(tmp_path / "later", LATER))
    with contextlib.ExitStack() as claims:
        ports = map(str, claimed_ports(len(PORTS), claims))
        place = Place(dict(zip(PORTS, ports, strict=True)))
        async with Shell(tmp_path, tmp_path, {}) as shell:
            for block in blocks_of(PAGE, text_of(PAGE)):
                if block.language == "python":
                    (tmp_path / "clients.py").write_text(block.text, encoding="utf-8")
                elif block.is_run:
                    await run_console(block, shell, place)


def install(folder: Path, source: Path) -> None:
    """Make a folder with the commands of an environment for this version."""
    (folder / "bin").mkdir(parents=True)
    for name, arguments in (("python", ""), ("coterie", " -m coterie")):
        command = folder / "bin" / name
        command.write_text(
            f'#!/bin/sh\nPYTHONPATH="{source}" exec "{sys.executable}" -P{arguments} "$@"\n'
        )
        command.chmod(0o755)
