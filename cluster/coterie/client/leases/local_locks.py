"""Locks between the tasks and threads of one session.

The cluster grants a lock again to the session that holds it, so the users of a session exclude each other
here. They are admitted in order of arrival: one writer, or any number of readers that use the same grant.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import dropwhile, takewhile
from typing import Any

from coterie.client.leases.held import Grant
from coterie.client.leases.renewer import caller
from coterie.client.rpc.running_attempt import wake
from coterie.errors import NotReentrant

# How often a reader checks whether the writers ahead have given up. A reader that does not wait has this
# time too, because the request of another reader may be in progress.
READER_CHECK_S = 1.0

# An object that identifies the context, and a token that is valid in this context only.
_CONTEXT: ContextVar[tuple[object, Any]] = ContextVar("context", default=(None, None))


def identify_context() -> None:
    """Give the context of the current thread an identity, before it acquires something.

    A pool thread of a web framework serves many requests, each in a copy of a context. If one of them holds
    a lock, the next one is not the holder, and has to wait.
    """
    identity, token = _CONTEXT.get()
    try:
        _CONTEXT.reset(token)
    except (TypeError, ValueError, RuntimeError):
        # The context is new, or a copy.
        identity = object()
    _CONTEXT.set((identity, _CONTEXT.set((None, None))))


@dataclass(slots=True, eq=False)
class _Entry:
    """A holder or a waiter. `offered` is a grant that arrived while it was waiting."""

    user: weakref.ref[Any] | None
    is_reader: bool
    until_ms: int = 0
    offered: Grant | None = None
    woken: asyncio.Future[None] | None = None
    context: object = field(default_factory=lambda: _CONTEXT.get()[0])

    def belongs_to(self, user: object) -> bool:
        return self.user is not None and self.user() is user and self.context is _CONTEXT.get()[0]

    def wake(self) -> None:
        if self.woken is not None:
            wake(self.woken)


class LocalLock:
    """The holders and waiters of one name.

    Attributes:
        shared: the grant of the holders, if more readers may use it.
    """

    __slots__ = ("holders", "queue", "shared")

    def __init__(self) -> None:
        self.holders: set[_Entry] = set()
        self.queue: deque[_Entry] = deque()
        self.shared: Grant | None = None

    def first_readers(self) -> Iterator[_Entry]:
        """Iterate over the waiters that are ahead of all writers."""
        return takewhile(lambda entry: entry.is_reader, self.queue)

    def deadlines(self, *, is_contended: bool) -> list[int]:
        """Return the deadlines of the waiters that need a holder to release. Any thread may call this.

        Args:
            is_contended: the lock has waiters in the cluster, so no further reader is admitted.
        """
        holders = [each for each in tuple(self.holders) if each.user is not None]
        may_join = not is_contended and all(holder.is_reader for holder in holders)
        waiters = dropwhile(
            lambda entry: entry.is_reader and (may_join or entry.offered), tuple(self.queue)
        )
        return [entry.until_ms for entry in waiters] if holders else []

    def wake_due(self, now_ms: int) -> None:
        """Wake the waiters whose deadlines have passed, after a test has advanced the clock."""
        for entry in self.queue:
            if entry.until_ms <= now_ms:
                entry.wake()

    def admit(self) -> None:
        """Admit the first waiter if there is no holder."""
        if self.queue and not self.holders:
            self.holders.add(first := self.queue.popleft())
            first.wake()


class LocalHold:
    """One use of a local lock by the current task or thread. It must be released, even if it only waited.

    Attributes:
        joined: the grant of other readers that it uses; None if it has to request one.

    Raises:
        RuntimeError: the current task or thread holds the lock, and would wait for itself.
    """

    __slots__ = ("_entry", "_lock", "_locks", "_name", "joined")

    def __init__(
        self, locks: dict[str, LocalLock], name: str, description: str, *, is_reader: bool
    ) -> None:
        self._locks, self._name = locks, name
        lock, user = locks.setdefault(name, LocalLock()), caller()
        if any(each.belongs_to(user) for each in lock.holders):
            kind = "task" if asyncio.isfuture(user) else "thread"
            raise NotReentrant(
                f"this {kind} already holds the {description}; it is not reentrant, so release it "
                "first, also if it was lost"
            )
        self._lock, self._entry = lock, _Entry(weakref.ref(user), is_reader)
        self.joined: Grant | None = None
        lock.queue.append(self._entry)
        lock.admit()

    async def acquire(
        self, until_ms: int, clock: Callable[[], int], may_join: Callable[[Grant], Awaitable[bool]]
    ) -> bool:
        """Wait until it is admitted; return False if `clock` reaches `until_ms` first.

        Args:
            may_join: returns whether the cluster would admit another reader beside this grant.
        """
        lock, entry, loop = self._lock, self._entry, asyncio.get_running_loop()
        entry.until_ms, earliest_end = until_ms, loop.time()
        if entry.is_reader and lock.shared is None and all(one.is_reader for one in lock.holders):
            earliest_end += READER_CHECK_S
        while entry not in lock.holders:
            entry.woken = loop.create_future()
            if (grant := lock.shared) is not None and entry in lock.first_readers():
                is_allowed = entry.offered is grant or await may_join(grant)
                # No `await` from here on: the grant is released when its last user leaves.
                if is_allowed and lock.shared is grant:
                    lock.queue.remove(entry)
                    lock.holders.add(entry)
                    self.joined = grant
                    break
            left_s = max((until_ms - clock()) / 1_000, earliest_end - loop.time())
            if left_s <= 0 and not entry.woken.done():
                return False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(
                    min(left_s, READER_CHECK_S) if entry.is_reader else left_s
                ):
                    await entry.woken
        return True

    def share(self, grant: Grant) -> None:
        """Let other readers use a new grant, if this is a reader."""
        if self._entry.is_reader and self.joined is None:
            self._lock.shared = grant
            for entry in self._lock.first_readers():
                entry.offered = grant
                entry.wake()

    def stop_sharing(self) -> None:
        """Admit no more readers to the grant."""
        self._lock.shared = None

    def leave_to_others(self) -> bool:
        """Release it if other readers still use the grant; otherwise stop sharing, and return False."""
        if len(self._lock.holders) > 1:
            self.release()
            return True
        self.stop_sharing()
        return False

    def disown(self) -> None:
        """Keep the lock, but not for the task or thread that acquired it."""
        self._entry.user = None

    def release(self) -> None:
        """Leave the lock or its queue."""
        lock = self._lock
        if self._entry in lock.holders:
            lock.holders.remove(self._entry)
        else:
            lock.queue.remove(self._entry)
        lock.admit()
        if not lock.holders:
            del self._locks[self._name]
