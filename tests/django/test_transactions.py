"""Enqueue tasks inside transactions."""

from __future__ import annotations

import json
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db import connections, transaction
from django.db.transaction import atomic, on_commit

from coterie import Client
from coterie.django import EnqueueFailed
from coterie.django.compat import signals
from coterie.django.transactions import OUTAGE_TIMEOUT_MS
from coterie.testing import ProcessCluster, VirtualCluster
from tests.django.working import finished

Enqueued = Callable[[], list[object]]


@pytest.fixture
def enqueued(make: Any, coterie: VirtualCluster) -> Enqueued:
    """Set the backend, and return a function that lists the first argument of each job."""
    make()
    tube = coterie.client().tube("shop/default")
    return lambda: [job.body["args"][0] for job in tube.jobs()]


@contextmanager
def rolled_back(database: str = "default") -> Iterator[None]:
    with atomic(database):
        yield
        transaction.set_rollback(True, database)


def test_a_task_is_put_at_the_commit_as_it_was_enqueued(shop: Any, enqueued: Enqueued) -> None:
    numbers, signalled = [1], []

    def receive(task_result: Any, **_: object) -> None:
        signalled.append(task_result)

    signals.task_enqueued.connect(receive)
    with atomic():
        result = shop.add.enqueue(numbers)
        numbers.append(2)
        assert enqueued() == signalled == []
        result.refresh()
        assert result.status == "READY"
    signals.task_enqueued.disconnect(receive)
    assert enqueued() == [[1]]
    assert signalled == [result] == [shop.add.get_result(result.id)]


def test_a_rollback_drops_only_the_tasks_of_its_block(shop: Any, enqueued: Enqueued) -> None:
    with rolled_back(), atomic():
        shop.add.enqueue(0)
    with atomic():
        for number in range(150):
            with atomic() if number % 5 else rolled_back():
                shop.add.enqueue(number)
        assert enqueued() == []
    assert enqueued() == [number for number in range(150) if number % 5]


@pytest.mark.parametrize(("outer", "inner"), [("default", "other"), ("other", "default")])
def test_a_task_waits_for_all_databases(
    shop: Any, enqueued: Enqueued, outer: str, inner: str
) -> None:
    with rolled_back(outer), atomic(inner):
        shop.add.enqueue(0)
    with atomic(outer):
        with rolled_back(inner):
            shop.add.enqueue(0)
        with atomic(inner):
            shop.add.enqueue(1)
        shop.add.enqueue(2)
        assert enqueued() == []
    assert enqueued() == [1, 2]


def test_aenqueue_joins_the_transaction_of_its_caller(shop: Any, enqueued: Enqueued) -> None:
    async_to_sync(shop.add.aenqueue)(1)
    with atomic():
        async_to_sync(shop.add.aenqueue)(2)
        assert enqueued() == [1]
    assert enqueued() == [1, 2]


def test_callbacks_can_enqueue_and_their_errors_lose_no_task(shop: Any, enqueued: Enqueued) -> None:
    with pytest.raises(ZeroDivisionError), atomic():  # noqa: PT012 - the commit raises
        on_commit(lambda: shop.add.enqueue(2))
        on_commit(atomic(lambda: shop.add.enqueue(3)))
        on_commit(lambda: 1 / 0)
        shop.add.enqueue(1)
    assert enqueued() == [1, 2, 3]


def test_a_task_enqueues_in_its_own_transaction(shop: Any, make: Any) -> None:
    def set_backend_of_thread(**_: object) -> None:
        make()

    backend = make()
    signals.task_started.connect(set_backend_of_thread)
    assert finished(backend, shop.invert.enqueue(0)).errors[0].exception_class is ZeroDivisionError
    assert finished(backend, shop.invert.enqueue(1)).status == "SUCCESSFUL"
    signals.task_started.disconnect(set_backend_of_thread)
    assert [job.body["args"] for job in backend.client.tube("shop/mail").jobs()] == [[1]]


def test_a_receiver_with_a_transaction_drops_no_callback(shop: Any, enqueued: Enqueued) -> None:
    receive = rolled_back()(lambda **_: None)
    signals.task_enqueued.connect(receive)
    with atomic():
        shop.add.enqueue(1)
        on_commit(lambda: shop.add.enqueue(2))
    signals.task_enqueued.disconnect(receive)
    assert enqueued() == [1, 2]


def test_an_interruption_logs_the_remaining_tasks(
    shop: Any, enqueued: Enqueued, caplog: pytest.LogCaptureFixture
) -> None:
    def interrupt(**_: object) -> None:
        raise SystemExit

    signals.task_enqueued.connect(interrupt)
    with pytest.raises(SystemExit):
        atomic(lambda: [*map(shop.add.enqueue, range(101))])()
    signals.task_enqueued.disconnect(interrupt)
    assert (len(enqueued()), caplog.records[-1].task_args) == (100, [100])


def test_the_option_turns_it_off(shop: Any, make: Any, enqueued: Enqueued) -> None:
    make(ENQUEUE_ON_COMMIT=False)
    with rolled_back():
        shop.add.enqueue(1)
    assert enqueued() == [1]


def test_without_autocommit_a_task_is_put_at_once(shop: Any, enqueued: Enqueued) -> None:
    transaction.set_autocommit(False)
    try:
        shop.add.enqueue(1)
        with atomic():
            shop.add.enqueue(2)
        assert enqueued() == [1, 2]
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def test_a_test_case_does_not_wait_for_a_commit(shop: Any, make: Any, enqueued: Enqueued) -> None:
    class Case(test.TestCase):
        @atomic
        def runTest(self) -> None:
            assert shop.add.enqueue(1).return_value == 1
            make(CLUSTER_IN_TESTS=True)
            shop.add.enqueue(2)

    test.utils.setup_test_environment()
    outcome = unittest.TestSuite([Case()]).run(unittest.TestResult())
    test.utils.teardown_test_environment()
    assert (outcome.errors, outcome.failures, enqueued()) == ([], [], [2])


def test_a_captured_callback_puts_its_task(shop: Any, enqueued: Enqueued) -> None:
    with atomic():
        with test.TestCase.captureOnCommitCallbacks(execute=True):
            shop.add.enqueue(1)
        assert enqueued() == [1]
    assert enqueued() == [1]


def test_enqueue_refuses_all_that_the_cluster_would(shop: Any, enqueued: Enqueued) -> None:
    deep = json.loads("[" * 98 + "]" * 98)
    valid = [deep, 2**70, *["ä" * 32_600] * 4]
    with atomic():
        for value in (object(), float("nan"), "\ud800", [deep], "ä" * 32_768, {(1,): 2}):
            with pytest.raises((TypeError, ValueError)):
                shop.add.enqueue(value)
        with pytest.raises(ValueError, match="run_after"):
            shop.add.using(run_after=datetime(1969, 1, 1, tzinfo=UTC)).enqueue(1)
        for value in valid:
            shop.add.using(run_after=datetime(1970, 1, 1, tzinfo=UTC)).enqueue(value)
    assert enqueued() == valid


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_a_refusal_is_raised_after_the_other_tasks_and_callbacks(
    shop: Any, make: Any, coterie_fresh_cluster: ProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster, called = coterie_fresh_cluster, []
    with make(ENDPOINTS=cluster.urls, TOKEN=cluster.token("use jobs/shop/default")).client:
        with pytest.raises(EnqueueFailed, match="committed, but 1 ") as raised, atomic():  # noqa: PT012
            refused = shop.add.using(queue_name="mail").enqueue(1)
            allowed = shop.add.enqueue(2)
            on_commit(lambda: called.append(shop.add.get_result(allowed.id)))
        assert [(one, error.code) for one, error in raised.value.failures] == [
            (refused, "forbidden")
        ]
        assert called == [allowed]
        assert refused.id in caplog.text
        with atomic():
            later = shop.add.enqueue(3)
        later.refresh()


@pytest.mark.coterie_nodes(1)
def test_an_outage_costs_one_whole_timeout(
    shop: Any, make: Any, coterie_fresh_cluster: ProcessCluster
) -> None:
    cluster = coterie_fresh_cluster
    with (
        make(ENDPOINTS=cluster.urls).client,
        mock.patch.object(Client, "call", autospec=True, side_effect=Client.call) as spy,
    ):
        cluster.kill()
        with pytest.raises(EnqueueFailed, match="but 101 "):
            atomic(lambda: [*map(shop.add.enqueue, range(101))])()
    assert [call.kwargs["timeout_ms"] for call in spy.mock_calls] == [None, OUTAGE_TIMEOUT_MS]


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_a_callback_that_cannot_enqueue_does_not_stop_the_others(
    shop: Any, make: Any, coterie_fresh_cluster: ProcessCluster
) -> None:
    """Wagtail deletes files in this way."""
    cluster, refused = coterie_fresh_cluster, shop.add.using(queue_name="mail")
    # No task has waited for a commit of this connection.
    connections["default"] = connections.create_connection("default")
    with make(
        ENDPOINTS=cluster.urls, TOKEN=cluster.token("use jobs/shop/default")
    ).client as client:
        with pytest.raises(EnqueueFailed, match="committed, but 2 "), atomic():  # noqa: PT012
            on_commit(lambda: refused.enqueue(1))
            on_commit(lambda: refused.enqueue(2), robust=True)
            on_commit(lambda: refused.enqueue(3))
            on_commit(lambda: shop.add.enqueue(4))
        assert client.tube("shop/default").show().ready == 1
