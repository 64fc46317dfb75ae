"""The checkers of FIFO queues and waiting rooms must detect invalid histories, and report the right invariant."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from coterie.api.fifos import AwaitTurn, FinishTurn, JoinFifo, ReturnTurn, TurnAccepted
from coterie.api.rooms import JoinRoom, RoomJoined, SetRoom
from coterie.api.schema.base import Command, Outcome
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Entry, NewOutcome
from jepsen.simulation.workloads.fifos import ACCEPT_MS, DONE_MS, FIFOS, FifoChecker
from jepsen.simulation.workloads.rooms import RoomChecker

REQUEST = RequestId("a", 1, 1)


class Bench:
    """A machine, and a checker that reads its events or others."""

    def __init__(self, checker: type[Checker]) -> None:
        self.violations: list[str] = []
        self.machine = Machine()
        self.checker = checker(lambda law, _: self.violations.append(law))
        self.seq = 0

    def apply(
        self,
        *commands: Command,
        now_ms: int = 0,
        events: Sequence[Event] | None = None,
        fresh: Sequence[Outcome] = (),
    ) -> list[Outcome]:
        """Apply an entry; with `events` or `fresh`, the checker gets those instead."""
        requests = tuple(
            LogRequest(seq, command) for seq, command in enumerate(commands, self.seq + 1)
        )
        self.seq += len(commands)
        groups = (Group(Origin("a", 1), 0, requests),) if requests else ()
        index = self.machine.index + 1
        answers = self.machine.apply(index, LogEntry(now_ms, 0, groups))
        recorded = [NewOutcome(REQUEST, None, outcome) for outcome in fresh] or [
            NewOutcome(a.request, None, a.outcome) for a in answers
        ]
        self.checker.applied(
            Entry(
                index,
                self.machine.now_ms,
                now_ms * 1000,
                recorded,
                [],
                [],
                frozenset(),
                frozenset(),
                self.machine.core.events if events is None else list(events),
                self.machine,
                lambda law, _: self.violations.append(law),
                {},
            )
        )
        return [answer.outcome for answer in answers]


@pytest.fixture
def fifo() -> Bench:
    """Return a bench with a queue of the tickets a, b and c; a has its turn."""
    bench = Bench(FifoChecker)
    bench.apply(FIFOS["gate"], *(JoinFifo("gate", ticket) for ticket in "abc"))
    assert bench.violations == []
    return bench


def event(what: str, ticket: str, token: int = 0) -> Event:
    """Return an event of the queue."""
    return Event(what, "fifo", "gate", None, token, (("ticket", ticket),))


def accepted(bench: Bench, ticket: str) -> TurnAccepted:
    """Accept a turn."""
    (outcome,) = bench.apply(AwaitTurn("gate", ticket))
    assert isinstance(outcome, TurnAccepted)
    return outcome


def test_a_valid_history_of_a_queue_is_accepted(fifo: Bench) -> None:
    """With turns, timeouts, and a returned turn."""
    turn = accepted(fifo, "a")
    fifo.apply(ReturnTurn("gate", "a", turn.token))
    turn = accepted(fifo, "a")
    fifo.checker.acknowledged(REQUEST, turn)
    fifo.apply(FinishTurn("gate", "a", turn.token))
    fifo.apply(now_ms=ACCEPT_MS)
    accepted(fifo, "c")
    fifo.apply(now_ms=ACCEPT_MS + DONE_MS)
    fifo.checker.check(fifo.machine)
    assert fifo.violations == []


def test_a_turn_out_of_order_is_detected(fifo: Bench) -> None:
    fifo.apply(events=[event("accepted", "b", 50)])
    assert "turns in order" in fifo.violations


def test_a_turn_that_is_taken_away_is_detected(fifo: Bench) -> None:
    """Whether the client received it before or afterwards."""
    turn = accepted(fifo, "a")
    fifo.checker.acknowledged(REQUEST, turn)
    fifo.apply(ReturnTurn("gate", "a", turn.token))
    assert fifo.violations == ["a received turn is kept"]
    again = accepted(fifo, "a")
    fifo.apply(ReturnTurn("gate", "a", again.token))
    fifo.checker.acknowledged(REQUEST, again)
    assert fifo.violations == ["a received turn is kept"] * 2


@pytest.mark.parametrize("what", ["done", "not_done", "not_accepted", "lost"])
def test_a_turn_that_ends_without_a_reason_is_detected(fifo: Bench, what: str) -> None:
    fifo.apply(events=[event(what, "a")])
    assert "no turn ends without a cause" in fifo.violations


def test_a_queue_that_stalls_is_detected(fifo: Bench) -> None:
    accepted(fifo, "a")
    fifo.apply(now_ms=DONE_MS, events=[])
    assert "no queue stands still" in fifo.violations


def test_an_outcome_without_a_turn_is_detected(fifo: Bench) -> None:
    fifo.apply(fresh=[TurnAccepted("gate", "a", 77)], events=[])
    assert fifo.violations == ["turns"]


def test_a_machine_with_another_state_is_detected(fifo: Bench) -> None:
    fifo.apply(JoinFifo("gate", "d"), events=[])
    assert fifo.violations == ["turns"]
    fifo.apply(FIFOS["stile"], events=[event("queued", "d")])
    fifo.checker.check(fifo.machine)
    assert fifo.violations == ["turns"] * 2
    fifo.apply(events=[event("left", "zz"), Event("unused", "fifo", "none")])
    assert fifo.violations == ["turns"] * 4


@pytest.fixture
def room() -> Bench:
    """Return a bench with a room that admits two visitors per second; three have joined."""
    bench = Bench(RoomChecker)
    bench.apply(SetRoom("r", 2, 1_000, 2), *[JoinRoom("r")] * 3)
    assert bench.violations == []
    return bench


def test_a_valid_history_of_a_room_is_accepted(room: Bench) -> None:
    room.apply(JoinRoom("r"), JoinRoom("r"), now_ms=1_000)
    room.apply(SetRoom("r", 1, 300, 1), now_ms=1_100)
    room.apply(now_ms=1_300)
    room.checker.acknowledged(REQUEST, RoomJoined("r", 1, 3, "waiting", 0, 0, 0))
    room.checker.check(room.machine)
    assert room.violations == []


def test_a_window_that_moves_twice_is_detected(room: Bench) -> None:
    """It would expire places too early."""
    room.apply(JoinRoom("r"), JoinRoom("r"), now_ms=1_000)
    room.apply(now_ms=1_001, events=[Event("moved", "room", "r")])
    assert "one step per interval" in room.violations


def test_a_window_that_does_not_move_is_detected(room: Bench) -> None:
    room.apply(now_ms=1_000, events=[])
    assert "the window moves in time" in room.violations


def test_a_place_assigned_twice_is_detected(room: Bench) -> None:
    """Also one out of order, or one that was never assigned."""
    room.apply(fresh=[RoomJoined("r", 1, 3, "waiting", 0, 0, 0)])
    assert "places in order" in room.violations
    room.violations.clear()
    room.checker.acknowledged(REQUEST, RoomJoined("r", 1, 9, "waiting", 0, 0, 0))
    assert room.violations == ["places"]


def test_a_missing_room_is_detected(room: Bench) -> None:
    other = Bench(RoomChecker)
    room.checker.check(other.machine)
    assert room.violations == ["places"]
