"""Run the tasks of a project's tests in the thread that enqueues them, without the cluster and the outbox.

Django's `ImmediateBackend` cannot do this: it does not wait for a commit, and its context has no times.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from django.db import transaction
from django.utils import timezone

from coterie.client.rpc.process_name import process_name
from coterie.client.workers.decisions import Ended, Rules, decide, ended_by
from coterie.django import results
from coterie.django.compat import Status, exceptions, normalize_json, signals
from coterie.django.worker import TaskContext, send_failure

# Both are by result id. Django makes a backend for each thread, and a live server test has several threads.
_RESULTS: dict[str, Any] = {}
# A rollback drops the callbacks of a task, and thereby removes the task from here.
_UNCOMMITTED: WeakValueDictionary[str, _Uncommitted] = WeakValueDictionary()


@dataclass
class _Uncommitted:
    """A task that waits for the commits of some databases."""

    sender: type
    result: Any
    waits_for: set[str]

    def on_commit(self, database: str) -> None:
        """Start the task if this was the last commit."""
        self.waits_for.remove(database)
        if not self.waits_for:
            _start(self.sender, self.result)


def enqueue(sender: type, result: Any, transactions: set[str]) -> Any:
    """Run a task after the commits of these databases, or at once if there are none. Return its current result."""
    if not transactions:
        _start(sender, result)
        return _RESULTS[result.id]
    task = _UNCOMMITTED[result.id] = _Uncommitted(sender, result, transactions)
    for database in transactions:
        transaction.on_commit(partial(task.on_commit, database), database)
    return result


def get_result(result_id: str) -> Any:
    """Return the result of a task, or None."""
    task = _UNCOMMITTED.get(result_id)
    return _RESULTS.get(result_id, task and task.result)


def cancel(result_id: str) -> bool:
    """Cancel a task, and return whether it was waiting. As with a cluster, it is found only after the commit."""
    if (result := _RESULTS.get(result_id)) is None:
        raise exceptions.TaskResultDoesNotExist(result_id)
    if is_waiting := result.status == Status.READY:
        _update(result, status=Status.FAILED)
    return bool(is_waiting)


def _start(sender: type, result: Any) -> None:
    """Store a task, and run it once. A task with `run_after` stays READY."""
    _RESULTS[result.id] = result
    signals.task_enqueued.send(sender, task_result=result)
    if result.task.run_after is None:
        _run(sender, result)


def _run(sender: type, result: Any) -> None:
    task, now, created_at = result.task, timezone.now(), result.enqueued_at.astimezone(UTC)
    result = _update(
        result,
        status=Status.RUNNING,
        started_at=now,
        last_attempted_at=now,
        worker_ids=[process_name()],
    )
    signals.task_started.send(sender, task_result=result)
    context = TaskContext(task_result=result, created_at=created_at, due_at=created_at)
    args = [context, *result.args] if task.takes_context else result.args
    try:
        ended = Ended("returned", result=normalize_json(task.call(*args, **result.kwargs)))
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 - it is the outcome
        ended = ended_by(error)
    if decide(ended, Rules(is_last=True)) == "done":
        done = _update(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
        signals.task_finished.send(sender, task_result=results.with_value(done, ended.result))
    elif ended.error is not None:
        failed = _RESULTS[result.id] = results.failed(result, ended.error)
        send_failure(signals.task_finished.send, sender, failed, ended.error)


def _update(result: Any, **changes: object) -> Any:
    """Store a changed copy of a result, and return it."""
    _RESULTS[result.id] = changed = replace(result, **changes)
    return changed
