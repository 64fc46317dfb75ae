"""Run the examples of a page in a shell, one after the other.

The shell is bash, and its variables exist for the whole page. `coterie` and `python` are run by
`tests/cli/forker.py`. `python3` is a child of the shell, for examples that send it a signal.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Self

from coterie.launcher import processes

# A limit for commands that hang. One line of a page can wait a minute for each of several nodes.
ONE_COMMAND_S_MAX = 300.0
# A limit for programs that run until Ctrl-C, and never print what the page shows.
OUTPUT_WITHIN_S = 90.0

FUNCTIONS = """
ask_forker() {
    local at code
    at=$(mktemp "$DESK/request.XXXXXXXX")
    mkfifo "$at.end"
    { printf '%s\\0' "/proc/$BASHPID/fd" "$PWD" "$#" "$@"; env --null; } > "$at"
    # In a shell of its own: it is our standard output that the forker takes over.
    (printf '%s\\n' "$at" > "$DESK/door")
    { read -r _; read -r code; } < "$at.end"
    return "$code"
}
coterie() {
    # A provider runs in the background, and gets the signals for its job.
    if [ "$1" = provide ] && [ $BASHPID != $$ ]; then exec python3 -m coterie "$@"; fi
    ask_forker coterie "$@"
}
python() { ask_forker python "$@"; }
code=0
"""


class Ran(NamedTuple):
    """The exit code and output of a command."""

    code: int
    printed: str


class Shell:
    """A bash process. Use it as an async context manager.

    Args:
        pipes: folder of the forker.
        folder: working directory.
        variables: environment.
    """

    def __init__(self, pipes: Path, folder: Path, variables: dict[str, str]):
        self._pipes = pipes
        self._folder = folder
        self._variables = variables
        self._numbers = itertools.count()
        self._process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> Self:
        inherited = {key: os.environ[key] for key in ("PATH", "HOME", "LANG") if key in os.environ}
        inherited["PATH"] = f"{Path(sys.executable).parent}:{inherited['PATH']}"
        self._process = await asyncio.create_subprocess_exec(
            "bash",
            "--norc",
            "--noprofile",
            cwd=self._folder,
            env=inherited | {"DESK": str(self._pipes), "NO_COLOR": "1"} | self._variables,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            # Background processes are in the same group, and end with it.
            process_group=0,
            preexec_fn=processes.dies_with_parent(),
        )
        self._send(FUNCTIONS)
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._process is not None
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        await self._process.communicate()

    async def run_until(self, command: str, is_enough: Callable[[str], bool]) -> Ran:
        """Run one program until its output is enough, or it ends. Then press Ctrl-C, and wait for its end."""
        printed = self._new_file()
        printed.touch()
        # Without `env`, a process in the background would ignore SIGINT.
        await self.run(
            f'env --default-signal=INT PYTHONUNBUFFERED=1 {command} >> "{printed}" 2>&1 &'
        )
        deadline = time.monotonic() + OUTPUT_WITHIN_S
        while not is_enough(printed.read_text()) and time.monotonic() < deadline:
            if (await self.run("kill -0 $!")).code != 0:
                break
            await asyncio.sleep(0.1)
        ended = await self.run("kill -INT $!; wait $!")
        return Ran(ended.code, printed.read_text())

    async def run(self, command: str) -> Ran:
        """Run a command. `$?` has the exit code of the previous one."""
        assert self._process is not None
        assert self._process.stdout is not None
        printed = self._new_file()
        self._send(
            f'(exit $code); {{ {command}\n}} >> "{printed}" 2>&1 < /dev/null; code=$?; echo $code\n'
        )
        try:
            async with asyncio.timeout(ONE_COMMAND_S_MAX):
                response = await self._process.stdout.readline()
        except TimeoutError:
            raise AssertionError(f"it does not end: {command}\n{printed.read_text()}") from None
        assert response.strip().isdigit(), f"it ended the shell: {command}"
        return Ran(int(response), printed.read_text(encoding="utf-8", errors="replace"))

    def _new_file(self) -> Path:
        return self._pipes / f"printed.{self._folder.name}.{next(self._numbers)}"

    def _send(self, text: str) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(text.encode())
