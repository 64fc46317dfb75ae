"""Failed attempts at tasks, and permanent tasks."""

from __future__ import annotations

import pytest

from coterie.api.failures import Failure, LastError
from coterie.api.schema.base import Queued
from coterie.api.sessions import CloseSession
from coterie.api.tasks import (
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
from tests.machine.primitives.test_tasks import PoolDrive, put
from tests.machine.snapshots import load_checked

WHY = Failure("ValueError", "no such file")


def limited(id: str = "a", max_failures: int = 2) -> PutTasks:
    """Put a task that may fail this number of times into pool p."""
    return PutTasks("p", (NewTask(id, max_failures=max_failures),))


def fail(drive: PoolDrive, session: str, delay_ms: int = 0, final: bool = False) -> None:
    """Request all tasks, and report that they failed."""
    released = drive.one(ReleaseTasks(session, "p", drive.held(session), delay_ms, WHY, final))
    assert isinstance(released, TasksReleased)
    assert released.released


class TestFailures:
    def test_a_failure_is_counted_and_kept(self) -> None:
        """The next worker sees how often it failed before."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.wall_ms = 7_000
        drive.ask(put("a"))
        fail(drive, session)
        task = drive.task()
        assert (task.attempts, task.failures) == (1, 1)
        assert task.last_error == LastError("ValueError", "no such file", session, 7_000)
        again = drive.work(session).tasks[0]
        assert (again.attempt, again.failures) == (2, 1)

    def test_a_release_without_an_error_is_not_a_failure(self) -> None:
        """Nor is leaving the pool."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(limited(max_failures=1))
        drive.ask(ReleaseTasks(session, "p", drive.held(session)))
        assert (drive.task().failures, drive.task().last_error) == (0, None)
        assert drive.ids(session) == ["a"]

    def test_an_expired_session_failed_and_a_closed_one_did_not(self) -> None:
        """The error names the session."""
        drive = PoolDrive()
        one, two = drive.open(100, 1000, now_ms=0)
        drive.ask(put("a"))
        drive.work(one)
        drive.at(100)
        error = drive.task().last_error
        assert error is not None
        assert (error.type, error.worker) == ("session_expired", one)
        drive.work(two)
        drive.one(CloseSession(two))
        assert drive.task().failures == 1

    def test_during_its_delay_a_task_has_no_holder_and_is_in_no_share(self) -> None:
        """Its worker has room for others; afterwards any worker may have it."""
        drive = PoolDrive()
        one, two = drive.open(10_000, 10_000, now_ms=0)
        drive.ask(put("a"))
        fail(drive, one, delay_ms=100)
        task = drive.task()
        assert (task.state, task.holder, task.delayed_for_ms) == ("delayed", None, 100)
        drive.ask(put("b", "c"))
        assert drive.ids(one) == ["b", "c"]
        assert drive.one(Work(two, "p", wait_ms=500)) == Queued("p", 1)
        assert drive.at(99) == []
        (responses,) = drive.at(100)
        assert isinstance(responses, Worked)
        assert (responses.session, [task.id for task in responses.tasks]) == (two, ["a"])

    def test_after_too_many_failures_it_is_not_offered(self) -> None:
        """It is kept, so that operators can inspect it."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(limited())
        fail(drive, session)
        fail(drive, session, delay_ms=50)
        assert drive.task().state == "failed"
        assert drive.ids(session) == []
        info = drive.machine.tasks.view("p", 0)
        assert info is not None
        assert (info.free_count, info.delayed_count, info.failed_count, info.share) == (0, 0, 1, 0)

    def test_a_worker_may_give_it_up_at_once(self) -> None:
        """Whatever the task allows."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        fail(drive, session, final=True)
        assert drive.task().state == "failed"

    def test_running_or_putting_it_again_begins_anew(self) -> None:
        """Its failures are forgotten, its last error is not."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(limited(max_failures=1))
        fail(drive, session)
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        assert drive.work(session).tasks[0].failures == 0
        fail(drive, session)
        assert drive.one(limited(max_failures=1)) == TasksPut(
            "p", added=0, updated=1, unchanged=0, removed=0, total=1
        )
        assert drive.ids(session) == ["a"]
        assert drive.task().last_error is not None

    def test_running_a_delayed_task_ends_the_delay(self) -> None:
        """An operator who has fixed the cause need not wait."""
        drive = PoolDrive()
        (session,) = drive.open(1000, now_ms=0)
        drive.ask(put("a"))
        fail(drive, session, delay_ms=500)
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        worked = drive.work(session).tasks[0]
        assert (worked.attempt, worked.failures) == (2, 1)
        drive.at(500)
        assert drive.task().state == "held"
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "skipped")

    def test_a_delayed_task_can_be_removed_and_finished(self) -> None:
        """Its timers are removed."""
        drive = PoolDrive()
        (session,) = drive.open(10_000, now_ms=0)
        drive.ask(put("a", "b"))
        fail(drive, session, delay_ms=100)
        drive.ask(RemoveTask("p", "a"), FinishTasks(None, "p", (("b", None),)))
        assert drive.machine.counts().tasks == 0
        assert drive.at(100) == []

    def test_a_snapshot_has_it_all(self) -> None:
        """Delays, failures and errors."""
        drive = PoolDrive()
        (one,) = drive.open(10_000, now_ms=0)
        drive.ask(limited("a", 1), put("b"))
        drive.ask(ReleaseTasks(one, "p", drive.held(one), 100, WHY))
        loaded = load_checked(drive.machine.dump())
        assert list(loaded.dump()) == list(drive.machine.dump())
        for id in "ab":
            assert loaded.tasks.task_view("p", id, 0) == drive.machine.tasks.task_view("p", id, 0)
        assert loaded.next_deadline_ms() == 100


def permanent(max_failures: int = 0) -> tuple[PoolDrive, str]:
    """Return a machine with the permanent task a, and a session that does not expire."""
    drive = PoolDrive()
    (session,) = drive.open(10**9, now_ms=0)
    drive.one(PutTasks("p", (NewTask("a", max_failures=max_failures, permanent=True),)))
    return drive, session


def end(drive: PoolDrive, session: str, how: str, runs_ms: int = 0) -> int | None:
    """Run task a for a time, and end it. Wait for its backoff, and return the length of that."""
    held = drive.held(session)
    drive.at(drive.machine.now_ms + runs_ms)
    if how == "returns":
        assert drive.one(FinishTasks(session, "p", held)).finished == ("a",)
    else:
        drive.one(ReleaseTasks(session, "p", held, 0, WHY, final=how == "gives up"))
    drive.machine = load_checked(drive.machine.dump())
    backoff_ms = drive.task().delayed_for_ms
    drive.at(drive.machine.now_ms + (backoff_ms or 0))
    return backoff_ms


class TestPermanent:
    @pytest.mark.parametrize("how", ["returns", "raises", "gives up"])
    def test_it_starts_again_after_any_end_with_a_growing_backoff(self, how: str) -> None:
        drive, session = permanent(max_failures=1)
        backoffs = [end(drive, session, how) for _ in range(30)]
        assert backoffs == [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, *[60_000] * 24]
        assert drive.work(session).tasks[0].permanent

    def test_a_minute_of_running_ends_the_backoff(self) -> None:
        drive, session = permanent()
        backoffs = [end(drive, session, "raises", ms) for ms in (0, 0, 59_999, 60_000, 0)]
        assert (backoffs, drive.task().failures) == ([1_000, 2_000, 4_000, 1_000, 2_000], 2)

    def test_it_is_free_at_once_when_its_session_expires(self) -> None:
        drive, _ = permanent(max_failures=1)
        for _ in range(3):
            (session,) = drive.open(100)
            assert drive.ids(session) == ["a"]
            drive.at(drive.machine.now_ms + 100)
            assert drive.task().state == "free"

    def test_a_hand_over_has_no_backoff_and_a_longer_delay_counts(self) -> None:
        drive, session = permanent()
        drive.one(ReleaseTasks(session, "p", drive.held(session)))
        assert drive.task().state == "free"
        fail(drive, session, delay_ms=600_000)
        assert drive.task().delayed_for_ms == 600_000

    def test_it_is_failing_from_the_third_failure_until_it_has_run_for_a_minute(self) -> None:
        drive, session = permanent()

        def failing(after_ms: int = 0) -> list[str]:
            return drive.machine.tasks.view("p", drive.machine.now_ms + after_ms).failing

        for _ in range(3):
            assert failing() == []
            end(drive, session, "raises")
        drive.work(session)
        assert (failing(), failing(59_999), failing(60_000)) == (["a"], ["a"], [])

    def test_a_failed_task_that_becomes_permanent_starts_again(self) -> None:
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        fail(drive, session, final=True)
        drive.one(PutTasks("p", (NewTask("a", permanent=True),)))
        assert drive.ids(session) == ["a"]

    def test_a_finish_by_id_starts_it_again_when_its_holder_has_stopped(self) -> None:
        drive, session = permanent()
        (other,) = drive.open(10**9)
        held = drive.held(session)
        drive.one(FinishTasks(None, "p", (("a", None),)))
        drive.at(5_000)
        assert (drive.ids(other), drive.task().state) == ([], "blocked")
        drive.one(ReleaseTasks(session, "p", held))
        assert drive.ids(other) == ["a"]
