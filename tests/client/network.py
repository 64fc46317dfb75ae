"""A network that closes or forgets connections.

A load balancer closes idle connections. A NAT or a firewall forgets them: it drops packets without a reset.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import Request, Response


class Proxy:
    """A proxy: connections to `endpoint` lead to the node at `to`.

    Attributes:
        opened: number of connections so far.
        is_silent: accept new connections, and return nothing.
        on_response: called with each response, except to a handshake. If it returns False, the response is
            lost, and the connection is closed.
        delay_s: of each such response.
    """

    def __init__(self, to: str) -> None:
        self._host, _, port = to.rpartition(":")
        self._port = int(port)
        self._server: asyncio.Server | None = None
        self._open: set[asyncio.Task[None]] = set()
        self._forgotten: set[asyncio.Task[None]] = set()
        self.opened = 0
        self.delay_s = 0.0
        self.is_silent = False
        self.on_response: Callable[[], bool] = lambda: True
        self.endpoint = ""

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", 0)
        host, port = self._server.sockets[0].getsockname()[:2]
        self.endpoint = f"{host}:{port}"
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        assert self._server is not None
        self._server.close()
        self.cut()
        await asyncio.gather(*self._open, return_exceptions=True)

    def cut(self) -> None:
        """Close all current connections at both ends."""
        for connection in self._open:
            connection.cancel()

    def forget(self) -> None:
        """Drop everything on the current connections, without closing them."""
        self._forgotten |= self._open

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._open.add(task)
        if self.is_silent:
            self._forgotten.add(task)
        self.opened += 1
        onwards: asyncio.StreamWriter | None = None
        try:
            back, onwards = await asyncio.open_connection(self._host, self._port)
            async with asyncio.TaskGroup() as both:
                both.create_task(self._move(task, reader, onwards))
                both.create_task(self._move(task, back, writer, self.on_response))
        except* (ConnectionError, asyncio.CancelledError):
            pass
        finally:
            self._open.discard(task)
            self._forgotten.discard(task)
            # Close both before waiting, because the end of the test cancels the wait.
            ends = [end for end in (writer, onwards) if end is not None]
            for end in ends:
                end.close()
            for end in ends:
                with contextlib.suppress(ConnectionError):
                    await end.wait_closed()

    async def _move(
        self,
        connection: asyncio.Task[None],
        source: asyncio.StreamReader,
        to: asyncio.StreamWriter,
        passes: Callable[[], bool] = lambda: True,
    ) -> None:
        while data := await source.read(65_536):
            if not data.startswith(b"HTTP/1.1 101") and not passes():
                raise ConnectionResetError
            if self.delay_s and passes is self.on_response and not data.startswith(b"HTTP/1.1 101"):
                await asyncio.sleep(self.delay_s)
            if connection not in self._forgotten:
                to.write(data)
                await to.drain()
        if connection not in self._forgotten:
            raise ConnectionResetError
        # The other end does not notice that this one is closed.
        await asyncio.Event().wait()


class InterceptedClient(AsyncClient):
    """A client whose requests all pass through `call`, so that a subclass can delay or fail them."""

    def __init__(self, endpoint: str, **settings: Any) -> None:
        super().__init__(endpoint, **settings)
        self._send = self._connection.call
        self._connection.call = self.call

    async def call(self, request: Request, **options: Any) -> Response:
        return await self._send(request, **options)
