"""Failed attempts at tasks, and workers that can do only some tasks."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.failures import Failure, LastError
from coterie.api.schema.base import Queued, QueueFull
from coterie.api.sessions import CloseSession
from coterie.api.tasks import (
    ALLOW,
    FinishTasks,
    NewTask,
    PutTasks,
    ReleaseTasks,
    RemoveTask,
    RunTask,
    TaskRan,
    TasksPut,
    TasksReleased,
    Work,
    Worked,
)
from tests.machine.primitives.test_tasks import WallDrive, put, scheduled
from tests.machine.snapshots import load_checked

WHY = Failure("ValueError", "no such file")


def limited(id: str = "a", max_failures: int = 2) -> PutTasks:
    """Put a task that may fail this number of times into pool p."""
    return PutTasks("p", (NewTask(id, max_failures=max_failures),))


def fail(drive: WallDrive, session: str, delay_ms: int = 0, final: bool = False) -> None:
    """Request all tasks, and report that they failed."""
    released = drive.one(ReleaseTasks(session, "p", drive.held(session), delay_ms, WHY, final))
    assert isinstance(released, TasksReleased)
    assert released.released


class TestFailures:
    def test_a_failure_is_counted_and_kept(self) -> None:
        """The next worker sees how often it failed before."""
        drive = WallDrive()
        (session,) = drive.open(1000)
        drive.wall_ms = 7_000
        drive.ask(put("a"))
        fail(drive, session)
        task = drive.task()
        assert (task.runs[0].attempts, task.runs[0].failures) == (1, 1)
        assert task.last_error == LastError("ValueError", "no such file", session, 7_000)
        again = drive.work(session).tasks[0]
        assert (again.attempt, again.failures) == (2, 1)

    def test_a_release_without_an_error_is_not_a_failure(self) -> None:
        """Nor is leaving the pool."""
        drive = WallDrive()
        (session,) = drive.open(1000)
        drive.ask(limited(max_failures=1))
        drive.ask(ReleaseTasks(session, "p", drive.held(session)))
        assert (drive.task().runs[0].failures, drive.task().last_error) == (0, None)
        assert drive.ids(session) == ["a"]

    def test_an_expired_session_failed_and_a_closed_one_did_not(self) -> None:
        """The error names the session."""
        drive = WallDrive()
        one, two = drive.open(100, 1000, now_ms=0)
        drive.ask(put("a"))
        drive.work(one)
        drive.at(100)
        error = drive.task().last_error
        assert error is not None
        assert (error.type, error.worker) == ("session_expired", one)
        drive.work(two)
        drive.one(CloseSession(two))
        assert drive.task().runs[0].failures == 1

    def test_during_its_delay_a_task_has_no_holder_and_is_in_no_share(self) -> None:
        """Its worker has room for others; afterwards any worker may have it."""
        drive = WallDrive()
        one, two = drive.open(10_000, 10_000, now_ms=0)
        drive.ask(put("a"))
        fail(drive, one, delay_ms=100)
        (run,) = drive.task().runs
        assert (run.state, run.holder, run.delayed_for_ms) == ("delayed", None, 100)
        drive.ask(put("b", "c"))
        assert drive.ids(one) == ["b", "c"]
        assert drive.one(Work(two, "p", None, 500)) == Queued("p", 1)
        assert drive.at(99) == []
        (responses,) = drive.at(100)
        assert isinstance(responses, Worked)
        assert (responses.session, [task.id for task in responses.tasks]) == (two, ["a"])

    def test_after_too_many_failures_it_is_not_offered(self) -> None:
        """It is kept, so that operators can inspect it."""
        drive = WallDrive()
        (session,) = drive.open(1000)
        drive.ask(limited())
        fail(drive, session)
        fail(drive, session, delay_ms=50)
        assert drive.task().runs[0].state == "failed"
        assert drive.ids(session) == []
        info = drive.machine.tasks.view("p", 0)
        assert info is not None
        assert (info.free_count, info.delayed_count, info.failed_count, info.share) == (0, 0, 1, 0)

    def test_a_worker_may_give_it_up_at_once(self) -> None:
        """Whatever the task allows."""
        drive = WallDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        fail(drive, session, final=True)
        assert drive.task().runs[0].state == "failed"

    def test_running_or_putting_it_again_begins_anew(self) -> None:
        """Its failures are forgotten, its last error is not."""
        drive = WallDrive()
        (session,) = drive.open(1000)
        drive.ask(limited(max_failures=1))
        fail(drive, session)
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        assert drive.work(session).tasks[0].failures == 0
        fail(drive, session)
        assert drive.one(limited(max_failures=1)) == TasksPut("p", 0, 1, 0, 0, 1)
        assert drive.ids(session) == ["a"]
        assert drive.task().last_error is not None

    def test_running_a_delayed_task_ends_the_delay(self) -> None:
        """An operator who has fixed the cause need not wait."""
        drive = WallDrive()
        (session,) = drive.open(1000, now_ms=0)
        drive.ask(put("a"))
        fail(drive, session, delay_ms=500)
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        worked = drive.work(session).tasks[0]
        assert (worked.attempt, worked.failures) == (2, 1)
        drive.at(500)
        assert len(drive.task().runs) == 1

    @pytest.mark.parametrize("overlap", [0, ALLOW])
    def test_the_next_slot_takes_the_place_of_a_failed_run(self, overlap: int) -> None:
        """With every overlap policy, because the run is no longer in progress."""
        drive = scheduled(overlap)
        (session,) = drive.open(10**6)
        drive.wall(2_000)
        fail(drive, session, final=True)
        drive.slot(3_000)
        drive.wall(3_000)
        task = drive.task()
        assert [(run.slot_ms, run.state) for run in task.runs] == [(3_000, "free")]
        assert (task.fired, task.skipped) == (2, 0)

    def test_a_delayed_task_can_be_removed_and_finished(self) -> None:
        """Its timers are removed."""
        drive = WallDrive()
        (session,) = drive.open(10_000, now_ms=0)
        drive.ask(put("a", "b"))
        fail(drive, session, delay_ms=100)
        drive.ask(RemoveTask("p", "a"), FinishTasks(None, "p", (("b", None),)))
        assert drive.machine.counts().tasks == 0
        assert drive.at(100) == []

    def test_a_snapshot_has_it_all(self) -> None:
        """Delays, failures, errors, and what workers can do."""
        drive = WallDrive()
        one, two = drive.open(10_000, 10_000, now_ms=0)
        drive.ask(limited("a", 1), put("b"))
        drive.work(two, only=("c",))
        drive.ask(ReleaseTasks(one, "p", drive.held(one), 100, WHY))
        loaded = load_checked(drive.machine.dump())
        assert list(loaded.dump()) == list(drive.machine.dump())
        for id in "ab":
            assert loaded.tasks.task_view("p", id, 0) == drive.machine.tasks.task_view("p", id, 0)
        assert loaded.next_deadline_ms() == 100


class TestOnly:
    def test_each_worker_gets_the_tasks_that_it_accepts(self) -> None:
        """Two workers, two tasks, each can do one."""
        drive = WallDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b"))
        assert drive.ids(two, only=("b",)) == ["b"]
        assert drive.ids(one, only=("a",)) == ["a"]

    def test_tasks_that_no_worker_accepts_are_in_no_share(self) -> None:
        """Two workers share the ten tasks that they accept, regardless of other workers."""
        drive = WallDrive()
        one, two, other = drive.open(1000, 1000, 1000)
        ours = tuple(f"a{number}" for number in range(10))
        drive.ask(put(*ours, *(f"b{number}" for number in range(50))))
        for session in (one, two):
            drive.work(session, only=ours, limit=0)
        drive.work(other, only=("b1",), limit=0)
        assert drive.work(one, only=ours).share == 5
        assert len(drive.ids(two, only=ours)) == 5
        assert drive.ids(other, only=("b1",)) == ["b1"]
        assert drive.task("b2").worker_count == 0

    def test_a_worker_exceeds_its_share_for_tasks_that_only_it_accepts(self) -> None:
        """A worker also gets the tasks that no other worker accepts."""
        drive = WallDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b", "c"))
        drive.work(two, only=("a", "b"), limit=0)
        assert drive.ids(one) == ["a", "b", "c"]

    def test_a_worker_waits_for_a_task_that_it_accepts(self) -> None:
        """Tasks that it does not accept neither wake it nor keep it from being woken."""
        drive = WallDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("b"))
        assert drive.one(Work(one, "p", None, 500, ("a",))) == Queued("p", 1)
        assert drive.one(Work(two, "p", None, 500, ("c", "a"))) == Queued("p", 2)
        assert len(drive.ask(put("b", "d"))) == 1
        _, responses = drive.ask(put("c"))
        assert isinstance(responses, Worked)
        assert (responses.session, [task.id for task in responses.tasks]) == (two, ["c"])
        _, responses = drive.ask(put("a"))
        assert isinstance(responses, Worked)
        assert responses.session == one

    def test_there_is_a_limit_to_names(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The limit is for all workers of a pool; a worker may always list fewer than before."""
        monkeypatch.setattr(limits, "TASKS_NAMED_PER_POOL_MAX", 3)
        drive = WallDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put())
        drive.work(one, only=("a", "b"))
        full = QueueFull("tasks named by workers of a pool", 3)
        assert drive.one(Work(two, "p", only=("a", "b"))) == full
        drive.work(two, only=("a",))
        drive.work(one, only=("a",))
        drive.work(two, only=("a", "b"))
