"""The fixtures for toxiproxy."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from tests.integration.toxiproxy import Address, NotAsAskedError, Server

DEADLINE_S = 20.0


Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@contextlib.asynccontextmanager
async def listening(handler: Handler) -> AsyncIterator[Address]:
    """Run a server on a free port of the loopback interface."""
    tasks: set[asyncio.Task[None]] = set()

    async def echo_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        with contextlib.suppress(ConnectionError):
            await handler(reader, writer)
        await close(writer)

    server = await asyncio.start_server(echo_lines, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()
    finally:
        server.close()
        await asyncio.wait_for(asyncio.gather(*tasks), DEADLINE_S)


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Return every received line."""
    while line := await reader.readline():
        writer.write(line)
        await writer.drain()


async def close(writer: asyncio.StreamWriter) -> None:
    """Close a stream that may be broken."""
    writer.close()
    with contextlib.suppress(ConnectionError):
        await writer.wait_closed()


async def ends(reader: asyncio.StreamReader) -> bool:
    """Return whether the stream ends without further data."""
    try:
        return await asyncio.wait_for(reader.read(), DEADLINE_S) == b""
    except ConnectionResetError:
        return True


async def send(address: Address, line: bytes) -> bytes:
    """Connect, send a line, and return the response."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(line)
        return await asyncio.wait_for(reader.readline(), DEADLINE_S)
    finally:
        await close(writer)


async def test_block_and_heal_a_link(toxiproxy: Server) -> None:
    async with listening(echo) as upstream:
        link = toxiproxy.link("echo", upstream)
        assert await send(link.address, b"one\n") == b"one\n"

        reader, writer = await asyncio.open_connection(*link.address)
        writer.write(b"two\n")
        assert await asyncio.wait_for(reader.readline(), DEADLINE_S) == b"two\n"
        link.cut()
        assert link.is_cut()
        assert await ends(reader)
        await close(writer)
        with pytest.raises(ConnectionError):
            await send(link.address, b"three\n")

        link.heal()
        assert not link.is_cut()
        assert await send(link.address, b"four\n") == b"four\n"


async def test_toxics_are_listed_and_removed(toxiproxy: Server) -> None:
    async with listening(echo) as upstream:
        link = toxiproxy.link("echo", upstream)
        link.slow("downstream", latency_ms=1, jitter_ms=0)
        silenced = link.silence("upstream")
        assert link.toxics() == {
            "latency_downstream": {"latency": 1, "jitter": 0},
            "timeout_upstream": {"timeout": 0},
        }
        link.remove(silenced)
        assert await send(link.address, b"slow\n") == b"slow\n"
        link.heal()
        assert link.toxics() == {}


async def test_one_direction_can_be_blocked(toxiproxy: Server) -> None:
    arrived = asyncio.Event()

    async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(b"heard\n")
        arrived.set()
        await reader.read()

    async with listening(receive) as upstream:
        link = toxiproxy.link("one-way", upstream)
        link.silence("downstream")
        reader, writer = await asyncio.open_connection(*link.address)
        writer.write(b"hello\n")
        await asyncio.wait_for(arrived.wait(), DEADLINE_S)
        link.cut()
        assert await ends(reader)
        await close(writer)


def test_a_missing_link_is_reported(toxiproxy: Server) -> None:
    link = toxiproxy.link("lost", ("127.0.0.1", 1))
    toxiproxy.clear()
    with pytest.raises(NotAsAskedError, match="known to the server"):
        link.cut()


@pytest.mark.skipif(sys.platform != "linux", reason="needs the kernel's parent-death signal")
def test_the_server_ends_with_its_parent(toxiproxy_server: Server) -> None:
    """Even if the parent is killed."""
    program = str(Path(f"/proc/{toxiproxy_server.pid}/exe").readlink())
    source = (
        "import pathlib, sys\n"
        "from jepsen.toxiproxy import serve\n"
        f"with serve(pathlib.Path({program!r})) as server:\n"
        "    print(server.pid, flush=True)\n"
        "    sys.stdin.read()\n"
    )
    owner = subprocess.Popen(
        [sys.executable, "-c", source],
        cwd=Path(__file__).parents[2] / "jepsen-style",
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with owner:
        assert owner.stdout is not None
        pid = int(owner.stdout.readline())
        assert Path(f"/proc/{pid}").exists()
        owner.kill()
    deadline_s = time.monotonic() + DEADLINE_S
    while _runs(pid) and time.monotonic() < deadline_s:
        os.sched_yield()
    assert not _runs(pid)


def _runs(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return state not in {"Z", "X"}
