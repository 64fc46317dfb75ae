"""A client connection: read requests, and send responses one at a time and in order.

Standard: RFC 9112 (HTTP/1.1), section 9.

A request begins where the previous one ended: llhttp reads the head, and the head determines the
length of the body. A chunked body is read by llhttp too. It is the last request of its connection,
so that both parsers never have to agree on where the next request begins.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final, Protocol, cast

from coterie.net.heads import CHUNKED, BadHead, HeadReader, RequestHead, RequestReader
from coterie.net.limits import BUFFERS, UNCOUNTED_BYTES, Limits

UNREAD_BYTES_HIGH: Final = 64 * 1024
"""Limit of buffered bytes from a client whose request is in progress. Above it, its socket is not
read."""

UNREAD_BYTES_LOW: Final = 16 * 1024

CACHED_HEADS_MAX: Final = 2048
CACHED_HEAD_BYTES_MAX: Final = 512
"""Heads up to this length are cached with their plans, up to CACHED_HEADS_MAX of them."""

_CONTINUE_WORD: Final = b"100-continue"
_VISIBLE: Final = re.compile(rb"[!-~]+")
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_TOO_MANY: Final = (
    HTTPStatus.SERVICE_UNAVAILABLE,
    "this node has too many connections; try again in a moment, or another node",
)


class Exchange(Protocol):
    """A request in progress. It calls `Connection.respond` once, unless it is abandoned.

    Attributes:
        waits: the response may take long. If the client closes its side of the connection, the
            request is abandoned.
    """

    waits: bool

    def abandon(self) -> None:
        """End without a response, because the client has disconnected."""


class Upgraded(Exchange, Protocol):
    """Another protocol that has taken over a connection. The methods are those of `asyncio.Protocol`."""

    def data_received(self, data: bytes) -> None: ...
    def resume_writing(self) -> None: ...


class Plan(Protocol):
    """How to respond to a request, determined from its head.

    Attributes:
        body_bytes_max: longer bodies are refused with 413.
        wants_body: if False, a client that sends `Expect: 100-continue` gets its response before it
            sends the body.
        is_cacheable: the plan is also valid for later requests with the same head.
        is_health_check: the request is also served if there are too many connections.
    """

    @property
    def body_bytes_max(self) -> int: ...
    @property
    def wants_body(self) -> bool: ...
    @property
    def is_cacheable(self) -> bool: ...
    @property
    def is_health_check(self) -> bool: ...

    def start(self, connection: Connection, body: bytes, own: str | None) -> None:
        """Respond to a request now, or set the connection's `exchange` and respond later.

        Args:
            own: the value of the field `ServerState.uncached_field`.
        """


class Handler(Protocol):
    """Responds to the requests of a server."""

    def plan(self, head: RequestHead) -> Plan:
        """Return the plan for a request.

        Raises:
            BadHead: the request is not valid.
        """

    def refuse(self, status: HTTPStatus, detail: str) -> bytes:
        """Return the response to an invalid request, including `Connection: close`."""


@dataclass(slots=True, kw_only=True)
class ServerState:
    """State that all connections of a server share.

    Attributes:
        body_timeout_s: time limit for receiving the body after the head.
        linger_s: time that a connection stays half open after its last response.
        last_response_s: time limit for the response to a client that has closed its side of the
            connection; in most cases it has disconnected.
        write_timeout_s: time limit for the client to read a response.
        uncached_field: the bytes CR LF and the name of a header field whose value differs in each
            request. If its value is visible ASCII, the line is removed before the head is parsed or
            looked up in `known`, and the value is passed to the plan separately. Empty if there is
            no such field.
    """

    handler: Handler
    limits: Limits
    loop: asyncio.AbstractEventLoop
    body_timeout_s: float
    linger_s: float
    last_response_s: float
    write_timeout_s: float
    heads: HeadReader
    uncached_field: bytes = b""
    known: dict[bytes, tuple[RequestHead, Plan]] = field(default_factory=dict)


class Connection(asyncio.Protocol):
    """A client connection.

    Attributes:
        exchange: the request in progress.
        peer: address and port of the client.
        names: those in the certificate of the client, if it has one.
        has_ended: the client has closed its side of the connection, but may still read.
        is_last: the connection is closed after the response in progress.
        is_slow: the connection was closed because the client did not read its responses.
        is_writing_held: the write buffer is full.
    """

    __slots__ = (
        "_answered",
        "_asked",
        "_body_bytes",
        "_closed",
        "_drained",
        "_is_counted",
        "_is_ending",
        "_is_reading_held",
        "_message",
        "_missing",
        "_own",
        "_parts",
        "_plan",
        "_refusal",
        "_searched",
        "_shared",
        "_slow",
        "_timer",
        "_transport",
        "_unread",
        "_upgraded",
        "exchange",
        "has_ended",
        "is_last",
        "is_slow",
        "is_writing_held",
        "names",
        "peer",
    )

    def __init__(self, shared: ServerState) -> None:
        self._shared = shared
        self._transport: asyncio.Transport | None = None
        self._unread = b""
        # The number of bytes at the start of `_unread` that contain no end of a head.
        self._searched = 0
        # The plan of the request whose body is incomplete.
        self._plan: Plan | None = None
        self._parts: list[bytes] = []
        self._own: str | None = None
        self._missing = 0
        self._body_bytes = 0
        # `BUFFERS` contains this connection.
        self._is_counted = False
        self._message: RequestReader | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._slow: asyncio.TimerHandle | None = None
        self._asked: asyncio.Future[None] | None = None
        self._answered: asyncio.Future[None] | None = None
        self._closed: asyncio.Future[None] | None = None
        self._drained: asyncio.Future[None] | None = None
        self._is_reading_held = False
        self.is_writing_held = False
        # The last response was sent; further bytes are dropped.
        self._is_ending = False
        # Why this connection serves only one health check.
        self._refusal: tuple[HTTPStatus, str] | None = None
        self._upgraded: Upgraded | None = None
        self.exchange: Exchange | None = None
        self.peer = ""
        self.names: tuple[str, ...] = ()
        self.has_ended = False
        self.is_slow = False
        self.is_last = False

    # ---- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection."""
        # uvloop's transports are not subclasses of asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        name = transport.get_extra_info("peername")
        if isinstance(name, tuple):
            self.peer = f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
        if not self._shared.limits.opened(self):
            self._refusal = _TOO_MANY

    def data_received(self, data: bytes) -> None:
        """Read a request, or buffer the data until the response in progress is sent."""
        if self._is_ending:
            return
        if self._upgraded is not None:
            self._upgraded.data_received(data)
            return
        if self._plan is not None:
            self._read_body(self._plan, data)
        elif self.exchange is not None or self.is_writing_held:
            self._keep(self._unread + data)
        else:
            self._read(self._unread + data if self._unread else data)
        if self._is_counted or len(self._unread) + self._body_bytes > UNCOUNTED_BYTES:
            self._count_buffered()

    def _count_buffered(self) -> None:
        size = 0 if self._is_ending else len(self._unread) + self._body_bytes
        self._is_counted = size > 0
        BUFFERS.update(self, size)

    def eof_received(self) -> bool:
        """Return whether to keep the connection open for a response."""
        exchange = self.exchange
        self.has_ended = not self._is_ending and (
            not exchange.waits
            if exchange is not None
            else self._shared.heads.find(self._unread)[0] >= 0
        )
        if self.has_ended:
            self._end_in(self._shared.last_response_s)
        else:
            self._is_ending = True
        return self.has_ended

    def pause_writing(self) -> None:
        """Start no further request, because the client does not read its responses."""
        self.is_writing_held = True
        shared = self._shared
        self._slow = shared.loop.call_later(shared.write_timeout_s, self._be_slow)

    def resume_writing(self) -> None:
        """Continue with the next request."""
        self.is_writing_held = False
        self._release_writer()
        if self._upgraded is not None:
            self._upgraded.resume_writing()
        if self.exchange is None and not self._is_ending:
            self._shared.limits.end(self)
        self._go_on()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Abandon the request in progress."""
        self._shared.limits.closed(self)
        self._transport = None
        self._is_ending = True
        self._unread = b""
        self._plan = self._upgraded = None
        if self._is_counted:
            self._count_buffered()
        self._stop_timer()
        self._release_writer()
        exchange, self.exchange = self.exchange, None
        if exchange is not None:
            exchange.abandon()
        self._settle()
        for end in (self._asked, self._closed):
            if end is not None:
                end.set_result(None)
        self._asked = None

    # ---- called by exchanges

    @property
    def _stream(self) -> asyncio.Transport:
        assert self._transport is not None
        return self._transport

    @property
    def is_at_end(self) -> bool:
        """Whether the connection is closed after the response in progress; it should contain
        `Connection: close`.
        """
        return self.is_last or (self.has_ended and not self._unread)

    def respond(self, data: bytes, *, is_last: bool = False) -> None:
        """Send the response to the request in progress, or the last part of it.

        Args:
            is_last: the response contains `Connection: close`.
        """
        shared = self._shared
        self.exchange = None
        if self._answered is not None:
            self._settle()
        if self._is_ending or self._transport is None:
            return
        self._transport.write(data)
        if not self.is_writing_held:
            shared.limits.end(self)
        if is_last or self.is_last:
            self._end()
        elif self._unread:
            # In a separate loop iteration, so that a client with pipelined requests does not delay
            # other clients.
            shared.loop.call_soon(self._go_on)
        elif self.has_ended:
            self._end()

    async def write(self, data: bytes) -> None:
        """Send a part of a response, and wait while the write buffer is full.

        Raises:
            ConnectionError: the client has disconnected.
        """
        if self._transport is not None:
            self._transport.write(data)
            if self.is_writing_held:
                self._drained = self._shared.loop.create_future()
                await self._drained
        if self._transport is None:
            raise ConnectionResetError("the client has disconnected")

    # ---- called by other protocols

    def upgrade(self, response: bytes, protocol: Upgraded) -> None:
        """Send a response with status 101, and pass all further data to another protocol.

        The protocol ends with `respond(…, is_last=True)`.
        """
        self.exchange = self._upgraded = protocol
        self.send(response)
        self.set_idle(True)
        data, self._unread = self._unread, b""
        protocol.data_received(data)

    def send(self, data: bytes) -> None:
        """Send data, unless the connection is closing."""
        if not self._is_ending and not self._stream.is_closing():
            self._stream.write(data)

    def set_idle(self, is_idle: bool) -> None:
        """Set whether the connection may time out, or be replaced by a new one."""
        if is_idle and not self._is_ending:
            self._shared.limits.end(self)
        else:
            self._shared.limits.begin(self)

    def hold_reading(self, is_held: bool) -> None:
        """Stop or continue to read from the socket."""
        if is_held != self._is_reading_held and not self._is_ending:
            self._is_reading_held = is_held
            if is_held:
                self._stream.pause_reading()
            else:
                self._stream.resume_reading()

    # ---- called by the server

    def force_close(self) -> None:
        """Close the connection, even if a request is in progress."""
        self._is_ending = True
        if self._transport is not None:
            if self.is_writing_held:
                # Closing would wait for a client that does not read.
                self._transport.abort()
            else:
                self._transport.close()

    def until_response(self) -> asyncio.Future[None] | None:
        """Return a future that completes with the response in progress; None if there is none."""
        if self.exchange is not None and self._answered is None:
            self._answered = self._shared.loop.create_future()
        return self._answered

    def until_request(self) -> asyncio.Future[None]:
        """Return a future that completes with the next request, or when the connection closes."""
        if self._asked is None:
            self._asked = self._shared.loop.create_future()
        return self._asked

    def until_closed(self) -> asyncio.Future[None]:
        """Close the connection; return a future that completes when it is closed."""
        self.force_close()
        self._closed = self._shared.loop.create_future()
        if self._transport is None:
            self._closed.set_result(None)
        return self._closed

    # ---- requests

    def _go_on(self) -> None:
        """Read the next pipelined request."""
        if self.exchange is None and not self.is_writing_held and not self._is_ending:
            if self._plan is None and self._unread:
                self._read(self._unread)
                if self._is_counted:
                    self._count_buffered()
            if self._is_reading_held and len(self._unread) <= UNREAD_BYTES_LOW:
                self.hold_reading(False)

    def _read(self, data: bytes) -> None:
        """Read the request at the start of `data`."""
        shared = self._shared
        # RFC 9112, section 2.2: empty lines before a request are ignored.
        data = data.lstrip(b"\r\n")
        end, at = shared.heads.find(data, self._searched)
        self._searched = 0
        if end < 0:
            self._check_part(data)
            return
        line, self._own = data[:end], None
        own_at = line.find(shared.uncached_field)
        if own_at > 0:
            value_at = own_at + len(shared.uncached_field)
            value_end = data.find(b"\r\n", value_at)
            value = data[value_at:value_end]
            if _VISIBLE.fullmatch(value):
                line = line[:own_at] + line[value_end:]
                self._own = value.decode()
        known = shared.known.get(line)
        if known is None:
            try:
                known = self._learn(line)
            except BadHead as error:
                self._refuse(HTTPStatus.BAD_REQUEST, f"head: {error}")
                return
            if known is None:
                return
        head, plan = known
        shared.limits.begin(self)
        self.is_last = head.is_last or self._refusal is not None
        if self._refusal is not None and not plan.is_health_check:
            self._refuse(*self._refusal)
        elif head.length > plan.body_bytes_max:
            self._refuse_long(plan)
        elif 0 <= head.length <= len(data) - at:
            size = at + head.length
            self._unread = b""
            if size < len(data):
                self._keep(data[size:])
            self._start(plan, data[at:size])
        elif b"expect" in head.fields and not plan.wants_body:
            self.is_last = True
            self._start(plan, b"")
        else:
            if b"expect" in head.fields:
                self._stream.write(_CONTINUE)
            self._unread = b""
            self._plan = plan
            self._missing = head.length
            self._timer = shared.loop.call_later(shared.body_timeout_s, self._be_late)
            self._read_body(plan, data[at:])

    def _keep(self, data: bytes) -> None:
        """Buffer the data of later requests, and stop reading from the socket if there is too much."""
        self._unread = data
        if len(data) > UNREAD_BYTES_HIGH:
            self.hold_reading(True)

    def _check_part(self, data: bytes) -> None:
        """Buffer an incomplete head, unless it is already invalid."""
        try:
            self._shared.heads.check(data)
        except BadHead as error:
            self._refuse(HTTPStatus.BAD_REQUEST, f"head: {error}")
            return
        if len(data) > self._shared.heads.bytes_max:
            self._refuse_head()
            return
        self._unread = data
        if data:
            self._shared.limits.begin_head(self)
        # Otherwise each byte of a head that arrives slowly would cause a search of the whole head.
        self._searched = max(0, len(data) - 3)
        if self.has_ended:
            # The client sends no more data.
            self._end()

    def _learn(self, line: bytes) -> tuple[RequestHead, Plan] | None:
        """Parse a head and plan its response; return None if the request was refused.

        Raises:
            BadHead: the head is not valid.
        """
        shared = self._shared
        if len(line) > shared.heads.bytes_max:
            self._refuse_head()
            return None
        message = shared.heads.read(line)
        head = message.head
        assert head is not None
        if head.fields.get(b"expect", _CONTINUE_WORD).lower() != _CONTINUE_WORD:
            self._refuse(HTTPStatus.EXPECTATION_FAILED, "Expect: only 100-continue is supported")
            return None
        plan = shared.handler.plan(head)
        if head.length == CHUNKED:
            self._message = message
        elif plan.is_cacheable and len(line) <= CACHED_HEAD_BYTES_MAX:
            if len(shared.known) >= CACHED_HEADS_MAX:
                # Simpler than removing the oldest entry; common heads are soon cached again.
                shared.known.clear()
            shared.known[line] = head, plan
        return head, plan

    def _read_body(self, plan: Plan, data: bytes) -> None:
        message = self._message
        if message is not None:
            try:
                message.feed(data)
            except BadHead as error:
                self._refuse(HTTPStatus.BAD_REQUEST, f"body: {error}")
                return
            parts, is_complete = message.body, message.is_complete
            # Data after the last chunk is ignored.
            self.is_last = True
        else:
            parts = self._parts
            parts.append(data[: self._missing])
            self._keep(data[self._missing :])
            self._missing -= len(parts[-1])
            is_complete = self._missing == 0
        self._body_bytes += len(data)
        if message is not None and message.size > plan.body_bytes_max:
            self._refuse_long(plan)
        elif is_complete:
            self._plan = self._message = None
            self._parts = []
            self._body_bytes = 0
            self._stop_timer()
            self._start(plan, b"".join(parts))
        elif self.has_ended:
            self._end()

    def _start(self, plan: Plan, body: bytes) -> None:
        plan.start(self, body, self._own)
        if self._asked is not None:
            self._asked.set_result(None)
            self._asked = None

    # ---- the end

    def _be_late(self) -> None:
        self._timer = None
        self._refuse(
            HTTPStatus.REQUEST_TIMEOUT,
            f"the body was not received completely within {self._shared.body_timeout_s:g} s",
        )

    def _refuse_head(self) -> None:
        self._refuse(
            HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
            f"head: longer than {self._shared.heads.bytes_max} bytes",
        )

    def _refuse_long(self, plan: Plan) -> None:
        self._refuse(
            HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
            f"the body is longer than {plan.body_bytes_max} bytes",
        )

    def _refuse(self, status: HTTPStatus, detail: str) -> None:
        """Respond to an invalid request, and close the connection."""
        self._shared.limits.begin(self)
        self._stream.write(self._shared.handler.refuse(status, detail))
        self._end()

    def _end(self) -> None:
        """Close the connection after the last response.

        If the socket were closed with unread data, the operating system would send a reset, which
        can overtake the response (RFC 9112, section 9.6).
        """
        self._is_ending = True
        self._unread = b""
        self._plan = self._message = None
        self._parts = []
        stream = self._stream
        if self.has_ended:
            stream.close()
            return
        if stream.can_write_eof():
            with contextlib.suppress(OSError):  # The client has disconnected.
                stream.write_eof()
        if self._is_reading_held:
            self._is_reading_held = False
            stream.resume_reading()
        self._end_in(self._shared.linger_s)

    def _be_slow(self) -> None:
        self.is_slow = True
        self.force_close()

    def _end_in(self, seconds: float) -> None:
        self._stop_timer()
        self._timer = self._shared.loop.call_later(seconds, self.force_close)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _release_writer(self) -> None:
        if self._slow is not None:
            self._slow.cancel()
            self._slow = None
        drained, self._drained = self._drained, None
        if drained is not None and not drained.done():
            drained.set_result(None)

    def _settle(self) -> None:
        if self._answered is not None:
            self._answered.set_result(None)
            self._answered = None
