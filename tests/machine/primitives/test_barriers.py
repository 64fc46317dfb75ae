"""Barriers: rounds that begin and end together, whatever happens to single sessions."""

from __future__ import annotations

import random

import pytest

from coterie.api.barriers import (
    BarrierEntered,
    BarrierIncomplete,
    BarrierLeft,
    BarrierMember,
    BarrierSizeDiffers,
    BarrierView,
    BarrierWaiter,
    EnterBarrier,
    LeaveBarrier,
)
from coterie.api.locks import AcquireLock
from coterie.api.schema.base import Command, NotHolder, Outcome, Queued, SessionExpired, StaleToken
from coterie.api.sessions import CloseSession, SessionClosed
from coterie.machine.explain import explain
from coterie.machine.machine import Machine
from tests.machine.drive import Drive, listed
from tests.machine.naive import PrimitiveWalk
from tests.machine.primitives.barrier_model import BarrierModel
from tests.machine.snapshots import reloaded
from tests.machine.walk_checks import ENTRIES, compare_step
from tests.walks import mostly_long, scaled, walk_rng

GATE = "gate"


def enter(session: str, size: int = 3, wait_ms: int = 1_000) -> EnterBarrier:
    """Enter the gate."""
    return EnterBarrier(session, GATE, size, wait_ms)


def leave(drive: Drive, session: str, wait_ms: int = 0) -> LeaveBarrier:
    """Leave the gate with the current token."""
    view = drive.machine.barriers.view(GATE, 0)
    members = [] if view is None else view.members
    tokens = [member.token for member in members if member.session == session]
    return LeaveBarrier(session, GATE, *tokens or [1], wait_ms)


def gate(count: int = 3) -> tuple[Drive, list[str]]:
    """Return a machine with sessions; the tokens of grants begin with 10."""
    drive = Drive()
    ids = drive.open(*[10_000] * count)
    while drive.machine.index < 9:
        drive.at(0)
    return drive, ids


def test_all_enter_when_the_last_one_comes() -> None:
    """In one step, each under a token of its own."""
    drive, (a, b, c) = gate()
    assert drive.ask(enter(a), enter(b)) == [Queued(GATE, 1), Queued(GATE, 1)]
    assert drive.ask(enter(c, wait_ms=0)) == [
        BarrierEntered(GATE, a, 11, 3),
        BarrierEntered(GATE, b, 12, 3),
        BarrierEntered(GATE, c, 13, 3),
    ]
    assert drive.one(enter(a, wait_ms=0)) == BarrierEntered(GATE, a, 11, 3)


def test_a_session_that_asks_twice_counts_once() -> None:
    """A repeat shares the wait of the first request."""
    drive, (a, b, _) = gate()
    drive.ask(enter(a, 2), enter(a, 2))
    assert drive.ask(enter(b, 2)) == [
        BarrierEntered(GATE, a, 11, 2),
        BarrierEntered(GATE, a, 11, 2),
        BarrierEntered(GATE, b, 12, 2),
    ]


def test_a_wait_that_times_out_is_refused_with_the_reason() -> None:
    """The refusal has the number of sessions that still wait; no round begins."""
    drive, (a, b, _) = gate()
    drive.ask(enter(a, wait_ms=100), enter(b, wait_ms=50), now_ms=0)
    assert drive.at(50) == [BarrierIncomplete(GATE, 3, 1, 0)]
    assert drive.at(100) == [BarrierIncomplete(GATE, 3, 0, 0)]
    assert drive.machine.barriers.view(GATE, 100) is None


def test_all_leave_when_the_last_one_does() -> None:
    """Waiting requests then get their outcomes; the next round may have another size."""
    drive, (a, b, _) = gate()
    drive.ask(enter(a, 2), enter(b, 2))
    assert drive.one(leave(drive, a)) == BarrierLeft(GATE, 1)
    assert drive.one(leave(drive, a, 100)) == Queued(GATE, 1)
    assert drive.ask(leave(drive, b)) == [BarrierLeft(GATE, 0), BarrierLeft(GATE, 0)]
    assert drive.one(leave(drive, b)) == NotHolder(GATE, b, "barrier")
    assert drive.one(enter(a, 1, 0)) == BarrierEntered(GATE, a, 15, 1)


def test_a_late_leave_does_not_end_the_next_round() -> None:
    """Its token is that of the round before."""
    drive, (a, b, _) = gate()
    drive.ask(enter(a, 2), enter(b, 2))
    late = leave(drive, a)
    drive.ask(late, leave(drive, b))
    drive.ask(enter(a, 2), enter(b, 2))
    assert isinstance(drive.one(late), StaleToken)


def test_a_wait_to_leave_gives_no_position_to_enter() -> None:
    """Sessions that came earlier enter first."""
    drive, (a, b, c, d) = gate(4)
    drive.ask(enter(a, 2), enter(b, 2), now_ms=0)
    drive.ask(leave(drive, a, 10), now_ms=1)
    drive.ask(enter(c, 2), now_ms=2)
    drive.at(20)
    drive.ask(enter(d, 2), enter(a, 2), now_ms=21)
    inside = [o.session for o in drive.ask(leave(drive, b)) if isinstance(o, BarrierEntered)]
    assert inside == [c, d]


def test_a_wait_to_leave_is_not_blocked_by_another_barrier() -> None:
    """Whatever the name of that barrier is."""
    drive, (a, b, c) = gate()
    drive.ask(enter(a, 2), enter(b, 2), EnterBarrier(c, "leave", 1), AcquireLock(a, "lock"))
    drive.ask(AcquireLock(c, "lock", wait_ms=1_000), leave(drive, a, 1_000))
    found = explain(drive.machine.core, a, 0)
    assert found is not None
    assert found.cycle is None


def test_the_next_round_begins_when_the_last_one_is_over() -> None:
    """A session that has left can wait for it already."""
    drive, (a, b, c) = gate()
    drive.ask(enter(a, 2), enter(b, 2))
    assert drive.one(enter(c, 2)) == Queued(GATE, 1)
    drive.ask(leave(drive, a))
    assert drive.one(enter(a, 2, 0)) == BarrierIncomplete(GATE, 2, 1, 1)
    assert drive.one(enter(a, 2)) == Queued(GATE, 1)
    assert drive.ask(leave(drive, b)) == [
        BarrierLeft(GATE, 0),
        BarrierEntered(GATE, c, 15, 2),
        BarrierEntered(GATE, a, 16, 2),
    ]


def test_an_ended_session_does_not_block_the_others() -> None:
    """A member counts as having left; a waiter no longer counts for the next round."""
    drive, (a, b, c) = gate()
    drive.ask(enter(a, 2), enter(b, 2))
    drive.ask(leave(drive, a, 500), enter(c, 2))
    assert drive.ask(CloseSession(b)) == [SessionClosed(b), BarrierLeft(GATE, 0)]
    assert drive.ask(CloseSession(c)) == [SessionExpired(c), SessionClosed(c)]
    assert drive.machine.barriers.view(GATE, 0) is None
    assert len(drive.machine.barriers) == 0


def test_sessions_must_agree_on_the_size() -> None:
    """Otherwise, some sessions would wait forever."""
    drive, (a, b, _) = gate()
    drive.ask(enter(a, 3))
    assert drive.one(enter(b, 2)) == BarrierSizeDiffers(GATE, 2, 3)


def test_shows_members_and_waiters() -> None:
    """The view has the start of the round, and the members that have left."""
    drive, (a, b, c) = gate()
    drive.ask(enter(a, 2), enter(b, 2), now_ms=10)
    drive.ask(leave(drive, b), enter(c, 2, 500), now_ms=20)
    assert drive.machine.barriers.view(GATE, 30) == BarrierView(
        name=GATE,
        size=2,
        inside=1,
        members=[BarrierMember(a, 10, 20, False), BarrierMember(b, 11, 20, True)],
        waiters=[BarrierWaiter(c, 10, 490)],
    )
    assert [view.name for view in listed(drive.machine.barriers, 30)] == [GATE]


class BarrierWalk(PrimitiveWalk):
    """Two small barriers, so that rounds begin and end all the time."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.entered: list[BarrierEntered] = []

    def command(self) -> Command:
        rng, name = self.rng, self.rng.choice(("gate", "door"))
        if rng.random() < 0.45:
            entered = (
                rng.choice(self.entered) if self.entered else BarrierEntered(name, "1-no", 1, 2)
            )
            session = entered.session if rng.random() < 0.95 else self.session()
            return LeaveBarrier(session, entered.name, entered.token, self.wait_ms())
        size = 2 if rng.random() < 0.95 else 3
        return EnterBarrier(self.session(), name, size, self.wait_ms())

    def learn(self, outcome: Outcome) -> None:
        if isinstance(outcome, BarrierEntered):
            self.entered = [*self.entered[-4:], outcome]


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_barriers_behave_like_the_model(number: int, seed: int) -> None:
    """All outcomes, positions and deadlines equal those of the model, also after a snapshot."""
    walk = BarrierWalk(walk_rng(seed, number))
    machine, model = Machine(), BarrierModel()
    for entry in range(ENTRIES):
        compare_step(walk, machine, model)
        if entry % 10 == 0:
            machine = reloaded(machine)
