"""The backend: a queue is a tube, a task is a job that is kept, and a failed task is a buried job."""

from __future__ import annotations

import builtins
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cache
from importlib import import_module
from traceback import format_exception
from typing import Any

import django
import msgspec
from django.core.exceptions import ImproperlyConfigured
from django.db import close_old_connections
from django.utils import timezone
from django.utils.module_loading import import_string

from coterie.api.schema.converting import convert
from coterie.api.schema.durations import Length
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import result_of
from coterie.client.rpc.process_name import process_name
from coterie.client.rpc.responses import JobView, LastError
from coterie.client.sync.client import Client, Job, Worker
from coterie.errors import Forbidden, JobNotFound

_PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"
tasks, _base, _backends, _exceptions, _signals = (
    import_module(_PACKAGE + name)
    for name in ("", ".base", ".backends.base", ".exceptions", ".signals")
)
_Status = tasks.TaskResultStatus
_STATUS = {
    "ready": _Status.READY,
    "delayed": _Status.READY,
    "reserved": _Status.RUNNING,
    "done": _Status.SUCCESSFUL,
    "buried": _Status.FAILED,
    "cancelled": _Status.FAILED,
}


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="upper"):
    """OPTIONS of the backend; the tutorial describes them."""

    endpoints: str | tuple[str, ...] | None = None
    tls: Any = None
    token: Any = None
    prefix: str = ""
    keep: Any = "1d"
    ttr: Any = "60s"
    retries: int = 0
    group_argument: str | None = None


class Call(msgspec.Struct, frozen=True):
    """The body of a job. `task` is the path of the function."""

    task: str
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    run_after: datetime | None = None
    enqueued_at: datetime | None = None


class Returned(msgspec.Struct, frozen=True):
    """The result of a job."""

    value: Any = None
    worker: str | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None


# Django makes a backend for each thread, and all of them can share one client.
@cache
def _shared_client(endpoints: str | tuple[str, ...] | None, tls: Any, token: Any) -> Client:
    return Client(endpoints, tls=tls, token=token)


class CoterieBackend(_backends.BaseTaskBackend):  # type: ignore[name-defined]  # of either package
    """Stores tasks and their results in a Coterie cluster."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            self._options = convert(self.options, Options)
        except msgspec.ValidationError as error:
            raise ImproperlyConfigured(f'TASKS["{alias}"]["OPTIONS"]: {error}') from None

    @property
    def _client(self) -> Client:
        return _shared_client(self._options.endpoints, self._options.tls, self._options.token)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Put a job for a task, and return its `TaskResult`."""
        self.validate_task(task)
        options = self._options
        # Django checks and converts the arguments here.
        result = self._new_result(task, "", args, kwargs, timezone.now())
        call = Call(task.module_path, run_after=task.run_after, enqueued_at=result.enqueued_at)
        group = kwargs.get(options.group_argument or "")
        put = self._client.tube(options.prefix + task.queue_name).put(
            # The client converts subclasses of str, such as rendered templates; msgspec does not.
            msgspec.to_builtins(call) | {"args": result.args, "kwargs": result.kwargs},
            priority=-task.priority,
            at=None if task.run_after is None else _aware(task.run_after),
            ttr=options.ttr,
            keep=options.keep,
            group=None if group is None else str(group),
        )
        result = replace(result, id=str(put.job))
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str, *, wait: Length = 0) -> Any:
        """Return the `TaskResult` of a task, or raise `TaskResultDoesNotExist`.

        Args:
            result_id: its `id`.
            wait: wait at most this long until the task has finished. Other backends do not have this.
        """
        # The id may come from a URL, and be that of any job in the cluster.
        if re.fullmatch("[1-9][0-9]{0,17}", str(result_id)):
            with suppress(JobNotFound, Forbidden):
                job = self._client.tube(self._options.prefix).job(int(result_id), wait=wait)
                with suppress(ImportError, ValueError):
                    return self._stored_result(job)
        raise _exceptions.TaskResultDoesNotExist(result_id)

    def worker(self, queues: Sequence[str], concurrency: int = 1) -> Worker:
        """Return a worker that runs the tasks of some queues in threads.

        Raises:
            ValueError: a queue is not one of QUEUES.
        """
        if self.queues and (unknown := set(queues) - self.queues):
            raise ValueError(
                f'unknown queue "{min(unknown)}"; use one of the QUEUES of the backend: '
                + ", ".join(sorted(self.queues))
            )
        options = self._options
        return self._client.worker(
            *(options.prefix + queue for queue in queues),
            handle=self._run,
            concurrency=concurrency,
            on_error=lambda job, _: "bury" if job.failures >= options.retries else "release",
        )

    def _run(self, job: Job) -> object:
        """Run the task of a job, and return the result of the job."""
        started_at, worker = timezone.now(), process_name()
        result = replace(
            self._result_of(job.id, job),
            status=_Status.RUNNING,
            started_at=started_at,
            last_attempted_at=started_at,
            worker_ids=_worker_ids(job.attempt, worker),
        )
        context = [tasks.TaskContext(task_result=result)] if result.task.takes_context else []
        close_old_connections()
        try:
            _signals.task_started.send(type(self), task_result=result)
            value = result.task.call(*context, *result.args, **result.kwargs)
        except BaseException as error:
            if job.failures >= self._options.retries:
                path = f"{type(error).__module__}.{type(error).__qualname__}"
                result.errors.append(
                    _base.TaskError(
                        exception_class_path=path, traceback="".join(format_exception(error))
                    )
                )
                self._finished(result, _Status.FAILED, None)
            raise
        else:
            finished_at = self._finished(result, _Status.SUCCESSFUL, value)
        finally:
            close_old_connections()
        returned = msgspec.to_builtins(Returned(None, worker, started_at, finished_at))
        try:
            return result_of(returned | {"value": value})
        except (TypeError, ValueError, RecursionError) as error:
            # The work is done, and must not be repeated.
            path = result.task.module_path
            LOG.error(
                "job %s is done, but the value of %s cannot be stored: %s", job.id, path, error
            )
            return returned

    def _finished(self, result: Any, status: Any, value: object) -> Any:
        """Send the signal, and return the time. An error of a receiver must not repeat the task."""
        result = _with_value(replace(result, status=status, finished_at=timezone.now()), value)
        _signals.task_finished.send_robust(type(self), task_result=result)
        return result.finished_at

    def _stored_result(self, job: JobView) -> Any:
        result = self._result_of(job.job, job)
        returned = convert(job.result or {}, Returned)
        started_at, finished_at, error = returned.started_at, returned.finished_at, job.last_error
        worker = returned.worker or job.worker or (error and error.worker)
        if job.reserved_for_ms is not None:
            started_at = _ago(job.reserved_for_ms)
        elif job.state == "buried" and error is not None:
            finished_at = datetime.fromtimestamp(error.at_ms / 1_000, timezone.now().tzinfo)
        result = replace(
            result,
            status=_STATUS[job.state],
            enqueued_at=result.enqueued_at or _ago(job.age_ms),
            started_at=started_at,
            last_attempted_at=started_at,
            finished_at=finished_at,
            errors=[] if error is None else [_error_of(error, job.traceback)],
            worker_ids=_worker_ids(job.attempts, worker or ""),
        )
        return _with_value(result, returned.value)

    def _result_of(self, id: int, job: Job | JobView) -> Any:
        """Return the result of a job as it was enqueued. A body that is text is the path of a task.

        Raises:
            ImportError, ValueError: the job is not a task of this backend.
        """
        queue, body = job.tube.removeprefix(self._options.prefix), job.body
        if not job.tube.startswith(self._options.prefix) or queue not in (self.queues or {queue}):
            raise ValueError(f'tube "{job.tube}" is not one of the QUEUES of the backend')
        call = Call(body) if isinstance(body, str) else convert(body, Call)
        task = import_string(call.task)
        if not isinstance(task, _base.Task):
            raise ValueError(f"{call.task} is not a task; decorate the function with @task")
        task = task.using(
            priority=max(_base.TASK_MIN_PRIORITY, min(-job.priority, _base.TASK_MAX_PRIORITY)),
            queue_name=queue,
            run_after=call.run_after,
            backend=self.alias,
        )
        return self._new_result(task, str(id), call.args, call.kwargs, call.enqueued_at)

    def _new_result(
        self, task: Any, id: str, args: object, kwargs: object, enqueued_at: datetime | None
    ) -> Any:
        return tasks.TaskResult(
            task=task,
            id=id,
            status=_Status.READY,
            enqueued_at=enqueued_at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )


def _with_value(result: Any, value: object) -> Any:
    # Django has no other way for a backend to set it.
    object.__setattr__(result, "_return_value", value)
    return result


def _worker_ids(attempts: int, last: str | None) -> list[str]:
    """Return an id for each attempt, because Django counts them. Only the last one is known."""
    return [""] * (attempts - 1) + [last or ""] if attempts else []


def _error_of(error: LastError, traceback: str | None) -> Any:
    """Return a `TaskError`. Only the traceback has the module of the exception."""
    paths = re.findall(rf"(?m)^([\w.]+\.{re.escape(error.type)})(?::|$)", traceback or "")
    built_in = error.type if hasattr(builtins, error.type) else "Exception"
    return _base.TaskError(
        exception_class_path=paths[-1] if paths else f"builtins.{built_in}",
        traceback=traceback or f"{error.type}: {error.message}\n",
    )


def _ago(ms: int) -> datetime:
    now: datetime = timezone.now()
    return now - timedelta(milliseconds=ms)


def _aware(moment: datetime) -> datetime:
    """Return a time with its zone, also without USE_TZ."""
    return moment if moment.tzinfo else timezone.make_aware(moment)
