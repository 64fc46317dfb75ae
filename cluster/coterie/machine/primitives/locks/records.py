"""Holders and queues of all locks. `locks.py` and `multilocks.py` decide about grants."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import ClassVar, TypeAlias

import msgspec
from sortedcontainers import SortedList

from coterie.api.locks import GrantEnd, LockGranted, LockHeld
from coterie.api.schema.base import NotHolder, Refusal, StaleToken
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.names import Names
from coterie.machine.kernel.primitive import Grant
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry, put_in_order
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
    """A request for one lock."""

    kind: ClassVar[str] = KIND

    session: str
    shared: bool
    priority: int
    note: str | None = None


@dataclass(slots=True, eq=False)
class MultiLockWait(QueueEntry):
    """A request for several locks, which is in the queue of each.

    Attributes:
        locks: (name, shared, lock), by name. `name` is the first one.
        principal: of its session.
        is_queued: it is in the queues.
    """

    kind: ClassVar[str] = KIND

    session: str
    priority: int
    locks: tuple[tuple[str, bool, Lock], ...]
    principal: str
    is_queued: bool = False

    @property
    def wants(self) -> Wants:
        """The requested locks and modes."""
        return tuple((name, shared) for name, shared, _ in self.locks)

    @property
    def names(self) -> tuple[str, ...]:
        """Names of the requested locks."""
        return tuple(name for name, _, _ in self.locks)

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Return (name, position) for each lock."""
        for name, _, lock in self.locks:
            yield name, rank_of(lock, self.priority, self.arrival) + 1


LockEntry: TypeAlias = LockQueueEntry | MultiLockWait
Wants: TypeAlias = tuple[tuple[str, bool], ...]
"""(name, shared), sorted by name, each name once."""


class Lock(msgspec.Struct, eq=False):
    """A lock with holders or waiters.

    Attributes:
        holders: by token, in order of grant; more than one only if all are shared.
        queue: (priority, arrival, entry), sorted. If the lock is free, the first entry also waits for
            other locks.
        entries: entries for this lock only, by session; None until there was one.
        multis: entries for several locks, by session and arrival; None if there are none.
    """

    name: str
    holders: dict[int, LockGrant]
    queue: list[tuple[int, int, LockEntry]]
    entries: dict[str, LockQueueEntry] | None = None
    multis: dict[str, dict[int, MultiLockWait]] | None = None


class LockTable:
    """All locks with holders or waiters.

    Attributes:
        waiters: number of entries in all queues; one for several locks counts in each queue.
        candidates: entries for several locks whose session was granted one of these by another request.
        contended: (negative length of the queue, name) of the locks with waiters, sorted.
        history: grants that have ended.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.by_name: dict[str, Lock] = {}
        self.names = Names()
        self.waiters = 0
        self.candidates: dict[int, MultiLockWait] = {}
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

    def own(self, session: Session, name: str) -> LockGrant | None:
        """Return the grant of a session; None if it does not hold the lock."""
        token = session.owned.get((KIND, name, ""))
        return None if token is None else self.by_name[name].holders[token]

    def grant(
        self, lock: Lock, session: Session, name: str, shared: bool, note: str | None = None
    ) -> LockGranted:
        """Add a grant. The caller has checked that it is compatible."""
        core = self._core
        token = core.tokens.next()
        lock.holders[token] = LockGrant(session.id, token, shared, core.now_ms, note, core.wall_ms)
        session.add_grant((KIND, name, ""), token)
        if note is not None:
            session.count_note(KIND, note, 1)
        core.events.append(Event("granted", KIND, name, session.id, token))
        if lock.multis is not None and session.id in lock.multis:
            # These requests may be complete now, even if they are not the first in this queue.
            self.candidates.update(lock.multis[session.id])
            core.mark_dirty(KIND, name)
        return LockGranted(name, session.id, token, shared)

    def upgrade(
        self, lock: Lock, session: Session, token: int, note: str | None = None
    ) -> LockGranted:
        """Replace the shared grant with this token by an exclusive one."""
        self.end(lock, token, session, "upgraded")
        granted = self.grant(lock, session, lock.name, False, note)
        # The client relies on the shared grant, so a cancel must not release the lock.
        self._core.granted_again(granted.token)
        if session.revoked and token in session.revoked:
            revoked, owned_key = session.revoked[token]
            self._core.revoke(Grant(session, owned_key, granted.token), revoked.reason)
        return granted

    def serve(self, lock: Lock, entry: LockQueueEntry, session: Session) -> None:
        """Remove an entry from its queue, and grant the lock. The caller has checked that it is compatible."""
        self.remove(lock, entry)
        own = self.own(session, lock.name)
        if own is None:
            granted = self.grant(lock, session, lock.name, entry.shared, entry.note)
        elif is_enough(own, entry.shared):
            self._core.granted_again(own.token)
            granted = LockGranted(lock.name, session.id, own.token, own.shared)
        else:
            # It has waited for exclusive mode since before it was granted shared mode.
            granted = self.upgrade(lock, session, own.token, entry.note)
        self._core.grant(entry, granted)

    def end(self, lock: Lock, token: int, session: Session, why: GrantEnd) -> None:
        """Move a grant to the history."""
        core, grant = self._core, lock.holders.pop(token)
        row = self.row(lock.name, grant, session, core.wall_ms, why)
        if grant.note is not None:
            session.count_note(KIND, grant.note, -1)
        size = text_bytes(lock.name, session.name, grant.note) if session.principal else 0
        held_ms = core.now_ms - grant.since_ms
        self.history.add(row, held_ms, size)
        core.tallies.held[KIND].add(held_ms)

    def row(
        self, name: str, grant: LockGrant, session: Session, to_ms: int, why: GrantEnd | None
    ) -> Row:
        """Return a grant as the history stores it."""
        # The estimate is late by the time without a leader, in which cluster time stands still.
        from_ms = grant.wall_ms or max(0, self._core.wall_ms - self._core.now_ms + grant.since_ms)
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
        if session.owned.get((KIND, name, "")) == token:
            return None
        lock = self.by_name.get(name)
        if lock is None or not lock.holders or token in lock.holders:
            return NotHolder(name, session.id)
        return StaleToken(name, token, newest(lock))

    def release(self, name: str, token: int, session: Session) -> None:
        """Release a grant at the request of its session."""
        session.remove_grant((KIND, name, ""))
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

    def enter(self, lock: Lock, entry: LockEntry) -> None:
        """Add an entry to the queue of a lock."""
        if isinstance(entry, LockQueueEntry):
            if lock.entries is None:
                lock.entries = {}
            lock.entries[entry.session] = entry
        else:
            if lock.multis is None:
                lock.multis = {}
            put_in_order(lock.multis.setdefault(entry.session, {}), entry)
        rank = rank_of(lock, entry.priority, entry.arrival)
        lock.queue.insert(rank, (entry.priority, entry.arrival, entry))
        self._count(lock, 1)

    def remove(self, lock: Lock, entry: LockEntry) -> None:
        """Remove an entry from the queue of a lock. The caller grants what this makes possible."""
        if isinstance(entry, LockQueueEntry):
            assert lock.entries is not None
            del lock.entries[entry.session]
        else:
            assert lock.multis is not None
            del lock.multis[entry.session][entry.arrival]
            if not lock.multis[entry.session]:
                del lock.multis[entry.session]
            if not lock.multis:
                lock.multis = None
        del lock.queue[rank_of(lock, entry.priority, entry.arrival)]
        self._count(lock, -1)

    def _count(self, lock: Lock, added: int) -> None:
        """Update `waiters` and `contended` after a change of a queue."""
        self.waiters += added
        length = len(lock.queue)
        if length != added:
            self.contended.remove((added - length, lock.name))
        if length:
            self.contended.add((-length, lock.name))

    def refusal(self, lock: Lock, name: str, session: str, rank: int) -> LockHeld:
        """Return the refusal for a session that would be at this rank of the queue, from 0."""
        others = (grant for grant in lock.holders.values() if grant.session != session)
        holder = next(others, None)
        own = int(lock.entries is not None and session in lock.entries)
        if lock.multis is not None:
            own += len(lock.multis.get(session, ()))
        return LockHeld(
            name=name,
            holder=None if holder is None else holder.session,
            held_for_ms=0 if holder is None else self._core.now_ms - holder.since_ms,
            holder_token=None if holder is None else holder.token,
            queue_length=len(lock.queue) - own,
            position=rank + 1,
            holder_note=None if holder is None else holder.note,
        )


def is_enough(own: LockGrant | None, shared: bool) -> bool:
    """Return whether a grant covers a request for this mode."""
    return own is not None and (shared or not own.shared)


def is_compatible(lock: Lock, shared: bool) -> bool:
    """Return whether the lock can have another holder in this mode."""
    return not lock.holders or (shared and next(iter(lock.holders.values())).shared)


def is_alone(lock: Lock, session: str) -> bool:
    """Return whether a session is the only holder."""
    return len(lock.holders) == 1 and next(iter(lock.holders.values())).session == session


def newest(lock: Lock) -> int:
    """Return the newest token of a lock with holders."""
    return next(reversed(lock.holders))


def rank_of(lock: Lock, priority: int, arrival: int) -> int:
    """Return the number of entries ahead of (priority, arrival)."""
    return bisect_left(lock.queue, (priority, arrival))
