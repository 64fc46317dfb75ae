"""Put the tasks of a transaction after its commit, so that workers see its rows.

Each task is a callback of `on_commit`, which Django drops at a rollback, also of a savepoint. But Django skips
all callbacks after one that raises, and each of them would wait for an unreachable cluster. So the tasks
are taken from that list at the commit and put together, and an error is raised after the other callbacks.
"""

from __future__ import annotations

from collections import defaultdict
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
            connection.run_and_clear_commit_hooks = partial(_run_callbacks, connection)


@dataclass
class _OnCommit:
    """The callback of a task in one connection."""

    task: PendingTask
    connection: Any

    def __call__(self) -> None:
        """Put the task alone. `captureOnCommitCallbacks` calls this; a commit does not."""
        _put_committed([self])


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


def _run_callbacks(connection: Any) -> None:
    """Put the tasks, and then let Django run the other callbacks."""
    entries = connection.run_on_commit
    connection.run_on_commit = [one for one in entries if not isinstance(one[1], _OnCommit)]
    try:
        _put_committed([one[1] for one in entries if isinstance(one[1], _OnCommit)])
    finally:
        type(connection).run_and_clear_commit_hooks(connection)


def _put_committed(callbacks: list[_OnCommit]) -> None:
    """Put the tasks that wait for no other commit. Try all of them before raising `EnqueueFailed`."""
    # A missing right for one tube would refuse a whole batch.
    by_queue: defaultdict[tuple[Any, str], list[PendingTask]] = defaultdict(list)
    for callback in callbacks:
        task = callback.task
        if task.waits_for == {callback.connection}:
            by_queue[task.backend, task.result.task.queue_name].append(task)
        task.waits_for.discard(callback.connection)
    failures: list[tuple[Any, CoterieError]] = []
    timeouts_ms: dict[Client, int] = {}
    for (backend, _), tasks in by_queue.items():
        outcomes = _send(backend.client, [task.request for task in tasks], timeouts_ms)
        for task, outcome in zip(tasks, outcomes, strict=True):
            result = task.result
            if isinstance(outcome, CoterieError):
                text = "cannot enqueue %s (%s) after its commit: %s"
                LOG.error(text, result.task.module_path, result.id, outcome)
                failures.append((result, outcome))
            else:
                signals.task_enqueued.send_robust(type(backend), task_result=result)
    if failures:
        raise EnqueueFailed(failures) from failures[0][1]


def _send(client: Client, requests: list[Request], timeouts_ms: dict[Client, int]) -> list[object]:
    """Send requests in batches, and return the response or the error of each.

    Args:
        timeouts_ms: the shorter timeouts of the clients that have had an outage; it is updated.
    """
    outcomes: list[object] = []
    for commands in batches.split(requests):
        batch = operations.run_batch(commands=commands)
        try:
            try:
                response = client.call(batch, timeout_ms=timeouts_ms.get(client))
            except RateLimited:
                if client in timeouts_ms:
                    raise
                response = client.call(batch, timeout_ms=batches.RATE_PAUSE_MS_MAX)
            outcomes += batches.results_of(response, len(commands))
            timeouts_ms.pop(client, None)
        except CoterieError as error:
            outcomes += [error] * len(commands)
            if not isinstance(error, Refused):
                timeouts_ms[client] = OUTAGE_TIMEOUT_MS
        except OSError as error:
            outcomes += [Definite(f"cannot read the access token: {error}")] * len(commands)
    return outcomes
