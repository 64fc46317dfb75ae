"""OpenTelemetry in the SDK and in nodes, with the real library and OTLP."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from opentelemetry.proto.metrics.v1.metrics_pb2 import MetricsData
from opentelemetry.proto.trace.v1.trace_pb2 import TracesData
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from coterie import AsyncClient, CoterieError
from coterie.client import otel
from coterie.gateway.routes.metrics import node_metrics
from coterie.gateway.server import NATIVE_ROUTES
from coterie.telemetry.metrics import Metrics
from coterie.telemetry.otel import Exporter
from coterie.testing import VirtualCluster
from coterie.testing.local_node import LocalNode
from tests.client.test_names import loaded_by
from tests.integration.cluster import started

ACQUIRE = "POST /v1/locks/{name}/acquire"


class Application:
    """A program that has set up OpenTelemetry."""

    def __init__(self) -> None:
        self.spans, self.metrics = InMemorySpanExporter(), InMemoryMetricReader()
        traces = TracerProvider()
        traces.add_span_processor(SimpleSpanProcessor(self.spans))
        self.span = traces.get_tracer("shop").start_as_current_span
        otel.instrument(tracer_provider=traces, meter_provider=MeterProvider([self.metrics]))


@pytest.fixture
def app() -> Iterator[Application]:
    yield Application()
    otel.uninstrument()


class Collector:
    """Receives OTLP."""

    url: str

    def __init__(self) -> None:
        self.spans: asyncio.Queue[Any] = asyncio.Queue()
        self.metrics: asyncio.Queue[dict[str, Any]] = asyncio.Queue()

    async def receive(self, request: web.BaseRequest) -> web.Response:
        body = await request.read()
        if request.path == "/v1/traces":
            for span in TracesData.FromString(body).resource_spans[0].scope_spans[0].spans:
                self.spans.put_nowait(span)
        elif request.path == "/v1/metrics":
            found = MetricsData.FromString(body).resource_metrics[0].scope_metrics[0].metrics
            self.metrics.put_nowait({each.name: each for each in found})
        return web.Response()


@pytest.fixture
async def collector() -> AsyncIterator[Collector]:
    made = Collector()
    async with RawTestServer(made.receive) as server:
        made.url = f"http://127.0.0.1:{server.port}"
        yield made


def test_the_library_is_not_loaded_by_default() -> None:
    assert "opentelemetry" not in loaded_by("import coterie.app, coterie.client.sync")


def test_spans_and_metrics_of_the_sdk(coterie: VirtualCluster, app: Application) -> None:
    """The context reaches the background thread. Renewals and untraced requests are only measured."""
    client = coterie.client()
    with client.session() as other, other.lock("orders"), app.span("checkout") as parent:
        session = client.session().open()
        client.keepalive(session.secret)
        coterie.advance("30s")
        coterie.fail_next("overloaded", on=ACQUIRE)
        for _ in range(2):
            with pytest.raises(CoterieError):
                session.lock("orders", wait=0).acquire()
    # The number of the failed acquire is released in the background.
    *spans, _ = (s for s in app.spans.get_finished_spans() if not s.name.endswith("/release"))
    assert [(s.name, s.attributes.get("error.type"), s.status.is_ok) for s in spans] == [
        ("POST /v1/sessions", None, True),
        (ACQUIRE, "overloaded", False),
        (ACQUIRE, "lock_held", True),
    ]
    assert {span.parent.span_id for span in spans} == {parent.context.span_id}
    [metric] = app.metrics.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    counts = {" ".join(each.attributes.values()): each.count for each in metric.data.data_points}
    assert counts[ACQUIRE] == counts[f"{ACQUIRE} lock_held"] == 1
    assert any(name.endswith("/keepalive") for name in counts)


def test_templates_contain_no_names() -> None:
    for route in NATIVE_ROUTES:
        path, template = (re.sub(r"{\w+}", name, route.path) for name in ("x", "{name}"))
        assert otel._template(route.method, path) == template


async def test_metrics_of_a_node(collector: Collector, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.telemetry.otel.METRICS_INTERVAL_S", 0)
    monkeypatch.setattr("coterie.telemetry.otel.TIMEOUT_S", 60)
    metrics = Metrics()
    metrics.watch(lambda: node_metrics(LocalNode()))
    for seconds in (0.001, 0.001, 60):
        metrics.route("GET", "/v1/locks").done(200, seconds)
    exporting = asyncio.create_task(Exporter(collector.url, {}).run(metrics))
    found = await collector.metrics.get()
    exporting.cancel()
    await asyncio.wait([exporting])
    assert found["coterie_raft_is_leader"].gauge.data_points[0].as_double == 1
    assert found["coterie_http_requests"].sum.data_points[0].as_double == 3
    [point] = found["coterie_http_request_seconds"].histogram.data_points
    buckets = zip([*point.explicit_bounds, None], point.bucket_counts, strict=True)
    assert {bound: count for bound, count in buckets if count} == {0.001: 2, None: 1}
    assert (point.count, point.sum) == (3, pytest.approx(60.002))


@pytest.mark.long
async def test_a_node_continues_traces(
    app: Application, collector: Collector, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On the channel and over HTTP, but only those that are sampled."""
    async with started(tmp_path, otel_endpoint=collector.url) as cluster:
        url = cluster.members["n1"].url
        unsampled = {"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-00"}
        async with aiohttp.request("GET", f"{url}/v1/locks", headers=unsampled):
            pass
        for no_channel in ("", "1"):
            monkeypatch.setenv("COTERIE_NO_CHANNEL", no_channel)
            async with AsyncClient(url) as client, client.session(ttl="1h") as session:
                with app.span("checkout"):
                    await session.lock("orders").acquire()
        spans = [each for each in app.spans.get_finished_spans() if each.name == ACQUIRE]
        sent = {(each.context.trace_id, each.context.span_id) for each in spans}
        assert len(sent) >= 2
        received: set[tuple[int, int]] = set()
        while received < sent:
            span = await collector.spans.get()
            assert span.name == ACQUIRE
            received.add((int.from_bytes(span.trace_id), int.from_bytes(span.parent_span_id)))
        assert received == sent
