"""`BlockingClient` has the same results as the asyncio client."""

from __future__ import annotations

import asyncio
import re
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trustme
from aiohttp import web

from coterie.client.aio import AsyncClient
from coterie.client.rpc import retry
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.requests import Request, Response
from coterie.client.rpc.retry import Policy
from coterie.errors import CoterieError
from tests.client.proxied_node import ProxiedNode

ONCE = Policy(attempt_ms=60_000, connect_ms=60_000, attempts_max=1)
WRITE = Request("POST", "/v1/sessions", {"ttl": "9s"}, key="a-key")
READ = Request("GET", "/v1/cluster")

Ending = tuple[object, ...]


def ended(outcome: Response | CoterieError) -> Ending:
    """Return the parts of an outcome that can be compared."""
    if isinstance(outcome, Response):
        return outcome.status, outcome.body, outcome.index, outcome.endpoint
    return type(outcome), outcome.code, outcome.definite, outcome.retryable, outcome.detail


async def both(
    endpoints: str, request: Request, *, timeout_ms: int = 120_000, tls: str | None = None
) -> tuple[Ending, Ending]:
    """Return the outcome of a call with both clients."""
    async with AsyncClient(endpoints, policy=ONCE, timeout_ms=timeout_ms, tls=tls) as client:
        try:
            first: Response | CoterieError = await client.call(request)
        except CoterieError as error:
            first = error
    urls = retry.parse_endpoints(endpoints, is_secure=tls is not None)
    context = None if tls is None else ssl.create_default_context(cafile=tls)
    plain = BlockingClient(urls, policy=ONCE, timeout_ms=timeout_ms, tls=context)
    try:
        second: Response | CoterieError = await asyncio.to_thread(plain.call, request)
    except CoterieError as error:
        second = error
    return ended(first), ended(second)


@asynccontextmanager
async def responding(
    *parts: bytes, tls: ssl.SSLContext | None = None, is_ending: bool = True
) -> AsyncIterator[str]:
    """Start a server with these responses, and yield its `host:port`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        # If the body arrives after the close, the kernel resets the connection, which is another error.
        if length := re.search(rb"(?i)content-length: (\d+)", head):
            await reader.readexactly(int(length[1]))
        for part in parts:
            writer.write(part)
            await writer.drain()
        if not is_ending:
            await reader.read()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls)
    async with server:
        host, port = server.sockets[0].getsockname()
        yield f"{host}:{port}"


def answer(status: str, body: bytes, *heads: str) -> bytes:
    """Return the bytes of an HTTP response."""
    lines = (f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", "Connection: close", *heads)
    return "\r\n".join((*lines, "", "")).encode() + body


PROBLEM = b'{"code": "lock_held", "detail": "it is held", "definite": true, "holder": "s"}'


@pytest.mark.parametrize("request_", [READ, WRITE], ids=["read", "write"])
@pytest.mark.parametrize(
    "parts",
    [
        (answer("200 OK", b'{"a": 1}', "coterie-index: 7"),),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n{}  \r\n", b"0\r\n\r\n"),
        (answer("204 No Content", b""),),
        (answer("409 Conflict", PROBLEM),),
        (answer("404 Not Found", b"<html>"),),
        (answer("302 Found", b"", "Location: /elsewhere"),),
        (answer("502 Bad Gateway", b"<html>"),),
        (answer("200 OK", b"[]"),),
        (),
    ],
    ids=["done", "chunked", "empty", "refused", "stranger", "moved", "gateway", "list", "silence"],
)
async def test_responses_have_the_same_meaning(parts: tuple[bytes, ...], request_: Request) -> None:
    """The same errors with the same messages."""
    async with responding(*parts) as endpoint:
        first, second = await both(endpoint, request_)
    assert first == second


@pytest.mark.parametrize(
    "parts",
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}",),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n{}",),
        (b"220 mail.example ESMTP\r\n",),
    ],
    ids=["short", "short chunk", "mail"],
)
async def test_an_incomplete_response_is_an_indefinite_error(parts: tuple[bytes, ...]) -> None:
    """The messages of the libraries differ."""
    async with responding(*parts) as endpoint:
        first, second = await both(endpoint, WRITE)
    assert first[:4] == second[:4]
    assert second[2] is False


@pytest.mark.long
async def test_a_late_response_causes_a_timeout() -> None:
    """Before the response, and in the middle of it."""
    for parts in ((), (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}",)):
        async with responding(*parts, is_ending=False) as endpoint:
            first, second = await both(endpoint, WRITE, timeout_ms=100)
        # The texts have the time that was left.
        assert first[:4] == second[:4]
        assert first[1] == "timeout"


async def test_an_unreachable_server_is_a_definite_error() -> None:
    """If no server listens, or the name is unknown."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        endpoint = f"127.0.0.1:{taken.getsockname()[1]}"
        for address in (endpoint, "nowhere.invalid:1"):
            first, second = await both(address, WRITE)
            assert first == second
            assert first[1:3] == ("unreachable", True)


async def test_a_timeout_before_the_connection_is_a_definite_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The name is resolved only after the calls have failed. They must send nothing then."""
    has_failed, resolve = threading.Event(), socket.getaddrinfo

    def resolve_late(_: str, *args: Any, **options: Any) -> Any:
        has_failed.wait()
        return resolve("127.0.0.1", *args, **options)

    monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    monkeypatch.setattr(socket, "getaddrinfo", resolve_late)
    with socket.create_server(("127.0.0.1", 0)) as server:
        try:
            # The wait for the name ends a twentieth of this time before the call, and must end first.
            endings = await both(f"late.example:{server.getsockname()[1]}", WRITE, timeout_ms=2_000)
        finally:
            has_failed.set()
        assert [each[1:3] for each in endings] == [("unreachable", True)] * 2
        assert all("DNS: cannot resolve late.example" in str(each) for each in endings)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


async def test_tls_certificates_are_verified(tmp_path: Path) -> None:
    """The authority and the name."""
    authority = trustme.CA()
    file = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(file))
    for name, tls, code in (
        ("127.0.0.1", str(file), 200),
        ("example.org", str(file), "unreachable"),
        ("127.0.0.1", None, "unreachable"),
    ):
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        authority.issue_cert(name).configure_cert(context)
        async with responding(answer("200 OK", b"{}"), tls=context) as endpoint:
            first, second = await both(f"https://{endpoint}", WRITE, tls=tls)
        assert code in first
        assert first[:3] == second[:3]
        assert code == 200 or "CERTIFICATE_VERIFY_FAILED" in str(second[-1])


async def test_a_lost_response_is_requested_again_with_the_same_key() -> None:
    """At the next node."""
    async with ProxiedNode() as server:
        failures = iter(range(2))

        async def gate(path: str) -> web.Response | None:
            return web.Response(status=503) if next(failures, None) is not None else None

        server.gate = gate
        client = BlockingClient([f"http://{server.endpoint}"], policy=Policy(attempt_ms=60_000))
        answered = await asyncio.to_thread(client.call, WRITE)
        assert answered.body["ttl_ms"] == 9_000
    assert [key for _, _, key in server.seen] == [WRITE.key] * 3
