"""A hostile client, in a process of its own so that it does not slow down the clients of a test.

It ignores `Retry-After`, and opens a new connection as soon as one is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import re
import resource
import socket
import ssl
import struct
import sys
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Literal

import msgspec

from coterie.api.channel import JSON, PATH
from coterie.net import websocket

_STATUS = re.compile(rb"HTTP/1\.1 (\d+)")
_LENGTH = re.compile(rb"(?i)content-length: (\d+)")
_ITEM = re.compile(rb"\[\d+,(\d{3}),")
_FIRST_COOKIE = re.compile(rb"queue_first_[^;]*")
_RESET = struct.pack("ii", 1, 0)
_numbers = itertools.count(1)
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE


class Flood(msgspec.Struct, frozen=True, kw_only=True):
    """The same request, again and again. In all texts, NEW stands for a new number.

    Attributes:
        how: "http" and "channel" send a request for each response, "unread" reads no responses,
            "no body" sends only heads, and "leaving" disconnects after each request. "idle" stays
            connected after one response. "hello" sends only the first message of a TLS handshake, at the
            same moment on all connections. A "leaving channel" disconnects after 1.5 s. "joining" sends each first
            cookie of a gate back, and then forgets it.
        in_flight: operations on each channel.
        token: None for a stranger.
        source: the IP address of the client.
    """

    address: tuple[str, int]
    call: str
    body: Any = None
    token: str | None = None
    how: Literal[
        "http",
        "channel",
        "unread",
        "no body",
        "leaving",
        "leaving channel",
        "idle",
        "hello",
        "joining",
    ] = "http"
    connections: int = 100
    in_flight: int = 200
    has_tls: bool = False
    source: str | None = None

    def head(self, call: str, *fields: str) -> bytes:
        token = () if self.token is None else (f"Authorization: Bearer {self.token}",)
        return "\r\n".join(
            (f"{call} HTTP/1.1", "Host: 127.0.0.1", *token, *fields, "", "")
        ).encode()


Run = Callable[[float, Sequence[Flood]], Awaitable[Counter[str]]]
"""Runs floods together for some seconds, and returns the numbers of their responses by status."""


@contextlib.asynccontextmanager
async def flooder() -> AsyncIterator[Run]:
    """Start the process."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", __name__, stdin=pipe, stdout=pipe, cwd=Path(__file__).parents[2]
    )

    async def run(seconds: float, floods: Sequence[Flood]) -> Counter[str]:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(msgspec.json.encode((seconds, floods)) + b"\n")
        return Counter(msgspec.json.decode(await process.stdout.readline()))

    try:
        yield run
    finally:
        process.kill()
        await process.communicate()


def _new(text: bytes) -> bytes:
    return text.replace(b"NEW", b"%09d" % next(_numbers))


@functools.cache
def client_hello() -> bytes:
    """Return the first message of a TLS handshake."""
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        _TLS.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


class _Client:
    """The connections of one flood."""

    def __init__(self, flood: Flood, statuses: Counter[str]) -> None:
        self._flood = flood
        self._statuses = statuses
        body = b"" if flood.body is None else msgspec.json.encode(flood.body)
        fields = ("Idempotency-Key: NEW", "Content-Type: application/json")
        self._head = flood.head(flood.call, *fields, f"Content-Length: {len(_new(body))}")
        self._body = body
        headers = {} if flood.token is None else {"authorization": f"Bearer {flood.token}"}
        self._item = msgspec.json.encode([flood.call, flood.body, "NEW", headers])[1:]

    async def keep_connected(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            with socket.socket() as sock, contextlib.suppress(OSError, EOFError):
                sock.setblocking(False)
                # A reset leaves no port in TIME_WAIT.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
                if self._flood.how == "unread":
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
                if self._flood.source is not None:
                    sock.bind((self._flood.source, 0))
                await loop.sock_connect(sock, self._flood.address)
                reader, writer = await asyncio.open_connection(sock=sock.dup(), limit=1 << 16)
                try:
                    await self._use(reader, writer)
                finally:
                    writer.transport.abort()
            self._statuses["closed"] += 1

    async def _use(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        how = self._flood.how
        if how == "hello":
            await asyncio.sleep(0.8 - asyncio.get_running_loop().time() % 0.8)
            writer.write(client_hello())
            await reader.readexactly(1)
            self._statuses["hello"] += 1
            return
        if self._flood.has_tls:
            await writer.start_tls(_TLS)
        if how in {"channel", "leaving channel"}:
            async with asyncio.timeout(None if how == "channel" else 1.5):
                await self._use_channel(reader, writer)
        request = self._head
        while True:
            writer.write(_new(request + (b"" if how == "no body" else self._body)))
            if how == "leaving":
                await asyncio.sleep(0.05)
                return
            if how == "unread":
                await writer.wait_closed()
                return
            head = await reader.readuntil(b"\r\n\r\n")
            self._statuses[_STATUS.findall(head)[0].decode()] += 1
            if how == "joining":
                cookies = (f"Cookie: {one.decode()}" for one in _FIRST_COOKIE.findall(head))
                request = self._flood.head(self._flood.call, *cookies)
            if b"chunked" in head:
                while await reader.read(1 << 16):
                    pass
                return
            for length in _LENGTH.findall(head):
                await reader.readexactly(int(length))
            if how == "idle":
                await reader.read()
                return

    async def _use_channel(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        fields = (
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
            f"Sec-WebSocket-Protocol: {JSON}",
        )
        writer.write(msgspec.structs.replace(self._flood, token=None).head(f"GET {PATH}", *fields))
        await reader.readuntil(b"\r\n\r\n")
        number, part = self._flood.in_flight, max(1, min(100, 500_000 // len(self._item)))
        while True:
            for first in range(0, number, part):
                items = (
                    b"[%d,%b" % (next(_numbers), _new(self._item))
                    for _ in range(min(part, number - first))
                )
                payload = b"[%b]" % b",".join(items)
                start = websocket.frame(websocket.TEXT, payload)[: -len(payload)]
                # The mask is zero.
                writer.write(bytes((start[0], start[1] | 0x80)) + start[2:] + bytes(4) + payload)
                await writer.drain()
            size = (await reader.readexactly(2))[1]
            if size >= 126:
                size = int.from_bytes(await reader.readexactly(2 if size == 126 else 8))
            statuses = _ITEM.findall(await reader.readexactly(size))
            self._statuses.update(map(bytes.decode, statuses))
            number = len(statuses)


async def _run(seconds: float, floods: list[Flood]) -> Counter[str]:
    statuses: Counter[str] = Counter()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for flood in floods:
                client = _Client(flood, statuses)
                for number in range(flood.connections):
                    group.create_task(client.keep_connected())
                    if number % 100 == 99:
                        await asyncio.sleep(0)
    return statuses


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for line in sys.stdin:
        result = asyncio.run(_run(*msgspec.json.decode(line, type=tuple[float, list[Flood]])))
        print(msgspec.json.encode(result).decode(), flush=True)
