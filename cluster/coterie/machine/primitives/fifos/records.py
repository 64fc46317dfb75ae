"""The records of FIFO queues in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from coterie.api.fifos import ACCEPTED, NOTIFIED, WAITING, TurnState
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED, FIFO_UNUSED
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.primitives.fifos.holds import HoldStatistics
from coterie.machine.primitives.fifos.turns import Fifo, FifoTicket

# Use the same strings as everywhere, so that comparisons are fast.
_STATES: Final[Mapping[str, TurnState]] = {state: state for state in (WAITING, NOTIFIED, ACCEPTED)}


class FifoRecord(Record):
    """One queue; `holds` is the number of `HoldStatistics`, followed by its other fields."""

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
    ending: str = ""


class TicketRecord(Record):
    """One ticket; `deadline_ms` is of its timer, `arrival` of its queue entry or 0."""

    fifo: str
    secret: str
    number: int
    taken_ms: int
    wait_timeout_ms: int
    accept_timeout_ms: int
    done_timeout_ms: int
    state: TurnState
    since_ms: int
    token: int
    deadline_ms: int
    receivers: int
    arrival: int
    principal: str = ""
    note: str | None = None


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
        for record in records:
            holds = HoldStatistics(record.holds, record.scaled, tuple(record.recent))
            fifo = self.fifos[record.name] = _FIFO.load(record, holds=holds)
            self.core.accounts.add(fifo)
            if fifo.deadline_ms != DISARMED:
                self.core.deadlines.arm(FIFO_UNUSED, fifo.number, fifo)

    def _dump_tickets(self) -> WeightedRows:
        for name, fifo in self.fifos.items():
            for ticket in fifo.tickets():
                deadline_ms = DISARMED if ticket.timer is None else ticket.timer.deadline_ms
                arrival = 0 if ticket.entry is None else ticket.entry.arrival
                yield 1, _TICKET.dump(ticket, fifo=name, deadline_ms=deadline_ms, arrival=arrival)

    def _load_tickets(self, records: Iterable[TicketRecord], restoring: Restoring) -> None:
        queues: dict[str, list[FifoTicket]] = {}
        for record in records:
            fifo = self.fifos[record.fifo]
            ticket = _TICKET.load(record, fifo=fifo, state=_STATES[record.state])
            self.tickets[ticket.id] = ticket
            self.core.accounts.add(ticket)
            if ticket.state != WAITING:
                ticket.start_timer(self.core.deadlines, record.deadline_ms)
            queues.setdefault(record.fifo, []).append(ticket)
            if record.arrival:
                restoring.add_wait(fifo.add_wait(ticket, record.arrival))
        for name, queue in queues.items():
            self.fifos[name].fill(queue)
