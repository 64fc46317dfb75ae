"""A model of FIFO queues that is simple enough to be obviously correct: lists, searched in each step.

It shares only commands, outcomes and limits with the state machine.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from coterie.api import limits
from coterie.api.fifos import (
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    ExtendTurn,
    FifoCreated,
    FifoDeleted,
    FifoExists,
    FifoInUse,
    FifoJoined,
    FifoLeft,
    FifoNotFound,
    FinishTurn,
    HoldTimes,
    JoinFifo,
    LeaveFifo,
    NotYourTicket,
    NotYourTurn,
    OverridesNotAllowed,
    ReturnTurn,
    TurnAccepted,
    TurnDropped,
    TurnExtended,
    TurnFinished,
    TurnNotAccepted,
    TurnNotFound,
    TurnReturned,
)
from coterie.api.schema.base import (
    Abandon,
    Abandoned,
    Command,
    Outcome,
    Queued,
    QueueFull,
    StaleToken,
    Withdrawn,
)


@dataclass
class ModelFifo:
    """One queue; `used_ms` is the time of its last use."""

    name: str
    number: int
    settings: tuple[int, int, int, int, bool]
    used_ms: int
    drops: bool = False
    holds: list[int] = field(default_factory=list)


@dataclass
class ModelTicket:
    """One ticket."""

    fifo: str
    id: str
    number: int
    wait_ms: int
    accept_ms: int
    done_ms: int
    state: str = "waiting"
    since_ms: int = 0
    token: int = 0
    receivers: int = 0
    extended_ms: int = 0

    @property
    def public(self) -> str:
        return self.id.split(".")[0]


@dataclass
class ModelWait:
    """One request that waits."""

    seq: int
    ticket: ModelTicket
    order: int
    until_ms: int


class FifoModel:
    """All queues, with the requests of one node."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.index = 0
        self.token = 0
        self.order = 0
        self.fifos: list[ModelFifo] = []
        self.tickets: list[ModelTicket] = []
        self.waits: list[ModelWait] = []
        self.outcomes: list[tuple[int, Outcome]] = []

    def entry(
        self, index: int, now_ms: int, asked: list[tuple[int, Command]]
    ) -> list[tuple[int, Outcome]]:
        """Apply an entry, and return the outcomes in order."""
        self.index, self.outcomes = index, []
        self.now_ms = max(self.now_ms, now_ms)
        while due := [one for one in self.timers() if one[0] <= self.now_ms]:
            _, kind, _, what = min(due, key=lambda one: one[:3])
            if kind == 2:
                self.outcomes.append((what.seq, self.not_yet(what.ticket)))
                self.ended(what)
            elif kind == 5:
                self.tickets = [one for one in self.tickets if one.fifo != what.name]
                self.fifos.remove(what)
            else:
                self.remove(what)
            self.promote()
        for seq, command in asked:
            outcome = self.do(seq, command)
            self.outcomes.append((seq, outcome))
            self.promote()
        return self.outcomes

    def timers(self) -> list[tuple[int, int, int, Any]]:
        """Return all pending timers: time, kind, order, and object."""
        found: list[tuple[int, int, int, Any]] = [
            (wait.until_ms, 2, wait.order, wait) for wait in self.waits
        ]
        for one in self.tickets:
            if one.state == "notified" and one.accept_ms:
                found.append((one.since_ms + one.accept_ms, 3, one.token, one))
            if one.state == "accepted" and one.done_ms:
                found.append((max(one.since_ms, one.extended_ms) + one.done_ms, 4, one.token, one))
        for fifo in self.fifos:
            left_ms = self.destroyed_in_ms(fifo.name)
            if left_ms is not None:
                found.append((fifo.used_ms + fifo.settings[3], 5, fifo.number, fifo))
        return found

    def destroyed_in_ms(self, name: str) -> int | None:
        """Return the time until an unused queue is deleted; None if it is in use."""
        fifo = self.fifo(name)
        assert fifo is not None
        waited_on = any(wait.ticket.fifo == name for wait in self.waits)
        is_kept = waited_on or (self.ordered(name) and not fifo.drops)
        if not fifo.settings[3] or is_kept:
            return None
        return max(0, fifo.used_ms + fifo.settings[3] - self.now_ms)

    # Reading.

    def fifo(self, name: str) -> ModelFifo | None:
        """Return the queue with this name."""
        return next((fifo for fifo in self.fifos if fifo.name == name), None)

    def ordered(self, name: str) -> list[ModelTicket]:
        """Return the tickets of a queue, oldest first."""
        return sorted((t for t in self.tickets if t.fifo == name), key=lambda t: t.number)

    def position(self, ticket: ModelTicket) -> int:
        """Return the position of a ticket, from 1."""
        return self.ordered(ticket.fifo).index(ticket) + 1

    def holds(self, name: str) -> HoldTimes:
        """Return the hold times, computed from all holds."""
        fifo = self.fifo(name)
        assert fifo is not None
        last = sorted(fifo.holds[-32:])
        if not last:
            return HoldTimes(0, None, None)
        return HoldTimes(len(fifo.holds), self.mean_ms(fifo), last[-(-9 * len(last) // 10) - 1])

    def mean_ms(self, fifo: ModelFifo) -> int:
        """Return the moving average of all holds."""
        scaled = 0
        for count, hold_ms in enumerate(fifo.holds, 1):
            scaled += (hold_ms * 1024 - scaled) // min(count, 8)
        return (scaled + 512) // 1024

    def eta(self, ticket: ModelTicket) -> tuple[int | None, int]:
        """Return the estimated time until the turn of a ticket, and the number of holds."""
        fifo = self.fifo(ticket.fifo)
        assert fifo is not None
        position = self.position(ticket)
        if position == 1:
            return 0, len(fifo.holds)
        if not fifo.holds:
            return None, 0
        mean_ms, first = self.mean_ms(fifo), self.ordered(ticket.fifo)[0]
        rest_ms = mean_ms
        if first.state == "accepted":
            rest_ms = max(0, mean_ms - (self.now_ms - first.since_ms))
        return rest_ms + (position - 2) * mean_ms, len(fifo.holds)

    def not_yet(self, ticket: ModelTicket) -> NotYourTurn:
        """Return the refusal of a ticket that has to wait."""
        return NotYourTurn(ticket.fifo, ticket.public, self.position(ticket), *self.eta(ticket))

    # Changing.

    def next_token(self) -> int:
        """Return a token larger than all others, and not smaller than the log index."""
        self.token = max(self.token + 1, self.index)
        return self.token

    def notify(self, ticket: ModelTicket) -> None:
        """Give a ticket its turn."""
        ticket.state, ticket.since_ms, ticket.receivers = "notified", self.now_ms, 0
        ticket.token = self.next_token()

    def accept(self, ticket: ModelTicket, receivers: int) -> TurnAccepted:
        """Accept the turn of a ticket."""
        ticket.state, ticket.since_ms, ticket.receivers = "accepted", self.now_ms, receivers
        ticket.token = self.next_token()
        return TurnAccepted(ticket.fifo, ticket.id, ticket.token)

    def promote(self) -> None:
        """Give the first ticket of each queue its turn."""
        for fifo in self.fifos:
            line = self.ordered(fifo.name)
            if line and line[0].state == "waiting":
                waits = sorted(
                    (w for w in self.waits if w.ticket is line[0]), key=lambda w: w.order
                )
                if not waits:
                    self.notify(line[0])
                    continue
                accepted = self.accept(line[0], len(waits))
                for wait in waits:
                    self.ended(wait)
                    self.outcomes.append((wait.seq, accepted))

    def ended(self, wait: ModelWait) -> None:
        """End a wait, which is a use of its queue."""
        self.waits.remove(wait)
        fifo = self.fifo(wait.ticket.fifo)
        assert fifo is not None
        fifo.used_ms = self.now_ms

    def remove(self, ticket: ModelTicket) -> None:
        """Remove a ticket."""
        fifo = self.fifo(ticket.fifo)
        assert fifo is not None
        if ticket.state == "accepted":
            fifo.holds.append(self.now_ms - ticket.since_ms)
        fifo.used_ms = self.now_ms
        self.tickets.remove(ticket)

    def resolve(self, ticket: ModelTicket, outcome: Outcome) -> None:
        """End all waits for a ticket with an outcome."""
        for wait in sorted(self.waits, key=lambda w: w.order):
            if wait.ticket is ticket:
                self.waits.remove(wait)
                self.outcomes.append((wait.seq, outcome))

    def do(self, seq: int, command: Command) -> Outcome:
        """Execute a command."""
        match command:
            case CreateFifo():
                return self.create(command)
            case Abandon(abandoned):
                for wait in self.waits:
                    if wait.seq == abandoned:
                        self.ended(wait)
                        self.outcomes.append((abandoned, Withdrawn()))
                        break
                return Abandoned()
            case ReturnTurn(name, id, token):
                return self.return_turn(name, id, token)
        fifo = self.fifo(command.fifo)  # type: ignore[attr-defined]
        if fifo is None:
            return FifoNotFound(command.fifo)  # type: ignore[attr-defined]
        line = self.ordered(fifo.name)
        if isinstance(command, DeleteFifo):
            if line and not command.force:
                return FifoInUse(fifo.name, len(line))
            for ticket in line:
                self.resolve(ticket, FifoNotFound(fifo.name))
                self.tickets.remove(ticket)
            self.fifos.remove(fifo)
            return FifoDeleted(fifo.name, len(line))
        if isinstance(command, JoinFifo):
            return self.join(fifo, command)
        assert isinstance(command, AwaitTurn | ExtendTurn | FinishTurn | LeaveFifo)
        return self.use(seq, fifo, command)

    def use(
        self, seq: int, fifo: ModelFifo, command: AwaitTurn | ExtendTurn | FinishTurn | LeaveFifo
    ) -> Outcome:
        """Execute a command for one ticket."""
        line = self.ordered(fifo.name)
        found = next(
            (ticket for ticket in line if command.ticket in {ticket.id, ticket.public}), None
        )
        if found is None:
            return TurnNotFound(fifo.name, command.ticket.split(".")[0])
        if command.ticket != found.id and not getattr(command, "force", False):
            return NotYourTicket(fifo.name, found.public)
        if isinstance(command, AwaitTurn):
            return self.wait(seq, fifo, found, command.wait_ms)
        if isinstance(command, LeaveFifo):
            self.remove(found)
            self.resolve(found, TurnDropped(fifo.name, found.public))
            return FifoLeft(fifo.name, command.ticket.split(".")[0])
        if found.state != "accepted":
            return TurnNotAccepted(fifo.name, found.public, found.state, self.position(found))
        if command.token not in (None, found.token):
            assert command.token is not None
            return StaleToken(fifo.name, command.token, found.token, "fifo")
        if isinstance(command, ExtendTurn):
            found.extended_ms = fifo.used_ms = self.now_ms
            return TurnExtended(fifo.name, found.public, found.done_ms or None)
        self.remove(found)
        return TurnFinished(fifo.name, found.public)

    def create(self, command: CreateFifo) -> Outcome:
        """Create a queue, or return the existing one."""
        _, *settings, drops = (getattr(command, name) for name in command.__struct_fields__)
        fifo = self.fifo(command.fifo)
        if fifo is None:
            if len(self.fifos) >= limits.FIFOS_MAX:
                return QueueFull("fifos", limits.FIFOS_MAX)
            times = tuple(settings)
            new = ModelFifo(command.fifo, self.next_token(), times, self.now_ms, drops)
            self.fifos.append(new)
            return FifoCreated(command.fifo, *settings, created=True)
        if fifo.settings != tuple(settings):
            return FifoExists(command.fifo, *fifo.settings)
        fifo.used_ms = self.now_ms
        return FifoCreated(command.fifo, *settings, created=False)

    def join(self, fifo: ModelFifo, command: JoinFifo) -> Outcome:
        """Take a ticket."""
        own = [command.wait_timeout_ms, command.accept_timeout_ms, command.done_timeout_ms]
        if not fifo.settings[4]:
            if not command.lenient and any(one is not None for one in own):
                return OverridesNotAllowed(fifo.name)
            own = [None, None, None]
        ticket = next((t for t in self.tickets if t.id == command.ticket), None)
        if ticket is not None and ticket.fifo != fifo.name:
            return TurnNotFound(fifo.name, command.ticket.split(".")[0])
        if ticket is None:
            if len(self.ordered(fifo.name)) >= limits.TICKETS_PER_FIFO_MAX:
                return QueueFull("tickets of a fifo", limits.TICKETS_PER_FIFO_MAX)
            if len(self.tickets) >= limits.FIFO_TICKETS_MAX:
                return QueueFull("tickets of fifos", limits.FIFO_TICKETS_MAX)
            times = [b if a is None else a for a, b in zip(own, fifo.settings, strict=False)]
            ticket = ModelTicket(fifo.name, command.ticket, self.next_token(), *times)
            self.tickets.append(ticket)
            if self.position(ticket) == 1:
                self.notify(ticket)
        fifo.used_ms = self.now_ms
        return FifoJoined(
            fifo.name, ticket.id, ticket.state, self.position(ticket), *self.eta(ticket)
        )

    def wait(self, seq: int, fifo: ModelFifo, ticket: ModelTicket, wait_ms: int) -> Outcome:
        """Accept the turn, let the request wait, or refuse."""
        fifo.used_ms = self.now_ms
        if ticket.state == "accepted":
            ticket.receivers += 1
            return TurnAccepted(fifo.name, ticket.id, ticket.token)
        if ticket.state == "notified":
            return self.accept(ticket, 1)
        if ticket.wait_ms:
            wait_ms = min(wait_ms, ticket.wait_ms)
        if wait_ms == 0:
            return self.not_yet(ticket)
        if len(self.waits) >= limits.PARKED_MAX:
            return QueueFull("parked requests", limits.PARKED_MAX)
        self.order += 1
        self.waits.append(ModelWait(seq, ticket, self.order, self.now_ms + wait_ms))
        return Queued(fifo.name, self.position(ticket))

    def return_turn(self, name: str, id: str, token: int) -> Outcome:
        """Return a turn whose receiver was disconnected."""
        for ticket in self.ordered(name):
            if (ticket.id, ticket.state, ticket.token) == (id, "accepted", token):
                ticket.receivers -= 1
                if ticket.receivers == 0:
                    self.notify(ticket)
                    return TurnReturned(name, id, True)
        return TurnReturned(name, id, False)
