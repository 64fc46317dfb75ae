"""Locks: exclusive or shared, with a fair queue and a fencing token for each grant.

Waiters are in order of priority, then arrival. A request is granted at once only if it is compatible
with the holders, and no waiter is ahead of it. When the first waiter is granted the lock, compatible
ones directly after it are, too.

Each acquire is a contender of its own, also in a session that holds the lock or waits for it.

An acquire of several locks gets all in one step, and holds none before. It is in the queue of each, with the
same priority and arrival. No later one overtakes it, so a free lock can have waiters. Because all queues have
the same order, two waiters cannot block each other.
Source: Chubby (sequencers); Courtois et al. (readers and writers); Havender (1968): no hold and wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeAlias

from coterie.api import limits
from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    GrantedLock,
    GrantEnd,
    LockGranted,
    LockHeld,
    LockHolder,
    LockReleased,
    LocksGranted,
    LocksHeld,
    LocksReleased,
    LockView,
    LockWaiter,
    ReleaseLock,
    ReleaseLocks,
    mode_of,
)
from coterie.api.schema.base import OF_SESSION, Outcome, QueueFull, Refusal
from coterie.api.sessions import KEEPER_NONCE, OpenSession
from coterie.machine.kernel.budget import ACTION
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
from coterie.machine.kernel.waits import QueueEntry, Wait
from coterie.machine.primitives.locks.queries import LockQueries
from coterie.machine.primitives.locks.records import (
    KIND,
    Lock,
    LockGrant,
    LockQueueEntry,
    LockTable,
    is_compatible,
    is_open,
    newest,
    owned,
    rank_of,
)

Wanted: TypeAlias = Sequence[tuple[str, bool]]
"""(name, shared), sorted by name, each name once."""


class _GrantRecord(Record):
    name: str
    session: str
    token: int
    shared: bool
    since_ms: int
    note: str | None = None


class _EntryRecord(Record):
    session: str
    locks: list[tuple[str, bool]]
    is_several: bool
    priority: int
    arrival: int
    since_ms: int
    note: str | None = None


_GRANT = Layout(_GrantRecord, LockGrant, derived=("wall_ms",))
_ENTRY = Layout(_EntryRecord, LockQueueEntry, derived=("name", "principal", "waits"))


class Locks(Primitive):
    """All locks with holders or waiters. Free locks are not stored."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._table = LockTable(core)
        self._by_name = self._table.by_name
        self.names = self._table.names
        self.queries = LockQueries(core, self._table)
        self.handlers = {
            AcquireLock: self.acquire,
            ReleaseLock: self.release,
            AcquireLocks: self.acquire_several,
            ReleaseLocks: self.release_several,
        }
        self.refreshers = {LockGranted: self._refresh, LocksGranted: self._refresh}
        target = target_in(KIND, "name")
        self.checks = {
            AcquireLock: Check(target, self._refuse_acquire, lambda _: ACTION // 2),
            ReleaseLock: Check(target, self._refuse_release, lambda _: ACTION),
        }
        self.tables = (
            Table("lock grants", _GrantRecord, self._dump_grants, self._load_grants),
            Table("lock places", _EntryRecord, self._dump_entries, self._load_entries),
        )

    @property
    def waiters(self) -> int:
        """Number of entries in all queues; one for several locks counts in each queue."""
        return self._table.waiters

    # Commands.

    def acquire(self, command: AcquireLock, _: RequestId) -> Outcome | Wait:
        """Grant the lock, let the acquire wait, or refuse it."""
        refusal = self._refuse_acquire(command)
        if refusal is None:
            lock, session = self._table.ensure(command.name), self._core.holder(command.session)
            return self._table.grant(lock, session, command.shared, command.note)
        if type(refusal) is LockHeld:
            if command.wait_ms:
                return self._wait(command, [(command.name, command.shared)], command.note)
            self._core.tallies.add_refusal(KIND, command.name, self._core.now_ms)
        return refusal

    def acquire_several(self, command: AcquireLocks, _: RequestId) -> Outcome | Wait:
        """Grant all locks, let the acquire wait, or refuse it."""
        core, table, wanted = self._core, self._table, _merged(command.locks)
        core.budget.spend(2 * len(command.locks))
        session = core.acquiring_session(command.session)
        if not isinstance(session, Session):
            return session
        new = [name for name, _ in wanted if name not in self._by_name]
        if refusal := self._exceeded_limit(session, len(wanted), new):
            return refusal
        known = [(self._by_name[name], shared) for name, shared in wanted if name in self._by_name]
        held = self._refuse_several(known, command.priority, core.next_arrival())
        if held is None:
            return self._grant_several(session, self._locks_of(wanted))
        if not command.wait_ms:
            core.tallies.add_refusal(KIND, held.first.name, core.now_ms)
            return held
        most = limits.MULTI_WAITS_PER_SESSION_MAX
        if table.several.get(session.id, 0) >= most:
            return QueueFull(f"waits for several locks {OF_SESSION}", most)
        return self._wait(command, wanted, None)

    def release(self, command: ReleaseLock, _: RequestId) -> LockReleased | Refusal:
        """Release the lock, if the session holds it under this token."""
        if (refusal := self._refuse_release(command)) is not None:
            return refusal
        session, name, token = self._core.holder(command.session), command.name, command.token or 0
        grant = self._by_name[name].holders[token]
        self._table.release(name, token, session)
        if _keeps(command, session):
            self._keep(name, grant, session, command.after_ms)
        return LockReleased(name)

    def release_several(self, command: ReleaseLocks, _: RequestId) -> LocksReleased | Refusal:
        """Release all locks, if the session holds each under its token."""
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        self._core.budget.spend(ACTION // 2 * len(command.locks))
        tokens = sorted(set(command.locks))
        for name, token in tokens:
            if (refusal := self._table.refuse_release(name, token, session)) is not None:
                return refusal
        for name, token in tokens:
            self._table.release(name, token, session)
        return LocksReleased(tuple(name for name, _ in tokens))

    # The interface of primitives.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release the grant of a session that has ended, or one that is taken by force."""
        name = owned_key[1]
        why: GrantEnd = "expired" if session.has_expired else "closed"
        self._table.take(
            name, token, session, "revoked" if self._core.sessions.get(session.id) else why
        )
        self._core.events.append(Event("lost", KIND, name, session.id, token))

    def revocable(self, name: str, part: str | None = None) -> dict[int, LockGrant]:
        """Return the grants of a lock."""
        return self._by_name[name].holders if name in self._by_name else {}

    def grant_of(self, name: str, token: int) -> Grant:
        session = self._core.holder(self._by_name[name].holders[token].session)
        return Grant(session, owned(name, token), token)

    def leave(self, entry: LockQueueEntry) -> None:
        """Remove an entry from its queues, and the locks that only it has kept."""
        self._table.remove(entry)
        for lock, _ in entry.locks:
            if not lock.holders and not lock.queue:
                self._table.forget(lock.name)

    def settle(self, name: str) -> None:
        """Grant the lock to the first waiter, and to compatible ones directly after it."""
        core, table, lock = self._core, self._table, self._by_name.get(name)
        while lock is not None and lock.queue:
            if not self.is_grantable(entry := lock.queue[0][2]):
                core.budget.spend(len(entry.locks) // 2)
                return
            if core.interrupts(KIND, name):
                return
            session = core.grantable_session(entry)
            if session is None:
                continue  # The entry is gone.
            table.remove(entry)
            if entry.is_several:
                core.grant(entry, self._grant_several(session, entry.locks))
            else:
                core.grant(entry, table.grant(lock, session, entry.is_shared(lock), entry.note))

    def position(self, entry: LockQueueEntry) -> int:
        """Return the position in the queue, from 1; for several queues, the last one."""
        return 1 + max([rank_of(lock, entry.priority, entry.arrival) for lock, _ in entry.locks])

    def on_timeout(self, entry: LockQueueEntry) -> LockHeld | LocksHeld:
        """Return the refusal of a wait that timed out."""
        place = entry.priority, entry.arrival
        first = self._table.refusal(entry.locks[0][0], *place)
        if not entry.is_several:
            return first
        return self._refuse_several(entry.locks, *place) or LocksHeld(first, (entry.name,))

    def entries(self) -> Iterator[LockQueueEntry]:
        """Iterate over the entries, by their first lock and in the order of its queue."""
        return (entry for name, lock in self for _, _, entry in lock.queue if entry.name == name)

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return the refusal for exclusive mode and the default priority."""
        return self._refuse_acquire(AcquireLock(session, name))

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Return the holders and waiters that block a session.

        Without an entry, this is for exclusive mode and the default priority.
        """
        lock = self._by_name.get(name)
        if lock is None:
            return
        shared, place = False, (0, self._core.next_arrival())
        if isinstance(entry, LockQueueEntry):
            shared, place = entry.is_shared(lock), (entry.priority, entry.arrival)
        if not is_compatible(lock, shared):
            for grant in lock.holders.values():
                yield Blocker(grant.session, grant.token, grant.since_ms, None, grant.note)
        for position, (_, _, other) in enumerate(islice(lock.queue, rank_of(lock, *place)), 1):
            yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def is_grantable(self, entry: LockQueueEntry) -> bool:
        """Return whether all locks of an entry can be granted now."""
        return all(
            lock.queue[0][2] is entry and is_compatible(lock, shared)
            for lock, shared in entry.locks
        )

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
        core, lock = self._core, self._by_name.get(name)
        if lock is None:
            return LockView(name, None, [], [], 0, None)
        holders = [
            LockHolder(
                grant.session,
                grant.token,
                mode_of(grant.shared),
                core.outages.age_ms(grant.since_ms, now_ms),
                grant.note,
                core.sessions.revoked_ends_in_ms(grant.session, grant.token, now_ms),
            )
            for grant in islice(lock.holders.values(), most or limits.SHOWN_MAX)
        ]
        waiters = [
            LockWaiter(
                session=entry.session,
                mode=mode_of(entry.is_shared(lock)),
                priority=entry.priority,
                position=position,
                waited_ms=core.outages.age_ms(entry.since_ms, now_ms),
                expires_in_ms=entry.expires_in_ms(now_ms),
                note=entry.note,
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
        core = self._core
        session = core.acquiring_session(command.session)
        if not isinstance(session, Session):
            return session
        lock = self._by_name.get(command.name)
        if lock is None:
            return self._exceeded_limit(session, 1, [command.name])
        place = command.priority, core.next_arrival()
        held = None if is_open(lock, command.shared, *place) else self._table.refusal(lock, *place)
        return core.check_session_limit(session) or held

    def _refuse_several(
        self, locks: Iterable[tuple[Lock, bool]], priority: int, arrival: int
    ) -> LocksHeld | None:
        blocked = [lock for lock, shared in locks if not is_open(lock, shared, priority, arrival)]
        if not blocked:
            return None
        first = self._table.refusal(blocked[0], priority, arrival)
        return LocksHeld(first, tuple(lock.name for lock in blocked))

    def _exceeded_limit(self, session: Session, number: int, new: list[str]) -> Refusal | None:
        """Return the refusal if there is no room for a number of grants, or for new locks."""
        core = self._core
        return core.check_session_limit(session, number) or core.full(
            "locks", limits.LOCKS_MAX, *new, kind=KIND
        )

    def _refuse_release(self, command: ReleaseLock) -> Refusal | None:
        core, session = self._core, self._core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        refusal = self._table.refuse_release(command.name, command.token or 0, session)
        return refusal or (core.refusal_to_open() if _keeps(command, session) else None)

    def _locks_of(self, wanted: Wanted) -> tuple[tuple[Lock, bool], ...]:
        return tuple([(self._table.ensure(name), shared) for name, shared in wanted])

    def _wait(
        self, command: AcquireLock | AcquireLocks, wanted: Wanted, note: str | None
    ) -> Wait | Refusal:
        core = self._core
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        for name, _ in wanted:
            lock = self._by_name.get(name)
            if lock is not None and len(lock.queue) >= limits.WAITERS_PER_LOCK_MAX:
                return QueueFull("waiters of a lock", limits.WAITERS_PER_LOCK_MAX)
        session = core.holder(command.session)
        entry = LockQueueEntry(
            name=wanted[0][0],
            session=session.id,
            arrival=core.next_arrival(),
            since_ms=core.now_ms,
            priority=command.priority,
            note=note,
            locks=self._locks_of(wanted),
            is_several=type(command) is AcquireLocks,
            principal=session.principal,
        )
        self._table.enter(entry)
        return core.park(entry, command.wait_ms)

    def _grant_several(self, session: Session, locks: Iterable[tuple[Lock, bool]]) -> LocksGranted:
        granted = [
            GrantedLock(lock.name, self._table.grant(lock, session, shared).token, shared)
            for lock, shared in locks
        ]
        self._core.budget.spend(4 * len(granted))
        return LocksGranted(tuple(granted), session.id)

    def _keep(self, name: str, grant: LockGrant, releaser: Session, for_ms: int) -> None:
        """Grant a lock that was just released to a new session, which no client can renew or close."""
        core = self._core
        core.budget.spend(ACTION)
        opening = OpenSession(KEEPER_NONCE, for_ms, releaser.name)
        keeper = core.sessions.open(opening, core.now_ms, releaser.principal)
        core.events.append(core.start(keeper))
        self._table.grant(self._table.ensure(name), keeper, grant.shared, grant.note)

    # Snapshots.

    def _dump_grants(self) -> WeightedRows:
        for name, lock in self:
            for grant in lock.holders.values():
                yield 1, _GRANT.dump(grant, name=name)

    def _load_grants(self, records: Iterable[_GrantRecord], restoring: Restoring) -> None:
        self._table.history.start_ms = self._core.wall_ms
        for record in records:
            lock = self._table.ensure(record.name)
            restoring.own(record.session, owned(record.name, record.token), record.token)
            lock.holders[record.token] = _GRANT.load(record)
            if record.note is not None:
                restoring.session(record.session).count_note(KIND, record.note, 1)

    def _dump_entries(self) -> WeightedRows:
        for entry in self.entries():
            wanted = [[lock.name, shared] for lock, shared in entry.locks]
            yield len(wanted), _ENTRY.dump(entry, locks=wanted)

    def _load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            locks, session = self._locks_of(record.locks), restoring.session(record.session)
            name = record.locks[0][0]
            entry = _ENTRY.load(record, name=name, locks=locks, principal=session.principal)
            self._table.enter(entry)
            restoring.add_wait(entry)


def _keeps(command: ReleaseLock, session: Session) -> bool:
    """Return whether a release has `after`, and may use it: it must not outlast a revocation."""
    return command.after_ms > 0 and not (
        session.is_revoked or command.token in (session.revoked or ())
    )


def _merged(locks: Iterable[tuple[str, bool]]) -> Wanted:
    """Return each name once, in its stronger mode, sorted."""
    wanted: dict[str, bool] = {}
    for name, shared in locks:
        wanted[name] = shared and wanted.get(name, True)
    return sorted(wanted.items())
