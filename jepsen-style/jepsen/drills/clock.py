"""An event loop that skips the time in which it has nothing to do.

Nodes and clients in this loop keep their default timeouts and their real sockets, and an hour passes in about a minute.
Work still takes its real time.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import threading
import time
from typing import Any


class SkippingLoop(asyncio.SelectorEventLoop):
    """It changes the clocks of the whole process, for good."""

    def __init__(self) -> None:
        self._skipped_ns = 0
        self._in_executors: set[asyncio.Future[Any]] = set()
        for name in "monotonic_ns", "time_ns", "clock_gettime_ns":
            real = getattr(time, name)
            setattr(time, name, lambda *clock, real=real: real(*clock) + self._skipped_ns)
        time.monotonic = lambda: time.monotonic_ns() / 1e9
        time.time = lambda: time.time_ns() / 1e9
        super().__init__(_Selector(self))

    def skip(self, seconds: float) -> None:
        """Advance all clocks."""
        self._skipped_ns += int(seconds * 1e9) + 1

    def run_in_executor(self, *arguments: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        future: asyncio.Future[Any] = super().run_in_executor(*arguments)
        self._in_executors.add(future)
        future.add_done_callback(self._in_executors.discard)
        return future

    def has_other_work(self) -> bool:
        """Return whether a thread or a child process works, such as on a snapshot. A skip would make it look slow."""
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # type: ignore[attr-defined,unused-ignore]
        except ChildProcessError:
            return bool(self._in_executors) or any(
                one.name == "background" for one in threading.enumerate()
            )
        return True


class _Selector(selectors.DefaultSelector):
    def __init__(self, loop: SkippingLoop) -> None:
        super().__init__()
        self._loop = loop

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if not timeout or self._loop.has_other_work():
            return super().select(timeout)
        # On loopback, data is ready as soon as it is sent.
        if not (ready := super().select(0)):
            self._loop.skip(timeout)
        return ready
