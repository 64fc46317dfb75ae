"""Holders and queues of all locks. `locks.py` decides about grants."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import ClassVar

import msgspec
from sortedcontainers import SortedList

from coterie.api.locks import GrantEnd, LockGranted, LockHeld
from coterie.api.schema.base import NotHolder, Refusal, StaleToken
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.names import Names
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry
from coterie.machine.primitives.locks.history import GrantHistory, Row

KIND = "lock"


class LockGrant(msgspec.Struct, eq=False, gc=False):
    """A session holds a lock. `wall_ms` is the time of the grant; 0 if it comes from a snapshot."""

    session: str
    token: int
    shared: bool
    since_ms: int
    note: str | None = None
    wall_ms: int = 0


@dataclass(slots=True, eq=False)
class LockQueueEntry(QueueEntry):
    """An acquire that waits, in the queue of each of its locks.

    Attributes:
        locks: the lock and whether it is wanted in shared mode, in order of name. `name` is the first one.
        is_several: it is for several locks, even if it names only one, and has their kind of outcome.
        principal: the principal of its session.
    """

    kind: ClassVar[str] = KIND

    session: str
    priority: int
    note: str | None
    locks: tuple[tuple[Lock, bool], ...]
    is_several: bool
    principal: str

    @property
    def names(self) -> tuple[str, ...]:
        """Names of the requested locks."""
        return tuple([lock.name for lock, _ in self.locks])

    @property
    def queue_count(self) -> int:
        return len(self.locks)

    def is_shared(self, lock: Lock) -> bool:
        """Return whether it wants one of its locks in shared mode."""
        return next(shared for own, shared in self.locks if own is lock)

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Return (name, position) for each lock."""
        for lock, _ in self.locks:
            yield lock.name, rank_of(lock, self.priority, self.arrival) + 1


class Lock(msgspec.Struct, eq=False):
    """A lock with holders or waiters.

    Attributes:
        holders: the holders by token, in order of grant; more than one only if all are shared.
        queue: (priority, arrival, entry), sorted. If the lock is free, the first entry also waits for
            other locks.
    """

    name: str
    holders: dict[int, LockGrant]
    queue: list[tuple[int, int, LockQueueEntry]]


class LockTable:
    """All locks with holders or waiters.

    Attributes:
        waiters: number of entries in all queues; one for several locks counts in each queue.
        several: the number of entries for several locks, by session.
        contended: (negative length of the queue, name) of the locks with waiters, sorted.
        history: grants that have ended.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.by_name: dict[str, Lock] = {}
        self.names = Names()
        self.waiters = 0
        self.several: dict[str, int] = {}
        self.contended = SortedList()
        self.history = GrantHistory()

    def __iter__(self) -> Iterator[tuple[str, Lock]]:
        """Iterate in order of name."""
        return ((name, self.by_name[name]) for name in self.names)

    def new(self, name: str) -> Lock:
        """Add a free lock."""
        self.by_name[name] = lock = Lock(name, {}, [])
        self.names.add(name)
        return lock

    def ensure(self, name: str) -> Lock:
        """Return a lock; add it if it has no holders and no waiters."""
        return self.by_name.get(name) or self.new(name)

    def forget(self, name: str) -> None:
        """Remove a lock without holders and waiters."""
        del self.by_name[name]
        self.names.remove(name)

    def grant(
        self, lock: Lock, session: Session, shared: bool, note: str | None = None
    ) -> LockGranted:
        """Add a grant. The caller has checked that it is compatible."""
        core, name = self._core, lock.name
        token = core.tokens.next()
        lock.holders[token] = LockGrant(session.id, token, shared, core.now_ms, note, core.wall_ms)
        session.add_grant(owned(name, token), token)
        if note is not None:
            session.count_note(KIND, note, 1)
        core.events.append(Event("granted", KIND, name, session.id, token))
        return LockGranted(name, session.id, token, shared)

    def end(self, lock: Lock, token: int, session: Session, why: GrantEnd) -> None:
        """Move a grant to the history."""
        core, grant = self._core, lock.holders.pop(token)
        row = self.row(lock.name, grant, session, core.wall_ms, why)
        if grant.note is not None:
            session.count_note(KIND, grant.note, -1)
        size = text_bytes(lock.name, session.name, grant.note)
        held_ms = core.now_ms - grant.since_ms
        self.history.add(row, held_ms, size, core.accounts.quota)
        core.tallies.held[KIND].add(held_ms)

    def row(
        self, name: str, grant: LockGrant, session: Session, to_ms: int, why: GrantEnd | None
    ) -> Row:
        """Return a grant as the history stores it."""
        core = self._core
        from_ms = grant.wall_ms or max(
            0, core.wall_ms - core.outages.age_ms(grant.since_ms, core.now_ms)
        )
        return (
            grant.token,
            name,
            from_ms,
            to_ms,
            session.id,
            session.name,
            grant.shared,
            grant.note,
            why,
        )

    def refuse_release(self, name: str, token: int, session: Session) -> Refusal | None:
        """Return the refusal unless the session holds the lock under this token."""
        if owned(name, token) in session.owned:
            return None
        lock = self.by_name.get(name)
        if lock is None or not lock.holders or token in lock.holders:
            return NotHolder(name, session.id)
        return StaleToken(name, token, newest(lock))

    def release(self, name: str, token: int, session: Session) -> None:
        """Release a grant at the request of its session."""
        session.remove_grant(owned(name, token))
        self.take(name, token, session, "released")
        self._core.events.append(Event("released", KIND, name, session.id, token))

    def take(self, name: str, token: int, session: Session, why: GrantEnd) -> None:
        """Remove a grant, and the lock if it has no other holders and no waiters."""
        lock = self.by_name[name]
        self.end(lock, token, session, why)
        if lock.queue:
            self._core.mark_dirty(KIND, name)
        elif not lock.holders:
            self.forget(name)

    def enter(self, entry: LockQueueEntry) -> None:
        """Add an entry to its queues."""
        for lock, _ in entry.locks:
            rank = rank_of(lock, entry.priority, entry.arrival)
            lock.queue.insert(rank, (entry.priority, entry.arrival, entry))
            self._count(lock, 1)
        if entry.is_several:
            self._count_several(entry, 1)

    def remove(self, entry: LockQueueEntry) -> None:
        """Remove an entry from its queues, whose next entries are examined before the next step."""
        for lock, _ in entry.locks:
            del lock.queue[rank_of(lock, entry.priority, entry.arrival)]
            self._count(lock, -1)
            if lock.queue:
                self._core.mark_dirty(KIND, lock.name)
        if entry.is_several:
            self._count_several(entry, -1)

    def _count_several(self, entry: LockQueueEntry, sign: int) -> None:
        # It keeps its locks in the table, even those that are free.
        self._core.accounts.change(entry.principal, KIND, sign * len(entry.locks), 0)
        if number := self.several.pop(entry.session, 0) + sign:
            self.several[entry.session] = number

    def _count(self, lock: Lock, added: int) -> None:
        """Update `waiters` and `contended` after a change of a queue."""
        self._core.budget.spend(5)
        self.waiters += added
        length = len(lock.queue)
        if length != added:
            self.contended.remove((added - length, lock.name))
        if length:
            self.contended.add((-length, lock.name))

    def refusal(self, lock: Lock, priority: int, arrival: int) -> LockHeld:
        """Return the refusal for an acquire that has this place in the queue, or would have it."""
        holder, rank = next(iter(lock.holders.values()), None), rank_of(lock, priority, arrival)
        is_queued = rank < len(lock.queue) and lock.queue[rank][1] == arrival
        return LockHeld(
            name=lock.name,
            holder=None if holder is None else holder.session,
            held_for_ms=0 if holder is None else self._core.now_ms - holder.since_ms,
            holder_token=None if holder is None else holder.token,
            queue_length=len(lock.queue) - is_queued,
            position=rank + 1,
            holder_note=None if holder is None else holder.note,
        )


def owned(name: str, token: int) -> Owned:
    """Return the key of a grant in `Session.owned`."""
    return KIND, name, str(token)


def is_open(lock: Lock, shared: bool, priority: int, arrival: int) -> bool:
    """Return whether the lock could be granted to an acquire with this place in the queue."""
    return rank_of(lock, priority, arrival) == 0 and is_compatible(lock, shared)


def is_compatible(lock: Lock, shared: bool) -> bool:
    """Return whether the lock can have another holder in this mode."""
    return not lock.holders or (shared and next(iter(lock.holders.values())).shared)


def newest(lock: Lock) -> int:
    """Return the newest token of a lock with holders."""
    return next(reversed(lock.holders))


def rank_of(lock: Lock, priority: int, arrival: int) -> int:
    """Return the number of entries ahead of (priority, arrival)."""
    return bisect_left(lock.queue, (priority, arrival))
