"""Unusual and hostile requests, to the gateway and to a front.

`tests/gateway/test_exchange.py` has the tables of invalid requests.
"""

from __future__ import annotations

import ast
import asyncio
import contextlib
import gzip
import inspect
import re
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from coterie.net.http import HttpConnection
from tests.gateway.conftest import Api
from tests.net.servers import echo_front

pytestmark = pytest.mark.both_loops

Address = tuple[str, int]

BODY = b'{"ttl":7000}'
"""Both servers repeat the number in their response."""

POST = b"POST /v1/sessions HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
LENGTH = b"Content-Length: %d\r\n\r\n" % len(BODY)
CHUNK = b"%x\r\n%b\r\n" % (len(BODY), BODY)
LAST = b"GET /unknown HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


@pytest.fixture(params=["gateway", "front"])
async def address(request: pytest.FixtureRequest, api: Api) -> AsyncIterator[Address]:
    if request.param == "gateway":
        yield api.host, api.port
    else:
        async with echo_front() as front:
            yield front


async def exchange(address: Address, *parts: bytes) -> bytes:
    """Send parts in separate packets if possible, and read until the connection is closed."""
    reader, writer = await asyncio.open_connection(*address)
    with contextlib.closing(writer):
        for part in parts:
            writer.write(part)
            for _ in range(20):
                await asyncio.sleep(0)
        return await reader.read()


def statuses(responses: bytes) -> list[int]:
    return [int(status) for status in re.findall(rb"HTTP/1\.[01] (\d{3}) ", responses)]


@pytest.mark.parametrize("protocol", [b"h2c", b"websocket", b"tcp"])
@pytest.mark.parametrize(
    ("field", "body"), [(CHUNKED, CHUNK + b"0\r\n\r\n"), (LENGTH, BODY)], ids=["chunked", "length"]
)
async def test_a_request_that_offers_an_upgrade_has_its_body(
    address: Address, protocol: bytes, field: bytes, body: bytes
) -> None:
    head = POST + b"Connection: Upgrade\r\nUpgrade: %b\r\n" % protocol + field
    for parts in ([head + body + LAST], [head, body, LAST]):
        responses = await exchange(address, *parts)
        assert b":7000" in responses
        assert statuses(responses)[1:] == ([] if field == CHUNKED else [404])


@pytest.mark.parametrize(
    ("start", "filler"),
    [
        pytest.param(b"0\r\nX: ", b"a", id="a long trailer"),
        pytest.param(b"0\r\n", b"X: a\r\n", id="many fields in a trailer"),
        pytest.param(b"0\r\n", b"X: " + b"a" * 10_000 + b"\r\n", id="long fields in a trailer"),
        pytest.param(b"1;x=", b"a", id="a long extension"),
        pytest.param(b"", b"1;x=" + b"a" * 1_000 + b"\r\n \r\n", id="many extensions"),
        pytest.param(b"", b"0", id="a size with many zeros"),
    ],
)
async def test_the_framing_of_a_chunked_body_is_limited(
    address: Address, start: bytes, filler: bytes
) -> None:
    """The request is refused before its end, and not because it is slow."""
    reader, writer = await asyncio.open_connection(*address)
    writer.write(POST + CHUNKED + CHUNK + start + filler * (1_600_000 // len(filler)))
    try:
        async with asyncio.timeout(30):
            assert statuses(await reader.readline()) in ([400], [413])
    finally:
        writer.transport.abort()


@pytest.mark.parametrize(
    "field",
    [
        pytest.param(b"Transfer-Encoding: ", id="no encoding"),
        pytest.param(b"Transfer-Encoding: \r\nContent-Length: 0", id="no encoding, and a length"),
        pytest.param(b"Content-Length: %d" % (2**64 - 1), id="the length that means none"),
        pytest.param(b"Content-Length: " + b"0" * 5_000 + b"12", id="too many digits for int()"),
    ],
)
async def test_a_request_with_an_unclear_length_is_refused(address: Address, field: bytes) -> None:
    assert statuses(await exchange(address, POST + field + b"\r\n\r\n" + LAST)) == [400]


@pytest.mark.parametrize(
    ("start", "filler", "end", "first_bytes"),
    [
        pytest.param(POST + CHUNKED, b"1\r\n \r\n", CHUNK + b"0\r\n\r\n", 100, id="small chunks"),
        pytest.param(
            b"GET /unknown?", b"a", LAST.removeprefix(b"GET /unknown"), 2_048, id="a long head"
        ),
    ],
)
async def test_connections_share_the_time_for_parsing(
    address: Address,
    start: bytes,
    filler: bytes,
    end: bytes,
    first_bytes: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only the start of each head is parsed immediately, so many clients cannot block the loop."""
    parse, sizes, totals = web.RequestHandler.data_received, [0], Counter[object]()

    def count(connection: web.RequestHandler, data: bytes) -> None:
        totals[connection] += len(data)
        sizes[-1] += len(data) if totals[connection] > first_bytes else 0
        parse(connection, data)

    monkeypatch.setattr(web.RequestHandler, "data_received", count)
    request = start + filler * (15_000 // len(filler)) + end
    responses = asyncio.gather(*(exchange(address, request) for _ in range(20)))
    while not responses.done():
        sizes.append(0)
        await asyncio.sleep(0)
    assert {statuses(each)[0] for each in responses.result()} <= {200, 201, 404}
    assert 0 < max(sizes) <= 32 * 1024


async def test_extensions_and_a_trailer_are_ignored(address: Address) -> None:
    """The trailer is not a part of another request."""
    chunks = CHUNK.replace(b"\r\n", b";a=b\r\n", 1) + b"0\r\nExpect: coffee\r\n\r\n"
    responses = await exchange(address, POST + CHUNKED, chunks, LAST)
    assert (b":7000" in responses, len(statuses(responses))) == (True, 1)


async def test_an_invalid_chunk_is_refused_at_once(address: Address) -> None:
    assert statuses(await exchange(address, POST + CHUNKED + CHUNK, b"zz\r\n")) == [400]


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"HEAD /unknown HTTP/1.1\r\nHost: x\r\n", 404),
        (b"HEAD /livez HTTP/1.1\r\nHost: x\r\nExpect: coffee\r\n", 417),
        (b"HEAD /livez HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n", 413),
    ],
)
async def test_a_refusal_of_a_head_request_has_no_body(
    address: Address, head: bytes, status: int
) -> None:
    response = await exchange(address, head + b"Connection: close\r\n\r\n")
    assert (statuses(response), response.partition(b"\r\n\r\n")[2]) == ([status], b"")


async def test_a_compressed_body_is_not_inflated(address: Address) -> None:
    body = gzip.compress(BODY + b" " * 1_000)
    head = POST + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(body)
    responses = await exchange(address, head + body + LAST)
    assert statuses(responses)[0] == 415 or body in responses
    assert b":7000" not in responses


async def test_requests_before_an_invalid_one_get_their_responses(address: Address) -> None:
    responses = await exchange(address, (POST + LENGTH + BODY) * 50 + b"HELLO\r\n\r\n" + LAST)
    assert statuses(responses) in ([200] * 50 + [400], [201] * 50 + [400])


async def test_a_target_with_an_invalid_host_closes_the_connection(address: Address) -> None:
    assert await exchange(address, b"GET http://xn--a/livez HTTP/1.1\r\nHost: x\r\n\r\n") == b""


async def test_only_a_few_empty_lines_are_ignored(address: Address) -> None:
    assert statuses(await exchange(address, b"\r\n" * 10 + LAST)) == [404]
    assert await exchange(address, b"\r\n" * 2_000 + LAST) == b""


async def test_http_2_is_refused_at_once(address: Address) -> None:
    assert statuses(await exchange(address, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")) == [400]


async def test_what_a_connection_needs_of_aiohttp() -> None:
    """If this fails after an upgrade of aiohttp, adapt `HttpConnection`."""

    async def handle(_: web.BaseRequest) -> web.Response:
        return web.Response()

    base = web.Server(handle)()
    assert not base._messages, "`_has_parsed` reads this queue"
    base.data_received(LAST)
    assert base._messages, "`_has_parsed` reads this queue"
    tree = ast.parse(inspect.getsource(HttpConnection))
    defined = {node.name for node in tree.body[0].body if hasattr(node, "name")}  # type: ignore[attr-defined]
    attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    defined |= {node.attr for node in attributes if isinstance(node.ctx, ast.Store)}
    overridden = {"start", "handle_error", "finish_response", "force_close"}
    assert (defined & set(dir(base))) - set(dir(asyncio.Protocol)) == overridden


def test_clients_do_not_import_the_server() -> None:
    code = "import sys, coterie.net.keepalive, coterie.net.websocket; print('aiohttp.web' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
