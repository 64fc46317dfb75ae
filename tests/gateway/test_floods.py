"""Clients that use up connections or memory on one port do not affect the others."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import sys
from collections.abc import AsyncIterator, Iterator

import pytest

from coterie.fronts.gohttp import server as go_server
from coterie.fronts.gohttp.messages import GoRequest, GoResponse
from coterie.fronts.gohttp.server import GoServer
from coterie.fronts.shared.tcp import ClientReader, TcpServer
from coterie.net.limits import BUFFERS
from tests.gateway.conftest import Api, MakeApi
from tests.polling import until

pytestmark = pytest.mark.both_loops

HOST = "127.0.0.1"
HEAD = b"GET / HTTP/1.1\r\nHost: x\r\nX: "
LARGE = 100_000


async def _empty(_: GoRequest) -> GoResponse:
    return GoResponse()


async def _parse(reader: ClientReader, _: asyncio.StreamWriter) -> None:
    """Buffer a message that never ends."""
    message = bytearray()
    reader.parsing = lambda: len(message)
    while data := await reader.read(65_536):
        message.extend(data)


@contextlib.asynccontextmanager
async def _running(server: GoServer | TcpServer) -> AsyncIterator[tuple[str, int]]:
    await server.start(HOST, 0)
    try:
        yield server.addresses[0]
    finally:
        await server.stop(0.0)


@contextlib.asynccontextmanager
async def _dialled(
    address: tuple[str, int], end: bytes = b""
) -> AsyncIterator[asyncio.StreamReader]:
    """Open a connection that sends the start of a large request."""
    reader, writer = await asyncio.open_connection(*address)
    writer.write(HEAD + b"a" * LARGE + end)
    try:
        yield reader
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


async def _is_open(reader: asyncio.StreamReader) -> bool:
    return not reader.at_eof() and reader.exception() is None


@contextlib.contextmanager
def _few_descriptors(count: int) -> Iterator[None]:
    """Allow this process only `count` more files, half of which are for clients."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.open(os.devnull, os.O_RDONLY)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * lowest + count, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize("kind", ["http", "tcp"])
async def test_incomplete_requests_have_a_common_limit(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those that have been incomplete for the longest time are closed."""
    monkeypatch.setattr(BUFFERS.quota, "limit", 5 * LARGE)
    server = GoServer("test", _empty) if kind == "http" else TcpServer("test", _parse)
    async with _running(server) as address, contextlib.AsyncExitStack() as stack:
        readers = [await stack.enter_async_context(_dialled(address)) for _ in range(20)]
        await until(lambda: server.connections <= 5 and BUFFERS.quota.total > 3 * LARGE)
        assert await readers[0].read() == b"" if kind == "http" else True
        assert await _is_open(readers[-1])
    assert BUFFERS.quota.total == 0


@pytest.mark.parametrize("end", [b"\r\n\r\n", b"\r\nContent-Length: 1\r\n\r\n"])
async def test_complete_heads_have_the_same_limit(
    end: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They stay in memory while the body is incomplete, and until the next request."""
    monkeypatch.setattr(BUFFERS.quota, "limit", 5 * LARGE)
    server, evicted = GoServer("test", _empty), BUFFERS.evicted
    async with _running(server) as address, contextlib.AsyncExitStack() as stack:
        for _ in range(20):
            await stack.enter_async_context(_dialled(address, end))
            await until(lambda: server.connections and not server._limits.silent)
        await until(lambda: BUFFERS.evicted - evicted >= 15)
    assert BUFFERS.quota.total == 0


async def test_an_idle_connection_does_not_keep_its_last_response() -> None:
    body = bytes(LARGE)
    references = sys.getrefcount(body)

    async def serve(_: GoRequest) -> GoResponse:
        return GoResponse(body=body)

    async with (
        _running(GoServer("test", serve)) as address,
        _dialled(address, b"\r\n\r\n") as reader,
    ):
        await reader.readexactly(LARGE)
        await until(lambda: sys.getrefcount(body) == references)


async def test_incomplete_heads_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without new connections, and also after a first request."""
    monkeypatch.setattr(go_server, "HEAD_TIMEOUT_S", 0.05)
    async with _running(GoServer("test", _empty)) as address:
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        writer.write(HEAD)
        async with _dialled(address) as first:
            for one in (first, reader):
                with contextlib.suppress(ConnectionError):
                    assert await one.read() == b""
        writer.close()


async def test_idle_connections_to_a_front_leave_descriptors_for_the_api(make_api: MakeApi) -> None:
    """The front refuses clients before the API does."""
    api = await make_api()
    front = TcpServer("test", _parse)
    async with _running(front) as address, contextlib.AsyncExitStack() as stack:
        with _few_descriptors(120):
            while not front.refused:
                await stack.enter_async_context(_dialled(address))
                await asyncio.sleep(0)
            assert (await api.get("/livez")).status == 200
            assert (await api.post("/v1/sessions", {"ttl": "1s"})).status == 201


async def test_health_checks_are_answered_when_all_connections_are_in_use(
    make_api: MakeApi,
) -> None:
    """Other requests are refused."""
    api = await make_api(connections_max=3)
    api.node.is_silent = True
    for _ in range(3):
        api.start(api.post("/v1/sessions", {"ttl": "1s"}))
    await until(lambda: api.gateway.in_progress == 3)
    for _ in range(30):
        assert (await api.get("/livez")).status == 200
        assert (await api.get("/readyz")).status == 200
        assert b"coterie_http_connections_refused" in (await api.get("/metrics")).raw
        assert (await api.post("/v1/sessions", {"ttl": "1s"})).code == "overloaded"


@pytest.mark.parametrize("as_cbor", [False, True])
async def test_a_body_has_a_limited_number_of_values(api: Api, as_cbor: bool) -> None:
    """Texts do not count, whatever they contain."""
    got = await api.post("/v1/batch", {"commands": [{"x": [[]] * 100_000}]}, as_cbor=as_cbor)
    assert (got.status, "more than 100,000 values" in got.body["detail"]) == (400, True)
    put = {"call": "POST /v1/tubes/t/jobs", "body": '"' + "[," * 30_000 + "\\"}
    assert (await api.post("/v1/batch", {"commands": [put] * 4}, as_cbor=as_cbor)).status == 200
