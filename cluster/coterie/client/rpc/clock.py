"""The clock of leases and calls."""

from __future__ import annotations

import time

# Leases continue to run while the machine is suspended. On Linux, CLOCK_MONOTONIC stops then.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now_ms() -> int:
    """Return the time of a monotonic clock in ms, the same in all threads."""
    return time.clock_gettime_ns(_CLOCK) // 1_000_000
