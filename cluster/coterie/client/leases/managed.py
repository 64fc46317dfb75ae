"""The session of `client.lock`, `client.semaphore` and `client.claim`."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import Callable

from coterie.client.leases.lease import LeaseState
from coterie.client.leases.session import SessionLease
from coterie.errors import Timeout


class ManagedSession:
    """A session that is opened at its first use, and replaced when it is lost or the process has forked.

    Attributes:
        lease: the newest session; it may not be open.
    """

    def __init__(self, new_lease: Callable[..., SessionLease]) -> None:
        self._new_lease = new_lease
        self.lease = new_lease()
        self._opening: tuple[int, asyncio.Task[None]] | None = None

    async def current(self, timeout_s: float | None = None) -> SessionLease:
        """Return an open session. Callers at the same time share the request that opens one."""
        self.lease.connection.ensure_open()
        if self.lease.state in {"free", "lost"}:
            if self._opening is None or self._opening[0] != os.getpid() or self._opening[1].done():
                task = self.lease.connection.in_background(self._open())
                # All callers may have been cancelled.
                task.add_done_callback(lambda _: task.cancelled() or task.exception())
                self._opening = os.getpid(), task
            opening = self._opening[1]
            await asyncio.wait({opening}, timeout=timeout_s)
            if not opening.done():
                raise Timeout(
                    "the session was lost, and the cluster has opened no new session in time; "
                    "check it with: coterie status"
                )
            if not opening.cancelled():
                opening.result()
            self.lease.connection.ensure_open()
        return self.lease

    async def _open(self) -> None:
        def on_state(state: LeaseState) -> None:
            if state == "lost" and (lost := reference()) is not None:
                lost.connection.until_closed(lost.close_when_unused())

        lease = self._new_lease(on_state=on_state)
        # The session must end if the client is garbage-collected.
        reference = weakref.ref(lease)
        await lease.open(None)
        self.lease = lease
