"""TLS takes turns, and its memory is counted. The clients use socket pairs, whose data arrives at once."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import ssl
from collections.abc import AsyncIterator
from functools import partial
from typing import cast

import pytest
import trustme

from coterie.net import tls_transport
from coterie.net.limits import SILENT_S, Buffers, Limits
from coterie.net.tls_transport import OVERHEAD_BYTES_MAX, STEP_BYTES, TlsServer, TlsTransport
from tests.polling import until

pytestmark = pytest.mark.both_loops


class Client:
    """A TLS client that sends only when the test says so.

    Attributes:
        transport: the other end.
    """

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, transport: TlsTransport):
        self.sock, self.transport = sock, transport
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="node")

    def flush(self) -> None:
        self.sock.sendall(self._outgoing.read())

    def shake_hands(self) -> None:
        """Send the next part of the handshake."""
        with contextlib.suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
        self.flush()

    def has_response(self) -> bool:
        with contextlib.suppress(BlockingIOError):
            self._incoming.write(self.sock.recv(1 << 16))
        return self._incoming.pending > 0


class Server(asyncio.Protocol):
    """The protocol of all connections."""

    def __init__(self) -> None:
        self.now = 0.0
        self.limits = Limits(
            limit=32,
            head_timeout_s=99,
            clock=lambda: self.now,
            has_principals=True,
            received=Buffers(4 * tls_transport.INCOMPLETE_HANDSHAKE_BYTES),
        )
        self.clients: list[Client] = []
        self.received: list[bytes] = []
        self._tls = TlsServer(self.limits, lambda: self)
        self._own, self._theirs = (
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
            ssl.create_default_context(),
        )
        authority = trustme.CA()
        authority.issue_cert("node").configure_cert(self._own)
        authority.configure_trust(self._theirs)

    def data_received(self, data: bytes) -> None:
        self.received.append(data)

    async def connect(self, host: str = "10.0.0.1") -> Client:
        own, theirs = socket.socketpair()
        theirs.setblocking(False)
        make = partial(TlsTransport, self._tls, self._own, host)
        _, transport = await asyncio.get_running_loop().connect_accepted_socket(make, own)
        self.clients.append(Client(theirs, self._theirs, cast(TlsTransport, transport)))
        return self.clients[-1]

    async def establish(self, host: str = "10.0.0.1") -> Client:
        client = await self.connect(host)
        client.shake_hands()
        await until(client.has_response)
        client.shake_hands()
        await until(lambda: client.transport.get_extra_info("sslcontext") is not None)
        return client


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Server]:
    """Each step takes 10 ms, so there is one in each loop iteration."""
    monkeypatch.setattr(tls_transport, "monotonic", itertools.count(0, 0.01).__next__)
    yield (made := Server())
    for client in made.clients:
        client.transport.abort()
        client.sock.close()
    await asyncio.sleep(0)


async def test_handshakes_take_turns(server: Server) -> None:
    """New ones of one address delay neither other addresses, nor those that have begun."""
    begun = await server.connect()
    begun.shake_hands()
    await until(begun.has_response)
    flood = [await server.connect() for _ in range(20)]
    other = await server.connect("10.0.0.2")
    for client in (*flood, other, begun):
        client.shake_hands()
    while not (other.has_response() and begun.transport.get_extra_info("sslcontext")):
        await asyncio.sleep(0)
    assert sum(client.has_response() for client in flood) < 8
    await until(lambda: all(client.has_response() for client in flood))


async def test_waiting_for_a_turn_does_not_count_as_silence(server: Server) -> None:
    clients = [await server.connect() for _ in range(20)]
    for client in clients:
        client.shake_hands()
    while sum(client.has_response() for client in clients) < 3:
        await asyncio.sleep(0)
    waiting = [client for client in clients if not client.has_response()]
    server.now += SILENT_S
    server.limits.sweep()
    assert not any(client.transport.is_closing() for client in waiting)
    await until(lambda: all(client.has_response() for client in waiting))
    server.now += SILENT_S
    server.limits.sweep()
    assert len(server.limits) == server.limits.quota.limit // 2


async def test_tiny_records_take_turns(server: Server) -> None:
    flood, other = await server.establish(), await server.establish("10.0.0.2")
    for client, data in ((flood, b"x" * 2_000), (other, b"y")):
        for byte in data:
            client.tls.write(bytes([byte]))
        client.flush()
    await until(lambda: len(b"".join(server.received)) == 2_001)
    assert server.received.index(b"y") < 4
    assert max(map(len, server.received)) < STEP_BYTES / 20


async def test_records_of_strangers_have_the_turns_of_one_principal(server: Server) -> None:
    flood = [await server.establish(f"10.0.1.{n}") for n in range(12)]
    tenant = await server.establish()
    tenant.transport.owner = "tenant"
    for client in (*flood, tenant):
        client.tls.write((b"y" if client is tenant else b"x") * 3 * STEP_BYTES)
        client.flush()
    await until(lambda: len(server.received) == 13)
    assert b"y" in b"".join(server.received[:2])


async def test_a_paused_protocol_gets_its_data_later(server: Server) -> None:
    client = await server.establish()
    client.tls.write(data := bytes(range(256)) * 200)
    client.flush()
    while not server.received:
        await asyncio.sleep(0)
    client.transport.pause_reading()
    before = len(server.received)
    await server.establish()
    assert len(server.received) == before
    client.transport.resume_reading()
    await until(lambda: b"".join(server.received) == data)


async def test_encrypted_data_counts_as_unsent(server: Server) -> None:
    client = await server.establish()
    client.transport.write(bytes(2_000_000))
    assert client.transport.get_write_buffer_size() > 1_000_000


async def test_incomplete_handshake_messages_are_limited(server: Server) -> None:
    """Each of these announces a ClientHello of 128 KiB."""
    first, last = await server.connect(), await server.connect()
    for client in (first, last):
        client.sock.sendall(b"\x16\x03\x01\x00\x08" + b"\x01\x02\x00\x00" + bytes(4))
        await until(lambda: server.limits.received.quota.total > 0)
    await until(first.transport.is_closing)
    assert not last.transport.is_closing()
    last.sock.sendall((b"\x16\x03\x01\x04\x00" + bytes(1024)) * (OVERHEAD_BYTES_MAX // 1024))
    await until(lambda: not server.limits.received.quota.total)


@pytest.mark.parametrize(("in_order_max", "overtakes"), [(5, True), (20, False)])
async def test_the_newest_handshake_is_first_only_in_a_long_queue(
    server: Server, in_order_max: int, overtakes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There, the oldest ones would reach their time limit just after their expensive step."""
    monkeypatch.setattr(tls_transport, "HANDSHAKES_IN_ORDER_MAX", in_order_max)
    server._tls = TlsServer(server.limits, lambda: server)
    clients = [await server.connect() for _ in range(20)]
    for client in clients[:-1]:
        client.shake_hands()
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    clients[-1].shake_hands()
    while not clients[-1].has_response():
        await asyncio.sleep(0)
    assert (sum(client.has_response() for client in clients) < 10) == overtakes


async def test_a_client_that_has_given_up_gets_no_handshake(server: Server) -> None:
    clients = [await server.connect() for _ in range(20)]
    for client in clients:
        client.shake_hands()
        client.sock.shutdown(socket.SHUT_WR)
    await until(lambda: not len(server.limits))
    assert sum(client.has_response() for client in clients) < 5
