"""The values of tubes, pools and rooms during the last hour and day, for charts.

They are samples of the metrics, in the memory of one node. No outcome depends on them.
"""

from __future__ import annotations

from array import array
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from operator import add
from typing import Final

from coterie.api.overview import Trends
from coterie.gateway.object_metrics import KINDS, Reading, busiest
from coterie.machine.kernel.tallies import Tallies
from coterie.node.api import NodeApi

SAMPLE_MS: Final = 10_000
POINTS: Final = 120
STEPS_MS: Final = {"hour": 3_600_000 // POINTS, "day": 86_400_000 // POINTS}
_STALE_MS_MAX: Final = 5_000

OBJECTS_MAX: Final = 200
"""Of each kind, whatever the setting, because a sample runs in the event loop."""

SERIES: Final[Mapping[str, Mapping[str, tuple[str, str]]]] = {
    "tube": {
        "ready": ("coterie_tube_jobs", "ready"),
        "reserved": ("coterie_tube_jobs", "reserved"),
        "delayed": ("coterie_tube_jobs", "delayed"),
        "retrying": ("coterie_tube_jobs", "retrying"),
        "failed": ("coterie_tube_jobs", "failed"),
        "oldest_ready_ms": ("coterie_tube_oldest_ready_seconds", ""),
        "finished_per_minute": ("coterie_tube_finished_total", ""),
        "failed_per_minute": ("coterie_tube_failed_total", ""),
    },
    "pool": {
        "free": ("coterie_pool_tasks", "free"),
        "held": ("coterie_pool_tasks", "held"),
        "workers": ("coterie_pool_workers", ""),
        "finished_per_minute": ("coterie_pool_finished_total", ""),
        "failed_per_minute": ("coterie_pool_failed_total", ""),
    },
    "room": {
        "waiting": ("coterie_room_waiting", ""),
        "active": ("coterie_room_admitted", ""),
        "estimated_wait_ms": ("coterie_room_estimated_wait_seconds", ""),
    },
}
"""The series of each kind of object, with their metrics and states."""


class _Sums:
    """The sums of the samples in each point of one period.

    A point has the number of its samples, and then a sum for each of `width` series.
    """

    __slots__ = ("_newest", "_step_ms", "_sums", "_width")

    def __init__(self, step_ms: int, width: int) -> None:
        self._step_ms, self._width = step_ms, 1 + width
        self._sums = array("f", [0]) * (POINTS * self._width)
        self._newest = 0

    def add(self, wall_ms: int, values: Sequence[float]) -> None:
        self._move_to(wall_ms)
        last = slice(-self._width, None)
        self._sums[last] = array("f", map(add, self._sums[last], (1, *values)))

    def columns(self, wall_ms: int) -> list[Sequence[float]]:
        """Return the numbers of samples, and the sums of each series, for the points until this time."""
        self._move_to(wall_ms)
        return [self._sums[at :: self._width] for at in range(self._width)]

    def _move_to(self, wall_ms: int) -> None:
        """Make the point of this time the last one. The clock may have been set back."""
        point, size = wall_ms // self._step_ms, len(self._sums)
        if passed := max(-POINTS, min(point - self._newest, POINTS)):
            zeros, start = array("f", [0]) * size, size + passed * self._width
            self._sums, self._newest = (zeros + self._sums + zeros)[start : start + size], point


def _periods(width: int) -> dict[str, _Sums]:
    return {period: _Sums(step_ms, width) for period, step_ms in STEPS_MS.items()}


class TrendStore:
    """Keeps the samples of at most `objects_max` objects of each kind."""

    def __init__(self, objects_max: int) -> None:
        self._objects_max = min(objects_max, OBJECTS_MAX)
        self._wall_ms = 0
        # Only counts the samples.
        self._taken = _periods(0)
        self._objects: dict[str, OrderedDict[str, dict[str, _Sums]]] = {
            label: OrderedDict() for label in SERIES
        }
        # The counters at the last sample, and their origin; None after a gap.
        self._counted: dict[str, dict[str, dict[str, int]]] = {}
        self._tallies: Tallies | None = None

    def sample(self, node: NodeApi, wall_ms: int) -> None:
        """Add the current values. Call it every SAMPLE_MS.

        A node that is behind applies old entries, and a snapshot resets the counters. A sample therefore
        counts only if the node is current now, and was at the last call, with the same counters.
        """
        elapsed_ms, self._wall_ms = wall_ms - self._wall_ms, wall_ms
        stale_ms, tallies = node.stale_ms(), node.machine.core.tallies
        if stale_ms is None or stale_ms > _STALE_MS_MAX or not node.status().ready:
            self._tallies = None
            return
        if tallies is self._tallies and 0 < elapsed_ms <= 2 * SAMPLE_MS:
            reading = Reading(node.machine, node.now_ms(), wall_ms)
            for label in SERIES:
                self._sample_kind(reading, label, elapsed_ms)
            for sums in self._taken.values():
                sums.add(wall_ms, ())
        self._tallies = tallies
        for label in SERIES:
            counters = tallies.by_kind[KINDS[label].kind]
            self._counted[label] = {name: dict(counter) for name, counter in counters.items()}

    def _sample_kind(self, reading: Reading, label: str, elapsed_ms: int) -> None:
        objects, (kind, read) = self._objects[label], KINDS[label]
        counters = reading.machine.core.tallies.by_kind[kind]
        factors = {"seconds": 1_000, "total": 60_000 / elapsed_ms}
        wanted = [
            (metric, state, factors.get(metric.rpartition("_")[2], 1))
            for metric, state in SERIES[label].values()
        ]
        for name in busiest(reading, kind, self._objects_max):
            before = self._counted[label].get(name, {})
            # The counters of an object start again if it has lost them.
            increase = Counter(
                {
                    what: max(0, n - before.get(what, 0))
                    for what, n in counters.get(name, {}).items()
                }
            )
            metrics = read(reading, name, increase)
            values = [_value(metrics.get(metric, 0), state) * by for metric, state, by in wanted]
            objects[name] = periods = objects.pop(name, None) or _periods(len(values))
            for sums in periods.values():
                sums.add(reading.wall_ms, values)
        while len(objects) > self._objects_max:
            objects.popitem(last=False)

    def view(
        self,
        reading: Reading,
        label: str,
        period: str,
        is_wanted: Callable[[str], bool],
        known: Sequence[str],
    ) -> Trends:
        """Return the series of some objects together, until the last call of `sample`.

        Args:
            known: names of objects that should have samples, if they are wanted.
        """
        objects, step_ms, wall_ms = self._objects[label], STEPS_MS[period], self._wall_ms
        [taken] = self._taken[period].columns(wall_ms)
        found = [
            periods[period].columns(wall_ms) for name, periods in objects.items() if is_wanted(name)
        ]

        def combined(column: int, combine: Callable[[Sequence[float]], float]) -> list[float]:
            return [*map(combine, zip([0] * POINTS, *(one[column] for one in found), strict=True))]

        sampled = combined(0, max)
        first = next((at for at, count in enumerate(sampled) if count), POINTS)
        series: dict[str, list[float | None]] = {}
        for column, name in enumerate(SERIES[label], 1):
            sums = combined(column, max if name.endswith("_ms") else sum)
            series[name] = [
                round(total / count, 3) if has_samples else None
                for total, count, has_samples in zip(sums, taken, sampled, strict=True)
            ][first:]
        start_ms = (wall_ms // step_ms - POINTS + 1 + first) * step_ms
        is_complete = len(objects) < self._objects_max or not any(
            name not in objects and is_wanted(name) for name in known
        )
        # If there are too many objects, the current values are those of the objects in the chart.
        existing = reading.machine.core.primitives[KINDS[label].kind].names
        names = (
            name
            for name in dict.fromkeys([*objects, *known])
            if name in existing and is_wanted(name)
        )
        current = _current(reading, label, islice(names, self._objects_max))
        return Trends(start_ms, step_ms, series, len(found), is_complete, current)


def _current(reading: Reading, label: str, names: Iterable[str]) -> dict[str, float]:
    """Return the present values of some objects together, except for rates."""
    found = [KINDS[label].read(reading, name, Counter()) for name in names]
    current: dict[str, float] = {}
    for series, (metric, state) in SERIES[label].items():
        values = [_value(metrics[metric], state) for metrics in found]
        if series.endswith("_ms"):
            current[series] = round(1_000 * max(values, default=0))
        elif not series.endswith("_per_minute"):
            current[series] = sum(values)
    return current


def _value(value: float | Mapping[str, float], state: str) -> float:
    return value[state] if isinstance(value, Mapping) else value
