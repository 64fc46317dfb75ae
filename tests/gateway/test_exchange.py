"""Requests and responses do not depend on how the bytes are split."""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, TypeVar

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs

from coterie.api.locks import AcquireLock, ReleaseLock
from coterie.api.schema.operations import BODY_BYTES_MAX
from coterie.api.sessions import OpenSession, id_of
from coterie.errors import NoLeader, Overloaded, Timeout
from coterie.gateway.operations import scheduler
from coterie.gateway.operations.session_secrets import nonce_of
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.net.http import UNREAD_BYTES_MAX
from coterie.testing.local_node import LocalNode
from coterie.wire import cbor
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.test_server import OPEN, Wire, until_in_progress
from tests.polling import until
from tests.sessions import UNKNOWN
from tests.walks import scaled

T = TypeVar("T")

TURNS = 40
"""Iterations of the event loop until nothing is left to do. There are no sockets to wait for."""

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

ONE, TWO, GONE = (f"{digit}-{nonce_of(digit * 32)}.{digit * 32}" for digit in "123")
"""Secrets of two sessions and an ended one, which exist on all nodes below. ONE holds the lock `held`."""


class Pipe(asyncio.Transport):
    """A transport without a socket, which stores the written data."""

    def __init__(self, protocol: Any) -> None:
        super().__init__()
        self.written = b""
        self.is_reading = True
        self.breaks_with: Exception | None = None
        self._protocol = protocol
        self._is_closing = False
        protocol.connection_made(self)

    def write(self, data: Any) -> None:
        if self.breaks_with is not None:
            raise self.breaks_with
        assert not self._is_closing
        self.written += bytes(data)

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self.write(b"".join(list_of_data))

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()

    def get_write_buffer_size(self) -> int:
        return 0

    def can_write_eof(self) -> bool:
        return False

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large reads do not pause, however slow the machine is: each side has a number of steps, not a time."""
    monkeypatch.setattr(scheduler, "SLOW_S", math.inf)
    monkeypatch.setattr(scheduler, "_ITERATION_S", math.inf)


class Server:
    """A server and its node."""

    def __init__(self, **more: Any) -> None:
        self.node = LocalNode()
        self.gateway = Gateway(self.node, GatewaySettings(**{"linger_ms": 20} | more))

    async def open(self) -> None:
        await self.gateway.start("127.0.0.1", 0)
        for command in (
            OpenSession(nonce_of("1" * 32), 60_000),
            OpenSession(nonce_of("2" * 32), 60_000),
            OpenSession(nonce_of("3" * 32), 1_000),
        ):
            await self.apply(command)
        self.node.advance(2_000)
        await self.apply(AcquireLock(id_of(ONE), "held"))
        self.node.taken.clear()

    async def apply(self, command: Any) -> None:
        """Apply a command, without the server."""
        self.node.submit(command, lambda reply: None)
        await turns()

    def connect(self) -> tuple[Any, Pipe]:
        """Open a connection without a socket."""
        protocol = self.gateway.accept()
        return protocol, Pipe(protocol)

    async def send(self, pieces: Iterable[bytes], then: Any = None) -> tuple[bytes, bool]:
        """Send data in pieces, call a function, disconnect, and return the output."""
        protocol, pipe = self.connect()
        for piece in pieces:
            if not pipe.is_closing():
                protocol.data_received(piece)
            await turns()
        if then is not None:
            await then(self)
        output = plain(pipe.written), protocol._is_ending
        pipe.close()
        await turns()
        return output

    async def close(self) -> None:
        await self.gateway.stop(grace_s=0.1)


class Pair:
    """Two equal servers. One gets split data, and the other one gets it in one piece."""

    def __init__(self, **more: Any) -> None:
        self.cut, self.whole = self.both = Server(**more), Server(**more)

    async def open(self) -> Pair:
        await self.cut.open()
        await self.whole.open()
        return self

    async def same(self, *pieces: bytes, then: Any = None) -> bytes:
        """Send the same data to both, and return the responses, which must be equal."""
        got, closed = await self.cut.send(pieces, then)
        wanted, wanted_closed = await self.whole.send([b"".join(pieces)], then)
        assert got == wanted
        assert closed == wanted_closed
        assert self.cut.node.parked == self.whole.node.parked == 0
        assert commands_of(self.cut) == commands_of(self.whole)
        assert len(self.cut.node.abandoned) == len(self.whole.node.abandoned)
        assert self.cut.gateway.in_progress == self.whole.gateway.in_progress == 0
        return got

    async def close(self) -> None:
        await self.cut.close()
        await self.whole.close()


def commands_of(server: Server) -> str:
    """Return the commands that a node received, without random values."""
    return re.sub(r"nonce='\w*'", "", repr(server.node.taken))


def plain(answer: bytes) -> bytes:
    """Return the responses without dates and random ids."""
    answer = re.sub(rb"Date: [^\r]*", b"Date: now", answer).replace(CONTINUE, b"")
    answer = re.sub(rb'"digest":"\w*"', b'"digest":""', answer)
    return re.sub(rb"([0-9a-f]+)-[0-9a-f]{16}(\.[0-9a-f]{32})?", rb"\1-drawn", answer)


async def turns() -> None:
    """Run the event loop until nothing is left to do."""
    for _ in range(TURNS):
        await asyncio.sleep(0)


@pytest.fixture
async def pair() -> Any:
    """Return two equal servers."""
    made = await Pair().open()
    yield made
    await made.close()


@pytest.fixture
async def server() -> Any:
    """Return a server."""
    made = Server()
    await made.open()
    yield made
    await made.close()


def request_bytes(
    line: str, body: bytes | None = None, *fields: str | bytes, host: str = "x"
) -> bytes:
    """Return a request as bytes."""
    lines = [line.encode("latin-1") + b" HTTP/1.1", b"Host: " + host.encode()]
    lines += [field if isinstance(field, bytes) else field.encode("latin-1") for field in fields]
    if body is not None:
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join([*lines, b"", b""]) + (body or b"")


def body_of(secret: str) -> bytes:
    return b'{"session":"%s"}' % secret.encode()


def acquire(name: str = "a", session: str = ONE, *fields: str) -> bytes:
    """Return a request for a lock as bytes."""
    return request_bytes(f"POST /v1/locks/{name}/acquire", body_of(session), *fields)


JSON, CBOR = "Content-Type: application/json", "Content-Type: application/cbor"
BODY = b'{"session":"%s"}' % ONE.encode()
SESSION = b'{"ttl":"30s","name":"n","meta":{"b":1,"a":[null,"\xc3\xa9"]}}'

# Valid and invalid requests in the format of the SDK.
PLAIN = {
    "open": request_bytes("POST /v1/sessions", SESSION, JSON),
    "open_bare": request_bytes("POST /v1/sessions", b'{"ttl":500}'),
    "open_curl": request_bytes(
        "POST /v1/sessions", b'{"ttl":500}', "Content-Type: application/x-www-form-urlencoded"
    ),
    "open_keep_alive": request_bytes("POST /v1/sessions", b'{"ttl":500}', "Connection: Keep-Alive"),
    "acquire": acquire(),
    "acquire_shared": request_bytes(
        "POST /v1/locks/s/acquire", BODY[:-1] + b',"mode":"shared"}', JSON
    ),
    "acquire_held": acquire("held", TWO),
    "acquire_gone": acquire("a", GONE),
    "acquire_unknown": acquire("a", UNKNOWN.secret),
    "acquire_query": request_bytes("POST /v1/locks/a/acquire?wait=0", BODY),
    "wait_twice": request_bytes("POST /v1/locks/a/acquire?wait=5s", BODY[:-1] + b',"wait":"5s"}'),
    "wait_long": request_bytes("POST /v1/locks/a/acquire?wait=5000h", BODY),
    "wait_unspelled": request_bytes("POST /v1/locks/a/acquire?wiat=5s", BODY),
    "query_twice": request_bytes("POST /v1/locks/a/acquire?wait=0&wait=0", BODY),
    "query_empty": request_bytes("POST /v1/locks/a/acquire?", BODY),
    "query_of_marks": request_bytes("POST /v1/locks/a/acquire???", BODY),
    "query_encoded": request_bytes("POST /v1/locks/a/acquire?w%61it=0+ms", BODY),
    "query_broken": request_bytes("POST /v1/locks/a/acquire?wait=%f", BODY),
    "query_no_utf8": request_bytes("POST /v1/locks/a/acquire?wait=%ff", BODY),
    "release": request_bytes("POST /v1/locks/held/release", BODY[:-1] + b',"token":5}'),
    "release_stale": request_bytes("POST /v1/locks/held/release", BODY[:-1] + b',"token":4}'),
    "release_free": request_bytes("POST /v1/locks/free/release", BODY[:-1] + b',"token":4}'),
    "check": request_bytes("POST /v1/locks/held/check", b'{"token":5}', JSON),
    "check_stale": request_bytes("POST /v1/locks/held/check?consistency=stale", b'{"token":5}'),
    "keepalive": request_bytes(f"POST /v1/sessions/{id_of(ONE)}/keepalive", BODY),
    "keepalive_empty": request_bytes(f"POST /v1/sessions/{id_of(ONE)}/keepalive", b""),
    "keepalive_gone": request_bytes(f"POST /v1/sessions/{id_of(GONE)}/keepalive", body_of(GONE)),
    "keepalive_many": request_bytes(
        "POST /v1/sessions/keepalive", b'{"sessions":["%s"]}' % TWO.encode(), JSON
    ),
    "close_gone": request_bytes(f"POST /v1/sessions/{id_of(GONE)}/close", body_of(GONE)),
    "close_unknown": request_bytes(f"POST /v1/sessions/{UNKNOWN}/close", body_of(UNKNOWN.secret)),
    "delete_with_body": request_bytes("DELETE /v1/pools/none", b"{}"),
    "delete_with_nonsense": request_bytes("DELETE /v1/pools/none", b"[1]"),
    "show": request_bytes("GET /v1/locks/held"),
    "show_stale": request_bytes("GET /v1/locks/held?consistency=stale", None, "Accept: */*"),
    "show_wrongly": request_bytes("GET /v1/locks/held?consistency=perhaps"),
    "show_with_body": request_bytes("GET /v1/locks/held", b"{}"),
    "show_session": request_bytes(f"GET /v1/sessions/{id_of(ONE)}"),
    "show_word": request_bytes("GET /v1/sessions/keepalive"),
    "show_nobody": request_bytes("GET /v1/sessions/nobody"),
    "show_gone": request_bytes(f"GET /v1/sessions/{id_of(GONE)}"),
    "list": request_bytes("GET /v1/locks?prefix=h&limit=3"),
    "list_wrongly": request_bytes("GET /v1/locks?limit=0"),
    "list_sessions": request_bytes("GET /v1/sessions", None, "Accept: application/cbor"),
    "cbor": request_bytes("POST /v1/locks/c/acquire", cbor.encode({"session": ONE}), CBOR),
    "cbor_asked": request_bytes(
        "POST /v1/locks/c/acquire", BODY, JSON, "Accept: application/cbor;q=0.9"
    ),
    "cbor_refused": request_bytes("POST /v1/locks/c/acquire", cbor.encode({"session": 1}), CBOR),
    "cbor_broken": request_bytes("POST /v1/locks/c/acquire", b"\xff\x00", CBOR),
    "cbor_problem": request_bytes(
        "POST /v1/locks/held/acquire", cbor.encode({"session": TWO}), CBOR
    ),
    "cbor_to_json": request_bytes(
        "POST /v1/locks/c/acquire", cbor.encode({"session": ONE}), CBOR, "Accept: application/json"
    ),
    "type_unknown": request_bytes(
        "POST /v1/locks/a/acquire", BODY, "Content-Type: text/plain; a=b"
    ),
    "type_with_charset": request_bytes("POST /v1/locks/a/acquire", BODY, f"{JSON}; charset=utf-8"),
    "body_none": request_bytes("POST /v1/locks/a/acquire"),
    "body_broken": request_bytes("POST /v1/locks/a/acquire", b'{"session":'),
    "body_no_utf8": request_bytes("POST /v1/locks/a/acquire", b'{"session":"\xff"}'),
    "body_unknown_field": request_bytes("POST /v1/locks/a/acquire", BODY[:-1] + b',"sesion":1}'),
    "body_wrong_type": request_bytes("POST /v1/locks/a/acquire", b'{"session":1}'),
    "body_line_ends": request_bytes("POST /v1/locks/a/acquire", b'\r\n\r\n{"session":1}\r\n\r\n'),
    "name_encoded": acquire("a%2Fb%20%C3%A9"),
    "name_lower_hex": acquire("a%2fb"),
    "name_of_percent": acquire("%25"),
    "name_encoded_dots": acquire("%2e%2e"),
    "name_no_utf8": acquire("%ff"),
    "name_broken": acquire("%zz"),
    "name_control": acquire("%00"),
    "name_line_end": acquire("%0d%0a"),
    "name_empty": acquire(""),
    "name_long": acquire("x" * 201),
    "name_of_marks": acquire("!$&'()*+,;=:@~_-."),
    "key": acquire("k", ONE, "Idempotency-Key: one"),
    "key_bad": acquire("k", ONE, "Idempotency-Key: one two"),
    "fields": acquire("a", ONE, "User-Agent: test (1.0)", "X-Trace: a\x7eb", "Accept: */*"),
    "field_spaced": acquire("a", ONE, "X-Trace:    a  b"),
    "field_unspaced": acquire("a", ONE, "X-Trace:a"),
    "field_in_capitals": acquire("a", ONE, "ACCEPT: application/cbor"),
    "host_odd": request_bytes("GET /v1/locks/held", host="[::1]:7101"),
    "authorization": acquire("a", ONE, "Authorization: Bearer x"),
    "pass_none": request_bytes("GET /v1/rooms/lobby/status"),
    "pass_odd": request_bytes("GET /v1/rooms/lobby/status", None, "authorization:   Basic eDp5"),
    "pass_bad": request_bytes("GET /v1/rooms/lobby/status", None, "Authorization: Bearer a.b.c"),
}

# Requests in other formats.
ODD = {
    "livez": request_bytes("GET /livez"),
    "cluster": request_bytes("GET /v1/cluster"),
    "head": request_bytes("HEAD /v1/locks/held"),
    "not_found": request_bytes("GET /v1/nothing"),
    "wrong_method": request_bytes("GET /v1/locks/a/acquire"),
    "wrong_method_body": request_bytes("PUT /v1/locks/a/acquire", BODY),
    "options": request_bytes("OPTIONS /v1/locks/a/acquire"),
    "options_all": b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
    "connect": b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n",
    "absolute": request_bytes("GET http://x/v1/locks/held"),
    "absolute_odd": request_bytes("GET http://[::x/v1/locks/held"),
    "fragment": request_bytes("GET /v1/locks/held#there"),
    "word_encoded": request_bytes("POST /v1/locks/a/%61cquire", BODY),
    "word_or_name": request_bytes("POST /v1/sessions/%6beepalive", b'{"sessions":[]}'),
    "version_encoded": request_bytes("GET /v%31/locks/held"),
    "slash_more": request_bytes("POST /v1/locks/a/acquire/", BODY),
    "slash_twice": request_bytes("POST /v1/locks//a/acquire", BODY),
    "dots": request_bytes("POST /v1/locks/../locks/acquire", BODY),
    "dot_name": acquire("."),
    "dots_name": acquire(".."),
    "raw_path": b"GET /v1/locks/\xff HTTP/1.1\r\nHost: x\r\n\r\n",
    "bar_path": request_bytes("GET /v1/locks/a|b"),
    "path_long": request_bytes("GET /v1/locks/" + "a" * 3000),
    "close": acquire("a", ONE, "Connection: close"),
    "upgrade": acquire("a", ONE, "Connection: Upgrade", "Upgrade: websocket"),
    "connection_list": acquire("a", ONE, "Connection: keep-alive, X-Trace"),
    "origin": request_bytes(
        "POST /v1/sessions",
        b'{"ttl":500}',
        "Content-Type: application/x-www-form-urlencoded",
        "Origin: http://elsewhere.example",
    ),
    "cookie": acquire("a", ONE, "Cookie: a=b"),
    "encoding": acquire("a", ONE, "Content-Encoding: identity"),
    "encoding_gzip": acquire("a", ONE, "Content-Encoding: gzip"),
    "expect": acquire("a", ONE, "Expect: 100-continue"),
    "expect_odd": acquire("a", ONE, "Expect: coffee"),
    "host_none": b"GET /v1/locks/held HTTP/1.1\r\nAccept: */*\r\n\r\n",
    "no_fields": b"GET /v1/locks/held HTTP/1.1\r\n\r\n",
    "field_empty": acquire("a", ONE, "Accept:"),
    "field_trailing": acquire("a", ONE, "Accept: */*  "),
    "field_tab": acquire("a", ONE, "X-Trace:\ta\tb"),
    "field_latin": acquire("a", ONE, "X-Trace: \xe9"),
    "field_control": acquire("a", ONE, "X-Trace: \x01"),
    "field_nul": acquire("a", ONE, "X-Trace: \x00"),
    "field_twice": acquire("a", ONE, "X-Trace: a", "x-trace: b"),
    "accept_twice": acquire("a", ONE, "Accept: */*", "Accept: application/cbor"),
    "key_twice": acquire("a", ONE, "Idempotency-Key: a", "Idempotency-Key: b"),
    "key_empty": acquire("a", ONE, "Idempotency-Key:"),
    "type_twice": acquire("a", ONE, JSON, CBOR),
    "type_latin": acquire("a", ONE, "Content-Type: text/\xe9"),
    "fields_many": acquire("a", ONE, *(f"X-{number}: a" for number in range(70))),
    "fields_too_many": acquire("a", ONE, *(f"X-{number}: a" for number in range(200))),
    "field_long": acquire("a", ONE, "X-Trace: " + "a" * 5000),
    "field_too_long": acquire("a", ONE, "X-Trace: " + "a" * 9000),
    "body_large": request_bytes("POST /v1/locks/a/acquire", b" " * 70_000),
    "body_huge": request_bytes("POST /v1/locks/a/acquire", None, "Content-Length: 99999999") + b"{",
    "version_old": b"GET /v1/locks/held HTTP/1.0\r\nHost: x\r\n\r\n",
    "version_new": b"GET /v1/locks/held HTTP/1.2\r\nHost: x\r\n\r\n",
    "method_small": request_bytes("get /v1/locks/held"),
    "method_unknown": request_bytes("FETCH /v1/locks/held"),
    "tls": b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n",
    "line_only": b"HELLO\r\n\r\n",
    "lines_before": b"\r\n\r\n" + acquire(),
}

# Request smuggling: SMUGGLED must never be a request, and no body may be a part of another request.
SMUGGLED = acquire("smuggled")
LENGTH = b"POST /v1/locks/a/acquire HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n" % len(BODY)
CHUNKS = b"%x\r\n%s\r\n0\r\n\r\n" % (len(BODY), BODY)
SMUGGLING = {
    "length_twice_same": LENGTH + b"Content-Length: %d\r\n\r\n" % len(BODY) + BODY + SMUGGLED,
    "length_twice": LENGTH + b"Content-Length: 0\r\n\r\n" + BODY + SMUGGLED,
    "length_list": request_bytes(
        "POST /v1/locks/a/acquire", None, f"Content-Length: {len(BODY)}, 0"
    )
    + BODY
    + SMUGGLED,
    "length_signed": request_bytes(
        "POST /v1/locks/a/acquire", None, f"Content-Length: +{len(BODY)}"
    )
    + BODY
    + SMUGGLED,
    "length_negative": request_bytes("POST /v1/locks/a/acquire", None, "Content-Length: -1")
    + SMUGGLED,
    "length_hex": request_bytes("POST /v1/locks/a/acquire", None, "Content-Length: 0x0") + SMUGGLED,
    "length_zeros": request_bytes(
        "POST /v1/locks/a/acquire", None, f"Content-Length: 00{len(BODY)}"
    )
    + BODY
    + SMUGGLED,
    "length_spaced": request_bytes("POST /v1/locks/a/acquire", None, "Content-Length: 2 6")
    + BODY
    + SMUGGLED,
    "length_too_short": request_bytes("POST /v1/locks/a/acquire", None, "Content-Length: 3") + BODY,
    "length_without": request_bytes("POST /v1/locks/a/acquire") + BODY + SMUGGLED,
    "length_of_get": request_bytes("GET /v1/locks/held", SMUGGLED) + SMUGGLED,
    "length_of_delete": request_bytes("DELETE /v1/pools/none", SMUGGLED) + SMUGGLED,
    "chunked": request_bytes("POST /v1/locks/a/acquire", None, "Transfer-Encoding: chunked")
    + CHUNKS
    + SMUGGLED,
    "chunked_and_length": LENGTH + b"Transfer-Encoding: chunked\r\n\r\n" + CHUNKS + SMUGGLED,
    "length_and_chunked": request_bytes(
        "POST /v1/locks/a/acquire", CHUNKS + SMUGGLED, "Transfer-Encoding: chunked"
    ),
    "chunked_oddly": request_bytes("POST /v1/locks/a/acquire", None, "Transfer-Encoding: xchunked")
    + CHUNKS
    + SMUGGLED,
    "chunked_spaced": request_bytes("POST /v1/locks/a/acquire", None, "Transfer-Encoding : chunked")
    + CHUNKS
    + SMUGGLED,
    "chunked_folded": LENGTH
    + b"X-Trace: a\r\n Transfer-Encoding: chunked\r\n\r\n"
    + BODY
    + SMUGGLED,
    "chunked_after_nul": LENGTH
    + b"X-Trace: a\x00\r\nTransfer-Encoding: chunked\r\n\r\n"
    + SMUGGLED,
    "chunked_te": request_bytes("POST /v1/locks/a/acquire", BODY, "TE: trailers, chunked")
    + SMUGGLED,
    "colon_spaced": LENGTH.replace(b"Content-Length:", b"Content-Length :")
    + b"\r\n"
    + BODY
    + SMUGGLED,
    "name_spaced": LENGTH + b" X-Trace: a\r\n\r\n" + BODY + SMUGGLED,
    "name_none": LENGTH + b": a\r\n\r\n" + BODY + SMUGGLED,
    "no_colon": LENGTH + b"X-Trace\r\n\r\n" + BODY + SMUGGLED,
    "folded": LENGTH + b"X-Trace: a\r\n b\r\n\r\n" + BODY + SMUGGLED,
    "bare_lf": LENGTH.replace(b"\r\n", b"\n") + b"\n" + BODY + SMUGGLED,
    "bare_lf_once": LENGTH + b"X-Trace: a\nContent-Length: 0\r\n\r\n" + BODY + SMUGGLED,
    "bare_lf_at_end": LENGTH + b"\n" + BODY + SMUGGLED,
    "bare_cr": LENGTH + b"X-Trace: a\rContent-Length: 0\r\n\r\n" + BODY + SMUGGLED,
    "crlf_doubled": LENGTH.replace(b"\r\n", b"\r\r\n") + b"\r\n" + BODY + SMUGGLED,
    "host_twice": LENGTH + b"Host: y\r\n\r\n" + BODY + SMUGGLED,
    "line_spaced": LENGTH.replace(b" /v1", b"  /v1") + b"\r\n" + BODY + SMUGGLED,
    "line_tabbed": LENGTH.replace(b" /v1", b"\t/v1") + b"\r\n" + BODY + SMUGGLED,
    "line_trailing": LENGTH.replace(b"/1.1", b"/1.1 ") + b"\r\n" + BODY + SMUGGLED,
    "lines_after": LENGTH + b"\r\n" + BODY + b"\r\n\r\n" + SMUGGLED,
    "body_of_upgrade": LENGTH + b"Connection: upgrade\r\nUpgrade: h2c\r\n\r\n" + BODY + SMUGGLED,
    "body_of_expect": LENGTH + b"Expect: 100-continue\r\n\r\n" + BODY + SMUGGLED,
}


# Statuses of the responses, and the number of commands that the node received.
EXPECTED = {
    "200 200: 2": "length_zeros chunked_te line_spaced lines_after body_of_upgrade body_of_expect",
    "200: 0": (
        "check check_stale show show_stale show_with_body show_session list "
        "list_sessions host_odd livez cluster head absolute fragment version_encoded "
        "bar_path version_old "
    ),
    "200: 1": (
        "acquire acquire_shared acquire_query query_empty release keepalive "
        "keepalive_many cbor cbor_asked cbor_to_json type_with_charset "
        "name_encoded name_lower_hex name_of_percent name_encoded_dots name_of_marks "
        "key fields field_spaced field_unspaced field_in_capitals authorization "
        "word_encoded word_or_name dot_name dots_name close upgrade connection_list "
        "cookie encoding expect field_empty field_trailing field_tab field_latin "
        "field_twice accept_twice fields_many field_long field_too_long lines_before "
        "chunked "
    ),
    "201: 1": "open open_bare open_curl open_keep_alive",
    "400 200: 1": "length_of_get length_of_delete",
    "400 400: 0": "length_too_short length_without",
    "400: 0": (
        "keepalive_empty wait_twice wait_long wait_unspelled query_twice query_of_marks query_encoded "
        "absolute_odd query_broken query_no_utf8 delete_with_nonsense show_wrongly list_wrongly "
        "cbor_refused cbor_broken body_none body_broken body_no_utf8 body_unknown_field "
        "body_wrong_type body_line_ends name_no_utf8 name_broken name_control "
        "name_line_end name_empty name_long key_bad raw_path path_long host_none "
        "no_fields field_control field_nul key_twice key_empty type_twice "
        "fields_too_many version_new method_small method_unknown tls line_only "
        "length_twice_same length_twice length_list length_signed length_negative "
        "length_hex length_spaced chunked_and_length length_and_chunked chunked_oddly "
        "chunked_spaced chunked_folded chunked_after_nul colon_spaced name_spaced "
        "name_none no_colon folded bare_lf bare_lf_once bare_lf_at_end bare_cr "
        "crlf_doubled host_twice line_tabbed line_trailing "
    ),
    "404: 0": (
        "show_word show_nobody pass_none pass_odd pass_bad not_found options_all "
        "slash_more slash_twice dots "
    ),
    "404: 1": "acquire_unknown close_unknown delete_with_body",
    "405: 0": "wrong_method wrong_method_body options connect",
    "409: 1": "acquire_held release_stale release_free cbor_problem",
    "410: 0": "show_gone",
    "410: 1": "acquire_gone keepalive_gone close_gone",
    "413: 0": "body_large body_huge",
    "403: 0": "origin",
    "415: 0": "type_unknown encoding_gzip type_latin",
    "417: 0": "expect_odd",
}
CASES = {**PLAIN, **ODD, **SMUGGLING}


@pytest.mark.parametrize(
    ("outcome", "name"), [(key, name) for key, names in EXPECTED.items() for name in names.split()]
)
async def test_each_request_has_its_response(server: Server, outcome: str, name: str) -> None:
    """Refused requests have no effect."""
    got, _ = await server.send([CASES[name]])
    statuses = b" ".join(re.findall(rb"HTTP/1\.[01] (\d+)", got)).decode()
    assert f"{statuses}: {len(server.node.taken)}" == outcome


def test_the_table_is_complete() -> None:
    assert sorted(" ".join(EXPECTED.values()).split()) == sorted(CASES)


@pytest.mark.parametrize("name", SMUGGLING)
async def test_request_smuggling_is_impossible(pair: Pair, name: str) -> None:
    """Also if the data is split, or follows another request."""
    data = SMUGGLING[name]
    for at in range(1, len(data), 7):
        await pair.same(data[:at], data[at:])
    await pair.same(PLAIN["show"], data)


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    ["open", "acquire", "cbor", "key", "show", "body_broken", "close_gone", "body_line_ends"],
)
async def test_requests_can_be_split_anywhere(pair: Pair, name: str) -> None:
    """The second part may contain another request."""
    data = PLAIN[name]
    for at in range(1, len(data)):
        await pair.same(data[:at], data[at:] + PLAIN["show"])


@pytest.mark.parametrize("name", ["livez", "body_large", "close", "expect", "not_found", "head"])
async def test_unusual_requests_can_be_split_anywhere(pair: Pair, name: str) -> None:
    """With other requests before and after."""
    data = ODD[name]
    for at in range(0, min(len(data), 200), 3):
        await pair.same(PLAIN["show"] + data[:at], data[at:] + PLAIN["show"])


requests = st.sampled_from([*PLAIN.values(), *ODD.values()])
several = st.lists(requests, min_size=1, max_size=4).map(b"".join)


@contextmanager
def compared() -> Iterator[Callable[[Callable[[Pair], Awaitable[T]]], T]]:
    """Run a test with hypothesis and one pair of servers for all examples."""
    with asyncio.Runner() as runner:
        pair = runner.run(Pair().open())

        def run(do: Callable[[Pair], Awaitable[T]]) -> T:
            async def main() -> T:
                return await do(pair)

            return runner.run(main())

        try:
            yield run
        finally:
            runner.run(pair.close())


def cut(data: bytes, positions: Iterable[float]) -> list[bytes]:
    """Split data at positions from 0 to 1."""
    at = sorted({int(position * len(data)) for position in positions} | {0, len(data)})
    return [data[start:end] for start, end in pairwise(at)]


def test_pipelined_requests_are_answered_in_order() -> None:
    """All kinds of requests, split any_api."""
    with compared() as run:

        @settings(max_examples=scaled(100), suppress_health_check=list(HealthCheck))
        @given(several, st.lists(st.floats(0, 1), max_size=3))
        def same(data: bytes, positions: list[float]) -> None:
            run(lambda pair: pair.same(*cut(data, positions)))

        same()


field_bytes = st.one_of(
    st.sampled_from([b"\r\n", b"\n", b"\r", b" ", b":", b"\t", b"\x00", b"\r\n\r\n", b"0", b","]),
    st.binary(min_size=1, max_size=3),
)


def test_damaged_requests_do_not_depend_on_splitting() -> None:
    """With bytes inserted, removed or repeated, and with another request after it."""
    with compared() as run:

        @settings(max_examples=scaled(150), suppress_health_check=list(HealthCheck))
        @given(
            st.sampled_from([*PLAIN.values()]),
            st.floats(0, 1),
            st.integers(0, 3),
            field_bytes,
        )
        def same(data: bytes, position: float, less: int, more: bytes) -> None:
            at = int(position * len(data))
            damaged = data[:at] + more + data[at + less :]
            run(lambda pair: pair.same(damaged[:at], damaged[at:] + SMUGGLED))

        same()


async def test_responses_to_repeats_with_a_key(
    pair: Pair,
) -> None:
    """A repeat gets the first response, and another body is refused."""
    first = await pair.same(acquire("k", ONE, "Idempotency-Key: one"))
    again = await pair.same(acquire("k", ONE, "Idempotency-Key: one") * 2)
    assert again.count(first.partition(b"\r\n\r\n")[2]) == 2
    other = await pair.same(acquire("other", ONE, "Idempotency-Key: one"))
    assert b"idempotency_key_reused" in other


WAITING = request_bytes("POST /v1/locks/held/acquire?wait=30s", b'{"session":"%s"}' % TWO.encode())
RELEASE = ReleaseLock(id_of(ONE), "held", 5)


async def test_a_waiting_request_is_granted(pair: Pair) -> None:
    """Requests after it are answered later."""

    async def grant(server: Server) -> None:
        assert server.node.parked == 1
        await server.apply(RELEASE)
        await server.apply(ReleaseLock(id_of(TWO), "held", 7))
        await server.apply(AcquireLock(id_of(ONE), "held"))

    got = await pair.same(WAITING, PLAIN["show"] + ODD["livez"], acquire(), then=grant)
    assert got.count(b"HTTP/1.1 200 OK") == got.count(b"HTTP/1.1") == 4
    assert got.index(b'"token":7') < got.index(b'"live":true') < got.index(b'"name":"a"')


async def test_a_waiting_request_times_out(pair: Pair) -> None:
    """409, and it leaves the queue."""

    async def pass_time(server: Server) -> None:
        server.node.advance(30_000)
        await turns()

    assert b"lock_held" in await pair.same(WAITING, then=pass_time)


async def test_a_disconnected_client_leaves_the_queue(pair: Pair) -> None:
    """Requests after it are not executed."""

    async def look(server: Server) -> None:
        assert server.node.parked == 1

    assert await pair.same(WAITING + acquire(), then=look) == b""
    assert len(pair.cut.node.abandoned) == 1
    assert len(pair.cut.node.taken) == 1


@pytest.mark.parametrize("error", [NoLeader("nobody"), Timeout("late"), Overloaded("full")])
async def test_errors_of_the_node(pair: Pair, error: Any) -> None:
    """For commands and reads."""
    for server in pair.both:
        server.node.fail_with = error
    await pair.same(acquire() + PLAIN["show"] + PLAIN["check"])
    for server in pair.both:
        server.node.refuse_with = error
    await pair.same(acquire() + PLAIN["cbor"])
    for server in pair.both:
        server.node.refuse_with = RuntimeError("ours")  # type: ignore[assignment]
    assert b'"code":"internal"' in await pair.same(acquire() + acquire())


async def test_limits_of_requests_in_progress() -> None:
    """Refused requests are not counted."""
    pair = await Pair(requests_max=0, keepalives_max=0, waits_max=0).open()
    for request in (acquire(), WAITING, PLAIN["keepalive"], PLAIN["show"], PLAIN["show_stale"]):
        assert b'"code":"overloaded"' in await pair.same(request * 2)
    await pair.close()


async def test_responses_close_connections_while_draining(pair: Pair) -> None:
    """Requests after the first one are not executed."""
    for server in pair.both:
        server.gateway.drain()
    got = await pair.same(acquire() + acquire("b"))
    assert got.count(b"Connection: close") == got.count(b"HTTP/1.1") == 1
    assert b"Connection: close" in await pair.same(PLAIN["body_broken"])
    assert b"Connection: close" in await pair.same(PLAIN["show"])
    assert len(pair.cut.node.taken) == 1


async def test_a_chunked_request_is_the_last_one(server: Server) -> None:
    """Data after the last chunk is ignored."""
    protocol, pipe = server.connect()
    protocol.data_received(SMUGGLING["chunked"])
    await turns()
    protocol.data_received(acquire())
    await turns()
    assert len(server.node.taken) == 1
    assert b"Connection: close" in pipe.written
    pipe.close()


async def test_the_number_of_chunks_is_limited(server: Server) -> None:
    protocol, pipe = server.connect()
    protocol.data_received(request_bytes("POST /v1/sessions", None, "Transfer-Encoding: chunked"))
    for _ in range(BODY_BYTES_MAX + 1):
        protocol.data_received(b"1\r\n \r\n")
    await until(lambda: pipe.written)
    assert b"HTTP/1.1 413 " in pipe.written
    pipe.close()


async def test_buffered_requests_are_limited(server: Server) -> None:
    """While a request waits, at most 64 KiB are read."""
    protocol, pipe = server.connect()
    protocol.data_received(WAITING)
    await turns()
    count = 0
    while pipe.is_reading:
        protocol.data_received(PLAIN["show"])
        count += 1
    assert len(protocol._unread) < UNREAD_BYTES_MAX + len(PLAIN["show"]) + 1
    await server.apply(RELEASE)
    while not pipe.is_reading:
        assert len(protocol._unread) > 0
        await asyncio.sleep(0)
    assert 0 < len(protocol._unread) <= UNREAD_BYTES_MAX
    while protocol._unread:
        await asyncio.sleep(0)
    await turns()
    assert pipe.written.count(b"HTTP/1.1 200 OK") == 1 + count
    pipe.close()


async def test_reading_stops_after_many_requests_in_one_chunk(server: Server) -> None:
    """Until most of them have their responses."""
    protocol, pipe = server.connect()
    protocol.data_received(acquire() + ODD["livez"] * 3_000)
    assert not pipe.is_reading
    await turns()
    for _ in range(3_000):
        await turns()
        if pipe.written.count(b'"live":true') == 3_000:
            break
    assert pipe.written.count(b'"live":true') == 3_000
    assert pipe.is_reading
    pipe.close()


async def test_clients_that_do_not_read_are_limited(server: Server) -> None:
    """No requests are executed while the output is full; later, the connection is closed."""
    protocol, pipe = server.connect()
    protocol.data_received(acquire())
    protocol.pause_writing()
    protocol.data_received(acquire("b"))
    await turns()
    assert len(server.node.taken) == 1
    protocol.resume_writing()
    await turns()
    assert len(server.node.taken) == 2
    assert pipe.written.count(b"HTTP/1.1 200 OK") == 2
    protocol.data_received(ODD["livez"])
    await turns()
    protocol.pause_writing()
    protocol.data_received(acquire("c"))
    protocol.force_close()
    await turns()
    assert len(server.node.taken) == 2
    assert server.gateway.connections == 0


async def test_an_encoding_error_closes_one_connection(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    """Other clients and the node are not affected."""
    (broken, broken_pipe), (other, other_pipe) = server.connect(), server.connect()
    broken_pipe.breaks_with = RuntimeError("the transport is broken")
    broken.data_received(acquire())
    other.data_received(acquire("b"))
    await turns()
    assert other_pipe.written.startswith(b"HTTP/1.1 200 OK")
    assert broken_pipe.is_closing()
    other_pipe.close()
    await turns()
    assert server.gateway.in_progress == server.gateway.connections == 0


async def test_requests_are_counted(server: Server) -> None:
    """By route and status; 499 for disconnected clients."""
    server.node.advance(1_000)
    await server.send([acquire() + PLAIN["acquire_held"] + PLAIN["body_broken"] + PLAIN["show"]])
    await server.send([WAITING])
    page = server.gateway.metrics.page(float("inf")).decode()
    counts = re.findall(
        r'coterie_http_requests_total{.*route="/v1/locks/(.*)",status="(\d+)"} (\S+)', page
    )
    assert sorted(counts) == [
        ("{name}", "200", "1.0"),
        ("{name}/acquire", "200", "1.0"),
        ("{name}/acquire", "400", "1.0"),
        ("{name}/acquire", "409", "1.0"),
        ("{name}/acquire", "499", "1.0"),
    ]


async def test_a_chunked_body_is_parsed_in_steps(server: Server) -> None:
    """Other clients have their turns between them."""
    (flood, flood_pipe), (other, other_pipe) = server.connect(), server.connect()
    chunks = b"1\r\n \r\n" * 60_000 + CHUNKS
    flood.data_received(
        request_bytes("POST /v1/locks/a/acquire", None, "Transfer-Encoding: chunked") + chunks
    )
    other.data_received(acquire("b"))
    while not other_pipe.written:
        await asyncio.sleep(0)
    assert len(flood._unread) > len(chunks) // 2
    await until(lambda: flood_pipe.written.startswith(b"HTTP/1.1 200 "))


async def test_reading_a_body_does_not_end_the_limit_of_buffered_requests(server: Server) -> None:
    protocol, pipe = server.connect()
    protocol.data_received(WAITING + PLAIN["show"] * 3_000)
    await turns()
    assert (server.node.parked, pipe.is_reading) == (1, False)


async def test_a_disconnected_client_is_abandoned_at_once(server: Server) -> None:
    """In the next iteration of the event loop, it could get a grant."""
    protocol, _ = server.connect()
    protocol.data_received(WAITING)
    await turns()
    protocol.connection_lost(None)
    assert len(server.node.abandoned) == 1


@pytest.mark.parametrize("iterations", range(5))
async def test_the_end_of_an_incomplete_body_is_not_an_error(
    server: Server, iterations: int
) -> None:
    """Whenever the client closes its side."""
    protocol, pipe = server.connect()
    with capture_logs() as entries:
        protocol.data_received(acquire()[:-5])
        for _ in range(iterations):
            await asyncio.sleep(0)
        protocol.data_received(b"1")
        protocol.eof_received()
        await turns()
    assert (entries, pipe.written, pipe.is_closing(), server.node.taken) == ([], b"", True, [])


async def test_a_head_has_16_kib(pair: Pair) -> None:
    """However many fields it has, and even if it has no end."""
    fields = [f"X-{number}: " + "a" * 1_000 for number in range(16)]
    rest = 16 * 1024 - len(request_bytes("GET /livez", None, *fields, "X: "))
    for extra, status in ((0, b"200"), (1, b"431")):
        data = request_bytes("GET /livez", None, *fields, "X: " + "a" * (rest + extra))
        assert (await pair.same(data[:9_000], data[9_000:]))[9:12] == status
    assert (await pair.same(request_bytes("GET /livez", None, *fields * 2)[:-2]))[9:12] == b"431"


@pytest.mark.both_loops
async def test_a_waiting_client_that_closes_its_side_has_disconnected(api: Api) -> None:
    """It leaves the queue."""
    holder, waiter = await api.open(), await api.open()
    await api.acquire("orders", holder)
    body = b'{"session":"%s","wait":"1h"}' % waiter.secret.encode()
    for number, fields in enumerate(((), ("Connection: close",)), 1):
        wire = await Wire.to(api)
        wire.send(request_bytes("POST /v1/locks/orders/acquire", body, *fields))
        await api.until_queued("orders", 1)
        wire.writer.write_eof()
        await api.until_queued("orders", 0)
        assert len(api.node.abandoned) == number
        assert await wire.until_closed() == b""
        await wire.close()


@pytest.mark.both_loops
async def test_a_client_that_closes_its_side_gets_its_responses(api: Api) -> None:
    """As with `printf … | nc`. Then the connection is closed."""
    show, body = request_bytes("GET /v1/locks/orders"), b'{"ttl":"30s"}'
    closing = request_bytes("GET /livez", b"", "Connection: close")
    for sent, statuses in (
        (show, [200]),
        (ODD["livez"], [200]),
        (closing, [200]),
        (OPEN, [201]),
        (request_bytes("POST /v1/sessions", body, "Connection: close"), [201]),
        (request_bytes("GET /nowhere"), [404]),
        (b"no HTTP\r\n\r\n", [400]),
        (show + OPEN + show, [200, 201, 200]),
        (show + ODD["livez"] + show, [200, 200, 200]),
        (ODD["livez"] + show + closing, [200, 200, 200]),
    ):
        wire = await Wire.to(api)
        wire.send(sent)
        wire.writer.write_eof()
        output = await wire.until_closed()
        assert [int(found) for found in re.findall(rb"HTTP/1\.[01] (\d+)", output)] == statuses
        await wire.close()
    assert len(api.node.abandoned) == 0


@pytest.mark.both_loops
async def test_a_request_after_a_closed_side_does_not_wait(api: Api) -> None:
    """Incomplete requests are ignored."""
    holder, waiter = await api.open(), await api.open()
    await api.acquire("orders", holder)
    body = b'{"session":"%s","wait":"1h"}' % waiter.secret.encode()
    wait = request_bytes("POST /v1/locks/orders/acquire", body)
    for sent in (OPEN + wait, ODD["livez"] + wait, wait[:-5], wait[:20], b"", OPEN + wait[:-5]):
        wire = await Wire.to(api)
        wire.send(sent)
        wire.writer.write_eof()
        assert b'"mode"' not in await wire.until_closed()  # The lock was not granted.
        await wire.close()
    await api.until_queued("orders", 0)


@pytest.mark.long
@pytest.mark.both_loops
async def test_idle_connections_are_closed(make_api: MakeApi) -> None:
    """But not those with waiting requests."""
    api = await make_api(idle_timeout_ms=200)
    holder, waiter = await api.open(), await api.open()
    await api.acquire("orders", holder)
    wires = [await Wire.to(api) for _ in range(4)]
    short, long, silent, waiting = wires
    body = b'{"session":"%s","wait":"1h"}' % waiter.secret.encode()
    waiting.send(request_bytes("POST /v1/locks/orders/acquire", body))
    short.send(OPEN)
    assert (await short.answer())[0] == 201
    long.send(ODD["livez"])
    assert (await long.answer())[0] == 200
    for wire in (short, long, silent):
        assert await wire.until_closed() == b""
    assert api.node.parked == 1
    for wire in wires:
        await wire.close()


@pytest.mark.both_loops
async def test_a_stopping_server_completes_requests(make_api: MakeApi) -> None:
    """Within the grace period. Idle connections are closed immediately."""
    api = await make_api()
    holder, waiter = await api.open(), await api.open()
    token = (await api.acquire("orders", holder)).body["token"]
    body = b'{"session":"%s","wait":"1h"}' % waiter.secret.encode()
    waiting, idle = await Wire.to(api), await Wire.to(api)
    waiting.send(ODD["livez"])
    assert (await waiting.answer())[0] == 200
    waiting.send(request_bytes("POST /v1/locks/orders/acquire", body))
    await api.until_queued("orders", 1)
    stopping = asyncio.get_running_loop().create_task(api.gateway.stop(grace_s=60.0))
    assert await idle.until_closed() == b""
    assert not stopping.done()
    api.node.submit(ReleaseLock(str(holder), "orders", token), lambda reply: None)
    status, answer = await waiting.answer()
    assert status == 200
    assert b'"token"' in answer
    await stopping
    assert await waiting.until_closed() == b""
    await waiting.close()
    await idle.close()


@pytest.mark.both_loops
async def test_many_clients_with_pipelined_requests(api: Api) -> None:
    """With real sockets."""
    session = (await api.open()).secret
    wires = [await Wire.to(api) for _ in range(10)]
    for number, wire in enumerate(wires):
        wire.send(
            b"".join(acquire(f"l{number}-{count}", session) for count in range(20))
            + ODD["livez"]
            + acquire(f"l{number}-last", session)
        )
    for number, wire in enumerate(wires):
        for count in range(20):
            assert b'"l%d-%d"' % (number, count) in (await wire.answer())[1]
        assert (await wire.answer())[1] == b'{"live":true}\n'
        assert b'"l%d-last"' % number in (await wire.answer())[1]
        await wire.close()
    await until_in_progress(api, 0)
    await until(lambda: api.gateway.connections <= 1)
