"""The values of conditions that only a node itself can measure; see `api/conditions.py`."""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from coterie.api.cluster_symptoms import CPU_BUSY_PERCENT, CPU_WAIT_PERCENT

_MINUTE_S: Final = 60.0
_KEPT_S: Final = 15 * _MINUTE_S

_CPU_S: Final = 10.0

_SYNCS_MIN: Final = 10
_SYNCING_S_MIN: Final = 10.0
"""The mean time of a sync needs this many syncs in a minute, or a single slow one would decide. Fewer are enough if
they take this long together: then they are few because the disk is slow."""


class Totals(NamedTuple):
    """Counters since the start of the process, at a time in monotonic seconds."""

    at: float
    overloaded: int = 0
    syncs: int = 0
    sync_seconds: float = 0.0
    leader_changes: int = 0
    log_lines_dropped: int = 0
    cpu_seconds: float = 0.0
    cpu_wait_seconds: float = 0.0


class RecentTotals:
    """Turns counters into their recent increases."""

    def __init__(self) -> None:
        self._cpu_period: deque[Totals] = deque()
        self._minute: deque[Totals] = deque()
        self._kept: deque[Totals] = deque()

    def measure(self, now: Totals) -> dict[str, int]:
        """Store the counters, and return values by reason. Call this about once a second."""
        minute_ago, long_ago = (
            _add_sample(self._minute, now, _MINUTE_S),
            _add_sample(self._kept, now, _KEPT_S),
        )
        values = {
            "overloaded": now.overloaded - minute_ago.overloaded,
            "leader_changes": now.leader_changes - long_ago.leader_changes,
            "log_lines_dropped": now.log_lines_dropped - long_ago.log_lines_dropped,
        }
        used, waited = _cpu_percent(_add_sample(self._cpu_period, now, _CPU_S), now)
        if waited >= CPU_WAIT_PERCENT or used + waited >= CPU_BUSY_PERCENT:
            values |= {"cpu_used": used, "cpu_wait": waited}
        if (sync_ms := _sync_ms(minute_ago, now)) is not None:
            values["disk_slow"] = sync_ms
        return values


def _cpu_percent(before: Totals, now: Totals) -> tuple[int, int]:
    """Return two percentages of the period: the CPU time of the node, and its waits for a processor."""
    period_s = max(now.at - before.at, _CPU_S)
    used = int(100 * (now.cpu_seconds - before.cpu_seconds) / period_s)
    # Several threads can wait at once, and one that ends takes its time out of the sum.
    waited = int(100 * (now.cpu_wait_seconds - before.cpu_wait_seconds) / period_s)
    return used, max(0, min(waited, 100 - used))


def _sync_ms(before: Totals, now: Totals) -> int | None:
    """Return the mean time that the disk has needed for a sync; None if that is unknown.

    The measured time includes waits of its thread. So subtract the waits for a processor, and report nothing
    while the node is busy, because the thread then also waits for the interpreter.
    """
    syncs, syncing_s = now.syncs - before.syncs, now.sync_seconds - before.sync_seconds
    has_enough = syncs >= _SYNCS_MIN or (syncs > 0 and syncing_s >= _SYNCING_S_MIN)
    is_busy = sum(_cpu_percent(before, now)) >= CPU_BUSY_PERCENT
    if not has_enough or now.at - before.at < _MINUTE_S or is_busy:
        return None
    waited_s = max(0.0, now.cpu_wait_seconds - before.cpu_wait_seconds)
    return int(1_000 * max(0.0, syncing_s - waited_s) / syncs)


def _add_sample(samples: deque[Totals], now: Totals, period_s: float) -> Totals:
    """Add a sample, and drop outdated ones. Return the one from a period ago, or the oldest if none is that old."""
    samples.append(now)
    while len(samples) > 1 and now.at - samples[1].at >= period_s:
        samples.popleft()
    return samples[0]
