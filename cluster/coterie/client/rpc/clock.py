"""The clock of leases and calls."""

from __future__ import annotations

import sys
import time


def now_ms() -> int:
    """Return the time of a monotonic clock in ms, the same in all threads.

    Like a lease, it continues while the machine is suspended. `time.monotonic` does so only on Windows.
    """
    if sys.platform == "win32":
        now_ns = time.monotonic_ns()
    elif sys.platform == "linux":
        now_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    else:
        now_ns = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
    return now_ns // 1_000_000
