"""Deadlines: one heap, and entries that are corrected when they come to the top."""

from __future__ import annotations

import random

import pytest

from coterie.machine.kernel.deadlines import DISARMED, SESSION_ENDS, WAIT_ENDS, Deadlines


class Timer:
    """Something with a deadline."""

    def __init__(self, deadline_ms: int, name: str = "") -> None:
        self.deadline_ms = deadline_ms
        self.name = name


def test_pops_in_order_of_deadline_kind_and_order() -> None:
    """The earliest first; at the same time the smaller kind, then the smaller order."""
    deadlines = Deadlines()
    for name, deadline_ms, kind, order in (
        ("d", 20, SESSION_ENDS, 1),
        ("c", 10, WAIT_ENDS, 1),
        ("b", 10, SESSION_ENDS, 9),
        ("a", 10, SESSION_ENDS, 8),
    ):
        deadlines.arm(kind, order, Timer(deadline_ms, name))
    popped = []
    while (due := deadlines.pop_due(20)) is not None:
        assert isinstance(due[1], Timer)
        popped.append(due[1].name)
    assert popped == ["a", "b", "c", "d"]


def test_is_due_at_its_deadline_and_not_before() -> None:
    """It is due at the deadline, and not one millisecond before."""
    deadlines, timer = Deadlines(), Timer(100)
    deadlines.arm(SESSION_ENDS, 1, timer)
    assert deadlines.pop_due(99) is None
    assert deadlines.pop_due(100) == (SESSION_ENDS, timer)
    assert timer.deadline_ms == DISARMED
    assert deadlines.pop_due(1000) is None


def test_a_renewed_timer_is_due_at_its_new_deadline_only() -> None:
    """After a renewal, the old deadline does not fire and is not reported."""
    deadlines, timer = Deadlines(), Timer(100)
    deadlines.arm(SESSION_ENDS, 1, timer)
    timer.deadline_ms = 250
    assert deadlines.next_ms() == 250
    assert deadlines.pop_due(249) is None
    assert deadlines.pop_due(250) == (SESSION_ENDS, timer)


def test_a_disarmed_timer_never_fires() -> None:
    """Disarming leaves nothing to wait for; disarming again changes nothing."""
    deadlines, timer = Deadlines(), Timer(100)
    deadlines.arm(WAIT_ENDS, 1, timer)
    deadlines.disarm(timer)
    deadlines.disarm(timer)
    assert len(deadlines) == 0
    assert deadlines.next_ms() is None
    assert deadlines.pop_due(1000) is None
    assert len(deadlines) == 0


def test_keepalives_do_not_grow_the_heap() -> None:
    """A thousand renewals leave one entry."""
    deadlines, timer = Deadlines(), Timer(100)
    deadlines.arm(SESSION_ENDS, 1, timer)
    for now_ms in range(1000):
        timer.deadline_ms = now_ms + 100
        assert deadlines.pop_due(now_ms) is None
    assert len(deadlines._heap) == 1


def test_alternating_long_and_short_deadlines_do_not_grow_the_heap() -> None:
    deadlines, timer = Deadlines(), Timer(100)
    deadlines.arm(SESSION_ENDS, 1, timer)
    for _ in range(1000):
        timer.deadline_ms = 9000
        deadlines.advance(SESSION_ENDS, 1, timer, 5000)
    assert len(deadlines._heap) < 100
    assert deadlines.pop_due(4999) is None
    assert deadlines.pop_due(5000) == (SESSION_ENDS, timer)
    assert deadlines.next_ms() is None


def test_outdated_entries_are_not_all_corrected_at_once() -> None:
    """There can be a million of them. The timers are still due in order."""
    deadlines, timers = Deadlines(), [Timer(100 + order) for order in range(1000)]
    for order, timer in enumerate(timers):
        deadlines.arm(SESSION_ENDS, order, timer)
        timer.deadline_ms = 9000 - order
    assert deadlines.pop_due(100) is None
    assert deadlines.next_ms() in range(101, 600)
    assert deadlines.pop_due(8000) is None
    assert deadlines.pop_due(9000) == (SESSION_ENDS, timers[-1])


def test_dead_entries_are_swept_when_they_are_the_larger_part() -> None:
    """Disarming a thousand of a thousand and one leaves a small heap that still works."""
    deadlines, last = Deadlines(), Timer(5000)
    deadlines.arm(WAIT_ENDS, 0, last)
    timers = [Timer(1000 + order) for order in range(1000)]
    for order, timer in enumerate(timers, 1):
        deadlines.arm(WAIT_ENDS, order, timer)
    for timer in timers:
        deadlines.disarm(timer)
    assert len(deadlines) == 1
    assert len(deadlines._heap) < 100
    assert deadlines.next_ms() == 5000


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_timer_that_is_armed_again_has_only_its_new_order(is_leader: bool) -> None:
    """Only a leader asks for the next deadline, which drops the old entry. All nodes must agree."""
    deadlines, again, other = Deadlines(), Timer(100), Timer(200)
    deadlines.arm(WAIT_ENDS, 1, again)
    deadlines.disarm(again)
    if is_leader:
        deadlines.next_ms()
    deadlines.arm(WAIT_ENDS, 2, other)
    again.deadline_ms = 200
    deadlines.arm(WAIT_ENDS, 3, again)
    due = [deadlines.pop_due(200) for _ in range(3)]
    assert due == [(WAIT_ENDS, other), (WAIT_ENDS, again), None]


def test_agrees_with_a_sorted_list(rng: random.Random) -> None:
    """After random operations, the heap has the same order as a sorted list."""
    deadlines = Deadlines()
    armed: list[tuple[int, Timer]] = []
    timers: list[Timer] = []
    now_ms = 0
    for order in range(3000):
        draw = rng.random()
        if draw < 0.4:
            timers = [*timers[-20:], Timer(DISARMED)]
            timer = rng.choice([one for one in timers if one.deadline_ms == DISARMED])
            timer.deadline_ms = now_ms + rng.randrange(1, 50)
            deadlines.arm(SESSION_ENDS, order, timer)
            armed.append((order, timer))
        elif draw < 0.55 and armed:
            number, timer = rng.choice(armed)
            wanted_ms = now_ms + rng.randrange(1, 30)
            expected_ms = min(wanted_ms, timer.deadline_ms)
            deadlines.advance(SESSION_ENDS, number, timer, wanted_ms)
            assert timer.deadline_ms == expected_ms
        elif draw < 0.7 and armed:
            rng.choice(armed)[1].deadline_ms += rng.randrange(30)
        elif draw < 0.85 and armed:
            _, timer = armed.pop(rng.randrange(len(armed)))
            deadlines.disarm(timer)
        else:
            now_ms += rng.randrange(10)
            expected = sorted(
                (timer.deadline_ms, number, timer)
                for number, timer in armed
                if timer.deadline_ms <= now_ms
            )
            for _, _, timer in expected:
                assert deadlines.pop_due(now_ms) == (SESSION_ENDS, timer)
            assert deadlines.pop_due(now_ms) is None
            armed = [(number, timer) for number, timer in armed if timer.deadline_ms != DISARMED]
        assert len(deadlines) == len(armed)
        if rng.random() < 0.2:
            assert deadlines.next_ms() == min((t.deadline_ms for _, t in armed), default=None)
