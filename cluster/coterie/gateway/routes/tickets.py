"""Tickets over HTTP: requests that differ from their commands, and reads."""

from __future__ import annotations

from coterie.api.limits import TICKET_DATA_BYTES_MAX
from coterie.api.schema.operations import TokenChecked
from coterie.api.tickets import (
    OPERATIONS,
    Issue,
    IssueTicket,
    ResourceNotFound,
    ResourcePage,
    ResourceView,
    RevokeTicket,
    TicketNotFound,
    TicketView,
)
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_name, check_session
from coterie.gateway.operations.payloads import to_optional_bytes
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in, one, page_of
from coterie.gateway.replies.derived import problem_of


def issue(request: ParsedRequest) -> IssueTicket:
    """Return the command that issues a ticket."""
    body: Issue = request.body
    data, is_text = to_optional_bytes(body.data, "data", TICKET_DATA_BYTES_MAX)
    return IssueTicket(
        session=check_session(body.session),
        name=name_in(request, "name"),
        ticket=check_name(body.ticket, "ticket"),
        data=data,
        is_text=is_text,
    )


def revoke(request: ParsedRequest) -> RevokeTicket:
    """Return the command that revokes a ticket."""
    session = request.query["session"]
    if session is None:
        raise bad_request("session", "is missing; add ?session= with the session that issued it")
    return RevokeTicket(
        check_session(session), name_in(request, "name"), name_in(request, "ticket")
    )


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
        "DELETE /v1/resources/{name}/tickets/{ticket}": revoke,
    },
)
