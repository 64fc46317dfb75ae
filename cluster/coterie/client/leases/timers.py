"""Timers that several leases share. A timer of its own would be a large part of the cost of a short job."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

EARLY_PART: Final = 10
"""A call may come earlier by this part of its delay."""

# The newest timer of any event loop. It is forgotten with its last call, so it keeps no loop alive.
_newest: list[SharedTimer | None] = [None]


class SharedTimer:
    """Makes some calls at the time `due_s` of an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, due_s: float) -> None:
        self.loop, self.due_s = loop, due_s
        self.calls: dict[Callable[[], object], None] = {}
        self._handle = loop.call_at(due_s, self._fire)

    def remove(self, call: Callable[[], object]) -> None:
        """Cancel a call."""
        self.calls.pop(call, None)
        if not self.calls:
            self._close()

    def _fire(self) -> None:
        self._close()
        # One call may cancel another.
        for call in [*self.calls]:
            if call in self.calls:
                call()

    def _close(self) -> None:
        self._handle.cancel()
        if _newest[0] is self:
            _newest[0] = None


def call_within(
    loop: asyncio.AbstractEventLoop, delay_ms: int, call: Callable[[], object]
) -> SharedTimer:
    """Schedule a call after this delay, or a little earlier."""
    timer, due_s = _newest[0], loop.time() + delay_ms / 1_000
    if (
        timer is None
        or timer.loop is not loop
        or not 0 <= due_s - timer.due_s <= delay_ms / 1_000 / EARLY_PART
    ):
        timer = _newest[0] = SharedTimer(loop, due_s)
    timer.calls[call] = None
    return timer
