"""The parts of a worker that an app, Django and the worker commands supply. `client.worker` has the defaults."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from coterie.api.limits import JOBS_AHEAD_MAX
from coterie.client.jobs import AsyncJob
from coterie.client.rpc.connection import Connection
from coterie.client.workers.calls import Plan
from coterie.client.workers.supervisor import Supervisor


class Running(NamedTuple):
    """A worker that runs, as its `Delegate` sees it.

    Attributes:
        set_concurrency: changes the number of jobs at the same time; it can be 0.
        is_stopping: returns whether the worker was stopped, or interrupts its functions.
    """

    supervisor: Supervisor
    connection: Connection
    concurrency: int
    set_concurrency: Callable[[int], None]
    is_stopping: Callable[[], bool]


class Delegate(Protocol):
    """Runs the handlers of a worker elsewhere; see `launcher/children/`."""

    def start(self, worker: Running) -> None:
        """Begin, before the worker takes its first job."""

    async def run(self, job: AsyncJob) -> object:
        """Handle a job, and return how its function has ended."""

    async def give_up(self, job: AsyncJob, error: BaseException) -> None:
        """Call `on_give_up` for a job that has failed with this error."""

    def forget(self, job: AsyncJob) -> None:
        """Note that `give_up` will not be called for this attempt, unless it has been."""


@dataclass
class Setup:
    """What a worker does with its jobs. Change it only before `run`.

    Attributes:
        plan_of: selects the handler and the options of a job. It is called in the event loop, and must not raise.
        limited_threads: the names of the plain functions that have a time limit. Without a delegate, `run` warns of them.
        new_context: returns the context variables of a job; by default, a copy of those of `run`.
        preparations: `run` calls them in a thread before it takes the first job; a stop does not wait for them. If one
            raises the error of an outage, the worker logs the outage, and calls it again.
        max_jobs: `run` returns after this number of attempts. Unlike after `stop`, errors still count as failures.
        is_burst: likewise, `run` returns when no job is ready or in progress.
        prefetch: the highest number of jobs that wait in the worker; see `prefetch.py`.
        logs_each_job: log a line at the end of each attempt. Otherwise, only errors and interruptions have one.
    """

    plan_of: Callable[[AsyncJob], Plan]
    limited_threads: Sequence[str] = ()
    new_context: Callable[[], Context] = copy_context
    preparations: list[Callable[[], object]] = field(default_factory=list)
    delegate: Delegate | None = None
    max_jobs: int = sys.maxsize
    is_burst: bool = False
    prefetch: int = JOBS_AHEAD_MAX
    logs_each_job: bool = False

    def limit(
        self, *, max_jobs: int | None = None, burst: bool = False, prefetch: int | None = None
    ) -> None:
        """Apply the options of a worker or a command, or raise `ValueError`."""
        if prefetch is not None:
            if type(prefetch) is not int or not 0 <= prefetch <= JOBS_AHEAD_MAX:
                raise ValueError(f"invalid prefetch: {prefetch!r}; use 0 to {JOBS_AHEAD_MAX}")
            self.prefetch = prefetch
        if max_jobs is not None:
            if max_jobs < 1:
                raise ValueError(f"invalid maximum of attempts: {max_jobs}; use 1 or more")
            self.max_jobs = max_jobs
        self.is_burst |= burst
