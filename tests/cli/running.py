"""Run `coterie` in this process, or in a separate one that is killed at the end of the test."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any, Self

from click.testing import CliRunner

from coterie.launcher import processes
from tests.client.proxied_node import ProxiedNode

ROOT = Path(__file__).parents[2]
COMMAND = (sys.executable, "-m", "coterie")
# All processes inherit this variable, even those that leave the group or lose their parent.
MARK = "STARTED_BY_TEST"
# Some commands wait for only 3 s by default.
LONG_TIMEOUT = ("--timeout", "1m")


def runner() -> CliRunner:
    """Return a runner whose results have `stdout` and `stderr`. By default, click 8.1 mixes them."""
    mixes = "mix_stderr" in inspect.signature(CliRunner).parameters
    return CliRunner(mix_stderr=False) if mixes else CliRunner()


def clean_environ(**more: str) -> dict[str, str]:
    """Return the environment without settings of Coterie, and with these variables."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith("COTERIE_")}
    return kept | {"PYTHONPATH": f"{ROOT / 'cluster'}:{ROOT}", "COTERIE_NO_SHUFFLE": "1", **more}


@contextlib.asynccontextmanager
async def coterie(
    *arguments: str,
    environ: dict[str, str] | None = None,
    program: Sequence[str] = COMMAND,
    **more: Any,
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Start `coterie`, and kill it and all processes that it has started at the end."""
    marked = {**(clean_environ() if environ is None else environ), MARK: uuid.uuid4().hex}
    process = await asyncio.create_subprocess_exec(
        *program,
        *arguments,
        env=marked,
        stdin=more.pop("stdin", asyncio.subprocess.PIPE),
        stdout=more.pop("stdout", asyncio.subprocess.PIPE),
        stderr=more.pop("stderr", asyncio.subprocess.PIPE),
        **more,
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        kill_all(marked[MARK])
        # Closes the pipes.
        await process.communicate()


def kill_all(mark: str) -> None:
    """Kill all processes that have this mark in their environment."""
    is_left = True
    while is_left:
        is_left = False
        for place in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                if f"{MARK}={mark}".encode() in place.read_bytes():
                    is_left = True
                    os.kill(int(place.parent.name), signal.SIGKILL)


class Forker:
    """Run `forker.py` during the block."""

    def __init__(self, pipes: Path):
        self.pipes = pipes

    def __enter__(self) -> Self:
        os.mkfifo(self.pipes / "door")
        self._process = subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("forker.py"), self.pipes],
            env=clean_environ(),
            stdout=subprocess.PIPE,
            preexec_fn=processes.dies_with_parent(),  # noqa: PLW1509 - it takes no locks
        )
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == b"open\n"
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    async def finish(self, *words: str, environ: dict[str, str]) -> tuple[int, str, str]:
        """Run a program without input, and kill it if the call is cancelled."""
        folder = self.pipes / uuid.uuid4().hex
        folder.mkdir()
        (folder / "0").touch()
        for name in ("1", "2", "request.end"):
            os.mkfifo(folder / name)
        variables = map("=".join, (environ | {MARK: folder.name}).items())
        fields = (folder, Path.cwd(), len(words), *words, *variables)
        (folder / "request").write_text("".join(f"{field}\0" for field in fields))
        async with (
            reading(folder / "1") as stdout,
            reading(folder / "2") as stderr,
            reading(folder / "request.end") as end,
        ):
            (self.pipes / "door").write_text(f"{folder}/request\n")
            pid = int(await end.readline())
            try:
                code, out, err = await asyncio.gather(end.read(), stdout.read(), stderr.read())
            finally:
                if not end.at_eof():
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                kill_all(folder.name)
        return int(code), out.decode(), err.decode()


forker: Forker | None = None
"""Set by the fixture `forked`."""


async def finish(*arguments: str, environ: dict[str, str] | None = None) -> tuple[int, str, str]:
    """Run `coterie`; return its exit code, standard output and standard error."""
    if forker is not None:
        environ = clean_environ() if environ is None else environ
        return await forker.finish("coterie", *arguments, environ=environ)
    async with coterie(*arguments, environ=environ) as process:
        out, err = await process.communicate()
        assert process.returncode is not None
        return process.returncode, out.decode(), err.decode()


def locked(server: ProxiedNode, *script: str, ttl: str = "1m", wait: str = "5m") -> list[str]:
    """Return the arguments that run a shell script while holding the lock "a/b"."""
    options = ["--ttl", ttl, "--wait", wait, "--endpoints", server.endpoint]
    return ["lock", "a/b", *options, "--", "sh", "-c", *script]


async def line_of(process: asyncio.subprocess.Process) -> str:
    """Return the next line of the output."""
    assert process.stdout is not None
    return (await process.stdout.readline()).decode().strip()


async def rest_of(process: asyncio.subprocess.Process) -> tuple[int, str, str]:
    """Return the exit code and the rest of the output, when all processes have closed it."""
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    out, err = await asyncio.gather(process.stdout.read(), process.stderr.read())
    return await process.wait(), out.decode(), err.decode()


@contextlib.asynccontextmanager
async def reading(pipe: Path) -> AsyncIterator[asyncio.StreamReader]:
    """Open a named pipe for reading."""
    # A blocking open would hang if the writer did not start.
    opened = open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb")  # noqa: SIM115, PTH123
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), opened
    )
    try:
        yield reader
    finally:
        transport.close()


async def seen_at(terminal: int, word: bytes) -> None:
    """Return when a terminal has shown this text."""
    loop = asyncio.get_running_loop()
    readable: asyncio.Queue[None] = asyncio.Queue()
    loop.add_reader(terminal, readable.put_nowait, None)
    seen = b""
    try:
        while word not in seen:
            await readable.get()
            loop.remove_reader(terminal)
            seen += os.read(terminal, 4096)
            loop.add_reader(terminal, readable.put_nowait, None)
    finally:
        loop.remove_reader(terminal)
