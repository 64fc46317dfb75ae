"""The behaviour of Go's HTTP servers: routers, queries, JSON, durations and connections."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.errors import NoLeader
from coterie.fronts.gohttp import durations, gojson, messages, queries
from coterie.fronts.gohttp.messages import GoRequest, GoResponse, Serve
from coterie.fronts.gohttp.routers import HttpRouter, ServeMux
from coterie.fronts.gohttp.server import GoServer
from tests.fronts.asking import started
from tests.node.scarce import scarce_descriptors
from tests.polling import until
from tests.walks import scaled

HOST = "127.0.0.1"


def _request(method: str, target: str, headers: Mapping[str, str] | None = None) -> GoRequest:
    raw_path, _, raw_query = target.partition("?")
    return GoRequest(
        method=method,
        path=queries.unescape(raw_path),
        raw_path=raw_path,
        raw_query=raw_query,
        headers=headers or {},
        peer="127.0.0.1:5",
    )


async def _show(request: GoRequest, found: Mapping[str, str]) -> GoResponse:
    return messages.json_response({"path": request.path, **found})


def _header(answer: GoResponse, name: str) -> str | None:
    return dict(answer.headers).get(name)


# Routers.

ROUTER = HttpRouter(
    {
        "POST /api/v1/sessions": _show,
        "GET /api/v1/sessions/{id}": _show,
        "PUT /api/v1/sessions/{id}": _show,
        "DELETE /api/v1/sessions/{id}": _show,
        "GET /status": _show,
    }
)

MUX = ServeMux({"/fifo/new": _show, "/fifo/{uuid}/wait/{ticket}": _show, "GET /status": _show})


@pytest.mark.parametrize(
    ("method", "target", "status", "header"),
    [
        ("GET", "/api/v1/sessions/a", 200, None),
        ("GET", "/nothing", 404, None),
        ("POST", "/api/v1/sessions/a", 405, "DELETE, GET, OPTIONS, PUT"),
        ("GET", "/api/v1/sessions", 405, "OPTIONS, POST"),
        ("HEAD", "/api/v1/sessions/a", 405, "DELETE, GET, OPTIONS, PUT"),
        ("OPTIONS", "/api/v1/sessions/a", 200, "DELETE, GET, OPTIONS, PUT"),
        ("OPTIONS", "/nothing", 404, None),
        ("GET", "/api/v1/sessions/a/", 301, "/api/v1/sessions/a"),
        ("PUT", "/api/v1/sessions/a/?x=1", 307, "/api/v1/sessions/a?x=1"),
        ("PUT", "/API/v1/Sessions/A", 307, "/api/v1/sessions/A"),
        ("GET", "/api//v1/../v1/sessions/a", 301, "/api/v1/sessions/a"),
        ("GET", "/api/v1/sessions/a%2Fb", 404, None),
        ("GET", "/api/v1/sessions/", 404, None),
        ("PATCH", "/status", 405, "GET, OPTIONS"),
        ("GET", "//", 301, "/"),
        ("DELETE", "/x/..?a=b", 307, "/?a=b"),
        ("PATCH", "//", 404, None),
        ("GET", "/", 404, None),
    ],
)
async def test_httprouter(method: str, target: str, status: int, header: str | None) -> None:
    """Methods, slashes, case and dots; `header` is Allow or Location."""
    answer = await ROUTER.serve(_request(method, target))
    assert answer.status == status
    assert (_header(answer, "Allow") or _header(answer, "Location")) == header


@pytest.mark.parametrize(
    ("method", "target", "status", "header"),
    [
        ("PATCH", "/fifo/new", 200, None),
        ("GET", "/fifo/new/", 404, None),
        ("GET", "/fifo/a/wait/b%2Fc", 200, None),
        ("GET", "/fifo/%2F/wait/b", 404, None),
        ("GET", "/fifo//wait/b", 301, "/fifo/wait/b"),
        ("POST", "//fifo/new?a=b", 301, "/fifo/new?a=b"),
        ("GET", "/x/../fifo/new", 301, "/fifo/new"),
        ("HEAD", "/status", 200, None),
        ("POST", "/status", 405, "GET, HEAD"),
        ("GET", "/", 404, None),
    ],
)
async def test_servemux(method: str, target: str, status: int, header: str | None) -> None:
    """Exact paths, one segment for each name, redirects to clean paths."""
    answer = await MUX.serve(_request(method, target))
    assert answer.status == status
    assert (_header(answer, "Allow") or _header(answer, "Location")) == header


async def test_servemux_keeps_escaped_slashes_in_segments() -> None:
    """The path is split before it is decoded."""
    answer = await MUX.serve(_request("GET", "/fifo/a/wait/b%2Fc"))
    assert json.loads(answer.body)["ticket"] == "b/c"


async def test_only_redirects_of_get_have_a_page() -> None:
    answer = await ROUTER.serve(_request("GET", "/status/?a=<"))
    assert answer.body == b'<a href="/status?a=&lt;">Moved Permanently</a>.\n\n'
    assert _header(answer, "Content-Type") == messages.HTML
    assert (await ROUTER.serve(_request("PUT", "/api/v1/sessions/a/"))).body == b""


# Queries and forms.


@pytest.mark.parametrize(
    ("query", "value"),
    [
        ("a=1&a=2", "1"),
        ("b=1", ""),
        ("a=x%20y+z", "x y z"),
        ("a=%zz&a=ok", "ok"),
        ("a=1;b=2&a=3", "3"),
        ("a", ""),
        ("%61=3", "3"),
        ("a=%ff", "\udcff"),
        ("&&a==", "="),
    ],
)
def test_queries(query: str, value: str) -> None:
    """The first value is used; invalid parameters are ignored."""
    assert queries.first(queries.parse(query), "a") == value


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("12", 12),
        ("+5", 5),
        ("-7", -7),
        ("", None),
        (" 1", None),
        ("1_0", None),
        ("0x1", None),
        ("٣", None),
        (str(2**63 - 1), 2**63 - 1),
        (str(2**63), None),
        ("1.5", None),
        ("9" * 5000, None),
    ],
)
def test_atoi(text: str, number: int | None) -> None:
    """64 bits, with an optional sign."""
    assert queries.atoi(text) == number


def test_the_order_of_form_and_query() -> None:
    """ParseForm puts the body first, ParseMultipartForm the query."""
    parts = (
        b'--X\r\nContent-Disposition: form-data; name="a"\r\n\r\npart\r\n'
        b'--X\r\nContent-Disposition: form-data; name="c"\r\n\r\nonly part\r\n--X--\r\n'
    )

    def request(kind: str, body: bytes) -> GoRequest:
        return GoRequest(
            method="POST",
            path="/",
            raw_path="/",
            raw_query="a=query",
            headers={"Content-Type": kind},
            peer="",
            body=body,
        )

    kind = "application/x-www-form-urlencoded; charset=utf-8"
    assert request(kind, b"a=form&b=only+form").form() == {
        "a": ["form", "query"],
        "b": ["only form"],
    }
    form = request('multipart/form-data; boundary="X"', parts).form()
    assert form == {"a": ["query", "part"], "c": ["only part"]}


def _part(*head: str, data: str = "1") -> str:
    return "--X\r\n" + "".join(f"{line}\r\n" for line in head) + f"\r\n{data}\r\n"


_NAMED = 'Content-Disposition: form-data; name="a"'


@pytest.mark.parametrize(
    ("kind", "body", "found"),
    [
        ("", _part(_NAMED, data="x\r\n--Y") + "--X--", {"a": ["x\r\n--Y"]}),
        ("", "before\r\n" + _part(_NAMED.swapcase()) + "--X--after", {"A": ["1"]}),
        ("", _part("A: b", f"{_NAMED} ; x=y;") + _part(_NAMED) + "--X--", {"a": ["1", "1"]}),
        ("", _part('Content-Disposition: form-data; name="a\\"\\c"') + "--X--", {'a"\\c': ["1"]}),
        (
            "",
            _part(_NAMED, "Content-Transfer-Encoding: quoted-printable", data="=41") + "--X--",
            {"a": ["A"]},
        ),
        ("", _part(f'{_NAMED}; filename="f"') + "--X--", {}),
        ("", _part('Content-Disposition: attachment; name="a"') + "--X--", {}),
        ("", _part(f"{_NAMED}; name=b") + "--X--", {}),
        ("", _part("Content-Disposition: form-data; name*0*") + "--X--", {}),
        ("", _part("Content-Disposition: form-data; " + "(" * 9_000) + "--X--", {}),
        ("", _part() + "--X--", {}),
        ("", _part(_NAMED), {}),
        ("", "--X\r\n--X--", {}),
        ("", "", {}),
        ("; x*0*", _part(_NAMED) + "--X--", {}),
        ("; x=" + "a," * 500_000, _part(_NAMED) + "--X--", {"a": ["1"]}),
        ("", _part(_NAMED) * 1_000 + "--X--", {"a": ["1"] * 1_000}),
        ("", _part(_NAMED) * 1_001 + "--X--", {}),
        ("", "--X\r\n\r\n\r\n" * 100_000 + "--X--", {}),
    ],
)
def test_multipart_forms(kind: str, body: str, found: dict[str, list[str]]) -> None:
    """An invalid form is ignored completely."""
    assert queries.parse_multipart(f"multipart/form-data; boundary=X{kind}", body.encode()) == found


@given(st.text(), st.binary())
def test_random_forms_raise_no_error(kind: str, body: bytes) -> None:
    queries.parse_multipart(
        f"multipart/form-data; boundary=X{kind}", b"--X\r\n" + body + b"\r\n--X--"
    )


async def test_redirects_are_ascii() -> None:
    """The path is encoded; ServeMux does it twice, like Go."""
    target = '/"%20\udcff~ü/status/?q="\udcffü%'
    router = HttpRouter({"GET /{name}/status": _show})
    answer = await router.serve(_request("GET", target))
    assert _header(answer, "Location") == '/%22%20%FF~%C3%BC/status?q="%FF%C3%BC%'
    answer = await MUX.serve(_request("GET", f"/{target}"))
    assert _header(answer, "Location") == '/%2522%2520%25FF~%25C3%25BC/status/?q="%FF%C3%BC%'


# JSON.


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "null"),
        ([], "[]"),
        (b"", '""'),
        (b"FOO", '"Rk9P"'),
        ('a"\\/\n\x01', '"a\\"\\\\/\\n\\u0001"'),
        ("<&>\u2028\x7f", '"\\u003c\\u0026\\u003e\\u2028\x7f"'),
        ("ä\udcff", '"ä\\ufffd"'),
        ({"b": 1, "a": [True, -2]}, '{"b":1,"a":[true,-2]}'),
        (1.0, "1"),
        (0.25, "0.25"),
        (1e20, "100000000000000000000"),
        (1e21, "1e+21"),
        (1.5e-7, "1.5e-7"),
        (-0.0, "-0"),
    ],
)
def test_json(value: object, text: str) -> None:
    """Escapes, base64, numbers and order."""
    assert gojson.encode(value) == text.encode()


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
        max_leaves=10,
    )
)
@settings(max_examples=scaled(50))
def test_json_can_be_parsed(value: object) -> None:
    """And returns the same value."""
    assert json.loads(gojson.encode(value)) == value


@given(st.floats(allow_nan=False, allow_infinity=False))
def test_floats_can_be_parsed(value: float) -> None:
    """With the shortest digits."""
    assert float(gojson.encode(value)) == value


def test_maps_are_sorted_by_name() -> None:
    """By the bytes of their names."""
    assert gojson.encode(gojson.go_map({"b": 1, "a": 2, "B": 3})) == b'{"B":3,"a":2,"b":1}'


# Durations.


@pytest.mark.parametrize(
    ("text", "ns"),
    [
        ("0", 0),
        ("+0", 0),
        ("1h15m30.918s", 4_530_918_000_000),
        ("-1.5h", -5_400_000_000_000),
        (".5s", 500_000_000),
        ("1.s", 1_000_000_000),
        ("3us", 3_000),
        ("3µs", 3_000),
        ("3μs", 3_000),
        ("0.3333333333333333333h", 1_200_000_000_000),
        ("-9223372036854775808ns", -(2**63)),
        pytest.param(f"1.{'0' * 400}1s", 1_000_000_000, id="long fraction"),
    ],
)
def test_durations_are_parsed(text: str, ns: int) -> None:
    """Fractions, signs, units."""
    assert durations.parse(text) == ns


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", 'time: invalid duration ""'),
        ("3", 'time: missing unit in duration "3"'),
        ("2d", 'time: unknown unit "d" in duration "2d"'),
        (".s", 'time: invalid duration ".s"'),
        ("-", 'time: invalid duration "-"'),
        ("1h ", 'time: unknown unit "h " in duration "1h "'),
        ("9223372036854775808ns", 'time: invalid duration "9223372036854775808ns"'),
        ("ä", 'time: invalid duration "\\xc3\\xa4"'),
        ("٣s", 'time: invalid duration "\\xd9\\xa3s"'),
    ],
)
def test_invalid_durations_have_gos_message(text: str, message: str) -> None:
    with pytest.raises(durations.BadDuration) as caught:
        durations.parse(text)
    assert str(caught.value) == message


def test_days_are_optional() -> None:
    """24 hours each."""
    assert durations.parse("1d12h", days=True) == 36 * durations.HOUR


@given(st.text(max_size=30) | st.from_regex(r"[-+]?([0-9]{0,25}\.?[0-9]{0,25}[a-zµ]{0,2}){0,3}"))
def test_random_durations_raise_no_other_error(text: str) -> None:
    with contextlib.suppress(durations.BadDuration):
        assert -(2**63) <= durations.parse(text) < 2**63


# Connections.


def _serving(serve: Serve, **options: Any) -> contextlib.AbstractAsyncContextManager[GoServer]:
    return started(
        GoServer("test", serve, **{"connections_max": 100, "body_bytes_max": 10, **options})
    )


@contextlib.asynccontextmanager
async def _dialled(
    server: GoServer,
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    reader, writer = await asyncio.open_connection(*server.addresses[0])
    try:
        yield reader, writer
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


async def _rest(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.read()
    except ConnectionError:
        return b""


async def _echo(request: GoRequest) -> GoResponse:
    if request.path == "/error":
        return messages.error_response("no such thing", 404)
    if request.path == "/nothing":
        return GoResponse()
    if request.path == "/elected":
        raise NoLeader("nobody leads")
    if request.path == "/bug":
        raise RuntimeError("a bug, for a test")
    return messages.text_response(request.body.decode() or request.path)


def _get(path: str, *more: str) -> bytes:
    return (
        f"GET {path} HTTP/1.1\r\nHost: x\r\n{''.join(line + chr(10) for line in more)}\r\n".encode()
    )


@pytest.mark.both_loops
async def test_the_fields_of_a_response() -> None:
    """No detected type, but a date and a length."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(_get("/error"))
        head = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        assert await reader.readexactly(14) == b"no such thing\n"
        assert head[0] == "HTTP/1.1 404 Not Found"
        assert {line.partition(":")[0] for line in head[1:-2]} == {
            "Content-Type",
            "X-Content-Type-Options",
            "Content-Length",
            "Date",
            "Server",
        }
        writer.write(_get("/nothing"))
        head = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        assert {line.partition(":")[0] for line in head[1:-2]} == {
            "Content-Length",
            "Date",
            "Server",
        }


@pytest.mark.both_loops
async def test_a_half_closed_connection_gets_its_responses() -> None:
    """Three pipelined requests and the end, in one write."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(_get("/a") + _get("/b") + _get("/c"))
        writer.write_eof()
        rest = await _rest(reader)
        assert [rest.count(b"\n/" + letter) for letter in (b"a", b"b", b"c")] == [1, 1, 1]
        assert b"Connection: close" in rest.rpartition(b"HTTP/1.1")[2]


@pytest.mark.both_loops
async def test_requests_that_wait_are_cancelled_after_a_half_close() -> None:
    """Other requests get their response, unless they are after one that waits."""

    async def serve(request: GoRequest) -> GoResponse:
        if request.path == "/wait":
            await asyncio.Event().wait()
        await asyncio.sleep(0)
        return messages.text_response(request.path)

    async with _serving(serve, waits=lambda target: target.startswith("/wait")) as server:
        async with _dialled(server) as (reader, writer):
            writer.write(_get("/a") + _get("/b"))
            writer.write_eof()
            rest = await _rest(reader)
            assert [rest.count(b"\n/" + letter) for letter in (b"a", b"b")] == [1, 1]
        async with _dialled(server) as (reader, writer):
            writer.write(_get("/a") + _get("/wait"))
            await reader.readuntil(b"/a")
            writer.write_eof()
            assert await _rest(reader) == b""
        await until(lambda: server.connections == 0)


@pytest.mark.both_loops
async def test_the_end_may_arrive_with_the_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """In any iteration of the event loop."""
    monkeypatch.setattr("coterie.fronts.gohttp.server.HALF_CLOSED_S", 3600.0)

    async def serve(request: GoRequest) -> GoResponse:
        return await asyncio.Event().wait() or GoResponse()

    async with _serving(serve, waits=lambda target: True) as server:
        for turns in range(8):
            async with _dialled(server) as (reader, writer):
                writer.write(_get("/wait"))
                for _ in range(turns):
                    await asyncio.sleep(0)
                writer.write_eof()
                async with asyncio.timeout(20):
                    assert await _rest(reader) == b""


@pytest.mark.both_loops
async def test_a_large_body_closes_the_connection() -> None:
    """With a length or in chunks."""
    heads = (
        b"Content-Length: 11\r\n\r\n" + b"x" * 11,
        b"Transfer-Encoding: chunked\r\n\r\n6\r\nxxxxxx\r\n6\r\nxxxxxx\r\n0\r\n\r\n",
    )
    async with _serving(_echo) as server:
        for head in heads:
            async with _dialled(server) as (reader, writer):
                writer.write(b"POST / HTTP/1.1\r\nHost: x\r\n" + head)
                rest = await _rest(reader)
                assert rest.startswith(b"HTTP/1.1 413 ")
                assert rest.endswith(b"http: request body too large\n")


@pytest.mark.both_loops
async def test_expect_100_continue() -> None:
    """The client then gets its response."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"hi")
        assert (await reader.readuntil(b"hi")).startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.both_loops
@pytest.mark.parametrize("path", ["/elected", "/bug"])
async def test_errors_close_the_connection(path: str) -> None:
    """Without a response: many clients exit after an error status."""
    async with _serving(_echo) as server:
        async with _dialled(server) as (reader, writer):
            writer.write(_get(path))
            assert await _rest(reader) == b""
        async with _dialled(server) as (reader, writer):
            writer.write(_get("/after"))
            assert (await reader.readuntil(b"/after")).startswith(b"HTTP/1.1 200 ")


@pytest.mark.both_loops
async def test_a_disconnect_cancels_the_handler() -> None:
    ended = asyncio.Event()
    begun = asyncio.Event()

    async def wait(request: GoRequest) -> GoResponse:
        try:
            begun.set()
            await asyncio.Event().wait()
        finally:
            ended.set()
        raise AssertionError

    async with _serving(wait, waits=lambda target: True) as server:
        async with _dialled(server) as (_, writer):
            writer.write(_get("/"))
            await begun.wait()
            writer.write_eof()
            await asyncio.wait_for(ended.wait(), 20)
        await until(lambda: server.connections == 0)


@pytest.mark.both_loops
async def test_draining_closes_connections_after_a_response() -> None:
    """New connections are refused; idle ones are closed at the end."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(_get("/a"))
        await reader.readuntil(b"/a")
        async with _dialled(server) as (other, idle):
            idle.write(_get("/b"))
            await other.readuntil(b"/b")
            address = server.addresses[0]
            server.drain()
            with pytest.raises(OSError):
                await asyncio.open_connection(*address)
            writer.write(_get("/last"))
            assert b"Connection: close" in await _rest(reader)
            await server.stop(1.0)
            assert await _rest(other) == b""


@pytest.mark.both_loops
async def test_a_client_that_does_not_read_is_disconnected() -> None:
    """A large response does not stay in memory."""

    async def large(request: GoRequest) -> GoResponse:
        return GoResponse(body=b"x" * 64 * 1024 * 1024)

    async with _serving(large, write_timeout_s=0.05) as server, _dialled(server) as (_, writer):
        writer.write(_get("/"))
        await until(lambda: server.connections == 1)
        await until(lambda: server.connections == 0)


@pytest.mark.both_loops
async def test_above_the_limit_the_longest_idle_connection_is_closed() -> None:
    """If none is idle, the new one is refused."""
    hold = asyncio.Event()

    async def serve(request: GoRequest) -> GoResponse:
        if request.path == "/hold":
            await hold.wait()
        return await _echo(request)

    async with (
        _serving(serve, connections_max=2) as server,
        _dialled(server) as (first, one),
        _dialled(server) as (second, two),
    ):
        one.write(_get("/a"))
        await first.readuntil(b"/a")
        two.write(_get("/hold"))
        await until(lambda: server.in_progress == 1)
        async with _dialled(server) as (third, three):
            three.write(_get("/hold"))
            assert await _rest(first) == b""
            await until(lambda: server.in_progress == 2)
            async with _dialled(server) as (fourth, four):
                four.write(_get("/"))
                assert await _rest(fourth) == b""
            assert server.refused == 1
            hold.set()
            for reader in (second, third):
                assert (await reader.readuntil(b"/hold")).startswith(b"HTTP/1.1 200 ")


@pytest.mark.both_loops
@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.0\n\n",
        b"GET / HTTP/1.1\r\nHost: x\n\n",
        b"GET / HTTP/1.1\nHost: x\r\n\r\n",
        b"BREW / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"get / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"G\xc3\x89T / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\nUser-Agent: a\r\nUser-Agent: b\r\n\r\n",
    ],
)
async def test_some_heads_that_go_accepts_are_refused(data: bytes) -> None:
    """At once. The guide for migrations lists them."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(data)
        assert (await _rest(reader)).endswith(b"\r\n\r\n400 Bad Request")


@pytest.mark.both_loops
async def test_an_incomplete_body_is_not_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The client closes its side before the end."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab")
        writer.write_eof()
        assert await reader.read() == b""
        await until(lambda: server.connections == 0)
    assert not caplog.records


async def test_reserved_descriptors_are_not_used_for_clients() -> None:
    """An idle connection is closed for a new one; otherwise, the new one is refused."""

    async def serve(request: GoRequest) -> GoResponse:
        await released.wait()
        return messages.text_response("here")

    released = asyncio.Event()
    async with _serving(serve) as server, _dialled(server) as (first, one):
        one.write(_get("/"))
        await until(lambda: server.in_progress == 1)
        with scarce_descriptors():
            async with _dialled(server) as (second, two):
                two.write(_get("/"))
                assert await _rest(second) == b""
            released.set()
            assert (await first.readuntil(b"here")).startswith(b"HTTP/1.1 200 ")
            async with _dialled(server) as (third, three):
                assert await first.read() == b""
                three.write(_get("/"))
                assert (await third.readuntil(b"here")).startswith(b"HTTP/1.1 200 ")


@pytest.mark.both_loops
async def test_a_connection_with_unsent_data_is_not_idle() -> None:
    """It is not closed for a new one."""
    size = 16 * 1024 * 1024

    async def serve(request: GoRequest) -> GoResponse:
        return messages.text_response("a" * size)

    async with (
        _serving(serve, connections_max=1) as server,
        _dialled(server) as (first, one),
    ):
        one.write(_get("/"))
        await first.readuntil(b"\r\n\r\n")
        async with _dialled(server):
            await until(lambda: server.refused == 1)
        assert await first.readexactly(size) == b"a" * size
        await until(lambda: not server.in_progress)
        async with _dialled(server) as (second, two):
            two.write(_get("/"))
            assert (await second.readuntil(b" ")) == b"HTTP/1.1 "


@pytest.mark.both_loops
@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"garbage\r\n\r\n", b"400"),
        (b"GET /%zz HTTP/1.1\r\nHost: x\r\n\r\n", b"400"),
        (b"GET /" + b"a" * 1_100_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", b"431"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 1_100_000 + b"\r\n\r\n", b"431"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n" + (b"X: " + b"a" * 9_000 + b"\r\n") * 117, b"431"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n" + b"X: a\r\n" * 2_000 + b"\r\n", b"400"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", b"4"),
        (b"OPTIONS * HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"200"),
        (b"GET http://x/abs HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"200"),
    ],
)
async def test_invalid_requests_get_a_response(data: bytes, status: bytes) -> None:
    """And the connection is closed."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(data)
        assert (await _rest(reader))[9:].startswith(status)


@pytest.mark.both_loops
@pytest.mark.parametrize(
    "more",
    [
        b"X: " + b"a" * 100_000 + b"\r\n",
        (b"X: " + b"a" * 9_000 + b"\r\n") * 100,
        b"X: a\r\n" * 1_000,
    ],
)
async def test_a_head_may_have_one_mib(more: bytes) -> None:
    """For each request."""
    data = b"GET /x HTTP/1.1\r\nHost: x\r\n" + more + b"\r\n"
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        for _ in range(3):
            writer.write(data)
            assert (await reader.readuntil(b"/x")).startswith(b"HTTP/1.1 200 ")
        writer.write(b"GET /" + b"a" * 60_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await reader.readuntil(b"aaa")).startswith(b"HTTP/1.1 200 ")


async def test_a_long_body_is_not_part_of_the_head() -> None:
    data = b"POST /x HTTP/1.1\r\nHost: x\r\nContent-Length: 3000000\r\n\r\n" + b"b" * 3_000_000

    async def serve(request: GoRequest) -> GoResponse:
        return GoResponse(body=b"%d/x" % len(request.body))

    async with (
        _serving(serve, body_bytes_max=4_000_000) as server,
        _dialled(server) as (reader, writer),
    ):
        writer.write(data + _get("/x"))
        assert (await reader.readuntil(b"3000000/x")).startswith(b"HTTP/1.1 200 ")
        assert (await reader.readuntil(b"0/x")).startswith(b"HTTP/1.1 200 ")


async def test_requests_can_be_split_anywhere() -> None:
    """The response is the same."""
    data = b"POST /x?a=b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        for position in range(1, len(data)):
            writer.write(data[:position])
            await writer.drain()
            await asyncio.sleep(0)
            writer.write(data[position:])
            assert (await reader.readuntil(b"\r\n\r\nabc")).startswith(b"HTTP/1.1 200 ")


@pytest.mark.both_loops
@pytest.mark.parametrize(
    ("target", "path"),
    [
        ("/\u00e4/%C3%B6".encode(), "/\u00e4/\u00f6".encode()),
        (b"/\xff?a=\xff", b"/\xff"),
        ("/a?b=\u2603".encode(), b"/a"),
    ],
)
async def test_paths_may_contain_any_byte(target: bytes, path: bytes) -> None:
    """Except for control characters, as with Go's server."""

    async def serve(request: GoRequest) -> GoResponse:
        return GoResponse(body=os.fsencode(request.path + "|" + request.query("a")))

    async with _serving(serve) as server, _dialled(server) as (reader, writer):
        for _ in range(2):
            writer.write(b"GET " + target + b" HTTP/1.1\r\nHost: x\r\n\r\n")
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 200 ")
            assert (await reader.readuntil(b"|"))[:-1] == path
            if b"a=" in target:
                assert await reader.readexactly(1) == b"\xff"


async def test_only_the_target_is_percent_encoded() -> None:
    """Wherever the request is split."""

    async def serve(request: GoRequest) -> GoResponse:
        return messages.text_response(
            f"{request.raw_query} {request.headers['X']} {request.body!r}|"
        )

    data = "POST /?ä HTTP/1.1\r\nHost: x\r\nX: ö\r\nContent-Length: 2\r\n\r\nü".encode()
    async with _serving(serve) as server, _dialled(server) as (reader, writer):
        for position in range(1, len(data)):
            writer.write(data[:position])
            for _ in range(5):
                await asyncio.sleep(0)
            writer.write(data[position:])
            assert (await reader.readuntil(b"|")).decode().endswith("\n%C3%A4 ö b'\\xc3\\xbc'|")


async def test_random_data_does_not_stop_the_server() -> None:
    """All connections end."""

    @given(st.binary(max_size=200))
    @settings(max_examples=scaled(40))
    def pieces(data: bytes) -> None:
        found.append(data)

    found: list[bytes] = []
    pieces()
    found += [b"", b"GET / HT", b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab"]
    async with _serving(_echo) as server:
        for data in found:
            async with _dialled(server) as (reader, writer):
                writer.write(data)
                writer.write_eof()
                await _rest(reader)
        await until(lambda: server.connections == 0)
        async with _dialled(server) as (reader, writer):
            writer.write(_get("/after"))
            assert (await reader.readuntil(b"/after")).startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize("start", [b"/", b"/?"])
async def test_a_very_long_target_is_refused(start: bytes) -> None:
    """Decoding a megabyte of escapes takes so long that a few clients could depose the leader."""
    async with _serving(_echo) as server, _dialled(server) as (reader, writer):
        writer.write(b"GET %b%b HTTP/1.1\r\nHost: x\r\n\r\n" % (start, b"%41" * 22_000))
        assert (await reader.readline()).startswith(b"HTTP/1.1 414 ")
