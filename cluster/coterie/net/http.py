"""An HTTP/1.1 server: that of aiohttp, with limits for hostile and slow clients.

aiohttp parses requests and writes responses. It does not limit the size of a whole head, nor the memory of
all connections. A `HttpConnection` therefore passes data to aiohttp in portions: first a head, then its body if
the handler reads it, and the next request only after the response. aiohttp alone decides what the data
means. List each undocumented name of aiohttp that is used here in `aiohttp_internals.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import struct
from collections.abc import Callable, Sized
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, Protocol, cast
from urllib.parse import quote_from_bytes

import msgspec
import structlog
from aiohttp import StreamReader, web

from coterie.host.clock import monotonic
from coterie.net.limits import UNCOUNTED_BYTES, Limits
from coterie.net.listener import Listener
from coterie.net.senders import Networks, address_text, client_address
from coterie.net.time_share import TimeShare
from coterie.net.tls import call_at_expiry, lacks_certificate, names_in
from coterie.net.tls_transport import TlsTransport
from coterie.shares import EVERYBODY, FairQuota

SERVER: Final = "Coterie"
"""The header field Server. By default, aiohttp would send its version."""

UNREAD_BYTES_MAX: Final = 64 * 1024
"""Limit of buffered bytes from a client whose request is in progress. Above it, its socket is not
read."""

_HEAD_END: Final = b"\r\n\r\n"
_ASCII: Final = bytes(range(128))
_CHUNK_BYTES: Final = len(b"1\r\nx\r\n")
"""The length of a chunk with one byte."""

_STEP_BYTES: Final = 2 * 1024
"""The part of a head or a chunked body that is parsed in one step, because each field and each chunk takes
microseconds. The first step of a head usually runs immediately; all others take turns."""

_PARSING_S: Final = 0.002
_STEP_S: Final = 0.000_25
"""All those turns get `_PARSING_S` in each loop iteration. One counts as at least `_STEP_S`, because it may start a request."""

_STARTS_PER_ITERATION: Final = 64
"""With access control, the requests that start without a turn in one loop iteration, shared by all owners."""

_NEW: Final = "\n"
"""In that quota, the owner of the first requests of all new connections. No principal has this name."""

_WRITE_BUFFER_BYTES: Final = 16 * 1024
"""With access control, a connection pauses and is counted if it has more unsent bytes."""

_LENGTH_DIGITS_MAX: Final = 19
_SWEEPS_PER_TIMEOUT: Final = 8
_CLOSE_S: Final = 1.0
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)


class HttpError(Exception):
    """A request is refused before it is executed, and its connection is closed."""

    def __init__(self, status: HTTPStatus, detail: str):
        super().__init__(detail)
        self.status = status
        self.detail = detail


class RequestHead(msgspec.Struct, frozen=True, gc=False):
    """The head of a request.

    Attributes:
        path, query: still percent-encoded.
        fields: header fields by lower-case name; the values of repeated fields are joined by ", ".
    """

    method: str
    path: str
    query: str
    fields: dict[bytes, bytes]

    def field(self, name: bytes) -> str | None:
        """Return the value of a header field by its lower-case name."""
        value = self.fields.get(name)
        return None if value is None else value.decode("latin-1")


def head_of(request: web.BaseRequest) -> RequestHead:
    """Return the head of a request, whose target may be absolute (RFC 9112, section 3.2.2)."""
    fields = {name.lower(): value for name, value in request.raw_headers}
    if len(fields) < len(request.raw_headers):
        values: dict[bytes, list[bytes]] = {}
        for name, value in request.raw_headers:
            values.setdefault(name.lower(), []).append(value)
        fields = {name: b", ".join(repeated) for name, repeated in values.items()}
    url = request.rel_url
    return RequestHead(request.method, url.raw_path or "/", url.raw_query_string, fields)


class Handler(Protocol):
    """Responds to the requests of a server."""

    async def handle(
        self, request: web.BaseRequest, head: RequestHead, connection: HttpConnection
    ) -> web.StreamResponse:
        """Return the response. The call is cancelled if the client disconnects.

        Raises:
            HttpError: the response is that of `refuse`.
            ConnectionError: close the connection without a response.
        """

    def refuse(self, error: HttpError) -> web.Response | None:
        """Return the response to a refused request; None to close the connection without one."""

    def is_health_check(self, head: RequestHead) -> bool:
        """Return whether a request is served without a client certificate, and above the limit of
        connections.
        """


class Upgraded(Protocol):
    """Another protocol that has taken over a connection. The methods are those of `asyncio.Protocol`."""

    def data_received(self, data: bytes) -> None: ...
    def resume_writing(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpSettings:
    """The limits of each connection.

    Attributes:
        body_timeout_s: time limit for receiving the body after the head.
        linger_s: time that a connection stays half open after its last response.
        last_response_s: time limit for the response to a client that has closed its side of the
            connection; in most cases it has disconnected.
        write_timeout_s: time limit for the client to read a response.
        step_bytes: the part of a head that is parsed in one step; see `_STEP_BYTES`.
        allows_any_target: percent-encode bytes of a target that are not ASCII, instead of refusing them.
        resets: end the connection of a refused request with a reset. If a proxy closes it first, its port
            is otherwise blocked for a minute, and invalid requests could use up all of them.
        trusted_proxies: their header fields name the address of the client.
    """

    body_timeout_s: float
    linger_s: float
    last_response_s: float
    write_timeout_s: float
    head_bytes_max: int = 16 * 1024
    fields_max: int = 128
    step_bytes: int = _STEP_BYTES
    allows_any_target: bool = False
    resets: bool = False
    trusted_proxies: Networks = ()


class HttpServer:
    """A server on any number of addresses. Create it in its event loop.

    Args:
        waiting: the upgraded connections that wait for a turn; see `Listener`.

    Attributes:
        is_draining: each connection is closed after its next response.
    """

    def __init__(
        self, handler: Handler, limits: Limits, settings: HttpSettings, waiting: Sized = ()
    ):
        self.handler = handler
        self.limits = limits
        self.settings = settings
        self.is_draining = False
        self._web = web.Server(
            lambda request: cast(HttpConnection, request.protocol).respond(request),
            handler_cancellation=True,
        )
        self._listener = Listener(limits, self.accept, waiting=waiting)
        self._sweeper: asyncio.Task[None] | None = None
        self.parsing = TimeShare(
            asyncio.get_running_loop(), monotonic, _PARSING_S, step_s_min=_STEP_S
        )
        self._starts: FairQuota | None = None

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of every socket; ephemeral ports are known after `start`."""
        return self._listener.addresses

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self.limits)

    @property
    def refused(self) -> int:
        """Number of connections that were refused."""
        return self.limits.refused

    async def start(self, host: str | None, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen on one more address.

        Raises:
            OSError: the address is in use or does not belong to this machine.
        """
        await self._listener.start(host, port, tls)
        if self._sweeper is None:
            self._sweeper = asyncio.create_task(self._sweep())

    def accept(self) -> asyncio.Protocol:
        """Return the protocol for a new connection."""
        return HttpConnection(self, self._web)

    def may_start(self, owner: str) -> bool:
        """Return whether a request may start without a turn, and count it."""
        if self._starts is None:
            # The quota lasts for one loop iteration.
            self._starts = FairQuota(_STARTS_PER_ITERATION)
            asyncio.get_running_loop().call_soon(setattr, self, "_starts", None)
        return self._starts.take(owner)

    async def wait_for_new_clients(self, within_s: float) -> None:
        """Wait until the clients that have just connected have sent a request.

        Args:
            within_s: maximum age of the connections, and maximum time to wait.
        """
        newest = self.limits.newest(within_s)
        if waits := [each.first_request for each in newest if isinstance(each, HttpConnection)]:
            await asyncio.wait(waits, timeout=within_s)

    def drain(self) -> None:
        """Accept no new connections, and close each connection after its next response."""
        self.is_draining = True
        self._listener.close()

    async def stop(self, grace_s: float) -> None:
        """Wait up to `grace_s` for requests in progress, then close all connections."""
        self.drain()
        await self._listener.stop()
        closed = []
        for each in self.limits:
            if isinstance(each, HttpConnection):
                closed.append(each.closed)
                each.close_after_response()
        if closed:
            await asyncio.wait(closed, timeout=grace_s)
            for each in self.limits:
                each.force_close()
            await asyncio.wait(closed, timeout=_CLOSE_S)
        if self._sweeper is not None:
            self._sweeper.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._sweeper
            self._sweeper = None

    async def _sweep(self) -> None:
        """Close slow and idle connections periodically."""
        limits = self.limits
        pause_s = min(limits.head_timeout_s, limits.idle_timeout_s) / _SWEEPS_PER_TIMEOUT
        while True:
            await asyncio.sleep(pause_s)
            limits.sweep()


class HttpConnection(web.RequestHandler):
    """A client connection.

    Attributes:
        peer: address and port of the other end.
        client: the same, or behind a trusted proxy, the address of the client of the latest request.
        names: the names in the certificate of the client, if it has one.
        owner: the principal or address whose shares it uses; see `coterie.shares`.
        first_owner: its owner before the client has sent a token.
        head_bytes: the size of the last complete head. aiohttp keeps it until the next one.
        on_lost: called at once if the client disconnects; the handler is cancelled later.
        is_slow: the connection was closed because the client did not read its responses.
        first_request: completes when the first head has arrived, or the connection is closed.
        closed: completes when the connection is closed.
    """

    def __init__(self, server: HttpServer, manager: web.Server):
        limits, settings, loop = server.limits, server.settings, asyncio.get_running_loop()
        super().__init__(
            manager,
            loop=loop,
            access_log=None,  # type: ignore[arg-type]  # as aiohttp documents it
            auto_decompress=False,
            max_line_size=settings.head_bytes_max,
            max_field_size=settings.head_bytes_max,
            max_headers=settings.fields_max,
            # `Limits`, the listening socket and `finish_response` do these for all connections.
            keepalive_timeout=limits.idle_timeout_s + limits.head_timeout_s,
            tcp_keepalive=False,
            lingering_time=0,
        )
        self.owner = self.first_owner = EVERYBODY
        self.head_bytes = 0
        self.peer = self.client = ""
        self.names: tuple[str, ...] = ()
        self.on_lost: Callable[[], None] | None = None
        self.is_slow = False
        self.first_request: asyncio.Future[None] = loop.create_future()
        self.closed: asyncio.Future[None] = loop.create_future()
        self._server = server
        self._event_loop = loop
        self._linger_s = settings.linger_s
        # Why this connection serves only one health check, or why its head is refused.
        self._refusal: HttpError | None = None
        # Data that aiohttp has not got yet.
        self._unread = bytearray()
        # The size of the incomplete head or body that aiohttp has got. Also the last three bytes of
        # that head, because the empty line that ends it can be split between two portions.
        self._passed_bytes = 0
        self._passed_end = b""
        # Set while the request line is passed, if its bytes that are not ASCII must be percent-encoded.
        self._encodes_line = settings.allows_any_target
        # The body that the handler reads, and how many more bytes it may have.
        self._body: StreamReader | None = None
        self._body_bytes_left = 0
        self._new_protocol: Upgraded | None = None
        self._write_timer: asyncio.TimerHandle | None = None
        self._end_timer: asyncio.TimerHandle | None = None
        self._certificate_timer: asyncio.TimerHandle | None = None
        # Set from a complete head until its response is sent.
        self._is_busy = False
        self._is_waiting = False
        self._is_refused = False
        self._is_chunked = False
        self._is_scheduled = False
        self._is_half_closed = False
        # Further data is dropped.
        self._is_ending = False
        self._is_counted = False
        self._is_reading_held = False

    # ---- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection."""
        super().connection_made(transport)
        name = transport.get_extra_info("peername")
        self.peer = self.client = address_text(name)
        self.names = names_in(transport)
        if self.ssl_context is not None:
            abort = cast(asyncio.Transport, transport).abort
            self._certificate_timer = call_at_expiry(transport, abort)
        limits = self._server.limits
        self.owner = self.first_owner = limits.owner_at(name)
        if limits.has_principals:
            cast(asyncio.Transport, transport).set_write_buffer_limits(_WRITE_BUFFER_BYTES)
        if not limits.opened(self, self.owner):
            self._refusal = HttpError(
                HTTPStatus.SERVICE_UNAVAILABLE,
                "this node has too many connections; try again in a moment, or another node",
            )
        if lacks_certificate(transport):
            self._refusal = HttpError(
                HTTPStatus.FORBIDDEN,
                "this port requires a client certificate; only health checks are served without one",
            )

    def data_received(self, data: bytes) -> None:
        """Pass data to aiohttp, or buffer it until the response in progress is sent."""
        if self._is_ending:
            return
        if self._new_protocol is not None:
            self._new_protocol.data_received(data)
        elif data:
            self._unread += data
            self._pass_data()
        else:
            super().data_received(data)  # aiohttp continues its paused parser in this way.

    def eof_received(self) -> bool:  # type: ignore[override]  # aiohttp always closes
        """Return whether to keep the connection open for a response."""
        self._is_half_closed = True
        # TLS connections cannot be half closed.
        if self._is_ending or self._is_waiting or self.ssl_context is not None:
            self._is_ending = True
            return False
        seconds = self._server.settings.last_response_s
        self._end_timer = self._event_loop.call_later(seconds, self.force_close)
        self._pass_data()
        return True

    def pause_writing(self) -> None:
        """Limit the time for which the client may not read, and the memory of its responses."""
        super().pause_writing()
        seconds = self._server.settings.write_timeout_s
        self._write_timer = self._event_loop.call_later(seconds, self._on_write_timeout)
        self._count_unsent()

    def resume_writing(self) -> None:
        """Continue, because the client reads again."""
        super().resume_writing()
        self._count_unsent()
        if self._write_timer is not None:
            self._write_timer.cancel()
        if self._new_protocol is not None:
            self._new_protocol.resume_writing()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Abandon the request in progress."""
        self._drop_data()
        self._server.limits.closed(self)
        self._server.limits.unsent.update(self, 0)
        self._server.parsing.discard(self)
        for timer in (self._write_timer, self._end_timer, self._certificate_timer):
            if timer is not None:
                timer.cancel()
        on_lost, self.on_lost = self.on_lost, None
        if on_lost is not None:
            on_lost()
        super().connection_lost(exc)
        for future in (self.first_request, self.closed):
            if not future.done():
                future.set_result(None)

    # ---- called by aiohttp

    async def start(self) -> None:
        """Serve the requests of this connection."""
        try:
            await super().start()
        except ValueError:
            # aiohttp cannot decode the host of an absolute target, and would leave the connection open.
            self.force_close()

    async def respond(self, request: web.BaseRequest) -> web.StreamResponse:
        """Return the response of the handler."""
        handler, head = self._server.handler, head_of(request)
        if trusted := self._server.settings.trusted_proxies:
            self.client = client_address(self.peer, head.fields, trusted)
        try:
            if self._is_ending:
                return self._disconnect()
            if head.fields.get(b"expect", b"100-continue").lower() != b"100-continue":
                detail = "Expect: only 100-continue is supported"
                raise HttpError(HTTPStatus.EXPECTATION_FAILED, detail)
            _check_framing(head)
            if self._refusal is not None and not handler.is_health_check(head):
                raise self._refusal
            response = await handler.handle(request, head, self)
        except HttpError as error:
            return self._refuse(error)
        except Exception as error:  # noqa: BLE001 - an error must not affect other connections
            if not isinstance(error, ConnectionError):
                _log.exception("internal error; connection closed")
            return self._disconnect()
        if (
            # aiohttp would add the last field of a trailer to the head of the next request.
            self._is_chunked
            or self._refusal is not None
            or self._server.is_draining
            or (self._is_half_closed and not self._unread)
            or not request.content.is_eof()
        ):
            response.force_close()
        return response

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Return the response to a head that aiohttp cannot parse."""
        if exc is not None:
            exc.__traceback__ = None  # It would keep the data until a garbage collection.
        # After an empty line, the message repeats the request.
        reason = " ".join((message or "").partition("\n\n")[0].split()).rstrip(":")
        reason = reason[:100].encode("ascii", "replace").decode()
        return self._refuse(self._refusal or HttpError(HTTPStatus.BAD_REQUEST, f"head: {reason}"))

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, *args: Any
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response. Then continue with the next request, or close the connection."""
        result = await super().finish_response(request, resp, *args)
        if isinstance(resp, web.Response):
            resp.body = None  # aiohttp would keep it until the next request.
        self._is_busy = self._is_waiting = False
        self.set_idle(True)
        if self._new_protocol is not None or not resp.keep_alive:
            await self._linger()
        elif self._unread or self._is_half_closed or self.head_bytes > UNCOUNTED_BYTES:
            self._pass_data_soon()
        return result

    # ---- called by handlers

    async def read_body(self, request: web.BaseRequest, bytes_max: int) -> bytes:
        """Return the body of a request, still with its Content-Encoding.

        Raises:
            HttpError: it is too long, too slow or invalid.
            ConnectionError: the client has disconnected.
        """
        settings, content, length = self._server.settings, request.content, request.content_length
        if content.is_eof() or request.method == "CONNECT":
            return b""
        if length is None:
            self._is_chunked = True
            # Extensions and the trailer are not part of the body, but take time to parse.
            length = _CHUNK_BYTES * bytes_max + settings.head_bytes_max
        elif length > bytes_max:
            raise _too_large(bytes_max)
        self._body, self._body_bytes_left = content, length
        body = bytearray()
        try:
            self._pass_data()
            if content.is_eof() and content.total_bytes <= bytes_max:
                return content.read_nowait()
            if "Expect" in request.headers:
                self.send(b"HTTP/1.1 100 Continue\r\n\r\n")
            async with asyncio.timeout(settings.body_timeout_s):
                while not content.at_eof():
                    if self._is_ending:
                        raise ConnectionResetError
                    body += await content.readany()
                    if len(body) > bytes_max:
                        raise _too_large(bytes_max)
            return bytes(body)
        except TimeoutError:
            detail = f"the body was not received completely within {settings.body_timeout_s:g} s"
            raise HttpError(HTTPStatus.REQUEST_TIMEOUT, detail) from None
        finally:
            body.clear()  # An exception of `content` refers to this frame, until a garbage collection.
            self._body, self._passed_bytes = None, 0
            self._limit_buffer()

    def begin_wait(self) -> bool:
        """Declare that the response may take long. Return False if the client has closed its side of the connection.

        From now on, such a half close counts as a disconnect.
        """
        self._is_waiting = True
        return not self._is_half_closed

    def upgrade(self, protocol: Upgraded) -> None:
        """Pass all further data to another protocol, until the handler returns. Then close the connection."""
        self._new_protocol = protocol
        self._is_waiting = True
        self.set_idle(True)
        data = bytes(self._unread)
        self._unread.clear()
        protocol.data_received(data)

    def send(self, data: bytes) -> None:
        """Send data, unless the connection is closing."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)
            if self.writing_paused:
                self._count_unsent()

    def identify(self, owner: str) -> bool:
        """Set the owner; return False if it has its share of the connections already."""
        if not self._server.limits.identify(self, owner):
            return False
        self.owner = owner
        if owner != EVERYBODY and isinstance(self.transport, TlsTransport):
            self.transport.owner = owner
        return True

    def set_idle(self, is_idle: bool) -> None:
        """Set whether the connection may time out, or be replaced by a new one."""
        if is_idle and not self._is_ending:
            self._server.limits.end(self)
        else:
            self._server.limits.begin(self)

    def hold_reading(self, is_held: bool) -> None:
        """Stop or continue to read from the socket."""
        transport = self.transport
        if (is_held or self._is_reading_held) and transport and not transport.is_closing():
            self._is_reading_held = is_held
            (transport.pause_reading if is_held else transport.resume_reading)()

    def count_buffered(self, size: int) -> None:
        """Report the size of incomplete requests to the limit of all connections."""
        if self._is_counted or size > UNCOUNTED_BYTES:
            self._is_counted = size > UNCOUNTED_BYTES
            self._server.limits.received.update(self, size if self._is_counted else 0, self.owner)

    # ---- called by the server

    def close_after_response(self) -> None:
        """Close the connection as soon as no request is executed."""
        self._linger_s = 0
        if not self._is_busy or self._body is not None:
            self.force_close()

    def force_close(self) -> None:
        """Close the connection, even if a request is in progress."""
        self._is_ending = True
        if self.transport is not None and self.writing_paused:
            self.transport.abort()  # Closing would wait for a client that does not read.
        super().force_close()

    # ---- passing data to aiohttp

    def _pass_data_soon(self) -> None:
        """Continue in a later loop iteration, so that this client does not delay others."""

        def step() -> None:
            self._is_scheduled = False
            self._pass_data(has_turn=True)

        if not self._is_scheduled:
            self._is_scheduled = True
            self._server.parsing.run_later(self, step)

    def _pass_data(self, *, has_turn: bool = False) -> None:
        """Pass the next portion of a head or a body to aiohttp.

        Args:
            has_turn: this is the connection's turn to parse. Without one, it passes only data that is
                cheap to parse, and asks for a turn for the rest.
        """
        if self._is_ending:
            return
        if self._body is not None:
            needs_data = self._pass_body(self._body, _STEP_BYTES if has_turn else 0)
        else:
            step_bytes = self._server.settings.step_bytes
            if not has_turn:
                step_bytes = max(step_bytes - self._passed_bytes, 0)
            if self.owner and not (has_turn or self._is_busy or self._may_start()):
                step_bytes = 0
            needs_data = not self._is_busy and self._pass_head(step_bytes)
        if needs_data and self._is_half_closed:
            self.force_close()
        self._limit_buffer()

    def _may_start(self) -> bool:
        # A first request may have a token, so it must not wait behind those of known strangers.
        owner = self.owner if self.first_request.done() else _NEW
        return not self._is_scheduled and self._server.may_start(owner)

    def _pass_head(self, step_bytes: int) -> bool:
        """Pass data up to the end of a head; return whether the client must send more."""
        unread, limits, settings = self._unread, self._server.limits, self._server.settings
        bytes_max = settings.head_bytes_max
        if not self._passed_bytes and unread.startswith((b"\r", b"\n")):
            # RFC 9112, section 2.2: empty lines before a request are ignored.
            start = unread[:_STEP_BYTES]
            if (size := len(start) - len(start.lstrip(b"\r\n"))) == _STEP_BYTES:
                self.force_close()  # Otherwise, there would be no limit for them.
                return False
            del unread[:size]
        while unread and not self._has_parsed():
            if self._passed_bytes >= bytes_max:
                detail = f"head: longer than {bytes_max} bytes"
                self._refusal = HttpError(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, detail)
                # No head can continue like this, so aiohttp calls `handle_error`.
                super().data_received(b"\0" + _HEAD_END)
                break
            if not step_bytes:
                self._pass_data_soon()
                break
            before = self._passed_end
            end = (before + unread[:step_bytes]).find(_HEAD_END)
            size = step_bytes if end < 0 else end + len(_HEAD_END) - len(before)
            data = self._take(min(size, bytes_max - self._passed_bytes))
            step_bytes -= len(data)
            if self._encodes_line:
                line, newline, rest = data.partition(b"\n")
                data = quote_from_bytes(line, _ASCII).encode() + newline + rest
                self._encodes_line = not newline
            super().data_received(data)
            self._passed_end = (before + data[-3:])[-3:]
        if self._has_parsed():
            self._is_busy, self.head_bytes = True, self._passed_bytes
            self._passed_bytes, self._passed_end = 0, b""
            self._encodes_line = settings.allows_any_target
            limits.begin(self)
            if not self.first_request.done():
                self.first_request.set_result(None)
        elif self._passed_bytes:
            limits.begin_head(self)
        return not self._is_busy and not unread

    def _pass_body(self, body: StreamReader, step_bytes: int) -> bool:
        """Pass data up to the end of a body; return whether the client must send more."""
        left = self._body_bytes_left
        if self._unread and not body.is_eof():
            data = self._take(min(left, step_bytes) if self._is_chunked else left)
            left = self._body_bytes_left = left - len(data)
            super().data_received(data)
        if body.is_eof():
            return False
        if self._has_parsed():
            # aiohttp reports an invalid chunk only as the next request.
            body.set_exception(HttpError(HTTPStatus.BAD_REQUEST, "body: invalid chunk or trailer"))
        elif self._is_chunked and not left:
            detail = "the body is too long, with its chunk extensions and its trailer"
            body.set_exception(HttpError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, detail))
        elif self._is_chunked and self._unread:
            self._pass_data_soon()
        else:
            return left > 0
        return False

    def _take(self, bytes_max: int) -> bytes:
        data = bytes(self._unread[:bytes_max])
        del self._unread[:bytes_max]
        self._passed_bytes += len(data)
        return data

    def _has_parsed(self) -> bool:
        """Return whether aiohttp has found a head or an error that it has not handled yet."""
        # This private name of aiohttp has no public equivalent.
        return bool(self._messages)

    def _limit_buffer(self) -> None:
        """Count the buffered bytes, and stop reading from the socket if there are too many.

        Call this also after reading a body, because aiohttp then continues to read from the socket.
        """
        self.hold_reading(len(self._unread) > UNREAD_BYTES_MAX)
        is_executed = self._is_busy and self._body is None
        head_bytes = 0 if is_executed else self.head_bytes
        self.count_buffered(len(self._unread) + self._passed_bytes + head_bytes)

    def _count_unsent(self) -> None:
        transport = self.transport
        size = transport.get_write_buffer_size() if transport and self.writing_paused else 0
        self._server.limits.unsent.update(self, size, self.owner)

    # ---- the end

    def _refuse(self, error: HttpError) -> web.Response:
        self._is_refused = True
        response = self._server.handler.refuse(error)
        if response is None:
            return self._disconnect()
        response.force_close()
        return response

    def _disconnect(self) -> web.Response:
        """Close the connection, and return a response that aiohttp cannot send."""
        self.force_close()
        return web.Response()

    async def _linger(self) -> None:
        """Drop the data of the client until it has read the last response and closed the connection.

        If the socket were closed with unread data, the operating system would send a reset, which
        can overtake the response (RFC 9112, section 9.6).
        """
        self._drop_data()
        transport = self.transport
        if transport and not transport.is_closing() and not self._is_half_closed:
            with contextlib.suppress(OSError):  # The client has disconnected.
                if self._is_refused and self._server.settings.resets:
                    sock = transport.get_extra_info("socket")
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
                elif transport.can_write_eof():
                    transport.write_eof()
            # With TLS, some clients would wait all this time for the end of a normal response.
            if transport.can_write_eof() or self._is_refused:
                await asyncio.sleep(self._linger_s)
        self.close()

    def _drop_data(self) -> None:
        self._is_ending, self._new_protocol = True, None
        self._passed_bytes = self.head_bytes = 0
        self._unread.clear()
        self._limit_buffer()

    def _on_write_timeout(self) -> None:
        self.is_slow = True
        self.force_close()


def _check_framing(head: RequestHead) -> None:
    """Refuse requests whose body aiohttp would ignore: an empty Transfer-Encoding, a length of 2**64 - 1."""
    if head.fields.get(b"transfer-encoding", b"chunked").lower() != b"chunked":
        raise HttpError(HTTPStatus.BAD_REQUEST, "Transfer-Encoding: only chunked is supported")
    if len(head.fields.get(b"content-length", b"")) > _LENGTH_DIGITS_MAX:
        detail = f"Content-Length: more than {_LENGTH_DIGITS_MAX} digits"
        raise HttpError(HTTPStatus.BAD_REQUEST, detail)


def _too_large(bytes_max: int) -> HttpError:
    detail = f"the body is longer than {bytes_max} bytes"
    return HttpError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, detail)


_log = structlog.get_logger("coterie.net")
