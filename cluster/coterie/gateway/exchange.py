"""Requests in progress: from the head of a request to the bytes of its response.

`service.py` interprets requests and makes responses; `coterie.net` reads and writes the bytes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
import structlog

from coterie.api.schema.base import Command
from coterie.api.schema.operations import BODY_BYTES_MAX
from coterie.errors import CoterieError
from coterie.gateway import rendering
from coterie.gateway.auth.access import Need, check
from coterie.gateway.auth.principals import ANYBODY, NotYetKnown
from coterie.gateway.backups import send_backup
from coterie.gateway.events.watchers import CUT_OFF, CUT_OFF_MS, GOODBYE, NEW_RIGHTS, Watcher
from coterie.gateway.node_replies import wait_for_reply
from coterie.gateway.operations.context import Context, RouteHandler, Target, fingerprint_of
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_key, wants_cbor
from coterie.gateway.operations.route import Backup, Lane, Local, Read, Stream, Write
from coterie.gateway.operations.router import Router
from coterie.gateway.replies import Problem, Response
from coterie.machine.undo import undo
from coterie.net import browsers
from coterie.net.connection import Connection
from coterie.net.heads import BadHead, RequestHead
from coterie.node.pending import Reply, RequestAnswered
from coterie.storage.backups import BackupInvalid
from coterie.telemetry import logs

CLIENT_GONE_STATUS: Final = 499
"""Status in the metrics if the client disconnects before the response."""

KEY_LINE: Final = b"\r\nIdempotency-Key: "
"""As the SDK writes it. In another spelling, it is a normal header field."""

_LARGE_BYTES: Final = 16 * 1024
"""Larger request bodies, such as batches, may take milliseconds to parse."""

_DEFERRED_S: Final = 0.005
"""Time for deferred steps in each iteration of the event loop."""

_SLOW_S: Final = 0.02
"""Duration of a slow read."""

_SLOW_MAX: Final = 1_000
_PAUSE: Final = 5
"""Interval between slow reads, as a multiple of their duration."""

_ANONYMOUS_PATH_MAX: Final = 100
"""Length of a path in the audit log if the client has no valid token."""

_FORM: Final = "application/x-www-form-urlencoded"


@dataclass(frozen=True, slots=True)
class RoutePlan:
    """How to respond to a request, known from its head; see `http.connection.Plan`.

    Attributes:
        service: handler of the route.
        target: names in the path and parameters; None if they are invalid.
        content_type: of the request body.
        is_guarded: there is an access token, or should be one.
        cbor: respond in CBOR.
        key: the Idempotency-Key, if it is not in a KEY_LINE.
        without_body: respond to a HEAD request.
        kind: the class of its exchanges.
    """

    site: ApiHandler
    service: RouteHandler
    head: RequestHead
    path: str
    query: str
    target: Target | None
    content_type: str | None
    cbor: bool
    key: str | None
    authorization: str | None
    is_guarded: bool
    without_body: bool
    body_bytes_max: int
    is_cacheable: bool
    kind: type[ApiExchange]
    wants_body: bool = True

    @property
    def is_health_check(self) -> bool:
        """Whether the request is served in any case."""
        return self.service.route.lane is Lane.FREE

    def start(self, connection: Connection, body: bytes, own: str | None) -> None:
        """Start to process a request.

        Args:
            own: the Idempotency-Key of a KEY_LINE.
        """
        exchange = connection.exchange = self.kind(self, connection)
        if len(body) > _LARGE_BYTES:
            self.site.defer(exchange, partial(exchange.start, body, own))
        else:
            exchange.start(body, own)


class UnknownRoute(NamedTuple):
    """The plan for a request that is refused because of its head."""

    site: ApiHandler
    problem: Problem
    cbor: bool
    body_bytes_max: int = BODY_BYTES_MAX
    is_cacheable: bool = False
    wants_body: bool = False
    is_health_check: bool = False

    def start(self, connection: Connection, body: bytes, own: str | None) -> None:
        """Respond with the problem."""
        context, problem = self.site.context, self.problem
        is_last = connection.is_at_end or context.is_draining
        response = rendering.of_problem(problem, self.cbor)
        self.site.nowhere(problem.status, 0.0)
        node = context.node
        data = rendering.message(response, node.cluster_id, node.applied_index, is_last=is_last)
        connection.respond(data, is_last=is_last)


class ApiHandler:
    """The routes of a server, as the handler of its connections (`http.connection.Handler`)."""

    def __init__(self, context: Context, services: Iterable[RouteHandler]):
        self.context = context
        self.nowhere = context.metrics.route("*", "elsewhere").done
        self._router = Router(
            (service.route.method, service.route.path, service) for service in services
        )
        self._due: list[tuple[ApiExchange, Reply]] = []
        self._after: deque[Callable[[], None]] = deque()
        self._is_responding = False
        self._deferred: deque[tuple[ApiExchange, Callable[[], None]]] = deque()
        # Duration of slow reads in seconds, by path, and the time of the next one.
        self._slow: dict[str | None, float] = {}
        self._slow_at = 0.0

    def plan(self, head: RequestHead) -> RoutePlan | UnknownRoute:
        """Return how to answer a request."""
        path, _, query = _path_of(head.target).partition("?")
        content_type = head.field(b"content-type")
        if content_type == _FORM and b"origin" not in head.fields:
            # `curl -d` sends this type for any body. Browsers send it for forms, which other sites may
            # have made, but always with an Origin; those are refused.
            content_type = None
        cbor = wants_cbor(head.field(b"accept"), content_type)
        if reason := browsers.refusal(head, self.context.hosts):
            field = reason.partition(":")[0]
            return UnknownRoute(self, Problem("cross_site", reason, {"field": field}), cbor)
        if problem := self.cluster_problem(head):
            return UnknownRoute(self, problem, cbor)
        methods = self._router.find(path)
        service = methods.get("GET" if head.method == "HEAD" else head.method)
        if service is None:
            return UnknownRoute(self, _problem_of(head.method, methods), cbor)
        try:
            target = service.target(path, query)
        except Problem:
            target = None
        key = head.field(b"idempotency-key")
        authorization = head.field(b"authorization")
        is_open, principals = service.route.is_open, self.context.principals
        is_guarded = not is_open and (principals.is_on or authorization is not None)
        is_repeated = key is None and b"traceparent" not in head.fields
        return RoutePlan(
            self,
            service,
            head,
            path,
            query,
            target,
            content_type,
            cbor,
            key,
            authorization,
            is_guarded,
            head.method == "HEAD",
            service.route.body_bytes_max,
            is_repeated and (authorization is None or not is_open),
            TracedExchange if b"coterie-trace" in head.fields else ApiExchange,
        )

    def refuse(self, status: HTTPStatus, detail: str) -> bytes:
        """Return the response to an invalid request."""
        field, colon, _ = detail.partition(":")
        problem = Problem(_CODES[status], detail, {"field": field} if colon else None)
        response = rendering.of_problem(problem, cbor=False)
        node = self.context.node
        return rendering.message(response, node.cluster_id, node.applied_index, is_last=True)

    def cluster_problem(self, head: RequestHead) -> Problem | None:
        """Return why a request for a certain cluster is refused, or None.

        A cached plan stays valid: a node never leaves its cluster.
        """
        wanted, own = head.field(b"coterie-cluster"), self.context.node.cluster_id
        if wanted is None or wanted == own:
            return None
        if own is None:
            # It may join another cluster while the request waits for a leader.
            return Problem("not_ready", "this node belongs to no cluster yet; use another node")
        return Problem(
            "wrong_cluster",
            f'Coterie-Cluster: this node belongs to cluster "{own}", not to "{wanted[:80]}"',
        )

    def reply(self, exchange: ApiExchange, reply: Reply) -> None:
        """Respond with a reply of the node, after its round.

        A round replies to many requests. Encoding the responses would delay the disk and the peers, and an
        error must not end the round.
        """
        if not self._is_responding:
            self._respond_soon()
        self._due.append((exchange, reply))

    def after_responses(self, step: Callable[[], None]) -> None:
        """Run a step soon, after the responses that are due."""
        if not self._is_responding:
            self._respond_soon()
        self._after.append(step)

    def _respond_soon(self) -> None:
        self._is_responding = True
        self.context.loop.call_soon(self._respond)

    def _respond(self) -> None:
        due, self._due = self._due, []
        for exchange, reply in due:
            try:
                exchange.answer(reply)
            except Exception:  # noqa: BLE001 - logged; the other responses are sent
                _log.exception("a response could not be sent")
                exchange.connection.force_close()
        try:
            while self._after:
                self._after.popleft()()
        finally:
            self._is_responding = False
            if self._due or self._after:
                self._respond_soon()

    def defer(self, exchange: ApiExchange, step: Callable[[], None]) -> None:
        """Run a step that may take milliseconds, such as reading a long list.

        Deferred steps take a limited part of each loop iteration, so that they do not delay keepalives,
        the log and the peers. Reads that took too long the last time also have pauses between them.
        """
        seconds = self._slow.get(exchange.read)
        if seconds is not None:
            loop = self.context.loop
            self._slow_at = max(loop.time(), self._slow_at + _PAUSE * seconds)
            loop.call_at(self._slow_at, self._run, exchange, step)
            return
        if not self._deferred:
            self.context.loop.call_soon(self._run_deferred)
        self._deferred.append((exchange, step))

    def _run_deferred(self) -> None:
        deferred, clock = self._deferred, self.context.clock
        until = clock() + _DEFERRED_S
        while deferred and clock() < until:
            exchange, step = deferred.popleft()
            if exchange.read in self._slow:
                self.defer(exchange, step)
            else:
                self._run(exchange, step)
        if deferred:
            self.context.loop.call_soon(self._run_deferred)

    def _run(self, exchange: ApiExchange, step: Callable[[], None]) -> None:
        if exchange.is_abandoned:
            return  # The client has disconnected.
        began = self.context.clock()
        try:
            step()
        except Exception:  # noqa: BLE001 - as above
            _log.exception("a response could not be sent")
            exchange.connection.force_close()
        seconds = self.context.clock() - began
        if seconds > _SLOW_S and exchange.read is not None:
            if len(self._slow) >= _SLOW_MAX:
                self._slow.clear()
            self._slow[exchange.read] = seconds
            self._slow_at = max(self._slow_at, self.context.loop.time())
        elif self._slow:
            self._slow.pop(exchange.read, None)


class ApiExchange:
    """One request in progress.

    A subclass can respond in another format: see `_send` and `_send_stream`.

    Attributes:
        is_abandoned: the client does not wait for the response any more.
        waits: the client accepts a delay of the response.
    """

    __slots__ = (
        "_context",
        "_handle",
        "_lane",
        "_needs",
        "_plan",
        "_principal",
        "_reply",
        "_request",
        "_started",
        "_task",
        "connection",
        "is_abandoned",
        "waits",
    )

    def __init__(self, plan: RoutePlan, connection: Connection):
        self.connection = connection
        self.waits = self.is_abandoned = False
        self._plan = plan
        self._context = context = plan.site.context
        self._started = context.clock()
        self._lane: Lane | None = None
        self._request: ParsedRequest | None = None
        self._handle: int | None = None
        self._reply: Reply | None = None
        self._task: asyncio.Task[None] | None = None
        # For the audit log.
        self._principal = ANYBODY
        self._needs: Sequence[Need] = ()

    @property
    def read(self) -> str | None:
        """Path of a read; None for other requests."""
        return None if self._request is None else self._plan.path

    def start(self, body: bytes, own: str | None, *, is_current: bool = False) -> None:
        """Submit the command, or read the state.

        Args:
            own: the Idempotency-Key of a KEY_LINE.
            is_current: the local state reflects every write acknowledged before the request.
        """
        plan = self._plan
        service, route = plan.service, plan.service.route
        response = None
        try:
            request, command = self._read(body), None
            if isinstance(route, Write):
                if own is not None and plan.key is not None:
                    raise bad_request("Idempotency-Key", "must be sent once")
                key = plan.key if own is None else own
                command, fingerprint = route.command(request), None
                if key is not None:
                    check_key(key)
                    fingerprint = fingerprint_of(route, command)
                    # A renewal must be executed again, even by a cluster at feature level 1.
                    key = None if command.renews else request.principal.own_key(key)
                if route.seal is not None:
                    command = route.seal(command, request.principal.mark)
            if plan.is_guarded and self._context.principals.is_on:
                machine = self._context.node.machine
                request, needs = check(machine, route, request, command)
                self._needs = needs
            if command is not None:
                if getattr(command, "wait_ms", 0) > 0:
                    self._begin_wait()
                self._enter(Lane.WAIT if self.waits else route.lane)
                self._submit(command, key, fingerprint)
            elif isinstance(route, Read):
                self._enter(route.lane)
                stale_ms = service.stale_ms(request)
                self._request = request
                if stale_ms is None:
                    service.when_current(self._on_reply)
                else:
                    now = RequestAnswered(None, 0)
                    plan.site.defer(self, partial(self.answer, now, stale_ms))
            else:
                if isinstance(route, Stream):
                    make = self._stream(route, request)
                elif isinstance(route, Backup):
                    make = self._back_up()
                else:
                    make = self._act(request)
                self._task = self._context.loop.create_task(make)
        except Exception as error:  # noqa: BLE001 - the client gets a response, the log the error
            if isinstance(error, NotYetKnown) and not is_current:
                self._task = self._context.loop.create_task(self._catch_up(body, own))
                return
            response = service.refusal(error, plan.cbor)
        if response is not None:
            self._finish(response)

    async def _catch_up(self, body: bytes, own: str | None) -> None:
        """Start again when this node has applied all earlier writes."""
        service = self._plan.service
        try:
            await wait_for_reply(service.when_current, self._context.loop)
        except CoterieError as error:
            self._finish(service.refusal(error, self._plan.cbor))
        else:
            self.start(body, own, is_current=True)

    def abandon(self, *, is_cancelled: bool = False) -> None:
        """Stop: the client has disconnected, or has cancelled the request and wants no grant."""
        self.is_abandoned = True
        node, reply = self._context.node, self._reply
        if self._handle is not None:
            node.abandon(self._handle, is_cancelled=is_cancelled)
        if is_cancelled and isinstance(reply, RequestAnswered) and reply.outcome is not None:
            # The node has replied, but the response was not sent yet.
            for command in undo(reply.outcome, level=node.machine.level, has_key=True):
                node.issue(command)
        if self._task is not None:
            self._task.cancel()
        self._count(CLIENT_GONE_STATUS)

    # ---- the steps

    def _read(self, body: bytes) -> ParsedRequest:
        plan, service = self._plan, self._plan.service
        if body and b"content-encoding" in plan.head.fields:
            self._check_encoding(plan.head.field(b"content-encoding") or "")
        names, query = plan.target or service.target(plan.path, plan.query)
        if plan.is_guarded:
            access = self._context.node.machine.access
            self._principal = self._context.principals.find(
                access, plan.authorization, self.connection.names
            )
        value = service.body.read(body, plan.content_type)
        return ParsedRequest(names, value, query, plan.authorization, self._principal)

    def _check_encoding(self, encoding: str) -> None:
        if encoding.lower() != "identity":
            self.connection.is_last = True
            raise Problem(
                "unsupported_media_type",
                f'Content-Encoding: "{encoding[:40]}" is not supported; send the body without encoding',
            )

    def _submit(self, command: Command, key: str | None, fingerprint: bytes | None) -> None:
        self._handle = self._context.node.submit(
            command,
            self._on_reply,
            timeout_ms=self._context.request_timeout_ms,
            key=key,
            fingerprint=fingerprint,
        )

    def _begin_wait(self) -> None:
        """Refuse to wait if the client has closed its side of the connection."""
        self.waits = True
        if self.connection.has_ended:
            raise Problem(
                "withdrawn", "the client has closed its side of the connection; request again"
            )

    def _on_reply(self, reply: Reply) -> None:
        if self._request is None:
            self._reply = reply
            self._plan.site.reply(self, reply)
        else:
            self._plan.site.defer(self, partial(self.answer, reply))

    def answer(self, reply: Reply, stale_ms: int | None = None) -> None:
        """Respond with the node's reply, unless the client has disconnected.

        Args:
            stale_ms: age of the local state, if a read accepts it.
        """
        if self.is_abandoned:
            return
        plan = self._plan
        service, index = plan.service, None
        try:
            if not isinstance(reply, RequestAnswered):
                raise reply.error
            if self._request is not None:
                response = service.view(self._request, stale_ms)
            else:
                assert reply.outcome is not None
                response = service.settle(reply.outcome, plan.cbor)
                index = reply.index
        except Exception as error:  # noqa: BLE001 - as above
            response = service.refusal(error, plan.cbor)
        self._finish(response, index)

    def _finish(self, response: Response, index: int | None = None) -> None:
        """Send the response.

        Args:
            index: log position of the outcome; None if the response is not that of an outcome.
        """
        self._count(response.status, index)
        self._send(response, self._context.node.applied_index if index is None else index)

    def _send(self, response: Response, index: int) -> None:
        connection, plan = self.connection, self._plan
        is_last = connection.is_at_end or self._context.is_draining
        data = rendering.message(
            response,
            self._context.node.cluster_id,
            index,
            cbor=plan.cbor,
            is_last=is_last,
            without_body=plan.without_body,
        )
        connection.respond(data, is_last=is_last)

    def _count(self, status: int, index: int | None = None) -> None:
        """Count the request as ended, in its lane, the metrics and the logs."""
        plan, context = self._plan, self._context
        self._leave()
        seconds = context.clock() - self._started
        plan.service.done(status, seconds)
        if seconds >= context.slow_s and index is not None and not self.waits:
            plan.service.log_slow(seconds)
        if context.otel is not None:
            head, route = plan.head, plan.service.route.path
            parent = head.field(b"traceparent")
            context.otel.trace(parent, head.method, route, plan.path, status, seconds)
        if context.principals.is_on and plan.service.route.is_audited:
            path = plan.path if self._principal.name else plan.path[:_ANONYMOUS_PATH_MAX]
            logs.AUDIT.info(
                {
                    "principal": self._principal.name,
                    "address": self.connection.peer,
                    "call": f"{plan.head.method} {path}",
                    "rights": list(dict.fromkeys(map(str, self._needs))),
                    "status": status,
                    "index": index,
                }
            )

    def _enter(self, lane: Lane) -> None:
        self._context.admission.enter(lane)
        self._lane = lane

    def _leave(self) -> None:
        if self._lane is not None:
            self._context.admission.leave(self._lane)
            self._lane = None

    # ---- routes that take more than one step

    async def _act(self, request: ParsedRequest) -> None:
        """Respond from this node alone."""
        service = self._plan.service
        route = service.route
        assert isinstance(route, Local)
        try:
            if route.lane is not Lane.FREE:
                self._enter(route.lane)
            response = await route.act(self._context.node, request)
        except Exception as error:  # noqa: BLE001 - as above
            response = service.refusal(error, self._plan.cbor)
        self._finish(response)

    async def _stream(self, route: Stream, request: ParsedRequest) -> None:
        """Send events until the client, or the server, ends the stream."""
        plan, connection = self._plan, self.connection
        context, service = self._context, plan.service
        try:
            after = route.position(request, plan.head.field(b"last-event-id"))
            self._enter(route.lane)
            is_stale = service.stale_ms(request) is not None
            if not is_stale:
                await wait_for_reply(service.when_current, context.loop)
            self._leave()
            self._begin_wait()
            watcher = context.hub.enter(route.wanted(request), after)
        except Exception as error:  # noqa: BLE001 - as above
            self._finish(service.refusal(error, plan.cbor))
            return
        try:
            await self._send_stream(self._events(watcher, is_stale=is_stale))
        except ConnectionError:
            connection.force_close()
        finally:
            # The client reconnects with its position.
            context.hub.cut += connection.is_slow
            context.hub.leave(watcher)

    async def _back_up(self) -> None:
        """Send a backup, at the speed of the client."""
        context, node, connection = self._context, self._context.node, self.connection
        try:
            await wait_for_reply(self._plan.service.when_current, context.loop)
            self._begin_wait()
            head = rendering.stream_head(node.cluster_id, node.applied_index, _BYTES)
            if self._plan.without_body:
                self._end(head)
                return
            backup = node.backup()
        except Exception as error:  # noqa: BLE001 - as above
            self._finish(self._plan.service.refusal(error, cbor=False))
            return
        try:
            await connection.write(head)
            await send_backup(backup, connection, context.loop)
            self._end(b"")
        except (BackupInvalid, ConnectionError) as error:
            _log.warning("backup incomplete", reason=str(error))
            connection.force_close()

    def _end(self, data: bytes) -> None:
        self._count(HTTPStatus.OK)
        self.connection.respond(data, is_last=True)

    async def _send_stream(self, events: AsyncIterator[bytes]) -> None:
        """Send server-sent events until they end.

        Raises:
            ConnectionError: the client has disconnected.
        """
        node = self._context.node
        await self.connection.write(rendering.stream_head(node.cluster_id, node.applied_index))
        if not self._plan.without_body:
            async for data in events:
                await self.connection.write(data)
        self._end(b"")

    async def _events(self, watcher: Watcher, *, is_stale: bool) -> AsyncIterator[bytes]:
        data = watcher.opening()
        while True:
            yield data
            if data in {GOODBYE, CUT_OFF, NEW_RIGHTS}:
                return
            data = await self._next(watcher, is_stale=is_stale)

    async def _next(self, watcher: Watcher, *, is_stale: bool) -> bytes:
        """Wait for events, or until a heartbeat is due.

        Args:
            is_stale: the client accepts a node without a leader.
        """
        context = self._context
        while True:
            watcher.woken.clear()
            if self.has_new_rights():
                return NEW_RIGHTS
            if data := watcher.chunk():
                return data
            if context.hub.is_closing:
                return GOODBYE
            try:
                async with asyncio.timeout(context.heartbeat_s):
                    await watcher.woken.wait()
            except TimeoutError:
                stale_ms = context.node.status().stale_ms
                if not is_stale and (stale_ms is None or stale_ms >= CUT_OFF_MS):
                    return CUT_OFF
                return watcher.heartbeat()

    def has_new_rights(self) -> bool:
        """Return whether the token of the request has other rights now, or is no longer valid."""
        plan, context, before = self._plan, self._context, self._principal
        if not plan.is_guarded:
            return False
        try:
            access, names = context.node.machine.access, self.connection.names
            now = context.principals.find(access, plan.authorization, names)
        except Problem:
            return True
        return now.rights != before.rights


class TracedExchange(ApiExchange):
    """A request whose response has the duration of each step, in the header Server-Timing."""

    __slots__ = ("_ends",)

    def __init__(self, plan: RoutePlan, connection: Connection):
        super().__init__(plan, connection)
        self._ends: dict[str, float] = {}

    def _enter(self, lane: Lane) -> None:
        self._ends["parse"] = self._context.clock()
        super()._enter(lane)

    def _on_reply(self, reply: Reply) -> None:
        has_outcome = isinstance(reply, RequestAnswered) and reply.outcome is not None
        ages = self._context.node.trace() if has_outcome else {}
        now = self._context.clock()
        self._ends |= {step: now - age for step, age in ages.items()}
        self._ends["apply" if has_outcome else "cluster"] = now
        super()._on_reply(reply)

    def _send(self, response: Response, index: int) -> None:
        self._ends["respond"] = self._context.clock()
        timing = rendering.server_timing(self._started, self._ends)
        super()._send(msgspec.structs.replace(response, fields=(*response.fields, timing)), index)


def _path_of(target: str) -> str:
    """Return the path and query of a target, which may be absolute (RFC 9112, section 3.2.2).

    Raises:
        BadHead: it is not valid.
    """
    target = target.partition("#")[0]
    if target.startswith("/"):
        return target
    try:
        parts = urlsplit(target)
    except ValueError as error:
        raise BadHead(f"invalid target: {error}") from None
    if parts.scheme not in {"http", "https"}:
        return target
    return f"{parts.path or '/'}?{parts.query}"


def _problem_of(method: str, allowed: Iterable[str]) -> Problem:
    """Return why no route serves a request."""
    methods = set(allowed)
    if not methods:
        return Problem(
            "not_found",
            "unknown path; /docs and /openapi.json list all operations",
        )
    if "GET" in methods:
        methods.add("HEAD")
    listed = ", ".join(sorted(methods))
    return Problem(
        "method_not_allowed",
        f"{method[:20]} is not supported; use {listed}",
        headers={"Allow": listed},
    )


_CODES: Final[dict[Any, str]] = {
    HTTPStatus.BAD_REQUEST: "bad_request",
    HTTPStatus.FORBIDDEN: "certificate_missing",
    HTTPStatus.REQUEST_TIMEOUT: "request_timeout",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "too_large",
    HTTPStatus.EXPECTATION_FAILED: "expectation_failed",
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE: "head_too_large",
    HTTPStatus.SERVICE_UNAVAILABLE: "overloaded",
}
_BYTES: Final = "application/octet-stream"
_log = structlog.get_logger("coterie.gateway")
