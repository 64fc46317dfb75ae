"""The values of conditions that only a node itself can measure; see `api/conditions.py`."""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

_MINUTE_S: Final = 60.0
_KEPT_S: Final = 15 * _MINUTE_S

_SYNCS_MIN: Final = 10
"""With fewer syncs in a minute, a single slow one would decide."""


class Totals(NamedTuple):
    """Counters since the start of the process, at a time in monotonic seconds."""

    at: float
    refused: int = 0
    syncs: int = 0
    sync_seconds: float = 0.0
    leader_changes: int = 0
    log_lines_dropped: int = 0


class RecentTotals:
    """Turns counters into their recent increases."""

    def __init__(self) -> None:
        self._minute: deque[Totals] = deque()
        self._all: deque[Totals] = deque()

    def measure(self, now: Totals) -> dict[str, int]:
        """Store the counters, and return values by reason. Call this about once a second."""
        minute_ago, long_ago = _shift(self._minute, now, _MINUTE_S), _shift(self._all, now, _KEPT_S)
        values = {
            "overloaded": now.refused - minute_ago.refused,
            "leader_changes": now.leader_changes - long_ago.leader_changes,
            "log_lines_dropped": now.log_lines_dropped - long_ago.log_lines_dropped,
        }
        syncs = now.syncs - minute_ago.syncs
        if syncs >= _SYNCS_MIN and now.at - minute_ago.at >= _MINUTE_S:
            values["disk_slow"] = int(1_000 * (now.sync_seconds - minute_ago.sync_seconds) / syncs)
        return values


def _shift(samples: deque[Totals], now: Totals, period_s: float) -> Totals:
    """Add a sample; return the newest one that is a period old, or else the oldest."""
    samples.append(now)
    while len(samples) > 1 and now.at - samples[1].at >= period_s:
        samples.popleft()
    return samples[0]
