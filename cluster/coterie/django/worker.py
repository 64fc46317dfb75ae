"""Run the tasks of jobs."""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from django.core.cache import caches, close_caches
from django.db import close_old_connections, connections
from django.utils import timezone

from coterie.api.schema.durations import Length, ms_of
from coterie.client.functions import unknown_jobs
from coterie.client.jobs import AsyncJob
from coterie.client.leases.held import hold_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import current_call
from coterie.client.rpc.process_name import process_name
from coterie.client.sync.client import Client, Job
from coterie.client.sync.mixins import inner_of
from coterie.client.sync.portal import is_gevent
from coterie.client.workers.attempts import use_time_limits
from coterie.client.workers.calls import GiveUp, is_lost_lock, is_retried
from coterie.client.workers.service import GRACE, has_functions
from coterie.client.workers.worker import (
    before_run,
    limit_work,
    name_limited_threads,
    use_empty_contexts,
)
from coterie.django import results
from coterie.django.calls import Call, bind, call_in
from coterie.django.compat import Status, normalize_json, signals, tasks
from coterie.django.interruptions import call_task
from coterie.django.options import Config
from coterie.errors import CoterieError

_GIVEN_UP = "%s has failed, and is not retried"


@dataclass(frozen=True, kw_only=True)
class TaskContext(tasks.TaskContext):  # type: ignore[name-defined]  # of either package
    """Django's context, with the times of the task, in UTC. A retry changes neither.

    Attributes:
        created_at: when the task was enqueued.
        due_at: its `run_after`, or the time of its schedule, or else `created_at`.
    """

    created_at: datetime
    due_at: datetime


class TaskWorker:
    """Runs the tasks of some queues in threads. The command `coterie_worker` passes them to child processes.

    Args:
        sender: the sender of Django's signals.

    Attributes:
        job_worker: the worker of the SDK that takes their jobs.

    Raises:
        ValueError: a queue is not one of QUEUES.
    """

    def __init__(
        self, config: Config, client: Client, sender: type, queues: Sequence[str], concurrency: int
    ) -> None:
        for queue in queues:
            if not config.allows(queue):
                raise ValueError(f'unknown queue "{queue}"; {config.queue_hint(queue)}')
        # Import the tasks now, so that a broken module stops the worker before it takes a job.
        found = config.tasks
        self._config, self._client, self._sender = config, client, sender
        self._thread = threading.local()
        self.job_worker = client.worker(
            *map(config.tube, queues), handle=self._handle, concurrency=concurrency
        )
        inner = inner_of(self.job_worker)
        before_run(inner, partial(LOG.info, "found %d tasks", len(found)))
        use_empty_contexts(inner)
        use_time_limits(inner, self._limit_ms_of)
        limited = [
            path
            for path, task in found.items()
            if not iscoroutinefunction(task.func)
            and any(config.options_of(queue, path).time_limit for queue in queues)
        ]
        name_limited_threads(inner, limited)

    def limit(self, *, max_tasks: int | None = None, batch: bool = False) -> None:
        """Let `run` return after a number of attempts, or when no task is ready or in progress."""
        limit_work(inner_of(self.job_worker), max_jobs=max_tasks, burst=batch)

    def run(self, *, signals: bool | None = None, grace: Length = GRACE) -> None:
        """Run tasks until `stop` or a signal, as `Worker.run` of the client.

        Raises:
            RuntimeError: a task still runs a minute after its time limit, or a child process cannot start.
        """
        self.job_worker.run(signals=signals, grace=grace)

    @property
    def has_running_tasks(self) -> bool:
        """Whether a task is in progress, which is possible after `run`."""
        return has_functions(inner_of(self.job_worker))

    def stop(self, *, grace: Length | None = None) -> None:
        """Start no further task, and interrupt the running ones after `grace`, as `Worker.stop`."""
        self.job_worker.stop(grace=grace)

    def _limit_ms_of(self, job: AsyncJob) -> int | None:
        try:
            path = call_in(job.body).task
        except ValueError:
            # The handler gives this job up.
            return None
        queue = job.tube.removeprefix(self._config.options.prefix)
        limit = self._config.options_of(queue, path).time_limit
        return None if limit is None else ms_of(limit)

    def _handle(self, job: Job) -> object:
        """Return the result of a job, or release it, or give it up."""
        try:
            call = call_in(job.body)
        except ValueError as error:
            _give_up(job, error)
            return None
        try:
            task = results.task_of(self._config, job, call)
            if call.fits_signature:
                bind(task, call.args, call.kwargs)
        except (LookupError, TypeError) as error:
            self._postpone(job, error)
            return None
        id, now = results.result_id(job.tube, job.key, job.id), timezone.now()
        result = replace(
            results.new_result(self._config, task, id, call),
            status=Status.RUNNING,
            enqueued_at=call.enqueued_at
            or min(now, results.moment(job.created_at.timestamp() * 1_000)),
            started_at=now,
            last_attempted_at=now,
            worker_ids=results.worker_ids(self._earlier_attempts(job) + 1, process_name()),
        )
        # An async task has an event loop of its own, to which a connection may belong.
        if not iscoroutinefunction(task.func):
            self._reuse_backends()
        close_old_connections()
        try:
            return self._attempt(job, call, result)
        finally:
            _reset_connections()

    def _reuse_backends(self) -> None:
        """Give a task the caches and the task backends of its thread, as a request has them under WSGI.

        Django keeps them in context variables, which start empty. So each task would connect to Redis again.
        """
        if not hasattr(self._thread, "backends"):
            handlers = caches, tasks.task_backends
            self._thread.backends = [(each, name, each[name]) for each in handlers for name in each]
        for handler, name, backend in self._thread.backends:
            handler[name] = backend

    def _earlier_attempts(self, job: Job) -> int:
        """Return the number of failures, including deaths beside other jobs, and those before a manual retry."""
        if job.attempt > job.failures + 1:
            with suppress(CoterieError):
                return self._client.tube(job.tube).job(job.id).failures
        return job.failures

    def _postpone(self, job: Job, error: Exception) -> None:
        """Leave a job to the workers of another version, unless it has waited too long for them."""
        timeout_ms = ms_of(self._config.options.unknown_task_timeout)
        delay_ms = unknown_jobs.next_delay_ms(self._client, job, timeout_ms)
        if delay_ms is None:
            _give_up(job, error)
            return
        if delay_ms <= unknown_jobs.FIRST_DELAY_MS:
            LOG.warning("%s waits for a worker of another version: %s", job, error)
        job.release(delay=delay_ms / 1_000)

    def _attempt(self, job: Job, call: Call, result: Any) -> object:
        task, hold = result.task, hold_of(inner_of(job))
        options = self._config.options_of(task.queue_name, task.module_path)
        context = [_context_of(job, call, result)] if task.takes_context else []
        try:
            if job.failures > options.retries:
                self._raise_if_timed_out(job)
            signals.task_started.send(self._sender, task_result=result)
            function = partial(task.func, *context, *result.args, **result.kwargs)
            returned = call_task(hold, function, partial(_save, result))
        except BaseException as error:
            may_retry = job.failures < options.retries or is_lost_lock(error)
            is_last = not may_retry or job.failures + 1 == job.max_failures
            if is_last or not is_retried(error, options.retried_errors(), hold):
                report = partial(self._report_failure, job, result, error)
                current_call().give_up = GiveUp(error, report)
            raise
        if isinstance(returned, Exception):
            # The work is done, and must not be repeated because of its value.
            self._report_failure(job, result, returned)
            job.fail(error=returned)
            return None
        done, stored = returned
        self._send_finished(done)
        return stored

    def _report_failure(self, job: Job, result: Any, error: BaseException) -> None:
        """Send the signal for a task that has failed for good, and log it."""
        # The context of the error has the caches of the task's thread, which may already run the next task.
        self._reuse_backends()
        failed = results.failed(result, error)
        try:
            # Django's own receiver logs the current exception.
            raise error
        except BaseException:  # noqa: BLE001 - raised above
            self._send_finished(failed)
        _reset_connections()
        if not _django_prints_errors():
            LOG.error(_GIVEN_UP, job, exc_info=error)

    def _raise_if_timed_out(self, job: Job) -> None:
        """Raise the error of a previous attempt that was killed or hung after its time limit, and could not give the job up."""
        with suppress(CoterieError):
            last = self._client.tube(job.tube).job(job.id).last_error
            if last is not None and last.type == TimeoutError.__name__:
                raise TimeoutError(last.message)

    def _send_finished(self, result: Any) -> None:
        """Send the signal. An error of a receiver must not repeat the task."""
        signals.task_finished.send_robust(self._sender, task_result=result)


def _reset_connections() -> None:
    """Prepare the connections of this thread for its next task."""
    # As after a request. Otherwise, the next task would fail if memcached has closed an idle connection.
    close_caches()
    # Under gevent, each task has a new greenlet. With CONN_MAX_AGE, its connections would stay open and unused.
    if is_gevent():
        connections.close_all()
    close_old_connections()
    for connection in connections.all(initialized_only=True):
        # With django-tenants, the next task would use the tables of a tenant that this one has activated.
        if hasattr(connection, "set_schema_to_public"):
            connection.set_schema_to_public()


def _context_of(job: Job, call: Call, result: Any) -> TaskContext:
    """Return the context of a task. After an outage, its job is much newer than its enqueue."""
    created_at, due_at = job.created_at, job.due_at
    # The run of a schedule has no enqueue.
    if call.enqueued_at is not None:
        created_at = call.enqueued_at.astimezone(UTC)
        due_at = created_at if call.run_after is None else job.due_at
    return TaskContext(task_result=result, created_at=created_at, due_at=due_at)


def _save(result: Any, value: object) -> tuple[Any, object] | Exception:
    """Return the successful `TaskResult` and the result of its job, or the reason why the value cannot be stored.

    From now on, the job is done even if its process is killed while it waits for a thread or a receiver.
    """
    try:
        done = replace(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
        stored = results.job_result(results.with_value(done, normalize_json(value)))
    except Exception as error:  # noqa: BLE001 - it is the outcome
        return error
    current_call().save_result(stored)
    return done, stored


def _give_up(job: Job, error: BaseException) -> None:
    LOG.error(_GIVEN_UP, job, exc_info=error)
    job.fail(error=error)


def _django_prints_errors() -> bool:
    """Return whether Django's log of a failed task reaches a stream or a file.

    With its default settings and without DEBUG, Django 6 only mails it to the ADMINS.
    """
    logger: logging.Logger | None = signals.logger
    record = logging.makeLogRecord({"name": signals.logger.name, "levelno": logging.ERROR})
    if not signals.logger.isEnabledFor(logging.ERROR):
        return False
    while logger is not None:
        for handler in logger.handlers:
            is_stream = isinstance(handler, logging.StreamHandler)
            if is_stream and handler.level <= logging.ERROR and handler.filter(record):
                return True
        logger = logger.parent if logger.propagate else None
    # Without any handler, Python prints it.
    return not signals.logger.hasHandlers()
