"""Flows of tasks: the table with which `client/functions/flows.py` expands them.

A flow is enqueued as the task `coterie.flow`, with the steps as its argument. So it has a row in the outbox, a key and a
result like any task. Its parts get their options from the settings of the worker that expands it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from asgiref.sync import sync_to_async

from coterie.api.schema.converting import convert
from coterie.client.functions.declarations import as_request
from coterie.client.functions.flows import FLOW_NAME, BaseFlow, Calls, Part, PartJob
from coterie.client.rpc.payloads import payload_of
from coterie.django import results
from coterie.django.calls import Call, bind, checked_tube, job_for
from coterie.django.compat import InvalidTask, base, normalize_json, tasks
from coterie.django.options import Config
from coterie.django.task import FlowTask, key_of, replaces


def part(task: Any, /, *args: Any, **kwargs: Any) -> Part:
    """Return a call of a task for `CoterieBackend.flow`. It has the queue and the priority of the task.

    Raises:
        InvalidTask: workers would not find the task, or it belongs to another kind of backend.
        TypeError, ValueError: an argument is not a JSON value, or the task has a key or `run_after`.
    """
    _check_task(task)
    if not isinstance(config := getattr(task.get_backend(), "config", None), Config):
        raise InvalidTask(f'the backend "{task.backend}" has no flows; use a CoterieBackend')
    checked_tube(config, task)
    if key_of(task) is not None or replaces(task) or task.run_after is not None:
        raise ValueError(
            "a part cannot have key, replace or run_after; pass them to the enqueue of its flow"
        )
    options = {"queue": task.queue_name, "priority": int(task.priority)}
    try:
        bind(task, args, kwargs)
    except TypeError:
        options["fits_signature"] = False
    return Part(task.backend, task.module_path, options, payload_of(normalize_json([args, kwargs])))


def results_of(context: Any, task: Any) -> list[Any]:
    """In a part, return the return values of a task in the same flow, in the order of the parts.

    Only successful parts have a value. Of a nested flow, only those of its last step are included.

    Args:
        context: the first argument of a task with `takes_context`.

    Raises:
        RuntimeError: the task of the context is not a part.
        ResultsNotStored: the values of the flow exceed 16 MiB, or the memory was full.
    """
    _check_task(task)
    values: list[Any] = context.flow.values_of(task.module_path)
    return values


async def aresults_of(context: Any, task: Any) -> list[Any]:
    """Do the same as `results_of`, without blocking the event loop."""
    values: list[Any] = await sync_to_async(results_of, thread_sensitive=False)(context, task)
    return values


def _check_task(task: object) -> None:
    if not isinstance(task, base.Task):
        raise TypeError(f"invalid task: {task!r}; expected a function with the decorator @task")


class Flow(BaseFlow):
    """The result of `CoterieBackend.flow`. Enqueue it, return it from a task, or use it as a part of another flow."""

    def __init__(self, backend: Any, steps: Sequence[object], always: object):
        super().__init__(backend.alias, steps, always)
        self._backend = backend

    def enqueue(
        self,
        *,
        queue_name: str = tasks.DEFAULT_TASK_QUEUE_NAME,
        priority: int = 0,
        run_after: datetime | None = None,
        key: str | None = None,
        replace: bool = False,
    ) -> Any:
        """Enqueue the flow as one task, and return its `TaskResult`. Its return value will be that of the last part.

        The options are those of `using`. They apply to that task; `priority` also to the parts that have none.

        Raises:
            InvalidTask: an option is invalid.
            ValueError: the calls have more than 64 KiB. Return such a flow from a task instead.
        """
        task = FlowTask(
            backend=self.owner,
            queue_name=queue_name,
            priority=priority,
            run_after=run_after,
            key=key,
            replace=replace,
        )
        return self._backend.enqueue(task, [self.body.encoded()], {})

    async def aenqueue(
        self,
        *,
        queue_name: str = tasks.DEFAULT_TASK_QUEUE_NAME,
        priority: int = 0,
        run_after: datetime | None = None,
        key: str | None = None,
        replace: bool = False,
    ) -> Any:
        """Do the same as `enqueue`, in a coroutine."""
        return await sync_to_async(self.enqueue)(
            queue_name=queue_name, priority=priority, run_after=run_after, key=key, replace=replace
        )


def jobs_of(
    config: Config, queue: str, priority: int, calls: Calls, *, in_group: bool
) -> Iterator[PartJob]:
    """Yield some parts of a job; see `JobsOf`.

    Args:
        queue: the queue of that job. A nested flow stays there, because it is known to have a worker.
        priority: the priority of that job, in the cluster's order. It applies to the parts that have none.
        in_group: whether that job, or one above it, has a group. It occupies the group until its parts are done, so they get none.
    """
    tube = config.tube(calls.options.get("queue", queue))
    task = results.task_in(
        config, tube, -calls.options.get("priority", 0) or priority, Call(calls.name)
    )
    for arguments in calls.arguments:
        args, kwargs = (
            ([arguments], {})
            if calls.name == FLOW_NAME
            else convert(arguments, tuple[list[Any], dict[str, Any]])
        )
        if calls.options.get("fits_signature", True):
            # If they have fitted in the web process, this worker has another version of the task.
            bind(task, args, kwargs)
        call = Call(calls.name, args, kwargs, is_part=True, in_group=in_group)
        body, settings = job_for(config, task, call)
        members = as_request(settings | {"key": None} | ({"group": None} if in_group else {}))
        yield PartJob(tube, body, {name: one for name, one in members.items() if one is not None})
