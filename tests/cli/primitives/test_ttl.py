"""`--ttl` instead of a session."""

from __future__ import annotations

import json

import pytest

from tests.cli.machine import Shell
from tests.cli.primitives.test_revoke import prepare


@pytest.mark.parametrize("acquire", ["locks acquire", "semaphores acquire", "resources claim"])
def test_a_ttl_takes_precedence_over_the_session_in_the_environment(
    shell: Shell, acquire: str
) -> None:
    inherited = prepare(shell).variables["COTERIE_SESSION"]
    assert shell.run(*acquire.split(), "x", "--ttl=5m", f"--session={inherited}").code == 2
    session = json.loads(shell.line(f"coterie {acquire} x --ttl 5m -o json").out)["session"]
    assert session != inherited
    assert (
        json.loads(shell.line(f"coterie sessions show {session} -o json").out)["ttl_ms"] == 300_000
    )


def test_an_acquire_needs_a_session_or_a_ttl(shell: Shell) -> None:
    ran = shell.run("locks", "acquire", "x")
    assert ran.code == 2
    assert "Missing option '--session' or '--ttl'" in ran.err
