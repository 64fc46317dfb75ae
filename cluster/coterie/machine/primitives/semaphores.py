"""Semaphores: a limited number of units, with a fair queue and a fencing token for each grant.

Setting a limit creates a semaphore, which exists until it is deleted. Each acquire is a separate
grant, and a session can have several.

Waiters are in order of priority, then arrival. A request is granted at once only if its units are
free, and no waiter is ahead of it. If the first waiter needs more units than are free, it also blocks
smaller requests after it, because it could wait forever otherwise.

If the limit is lowered, the holders keep their units. A limit of 0 closes the semaphore: requests wait
for another limit. A request for more units than any other limit is refused, at the latest when it is
the first in the queue.
Source: Dijkstra, EWD 123 (semaphores); Gray & Cheriton (leases); Chubby (sequencers).
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import ClassVar

from msgspec import UNSET
from msgspec.structs import replace
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.schema.base import NotHolder, Outcome, QueueFull, Refusal, StaleToken
from coterie.api.semaphores import (
    AcquireSemaphore,
    DeleteSemaphore,
    ReleaseSemaphore,
    SemaphoreDeleted,
    SemaphoreFull,
    SemaphoreHolder,
    SemaphoreInUse,
    SemaphoreNotFound,
    SemaphoreSet,
    SemaphoreTooSmall,
    SemaphoreView,
    SemaphoreWaiter,
    SetSemaphore,
    UnitsGranted,
    UnitsReleased,
)
from coterie.machine.kernel.accounts import new_bytes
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
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry, Wait

KIND = "semaphore"


@dataclass(slots=True, eq=False)
class UnitsGrant:
    """A session holds units."""

    session: str
    units: int
    since_ms: int
    note: str | None = None


@dataclass(slots=True, eq=False)
class SemaphoreQueueEntry(QueueEntry):
    """A request for units. A session can have several in a queue."""

    kind: ClassVar[str] = KIND

    session: str
    units: int
    priority: int
    note: str | None = None


@dataclass(slots=True, eq=False)
class Semaphore:
    """One semaphore.

    Attributes:
        held: total units of all grants; more than the limit only after it was lowered.
        holders: the holders by token, in order of grant. In a plain dict, finding the oldest grant becomes slow
            after many were removed.
        queue: (priority, arrival, entry), sorted. Invariant: the first one does not fit.
    """

    counts_as: ClassVar[str] = "semaphores"

    name: str
    limit: int
    principal: str = ""
    held: int = 0
    holders: OrderedDict[int, UnitsGrant] = field(default_factory=OrderedDict)
    queue: list[tuple[int, int, SemaphoreQueueEntry]] = field(default_factory=list)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    def fits(self, units: int) -> bool:
        """Return whether these units could be granted if there were no waiters."""
        return (
            self.held + units <= self.limit and len(self.holders) < limits.GRANTS_PER_SEMAPHORE_MAX
        )

    def rank(self, priority: int, arrival: int) -> int:
        """Return the number of entries ahead of (priority, arrival)."""
        return bisect_left(self.queue, (priority, arrival))


class _SemaphoreRecord(Record):
    name: str
    limit: int
    principal: str = ""


class _GrantRecord(Record):
    name: str
    session: str
    token: int
    units: int
    since_ms: int
    note: str | None = None


class _EntryRecord(Record):
    name: str
    session: str
    units: int
    priority: int
    arrival: int
    since_ms: int
    note: str | None = None


_SEMAPHORE = Layout(_SemaphoreRecord, Semaphore, derived=("held", "holders", "queue"))
_GRANT = Layout(_GrantRecord, UnitsGrant)
_ENTRY = Layout(_EntryRecord, SemaphoreQueueEntry, derived=("waits",))


class Semaphores(Primitive):
    """All semaphores.

    Attributes:
        grants: number of grants of all semaphores.
        waiters: number of entries in all queues.
    """

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._by_name: dict[str, Semaphore] = SortedDict()
        self.names = self._by_name
        self.grants = 0
        self.waiters = 0
        self.handlers = {
            SetSemaphore: self.set,
            DeleteSemaphore: self.delete,
            AcquireSemaphore: self.acquire,
            ReleaseSemaphore: self.release,
        }
        self.refreshers = {UnitsGranted: self._refresh}
        target = target_in(KIND, "name")
        self.checks = {
            SetSemaphore: Check(target, self._refuse_set),
            DeleteSemaphore: Check(target, self._refuse_delete),
            AcquireSemaphore: Check(target, self._refuse_acquire),
            ReleaseSemaphore: Check(target, self._refuse_release),
        }
        self.growths = {SetSemaphore: self._growth}
        self.tables = (
            Table("semaphores", _SemaphoreRecord, self._dump_semaphores, self._load_semaphores),
            Table("semaphore grants", _GrantRecord, self._dump_grants, self._load_grants),
            Table("semaphore places", _EntryRecord, self._dump_entries, self._load_entries),
        )

    # Commands.

    def set(self, command: SetSemaphore, _: RequestId) -> Outcome:
        """Create the semaphore, or change its limit."""
        if (refusal := self._refuse_set(command)) is not None:
            return refusal
        core, name = self._core, command.name
        semaphore = self._by_name.get(name)
        if semaphore is None:
            semaphore = self._by_name[name] = Semaphore(name, command.limit, core.principal)
            core.accounts.add(semaphore)
            previous_limit = None
            core.events.append(Event("made", KIND, name, more=(("limit", command.limit),)))
        elif command.only_new:
            previous_limit = semaphore.limit
        else:
            previous_limit, semaphore.limit = semaphore.limit, command.limit
            if command.limit != previous_limit:
                more = (("limit", command.limit), ("previous_limit", previous_limit))
                core.events.append(Event("resized", KIND, name, more=more))
                if semaphore.queue:
                    core.mark_dirty(KIND, name)
        return SemaphoreSet(
            name=name,
            limit=semaphore.limit,
            created=previous_limit is None,
            previous_limit=previous_limit,
            held=semaphore.held,
            holder_count=len(semaphore.holders),
            queue_length=len(semaphore.queue),
        )

    def delete(self, command: DeleteSemaphore, _: RequestId) -> Outcome:
        """Delete the semaphore, if it has no holders and waiters."""
        if (refusal := self._refuse_delete(command)) is not None:
            return refusal
        name = command.name
        self._core.accounts.remove(self._by_name.pop(name))
        self._core.events.append(Event("deleted", KIND, name))
        return SemaphoreDeleted(name)

    def acquire(self, command: AcquireSemaphore, _: RequestId) -> Outcome | Wait:
        """Grant the units, let the request wait, or refuse it."""
        refusal = self._refuse_acquire(command)
        if refusal is not None and type(refusal) is not SemaphoreFull:
            return refusal
        core, name, units = self._core, command.name, command.units
        session, semaphore = core.holder(command.session), self._by_name[name]
        if refusal is None:
            return self._grant(semaphore, session, name, units, command.note)
        if command.wait_ms <= 0:
            core.tallies.add_refusal(KIND, name, core.now_ms)
            return refusal
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        if len(semaphore.queue) >= limits.WAITERS_PER_SEMAPHORE_MAX:
            return QueueFull("waiters of a semaphore", limits.WAITERS_PER_SEMAPHORE_MAX)
        entry = SemaphoreQueueEntry(
            name,
            session.id,
            core.next_arrival(),
            core.now_ms,
            units,
            command.priority,
            command.note,
        )
        self._enter(semaphore, entry)
        return core.park(entry, command.wait_ms)

    def release(self, command: ReleaseSemaphore, _: RequestId) -> Outcome:
        """Release units of a grant, if the session holds it under this token."""
        if (refusal := self._refuse_release(command)) is not None:
            return refusal
        core, name, token = self._core, command.name, command.token or 0
        session = core.sessions.get(command.session)
        assert session is not None
        held = self.units(name, token)
        units = held if command.units is None else min(held, command.units)
        self._take(session, name, token, units)
        more: tuple[tuple[str, int], ...] = (("units", units),)
        if units < held:
            more += (("left", held - units),)
            # Another client of the session may have sent this, so the holder has to notice.
            session.holds_revision += 1
        else:
            session.remove_grant(_owned(name, token))
        core.events.append(Event("released", KIND, name, session.id, token, more))
        return UnitsReleased(name, units)

    # The interface of primitives.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release the grant of a session that has ended, or one that is taken by force."""
        name = owned_key[1]
        units = self.units(name, token)
        self._take(session, name, token, units)
        more = (("units", units),)
        self._core.events.append(Event("lost", KIND, name, session.id, token, more))

    def revocable(self, name: str, part: str | None = None) -> dict[int, UnitsGrant]:
        """Return the grants of a semaphore."""
        return self._by_name[name].holders if name in self._by_name else {}

    def grant_of(self, name: str, token: int) -> Grant:
        session = self._core.holder(self._by_name[name].holders[token].session)
        return Grant(session, _owned(name, token), token)

    def leave(self, entry: SemaphoreQueueEntry) -> None:
        """Remove an entry from its queue."""
        semaphore = self._by_name[entry.name]
        del semaphore.queue[semaphore.rank(entry.priority, entry.arrival)]
        self.waiters -= 1
        if semaphore.queue:
            self._core.mark_dirty(KIND, entry.name)

    def settle(self, name: str) -> None:
        """Grant units to the first waiters while they fit, and refuse those that never will."""
        core, semaphore = self._core, self._by_name.get(name)
        if semaphore is None:
            return
        while semaphore.queue:
            entry = semaphore.queue[0][2]
            is_too_small = _is_too_small(semaphore, entry.units)
            if not is_too_small and not semaphore.fits(entry.units):
                return
            if core.interrupts(KIND, name):
                return
            core.budget.spend(5)
            session = core.grantable_session(entry)
            if session is None:
                continue  # Its end removed its entries.
            del semaphore.queue[0]
            self.waiters -= 1
            if is_too_small:
                core.grant(entry, SemaphoreTooSmall(name, entry.units, semaphore.limit))
            else:
                granted = self._grant(semaphore, session, name, entry.units, entry.note)
                core.grant(entry, granted)

    def position(self, entry: SemaphoreQueueEntry) -> int:
        """Return the position in the queue, from 1."""
        return self._by_name[entry.name].rank(entry.priority, entry.arrival) + 1

    def on_timeout(self, entry: SemaphoreQueueEntry) -> Outcome:
        """Return the refusal of a wait that timed out."""
        semaphore = self._by_name[entry.name]
        rank = semaphore.rank(entry.priority, entry.arrival)
        return self._full(semaphore, entry.name, entry.units, rank, len(semaphore.queue) - 1)

    def entries(self) -> Iterator[SemaphoreQueueEntry]:
        """Iterate over the entries of each queue."""
        return (entry for semaphore in self._by_name.values() for _, _, entry in semaphore.queue)

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return the refusal for one unit and the default priority."""
        return self._refuse_acquire(AcquireSemaphore(session, name))

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Return all holders, including the session itself, then the waiters ahead.

        Some holders have to release units, and all waiters ahead have to be served first. Without an
        entry, this is for one unit and the default priority.
        """
        semaphore = self._by_name.get(name)
        if semaphore is None:
            return
        rank = (0, self._core.next_arrival())
        for token, grant in semaphore.holders.items():
            yield Blocker(grant.session, token, grant.since_ms, None, grant.note)
        for position, (priority, arrival, other) in enumerate(semaphore.queue, 1):
            if other is entry or (entry is None and (priority, arrival) > rank):
                return
            yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def check(self, name: str, token: int) -> tuple[bool, int | None]:
        """Return whether a current grant has this token, and the token of the newest grant."""
        semaphore = self._by_name.get(name)
        if semaphore is None or not semaphore.holders:
            return False, None
        return token in semaphore.holders, _newest(semaphore)

    def units(self, name: str, token: int) -> int:
        """Return the number of units of a current grant."""
        return self._by_name[name].holders[token].units

    def get(self, name: str) -> Semaphore | None:
        """Return a semaphore; read-only."""
        return self._by_name.get(name)

    def view(self, name: str, now_ms: int) -> SemaphoreView | None:
        """Return the state of one semaphore; None if it does not exist."""
        semaphore = self._by_name.get(name)
        if semaphore is None:
            return None
        holders = [
            SemaphoreHolder(
                grant.session,
                token,
                grant.units,
                self._core.outages.age_ms(grant.since_ms, now_ms),
                grant.note,
                self._core.sessions.revoked_ends_in_ms(grant.session, token, now_ms),
            )
            for token, grant in islice(semaphore.holders.items(), limits.SHOWN_MAX)
        ]
        waiters = [
            SemaphoreWaiter(
                session=entry.session,
                units=entry.units,
                priority=entry.priority,
                position=position,
                waited_ms=self._core.outages.age_ms(entry.since_ms, now_ms),
                expires_in_ms=entry.expires_in_ms(now_ms),
                note=entry.note,
            )
            for position, (_, _, entry) in enumerate(semaphore.queue, 1)
        ]
        return SemaphoreView(
            name=name,
            limit=semaphore.limit,
            held=semaphore.held,
            free=max(0, semaphore.limit - semaphore.held),
            holders=holders,
            waiters=waiters,
            queue_length=len(waiters),
            current_token=_newest(semaphore) if holders else None,
            more_holders=len(semaphore.holders) - len(holders),
            principal=semaphore.principal or UNSET,
        )

    # Implementation.

    def _refresh(self, granted: UnitsGranted) -> Outcome | None:
        session, name, token = self._core.sessions.get(granted.session), granted.name, granted.token
        if session is None or _owned(name, token) not in session.owned:
            return None
        return replace(granted, units=self.units(name, token))

    def _growth(self, commands: Sequence[SetSemaphore], _: str) -> int:
        return new_bytes("semaphores", (one.name for one in commands), self._by_name)

    def _refuse_set(self, command: SetSemaphore) -> Refusal | None:
        if command.name in self._by_name:
            return None
        return self._core.full("semaphores", limits.SEMAPHORES_MAX, command.name)

    def _refuse_delete(self, command: DeleteSemaphore) -> Refusal | None:
        name = command.name
        semaphore = self._by_name.get(name)
        if semaphore is None:
            return SemaphoreNotFound(name)
        if not semaphore.holders and not semaphore.queue:
            return None
        holder, held_for_ms, holder_token = self._oldest(semaphore)
        return SemaphoreInUse(
            name,
            len(semaphore.holders),
            len(semaphore.queue),
            holder,
            held_for_ms,
            holder_token,
        )

    def _refuse_acquire(self, command: AcquireSemaphore) -> Refusal | None:
        """Return why the units cannot be granted now. A request can wait only after `SemaphoreFull`."""
        core, name = self._core, command.name
        session = core.acquiring_session(command.session)
        if not isinstance(session, Session):
            return session
        semaphore = self._by_name.get(name)
        if semaphore is None:
            return SemaphoreNotFound(name)
        if _is_too_small(semaphore, command.units):
            return SemaphoreTooSmall(name, command.units, semaphore.limit)
        if (refusal := core.check_session_limit(session)) is not None:
            return refusal
        if len(semaphore.holders) >= limits.GRANTS_PER_SEMAPHORE_MAX:
            return QueueFull("grants of a semaphore", limits.GRANTS_PER_SEMAPHORE_MAX)
        rank = semaphore.rank(command.priority, core.next_arrival())
        if rank == 0 and semaphore.fits(command.units):
            return None
        return self._full(semaphore, name, command.units, rank, len(semaphore.queue))

    def _refuse_release(self, command: ReleaseSemaphore) -> Refusal | None:
        name, token = command.name, command.token or 0
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        if session.owned.get(_owned(name, token)) == token:
            return None
        semaphore = self._by_name.get(name)
        if semaphore is None:
            return SemaphoreNotFound(name)
        if not semaphore.holders or token in semaphore.holders:
            return NotHolder(name, session.id, KIND)
        return StaleToken(name, token, _newest(semaphore), KIND)

    def _take(self, session: Session, name: str, token: int, units: int) -> None:
        """Remove units from a grant, and the grant with its last unit."""
        semaphore = self._by_name[name]
        grant = semaphore.holders[token]
        grant.units -= units
        semaphore.held -= units
        if not grant.units:
            del semaphore.holders[token]
            self.grants -= 1
            if grant.note is not None:
                session.count_note(KIND, grant.note, -1)
        if semaphore.queue:
            self._core.mark_dirty(KIND, name)

    def _grant(
        self, semaphore: Semaphore, session: Session, name: str, units: int, note: str | None
    ) -> UnitsGranted:
        core = self._core
        token = core.tokens.next()
        self._hold(semaphore, token, UnitsGrant(session.id, units, core.now_ms, note))
        session.add_grant(_owned(name, token), token)
        more = (("units", units),)
        core.events.append(Event("granted", KIND, name, session.id, token, more))
        return UnitsGranted(name, session.id, token, units)

    def _hold(self, semaphore: Semaphore, token: int, grant: UnitsGrant) -> None:
        semaphore.holders[token] = grant
        semaphore.held += grant.units
        self.grants += 1
        if grant.note is not None:
            self._core.holder(grant.session).count_note(KIND, grant.note, 1)

    def _enter(self, semaphore: Semaphore, entry: SemaphoreQueueEntry) -> None:
        rank = semaphore.rank(entry.priority, entry.arrival)
        semaphore.queue.insert(rank, (entry.priority, entry.arrival, entry))
        self.waiters += 1

    def _full(
        self, semaphore: Semaphore, name: str, units: int, rank: int, queue_length: int
    ) -> SemaphoreFull:
        holder, held_for_ms, holder_token = self._oldest(semaphore)
        return SemaphoreFull(
            name=name,
            units=units,
            held=semaphore.held,
            limit=semaphore.limit,
            holders=len(semaphore.holders),
            holder=holder,
            held_for_ms=held_for_ms,
            holder_token=holder_token,
            queue_length=queue_length,
            position=rank + 1,
            holder_note=next(iter(semaphore.holders.values())).note if semaphore.holders else None,
        )

    def _oldest(self, semaphore: Semaphore) -> tuple[str | None, int, int | None]:
        """Return session, age in ms and token of the oldest grant."""
        if not semaphore.holders:
            return None, 0, None
        token, grant = next(iter(semaphore.holders.items()))
        return grant.session, self._core.now_ms - grant.since_ms, token

    # Snapshots.

    def _dump_semaphores(self) -> WeightedRows:
        for semaphore in self._by_name.values():
            yield 1, _SEMAPHORE.dump(semaphore)

    def _load_semaphores(self, records: Iterable[_SemaphoreRecord], restoring: Restoring) -> None:
        for record in records:
            semaphore = self._by_name[record.name] = _SEMAPHORE.load(record)
            self._core.accounts.add(semaphore)

    def _dump_grants(self) -> WeightedRows:
        for name, semaphore in self._by_name.items():
            for token, grant in semaphore.holders.items():
                yield 1, _GRANT.dump(grant, name=name, token=token)

    def _load_grants(self, records: Iterable[_GrantRecord], restoring: Restoring) -> None:
        for record in records:
            restoring.own(record.session, _owned(record.name, record.token), record.token)
            self._hold(self._by_name[record.name], record.token, _GRANT.load(record))

    def _dump_entries(self) -> WeightedRows:
        return ((1, _ENTRY.dump(entry)) for entry in self.entries())

    def _load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            entry = _ENTRY.load(record)
            semaphore = self._by_name[record.name]
            self._enter(semaphore, entry)
            restoring.add_wait(entry)


def _owned(name: str, token: int) -> Owned:
    """Return the object for `Session.owned`. The token distinguishes several grants of a semaphore."""
    return KIND, name, str(token)


def _is_too_small(semaphore: Semaphore, units: int) -> bool:
    """Return whether the limit is too small for these units. A closed semaphore may get a larger one."""
    return 0 < semaphore.limit < units


def _newest(semaphore: Semaphore) -> int:
    return next(reversed(semaphore.holders))
