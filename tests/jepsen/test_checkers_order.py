"""Checkers for turns and queues: requests are served in order of arrival."""

from __future__ import annotations

from jepsen.checkers.order import Turns, Waiters
from tests.jepsen.story import Asked, Story

TURNS, WAITERS = Turns(), Waiters()


def fifo(done_ms: int = 60_000) -> Story:
    """Create a fifo with long timeouts."""
    story = Story()
    story.did("fifo.make", "f", {"accept_timeout_ms": 1_000, "done_timeout_ms": done_ms})
    return story


def join(story: Story, ticket: str, position: int) -> None:
    """Join the fifo."""
    story.did("fifo.join", "f", ticket=ticket, position=position, state="waiting")


def turn(story: Story, ticket: str, token: int, *, is_done: bool = True) -> None:
    """Accept a turn and finish it."""
    story.did("fifo.wait", "f", {"ticket": ticket, "wait_ms": 100}, state="accepted", token=token)
    if is_done:
        story.did("fifo.done", "f", {"ticket": ticket, "token": token}, done=True)


def test_turns_in_order_are_valid() -> None:
    """Also if a client leaves, and if two clients receive the same turn."""
    story = fifo()
    for number, ticket in enumerate("abc", 1):
        join(story, ticket, number)
    story.did("fifo.leave", "f", {"ticket": "b"})
    turn(story, "a", 5, is_done=False)
    turn(story, "a", 5)
    turn(story, "c", 6)
    assert TURNS.check(story.lines).passed


def test_overtaking_is_found() -> None:
    """The counterexample contains both arrivals and both turns."""
    story = fifo()
    join(story, "a", 1)
    join(story, "b", 2)
    turn(story, "b", 5)
    turn(story, "a", 6)
    verdict = TURNS.check(story.lines)
    assert verdict.valid is False
    assert {line.f for line in verdict.counterexample} == {"fifo.join", "fifo.wait"}
    assert len(verdict.counterexample) == 8


def test_two_turns_at_a_time_are_found() -> None:
    """Unless the first one may have timed out."""
    for done_ms, valid in ((60_000, False), (1, True)):
        story = fifo(done_ms)
        join(story, "a", 1)
        join(story, "b", 2)
        turn(story, "a", 5, is_done=False)
        turn(story, "b", 6)
        assert TURNS.check(story.lines).valid is valid


def test_a_position_that_grows_is_found() -> None:
    """In a refusal, a read, or the first response."""
    story = fifo()
    join(story, "a", 1)
    join(story, "b", 2)
    turn(story, "a", 5)
    waiting = story.begin("fifo.wait", "f", ticket="b", wait_ms=0)
    story.refuse(waiting, "not_your_turn", position=3)
    verdict = TURNS.check(story.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


class Queue(Story):
    """A history in which one request is seen waiting before another one is sent."""

    first: Asked
    later: Asked


def queue(room: str) -> Queue:
    """Create such a history."""
    story = Queue()
    story.did(f"{room}.acquire", "x", {"session": "h"}, token=4)
    story.first = story.begin(f"{room}.acquire", "x", session="a", wait_ms=1_000)
    story.did(
        f"{room}.read", "x", holders=[{"session": "h", "token": 4}], waiters=[{"session": "a"}]
    )
    story.later = story.begin(f"{room}.acquire", "x", session="b", wait_ms=1_000)
    return story


def test_an_observed_waiter_is_served_first() -> None:
    """For locks and semaphores; the opposite order is found."""
    for room in ("lock", "semaphore"):
        for first, later, valid in ((5, 6, True), (6, 5, False)):
            story = queue(room)
            story.ok(story.first, token=first)
            story.ok(story.later, token=later)
            verdict = WAITERS.check(story.lines)
            assert verdict.valid is valid
            assert "later request" in verdict.summary


def test_a_better_priority_may_overtake() -> None:
    """The smaller number has priority."""
    story = queue("lock")
    urgent = story.begin("lock.acquire", "x", session="c", wait_ms=1_000, priority=-1)
    story.ok(urgent, token=5)
    story.ok(story.first, token=6)
    story.ok(story.later, token=7)
    assert WAITERS.check(story.lines).passed


def test_a_returning_waiter_may_keep_its_position() -> None:
    """Its first request ended without a grant, and the next one gets the same position."""
    story = Queue()
    story.did("lock.acquire", "x", {"session": "h"}, token=4)
    story.refuse(story.begin("lock.acquire", "x", session="b", wait_ms=1), "lock_held")
    first = story.begin("lock.acquire", "x", session="a", wait_ms=1_000)
    holders = [{"session": "h", "token": 4}]
    story.did("lock.read", "x", holders=holders, waiters=[{"session": "a"}])
    later = story.begin("lock.acquire", "x", session="b", wait_ms=1_000)
    story.ok(later, token=5)
    story.ok(first, token=6)
    assert WAITERS.check(story.lines).passed


def test_a_repeated_request_may_have_lost_its_position() -> None:
    """Repeated requests are not checked."""
    story = queue("lock")
    story.ok(story.first, token=6, attempts=2)
    story.ok(story.later, token=5)
    assert WAITERS.check(story.lines).passed


def test_a_holder_of_several_locks_gets_its_old_token_for_one_of_them() -> None:
    """That is not a new grant, so it overtakes no waiter."""
    story = Queue()
    asked = {"session": "h", "locks": [{"name": "x"}]}
    story.did("lock.acquire_many", "", asked, locks=[{"name": "x", "token": 4}])
    first = story.begin("lock.acquire", "x", session="a", wait_ms=1_000)
    story.did("lock.read", "x", holders=[{"session": "h", "token": 4}], waiters=[{"session": "a"}])
    story.did("lock.acquire", "x", {"session": "h"}, token=4)
    story.ok(first, token=5)
    assert WAITERS.check(story.lines).passed
