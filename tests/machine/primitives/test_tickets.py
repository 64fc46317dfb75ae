"""Tickets in the state machine: issuing, claiming, the order of claims, and the end of sessions."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api import limits
from coterie.api.jobs import PutJob, Reserved, ReserveJobs
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    NotHolder,
    Outcome,
    Queued,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Withdrawn,
)
from coterie.api.sessions import CloseSession, OpenSession, SessionClosed, SessionOpened
from coterie.api.tasks import NewTask, PutTasks, Work, Worked
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResourceNotFound,
    TicketClaimed,
    TicketIssued,
    TicketNotFound,
    TicketReleased,
    TicketRemoved,
)
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import Blocker
from coterie.machine.machine import Machine
from tests.machine.drive import Drive, listed
from tests.machine.snapshots import load_exactly, plain, reloaded


def issue(session: str, ticket: str, data: bytes | None = None, **more: Any) -> IssueTicket:
    """Return the command that issues a ticket of the resource "lab"."""
    return IssueTicket(session, "lab", ticket, data, **more)


def claim(session: str, ticket: str | None = None, **more: Any) -> ClaimTicket:
    """Return the command that claims a ticket of the resource "lab"."""
    return ClaimTicket(session, "lab", ticket=ticket, **more)


def release(session: str, ticket: str, token: int | None) -> ReleaseTicket:
    """Return the command that releases a ticket of the resource "lab"."""
    return ReleaseTicket(session, "lab", ticket, token)


def claimed(ticket: str, session: str, token: int, issuer: str) -> TicketClaimed:
    """Return the outcome of claiming a ticket without data."""
    return TicketClaimed("lab", ticket, session, token, issuer, data=None, is_text=False)


def lab(*tickets: str) -> tuple[Drive, str, list[str]]:
    """Return a machine with tickets of one issuer and four other sessions; the next token is 20."""
    drive = Drive()
    provider, *others = drive.open(*[10_000] * 5, now_ms=0)
    drive.ask(*(issue(provider, ticket) for ticket in tickets))
    while drive.machine.index < 19:
        drive.at(0)
    return drive, provider, others


def events_of(drive: Drive) -> list[tuple[str, str | None, int]]:
    """Return the ticket events of the last entry as (what, session, token)."""
    events: list[Event] = drive.machine.core.events
    return [(e.what, e.session, e.token) for e in events if e.kind == "ticket"]


class TestIssue:
    def test_again_by_its_issuer_replaces_only_the_data(self) -> None:
        """The token, the claim and the order stay."""
        drive, provider, (a, *_) = lab("t", "u")
        drive.ask(claim(a))
        assert drive.one(issue(provider, "t", b"new")) == TicketIssued(
            "lab", "t", provider, token=6, created=False, taken_from=None, claimant=a
        )
        assert events_of(drive) == [("changed", provider, 6)]
        ticket = drive.machine.tickets.ticket("lab", "t", 0)
        assert (ticket.claimant, ticket.claim_token, ticket.data) == (a, 20, b"new")
        drive.ask(issue(provider, "t", b"new"))
        assert events_of(drive) == []
        info = drive.machine.tickets.view("lab", 0)
        assert info is not None
        assert [ticket.ticket for ticket in info.tickets] == ["t", "u"]

    def test_by_another_session_takes_it_over(self) -> None:
        """It has a new token, and the claim stays even if the first issuer ends."""
        drive, provider, (a, b, *_) = lab("t")
        drive.ask(claim(a))
        assert drive.one(issue(b, "t")) == TicketIssued(
            "lab", "t", b, token=21, created=False, taken_from=provider, claimant=a
        )
        assert events_of(drive) == [("lost", provider, 6), ("issued", b, 21)]
        drive.ask(CloseSession(provider))
        assert events_of(drive) == []
        assert drive.machine.tickets.check("lab", "t", 20) == (True, 20)

    def test_returns_to_the_previous_issuer(self) -> None:
        """With its data, when the new issuer ends, but not if that one removes it."""
        drive, provider, (a, b, *_) = lab()
        drive.ask(issue(provider, "t", b"old"), issue(a, "t", b"new"), claim(b))
        drive.ask(CloseSession(a))
        assert [what for what, *_ in events_of(drive)] == ["lost", "returned"]
        info = drive.machine.tickets.ticket("lab", "t", 0)
        assert info is not None
        assert (info.issuer, info.data) == (provider, b"old")
        drive.ask(issue(a := drive.open(10_000)[0], "t"), RemoveTicket(a, "lab", "t"))
        drive.ask(CloseSession(b))
        assert drive.machine.tickets.view("lab", 0) is None

    @pytest.mark.parametrize("order", [(1, 2), (2, 1)])
    def test_returns_to_the_last_issuer_that_exists(self, order: tuple[int, int]) -> None:
        """In whatever order the others ended."""
        drive, provider, (a, b, *_) = lab()
        drive.ask(issue(provider, "t", b"0"), issue(a, "t", b"1"), issue(b, "t", b"2"))
        for each in order:
            drive.ask(CloseSession([provider, a, b][each]))
        info = drive.machine.tickets.ticket("lab", "t", 0)
        assert info is not None
        assert (info.issuer, info.data) == (provider, b"0")

    def test_of_an_orphaned_ticket_by_a_previous_issuer(self) -> None:
        """The state can be saved and loaded."""
        drive, provider, _ = lab()
        swept = drive.one(OpenSession("s", 10_000, sweep_ms=100))
        assert isinstance(swept, SessionOpened)
        drive.ask(issue(provider, "t"), issue(swept.session, "t"), CloseSession(swept.session))
        drive.ask(issue(provider, "t"))
        reloaded(drive.machine)

    def test_serves_a_waiting_claim(self) -> None:
        """In the same entry; the resource did not have to exist."""
        drive, provider, (a, b, *_) = lab()
        assert drive.ask(claim(a, wait_ms=500), claim(b, wait_ms=500)) == [
            Queued("lab", 1),
            Queued("lab", 2),
        ]
        assert drive.ask(issue(provider, "t")) == [
            TicketIssued(
                "lab", "t", provider, token=21, created=True, taken_from=None, claimant=None
            ),
            claimed("t", a, 22, provider),
        ]

    def test_renews_the_session_only_for_clients_of_ticketd(self) -> None:
        """With `refresh`."""
        drive = Drive()
        a, b = drive.open(100, 100, now_ms=0)
        drive.ask(issue(a, "t"), issue(b, "u", refresh=True), now_ms=60)
        drive.at(100)
        assert drive.machine.sessions.get(a) is None
        assert drive.machine.sessions.get(b) is not None

    def test_data_that_is_not_utf8_is_returned_as_bytes(self) -> None:
        """Even if the client called it text."""
        drive, provider, (a, *_) = lab()
        drive.ask(issue(provider, "t", b"\xff", is_text=True))
        answer = drive.one(claim(a))
        assert isinstance(answer, TicketClaimed)
        assert (answer.data, answer.is_text) == (b"\xff", False)

    def test_keeps_its_limits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Resources, tickets, objects of a session; existing tickets can be issued again."""
        drive, provider, (a, *_) = lab("t")
        monkeypatch.setattr(limits, "RESOURCES_MAX", 1)
        assert drive.one(IssueTicket(provider, "x", "t")) == QueueFull("resources", 1)
        monkeypatch.setattr(limits, "TICKETS_PER_RESOURCE_MAX", 1)
        assert drive.one(issue(provider, "u")) == QueueFull("tickets of a resource", 1)
        assert isinstance(drive.one(issue(provider, "t", b"xxx")), TicketIssued)
        assert isinstance(drive.one(issue(provider, "t", b"xx")), TicketIssued)
        assert drive.machine.counts().ticket_bytes == 2
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 0)
        assert drive.one(issue(a, "t")) == QueueFull(SESSION_OBJECTS, 0)
        assert isinstance(drive.one(issue(provider, "t")), TicketIssued)


class TestRemove:
    def test_revokes_the_claim(self) -> None:
        """The ticket ends with the release of its claim, and the resource with its last ticket."""
        drive, provider, (a, *_) = lab("t")
        drive.ask(claim(a))
        remove = RemoveTicket(provider, "lab", "t")
        assert drive.one(remove) == TicketRemoved("lab", "t", a)
        assert events_of(drive) == [("removed", provider, 6), ("revoked", a, 20)]
        assert drive.one(release(a, "t", 20)) == TicketReleased("lab", "t")
        assert drive.one(remove) == ResourceNotFound("lab")
        assert drive.machine.tickets.view("lab", 0) is None
        info = drive.machine.sessions.view(a, 0)
        assert info is not None
        assert info.holds == []

    def test_is_only_for_the_issuer(self) -> None:
        """Except for clients of ticketd."""
        drive, provider, (a, *_) = lab("t", "u")
        assert drive.one(RemoveTicket(a, "lab", "t")) == NotIssuer("lab", "t", a, provider)
        assert drive.one(RemoveTicket(a, "lab", "z")) == TicketNotFound("lab", "z")
        assert drive.one(RemoveTicket("ff-x", "lab", "t")) == SessionNotFound("ff-x")
        removed = drive.one(RemoveTicket(a, "lab", "t", anybody=True))
        assert removed == TicketRemoved("lab", "t", None)


class TestClaim:
    def test_grants_the_free_ticket_that_was_claimed_longest_ago(self) -> None:
        """Unused tickets come first, in order of issue."""
        drive, provider, (a, b, c, _) = lab("z", "y", "x")
        assert drive.ask(claim(a), claim(b)) == [
            claimed("z", a, 20, provider),
            claimed("y", b, 21, provider),
        ]
        drive.ask(release(a, "z", 20))
        assert drive.one(claim(c)) == claimed("x", c, 22, provider)

    def test_of_a_certain_ticket(self) -> None:
        """The ticket does not have to exist yet."""
        drive, provider, (a, b, c, _) = lab("t", "u")
        assert drive.one(claim(a, "u")) == claimed("u", a, 20, provider)
        assert drive.one(claim(b, "u")) == NoTicketFree(
            "lab",
            "u",
            tickets=2,
            claimed=1,
            holder=a,
            held_for_ms=0,
            holder_token=20,
            queue_length=0,
            position=1,
        )
        assert drive.one(claim(b, "v")) == NoTicketFree(
            "lab",
            "v",
            tickets=2,
            claimed=1,
            holder=None,
            held_for_ms=0,
            holder_token=None,
            queue_length=0,
            position=1,
        )
        assert drive.one(claim(c, "v", wait_ms=500)) == Queued("lab", 1)
        assert drive.ask(issue(provider, "v"))[1:] == [claimed("v", c, 25, provider)]

    def test_a_wait_that_times_out_returns_the_reason(self) -> None:
        """A resource without tickets ends with its last waiter."""
        drive, _, (a, b, *_) = lab("t")
        drive.ask(claim(a), claim(b, wait_ms=50), ClaimTicket(b, "attic", wait_ms=50), now_ms=10)
        assert drive.machine.counts().resources == 2
        assert drive.at(60) == [
            NoTicketFree(
                "lab",
                ticket=None,
                tickets=1,
                claimed=1,
                holder=a,
                held_for_ms=50,
                holder_token=20,
                queue_length=0,
                position=1,
            ),
            NoTicketFree(
                "attic",
                ticket=None,
                tickets=0,
                claimed=0,
                holder=None,
                held_for_ms=0,
                holder_token=None,
                queue_length=0,
                position=1,
            ),
        ]
        assert drive.machine.counts().resources == 1

    def test_a_disconnected_client_is_not_served(self) -> None:
        """The next one is."""
        drive, provider, (a, b, *_) = lab()
        drive.ask(claim(a, wait_ms=500), claim(b, wait_ms=500))
        assert drive.ask(Abandon(drive.seqs["n1", 1] - 1)) == [Withdrawn(), Abandoned()]
        assert drive.ask(issue(provider, "t"))[1:] == [claimed("t", b, 23, provider)]

    def test_keeps_its_limits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Things of a session, waiters, resources, parked requests."""
        drive, _, (a, b, c, _) = lab("t")
        drive.ask(claim(a), claim(b, wait_ms=500))
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 1)
        assert drive.one(claim(a)) == QueueFull(SESSION_OBJECTS, 1)
        assert drive.one(ClaimTicket(b, "attic")) == QueueFull(SESSION_OBJECTS, 1)
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 9)
        monkeypatch.setattr(limits, "WAITERS_PER_RESOURCE_MAX", 1)
        assert drive.one(claim(c, wait_ms=10)) == QueueFull("waiters of a resource", 1)
        monkeypatch.setattr(limits, "RESOURCES_MAX", 1)
        attic = ClaimTicket(c, "attic", wait_ms=10)
        assert drive.one(attic) == QueueFull("resources", 1)
        monkeypatch.setattr(limits, "PARKED_MAX", 1)
        assert drive.one(attic) == QueueFull("parked requests", 1)


class TestRelease:
    def test_is_conditional_on_the_token(self) -> None:
        """Stale tokens, other sessions, and free or unknown tickets are refused."""
        drive, _, (a, b, *_) = lab("t", "u")
        drive.ask(claim(a), claim(b))
        assert drive.one(release(a, "t", 19)) == StaleToken(
            "lab/t", token=19, current_token=20, kind="ticket"
        )
        assert drive.one(release(b, "t", 20)) == NotHolder("lab/t", b, "ticket")
        assert drive.one(release(b, "t", 19)) == StaleToken(
            "lab/t", token=19, current_token=20, kind="ticket"
        )
        assert drive.one(release(a, "t", 20)) == TicketReleased("lab", "t")
        assert drive.one(release(a, "t", 20)) == NotHolder("lab/t", a, "ticket")
        assert drive.one(release(a, "z", 20)) == TicketNotFound("lab", "z")
        assert drive.one(ReleaseTicket(a, "attic", "t", 20)) == ResourceNotFound("attic")
        assert drive.one(release("ff-x", "t", 20)) == SessionNotFound("ff-x")

    def test_the_token_is_optional(self) -> None:
        """For clients of ticketd."""
        drive, _, (a, b, *_) = lab("t")
        drive.ask(claim(a))
        assert drive.one(release(b, "t", None)) == NotHolder("lab/t", b, "ticket")
        assert drive.one(release(a, "t", None)) == TicketReleased("lab", "t")


class TestSessions:
    def test_claims_end_with_their_session(self) -> None:
        """Waiting claims are served in the same step."""
        drive, provider, (a, b, c, _) = lab("t", "u")
        drive.ask(claim(a), claim(a), claim(b, wait_ms=500), claim(c, wait_ms=500))
        assert drive.ask(CloseSession(a)) == [
            SessionClosed(a),
            claimed("t", b, 22, provider),
            claimed("u", c, 23, provider),
        ]

    def test_a_session_can_claim_its_own_ticket(self) -> None:
        """It loses both, whichever it had first."""
        for first_claims in (False, True):
            drive, provider, (a, *_) = lab("t")
            steps = [claim(a), issue(a, "t")] if first_claims else [issue(a, "t"), claim(a)]
            drive.ask(*steps)
            drive.ask(CloseSession(a))
            assert drive.machine.counts().ticket_claims == 0
            info = drive.machine.sessions.view(provider, 0)
            assert info is not None
            assert [hold.part for hold in info.holds] == ["issued:t"]

    def test_an_expiring_session_is_not_served(self) -> None:
        """Nor does another session get its tickets."""
        drive = Drive()
        a, b, c = drive.open(100, 100, 1000, now_ms=0)
        drive.ask(issue(c, "t"), claim(a), claim(b, wait_ms=500), claim(c, wait_ms=500))
        responses: list[Outcome] = drive.at(100)
        assert responses == [SessionExpired(b), claimed("t", c, 6, c)]


class TestViews:
    def test_checks_a_token(self) -> None:
        """A free or unknown ticket has none."""
        drive, _, (a, *_) = lab("t")
        check = drive.machine.tickets.check
        assert check("lab", "t", 20) == (False, None)
        drive.ask(claim(a))
        assert (check("lab", "t", 20), check("lab", "t", 6)) == ((True, 20), (False, 20))
        assert check("lab", "z", 20) == check("attic", "t", 20) == (False, None)

    def test_blockers_are_holders_and_earlier_claims(self) -> None:
        """For a certain ticket, only its holder and the claims that it could serve."""
        drive, _, (a, b, c, d) = lab("t", "u")
        drive.ask(claim(a), claim(b), now_ms=5)
        drive.ask(claim(c, "t", wait_ms=500), claim(d, "u", wait_ms=500), now_ms=6)
        tickets = drive.machine.tickets
        entry = next(p for p in tickets.entries() if p.session == d)
        assert list(tickets.blockers("lab", d, entry)) == [Blocker(b, 21, 5, None)]
        assert list(tickets.blockers("lab", "x", None)) == [
            Blocker(a, 20, 5, None),
            Blocker(b, 21, 5, None),
            Blocker(c, None, 6, 1),
            Blocker(d, None, 6, 2),
        ]
        assert list(tickets.blockers("attic", a, None)) == []


def busy() -> Machine:
    """Return a machine with tickets in every state."""
    drive, provider, (a, b, c, _) = lab("t", "u", "v")
    drive.ask(issue(a, "t", b"\xff"), issue(provider, "u", b"text", is_text=True))
    drive.ask(IssueTicket(b, "attic", "free"), claim(b, "u"), claim(a), now_ms=10)
    drive.ask(claim(c), claim(c, wait_ms=500), claim(a, "u", wait_ms=600))
    drive.ask(IssueTicket(b, "pier", "free"), ClaimTicket(c, "pier", 800, "later"))
    drive.ask(ClaimTicket(c, "cellar", wait_ms=700), key="k", fingerprint=b"f")
    return drive.machine


class TestSnapshots:
    def test_a_loaded_machine_is_the_same(self) -> None:
        """Rows, counts, views, and the records of sessions."""
        machine = busy()
        loaded = reloaded(machine)
        assert loaded.counts() == machine.counts()
        assert listed(loaded.tickets, 20) == listed(machine.tickets, 20)
        assert loaded.sessions.list(20) == machine.sessions.list(20)

    @pytest.mark.parametrize("is_text", [True, False, None])
    def test_payloads_keep_their_type(self, is_text: bool | None) -> None:
        """Text, bytes or JSON: for tickets, jobs and tasks."""
        drive, provider, (session, *_) = lab()
        drive.ask(
            issue(provider, "t", b"{}", is_text=is_text),
            PutJob("mail", b"{}", is_text),
            PutTasks("pool", (NewTask("a", b"{}", is_text),)),
        )
        drive.machine = reloaded(drive.machine)
        responses = drive.ask(claim(session), ReserveJobs(("mail",)), Work(session, "pool"))
        claimed, reserved, given = responses
        assert isinstance(claimed, TicketClaimed)
        assert isinstance(reserved, Reserved)
        assert isinstance(given, Worked)
        kept = [claimed.is_text, reserved.jobs[0].is_text, given.tasks[0].is_text]
        assert kept == [is_text] * 3

    def test_large_data_is_split_into_small_rows(self) -> None:
        """The size of a row in a snapshot is limited."""
        drive, provider, _ = lab()
        drive.ask(*(issue(provider, f"t{number}", b"x" * 65_536) for number in range(4)))
        assert [len(row[1]) for row in drive.machine.dump() if row[0] == "tickets"] == [1] * 4

    @pytest.mark.parametrize(
        ("kind", "record", "column", "value"),
        [
            ("tickets", 0, 0, "zzz"),
            ("tickets", 1, 1, "u"),
            ("tickets", 1, 2, 0),
            ("tickets", 1, 2, 99),
            ("tickets", 2, 2, 6),
            ("tickets", 0, 3, "9-nobody"),
            ("tickets", 0, 4, 99),
            ("tickets", 0, 7, True),
            ("tickets", 1, 7, True),
            ("ticket claims", 0, 0, "unknown"),
            ("ticket claims", 0, 1, "unknown"),
            ("ticket claims", 0, 1, "t"),
            ("ticket claims", 0, 2, "9-nobody"),
            ("ticket claims", 1, 3, 0),
            ("ticket claims", 0, 3, 99),
            ("ticket places", 0, 0, "zzz"),
            ("ticket places", 0, 0, "attic"),
            ("ticket places", 3, 2, "free"),
            ("ticket places", 3, 2, None),
            ("ticket places", 1, 1, "9-nobody"),
            ("ticket places", 1, 3, 99),
            ("ticket places", 2, 3, 1),
        ],
    )
    def test_refuses_invalid_records(
        self, kind: str, record: int, column: int, value: object
    ) -> None:
        """Every field is checked, alone and against the others."""
        rows = plain(busy().dump())
        (row,) = (row for row in rows if row[0] == kind)
        row[1][record][column] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_exactly(rows)
