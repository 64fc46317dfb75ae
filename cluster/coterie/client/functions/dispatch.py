"""The worker of an app: an ordinary one, which selects the function for each job by its name.

A job that does not fit this version waits for a worker of another one; see `unknown_jobs.py`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from threading import Lock
from typing import Any

from coterie.api.schema.durations import ms_of, roughly
from coterie.client.functions import unknown_jobs
from coterie.client.functions.arguments import json_of
from coterie.client.functions.definitions import Definition
from coterie.client.functions.hooks import Hook, with_hook
from coterie.client.jobs import AsyncJob
from coterie.client.leases.held import hold_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import current_call
from coterie.client.sync.client import Client, Job, Worker
from coterie.client.sync.mixins import handle_for, inner_of
from coterie.client.workers.attempts import use_time_limits
from coterie.client.workers.calls import GiveUp, Handler, is_retried
from coterie.client.workers.interruptions import await_function, call_function
from coterie.client.workers.worker import (
    before_run,
    name_limited_threads,
    use_empty_contexts,
    use_handlers,
)

# A backlog of unknown jobs must not flood the log. So within this time, it has each name once, and only some names.
REPORT_EVERY_MS = 60_000
REPORTED_NAMES_MAX = 20

CURRENT_JOB: ContextVar[Job | AsyncJob | None] = ContextVar("job", default=None)


def worker_for(
    client: Client,
    app: str,
    definitions: Mapping[str, Definition],
    hook: Hook | None,
    tubes: Sequence[str],
    concurrency: int,
) -> Worker:
    """Return a worker for some functions. The arguments and the errors are those of `App.worker`."""
    for each in definitions.values():
        each.arguments.check_annotations()
    known = sorted({app, *(each.tube for each in definitions.values())})
    for tube in set(tubes) - set(known):
        # Not an error: the tube may still have jobs of a function that has moved.
        LOG.warning(
            'no function of "%s" uses the tube "%s"; it has: %s', app, tube, ", ".join(known)
        )
    dispatcher = _Dispatcher(client, definitions, hook)
    worker = client.worker(
        *(tubes or known), handle=dispatcher.handle_unknown, concurrency=concurrency
    )
    inner, names = inner_of(worker), sorted(definitions)
    text = "%s: taking jobs from %s for: %s"
    before_run(inner, partial(LOG.info, text, app, ", ".join(tubes or known), ", ".join(names)))
    use_handlers(inner, dispatcher.handler_of)
    use_empty_contexts(inner)
    use_time_limits(inner, dispatcher.limit_ms_of)
    limited = [each for each in definitions.values() if each.limit_ms is not None]
    name_limited_threads(
        inner, [each.name for each in limited if not inspect.iscoroutinefunction(each.function)]
    )
    return worker


class _Dispatcher:
    def __init__(self, client: Client, definitions: Mapping[str, Definition], hook: Hook | None):
        self._client, self._definitions, self._hook = client, definitions, hook
        self._reporting = Lock()
        self._reported: set[str] = set()
        self._reported_since_ms = 0

    def limit_ms_of(self, job: AsyncJob) -> int | None:
        found = self._definitions.get(job.name)
        return None if found is None else found.limit_ms

    def handler_of(self, job: AsyncJob) -> Handler[AsyncJob] | None:
        """Return a handler that calls the function of a job, or None if the function is unknown."""
        if (found := self._definitions.get(job.name)) is None:
            return None
        try:
            function = partial(found.function, **found.arguments.decode(job.raw_body))
        except Exception as error:  # noqa: BLE001 - the classes of the arguments may raise anything
            problem = error
            return lambda job: self._postpone(handle_for(Job, job, self._client), problem)

        async def call_coroutine(job: AsyncJob) -> object:
            return await _awaited_result(job, found, self._prepare(job, job, function))

        def call_plain(job: AsyncJob) -> object:
            current = handle_for(Job, job, self._client)
            try:
                result = call_function(hold_of(job), self._prepare(job, current, function))
            except BaseException as error:
                _give_up_unless_retried(job, found, error)
                raise
            # For example, a plain decorator has returned the coroutine of the function below it.
            if inspect.isawaitable(result):
                return _awaited_result(job, found, lambda: result)
            return _result_for(job, result)

        handler = call_coroutine if inspect.iscoroutinefunction(found.function) else call_plain
        # Some errors name the handler.
        handler.__qualname__ = found.path
        return handler

    def _prepare(
        self, job: AsyncJob, current: Job | AsyncJob, function: Callable[[], Any]
    ) -> Callable[[], Any]:
        """Set the result of `App.current_job`, and return the function with the app's hook around it."""
        CURRENT_JOB.set(current)
        if self._hook is None:
            return function
        return partial(with_hook, partial(self._hook, current), hold_of(job), function)

    def handle_unknown(self, job: Job) -> None:
        """Postpone a job whose function is unknown."""
        problem = "it has no name" if job.name == str(job.id) else f'unknown function "{job.name}"'
        text = f"{problem}; expected one whose module this worker has imported"
        self._postpone(job, LookupError(text))

    def _postpone(self, job: Job, problem: Exception) -> None:
        """Release a job with a delay, or raise its problem if it has waited long enough."""
        delay_ms = unknown_jobs.next_delay_ms(self._client, job, ms_of(unknown_jobs.TIMEOUT))
        if delay_ms is None:
            raise problem
        if self._should_report(job.name):
            text = "%s waits for a worker of another version, and is tried again in %s: %s"
            LOG.warning(text, job, roughly(delay_ms), problem)
        job.release(delay=delay_ms / 1_000)

    def _should_report(self, name: str) -> bool:
        with self._reporting:
            if (now_ms := self._client.clock()) - self._reported_since_ms >= REPORT_EVERY_MS:
                self._reported, self._reported_since_ms = set(), now_ms
            if name in self._reported or len(self._reported) >= REPORTED_NAMES_MAX:
                return False
            self._reported.add(name)
            return True


async def _awaited_result(
    job: AsyncJob, definition: Definition, function: Callable[[], Awaitable[object]]
) -> object:
    try:
        result = await await_function(hold_of(job), function)
    except BaseException as error:
        _give_up_unless_retried(job, definition, error)
        raise
    return _result_for(job, result)


def _give_up_unless_retried(job: AsyncJob, definition: Definition, error: BaseException) -> None:
    """Ask the worker to give a job up if its function has raised an error that is not in `retry_on`."""
    if not is_retried(error, definition.retry_on, hold_of(job)):
        text = "%s has failed, and is not retried, because its error is not in retry_on"
        current_call().give_up = GiveUp(error, partial(LOG.error, text, job, exc_info=error))


def _result_for(job: AsyncJob, result: object) -> object:
    """Convert a return value like an argument. The worker logs one that it cannot store."""
    if job.is_kept and not isinstance(result, bytes):
        with suppress(TypeError, ValueError):
            return json_of(result)
    return result
