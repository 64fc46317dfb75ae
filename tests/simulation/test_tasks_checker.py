"""The checkers of tasks and schedules must detect planted bugs within a few seeds, and report the right rule."""

from __future__ import annotations

import pytest

from coterie.api.schema.base import Command
from coterie.api.tasks import (
    FinishTasks,
    NewTask,
    PutTasks,
    RemovePool,
    TasksFinished,
    Work,
    Worked,
)
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.primitives.schedules.due_times import DueTimes
from coterie.machine.primitives.schedules.records import DueTime
from coterie.machine.primitives.schedules.runs import Runs
from coterie.machine.primitives.tasks import tasks
from coterie.machine.primitives.tasks.pools import Task, TaskPool
from coterie.machine.primitives.tasks.states import States
from coterie.machine.primitives.tasks.tasks import Tasks
from coterie.node import schedules
from jepsen.simulation.report import Job, run_job
from jepsen.simulation.workloads.tasks import TaskChecker
from tests.simulation.planted import Plant, assert_detected
from tests.simulation.test_timeline import Bench

pytestmark = pytest.mark.usefixtures("quiet")


def any_token_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks can be finished with any token, as in go-session-lock."""
    find = tasks._find

    def lax(pool: TaskPool, id: str, session: str | None, token: int | None) -> object:
        return find(pool, id, None, None)

    monkeypatch.setattr(tasks, "_find", lax)


def everything_for_the_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first worker gets all tasks."""
    monkeypatch.setattr(
        TaskPool, "next_for", lambda pool, *_: [pool.by_number[n] for n in pool.free]
    )


def shares_are_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    """The share is three times too large."""
    share = TaskPool.share.fget
    assert share is not None
    monkeypatch.setattr(TaskPool, "share", property(lambda pool: 3 * share(pool) + 1))


def tasks_remain_with_ended_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """An ended session only stops being a worker."""
    free = Tasks.free

    def forgetful(self: Tasks, session: Session, target: Owned, token: int) -> None:
        if not target[2]:
            free(self, session, target, token)

    monkeypatch.setattr(Tasks, "free", forgetful)


def a_given_back_task_has_two_holders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks remain in the list of their previous holder."""
    clear_holder = States._clear_holder

    def keep(self: States, task: Task, session: Session) -> None:
        clear_holder(self, task, session)
        task.session = session.id

    monkeypatch.setattr(States, "_clear_holder", keep)


def due_times_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader skips a due time without an event."""
    following = schedules.following

    def hasty(*asked: object) -> schedules.NextDueTime:
        found = following(*asked)  # type: ignore[arg-type]
        every_ms = asked[0].every_ms  # type: ignore[attr-defined]
        return (
            found
            if found.due_at_ms is None
            else found._replace(due_at_ms=found.due_at_ms + every_ms)
        )

    monkeypatch.setattr(schedules, "following", hasty)


def late_due_times_are_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The catch-up window is ignored."""
    due = DueTimes.due

    def eager(self: DueTimes, due_time: DueTime) -> None:
        due_time.run_at_ms = self._core.wall_ms
        due(self, due_time)

    monkeypatch.setattr(DueTimes, "due", eager)


def retried_runs_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    """A failed job that is retried does not wait for the current run of its schedule."""
    monkeypatch.setattr(Runs, "is_busy", lambda *_: False)


def due_times_come_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Schedules forget their last due time."""
    due = DueTimes.due

    def amnesiac(self: DueTimes, due_time: DueTime) -> None:
        due(self, due_time)
        due_time.schedule.after_ms -= 5_000

    monkeypatch.setattr(DueTimes, "due", amnesiac)


@pytest.mark.parametrize(
    ("plant", "laws"),
    [
        (any_token_is_accepted, {"one holder of a task"}),
        (everything_for_the_first, {"fair shares"}),
        (shares_are_wrong, {"fair shares"}),
        (tasks_remain_with_ended_sessions, {"tasks", "no exception in apply"}),
        (
            a_given_back_task_has_two_holders,
            {"tasks", "no exception in apply", "snapshots lose nothing"},
        ),
    ],
)
@pytest.mark.long
def test_a_planted_bug_is_detected(
    plant: Plant, laws: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("tasks", laws)


@pytest.mark.parametrize(
    ("plant", "law"),
    [
        (due_times_are_left_out, "due times"),
        (late_due_times_are_run, "due times"),
        (due_times_come_again, "due times"),
        (retried_runs_overlap, "one run at a time"),
    ],
)
@pytest.mark.long
def test_a_planted_bug_in_schedules_is_detected(
    plant: Plant, law: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("schedules", {law})


@pytest.mark.parametrize("removal", [RemovePool("p"), PutTasks("p", (NewTask("a"),), replace=True)])
def test_a_worker_may_finish_its_task_while_a_large_pool_is_removed(removal: Command) -> None:
    """The removal takes several entries, in the order of the ids, and a finish does not wait for it."""
    bench = Bench(TaskChecker)
    session = bench.open()
    bench.do(PutTasks("p", (NewTask("z"),)))
    worked = bench.outcome(bench.do(Work(session, "p")))
    assert isinstance(worked, Worked)
    for first in range(0, 3_000, 500):
        bench.do(PutTasks("p", tuple(NewTask(f"m{first + number}") for number in range(500))))
    finish = bench.ask(FinishTasks(session, "p", (("z", worked.tasks[0].token),)))
    bench.commit(bench.ask(removal), finish)
    while bench.timeline.machine.core.pending:
        bench.commit()
    assert bench.outcome(finish[0]) == TasksFinished("p", ("z",), ())
    assert not bench.violations


def test_an_exception_in_a_checker_names_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TaskChecker, "applied", lambda *_: {}["task"])
    with pytest.raises(KeyError, match="--seeds 7 "):
        run_job(Job(7, seconds=1, workload="tasks"))
