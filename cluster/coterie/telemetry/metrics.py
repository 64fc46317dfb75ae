"""Metrics in the text format of Prometheus, in base units (seconds, bytes).

The page is created at most once per second, so frequent scraping cannot slow down the node.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from prometheus_client import (
    CollectorRegistry,
    GCCollector,
    PlatformCollector,
    ProcessCollector,
    generate_latest,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

PAGE_AGE_S_MAX = 1.0
"""Age up to which the same page is served again."""

# Half a millisecond is a fast response on a local network, ten seconds the default timeout. Long
# polls take longer.
LATENCY_BUCKETS_S = (
    0.0005,
    0.001,
    0.002,
    0.005,
    0.01,
    0.02,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
)


class MetricValue(NamedTuple):
    """A value that is read when a page is created.

    Attributes:
        name: ends with the unit; counters without `_total`.
        meaning: one sentence for the page.
        value: the current value. None only declares the metric, which may have no series.
        labels: distinguish values with the same name.
        only_rises: the value is a counter.
        buckets: the counts of a histogram by upper bound, without lower buckets. `value` is the sum.
    """

    name: str
    meaning: str
    value: float | None
    labels: Mapping[str, str] = {}
    only_rises: bool = False
    buckets: Mapping[float, int] | None = None


class RouteMetrics:
    """Request counters of one route.

    Plain numbers are sufficient, because only one thread uses them; the library's counters take a
    lock each time.
    """

    __slots__ = ("_buckets", "_statuses", "_sum_s", "method", "route")

    def __init__(self, method: str, route: str):
        self.method = method
        self.route = route
        self._statuses: dict[int, int] = defaultdict(int)
        self._buckets = [0] * (len(LATENCY_BUCKETS_S) + 1)
        self._sum_s = 0.0

    def done(self, status: int, seconds: float) -> None:
        """Count a request that ended with `status` after `seconds`."""
        self._statuses[status] += 1
        # The upper bound belongs to the bucket.
        self._buckets[bisect_left(LATENCY_BUCKETS_S, seconds)] += 1
        self._sum_s += seconds

    def add_to(self, requests: CounterMetricFamily, latency: HistogramMetricFamily) -> None:
        """Add the counters to a page, unless the route had no requests."""
        for status, count in sorted(self._statuses.items()):
            requests.add_metric((self.method, self.route, str(status)), count)
        if self._statuses:
            buckets = _cumulative((*LATENCY_BUCKETS_S, math.inf), self._buckets)
            latency.add_metric((self.method, self.route), buckets, self._sum_s)


def _cumulative(bounds: Iterable[float], counts: Iterable[int]) -> list[tuple[str, float]]:
    """Return the buckets of a histogram as Prometheus has them: each includes all lower ones."""
    return list(zip(map(floatToGoString, bounds), accumulate(counts), strict=True))


class Metrics:
    """The metrics of one node."""

    CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

    def __init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        GCCollector(registry=self._registry)
        self._routes: dict[tuple[str, str], RouteMetrics] = {}
        self._registry.register(_RouteCollector(self._routes))
        self._page = b""
        self._made_at = float("-inf")

    def route(self, method: str, route: str) -> RouteMetrics:
        """Return the counters of a route. Callers keep the object."""
        return self._routes.setdefault((method, route), RouteMetrics(method, route))

    def watch(self, read: Callable[[], Iterable[MetricValue]]) -> None:
        """Call `read` for every page."""
        self._registry.register(_Watcher(read))

    def collect(self) -> Iterable[Metric]:
        """Return the current values."""
        return self._registry.collect()

    def page(self, now_s: float) -> bytes:
        """Return the page; it is at most PAGE_AGE_S_MAX old.

        Args:
            now_s: monotonic time in seconds.
        """
        if now_s - self._made_at >= PAGE_AGE_S_MAX:
            self._page = generate_latest(self._registry)
            self._made_at = now_s
        return self._page


class _RouteCollector(Collector):
    def __init__(self, routes: Mapping[tuple[str, str], RouteMetrics]):
        self._routes = routes

    def describe(self) -> Iterable[Metric]:
        return self._families()

    def collect(self) -> Iterable[Metric]:
        families = requests, latency = self._families()
        for route in self._routes.values():
            route.add_to(requests, latency)
        return families

    def _families(self) -> tuple[CounterMetricFamily, HistogramMetricFamily]:
        return (
            CounterMetricFamily(
                "coterie_http_requests",
                "HTTP responses, by route and status; 499: the client disconnected before the "
                "response; 202: a hold still waits, which is sent as 409.",
                labels=("method", "route", "status"),
            ),
            HistogramMetricFamily(
                "coterie_http_request_seconds",
                "Time from the parsed request head to the response, including waits.",
                labels=("method", "route"),
            ),
        )


class _Watcher(Collector):
    def __init__(self, read: Callable[[], Iterable[MetricValue]]):
        self._read = read

    def describe(self) -> Iterable[Metric]:
        # The names are unknown until the first page is created.
        return ()

    def collect(self) -> Iterable[Metric]:
        families: dict[str, Metric] = {}
        for figure in self._read():
            if figure.buckets is not None:
                buckets = _cumulative(figure.buckets, figure.buckets.values())
                families[figure.name] = HistogramMetricFamily(
                    figure.name, figure.meaning, buckets, figure.value
                )
                continue
            family = families.get(figure.name)
            if family is None:
                kind = CounterMetricFamily if figure.only_rises else GaugeMetricFamily
                family = families[figure.name] = kind(figure.name, figure.meaning)
            if figure.value is not None:
                name = family.name + ("_total" if family.type == "counter" else "")
                family.add_sample(name, dict(figure.labels), figure.value)
        return families.values()
