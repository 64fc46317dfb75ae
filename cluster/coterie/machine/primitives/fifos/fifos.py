"""FIFO queues: tickets in the order in which they were taken; one at a time has its turn.

The oldest ticket is *notified*. It is *accepted* when a client receives its turn, and is removed
when it is done, given up, or too late. Every client that knows its secret can use a ticket. Several
clients can wait for one ticket; all of them receive its turn, with the same token.

A timer runs in each state in which a ticket blocks the others: a turn that is not accepted is lost,
and one that is neither done nor extended ends. The step that changes the state starts the timer, so a queue cannot
stall.

If the client that received a turn was disconnected before the response, its node sends `ReturnTurn`.
If no other client has received the turn, it can be accepted again.
Source: katexochen/sync (FIFO as a service), whose done timeout was often not started.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from msgspec import UNSET
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.fifos import (
    ACCEPTED,
    NOTIFIED,
    WAITING,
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
    FifoSummary,
    FifoTicketView,
    FinishTurn,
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
    ticket_id,
)
from coterie.api.schema.base import Outcome, QueueFull, Refusal, StaleToken
from coterie.machine.kernel.accounts import new_bytes
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED, FIFO_ACCEPT, FIFO_DONE, FIFO_UNUSED
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import Blocker, Check, Primitive, target_in
from coterie.machine.kernel.waits import QueueEntry, Wait
from coterie.machine.primitives.fifos.records import (
    FifoRows,
)
from coterie.machine.primitives.fifos.turns import (
    KIND,
    Fifo,
    FifoQueueEntry,
    FifoTicket,
    TicketTimer,
)


class Fifos(Primitive):
    """All FIFO queues."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._by_name: dict[str, Fifo] = SortedDict()
        self.names = self._by_name
        self._tickets: dict[str, FifoTicket] = {}
        self.handlers = {
            CreateFifo: self.create,
            DeleteFifo: self.delete,
            JoinFifo: self.join,
            AwaitTurn: self.wait,
            ExtendTurn: self.extend,
            FinishTurn: self.finish,
            LeaveFifo: self.give_up,
            ReturnTurn: self.return_turn,
        }
        self.refreshers = {TurnAccepted: self._refresh}
        self.timers = {
            FIFO_ACCEPT: self._timed_out,
            FIFO_DONE: self._timed_out,
            FIFO_UNUSED: self._unused,
        }
        target = target_in(KIND, "fifo")
        self.checks = {
            CreateFifo: Check(target, self._refuse_create),
            DeleteFifo: Check(target, self._refuse_delete),
            # The id of a ticket is random, so it cannot exist in another queue.
            JoinFifo: Check(target, self._refuse_join),
            ExtendTurn: Check(target, self._refuse_finish),
            FinishTurn: Check(target, self._refuse_finish),
            LeaveFifo: Check(target, self._refuse_leave, self._steps_to_leave),
        }
        self.growths = {CreateFifo: self._growth}
        self.tables = FifoRows(core, self._by_name, self._tickets).tables()

    @property
    def tickets(self) -> int:
        """Number of tickets in all queues."""
        return len(self._tickets)

    # Commands.

    def create(self, command: CreateFifo, _: RequestId) -> Outcome:
        """Create a queue, or use the existing one."""
        if (refusal := self._refuse_create(command)) is not None:
            return refusal
        core, name, settings = self._core, command.fifo, _settings(command)
        fifo = self._by_name.get(name)
        if fifo is not None:
            self._use(fifo)
            return FifoCreated(name, *settings, created=False)
        fifo = Fifo(name, core.tokens.next(), *settings, command.drops_tickets, core.principal)
        core.accounts.add(fifo)
        self._by_name[fifo.name] = fifo
        self._use(fifo)
        core.events.append(Event("created", KIND, name))
        return FifoCreated(name, *settings, created=True)

    def delete(self, command: DeleteFifo, _: RequestId) -> Outcome:
        """Delete a queue; requests that wait in it are refused."""
        if (refusal := self._refuse_delete(command)) is not None:
            return refusal
        fifo = self._by_name[command.fifo]
        tickets = len(fifo)
        self._delete(fifo, "deleted")
        return FifoDeleted(command.fifo, tickets)

    def join(self, command: JoinFifo, _: RequestId) -> Outcome:
        """Add a ticket at the end of the queue; the first one is notified immediately.

        If the id is already in the queue, return that ticket; its timeouts do not change.
        """
        if (refusal := self._refuse_join(command)) is not None:
            return refusal
        core, fifo = self._core, self._by_name[command.fifo]
        self._use(fifo)
        ticket = self._tickets.get(ticket_id(command.ticket))
        if ticket is None:
            wait_ms, accept_ms, done_ms = (
                default_ms if own_ms is None else own_ms
                for own_ms, default_ms in zip(
                    _overrides(command, fifo), fifo.settings, strict=False
                )
            )
            number, now_ms = core.tokens.next(), core.now_ms
            ticket = FifoTicket(
                fifo,
                command.ticket,
                number,
                now_ms,
                now_ms,
                wait_ms,
                accept_ms,
                done_ms,
                core.principal,
                note=command.note,
            )
            core.accounts.add(ticket)
            self._tickets[ticket.id] = ticket
            fifo.add(ticket)
            core.events.append(_event("queued", ticket))
            if len(fifo) == 1:
                self._notify(ticket)
        position = fifo.position(ticket)
        eta_ms, samples = self._eta(fifo, position, core.now_ms)
        return FifoJoined(fifo.name, ticket.secret, ticket.state, position, eta_ms, samples)

    def wait(self, command: AwaitTurn, _: RequestId) -> Outcome | Wait:
        """Accept the ticket's turn, let the request wait for it, or refuse."""
        core, ticket = self._core, self._find(command.fifo, command.ticket)
        if not isinstance(ticket, FifoTicket):
            return ticket
        self._use(ticket.fifo)
        if ticket.state == ACCEPTED:
            ticket.receivers += 1
            return TurnAccepted(command.fifo, ticket.secret, ticket.token)
        if ticket.state == NOTIFIED:
            return self._accept(ticket, 1)
        wait_ms = command.wait_ms
        if ticket.wait_timeout_ms:
            wait_ms = min(wait_ms, ticket.wait_timeout_ms)
        if wait_ms <= 0:
            return self._not_your_turn(ticket)
        if (no_room := core.refusal_to_wait() or core.refusal_to_share(ticket.entry)) is not None:
            return no_room
        return core.park(ticket.entry or ticket.fifo.add_wait(ticket, core.next_arrival()), wait_ms)

    def extend(self, command: ExtendTurn, _: RequestId) -> Outcome:
        """Move the deadline of a turn. Its timeout is constant, so the deadline never becomes earlier."""
        if (refusal := self._refuse_finish(command)) is not None:
            return refusal
        ticket = self._tickets[ticket_id(command.ticket)]
        self._use(ticket.fifo)
        if ticket.timer is not None:
            ticket.timer.deadline_ms = self._core.now_ms + ticket.done_timeout_ms
        return TurnExtended(command.fifo, ticket.id, ticket.done_timeout_ms or None)

    def finish(self, command: FinishTurn, _: RequestId) -> Outcome:
        """End a turn; the next ticket gets its turn in this step."""
        if (refusal := self._refuse_finish(command)) is not None:
            return refusal
        ticket = self._tickets[ticket_id(command.ticket)]
        self._remove(ticket, "done")
        return TurnFinished(command.fifo, ticket.id)

    def give_up(self, command: LeaveFifo, _: RequestId) -> Outcome:
        """Remove a ticket in any state; requests that wait for it are refused."""
        if (refusal := self._refuse_leave(command)) is not None:
            return refusal
        ticket = self._tickets[ticket_id(command.ticket)]
        entry = ticket.fifo.remove_wait(ticket)
        self._remove(ticket, "left")
        if entry is not None:
            self._core.grant(entry, TurnDropped(command.fifo, ticket.id))
        return FifoLeft(command.fifo, ticket.id)

    def return_turn(self, command: ReturnTurn, _: RequestId) -> Outcome:
        """Notify the ticket again, if no client is left that received its turn."""
        core, ticket = self._core, self._tickets.get(ticket_id(command.ticket))
        if (
            ticket is None
            or ticket.fifo.name != command.fifo
            or (ticket.state, ticket.token) != (ACCEPTED, command.token)
        ):
            return TurnReturned(command.fifo, command.ticket, is_back=False)
        ticket.receivers -= 1
        if ticket.receivers:
            return TurnReturned(command.fifo, ticket.secret, is_back=False)
        core.events.append(_event("unheard", ticket))
        self._stop(ticket)
        self._notify(ticket)
        return TurnReturned(command.fifo, ticket.secret, is_back=True)

    # The interface of all primitives.

    def leave(self, entry: FifoQueueEntry) -> None:
        """Forget the last request that waited for a ticket; the ticket stays in the queue."""
        fifo = entry.ticket.fifo
        fifo.remove_wait(entry.ticket)
        self._use(fifo)

    def settle(self, name: str) -> None:
        """Give the oldest ticket its turn, and accept it if a client waits."""
        fifo = self._by_name.get(name)
        if fifo is not None and fifo.ending:
            self._empty(fifo)
            return
        if fifo is None or not fifo.queue:
            return
        ticket: FifoTicket = fifo.queue[0]
        if ticket.state != WAITING:
            return
        self._core.budget.spend(ACTION // 2)
        entry = fifo.remove_wait(ticket)
        if entry is None:
            self._notify(ticket)
        else:
            self._use(fifo)
            self._core.grant(entry, self._accept(ticket, entry.request_count))

    def position(self, entry: FifoQueueEntry) -> int:
        """Return the position of the ticket, from 1."""
        return entry.ticket.fifo.position(entry.ticket)

    def on_timeout(self, entry: FifoQueueEntry) -> NotYourTurn:
        """Return the refusal of a wait that timed out; the ticket keeps its position."""
        return self._not_your_turn(entry.ticket)

    def entries(self) -> Iterator[QueueEntry]:
        """Return the entries of all tickets with waiting requests, by queue and position."""
        return (
            ticket.entry for fifo in self for ticket in fifo.tickets() if ticket.entry is not None
        )

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return the refusal of a new ticket that does not wait; None if it would get its turn."""
        refusal = self._refuse_join(JoinFifo(name, ""))
        if refusal is not None or not len(self._by_name[name]):
            return refusal
        return NotYourTurn(name, "", len(self._by_name[name]) + 1, None, 0)

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Yield the ticket that has its turn, then the others ahead. Tickets have no session."""
        fifo = self._by_name.get(name)
        if fifo is None:
            return
        for position, ticket in enumerate(fifo.tickets(), 1):
            if ticket.entry is not None and ticket.entry is entry:
                return
            if position == 1:
                yield Blocker(None, ticket.token, ticket.since_ms, None, ticket.note)
            else:
                yield Blocker(None, None, ticket.taken_ms, position)

    # Reading.

    def is_ending(self, name: str) -> bool:
        """Return whether a queue is deleted, and still has tickets to remove."""
        return name in self._by_name and bool(self._by_name[name].ending)

    def fifo_of(self, ticket: str) -> str | None:
        """Return the name of the queue that has this ticket."""
        found = self._tickets.get(ticket_id(ticket))
        return None if found is None or found.secret != ticket else found.fifo.name

    def view(self, name: str, now_ms: int) -> FifoSummary | None:
        """Return the state of one queue, without its tickets; None if it does not exist."""
        fifo = self._by_name.get(name)
        if fifo is None:
            return None
        is_watched = fifo.deadline_ms != DISARMED and not fifo.is_kept
        return FifoSummary(
            name,
            *fifo.settings,
            length=len(fifo),
            hold_times=fifo.holds.view(),
            destroyed_in_ms=max(0, fifo.deadline_ms - now_ms) if is_watched else None,
            principal=fifo.principal or UNSET,
        )

    def turn(self, name: str, ticket: str, now_ms: int) -> FifoTicketView | None:
        """Return the state of one ticket; None if it does not exist."""
        found = self._tickets.get(ticket_id(ticket))
        if found is None or found.fifo.name != name:
            return None
        return self._turn(found, found.fifo.position(found), now_ms)

    def turns(
        self, name: str, now_ms: int, *, after: int = 0, limit: int = 100
    ) -> dict[int, FifoTicketView]:
        """Return at most `limit` tickets of a queue by number, in order.

        Args:
            after: start after this number.
        """
        fifo = self._by_name.get(name)
        if fifo is None:
            return {}
        found = list(islice(fifo.tickets(after), limit))
        first = fifo.position(found[0]) if found else 0
        return {
            ticket.number: self._turn(ticket, position, now_ms)
            for position, ticket in enumerate(found, first)
        }

    def __iter__(self) -> Iterator[Fifo]:
        """Iterate over the queues by name."""
        return iter(self._by_name.values())

    # The refusal of a command; None if it is accepted.

    def _growth(self, commands: Sequence[CreateFifo], _: str) -> int:
        return new_bytes("fifos", (one.fifo for one in commands), self._by_name)

    def _refuse_create(self, command: CreateFifo) -> Refusal | None:
        fifo = self._by_name.get(command.fifo)
        if fifo is None:
            return self._core.full("fifos", limits.FIFOS_MAX, command.fifo)
        if fifo.settings != _settings(command):
            return FifoExists(command.fifo, *fifo.settings)
        return None

    def _refuse_delete(self, command: DeleteFifo) -> Refusal | None:
        fifo = self._by_name.get(command.fifo)
        if fifo is None:
            return FifoNotFound(command.fifo)
        if len(fifo) and not command.force:
            return FifoInUse(command.fifo, len(fifo))
        return None

    def _refuse_join(self, command: JoinFifo) -> Refusal | None:
        core, fifo = self._core, self._by_name.get(command.fifo)
        if fifo is None:
            return FifoNotFound(command.fifo)
        if not fifo.allow_overrides and any(own is not None for own in _overrides(command, fifo)):
            return OverridesNotAllowed(command.fifo)
        if ticket_id(command.ticket) in self._tickets:
            found = self._find(command.fifo, command.ticket)
            return None if isinstance(found, FifoTicket) else found
        if len(fifo) >= limits.TICKETS_PER_FIFO_MAX:
            return QueueFull("tickets of a fifo", limits.TICKETS_PER_FIFO_MAX)
        return core.too_many(
            "fifo tickets", "tickets of fifos", limits.FIFO_TICKETS_MAX, self.tickets, core.headroom
        )

    def _refuse_finish(self, command: FinishTurn | ExtendTurn) -> Refusal | None:
        ticket = self._find(command.fifo, command.ticket)
        if not isinstance(ticket, FifoTicket):
            return ticket
        if ticket.state != ACCEPTED:
            position = ticket.fifo.position(ticket)
            return TurnNotAccepted(command.fifo, ticket.id, ticket.state, position)
        if command.token is not None and command.token != ticket.token:
            return StaleToken(command.fifo, command.token, ticket.token, KIND)
        return None

    def _refuse_leave(self, command: LeaveFifo) -> Refusal | None:
        ticket = self._find(command.fifo, command.ticket, force=command.force)
        return None if isinstance(ticket, FifoTicket) else ticket

    def _steps_to_leave(self, command: LeaveFifo) -> int:
        entry = self._tickets[ticket_id(command.ticket)].entry
        return ACTION * (1 if entry is None else 1 + entry.request_count)

    def _find(self, name: str, ticket: str, *, force: bool = False) -> FifoTicket | Refusal:
        """Return the ticket with this secret; with `force`, also the one with this id."""
        found = self._tickets.get(ticket_id(ticket))
        if found is not None and found.fifo.name == name:
            return found if force or found.secret == ticket else NotYourTicket(name, found.id)
        return (
            TurnNotFound(name, ticket_id(ticket)) if name in self._by_name else FifoNotFound(name)
        )

    # Implementation.

    def _refresh(self, turn: TurnAccepted) -> Outcome | None:
        ticket = self._tickets.get(ticket_id(turn.ticket))
        return turn if ticket is not None and ticket.token == turn.token else None

    def _use(self, fifo: Fifo) -> None:
        """Restart the timer of an unused queue. Call this after the use, which may have stopped it."""
        is_armed = fifo.deadline_ms != DISARMED
        if not fifo.unused_destroy_timeout_ms or fifo.ending or (fifo.is_kept and not is_armed):
            return
        fifo.deadline_ms = self._core.now_ms + fifo.unused_destroy_timeout_ms
        if not is_armed:
            self._core.deadlines.arm(FIFO_UNUSED, fifo.number, fifo)

    def _notify(self, ticket: FifoTicket) -> None:
        """Give a ticket its turn, which a client has to accept in time."""
        core = self._core
        ticket.state, ticket.since_ms, ticket.receivers = NOTIFIED, core.now_ms, 0
        ticket.token = core.tokens.next()
        ticket.start_timer(core.deadlines)
        core.events.append(_event("notified", ticket))

    def _accept(self, ticket: FifoTicket, receivers: int) -> TurnAccepted:
        """Accept a turn for the clients that receive it now."""
        core = self._core
        self._stop(ticket)
        ticket.state, ticket.since_ms, ticket.receivers = ACCEPTED, core.now_ms, receivers
        ticket.token = core.tokens.next()
        ticket.start_timer(core.deadlines)
        core.events.append(_event("accepted", ticket))
        return TurnAccepted(ticket.fifo.name, ticket.secret, ticket.token)

    def _stop(self, ticket: FifoTicket) -> None:
        if ticket.timer is not None:
            self._core.deadlines.disarm(ticket.timer)
            ticket.timer = None

    def _remove(self, ticket: FifoTicket, why: str) -> None:
        """Remove a ticket from its queue; `settle` gives the next one its turn."""
        core, fifo = self._core, ticket.fifo
        assert fifo.queue is not None
        self._stop(ticket)
        if ticket.state == ACCEPTED:
            fifo.holds.add(core.now_ms - ticket.since_ms)
        core.budget.spend(ACTION // 2)
        fifo.queue.remove(ticket)
        core.accounts.remove(self._tickets.pop(ticket.id))
        self._use(fifo)
        core.events.append(_event(why, ticket))
        core.mark_dirty(KIND, fifo.name)

    def _delete(self, fifo: Fifo, why: str) -> None:
        self._core.deadlines.disarm(fifo)
        fifo.ending = why
        self._empty(fifo)

    def _empty(self, fifo: Fifo) -> None:
        """Remove the tickets of a deleted queue while steps are left, and then the queue."""
        core, gone = self._core, FifoNotFound(fifo.name)
        while fifo.queue:
            if core.interrupts(KIND, fifo.name):
                return
            core.budget.spend(ACTION // 2)
            ticket = fifo.queue.pop(0)
            self._stop(ticket)
            core.accounts.remove(self._tickets.pop(ticket.id))
            entry = fifo.remove_wait(ticket)
            if entry is not None:
                core.grant(entry, gone)
        core.accounts.remove(self._by_name.pop(fifo.name))
        core.events.append(Event(fifo.ending, KIND, fifo.name))

    def _timed_out(self, timer: TicketTimer) -> None:
        ticket = timer.ticket
        self._remove(ticket, "not_done" if ticket.state == ACCEPTED else "not_accepted")

    def _unused(self, fifo: Fifo) -> None:
        # Otherwise, `_use` starts the timer again when the queue is no longer in use.
        if not fifo.is_kept:
            self._delete(fifo, "unused")

    def _eta(self, fifo: Fifo, position: int, now_ms: int) -> tuple[int | None, int]:
        assert fifo.queue is not None
        head: FifoTicket = fifo.queue[0]
        held_ms = max(0, now_ms - head.since_ms) if head.state == ACCEPTED else 0
        return fifo.holds.eta_ms(position - 1, held_ms), fifo.holds.count

    def _not_your_turn(self, ticket: FifoTicket) -> NotYourTurn:
        fifo = ticket.fifo
        position = fifo.position(ticket)
        eta_ms, samples = self._eta(fifo, position, self._core.now_ms)
        return NotYourTurn(fifo.name, ticket.id, position, eta_ms, samples)

    def _turn(self, ticket: FifoTicket, position: int, now_ms: int) -> FifoTicketView:
        fifo, entry, timer = ticket.fifo, ticket.entry, ticket.timer
        eta_ms, samples = self._eta(fifo, position, now_ms)
        return FifoTicketView(
            fifo=fifo.name,
            ticket=ticket.id,
            state=ticket.state,
            position=position,
            ahead=position - 1,
            eta_ms=eta_ms,
            eta_samples=samples,
            waiters=0 if entry is None else sum(len(p.requests) for p in entry.waits.values()),
            age_ms=self._core.outages.age_ms(ticket.taken_ms, now_ms),
            in_state_for_ms=self._core.outages.age_ms(ticket.since_ms, now_ms),
            ends_in_ms=None if timer is None else max(0, timer.deadline_ms - now_ms),
            token=ticket.token if ticket.state == ACCEPTED else None,
            note=ticket.note,
        )


def _settings(command: CreateFifo) -> tuple[int, int, int, int, bool]:
    return (
        command.wait_timeout_ms,
        command.accept_timeout_ms,
        command.done_timeout_ms,
        command.unused_destroy_timeout_ms,
        command.allow_overrides,
    )


def _overrides(command: JoinFifo, fifo: Fifo) -> tuple[int | None, int | None, int | None]:
    """Return the timeouts of its own that a new ticket wants.

    For clients of sync, those that the queue does not allow are ignored, not refused.
    """
    if command.lenient and not fifo.allow_overrides:
        return None, None, None
    return command.wait_timeout_ms, command.accept_timeout_ms, command.done_timeout_ms


def _event(what: str, ticket: FifoTicket) -> Event:
    return Event(what, KIND, ticket.fifo.name, None, ticket.token, (("ticket", ticket.id),))
