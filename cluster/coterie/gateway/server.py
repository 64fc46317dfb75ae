"""The HTTP server of a node: its routes, settings and lifetime."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from importlib import import_module
from typing import TYPE_CHECKING

import structlog

from coterie.api.primitives import PRIMITIVES
from coterie.gateway import health
from coterie.gateway.auth.audit import AuditLog
from coterie.gateway.auth.waits import WaitChecker
from coterie.gateway.auth.workers import WorkerChecker
from coterie.gateway.channel.handler import ChannelHandler
from coterie.gateway.context import Context
from coterie.gateway.credentials.principals import Principals
from coterie.gateway.events.watchers import Hub
from coterie.gateway.lanes import RequestLimits
from coterie.gateway.object_metrics import Reading, object_metrics
from coterie.gateway.operations.route import Lane, Route
from coterie.gateway.operations.router import Router
from coterie.gateway.operations.scheduler import Scheduler
from coterie.gateway.operations.usage import ANONYMOUS, Usage
from coterie.gateway.polls import Polls
from coterie.gateway.routes import batch, cluster, dashboard, explain, overview, watch
from coterie.gateway.routes import metrics as metric_values
from coterie.gateway.trends import TrendStore
from coterie.gateway.web import HttpHandler
from coterie.host import descriptors
from coterie.host.clock import monotonic
from coterie.net.http import HttpServer, HttpSettings
from coterie.net.limits import (
    Buffers,
    Limits,
)
from coterie.net.senders import Networks
from coterie.node.api import NodeApi
from coterie.node.confirmations import Confirmations
from coterie.shares import FairQuota
from coterie.telemetry.logs import Sampler
from coterie.telemetry.metrics import Metrics
from coterie.version import __version__

if TYPE_CHECKING:
    from coterie.telemetry.otel import Exporter


_PRIMITIVES: tuple[Route, ...] = tuple(
    route
    for module in PRIMITIVES
    for route in import_module(module.__name__.replace(".api.", ".gateway.routes.")).ROUTES
)

NATIVE_ROUTES: tuple[Route, ...] = (
    *_PRIMITIVES,
    *batch.routes(_PRIMITIVES),
    *watch.ROUTES,
    *explain.ROUTES,
    *overview.ROUTES,
    *cluster.ROUTES,
)

LAST_RESPONSE_S = 1.0

# The memory of an idle connection and of a request in progress, as measured.
_CONNECTION_BYTES = 20 * 1024
# With TLS, also the state of OpenSSL, half a record, and the data that waits for a turn.
_TLS_CONNECTION_BYTES = 80 * 1024
_REQUEST_BYTES = 4 * 1024

_QUOTA_BYTES_MAX = 256 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewaySettings:
    """Limits and timeouts of the server. Requests above a limit get status 503, or with access control, 429.

    Attributes:
        requests_max: ordinary requests in progress.
        keepalives_max: keepalives and releases in progress, which have their own limit.
        waits_max: requests in progress that may wait, for example for a lock.
        connections_max: open connections; fewer if the process may not open enough files.
        memory_max: the memory limit of the process in bytes. Each limit is at most a part of it.
        request_timeout_ms: timeout of a command, in addition to its own wait.
        queue_timeout_ms: a request that has waited longer for its turn is refused, unless it is urgent.
        head_timeout_ms: timeout of the first request head of a connection.
        body_timeout_ms: timeout of a request body, after its head.
        idle_timeout_ms: timeout between requests; longer than that of most load balancers (60 s).
        linger_ms: time to read the rest of a refused body; otherwise, the client may not receive the
            response.
        watchers_max: streams of events.
        heartbeat_ms: maximum time without data in a stream of events.
        write_timeout_ms: timeout for the client to read a response.
        slow_ms: slower requests are logged.
        hosts: names of this node for browsers, in lower case; see `net.browsers`.
        trusted_proxies: their header fields name the address of a client.
        metrics_objects_max: objects of each kind that have their own series and trends.
        principals: finds out who sends a request. By default, every client may do everything.
        audit_writes: see `AuditLog`.
        otel: records the spans of requests for OpenTelemetry.
    """

    requests_max: int = 4_096
    keepalives_max: int = 8_192
    waits_max: int = 16_384
    connections_max: int = 16_384
    memory_max: int = 1 << 40
    request_timeout_ms: int = 10_000
    queue_timeout_ms: int = 1_000
    head_timeout_ms: int = 10_000
    body_timeout_ms: int = 10_000
    idle_timeout_ms: int = 75_000
    linger_ms: int = 2_000
    watchers_max: int = 1_000
    heartbeat_ms: int = 5_000
    write_timeout_ms: int = 30_000
    slow_ms: int = 1_000
    hosts: frozenset[str] = frozenset()
    trusted_proxies: Networks = ()
    metrics_objects_max: int = 100
    principals: Principals = field(default_factory=Principals, repr=False)
    audit_writes: bool = False
    otel: Exporter | None = None

    def fitted(self, limit: int, size: int, part: int) -> int:
        """Return a limit for items of this size, so that they need at most `memory_max / part`."""
        return min(limit, max(self.memory_max // part // size, 1))


class Gateway:
    """The HTTP server. Start it after the node, and stop it before the node."""

    def __init__(
        self,
        node: NodeApi,
        settings: GatewaySettings | None = None,
        *,
        metrics: Metrics | None = None,
        clock: Callable[[], float] = monotonic,
        routes: Iterable[Route] = NATIVE_ROUTES,
    ):
        """Create a server that does not listen yet.

        Args:
            metrics: counts the requests; new by default.
            clock: returns monotonic seconds.
            routes: the routes to serve, without the health checks, which every server has.
        """
        self._node = node
        self._settings = settings or GatewaySettings()
        self._metrics = metrics or Metrics()
        self._clock = clock
        self._routes = tuple(routes)
        self._trends = TrendStore(self._settings.metrics_objects_max)
        self._context: Context | None = None
        self._channels: ChannelHandler | None = None
        self._limits: Limits | None = None
        self._server: HttpServer | None = None

    @property
    def metrics(self) -> Metrics:
        """The metrics at `/metrics`; use `watch` to add more."""
        return self._metrics

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of each listening socket, after `start`."""
        return [] if self._server is None else self._server.addresses

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return 0 if self._limits is None else len(self._limits)

    @property
    def in_progress(self) -> int:
        """Number of requests in progress."""
        return (
            0
            if self._context is None
            else sum(lane.total for lane in self._context.admission.lanes)
        )

    @property
    def overloaded(self) -> int:
        """Number of requests that the load has refused or delayed. Those at a limit are in `NodeApi.refusals`."""
        context = self._context
        return 0 if context is None else context.admission.refused + context.scheduler.late_reads

    @property
    def refused_connections(self) -> int:
        """Number of connections above the limit of the node."""
        return 0 if self._limits is None else self._limits.refused

    async def start(self, host: str | None, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen.

        Raises:
            OSError: the address is in use, or does not belong to this machine.
        """
        if self._server is None:
            self._server = self._make_server(has_tls=tls is not None)
        await self._server.start(host, port, tls)

    def _make_server(self, *, has_tls: bool = False) -> HttpServer:
        loop = asyncio.get_running_loop()
        settings, metrics, routes = self._settings, self._metrics, self._all_routes()
        self._limits = limits = _connection_limits(settings, self._clock, has_tls=has_tls)
        self._context = context = Context(
            node=self._node,
            loop=loop,
            clock=self._clock,
            router=Router((route.method, route.path, route) for route in routes),
            operations={route.operation: route for route in routes if route.is_on_channels},
            scheduler=Scheduler(self._node, loop, self._clock),
            admission=RequestLimits(
                requests_max=settings.fitted(settings.requests_max, _REQUEST_BYTES, 16),
                keepalives_max=settings.fitted(settings.keepalives_max, _REQUEST_BYTES, 16),
                waits_max=settings.fitted(settings.waits_max, _REQUEST_BYTES, 8),
                bytes_max=settings.fitted(_QUOTA_BYTES_MAX, 1, 16),
            ),
            connections=limits,
            usage=Usage(
                self._node.status().node,
                lambda: _quotas(context),
                is_shared=settings.principals.is_on,
            ),
            trends=self._trends,
            route_metrics={route: metrics.route(route.method, route.path) for route in routes},
            unrouted_metrics=metrics.route("*", "elsewhere"),
            sampler=Sampler(),
            request_timeout_ms=settings.request_timeout_ms,
            queue_timeout_s=settings.queue_timeout_ms / 1000,
            slow_s=settings.slow_ms / 1000,
            hub=Hub(self._node, loop, watchers_max=settings.watchers_max),
            polls=Polls(self._node, loop),
            heartbeat_s=settings.heartbeat_ms / 1000,
            hosts=settings.hosts,
            principals=settings.principals,
            waits=WaitChecker(self._node, settings.principals),
            workers=WorkerChecker(self._node),
            audit=AuditLog(has_all_writes=settings.audit_writes),
            otel=settings.otel,
            confirmations=Confirmations(self._node),
        )
        self._channels = channels = ChannelHandler(context)
        metrics.watch(lambda: metric_values.node_metrics(self._node))
        metrics.watch(lambda: metric_values.warning_metrics(self._node))
        metrics.watch(
            lambda: object_metrics(
                Reading(
                    self._node.machine,
                    self._node.now_ms(),
                    self._node.wall_ms(),
                    self._node.stale_ms(),
                ),
                settings.metrics_objects_max,
            )
        )
        metrics.watch(
            lambda: metric_values.gateway_metrics(
                limits, context.admission, context.hub, len(channels.channels)
            )
        )
        metrics.watch(lambda: metric_values.share_metrics(context.usage))
        http = HttpSettings(
            body_timeout_s=settings.body_timeout_ms / 1000,
            linger_s=settings.linger_ms / 1000,
            last_response_s=LAST_RESPONSE_S,
            write_timeout_s=settings.write_timeout_ms / 1000,
            trusted_proxies=settings.trusted_proxies,
        )
        return HttpServer(HttpHandler(context, channels), limits, http, context.scheduler.urgent)

    def sample(self, wall_ms: int) -> None:
        """Add the current values to the trends; see `TrendStore.sample`."""
        self._trends.sample(self._node, wall_ms)

    def accept(self) -> asyncio.Protocol:
        """Return the protocol of a new connection, also if the server does not listen."""
        if self._server is None:
            self._server = self._make_server()
        return self._server.accept()

    def drain(self) -> None:
        """Refuse new connections, and close each open one after its next response."""
        if self._server is not None:
            self._server.drain()
        if self._context is not None and not self._context.is_draining:
            assert self._channels is not None
            self._context.is_draining = True
            self._channels.drain()
            self._context.hub.close()
            self._context.polls.drain()

    async def stop(self, grace_s: float = 5.0) -> None:
        """Wait at most `grace_s` for requests in progress, then close all connections."""
        self.drain()
        server, self._server = self._server, None
        if server is not None:
            await server.stop(grace_s)
        if self._context is not None:
            self._context.audit.summarize()

    def _all_routes(self) -> list[Route]:
        others = health.routes(self._metrics, self._clock, self._routes, __version__)
        return [*self._routes, *others, *dashboard.ROUTES]


def _quotas(context: Context) -> dict[str, FairQuota]:
    """Return everything that the clients of a node share, by the names in `GET /v1/usage`."""
    connections, lanes = context.connections, context.admission.lanes
    return {
        "connections": connections.quota,
        ANONYMOUS: connections.strangers,
        "requests": lanes[Lane.ORDINARY],
        "keepalives": lanes[Lane.KEEPALIVE],
        "waits": lanes[Lane.WAIT],
        "watches": context.hub.quota,
        "incomplete-bytes": connections.received.quota,
        "request-bytes": context.admission.bytes,
        "unsent-bytes": connections.unsent.quota,
        **context.node.quotas(),
    }


def _connection_limits(
    settings: GatewaySettings, clock: Callable[[], float], *, has_tls: bool
) -> Limits:
    """Return the limits of the connections. They depend on the number of files that may be open."""
    is_on = settings.principals.is_on
    size = _TLS_CONNECTION_BYTES if has_tls else _CONNECTION_BYTES
    wanted = settings.fitted(settings.connections_max, size, 4)
    # A port gets at most half of the descriptors, so the shares must be of that half.
    allowed = descriptors.clients_max() / (2 if is_on else 1)
    if allowed < wanted:
        _log.warning("fewer connections than configured", wanted=wanted, allowed=int(allowed))
    return Limits(
        limit=int(min(wanted, allowed)),
        head_timeout_s=settings.head_timeout_ms / 1000,
        idle_timeout_s=settings.idle_timeout_ms / 1000,
        clock=clock,
        has_principals=is_on,
        received=Buffers(settings.fitted(_QUOTA_BYTES_MAX, 1, 8)),
        unsent=Buffers(settings.fitted(_QUOTA_BYTES_MAX, 1, 16)),
    )


_log = structlog.get_logger("coterie.gateway")
