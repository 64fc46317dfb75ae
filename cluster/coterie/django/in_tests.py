"""Run the tasks of a project's tests in the thread that enqueues them, without the cluster and the outbox.

Django's `ImmediateBackend` cannot do this: it does not wait for a commit, and its context has no times.
"""

from __future__ import annotations

import os
import secrets
import threading
from copy import deepcopy
from dataclasses import dataclass, field, replace
from datetime import UTC
from functools import partial
from itertools import count
from typing import Any, NoReturn
from weakref import WeakValueDictionary

from django.core import mail
from django.db import transaction
from django.utils import timezone
from django.utils.functional import SimpleLazyObject

from coterie.client.functions.flows import expand_returned, expand_stored, is_for_flow
from coterie.client.jobs import ending_of, limit_retries
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.process_name import process_name
from coterie.client.rpc.responses import PartCounts
from coterie.client.sync.client import Client, Job
from coterie.client.sync.mixins import inner_of
from coterie.client.workers.calls import Plan
from coterie.client.workers.decisions import Ended, Rules, decide, ended_by
from coterie.django import flows, results
from coterie.django.compat import Status, exceptions, normalize_json, signals
from coterie.django.context import TaskContext, job_for_task
from coterie.django.flows_in_tests import FlowInTest
from coterie.django.task import FlowTask, key_of, replaces, survivor
from coterie.django.worker import send_failure
from coterie.testing import shared_node

# Django makes a backend for each thread, and a live server test has several threads.
_RESULTS: dict[str, Any] = {}
# By the result id of the task that has these parts.
_FLOWS: dict[str, FlowInTest] = {}
# By their number. A rollback drops the callbacks of a task, and thereby removes the task from here.
_UNCOMMITTED: WeakValueDictionary[int, _Uncommitted] = WeakValueDictionary()
_NUMBERS = count()
_ONE_RUN = Rules(is_last=True)


class _CurrentTest:
    """Notices the start of a test. Django has no signal for it, but gives each test a new `mail.outbox`."""

    def __init__(self) -> None:
        self._mailbox: object = None
        self._name = ""

    def is_new(self) -> bool:
        """Return whether another test has started since the last call."""
        mailbox = getattr(mail, "outbox", None)
        # pytest-django can also keep the list. This variable ends with the phase of the test, such as " (setup)".
        name = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
        is_new = mailbox is not self._mailbox or name != self._name
        self._mailbox, self._name = mailbox, name
        return is_new


_TEST = _CurrentTest()


@dataclass
class _Uncommitted:
    """A task that waits for the commits of some databases."""

    sender: type
    result: Any
    waits_for: set[str]
    thread: int = field(default_factory=threading.get_ident)
    is_dropped: bool = False

    def on_commit(self, database: str) -> None:
        """Start the task if this was the last commit."""
        if self.waits_for == {database} and key_of(self.result.task) and not self.is_dropped:
            self._drop_all_but_one()
        self.waits_for.remove(database)
        if not self.waits_for:
            _start(self.sender, self.result, is_dropped=self.is_dropped)

    def _drop_all_but_one(self) -> None:
        """Keep one of the tasks of this commit that have this task's key, as the outbox does."""
        mine = self.result.id, self.thread, self.waits_for
        tasks = [
            each
            for each in list(_UNCOMMITTED.values())
            if (each.result.id, each.thread, each.waits_for) == mine
        ]
        kept = survivor(tasks, lambda each: replaces(each.result.task))
        for each in tasks:
            each.is_dropped = each is not kept


def enqueue(sender: type, result: Any, transactions: set[str]) -> Any:
    """Run a task after the commits of these databases, or at once if there are none. Return its current result."""
    _forget_earlier_tests()
    if not transactions:
        _start(sender, result)
        return _RESULTS[result.id]
    task = _UNCOMMITTED[next(_NUMBERS)] = _Uncommitted(sender, result, transactions)
    for database in transactions:
        transaction.on_commit(partial(task.on_commit, database), database)
    return result


def client() -> Client:
    """Return a client for the cluster of the test."""
    _forget_earlier_tests()
    return shared_node.client()


def get_result(result_id: str) -> Any:
    """Return the result of a task, or None."""
    for task in reversed(list(_UNCOMMITTED.values())):
        if task.result.id == result_id and task.waits_for:
            return task.result
    return _RESULTS.get(result_id)


def progress(result_id: str) -> PartCounts | None:
    """Return the numbers of the parts of a task; None if it has none."""
    if (result := get_result(result_id)) is None:
        raise exceptions.TaskResultDoesNotExist(result_id)
    flow = None if result.status == Status.READY else _FLOWS.get(result_id)
    return None if flow is None else flow.progress()


def cancel(result_id: str) -> bool:
    """Cancel a task, and return whether it was waiting. As with a cluster, it is found only after the commit."""
    if (result := _RESULTS.get(result_id)) is None:
        raise exceptions.TaskResultDoesNotExist(result_id)
    if is_waiting := result.status == Status.READY:
        _update(result, status=Status.FAILED)
    return bool(is_waiting)


def _forget_earlier_tests() -> None:
    """Delete the schedules of earlier tests, and free the keys that their tasks with `run_after` still have."""
    if _TEST.is_new():
        shared_node.delete_schedules()
        for id, result in list(_RESULTS.items()):
            if key_of(result.task) is not None:
                _RESULTS.pop(id, None)


def _start(sender: type, result: Any, *, is_dropped: bool = False) -> None:
    """Store a task and run it once, unless it is a duplicate. A task with `run_after` stays READY."""
    is_key_taken = result.id in _RESULTS and not _RESULTS[result.id].is_finished
    is_new = not is_dropped and (replaces(result.task) or not is_key_taken)
    if is_new:
        _RESULTS[result.id] = result
        _FLOWS.pop(result.id, None)
    signals.task_enqueued.send(sender, task_result=result)
    if is_new and result.task.run_after is None:
        with shared_node.isolated_block():
            _run(sender, result, None)


def _run(sender: type, result: Any, parent: FlowInTest | None) -> None:
    """Run a task or a part, and then its own parts."""
    task, now, created_at = result.task, timezone.now(), result.enqueued_at.astimezone(UTC)
    result = _update(
        result,
        status=Status.RUNNING,
        started_at=now,
        last_attempted_at=now,
        worker_ids=[process_name()],
    )
    if isinstance(task, FlowTask):
        _run_parts(sender, result, _parts_of(task, result.args[0]), parent)
        return
    signals.task_started.send(sender, task_result=result)
    jobs: list[Job] = []
    # Most tasks do not use their job, and need no node.
    job = job_for_task(SimpleLazyObject(partial(_reserve, task, jobs)), task)
    context = TaskContext(
        task_result=result,
        created_at=created_at,
        due_at=created_at,
        job=job,
        flow=parent or _NoFlow(),
    )
    # The arguments of the result must stay JSON even if the task changes its own.
    args, kwargs = deepcopy((result.args, result.kwargs))
    try:
        value = task.call(*[context] * task.takes_context, *args, **kwargs)
        if is_for_flow(value):
            ended = Ended("returned", result=_parts_of(task, value))
        else:
            done = replace(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
            results.with_value(done, normalize_json(value))
            # As in a worker, a value that is too large is an error.
            results.job_result(done, is_part=parent is not None)
            ended = Ended("returned", result=done)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 - it is the outcome
        ended = ended_by(error)
    if jobs and (status := _status_set_by(jobs[0])):
        _update(result, status=status)
    elif isinstance(ended.result, NewParts):
        _run_parts(sender, result, ended.result, parent)
    elif decide(ended, _ONE_RUN) == "done":
        signals.task_finished.send(sender, task_result=_store(result, ended.result))
    elif ended.error is not None:
        failed = _store(result, results.failed(result, ended.error))
        send_failure(signals.task_finished.send, sender, failed, ended.error)


def _parts_of(task: Any, flow: object) -> NewParts:
    """Expand the argument of a flow's task, or the return value of another task, as a worker does."""
    config, priority = task.get_backend().config, -task.priority
    jobs_of = partial(flows.jobs_of, config, task.queue_name, priority, in_group=False)
    if isinstance(task, FlowTask):
        parts = expand_stored(flow, jobs_of)
    else:
        parts = expand_returned(flow, task.backend, jobs_of)
    if isinstance(parts, Exception):
        raise parts
    return parts


def _run_parts(sender: type, result: Any, parts: NewParts, parent: FlowInTest | None) -> None:
    def run_part(part: Any, flow: FlowInTest) -> tuple[Any, FlowInTest | None]:
        _RESULTS[part.id] = part
        _run(sender, part, flow)
        return _RESULTS[part.id], _FLOWS.get(part.id)

    flow = FlowInTest(result.task.get_backend().config, parent)
    if parts.total:
        _FLOWS[result.id] = flow
    _store(result, flow.run(result, parts, run_part))


class _NoFlow:
    """The `CurrentFlow` of a task that is not a part."""

    def progress(self) -> NoReturn:
        raise RuntimeError("this task is not a part of a flow; call this only in a part")

    def values_of(self, path: str) -> NoReturn:
        self.progress()


def _reserve(task: Any, jobs: list[Job]) -> Job:
    """Return a job for a task, from a tube that no worker uses, and add it to a list."""
    tube = shared_node.client().tube(f"test/{secrets.token_hex(8)}")
    tube.put("", name=task.module_path, ttr="1d")
    jobs += tube.reserve()
    limit_retries(inner_of(jobs[0]), Plan(task.func, rules=_ONE_RUN).may_retry)
    return jobs[0]


def _status_set_by(job: Job) -> Any:
    """Return the status of a task that has ended its job itself. Otherwise, end the job, and return None."""
    if (ending := ending_of(inner_of(job))) is None:
        job.done()
        return None
    return results.STATUS[ending.moved.state if ending.moved else "done"]


def _update(result: Any, **changes: object) -> Any:
    """Store a changed copy of a result, and return it."""
    return _store(result, replace(result, **changes))


def _store(result: Any, changed: Any) -> Any:
    """Store the next state of a result, unless a newer task has replaced it. Return that state."""
    if _RESULTS.get(changed.id) is result:
        _RESULTS[changed.id] = changed
    return changed
