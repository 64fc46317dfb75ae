"""The objects that all requests to a gateway share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from coterie.api.hints import UPGRADE_HINT
from coterie.gateway.auth.audit import AuditLog
from coterie.gateway.auth.waits import WaitChecker
from coterie.gateway.auth.workers import WorkerChecker
from coterie.gateway.credentials.principals import ANYBODY, Principal, Principals
from coterie.gateway.events.watchers import Hub
from coterie.gateway.lanes import RequestLimits, refusal
from coterie.gateway.operations.route import Route
from coterie.gateway.operations.router import Router
from coterie.gateway.operations.scheduler import Scheduler
from coterie.gateway.operations.usage import Usage
from coterie.gateway.polls import Polls
from coterie.gateway.replies import Problem
from coterie.gateway.trends import TrendStore
from coterie.net import browsers
from coterie.net.http import HttpConnection, RequestHead
from coterie.net.limits import Limits
from coterie.node.api import NodeApi
from coterie.node.confirmations import Confirmations
from coterie.telemetry.logs import Sampler
from coterie.telemetry.metrics import RouteMetrics

if TYPE_CHECKING:
    from coterie.telemetry.otel import Exporter  # It needs libraries that are optional.

_INSTANCE_LENGTH_MAX = 2_000


class Credentials(NamedTuple):
    """The header Authorization and the names in the certificate of a request, and its principal then."""

    authorization: str | None
    names: tuple[str, ...]
    principal: Principal


@dataclass(slots=True, kw_only=True)
class Context:
    """Shared by all requests to a gateway, over HTTP and on channels.

    Attributes:
        clock: monotonic time in seconds.
        operations: the routes of channels, by operation id.
        route_metrics: the metrics of requests, by route.
        unrouted_metrics: the metrics of requests that are refused before they have a route.
        request_timeout_ms: time limit for a command, in addition to its own wait.
        queue_timeout_s: a request that has waited longer for its turn is refused, unless it is urgent.
        slow_s: requests that take longer are logged, except those that wait.
        confirmations: the confirmations of places in waiting rooms, when their status is read.
        hub: the streams of events.
        polls: the requests that wait for numbered holds.
        principals: finds out who sends a request.
        waits: ends the waits of clients that lose their rights.
        workers: retires the workers of such clients.
        heartbeat_s: time between two messages of a stream without events.
        hosts: names of this node for browsers.
        otel: records spans, if OpenTelemetry is on.
        is_draining: the node is shutting down.
    """

    node: NodeApi
    loop: asyncio.AbstractEventLoop
    clock: Callable[[], float]
    router: Router[Route]
    operations: Mapping[str, Route]
    scheduler: Scheduler
    admission: RequestLimits
    connections: Limits
    usage: Usage
    trends: TrendStore
    route_metrics: Mapping[Route, RouteMetrics]
    unrouted_metrics: RouteMetrics
    sampler: Sampler
    request_timeout_ms: int
    queue_timeout_s: float
    slow_s: float
    confirmations: Confirmations
    hub: Hub
    polls: Polls
    principals: Principals
    waits: WaitChecker
    workers: WorkerChecker
    audit: AuditLog
    heartbeat_s: float
    hosts: Container[str]
    otel: Exporter | None = None
    is_draining: bool = False

    def find_route(self, method: str, path: str) -> tuple[Route, Mapping[str, str] | None]:
        """Return the route of a request, and the names in its path if they need no further parsing.

        Raises:
            Problem: there is none.
        """
        if (found := self.router.find_plain(method, path)) is not None:
            return found
        routes = self.router.find(path)
        if (route := routes.get("GET" if method == "HEAD" else method)) is not None:
            return route, None
        if not routes:
            detail = f"unknown path; /docs and /openapi.json list all operations; {UPGRADE_HINT}"
            if self._may_be_decoded(method, path):
                detail += (
                    ". A slash in a name must arrive as %2F: if you sent it so, a proxy has decoded it"
                    " (nginx does unless proxy_pass has no path, not even a slash)"
                )
            raise Problem("not_found", detail, {"instance": path[:_INSTANCE_LENGTH_MAX]})
        allowed = ", ".join(sorted({*routes, "HEAD"} if "GET" in routes else routes))
        detail = f"{method[:20]} is not supported; use {allowed}"
        raise Problem("method_not_allowed", detail, headers={"Allow": allowed})

    def _may_be_decoded(self, method: str, path: str) -> bool:
        """Return whether an operation would be known if the slashes in its first name were encoded."""
        parts = path.split("/", 16)
        return "%2F" not in path.upper() and any(
            method in self.router.find("/".join([*parts[:3], "name", *parts[end:]]))
            for end in range(5, len(parts) + 1)
        )

    def principal_of(self, authorization: str | None, connection: HttpConnection) -> Principal:
        """Return the principal of a request; see `Principals.find`."""
        return self.principals.find(self.node, authorization, connection.names)

    def has_new_rights(self, credentials: Credentials) -> bool:
        """Return whether a token has other rights than before, or is no longer valid."""
        authorization, names, before = credentials
        if before is ANYBODY:
            return False
        try:
            now = self.principals.find(self.node, authorization, names)
        except Problem:
            return True
        return now.rights != before.rights

    def assign(self, connection: HttpConnection, owner: str) -> None:
        """Count a connection for an owner.

        Raises:
            Problem: the owner has its share of the connections already.
        """
        if owner != connection.owner and not connection.identify(owner):
            raise refusal(self.node, self.connections.quota, owner, "connections")

    def check_sender(self, head: RequestHead, *, reads_are_safe: bool = True) -> None:
        """Check that a request is from no other web site, and for no other cluster.

        Raises:
            Problem: it is refused.
        """
        if reason := browsers.refusal(head, self.hosts, reads_are_safe=reads_are_safe):
            raise Problem("cross_site", reason, {"field": reason.partition(":")[0]})
        wanted, actual = head.field(b"coterie-cluster"), self.node.cluster_id
        if wanted is None or wanted == actual:
            return
        if actual is None:
            # It may join another cluster while the request waits for a leader.
            raise Problem("not_ready", "this node belongs to no cluster yet; use another node")
        raise Problem(
            "wrong_cluster",
            f'Coterie-Cluster: this node belongs to cluster "{actual}", not to "{wanted[:80]}"',
        )
