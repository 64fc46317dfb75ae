"""The records of tickets in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from coterie.api.tickets import HowMany, Labels
from coterie.machine.kernel.deadlines import DISARMED, RESOURCE_SWEPT, Deadlines
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring, check_reference
from coterie.machine.primitives.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    PERMANENT,
    Claim,
    ClaimQueueEntry,
    Offer,
    Resource,
    Resources,
    Ticket,
    size,
    sizes,
)


class _ResourceRecord(Record):
    name: str
    is_lock: bool
    deadline_ms: int
    sweep: int
    principal: str = ""


class _TicketRecord(Record):
    resource: str
    name: str
    order: int
    issuer: str
    token: int
    since_ms: int
    data: bytes | None
    is_text: bool | None
    is_orphan: bool
    previous_issues: tuple[Offer, ...]
    principal: str = ""
    labels: Labels = ()
    last_claim: int = 0
    is_drained: bool = False
    is_leaving: bool = False


class _ClaimRecord(Record):
    name: str
    ticket: str
    session: str
    token: int
    since_ms: int
    note: str | None = None


class _EntryRecord(Record):
    name: str
    session: str
    ticket: str | None
    arrival: int
    since_ms: int
    labels: Labels = ()
    count: HowMany | None = None
    priority: int = 0
    note: str | None = None


class _FreedRecord(Record):
    name: str
    ticket: str


_RESOURCE = Layout(
    _ResourceRecord,
    Resource,
    derived=(
        "budget",
        "by_label",
        "orphans",
        "tickets",
        "in_service",
        "free",
        "claimed",
        "by_session",
        "freed",
        "queue",
        "by_ticket",
        "groups",
    ),
)
_TICKET = Layout(_TicketRecord, Ticket, derived=("claim",))
_CLAIM = Layout(_ClaimRecord, Claim, derived=("principal",))
_ENTRY = Layout(_EntryRecord, ClaimQueueEntry, derived=("waits",))


def tables(resources: Resources, deadlines: Deadlines) -> tuple[Table, ...]:
    """Return the tables of tickets in a snapshot."""
    rows = _Rows(resources, deadlines)
    return (
        Table("resources", _ResourceRecord, rows.dump_resources, rows.load_resources),
        Table("tickets", _TicketRecord, rows.dump_tickets, rows.load_tickets),
        Table("ticket claims", _ClaimRecord, rows.dump_claims, rows.load_claims),
        Table("ticket places", _EntryRecord, rows.dump_entries, rows.load_entries),
        Table("freed tickets", _FreedRecord, rows.dump_freed, rows.load_freed),
    )


@dataclass
class _Rows:
    resources: Resources
    deadlines: Deadlines

    def dump_resources(self) -> WeightedRows:
        """Yield the resources that cannot be derived from their tickets and waiters."""
        for _, resource in self.resources:
            if resource.is_lock or resource.is_swept or resource.principal:
                yield 1, _RESOURCE.dump(resource)

    def load_resources(self, records: Iterable[_ResourceRecord], restoring: Restoring) -> None:
        for record in records:
            resource = _RESOURCE.load(record, budget=self.resources.budget)
            self.resources.store(resource)
            if record.deadline_ms != DISARMED:
                self.deadlines.arm(RESOURCE_SWEPT, resource.sweep, resource)

    def dump_tickets(self) -> WeightedRows:
        for name, resource in self.resources:
            for ticket in resource.tickets.values():
                weight = weight_of(size(ticket.data) + sizes(ticket.previous_issues))
                weight += sum(len(offer.labels) for offer in ticket.previous_issues)
                yield weight + len(ticket.labels), _TICKET.dump(ticket, resource=name)

    def load_tickets(self, records: Iterable[_TicketRecord], restoring: Restoring) -> None:
        for record in records:
            name, resource = record.resource, self.resources.ensure(record.resource)
            if not record.is_orphan and record.issuer != PERMANENT:
                restoring.own(record.issuer, (KIND, name, ISSUED + record.name), record.token)
            self.resources.add(resource, _TICKET.load(record))

    def dump_claims(self) -> WeightedRows:
        for name, resource in self.resources:
            for ticket in resource.claimed.values():
                assert ticket.claim is not None
                check_reference(ticket.name in resource.tickets, "the ticket of a claim")
                yield 1, _CLAIM.dump(ticket.claim, name=name, ticket=ticket.name)

    def load_claims(self, records: Iterable[_ClaimRecord], restoring: Restoring) -> None:
        for record in records:
            name = record.name
            resource = self.resources[name]
            ticket = resource.tickets[record.ticket]
            restoring.own(record.session, (KIND, name, CLAIMED + ticket.name), record.token)
            principal = restoring.session(record.session).principal
            self.resources.hold(resource, ticket, _CLAIM.load(record, principal=principal))

    def dump_entries(self) -> WeightedRows:
        for _, resource in self.resources:
            for entry in resource.queue:
                yield 1 + len(entry.labels), _ENTRY.dump(entry)

    def load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            resource, entry = self.resources.ensure(record.name), _ENTRY.load(record)
            self.resources.enter(resource, entry)
            restoring.add_wait(entry)

    def dump_freed(self) -> WeightedRows:
        for name, resource in self.resources:
            for ticket in resource.freed:
                check_reference(ticket.name in resource.tickets, "the ticket of a hand-over")
                yield 1, [name, ticket.name]

    def load_freed(self, records: Iterable[_FreedRecord], restoring: Restoring) -> None:
        for record in records:
            resource = self.resources[record.name]
            resource.freed.append(resource.tickets[record.ticket])
