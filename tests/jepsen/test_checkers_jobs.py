"""Checkers for jobs and tasks."""

from __future__ import annotations

from typing import Any

import pytest

from jepsen.checkers.jobs import Jobs
from jepsen.checkers.tasks import Tasks
from tests.jepsen.builder import HistoryBuilder

JOBS, TASKS = Jobs(), Tasks()


def put(history: HistoryBuilder, job: int, **more: Any) -> None:
    """Put a job."""
    history.did("job.put", "t", {"body": f"b{job}", **more}, job=job, state="ready")


def reserve(
    history: HistoryBuilder, job: int, token: int, body: str | None = None, **more: Any
) -> None:
    """Reserve a job."""
    given = {"job": job, "body": body or f"b{job}", "token": token, "ttr_ms": 10_000}
    history.did("job.reserve", "t", more, jobs=[given])


def operate(history: HistoryBuilder, verb: str, job: int, token: int = 0, **answer: Any) -> None:
    """Perform an operation on a job."""
    history.did(f"job.{verb}", "t", {"job": job, "token": token}, **answer)


def listed(history: HistoryBuilder, *jobs: int) -> None:
    """List all remaining jobs."""
    left = [{"job": job, "body": f"b{job}", "state": "ready"} for job in jobs]
    history.did("job.list", "t", jobs=left)


def test_valid_histories_of_jobs_are_accepted() -> None:
    """Jobs that are finished, reserved twice in succession, cancelled, remaining, or lost before
    they were put.
    """
    history = HistoryBuilder()
    for job in range(1, 5):
        put(history, job)
    history.lose(history.begin("job.put", "t", body="b5"))
    reserve(history, 1, 10)
    operate(history, "touch", 1, 10)
    operate(history, "delete", 1, 10)
    reserve(history, 2, 11)
    operate(history, "release", 2, 11)
    reserve(history, 2, 12)
    history.was_refused("job.delete", "t", "stale_token", job=2, token=11)
    operate(history, "delete", 2, 12)
    operate(history, "cancel", 3, cancelled=True)
    operate(history, "cancel", 3, cancelled=False)
    reserve(history, 5, 13)
    history.lose(history.begin("job.delete", "t", job=5, token=13))
    history.was_refused("job.read", "t", "job_not_found", job=1)
    listed(history, 4)
    verdict = JOBS.check(history.lines)
    assert verdict.passed, verdict
    assert "4 acknowledged puts" in verdict.summary


def test_a_reservation_that_may_have_expired_has_no_holder() -> None:
    """After the TTR, another worker may get the job; a touch extends the time."""
    for touches, valid in ((False, True), (True, False)):
        history = HistoryBuilder()
        put(history, 1)
        reserve(history, 1, 10)
        history.wait(9_000)
        if touches:
            operate(history, "touch", 1, 10)
        history.wait(3_000)
        reserve(history, 1, 11)
        assert JOBS.check(history.lines).valid is valid


def bad_jobs() -> dict[str, HistoryBuilder]:
    """Return a history for each violation by jobs."""
    stories: dict[str, HistoryBuilder] = {}

    def new(name: str, **more: Any) -> HistoryBuilder:
        history = stories[name] = HistoryBuilder()
        put(history, 1, **more)
        return history

    listed(new("lost"))
    history = new("given to two at a time")
    reserve(history, 1, 10)
    reserve(history, 1, 11)
    history = new("too early", delay_ms=1_000)
    reserve(history, 1, 10)
    history = new("too early after a release")
    reserve(history, 1, 10)
    history.did("job.release", "t", {"job": 1, "token": 10, "delay_ms": 1_000})
    reserve(history, 1, 11)
    history = new("given out after its end")
    reserve(history, 1, 10)
    operate(history, "delete", 1, 10)
    reserve(history, 1, 11)
    history = new("given out after it was cancelled")
    operate(history, "cancel", 1, cancelled=True)
    reserve(history, 1, 11)
    history = new("ended twice")
    reserve(history, 1, 10)
    operate(history, "delete", 1, 10)
    operate(history, "cancel", 1, cancelled=True)
    history = new("a late token does something")
    reserve(history, 1, 10)
    operate(history, "release", 1, 10)
    reserve(history, 1, 11)
    operate(history, "delete", 1, 10)
    history = new("cancelled while somebody has it")
    reserve(history, 1, 10)
    operate(history, "cancel", 1, cancelled=True)
    history = new("there after its end")
    operate(history, "cancel", 1, cancelled=True)
    operate(history, "read", 1, body="b1", state="ready")
    history = new("two jobs of one put")
    reserve(history, 2, 10, "b1")
    history = new("a body that nobody put")
    reserve(history, 2, 10, "b2")
    return stories


@pytest.mark.parametrize("name", list(bad_jobs()))
def test_jobs_that_are_wrong_are_found(name: str) -> None:
    """With a short counterexample."""
    verdict = JOBS.check(bad_jobs()[name].lines)
    assert verdict.valid is False, verdict
    assert 0 < len(verdict.counterexample) <= 6


def test_a_retry_ends_a_delay_only_if_it_names_the_job_or_its_state() -> None:
    for selector, ends in (
        ({"ids": [1]}, True),
        ({"state": "delayed"}, True),
        ({"ids": [2]}, False),
        ({"state": "failed"}, False),
    ):
        history = HistoryBuilder()
        put(history, 1, delay_ms=1_000)
        history.did("job.retry", "t", selector, retried=1)
        reserve(history, 1, 10)
        assert JOBS.check(history.lines).passed == ends


# Tasks.

EVERY = {"every_ms": 1_000, "overlap": "skip"}
TWO_RUNS = [{"job": 1, "due_at_ms": 1_000}, {"job": 2, "due_at_ms": 2_000}]


def pool() -> HistoryBuilder:
    """Create a pool with two workers and two tasks."""
    history = HistoryBuilder()
    for name in ("a", "b"):
        history.session(name, 60_000)
    tasks = [{"id": "x"}, {"id": "y"}]
    history.did("task.put", "p", {"tasks": tasks})
    return history


def work(
    history: HistoryBuilder,
    session: str,
    *tasks: tuple[str, int],
    share: int = 3,
) -> None:
    """Request work."""
    given = [{"id": id, "token": token} for id, token in tasks]
    history.did("task.work", "p", {"session": session}, share=share, tasks=given, given_back=[])


def finish(history: HistoryBuilder, session: str, id: str, token: int) -> None:
    """Finish a task."""
    tasks = [{"id": id, "token": token}]
    history.did("task.finish", "p", {"session": session, "tasks": tasks}, finished=[id], refused=[])


def read(
    history: HistoryBuilder, held: tuple[int, ...], shares: tuple[int, ...], tasks: int
) -> None:
    """Read the pool."""
    sessions = [
        {"session": name, "held": one, "share": share}
        for name, one, share in zip("ab", held, shares, strict=True)
    ]
    history.did(
        "task.read",
        "p",
        sessions=sessions,
        share=shares[0],
        free_count=tasks - sum(held),
        task_count=tasks,
    )


def clock(
    history: HistoryBuilder, fired: int, missed: int, next_ms: int | None, **more: Any
) -> None:
    """Read the schedule."""
    view = {**EVERY, "fired": fired, "skipped": 0, "missed": missed, "next_due_at_ms": next_ms}
    history.did("schedule.read", "tick", **view | more)


def test_work_that_moves_between_workers_is_valid() -> None:
    """Tasks are held, reported again, released, held by another worker, and finished."""
    history = pool()
    work(history, "a", ("x", 5), ("y", 6))
    work(history, "a", ("x", 5))
    work(history, "b", ("y", 7))
    finish(history, "a", "x", 5)
    finish(history, "b", "y", 7)
    read(history, (0, 1), (1, 1), 1)
    verdict = TASKS.check(history.lines)
    assert verdict.passed, verdict


def bad_tasks() -> dict[str, HistoryBuilder]:
    """Return a history for each violation by tasks."""
    stories: dict[str, HistoryBuilder] = {}

    def new(name: str) -> HistoryBuilder:
        history = stories[name] = pool()
        return history

    history = new("two workers")
    work(history, "a", ("x", 5))
    work(history, "b", ("x", 6))
    clock(new("two due times at a time"), 3, 0, 5_000, runs=TWO_RUNS)
    history = new("done twice")
    work(history, "a", ("x", 5))
    finish(history, "a", "x", 5)
    finish(history, "a", "x", 5)
    history = new("held after it was done")
    work(history, "a", ("x", 5))
    finish(history, "a", "x", 5)
    work(history, "a", ("x", 5))
    work(new("nobody put it"), "a", ("z", 5))
    clock(new("no due time"), 3, 0, 5_000, runs=[{"job": 1, "due_at_ms": 1_500}])
    work(new("more than a share"), "a", ("x", 5), ("y", 6), share=1)
    read(new("shares differ"), (0, 0), (1, 3), 4)
    read(new("a share too large"), (0, 0), (2, 2), 2)
    history = new("a read that does not add up")
    history.did(
        "task.read",
        "p",
        sessions=[{"session": "a", "held": 1, "share": 2}],
        free_count=2,
    )
    history = new("due times counted down")
    work(history, "a", ("x", 5))
    clock(history, 3, 0, None)
    clock(history, 2, 0, None)
    return stories


@pytest.mark.parametrize("name", list(bad_tasks()))
def test_tasks_that_are_wrong_are_found(name: str) -> None:
    """With a short counterexample."""
    verdict = TASKS.check(bad_tasks()[name].lines)
    assert verdict.valid is False, verdict
    assert 0 < len(verdict.counterexample) <= 4


def test_runs_may_overlap() -> None:
    """If the schedule allows it."""
    history = pool()
    work(history, "a", ("x", 5))
    clock(history, 3, 0, 5_000, overlap="allow", runs=TWO_RUNS)
    assert TASKS.check(history.lines).passed


def test_every_due_time_is_counted_once() -> None:
    """Started, missed or buffered; while the next due time is unknown, nothing is judged."""
    history = pool()
    work(history, "a", ("x", 5))
    clock(history, 3, 0, 5_000)
    clock(history, 4, 0, None)
    clock(history, 5, 0, 7_000)
    clock(history, 5, 2, 10_000, buffered_due_at_ms=9_000)
    verdict = TASKS.check(history.lines)
    assert verdict.passed, verdict
    assert "5 due times counted" in verdict.summary


@pytest.mark.parametrize("fired", [3, 5], ids=["left out", "twice"])
def test_a_due_time_left_out_or_run_twice_is_found(fired: int) -> None:
    """Between two reads."""
    history = pool()
    work(history, "a", ("x", 5))
    clock(history, 3, 0, 5_000)
    clock(history, fired, 0, 6_000)
    verdict = TASKS.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


def test_a_schedule_that_was_touched_is_not_counted() -> None:
    """A pause intentionally omits due times."""
    history = pool()
    work(history, "a", ("x", 5))
    clock(history, 3, 0, 5_000)
    history.did("schedule.set", "tick", {"paused": True})
    clock(history, 3, 0, 9_000)
    assert TASKS.check(history.lines).passed


@pytest.mark.parametrize(
    ("missed", "next_ms", "later_ms", "passes"),
    [
        (0, 86_000, 0, True),
        (1_016, 201_000, 0, True),
        (0, 201_000, 0, False),
        (0, 86_000, 60_000, False),
    ],
    ids=["set back", "forward and back", "one due time is lost", "long after the fault"],
)
def test_a_schedule_goes_back_only_with_the_clock(
    missed: int, next_ms: int, later_ms: int, passes: bool
) -> None:
    history = pool()
    work(history, "a", ("x", 5))
    history.fact("wall-strobe", phase="begin")
    history.fact("wall-strobe", phase="end")
    history.wait(later_ms)
    clock(history, 3, 0, 200_000)
    clock(history, 3, missed, next_ms)
    assert TASKS.check(history.lines).passed is passes
