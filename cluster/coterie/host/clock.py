"""The clocks of the process. No other module of a node reads a clock."""

from __future__ import annotations

import time

SKEW_MS_MAX = 2_000
"""Wall clocks with a larger difference are reported as different."""


def monotonic() -> float:
    """Return seconds that never decrease, even if the wall clock is changed."""
    return time.monotonic()


def wall_ms() -> int:
    """Return milliseconds since 1970 by the clock of this machine. In a node, use `NodeApi.wall_ms` if you can."""
    return time.time_ns() // 1_000_000
