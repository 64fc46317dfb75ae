"""Listen for connections, and stop gracefully."""

from __future__ import annotations

import asyncio
import contextlib
import ssl

from coterie.net.connection import Connection, ServerState
from coterie.net.keepalive import keep_alive
from coterie.net.tls import Handshake, TlsConnection

_SWEEPS_PER_TIMEOUT = 8
_CLOSE_S = 1.0
_BACKLOG = 1024


class Server:
    """An HTTP/1.1 server on any number of addresses.

    Args:
        shared: state that its connections share.
    """

    def __init__(self, shared: ServerState):
        self._shared = shared
        self._listening: list[asyncio.Server] = []
        self._sweeper: asyncio.Task[None] | None = None

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of every socket; ephemeral ports are known after `start`."""
        return [sock.getsockname()[:2] for server in self._listening for sock in server.sockets]

    async def start(self, host: str | None, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen on one more address.

        Raises:
            OSError: the address is in use or does not belong to this machine.
        """
        loop = self._shared.loop

        def accept_tls() -> asyncio.Protocol:
            assert tls is not None
            return Handshake(tls, self._shared.limits, lambda: TlsConnection(self._shared))

        accept = self.accept if tls is None else accept_tls
        listener = await loop.create_server(accept, host, port, backlog=_BACKLOG)
        for listening in listener.sockets:
            keep_alive(listening)
        self._listening.append(listener)
        if self._sweeper is None:
            self._sweeper = loop.create_task(self._sweep())

    def accept(self) -> asyncio.Protocol:
        """Return the protocol for a new connection."""
        return Connection(self._shared)

    def drain(self) -> None:
        """Stop accepting connections."""
        for listener in self._listening:
            listener.close()

    async def stop(self, grace_s: float) -> None:
        """Stop: wait up to `grace_s` for requests in progress, then close all connections."""
        self.drain()
        connections = []
        for each in self._shared.limits:
            if isinstance(each, Connection):
                connections.append(each)
            else:
                each.force_close()  # The client has not completed its TLS handshake.
        waits = [connection.until_response() for connection in connections]
        for connection, wait in zip(connections, waits, strict=True):
            if wait is None:
                connection.force_close()
        if left := [wait for wait in waits if wait is not None]:
            await asyncio.wait(left, timeout=grace_s)
        if connections:
            await asyncio.wait([each.until_closed() for each in connections], timeout=_CLOSE_S)
        if self._sweeper is not None:
            self._sweeper.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._sweeper
            self._sweeper = None

    async def _sweep(self) -> None:
        """Close slow and idle connections periodically."""
        limits = self._shared.limits
        pause_s = min(limits.head_timeout_s, limits.idle_timeout_s) / _SWEEPS_PER_TIMEOUT
        while True:
            await asyncio.sleep(pause_s)
            limits.sweep()
