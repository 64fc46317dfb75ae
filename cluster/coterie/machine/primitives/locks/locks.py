"""Locks: exclusive or shared, with a fair queue and a fencing token for each grant.

Waiters are in order of priority, then arrival. A request is granted at once only if it is compatible
with the holders, and no waiter is ahead of it. When the first waiter is granted the lock, compatible
ones directly after it are, too.

A session that holds the lock in shared mode can upgrade to exclusive mode, under a new token, if there
are no other holders and waiters. Otherwise the request is refused even if it would wait: two upgrades
would wait for each other forever. (A session that already waited for exclusive mode when it was
granted shared mode continues to wait.)

`multilocks.py` has the requests for several locks. Because of these, a free lock can have waiters.
Source: Gray & Cheriton (leases); Chubby (sequencers); Courtois et al. (readers and writers).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from coterie.api import limits
from coterie.api.locks import (
    AcquireLock,
    GrantEnd,
    LockGranted,
    LockHeld,
    LockHolder,
    LockReleased,
    LocksGranted,
    LocksHeld,
    LockView,
    LockWaiter,
    ReleaseLock,
    mode_of,
)
from coterie.api.schema.base import Outcome, QueueFull, Refusal
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import (
    Blocker,
    Check,
    Grant,
    Layout,
    Primitive,
    Record,
    Table,
    WeightedRows,
    target_in,
)
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.waits import Parked, QueueEntry
from coterie.machine.primitives.locks.multilocks import MultiLocks
from coterie.machine.primitives.locks.queries import LockQueries
from coterie.machine.primitives.locks.records import (
    KIND,
    Lock,
    LockEntry,
    LockGrant,
    LockQueueEntry,
    LockTable,
    MultiLockWait,
    is_alone,
    is_compatible,
    is_enough,
    newest,
    rank_of,
)


class _GrantRecord(Record):
    name: str
    session: str
    token: int
    shared: bool
    since_ms: int
    note: str | None = None


class _EntryRecord(Record):
    name: str
    session: str
    shared: bool
    priority: int
    arrival: int
    since_ms: int
    note: str | None = None


_GRANT = Layout(_GrantRecord, LockGrant, derived=("wall_ms",))
_ENTRY = Layout(_EntryRecord, LockQueueEntry, derived=("parked",))


class Locks(Primitive):
    """All locks with holders or waiters. Free locks are not stored."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._table = LockTable(core)
        self._by_name = self._table.by_name
        self.names = self._table.names
        self.queries = LockQueries(core, self._table)
        self._multi = MultiLocks(core, self._table)
        self.handlers = {
            AcquireLock: self.acquire,
            ReleaseLock: self.release,
            **self._multi.handlers,
        }
        self.refreshers = {LockGranted: self._refresh, LocksGranted: self._refresh}
        target = target_in(KIND, "name")
        self.checks = {
            AcquireLock: Check(target, self._refuse_acquire),
            ReleaseLock: Check(target, self._refuse_release),
        }
        self.tables = (
            Table("lock grants", _GrantRecord, self._dump_grants, self._load_grants),
            self._multi.snapshot_table,
            Table("lock places", _EntryRecord, self._dump_entries, self._load_entries),
        )

    @property
    def waiters(self) -> int:
        """Number of entries in all queues; one for several locks counts in each queue."""
        return self._table.waiters

    # Commands.

    def acquire(self, command: AcquireLock, _: RequestId) -> Outcome | Parked:
        """Grant the lock, let the request wait, or refuse it.

        A session that holds the lock in this mode or a stronger one gets the same grant. If it waits
        already, the earlier mode, priority and note remain.
        """
        refusal = self._refuse_acquire(command)
        if refusal is not None and type(refusal) is not LockHeld:
            return refusal
        core, table, name, shared = self._core, self._table, command.name, command.shared
        session, lock = core.holder(command.session), self._by_name.get(name)
        if lock is None:
            core.kept_positions.forget_first((session.id, KIND, name), core.now_ms)
            return table.grant(table.new(name), session, name, shared, command.note)
        own = table.own(session, name)
        if own is not None and is_enough(own, shared):
            core.granted_again(own.token)
            return LockGranted(name, session.id, own.token, own.shared)
        arrival, since_ms = core.arrival(session.id, KIND, name)
        if own is not None:
            if refusal is None:
                return table.upgrade(lock, session, own.token, command.note)
            # An upgrade never waits, so its position is not that of an entry of the session.
            return table.refusal(lock, name, session.id, rank_of(lock, command.priority, arrival))
        if refusal is None:
            core.kept_positions.forget(arrival)
            return table.grant(lock, session, name, shared, command.note)
        if command.wait_ms <= 0:
            return refusal
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        entry = None if lock.entries is None else lock.entries.get(session.id)
        if entry is None:
            if len(lock.queue) >= limits.WAITERS_PER_LOCK_MAX:
                return QueueFull("waiters of a lock", limits.WAITERS_PER_LOCK_MAX)
            entry = LockQueueEntry(
                name, session.id, arrival, since_ms, shared, command.priority, command.note
            )
            table.enter(lock, entry)
        return core.park(entry, command.wait_ms)

    def release(self, command: ReleaseLock, _: RequestId) -> LockReleased | Refusal:
        """Release the lock, if the session holds it under this token."""
        if (refusal := self._refuse_release(command)) is not None:
            return refusal
        self._table.release(command.name, command.token, self._core.holder(command.session))
        return LockReleased(command.name)

    # The interface of primitives.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release the grant of a session that has ended, or one that is taken by force."""
        name = owned_key[1]
        why: GrantEnd = "expired" if session.has_expired else "closed"
        self._table.take(
            name, token, session, "revoked" if self._core.sessions.get(session.id) else why
        )
        self._core.events.append(Event("lost", KIND, name, session.id, token))

    def revocable(self, name: str) -> Iterator[Grant]:
        """Iterate over the grants of a lock."""
        lock = self._by_name.get(name)
        for token, grant in () if lock is None else lock.holders.items():
            yield Grant(self._core.holder(grant.session), (KIND, name, ""), token)

    def is_in_use(self, session: Session, owned_key: Owned, token: int) -> bool:
        """Return whether a session holds a revoked lock, perhaps with the token of an upgrade."""
        return session.owned.get(owned_key) in (session.revoked or ())

    def leave(self, entry: LockEntry) -> None:
        """Remove an entry from its queue, or from all its queues."""
        if isinstance(entry, MultiLockWait):
            self._multi.leave(entry)
            return
        self._table.remove(self._by_name[entry.name], entry)
        self._core.mark_dirty(KIND, entry.name)

    def settle(self, name: str) -> None:
        """Grant the lock to the first waiter, and to compatible ones directly after it."""
        core, table, lock = self._core, self._table, self._by_name.get(name)
        while lock is not None and lock.queue:
            entry = lock.queue[0][2]
            if not self.is_grantable(lock, entry):
                break
            session = core.grantable_session(entry)
            if session is None:
                continue  # Its end removed the entry.
            if isinstance(entry, MultiLockWait):
                self._multi.serve(entry, session)
            else:
                table.serve(lock, entry, session)
        if table.candidates:
            self._multi.serve_candidates()
        if lock is not None and not lock.holders and not lock.queue and name in self._by_name:
            table.forget(name)

    def position(self, entry: LockEntry) -> int:
        """Return the position in the queue, from 1; for several queues, the last one."""
        if isinstance(entry, MultiLockWait):
            return self._multi.position(entry)
        return rank_of(self._by_name[entry.name], entry.priority, entry.arrival) + 1

    def on_timeout(self, entry: LockEntry) -> LockHeld | LocksHeld:
        """Return the refusal of a wait that timed out."""
        if isinstance(entry, MultiLockWait):
            return self._multi.on_timeout(entry)
        lock = self._by_name[entry.name]
        rank = rank_of(lock, entry.priority, entry.arrival)
        return self._table.refusal(lock, entry.name, entry.session, rank)

    def entries(self) -> Iterator[QueueEntry]:
        """Iterate over the entries of each queue, then those for several locks."""
        singles = (
            entry
            for _, lock in self
            for _, _, entry in lock.queue
            if isinstance(entry, LockQueueEntry)
        )
        return chain(singles, self._multi.entries())

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return the refusal for exclusive mode and the default priority."""
        return self._refuse_acquire(AcquireLock(session, name))

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Return the holders and waiters that block a session.

        Without an entry, this is for exclusive mode and the default priority. All waiters block an
        upgrade.
        """
        lock, owner = self._by_name.get(name), self._core.sessions.get(session)
        if lock is None or owner is None:
            return
        shared = isinstance(entry, LockQueueEntry | MultiLockWait) and _is_shared(entry, name)
        own = self._table.own(owner, name)
        if is_enough(own, shared):
            return
        is_new = entry is None and own is None
        rank = (0, self._core.arrival(session, KIND, name)[0])
        for grant in lock.holders.values():
            if grant.session != session and not (shared and grant.shared):
                yield Blocker(grant.session, grant.token, grant.since_ms, None, grant.note)
        for position, (priority, arrival, other) in enumerate(lock.queue, 1):
            if other is entry or (is_new and (priority, arrival) > rank):
                return
            if other.session != session:
                yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def is_grantable(self, lock: Lock, entry: LockEntry) -> bool:
        """Return whether an entry in the queue of a lock can be granted now."""
        if isinstance(entry, MultiLockWait):
            return self._multi.is_grantable(entry)
        is_first = lock.queue[0][2] is entry
        return is_first and (is_compatible(lock, entry.shared) or is_alone(lock, entry.session))

    def check(self, name: str, token: int) -> tuple[bool, int | None]:
        """Return whether a current grant has this token, and the token of the newest grant."""
        lock = self._by_name.get(name)
        if lock is None or not lock.holders:
            return False, None
        return token in lock.holders, newest(lock)

    def has_waiters(self, name: str) -> bool:
        """Return whether the queue of a lock has an entry."""
        return (lock := self._by_name.get(name)) is not None and bool(lock.queue)

    def view(self, name: str, now_ms: int, most: int | None = None) -> LockView:
        """Return the state of one lock. Without holders and waiters it is free.

        Args:
            most: maximum number of holders, and of waiters.
        """
        lock = self._by_name.get(name)
        if lock is None:
            return LockView(name, None, [], [], 0, None)
        holders = [
            LockHolder(
                grant.session,
                grant.token,
                mode_of(grant.shared),
                max(0, now_ms - grant.since_ms),
                grant.note,
            )
            for grant in islice(lock.holders.values(), most or limits.SHOWN_MAX)
        ]
        waiters = [
            LockWaiter(
                session=entry.session,
                mode=mode_of(_is_shared(entry, name)),
                priority=entry.priority,
                position=position,
                waited_ms=max(0, now_ms - entry.since_ms),
                expires_in_ms=entry.expires_in_ms(now_ms),
                note=entry.note if isinstance(entry, LockQueueEntry) else None,
            )
            for position, (_, _, entry) in enumerate(lock.queue[:most], 1)
        ]
        return LockView(
            name=name,
            mode=holders[0].mode if holders else None,
            holders=holders,
            waiters=waiters,
            queue_length=len(lock.queue),
            current_token=newest(lock) if holders else None,
            more_holders=len(lock.holders) - len(holders),
        )

    def __iter__(self) -> Iterator[tuple[str, Lock]]:
        """Iterate in order of name."""
        return iter(self._table)

    # Implementation.

    def _refresh(self, outcome: LockGranted | LocksGranted) -> Outcome | None:
        session = self._core.sessions.get(outcome.session)
        is_held = all(self.check(name, token)[0] for _, name, token in outcome.granted())
        return outcome if session is not None and is_held else None

    def _refuse_acquire(self, command: AcquireLock) -> Refusal | None:
        """Return why the lock cannot be granted now. A request can wait only after `LockHeld`."""
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        lock = self._by_name.get(name)
        if lock is None:
            return core.check_session_limit(session) or core.full(
                "locks", limits.LOCKS_MAX, name, kind=KIND
            )
        own = self._table.own(session, name)
        can_upgrade = own is not None and len(lock.holders) == 1 and not lock.queue
        if can_upgrade or is_enough(own, command.shared):
            return None
        if lock.entries is not None and (entry := lock.entries.get(session.id)) is not None:
            rank = rank_of(lock, entry.priority, entry.arrival)
            return self._table.refusal(lock, name, session.id, rank)
        rank = rank_of(lock, command.priority, core.arrival(session.id, KIND, name)[0])
        if own is None:
            if (refusal := core.check_session_limit(session)) is not None:
                return refusal
            if rank == 0 and is_compatible(lock, command.shared):
                return None
        return self._table.refusal(lock, name, session.id, rank)

    def _refuse_release(self, command: ReleaseLock) -> Refusal | None:
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        return self._table.refuse_release(command.name, command.token, session)

    # Snapshots.

    def _dump_grants(self) -> WeightedRows:
        for name, lock in self:
            for grant in lock.holders.values():
                yield 1, _GRANT.dump(grant, name=name)

    def _load_grants(self, records: Iterable[_GrantRecord], restoring: Restoring) -> None:
        self._table.history.start_ms = self._core.wall_ms
        for record in records:
            lock = self._table.ensure(record.name)
            restoring.own(record.session, (KIND, record.name, ""), record.token)
            lock.holders[record.token] = _GRANT.load(record)
            if record.note is not None:
                restoring.session(record.session).count_note(KIND, record.note, 1)

    def _dump_entries(self) -> WeightedRows:
        for _, lock in self:
            for _, _, entry in lock.queue:
                if isinstance(entry, LockQueueEntry):
                    yield 1, _ENTRY.dump(entry)

    def _load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            entry = _ENTRY.load(record)
            self._table.enter(self._table.ensure(record.name), entry)
            restoring.add_wait(entry)


def _is_shared(entry: LockEntry, name: str) -> bool:
    if isinstance(entry, LockQueueEntry):
        return entry.shared
    return next(shared for own, shared, _ in entry.locks if own == name)
