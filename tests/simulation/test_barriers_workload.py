"""The checker of barriers must detect planted bugs, and report the right rule."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.barriers import EnterBarrier, LeaveBarrier
from coterie.api.sessions import CloseSession
from coterie.machine.primitives.barriers import Barrier, Barriers
from jepsen.simulation.workloads.barriers import BarrierChecker
from tests.simulation import test_timeline

PAIR = "sim-pair"


def violations() -> list[str]:
    """Return the violations of two rounds, one of which ends with a session."""
    bench = test_timeline.Bench(BarrierChecker)
    a, b, c = bench.open(), bench.open(), bench.open()

    def leave(session: str) -> LeaveBarrier:
        view = bench.timeline.machine.barriers.view(PAIR, 0)
        tokens = {member.session: member.token for member in view.members} if view else {}
        return LeaveBarrier(session, PAIR, tokens.get(session, 1), 60_000)

    for session in (a, b, c):
        bench.do(EnterBarrier(session, PAIR, 2, 60_000))
    bench.do(leave(a))
    bench.do(EnterBarrier(a, PAIR, 2, 60_000))
    bench.do(CloseSession(b))
    bench.do(CloseSession(c))
    bench.do(leave(a))
    return bench.violations


def test_a_valid_history_is_accepted() -> None:
    assert violations() == []


@pytest.mark.parametrize(
    ("owner", "name", "planted"),
    [
        (
            Barriers,
            "_has_waiters",
            lambda _self, barrier, count: len(barrier.entering) >= count - 1,
        ),
        (Barriers, "free", lambda *_: None),
        (Barriers, "settle", lambda *_: None),
        (Barrier, "inside", property(lambda _: 0)),
    ],
    ids=["begins with one too few", "a dead session stays", "never ends", "ends at once"],
)
def test_a_planted_bug_is_detected(
    owner: type, name: str, planted: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By the checker, or by an assertion of the state machine."""
    monkeypatch.setattr(owner, name, planted)
    try:
        found = violations()
    except (AssertionError, KeyError):
        return
    assert found
