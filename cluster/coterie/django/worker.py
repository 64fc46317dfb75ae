"""The worker of a backend: that of an app (`client/functions/dispatch.py`), with a table of tasks."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from django.core.cache import caches, close_caches
from django.db import close_old_connections, connections
from django.dispatch import dispatcher
from django.utils import timezone

from coterie.api.schema.durations import ms_of, optional_ms
from coterie.client.functions.dispatch import table_worker
from coterie.client.functions.flows import (
    FLOW_NAME,
    JobsOf,
    expand_returned,
    expand_stored,
    is_for_flow,
)
from coterie.client.jobs import AsyncJob
from coterie.client.leases.held import hold_of
from coterie.client.leases.holds import Hold
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import current_call
from coterie.client.rpc.native_threads import is_gevent
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.process_name import process_name
from coterie.client.sync.client import Client, Job, Worker
from coterie.client.sync.mixins import handle_for, inner_of
from coterie.client.workers.calls import Plan
from coterie.client.workers.decisions import HINDERED_RUNS, Ended, Rules
from coterie.client.workers.worker import setup_of
from coterie.django import flows, results
from coterie.django.calls import Call, bind, call_in
from coterie.django.compat import Status, normalize_json, signals, tasks
from coterie.django.context import context_of
from coterie.django.interruptions import call_task
from coterie.django.options import Config
from coterie.errors import CoterieError


def task_worker(
    config: Config, client: Client, sender: type, queues: Sequence[str], concurrency: int
) -> Worker:
    """Return a worker that runs the tasks of some queues in threads. `coterie_worker` passes them to child processes.

    Args:
        sender: the sender of Django's signals.

    Raises:
        ValueError: a queue is not one of QUEUES.
    """
    for queue in queues:
        if not config.allows(queue):
            raise ValueError(f'unknown queue "{queue}"; {config.queue_hint(queue)}')
    # Import the tasks now, so that a broken module stops the worker before it takes a job.
    found = config.tasks
    limited = [
        path
        for path, task in found.items()
        if not iscoroutinefunction(task.func)
        and any(config.options_of(queue, path).time_limit for queue in queues)
    ]
    table, tubes = _Tasks(config, client, sender), [*map(config.tube, queues)]
    worker = table_worker(client, tubes, concurrency, table.plan_of, limited)
    setup_of(inner_of(worker)).preparations.append(partial(LOG.info, "found %d tasks", len(found)))
    return worker


class _Tasks:
    """The table of a backend. Around each task, it sends Django's signals, and resets the connections."""

    def __init__(self, config: Config, client: Client, sender: type) -> None:
        self._config, self._client, self._sender = config, client, sender
        self._thread = threading.local()

    def plan_of(self, inner: AsyncJob) -> Plan:
        """Return how to run the task of a job."""
        try:
            call = call_in(inner.body)
        except ValueError as error:
            invalid = Ended("unrepeatable", error)
            return Plan(lambda _: invalid)
        if call.task == FLOW_NAME:
            return Plan(partial(self._handle_flow, call))
        job, config = handle_for(Job, inner, self._client), self._config
        options = config.options_of(job.tube.removeprefix(config.options.prefix), call.task)
        # The `TaskResult`, once the task is found.
        result: Any = None

        def handle(_: AsyncJob) -> object:
            nonlocal result
            try:
                result = self._running_result(job, call)
            except (LookupError, TypeError) as error:
                return self._unfit(error)
            return self._run(job, call, result)

        def on_give_up(job: AsyncJob, error: BaseException, is_logged: bool) -> None:
            # A new child has not run the task.
            running = result or self._running_result(handle_for(Job, job, self._client), call)
            self._report_failure(running, error)
            if not (is_logged or _prints_errors(signals.logger)):
                LOG.error("%s has failed, and is given up", job, exc_info=error)

        runs = job.failures + 1
        rules = Rules(
            has_retry=runs <= options.retries,
            has_rerun=runs < max(HINDERED_RUNS, options.retries + 1),
            has_own_retry=runs <= options.retries,
            is_last=runs == job.max_failures,
        )
        limit_ms = optional_ms(options.time_limit, "TIME_LIMIT")
        return Plan(handle, limit_ms, rules, options.retried_errors(), on_give_up)

    def _unfit(self, problem: Exception) -> Ended:
        """Return the end of a job that waits for a worker of another version."""
        timeout_ms = ms_of(self._config.options.unknown_task_timeout)
        return Ended("unrepeatable", problem, waits_ms=timeout_ms)

    def _handle_flow(self, call: Call, job: AsyncJob) -> object:
        parts = expand_stored(call.args[0] if call.args else None, self._jobs_of(job, call))
        return self._unfit(parts) if isinstance(parts, Exception) else parts

    def _jobs_of(self, job: Job | AsyncJob, call: Call) -> JobsOf:
        """Return the table for the parts of a job."""
        queue = job.tube.removeprefix(self._config.options.prefix)
        in_group = call.in_group or job.group is not None
        return partial(flows.jobs_of, self._config, queue, job.priority, in_group=in_group)

    def _running_result(self, job: Job, call: Call) -> Any:
        """Return the `TaskResult` of a task that starts; raise `LookupError` or `TypeError` if this version cannot run it."""
        task = results.task_of(self._config, job, call)
        if call.fits_signature:
            bind(task, call.args, call.kwargs)
        id, now = results.result_id(job.tube, job.key, job.id), timezone.now()
        return replace(
            results.new_result(self._config, task, id, call),
            status=Status.RUNNING,
            enqueued_at=call.enqueued_at
            or min(now, results.moment(job.created_at.timestamp() * 1_000)),
            started_at=now,
            last_attempted_at=now,
            worker_ids=results.worker_ids(self._earlier_attempts(job) + 1, process_name()),
        )

    def _run(self, job: Job, call: Call, result: Any) -> Ended | NewParts | None:
        """Run a task, and save its result in the current call. If it returns a flow, return the parts instead."""
        task = result.task
        context = [context_of(self._client, job, call, result)] if task.takes_context else []
        # An async task has an event loop of its own, to which a connection may belong.
        if not iscoroutinefunction(task.func):
            self._reuse_backends()
        close_old_connections()
        try:
            signals.task_started.send(self._sender, task_result=result)
            # The result has a copy of the arguments, which must stay JSON even if the task changes them.
            function = partial(task.func, *context, *call.args, **call.kwargs)
            hold = hold_of(inner_of(job))

            def on_return(value: object) -> Any:
                if is_for_flow(value):
                    return expand_returned(value, self._config.alias, self._jobs_of(job, call))
                return _save(hold, result, value, is_part=call.is_part)

            done = call_task(hold, function, on_return)
            if isinstance(done, NewParts):
                # The task has not finished until its parts have, so there is no signal.
                return done
            if isinstance(done, Exception):
                # The work is done, and must not be repeated because of its value.
                return Ended("unrepeatable", done)
            if done is not None:
                # An error of a receiver must not repeat the task.
                _send_finished(self._sender, done)
            return None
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

    def _report_failure(self, result: Any, error: BaseException) -> None:
        """Send the signal for a task that has failed for good."""
        # The context of the error has the caches of the task's thread, which may already run the next task.
        self._reuse_backends()
        failed = results.failed(result, error)
        send_failure(_send_finished, self._sender, failed, error)
        _reset_connections()


def _send_finished(sender: type, task_result: Any) -> None:
    """Send `task_finished`, and log the errors of its receivers."""
    for _, response in signals.task_finished.send_robust(sender, task_result=task_result):
        if isinstance(response, Exception) and not _prints_errors(dispatcher.logger):
            text = "a receiver of task_finished has failed for %s"
            LOG.error(text, task_result.task.module_path, exc_info=response)


def send_failure(
    send: Callable[..., object], sender: type, failed: Any, error: BaseException
) -> None:
    """Send `task_finished` for a failure. Django's own receiver logs the current exception, so raise the error again."""
    try:
        raise error
    except BaseException:  # noqa: BLE001 - raised above
        send(sender, task_result=failed)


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


def _save(hold: Hold, result: Any, value: object, *, is_part: bool) -> Any:
    """Return the successful `TaskResult`, or the reason why the value cannot be stored; None if the task has ended its job.

    From now on, the job is done even if its process is killed while it waits for a thread or a receiver.
    """
    if hold.grant is None:
        return None
    try:
        done = replace(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
        stored = results.job_result(
            results.with_value(done, normalize_json(value)), is_part=is_part
        )
    except Exception as error:  # noqa: BLE001 - it is the outcome
        return error
    call = current_call()
    assert call is not None
    call.save_result(stored)
    return done


def _prints_errors(first: logging.Logger) -> bool:
    """Return whether the errors of one of Django's loggers reach a stream or a file.

    With its default settings and without DEBUG, Django only mails them to the ADMINS.
    """
    logger: logging.Logger | None = first
    record = logging.makeLogRecord({"name": first.name, "levelno": logging.ERROR})
    if not first.isEnabledFor(logging.ERROR):
        return False
    while logger is not None:
        for handler in logger.handlers:
            is_stream = isinstance(handler, logging.StreamHandler)
            if is_stream and handler.level <= logging.ERROR and handler.filter(record):
                return True
        logger = logger.parent if logger.propagate else None
    # Without any handler, Python prints it.
    return not first.hasHandlers()
