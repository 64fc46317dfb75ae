"""Tickets in the simulator: issuers come and go, and claimants wait in order.

The checker follows the events, and compares its tickets with those of the machine.
"""

from __future__ import annotations

from coterie.api.schema.base import Command
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    ReleaseTicket,
    RevokeTicket,
    TicketClaimed,
    TicketIssued,
    TicketReleased,
    TicketView,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry, Waiter, Waiters
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

RESOURCES = ("sim-lab", "sim-seats")
TICKETS = ("a", "b", "c")

Key = tuple[str, str]
"""A resource and a ticket."""


class TicketChecker(Checker):
    """One claimant per ticket, with its data; claims in order; each loss has a reason."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._issued: dict[Key, tuple[str | None, int]] = {}
        self._claimed: dict[Key, tuple[str | None, int]] = {}
        self._data: dict[Key, bytes | None] = {}
        self._offered: dict[tuple[Key, str], bytes | None] = {}
        self._waiters = Waiters(self, _waiter_of)

    def applied(self, entry: Entry) -> None:
        reported = {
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
                self._on_outcome(entry, event, reported, released)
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
                    self.complain(
                        "tickets", f"{f.outcome} at {entry.index}: the ticket never had this data"
                    )
        self._queue(entry)
        for key, (session, _) in [*self._issued.items(), *self._claimed.items()]:
            if session in entry.gone:
                self.complain(
                    "no orphaned grants", f"{key} still belongs to the ended session {session}"
                )
        self.check(entry.machine)

    def _on_outcome(
        self,
        entry: Entry,
        event: Event,
        reported: dict[int, TicketClaimed | TicketIssued],
        released: set[tuple[str, str, int | None]],
    ) -> None:
        key: Key = (event.name, dict(event.more)["ticket"])
        whose, where = (event.session, event.token), f"{event} at {entry.index}"
        self.count(event.what)
        if event.what in {"issued", "granted"}:
            entry.gave(event.token, (event.what, key, event.session))
            answer = reported.get(event.token)
            if answer is None or (answer.name, answer.ticket, answer.session) != (
                *key,
                event.session,
            ):
                self.complain("grants are told", f"{where}: {answer}")
        if event.what in {"issued", "returned"}:
            if key in self._issued:
                self.complain("tickets", f"{where}, but the ticket is already issued")
            self._issued[key] = whose
        elif event.what == "granted":
            if key not in self._issued or key in self._claimed:
                self.complain(
                    "one claimant", f"{where}: the ticket is claimed by {self._claimed.get(key)}"
                )
            self._claimed[key] = whose
        elif "force" in dict(event.more):
            # A revoked claim stays until it is released or lost.
            if self._claimed.get(key) != whose:
                self.complain("tickets", f"{where}, but there was no such claim")
        elif event.what != "changed":
            if self._issued.get(key) == whose:
                del self._issued[key]
            elif self._claimed.get(key) == whose:
                del self._claimed[key]
            else:
                self.complain("tickets", f"{where}, but there was no such ticket or claim")
            if event.what == "released" and (*key, event.token) not in released:
                self.complain("tickets", f"{where}, without a request")

    def _queue(self, entry: Entry) -> None:
        """Check that no ticket goes to a claim that arrived later than a waiting one."""
        standing = self._waiters.follow(entry)
        granted = {e.token for e in entry.events if (e.kind, e.what) == ("ticket", "granted")}
        for f in entry.fresh:
            outcome = f.outcome
            # Other outcomes are repeated claims of a ticket that the session already has.
            if (
                isinstance(outcome, TicketClaimed)
                and isinstance(f.command, ClaimTicket)
                and outcome.token in granted
            ):
                served = self._waiters.served(f, entry)
                for waiter in standing:
                    could = outcome.name in waiter.names and waiter.variant in {
                        None,
                        outcome.ticket,
                    }
                    if could and waiter.is_before(served):
                        self.complain("no barging", f"{outcome} at {entry.index} overtook {waiter}")

    def check(self, machine: Machine) -> None:
        """Compare the machine with the events, and check that no claim waits for a free ticket."""
        issued, claimed = {}, {}
        for name in RESOURCES:
            info = machine.tickets.view(name, machine.now_ms)
            if info is None:
                continue
            for ticket in info.tickets:
                if (name, ticket.ticket) in self._issued or not _is_revoked(machine, ticket):
                    issued[name, ticket.ticket] = (ticket.issuer, ticket.token)
                if ticket.claimant is not None:
                    claimed[name, ticket.ticket] = (ticket.claimant, ticket.claim_token)
                elif any(waiter.ticket in {None, ticket.ticket} for waiter in info.waiters):
                    self.complain("no stuck waiter", f"{ticket} is free, but a claim waits")
        if (issued, claimed) != (self._issued, self._claimed):
            self.complain(
                "tickets",
                f"found {issued} {claimed}; expected {self._issued} {self._claimed}",
            )


def _is_revoked(machine: Machine, ticket: TicketView) -> bool:
    """Return whether a ticket has a revoked claim, with which it outlasts its issue."""
    claimant = machine.sessions.owner(ticket.claimant or "")
    return claimant is not None and ticket.claim_token in (claimant.revoked or ())


def _waiter_of(command: Command | None) -> Waiter | None:
    if not isinstance(command, ClaimTicket):
        return None
    return Waiter(command.session, frozenset((command.name,)), variant=command.ticket)


def turn(client: Client, session: Session) -> Part:
    """Issue a ticket for a while, or claim one, and release or forget it."""
    rng = client.rng
    name, ticket = rng.choice(RESOURCES), rng.choice(TICKETS)
    draw = rng.random()
    if draw < 0.35:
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
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.15 else None
    outcome = yield from client.call(command, give_up_us=give_up_us)
    session.note(outcome)
    if not isinstance(outcome, TicketClaimed):
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the ticket: the end of the session releases it.
    token = outcome.token if rng.random() < 0.95 else outcome.token - 1
    outcome = yield from client.call(ReleaseTicket(session.id, name, outcome.ticket, token))
    session.note(outcome)


WORKLOAD = Workload("tickets", checker=TicketChecker, turn=turn)
