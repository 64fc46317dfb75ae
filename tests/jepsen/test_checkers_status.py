"""The checker for reported states: false statements are found, and outdated ones are accepted for a
short time.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jepsen.checkers.status import Status
from tests.jepsen.builder import MS, HistoryBuilder

STATUS = Status()


def add_view(
    history: HistoryBuilder,
    node: str,
    *,
    leader: str | None,
    term: int = 1,
    ready: bool = True,
    readyz: bool | None = None,
    gone_ms: int = 0,
    shut_ms: int = 0,
    late: bool = False,
) -> None:
    """Add a status report of a node."""
    asked_ns = int(history.now_ms * MS)
    history.fact(
        "node.view",
        node,
        asked_ns=asked_ns,
        role="leader" if leader == node else "follower",
        leader=leader,
        term=term,
        ready=ready,
        readyz=ready if readyz is None else readyz,
        gone_ms=gone_ms,
        shut_ms=shut_ms,
        late=late,
    )


def read(history: HistoryBuilder, node: str, outcome: str, *, took_ms: int = 0) -> None:
    """Add a read at a node."""
    asked_ns = int(history.now_ms * MS)
    history.wait(took_ms)
    history.fact("node.read", node, asked_ns=asked_ns, outcome=outcome)


def every(history: HistoryBuilder, ms: int, times: int, do: Callable[[int], None]) -> None:
    """Repeat something; the function gets the time since the start."""
    began_ms = history.now_ms
    for _ in range(times):
        do(int(history.now_ms - began_ms))
        history.wait(ms)


def elected() -> HistoryBuilder:
    """The first of three nodes is leader in term 1, then the second in term 2."""
    history = HistoryBuilder()
    for node in ("n1", "n2", "n3"):
        add_view(history, node, leader="n1")
    history.wait(1_000)
    add_view(history, "n2", leader="n2", term=2)
    return history


def test_a_change_of_leader_that_all_nodes_report_is_valid() -> None:
    """The old leader continues for its election timeout; a suspended node sends one outdated
    report.
    """
    history = elected()
    add_view(history, "n1", leader="n1")
    history.wait(500)
    add_view(history, "n1", leader="n1")
    history.wait(500)
    add_view(history, "n1", leader=None, ready=False)
    add_view(history, "n3", leader="n1")
    history.wait(20_000)
    add_view(history, "n3", leader="n1")
    history.wait(500)
    add_view(history, "n3", leader="n2", term=2)
    read(history, "n3", "ok")
    verdict = STATUS.check(history.lines)
    assert verdict.passed, verdict
    assert "10 responses of 3 nodes judged" in verdict.summary


def old_leader(*, late: bool = False) -> HistoryBuilder:
    """It remains leader in addition to its successor."""
    history = elected()
    every(history, 500, 6, lambda _: add_view(history, "n1", leader="n1", late=late))
    return history


def old_follower() -> HistoryBuilder:
    """It remains ready with a leader that has been replaced."""
    history = elected()
    every(history, 500, 8, lambda _: add_view(history, "n3", leader="n1"))
    return history


def under_the_dead() -> HistoryBuilder:
    """A follower whose leader is not running, without a new leader."""
    history = HistoryBuilder()
    every(history, 500, 8, lambda gone: add_view(history, "n2", leader="n1", gone_ms=gone))
    return history


def without_a_way() -> HistoryBuilder:
    """A follower that cannot reach its leader, but receives its messages."""
    history = HistoryBuilder()
    every(history, 500, 10, lambda shut: add_view(history, "n2", leader="n1", shut_ms=shut))
    return history


def ready_without_a_leader() -> HistoryBuilder:
    """It cannot answer requests, whatever it reports."""
    history = HistoryBuilder()
    every(history, 500, 4, lambda _: add_view(history, "n2", leader=None))
    return history


def contradiction(*, ready: bool) -> Callable[[], HistoryBuilder]:
    """The two endpoints contradict each other."""

    def truthful() -> HistoryBuilder:
        history = HistoryBuilder()
        every(
            history,
            400,
            5,
            lambda _: add_view(history, "n1", leader="n1", ready=ready, readyz=not ready),
        )
        return history

    return truthful


def ready_and_mute(outcome: str) -> Callable[[], HistoryBuilder]:
    """It reports to be ready, but answers no read."""

    def truthful() -> HistoryBuilder:
        history = HistoryBuilder()
        add_view(history, "n2", leader="n1")
        read(history, "n2", "ok")
        for _ in range(12):
            history.wait(300)
            add_view(history, "n2", leader="n1")
            read(history, "n2", outcome, took_ms=200)
        return history

    return truthful


LIES = {
    "two leaders": (old_leader, "n1 is leader in term 1, after n2 was leader in term 2"),
    "an old follower": (old_follower, "n3 is ready in term 1 after n2 was leader"),
    "a dead leader": (under_the_dead, "n2 is ready, but its leader n1 is not running"),
    "no leader": (ready_without_a_leader, "n2 is ready, but has no leader"),
    "no way": (without_a_way, "n2 is ready, but cannot reach its leader n1"),
    "ready, readyz not": (contradiction(ready=True), "n1 is ready, but /readyz contradicts this"),
    "readyz, ready not": (contradiction(ready=False), "n1 is not ready, but /readyz contradicts"),
    "ready and refuses": (ready_and_mute("no_leader"), "n2 is ready, but has answered no read"),
    "ready and silent": (ready_and_mute("late"), "n2 is ready, but has answered no read"),
}


@pytest.mark.parametrize("name", list(LIES))
def test_a_lie_that_lasts_is_found(name: str) -> None:
    """With a short counterexample."""
    build, text = LIES[name]
    verdict = STATUS.check(build().lines)
    assert verdict.valid is False, verdict
    assert text in verdict.summary
    assert 0 < len(verdict.counterexample) <= 3


@pytest.mark.parametrize("name", list(LIES))
def test_a_briefly_outdated_status_is_valid(name: str) -> None:
    """The node could still believe it, or had just been resumed."""
    build, _ = LIES[name]
    lines = build().lines
    found = next(at for at in range(len(lines)) if STATUS.check(lines[:at]).valid is False)
    assert STATUS.check(lines[: found - 1]).valid in {True, None}
    *shown, last = STATUS.check(lines).counterexample
    first = next(line for line in shown if (line.f, line.key) == (last.f, last.key))
    assert (last.time_ns - first.time_ns) / MS >= 1_000


def test_a_status_during_network_delays_is_not_checked() -> None:
    """If messages are delayed, a former leader may still receive confirmations."""
    verdict = STATUS.check(old_leader(late=True).lines)
    assert verdict.passed, verdict
    assert "4 responses of 3 nodes judged, of 10" in verdict.summary


def test_sleep_is_not_lying() -> None:
    """A node is suspended for seconds, twice, and then sends an outdated report."""
    history = elected()
    history.wait(2_000)
    for _ in range(2):
        add_view(history, "n1", leader="n1")
        history.wait(5_000)
    add_view(history, "n1", leader=None, ready=False)
    assert STATUS.check(history.lines).passed


def test_a_read_now_and_then_is_service_enough() -> None:
    """A slow node is accepted, and one whose leader stopped for a moment is not judged."""
    history = HistoryBuilder()
    for number in range(40):
        add_view(history, "n2", leader="n1")
        read(history, "n2", "late" if number % 8 else "ok", took_ms=500)
    for number in range(40):
        add_view(history, "n2", leader="n1", gone_ms=100 if number % 8 == 0 else 0)
        read(history, "n2", "late", took_ms=500)
    verdict = STATUS.check(history.lines)
    assert verdict.passed, verdict


def test_without_observations_nothing_is_decided() -> None:
    """The history contains no status."""
    assert STATUS.check([]).valid is None


@pytest.mark.parametrize(("responses", "is_valid"), [(5, True), (9, False)])
def test_silence_counts_from_the_end_of_a_suspension(responses: int, is_valid: bool) -> None:
    """A node that wakes up cannot know yet whether its peers have been silent."""
    history = HistoryBuilder()
    add_view(history, "n2", leader="n1")
    history.wait(2_500)
    every(
        history, 500, responses, lambda ms: add_view(history, "n2", leader="n1", shut_ms=2_500 + ms)
    )
    assert STATUS.check(history.lines).passed == is_valid
