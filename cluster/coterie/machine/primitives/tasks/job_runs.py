"""Runs that are jobs. A schedule with a `job` has a run until that job is done, given up or deleted.

The job is the only record of a run in progress. Only a run that was given up is a `Run` of the pool.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import asdict, replace

from coterie.api.failures import LastError
from coterie.api.jobs import DuplicateKey, PutJob, Retry, ScheduledBy
from coterie.api.schema.base import Refusal
from coterie.api.tasks import ALLOW, FAILED, LastRun
from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.jobs.tubes import DELAYED, Job
from coterie.machine.primitives.tasks.pools import KIND, Task, TaskPool
from coterie.machine.primitives.tasks.runs import Runs

_BUFFERED = "buffered slot"
"""The kind of the hand-over that starts a retried job or a buffered slot. Its name is the pool and the task, in two lines."""


class JobRuns:
    """Puts the jobs of schedules, and records their outcomes in their tasks.

    Args:
        start_buffered: starts the buffered slot of a task if it may start now.
    """

    def __init__(
        self,
        core: Core,
        jobs: Jobs,
        pools: Mapping[str, TaskPool],
        runs: Runs,
        start_buffered: Callable[[Task], None],
    ) -> None:
        self._core = core
        self._jobs = jobs
        self._pools = pools
        self._runs = runs
        self._start_buffered = start_buffered
        jobs.store.scheduled.schedules = self
        core.settlers[_BUFFERED] = self._settle

    def count(self, task: Task) -> int:
        """Return the number of jobs of a task that are in progress."""
        return len(self._jobs.store.scheduled.of_task(task.pool.name, task.id))

    def has_work(self, task: Task) -> bool:
        """Return whether a task has a job in progress, or the start of its buffered slot is pending."""
        key = _BUFFERED, f"{task.pool.name}\n{task.id}"
        return bool(self.count(task)) or key in self._core.pending

    def of(self, task: Task) -> list[Job]:
        """Return the jobs of a task that are in progress, oldest first."""
        jobs = self._jobs.store.scheduled.of_task(task.pool.name, task.id)
        return sorted(jobs, key=lambda job: job.id)

    def put(self, task: Task, slot_ms: int) -> Refusal | None:
        """Put the job of a slot, or return the refusal. The run has then failed, unless it only overlaps."""
        template = task.job
        assert template is not None
        self._core.budget.spend(15)
        body, is_text = (task.id.encode(), True) if task.data is None else (task.data, task.is_text)
        retry = template.retry or Retry()
        if task.max_failures and retry.max_failures is None:
            template = replace(template, retry=replace(retry, max_failures=task.max_failures))
        template = replace(template, name=template.name or task.id)
        command = PutJob(body=body, is_text=is_text, **asdict(template))
        by = ScheduledBy(task.pool.name, task.id, slot_ms)
        refusal = self._jobs.put_for(task.principal, command, by)
        overlaps = isinstance(refusal, DuplicateKey) and refusal.state != "buried"
        if refusal is not None and not overlaps:
            core = self._core
            with core.accounts.changing(task):
                task.last_error = LastError(refusal.code, "", None, core.wall_ms)
            core.tallies.count(KIND, by.pool, "failed")
            self._end_failed(task)
            self._runs.add_failed(task, slot_ms, 1, 1)
        return refusal

    def retry_now(self, task: Task) -> bool:
        """End the backoff of the oldest delayed job of a task. Return False if there is none."""
        self._core.budget.spend(self.count(task) // 4)
        job = next((job for job in self.of(task) if job.state == DELAYED), None)
        if job is not None:
            self._jobs.store.end_delay(job)
        return job is not None

    def start_buffered_later(self, pool: str, task: str) -> None:
        """Start a buffered slot after the current action, which may have checked for room or a key."""
        self._core.mark_dirty(_BUFFERED, f"{pool}\n{task}")

    def _settle(self, name: str) -> None:
        pool, _, id = name.partition("\n")
        store = self._jobs.store
        if store.scheduled.of_task(pool, id):
            return
        if (waiting := store.scheduled.first_waiting(pool, id)) is not None:
            store.end_delay(store.jobs[waiting])
        elif (task := self._task(pool, id)) is not None:
            self._start_buffered(task)

    def _task(self, pool: str, id: str) -> Task | None:
        """Return a task if it exists and has a schedule."""
        task = self._pools[pool].tasks.get(id) if pool in self._pools else None
        return None if task is None or task.timing is None else task

    # The interface `Schedules`.

    def attempt_ended(self, by: ScheduledBy, run: LastRun, job: Job) -> None:
        """Make an attempt the last run of its task."""
        if (task := self._task(by.pool, by.task)) is None:
            return
        core = self._core
        core.budget.spend(10)
        task.last_run = run
        core.tallies.add_run(by.pool, by.task, run)
        if run.result in {"finished", "failed"}:
            core.tallies.count(KIND, by.pool, run.result)
        if run.result == "finished":
            self._end_failed(task)
        elif run.result == "failed":
            with core.accounts.changing(task):
                task.last_error = job.counters.last_error

    def given_up(self, by: ScheduledBy, job: Job) -> None:
        """Give a task a failed run, which stays until its next slot."""
        if (task := self._task(by.pool, by.task)) is not None:
            self._core.budget.spend(10)
            self._end_failed(task)
            self._runs.add_failed(task, by.slot_ms, job.counters.attempts, job.counters.failures)

    def is_busy(self, by: ScheduledBy) -> bool:
        """Return whether a task has a job in progress, and does not allow another one."""
        task = self._task(by.pool, by.task)
        timing = None if task is None else task.timing
        return bool(task and timing and timing.schedule.overlap != ALLOW and self.count(task))

    def idle(self, by: ScheduledBy) -> None:
        """Start the next retried job or the buffered slot of a task, if it has one."""
        task = self._task(by.pool, by.task)
        is_buffered = task and task.timing and task.timing.buffered_ms is not None
        if is_buffered or self._jobs.store.scheduled.first_waiting(by.pool, by.task):
            self.start_buffered_later(by.pool, by.task)

    def _end_failed(self, task: Task) -> None:
        for run in [run for run in task.runs if run.state == FAILED]:
            self._runs.end(run, "replaced")
