"""The Tab key in real shells. Any client can choose a name, so a name must not become shell code."""

from __future__ import annotations

import asyncio
import os
import pty
import shlex
from pathlib import Path

import pytest

from jepsen.tools import debian_programs
from tests.cli.machine import Shell
from tests.cli.running import COMMAND, clean_environ, coterie, seen_at

pytestmark = pytest.mark.long

SHELLS = {
    "bash": (["--norc", "-i"], 'eval "$(coterie completion bash)"'),
    "zsh": (["-f", "-i"], 'autoload compinit; compinit -u -D; eval "$(coterie completion zsh)"'),
    "fish": (["--no-config", "-i"], "coterie completion fish | source"),
}
NIGHTLY = "nightly $(touch ran)"
ODD = "odd `touch ran`; \\ !! * a,b:c=d@e {f,g} é \"h\" 'i'"
QUOTED = "'$(touch ran)'"
# Pairs of what the user types, and the only name that it can mean.
CASES = {
    "mail": [
        *[(f"{quote}ni\t", NIGHTLY) for quote in ("", "'", '"')],
        *[(f"{quote}od\t", ODD) for quote in ("", "'", '"')],
        ("two\t1\t", "two: words 1 $x"),
        ("g\t", "g*"),
    ],
    "quote": [(f"{quote}\t", QUOTED) for quote in ("", "'", '"')],
    "options": [("\t", "plain")],
}
# Further names in the cluster.
OTHERS = {"mail": ["two: words 2"], "quote": [], "options": ["--endpoints=127.0.0.1:1", "~/a"]}


@pytest.mark.parametrize("tubes", CASES)
@pytest.mark.parametrize("kind", SHELLS)
async def test_a_name_becomes_one_argument(
    shell: Shell, tmp_path: Path, kind: str, tubes: str
) -> None:
    if (path := debian_programs.find(kind)) is None:
        pytest.skip(f"{kind} is missing; install micromamba, and run `make programs`")
    for name in {name for _, name in CASES[tubes]} | {*OTHERS[tubes]}:
        assert shell.run("jobs", "put", "--", name, "body").code == 0
    (tmp_path / "glob").touch()
    # This program completes as the real one does, with time for a slow machine. It prints the arguments of `jobs`.
    (program := tmp_path / "coterie").write_text(f"""#!/bin/sh
        [ "$1" = jobs ] && shift 2 && printf '%s\\n' "$@" > arguments && echo finished && exit
        exec {shlex.quote(COMMAND[0])} -c 'from coterie.cli.support import completion as c; c.TIMEOUT_MS = 60_000
from coterie.__main__ import main; main()' "$@"
    """)
    program.chmod(0o755)
    environ = clean_environ(
        COTERIE_ENDPOINTS=shell.endpoint,
        PATH=f"{tmp_path}:{os.environ['PATH']}",
        HOME=str(tmp_path),
        LC_ALL="C.UTF-8",
        TERM="dumb",
    )
    options, setup = SHELLS[kind]
    ours, theirs = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    start = ("setsid", "--ctty", str(path))

    async def enter(line: str) -> None:
        os.write(ours, f"{line}\r".encode())
        await asyncio.wait_for(seen_at(ours, b"finished"), 60)

    try:
        async with coterie(*options, program=start, environ=environ, cwd=tmp_path, **streams):
            await enter(f"{setup}; coterie jobs peek")
            for typed, name in CASES[tubes]:
                # In fish, click completes nothing after a lone quote.
                if kind == "fish" and typed in {"'\t", '"\t'}:
                    continue
                await enter(f"coterie jobs peek {typed}")
                assert not (tmp_path / "ran").exists(), typed
                assert (tmp_path / "arguments").read_text().splitlines() == [name], typed
    finally:
        os.close(ours)
        os.close(theirs)
