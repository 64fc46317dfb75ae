"""Tickets in the simulator: issuers come and go, and claimants wait in order.

The book follows the events, and compares its tickets with those of the machine.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api.base import Queued
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    ReleaseTicket,
    RevokeTicket,
    TicketClaimed,
    TicketIssued,
    TicketReleased,
)
from coterie.machine.entry import RequestId
from coterie.machine.events import Event
from coterie.machine.machine import Machine
from tests.simulation.clients import Client, Part, Pause, Session
from tests.simulation.network import MS
from tests.simulation.workloads.base import Book, Complain, Entry, Returns, Workload

RESOURCES = ("sim-lab", "sim-seats")
TICKETS = ("a", "b", "c")

Key = tuple[str, str]
"""A resource and a ticket."""


@dataclass(slots=True)
class Waiter:
    """A waiting claim; its order is vague if its session has repeated it, or has come back."""

    order: int
    requests: set[RequestId] = field(default_factory=set)
    is_vague: bool = False

    def is_before(self, other: Waiter) -> bool:
        """Return whether this claim certainly arrived before another."""
        return not self.is_vague and not other.is_vague and self.order < other.order


class TicketBook(Book):
    """One claimant per ticket, with its data; claims in order; each loss has a reason."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._issued: dict[Key, tuple[str | None, int]] = {}
        self._claimed: dict[Key, tuple[str | None, int]] = {}
        self._data: dict[Key, bytes | None] = {}
        self._offered: dict[tuple[Key, str], bytes | None] = {}
        self._waiting: dict[tuple[str, str, str | None], Waiter] = {}
        self._orders = 0
        self._returns = Returns()

    def applied(self, entry: Entry) -> None:
        told = {
            f.outcome.token: f.outcome
            for f in entry.fresh
            if isinstance(f.outcome, (TicketClaimed, TicketIssued))
        }
        data: dict[Key, set[bytes | None]] = {key: {data} for key, data in self._data.items()}
        issued: dict[int, bytes | None] = {}
        for f in entry.fresh:
            if isinstance(f.outcome, TicketIssued) and isinstance(f.command, IssueTicket):
                key = (f.outcome.name, f.outcome.ticket)
                self._data[key] = issued[f.outcome.token] = f.command.data
                self._offered[key, f.outcome.session] = f.command.data
                data.setdefault(key, set()).add(f.command.data)
        released = {
            (f.command.name, f.command.ticket, f.command.token)
            for f in entry.fresh
            if isinstance(f.outcome, TicketReleased) and isinstance(f.command, ReleaseTicket)
        }
        for event in entry.events:
            if event.kind == "ticket":
                self._hear(entry, event, told, released)
                key = (event.name, dict(event.more)["ticket"])
                if event.what == "issued" and event.token in issued:
                    # It may have been returned before, in the same entry.
                    self._data[key] = issued[event.token]
                elif event.what == "returned":
                    self._data[key] = self._offered[key, event.session or ""]
                    data.setdefault(key, set()).add(self._data[key])
        for f in entry.fresh:
            if isinstance(f.outcome, TicketClaimed):
                key = (f.outcome.name, f.outcome.ticket)
                if f.outcome.data not in data.get(key, set()):
                    self.complain("tickets", f"{f.outcome} at {entry.index}: no such data")
        self._queue(entry)
        for key, (session, _) in [*self._issued.items(), *self._claimed.items()]:
            if session in entry.gone:
                self.complain("a session takes all along", f"{key} is still of {session}")
        self.check(entry.machine)

    def _hear(
        self,
        entry: Entry,
        event: Event,
        told: dict[int, TicketClaimed | TicketIssued],
        released: set[tuple[str, str, int | None]],
    ) -> None:
        key: Key = (event.name, dict(event.more)["ticket"])
        whose, where = (event.session, event.token), f"{event} at {entry.index}"
        self.count(event.what)
        if event.what in {"issued", "granted"}:
            entry.gave(event.token, (event.what, key, event.session))
            answer = told.get(event.token)
            if answer is None or (answer.name, answer.ticket, answer.session) != (
                *key,
                event.session,
            ):
                self.complain("grants are told", f"{where}: {answer}")
        if event.what in {"issued", "returned"}:
            if key in self._issued:
                self.complain("tickets", f"{where}, which is issued already")
            self._issued[key] = whose
        elif event.what == "granted":
            if key not in self._issued or key in self._claimed:
                self.complain("one claimant", f"{where}: {self._claimed.get(key)} has it")
            self._claimed[key] = whose
        elif event.what != "changed":
            if self._issued.get(key) == whose:
                del self._issued[key]
            elif self._claimed.get(key) == whose:
                del self._claimed[key]
            else:
                self.complain("tickets", f"{where}, which was not had so")
            if event.what == "released" and (*key, event.token) not in released:
                self.complain("tickets", f"{where}, which nobody asked for")

    def _queue(self, entry: Entry) -> None:
        """Check that no ticket goes to a claim that arrived later than a waiting one."""
        standing = set(self._waiting)
        # A session may leave, and return for another ticket, in one entry.
        for (session, name, _), waiter in self._waiting.items():
            if not any(_waits(entry.machine, request) for request in waiter.requests):
                self._returns.left(session, name, entry.now_ms)
        # Add new claims first: a repeat may share a wait whose first request ends in this entry.
        for parked in entry.queued:
            if isinstance(parked.command, ClaimTicket):
                self._enter(parked.request, parked.command, entry.now_ms)
        own = {request: waiter for waiter in self._waiting.values() for request in waiter.requests}
        for place, waiter in list(self._waiting.items()):
            # Another check detects lost events.
            waiter.requests = {r for r in waiter.requests if _waits(entry.machine, r)}
            if not waiter.requests:
                del self._waiting[place]
                self._returns.left(place[0], place[1], entry.now_ms)
        granted = {e.token for e in entry.events if (e.kind, e.what) == ("ticket", "granted")}
        for f in entry.fresh:
            outcome, command = f.outcome, f.command
            # Other outcomes are repeated claims of a ticket that the session already has.
            if (
                isinstance(outcome, TicketClaimed)
                and isinstance(command, ClaimTicket)
                and outcome.token in granted
            ):
                may_return = self._returns.may(command.session, command.name, entry.now_ms)
                served = own.get(f.request) or Waiter(self._orders + 1, is_vague=may_return)
                for place in standing & self._waiting.keys():
                    could = place[1] == outcome.name and place[2] in {None, outcome.ticket}
                    if could and self._waiting[place].is_before(served):
                        self.complain("no barging", f"{outcome} at {entry.index} before {place}")

    def _enter(self, request: RequestId, command: ClaimTicket, now_ms: int) -> None:
        self.count("waited")
        self._orders += 1
        place = (command.session, command.name, command.ticket)
        known = self._waiting.get(place)
        if known is None:
            known = self._waiting[place] = Waiter(self._orders)
        else:
            known.is_vague = True
        known.is_vague |= self._returns.may(command.session, command.name, now_ms)
        known.requests.add(request)

    def check(self, machine: Machine) -> None:
        """Compare the machine with the events, and check that no claim waits for a free ticket."""
        issued, claimed = {}, {}
        for name in RESOURCES:
            info = machine.tickets.view(name, machine.now_ms)
            if info is None:
                continue
            for ticket in info.tickets:
                issued[name, ticket.ticket] = (ticket.issuer, ticket.token)
                if ticket.claimant is not None:
                    claimed[name, ticket.ticket] = (ticket.claimant, ticket.claim_token)
                elif any(waiter.ticket in {None, ticket.ticket} for waiter in info.waiters):
                    self.complain("no stuck waiter", f"{ticket} is free")
        if (issued, claimed) != (self._issued, self._claimed):
            self.complain(
                "tickets",
                f"machine {issued} {claimed}, book {self._issued} {self._claimed}",
            )


def _waits(machine: Machine, request: RequestId) -> bool:
    return isinstance(machine.answer(request), Queued)


def turn(client: Client, session: Session) -> Part:
    """Issue a ticket for a while, or claim one, and release or forget it."""
    rng = client.rng
    name, ticket = rng.choice(RESOURCES), rng.choice(TICKETS)
    dice = rng.random()
    if dice < 0.35:
        data = rng.choice((None, b"", str(rng.randrange(10**6)).encode()))
        outcome = yield from client.call(IssueTicket(session.id, name, ticket, data))
        session.note(outcome)
        yield Pause(1 + int(rng.expovariate(1 / (200 * MS))))
        if rng.random() < 0.4:
            outcome = yield from client.call(
                RevokeTicket(session.id, name, ticket, rng.random() < 0.3)
            )
            session.note(outcome)
        return
    command = ClaimTicket(
        session.id,
        name,
        wait_ms=0 if rng.random() < 0.3 else rng.randrange(50, 2_500),
        ticket=ticket if rng.random() < 0.3 else None,
        another=rng.random() < 0.2,
    )
    patience_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.15 else None
    outcome = yield from client.call(command, patience_us=patience_us)
    session.note(outcome)
    if not isinstance(outcome, TicketClaimed):
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the ticket: the end of the session releases it.
    token = outcome.token if rng.random() < 0.95 else outcome.token - 1
    outcome = yield from client.call(ReleaseTicket(session.id, name, outcome.ticket, token))
    session.note(outcome)


WORKLOAD = Workload("tickets", book=TicketBook, turn=turn)
