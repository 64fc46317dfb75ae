"""An HTTP client for fronts that imitate Go's servers."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, TypeVar

import aiohttp
import yarl

from coterie.fronts.shared.front import Front, FrontServer
from tests.polling import until

HOST = "127.0.0.1"

S = TypeVar("S", bound=FrontServer)


@dataclass(frozen=True, slots=True)
class FrontResponse:
    """One response."""

    status: int
    headers: Any
    body: bytes

    @property
    def status_and_text(self) -> tuple[int, str]:
        """Status and text."""
        return self.status, self.body.decode()


class FrontClient:
    """Sends requests to a front, without changing paths or following redirects."""

    def __init__(self, front: Front, node: Any, session: aiohttp.ClientSession):
        self.front = front
        self.node = node
        self.address = front.addresses[0]
        self._session = session
        self._started: list[asyncio.Task[FrontResponse]] = []

    async def get(self, path: str, **more: Any) -> FrontResponse:
        """Send a GET request."""
        return await self.call("GET", path, **more)

    async def call(self, method: str, path: str, **more: Any) -> FrontResponse:
        """Send a request."""
        url = yarl.URL(f"http://{self.address[0]}:{self.address[1]}{path}", encoded=True)
        async with self._session.request(method, url, allow_redirects=False, **more) as response:
            return FrontResponse(response.status, response.headers, await response.read())

    async def begin(self, path: str, *, parked: int) -> asyncio.Task[FrontResponse]:
        """Send a GET request that waits; return when this number of requests is waiting."""
        task = asyncio.create_task(self.get(path))
        self._started.append(task)
        await until(lambda: self.node.parked == parked or task.done())
        return task

    async def end(self) -> None:
        """Cancel the requests that are still waiting."""
        for task in self._started:
            task.cancel()
        await asyncio.gather(*self._started, return_exceptions=True)


@contextlib.asynccontextmanager
async def started(server: S, tls: ssl.SSLContext | None = None) -> AsyncIterator[S]:
    """Run a front or server on a free port until the end of the block."""
    await server.start(HOST, 0, tls)
    try:
        yield server
    finally:
        await server.stop(1.0)


@contextlib.asynccontextmanager
async def asking(front: Front, node: Any) -> AsyncIterator[FrontClient]:
    """Start a front, and yield a client."""
    connector = aiohttp.TCPConnector(limit=0)
    async with started(front), aiohttp.ClientSession(connector=connector) as session:
        client = FrontClient(front, node, session)
        try:
            yield client
        finally:
            await client.end()
