"""Tickets in the simulator: issuers come and go, and claimants wait in order.

The checker follows the events, and compares its tickets with those of the machine.
"""

from __future__ import annotations

from coterie.api.tickets import (
    ClaimTicket,
    DeleteTicket,
    DrainTicket,
    IssuePermanentTicket,
    IssueTicket,
    Labels,
    ReleaseTicket,
    RemoveTicket,
    ResourceView,
    ResumeTicket,
    TicketClaimed,
    TicketIssued,
    TicketReleased,
    TicketView,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

RESOURCES = ("sim-lab", "sim-seats")
TICKETS = ("a", "b", "c")
# This resource has permanent tickets, labels, drains, priorities, and claims for several tickets.
LAB = "sim-devices"
_OLD, _NEW = (("model", "old"),), (("model", "new"),)
DEVICES: dict[str, Labels] = {"a": _OLD, "b": _OLD, "c": _NEW, "d": _NEW}

Key = tuple[str, str]
"""A resource and a ticket."""


class TicketChecker(Checker):
    """One claimant per ticket, with its data; each loss has a reason."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._issued: dict[Key, tuple[str | None, int]] = {}
        self._claimed: dict[Key, tuple[str | None, int]] = {}
        self._data: dict[Key, bytes | None] = {}
        self._offered: dict[tuple[Key, str], bytes | None] = {}
        self._drained: set[Key] = set()

    def applied(self, entry: Entry) -> None:
        reported: dict[int, tuple[str, str, str | None]] = {}
        for f in entry.fresh:
            if isinstance(outcome := f.outcome, (TicketClaimed, TicketIssued)):
                for one in outcome.all() if isinstance(outcome, TicketClaimed) else (outcome,):
                    reported[one.token] = (outcome.name, one.ticket, outcome.session or None)
        data: dict[Key, set[bytes | None]] = {key: {data} for key, data in self._data.items()}
        issued: dict[int, bytes | None] = {}
        for f in entry.fresh:
            if isinstance(f.outcome, TicketIssued) and isinstance(
                f.command, (IssueTicket, IssuePermanentTicket)
            ):
                key = (f.outcome.name, f.outcome.ticket)
                self._data[key] = issued[f.outcome.token] = f.command.data
                self._offered[key, f.outcome.session] = f.command.data
                data.setdefault(key, set()).add(f.command.data)
        released = {
            (f.command.name, f.command.ticket or "", f.command.token)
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
                if isinstance(f.command, ClaimTicket) and f.command.name == LAB:
                    self._check_devices(f.command, f.outcome)
        for key, (session, _) in [*self._issued.items(), *self._claimed.items()]:
            if session in entry.gone:
                self.complain(
                    "no orphaned grants", f"{key} still belongs to the ended session {session}"
                )
        self.check(entry.machine)

    def _check_devices(self, claim: ClaimTicket, outcome: TicketClaimed) -> None:
        names = {one.ticket for one in outcome.all()}
        if len(names) != claim.added or not all(_has(name, claim.labels) for name in names):
            self.complain("claims get what they ask for", f"{claim} got {outcome}")
        if len(names) > 1:
            self.count("several")

    def _on_outcome(
        self,
        entry: Entry,
        event: Event,
        reported: dict[int, tuple[str, str, str | None]],
        released: set[tuple[str, str, int | None]],
    ) -> None:
        key: Key = (event.name, dict(event.more)["ticket"])
        whose, where = (event.session, event.token), f"{event} at {entry.index}"
        self.count(event.what)
        if event.what in {"issued", "granted"}:
            entry.gave(event.token, (event.what, key, event.session))
            answer = reported.get(event.token)
            if answer != (*key, event.session):
                self.complain("grants are told", f"{where}: {answer}")
        if event.what == "drained":
            self._drained.add(key)
        elif event.what == "resumed":
            self._drained.discard(key)
        elif event.what in {"issued", "returned"}:
            if key in self._issued:
                self.complain("tickets", f"{where}, but the ticket is already issued")
            self._issued[key] = whose
        elif event.what == "granted":
            if key not in self._issued or key in self._claimed:
                self.complain(
                    "one claimant", f"{where}: the ticket is claimed by {self._claimed.get(key)}"
                )
            if key in self._drained:
                self.complain("drained tickets stay free", where)
            self._claimed[key] = whose
        elif "force" in dict(event.more):
            # A revoked claim stays until it is released or lost.
            if self._claimed.get(key) != whose:
                self.complain("tickets", f"{where}, but there was no such claim")
        elif event.what == "removed" and "by" not in dict(event.more):
            # An administrator also removes the drain, which may be all that is left of the ticket.
            if key in self._issued or key not in self._drained:
                self._end(key, whose, where)
            self._drained.discard(key)
        elif event.what != "changed":
            self._end(key, whose, where)
            if event.what == "released" and (*key, event.token) not in released:
                self.complain("tickets", f"{where}, without a request")

    def _end(self, key: Key, whose: tuple[str | None, int], where: str) -> None:
        """Note the end of an issue or a claim."""
        if self._issued.get(key) == whose:
            del self._issued[key]
        elif self._claimed.get(key) == whose:
            del self._claimed[key]
        else:
            self.complain("tickets", f"{where}, but there was no such ticket or claim")

    def check(self, machine: Machine) -> None:
        """Compare the machine with the events, and check that no claim waits for a free ticket."""
        issued, claimed, drained = {}, {}, set()
        for name in (*RESOURCES, LAB):
            info = machine.tickets.view(name, machine.now_ms)
            if info is None:
                continue
            if name == LAB and not machine.is_behind and _can_serve_first(info):
                self.complain("no stuck waiter", f"the first claim could be served: {info}")
            for ticket in info.tickets:
                if ticket.drained:
                    drained.add((name, ticket.ticket))
                if not (ticket.orphaned and (ticket.drained or _is_revoked(machine, ticket))):
                    issued[name, ticket.ticket] = (ticket.issuer or None, ticket.token)
                if ticket.claimant is not None:
                    claimed[name, ticket.ticket] = (ticket.claimant, ticket.claim_token)
                elif (
                    name != LAB
                    and not machine.is_behind
                    and any(waiter.ticket in {None, ticket.ticket} for waiter in info.waiters)
                ):
                    self.complain("no stuck waiter", f"{ticket} is free, but a claim waits")
        found, expected = (issued, claimed, drained), (self._issued, self._claimed, self._drained)
        if found != expected:
            self.complain("tickets", f"found {found}; expected {expected}")


def _has(device: str, labels: Labels | None) -> bool:
    return not labels or DEVICES[device] == labels


def _can_serve_first(lab: ResourceView) -> bool:
    """Return whether enough devices are free for the first claim in the queue."""
    if not lab.waiters:
        return False
    first, free = lab.waiters[0], [one for one in lab.tickets if not (one.claimant or one.drained)]
    return sum(_has(one.ticket, tuple(first.labels.items())) for one in free) >= first.count


def _is_revoked(machine: Machine, ticket: TicketView) -> bool:
    """Return whether a ticket has a revoked claim, with which it outlasts its issue."""
    claimant = machine.sessions.owner(ticket.claimant or "")
    return claimant is not None and ticket.claim_token in (claimant.revoked or ())


def _lab_turn(client: Client, session: Session) -> Part:
    """Add, drain or remove a device, or claim some."""
    rng = client.rng
    device = rng.choice(list(DEVICES))
    if rng.random() < 0.45:
        labels = DEVICES[device]
        changes = {
            IssuePermanentTicket(LAB, device, labels=labels): 4,
            IssueTicket(session.id, LAB, device, labels=labels): 3,
            DrainTicket(LAB, device): 1,
            ResumeTicket(LAB, device): 3,
            DeleteTicket(LAB, device): 1,
        }
        session.note((yield from client.call(rng.choices([*changes], [*changes.values()])[0])))
        return
    claim = ClaimTicket(
        session.id,
        LAB,
        wait_ms=rng.choice((0, rng.randrange(50, 1_500))),
        labels=rng.choice((None, DEVICES[device])),
        count=rng.choice((None, 2, 2, 3)),
        priority=rng.choice((None, None, -1)),
    )
    outcome = yield from client.call(claim)
    session.note(outcome)
    if isinstance(outcome, TicketClaimed):
        yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
        for one in outcome.all():
            session.note(
                (yield from client.call(ReleaseTicket(session.id, LAB, one.ticket, one.token)))
            )


def turn(client: Client, session: Session) -> Part:
    """Issue a ticket for a while, or claim one, and release or forget it."""
    rng = client.rng
    if rng.random() < 0.35:
        yield from _lab_turn(client, session)
        return
    name, ticket = rng.choice(RESOURCES), rng.choice(TICKETS)
    draw = rng.random()
    if draw < 0.35:
        data = rng.choice((None, b"", str(rng.randrange(10**6)).encode()))
        outcome = yield from client.call(IssueTicket(session.id, name, ticket, data))
        session.note(outcome)
        yield Pause(1 + int(rng.expovariate(1 / (200 * MS))))
        if rng.random() < 0.4:
            outcome = yield from client.call(
                RemoveTicket(session.id, name, ticket, rng.random() < 0.3)
            )
            session.note(outcome)
        return
    command = ClaimTicket(
        session.id,
        name,
        wait_ms=0 if rng.random() < 0.3 else rng.randrange(50, 2_500),
        ticket=ticket if rng.random() < 0.3 else None,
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
