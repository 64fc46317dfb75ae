"""`coterie fifos`."""

from __future__ import annotations

from pathlib import Path

from tests.cli.machine import Shell, serving


def test_wait_waits_by_default(tmp_path: Path) -> None:
    with serving(skips_waits=True) as endpoint:
        shell = Shell(endpoint, tmp_path)
        shell.line("coterie fifos new --name q")
        for name in "AB":
            shell.line(f"{name}=$(coterie fifos ticket q --note deploy-{name} -o name)")
        assert "deploy-B" in shell.line("coterie fifos show q").out
        assert shell.line("coterie fifos wait q $B --wait 0").code == 1
        assert shell.line("coterie fifos wait q $B").code == 0
        assert shell.line("coterie fifos extend q $A").code == 3
