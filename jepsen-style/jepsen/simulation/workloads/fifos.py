"""FIFO queues in the simulator: clients forget tickets, disconnect, share a ticket, or die during a turn.

The checker keeps its own lists, from the events alone, and compares them with the machine.
"""

from __future__ import annotations

from dataclasses import dataclass

from coterie.api.fifos import (
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    FifoCreated,
    FifoJoined,
    FifoNotFound,
    FinishTurn,
    JoinFifo,
    LeaveFifo,
    TurnAccepted,
    TurnDropped,
    TurnFinished,
    TurnNotFound,
)
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry, views_of
from jepsen.simulation.clients import Client, Part, Pause, Script, Task, Workload
from jepsen.simulation.network import MS

ACCEPT_MS, DONE_MS, UNUSED_MS = 400, 900, 1_500
FIFOS = {
    name: CreateFifo(name, wait_ms, ACCEPT_MS, DONE_MS, UNUSED_MS, drops_tickets=name == "gate")
    for name, wait_ms in (("stile", 1_200), ("gate", 0))
}


@dataclass(slots=True)
class Turn:
    """One ticket, as the events describe it."""

    ticket: str
    state: str = "waiting"
    since_ms: int = 0
    token: int = 0


class FifoChecker(Checker):
    """Invariant K5: turns in the order of the tickets, one at a time, and each ends for a reason."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._lines: dict[str, list[Turn]] = {}
        self._turns: dict[int, tuple[str, str]] = {}  # all accepted turns, by token
        self._reported: set[int] = set()
        self._taken_back: set[int] = set()

    def applied(self, entry: Entry) -> None:
        """Read the events in order, then compare the outcomes and the machine with them."""
        done = {
            (f.outcome.fifo, f.outcome.ticket)
            for f in entry.fresh
            if isinstance(f.outcome, TurnFinished)
        }
        for event in entry.events:
            if event.kind == "fifo":
                self._follow(entry, event, done)
        for fresh in entry.fresh:
            outcome = fresh.outcome
            if isinstance(outcome, TurnAccepted):
                if self._turns.get(outcome.token) != (outcome.fifo, outcome.ticket):
                    self.complain(
                        "turns", f"{outcome} at {entry.index}: this turn was never granted"
                    )
                self.count("told")
        for name, line in self._lines.items():
            self._check(entry, name, line)

    def acknowledged(self, request: RequestId, outcome: Outcome) -> None:
        """Note that a live client has received a turn, which must not be returned any more."""
        if isinstance(outcome, TurnAccepted):
            self._reported.add(outcome.token)
            if outcome.token in self._taken_back:
                self.complain("a received turn is kept", f"{outcome} was revoked")

    def check(self, machine: Machine) -> None:
        """Check that the machine has no other queues."""
        known = sorted(name for name in self._lines)
        held = [info.fifo for info in views_of(machine.fifos, machine.now_ms)]
        if known != held:
            self.complain("turns", f"fifos: found {held}; expected {known}")

    def _follow(self, entry: Entry, event: Event, done: set[tuple[str, str]]) -> None:
        name, what = event.name, event.what
        self.count(what)
        if what == "created":
            self._lines[name] = []
            return
        line = self._lines.get(name)
        if line is None:
            self.complain("turns", f"{event} at {entry.index}: the queue does not exist")
            return
        if what in ("deleted", "unused"):
            if what == "unused" and line:
                self.complain("turns", f"{name} destroyed at {entry.index} with {line} in it")
            del self._lines[name]
            return
        ticket = dict(event.more)["ticket"]
        if what == "queued":
            line.append(Turn(ticket, since_ms=entry.now_ms))
            return
        turn = next((turn for turn in line if turn.ticket == ticket), None)
        if turn is None:
            self.complain("turns", f"{event} at {entry.index}: the ticket does not exist")
            return
        if what in ("notified", "accepted", "unheard"):
            self._turn(entry, event, turn, is_first=turn is line[0])
        else:
            self._end(entry, what, turn, is_asked=(name, ticket) in done)
            line.remove(turn)

    def _turn(self, entry: Entry, event: Event, turn: Turn, *, is_first: bool) -> None:
        if not is_first:
            self.complain("turns in order", f"{event} at {entry.index} before older tickets")
        if event.what == "unheard":
            self._taken_back.add(turn.token)
            if turn.token in self._reported:
                self.complain("a received turn is kept", f"{event} at {entry.index}")
            return
        if event.what == "accepted":
            if turn.state == "accepted":
                self.complain("turns", f"{event} at {entry.index}: the turn was already accepted")
            entry.gave(event.token, (event.name, turn.ticket))
            self._turns[event.token] = (event.name, turn.ticket)
        turn.state, turn.since_ms, turn.token = event.what, entry.now_ms, event.token

    def _end(self, entry: Entry, what: str, turn: Turn, *, is_asked: bool) -> None:
        lasted_ms = entry.now_ms - turn.since_ms
        allowed = {
            "done": turn.state == "accepted" and is_asked,
            "left": True,
            "not_accepted": turn.state == "notified" and lasted_ms >= ACCEPT_MS,
            "not_done": turn.state == "accepted" and lasted_ms >= DONE_MS,
        }
        if not allowed.get(what, False):
            self.complain("no turn ends without a cause", f"{what} of {turn} at {entry.index}")

    def _check(self, entry: Entry, name: str, line: list[Turn]) -> None:
        """Check that the first ticket has its turn, and that no turn exceeds its timeout."""
        if entry.machine.fifos.is_ending(name):
            return  # It loses its tickets in steps, and has one event at the end.
        if line and not entry.is_late:
            first = line[0]
            most_ms = {"notified": ACCEPT_MS, "accepted": DONE_MS}.get(first.state)
            if most_ms is None or entry.now_ms - first.since_ms >= most_ms:
                self.complain("no queue stands still", f"{name} after {entry.index}: {first}")
        turns = entry.machine.fifos.turns(name, entry.now_ms, limit=1_000_000).values()
        found = [(turn.ticket, turn.state) for turn in turns]
        expected = [(turn.ticket, turn.state) for turn in line]
        if found != expected:
            self.complain(
                "turns", f"{name} after {entry.index}: found {found}; expected {expected}"
            )


def live(client: Client) -> Script:
    """Take a ticket, wait for its turn in one of several ways, use it, and end it."""
    rng = client.rng
    name = rng.choice(list(FIFOS))
    created = yield from client.call(FIFOS[name])
    if not isinstance(created, FifoCreated):
        return
    ticket = f"{rng.getrandbits(64):x}"
    joined = yield from client.call(JoinFifo(name, ticket))
    if not isinstance(joined, FifoJoined):
        return
    if rng.random() < 0.25:
        Task(client.world, _wait(client, name, ticket), client.lane)
    turn = yield from _wait(client, name, ticket)
    if not isinstance(turn, TurnAccepted):
        if turn is None and rng.random() < 0.5:
            yield from client.call(LeaveFifo(name, ticket))
        elif rng.random() < 0.01:
            yield from client.call(DeleteFifo(name, force=rng.random() < 0.3))
        return
    yield Pause(1 + int(rng.expovariate(1 / (80 * MS))))
    draw = rng.random()
    if draw < 0.1:
        return  # The client died, so the done timeout ends the turn.
    token = turn.token if draw < 0.9 else turn.token - 1
    yield from client.call(FinishTurn(name, ticket, token if draw < 0.8 else None))


def _wait(client: Client, name: str, ticket: str) -> Part:
    """Request the turn repeatedly, sometimes disconnecting in between.

    Returns:
        the accepted turn, or the reason why there is none; None if the client gives up.
    """
    rng = client.rng
    for _ in range(rng.randrange(3, 25)):
        wait_ms = rng.choice((0, 100, 500, 2_000))
        give_up_us = rng.randrange(1 * MS, 600 * MS) if rng.random() < 0.3 else None
        command = AwaitTurn(name, ticket, wait_ms)
        outcome = yield from client.call(command, give_up_us=give_up_us)
        if isinstance(outcome, TurnAccepted | TurnNotFound | TurnDropped | FifoNotFound):
            return outcome
        if client.is_stopped:
            return None
        yield Pause(rng.randrange(1 * MS, 150 * MS))
    return None


WORKLOAD = Workload("fifos", checker=FifoChecker, live=live)
