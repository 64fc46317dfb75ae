"""A request in progress: parse it, check it, call the node, and make the response.

`web.py` and `channel/` find the route of a request, start its exchange, and encode the response.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from coterie.api.batch import Batch
from coterie.api.fifos import AwaitTurn
from coterie.api.holds import HoldWaiting
from coterie.api.revocations import Revoke
from coterie.api.schema import levels
from coterie.api.schema.base import Command, Outcome
from coterie.api.sessions import RevokeSession
from coterie.api.tasks import Work
from coterie.errors import CoterieError, NoLeader, Refused
from coterie.gateway import replies
from coterie.gateway.auth.access import Need, check, check_command
from coterie.gateway.context import Context, Credentials
from coterie.gateway.credentials.principals import ANYBODY, NotYetKnown, Principal
from coterie.gateway.events.watchers import GOODBYE, NEW_RIGHTS, NO_LEADER, NO_LEADER_MS, Watcher
from coterie.gateway.lanes import refusal
from coterie.gateway.operations import session_secrets
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_key, poll_ms
from coterie.gateway.operations.payloads import has_large_payloads
from coterie.gateway.operations.route import (
    Lane,
    Local,
    Read,
    ReadContext,
    Route,
    Stream,
    Write,
)
from coterie.gateway.polls import Poll
from coterie.gateway.replies import ABANDONED_STATUS, Problem, Response
from coterie.machine.holds import Acquire
from coterie.machine.undo import undo
from coterie.net.http import HttpConnection, RequestHead
from coterie.node.pending import OnReply, Reply, RequestAnswered, RequestFailed
from coterie.shares import FairPool

LARGE_BYTES: Final = 2 * 1024
"""With access control, the bytes of larger requests count for their owner."""

_NAME_BYTES: Final = 128
"""Memory of a short name in a command, with the right that it needs."""

_HOLDER_MEMBERS: Final = {"job_reserved": "session", "not_issuer": "issuer"}
"""The member of a refusal with the session that is in the way, unless it is `holder`."""


class Exchange(ABC):
    """One request in progress. Its methods are in the order of its steps.

    Args:
        is_cbor: the response is in CBOR.
        names: those in the path, if the caller has parsed them.

    Attributes:
        is_abandoned: the client does not wait for the response any more.
        owner: whose shares it uses; see `coterie.shares`.
        waits: the client accepts a delay of the response.
    """

    __slots__ = (
        "_bytes",
        "_command",
        "_context",
        "_handle",
        "_head",
        "_is_cbor",
        "_is_guarded",
        "_lane",
        "_may_have_effect",
        "_names",
        "_needs",
        "_poll",
        "_principal",
        "_read_request",
        "_reply",
        "_route",
        "_secrets",
        "_stale_ms",
        "_started",
        "_task",
        "connection",
        "is_abandoned",
        "owner",
        "waits",
    )

    def __init__(
        self,
        context: Context,
        connection: HttpConnection,
        route: Route,
        head: RequestHead,
        is_cbor: bool,
        names: Mapping[str, str] | None,
    ):
        self.connection = connection
        self.owner = connection.owner
        self.waits = self.is_abandoned = False
        self._context = context
        self._route = route
        self._head = head
        self._names = names
        self._is_cbor = is_cbor
        # There is an access token, or should be one.
        self._is_guarded = not route.is_open and (
            context.principals.is_on or b"authorization" in head.fields
        )
        self._started = context.clock()
        # Its part of the pools of its owner.
        self._lane: FairPool | None = None
        self._bytes: tuple[str, int] | None = None
        self._task: asyncio.Task[None] | None = None
        # Of a write.
        self._handle: int | None = None
        self._poll: Poll | None = None
        self._reply: Reply | None = None
        self._secrets: session_secrets.NewSecrets | None = None
        # Of a read: the request, and the age of the local state if the client accepts it.
        self._read_request: ParsedRequest | None = None
        self._stale_ms: int | None = None
        # For the audit log.
        self._principal = ANYBODY
        self._needs: Sequence[Need] = ()
        self._command: Command | None = None
        self._may_have_effect = False

    @property
    def read_path(self) -> str | None:
        """Path of a read; None for other requests."""
        return None if self._read_request is None else self._head.path

    # ---- the request

    def count_bytes(self, size: int) -> bool:
        """Count a large request until it ends; or refuse it, and return False."""
        pool = self._context.admission.bytes
        if not pool.take(self.owner, size):
            self.refuse(refusal(pool, self.owner, "bytes of requests in progress"))
            return False
        self._bytes = self.owner, size
        return True

    def refuse(self, problem: Problem) -> None:
        """Respond with a problem instead of starting."""
        self._finish(self._refusal(problem))

    def start(
        self, body: bytes, content_type: str | None, key: str | None, *, is_current: bool = False
    ) -> None:
        """Submit the command, or read the state.

        Args:
            key: the Idempotency-Key.
            is_current: the local state reflects every write acknowledged before the request.
        """
        route, context = self._route, self._context
        try:
            request = self._parse(body, content_type)
            if isinstance(route, Write):
                self._write(route, request, key)
            elif isinstance(route, Read) and not (route.pending and request.query["wait"]):
                self._read(self._authorize(request))
            else:
                self._begin(self._authorize(request))
        except Exception as error:  # noqa: BLE001 - the client gets a response, the log the error
            if not is_current and _may_be_outdated(error):
                self._leave()
                self._task = context.loop.create_task(self._catch_up(body, content_type, key))
            else:
                self._finish(self._refusal(error))

    def _begin(self, request: ParsedRequest) -> None:
        """Start a request that is neither a write nor a read."""
        self._task = self._context.loop.create_task(self._run(request))

    async def _catch_up(self, body: bytes, content_type: str | None, key: str | None) -> None:
        """Start again when this node has applied all earlier writes."""
        try:
            self._enter(Lane.ORDINARY)
            await wait_for_reply(self._when_current, self._context.loop)
        except Problem as problem:
            self.refuse(problem)
        else:
            self._leave()
            self.start(body, content_type, key, is_current=True)

    def _parse(self, body: bytes, content_type: str | None) -> ParsedRequest:
        route, head, context = self._route, self._head, self._context
        session_secrets.check_url(head.path, "path")
        session_secrets.check_url(head.query, "query")
        names = self._names or route.path_reader.read(head.path)
        query = route.query_reader.read("" if route.ignores_query else head.query)
        authorization = head.field(b"authorization") if head.fields else None
        if self._is_guarded:
            access = context.node.machine.access
            self._principal = context.principals.find(access, authorization, self.connection.names)
            if context.principals.is_on:
                self.owner = self._principal.name
                self._on_identified()
        value = route.body_reader.read(body, content_type)
        return ParsedRequest(names, value, query, authorization, self._principal)

    def _on_identified(self) -> None:  # noqa: B027 - optional
        """Note that the request has a valid token."""

    def _authorize(self, request: ParsedRequest, command: Command | None = None) -> ParsedRequest:
        """Check the rights of the client, and return the request as the client may make it."""
        if self._is_guarded and self._context.principals.is_on:
            if request.principal.rate is not None:
                self._count_rate(request.principal.rate, command)
            request, self._needs = check(self._context.node.machine, self._route, request, command)
            self._command, self._may_have_effect = command, True
        return request

    def _count_rate(self, rate: int, command: Command | None) -> None:
        """Count the request, or each command of a batch.

        Leases must not depend on the rate. Nor must polls: a grant that its client cannot fetch blocks all others.
        """
        core = self._context.node.machine.core
        if command is not None and (type(command) is AwaitTurn or core.is_repeat(command)):
            return
        commands = command.commands if isinstance(command, Batch) else (command,)
        if number := sum(one is None or not one.is_urgent for one in commands):
            self._context.admission.count_rate(self.owner, rate, number, self._started)

    def _write(self, route: Write, request: ParsedRequest, key: str | None) -> None:
        command, fingerprint = session_secrets.with_ids(route.command(request), request), None
        if key is not None:
            check_key(key)
        if session_secrets.opens_session(command):
            # Two clients can compute the same key, and must not get the same session.
            if key is not None and type(command) is Batch:
                problem = "is not allowed in a batch that opens a session; open the session first"
                raise bad_request("Idempotency-Key", problem)
            self._secrets = session_secrets.NewSecrets()
            command, key = self._secrets.seal(command, request.principal.mark), None
        if key is not None:
            fingerprint = fingerprint_of(route, command)
            # Such a command is always executed, so its key would only take space in the log.
            key = None if command.is_idempotent else request.principal.scoped_key(key)
        if route.seal is not None:
            command = route.seal(command)
        if self._is_guarded:
            self._authorize(request, command)
        if getattr(command, "wait_ms", 0) > 0:
            self._begin_wait()
            self._enter(route.lane if self._is_decided(command) else Lane.WAIT)
            self._count_names(len(self._needs) + len(getattr(command, "only", None) or ()))
        else:
            self._enter(Lane.KEEPALIVE if command.is_urgent else route.lane)
        if type(command) is Work and self._command is not None:
            self._context.workers.check(command.pool, self._started)
        if self.waits and isinstance(command, Acquire) and command.hold is not None:
            self._poll = Poll(command, poll_ms(request.body) / 1000, self._on_reply, self.owner)
            self._context.polls.start(self._poll)
        else:
            self._submit(command, key, fingerprint)
        if self.waits and self._command is not None:
            self._context.waits.add(self._check_wait, self._principal)

    def _is_decided(self, command: Command) -> bool:
        """Return whether a poll only fetches a grant or a refusal, which other waits must not prevent."""
        node = self._context.node
        return (
            isinstance(command, Acquire)
            and node.machine.core.is_repeat(command)
            and (type(node.machine.holds.state(command, node.now_ms())) is not HoldWaiting)
        )

    def _submit(self, command: Command, key: str | None, fingerprint: bytes | None) -> None:
        self._handle = self._context.node.submit(
            command,
            self._on_reply,
            timeout_ms=self._context.request_timeout_ms,
            key=key,
            fingerprint=fingerprint,
            principal=self.owner,
        )

    def _read(self, request: ParsedRequest) -> None:
        self._enter(self._route.lane)
        self._stale_ms = self._accepted_age_ms(request)
        self._read_request = request
        if self._stale_ms is None:
            self._when_current(self._on_reply)
        else:
            self._context.scheduler.defer(self, partial(self.respond, RequestAnswered(None, 0)))

    def _accepted_age_ms(self, request: ParsedRequest) -> int | None:
        """Return the age of the local state if the client accepts it; None if it needs the newest.

        Raises:
            NoLeader: this node has no state yet.
        """
        if not request.query["consistency"]:
            return None
        node = self._context.node
        if (stale_ms := node.stale_ms()) is None:
            why = node.status().why_not_ready or "it has just started"
            raise NoLeader(f"this node has no state to read: {why}", definite=True)
        return stale_ms

    def _when_current(self, on_ready: OnReply) -> None:
        """Call back when the local state reflects every write that was acknowledged until now."""
        self._context.node.read(on_ready, timeout_ms=self._context.request_timeout_ms)

    def _begin_wait(self) -> None:
        """Refuse to wait if the client has closed its side of the connection."""
        self.waits = True
        if not self.connection.begin_wait():
            raise Problem(
                "withdrawn", "the client has closed its side of the connection; request again"
            )

    def _count_names(self, number: int) -> None:
        """Count the memory of the names that a wait keeps, which is many times their length."""
        size, pool = number * _NAME_BYTES, self._context.admission.bytes
        if size > LARGE_BYTES and self._command is not None:
            owner, counted = self._bytes or (self.owner, 0)
            if not pool.take(owner, size):
                raise refusal(pool, owner, "bytes of requests in progress")
            self._bytes = owner, counted + size

    def _enter(self, lane: Lane) -> None:
        pool = self._context.admission.lanes[lane]
        if not pool.take(self.owner):
            raise refusal(pool, self.owner, lane.contents)
        self._lane = pool

    # ---- the response

    def _on_reply(self, reply: Reply) -> None:
        if self._read_request is None:
            self._reply = reply
            # One log entry can have a thousand large outcomes, which take turns like reads.
            if self._command is None or not has_large_payloads(reply):
                self._context.scheduler.respond_later(self, reply)
                return
        self._context.scheduler.defer(self, partial(self.respond, reply))

    def respond(self, reply: Reply) -> None:
        """Respond with the node's reply, unless the client has disconnected."""
        if self.is_abandoned:
            return
        if self.waits and self._command is not None and self._check_wait() is None:
            return
        index = None
        try:
            if not isinstance(reply, RequestAnswered):
                raise reply.error
            if self._read_request is not None:
                response = self._view(self._read_request)
            else:
                assert reply.outcome is not None
                response, index = self._response_of(reply.outcome), reply.index
        except Exception as error:  # noqa: BLE001 - as above
            response = self._refusal(error)
        self._finish(response, index)

    def _view(self, request: ParsedRequest) -> Response:
        route, context, stale_ms = self._route, self._context, self._stale_ms
        assert isinstance(route, Read)
        state = ReadContext(
            context.node.machine,
            context.node.now_ms(),
            context.passes,
            context.usage,
            context.trends,
            context.gatekeeper.confirm,
        )
        body = route.view(state, request)
        fields = () if stale_ms is None else ((replies.STALE_HEADER, str(stale_ms)),)
        return Response(200, body, fields=fields)

    def _response_of(self, outcome: Outcome) -> Response:
        try:
            response = replies.from_outcome(outcome)
        except Problem as problem:
            # A refusal by the state machine is a normal outcome, and is not logged.
            self._name_holder(problem)
            return problem.response(self._is_cbor)
        route = self._route
        assert isinstance(route, Write)
        if self._secrets is not None:
            response = self._secrets.reveal(response)
        return response if route.issue is None else route.issue(response, self._context.passes)

    def _name_holder(self, problem: Problem) -> None:
        """Add the name of the holder's session to the message, if the client may read sessions.

        The outcome cannot contain it, because it is the same for all clients.
        """
        holder = problem.reason.get(_HOLDER_MEMBERS.get(problem.code, "holder"))
        if isinstance(holder, str) and self._principal.may("read", "sessions", ""):
            session = self._context.node.machine.sessions.owner(holder)
            if session is not None and session.name:
                text = f"session {holder}"
                problem.detail = problem.detail.replace(text, f"{text} ({session.name})", 1)

    def _refusal(self, error: Exception) -> Response:
        """Return the response that reports an error; log errors of the server."""
        if isinstance(error, Problem | CoterieError):
            problem = error if isinstance(error, Problem) else replies.from_error(error)
            self._may_have_effect &= not problem.definite
            if problem.status >= replies.OUR_FAULT_STATUS_MIN:
                fields = {"code": problem.code, "detail": problem.detail}
                self._log(logging.WARNING, "request failed", problem.code, **fields)
        else:
            problem = Problem("internal", "internal error; see the log of this node")
            self._log(logging.ERROR, "handler failed", "internal", exc_info=error)
        return problem.response(self._is_cbor)

    def _finish(self, response: Response, index: int | None = None) -> None:
        """Send the response.

        Args:
            index: log position of the outcome; None if the response is not that of an outcome.
        """
        self._count(response.status, index)
        self._send(response, self._context.node.applied_index if index is None else index)

    @abstractmethod
    def _send(self, response: Response, index: int) -> None:
        """Encode and send a response that reflects this log position."""

    # ---- the end

    def abandon(self, *, is_cancelled: bool = False) -> None:
        """Stop: the client has disconnected, or has cancelled the request and wants no grant."""
        self._withdraw(is_cancelled=is_cancelled)
        self._count(ABANDONED_STATUS)

    def _check_wait(self) -> Principal | None:
        """Return the current principal; or end the wait, and undo its grant, if a right is missing.

        A numbered hold stays. Its client may have a new access token, and even the grant from another poll.
        """
        assert self._command is not None
        try:
            principal = self._principal_after_wait()
            if principal is not self._principal:
                check_command(self._context.node.machine, self._command, principal)
        except Problem as problem:
            self._withdraw(is_cancelled=True)
            if type(command := self._command) is Work:
                self._context.workers.retire(command.session, command.pool, self.owner)
            # What the command did before its wait remains, such as a revocation.
            problem.definite = False
            self._finish(problem.response(self._is_cbor))
            return None
        return principal

    def _principal_after_wait(self) -> Principal:
        """Return the current principal of the request.

        Raises:
            Problem: its access token has ended. The client may have a new one by now, so the code is
                `withdrawn`, after which clients request again.
        """
        try:
            return self._context.principal_of(self._head, self.connection)
        except Problem:
            if isinstance(self._command, Revoke | RevokeSession):
                raise  # A second revocation could hit the next holder.
            detail = "the access token has ended during the wait; request again with a valid one"
            raise Problem("withdrawn", detail) from None

    def _withdraw(self, *, is_cancelled: bool) -> None:
        self.is_abandoned = True
        node, reply = self._context.node, self._reply
        if self._handle is not None:
            node.abandon(self._handle, is_cancelled=is_cancelled)
        if is_cancelled and isinstance(reply, RequestAnswered) and reply.outcome is not None:
            # The node has replied, but the response was not sent yet.
            for command in undo(reply.outcome, has_key=True):
                node.issue(command, principal=self.owner)
        if self._task is not None:
            self._task.cancel()
        self._context.scheduler.cancel(self)

    def _count(self, status: int, index: int | None = None) -> None:
        """Count the request as ended, in its lane, the metrics and the logs."""
        route, head, context = self._route, self._head, self._context
        self._leave()
        if self._bytes is not None:
            (owner, size), self._bytes = self._bytes, None
            context.admission.bytes.add(owner, -size)
        if self.waits:
            context.waits.discard(self._check_wait)
        if self._poll is not None:
            context.polls.discard(self._poll)
        seconds = context.clock() - self._started
        context.route_metrics[route.method, route.path].done(status, seconds)
        if seconds >= context.slow_s and index is not None and not self.waits:
            self._log(logging.WARNING, "slow request", "slow", ms=round(seconds * 1000))
        if context.otel is not None:
            parent, path = head.field(b"traceparent"), session_secrets.redact(head.path)
            context.otel.trace(parent, head.method, route.path, path, status, seconds)
        if context.principals.is_on and (route.is_audited or status in {401, 403}):
            self._audit(status, index)

    def _audit(self, status: int, index: int | None) -> None:
        audit, address, reply = self._context.audit, self.connection.client, self._reply
        call = f"{self._head.method} {session_secrets.redact(self._head.path)}"
        outcome = reply.outcome if type(reply) is RequestAnswered else None
        if not self._may_have_effect or (outcome is not None and outcome.changed_nothing):
            audit.unchanged(self._principal, address, call, status)
            return
        audit.changed(
            self._principal,
            address,
            call,
            status,
            needs=self._needs,
            index=index,
            command=self._command,
            outcome=outcome,
        )

    def _leave(self) -> None:
        if self._lane is not None:
            self._lane.add(self.owner, -1)
            self._lane = None

    def _log(self, level: int, event: str, kind: str, **fields: object) -> None:
        """Log an event of this route, unless there were too many of this kind."""
        left_out = self._context.sampler.admit(kind, self._context.clock())
        if left_out is not None:
            route = self._route
            fields = {"method": route.method, "route": route.path, **fields, "left_out": left_out}
            _log.log(level, event, **fields)

    # ---- routes that take more than one step

    async def _run(self, request: ParsedRequest) -> None:
        """Respond from this node alone, after a wait, or with a stream."""
        route = self._route
        if isinstance(route, Read):
            await self._read_after_wait(route, request)
            return
        if isinstance(route, Stream):
            await self._stream(route, request)
            return
        assert isinstance(route, Local)
        try:
            if route.lane is not Lane.FREE:
                self._enter(route.lane)
            response = await route.act(self._context.node, request)
        except Exception as error:  # noqa: BLE001 - as above
            response = self._refusal(error)
        self._finish(response)

    async def _read_after_wait(self, route: Read, request: ParsedRequest) -> None:
        """Respond when nothing is pending any more, or `wait` is over."""
        context, pending = self._context, route.pending
        assert pending is not None
        try:
            await self._start_watching(request)
            with suppress(TimeoutError):
                async with asyncio.timeout(request.query["wait"] / 1000):
                    while wanted := pending(context.node.machine, request):
                        await context.hub.next_event(wanted, self.owner)
            self._enter(Lane.WAIT)
            if self._is_guarded and context.principals.is_on:
                principal = self._principal_after_wait()
                check(context.node.machine, route, replace(request, principal=principal), None)
            self._stale_ms, self._read_request = self._accepted_age_ms(request), request
        except Exception as error:  # noqa: BLE001 - as above
            self._finish(self._refusal(error))
        else:
            self._on_reply(RequestAnswered(None, 0))

    async def _start_watching(self, request: ParsedRequest) -> None:
        """Wait until the local state is as new as the client needs it, and begin a wait."""
        self._enter(self._route.lane)
        if self._accepted_age_ms(request) is None:
            await wait_for_reply(self._when_current, self._context.loop)
        self._leave()
        self._begin_wait()

    async def _stream(self, route: Stream, request: ParsedRequest) -> None:
        """Send events until the client, or the server, ends the stream."""
        context, connection = self._context, self.connection
        try:
            after = route.position(request, self._head.field(b"last-event-id"))
            await self._start_watching(request)
            watcher = context.hub.enter(route.wanted(request), after, self.owner)
        except Exception as error:  # noqa: BLE001 - as above
            self._finish(self._refusal(error))
            return
        try:
            await self._send_events(self._events(watcher, is_stale=request.query["consistency"]))
        except ConnectionError:
            connection.force_close()
        finally:
            # The client reconnects with its position.
            context.hub.too_slow += connection.is_slow
            context.hub.leave(watcher)

    @abstractmethod
    async def _send_events(self, events: AsyncIterator[bytes]) -> None:
        """Send server-sent events until they end, and then the end of the response.

        Raises:
            ConnectionError: the client has disconnected.
        """

    async def _events(self, watcher: Watcher, *, is_stale: bool) -> AsyncIterator[bytes]:
        data = watcher.opening()
        while True:
            yield data
            if data in {GOODBYE, NO_LEADER, NEW_RIGHTS}:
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
            data = await self._chunk(watcher)
            if context.has_new_rights(self.credentials()):
                return NEW_RIGHTS
            if data:
                return data
            if context.hub.is_closing:
                return GOODBYE
            try:
                async with asyncio.timeout(context.heartbeat_s):
                    await watcher.woken.wait()
            except TimeoutError:
                stale_ms = context.node.stale_ms()
                if not is_stale and (stale_ms is None or stale_ms >= NO_LEADER_MS):
                    return NO_LEADER
                return watcher.heartbeat()

    async def _chunk(self, watcher: Watcher) -> bytes:
        """Return the next events. Principals take turns, because each may have hundreds of watchers."""
        if watcher.is_current or not self.owner:
            return watcher.chunk()
        chunk: asyncio.Future[bytes] = self._context.loop.create_future()
        self._context.scheduler.defer(self, lambda: chunk.set_result(watcher.chunk()))
        try:
            return await chunk
        finally:
            self._context.scheduler.cancel(self)

    def credentials(self) -> Credentials:
        """Return how the client has identified itself, for checks after the response."""
        authorization = self._head.field(b"authorization")
        return Credentials(authorization, self.connection.names, self._principal)


async def wait_for_reply(
    send: Callable[[OnReply], None], loop: asyncio.AbstractEventLoop
) -> RequestAnswered:
    """Send a request to the node, and wait for the reply.

    If the caller is cancelled, a later reply is dropped. Do not use this for requests whose effects
    would then have to be undone.

    Args:
        send: sends the request, given the callback for the reply.

    Raises:
        Problem: the request failed.
    """
    future: asyncio.Future[Reply] = loop.create_future()

    def settle(reply: Reply) -> None:
        if not future.done():
            future.set_result(reply)

    send(settle)
    reply = await future
    if isinstance(reply, RequestFailed):
        raise replies.from_error(reply.error)
    return reply


def fingerprint_of(route: Route, command: Command) -> bytes:
    """Return a digest that is equal for equal requests.

    The order of fields, JSON or CBOR, and `30s` or 30 make no difference. The command must not have its random
    parts yet.
    """
    text = _encode((route.method, route.path, levels.stable(command)))
    return hashlib.blake2b(text, digest_size=8).digest()


_encode = msgspec.msgpack.Encoder().encode
_log = structlog.get_logger("coterie.gateway")


def _may_be_outdated(error: Exception) -> bool:
    """Return whether the request may be valid after entries that this node has not applied yet."""
    return isinstance(error, NotYetKnown) or (
        isinstance(error, Refused) and error.code == "upgrade_not_finished"
    )
