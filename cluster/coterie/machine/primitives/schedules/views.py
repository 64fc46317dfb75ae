"""Views of schedules."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec import UNSET

from coterie.api import limits
from coterie.api.failures import MESSAGES, SCHEDULE_MESSAGES, with_message
from coterie.api.jobs import STATES
from coterie.api.schedules import OVERLAP_RULES, RunView, ScheduleState
from coterie.machine.kernel.outages import Outages
from coterie.machine.primitives.jobs.flows import Flow, Flows
from coterie.machine.primitives.jobs.tubes import (
    DELAYED,
    READY,
    RESERVED,
    RETRYING,
    Job,
    JobCounters,
)
from coterie.machine.primitives.schedules.records import Schedule

_BY_JOB: Final[dict[int, ScheduleState]] = {
    RESERVED: "running",
    READY: "ready",
    RETRYING: "retrying",
    DELAYED: "delayed",
}
"""The state of a schedule by that of its job. With several jobs, the first match counts."""


def members_of(
    schedule: Schedule, jobs: Sequence[Job], flows: Flows, outages: Outages, now_ms: int
) -> dict[str, Any]:
    """Return the members of a `ScheduleSummary`, given the jobs that are in progress."""
    timing, due_time, error = schedule.timing, schedule.due_time, schedule.last_error
    jobs = jobs[: limits.RUNS_PER_SCHEDULE_MAX]
    return {
        "name": schedule.name,
        "state": _state(schedule, jobs),
        "every_ms": timing.every_ms or None,
        "start_ms": timing.start_ms or None,
        "cron": timing.cron or None,
        "timezone": timing.timezone or None,
        "overlap": OVERLAP_RULES[timing.overlap],
        "catchup_window_ms": timing.window_ms or (due_time.catchup_ms if due_time else 0),
        "jitter_ms": timing.jitter_ms,
        "paused": schedule.paused,
        "job": schedule.job,
        "next_due_at_ms": None if due_time is None else due_time.due_at_ms,
        "next_run_at_ms": None if due_time is None else due_time.run_at_ms,
        "buffered_due_at_ms": schedule.buffered_ms,
        "runs": [_view_of_run(job, flows.started(job.id), outages, now_ms) for job in jobs],
        "fired": schedule.fired,
        "skipped": schedule.skipped,
        "missed": schedule.missed,
        "failures": schedule.failures,
        "failing": schedule.is_failing,
        # A worker can report the code of a refusal too, which is then not about the job of this schedule.
        "last_error": with_message(
            error, MESSAGES if error and error.worker else SCHEDULE_MESSAGES
        ),
        "last_run": schedule.last_run,
        "principal": schedule.principal or UNSET,
    }


def _state(schedule: Schedule, jobs: Sequence[Job]) -> ScheduleState:
    for state, name in _BY_JOB.items():
        if any(job.state == state for job in jobs):
            return name
    if schedule.paused:
        return "paused"
    if schedule.has_failed:
        return "failed"
    return "over" if schedule.is_over else "scheduled"


def _view_of_run(job: Job, flow: Flow | None, outages: Outages, now_ms: int) -> RunView:
    reservation, past = job.reservation, job.history or JobCounters()
    return RunView(
        job=job.id,
        state=STATES[job.state],
        due_at_ms=job.due_at_ms,
        attempts=past.attempts,
        failures=past.failures,
        reserved_for_ms=None
        if reservation is None
        else outages.age_ms(reservation.since_ms, now_ms),
        cancel_requested=reservation is not None and reservation.cancel_requested,
        parts=None if flow is None else flow.counts,
    )
