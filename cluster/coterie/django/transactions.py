"""Put the tasks of a transaction after its commit, so that workers see its rows.

Each task is a callback of `on_commit`, which Django drops at a rollback, also of an inner block. But Django skips
all callbacks after one that raises, and each of them would wait for an unreachable cluster. So the tasks
are taken from that list at the commit and put together, and an error is raised after the other callbacks.
The same applies to the error of a task that such a callback enqueues.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

from django.db import connections

from coterie.client.rpc import batches, operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.requests import Request
from coterie.client.sync.client import Client
from coterie.django.compat import signals
from coterie.errors import CoterieError, Definite, Indefinite, RateLimited, Refused

# For each further batch, after one has waited for the cluster in vain.
OUTAGE_TIMEOUT_MS = 1_000


class EnqueueFailed(Indefinite):
    """A transaction is committed, but some of its tasks may not be enqueued. Do not repeat it.

    Attributes:
        failures: the `TaskResult` and the error of each such task. If the error is `definite`, the task
            will not run; otherwise, it may.
    """

    code = "enqueue_failed"
    retryable = False

    def __init__(self, failures: list[tuple[Any, CoterieError]]) -> None:
        result, error = failures[0]
        super().__init__(
            f"the transaction is committed, but {len(failures)} of its tasks could not be enqueued; "
            f"first, {result.task.module_path}: {error}"
        )
        self.failures = failures


@dataclass
class PendingTask:
    """A task that waits for the commits of some connections."""

    backend: Any
    request: Request
    result: Any
    waits_for: set[Any]

    def register(self) -> None:
        """Put the task when the last of these connections has committed."""
        for connection in self.waits_for:
            connection.on_commit(_OnCommit(self, connection))
            watch_commits(connection)


@dataclass
class _OnCommit:
    """The callback of a task in one connection."""

    task: PendingTask
    connection: Any

    def __call__(self) -> None:
        """Put the task alone. `captureOnCommitCallbacks` calls this; a commit does not."""
        Commit().put(self.completed_tasks())

    def completed_tasks(self) -> list[PendingTask]:
        """Note the commit, and return the task unless it waits for another one."""
        was_last = self.task.waits_for == {self.connection}
        self.task.waits_for.discard(self.connection)
        return [self.task] if was_last else []


def open_transactions() -> set[Any]:
    """Return the connections of this thread that will commit at the end of an `atomic` block.

    Django runs no callbacks at a commit without autocommit, and a `TestCase` never commits.
    """
    return {
        connection
        for connection in connections.all(initialized_only=True)
        if connection.in_atomic_block
        and connection.commit_on_exit
        and not any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    }


def pending_result(backend: Any, result_id: str) -> Any:
    """Return the result of a task that waits for a commit of this thread, or None."""
    for connection in open_transactions():
        for _, callback, _ in reversed(connection.run_on_commit):
            if isinstance(callback, _OnCommit):
                result = callback.task.result
                if (result.backend, result.id) == (backend.alias, result_id):
                    return result
    return None


def watch_commits(connection: Any, **_: object) -> None:
    """Let a `Commit` run the callbacks of each transaction of a connection."""
    connection.run_and_clear_commit_hooks = lambda: Commit().run_callbacks(connection)


class Commit:
    """The puts that follow one commit."""

    def __init__(self) -> None:
        self._failures: list[tuple[Any, CoterieError]] = []
        self._unreachable: set[Client] = set()

    def run_callbacks(self, connection: Any) -> None:
        """Put the tasks, let Django run the other callbacks, and only then raise `EnqueueFailed`."""
        # The list stays empty during the puts: a receiver of their signal may have a transaction of its own.
        entries, connection.run_on_commit = connection.run_on_commit, []
        tasks, others = [], []
        for savepoints, callback, is_robust in entries:
            if isinstance(callback, _OnCommit):
                tasks += callback.completed_tasks()
            else:
                # Django only logs the errors of a robust callback.
                guarded = callback if is_robust else partial(self._defer_failure, callback)
                others.append((savepoints, guarded, is_robust))
        previous = CURRENT_COMMIT.set(self)
        try:
            self._defer_failure(partial(self.put, tasks))
            connection.run_on_commit = others
            type(connection).run_and_clear_commit_hooks(connection)
        finally:
            CURRENT_COMMIT.reset(previous)
        if self._failures:
            raise EnqueueFailed(self._failures) from self._failures[0][1]

    def _defer_failure(self, callback: Callable[[], object]) -> None:
        try:
            callback()
        except EnqueueFailed as error:
            self._failures += error.failures

    def put(self, tasks: list[PendingTask]) -> None:
        """Put tasks. Try all of them, and log each failure, before raising `EnqueueFailed`."""
        # A missing right for one tube would refuse a whole batch.
        by_queue: defaultdict[tuple[Any, str], list[PendingTask]] = defaultdict(list)
        for task in tasks:
            by_queue[task.backend, task.result.task.queue_name].append(task)
        failures: list[tuple[Any, CoterieError]] = []
        unsettled = {task.result.id: task.result for task in tasks}
        try:
            for (backend, _), of_queue in by_queue.items():
                outcomes = self._send(backend.client, [task.request for task in of_queue])
                for task, outcome in zip(of_queue, outcomes, strict=True):
                    result = unsettled.pop(task.result.id)
                    if isinstance(outcome, CoterieError):
                        _log_failure(result, outcome)
                        failures.append((result, outcome))
                    else:
                        signals.task_enqueued.send_robust(type(backend), task_result=result)
        except BaseException as error:  # Such as the timeout of gunicorn.
            for result in unsettled.values():
                _log_failure(result, f"interrupted by {error!r}")
            raise
        if failures:
            raise EnqueueFailed(failures) from failures[0][1]

    def _send(self, client: Client, requests: list[Request]) -> Iterator[object]:
        """Send requests in batches, and yield the response or the error of each."""
        for commands in batches.split(requests):
            batch = operations.run_batch(commands=commands)
            timeout_ms = OUTAGE_TIMEOUT_MS if client in self._unreachable else None
            try:
                try:
                    response = client.call(batch, timeout_ms=timeout_ms)
                except RateLimited:
                    if timeout_ms is not None:
                        raise
                    response = client.call(batch, timeout_ms=batches.RATE_PAUSE_MS_MAX)
                yield from batches.results_of(response, len(commands))
                self._unreachable.discard(client)
            except CoterieError as error:
                yield from [error] * len(commands)
                if not isinstance(error, Refused):
                    self._unreachable.add(client)
            except OSError as error:
                yield from [Definite(f"cannot read the access token: {error}")] * len(commands)


def _log_failure(result: Any, error: object) -> None:
    # The arguments may be private, so they are not in the message.
    extra = {"task_args": result.args, "task_kwargs": result.kwargs}
    text = "cannot enqueue %s (%s) after its commit: %s"
    LOG.error(text, result.task.module_path, result.id, error, extra=extra)


CURRENT_COMMIT: ContextVar[Commit | None] = ContextVar("commit", default=None)
"""The commit whose callbacks are running."""
