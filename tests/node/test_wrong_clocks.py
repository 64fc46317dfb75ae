"""Wrong wall clocks while a member is absent."""

from __future__ import annotations

import pytest

from coterie.api.jobs import PutJob
from coterie.host.clock import SKEW_MS_MAX
from coterie.machine.primitives.jobs.tubes import DELAYED
from coterie.wire import frames
from coterie.wire.frames import MembersRequest
from tests.node.nodes import Make, Nodes

MONTH_MS = 30 * 86_400_000
YEAR_MS = 12 * MONTH_MS


def with_job_for_next_month(make: Make, size: int = 3) -> Nodes:
    nodes = make(size)
    nodes.elect("a")
    nodes.run(2.0)
    nodes.answer(nodes.submit("a", PutJob("t", b"", at_ms=nodes.wall_ms() + MONTH_MS)))
    return nodes


def set_clocks(nodes: Nodes, names: str, ahead_ms: int) -> None:
    nodes.wall_ahead_ms |= dict.fromkeys(names, ahead_ms)
    nodes.run(10.0)


def assert_right_time(nodes: Nodes) -> None:
    """Assert that all nodes use the right time, and so does the log."""
    nodes.run(10.0)
    nodes.answer(nodes.submit(nodes.running[0], PutJob("other", b"")))
    nodes.until(nodes.is_level)
    for node in nodes.nodes.values():
        assert abs(node.wall_ms() - nodes.wall_ms()) <= SKEW_MS_MAX
        assert abs(node.machine.core.wall_ms - nodes.wall_ms()) <= SKEW_MS_MAX


def assert_not_early(nodes: Nodes) -> None:
    assert_right_time(nodes)
    assert nodes["a"].machine.jobs.store.jobs[1].state == DELAYED


@pytest.mark.parametrize("wrong", "ab", ids=["leader", "follower"])
@pytest.mark.parametrize("ahead_ms", [YEAR_MS, -YEAR_MS])
@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.long
def test_one_wrong_clock_changes_nothing(
    make: Make, wrong: str, ahead_ms: int, is_first: bool
) -> None:
    """It becomes wrong before a healthy follower stops, or afterwards."""
    nodes = with_job_for_next_month(make)
    set_clocks(nodes, wrong, ahead_ms * is_first)
    nodes.crash("c")
    set_clocks(nodes, wrong, ahead_ms)
    assert_not_early(nodes)
    nodes.start("c")
    assert_not_early(nodes)


@pytest.mark.long
@pytest.mark.parametrize("second", ["", "a", "b"])
@pytest.mark.parametrize("ahead_ms", [YEAR_MS, -YEAR_MS])
def test_the_wrong_clock_of_an_absent_member_confirms_no_other(
    make: Make, second: str, ahead_ms: int
) -> None:
    nodes = with_job_for_next_month(make)
    set_clocks(nodes, "c", ahead_ms)
    nodes.crash("c")
    nodes.run(0.1)
    set_clocks(nodes, second, ahead_ms)
    assert_not_early(nodes)


def test_a_report_after_the_end_of_its_connection_does_not_stay(make: Make) -> None:
    nodes = with_job_for_next_month(make)
    set_clocks(nodes, "c", YEAR_MS)
    status = nodes["c"].health.message(nodes.now(), wall_ms=nodes.wall_ms() + YEAR_MS, sync_s=0)
    nodes["a"].receive(nodes.admissions["c"].hello("a"), frames.encode(status))
    nodes.crash("c")
    nodes.run(1.0)
    set_clocks(nodes, "a", YEAR_MS)
    assert_not_early(nodes)


@pytest.mark.parametrize("ahead_ms", [MONTH_MS // 2, -YEAR_MS])
def test_the_connected_nodes_are_corrected(make: Make, ahead_ms: int) -> None:
    """All clocks were wrong when c stopped. Its time does not return with the same fault of the leader."""
    nodes = with_job_for_next_month(make)
    set_clocks(nodes, "abc", ahead_ms)
    nodes.crash("c")
    set_clocks(nodes, "ab", 0)
    assert_right_time(nodes)
    set_clocks(nodes, "a", ahead_ms)
    assert_right_time(nodes)


@pytest.mark.parametrize("wrong", "ab")
@pytest.mark.parametrize("ahead_ms", [YEAR_MS, -YEAR_MS, -600_000])
def test_nodes_that_have_just_started_continue_the_time_of_the_log(
    make: Make, wrong: str, ahead_ms: int
) -> None:
    """With a clock that is behind, schedules would repeat their runs, and expired tokens would be valid again."""
    nodes = with_job_for_next_month(make)
    nodes.crash("c")
    nodes.wall_ahead_ms[wrong] = ahead_ms
    nodes.restart("a")
    nodes.restart("b")
    nodes.elect("a")
    assert_not_early(nodes)


def test_an_old_log_does_not_change_a_time_that_a_new_leader_knows(make: Make) -> None:
    """The cluster was idle, so the clock that is behind is closer to the time of the last entry."""
    nodes = with_job_for_next_month(make)
    nodes.crash("c")
    nodes.run(20.0)
    set_clocks(nodes, "a", -25_000)
    nodes.elect("b")
    assert_not_early(nodes)


def test_a_follower_that_has_just_started_takes_the_choice_of_the_leader(make: Make) -> None:
    """With its own clock, which is the earlier one, it would accept access tokens that have expired."""
    nodes = with_job_for_next_month(make)
    nodes.crash("c")
    set_clocks(nodes, "b", -YEAR_MS)
    nodes.restart("b")
    nodes.run(2.0)
    assert nodes.leader == "a"
    assert_not_early(nodes)


def test_a_leader_that_is_alone_for_a_moment_keeps_the_time(make: Make) -> None:
    """Its entries of that moment are committed when a follower returns."""
    nodes = with_job_for_next_month(make)
    set_clocks(nodes, "a", YEAR_MS)
    nodes.crash("b")
    nodes.crash("c")
    ask = nodes.submit("a", PutJob("other", b""))
    nodes.run(0.1)
    nodes.start("b")
    nodes.answer(ask)
    assert_not_early(nodes)


def test_absent_learners_do_not_count(make: Make) -> None:
    """Two of the three voters are a majority, so their correction applies."""
    nodes = with_job_for_next_month(make, 5)
    for name in "de":
        nodes.change_members(MembersRequest(0, "demote", name))
    set_clocks(nodes, "abcde", -YEAR_MS)
    for name in "de":
        nodes.crash(name)
    set_clocks(nodes, "bc", 0)
    assert_right_time(nodes)
