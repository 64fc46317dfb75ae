"""Fronts with TLS."""

from __future__ import annotations

import asyncio
import ssl
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest
import trustme
from cryptography import x509

from coterie.fronts.beanstalkd.server import BeanstalkdFront
from coterie.fronts.postgres import wire
from coterie.fronts.postgres.front import PostgresFront
from coterie.fronts.postgres.functions import parse_columns
from coterie.fronts.sync import SyncFront
from coterie.gateway.server import Gateway
from coterie.testing.local_node import LocalNode
from tests.fronts.context import context_of
from tests.polling import until

HOST = "127.0.0.1"


class Authority:
    """A certificate authority, and its files.

    Attributes:
        server: context of the fronts.
        client: context of a client with a certificate.
    """

    def __init__(self, folder: Path):
        self.ca = trustme.CA()
        self.folder = folder
        self.ca.cert_pem.write_to_path(str(folder / "ca.pem"))
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.client = ssl.create_default_context()
        self.ca.configure_trust(self.client)
        self.ca.issue_cert(HOST).configure_cert(self.server)
        alice = self.ca.issue_cert("alice")
        alice.configure_cert(self.client)
        alice.private_key_pem.write_to_path(str(folder / "alice.key"))
        alice.cert_chain_pems[0].write_to_path(str(folder / "alice.pem"))
        (folder / "alice.key").chmod(0o600)

    def require_clients(self) -> None:
        """Accept only clients with a certificate."""
        self.ca.configure_trust(self.server)
        self.server.verify_mode = ssl.CERT_OPTIONAL


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


async def psql(front: PostgresFront, **more: str) -> object:
    """Connect with psycopg, call a function, and return its result."""
    host, port = front.addresses[0]
    async with await psycopg.AsyncConnection.connect(
        host=host,
        port=port,
        user="worker",
        dbname="session-lock",
        autocommit=True,
        **more,  # type: ignore[arg-type]
    ) as db:
        row = await (await db.execute("SELECT start_session()")).fetchone()
        assert row is not None
        return row[0]


@pytest.mark.both_loops
async def test_postgres(authority: Authority) -> None:
    """TLS begins after a request. Without it, or without a required certificate, there is an error."""
    front = PostgresFront(context_of(LocalNode()), parse_columns("id bigint"))
    await front.start(HOST, 0, authority.server)
    verified = {"sslmode": "verify-full", "sslrootcert": str(authority.folder / "ca.pem")}
    # libpq would read other files from the home folder.
    certified = verified | {
        "sslcert": str(authority.folder / "alice.pem"),
        "sslkey": str(authority.folder / "alice.key"),
    }
    try:
        assert isinstance(await psql(front, **verified), int)
        with pytest.raises(psycopg.OperationalError, match="requires TLS"):
            await psql(front, sslmode="disable")
        authority.require_clients()
        with pytest.raises(psycopg.OperationalError, match="requires a valid client certificate"):
            await psql(front, **verified)
        assert isinstance(await psql(front, **certified), int)
    finally:
        await front.stop(0.1)


async def test_postgres_refuses_data_before_tls(authority: Authority) -> None:
    """Otherwise, an attacker could add statements to an encrypted connection."""
    front = PostgresFront(context_of(LocalNode()), parse_columns("id bigint"))
    await front.start(HOST, 0, authority.server)
    reader, writer = await asyncio.open_connection(*front.addresses[0])
    writer.write(struct.pack(">II", 8, wire.SSL_REQUEST) + b"\0\0\0\x08")
    assert b"unencrypted data" in await reader.read()
    writer.close()
    await front.stop(0.1)


@pytest.mark.both_loops
async def test_beanstalkd(authority: Authority) -> None:
    """All data is encrypted. A client without a required certificate is disconnected."""
    front = BeanstalkdFront(context_of(LocalNode()))
    await front.start(HOST, 0, authority.server)
    authority.require_clients()
    reader, writer = await asyncio.open_connection(*front.addresses[0], ssl=authority.client)
    writer.write(b"put 0 0 10 5\r\nhello\r\nreserve\r\n")
    assert await reader.readline() == b"INSERTED 1\r\n"
    assert await reader.readline() == b"RESERVED 1 5\r\n"
    stranger = ssl.create_default_context()
    authority.ca.configure_trust(stranger)
    refused, other = await asyncio.open_connection(*front.addresses[0], ssl=stranger)
    try:
        assert await refused.read() == b""
    except ConnectionResetError:
        pass
    for each in (writer, other):
        each.close()
    await front.stop(0.1)


@pytest.mark.both_loops
async def test_http(authority: Authority) -> None:
    front = SyncFront(context_of(LocalNode()))
    await front.start(HOST, 0, authority.server)
    reader, writer = await asyncio.open_connection(*front.addresses[0], ssl=authority.client)
    writer.write(b"GET /fifo/new HTTP/1.1\r\nHost: a\r\n\r\n")
    assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    writer.close()
    await front.stop(0.1)


_CHANNEL = (
    b"GET /v1/channel HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
_STARTUP = b"user\0ann\0\0"
_REQUESTS = {
    "keep-alive": (b"GET /v1/cluster HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 200"),
    "watch": (b"GET /v1/watch HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 200"),
    "channel": (_CHANNEL, b"HTTP/1.1 101"),
    "sync": (b"GET /fifo/new HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 200"),
    "beanstalkd": (b"use a\r\nreserve\r\n", b"USING"),
    "postgres": (struct.pack(">II", 8 + len(_STARTUP), wire.PROTOCOL_3_0) + _STARTUP, b"R"),
}


@pytest.mark.long
@pytest.mark.both_loops
@pytest.mark.parametrize("protocol", _REQUESTS)
async def test_a_connection_ends_with_its_certificate(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    """Also those of the HTTP API."""
    node = LocalNode()
    server: Any = {
        "sync": lambda: SyncFront(context_of(node)),
        "beanstalkd": lambda: BeanstalkdFront(context_of(node)),
        "postgres": lambda: PostgresFront(context_of(node), parse_columns("id bigint")),
    }.get(protocol, lambda: Gateway(node))()
    authority.require_clients()
    await server.start(HOST, 0, authority.server)
    certificate = x509.load_pem_x509_certificate((authority.folder / "alice.pem").read_bytes())
    expires_ms = certificate.not_valid_after_utc.timestamp() * 1000
    monkeypatch.setattr("coterie.net.tls.wall_ms", lambda: expires_ms - 500)
    reader, writer = await asyncio.open_connection(*server.addresses[0])
    try:
        if protocol == "postgres":
            writer.write(struct.pack(">II", 8, wire.SSL_REQUEST))
            assert await reader.read(1) == b"S"
        await writer.start_tls(authority.client, server_hostname=HOST)
        request, response = _REQUESTS[protocol]
        writer.write(request)
        assert await reader.readexactly(len(response)) == response
        with suppress(ConnectionError):
            await asyncio.wait_for(reader.read(), 9)
        await until(lambda: not server.connections and not node.parked)
    finally:
        writer.transport.abort()
        await server.stop(0.1)
