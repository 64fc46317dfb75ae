"""Run the programs of recipes in separate processes.

Each program is the leader of a process group, and writes to a file. The warning filters of pytest
do not apply to it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import aiohttp

from jepsen.progress import progress, until
from tests.integration.cluster import NAMES, Cluster

ROOT = Path(__file__).parents[3]
RECIPES = ROOT / "docs" / "recipes"
# Amount of output to show if a test fails.
TAIL = 6_000


class Program:
    """A running program and its process group.

    Attributes:
        name: for messages.
        pid: of the first process, and of the group.
    """

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: Path):
        self.name = name
        self.pid = process.pid
        self._process = process
        self._log = log

    @property
    def output(self) -> str:
        """Return its whole output."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    @property
    def is_running(self) -> bool:
        """Return whether the first process is running."""
        return self._process.returncode is None

    def signal(self, number: int) -> None:
        """Send a signal to the first process."""
        self._process.send_signal(number)

    def signal_group(self, number: int) -> None:
        """Send a signal to the group, as terminals and service managers do."""
        os.killpg(self.pid, number)

    async def ended(self) -> int:
        """Wait for the end of the first process, and return its exit code."""
        code = await self._process.wait()
        progress.mark()
        return code

    async def until_printed(self, pattern: str) -> re.Match[str]:
        """Wait until the output matches."""

        async def found() -> re.Match[str] | None:
            match = re.search(pattern, self.output)
            if match is None and not self.is_running:
                raise AssertionError(f"{self.name} ended before it said {pattern!r}")
            return match

        match = await until(found, f"{pattern!r} of {self.name}")
        progress.mark()
        return match

    async def end(self) -> None:
        """Kill the group, and wait until all processes have ended."""
        self._kill_group()
        await self._process.wait()

        async def is_gone() -> bool:
            try:
                os.killpg(self.pid, signal.SIGKILL)
            except ProcessLookupError:
                return True
            return False

        await until(is_gone, f"the end of {self.name}")

    def _kill_group(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)


class Programs:
    """Runs programs of a recipe with a cluster.

    Args:
        recipe: the folder in which the programs run, relative to the recipes or absolute.
        folder: for their output.
    """

    def __init__(self, cluster: Cluster, recipe: str, folder: Path):
        self.folder = folder
        self.endpoints = ",".join(cluster.members[name].url for name in NAMES)
        self._home = RECIPES / recipe
        self._shims = folder / "bin"
        self._running: list[Program] = []

    async def __aenter__(self) -> Programs:
        self._shims.mkdir()
        # The same commands as in an installed distribution, for this checkout.
        self.install("coterie", f'exec "{sys.executable}" -m coterie "$@"')
        return self

    async def __aexit__(self, *_: object) -> None:
        for program in reversed(self._running):
            await program.end()
            print(f"--- {program.name} said:\n{program.output[-TAIL:]}")

    def install(self, name: str, script: str) -> None:
        """Add a command to the PATH of the programs."""
        shim = self._shims / name
        shim.write_text(f"#!/bin/sh\n{script}\n")
        shim.chmod(0o755)

    def environ(self, more: Mapping[str, str]) -> dict[str, str]:
        """Return this environment without settings of Coterie, with the address of the cluster and
        more.
        """
        kept = {key: value for key, value in os.environ.items() if not key.startswith("COTERIE_")}
        return {
            **kept,
            "COTERIE_ENDPOINTS": self.endpoints,
            "PATH": f"{self._shims}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": f"{ROOT / 'cluster'}:{ROOT}",
            "PYTHONUNBUFFERED": "1",
            # Do not write into the folders of recipes.
            "PYTHONDONTWRITEBYTECODE": "1",
            "HOME": str(self.folder),
            **more,
        }

    async def start(self, name: str, *arguments: str | Path, **environ: str) -> Program:
        """Start a program, and end it after the block.

        Args:
            arguments: the command. `python` is the interpreter of the tests.
        """
        log = self.folder / f"{name}.log"
        with log.open("wb") as file:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable if word == "python" else str(word) for word in arguments),
                cwd=self._home,
                env=self.environ(environ),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=file,
                stderr=asyncio.subprocess.STDOUT,
                start_new_session=True,
            )
        program = Program(name, process, log)
        self._running.append(program)
        return program

    async def finish(self, name: str, *arguments: str | Path, **environ: str) -> tuple[int, str]:
        """Run a program, and return its exit code and output."""
        program = await self.start(name, *arguments, **environ)
        return await program.ended(), program.output


async def asked(
    http: aiohttp.ClientSession, method: str, url: str, **more: Any
) -> tuple[int, dict[str, Any]]:
    """Return status and body of a response; repeat the request after 409 and 503."""
    while True:
        async with http.request(method, url, **more) as response:
            body = await response.json()
            if response.status not in {409, 503}:
                return response.status, body
            assert response.headers["Retry-After"] == "1"


def module(name: str, *arguments: str) -> Sequence[str]:
    """Return the command that runs a Python module."""
    return ("python", "-m", name, *arguments)


@contextlib.asynccontextmanager
async def running(cluster: Cluster, recipe: str, folder: Path) -> AsyncIterator[Programs]:
    """Run programs of a recipe with a healthy cluster."""
    await cluster.repair()
    async with Programs(cluster, recipe, folder) as programs:
        yield programs
