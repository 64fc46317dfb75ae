"""Accept the connections of clients.

The event loops do not fit: uvloop accepts one connection in each iteration, so new clients wait for seconds
while a node is busy, and asyncio accepts a thousand, which delays everything else.

Open connections come first, because their clients may hold leases: while many of them wait for a turn, new ones are accepted
slowly, and wait in the queue of the kernel.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Sized
from functools import cached_property, partial
from typing import Final

from coterie.net.keepalive import keep_alive
from coterie.net.limits import Limits
from coterie.net.tls_transport import TlsServer, TlsTransport

BACKLOG: Final = 4096
ACCEPTS_PER_ITERATION: Final = 8
BUSY_CONNECTIONS: Final = 100
"""The number of waiting connections at which an iteration accepts only one new connection."""
RETRY_S: Final = 0.1
"""Pause after an error, such as a lack of file descriptors."""


class Listener:
    """The listening sockets of a server.

    Args:
        limits, make, negotiates_tls: see `TlsServer`.
        waiting: the open connections that wait for a turn of their protocol.
    """

    def __init__(
        self,
        limits: Limits,
        make: Callable[[], asyncio.Protocol],
        *,
        negotiates_tls: bool = False,
        waiting: Sized = (),
    ) -> None:
        self._waiting = waiting
        self._negotiates_tls = negotiates_tls
        self._limits = limits
        self._make = make
        self._sockets: list[socket.socket] = []
        self._starting: set[asyncio.Task[None]] = set()

    @cached_property
    def _tls(self) -> TlsServer:
        return TlsServer(self._limits, self._make, negotiates_tls=self._negotiates_tls)

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of every socket; ephemeral ports are known after `start`."""
        return [sock.getsockname()[:2] for sock in self._sockets]

    async def start(self, host: str | None, port: int, tls: ssl.SSLContext | None) -> None:
        """Listen on one more address.

        Raises:
            OSError: the address is in use or does not belong to this machine.
        """
        loop = asyncio.get_running_loop()
        server = await loop.create_server(self._make, host, port, start_serving=False)
        with contextlib.closing(server):
            for bound in server.sockets:
                self._sockets.append(sock := socket.socket(fileno=socket.dup(bound.fileno())))
                sock.setblocking(False)
                keep_alive(sock)
                sock.listen(BACKLOG)
                self._listen(sock, tls)

    def close(self) -> None:
        """Accept no further connections."""
        while self._sockets:
            asyncio.get_running_loop().remove_reader(sock := self._sockets.pop())
            sock.close()

    async def stop(self) -> None:
        """Close, wait until all connections have their protocols, and end the TLS handshakes."""
        self.close()
        if self._starting:
            await asyncio.wait(self._starting)
        for connection in self._limits:
            if isinstance(connection, TlsTransport):
                connection.abort()

    def _listen(self, sock: socket.socket, tls: ssl.SSLContext | None) -> None:
        if sock in self._sockets:
            asyncio.get_running_loop().add_reader(sock, self._accept, sock, tls)

    def _accept(self, sock: socket.socket, tls: ssl.SSLContext | None) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(ACCEPTS_PER_ITERATION):
            try:
                client, peer = sock.accept()
            except (BlockingIOError, ConnectionError):
                return
            except OSError:
                loop.remove_reader(sock)
                loop.call_later(RETRY_S, self._listen, sock, tls)
                return
            make = self._make if tls is None else partial(TlsTransport, self._tls, tls, peer[0])
            task = loop.create_task(_connect(client, make))
            self._starting.add(task)
            task.add_done_callback(self._starting.discard)
            if len(self._waiting) + len(self._tls.records) >= BUSY_CONNECTIONS:
                return


async def _connect(client: socket.socket, make: Callable[[], asyncio.BaseProtocol]) -> None:
    with contextlib.suppress(OSError):  # The client has disconnected.
        await asyncio.get_running_loop().connect_accepted_socket(make, client)
