"""Numbered holds: the rules that locks, semaphores and claims have in common.

A hold is a session and a number, which the client chooses. So the cluster never has to guess whether two
requests mean the same thing:

- An acquire with a new number creates the hold. With a used number, it only returns the state of that hold.
- The hold waits in its queue, not the request. It keeps its position whatever happens to connections and nodes.
- A release ends the hold in any state. If it overtakes the acquire, it uses up the number.

The primitives know nothing of numbers: each acquire that reaches them is a new contender, and each release
has a token. `jepsen-style/spin/holds.pml` is a model of these rules.
Source: the lock recipe of ZooKeeper (each contender has a name); RFC 8881, section 8.2 (stateids).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from functools import partial
from typing import TypeAlias, get_args

import msgspec
from msgspec.structs import replace

from coterie.api.holds import HoldEnded, HoldMismatch, HoldWaiting
from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    LockGranted,
    LockReleased,
    LocksGranted,
    LocksReleased,
    ReleaseLock,
    ReleaseLocks,
)
from coterie.api.revocations import Revoked
from coterie.api.schema.base import Command, Outcome
from coterie.api.semaphores import AcquireSemaphore, ReleaseSemaphore, UnitsGranted, UnitsReleased
from coterie.api.tickets import ClaimTicket, ReleaseTicket, TicketClaimed, TicketReleased
from coterie.machine.kernel.budget import ACTION, BYTES_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.holds import Hold
from coterie.machine.kernel.outcomes import size_of
from coterie.machine.kernel.primitive import (
    Handler,
    Layout,
    Primitive,
    Record,
    Refresh,
    Table,
    WeightedRows,
    weight_of,
)
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.waits import Wait

Acquire: TypeAlias = AcquireLock | AcquireLocks | AcquireSemaphore | ClaimTicket
Release: TypeAlias = ReleaseLock | ReleaseLocks | ReleaseSemaphore | ReleaseTicket
Granted: TypeAlias = LockGranted | LocksGranted | UnitsGranted | TicketClaimed

_encode = msgspec.msgpack.Encoder().encode


class _NumbersRecord(Record):
    session: str
    used: list[int]


class _HoldRecord(Record):
    session: str
    number: int
    kind: str
    name: str
    fingerprint: bytes
    grant: Granted | None
    tokens: list[int]


_HOLD = Layout(_HoldRecord, Hold, derived=("wait",))


class Holds(Primitive):
    """Executes the acquires and releases that have a number. The holds are stored in their sessions.

    Args:
        refreshers: the refreshers of all outcomes that contain grants.
    """

    kind = "hold"

    def __init__(self, core: Core, refreshers: Mapping[type[Outcome], Refresh]) -> None:
        self._core = core
        self._refreshers = refreshers
        self._releases: dict[type[Command], Handler] = {}
        self.handlers = {}
        self.tables = (
            Table("used numbers", _NumbersRecord, self._dump_numbers, self._load_numbers),
            Table("holds", _HoldRecord, self._dump, self._load),
        )

    def __len__(self) -> int:
        return 0

    def precede(self, handlers: dict[type[Command], Handler]) -> None:
        """Replace the handlers of acquires and releases by ones that look at the number first."""
        for acquire in get_args(Acquire):
            handlers[acquire] = partial(self._acquire, handlers[acquire])
        for release in get_args(Release):
            self._releases[release], handlers[release] = handlers[release], self._release

    def state(self, command: Acquire, now_ms: int) -> Outcome | None:
        """Return the outcome of an acquire that would change nothing; None for a new contender."""
        core, number = self._core, command.hold
        session = core.acquiring_session(command.session)
        if not isinstance(session, Session):
            return session
        if number is None or not session.has_used(number):
            return None
        hold = session.ensure_holds().by_number.get(number)
        if hold is None:
            return HoldEnded(number)
        if not _is_for(hold, command) or hold.fingerprint != _fingerprint(command):
            return HoldMismatch(number)
        return self._state_of(session, hold, now_ms)

    def _state_of(self, session: Session, hold: Hold, now_ms: int) -> Outcome:
        if (wait := hold.wait) is not None:
            position = self._core.position(wait.entry)
            return HoldWaiting(hold.number, position, max(0, wait.deadline_ms - now_ms))
        revoked = session.revoked or {}
        if grants := tuple(revoked[token].grant for token in hold.tokens if token in revoked):
            return Revoked(session.id, grants)
        assert hold.grant is not None
        # A part of it may have been released by its token.
        grant = self._refreshers[type(hold.grant)](hold.grant)
        return HoldEnded(hold.number) if grant is None else replace(grant, hold=hold.number)

    def _acquire(self, handler: Handler, command: Acquire, request: RequestId) -> Outcome | Wait:
        core, number = self._core, command.hold
        if (known := self.state(command, core.now_ms)) is not None:
            core.budget.spend(3 * command.size + size_of(known) // BYTES_PER_STEP)
            return known
        outcome = handler(command, request)
        if number is None:
            return outcome
        session = core.holder(command.session)
        holds = session.ensure_holds()
        holds.use(number)
        hold = Hold(number, command.kind, _name_in(command), _fingerprint(command))
        if isinstance(outcome, Wait):
            hold.wait, outcome.hold = outcome, number
            holds.add(hold)
            return self._state_of(session, hold, core.now_ms)
        holds.decide(hold, outcome)
        return outcome if hold.grant is None else replace(outcome, hold=number)

    def _release(self, command: Release, request: RequestId) -> Outcome | Wait:
        core, number = self._core, command.hold
        if number is None:
            return self._releases[type(command)](command, request)
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        holds = session.ensure_holds()
        hold = holds.by_number.get(number)
        if hold is None:
            holds.use(number)
        elif not _is_for(hold, command):
            return HoldMismatch(number)
        elif hold.wait is not None:
            core.end_wait(hold.wait, HoldEnded(number))
        else:
            return self._release_grants(command, request, session, hold)
        return _released(command, [], revoked=False)

    def _release_grants(
        self, command: Release, request: RequestId, session: Session, hold: Hold
    ) -> Outcome | Wait:
        revoked = session.revoked is not None and not session.revoked.keys().isdisjoint(hold.tokens)
        after_ms = command.after_ms if type(command) is ReleaseLock else 0
        releases = releases_by_token(hold.grant, after_ms)
        self._core.budget.left -= ACTION * (len(releases) - 1)
        outcomes = [self._releases[type(one)](one, request) for one in releases]
        # Only `after` can be refused, at the limit of sessions.
        return outcomes[0] if hold.tokens else _released(command, outcomes, revoked=revoked)

    # Snapshots.

    def _dump_numbers(self) -> WeightedRows:
        for session in self._core.sessions:
            if session.holds is not None:
                yield weight_of(8 * len(session.holds.used)), [session.id, [*session.holds.used]]

    def _load_numbers(self, records: Iterable[_NumbersRecord], restoring: Restoring) -> None:
        for record in records:
            restoring.session(record.session).ensure_holds(record.used)

    def _dump(self) -> WeightedRows:
        for session in self._core.sessions:
            for hold in () if session.holds is None else session.holds.by_number.values():
                grant = msgspec.to_builtins(hold.grant, builtin_types=(bytes,))
                record = _HOLD.dump(hold, session=session.id, grant=grant, tokens=[*hold.tokens])
                yield 2 + (0 if hold.grant is None else weight_of(size_of(hold.grant))), record

    def _load(self, records: Iterable[_HoldRecord], restoring: Restoring) -> None:
        for record in records:
            restoring.session(record.session).ensure_holds().add(_HOLD.load(record))


def releases_by_token(
    outcome: Outcome | None, after_ms: int = 0
) -> list[ReleaseLock | ReleaseSemaphore | ReleaseTicket]:
    """Return a release for each lock, grant of units or ticket in an outcome."""
    match outcome:
        case LockGranted(name, session, token):
            return [ReleaseLock(session, name, token, after_ms=after_ms)]
        case LocksGranted(locks, session):
            return [ReleaseLock(session, one.name, one.token) for one in locks]
        case UnitsGranted(name, session, token):
            return [ReleaseSemaphore(session, name, token)]
        case TicketClaimed(name, _, session):
            return [ReleaseTicket(session, name, one.ticket, one.token) for one in outcome.all()]
    return []


def _released(command: Release, outcomes: list[Outcome | Wait], *, revoked: bool) -> Outcome:
    """Return the outcome of a release by number, given those for its tokens."""
    match command:
        case ReleaseLock():
            return LockReleased(command.name, revoked)
        case ReleaseLocks():
            names = tuple(one.name for one in outcomes if type(one) is LockReleased)
            return LocksReleased(names, revoked)
        case ReleaseSemaphore():
            units = sum(one.units for one in outcomes if type(one) is UnitsReleased)
            return UnitsReleased(command.name, units, revoked)
        case ReleaseTicket():
            return TicketReleased(command.name, "", revoked)


def _name_in(command: Acquire | Release) -> str:
    return getattr(command, "name", "")


def _is_for(hold: Hold, command: Acquire | Release) -> bool:
    return hold.kind == command.kind and hold.name == _name_in(command)


def _fingerprint(command: Acquire) -> bytes:
    return hashlib.blake2b(_encode(command.wanted), digest_size=8).digest()
