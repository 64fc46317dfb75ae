"""Requests for several locks in one step: all or none. A waiting request holds none of them.

A request is in the queue of each of its locks, ordered by (priority, arrival) with the same arrival in
all. It is granted when every lock could be granted to it. Until then, no later request overtakes it,
even if a lock is free. Because all queues have the same order, two requests cannot block each other.

A lock that the session already holds, in this mode or a stronger one, counts as granted. The request
stays in the queue of this lock, because the session may release it meanwhile. Upgrades from shared to
exclusive mode are granted at once or refused, as in `locks.py`.
Source: Havender (1968): no hold and wait, no deadlock; Courtois et al. (readers and writers).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter

from coterie.api import limits
from coterie.api.locks import (
    AcquireLocks,
    GrantedLock,
    LockHeld,
    LocksGranted,
    LocksHeld,
    LocksReleased,
    ReleaseLocks,
)
from coterie.api.schema.base import SESSION_OBJECTS, Command, Outcome, QueueFull, Refusal
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Handler, Layout, Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.waits import Parked
from coterie.machine.primitives.locks.records import (
    KIND,
    Lock,
    LockTable,
    MultiLockWait,
    Wants,
    is_alone,
    is_compatible,
    is_enough,
    rank_of,
)


class _MultiRecord(Record):
    session: str
    names: list[str]
    shared: list[bool]
    priority: int
    arrival: int
    since_ms: int


_ENTRY = Layout(
    _MultiRecord, MultiLockWait, derived=("name", "locks", "principal", "is_queued", "parked")
)


class MultiLocks:
    """Requests for several locks."""

    def __init__(self, core: Core, table: LockTable) -> None:
        self._core = core
        self._table = table
        # By session and requested locks: a repeated request shares the entry.
        self._queued: dict[str, dict[Wants, MultiLockWait]] = {}
        self.handlers: Mapping[type[Command], Handler] = {
            AcquireLocks: self.acquire,
            ReleaseLocks: self.release,
        }
        self.snapshot_table = Table("lock multis", _MultiRecord, self._dump, self._load)

    # Commands.

    def acquire(self, command: AcquireLocks, _: RequestId) -> Outcome | Parked:
        """Grant all locks, let the request wait, or refuse it."""
        core, table = self._core, self._table
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        wants = _merged(command.locks)
        entry = self._queued.get(session.id, {}).get(wants)
        if entry is None:
            arrival, since_ms = core.arrival(session.id, KIND, *(name for name, _ in wants))
            rank = (command.priority, arrival)
            if (refusal := self._check_limits(session, wants)) is not None:
                return refusal
        else:
            rank = (entry.priority, entry.arrival)
        blocked = [name for name, shared in wants if not self._is_open(session, name, shared, rank)]
        if not blocked:
            core.kept_positions.forget(rank[1])
            granted = self._grant(session, wants)
            self._serve_covered(session, wants)
            return granted
        upgrades = any(
            name in blocked and not shared and table.own(session, name) is not None
            for name, shared in wants
        )
        if command.wait_ms <= 0 or upgrades:
            return self._refusal(session.id, blocked, rank)
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        if entry is None:
            if (refusal := self._check_queue_limits(session, wants)) is not None:
                return refusal
            locks = tuple((name, shared, table.ensure(name)) for name, shared in wants)
            entry = MultiLockWait(
                locks[0][0],
                session.id,
                arrival,
                since_ms,
                command.priority,
                locks,
                session.principal,
            )
            self._enter(entry)
        return core.park(entry, command.wait_ms)

    def release(self, command: ReleaseLocks, _: RequestId) -> LocksReleased | Refusal:
        """Release all locks, if the session holds each under its token."""
        core = self._core
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        tokens = sorted(set(command.locks))
        for name, token in tokens:
            if (refusal := self._table.refuse_release(name, token, session)) is not None:
                return refusal
        for name, token in tokens:
            self._table.release(name, token, session)
        return LocksReleased(tuple(name for name, _ in tokens))

    # Called by `Locks`.

    def is_grantable(self, entry: MultiLockWait) -> bool:
        """Return whether all locks of an entry can be granted now."""
        session = self._core.holder(entry.session)
        for name, shared, lock in entry.locks:
            if is_enough(self._table.own(session, name), shared):
                continue
            if lock.queue[0][2] is not entry or not _fits(lock, entry.session, shared):
                return False
        return True

    def serve(self, entry: MultiLockWait, session: Session) -> None:
        """Grant all locks of an entry. The caller has checked `is_grantable`, and that the session is live."""
        self._remove(entry)
        self._core.grant(entry, self._grant(session, entry.wants))
        self._serve_covered(session, entry.wants)

    def serve_candidates(self) -> None:
        """Grant the locks of entries whose session was granted one of them by another request."""
        candidates = self._table.candidates
        while candidates:
            entry = candidates.pop(next(iter(candidates)))
            if entry.is_queued and self.is_grantable(entry):
                session = self._core.grantable_session(entry)
                if session is not None:
                    self.serve(entry, session)

    def leave(self, entry: MultiLockWait) -> None:
        """Remove an entry from all its queues."""
        self._remove(entry)
        for name in entry.names:
            self._core.mark_dirty(KIND, name)

    def position(self, entry: MultiLockWait) -> int:
        """Return the last of its positions in the queues of missing locks, from 1."""
        session = self._core.sessions.owner(entry.session)
        ranks = [
            rank_of(lock, entry.priority, entry.arrival)
            for name, shared, lock in entry.locks
            # A session that is being ended holds nothing any more.
            if session is None or not is_enough(self._table.own(session, name), shared)
        ]
        return 1 + max(ranks, default=0)

    def on_timeout(self, entry: MultiLockWait) -> LocksHeld:
        """Return the refusal of a wait that timed out."""
        session = self._core.holder(entry.session)
        rank = (entry.priority, entry.arrival)
        blocked = [
            name for name, shared in entry.wants if not self._is_open(session, name, shared, rank)
        ]
        # The last missing lock may have been released in this step. Timeouts come first.
        return self._refusal(session.id, blocked or [entry.name], rank)

    def entries(self) -> Iterator[MultiLockWait]:
        """Iterate over the entries, by their first lock and in queue order."""
        for name, lock in self._table:
            for _, _, entry in lock.queue:
                if isinstance(entry, MultiLockWait) and entry.name == name:
                    yield entry

    # Implementation.

    def _serve_covered(self, session: Session, wants: Wants) -> None:
        """Give new grants also to the requests of their session that wait for one of these locks."""
        table = self._table
        for name, _ in wants:
            lock = table.by_name[name]
            single = None if lock.entries is None else lock.entries.get(session.id)
            if single is not None and is_enough(table.own(session, name), single.shared):
                table.serve(lock, single, session)
            self._core.mark_dirty(KIND, name)

    def _is_open(self, session: Session, name: str, shared: bool, rank: tuple[int, int]) -> bool:
        """Return whether the session holds this lock, or could be granted it at this rank."""
        lock = self._table.by_name.get(name)
        if lock is None or is_enough(self._table.own(session, name), shared):
            return True
        return rank_of(lock, *rank) == 0 and _fits(lock, session.id, shared)

    def _check_limits(self, session: Session, wants: Wants) -> Refusal | None:
        core, table = self._core, self._table
        new = sum((KIND, name, "") not in session.owned for name, _ in wants)
        if session.size + new - 1 + core.headroom > limits.OWNED_PER_SESSION_MAX and new:
            return QueueFull(SESSION_OBJECTS, limits.OWNED_PER_SESSION_MAX)
        absent = [name for name, _ in wants if name not in table.by_name]
        return core.full("locks", limits.LOCKS_MAX, *absent, kind=KIND)

    def _check_queue_limits(self, session: Session, wants: Wants) -> QueueFull | None:
        if len(self._queued.get(session.id, ())) >= limits.MULTI_WAITS_PER_SESSION_MAX:
            return QueueFull(
                "waits for several locks of a session", limits.MULTI_WAITS_PER_SESSION_MAX
            )
        for name, _ in wants:
            lock = self._table.by_name.get(name)
            if lock is not None and len(lock.queue) >= limits.WAITERS_PER_LOCK_MAX:
                return QueueFull("waiters of a lock", limits.WAITERS_PER_LOCK_MAX)
        return None

    def _grant(self, session: Session, wants: Wants) -> LocksGranted:
        table = self._table
        granted = []
        for name, shared in wants:
            own = table.own(session, name)
            if own is not None and is_enough(own, shared):
                self._core.granted_again(own.token)
                granted.append(GrantedLock(name, own.token, own.shared))
                continue
            lock = table.ensure(name)
            if own is None:
                given = table.grant(lock, session, name, shared)
            else:
                given = table.upgrade(lock, session, own.token)
            granted.append(GrantedLock(name, given.token, shared))
        return LocksGranted(tuple(granted), session.id)

    def _refusal(self, session: str, blocked: list[str], rank: tuple[int, int]) -> LocksHeld:
        name = blocked[0]
        lock = self._table.by_name[name]
        held: LockHeld = self._table.refusal(lock, name, session, rank_of(lock, *rank))
        return LocksHeld(held, tuple(blocked))

    def _enter(self, entry: MultiLockWait) -> None:
        self._queued.setdefault(entry.session, {})[entry.wants] = entry
        entry.is_queued = True
        # It keeps its locks in the table, even those that are free.
        self._core.accounts.change(entry.principal, KIND, len(entry.locks), 0)
        for _, _, lock in entry.locks:
            self._table.enter(lock, entry)

    def _remove(self, entry: MultiLockWait) -> None:
        entry.is_queued = False
        self._core.accounts.change(entry.principal, KIND, -len(entry.locks), 0)
        of_session = self._queued[entry.session]
        del of_session[entry.wants]
        if not of_session:
            del self._queued[entry.session]
        for _, _, lock in entry.locks:
            self._table.remove(lock, entry)

    # Snapshots.

    def _dump(self) -> WeightedRows:
        for entry in self.entries():
            names = [name for name, _, _ in entry.locks]
            shared = [shared for _, shared, _ in entry.locks]
            yield 1 + len(names), _ENTRY.dump(entry, names=names, shared=shared)

    def _load(self, records: Iterable[_MultiRecord], restoring: Restoring) -> None:
        table = self._table
        entries: list[MultiLockWait] = []
        for record in records:
            wants = tuple(zip(record.names, record.shared, strict=False))
            locks = tuple((name, shared, table.ensure(name)) for name, shared in wants)
            principal = restoring.session(record.session).principal
            entry = _ENTRY.load(record, name=locks[0][0], locks=locks, principal=principal)
            entries.append(entry)
            restoring.add_wait(entry)
        # The entries of a session are served in order of arrival.
        for entry in sorted(entries, key=attrgetter("arrival")):
            self._enter(entry)


def _fits(lock: Lock, session: str, shared: bool) -> bool:
    return is_compatible(lock, shared) or is_alone(lock, session)


def _merged(locks: Iterable[tuple[str, bool]]) -> Wants:
    """Return each name once, in its stronger mode, sorted."""
    wants: dict[str, bool] = {}
    for name, shared in locks:
        wants[name] = shared and wants.get(name, True)
    return tuple(sorted(wants.items()))
