"""A clock for the short tests that almost stands still while their process does not run.

The SDK and the gateway have many timeouts of a second or less. On the real clock, a stall of the
machine can trigger any of them in any test with sockets.

Other processes, uvloop, and the timeouts of blocking calls such as `Thread.join` still use the real
clock. A short test must give them so much time that it cannot matter.
"""

from __future__ import annotations

import contextlib
import functools
import os
import threading
import time
from collections.abc import Callable, Iterator

import pytest

TICK_S = 0.01
STALL_NS_MAX = 20_000_000
"""A longer time between two ticks is a stall."""
SLOWDOWN = 1_000
"""The clock is this much slower in a stall. It never stops, so no measured duration is 0."""


class StallFreeClock:
    """Follows a real clock, at full speed only up to `STALL_NS_MAX` after each tick."""

    def __init__(self, real_ns: Callable[[], int]) -> None:
        self._real_ns = real_ns
        self._pid = os.getpid()
        # Real time and own time. One tuple, so that threads and signal handlers need no lock.
        self._last_tick = (real_ns(),) * 2

    def now_ns(self) -> int:
        """Return the time without the stalls."""
        return self._read()[1]

    def tick(self) -> None:
        """Record that the process runs. Only one thread may call this."""
        self._last_tick = self._read()

    def _read(self) -> tuple[int, int]:
        ticked_ns, own_ns = self._last_tick
        real_ns = self._real_ns()
        passed_ns = real_ns - ticked_ns
        # A forked child has no thread that ticks.
        if os.getpid() == self._pid:
            passed_ns = min(passed_ns, STALL_NS_MAX + (passed_ns - STALL_NS_MAX) // SLOWDOWN)
        return real_ns, own_ns + passed_ns


@contextlib.contextmanager
def without_stalls() -> Iterator[None]:
    """Replace the monotonic clocks of asyncio, of the node and of the SDK."""
    clock, is_over = StallFreeClock(time.monotonic_ns), threading.Event()
    real_ns = time.clock_gettime_ns

    @functools.cache
    def offset_ns(clock_id: int) -> int:
        return real_ns(clock_id) - time.monotonic_ns()

    def tick() -> None:
        while not is_over.wait(TICK_S):
            clock.tick()

    ticker = threading.Thread(target=tick, name="test clock", daemon=True)
    ticker.start()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "monotonic", lambda: clock.now_ns() / 1e9)
            patch.setattr(time, "clock_gettime_ns", lambda id_: clock.now_ns() + offset_ns(id_))
            yield
    finally:
        is_over.set()
        ticker.join()
