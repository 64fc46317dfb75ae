"""Parts of a FIFO queue: tickets, their timers, and the entries of waiting requests."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import ClassVar, Final

from sortedcontainers import SortedKeyList

from coterie.api.fifos import ACCEPTED, WAITING, TurnState, ticket_id
from coterie.machine.kernel.deadlines import DISARMED, FIFO_ACCEPT, FIFO_DONE, Deadlines
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry
from coterie.machine.primitives.fifos.holds import HoldStatistics

KIND: Final = "fifo"


@dataclass(slots=True, eq=False)
class TicketTimer:
    """The timer of one ticket in one state. Each state has a new one: the heap requires that."""

    deadline_ms: int
    ticket: FifoTicket


@dataclass(slots=True, eq=False)
class FifoTicket:
    """A ticket in a fifo.

    Attributes:
        secret: the whole ticket, as its client has it.
        number: order among all tickets; the token at which it was taken.
        token: the token of the accepted turn, or of the notification; 0 before.
        since_ms: time of the last change of state.
        timer: ends the state; None without a timeout.
        receivers: number of clients that received the turn and may still be connected.
        entry: queue entry of its waiting requests; None if there are none.
    """

    counts_as: ClassVar[str] = "fifo tickets"

    fifo: Fifo
    secret: str
    number: int
    taken_ms: int
    since_ms: int
    wait_timeout_ms: int
    accept_timeout_ms: int
    done_timeout_ms: int
    principal: str = ""
    state: TurnState = WAITING
    token: int = 0
    timer: TicketTimer | None = None
    receivers: int = 0
    entry: FifoQueueEntry | None = None
    note: str | None = None

    @property
    def id(self) -> str:
        """The part of the secret that other clients see."""
        return ticket_id(self.secret)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.id, self.secret, self.note)

    def start_timer(self, deadlines: Deadlines, extended_ms: int = 0) -> None:
        """Start the timer of a turn that is notified or accepted, if it has a timeout.

        Args:
            extended_ms: the deadline of an accepted turn, if that is later.
        """
        is_accepted = self.state == ACCEPTED
        timeout_ms = self.done_timeout_ms if is_accepted else self.accept_timeout_ms
        if timeout_ms:
            deadline_ms = max(self.since_ms + timeout_ms, extended_ms if is_accepted else 0)
            self.timer = TicketTimer(deadline_ms, self)
            # Tokens are unique, so the order of timers is, too.
            deadlines.arm(FIFO_DONE if is_accepted else FIFO_ACCEPT, self.token, self.timer)


@dataclass(slots=True, eq=False)
class FifoQueueEntry(QueueEntry):
    """The queue entry of all requests that wait for the turn of one ticket."""

    kind: ClassVar[str] = KIND

    ticket: FifoTicket


@dataclass(slots=True, eq=False)
class Fifo:
    """One FIFO queue.

    Attributes:
        number: order among all queues; the token of its creation.
        drops_tickets: the setting, as in `CreateFifo`.
        deadline_ms: when it is deleted, unless it is used before; DISARMED if it has no such
            timeout, and possibly while it is in use.
        entries: number of tickets with waiting requests.
        queue: tickets by number; None before the first.
        holds: the durations of turns, from acceptance to end.
        ending: "deleted" or "unused" while its tickets are removed; else empty.
    """

    counts_as: ClassVar[str] = "fifos"

    name: str
    number: int
    wait_timeout_ms: int
    accept_timeout_ms: int
    done_timeout_ms: int
    unused_destroy_timeout_ms: int
    allow_overrides: bool
    drops_tickets: bool = False
    principal: str = ""
    deadline_ms: int = DISARMED
    entries: int = 0
    queue: SortedKeyList | None = None
    holds: HoldStatistics = field(default_factory=HoldStatistics)
    ending: str = ""

    def __len__(self) -> int:
        return 0 if self.queue is None else len(self.queue)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    @property
    def settings(self) -> tuple[int, int, int, int, bool]:
        """The four timeouts, and whether tickets can have their own."""
        return (
            self.wait_timeout_ms,
            self.accept_timeout_ms,
            self.done_timeout_ms,
            self.unused_destroy_timeout_ms,
            self.allow_overrides,
        )

    @property
    def is_kept(self) -> bool:
        """Whether the queue is in use, so that it is not deleted."""
        return self.entries > 0 or (len(self) > 0 and not self.drops_tickets)

    def add_wait(self, ticket: FifoTicket, arrival: int) -> FifoQueueEntry:
        """Add the entry of a ticket for which a request waits."""
        ticket.entry = FifoQueueEntry(self.name, None, arrival, ticket.since_ms, ticket)
        self.entries += 1
        return ticket.entry

    def remove_wait(self, ticket: FifoTicket) -> FifoQueueEntry | None:
        """Remove and return the entry of a ticket, if it has one."""
        entry, ticket.entry = ticket.entry, None
        if entry is not None:
            self.entries -= 1
        return entry

    def add(self, ticket: FifoTicket) -> None:
        """Add a ticket at its position."""
        if self.queue is None:
            self.queue = SortedKeyList(key=attrgetter("number"))
        self.queue.add(ticket)

    def fill(self, tickets: list[FifoTicket]) -> None:
        """Set all tickets, in order. This takes a tenth of the time of adding them."""
        self.queue = SortedKeyList(tickets, key=attrgetter("number"))

    def tickets(self, after: int = 0) -> Iterator[FifoTicket]:
        """Iterate over the tickets after a number, in order."""
        if self.queue is None:
            return iter(())
        tickets: Iterator[FifoTicket] = self.queue.irange_key(after + 1)
        return tickets

    def position(self, ticket: FifoTicket) -> int:
        """Return the position of a ticket, from 1."""
        assert self.queue is not None
        return int(self.queue.bisect_key_left(ticket.number)) + 1
