"""Limit the writes that the clients of fronts have on their way through the log.

The older protocols cannot report overload, so their requests wait here, in order. In the queue of the leader, they
would delay the clients of the API, whose own limit is `node/window.py`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from coterie.api.schema.base import Command
from coterie.node.window import WORK_PER_PLACE

PLACES: Final = 256


class FrontWindow:
    """The places of the writes in progress, and the queue for them."""

    def __init__(self) -> None:
        self._free = PLACES
        self._queue: deque[tuple[asyncio.Future[None], int]] = deque()

    @asynccontextmanager
    async def places_for(self, command: Command) -> AsyncIterator[None]:
        """Wait for room, and keep it for a block. Renewals, releases and waits need none."""
        if command.is_urgent or command.renews or getattr(command, "wait_ms", 0) > 0:
            yield
            return
        places = 1 + command.size // WORK_PER_PLACE
        entered = asyncio.get_running_loop().create_future()
        self._queue.append((entered, places))
        self._admit()
        try:
            await entered
            yield
        finally:
            if not entered.cancelled():
                self._free += places
                self._admit()

    def _admit(self) -> None:
        while self._queue and self._free > 0:
            entered, places = self._queue.popleft()
            if not entered.cancelled():
                self._free -= places
                entered.set_result(None)
