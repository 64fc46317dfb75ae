"""Enqueue tasks inside transactions."""

from __future__ import annotations

import json
import unittest
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import Any
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db import connection, transaction
from django.db.transaction import atomic, on_commit

from coterie import Client
from coterie.django.compat import exceptions, signals
from tests.django.working import finished

Enqueued = Callable[[], list[object]]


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
    shop: Any, make: Any, enqueued: Enqueued, outer: str, inner: str
) -> None:
    make(GROUP_ARGUMENT="second")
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


@pytest.mark.parametrize("databases", [["default"], ["other"], ["legacy"], ["default", "other"]])
def test_the_tasks_of_a_transaction_are_put_together(
    shop: Any, enqueued: Enqueued, databases: list[str]
) -> None:
    with (
        mock.patch.object(Client, "call", autospec=True, side_effect=Client.call) as spy,
        ExitStack() as transactions,
    ):
        for database in databases:
            transactions.enter_context(atomic(database))
        results = [*map(shop.add.enqueue, range(150))]
        assert shop.add.get_result(results[0].id) == results[0]
    assert (enqueued(), spy.call_count) == ([*range(150)], 2)


@pytest.mark.parametrize("database", ["default", "legacy"])
def test_the_error_of_a_callback_loses_no_task(
    shop: Any, make: Any, enqueued: Enqueued, database: str
) -> None:
    with pytest.raises(ZeroDivisionError), atomic(database):  # noqa: PT012 - the commit raises
        on_commit(lambda: 1 / 0, database)
        shop.add.enqueue(1)
    make().relay.put_all()
    assert enqueued() == [1]


def test_callbacks_can_enqueue(shop: Any, enqueued: Enqueued) -> None:
    with atomic():
        on_commit(lambda: shop.add.enqueue(2))
        on_commit(atomic(lambda: shop.add.enqueue(3)))
        shop.add.enqueue(1)
    assert enqueued() == [1, 2, 3]


@pytest.mark.parametrize("database", ["default", "legacy"])
def test_a_task_that_was_rolled_back_has_no_result(
    shop: Any, enqueued: Enqueued, database: str
) -> None:
    with atomic(database):
        with rolled_back(database):
            result = shop.add.enqueue(1)
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            result.refresh()
    assert enqueued() == []


def test_a_savepoint_by_hand_drops_its_task(shop: Any, enqueued: Enqueued) -> None:
    with atomic():
        savepoint = connection.savepoint()
        shop.add.enqueue(1)
        transaction.savepoint_rollback(savepoint)
        shop.add.enqueue(2)
    assert enqueued() == [2]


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


def test_the_option_turns_it_off(shop: Any, make: Any, enqueued: Enqueued) -> None:
    make(ENQUEUE_ON_COMMIT=False)
    with rolled_back():
        shop.add.enqueue(1)
    assert enqueued() == [1]


def test_without_autocommit_a_worker_puts_the_committed_tasks(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    transaction.set_autocommit(False)
    try:
        shop.add.enqueue(0)
        transaction.rollback()
        shop.add.enqueue(1)
        with atomic():
            shop.add.enqueue(2)
        transaction.commit()
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)
    assert enqueued() == []
    make().relay.put_all()
    assert enqueued() == [1, 2]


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
