"""The checker of tickets must detect planted bugs, and report the right invariant."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from coterie.api.sessions import CloseSession
from coterie.api.tickets import ClaimTicket, IssueTicket, ReleaseTicket, RemoveTicket
from coterie.machine.primitives.tickets import tickets
from coterie.machine.primitives.tickets.resources import Resource
from coterie.machine.primitives.tickets.tickets import Tickets
from jepsen.simulation.workloads.tickets import RESOURCES, TicketChecker
from tests.simulation import test_timeline

LAB, SEATS = RESOURCES


class Bench(test_timeline.Bench):
    """Runs a timeline, and checks it with the checker of tickets."""

    def __init__(self) -> None:
        super().__init__(TicketChecker)

    def claim(self, session: str, **more: Any) -> Any:
        """Claim a ticket of the resource "lab", and return the outcome."""
        return self.outcome(self.do(ClaimTicket(session, LAB, **more)))


def script(bench: Bench) -> None:
    """Issue, claim, release, take over and revoke tickets, many of them in one entry."""
    provider, a, b, c = bench.open(), bench.open(), bench.open(), bench.open()
    bench.do(IssueTicket(provider, LAB, "a", b"x"))
    grant = bench.claim(a)
    bench.claim(a)
    bench.claim(b, wait_ms=60_000)
    bench.claim(c, wait_ms=60_000)
    bench.do(ReleaseTicket(a, LAB, "a", grant.token))
    bench.do(IssueTicket(a, LAB, "a", b"y"))
    bench.do(RemoveTicket(a, LAB, "a"))
    bench.do(IssueTicket(provider, LAB, "b"))
    bench.commit(
        bench.ask(IssueTicket(a, SEATS, "a", b"1")),
        bench.ask(ClaimTicket(b, SEATS)),
        bench.ask(IssueTicket(a, SEATS, "a", b"2")),
        bench.ask(ClaimTicket(c, SEATS, wait_ms=500)),
        bench.ask(CloseSession(b)),
        bench.ask(CloseSession(a)),
    )
    bench.do(CloseSession(provider))


def test_a_valid_history_is_accepted() -> None:
    bench = Bench()
    script(bench)
    assert bench.violations == []


def test_a_second_claimant_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:

    def find(self: Tickets, command: ClaimTicket) -> Any:
        return [*self.resources[command.name].tickets.values()]

    monkeypatch.setattr(Tickets, "_find", find)
    bench = Bench()
    provider, a, b = bench.open(), bench.open(), bench.open()
    bench.do(IssueTicket(provider, LAB, "a"))
    bench.claim(a)
    bench.claim(b)
    assert "one claimant" in bench.violations


def test_a_waiter_beside_a_free_ticket_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tickets, "settle", lambda *_: None)
    bench = Bench()
    script(bench)
    assert "no stuck waiter" in bench.violations


def test_barging_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The last claim is served first."""
    monkeypatch.setattr(Resource, "first_for", lambda self, _: (self.queue or [None])[-1])
    bench = Bench()
    script(bench)
    assert "no barging" in bench.violations


def test_tickets_that_outlive_their_issuer_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tickets, "free", lambda *_: None)
    bench = Bench()
    script(bench)
    assert "no orphaned grants" in bench.violations


def test_wrong_data_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    claimed = tickets._claimed

    def wrong(*args: Any, **options: Any) -> Any:
        return msgspec.structs.replace(claimed(*args, **options), data=b"another")

    monkeypatch.setattr(tickets, "_claimed", wrong)
    bench = Bench()
    script(bench)
    assert "tickets" in bench.violations
