"""The API over HTTP: find the route of a request, read its body, and encode its response."""

from __future__ import annotations

import asyncio
import contextlib
import re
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
from coterie.gateway.exchange import LARGE_BYTES, Exchange, wait_for_reply
from coterie.gateway.gate.keeper import Decision
from coterie.gateway.gate.page import cookies_of, response_of
from coterie.gateway.lanes import refusal
from coterie.gateway.operations.parsing import ParsedRequest, wants_cbor
from coterie.gateway.operations.route import Backup, Gate, Lane, Route
from coterie.gateway.replies import Problem, Response
from coterie.net.http import SERVER, HttpConnection, HttpError, RequestHead
from coterie.shares import is_stranger
from coterie.storage.backups import BackupInvalid, BackupStream

_DEFERRED_BYTES: Final = 16 * 1024
"""Larger request bodies, such as batches, may take milliseconds to parse."""

_GATE_PATH: Final = re.compile(r"/v1/rooms/[^/]+/gate")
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
            route, names = self._route_of(head)
        except Problem as problem:
            if b"expect" not in head.fields and not is_stranger(connection.owner):
                await connection.read_body(request, BODY_BYTES_MAX)  # To keep the connection open.
            context.unrouted_metrics.done(problem.status, 0.0)
            return _encode(context, problem.response(is_cbor), context.node.applied_index, is_cbor)
        if isinstance(refused, NotYetKnown) and not route.is_open:
            refused = await self._catch_up(connection.owner) or self._identify(head, connection)
        if refused is not None and not route.is_open:
            exchange = HttpExchange(context, connection, route, head, is_cbor, names, request)
            exchange.refuse(refused)
            return await exchange.response
        if type(route) is Gate:
            await connection.read_body(request, BODY_BYTES_MAX)
            visit = GateExchange(context, connection, route, head, False, names, request)
            # Visitors are a crowd, so they get only a part of each loop iteration.
            context.scheduler.defer(visit, partial(visit.start, b"", None, None))
            return await visit.response
        body = await connection.read_body(request, route.body_bytes_max)
        exchange = HttpExchange(context, connection, route, head, is_cbor, names, request)
        start = partial(exchange.start, body, content_type, head.field(b"idempotency-key"))
        if connection.owner and (size := connection.head_bytes + len(body)) > LARGE_BYTES:
            if exchange.count_bytes(size):
                context.scheduler.defer(exchange, start)
        elif len(body) > _DEFERRED_BYTES:
            context.scheduler.defer(exchange, start)
        else:
            start()
        return await exchange.response

    def _route_of(self, head: RequestHead) -> tuple[Route, Mapping[str, str] | None]:
        """Check the sender, and return the route. The requests to a gate come from other sites."""
        if not _GATE_PATH.fullmatch(head.path):
            self._context.check_sender(head)
        return self._context.find_route(head.method, head.path)

    def _identify(self, head: RequestHead, connection: HttpConnection) -> Problem | None:
        """Count the connection for the principal of a request, before its body is read.

        Returns:
            the refusal if there is no valid token, or the principal has too many connections.
        """
        context = self._context
        try:
            context.assign(connection, context.principal_of(head, connection).name)
        except Problem as problem:
            # A proxy sends the requests of different clients on one connection.
            context.assign(connection, connection.first_owner)
            return problem.with_traceback(None)
        return None

    async def _catch_up(self, stranger: str) -> Problem | None:
        """Wait until this node has applied all earlier writes; one may have created a token."""
        context = self._context
        pool = context.admission.lanes[Lane.ORDINARY]
        if not pool.take(stranger):
            return refusal(pool, stranger, Lane.ORDINARY.contents)
        try:
            read = partial(context.node.read, timeout_ms=context.request_timeout_ms)
            await wait_for_reply(read, context.loop)
        except Problem as problem:
            return problem.with_traceback(None)
        finally:
            pool.add(stranger, -1)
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


class HttpExchange(Exchange):
    """An HTTP request in progress.

    Attributes:
        response: completes with the response for aiohttp; that of a stream at its end.
    """

    __slots__ = ("_request", "response")

    def __init__(
        self,
        context: Context,
        connection: HttpConnection,
        route: Route,
        head: RequestHead,
        is_cbor: bool,
        names: Mapping[str, str] | None,
        request: web.BaseRequest,
    ):
        super().__init__(context, connection, route, head, is_cbor, names)
        self._request = request
        self.response: asyncio.Future[web.StreamResponse] = context.loop.create_future()
        connection.on_lost = self.abandon

    def _parse(self, body: bytes, content_type: str | None) -> ParsedRequest:
        encoding = self._head.field(b"content-encoding")
        if body and encoding is not None and encoding.lower() != "identity":
            raise Problem(
                "unsupported_media_type",
                f'Content-Encoding: "{encoding[:40]}" is not supported; send the body without encoding',
            )
        return super()._parse(body, content_type)

    def _send(self, response: Response, index: int) -> None:
        self._complete(_encode(self._context, response, index, self._is_cbor))

    def _complete(self, response: web.StreamResponse) -> None:
        self.connection.on_lost = None
        if not self.response.cancelled():
            self.response.set_result(response)

    # ---- streams

    async def _send_events(self, events: AsyncIterator[bytes]) -> None:
        stream = self._new_stream("text/event-stream; charset=utf-8")
        if self._head.method != "HEAD":
            await stream.prepare(self._request)
            async for data in events:
                await stream.write(data)
        self._count(HTTPStatus.OK)
        self._complete(stream)

    async def _run(self, request: ParsedRequest) -> None:
        await (self._back_up() if isinstance(self._route, Backup) else super()._run(request))

    async def _back_up(self) -> None:
        """Send a backup, at the speed of the client."""
        try:
            await wait_for_reply(self._when_current, self._context.loop)
            self._begin_wait()
            stream = self._new_stream("application/octet-stream")
            backup = None if self._head.method == "HEAD" else self._context.node.backup()
        except Exception as error:  # noqa: BLE001 - the client gets a response, the log the error
            self._finish(self._refusal(error))
            return
        try:
            if backup is not None:
                await self._send_backup(backup, stream)
        except (BackupInvalid, ConnectionError) as error:
            _log.warning("backup incomplete", reason=str(error))
            self.connection.force_close()
        else:
            self._count(HTTPStatus.OK)
            self._complete(stream)

    async def _send_backup(self, backup: BackupStream, stream: web.StreamResponse) -> None:
        """Send a backup, and close it, also if the caller is cancelled."""
        loop = self._context.loop
        try:
            await stream.prepare(self._request)
            while data := await _read_backup(backup, loop):
                await stream.write(data)
            backup.on_sent()
        finally:
            try:
                backup.kill()
                # Waiting for the process itself would block the event loop while it releases its memory.
                with contextlib.suppress(BackupInvalid):
                    while await _read_backup(backup, loop):
                        pass
            finally:
                backup.close()

    def _new_stream(self, content_type: str) -> web.StreamResponse:
        headers = _headers(self._context, content_type, self._context.node.applied_index)
        # Without this header, some proxies buffer responses and delay events.
        stream = web.StreamResponse(headers=headers | {"X-Accel-Buffering": "no"})
        stream.force_close()
        return stream


class GateExchange(HttpExchange):
    """The request of a proxy for a visitor at the gate of a waiting room."""

    __slots__ = ()

    def _begin(self, request: ParsedRequest) -> None:
        context, connection, room = self._context, self.connection, request.path["room"]

        def send(decision: Decision) -> None:
            self._finish(response_of(decision, room, self._head, context.waiting_page))

        def after_join(decision: Decision) -> None:
            context.scheduler.defer(self, partial(send, decision))

        decision = context.gatekeeper.visit(
            room,
            cookies_of(self._head, room),
            # Without a trusted proxy, all visitors would share the limit of the proxy's address.
            None if connection.client == connection.peer else connection.client,
            self.owner,
            context.passes,
            after_join,
        )
        if decision is not None:
            send(decision)

    def _audit(self, status: int, index: int | None) -> None:
        if status != HTTPStatus.UNAUTHORIZED:  # Here, it only means that the visitor waits.
            super()._audit(status, index)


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
