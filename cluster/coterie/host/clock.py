"""The clocks of the process. No other module of a node reads a clock."""

from __future__ import annotations

import time

SKEW_MS_MAX = 2_000
"""Wall clocks with a larger difference are reported as different."""


def monotonic() -> float:
    """Return seconds that never decrease, even if the wall clock is changed."""
    return time.monotonic()


def wall_ms() -> int:
    """Return milliseconds since 1970. Only schedules and output for people use it."""
    return time.time_ns() // 1_000_000
