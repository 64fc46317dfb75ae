"""FIFO queues over HTTP: requests that differ from their commands, and reads."""

from __future__ import annotations

import re
import secrets
import uuid
from typing import Any, Final

from msgspec.structs import asdict, replace

from coterie.api.fifos import (
    OPERATIONS,
    Create,
    CreateFifo,
    DeleteFifo,
    FifoNotFound,
    FifoPage,
    FifoTicketView,
    FifoView,
    JoinFifo,
    LeaveFifo,
    Take,
    TurnNotFound,
    ticket_id,
)
from coterie.api.schema.base import Command
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import page
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_name, length_ms
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in, page_of
from coterie.gateway.replies.derived import problem_of

ID_BYTES: Final = 16
TIMEOUT_MS_MAX: Final = 366 * 86_400_000
_POSITION: Final = re.compile(r"[0-9]{1,19}")


def create(request: ParsedRequest) -> CreateFifo:
    """Return the command that creates a queue, with an empty name if the client sent none; see `with_random_name`."""
    body: Create = request.body
    return CreateFifo(
        fifo="" if body.name is None else check_name(body.name, "name"),
        wait_timeout_ms=_timeout_ms(body.wait_timeout, "wait_timeout"),
        accept_timeout_ms=_timeout_ms(body.accept_timeout, "accept_timeout"),
        done_timeout_ms=_timeout_ms(body.done_timeout, "done_timeout"),
        unused_destroy_timeout_ms=_timeout_ms(
            body.unused_destroy_timeout, "unused_destroy_timeout"
        ),
        allow_overrides=body.allow_overrides,
    )


def with_random_name(command: Command) -> Command:
    """Choose a random name for a queue without one."""
    assert isinstance(command, CreateFifo)
    return command if command.fifo else replace(command, fifo=secrets.token_hex(ID_BYTES))


def delete(request: ParsedRequest) -> DeleteFifo:
    """Return the command that deletes a queue."""
    return DeleteFifo(name_in(request, "fifo"), request.query["force"])


def take(request: ParsedRequest) -> JoinFifo:
    """Return the command that takes a ticket, still without its id; see `with_random_ticket`."""
    body: Take = request.body
    timeouts = {
        f"{field}_ms": _timeout_ms(value, field)
        for field, value in asdict(body).items()
        if value is not None and field != "note"
    }
    note = None if body.note is None else check_name(body.note, "note")
    return JoinFifo(name_in(request, "fifo"), "", note=note, **timeouts)  # type: ignore[arg-type]  # all are timeouts


def with_random_ticket(command: Command) -> Command:
    """Choose a random id for a ticket. The id is a secret: any client that knows it can use the ticket."""
    return replace(command, ticket=str(uuid.UUID(secrets.token_hex(ID_BYTES), version=4)))


def leave(request: ParsedRequest) -> LeaveFifo:
    """Return the command that removes a ticket."""
    return LeaveFifo(name_in(request, "fifo"), name_in(request, "ticket"), request.query["force"])


def show_ticket(context: ReadContext, request: ParsedRequest) -> FifoTicketView:
    """Return one ticket."""
    fifo, ticket = name_in(request, "fifo"), ticket_id(name_in(request, "ticket"))
    fifos = context.machine.fifos
    found = fifos.turn(fifo, ticket, context.now_ms)
    if found is None:
        exists = fifos.view(fifo, context.now_ms) is not None
        raise problem_of(TurnNotFound(fifo, ticket) if exists else FifoNotFound(fifo))
    return found


def show(context: ReadContext, request: ParsedRequest) -> FifoView:
    """Return one queue and a page of its tickets."""
    name, fifos = name_in(request, "fifo"), context.machine.fifos
    after = request.query["after"]
    if after is not None and not _POSITION.fullmatch(after):
        raise bad_request("after", "is not a valid position; use `next` of the previous page")
    summary = fifos.view(name, context.now_ms)
    if summary is None:
        raise problem_of(FifoNotFound(name))
    limit = request.query["limit"]
    turns = fifos.turns(name, context.now_ms, after=int(after or 0), limit=limit + 1)
    tickets, next_page = page(((str(number), turn) for number, turn in turns.items()), limit)
    return FifoView(**asdict(summary), tickets=tickets, next=next_page)


def _timeout_ms(value: Any, field: str) -> int:
    return length_ms(value, field, 0, TIMEOUT_MS_MAX)


ROUTES = routes(
    "fifos",
    OPERATIONS,
    {
        "GET /v1/fifos/{fifo}/tickets/{ticket}": show_ticket,
        "GET /v1/fifos/{fifo}": show,
        "GET /v1/fifos": page_of("fifos", FifoPage),
    },
    makers={
        "POST /v1/fifos": create,
        "DELETE /v1/fifos/{fifo}": delete,
        "POST /v1/fifos/{fifo}/tickets": take,
        "DELETE /v1/fifos/{fifo}/tickets/{ticket}": leave,
    },
    overrides={
        "POST /v1/fifos": {"randomize": with_random_name},
        "POST /v1/fifos/{fifo}/tickets": {"randomize": with_random_ticket},
        "POST /v1/fifos/{fifo}/tickets/{ticket}/wait": {"is_urgent": True},
    },
)
