"""Sessions, tickets and locks of ticketd's clients, against a simple model of ticketd.

A failing walk prints its number; `--seed N` shifts all walks to other ones.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest

from coterie.api.schema.base import Command, Outcome, Queued, SessionExpired
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
)
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    LockResource,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResourceNotFound,
    TicketClaimed,
    TicketIssued,
    TicketNotFound,
    TicketRemoved,
    UnlockResource,
    WrongKind,
)
from coterie.machine.kernel import ksuids
from coterie.machine.machine import Machine
from tests.machine.drive import Drive, listed
from tests.machine.snapshots import load_checked, reloaded
from tests.walks import mostly_long, scaled, walk_rng

SWEEP_MS = 500
WALKS = range(scaled(10))
ENTRIES = 150
NAMES = ("a", "b")


def opening(ttl_ms: int, chance: int = 0) -> OpenSession:
    """Return the command with which the front opens a session."""
    return OpenSession(
        "k", ttl_ms, sweep_ms=SWEEP_MS, ksuid=ksuids.seed_of(1_700_000_000, chance.to_bytes(8))
    )


def opened(drive: Drive, ttl_ms: int = 100_000) -> str:
    """Open such a session, and return its id."""
    outcome = drive.one(opening(ttl_ms))
    assert isinstance(outcome, SessionOpened)
    return outcome.session


# Sessions.


def test_a_ksuid_contains_its_token() -> None:
    """27 letters and digits, in order of time and token."""
    ids = [ksuids.made(ksuids.seed_of(1_700_000_000, bytes(8)), token) for token in (1, 2, 2**62)]
    assert ids == sorted(ids)
    assert [len(id) for id in ids] == [27, 27, 27]
    assert [ksuids.token_of(id) for id in ids] == [1, 2, 2**62]
    assert ksuids.made(b"\xff" * 12, 2**64 - 1) == "aWgEPTl1tmebfsQzFP4bxwgy80V"
    assert [ksuids.token_of(id) for id in ("", "z" * 27, "0" * 26, "ä" * 27, "-" * 27)] == [0] * 5


def test_an_ended_session_with_a_ksuid_is_recognised() -> None:
    """By its id; a list can continue after it."""
    drive = Drive()
    first, second = opened(drive), opened(drive)
    assert [s.session for s in drive.machine.sessions.list(0, after=first)] == [second]
    drive.one(CloseSession(first))
    assert drive.one(KeepAlive(first)) == SessionExpired(first)
    assert [s.session for s in drive.machine.sessions.list(0, after=first)] == [second]


def test_a_swept_session_ends_at_the_first_sweep_at_or_after_its_deadline() -> None:
    """It can be renewed until then."""
    drive = Drive()
    session = opened(drive, 600)
    assert drive.machine.next_deadline_ms() == 1000
    assert drive.one(KeepAlive(session), now_ms=999) == SessionRenewed(session, 1001)
    assert drive.machine.next_deadline_ms() == 2000
    assert drive.one(KeepAlive(session), now_ms=1400) == SessionRenewed(session, 600)
    drive.at(2000)
    assert drive.machine.sessions.get(session) is None


# What native clients see of it.


def test_the_ticket_of_a_lock_cannot_be_claimed() -> None:
    """The resource has the wrong kind; it is listed with its only ticket."""
    drive = Drive()
    holder, (native,) = opened(drive), drive.open(100_000)
    drive.one(LockResource(holder, "l"))
    assert drive.one(ClaimTicket(native, "l", wait_ms=50)) == WrongKind("l", True)
    assert drive.one(IssueTicket(native, "l", "t")) == WrongKind("l", True)
    info = drive.machine.tickets.view("l", 0)
    assert info is not None
    assert [(ticket.ticket, ticket.issuer) for ticket in info.tickets] == [("l", holder)]


def test_a_resource_with_waiting_claims_cannot_be_locked() -> None:
    drive = Drive()
    holder, (native,) = opened(drive), drive.open(100_000)
    assert isinstance(drive.one(ClaimTicket(native, "r", wait_ms=50)), Queued)
    assert drive.one(LockResource(holder, "r")) == WrongKind("r", False)


def test_an_orphaned_ticket_is_not_granted() -> None:
    """After another session has taken it over, it is."""
    drive = Drive()
    issuer, claimant, (native,) = opened(drive), opened(drive), drive.open(100_000)
    drive.one(IssueTicket(issuer, "r", "t"))
    drive.one(ClaimTicket(claimant, "r"))
    drive.one(CloseSession(issuer))
    waits = ClaimTicket(native, "r", wait_ms=5_000)
    assert isinstance(drive.one(waits), Queued)
    drive.one(ReleaseTicket(claimant, "r", "t"))
    assert isinstance(drive.one(waits), Queued)
    drive.ask(IssueTicket(claimant, "r", "t"))
    granted = [outcome for *_, outcome in drive.outcomes if isinstance(outcome, TicketClaimed)]
    assert {outcome.session for outcome in granted} == {native}


def test_a_ticket_that_cannot_be_claimed_is_not_free() -> None:
    """Neither that of a lock, nor an orphaned one."""
    drive = Drive()
    holder, issuer = opened(drive), opened(drive)
    drive.ask(
        LockResource(holder, "l"), IssueTicket(issuer, "r", "t"), IssueTicket(holder, "r", "u")
    )
    drive.one(CloseSession(issuer))
    pictures = listed(drive.machine.tickets, 0)
    assert [(len(picture.tickets), picture.free_count) for picture in pictures] == [(1, 0), (2, 1)]


def test_native_sessions_leave_nothing_behind() -> None:
    drive = Drive()
    (native,) = drive.open(100_000)
    assert isinstance(drive.one(LockResource(native, "l")), TicketIssued)
    assert isinstance(drive.one(UnlockResource(native, "l")), TicketRemoved)
    assert drive.one(UnlockResource(native, "l")) == ResourceNotFound("l")
    drive.one(LockResource(native, "l"))
    drive.one(CloseSession(native))
    assert drive.machine.tickets.view("l", 0) is None


def test_a_sweep_emits_events_in_order_of_issue() -> None:
    """Also after loading a snapshot, so that all nodes emit the same events."""
    drive = Drive()
    first, second = opened(drive), opened(drive)
    drive.ask(IssueTicket(first, "r", "a"), IssueTicket(second, "r", "b"))
    (native,) = drive.open(100_000)
    drive.ask(ClaimTicket(native, "r", ticket="a"), ClaimTicket(native, "r", ticket="b"))
    drive.ask(CloseSession(second), CloseSession(first))
    for one in (Drive(load_checked(drive.machine.dump())), drive):
        one.at(SWEEP_MS)
        ((_, events),) = one.machine.history.after(one.machine.index - 1)
        assert [dict(event.more)["ticket"] for event in events] == ["a", "b"]


# The walk.


@dataclass
class ModelTicket:
    """A ticket of the model; `claim` is (session, order)."""

    issuer: str | None
    data: bytes
    order: int
    claim: tuple[str, int] | None = None


@dataclass
class ModelResource:
    is_lock: bool
    tickets: dict[str, ModelTicket] = field(default_factory=dict)


@dataclass
class TicketdModel:
    """A model of ticketd, from its specification. Its answers are words."""

    now_ms: int = 0
    count: int = 0
    sessions: dict[str, tuple[int, int]] = field(default_factory=dict)
    resources: dict[str, ModelResource] = field(default_factory=dict)

    def until(self, now_ms: int) -> None:
        """Run all sweeps up to a time."""
        for at_ms in range((self.now_ms // SWEEP_MS + 1) * SWEEP_MS, now_ms + 1, SWEEP_MS):
            for id in [id for id, (_, due_ms) in self.sessions.items() if due_ms <= at_ms]:
                self.clear(id)
            for name, resource in list(self.resources.items()):
                for each in [t for t, ticket in resource.tickets.items() if ticket.issuer is None]:
                    del resource.tickets[each]
                if not resource.tickets:
                    del self.resources[name]
        self.now_ms = max(self.now_ms, now_ms)

    def clear(self, id: str) -> None:
        """End a session."""
        del self.sessions[id]
        for resource in self.resources.values():
            for ticket in resource.tickets.values():
                if ticket.claim is not None and ticket.claim[0] == id:
                    ticket.claim = None
                if ticket.issuer == id:
                    ticket.issuer = None

    def refresh(self, id: str) -> None:
        ttl_ms, _ = self.sessions[id]
        self.sessions[id] = (ttl_ms, self.now_ms + ttl_ms)

    def answer(self, command: Command) -> str:
        """Return the answer to a command."""
        self.count += 1
        assert isinstance(
            command,
            KeepAlive
            | CloseSession
            | IssueTicket
            | RemoveTicket
            | ClaimTicket
            | ReleaseTicket
            | LockResource
            | UnlockResource,
        )
        id = command.session
        if id not in self.sessions:
            return "gone"
        if isinstance(command, KeepAlive):
            self.refresh(id)
            return "ok"
        if isinstance(command, CloseSession):
            self.clear(id)
            return "ok"
        resource = self.resources.get(command.name)
        if isinstance(command, IssueTicket):
            return self.issue(command, resource)
        if isinstance(command, LockResource):
            return self.lock(command, resource)
        if isinstance(command, ClaimTicket):
            return "none" if resource is None else self.claim(id, resource)
        if resource is None:
            return "unknown resource"
        if isinstance(command, RemoveTicket):
            return "ok" if resource.tickets.pop(command.ticket, None) else "unknown ticket"
        if isinstance(command, ReleaseTicket):
            ticket = resource.tickets.get(command.ticket)
            if ticket is not None and ticket.claim is not None and ticket.claim[0] == id:
                ticket.claim = None
            return "ok"
        if not resource.is_lock:
            return "wrong kind"
        ticket = resource.tickets.get(command.name)
        if ticket is None or ticket.issuer is None:
            return "unknown ticket"
        if ticket.issuer != id:
            return "another's"
        del resource.tickets[command.name]
        return "ok"

    def issue(self, command: IssueTicket, resource: ModelResource | None) -> str:
        if resource is not None and resource.is_lock:
            return "wrong kind"
        self.refresh(command.session)
        resource = self.resources.setdefault(command.name, ModelResource(False))
        ticket = resource.tickets.setdefault(command.ticket, ModelTicket(None, b"", self.count))
        ticket.issuer, ticket.data = command.session, command.data or b""
        return "ok"

    def lock(self, command: LockResource, resource: ModelResource | None) -> str:
        if resource is not None and not resource.is_lock:
            return "wrong kind"
        resource = self.resources.setdefault(command.name, ModelResource(True))
        ticket = resource.tickets.setdefault(command.name, ModelTicket(None, b"", self.count))
        if ticket.issuer not in {None, command.session}:
            return "none"
        ticket.issuer = command.session
        return "ok"

    def claim(self, id: str, resource: ModelResource) -> str:
        """Return the ticket that the session has held longest, or the free one that was issued first."""
        if resource.is_lock:
            return "wrong kind"
        good = [(name, ticket) for name, ticket in resource.tickets.items() if ticket.issuer]
        own = [(t.claim[1], name) for name, t in good if t.claim and t.claim[0] == id]
        free = [(ticket.order, name) for name, ticket in good if ticket.claim is None]
        if own:
            return min(own)[1]
        if not free:
            return "none"
        resource.tickets[min(free)[1]].claim = (id, self.count)
        return min(free)[1]


def word(command: Command, outcome: Outcome) -> str:
    """Return the word of the model for an outcome."""
    if isinstance(outcome, SessionExpired):
        return "gone"
    if isinstance(outcome, WrongKind):
        return "wrong kind"
    if isinstance(outcome, NoTicketFree):
        return "none"
    if isinstance(outcome, TicketClaimed):
        return outcome.ticket
    if isinstance(outcome, ResourceNotFound):
        return "unknown resource"
    if isinstance(command, ReleaseTicket):
        return "ok"
    if isinstance(outcome, TicketNotFound):
        return "unknown ticket"
    if isinstance(outcome, NotIssuer):
        return "another's"
    assert isinstance(outcome, (SessionClosed, SessionRenewed, TicketIssued, TicketRemoved)), (
        outcome
    )
    return "ok"


def any_command(rng: random.Random, sessions: list[str]) -> Command:
    """Return a random command about tickets or locks, mostly of existing sessions."""
    id, name, ticket = rng.choice(sessions), rng.choice(NAMES), rng.choice(("t", "u", *NAMES))
    made: list[Command] = [
        KeepAlive(id),
        CloseSession(id),
        IssueTicket(id, name, ticket, rng.choice((b"", b"x")), refresh=True),
        IssueTicket(id, name, ticket, b"y", refresh=True),
        RemoveTicket(id, name, ticket, anybody=True),
        ClaimTicket(id, name),
        ClaimTicket(id, name),
        ReleaseTicket(id, name, ticket),
        LockResource(id, name),
        UnlockResource(id, name),
    ]
    return rng.choices(made, (1, 1, 3, 3, 2, 3, 3, 2, 2, 2))[0]


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_tickets_behave_like_those_of_ticketd(number: int, seed: int) -> None:
    """Compare all outcomes and the whole state, with snapshots in between."""
    rng = walk_rng(seed, number)
    drive, plain = Drive(), TicketdModel()
    sessions: list[str] = []
    now_ms = 0
    for _ in range(ENTRIES):
        now_ms += rng.choice((0, 0, 0, 1, 50, 250, 499, 500))
        plain.until(now_ms)
        # Every deadline has its entry, as in a cluster.
        while (due_ms := drive.machine.next_deadline_ms()) is not None and due_ms <= now_ms:
            drive.at(due_ms)
        if rng.random() < 0.05 or len(sessions) < 4:
            ttl_ms = rng.choice((1, 900, 5_000, 20_000))
            made = drive.one(opening(ttl_ms, drive.machine.index), now_ms=now_ms)
            assert isinstance(made, SessionOpened)
            plain.sessions[made.session] = (ttl_ms, now_ms + ttl_ms)
            sessions = [*sessions[-5:], made.session]
        command = any_command(rng, sessions)
        response = word(command, drive.one(command, now_ms=now_ms))
        assert response == plain.answer(command), command
        if response == "gone":
            sessions = [id for id in sessions if id in plain.sessions]
        if rng.random() < 0.05:
            drive.machine = reloaded(drive.machine)
        assert state_of(drive.machine) == {
            name: (
                resource.is_lock,
                {
                    each: (t.issuer, t.claim and t.claim[0], t.data)
                    for each, t in resource.tickets.items()
                },
            )
            for name, resource in plain.resources.items()
        }
        assert {session.id for session in drive.machine.sessions} == set(plain.sessions)


def state_of(machine: Machine) -> dict[str, object]:
    """Return all resources in the form of the model."""
    return {
        name: (
            resource.is_lock,
            {
                each: (
                    None if t.is_orphan else t.issuer,
                    t.claim and t.claim.session,
                    t.data,
                )
                for each, t in resource.tickets.items()
            },
        )
        for name, resource in machine.tickets.resources
    }
