"""FIFO queues: clients take tickets, and each ticket gets its turn in order.

A ticket is a random UUID, as in sync, and only its client receives all of it. Views, events and refusals
have its first half, the id.

Commands and outcomes have the numbers 50 to 69.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Final, Literal
from urllib.parse import quote

import msgspec
from msgspec import Meta

from coterie.api.schema.base import (
    Command,
    GrantId,
    NotFound,
    Occupied,
    Outcome,
    QueueFull,
    Refusal,
    Space,
    StaleToken,
    Verb,
)
from coterie.api.schema.durations import roughly
from coterie.api.schema.fields import (
    Count,
    LengthMs,
    Ms,
    Name,
    Note,
    Owner,
    Token,
    WaitMs,
    length_of,
)
from coterie.api.schema.operations import (
    AFTER,
    LIMIT,
    PREFIX,
    Body,
    Nothing,
    read,
    switch,
    write,
)

TurnToken = Annotated[Count, Meta(description="only if this is still the token of the turn")]
TurnState = Literal["waiting", "notified", "accepted"]

WAITING: Final = "waiting"
NOTIFIED: Final = "notified"
ACCEPTED: Final = "accepted"


def ticket_id(ticket: str) -> str:
    """Return the public id of a ticket, given the ticket or its id. It has 60 of the 122 random bits."""
    return ticket[:18]


class CreateFifo(Command, frozen=True, tag=50):
    """Create a FIFO queue; 200 if one with the same name and settings exists.

    `Create` describes the timeouts; 0 means none.
    """

    adds: ClassVar[str] = "fifos"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    verb: ClassVar[Verb] = "admin"
    internal: ClassVar[tuple[str, ...]] = ("drops_tickets",)

    fifo: Name
    wait_timeout_ms: LengthMs
    accept_timeout_ms: LengthMs
    done_timeout_ms: LengthMs
    unused_destroy_timeout_ms: LengthMs
    allow_overrides: bool = False
    # For clients of sync: an unused queue is deleted even if it has tickets.
    drops_tickets: bool = False


class DeleteFifo(Command, frozen=True, tag=51):
    """Delete a FIFO queue.

    Attributes:
        force: delete its tickets, too.
    """

    verb: ClassVar[Verb] = "admin"

    fifo: Name
    force: bool = False


class JoinFifo(Command, frozen=True, tag=52):
    """Take a ticket at the end of the queue.

    Attributes:
        ticket: a secret, which begins with its public id.
        wait_timeout_ms, accept_timeout_ms, done_timeout_ms: instead of those of the queue.
    """

    adds: ClassVar[str] = "fifo tickets"
    needs_space: ClassVar[Space] = Space.LOG
    internal: ClassVar[tuple[str, ...]] = ("lenient",)

    fifo: Name
    ticket: Name
    wait_timeout_ms: LengthMs | None = None
    accept_timeout_ms: LengthMs | None = None
    done_timeout_ms: LengthMs | None = None
    # For clients of sync: ignore timeouts that the queue does not allow.
    lenient: bool = False
    note: Note | None = None


class AwaitTurn(Command, frozen=True, tag=53):
    """Wait for the ticket's turn and accept it; a repeat returns the same turn."""

    fifo: Name
    ticket: Name
    wait_ms: WaitMs = 0


class FinishTurn(Command, frozen=True, tag=54):
    """End the accepted turn; the next ticket gets its turn in the same step."""

    is_urgent: ClassVar[bool] = True

    fifo: Name
    ticket: Name
    token: TurnToken | None = None


class LeaveFifo(Command, frozen=True, tag=55):
    """Give up a ticket, whatever its state.

    Attributes:
        force: the id of the ticket is enough.
    """

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    fifo: Name
    ticket: Name
    force: bool = False


class ReturnTurn(Command, frozen=True, tag=56):
    """Return a turn that a client accepted which was disconnected before the response.

    The turn can be accepted again, unless another client has received the same response.
    """

    is_urgent: ClassVar[bool] = True

    fifo: Name
    ticket: Name
    token: Count


class ExtendTurn(Command, frozen=True, tag=57):
    """Start the `done_timeout` of the accepted turn again."""

    renews: ClassVar[bool] = True
    is_urgent: ClassVar[bool] = True

    fifo: Name
    ticket: Name
    token: TurnToken | None = None


class FifoCreated(Outcome, frozen=True, tag=50):
    """The FIFO queue has these settings. A timeout of 0 means none."""

    http_statuses: ClassVar[tuple[int, ...]] = (201, 200)
    internal: ClassVar[tuple[str, ...]] = ("created",)

    fifo: str
    wait_timeout_ms: Ms
    accept_timeout_ms: Ms
    done_timeout_ms: Ms
    unused_destroy_timeout_ms: Ms
    allow_overrides: bool
    created: bool

    @property
    def location(self) -> str:
        return f"/v1/fifos/{quote(self.fifo, safe='')}"


class FifoDeleted(Outcome, frozen=True, tag=51):
    """The FIFO queue was deleted, with this number of tickets."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    fifo: str
    tickets: int


class FifoExists(Refusal, frozen=True, tag=52):
    """The FIFO queue exists with other settings."""

    code: ClassVar[str] = "fifo_exists"

    name: str
    wait_timeout_ms: Ms
    accept_timeout_ms: Ms
    done_timeout_ms: Ms
    unused_destroy_timeout_ms: Ms
    allow_overrides: bool

    def detail(self) -> str:
        return f'FIFO queue "{self.name}" has other settings; use those, or another name'


class FifoNotFound(NotFound, frozen=True, tag=53):
    """No such FIFO queue."""

    code: ClassVar[str] = "fifo_not_found"

    name: str

    def detail(self) -> str:
        return f'there is no FIFO queue "{self.name}"; create it first'


class FifoInUse(Refusal, frozen=True, tag=54):
    """The FIFO queue has tickets."""

    code: ClassVar[str] = "fifo_in_use"
    retryable: ClassVar[bool] = True

    name: str
    tickets: int

    def detail(self) -> str:
        return (
            f'FIFO queue "{self.name}" has tickets: {self.tickets}; wait until they are done, or '
            "delete it with force"
        )


class FifoJoined(Outcome, frozen=True, tag=55):
    """The ticket is in the queue; the one at `position` 1 has its turn.

    `eta_ms` is the estimated time until its turn, from the last `eta_samples` turns; null if there
    were none.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (201,)

    fifo: str
    ticket: str
    state: TurnState
    position: int
    eta_ms: Ms | None
    eta_samples: int

    @property
    def ahead(self) -> int:
        return self.position - 1

    @property
    def location(self) -> str:
        return f"/v1/fifos/{quote(self.fifo, safe='')}/tickets/{quote(self.ticket, safe='')}"


class OverridesNotAllowed(Refusal, frozen=True, tag=56):
    """The FIFO queue does not allow overrides."""

    code: ClassVar[str] = "overrides_not_allowed"

    name: str

    def detail(self) -> str:
        return (
            f'tickets of FIFO queue "{self.name}" cannot have their own timeouts; omit them, or '
            "create a queue with allow_overrides"
        )


class TurnAccepted(Outcome, frozen=True, tag=57):
    """It is the ticket's turn; `token` is its fencing token."""

    state: ClassVar[TurnState] = ACCEPTED

    fifo: str
    ticket: str
    token: Token

    def granted(self) -> tuple[GrantId, ...]:
        return (GrantId("fifo", self.fifo, self.token),)


class NotYourTurn(Occupied, frozen=True, tag=58):
    """Other tickets are ahead.

    `eta_ms` is the estimated time until the ticket's turn, from the last `eta_samples` turns.
    """

    code: ClassVar[str] = "not_your_turn"

    name: str
    ticket: str
    position: int
    eta_ms: Ms | None
    eta_samples: int

    @property
    def ahead(self) -> int:
        return self.position - 1

    def detail(self) -> str:
        eta = "" if self.eta_ms is None else f"; its turn is expected in {roughly(self.eta_ms)}"
        return (
            f'ticket {self.ticket} has position {self.position} in FIFO queue "{self.name}"{eta}; '
            "it keeps its position: wait again"
        )


class TurnNotFound(NotFound, frozen=True, tag=59):
    """No such ticket."""

    code: ClassVar[str] = "ticket_not_found"

    name: str
    ticket: str

    def detail(self) -> str:
        return (
            f'FIFO queue "{self.name}" has no ticket {self.ticket}: its turn is over, or it was '
            "given up; take a new one"
        )


class TurnFinished(Outcome, frozen=True, tag=60):
    """The turn has ended, and the next ticket has its turn."""

    internal: ClassVar[tuple[str, ...]] = ("fifo", "ticket")
    done: ClassVar[bool] = True

    fifo: str
    ticket: str


class TurnNotAccepted(Refusal, frozen=True, tag=61):
    """The turn was not accepted."""

    code: ClassVar[str] = "not_accepted"

    name: str
    ticket: str
    state: str
    position: int

    def detail(self) -> str:
        return (
            f'ticket {self.ticket} of FIFO queue "{self.name}" is {self.state}, not accepted; wait '
            "for its turn first, or leave the queue"
        )


class FifoLeft(Outcome, frozen=True, tag=62):
    """The ticket was given up."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    fifo: str
    ticket: str


class TurnDropped(NotFound, frozen=True, tag=63):
    """The ticket was given up while this request waited for its turn."""

    code: ClassVar[str] = "ticket_not_found"

    name: str
    ticket: str

    def detail(self) -> str:
        return TurnNotFound(self.name, self.ticket).detail()


class TurnReturned(Outcome, frozen=True, tag=64):
    """`is_back`: no other client had received the turn, so it can be accepted again."""

    fifo: str
    ticket: str
    is_back: bool


class TurnExtended(Outcome, frozen=True, tag=65):
    """The turn lasts for `ends_in_ms` from now; null if it has no timeout."""

    fifo: str
    ticket: str
    ends_in_ms: Ms | None


class NotYourTicket(Refusal, frozen=True, tag=66):
    """The request has the public id of a ticket, but not the rest of it."""

    code: ClassVar[str] = "not_your_ticket"

    name: str
    ticket: str

    def detail(self) -> str:
        return (
            f'ticket {self.ticket} of FIFO queue "{self.name}" is incomplete or wrong; use the whole '
            "ticket as you received it, or remove that of another client with leave and force"
        )


class HoldTimes(msgspec.Struct, frozen=True):
    """How long turns last from acceptance to end; null before the first.

    Later turns count more in `mean_ms`. 90% of the last turns were not longer than `p90_ms`.
    """

    count: int
    mean_ms: Ms | None
    p90_ms: Ms | None


class FifoTicketView(msgspec.Struct, frozen=True, omit_defaults=True):
    """One ticket. `ticket` is only its public id. `token` is present once its turn is accepted.

    `ends_in_ms` is the time until the ticket loses its turn, or its accepted turn ends; null if
    it has no timeout. `waiters` is the number of requests that wait for its turn.
    """

    fifo: str
    ticket: str
    state: TurnState
    position: int
    ahead: int
    eta_ms: Ms | None
    eta_samples: int
    waiters: int
    age_ms: Ms
    in_state_for_ms: Ms
    ends_in_ms: Ms | None
    token: Token | None = None
    note: str | None = None


class FifoSummary(msgspec.Struct, frozen=True):
    """One FIFO queue without its tickets. `destroyed_in_ms` is null while it is in use."""

    fifo: str
    wait_timeout_ms: Ms
    accept_timeout_ms: Ms
    done_timeout_ms: Ms
    unused_destroy_timeout_ms: Ms
    allow_overrides: bool
    length: int
    hold_times: HoldTimes
    destroyed_in_ms: Ms | None
    principal: Owner = msgspec.UNSET


class FifoView(FifoSummary, frozen=True, omit_defaults=True):
    """One FIFO queue with a page of its tickets, in order; pass `next` as `after` to get the next."""

    tickets: list[FifoTicketView] = []
    next: str | None = None


class FifoPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """FIFO queues by name; pass `next` as `after` to get the next page."""

    fifos: list[FifoSummary]
    next: str | None = None


WaitTimeout = Annotated[
    Any, length_of("maximum length of one wait for the turn; the ticket stays in the queue")
]
AcceptTimeout = Annotated[Any, length_of("how long the client has to accept its turn")]
DoneTimeout = Annotated[Any, length_of("length of an accepted turn, unless it is extended")]
UnusedDestroyTimeout = Annotated[Any, length_of("delete the queue after this time without tickets")]


class Create(Body, frozen=True):
    """Create a FIFO queue. A timeout of 0 means none."""

    name: Annotated[Name, Meta(description="name of the queue; default: a random name")] | None = (
        None
    )
    wait_timeout: WaitTimeout = "6h"
    accept_timeout: AcceptTimeout = "1m"
    done_timeout: DoneTimeout = "20m"
    unused_destroy_timeout: UnusedDestroyTimeout = "30d"
    allow_overrides: Annotated[
        bool, Meta(description="allow tickets to set their own timeouts")
    ] = False


class Take(Body, frozen=True):
    """Take a ticket. Timeouts of its own require a queue with `allow_overrides`."""

    wait_timeout: WaitTimeout | None = None
    accept_timeout: AcceptTimeout | None = None
    done_timeout: DoneTimeout | None = None
    note: Note | None = None


FORCE: Final = switch("force", "true: also if it has tickets")
FORCE_LEAVE: Final = FORCE._replace(
    meaning="true: remove the ticket of another client by its id. That client may still be working"
)

OPERATIONS = (
    write("POST /v1/fifos", CreateFifo, FifoCreated, FifoExists, QueueFull, body=Create),
    write(
        "DELETE /v1/fifos/{fifo}",
        DeleteFifo,
        FifoDeleted,
        FifoNotFound,
        FifoInUse,
        body=Nothing,
        query=(FORCE,),
    ),
    write(
        "POST /v1/fifos/{fifo}/tickets",
        JoinFifo,
        FifoJoined,
        FifoNotFound,
        OverridesNotAllowed,
        QueueFull,
        body=Take,
    ),
    write(
        "POST /v1/fifos/{fifo}/tickets/{ticket}/wait",
        AwaitTurn,
        TurnAccepted,
        FifoNotFound,
        TurnNotFound,
        NotYourTicket,
        NotYourTurn,
        QueueFull,
    ),
    write(
        "POST /v1/fifos/{fifo}/tickets/{ticket}/extend",
        ExtendTurn,
        TurnExtended,
        FifoNotFound,
        TurnNotFound,
        NotYourTicket,
        TurnNotAccepted,
        StaleToken,
    ),
    write(
        "POST /v1/fifos/{fifo}/tickets/{ticket}/done",
        FinishTurn,
        TurnFinished,
        FifoNotFound,
        TurnNotFound,
        NotYourTicket,
        TurnNotAccepted,
        StaleToken,
    ),
    write(
        "DELETE /v1/fifos/{fifo}/tickets/{ticket}",
        LeaveFifo,
        FifoLeft,
        FifoNotFound,
        TurnNotFound,
        NotYourTicket,
        body=Nothing,
        query=(FORCE_LEAVE,),
    ),
    read(
        "GET /v1/fifos/{fifo}/tickets/{ticket}",
        FifoTicketView,
        FifoNotFound,
        TurnNotFound,
        summary="Show a ticket: its state, its position, the estimated time of its turn.",
    ),
    read(
        "GET /v1/fifos/{fifo}",
        FifoView,
        FifoNotFound,
        query=(AFTER, LIMIT),
        summary="Show a FIFO queue: its settings, its hold times, its tickets in order.",
    ),
    read(
        "GET /v1/fifos",
        FifoPage,
        query=(PREFIX, AFTER, LIMIT),
        summary="List the FIFO queues by name.",
    ),
)
