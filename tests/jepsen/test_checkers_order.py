"""Checkers for turns and queues: requests are served in order of arrival."""

from __future__ import annotations

from jepsen.checkers.order import Turns, Waiters
from tests.jepsen.builder import Asked, HistoryBuilder

TURNS, WAITERS = Turns(), Waiters()


def fifo(done_ms: int = 60_000) -> HistoryBuilder:
    """Create a fifo with long timeouts."""
    history = HistoryBuilder()
    history.did("fifo.make", "f", {"accept_timeout_ms": 1_000, "done_timeout_ms": done_ms})
    return history


def join(history: HistoryBuilder, ticket: str, position: int) -> None:
    """Join the fifo."""
    history.did("fifo.join", "f", ticket=ticket, position=position, state="waiting")


def turn(history: HistoryBuilder, ticket: str, token: int, *, is_done: bool = True) -> None:
    """Accept a turn and finish it."""
    history.did("fifo.wait", "f", {"ticket": ticket, "wait_ms": 100}, state="accepted", token=token)
    if is_done:
        history.did("fifo.done", "f", {"ticket": ticket, "token": token}, done=True)


def test_turns_in_order_are_valid() -> None:
    """Also if a client leaves, and if two clients receive the same turn."""
    history = fifo()
    for number, ticket in enumerate("abc", 1):
        join(history, ticket, number)
    history.did("fifo.leave", "f", {"ticket": "b"})
    turn(history, "a", 5, is_done=False)
    turn(history, "a", 5)
    turn(history, "c", 6)
    assert TURNS.check(history.lines).passed


def test_overtaking_is_found() -> None:
    """The counterexample contains both arrivals and both turns."""
    history = fifo()
    join(history, "a", 1)
    join(history, "b", 2)
    turn(history, "b", 5)
    turn(history, "a", 6)
    verdict = TURNS.check(history.lines)
    assert verdict.valid is False
    assert {line.f for line in verdict.counterexample} == {"fifo.join", "fifo.wait"}
    assert len(verdict.counterexample) == 8


def test_two_turns_at_a_time_are_found() -> None:
    """Unless the first one may have timed out."""
    for done_ms, valid in ((60_000, False), (1, True)):
        history = fifo(done_ms)
        join(history, "a", 1)
        join(history, "b", 2)
        turn(history, "a", 5, is_done=False)
        turn(history, "b", 6)
        assert TURNS.check(history.lines).valid is valid


def test_a_position_that_grows_is_found() -> None:
    """In a refusal, a read, or the first response."""
    history = fifo()
    join(history, "a", 1)
    join(history, "b", 2)
    turn(history, "a", 5)
    waiting = history.begin("fifo.wait", "f", ticket="b", wait_ms=0)
    history.refuse(waiting, "not_your_turn", position=3)
    verdict = TURNS.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


class Queue(HistoryBuilder):
    """A history in which one request is seen waiting before another one is sent."""

    first: Asked
    later: Asked


def queue(room: str, **more: int) -> Queue:
    """Create such a history."""
    history = Queue()
    history.did(f"{room}.acquire", "x", {"session": "h"}, token=4)
    history.first = history.begin(f"{room}.acquire", "x", session="a", wait_ms=1_000, **more)
    history.did(
        f"{room}.read", "x", holders=[{"session": "h", "token": 4}], waiters=[{"session": "a"}]
    )
    history.later = history.begin(f"{room}.acquire", "x", session="b", wait_ms=1_000)
    return history


def test_an_observed_waiter_is_served_first() -> None:
    """For locks and semaphores; the opposite order is found."""
    for room in ("lock", "semaphore"):
        for first, later, valid in ((5, 6, True), (6, 5, False)):
            history = queue(room)
            history.ok(history.first, token=first)
            history.ok(history.later, token=later)
            verdict = WAITERS.check(history.lines)
            assert verdict.valid is valid
            assert "later request" in verdict.summary


def test_a_better_priority_may_overtake() -> None:
    """The smaller number has priority."""
    history = queue("lock")
    urgent = history.begin("lock.acquire", "x", session="c", wait_ms=1_000, priority=-1)
    history.ok(urgent, token=5)
    history.ok(history.first, token=6)
    history.ok(history.later, token=7)
    assert WAITERS.check(history.lines).passed


def test_a_repeated_request_keeps_its_position_only_with_a_number() -> None:
    for history, passes in (queue("lock"), True), (queue("lock", hold=1), False):
        history.ok(history.first, token=6, attempts=2)
        history.ok(history.later, token=5)
        assert WAITERS.check(history.lines).passed == passes


def test_a_waiter_that_is_never_served_is_not_overtaken() -> None:
    history = queue("lock", hold=1)
    history.ok(history.later, token=5)
    history.did("lock.read", "x", holders=[], waiters=[{"session": "a"}])
    history.refuse(history.first, "lock_held")
    assert not WAITERS.check(history.lines).passed
