"""Tickets in snapshots: their records, and the checks of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from coterie.machine.deadlines import DISARMED, RESOURCE_SWEPT, Deadlines
from coterie.machine.primitive import Record, Table, Weighed, row_of, weight_of
from coterie.machine.restoring import Restoring, must
from coterie.machine.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    Claim,
    ClaimQueueEntry,
    Offer,
    Resource,
    Resources,
    Ticket,
    is_utf8,
    size,
    sizes,
)


class _ResourceRecord(Record):
    name: str
    is_lock: bool
    deadline_ms: int
    sweep: int


class _TicketRecord(Record):
    name: str
    ticket: str
    order: int
    issuer: str
    token: int
    since_ms: int
    data: bytes | None
    is_text: bool | None
    is_orphan: bool
    formers: tuple[Offer, ...]


class _ClaimRecord(Record):
    name: str
    ticket: str
    session: str
    token: int
    since_ms: int


class _PlaceRecord(Record):
    name: str
    session: str
    ticket: str | None
    another: bool
    arrival: int
    since_ms: int


_row_of_place = row_of(_PlaceRecord)


def tables(resources: Resources, deadlines: Deadlines) -> tuple[Table, ...]:
    """Return the tables of tickets in a snapshot."""
    return (
        Table(
            "resources",
            _ResourceRecord,
            partial(_dump_resources, resources),
            partial(_load_resources, resources, deadlines),
        ),
        Table(
            "tickets",
            _TicketRecord,
            partial(_dump_tickets, resources),
            partial(_load_tickets, resources),
        ),
        Table(
            "ticket claims",
            _ClaimRecord,
            partial(_dump_claims, resources),
            partial(_load_claims, resources),
        ),
        Table(
            "ticket places",
            _PlaceRecord,
            partial(_dump_places, resources),
            partial(_load_places, resources),
        ),
    )


def _dump_resources(resources: Resources) -> Weighed:
    """Yield the resources that cannot be derived from their tickets and waiters."""
    for name, resource in resources:
        if resource.is_lock or resource.is_swept:
            yield 1, [name, resource.is_lock, resource.deadline_ms, resource.sweep]


def _load_resources(
    resources: Resources,
    deadlines: Deadlines,
    records: Iterable[_ResourceRecord],
    restoring: Restoring,
) -> None:
    last, sweeps = "", {0}
    for record in records:
        must(last < record.name, "resources are not in order of name")
        last = record.name
        resource = resources.ensure(record.name)
        resource.is_lock, resource.sweep = record.is_lock, record.sweep
        if record.deadline_ms != DISARMED:
            must(record.deadline_ms >= 0, "a sweep has a negative deadline")
            must(record.sweep not in sweeps, "two sweeps have the same order")
            restoring.token(record.sweep)
            sweeps.add(record.sweep)
            resource.deadline_ms = record.deadline_ms
            deadlines.arm(RESOURCE_SWEPT, resource.sweep, resource)


def _dump_tickets(resources: Resources) -> Weighed:
    for name, resource in resources:
        for ticket in resource.tickets.values():
            yield (
                weight_of(size(ticket.data) + sizes(ticket.formers)),
                [
                    name,
                    ticket.name,
                    ticket.order,
                    ticket.issuer,
                    ticket.token,
                    ticket.since_ms,
                    ticket.data,
                    ticket.is_text,
                    ticket.is_orphan,
                    ticket.formers,
                ],
            )


def _load_tickets(
    resources: Resources, records: Iterable[_TicketRecord], restoring: Restoring
) -> None:
    name, resource, order = None, Resource(), 0
    for record in records:
        must(name is None or name <= record.name, "resources are not in order of name")
        if name != record.name:
            name, order = record.name, 0
            resource = resources.ensure(name)
        must(order < record.order <= record.token, "tickets are not in order of issue")
        must(record.ticket not in resource.tickets, "a resource has two tickets of one name")
        must(not record.is_text or is_utf8(record.data), "the text of a ticket is not UTF-8")
        must(
            all(former.session != record.issuer for former in record.formers),
            "a ticket was taken over from its issuer",
        )
        order = record.order
        must(not resource.is_lock or name == record.ticket, "the ticket of a lock has another name")
        must(not record.is_orphan or resource.is_swept, "an orphaned ticket has no sweep")
        if record.is_orphan:
            restoring.token(record.token)
        else:
            restoring.own(record.issuer, (KIND, name, ISSUED + record.ticket), record.token)
        resources.add(
            resource,
            Ticket(
                record.ticket,
                record.order,
                record.issuer,
                record.token,
                record.since_ms,
                record.data,
                record.is_text,
                record.is_orphan,
                record.formers,
            ),
        )


def _dump_claims(resources: Resources) -> Weighed:
    for name, resource in resources:
        for ticket in resource.claimed.values():
            claim = ticket.claim
            assert claim is not None
            yield 1, [name, ticket.name, claim.session, claim.token, claim.since_ms]


def _load_claims(
    resources: Resources, records: Iterable[_ClaimRecord], restoring: Restoring
) -> None:
    name, newest = "", 0
    for record in records:
        must(name <= record.name, "claims are not in order of name")
        must(name != record.name or newest < record.token, "claims are not in order of token")
        name, newest = record.name, record.token
        resource = resources[name]
        ticket = resource.tickets[record.ticket]
        must(ticket.claim is None, "a ticket is claimed twice")
        restoring.own(record.session, (KIND, name, CLAIMED + ticket.name), record.token)
        resources.hold(resource, ticket, Claim(record.session, record.token, record.since_ms))
    for _, resource in resources:
        resource.free = [
            ticket
            for ticket in resource.tickets.values()
            if ticket.claim is None and resource.can_be_free(ticket)
        ]


def _dump_places(resources: Resources) -> Weighed:
    for _, resource in resources:
        for place in resource.queue:
            yield 1, _row_of_place(place)


def _load_places(
    resources: Resources, records: Iterable[_PlaceRecord], restoring: Restoring
) -> None:
    name = None
    for record in records:
        must(name is None or name <= record.name, "waiting claims are not in order of name")
        name = record.name
        resource = resources.ensure(name)
        place = ClaimQueueEntry(
            name, record.session, record.arrival, record.since_ms, record.ticket, record.another
        )
        must(
            not resource.queue or resource.queue[-1].arrival < place.arrival,
            "waiting claims are not in order of arrival",
        )
        must(
            place.another or (place.session, place.ticket) not in resource.shared,
            "a session waits for a ticket twice",
        )
        must(
            not _has_free(resource, place.ticket),
            "a claim waits for a free ticket",
        )
        resources.enter(resource, place)
        restoring.stand(place)
    for _, resource in resources:
        is_there = resource.tickets or resource.queue or resource.is_swept
        must(bool(is_there), "a resource has neither tickets nor waiters")


def _has_free(resource: Resource, wanted: str | None) -> bool:
    if wanted is None:
        return bool(resource.free)
    named = resource.tickets.get(wanted)
    return named is not None and named.claim is None and resource.can_be_free(named)
