"""Report the locks and other grants of a function to the parent, so that its work never outlasts them.

The child renews these grants itself. If one is lost inside its `with` block, the child interrupts the function. But a
function can also stop the renewals: a coroutine may block its event loop, and a call in C may keep the GIL. The child
then cannot notice the loss either. So the guard always knows when the first lease ends, and each renewal moves
that deadline.

An interrupted function leaves its blocks at once, but its threads and subprocesses may continue until they are killed.
So these blocks release nothing. The parent closes their sessions when the child has no process left.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable

from coterie.api.schema.durations import roughly
from coterie.client.leases.grants import NumberedHold
from coterie.client.leases.holds import Hold, lock_lost
from coterie.client.leases.renewer import LeaseRenewer
from coterie.client.leases.session import SessionLease
from coterie.client.rpc.clock import now_ms
from coterie.launcher.children.job import ChildHold
from coterie.launcher.children.messages import INTERRUPT, InBlock, LostInBlock, UsesSession


class Grants:
    """The grants of one call of a function. Create and close it in the function's thread; any thread may use it.

    Args:
        job: the hold of the function's job.
        send: sends a message to the parent.
    """

    def __init__(self, job: ChildHold, send: Callable[[bytes], None]):
        self._job, self._send = job, send
        self._pid, self._thread = os.getpid(), threading.get_ident()
        self._sessions: set[SessionLease] = set()
        # By their lease, because thousands of blocks may share one session.
        self._blocks: dict[LeaseRenewer, dict[Hold, None]] = {}
        # Each client has its own thread, and an old deadline must not overtake a new one.
        self._lock = threading.RLock()
        self._is_closed = self._has_loss = False

    def close(self) -> None:
        """Report nothing more: the threads and tasks that a function leaves behind must not affect the next job."""
        with self._lock:
            self._is_closed = True
            if self._blocks:
                self._send(InBlock().encoded())

    @property
    def _is_fork(self) -> bool:
        """Check this before taking the lock, which stays taken in a fork if another thread had it."""
        return os.getpid() != self._pid

    # Sessions.

    def add_session(self, session: SessionLease) -> None:
        """Report a session to the parent, which closes it if this process ends before the job does."""
        if self._is_fork or session in self._sessions:
            return
        with self._lock:
            # A function may open thousands of sessions, one after the other.
            ended = {each for each in self._sessions if each.has_ended}
            self._sessions = (self._sessions - ended) | {session}
            if not self._is_closed:
                secrets = [each.secret for each in ended]
                self._send(UsesSession(secret=session.secret, ended=secrets).encoded())

    def need_parent(self, *, is_complete: bool) -> bool:
        """Return whether the cluster may still have grants of a function that has ended, which the parent must free.

        A complete function may leave a lock with an open session on purpose. But if its client was closed in an outage,
        nothing repeats that close. And a retry must not meet any lock of the attempt before it.
        """
        return any(
            each.may_have_grants and (each.state == "free" or not is_complete)
            for each in self._sessions
        )

    # Blocks.

    def add_block(self, hold: Hold) -> None:
        """Stop the function if the grant of this `with` block is lost. Another job may then get it."""
        if self._is_fork:
            return
        hold.watch_block(self)
        with self._lock:
            holds = self._blocks.setdefault(hold.renewer, {})
            holds[hold] = None
            if len(holds) == 1:
                hold.renewer.on_renewal.add(self._report_deadline)
                self._report_deadline()

    def on_end(self, hold: Hold) -> None:
        """Forget a block whose grant is released or lost."""
        if self._is_fork:
            return
        with self._lock:
            # A turn has no session that the parent could close.
            if (self._has_loss or self._job.is_signalled) and isinstance(hold, NumberedHold):
                hold.leave_to_session()
            holds = self._blocks.get(hold.renewer, {})
            holds.pop(hold, None)
            if not holds:
                self._blocks.pop(hold.renewer, None)
                hold.renewer.on_renewal.discard(self._report_deadline)
                self._report_deadline()

    def on_loss(self, hold: Hold) -> None:
        """Interrupt the function, and let the guard kill it soon."""
        if self._is_fork:
            return
        with self._lock:
            if self._is_closed:
                return
            self._has_loss = True
            # A revocation comes before the end of the lease.
            kill_at_ms = min(_kill_at_ms(hold), now_ms() + hold.lease.margin_ms // 2)
            self._send(LostInBlock(detail=hold.loss().detail, kill_at_ms=kill_at_ms).encoded())
        # The function may have found the loss itself, and return before the signal of the guard arrives.
        if threading.get_ident() != self._thread:
            signal.pthread_kill(self._thread, INTERRUPT)
        elif self._job.raise_in_function is not None:
            # This is an `async with` block, which cancels its task. A second cancellation would end the clean-up.
            self._job.is_signalled = self._job.has_warned = True
            self._job.raise_in_function = None

    def _report_deadline(self) -> None:
        with self._lock:
            if self._is_closed:
                return
            oldest_holds = (next(iter(holds)) for holds in self._blocks.values())
            first = min(oldest_holds, key=_kill_at_ms, default=None)
            self._send((InBlock() if first is None else _in_block(first)).encoded())


def _kill_at_ms(hold: Hold) -> int:
    """Return when to kill the function if its lease is not renewed.

    The function may wait for a thread or a subprocess, which no exception stops. The cluster can grant the lock
    again one margin after the lease is lost, so the kill has to come before that.
    """
    lease = hold.lease
    # A client can have another clock than the guard.
    return now_ms() + (lease.lost_at_ms - hold.renewer.clock()) + lease.margin_ms // 2


def _in_block(hold: Hold) -> InBlock:
    lease, grant = hold.lease, hold.grant
    why = (
        f"it was not renewed for {roughly(lease.ttl_ms - lease.margin_ms)}, because the job's process or its event loop "
        "was blocked; unless the worker was paused, move blocking calls out of coroutines, and calls that hold the GIL "
        "into another process, or use a session with a longer ttl"
    )
    loss = lock_lost(hold.kind, hold.name, None if grant is None else grant.token, why)
    return InBlock(detail=loss.detail, kill_at_ms=_kill_at_ms(hold))
