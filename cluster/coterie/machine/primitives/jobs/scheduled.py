"""The jobs that schedules have put. Such a job is a run of its schedule until it is done, given up or deleted."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol

from sortedcontainers import SortedList

from coterie.api.jobs import ScheduledBy
from coterie.api.tasks import LastRun
from coterie.machine.primitives.jobs.tubes import Job


class Schedules(Protocol):
    """The part of the tasks that follows their jobs. The task of a job may not exist any more."""

    def attempt_ended(self, by: ScheduledBy, run: LastRun, job: Job) -> None:
        """Note the end of an attempt. If it has failed, the job has its error."""

    def given_up(self, by: ScheduledBy, job: Job) -> None:
        """Note that a job is given up."""

    def is_busy(self, by: ScheduledBy) -> bool:
        """Return whether a task has a job in progress that another one must not overlap."""

    def idle(self, by: ScheduledBy) -> None:
        """Note that a task has no job in progress. The job may only be between two states."""


class ScheduledJobs:
    """The jobs of schedules that are in progress.

    Attributes:
        schedules: set by the tasks.
    """

    schedules: Schedules

    def __init__(self) -> None:
        self._by_pool: dict[str, dict[str, dict[int, Job]]] = {}
        # Pool, task and id of the jobs that wait for these.
        self._waiting: SortedList[tuple[str, str, int]] = SortedList()

    def of_pool(self, pool: str) -> Mapping[str, Mapping[int, Job]]:
        """Return the jobs of a pool by task and id, in no defined order."""
        return self._by_pool.get(pool, {})

    def of_task(self, pool: str, task: str) -> Collection[Job]:
        """Return the jobs of a task, in no defined order."""
        return self.of_pool(pool).get(task, {}).values()

    def first_waiting(self, pool: str, task: str) -> int | None:
        """Return the id of the oldest job that waits until a task has no job in progress."""
        *of, id = next(self._waiting.irange((pool, task)), (None, None, None))
        return id if of == [pool, task] else None

    def count(self, by: ScheduledBy, job: Job, sign: int) -> None:
        """Note that a job in progress enters (1) or leaves (-1) the queue of its state."""
        if job.history is not None and job.history.waits_for_run:
            (self._waiting.add if sign > 0 else self._waiting.remove)((by.pool, by.task, job.id))
            return
        if sign > 0:
            self._by_pool.setdefault(by.pool, {}).setdefault(by.task, {})[job.id] = job
            return
        tasks = self._by_pool[by.pool]
        del tasks[by.task][job.id]
        if not tasks[by.task]:
            del tasks[by.task]
            if not tasks:
                del self._by_pool[by.pool]
            self.schedules.idle(by)
