"""Due times of schedules: the leader computes them, and the state machine starts each one once."""

from __future__ import annotations

from collections import Counter
from unittest.mock import Mock

import pytest

from coterie.api.batch import Batch
from coterie.api.jobs import DeleteJob, Reserved, ReserveJobs
from coterie.api.schedules import (
    ALLOW,
    SKIP,
    DueTimeRequest,
    JobTemplate,
    ScheduleView,
    SetDueTime,
    SetSchedule,
    Timing,
)
from coterie.api.sessions import KeepAlive
from coterie.node import schedules
from coterie.node.pending import RequestFailed
from tests.machine.primitives.test_schedules import pause
from tests.node.nodes import WALL_MS, Make, Nodes

JOB = JobTemplate("cron")


def every(every_ms: int, overlap: int = SKIP, catchup_ms: int = 60_000) -> Timing:
    """Create an interval."""
    return Timing(every_ms, 0, "", "", overlap, catchup_ms, 0)


def put(nodes: Nodes, node: str, timing: Timing) -> None:
    """Create the schedule t."""
    nodes.answer(nodes.submit(node, SetSchedule("t", timing, JOB)))
    nodes.until(lambda: all("t" in nodes[name].machine.schedules.names for name in nodes.running))


def hourly(count: int) -> Batch:
    """Return a command that creates several schedules."""
    return Batch(tuple(SetSchedule(f"t{at}", every(3_600_000), JOB) for at in range(count)))


def shown(nodes: Nodes, node: str, name: str = "t") -> ScheduleView:
    """Return a schedule in the state of a node."""
    view = nodes[node].machine.schedules.view(name, nodes[node].machine.now_ms)
    assert view is not None
    return view


def due_times(nodes: Nodes, node: str) -> list[int]:
    """Return the existing runs in ms after the simulated start."""
    return [run.due_at_ms - WALL_MS for run in shown(nodes, node).runs]


def do_next_job(nodes: Nodes) -> int:
    """Wait for a job of the schedule, finish it at another node, and return its due time."""
    reserved = nodes.answer(nodes.submit("b", ReserveJobs(("cron",), wait_ms=5_000)), within=10)
    assert isinstance(reserved, Reserved)
    (job,), (due_at_ms,) = reserved.jobs, due_times(nodes, "b")
    nodes.answer(nodes.submit("c", DeleteJob(job.job, job.token)))
    return due_at_ms


def is_known(nodes: Nodes) -> bool:
    """Return whether every node knows the next due time."""
    return all(shown(nodes, node).next_due_at_ms is not None for node in nodes.running)


@pytest.mark.parametrize("asked", ["a", "b"])
def test_the_leader_answers_and_every_node_knows_the_due_time(make: Make, asked: str) -> None:
    """The schedule may be created at any node."""
    nodes = make()
    nodes.elect("a")
    put(nodes, asked, every(3_600_000))
    nodes.until(lambda: is_known(nodes))
    nodes.until(nodes.is_level)
    assert shown(nodes, "a") == shown(nodes, "b") == shown(nodes, "c")


def test_an_idle_cluster_fires_in_time_and_once_for_each_due_time(make: Make) -> None:
    """The leader's timer is sufficient, without any request."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "a", every(1_000, ALLOW))
    nodes.until(lambda: len(due_times(nodes, "b")) == 5, within=20)
    found = due_times(nodes, "b")
    assert found == list(range(found[0], found[0] + 5_000, 1_000))
    now_ms = round((nodes.now() - 1000) * 1000)
    assert found[-1] <= now_ms < found[-1] + 1_000


def test_a_worker_is_given_the_due_time_and_the_next_one_comes(make: Make) -> None:
    """The due time itself completes a parked request for a job."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "a", every(1_000))
    for _ in range(3):
        assert do_next_job(nodes) % 1_000 == 0
    assert shown(nodes, "c").fired == 3


def test_the_next_leader_continues_and_no_due_time_fires_twice(make: Make) -> None:
    """Requests for due times that a former leader did not process are processed again."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "b", every(500, ALLOW))
    nodes.until(lambda: len(due_times(nodes, "b")) >= 2, within=10)
    nodes.crash("a")
    nodes.until(lambda: nodes.leader in {"b", "c"} and len(due_times(nodes, "b")) >= 10, within=30)
    found = due_times(nodes, "b")
    assert found == list(range(found[0], found[0] + 500 * len(found), 500))
    assert shown(nodes, "b").missed == 0


def test_due_times_during_downtime_are_missed_in_one_step(make: Make) -> None:
    """A cluster that was stopped runs the due times within the catch-up window, and counts the others."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "a", every(1_000, ALLOW, catchup_ms=2_000))
    nodes.until(lambda: is_known(nodes))
    for name in nodes.names:
        nodes.crash(name)
    nodes.run(30.0)
    for name in nodes.names:
        nodes.start(name)
    nodes.until(lambda: "t" in nodes["a"].machine.schedules.names)
    nodes.until(lambda: len(due_times(nodes, "a")) >= 3, within=30)
    found = due_times(nodes, "a")
    assert found == list(range(found[0], found[0] + 1_000 * len(found), 1_000))
    missed = shown(nodes, "a").missed
    assert missed >= 25
    assert found[0] % 1_000 == 0


def test_a_paused_schedule_has_no_due_time(make: Make) -> None:
    """It has no due time until it is resumed."""
    nodes = make()
    leader = nodes.elect("a")
    put(nodes, "a", every(1_000))
    nodes.until(lambda: is_known(nodes))
    nodes.answer(nodes.submit("a", pause(name="t")))
    sealed = leader.counters.entries_sealed
    nodes.run(5.0)
    assert leader.counters.entries_sealed == sealed
    assert shown(nodes, "a").fired == 0
    nodes.answer(nodes.submit("a", pause(False, "t")))
    nodes.until(lambda: len(due_times(nodes, "a")) == 1, within=10)


def test_a_schedule_that_this_node_cannot_read_stops_nothing_else(make: Make) -> None:
    """The due time is requested once, and other schedules get their due times."""
    nodes = make()
    nodes.elect("a")
    strange = Timing(0, 0, "* * * * *", "Mars/Olympus", SKIP, 60_000, 0)
    nodes.answer(nodes.submit("a", SetSchedule("s", strange, JOB)))
    put(nodes, "a", every(1_000))
    nodes.until(lambda: len(due_times(nodes, "a")) == 1, within=10)
    assert shown(nodes, "a", "s").next_due_at_ms is None


def test_a_due_time_that_cannot_be_computed_is_not_tried_in_every_round(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = make()
    nodes.elect("a")
    answer = Mock(wraps=schedules.answer)
    monkeypatch.setattr(schedules, "answer", answer)
    put(nodes, "a", Timing(0, 0, "* * * * *", "Mars/Olympus", SKIP, 60_000, 0))
    nodes.run(5.0)
    assert answer.call_count == 1
    nodes.until(lambda: answer.call_count == 2)


def test_many_schedules_at_once_are_all_answered(make: Make) -> None:
    """There are more than one round can process."""
    nodes = make()
    nodes.elect("a")
    nodes.answer(nodes.submit("b", hourly(200)))
    nodes.until(lambda: not len(nodes["c"].machine.schedules.due_times), within=10)
    nodes.until(nodes.is_level)
    assert nodes["c"].machine.next_wall_ms() is not None


def test_a_question_whose_answer_was_lost_is_asked_again(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No schedule depends on a change of leader."""
    nodes = make()
    leader = nodes.elect("a")
    issue = leader.issue
    monkeypatch.setattr(leader, "issue", lambda *_: None)
    put(nodes, "a", every(1_000))
    nodes.run(1.0)
    monkeypatch.setattr(leader, "issue", issue)
    nodes.until(lambda: shown(nodes, "a").fired == 1, within=30)


@pytest.mark.parametrize("ahead_ms", [3_600_000, 366 * 86_400_000, -3_600_000])
def test_a_leader_whose_clock_is_wrong_costs_nothing(make: Make, ahead_ms: int) -> None:
    """The clocks of the other nodes are used."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "a", every(1_000, ALLOW))
    nodes.until(lambda: len(due_times(nodes, "b")) == 3, within=10)
    nodes.wall_ahead_ms["a"] = ahead_ms
    nodes.run(3.0)
    nodes.wall_ahead_ms["a"] = 0
    nodes.until(lambda: len(due_times(nodes, "b")) == 10, within=10)
    found = due_times(nodes, "b")
    assert found == list(range(found[0], found[0] + 10_000, 1_000))


@pytest.mark.parametrize("ahead_ms", [3_600_000, 366 * 86_400_000, -3_600_000])
@pytest.mark.parametrize("changes_leader", [False, True])
def test_schedules_continue_after_all_clocks_are_corrected(
    make: Make, ahead_ms: int, changes_leader: bool
) -> None:
    """The runs during that time are lost, but not those of the whole difference."""
    nodes = make()
    nodes.elect("a")
    put(nodes, "a", every(1_000))
    nodes.until(lambda: shown(nodes, "a").fired == 1, within=10)
    nodes.wall_ahead_ms = dict.fromkeys(nodes.names, ahead_ms)
    nodes.run(3.0)
    nodes.wall_ahead_ms = dict.fromkeys(nodes.names, 0)
    if changes_leader:
        nodes.elect("b")
    began_ms = nodes.wall_ms()
    for _ in range(5):
        do_next_job(nodes)
    assert nodes.wall_ms() - began_ms < 10_000


def test_a_full_queue_stops_no_schedule(make: Make) -> None:
    """The leader's queue accepts fewer commands than there are schedules, and clients fill it."""
    nodes = make(queue_requests_max=3)
    nodes.elect("a")
    session = nodes.session("a")
    nodes.answer(nodes.submit("a", hourly(60)))
    load = [nodes.submit("a", KeepAlive(session)) for _ in range(20)]
    nodes.until(lambda: not nodes["a"].machine.schedules.due_times, within=60)
    assert any(isinstance(ask.replies[0], RequestFailed) for ask in load)
    assert all(shown(nodes, "a", f"t{at}").next_due_at_ms is not None for at in range(60))


def test_due_times_that_take_long_to_work_out_do_not_hold_the_leader_up(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a long pause, every cron has a thousand missed due times, which are processed in several
    rounds.
    """
    nodes = make()
    leader = nodes.elect("a")
    asked: Counter[int] = Counter()
    answer = schedules.answer

    def answer_slowly(wanted: DueTimeRequest, wall_ms: int) -> SetDueTime:
        asked[leader.counters.rounds] += 1
        nodes.steps += 5  # 10 ms
        return answer(wanted, wall_ms)

    monkeypatch.setattr(schedules, "answer", answer_slowly)
    nodes.submit("a", hourly(40))
    nodes.until(lambda: asked.total() == 40 and not len(nodes["c"].machine.schedules.due_times))
    assert max(asked.values()) == 2
    assert nodes.leader == "a"
