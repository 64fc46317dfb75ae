"""An HTTP/1.1 server that behaves like Go's, on the same connections as the gateway.

Clients can see these differences from Go's server: a head has at most 1024 lines, besides the limit of
1 MiB; a client has one minute to send a body, and one minute to read a response; idle connections are
closed only if there are too many (the one that was idle for the longest time first), or when the server
stops.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Callable, Container, Iterator, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

import structlog

from coterie.errors import CoterieError
from coterie.fronts.gohttp import queries
from coterie.fronts.gohttp.messages import (
    FORM_BYTES_MAX,
    TEXT,
    GoRequest,
    GoResponse,
    Serve,
    error_response,
)
from coterie.host.clock import monotonic
from coterie.net.connection import Connection, ServerState
from coterie.net.dates import date
from coterie.net.heads import BadHead, HeadReader, RequestHead, RequestReader
from coterie.net.http import Server
from coterie.net.limits import Limits

CONNECTIONS_MAX: Final = 16_384
BODY_TIMEOUT_S: Final = 60.0
WRITE_TIMEOUT_S: Final = 60.0
LINGER_S: Final = 2.0
HALF_CLOSED_S: Final = 0.5
HEAD_TIMEOUT_S: Final = 60.0
HEAD_BYTES_MAX: Final = 1024 * 1024 + 4096
"""As in net/http: DefaultMaxHeaderBytes, and the size of its read buffer."""

HEAD_LINES_MAX: Final = 1024
_NEVER_S: Final = 10 * 365 * 86_400.0

TOO_LARGE: Final = error_response(
    "http: request body too large", HTTPStatus.REQUEST_ENTITY_TOO_LARGE, closes=True
)
_REFUSALS: Final = {
    HTTPStatus.FORBIDDEN: "403 Forbidden",
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE: "431 Request Header Fields Too Large",
    HTTPStatus.REQUEST_TIMEOUT: "408 Request Timeout",
    HTTPStatus.EXPECTATION_FAILED: "417 Expectation Failed",
}

_log = structlog.get_logger("coterie.fronts")


class GoServer:
    """Serves HTTP until it is stopped.

    If a handler raises an exception, the connection is closed without a response. Clients retry
    then, while many of them exit after an error status.

    Args:
        name: for log messages.
        serve: responds to each request; cancelled when its client disconnects.
        connections_max: for a further connection, the longest idle one is closed; if there is none,
            the new one.
        waits: return whether requests to a target may take long. If the client then closes its side
            of the connection, the request is cancelled, as with Go's `Request.Context`. Other
            requests still get their responses; if this is set, only within HALF_CLOSED_S.
        write_timeout_s: how long a client may take to read a response.
        body_bytes_max: the response to a longer body is `too_large`.
        refusal: returns why a request is refused with status 403, or None.
        health_checks: paths that are served even if there are too many connections.
    """

    def __init__(
        self,
        name: str,
        serve: Serve,
        *,
        connections_max: int = CONNECTIONS_MAX,
        waits: Callable[[str], bool] | None = None,
        write_timeout_s: float = WRITE_TIMEOUT_S,
        body_bytes_max: int = FORM_BYTES_MAX,
        too_large: GoResponse = TOO_LARGE,
        refusal: Callable[[RequestHead], str | None] = lambda _: None,
        health_checks: Container[str] = (),
    ):
        self.name = name
        self.serve = serve
        self.waits = waits
        self.body_bytes_max = body_bytes_max
        self.refusal = refusal
        self.health_checks = health_checks
        self.is_draining = False
        self._too_large = too_large
        self._write_timeout_s = write_timeout_s
        self._limits = Limits(
            limit=connections_max,
            head_timeout_s=HEAD_TIMEOUT_S,
            idle_timeout_s=_NEVER_S,
            clock=monotonic,
        )
        self._server: Server | None = None

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of every listening socket."""
        return [] if self._server is None else self._server.addresses

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self._limits)

    @property
    def refused(self) -> int:
        """Number of connections that were refused."""
        return self._limits.refused

    @property
    def in_progress(self) -> int:
        """Number of requests without a response."""
        return sum(
            isinstance(each, Connection) and each.exchange is not None for each in self._limits
        )

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen on an address.

        Raises:
            OSError: the address is in use, or not one of this machine.
        """
        if self._server is None:
            shared = ServerState(
                handler=self,
                limits=self._limits,
                loop=asyncio.get_running_loop(),
                body_timeout_s=BODY_TIMEOUT_S,
                linger_s=LINGER_S,
                last_response_s=BODY_TIMEOUT_S if self.waits is None else HALF_CLOSED_S,
                write_timeout_s=self._write_timeout_s,
                heads=GoHeads(bytes_max=HEAD_BYTES_MAX, fields_max=HEAD_LINES_MAX),
            )
            self._server = Server(shared)
        await self._server.start(host, port, tls)

    async def wait_for_new_clients(self, within_s: float) -> None:
        """Wait until the clients that have just connected have sent a request.

        Args:
            within_s: maximum age of the connections, and maximum time to wait.
        """
        waits = [
            each.until_request()
            for each in self._limits.newest(within_s)
            if isinstance(each, Connection)
        ]
        if waits:
            await asyncio.wait(waits, timeout=within_s)

    def drain(self) -> None:
        """Accept no new connections, and close each connection after its next response."""
        self.is_draining = True
        if self._server is not None:
            self._server.drain()

    async def stop(self, grace_s: float) -> None:
        """Complete the requests in progress within the grace period, then close all connections."""
        self.drain()
        server, self._server = self._server, None
        if server is not None:
            await server.stop(grace_s)

    # Called by connections.

    def plan(self, head: RequestHead) -> _Plan:
        """Return how to respond to a request."""
        return _Plan(self, head, self.body_bytes_max)

    def refuse(self, status: HTTPStatus, detail: str) -> bytes:
        """Return the response to an invalid request, with the text that Go's server sends."""
        if status == HTTPStatus.SERVICE_UNAVAILABLE:
            # Clients retry if the connection is closed; many of them exit after an error status.
            return b""
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            return _message(self._too_large, is_last=True)
        text = _REFUSALS.get(status, "400 Bad Request")
        response = GoResponse(int(text[:3]), text.encode(), (("Content-Type", TEXT),))
        return _message(response, is_last=True)


class _Plan(NamedTuple):
    """See `http.connection.Plan`."""

    server: GoServer
    head: RequestHead
    body_bytes_max: int
    wants_body: bool = True
    is_cacheable: bool = False

    @property
    def is_health_check(self) -> bool:
        """Whether the request is served in any case."""
        return self.head.target in self.server.health_checks

    def start(self, connection: Connection, body: bytes, own: str | None) -> None:
        """Start the handler."""
        server, head = self.server, self.head
        waits = server.waits is not None and server.waits(head.target)
        if waits and connection.has_ended:
            connection.force_close()
        else:
            connection.exchange = _Exchange(server, head, connection, body, waits=waits)


class _Exchange:
    """One request in progress."""

    __slots__ = ("_body", "_connection", "_head", "_server", "_task", "waits")

    def __init__(
        self,
        server: GoServer,
        head: RequestHead,
        connection: Connection,
        body: bytes,
        *,
        waits: bool,
    ):
        self.waits = waits
        self._server = server
        self._head = head
        self._connection = connection
        self._body = body
        self._task = asyncio.get_running_loop().create_task(self._run())

    def abandon(self) -> None:
        """Cancel the handler, because the client has disconnected."""
        self._task.cancel()

    async def _run(self) -> None:
        server, connection = self._server, self._connection
        try:
            response = await self._respond()
        except (CoterieError, TimeoutError) as error:
            _log.info("request failed; connection closed", front=server.name, reason=str(error))
            connection.force_close()
            return
        except Exception:  # noqa: BLE001 - an error must not affect other connections
            _log.exception("internal error; connection closed", front=server.name)
            connection.force_close()
            return
        is_last = response.closes or server.is_draining or connection.is_at_end
        data = _message(response, is_last=is_last, without_body=self._head.method == "HEAD")
        connection.respond(data, is_last=is_last)

    async def _respond(self) -> GoResponse:
        head = self._head
        if reason := self._server.refusal(head):
            return error_response(reason, HTTPStatus.FORBIDDEN)
        target, _, raw_query = head.target.partition("?")
        if target.startswith(("http://", "https://")):
            _, slash, rest = target.partition("://")[2].partition("/")
            target = slash + rest or "/"
        if target == "*" and head.method == "OPTIONS":
            return GoResponse()
        try:
            path = queries.unescape(target)
        except queries.BadEscape:
            return GoResponse(400, b"400 Bad Request", (("Content-Type", TEXT),), closes=True)
        request = GoRequest(
            method=head.method,
            path=path,
            raw_path=target,
            raw_query=raw_query,
            headers=_Fields(head),
            peer=self._connection.peer,
            body=self._body,
        )
        return await self._server.serve(request)


class _Fields(Mapping[str, str]):
    """The header fields of a request; names are case-insensitive."""

    def __init__(self, head: RequestHead):
        self._head = head

    def __getitem__(self, name: str) -> str:
        return self._head.fields[name.lower().encode()].decode("utf-8", "surrogateescape")

    def __iter__(self) -> Iterator[str]:
        return (name.decode("latin-1") for name in self._head.fields)

    def __len__(self) -> int:
        return len(self._head.fields)


class GoHeads(HeadReader):
    """Reads heads as Go does: any word is a method, paths may contain any byte, LF ends a line."""

    _END: Final = re.compile(rb"\r?\n\r?\n")
    _LINE: Final = re.compile(
        rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+) ([^\x00-\x20\x7f]+) HTTP/(1\.[01])\r?(?:\n|\Z)"
    )
    _BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]")

    def find(self, data: bytes, start: int = 0) -> tuple[int, int]:
        found = self._END.search(data, start)
        return found.span() if found else (-1, -1)

    def read(self, line: bytes) -> RequestReader:
        first = self._LINE.match(line)
        if first is None:
            raise BadHead("the request line is not valid")
        method, target, version = first.groups()
        message = RequestReader(fields_max=self.fields_max, is_lenient=True)
        message.feed(b"GET / HTTP/%b\r\n%b\r\n\r\n" % (version, line[first.end() :]))
        assert message.head is not None
        message.head = message.head._replace(
            method=method.decode(),
            target=self._BEYOND_ASCII.sub(lambda byte: b"%%%02X" % byte[0][0], target).decode(),
        )
        return message

    def check(self, data: bytes) -> None:
        if b"\n" in data and self._LINE.match(data) is None:
            raise BadHead("the request line is not valid")


def _message(response: GoResponse, *, is_last: bool, without_body: bool = False) -> bytes:
    """Return a response as Go's server writes it, without the field Server."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in response.headers)
    end = "Connection: close\r\n\r\n" if is_last else "\r\n"
    head = (
        f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}\r\n{fields}"
        f"Content-Length: {len(response.body)}\r\nDate: {date()}\r\n{end}"
    )
    return head.encode("utf-8", "surrogateescape") + (b"" if without_body else response.body)
