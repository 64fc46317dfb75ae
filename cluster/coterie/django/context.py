"""The first argument of a task with `takes_context`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from inspect import iscoroutinefunction
from typing import Any, Protocol

from coterie.client.functions.flows import progress_of, results_for
from coterie.client.jobs import AsyncJob
from coterie.client.rpc.responses import PartCounts
from coterie.client.sync.client import Client, Job
from coterie.client.sync.mixins import run_with, run_with_async
from coterie.django.calls import Call
from coterie.django.compat import tasks
from coterie.django.results import returned_in


class CurrentFlow(Protocol):
    """The flow of which a task is a part. If it is not a part, the methods raise `RuntimeError`."""

    def values_of(self, path: str) -> list[Any]:
        """Return the return values of the successful parts with this path, in order."""

    def progress(self) -> PartCounts | None:
        """Return the numbers of its parts."""


@dataclass(frozen=True, kw_only=True)
class TaskContext(tasks.TaskContext):  # type: ignore[name-defined]  # of either package
    """Django's context, with the job of the task, and its times in UTC. A retry changes neither time.

    Attributes:
        created_at: when the task was enqueued.
        due_at: its `run_after`, or the time of its schedule, or else `created_at`.
        job: its `Job`; an `async` task awaits the methods.
        flow: the source of `results_of` and `CoterieBackend.progress`.
    """

    created_at: datetime
    due_at: datetime
    job: Any
    flow: CurrentFlow


class _FlowInCluster:
    def __init__(self, client: Client, job: int) -> None:
        self._client, self._job = client, job

    def values_of(self, path: str) -> list[Any]:
        stored = run_with(self._client, lambda inner: results_for(inner, self._job, path))
        return [returned_in(each).value for each in stored]

    def progress(self) -> PartCounts | None:
        return run_with(self._client, lambda inner: progress_of(inner, self._job, is_part=True))


class _AwaitedJob:
    """The job of an `async` task, like an `AsyncJob`. That one belongs to another event loop than the task."""

    def __init__(self, job: Job) -> None:
        self._job = job

    def __str__(self) -> str:
        return str(self._job)

    def __getattr__(self, name: str) -> Any:
        if not iscoroutinefunction(getattr(AsyncJob, name, None)):
            return getattr(self._job, name)
        return lambda *args, **kwargs: run_with_async(
            self._job, lambda inner: getattr(inner, name)(*args, **kwargs)
        )


def job_for_task(job: Job, task: Any) -> object:
    """Return the `job` of a task's context."""
    return _AwaitedJob(job) if iscoroutinefunction(task.func) else job


def context_of(client: Client, job: Job, call: Call, result: Any) -> TaskContext:
    """Return the context of a task. After an outage, its job is much newer than its enqueue."""
    created_at, due_at = job.created_at, job.due_at
    # The run of a schedule has no enqueue.
    if call.enqueued_at is not None:
        created_at = call.enqueued_at.astimezone(UTC)
        due_at = created_at if call.run_after is None else job.due_at
    own, flow = job_for_task(job, result.task), _FlowInCluster(client, job.id)
    return TaskContext(task_result=result, created_at=created_at, due_at=due_at, job=own, flow=flow)
