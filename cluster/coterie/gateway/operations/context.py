"""The steps of a request: parse it, read the state, make the response.

The functions do not wait and do no I/O. `exchange.py` calls them in order.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec
import structlog

from coterie.api.schema import levels
from coterie.api.schema.base import Command, Outcome
from coterie.errors import CoterieError, NoLeader
from coterie.gateway import rendering, replies
from coterie.gateway.auth.passes import Passes
from coterie.gateway.auth.principals import Principals
from coterie.gateway.events.watchers import Hub
from coterie.gateway.operations.lanes import RequestLimits
from coterie.gateway.operations.parsing import BodyReader, ParsedRequest, QueryReader
from coterie.gateway.operations.route import PathReader, Read, ReadContext, Route, Write
from coterie.gateway.replies import Problem, Response
from coterie.node.api import NodeApi
from coterie.node.pending import OnReply
from coterie.telemetry.logs import Sampler
from coterie.telemetry.metrics import Metrics

if TYPE_CHECKING:
    from coterie.telemetry.otel import Exporter


Target: TypeAlias = tuple[Mapping[str, str], Mapping[str, Any]]
"""Names in the path, and parameters of the query."""


@dataclass(slots=True)
class Context:
    """Shared by all routes of a server.

    Attributes:
        clock: monotonic time in seconds.
        request_timeout_ms: time limit for a command, in addition to its own wait.
        slow_s: requests that take longer are logged, except those that wait.
        passes: signs and checks the passes of waiting rooms.
        hub: the streams of events.
        principals: finds out who sends a request.
        heartbeat_s: time between two messages of a stream without events.
        hosts: names of this node for browsers.
        otel: records spans, if OpenTelemetry is on.
        is_draining: close connections after their current response.
    """

    node: NodeApi
    loop: asyncio.AbstractEventLoop
    clock: Callable[[], float]
    admission: RequestLimits
    metrics: Metrics
    sampler: Sampler
    request_timeout_ms: int
    slow_s: float
    passes: Passes
    hub: Hub
    principals: Principals
    heartbeat_s: float
    hosts: Container[str]
    otel: Exporter | None = None
    is_draining: bool = False


class RouteHandler:
    """Serves one route.

    Attributes:
        body: parses request bodies.
        done: counts a request by status and duration in seconds.
    """

    __slots__ = ("_context", "_path", "_query", "body", "done", "route")

    def __init__(self, route: Route, context: Context):
        self.route = route
        self.done = context.metrics.route(route.method, route.path).done
        self._context = context
        self.body = BodyReader(route.body)
        self._query = QueryReader(route.query)
        self._path = PathReader(route.path)

    def target(self, raw_path: str, raw_query: str) -> Target:
        """Parse a percent-encoded path and query.

        Raises:
            Problem: `bad_request`.
        """
        if self.route.ignores_query:
            raw_query = ""
        return self._path.read(raw_path), self._query.read(raw_query)

    def settle(self, outcome: Outcome, cbor: bool) -> Response:
        """Return the response for the outcome of a command."""
        try:
            response = replies.from_outcome(outcome)
        except Problem as problem:
            # A refusal by the state machine is a normal outcome, and is not logged.
            return rendering.of_problem(problem, cbor)
        assert isinstance(self.route, Write)
        if self.route.issue is not None:
            response = self.route.issue(response, self._context.passes)
        return response

    def log_slow(self, seconds: float) -> None:
        """Log that a command without a wait took this long."""
        self._log(logging.WARNING, "slow request", "slow", ms=round(seconds * 1000))

    def stale_ms(self, request: ParsedRequest) -> int | None:
        """Return the age of the local state if a Read accepts it; None if it needs the newest.

        Raises:
            NoLeader: this node has no state yet.
        """
        if not request.query["consistency"]:
            return None
        status = self._context.node.status()
        if status.stale_ms is None:
            why = status.why_not_ready or "it has just started"
            raise NoLeader(f"this node has no state to read: {why}", definite=True)
        return status.stale_ms

    def when_current(self, on_ready: OnReply) -> None:
        """Call back when the local state reflects every write that was acknowledged until now."""
        self._context.node.read(on_ready, timeout_ms=self._context.request_timeout_ms)

    def view(self, request: ParsedRequest, stale_ms: int | None) -> Response:
        """Return the response of a Read from the local state.

        Raises:
            Problem: the object does not exist.
        """
        route, context, node = self.route, self._context, self._context.node
        assert isinstance(route, Read)
        body = route.view(ReadContext(node.machine, node.now_ms(), context.passes), request)
        fields = () if stale_ms is None else ((rendering.STALE_HEADER, str(stale_ms)),)
        return Response(200, body, fields=fields)

    def refusal(self, error: Exception, cbor: bool) -> Response:
        """Return the response that reports an error; log errors of the server."""
        if isinstance(error, Problem | CoterieError):
            problem = error if isinstance(error, Problem) else replies.from_error(error)
            if problem.status >= replies.OUR_FAULT_STATUS_MIN:
                fields = {"code": problem.code, "detail": problem.detail}
                self._log(logging.WARNING, "request failed", problem.code, **fields)
        else:
            problem = Problem("internal", "internal error; see the log of this node")
            self._log(logging.ERROR, "handler failed", "internal", exc_info=error)
        return rendering.of_problem(problem, cbor)

    def _log(self, level: int, event: str, kind: str, **fields: object) -> None:
        """Log an event of this route, unless there were too many of this kind."""
        left_out = self._context.sampler.admit(kind, self._context.clock())
        if left_out is not None:
            route = self.route
            fields = {"method": route.method, "route": route.path, **fields, "left_out": left_out}
            _log.log(level, event, **fields)


def fingerprint_of(route: Route, command: Command) -> bytes:
    """Return a digest that is equal for equal requests.

    The order of fields, JSON or CBOR, and `30s` or 30 make no difference. The command must not have its random
    parts yet.
    """
    text = _encode((route.method, route.path, levels.stable(command)))
    return hashlib.blake2b(text, digest_size=8).digest()


_encode = msgspec.msgpack.Encoder().encode
_log = structlog.get_logger("coterie.gateway")
