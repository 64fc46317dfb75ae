"""Many clients at once: open files, connections, streams, and the counters of a node."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import resource
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp

from coterie.config.values import Address
from jepsen.progress import progress, until
from tests.integration.cluster import Cluster, Reply

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]

AGAIN_S = 0.1
_numbers = itertools.count(1)


async def settled(
    cluster: Cluster,
    node: str,
    method: str,
    path: str,
    body: object = None,
    *,
    has_key: bool = True,
) -> Reply:
    """Send a request until it succeeds: a busy machine can cause elections."""
    key = None if method == "GET" or not has_key else f"crowd-{next(_numbers)}"
    while True:
        reply = await cluster.ask(node, method, path, body, key=key)
        if reply.status < 500:
            return reply
        assert reply.body["retryable"] is True, reply
        await asyncio.sleep(AGAIN_S)


@contextlib.asynccontextmanager
async def opened(address: Address) -> AsyncIterator[Stream]:
    """Open a connection, and close it at the end of the block."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


def descriptors(cluster: Cluster, name: str) -> int:
    """Return the number of open files and sockets of a node."""
    listing = Path(f"/proc/{cluster.pid_of(name)}/fd")
    return len(list(listing.iterdir())) if listing.is_dir() else 0


async def until_freed(cluster: Cluster, before: dict[str, int]) -> None:
    """Wait until no node has more than a few additional open files."""

    async def are_freed() -> bool:
        return all(descriptors(cluster, name) <= before[name] + 5 for name in before)

    await until(are_freed, f"descriptors as before: {before}")


@contextlib.contextmanager
def many_files() -> Iterator[None]:
    """Increase the limit of open files of this process."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 16_384), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@contextlib.asynccontextmanager
async def streams() -> AsyncIterator[aiohttp.ClientSession]:
    """Return a client session without a limit of connections."""
    timeout, connector = aiohttp.ClientTimeout(total=None), aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as http:
        yield http


class Watcher:
    """A stream of events, which is read in the background during the block.

    Attributes:
        received: data of all events in order, including "resync".
        last_id: position for a reconnect.
    """

    def __init__(
        self, http: aiohttp.ClientSession, url: str, prefix: str, after: int | None = None
    ):
        self._http = http
        self._url = f"{url}/v1/watch?prefix={prefix}"
        self._headers = {} if after is None else {"Last-Event-ID": str(after)}
        self._task: asyncio.Task[None] | None = None
        self.received: list[dict[str, Any]] = []
        self.last_id = after or 0

    async def __aenter__(self) -> Watcher:
        is_open = asyncio.Event()
        self._task = asyncio.create_task(self._read(is_open))
        opening = asyncio.create_task(is_open.wait())
        await asyncio.wait({self._task, opening}, return_when=asyncio.FIRST_COMPLETED)
        opening.cancel()
        if self._task.done():
            self._task.result()
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._task is not None
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    def check(self) -> None:
        """Check that the stream has not ended."""
        assert self._task is not None
        assert not self._task.done(), self._task

    async def until_received(self, token: int) -> None:
        """Wait for the events of a grant and of its end."""

        async def is_received() -> bool:
            self.check()
            return [event.get("token") for event in self.received].count(token) >= 2

        await until(is_received, f"the events of token {token}")

    @property
    def granted(self) -> list[int]:
        """Return the tokens of all grants in the events."""
        return [event["token"] for event in self.received if event["event"] == "granted"]

    async def _read(self, is_open: asyncio.Event) -> None:
        while not is_open.is_set():
            async with self._http.get(self._url, headers=self._headers) as response:
                if response.status != 200:
                    problem = await response.json()
                    assert problem["code"] == "no_leader", problem
                    await asyncio.sleep(AGAIN_S)
                    continue
                fields: dict[str, str] = {}
                async for raw in response.content:
                    name, colon, value = raw.decode().rstrip("\n").partition(": ")
                    if colon:
                        fields[name] = value
                        continue
                    self._take(fields)
                    fields = {}
                    is_open.set()

    def _take(self, fields: dict[str, str]) -> None:
        if "id" in fields:
            self.last_id = int(fields["id"])
        if "data" in fields and fields["event"] != "open":
            self.received.append({**json.loads(fields["data"]), "event": fields["event"]})
            progress.mark()


def places(events: list[dict[str, Any]]) -> list[tuple[int, int]]:
    """Return the positions of the events."""
    return [(event["index"], event["seq"]) for event in events]
