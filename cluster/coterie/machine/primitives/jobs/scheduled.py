"""The jobs that schedules have put. Such a job is a run of its schedule until it is done, given up or deleted."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Final, Protocol

from sortedcontainers import SortedList

from coterie.api import limits
from coterie.api.jobs import ScheduledBy
from coterie.api.tasks import LastRun
from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.tubes import FAILED, ID_MASK, Job

_TRIM: Final = "failed jobs of a schedule"
"""The kind of pending work that deletes the oldest failed jobs of a schedule."""


def pending_name(pool: str, task: str) -> str:
    """Return one name for the pending work of a task. No name of a pool contains a line break."""
    return f"{pool}\n{task}"


def pool_and_task(name: str) -> tuple[str, str]:
    """Undo `pending_name`."""
    pool, _, task = name.partition("\n")
    return pool, task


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
    """The jobs of schedules, by task.

    Args:
        purge: deletes the job with an id.

    Attributes:
        schedules: set by the tasks.
    """

    schedules: Schedules

    def __init__(self, core: Core, purge: Callable[[int], None]) -> None:
        self._core = core
        self._purge = purge
        # The jobs in progress.
        self._by_pool: dict[str, dict[str, dict[int, Job]]] = {}
        # Pool, task and id of the jobs that wait for these.
        self._waiting: SortedList[tuple[str, str, int]] = SortedList()
        # Pool, task and entry of the failed jobs.
        self._failed: SortedList[tuple[str, str, int]] = SortedList()
        core.settlers[_TRIM] = self._trim

    def of_pool(self, pool: str) -> Mapping[str, Mapping[int, Job]]:
        """Return the jobs in progress of a pool by task and id, in no defined order."""
        return self._by_pool.get(pool, {})

    def of_task(self, pool: str, task: str) -> Collection[Job]:
        """Return the jobs in progress of a task, in no defined order."""
        return self.of_pool(pool).get(task, {}).values()

    def first_waiting(self, pool: str, task: str) -> int | None:
        """Return the id of the oldest job that waits until a task has no job in progress."""
        *of, id = next(self._waiting.irange((pool, task)), (None, None, None))
        return id if of == [pool, task] else None

    def given_up(self, by: ScheduledBy, job: Job) -> None:
        """Report a job that is given up to its task."""
        self.schedules.given_up(by, job)
        # Not now: an atomic batch may have checked that one of the old jobs exists.
        self._core.mark_dirty(_TRIM, pending_name(by.pool, by.task))

    def _trim(self, name: str) -> None:
        """Delete the jobs of a task that have failed first, while it has too many."""
        pool, task = pool_and_task(name)
        failed = self._failed
        start, end = failed.bisect((pool, task)), failed.bisect((pool, task, math.inf))
        for _ in range(end - start - limits.FAILED_JOBS_PER_SCHEDULE_MAX):
            if self._core.interrupts(_TRIM, name):
                return
            self._purge(failed[start][2] & ID_MASK)

    def count(self, by: ScheduledBy, job: Job, sign: int) -> None:
        """Note that a job enters (1) or leaves (-1) the queue of its state."""
        if job.state == FAILED:
            (self._failed.add if sign > 0 else self._failed.remove)((by.pool, by.task, job.entry))
            return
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
