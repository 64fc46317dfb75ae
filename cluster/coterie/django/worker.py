"""Run the tasks of jobs."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction
from traceback import format_exception
from typing import Any

from asgiref.sync import async_to_sync
from django.db import close_old_connections
from django.utils import timezone

from coterie.api.schema.durations import Length, ms_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.process_name import process_name
from coterie.client.sync.client import Client, Job
from coterie.client.workers.service import GRACE
from coterie.django import results
from coterie.django.calls import bind, call_in
from coterie.django.compat import Status, base, normalize_json, signals, tasks
from coterie.django.options import Config, suggestion
from coterie.django.time_limits import LimitedCall
from coterie.errors import CoterieError

# It doubles, so that unknown tasks soon leave the rate and the workers to the others.
UNKNOWN_TASK_DELAY_MS = 2_000
# In addition to the concurrency. Each of them may have a database connection.
BLOCKED_THREADS_MAX = 10


class TaskWorker:
    """Runs the tasks of some queues in threads.

    Args:
        sender: the sender of Django's signals.

    Raises:
        ValueError: a queue is not one of QUEUES.
    """

    def __init__(
        self, config: Config, client: Client, sender: type, queues: Sequence[str], concurrency: int
    ) -> None:
        for queue in queues:
            if not config.allows(queue):
                raise ValueError(f'unknown queue "{queue}"; {suggestion(queue, config.queues)}')
        # Import the tasks now, so that a broken module stops the worker before it takes a job.
        LOG.info("found %d tasks", len(config.tasks))
        self._config, self._client, self._sender = config, client, sender
        # The calls that have exceeded their time limit, and whose thread has not ended.
        self._blocked: set[LimitedCall] = set()
        self._running: set[Job] = set()
        self._blocked_lock = threading.Lock()
        self._blocked_max = concurrency + BLOCKED_THREADS_MAX
        self._worker = client.worker(
            *map(config.tube, queues), handle=self._handle, concurrency=concurrency
        )

    def run(self, *, signals: bool | None = None, grace: Length = GRACE) -> None:
        """Run tasks until `stop` or a signal, as `Worker.run` of the client.

        Raises:
            TimeoutError: too many tasks still block their threads after their time limit.
        """
        self._worker.run(signals=signals, grace=grace)
        if len(self._blocked) >= self._blocked_max:
            raise TimeoutError(
                f"{len(self._blocked)} tasks still block their threads after their TIME_LIMIT; "
                "restart the worker"
            )

    @property
    def has_running_tasks(self) -> bool:
        """Whether a task is in progress. After `run`, another worker may get its job."""
        return bool(self._running) or any(call.is_alive() for call in list(self._blocked))

    def stop(self) -> None:
        """Start no further task; `run` returns when the running ones have ended."""
        self._worker.stop()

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
        now = timezone.now()
        result = replace(
            results.new_result(self._config, task, job.id, call),
            status=Status.RUNNING,
            enqueued_at=call.enqueued_at or now,
            started_at=now,
            last_attempted_at=now,
            worker_ids=results.worker_ids(self._earlier_attempts(job) + 1, process_name()),
        )
        close_old_connections()
        self._running.add(job)
        try:
            return self._attempt(job, result)
        finally:
            self._running.discard(job)
            close_old_connections()

    def _earlier_attempts(self, job: Job) -> int:
        """Return the number of failures, including deaths beside other jobs, and those before a manual retry."""
        if job.attempt > job.failures + 1:
            with suppress(CoterieError):
                return self._client.tube(job.tube).job(job.id).failures
        return job.failures

    def _postpone(self, job: Job, error: Exception) -> None:
        """Leave a job to the workers of another version, unless it has waited too long for them."""
        # Not the age of the job, which includes its time in a backlog.
        timeout_ms = ms_of(self._config.options.unknown_task_timeout)
        most = (-(-timeout_ms // UNKNOWN_TASK_DELAY_MS)).bit_length()
        delays = job.attempt - job.failures - 1
        if delays:
            # Each retry by an operator allows the whole time again.
            view = self._client.tube(job.tube).job(job.id)
            delays = max(0, job.attempt - view.failures - 1 - view.manual_retries * most)
        if delays >= most:
            _give_up(job, error)
            return
        if not delays:
            LOG.warning("%s waits for a worker of another version: %s", job, error)
        delay_ms = UNKNOWN_TASK_DELAY_MS << delays
        waited_ms = delay_ms - UNKNOWN_TASK_DELAY_MS
        job.release(delay=min(delay_ms, timeout_ms - waited_ms) / 1_000)

    def _attempt(self, job: Job, result: Any) -> object:
        options = self._config.options_of(result.task)
        is_last = job.failures >= options.retries or job.failures + 1 == job.max_failures
        try:
            signals.task_started.send(self._sender, task_result=result)
            value = self._call(result, options.time_limit)
            # The work is done, and must not be repeated because of its value.
            is_last = True
            done = replace(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
            stored = results.job_result(results.with_value(done, normalize_json(value)))
        except BaseException as error:
            if not is_last:
                raise
            path, traceback = results.path_of(type(error)), "".join(format_exception(error))
            errors = [base.TaskError(exception_class_path=path, traceback=traceback)]
            self._send_finished(
                replace(result, status=Status.FAILED, finished_at=timezone.now(), errors=errors)
            )
            _give_up(job, error)
            return None
        self._send_finished(done)
        return stored

    def _call(self, result: Any, limit: Length | None) -> object:
        task = result.task
        context = [tasks.TaskContext(task_result=result)] if task.takes_context else []
        call = partial(task.call, *context, *result.args, **result.kwargs)
        if limit is None:
            return call()
        limit_ms = ms_of(limit)
        if iscoroutinefunction(task.func):
            # It runs in yet another thread, and has to be cancelled there.
            coroutine = task.acall(*call.args, **call.keywords)
            call = partial(async_to_sync(asyncio.wait_for), coroutine, limit_ms / 1_000)
        limited = LimitedCall(call)
        try:
            return limited.result(limit_ms)
        except TimeoutError:
            self._add_blocked(limited)
            raise

    def _add_blocked(self, call: LimitedCall) -> None:
        """Stop if there are too many blocked threads, which only the end of the process can end."""
        with self._blocked_lock:
            if len(self._blocked) < self._blocked_max:
                self._blocked = {one for one in (*self._blocked, call) if one.is_alive()}
            if len(self._blocked) >= self._blocked_max:
                self.stop()

    def _send_finished(self, result: Any) -> None:
        """Send the signal. An error of a receiver must not repeat the task."""
        signals.task_finished.send_robust(self._sender, task_result=result)


def _give_up(job: Job, error: BaseException) -> None:
    LOG.error("%s (%s) has failed, and is not retried", job, job.name, exc_info=error)
    job.fail(error=error)
