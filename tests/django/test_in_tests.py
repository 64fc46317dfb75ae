"""The backend in the tests of a project, where it runs tasks without the cluster."""

from __future__ import annotations

import unittest
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from django import test
from django.db.transaction import atomic, on_commit

from coterie.django.compat import exceptions, signals
from coterie.testing import VirtualCluster
from tests.django.test_transactions import rolled_back


@pytest.fixture(autouse=True)
def backend(make: Any) -> Iterator[Any]:
    test.utils.setup_test_environment()
    yield make()
    test.utils.teardown_test_environment()


@pytest.fixture
def seen() -> Iterator[list[str]]:
    """Return a list that gets the status of a task at each of Django's signals."""
    seen = []

    def receive(task_result: Any, **_: object) -> None:
        seen.append(task_result.status)

    all_signals = (signals.task_enqueued, signals.task_started, signals.task_finished)
    for signal in all_signals:
        signal.connect(receive)
    yield seen
    for signal in all_signals:
        signal.disconnect(receive)


def run_in(kind: type, function: Any) -> None:
    case = type("Case", (kind,), {"runTest": lambda _: function()})
    outcome = unittest.TestSuite([case()]).run(unittest.TestResult())
    assert (outcome.testsRun, outcome.errors, outcome.failures) == (1, [], [])


def test_a_transaction_test_case_runs_a_task_after_the_commit(shop: Any, seen: list[str]) -> None:
    def check() -> None:
        numbers = [1]
        with atomic():
            result = shop.add.enqueue(numbers, [2])
            numbers.clear()
            result.refresh()
            assert (result.status, seen) == ("READY", [])
        assert seen == ["READY", "RUNNING", "SUCCESSFUL"]
        result.refresh()
        assert (result.return_value, result.attempts) == ([1, 2], 1)
        assert result.enqueued_at <= result.started_at <= result.finished_at

    run_in(test.TransactionTestCase, check)


@pytest.mark.parametrize("run_after", [None, datetime(3000, 1, 1, tzinfo=UTC)])
def test_a_rollback_drops_the_task(shop: Any, seen: list[str], run_after: datetime | None) -> None:
    task = shop.add.using(run_after=run_after)
    with rolled_back(), atomic():
        first = task.enqueue(1)
    with atomic(), rolled_back():
        second = task.enqueue(2)
    assert seen == []
    for result in (first, second):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            result.refresh()


def test_a_task_waits_for_all_databases(shop: Any, seen: list[str]) -> None:
    with rolled_back(), atomic("other"):
        shop.add.enqueue(1)
    with atomic():
        with rolled_back("other"):
            shop.add.enqueue(2)
        with atomic("other"):
            shop.add.enqueue(3)
        assert seen == []
    assert seen == ["READY", "RUNNING", "SUCCESSFUL"]


def test_a_task_can_be_cancelled_only_after_the_commit(shop: Any, backend: Any) -> None:
    with atomic():
        result = shop.add.using(run_after=datetime(3000, 1, 1, tzinfo=UTC)).enqueue(1)
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            backend.cancel(result.id)
    assert backend.cancel(result.id)


def test_a_task_runs_at_once_if_there_is_no_commit_to_wait_for(shop: Any, make: Any) -> None:
    def check() -> None:
        assert shop.add.enqueue(1).return_value == 1
        assert shop.double.enqueue(1).return_value == 2

    check()
    run_in(test.TestCase, check)
    run_in(test.TestCase, atomic(check))
    with atomic():
        on_commit(check)
    make(ENQUEUE_ON_COMMIT=False)
    atomic(check)()


@pytest.mark.parametrize(
    ("method", "options", "status"),
    [("touch", {}, "SUCCESSFUL"), ("release", {"delay": "1h"}, "READY"), ("fail", {}, "FAILED")],
)
def test_a_task_has_a_job_and_may_change_its_arguments(
    shop: Any, seen: list[str], method: str, options: dict[str, Any], status: str
) -> None:
    result = shop.ends_its_job.enqueue(method, options)
    assert (result.status, result.args) == (status, [method, options])
    assert seen == ["READY", "RUNNING", *["SUCCESSFUL"] * (method == "touch")]


def test_an_async_task_awaits_its_job(shop: Any) -> None:
    assert shop.postpones.enqueue().status == "READY"


def test_a_task_has_no_retry(shop: Any) -> None:
    assert shop.asks_for_a_retry.enqueue().errors[0].exception_class is OSError


def test_a_result_that_is_too_large_fails_as_in_a_worker(shop: Any) -> None:
    assert shop.value.enqueue("long").status == "SUCCESSFUL"
    assert "too large" in shop.value.enqueue("noise").errors[0].traceback


def test_the_context_is_complete(shop: Any) -> None:
    result = shop.times.enqueue()
    assert result.return_value == [result.enqueued_at.isoformat()] * 2
    result = shop.own_id.enqueue()
    assert result.return_value == result.id


def test_an_error_is_the_outcome_of_the_task(shop: Any, make: Any, seen: list[str]) -> None:
    make(RETRIES=3)
    result = shop.fail.enqueue()
    assert (seen, result.attempts) == (["READY", "RUNNING", "FAILED"], 1)
    assert result.errors[0].exception_class is shop.OutOfStock
    assert "in fail" in result.errors[0].traceback
    assert shop.leave.enqueue().errors[0].exception_class is SystemExit
    assert shop.value.enqueue("decimal").errors[0].exception_class is TypeError


def test_a_key_is_unique_until_its_task_has_finished(shop: Any, backend: Any) -> None:
    task = shop.add.using(key="sum")
    assert [task.enqueue(number).return_value for number in (1, 2)] == [1, 2]
    waiting = task.using(run_after=datetime(3000, 1, 1, tzinfo=UTC)).enqueue(3)
    duplicate = task.enqueue(4)
    assert (duplicate.id, duplicate.status, duplicate.args) == (waiting.id, "READY", [3])
    assert task.using(replace=True).enqueue(5).return_value == 5
    assert not backend.cancel(waiting.id)


@pytest.mark.parametrize(("replace", "value"), [(False, 1), (True, 3)])
def test_a_commit_runs_one_task_for_each_key(
    shop: Any, seen: list[str], replace: bool, value: int
) -> None:
    task = shop.add.using(key="sum", replace=replace)
    with atomic():
        result, *_ = map(task.enqueue, (1, 2, 3))
        with rolled_back():
            task.enqueue(4)
    result.refresh()
    assert (result.return_value, seen.count("READY"), seen.count("RUNNING")) == (value, 3, 1)


def test_a_task_can_replace_itself(shop: Any) -> None:
    later = shop.add.using(key="sum", replace=True, run_after=datetime(3000, 1, 1, tzinfo=UTC))

    def enqueue_again(**_: object) -> None:
        later.enqueue(2)

    signals.task_started.connect(enqueue_again)
    result = shop.add.using(key="sum").enqueue(1)
    signals.task_started.disconnect(enqueue_again)
    result.refresh()
    assert result.status == "READY"


def test_each_test_starts_with_free_keys(shop: Any) -> None:
    def check() -> None:
        task = shop.add.using(key="sum")
        assert task.enqueue(1).return_value == 1
        task.using(run_after=datetime(3000, 1, 1, tzinfo=UTC)).enqueue(2)

    run_in(test.TestCase, check)
    run_in(test.TestCase, check)


def test_the_client_is_that_of_an_active_fixture(backend: Any, coterie: VirtualCluster) -> None:
    with backend.client.lock("orders"):
        assert coterie.client().lock("orders").show().holders
