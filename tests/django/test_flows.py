"""Flows of tasks. Most tests run in a worker, and also as in the tests of a project, where the same rules apply."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from datetime import UTC, datetime
from types import ModuleType
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db.transaction import atomic

from coterie.client.sync.mixins import inner_of
from coterie.client.workers.worker import setup_of
from coterie.django import part
from coterie.django.compat import InvalidTask, exceptions, signals
from coterie.testing import VirtualCluster
from tests.client.functions.test_flows import counts
from tests.django.test_transactions import rolled_back

MODULES = ["tests.django.flow_tasks"]
only_worker = pytest.mark.parametrize("backend", ["worker"], indirect=True)


@pytest.fixture
def own(shop: ModuleType, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.setattr("coterie.client.workers.attempts.STOP_WAIT_S", 0)
    module = importlib.import_module(MODULES[0])
    module.seen.clear()
    return module


@pytest.fixture(params=["worker", "in tests"])
def backend(
    request: pytest.FixtureRequest, make: Any, own: Any, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Any]:
    backend = make(MODULES=MODULES, GROUP_ARGUMENT="tenant")
    # The threads of a worker make their backends from the settings.
    settings = own.tasks.task_backends.settings["default"]
    monkeypatch.setitem(settings, "OPTIONS", backend.options)
    monkeypatch.setitem(settings, "QUEUES", backend.queues)
    if request.param == "in tests":
        test.utils.setup_test_environment()
    yield backend
    if request.param == "in tests":
        test.utils.teardown_test_environment()


@pytest.fixture
def finished() -> Iterator[list[tuple[str, str]]]:
    """Return a list that gets the name and the status of each `task_finished`."""
    found = []

    def receive(task_result: Any, **_: object) -> None:
        found.append((task_result.task.name, task_result.status))

    signals.task_finished.connect(receive)
    yield found
    signals.task_finished.disconnect(receive)


def run(backend: Any, result: Any) -> Any:
    if not backend._is_isolated:
        worker = backend.worker(["default", "mail"])
        setup_of(inner_of(worker)).limit(max_jobs=None, burst=True)
        worker.run()
    result.refresh()
    return result


def test_a_flow_has_one_result(backend: Any, own: Any, finished: list[Any]) -> None:
    mail = own.square.using(queue_name="mail", priority=5)
    squares = [part(own.square, 1), part(mail, number=2), part(own.square, 3)]
    result = run(backend, backend.flow([], squares, part(own.report)).enqueue())
    assert (result.status, result.return_value) == ("SUCCESSFUL", [1, 4, 9])
    assert result.task.module_path == "coterie.flow"
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert (own.seen[-1], backend.progress(result.id)) == (counts(4, 3), counts(4, 4))
    assert finished == [("square", "SUCCESSFUL")] * 3 + [("report", "SUCCESSFUL")]


def test_parts_without_a_priority_get_that_of_their_flow(backend: Any, own: Any) -> None:
    parts = part(own.priority), part(own.priority.using(priority=2))
    run(backend, backend.flow(*parts, backend.flow(part(own.priority))).enqueue(priority=7))
    assert own.seen == [7, 2, 7]


def test_a_flow_is_put_with_its_transaction(backend: Any, own: Any) -> None:
    from coterie.django.models import OutboxTask

    with rolled_back(), atomic():
        dropped = backend.flow(part(own.square, 1)).enqueue()
    with atomic():
        result = backend.flow(part(own.square, 2), part(own.square, 3)).enqueue()
        assert OutboxTask.objects.count() == (not backend._is_isolated)
        assert (backend.progress(result.id), own.seen) == (None, [])
    assert (run(backend, result).return_value, own.seen) == (9, [2, 3])
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        backend.progress(dropped.id)


def test_a_failed_part_fails_its_flow(backend: Any, own: Any, finished: list[Any]) -> None:
    flow = backend.flow([part(own.square, -1), part(own.square, 2)], part(own.report))
    result = run(backend, flow.enqueue())
    assert (result.status, backend.progress(result.id)) == ("FAILED", counts(3, 1, failed=1))
    assert result.errors[0].traceback.startswith("parts_failed: ")
    assert sorted(finished) == [("square", "FAILED"), ("square", "SUCCESSFUL")]


def test_the_last_step_runs_after_a_failure(backend: Any, own: Any) -> None:
    first = [backend.flow(part(own.square, -1)), part(own.square, 2)]
    result = backend.flow(first, part(own.square, 3), always=part(own.report)).enqueue()
    assert run(backend, result).return_value == [4]
    assert own.seen[-1] == counts(4, 1, failed=1, cancelled=1)


def test_a_task_returns_a_flow(backend: Any, own: Any, finished: list[Any]) -> None:
    result = run(backend, own.fan_out.enqueue(3))
    assert (result.return_value, backend.progress(result.id)) == ([0, 1, 4], counts(4, 4))
    assert "fan_out" not in dict(finished)
    assert run(backend, own.fan_out.enqueue(0)).return_value == []


def test_coroutines(backend: Any, own: Any) -> None:
    result = async_to_sync(backend.flow(part(own.async_fan_out)).aenqueue)()
    assert (run(backend, result).return_value, own.seen) == ([9], [3, counts(2, 1)])


def test_a_flow_waits_for_a_postponed_part(backend: Any, own: Any) -> None:
    result = run(backend, backend.flow(part(own.postpone), part(own.square, 1)).enqueue())
    assert (result.status, backend.progress(result.id), own.seen) == ("RUNNING", counts(2, 0), [])


def test_an_invalid_flow_fails_its_task(backend: Any, own: Any, finished: list[Any]) -> None:
    assert "is too large" in run(backend, own.too_large.enqueue()).errors[0].traceback
    assert (finished, own.seen) == ([("too_large", "FAILED")], [])


def test_results_need_a_flow(backend: Any, own: Any) -> None:
    assert run(backend, own.report.enqueue()).errors[0].exception_class is RuntimeError


def test_a_flow_has_the_options_of_a_task(backend: Any, own: Any) -> None:
    flow, later = backend.flow(part(own.square, 1)), datetime(3000, 1, 1, tzinfo=UTC)
    first, second = (
        flow.enqueue(queue_name="mail", priority=7, run_after=later, key="k") for _ in "12"
    )
    task = run(backend, first).task
    assert (first.id, task.queue_name, task.priority, task.key) == (second.id, "mail", 7, "k")
    assert (backend.progress(first.id), backend.cancel(first.id), own.seen) == (None, True, [])


@only_worker
def test_mistakes_are_errors_of_the_caller(backend: Any, own: Any, shop: Any) -> None:
    for mistake, text in [
        (lambda: part(print), "invalid task"),
        (lambda: part(shop.add, 1), "workers cannot find"),
        (lambda: part(own.square, object()), "Unsupported type"),
        (lambda: part(own.square.using(key="k"), 1), "a part cannot have key"),
        (lambda: backend.flow(own.square), "invalid part"),
        (lambda: backend.flow().enqueue(queue_name="other"), "other"),
        (lambda: backend.flow([part(own.square, "x" * 99)] * 999).enqueue(), "return it from"),
    ]:
        with pytest.raises((TypeError, ValueError, InvalidTask), match=text):
            mistake()


@only_worker
def test_the_outermost_job_with_the_argument_has_the_group(backend: Any, own: Any) -> None:
    parts = part(own.square, 7, tenant="ann"), part(own.fan_out, 1, tenant="bob")
    assert run(backend, backend.flow(*parts).enqueue()).status == "SUCCESSFUL"
    assert own.seen[:2] == [(7, "ann"), (0, None)]


def test_a_flow_waits_for_a_worker_that_knows_its_tasks(
    make: Any, own: Any, coterie: VirtualCluster
) -> None:
    result = make(MODULES=MODULES).flow(part(own.square, 2)).enqueue()
    assert (run(make(), result).status, result.attempts) == ("READY", 0)
    coterie.advance("2s")
    assert run(make(MODULES=MODULES), result).return_value == 4
