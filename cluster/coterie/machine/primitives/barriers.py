"""Barriers: sessions enter together when all are there, and leave together.

A round begins when `size` sessions wait and none is inside, and ends when all of its members have
left or their sessions have ended. Members hold the barrier until then, so that a client which lost a
response can find out its state.

Source: the double barrier of ZooKeeper's recipes, with rounds in place of names that are used once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import ClassVar

from sortedcontainers import SortedDict

from coterie.api.barriers import (
    BARRIERS_MAX,
    WAITERS_MAX,
    BarrierEntered,
    BarrierIncomplete,
    BarrierLeft,
    BarrierMember,
    BarrierSizeDiffers,
    BarrierView,
    BarrierWaiter,
    EnterBarrier,
    LeaveBarrier,
)
from coterie.api.schema.base import NotHolder, Outcome, QueueFull, Refusal, StaleToken
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import (
    Blocker,
    Grant,
    Layout,
    Primitive,
    Record,
    Table,
    WeightedRows,
)
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import Parked, QueueEntry

KIND = "barrier"


@dataclass(slots=True, eq=False)
class RoundMember:
    """A session of the current round."""

    token: int
    since_ms: int
    has_left: bool = False


@dataclass(slots=True, eq=False)
class BarrierQueueEntry(QueueEntry):
    """A session that waits to enter, or for the others to leave."""

    kind: ClassVar[str] = KIND

    session: str
    is_leaving: bool

    @property
    def keeps_position(self) -> bool:
        """A wait to leave gives no position to enter later."""
        return not self.is_leaving


@dataclass(slots=True, eq=False)
class Barrier:
    """One barrier.

    Attributes:
        members: of the current round, by session, in order of their tokens.
        entering, leaving: the queue entries by session.
    """

    counts_as: ClassVar[str] = "barriers"

    name: str
    size: int
    principal: str = ""
    members: dict[str, RoundMember] = field(default_factory=dict)
    entering: dict[str, BarrierQueueEntry] = field(default_factory=dict)
    leaving: dict[str, BarrierQueueEntry] = field(default_factory=dict)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    @property
    def inside(self) -> int:
        """How many members have not left."""
        return sum(not member.has_left for member in self.members.values())

    def queue(self) -> list[BarrierQueueEntry]:
        """Return the sessions that wait to enter, by arrival."""
        return sorted(self.entering.values(), key=lambda entry: entry.arrival)


class _BarrierRecord(Record):
    newer: ClassVar[Mapping[str, int]] = {"principal": 2}

    name: str
    size: int
    principal: str = ""


class _MemberRecord(Record):
    name: str
    session: str
    token: int
    since_ms: int
    has_left: bool


class _EntryRecord(Record):
    name: str
    session: str
    arrival: int
    since_ms: int
    is_leaving: bool


_BARRIER = Layout(_BarrierRecord, Barrier, derived=("members", "entering", "leaving"))
_MEMBER = Layout(_MemberRecord, RoundMember)
_ENTRY = Layout(_EntryRecord, BarrierQueueEntry, derived=("parked",))


class Barriers(Primitive):
    """All barriers that are in use."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._by_name: dict[str, Barrier] = SortedDict()
        self.names = self._by_name
        self.handlers = {
            EnterBarrier: self.enter,
            LeaveBarrier: self.leave_round,
        }
        self.refreshers = {BarrierEntered: self._refresh}
        self.tables = (
            Table("barriers", _BarrierRecord, self._dump_barriers, self._load_barriers),
            Table("barrier members", _MemberRecord, self._dump_members, self._load_members),
            Table("barrier queues", _EntryRecord, self._dump_entries, self._load_entries),
        )

    # Commands.

    def enter(self, command: EnterBarrier, _: RequestId) -> Outcome | Parked:
        """Begin the round if the session is the last one to arrive; else let it wait, or refuse."""
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        barrier = self._by_name.get(name)
        if barrier is None:
            if (refusal := core.full("barriers", BARRIERS_MAX, name)) is not None:
                return refusal
            barrier = Barrier(name, command.size, core.principal)
        elif barrier.size != command.size:
            return BarrierSizeDiffers(name, command.size, barrier.size)
        member = barrier.members.get(session.id)
        if member is not None and not member.has_left:
            core.granted_again(member.token)
            return BarrierEntered(name, session.id, member.token, barrier.size)
        if (refusal := core.check_session_limit(session)) is not None:
            return refusal
        entry = barrier.entering.get(session.id)
        if entry is None and not barrier.members and self._has_waiters(barrier, barrier.size - 1):
            self._store(barrier)
            core.kept_positions.forget(core.arrival(session.id, KIND, name)[0])
            self._begin_round(name, barrier)
            return self._admit(name, barrier, session)
        if command.wait_ms <= 0:
            return self._incomplete(name, barrier, session.id)
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        if entry is None:
            if len(barrier.entering) >= WAITERS_MAX:
                return QueueFull("waiters of a barrier", WAITERS_MAX)
            arrival, since_ms = core.arrival(session.id, KIND, name)
            entry = BarrierQueueEntry(name, session.id, arrival, since_ms, is_leaving=False)
            barrier.entering[session.id] = entry
            self._store(barrier)
        return core.park(entry, command.wait_ms)

    def leave_round(self, command: LeaveBarrier, _: RequestId) -> Outcome | Parked:
        """Mark the session as left, and let it wait until the others have left."""
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        barrier = self._by_name.get(name)
        member = None if barrier is None else barrier.members.get(session.id)
        if barrier is None or member is None:
            return NotHolder(name, session.id, KIND)
        if command.token != member.token:
            return StaleToken(name, command.token, member.token, KIND)
        if not member.has_left:
            member.has_left = True
            core.events.append(Event("released", KIND, name, session.id, member.token))
            core.mark_dirty(KIND, name)
        remaining = barrier.inside
        # The session has left, so from here on nothing can be refused.
        if remaining == 0 or command.wait_ms <= 0 or core.refusal_to_wait():
            return BarrierLeft(name, remaining)
        entry = barrier.leaving.get(session.id)
        if entry is None:
            entry = BarrierQueueEntry(
                name, session.id, core.next_arrival(), core.now_ms, is_leaving=True
            )
            barrier.leaving[session.id] = entry
        return core.park(entry, command.wait_ms)

    # The interface of a primitive.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Remove a member whose session has ended, or that is revoked by force."""
        name = owned_key[1]
        if not self._by_name[name].members.pop(session.id).has_left:
            self._core.events.append(Event("lost", KIND, name, session.id, token))
        self._core.mark_dirty(KIND, name)

    def revocable(self, name: str) -> Iterator[Grant]:
        """Iterate over the members that have not left."""
        barrier = self._by_name.get(name)
        for session, member in () if barrier is None else barrier.members.items():
            if not member.has_left:
                yield Grant(self._core.holder(session), _owned(name), member.token)

    def is_in_use(self, session: Session, owned_key: Owned, token: int) -> bool:
        """Return whether a member has not left. Its grant stays until the round ends."""
        is_member = super().is_in_use(session, owned_key, token)
        return is_member and not self._by_name[owned_key[1]].members[session.id].has_left

    def leave(self, entry: BarrierQueueEntry) -> None:
        """Remove a request that no longer waits."""
        barrier = self._by_name[entry.name]
        del (barrier.leaving if entry.is_leaving else barrier.entering)[entry.session]
        self._core.mark_dirty(KIND, entry.name)

    def settle(self, name: str) -> None:
        """End the round if all have left, begin the next one if all are there."""
        barrier = self._by_name.get(name)
        if barrier is None:
            return
        if barrier.inside == 0:
            self._end_round(name, barrier)
            if self._has_waiters(barrier, barrier.size):
                self._begin_round(name, barrier)
        if not barrier.members and not barrier.entering:
            self._core.accounts.remove(self._by_name.pop(name))

    def position(self, entry: BarrierQueueEntry) -> int:
        """Return 1: sessions enter and leave together."""
        return 1

    def on_timeout(self, entry: BarrierQueueEntry) -> Outcome:
        """Return the outcome of a wait that timed out."""
        barrier = self._by_name[entry.name]
        if entry.is_leaving:
            return BarrierLeft(entry.name, barrier.inside)
        return self._incomplete(entry.name, barrier, entry.session)

    def entries(self) -> Iterator[BarrierQueueEntry]:
        """Return all queue entries, by barrier and session."""
        for barrier in self._by_name.values():
            for queue in (barrier.entering, barrier.leaving):
                for session in sorted(queue):
                    yield queue[session]

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return why a session could not enter now."""
        barrier = self._by_name.get(name)
        if barrier is None:
            return None
        refusal = self._incomplete(name, barrier, session)
        return refusal if barrier.members or refusal.present + 1 < barrier.size else None

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Return the members who have not left: the next round waits for them."""
        barrier = self._by_name.get(name)
        for other, member in () if barrier is None else barrier.members.items():
            if not member.has_left and other != session:
                yield Blocker(other, member.token, member.since_ms, None)

    # Reading.

    def view(self, name: str, now_ms: int) -> BarrierView | None:
        """Return the state of one barrier; None if it is not in use."""
        barrier = self._by_name.get(name)
        if barrier is None:
            return None
        members = [
            BarrierMember(session, member.token, max(0, now_ms - member.since_ms), member.has_left)
            for session, member in barrier.members.items()
        ]
        waiters = [
            BarrierWaiter(
                entry.session, max(0, now_ms - entry.since_ms), entry.expires_in_ms(now_ms)
            )
            for entry in barrier.queue()
        ]
        return BarrierView(name, barrier.size, barrier.inside, members, waiters)

    # Rounds.

    def _store(self, barrier: Barrier) -> None:
        if barrier.name not in self._by_name:
            self._by_name[barrier.name] = barrier
            self._core.accounts.add(barrier)

    def _refresh(self, entered: BarrierEntered) -> Outcome | None:
        session = self._core.sessions.get(entered.session)
        is_inside = session and self.is_in_use(session, _owned(entered.name), entered.token)
        return entered if is_inside else None

    def _has_waiters(self, barrier: Barrier, count: int) -> bool:
        """Return whether this number of live sessions wait to enter."""
        while len(barrier.entering) >= count:
            # A session that is due now ends here, and leaves the queue.
            if all(self._core.grantable_session(entry) for entry in barrier.queue()[:count]):
                return True
        return False

    def _begin_round(self, name: str, barrier: Barrier) -> None:
        """Admit the sessions that have waited longest."""
        for entry in barrier.queue()[: barrier.size]:
            session = self._core.sessions.get(entry.session)
            assert session is not None, "a queue entry outlived its session"
            del barrier.entering[entry.session]
            self._core.grant(entry, self._admit(name, barrier, session))

    def _admit(self, name: str, barrier: Barrier, session: Session) -> BarrierEntered:
        core = self._core
        token = core.tokens.next()
        barrier.members[session.id] = RoundMember(token, core.now_ms)
        session.add_grant(_owned(name), token)
        core.events.append(Event("granted", KIND, name, session.id, token))
        return BarrierEntered(name, session.id, token, barrier.size)

    def _end_round(self, name: str, barrier: Barrier) -> None:
        for session_id in barrier.members:
            session = self._core.holder(session_id)
            session.remove_grant(_owned(name))
        barrier.members.clear()
        leaving, barrier.leaving = barrier.leaving, {}
        for entry in sorted(leaving.values(), key=lambda entry: entry.arrival):
            self._core.grant(entry, BarrierLeft(name, 0))

    def _incomplete(self, name: str, barrier: Barrier, session: str) -> BarrierIncomplete:
        present = len(barrier.entering) - (session in barrier.entering)
        return BarrierIncomplete(name, barrier.size, present, barrier.inside)

    # Snapshots.

    def _dump_barriers(self) -> WeightedRows:
        for barrier in self._by_name.values():
            yield 1, _BARRIER.dump(barrier)

    def _load_barriers(self, records: Iterable[_BarrierRecord], restoring: Restoring) -> None:
        for record in records:
            self._store(_BARRIER.load(record))

    def _dump_members(self) -> WeightedRows:
        for name, barrier in self._by_name.items():
            for session, member in barrier.members.items():
                yield 1, _MEMBER.dump(member, name=name, session=session)

    def _load_members(self, records: Iterable[_MemberRecord], restoring: Restoring) -> None:
        for record in records:
            restoring.own(record.session, _owned(record.name), record.token)
            self._by_name[record.name].members[record.session] = _MEMBER.load(record)

    def _dump_entries(self) -> WeightedRows:
        for entry in self.entries():
            yield 1, _ENTRY.dump(entry)

    def _load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            entry = _ENTRY.load(record)
            barrier = self._by_name[record.name]
            queue = barrier.leaving if record.is_leaving else barrier.entering
            queue[record.session] = entry
            restoring.add_wait(entry)


def _owned(name: str) -> Owned:
    return KIND, name, ""
