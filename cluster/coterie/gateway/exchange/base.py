"""The steps that all requests take: identify the client, decode, check rights and limits, respond, and count."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
import structlog

from coterie.api.channel import Headers
from coterie.api.revocations import Revoke
from coterie.api.schema.base import Command
from coterie.api.sessions import RevokeSession
from coterie.errors import CoterieError, Overloaded, Refused
from coterie.gateway import replies
from coterie.gateway.auth.access import Need, check
from coterie.gateway.auth.audit import DENIED_STATUSES
from coterie.gateway.context import Context, Credentials
from coterie.gateway.credentials.principals import ANYBODY, NotYetKnown, Principal
from coterie.gateway.lanes import TOO_LATE, refusal
from coterie.gateway.operations import session_secrets
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import (
    Lane,
    Route,
)
from coterie.gateway.replies import ABANDONED_STATUS, Problem, Response
from coterie.net.http import HttpConnection
from coterie.node.pending import OnReply, Reply, RequestAnswered, RequestFailed
from coterie.shares import FairQuota, is_stranger

LARGE_BYTES: Final = 2 * 1024
"""With access control, the bytes of larger requests count for their owner."""


class Client(Protocol):
    """The transport of an exchange: an HTTP request, or a channel.

    Attributes:
        is_cbor: responses are in CBOR.
    """

    connection: HttpConnection
    is_cbor: bool

    def decode(self, exchange: Exchange, message: Any, /) -> ParsedRequest:
        """Return the request in the argument of `Exchange.start`, or raise a Problem."""

    def postpone(self, exchange: Exchange) -> bool:
        """Return whether a response must wait because the client does not read; `on_reply` is then called again."""

    def send(self, exchange: Exchange, response: Response, index: int) -> None:
        """Encode and send a response that reflects this log position."""

    async def send_events(self, exchange: Exchange, events: AsyncIterator[bytes]) -> None:
        """Send server-sent events until they end, or raise ConnectionError. `send` then ends the response."""


class Exchange(msgspec.Struct, eq=False):
    """One request in progress. Its methods are in the order of its steps.

    Attributes:
        owner: the principal or address whose shares it uses; see `coterie.shares`.
        arrived_at: monotonic seconds.
        key: the Idempotency-Key.
        id, size: on a channel, the id of the operation and its length.
        path: the URL path as the client has sent it; empty if it has sent an operation id.
        names: the names of the path, once they are decoded.
        secrets: the secrets of the sessions that it opens.
        is_windowed: it has waited for room in the window of the node; see `node.window`.
        waits: the client accepts a delay of the response.
        is_abandoned: the client does not wait for the response any more.
    """

    context: Context
    client: Client
    route: Route
    headers: Headers
    owner: str
    arrived_at: float
    key: str | None = None
    id: int = 0
    size: int = 0
    path: str = ""
    names: Mapping[str, str] | None = None
    principal: Principal = ANYBODY
    command: Command | None = None
    secrets: session_secrets.NewSecrets | None = None
    reply: Reply | None = None
    is_windowed: bool = False
    waits: bool = False
    is_abandoned: bool = False
    # Its rights must be checked: access control is on, and the route is not open.
    _is_guarded: bool = False
    # It returns these to their quotas at its end: a place in a lane, and (owner, bytes).
    _lane: FairQuota | None = None
    _bytes: tuple[str, int] | None = None
    _task: asyncio.Task[None] | None = None
    # For the audit log.
    _needs: Sequence[Need] = ()
    _may_have_effect: bool = False

    # ---- the request

    def count_bytes(self, size: int) -> None:
        """Count the memory of a large request until it ends, or raise a Problem."""
        quota = self.context.admission.bytes
        owner, counted = self._bytes or (self.owner, 0)
        if not quota.take(owner, size):
            raise refusal(self.context.node, quota, owner, "bytes of requests in progress")
        self._bytes = owner, counted + size

    def start_in_time(self, message: object) -> None:
        """Start a request that has waited for its turn. If it has waited too long, refuse it without decoding it."""
        context = self.context
        if context.clock() - self.arrived_at <= context.queue_timeout_s or self.route.is_urgent:
            self.start(message)
        else:
            self.refuse_as_late()

    def refuse_as_late(self) -> None:
        """Refuse a request that was not started, because the node is overloaded."""
        self.context.admission.refused += 1
        self._log(logging.WARNING, "request failed", "overloaded", code="overloaded")
        self._finish(TOO_LATE[self.client.is_cbor])

    def start(self, message: object, is_current: bool = False) -> None:
        """Check the token, decode the request, and begin its work.

        Args:
            message: the encoded request, for `Client.decode`. It is not kept, because a request may wait for an hour.
            is_current: the local state reflects every write acknowledged before the request.
        """
        try:
            if self.size > LARGE_BYTES and self.owner and not is_current:
                self.count_bytes(self.size)
            if self.context.principals.is_on or self.headers.authorization is not None:
                self._identify()
            request = self.client.decode(self, message)
            self.names = request.path
            self._begin(request)
        except Exception as error:  # noqa: BLE001 - the client gets a response, the log the error
            if not is_current and _may_be_outdated(error):
                self.leave_lane()
                self._continue_with(self._catch_up, message)
            else:
                self.refuse(error)

    def _identify(self) -> None:
        if self.route.is_open:
            return
        context, connection = self.context, self.client.connection
        self.principal = context.principal_of(self.headers.authorization, connection)
        if context.principals.is_on:
            self.owner, self._is_guarded = self.principal.name, True
            if self.owner != connection.owner and is_stranger(connection.owner):
                context.assign(connection, self.owner)

    async def _catch_up(self, message: object) -> None:
        """Start again when this node has applied all earlier writes."""
        self._enter(Lane.ORDINARY)
        await wait_for_reply(self._when_current, self.context.loop)
        self.leave_lane()
        self.start(message, is_current=True)

    def _begin(self, request: ParsedRequest) -> None:
        """Authorize the request, and begin the work of its kind."""
        raise NotImplementedError

    def _authorize(self, request: ParsedRequest) -> ParsedRequest:
        """Check the rate and the rights of the client, and return the request as the client may make it."""
        if self._is_guarded:
            context, rate = self.context, self.principal.rate
            if rate is not None and (number := self._requests_for_rate()):
                context.admission.count_rate(self.owner, rate, number, context.clock())
            request, self._needs = check(context.node.machine, self.route, request, self.command)
            self._may_have_effect = True
        return request

    def _requests_for_rate(self) -> int:
        return 1

    def _enter(self, lane: Lane) -> None:
        quota = self.context.admission.lanes[lane]
        if not quota.take(self.owner):
            raise refusal(self.context.node, quota, self.owner, lane.contents)
        self._lane = quota

    def _when_current(self, on_ready: OnReply) -> None:
        """Call back when the local state reflects every write that was acknowledged until now."""
        self.context.node.read(on_ready, timeout_ms=self.context.request_timeout_ms)

    def _begin_wait(self) -> None:
        """Mark the request as one that waits. Raise a Problem if the client has closed its side of the connection."""
        self.waits = True
        if not self.client.connection.begin_wait():
            raise Problem(
                "withdrawn", "the client has closed its side of the connection; request again"
            )

    def _principal_after_wait(self) -> Principal:
        """Return the current principal of the request.

        Raises:
            Problem: its access token has ended. The client may have a new one by now, so the code is
                `withdrawn`, after which clients request again.
        """
        try:
            return self.context.principal_of(self.headers.authorization, self.client.connection)
        except Problem:
            if isinstance(self.command, Revoke | RevokeSession):
                raise  # A second revocation could hit the next holder.
            detail = "the access token has ended during the wait; request again with a valid one"
            raise Problem("withdrawn", detail) from None

    def _continue_with(self, work: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Continue in a task. An exception of its work is the response."""

        async def run() -> None:
            try:
                await work(*arguments)
            except Exception as error:  # noqa: BLE001 - as above
                self.refuse(error)

        self._task = self.context.loop.create_task(run())

    # ---- the response

    def on_reply(self, reply: Reply) -> None:
        """Keep the reply of the node, and have `respond` called after its round."""
        raise NotImplementedError

    def respond(self) -> None:
        """Respond with the reply of the node, unless the client has disconnected."""
        client, reply = self.client, self.reply
        if self.is_abandoned or (client.connection.writing_paused and client.postpone(self)):
            return
        try:
            if type(reply) is not RequestAnswered:
                assert isinstance(reply, RequestFailed)
                raise reply.error
            response = self._response_of(reply.outcome)
        except Exception as error:  # noqa: BLE001 - as above
            self.refuse(error)
        else:
            self._finish(response, None if reply.outcome is None else reply.index)

    def _response_of(self, outcome: Any) -> Response:
        raise NotImplementedError

    def refuse(self, error: Exception) -> None:
        """Respond with an error; log those of the server."""
        if isinstance(error, Problem | CoterieError):
            problem = error if isinstance(error, Problem) else replies.from_error(error)
            if problem.definite:
                self._may_have_effect = False
            if type(error) is Overloaded:
                self.context.admission.refused += 1
            if problem.status >= replies.OUR_FAULT_STATUS_MIN:
                fields = {"code": problem.code, "detail": problem.detail}
                self._log(logging.WARNING, "request failed", problem.code, **fields)
        else:
            problem = Problem("internal", "internal error; see the log of this node")
            self._log(logging.ERROR, "handler failed", "internal", exc_info=error)
        self._finish(problem.response(self.client.is_cbor))

    def _finish(self, response: Response, index: int | None = None) -> None:
        """Send the response.

        Args:
            index: log position of the outcome; None if the response is not that of an outcome.
        """
        self._count(response.counted_status or response.status, index)
        self.client.send(
            self, response, self.context.node.applied_index if index is None else index
        )

    # ---- the end

    def abandon(self, *, is_cancelled: bool = False) -> None:
        """Stop: the client has disconnected, or has cancelled the request and wants no grant."""
        # A caller with a short timeout gives up before it is refused. Count it, or the overload would go unnoticed.
        if not self.waits and self.context.scheduler.is_congested(self.owner):
            self.context.admission.refused += 1
        self._withdraw(is_cancelled=is_cancelled)
        self._count(ABANDONED_STATUS)

    def force_close(self) -> None:
        """Close the connection after an internal error."""
        self.client.connection.force_close()

    def _withdraw(self, *, is_cancelled: bool) -> None:
        self.is_abandoned = True
        if self._task is not None:
            self._task.cancel()
        self.context.scheduler.cancel(self)

    def leave_lane(self) -> None:
        """Stop counting as a request in progress."""
        if self._lane is not None:
            self._lane.add(self.owner, -1)
            self._lane = None

    def _count(self, status: int, index: int | None = None) -> None:
        """Count the request as ended, in its quotas, the metrics and the logs."""
        route, context = self.route, self.context
        self.leave_lane()
        if self._bytes is not None:
            (owner, size), self._bytes = self._bytes, None
            context.admission.bytes.add(owner, -size)
        seconds = context.clock() - self.arrived_at
        context.route_metrics[route].done(status, seconds)
        if seconds >= context.slow_s and index is not None and not self.waits:
            self._log(logging.WARNING, "slow request", "slow", ms=round(seconds * 1000))
        if context.otel is not None:
            parent, path = self.headers.traceparent, self._shown_path()
            context.otel.trace(parent, route.method, route.path, path, status, seconds)
        if context.principals.is_on and self._is_audited(status):
            self._audit(status, index)

    def _is_audited(self, status: int) -> bool:
        return status in DENIED_STATUSES or (
            self.route.is_audited and self.context.audit.covers(self.command, self._needs)
        )

    def _audit(self, status: int, index: int | None) -> None:
        audit, address, reply = self.context.audit, self.client.connection.client, self.reply
        call = f"{self.route.method} {self._shown_path()}"
        outcome = reply.outcome if type(reply) is RequestAnswered else None
        if not self._may_have_effect or (outcome is not None and outcome.changed_nothing):
            audit.unchanged(self.principal, address, call, status)
            return
        audit.changed(
            self.principal,
            address,
            call,
            status,
            needs=self._needs,
            index=index,
            command=self.command,
            outcome=outcome,
        )

    def _shown_path(self) -> str:
        """Return the path for logs, without secrets."""
        return session_secrets.redact(self.path or self.route.path_with(self.names))

    def _log(self, level: int, event: str, kind: str, **fields: object) -> None:
        """Log an event of this route, unless there were too many of this kind."""
        left_out = self.context.sampler.admit(kind, self.context.clock())
        if left_out is not None:
            route = self.route
            fields = {"method": route.method, "route": route.path, **fields, "left_out": left_out}
            _log.log(level, event, **fields)

    def credentials(self) -> Credentials:
        """Return how the client has identified itself, for checks after the response."""
        return Credentials(self.headers.authorization, self.client.connection.names, self.principal)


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


def _may_be_outdated(error: Exception) -> bool:
    """Return whether the request may be valid after entries that this node has not applied yet."""
    return isinstance(error, NotYetKnown) or (
        isinstance(error, Refused) and error.code == "upgrade_not_finished"
    )


_log = structlog.get_logger("coterie.gateway")
