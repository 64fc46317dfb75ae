"""The clock of leases and calls.

It is monotonic, and the same in all threads. Like a lease, it continues while the machine is suspended.
`time.monotonic` does so only on Windows.
"""

from __future__ import annotations

import sys
import time

if sys.platform == "win32":

    def now_ms() -> int:
        """Return the time in ms."""
        return time.monotonic_ns() // 1_000_000

else:
    _CLOCK = time.CLOCK_MONOTONIC
    if sys.platform == "linux":
        _CLOCK = time.CLOCK_BOOTTIME

    def now_ms() -> int:
        """Return the time in ms."""
        return time.clock_gettime_ns(_CLOCK) // 1_000_000
