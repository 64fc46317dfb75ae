"""FIFO queues in snapshots: their records, and the checks of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import ClassVar, Final

from coterie.api import limits
from coterie.api.fifos import ACCEPTED, NOTIFIED, WAITING, TurnState
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED, FIFO_UNUSED
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring, in_order, must
from coterie.machine.primitives.fifos.holds import HoldStatistics
from coterie.machine.primitives.fifos.turns import Fifo, FifoTicket

# Use the same strings as everywhere, so that comparisons are fast.
_STATES: Final[Mapping[str, TurnState]] = {state: state for state in (WAITING, NOTIFIED, ACCEPTED)}


class FifoRecord(Record):
    """One queue; `holds` is the number of `HoldStatistics`, followed by its other fields."""

    newer: ClassVar[Mapping[str, int]] = {"principal": 2}

    name: str
    number: int
    wait_timeout_ms: int
    accept_timeout_ms: int
    done_timeout_ms: int
    unused_destroy_timeout_ms: int
    allow_overrides: bool
    deadline_ms: int
    holds: int
    scaled: int
    recent: list[int]
    drops_tickets: bool
    principal: str = ""


class TicketRecord(Record):
    """One ticket; `deadline_ms` is of its timer, `arrival` of its queue entry or 0."""

    newer: ClassVar[Mapping[str, int]] = {"principal": 2}

    fifo: str
    id: str
    number: int
    taken_ms: int
    wait_timeout_ms: int
    accept_timeout_ms: int
    done_timeout_ms: int
    state: str
    since_ms: int
    token: int
    deadline_ms: int
    receivers: int
    arrival: int
    principal: str = ""


_FIFO = Layout(FifoRecord, Fifo, derived=("entries", "queue"))
_TICKET = Layout(TicketRecord, FifoTicket, derived=("timer", "entry"))


@dataclass
class FifoRows:
    """Dumps and loads all queues, by name, and their tickets, by id."""

    core: Core
    fifos: dict[str, Fifo]
    tickets: dict[str, FifoTicket]

    def tables(self) -> tuple[Table, ...]:
        """Return the tables of FIFO queues in a snapshot."""
        return (
            Table("fifos", FifoRecord, self._dump_fifos, self._load_fifos),
            Table("fifo tickets", TicketRecord, self._dump_tickets, self._load_tickets),
        )

    def _dump_fifos(self) -> WeightedRows:
        for fifo in self.fifos.values():
            holds = fifo.holds
            yield 2, _FIFO.dump(fifo, holds=holds.count, scaled=holds.scaled, recent=holds.recent)

    def _load_fifos(self, records: Iterable[FifoRecord], restoring: Restoring) -> None:
        numbers: set[int] = set()
        for record in in_order(records, "fifos", "name"):
            restoring.token(record.number)
            must(record.number not in numbers, "two fifos have the same number")
            numbers.add(record.number)
            holds = HoldStatistics(record.holds, record.scaled, tuple(record.recent))
            fifo = self.fifos[record.name] = _FIFO.load(record, holds=holds)
            self.core.accounts.add(fifo)
            must(min(fifo.settings) >= 0, "a timeout of a fifo is negative")
            must(
                min(record.holds, record.scaled, *record.recent) >= 0
                and len(record.recent) == min(record.holds, limits.HOLDS_KEPT_MAX),
                "the hold times of a fifo are not valid",
            )
            if fifo.deadline_ms != DISARMED:
                must(fifo.unused_destroy_timeout_ms > 0, "a fifo has a deadline, but no timeout")
                must(fifo.deadline_ms >= 0, "a fifo has a negative deadline")
                self.core.deadlines.arm(FIFO_UNUSED, fifo.number, fifo)

    def _dump_tickets(self) -> WeightedRows:
        for name, fifo in self.fifos.items():
            for ticket in fifo.tickets():
                deadline_ms = DISARMED if ticket.timer is None else ticket.timer.deadline_ms
                arrival = 0 if ticket.entry is None else ticket.entry.arrival
                yield 1, _TICKET.dump(ticket, fifo=name, deadline_ms=deadline_ms, arrival=arrival)

    def _load_tickets(self, records: Iterable[TicketRecord], restoring: Restoring) -> None:
        tokens: set[int] = set()
        queues: dict[str, list[FifoTicket]] = {}
        for record in in_order(records, "tickets", "fifo", "number"):
            restoring.token(record.number)
            fifo, is_head = self.fifos[record.fifo], record.fifo not in queues
            timeouts_ms = (record.wait_timeout_ms, record.accept_timeout_ms, record.done_timeout_ms)
            must(min(timeouts_ms) >= 0, "a timeout of a ticket is negative")
            must(
                0 <= record.taken_ms <= record.since_ms,
                "the state of a ticket is older than the ticket",
            )
            must(record.state in _STATES, "a ticket has an unknown state")
            must(record.id not in self.tickets, "two tickets have the same id")
            ticket = _TICKET.load(record, fifo=fifo, state=_STATES[record.state])
            self.tickets[ticket.id] = ticket
            self.core.accounts.add(ticket)
            must((ticket.state != WAITING) == is_head, "only the oldest ticket can have its turn")
            must(
                (ticket.receivers > 0) == (ticket.state == ACCEPTED),
                "an accepted turn has no receivers",
            )
            must(ticket.receivers >= 0, "a turn has a negative number of receivers")
            if is_head:
                must(record.arrival == 0, "a request waits for a turn that has come")
                must(record.number < record.token, "a turn is older than its ticket")
                restoring.token(record.token)
                must(record.token not in tokens, "two turns have the same token")
                tokens.add(record.token)
                ticket.start_timer(self.core.deadlines)
                deadline_ms = DISARMED if ticket.timer is None else ticket.timer.deadline_ms
                must(record.deadline_ms == deadline_ms, "a turn has a wrong deadline")
            else:
                has_turn = (record.token, record.deadline_ms) != (0, DISARMED)
                must(not has_turn, "a waiting ticket has a turn")
            queues.setdefault(record.fifo, []).append(ticket)
            if record.arrival:
                restoring.add_wait(fifo.add_wait(ticket, record.arrival))
        for name, queue in queues.items():
            self.fifos[name].fill(queue)
        for fifo in self.fifos.values():
            must(
                fifo.deadline_ms != DISARMED or fifo.is_kept or not fifo.unused_destroy_timeout_ms,
                "an unused queue has no deadline",
            )
