"""Tickets over HTTP: requests that differ from their commands, and reads."""

from __future__ import annotations

from collections.abc import Mapping

from coterie.api.limits import TICKET_DATA_BYTES_MAX
from coterie.api.schema.operations import TokenChecked
from coterie.api.tickets import (
    OPERATIONS,
    TICKET_SETTINGS,
    ClaimBody,
    ClaimTicket,
    IssuePermanentTicket,
    IssueTicket,
    Labels,
    ResourceNotFound,
    ResourcePage,
    ResourceView,
    TicketNotFound,
    TicketView,
)
from coterie.gateway.operations.derived import routes, session_or_ttl
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    check_session,
    wait_ms,
)
from coterie.gateway.operations.payloads import to_optional_bytes
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in, one, page_of
from coterie.gateway.replies.derived import problem_of


def issue(request: ParsedRequest) -> IssueTicket | IssuePermanentTicket:
    """Return the command that issues a ticket."""
    body, named = TICKET_SETTINGS.split(request.body)
    data, is_text = to_optional_bytes(body.data, "data", TICKET_DATA_BYTES_MAX)
    fields = name_in(request, "name"), check_name(body.ticket, "ticket"), data, is_text
    if body.session is None:
        return IssuePermanentTicket(*fields, _labels(body.labels), named)
    return IssueTicket(
        check_session(body.session), *fields, labels=_labels(body.labels), named=named
    )


def claim(request: ParsedRequest) -> ClaimTicket:
    """Return the command that claims tickets."""
    body: ClaimBody = request.body
    if body.ticket is not None and (body.labels or body.count):
        field = "labels" if body.labels else "count"
        raise bad_request(field, "cannot be used together with ticket; leave one of them out")
    session, ttl_ms = session_or_ttl(body)
    return ClaimTicket(
        session=session,
        name=name_in(request, "name"),
        wait_ms=wait_ms(request),
        ticket=None if body.ticket is None else check_name(body.ticket, "ticket"),
        hold=body.hold,
        ttl_ms=ttl_ms,
        labels=_labels(body.labels),
        count=body.count,
        priority=body.priority or None,
        note=None if body.note is None else check_name(body.note, "note"),
    )


def _labels(labels: Mapping[str, str] | None) -> Labels | None:
    """Return labels in order of name: equal requests are equal commands."""
    pairs = sorted((labels or {}).items())
    checked = [(check_name(name, "labels"), check_name(value, "labels")) for name, value in pairs]
    return tuple(checked) or None


def check(context: ReadContext, request: ParsedRequest) -> TokenChecked:
    """Compare a token with the current claim; a ticket that does not exist has none."""
    tickets = context.machine.tickets
    return TokenChecked(
        *tickets.check(name_in(request, "name"), name_in(request, "ticket"), request.body.token)
    )


def show_ticket(context: ReadContext, request: ParsedRequest) -> TicketView:
    """Return one ticket."""
    name, ticket = name_in(request, "name"), name_in(request, "ticket")
    found = context.machine.tickets.ticket(name, ticket, context.now_ms)
    if found is None:
        raise problem_of(TicketNotFound(name, ticket))
    return found


def _sessions(view: ResourceView) -> list[str | None]:
    return [each.claimant for each in view.tickets] + [each.session for each in view.waiters]


ROUTES = routes(
    "tickets",
    OPERATIONS,
    {
        "POST /v1/resources/{name}/tickets/{ticket}/check": check,
        "GET /v1/resources/{name}/tickets/{ticket}": show_ticket,
        "GET /v1/resources/{name}": one("tickets", ResourceNotFound),
        "GET /v1/resources": page_of("tickets", ResourcePage, _sessions),
    },
    makers={
        "POST /v1/resources/{name}/tickets": issue,
        "POST /v1/resources/{name}/claim": claim,
    },
)
