"""The API over HTTP: find the route of a request, read its body, and encode its response."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Final

import structlog
from aiohttp import web

from coterie.api import channel
from coterie.api.schema.operations import BODY_BYTES_MAX
from coterie.gateway import replies
from coterie.gateway.channel.handler import ChannelHandler
from coterie.gateway.context import Context
from coterie.gateway.credentials.principals import NotYetKnown
from coterie.gateway.exchange import EXCHANGES
from coterie.gateway.exchange.base import LARGE_BYTES, Exchange, wait_for_reply
from coterie.gateway.lanes import refusal
from coterie.gateway.operations.parsing import ParsedRequest, wants_cbor
from coterie.gateway.operations.route import Backup, Lane, Local, Route
from coterie.gateway.replies import Problem, Response
from coterie.net.http import SERVER, HttpConnection, HttpError, RequestHead
from coterie.shares import is_stranger
from coterie.storage.backups import BackupInvalid, BackupStream

_DEFERRED_BYTES: Final = 16 * 1024
"""Larger request bodies, such as batches, may take milliseconds to parse."""

_BACKUP: Final = "application/octet-stream"
_BACKUP_AGAIN_S: Final = 0.05
_FORM: Final = "application/x-www-form-urlencoded"
_CODES: Final = {
    HTTPStatus.BAD_REQUEST: "bad_request",
    HTTPStatus.FORBIDDEN: "certificate_missing",
    HTTPStatus.REQUEST_TIMEOUT: "request_timeout",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "too_large",
    HTTPStatus.EXPECTATION_FAILED: "expectation_failed",
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE: "head_too_large",
    HTTPStatus.SERVICE_UNAVAILABLE: "overloaded",
}


class HttpHandler:
    """Responds to the HTTP requests of a gateway; see `net.http.Handler`."""

    def __init__(self, context: Context, channels: ChannelHandler):
        self._context = context
        self._channels = channels

    async def handle(
        self, request: web.BaseRequest, head: RequestHead, connection: HttpConnection
    ) -> web.StreamResponse:
        """Return the response to a request."""
        context, content_type = self._context, head.field(b"content-type")
        if content_type == _FORM and b"origin" not in head.fields:
            # `curl -d` sends this type for any body. Browsers send it for forms, which other sites may
            # have made, but always with an Origin; those are refused.
            content_type = None
        is_cbor = wants_cbor(head.field(b"accept"), content_type)
        refused = self._identify(head, connection) if context.principals.is_on else None
        try:
            if head.path == channel.PATH:
                return await self._channels.serve(request, head, connection)
            context.check_sender(head)
            route, names = context.find_route(head.method, head.path)
        except Problem as problem:
            if b"expect" not in head.fields and not is_stranger(connection.owner):
                await connection.read_body(request, BODY_BYTES_MAX)  # To keep the connection open.
            context.unrouted_metrics.done(problem.status, 0.0)
            return _encode(context, problem.response(is_cbor), context.node.applied_index, is_cbor)
        if isinstance(refused, NotYetKnown) and not route.is_open:
            refused = await self._catch_up(connection.owner) or self._identify(head, connection)
        client = HttpClient(context, connection, request, head, content_type, is_cbor)
        if refused is not None and not route.is_open:
            client.open(route, names).refuse(refused)
        else:
            body = await connection.read_body(request, route.body_bytes_max)
            self._start(client.open(route, names), body)
        return await client.response

    def _start(self, exchange: Exchange, body: bytes) -> None:
        """Start a request, at once or in its turn."""
        route, scheduler = exchange.route, self._context.scheduler
        size = exchange.client.connection.head_bytes + len(body)
        exchange.is_windowed = not route.is_urgent and type(route) is not Local
        if size > (LARGE_BYTES if exchange.owner else _DEFERRED_BYTES):
            try:
                if exchange.owner:
                    exchange.count_bytes(size)
                start = partial(exchange.start_in_time, body)
                if exchange.is_windowed:
                    scheduler.start_large(exchange, start, self._context.queue_timeout_s)
                else:
                    scheduler.long.run_later(exchange, start)
            except Problem as problem:
                exchange.refuse(problem)
        elif exchange.is_windowed:
            scheduler.ordinary.run(exchange, partial(exchange.start_in_time, body))
        else:
            exchange.start(body)

    def _identify(self, head: RequestHead, connection: HttpConnection) -> Problem | None:
        """Count the connection for the principal of a request, before its body is read.

        Returns:
            the refusal if there is no valid token, or the principal has too many connections.
        """
        context = self._context
        try:
            principal = context.principal_of(head.field(b"authorization"), connection)
            context.assign(connection, principal.name)
        except Problem as problem:
            # A proxy sends the requests of different clients on one connection.
            context.assign(connection, connection.first_owner)
            return problem.with_traceback(None)
        return None

    async def _catch_up(self, stranger: str) -> Problem | None:
        """Wait until this node has applied all earlier writes; one may have created a token."""
        context = self._context
        quota = context.admission.lanes[Lane.ORDINARY]
        if not quota.take(stranger):
            return refusal(context.node, quota, stranger, Lane.ORDINARY.contents)
        try:
            read = partial(context.node.read, timeout_ms=context.request_timeout_ms)
            await wait_for_reply(read, context.loop)
        except Problem as problem:
            return problem.with_traceback(None)
        finally:
            quota.add(stranger, -1)
        return None

    def refuse(self, error: HttpError) -> web.Response:
        """Return the response to a refused request."""
        field, colon, _ = error.detail.partition(":")
        problem = Problem(_CODES[error.status], error.detail, {"field": field} if colon else None)
        index = self._context.node.applied_index
        return _encode(self._context, problem.response(False), index, False)

    def is_health_check(self, head: RequestHead) -> bool:
        """Return whether a request is served in any case."""
        try:
            return self._context.find_route(head.method, head.path)[0].lane is Lane.FREE
        except Problem:
            return False


class HttpClient:
    """One HTTP request; see `exchange.base.Client`.

    Attributes:
        response: completes with the response for aiohttp; that of a stream at its end.
    """

    __slots__ = (
        "_content_type",
        "_context",
        "_request",
        "_stream",
        "connection",
        "head",
        "is_cbor",
        "response",
    )

    def __init__(
        self,
        context: Context,
        connection: HttpConnection,
        request: web.BaseRequest,
        head: RequestHead,
        content_type: str | None,
        is_cbor: bool,
    ):
        self.connection = connection
        self.head = head
        self.is_cbor = is_cbor
        self.response: asyncio.Future[web.StreamResponse] = context.loop.create_future()
        self._context = context
        self._request = request
        self._content_type = content_type
        self._stream: web.StreamResponse | None = None

    def open(self, route: Route, names: Mapping[str, str] | None) -> Exchange:
        """Return the exchange of the request, given the result of `Context.find_route`."""
        context, connection, field = self._context, self.connection, self.head.field
        exchange = _EXCHANGES[type(route)](
            context,
            self,
            route,
            channel.Headers(
                field(b"authorization"), field(b"traceparent"), field(b"last-event-id")
            ),
            connection.owner,
            context.clock(),
            field(b"idempotency-key"),
            path=self.head.path,
            names=names,
        )
        connection.on_lost = exchange.abandon
        return exchange

    def decode(self, exchange: Exchange, body: bytes) -> ParsedRequest:
        route, head = exchange.route, self.head
        encoding = head.field(b"content-encoding")
        if body and encoding is not None and encoding.lower() != "identity":
            raise Problem(
                "unsupported_media_type",
                f'Content-Encoding: "{encoding[:40]}" is not supported; send the body without encoding',
            )
        names, query = route.read_target(head.path, head.query, exchange.names)
        value = route.body_reader.read(body, self._content_type)
        return ParsedRequest(
            names, value, query, exchange.headers.authorization, exchange.principal
        )

    def postpone(self, exchange: Exchange) -> bool:
        return False  # A connection has one request at a time.

    def send(self, exchange: Exchange, response: Response, index: int) -> None:
        encoded = self._stream
        if encoded is None:
            encoded = _encode(self._context, response, index, self.is_cbor)
        elif response.status != HTTPStatus.OK:
            self.connection.force_close()  # The stream must not seem complete.
        self.connection.on_lost = None
        if not self.response.cancelled():
            self.response.set_result(encoded)

    async def send_events(self, exchange: Exchange, events: AsyncIterator[bytes]) -> None:
        stream = await self.begin_stream("text/event-stream; charset=utf-8")
        if self.head.method != "HEAD":
            async for data in events:
                await stream.write(data)

    async def begin_stream(self, content_type: str) -> web.StreamResponse:
        """Send the head of a response whose body follows in parts."""
        headers = _headers(self._context, content_type, self._context.node.applied_index)
        # Without this header, some proxies buffer responses and delay events.
        self._stream = web.StreamResponse(headers=headers | {"X-Accel-Buffering": "no"})
        self._stream.force_close()
        await self._stream.prepare(self._request)
        return self._stream


class BackupExchange(Exchange, eq=False):
    """A request for a backup, which is sent at the speed of the client."""

    client: HttpClient

    def _begin(self, request: ParsedRequest) -> None:
        self._authorize(request)
        self._continue_with(self._back_up)

    async def _back_up(self) -> None:
        await wait_for_reply(self._when_current, self.context.loop)
        self._begin_wait()
        try:
            if self.client.head.method == "HEAD":
                await self.client.begin_stream(_BACKUP)
            else:
                while (backup := self.context.node.backup()) is None:  # noqa: ASYNC110
                    await asyncio.sleep(_BACKUP_AGAIN_S)
                await self._send_backup(backup)
        except (BackupInvalid, ConnectionError) as error:
            _log.warning("backup incomplete", reason=str(error))
            self.force_close()
        else:
            self._finish(Response(HTTPStatus.OK))

    async def _send_backup(self, backup: BackupStream) -> None:
        """Send a backup, and close it, also if the caller is cancelled."""
        loop = self.context.loop
        try:
            stream = await self.client.begin_stream(_BACKUP)
            while data := await _read_backup(backup, loop):
                await stream.write(data)
                await asyncio.sleep(0)  # Neither a file nor a fast client makes this loop wait.
            backup.on_sent()
        finally:
            try:
                await _kill_backup(backup, loop)
            finally:
                backup.close()


_EXCHANGES: Final[Mapping[type[Route], type[Exchange]]] = {
    **EXCHANGES,
    Backup: BackupExchange,
}


def _encode(context: Context, response: Response, index: int, is_cbor: bool) -> web.Response:
    """Return a response for aiohttp.

    Args:
        index: log position of the state that the response reflects.
    """
    body = content_type = None
    if response.raw is not None:
        body, content_type = response.raw
    elif response.body is not None:
        body = replies.encode(response.body, is_cbor)
        content_type = replies.CBOR if is_cbor else replies.JSON
    headers = _headers(context, content_type, index)
    headers.update(response.fields)
    if response.token is not None:
        headers["Coterie-Token"] = str(response.token)
    if response.location is not None:
        headers["Location"] = response.location
    return web.Response(status=response.status, body=body, headers=headers)


def _headers(context: Context, content_type: str | None, index: int) -> dict[str, str]:
    """Return the header fields that all responses have."""
    # Responses change at any time, so proxies must not cache them.
    headers = {"Server": SERVER, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    if content_type is not None:
        headers["Content-Type"] = content_type
    if (cluster_id := context.node.cluster_id) is not None:
        headers[replies.CLUSTER_HEADER] = cluster_id
    headers["Coterie-Index"] = str(index)
    return headers


async def _kill_backup(backup: BackupStream, loop: asyncio.AbstractEventLoop) -> None:
    """Stop the process of a backup, and reap it, also if the caller is cancelled meanwhile."""
    backup.kill()
    try:
        # Waiting for the process itself would block the event loop while it releases its memory.
        with contextlib.suppress(BackupInvalid):
            while await _read_backup(backup, loop):
                pass
    except asyncio.CancelledError:
        await _kill_backup(backup, loop)
        raise


async def _read_backup(backup: BackupStream, loop: asyncio.AbstractEventLoop) -> bytes:
    while (data := backup.read()) is None:
        readable = asyncio.Event()
        loop.add_reader(backup.pipe, readable.set)
        try:
            await readable.wait()
        finally:
            # While the client is slow, the pipe stays readable.
            loop.remove_reader(backup.pipe)
    return data


_log = structlog.get_logger("coterie.gateway")
