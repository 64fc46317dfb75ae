"""Limit the writes that the clients of fronts have on their way through the log.

The older protocols cannot report overload, so their requests wait here, in order. In the queue of the leader, they
would delay the clients of the API, whose own limit is `node/window.py`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from coterie.api.schema.base import Command
from coterie.node.window import WORK_PER_PLACE

PLACES: Final = 256


class FrontWindow:
    """The places of the writes in progress, and the queue for them."""

    def __init__(self) -> None:
        self._free = PLACES
        self._queue: deque[tuple[asyncio.Future[None], int]] = deque()

    async def enter(self, command: Command) -> int:
        """Wait for room, and return the places to `leave`. Renewals, releases and waits need none."""
        if command.is_urgent or command.renews or getattr(command, "wait_ms", 0) > 0:
            return 0
        places = 1 + command.size // WORK_PER_PLACE
        if self._free > 0:  # Then the queue is empty.
            self._free -= places
            return places
        entered = asyncio.get_running_loop().create_future()
        self._queue.append((entered, places))
        try:
            await entered
        except asyncio.CancelledError:
            if not entered.cancelled():
                self.leave(places)
            raise
        return places

    def leave(self, places: int) -> None:
        """Free places, and admit the next writes."""
        self._free += places
        while self._queue and self._free > 0:
            entered, places = self._queue.popleft()
            if not entered.cancelled():
                self._free -= places
                entered.set_result(None)
