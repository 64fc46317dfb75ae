"""Make Django's `TaskResult` from a job, and the result of a job from a return value."""

from __future__ import annotations

import json
import re
import secrets
import zlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from traceback import format_exception
from typing import Any

import msgspec
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.crypto import salted_hmac

from coterie.api.limits import JOB_RESULT_BYTES_MAX
from coterie.api.schema.converting import convert
from coterie.client.functions.flows import FLOW_NAME
from coterie.client.rpc.payloads import result_of
from coterie.client.rpc.responses import JobView, LastError
from coterie.client.rpc.result_ids import KEY_LENGTH, RANDOM_KEY, KeyedJob
from coterie.client.sync.client import Job
from coterie.django.calls import JSON_DEPTH_MAX, Call, call_in, depth_of
from coterie.django.compat import Status, base, tasks
from coterie.django.discovery import HINT
from coterie.django.options import Config
from coterie.django.task import FlowTask, Task

# A deeper result is compressed.
DEPTH_MAX = JSON_DEPTH_MAX - 10

STATUS = {
    "ready": Status.READY,
    "delayed": Status.READY,
    "retrying": Status.READY,
    "reserved": Status.RUNNING,
    "done": Status.SUCCESSFUL,
    "failed": Status.FAILED,
    "cancelled": Status.FAILED,
}


class Returned(msgspec.Struct, frozen=True):
    """The result of a job. If its JSON is too large or too deep, the result is that JSON compressed by zlib."""

    value: Any = None
    worker: str | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None


def result_id(tube: str, key: str | None, job: int) -> str:
    """Return the id of a task's result, which cannot be guessed."""
    return str(KeyedJob(tube, key)) if key and re.fullmatch(RANDOM_KEY, key) else signed_id(job)


def signed_id(job: int) -> str:
    """Return the result id of a job that has no random key, such as that of a schedule."""
    try:
        signature = salted_hmac(__name__, str(job), algorithm="sha256").hexdigest()
    except ImproperlyConfigured:  # There is no SECRET_KEY.
        signature = secrets.token_hex(KEY_LENGTH)
    return f"{job}-{signature[:KEY_LENGTH]}"


def new_result(config: Config, task: Any, id: str, call: Call) -> Any:
    """Return the `TaskResult` of a task that has not started."""
    return tasks.TaskResult(
        task=task,
        id=id,
        status=Status.READY,
        enqueued_at=call.enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=config.alias,
        errors=[],
        worker_ids=[],
    )


def task_of(config: Config, job: Job | JobView, call: Call) -> Any:
    """Return the task of a job as it was enqueued.

    Raises:
        LookupError: this process does not have the task, or the tube is not a queue of the backend.
    """
    return task_in(config, job.tube, job.priority, call)


def task_in(config: Config, tube: str, priority: int, call: Call) -> Any:
    """Do the same as `task_of`, for the tube and the priority of a job."""
    if (queue := config.queue_of(tube)) is None:
        raise LookupError(f'tube "{tube}" is not one of the QUEUES of the backend')
    defined: Any
    if call.task == FLOW_NAME:
        defined = FlowTask(backend=config.alias, queue_name=queue, priority=0, run_after=None)
    elif (defined := config.tasks.get(call.task)) is None:
        raise LookupError(f"unknown task {call.task!r}; {HINT}")
    task = defined.using(
        priority=max(base.TASK_MIN_PRIORITY, min(-priority, base.TASK_MAX_PRIORITY)),
        queue_name=queue,
        run_after=call.run_after,
        backend=config.alias,
    )
    return task.using(key=call.key, replace=call.replace) if isinstance(task, Task) else task


def job_result(result: Any, *, is_part: bool) -> object:
    """Return the result of the job for a successful `TaskResult`.

    Raises:
        ValueError: the return value is too large.
    """
    times = result.started_at, result.finished_at
    returned = msgspec.to_builtins(Returned(None, result.worker_ids[-1], *times))
    if is_part:
        # All results of a flow share 16 MiB. The last one also becomes that of the flow, which has started earlier.
        del returned["worker"], returned["started_at"]
    returned["value"] = result.return_value
    if depth_of(returned) < DEPTH_MAX:
        with suppress(ValueError):
            return result_of(returned)
    compressed = zlib.compress(json.dumps(returned, separators=(",", ":")).encode())
    if len(compressed) > JOB_RESULT_BYTES_MAX:
        raise ValueError(
            f"the return value is too large: {len(compressed)} bytes after compression, and at most "
            f"{JOB_RESULT_BYTES_MAX} fit; store it elsewhere, and return its key"
        )
    return compressed


def returned_in(stored: object) -> Returned:
    """Decode the result of a job, or raise `ValueError`."""
    if isinstance(stored, bytes):
        stored = json.loads(zlib.decompress(stored))
    return convert(stored or {}, Returned)


def outbox_result(config: Config, job: KeyedJob, request: dict[str, Any]) -> Any:
    """Return the `TaskResult` of a task in the outbox, from the body of its request.

    Raises:
        LookupError: this process does not have the task.
    """
    call = call_in(request["body"])
    return new_result(config, task_in(config, job.tube, request["priority"], call), str(job), call)


def stored_result(config: Config, job: JobView) -> Any:
    """Return the `TaskResult` for the current state of a job.

    Raises:
        LookupError, ValueError: the job is not a task of this backend.
    """
    call, error, returned = call_in(job.body), job.last_error, returned_in(job.result)
    task = task_of(config, job, call)
    status = STATUS[job.state]
    enqueued_at = call.enqueued_at or moment(job.created_at_ms)
    started_at, finished_at = returned.started_at, returned.finished_at
    worker = returned.worker or job.worker or (error.worker if error else None)
    # Not `job.attempts`, which also counts the workers that did not know the task.
    was_interrupted = job.state == "cancelled" and job.attempts > job.releases + job.timeouts
    attempts = job.failures + (was_interrupted or status in {Status.RUNNING, Status.SUCCESSFUL})
    # These times are from other clocks, and must still be in order.
    if started_at is None and attempts and job.started_at_ms is not None:
        started_at = max(enqueued_at, moment(job.started_at_ms))
        finished_at = finished_at and max(started_at, finished_at)
    if status == Status.FAILED and error is not None:
        finished_at = max(started_at or enqueued_at, moment(error.at_ms))
    result = replace(
        new_result(config, task, result_id(job.tube, job.key, job.job), call),
        status=status,
        enqueued_at=min(enqueued_at, started_at or enqueued_at),
        started_at=started_at,
        last_attempted_at=started_at,
        finished_at=finished_at,
        errors=[] if error is None else [_error_of(error, job.traceback)],
        worker_ids=worker_ids(attempts, worker),
    )
    return with_value(result, returned.value)


def failed(result: Any, error: BaseException) -> Any:
    """Return a copy of a `TaskResult` that has just failed with an error."""
    path, traceback = path_of(type(error)), "".join(format_exception(error))
    errors = [base.TaskError(exception_class_path=path, traceback=traceback)]
    return replace(result, status=Status.FAILED, finished_at=timezone.now(), errors=errors)


def with_value(result: Any, value: object) -> Any:
    """Set the return value of a `TaskResult`, for which Django has no public way, and return the result."""
    object.__setattr__(result, "_return_value", value)
    return result


def worker_ids(attempts: int, last: str | None) -> list[str]:
    """Return an id for each attempt, because Django counts them. Only the last one is known."""
    return [""] * (attempts - 1) + [last or ""] if attempts else []


def path_of(kind: type) -> str:
    """Return the path by which Django imports a class."""
    return f"{kind.__module__}.{kind.__qualname__}"


def _error_of(error: LastError, traceback: str | None) -> Any:
    """Return a `TaskError`. Only the traceback has the module of the exception.

    Django imports the path, and a message can forge lines of a traceback. So only loaded classes count.
    """
    text = traceback or f"{error.type}: {error.message}\n"
    kinds = {one for one in _with_subclasses(BaseException) if one.__name__ == error.type}
    positions = {kind: _last_line_of(kind, text) for kind in kinds}
    kind = max(positions, key=positions.__getitem__, default=Exception)
    # The line of a group is in the middle of its traceback, so a shortened traceback may lack it.
    is_only_group = len(kinds) == 1 and issubclass(kind, BaseExceptionGroup)
    is_known = positions.get(kind, -1) >= 0 or is_only_group
    return base.TaskError(
        exception_class_path=path_of(kind if is_known else Exception), traceback=text
    )


def _last_line_of(kind: type, traceback: str) -> int:
    """Return the position of the last line that reports an exception of a class, or -1."""
    indent = "  | " if issubclass(kind, BaseExceptionGroup) else ""
    name = path_of(kind).removeprefix("builtins.")
    return max(f"\n{traceback}".rfind(f"\n{start}{name}") for start in ("", indent))


def _with_subclasses(kind: type[BaseException]) -> Iterator[type]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)


def moment(ms: float) -> datetime:
    """Return a time in milliseconds since 1970 like `timezone.now()`, which is naive without USE_TZ."""
    return datetime.fromtimestamp(ms / 1_000, timezone.now().tzinfo)
