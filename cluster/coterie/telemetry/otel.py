"""Send the traces and metrics of a node to an OpenTelemetry collector, by OTLP over HTTP.

This module is imported only with the setting `otel_endpoint`. Threads send the data, so a slow collector
does not delay the node.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator, Mapping
from itertools import pairwise
from threading import Thread

from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import export
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from prometheus_client.metrics_core import Metric

from coterie.telemetry.metrics import Metrics

METRICS_INTERVAL_S = 30.0
TIMEOUT_S = 3.0
"""Time limit of one export, and of the last ones when the node stops."""

_CUMULATIVE = export.AggregationTemporality.CUMULATIVE
_W3C = TraceContextTextMapPropagator()


class Exporter:
    """Sends a span for each traced request, and the metrics of `/metrics`.

    Args:
        endpoint: base URL of the collector.
        service: attributes that describe this node; OTEL_RESOURCE_ATTRIBUTES overrides them.
    """

    def __init__(self, endpoint: str, service: Mapping[str, str]):
        self._resource = Resource.create(service).merge(OTELResourceDetector().detect())
        self._started_ns = time.time_ns()
        self._starts_traces = "OTEL_TRACES_SAMPLER" in os.environ
        self._traces = TracerProvider(resource=self._resource, shutdown_on_exit=False)
        spans = OTLPSpanExporter(f"{endpoint}/v1/traces", timeout=TIMEOUT_S)
        self._traces.add_span_processor(BatchSpanProcessor(spans))
        self._tracer = self._traces.get_tracer("coterie")
        self._metrics = OTLPMetricExporter(f"{endpoint}/v1/metrics", timeout=TIMEOUT_S)

    def trace(
        self, parent: str | None, method: str, route: str, path: str, status: int, seconds: float
    ) -> None:
        """Record a request that has just ended; `parent` is its header `traceparent`."""
        if parent is None and not self._starts_traces:
            return
        now_ns = time.time_ns()
        span = self._tracer.start_span(
            f"{method} {route}",
            _W3C.extract({"traceparent": parent or ""}),
            SpanKind.SERVER,
            {
                "http.request.method": method,
                "http.route": route,
                "url.path": path,
                "http.response.status_code": int(status),
            },
            start_time=now_ns - round(seconds * 1e9),
        )
        if status >= 500:
            span.set_status(StatusCode.ERROR)
        span.end(now_ns)

    async def run(self, metrics: Metrics) -> None:
        """Send the metrics regularly. When this is cancelled, send the remaining data."""
        # The threads are daemons, so that a dead collector or name server does not keep the process running.
        sending: Thread | None = None
        try:
            while True:
                await asyncio.sleep(METRICS_INTERVAL_S)
                if sending is None or not sending.is_alive():
                    sending = Thread(
                        target=self._metrics.export, args=[self._read(metrics)], daemon=True
                    )
                    sending.start()
        finally:
            last = Thread(target=self._flush, args=[self._read(metrics)], daemon=True)
            last.start()
            await asyncio.to_thread(last.join, TIMEOUT_S)

    def _flush(self, data: export.MetricsData) -> None:
        self._traces.shutdown()
        self._metrics.export(data)

    def _read(self, metrics: Metrics) -> export.MetricsData:
        """Read the metrics. The reader of the library would do this in a thread, while the state changes."""
        times = self._started_ns, time.time_ns()
        found = [
            export.Metric(family.name, family.documentation, None, _data(family, times))
            for family in metrics.collect()
            if family.samples
        ]
        scope = export.ScopeMetrics(InstrumentationScope("coterie"), found, "")
        return export.MetricsData([export.ResourceMetrics(self._resource, [scope], "")])


def _data(family: Metric, times: tuple[int, int]) -> export.DataT:
    if family.type == "histogram":
        return export.Histogram(list(_histograms(family, times)), _CUMULATIVE)
    points = [
        export.NumberDataPoint(each.labels, *times, float(each.value)) for each in family.samples
    ]
    if family.type == "counter":
        return export.Sum(points, _CUMULATIVE, is_monotonic=True)
    return export.Gauge(points)


def _histograms(family: Metric, times: tuple[int, int]) -> Iterator[export.HistogramDataPoint]:
    """Convert series of Prometheus: buckets that include all lower ones, followed by a sum."""
    buckets: dict[float, int] = {}
    for sample in family.samples:
        if sample.name.endswith("_bucket"):
            buckets[float(sample.labels["le"])] = int(sample.value)
        elif sample.name.endswith("_sum"):
            counts = [upper - lower for lower, upper in pairwise([0, *buckets.values()])]
            yield export.HistogramDataPoint(
                sample.labels,
                *times,
                count=sum(counts),
                sum=sample.value,
                bucket_counts=counts,
                explicit_bounds=list(buckets)[:-1],
                # Unknown, and optional in OTLP.
                min=None,  # type: ignore[arg-type]
                max=None,  # type: ignore[arg-type]
            )
            buckets = {}
