"""OpenTelemetry traces and metrics for `Client` and `AsyncClient`.

The clients do not import this module, and have no overhead until `instrument` is called.
"""

from __future__ import annotations

import time
from functools import wraps
from typing import Any

import msgspec
from opentelemetry import metrics, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Request, Response
from coterie.errors import CoterieError, Refused, StillWaiting

_CALL = Connection.call
_BUCKETS_S = (0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
# After a renewal, a session may read its issued tickets.
_RENEWALS = (
    "/keepalive",
    "/touch",
    "/extend",
    operations.get_session.call.replace("{session}", "{name}"),
)
_W3C = TraceContextTextMapPropagator()


def instrument(
    *,
    tracer_provider: trace.TracerProvider | None = None,
    meter_provider: metrics.MeterProvider | None = None,
) -> None:
    """Measure the requests of all clients, and add those inside a span to its trace.

    Args:
        tracer_provider: the provider of OpenTelemetry for spans; by default, the global one.
        meter_provider: the provider of OpenTelemetry for metrics; by default, the global one.

    Examples:
        >>> from coterie import otel
        >>> otel.instrument()
        >>> otel.uninstrument()
    """
    tracer = trace.get_tracer("coterie", tracer_provider=tracer_provider)
    durations = metrics.get_meter("coterie", meter_provider=meter_provider).create_histogram(
        "coterie.client.request.duration",
        unit="s",
        description="Duration of requests, including retries and waits in a queue.",
        explicit_bucket_boundaries_advisory=_BUCKETS_S,
    )

    @wraps(_CALL)
    async def call(connection: Connection, request: Request, **options: Any) -> Response:
        path = request.path.partition("?")[0]
        template = _template(request.method, path)
        name = f"{request.method} {template}"
        labels = {"http.request.method": request.method, "url.template": template}
        span: trace.Span = trace.INVALID_SPAN
        # Renewals inherit the context that opened the session, and would extend its trace forever.
        is_renewal = name.endswith(_RENEWALS)
        if trace.get_current_span().get_span_context().is_valid and not is_renewal:
            span = tracer.start_span(name, kind=trace.SpanKind.CLIENT)
            headers: dict[str, str] = {}
            _W3C.inject(headers, trace.set_span_in_context(span))
            request = msgspec.structs.replace(request, traceparent=headers.get("traceparent"))
        started = time.perf_counter()
        try:
            return await _CALL(connection, request, **options)
        except StillWaiting:
            raise
        except BaseException as error:
            labels["error.type"] = (
                error.code if isinstance(error, CoterieError) else type(error).__name__
            )
            # A held lock is a normal result, and so is a cancelled wait.
            if isinstance(error, Exception) and not isinstance(error, Refused):
                span.set_status(trace.StatusCode.ERROR, str(error))
            raise
        finally:
            durations.record(time.perf_counter() - started, labels)
            span.set_attributes({**labels, "url.path": path})
            span.end()

    Connection.call = call  # type: ignore[assignment, method-assign]


def uninstrument() -> None:
    """Undo `instrument`.

    Examples:
        >>> from coterie import otel
        >>> otel.uninstrument()
    """
    Connection.call = _CALL  # type: ignore[method-assign]


def _template(method: str, path: str) -> str:
    """Replace the names in a path, so that the number of time series is limited."""
    parts = path.split("/")
    # Collections and names alternate. The last part of a POST is never a name.
    first = 4 if path.startswith(operations.get_cluster.path) else 3
    for index in range(first, len(parts) - (method == "POST"), 2):
        parts[index] = "{name}"
    return "/".join(parts)
