"""The runs of schedules. A run is a job, and is in progress until that job is done, given up or deleted.

Two things can wait for the end of a run: a failed job that was retried by hand, and a buffered run. They start in this
order, one at a time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import asdict

from coterie.api.failures import LastError
from coterie.api.jobs import DuplicateKey, PutJob
from coterie.api.limits import RUNS_PER_SCHEDULE_MAX
from coterie.api.schedules import ALLOW, BUFFER, LastRun, ScheduleRan
from coterie.api.schema.base import Refusal
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.events import Event
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.jobs.tubes import RETRYING, TIMED, Job
from coterie.machine.primitives.schedules.records import KIND, Schedule


class Runs:
    """Puts the jobs of schedules, and records their outcomes."""

    def __init__(self, core: Core, jobs: Jobs, schedules: Mapping[str, Schedule]) -> None:
        self._core = core
        self._jobs = jobs
        self._index = jobs.store.scheduled
        self._schedules = schedules
        self._index.schedules = self

    def of(self, name: str) -> list[Job]:
        """Return the jobs of a schedule that are in progress, oldest first."""
        return sorted(self._index.in_progress(name), key=lambda job: job.id)

    def due(self, schedule: Schedule, due_at_ms: int) -> None:
        """Start the run of a due time unless the schedule is paused, and note whether an earlier run prevents that."""
        if schedule.paused:
            self.skip(schedule, due_at_ms)
            return
        ran = self.fire(schedule, due_at_ms)
        schedule.is_blocked = ran.run == "buffered" or ran.reason in {"overlap", DuplicateKey.code}

    def fire(self, schedule: Schedule, due_at_ms: int) -> ScheduleRan:
        """Start a run for a due time, subject to the overlap rule.

        This also ends the backoff of a run, which would otherwise stop the schedule long after an outage. After the
        death of a worker, the backoff stays: it keeps a job that kills its worker apart from its neighbours.
        """
        jobs, overlap = self.of(schedule.name), schedule.timing.overlap
        schedule.has_failed = False
        for job in self._core.budget.some(jobs):
            if job.state == RETRYING and not job.counters.deaths:
                self._jobs.store.end_delay(job)
        if len(jobs) < (RUNS_PER_SCHEDULE_MAX if overlap == ALLOW else 1):
            return self._put(schedule, due_at_ms)
        if overlap == BUFFER and schedule.buffered_ms is None:
            schedule.buffered_ms = due_at_ms
            self._emit("buffered", schedule, due_at_ms)
            return ScheduleRan(schedule.name, "buffered")
        return self.skip(schedule, due_at_ms)

    def run_now(self, schedule: Schedule) -> ScheduleRan:
        """End the delay of the oldest delayed or retrying job of a schedule, or else start a run that is due now."""
        jobs = self.of(schedule.name)
        self._core.budget.spend(len(jobs) // 4)
        if (job := next((job for job in jobs if job.state in TIMED), None)) is None:
            return self.fire(schedule, self._core.wall_ms)
        self._jobs.store.end_delay(job)
        return ScheduleRan(schedule.name, "started", job.id)

    def start_next(self, name: str) -> None:
        """Start the retried job or the buffered run that waits, unless another run is in progress."""
        store, schedule = self._jobs.store, self._schedules.get(name)
        if self._index.in_progress(name):
            return
        if (waiting := self._index.first_waiting(name)) is not None:
            store.end_delay(store.jobs[waiting])
        elif schedule is not None and schedule.buffered_ms is not None and not schedule.paused:
            due_at_ms, schedule.buffered_ms = schedule.buffered_ms, None
            self._put(schedule, due_at_ms)

    def _put(self, schedule: Schedule, due_at_ms: int) -> ScheduleRan:
        """Put the job of a due time. If it is refused, the run has failed, unless another job only has its key."""
        core, name = self._core, schedule.name
        core.budget.spend(15)
        command = PutJob(**asdict(schedule.next_job), at_ms=due_at_ms)
        put = self._jobs.put_for(schedule.principal, command, name)
        if not isinstance(put, Refusal):
            schedule.fired += 1
            schedule.is_blocked = False
            core.tallies.count(KIND, name, "fired")
            self._emit("fired", schedule, due_at_ms, ("job", put.job))
            return ScheduleRan(name, "started", put.job)
        if not isinstance(put, DuplicateKey):
            self._count_failure(schedule, LastError(put.code, "", None, core.wall_ms))
            schedule.has_failed = True
        return self.skip(schedule, due_at_ms, put.code)

    def skip(self, schedule: Schedule, due_at_ms: int, error: str | None = None) -> ScheduleRan:
        """Count a due time that puts no job. `error` is the code with which its job was refused."""
        schedule.skipped += 1
        self._core.tallies.count(KIND, schedule.name, "skipped")
        self._emit("skipped", schedule, due_at_ms, *([("error", error)] if error else []))
        return ScheduleRan(schedule.name, "skipped", reason=error or "overlap")

    def _count_failure(self, schedule: Schedule, error: LastError | None) -> None:
        self._core.tallies.count(KIND, schedule.name, "failed")
        schedule.failures += not schedule.paused
        with self._core.accounts.changing(schedule):
            schedule.last_error = error

    def _emit(self, what: str, schedule: Schedule, due_at_ms: int, *more: tuple[str, Any]) -> None:
        self._core.events.append(
            Event(what, KIND, schedule.name, more=(("due_at_ms", due_at_ms), *more))
        )

    # The interface `jobs.scheduled.Schedules`.

    def attempt_ended(self, name: str, run: LastRun, job: Job) -> None:
        """Make an attempt the last run of its schedule."""
        if (schedule := self._schedules.get(name)) is None:
            return
        core = self._core
        core.budget.spend(10)
        schedule.last_run = run
        core.tallies.add_run(name, run)
        if run.result == "finished":
            core.tallies.count(KIND, name, "finished")
            schedule.failures, schedule.has_failed = 0, False
        elif run.result == "failed":
            self._count_failure(schedule, job.counters.last_error)

    def given_up(self, name: str, job: Job) -> None:
        """Mark a schedule as failed until its next due time."""
        if (schedule := self._schedules.get(name)) is not None:
            schedule.has_failed = True
            error = [("error", job.error_type)] if job.error_type else []
            self._emit("failed", schedule, job.due_at_ms, ("job", job.id), *error)

    def is_busy(self, name: str) -> bool:
        """Return whether a schedule has a job in progress, and does not allow another one."""
        schedule = self._schedules.get(name)
        return bool(schedule and schedule.timing.overlap != ALLOW and self._index.in_progress(name))

    def idle(self, name: str) -> None:
        """Call `start_next` after the current action, which may have checked for room or a key."""
        schedule = self._schedules.get(name)
        if (schedule and schedule.buffered_ms is not None) or self._index.first_waiting(name):
            self._core.mark_dirty(KIND, name)
