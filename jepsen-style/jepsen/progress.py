"""Detect whether clusters make progress, as a timeout that does not depend on the speed of the
machine.

Under load, everything can take tens of times longer, so a fixed time limit would fail because of
the load alone. Here, a test fails after a given time without progress.

Progress must be finite: a started process, a log position or a number of grants that was not
reached before. Elections, refusals and repeated requests do not count, so clients and candidates
that only repeat themselves are detected.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable
from typing import TypeVar

STILL_S = 90.0
POLL_EVERY_S = 0.05
_WATCH_EVERY_S = 0.25

T = TypeVar("T")


class Progress:
    """Counts progress.

    Attributes:
        marks: amount of progress; never decreases.
    """

    def __init__(self) -> None:
        self.marks = 0
        self._most: dict[Hashable, int] = {}

    def mark(self) -> None:
        """Count an event that does not repeat by itself."""
        self.marks += 1

    def reached(self, what: Hashable, number: int) -> None:
        """Count progress up to a number; only an increase counts."""
        if number > self._most.get(what, 0):
            self._most[what] = number
            self.marks += 1


progress = Progress()
"""Shared by all clusters of this process without a counter of their own."""


async def until(
    condition: Callable[[], Awaitable[T | None]],
    what: str,
    *,
    still_s: float = STILL_S,
    clock: Callable[[], float] = time.monotonic,
    moved: Progress = progress,
) -> T:
    """Call `condition` repeatedly until its result is true, and return it.

    Args:
        what: description for the error message.
        still_s: fail after this time without progress.
        moved: the counter of progress.
    Raises:
        AssertionError: progress has stopped. Exceptions of the condition are passed on.
    """

    async def poll() -> T:
        while not (answer := await condition()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_EVERY_S)
        return answer

    polling = asyncio.create_task(poll())
    marks, since_s = moved.marks, clock()
    try:
        # The condition may take long, or never return.
        while not (await asyncio.wait({polling}, timeout=_WATCH_EVERY_S))[0]:
            now_s = clock()
            if moved.marks > marks:
                marks, since_s = moved.marks, now_s
            elif now_s - since_s >= still_s:
                raise AssertionError(f"no progress for {still_s:g} s: {what}")
        return polling.result()
    finally:
        polling.cancel()
        await asyncio.gather(polling, return_exceptions=True)
