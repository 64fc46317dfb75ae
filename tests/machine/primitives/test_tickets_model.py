"""Tickets against the model, and against their invariants, with random log entries.

A failing walk prints its number; `--seed N` shifts all walks to other ones.
"""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from coterie.api.schema.base import Command, Outcome, Queued
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    ReleaseTicket,
    RemoveTicket,
    TicketClaimed,
    TicketView,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from tests.machine.naive import PrimitiveWalk
from tests.machine.primitives.ticket_model import TicketModel
from tests.machine.walk_checks import (
    ENTRIES,
    check_predictions,
    check_snapshots,
    compare_step,
    steps,
)
from tests.walks import mostly_long, scaled, walk_rng

WALKS = range(scaled(20))
NAMES = ("printers", "seats")
TICKETS = ("a", "b", "c")


class TicketWalk(PrimitiveWalk):
    """Uses few resources with few tickets, so that claims have to wait."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.claims: list[TicketClaimed] = []

    def command(self) -> Command:
        rng, name, ticket = self.rng, self.rng.choice(NAMES), self.rng.choice(TICKETS)
        draw = rng.random()
        if draw < 0.25:
            data = rng.choice((None, b"", b"x", b"\xff"))
            is_text = data is not None and data != b"\xff" and rng.random() < 0.5
            refresh = rng.random() < 0.3
            return IssueTicket(self.session(), name, ticket, data, is_text, refresh)
        if draw < 0.33:
            return RemoveTicket(self.session(), name, ticket, rng.random() < 0.4)
        if draw < 0.6 and self.claims:
            claim = rng.choice(self.claims)
            session = claim.session if rng.random() < 0.9 else self.session()
            token = claim.token if rng.random() < 0.9 else rng.randrange(claim.token + 3)
            ticket = claim.ticket if rng.random() < 0.95 else "z"
            return ReleaseTicket(session, claim.name, ticket, token if rng.random() < 0.9 else None)
        return ClaimTicket(
            self.session(),
            name,
            wait_ms=self.wait_ms(),
            ticket=ticket if rng.random() < 0.3 else None,
        )

    def learn(self, outcome: Outcome) -> None:
        if isinstance(outcome, TicketClaimed):
            self.claims = [*self.claims[-6:], outcome]


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_tickets_behave_like_the_model(number: int, seed: int) -> None:
    """Compare all outcomes, views and deadlines."""
    walk, machine, model = TicketWalk(walk_rng(seed, number)), Machine(), TicketModel()
    for _ in range(ENTRIES):
        compare_step(walk, machine, model)
        for name in NAMES:
            assert machine.tickets.view(name, machine.now_ms) == model.view(name)
            for ticket in TICKETS:
                found = machine.tickets.ticket(name, ticket, machine.now_ms)
                assert (found is None) == (model.ticket(name, ticket) is None)
        counts = machine.counts()
        assert (counts.tickets, counts.ticket_claims, counts.ticket_bytes) == (
            len(model.tickets),
            sum(ticket.claim is not None for ticket in model.tickets),
            sum(ticket.data_bytes for ticket in model.tickets),
        )
        assert counts.ticket_waiters == sum(len(model.entries(name)) for name in NAMES)
        assert counts.resources == sum(model.exists(name) for name in NAMES)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_a_loaded_machine_behaves_like_the_original(number: int, seed: int) -> None:
    """With equal outcomes, digests and snapshots."""
    check_snapshots(TicketWalk(walk_rng(seed, number)))


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_a_ticket_has_only_one_claimant(number: int, seed: int) -> None:
    """Judged by the events alone."""
    walk, machine, checker = TicketWalk(walk_rng(seed, number)), Machine(), EventChecker()
    for _ in steps(walk, machine):
        for event in machine.core.events:
            checker.read(event)
        pictures: dict[tuple[str, str], TicketView] = {}
        for name in NAMES:
            info = machine.tickets.view(name, machine.now_ms)
            if info is None:
                continue
            pictures.update({(name, ticket.ticket): ticket for ticket in info.tickets})
            free = {ticket.ticket for ticket in info.tickets if ticket.claimant is None}
            for waiter in info.waiters:
                assert not (free if waiter.ticket is None else waiter.ticket in free), (
                    "a free ticket is kept"
                )
        orphans = checker.claimed.keys() - checker.issued.keys()
        issued = {key: (t.issuer, t.token) for key, t in pictures.items() if key not in orphans}
        assert issued == checker.issued
        assert {
            key: (t.claimant, t.claim_token) for key, t in pictures.items() if t.claimant
        } == checker.claimed


class EventChecker:
    """Records the issuer and the claimant of each ticket, as (session, token), from the events."""

    def __init__(self) -> None:
        self.issued: dict[tuple[str, str], tuple[str | None, int]] = {}
        self.claimed: dict[tuple[str, str], tuple[str | None, int]] = {}
        self.newest = 0

    def read(self, event: Event) -> None:
        """Read one event."""
        if event.kind != "ticket":
            return
        key, whose = (event.name, dict(event.more)["ticket"]), (event.session, event.token)
        if event.what in {"issued", "returned", "granted"}:
            assert event.token > self.newest
            self.newest = event.token
        if event.what in {"issued", "returned"}:
            assert key not in self.issued
            self.issued[key] = whose
        elif event.what == "changed":
            assert self.issued[key] == whose
        elif event.what == "granted":
            assert key in self.issued
            assert key not in self.claimed
            self.claimed[key] = whose
        elif event.what == "revoked" and "reason" in dict(event.more):
            assert self.claimed[key] == whose  # It stays until the claimant has stopped.
        else:
            assert event.what in {"released", "lost", "revoked", "removed"}
            if self.issued.get(key) == whose:
                assert event.what != "released"
                del self.issued[key]
            else:
                assert self.claimed.pop(key) == whose


def test_the_checker_detects_errors() -> None:
    """A second claimant, and a claim on an unknown ticket."""
    issued = Event("issued", "ticket", "seats", "1-s", 1, (("ticket", "a"),))
    granted = replace(issued, what="granted", session="2-s", token=2)
    checker = EventChecker()
    with pytest.raises(AssertionError):
        checker.read(granted)
    checker = EventChecker()
    checker.read(issued)
    checker.read(granted)
    with pytest.raises(AssertionError):
        checker.read(replace(granted, session="3-s", token=3))


def test_the_walks_cover_every_outcome() -> None:
    met: set[str] = set()
    for number in WALKS:
        for outcomes in steps(TicketWalk(walk_rng(0, number)), Machine()):
            met.update(type(outcome).__name__ for outcome in outcomes)
    assert met >= {
        Queued.__name__,
        "NoTicketFree",
        "NotHolder",
        "NotIssuer",
        "ResourceNotFound",
        "SessionExpired",
        "StaleToken",
        "TicketClaimed",
        "TicketIssued",
        "TicketNotFound",
        "TicketReleased",
        "TicketRemoved",
        "Withdrawn",
    }


@pytest.mark.parametrize("number", mostly_long(range(scaled(8))))
def test_a_check_predicts_the_refusal_of_a_command(number: int, seed: int) -> None:
    """It changes nothing."""
    machine = Machine()
    successes = {"TicketClaimed", "TicketIssued", "TicketReleased", "TicketRemoved"}
    check_predictions(TicketWalk(walk_rng(seed, number)), machine, machine.tickets, successes)
