"""A model of tickets that is simple enough to be obviously correct: lists, searched in each step."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from coterie.api.revocations import Revoked, RevokedGrant
from coterie.api.schema.base import Command, NotHolder, Outcome, StaleToken
from coterie.api.sessions import KeepAlive
from coterie.api.tickets import (
    ClaimTicket,
    ClaimWaiter,
    IssueTicket,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResourceNotFound,
    ResourceView,
    TicketClaimed,
    TicketIssued,
    TicketNotFound,
    TicketReleased,
    TicketRemoved,
    TicketView,
)
from tests.machine.naive import NaiveWait, PrimitiveModel


def ticket_view(
    ticket: str,
    issuer: str,
    token: int,
    issued_for_ms: int,
    data: bytes | None,
    is_text: bool,
    claim: tuple[str, int, int] | None,
    orphaned: bool = False,
    ends_in_ms: int | None = None,
) -> TicketView:
    """Return the state of a ticket; `claim` is (session, token, held_for_ms)."""
    size = None if data is None else len(data)
    held = claim or (None, None, None)
    return TicketView(
        ticket,
        issuer,
        token,
        issued_for_ms,
        data,
        is_text,
        size,
        *held,
        orphaned=orphaned,
        revoked_ends_in_ms=ends_in_ms,
    )


def resource_view(
    name: str, tickets: Sequence[TicketView], waiters: Sequence[ClaimWaiter] = ()
) -> ResourceView:
    """Return the state of a resource."""
    free = sum(ticket.claimant is None for ticket in tickets)
    return ResourceView(name, [*tickets], [*waiters], len(tickets), free, len(waiters))


@dataclass
class ModelTicket:
    """A ticket; `claim` is (session, token, since_ms). An orphan has ended, except for its claim."""

    resource: str
    name: str
    issuer: str
    token: int
    since_ms: int
    data: bytes | None
    is_text: bool
    claim: tuple[str, int, int] | None = None
    previous_issues: list[tuple[str, bytes | None, bool]] = field(default_factory=list)
    last_claim: int = 0
    is_orphan: bool = False

    @property
    def data_bytes(self) -> int:
        """Size of its data, and of the data of previous issues."""
        return sum(
            len(data or b"")
            for data in (self.data, *(former[1] for former in self.previous_issues))
        )


@dataclass
class TicketModel(PrimitiveModel):
    """All tickets in order of first issue, and all waits; `wants` is the ticket."""

    tickets: list[ModelTicket] = field(default_factory=list)
    revocations: dict[int, ModelTicket] = field(default_factory=dict)

    def revoked(self, session: str) -> tuple[RevokedGrant, ...]:
        """Return the revoked claims that a session has not released, in order of revocation."""
        return tuple(
            RevokedGrant("ticket", t.resource, token, "the ticket has ended", t.name, False, -token)
            for token, t in self.revocations.items()
            if t.claim is not None and t.claim[:2] == (session, token)
        )

    def drop(self, ticket: ModelTicket) -> None:
        """End a ticket. It stays until its claimant has stopped."""
        if ticket.claim is not None and self.find(ticket.claim[0]):
            ticket.is_orphan, ticket.previous_issues = True, []
            self.revocations[ticket.claim[1]] = ticket
        else:
            self.tickets.remove(ticket)

    def unclaim(self, ticket: ModelTicket) -> None:
        """End a claim."""
        ticket.claim = None
        if ticket.is_orphan:
            self.tickets.remove(ticket)

    def answer(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        if isinstance(command, KeepAlive) and (revoked := self.revoked(command.session)):
            return Revoked(command.session, revoked)
        return super().answer(seq, command, freed)

    def by_turn(self, resource: str) -> list[ModelTicket]:
        """Return the tickets of a resource, those first that were claimed longest ago."""
        return sorted(self.of(resource), key=lambda t: t.last_claim)

    def of(self, resource: str) -> list[ModelTicket]:
        """Return the tickets of a resource."""
        return [t for t in self.tickets if t.resource == resource]

    def exists(self, resource: str) -> bool:
        """Return whether a resource has tickets or waiters."""
        return bool(self.of(resource) or self.entries(resource))

    def ticket(self, resource: str, name: str) -> ModelTicket | None:
        """Return one ticket."""
        return next((t for t in self.of(resource) if t.name == name), None)

    def ahead(self, resource: str, wanted: str | None, arrival: int) -> int:
        """Return how many claims are served before one that arrived at this time."""
        return sum(
            entry.arrival < arrival and (wanted is None or entry.wants in {None, wanted})
            for entry in self.entries(resource)
        )

    def none_free(self, resource: str, wanted: str | None, arrival: int) -> NoTicketFree:
        """Return the refusal of a claim that arrived, or would arrive, at this time."""
        claims = sorted(
            (t.claim[1], t.claim)
            for t in self.of(resource)
            if t.claim is not None and wanted in {None, t.name}
        )
        in_service = sum(not t.is_orphan for t in self.of(resource))
        oldest = claims[0][1] if claims else None
        return NoTicketFree(
            name=resource,
            ticket=wanted,
            tickets=len(self.of(resource)),
            claimed=sum(t.claim is not None for t in self.of(resource)),
            holder=oldest[0] if oldest else None,
            held_for_ms=self.time_ms - oldest[2] if oldest else 0,
            holder_token=oldest[1] if oldest else None,
            queue_length=sum(entry.arrival != arrival for entry in self.entries(resource)),
            position=1 + self.ahead(resource, wanted, arrival),
            matching=in_service if wanted is None and in_service < len(self.of(resource)) else None,
        )

    def claimed(self, ticket: ModelTicket) -> TicketClaimed:
        """Return the outcome of a claim."""
        assert ticket.claim is not None
        session, token, _ = ticket.claim
        return TicketClaimed(
            ticket.resource,
            ticket.name,
            session,
            token,
            ticket.issuer,
            ticket.data,
            ticket.is_text,
        )

    def grant(self, ticket: ModelTicket, session: str) -> TicketClaimed:
        """Grant a ticket to a session."""
        ticket.claim = (session, self.next_token(), self.time_ms)
        ticket.last_claim = self.token
        return self.claimed(ticket)

    def position(self, wait: NaiveWait) -> int:
        return 1 + self.ahead(wait.name, wait.wants, wait.arrival)

    def on_timeout(self, wait: NaiveWait) -> Outcome:
        return self.none_free(wait.name, wait.wants, wait.arrival)

    def holds(self, session: str) -> list[tuple[int, str, str]]:
        held = [
            (t.token, t.resource, f"issued:{t.name}")
            for t in self.tickets
            if t.issuer == session and not t.is_orphan
        ]
        for ticket in self.tickets:
            if ticket.claim is not None and ticket.claim[0] == session:
                held.append((ticket.claim[1], ticket.resource, f"claimed:{ticket.name}"))
        return held

    def free(self, session: str) -> list[str]:
        session_size = [
            (t.token, "issued", t) for t in self.tickets if t.issuer == session and not t.is_orphan
        ]
        session_size += [
            (t.claim[1], "claimed", t)
            for t in self.tickets
            if t.claim is not None and t.claim[0] == session
        ]
        names = []
        for _, what, ticket in sorted(session_size, key=lambda target: target[0]):
            there = [former for former in ticket.previous_issues if self.find(former[0])]
            if what == "issued" and there:
                ticket.issuer, ticket.data, ticket.is_text = there[-1]
                ticket.token, ticket.since_ms = self.next_token(), self.time_ms
                del ticket.previous_issues[ticket.previous_issues.index(there[-1]) :]
            elif what == "issued":
                self.drop(ticket)
            else:
                self.unclaim(ticket)
            names.append(ticket.resource)
        return names

    def hand_out(self, names: list[str]) -> None:
        for name in names:
            while match := self.match(name):
                ticket, entry = match
                session = self.find(entry.session)
                assert session is not None
                if session.ends_ms <= self.time_ms:
                    names.extend(self.end(session))
                else:
                    self.tell_place(entry.arrival, self.grant(ticket, session.id))

    def match(self, name: str) -> tuple[ModelTicket, NaiveWait] | None:
        """Return the first free ticket with a waiting claim, and the first such claim."""
        for ticket in self.by_turn(name):
            for entry in self.entries(name):
                if ticket.claim is None and entry.wants in {None, ticket.name}:
                    return ticket, entry
        return None

    def execute(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        assert isinstance(command, (IssueTicket, RemoveTicket, ClaimTicket, ReleaseTicket))
        found = self.find(command.session)
        if found is None:
            return self.nobody(command.session)
        session, name = found.id, command.name
        if isinstance(command, ClaimTicket):
            return self.claim(seq, session, command)
        ticket = self.ticket(name, command.ticket)
        if isinstance(command, IssueTicket):
            if command.refresh and not self.revoked(session):
                found.ends_ms = self.time_ms + found.ttl_ms
            freed.append(name)
            return self.issue(session, ticket, command)
        if ticket is None:
            missing = TicketNotFound(name, command.ticket)
            return missing if self.exists(name) else ResourceNotFound(name)
        if isinstance(command, RemoveTicket):
            if ticket.issuer != session and not command.anybody:
                return NotIssuer(name, ticket.name, session, ticket.issuer)
            self.drop(ticket)
            claimant = None if ticket.claim is None else ticket.claim[0]
            return TicketRemoved(name, ticket.name, claimant)
        label = f"{name}/{ticket.name}"
        holder, token, _ = ticket.claim or (None, None, 0)
        if token is not None and command.token not in {None, token}:
            return StaleToken(label, command.token or 0, token, "ticket")
        if holder != session:
            return NotHolder(label, session, "ticket")
        self.unclaim(ticket)
        freed.append(name)
        return TicketReleased(name, ticket.name)

    def issue(self, session: str, ticket: ModelTicket | None, command: IssueTicket) -> Outcome:
        """Issue a ticket."""
        is_new, taken_from = ticket is None, None
        if ticket is None:
            token = self.next_token()
            ticket = ModelTicket(
                command.name, command.ticket, session, token, self.time_ms, None, False
            )
            self.tickets.append(ticket)
        elif ticket.is_orphan:
            ticket.is_orphan, ticket.issuer = False, session
            ticket.token, ticket.since_ms = self.next_token(), self.time_ms
        elif ticket.issuer != session:
            ticket.previous_issues.append((ticket.issuer, ticket.data, ticket.is_text))
            taken_from, ticket.issuer = ticket.issuer, session
            ticket.token, ticket.since_ms = self.next_token(), self.time_ms
        ticket.previous_issues = [
            former
            for former in ticket.previous_issues
            if former[0] != session and self.find(former[0])
        ]
        ticket.data, ticket.is_text = command.data, command.is_text
        claimant = None if ticket.claim is None else ticket.claim[0]
        return TicketIssued(
            command.name, ticket.name, session, ticket.token, is_new, taken_from, claimant
        )

    def claim(self, seq: int, session: str, command: ClaimTicket) -> Outcome:
        """Claim a ticket."""
        name, wanted = command.name, command.ticket
        fitting = [t for t in self.by_turn(name) if wanted in {None, t.name}]
        for ticket in fitting:
            if ticket.claim is None:
                return self.grant(ticket, session)
        if command.wait_ms == 0:
            return self.none_free(name, wanted, self.order + 1)
        return self.park(seq, name, session, command.wait_ms, wanted)

    def view(self, name: str) -> ResourceView | None:
        """Return the state of one resource."""
        if not self.exists(name):
            return None
        tickets = [
            ticket_view(
                t.name,
                t.issuer,
                t.token,
                self.time_ms - t.since_ms,
                t.data,
                t.is_text,
                None if t.claim is None else (t.claim[0], t.claim[1], self.time_ms - t.claim[2]),
                t.is_orphan,
                self.find(t.claim[0]).ends_ms - self.time_ms
                if t.claim and t.claim[1] in self.revocations
                else None,
            )
            for t in self.of(name)
        ]
        waiters = [
            ClaimWaiter(
                w.session,
                w.wants,
                self.position(w),
                self.time_ms - w.since_ms,
                self.expires_in_ms(w),
            )
            for w in self.entries(name)
        ]
        return resource_view(name, tickets, waiters)
