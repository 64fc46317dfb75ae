"""Views of pools and tasks."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import nsmallest
from typing import Any, Final

from msgspec import UNSET

from coterie.api.failures import MESSAGES, TASK_MESSAGES, LastError, with_message
from coterie.api.tasks import (
    BLOCKED,
    DELAYED,
    FAILED,
    FREE,
    HELD,
    OVERLAP_RULES,
    PoolSession,
    PoolSummary,
    PoolView,
    RunState,
    RunView,
    ScheduleView,
    TaskState,
    TaskView,
)
from coterie.machine.primitives.jobs.tubes import READY, Job, JobCounters
from coterie.machine.primitives.tasks.pools import Run, Task, TaskPool, TaskTiming

_FAILING_SHOWN_MAX: Final = 20


def summary_of(pool: TaskPool) -> PoolSummary:
    """Return the state of a pool in numbers."""
    return PoolSummary(**_counts(pool), session_count=len(pool.workers))


def view_of_pool(pool: TaskPool, now_ms: int) -> PoolView:
    """Return the state of a pool, without its tasks."""
    sessions = [
        PoolSession(
            session=worker.session,
            held=len(worker.held),
            share=pool.share_of(worker),
            joined_for_ms=max(0, now_ms - worker.since_ms),
            waiting=worker.session in pool.entries,
        )
        for worker in pool.workers.values()
    ]
    failing = nsmallest(_FAILING_SHOWN_MAX, pool.failing)
    return PoolView(**_counts(pool), sessions=sessions, tasks=[], failing=failing)


def _counts(pool: TaskPool) -> dict[str, Any]:
    return {
        "pool": pool.name,
        "cap": pool.cap or None,
        "give_back": pool.give_back,
        "task_count": len(pool.tasks),
        "run_count": len(pool.runs),
        "free_count": pool.counts[FREE],
        "delayed_count": pool.counts[DELAYED],
        "failed_count": pool.counts[FAILED],
        "share": pool.share,
        "principal": pool.principal or UNSET,
    }


def view_of_task(task: Task, jobs: Sequence[Job], now_ms: int) -> TaskView:
    """Return the state of a task with its runs, including its jobs that are in progress."""
    timing = task.timing
    slot = None if timing is None else timing.slot
    runs = [_view_of_run(run, now_ms) for run in task.runs]
    runs += [_view_of_job(job, now_ms) for job in jobs]
    held = next((run for run in runs if run.state == HELD), None)
    return TaskView(
        id=task.id,
        state=_state(runs, timing),
        data=task.data,
        is_text=task.is_text,
        holder=None if held is None else held.holder,
        token=None if held is None else held.token,
        held_for_ms=None if held is None else held.held_for_ms,
        runs=runs,
        schedule=None if timing is None else _view_of_schedule(timing),
        next_slot_ms=None if slot is None else slot.slot_ms,
        next_due_ms=None if slot is None else slot.due_ms,
        buffered_slot_ms=None if timing is None else timing.buffered_ms,
        fired=0 if timing is None else timing.fired,
        skipped=0 if timing is None else timing.skipped,
        missed=0 if timing is None else timing.missed,
        attempts=runs[0].attempts if runs else 0,
        failures=runs[0].failures if runs else 0,
        max_failures=task.max_failures,
        last_error=_last_error(task),
        worker_count=task.pool.workers_for(task.id),
        last_run=task.last_run,
        job=task.job,
        principal=task.principal or UNSET,
    )


def _state(runs: list[RunView], timing: TaskTiming | None) -> TaskState:
    """Return the first of these states that one of the runs is in, else that of the schedule."""
    states = {run.state for run in runs}
    for state in (HELD, FREE, DELAYED, FAILED):
        if state in states:
            return state
    if timing is not None and timing.paused:
        return "paused"
    if states:
        return BLOCKED
    return "over" if timing is not None and timing.is_over else "scheduled"


def _view_of_run(run: Run, now_ms: int) -> RunView:
    is_held = run.state == HELD
    return RunView(
        state=run.state,
        slot_ms=run.slot_ms,
        holder=run.session,
        token=run.token if is_held else None,
        held_for_ms=max(0, now_ms - run.since_ms) if is_held else None,
        delayed_for_ms=max(0, run.deadline_ms - now_ms) if run.state == DELAYED else None,
        attempts=run.attempts,
        failures=run.failures,
    )


def _view_of_job(job: Job, now_ms: int) -> RunView:
    reservation, past = job.reservation, job.history or JobCounters()
    state: RunState = HELD if reservation else FREE if job.state == READY else DELAYED
    return RunView(
        state=state,
        slot_ms=None if job.schedule is None else job.schedule.slot_ms,
        holder=None if reservation is None else reservation.session,
        token=None,
        held_for_ms=None if reservation is None else max(0, now_ms - reservation.since_ms),
        delayed_for_ms=max(0, job.rank - now_ms) if state == DELAYED else None,
        attempts=past.attempts,
        failures=past.failures,
        job=job.id,
    )


def _view_of_schedule(timing: TaskTiming) -> ScheduleView:
    schedule = timing.schedule
    return ScheduleView(
        every_ms=schedule.every_ms or None,
        start_ms=schedule.start_ms or None,
        cron=schedule.cron or None,
        timezone=schedule.timezone or None,
        overlap=OVERLAP_RULES[schedule.overlap],
        catchup_window_ms=schedule.window_ms or (timing.slot.catchup_ms if timing.slot else 0),
        jitter_ms=schedule.jitter_ms,
        paused=timing.paused,
    )


def _last_error(task: Task) -> LastError | None:
    error = task.last_error
    # A worker can report the code of a refusal too, which is then not about the job of this schedule.
    return with_message(error, MESSAGES if error and error.worker else TASK_MESSAGES)
