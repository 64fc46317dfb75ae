"""The releases that a child postpones after an exception, because its attempt may fail and leave work running.

The event loop of a hold may be blocked or closed by then, and so may its client. So these releases are sent from
whichever thread needs them.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from coterie.client.leases.holds import Hold, SendRelease
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG, Connection, gather_in_this_loop
from coterie.errors import CoterieError

# A function that fails needs less than this from its block to its end.
DELAY_MS = 250
# The releases that are due within this time share a thread and a connection.
STEP_MS = 50


class _Release(NamedTuple):
    connection: Connection
    send: SendRelease
    due_ms: int


class PostponedReleases:
    """Sends each release after `DELAY_MS`, or earlier on request. Any thread may use it.

    Args:
        lock: protects the state of this object and of its user.
        may_send: called with that lock before the releases of some holds are sent, and whether they are only due.
            If it returns False, they wait for a later request.
    """

    def __init__(self, lock: threading.RLock, may_send: Callable[[list[Hold], bool], bool]):
        self._lock, self._may_send = lock, may_send
        self._unconfirmed: dict[Hold, _Release] = {}
        # Those that the timer has not looked at, in the order of their times.
        self._waiting: dict[Hold, None] = {}
        self._timer: threading.Timer | None = None

    def __bool__(self) -> bool:
        return bool(self._unconfirmed)

    def add(self, hold: Hold, connection: Connection, send: SendRelease) -> None:
        """Postpone a release, unless it is postponed already."""
        with self._lock:
            if hold not in self._unconfirmed:
                self._unconfirmed[hold] = _Release(connection, send, now_ms() + DELAY_MS)
                self._waiting[hold] = None
                self._start_timer()

    async def send_now(self, names: Collection[str] | None, timeout_ms: int) -> None:
        """Send the releases of the objects with these names, or all.

        Raises:
            TimeoutError: the cluster has not responded in time.
        """
        with self._lock:
            holds = [
                each
                for each in self._unconfirmed
                if names is None or any(name in names for name in each.names)
            ]
            releases = self._take(holds, is_due=False)
        if releases:
            async with asyncio.timeout(timeout_ms / 1_000):
                await self._send(releases)

    def _take(self, holds: list[Hold], *, is_due: bool) -> dict[Hold, _Release]:
        for hold in holds:
            self._waiting.pop(hold, None)
        if not holds or not self._may_send(holds, is_due):
            return {}
        return {each: self._unconfirmed[each] for each in holds}

    def _start_timer(self) -> None:
        if self._waiting and self._timer is None:
            left_ms = self._unconfirmed[next(iter(self._waiting))].due_ms - now_ms()
            timer = threading.Timer(max(STEP_MS, left_ms) / 1_000, self._on_timer)
            timer.daemon = True
            # While Python exits, it starts no thread. The parent then frees the grants.
            with suppress(RuntimeError):
                timer.start()
                self._timer = timer

    def _on_timer(self) -> None:
        with self._lock:
            due = [each for each in self._waiting if self._unconfirmed[each].due_ms <= now_ms()]
            releases, self._timer = self._take(due, is_due=True), None
            self._start_timer()
        if releases:
            asyncio.run(self._send(releases))

    async def _send(self, releases: dict[Hold, _Release]) -> None:
        async def send(hold: Hold, connection: Connection) -> None:
            try:
                await releases[hold].send(connection)
            except CoterieError as error:
                # It stays unconfirmed, so the parent frees it after this job.
                LOG.warning('cannot release %s "%s": %s', hold.kind, hold.name, error)
            else:
                with self._lock:
                    self._unconfirmed.pop(hold, None)
                    self._waiting.pop(hold, None)

        await gather_in_this_loop(
            (release.connection, partial(send, hold)) for hold, release in releases.items()
        )
