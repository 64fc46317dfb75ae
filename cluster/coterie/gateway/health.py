"""Health checks, metrics for Prometheus, and the documentation of the API."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from coterie.api.cluster import LIVENESS, METRICS, READINESS, Liveness, Readiness
from coterie.gateway.openapi import document as openapi
from coterie.gateway.operations.derived import route_fields
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import Lane, Local, Route
from coterie.gateway.replies import Problem, Response
from coterie.gateway.routes import dashboard
from coterie.node.api import NodeApi
from coterie.telemetry.metrics import Metrics


async def live(_node: NodeApi, _request: ParsedRequest) -> Response:
    """Respond while the event loop runs, even if the node cannot serve requests."""
    return _LIVE


async def ready(node: NodeApi, _request: ParsedRequest) -> Response:
    """Return whether this node can serve requests.

    Raises:
        Problem: it cannot, with the reason.
    """
    status = node.status()
    if status.ready:
        return Response(200, Readiness())
    raise Problem("not_ready", status.why_not_ready or "the node is not ready yet")


def routes(
    metrics: Metrics, clock: Callable[[], float], others: tuple[Route, ...], version: str
) -> tuple[Route, ...]:
    """Return the routes of this module.

    Args:
        metrics: the metrics for `/metrics`.
        clock: monotonic seconds, for the age of cached metrics.
        others: all other routes, for the documentation.
        version: the version of the product.
    """

    async def show_metrics(_node: NodeApi, _request: ParsedRequest) -> Response:
        return Response(200, raw=(metrics.page(clock()), metrics.CONTENT_TYPE))

    async def show_docs(_node: NodeApi, _request: ParsedRequest) -> Response:
        return dashboard.DOCS

    async def show_openapi(_node: NodeApi, _request: ParsedRequest) -> Response:
        return Response(200, raw=(document, "application/json"))

    local = partial(Local, method="GET", tag="health", lane=Lane.FREE, ignores_query=True)
    rows: tuple[Route, ...] = (
        local(
            **route_fields("health", LIVENESS),
            answer=Liveness,
            act=live,
            is_open=True,
        ),
        local(
            **route_fields("health", READINESS),
            answer=Readiness,
            act=ready,
            is_open=True,
        ),
        local(**route_fields("health", METRICS), act=show_metrics),
        local(
            path="/openapi.json",
            summary="Get the OpenAPI 3.1 description of this API.",
            act=show_openapi,
            is_open=True,
        ),
        local(
            path="/docs",
            summary="Get the documentation of this API.",
            act=show_docs,
            is_open=True,
        ),
    )
    document = _DOCUMENTS.of(others, rows, version)
    return rows


class _Documents:
    """Cache of the documentation. Tests start many servers, and creating it takes longer than most."""

    def __init__(self) -> None:
        self._last: tuple[tuple[Route, ...], str, bytes] | None = None

    def of(self, others: tuple[Route, ...], rows: tuple[Route, ...], version: str) -> bytes:
        """Return the OpenAPI document.

        Args:
            rows: routes of this module, which are always the same.
        """
        last = self._last
        if last is None or last[0] is not others or last[1] != version:
            document = openapi.document((*others, *rows), version)
            self._last = last = (others, version, document)
        return last[2]


_DOCUMENTS = _Documents()

_LIVE = Response(200, Liveness())
