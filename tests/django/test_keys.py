"""Unique tasks: `using(key=…, replace=…)`."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db.transaction import atomic
from django.test import override_settings

from coterie import Client
from coterie.client.rpc import operations
from coterie.client.rpc.retry import Policy
from coterie.client.sync.client import Tube
from coterie.django import outbox, relay
from coterie.django.compat import exceptions
from coterie.errors import Timeout
from coterie.testing import VirtualCluster
from tests.django.test_outbox import FUTURE, PAST, Enqueued, crash, table
from tests.django.test_transactions import rolled_back
from tests.django.working import finished

with_and_without_outbox = pytest.mark.parametrize("has_outbox", [True, False])


@pytest.fixture(autouse=True)
def without_garbage() -> Iterator[None]:
    """End the threads of `async_to_sync`. The traceback of a refused put refers to their executors."""
    yield
    gc.collect()


@pytest.fixture
def unique(shop: Any) -> Any:
    return shop.add.using(key="sum/7")


@pytest.fixture
def latest(unique: Any) -> Any:
    return unique.using(replace=True)


@contextmanager
def lost_responses(backend: Any, coterie: VirtualCluster) -> Iterator[None]:
    """Let the puts take effect without a response, and then let their claims expire."""
    coterie.lose_next(times=9_999)
    # The client would repeat the request until its timeout.
    once = partial(Client.call, backend.client, policy=Policy(attempts_max=1))
    with mock.patch.object(Client, "call", side_effect=once):
        yield
    coterie.clear_faults()
    outbox.PAUSES.clear()
    assert table().update(claimed_until=PAST)


@with_and_without_outbox
def test_a_key_is_unique_until_its_task_has_finished(
    shop: Any, make: Any, enqueued: Enqueued, unique: Any, has_outbox: bool
) -> None:
    backend = make(ENQUEUE_ON_COMMIT=has_outbox)
    first = unique.enqueue(1)
    assert shop.add.get_result(first.id) == first
    with atomic():
        second = unique.enqueue(2)
        shop.add.using(key="sum/8").enqueue(3)
        unique.using(queue_name="mail").enqueue(4)
    assert async_to_sync(unique.aenqueue)(5).id == second.id == first.id
    assert (enqueued(), table().count()) == ([1, 3], 0)
    assert backend.client.tube("shop/mail").show().ready == 1
    assert finished(backend, second).return_value == 1
    assert finished(backend, unique.enqueue(6)).return_value == 6


@with_and_without_outbox
def test_a_task_replaces_one_that_waits_but_not_one_that_runs(
    make: Any, enqueued: Enqueued, latest: Any, coterie: VirtualCluster, has_outbox: bool
) -> None:
    backend = make(ENQUEUE_ON_COMMIT=has_outbox)
    first = latest.enqueue(1)
    with atomic():
        latest.enqueue(2)
        latest.enqueue(3)
    assert enqueued() == [3]
    coterie.client().tube("shop/default").reserve()
    latest.enqueue(4)
    assert enqueued() == [3, 4]
    assert finished(backend, first).return_value == 4


def test_a_wait_for_a_result_follows_a_replacement(make: Any, latest: Any) -> None:
    backend, result = make(), latest.enqueue(1)

    def replace_and_wait(tube: Any, *args: Any, **options: Any) -> Any:
        if "wait" in options and tube.show().total_jobs == 1:
            latest.enqueue(2)
            tube.reserve()[0].done({"value": 2})
        return real(tube, *args, **options)

    real = Tube.job
    with mock.patch.object(Tube, "job", replace_and_wait):
        assert backend.get_result(result.id, wait="1m").return_value == 2


def test_a_rollback_keeps_the_task_that_would_be_replaced(enqueued: Enqueued, latest: Any) -> None:
    with atomic():
        result = latest.enqueue(1)
        with rolled_back():
            latest.enqueue(2)
        assert latest.get_result(result.id).args == [1]
    assert enqueued() == [1]


def test_a_result_id_cannot_be_guessed_from_its_key(shop: Any, make: Any) -> None:
    backend, task = make(), shop.own_id.using(key="0" * 32)
    result = finished(backend, task.enqueue())
    assert result.return_value == result.id
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        backend.get_result(f"shop~default:{task.key}")
    others = [task.using(queue_name="mail").enqueue()]
    with override_settings(SECRET_KEY="other"):
        others.append(task.enqueue())
    assert len({each.id.partition(":")[2] for each in (result, *others)}) == 3
    with override_settings(SECRET_KEY=""), pytest.raises(ImproperlyConfigured, match="SECRET_KEY"):
        task.enqueue()


def test_a_task_in_the_outbox_is_not_mistaken_for_an_older_one(make: Any, unique: Any) -> None:
    backend = make()
    finished(backend, unique.enqueue(1))
    with crash():
        result = unique.enqueue(2)
        unique.enqueue(3)
    assert backend.get_result(result.id) == result
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        backend.cancel(result.id)
    backend.relay.put_all()
    assert backend.cancel(result.id)
    assert finished(backend, unique.enqueue(4)).return_value == 4


@pytest.mark.parametrize("replace", [False, True])
def test_a_lost_request_is_repeated_although_an_older_job_with_its_key_is_kept(
    make: Any, enqueued: Enqueued, unique: Any, replace: bool
) -> None:
    backend, task = make(), unique.using(replace=replace)
    finished(backend, task.enqueue(1))
    with mock.patch.object(Client, "call", side_effect=Timeout("no response")):
        task.enqueue(1)
    assert table().update(claimed_until=PAST) == 1
    backend.relay.put_all()
    assert (enqueued(), table().count()) == ([1], 0)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("rows_max", [1, 100])
def test_a_put_without_a_response_is_not_repeated(
    make: Any, enqueued: Enqueued, latest: Any, coterie: VirtualCluster, count: int, rows_max: int
) -> None:
    backend = make()
    with lost_responses(backend, coterie), atomic():
        for number in range(count):
            latest.enqueue(number)
    [job] = coterie.client().tube("shop/default").reserve()
    job.done()
    with mock.patch.object(relay, "ROWS_MAX", rows_max):
        backend.relay.put_all()
    assert (job.body["args"], enqueued(), table().count()) == ([count - 1], [], 0)


def test_an_older_row_does_not_replace_the_job_of_a_newer_one(
    make: Any, enqueued: Enqueued, latest: Any
) -> None:
    """A worker of version 0.6.0 has put both rows, and has died before it could delete them."""
    backend = make()
    with crash():
        latest.enqueue(1)
        latest.enqueue(2)
    for row in table():
        backend.client.call(operations.put_job(row.tube, **outbox.request_in(row)))
    table().update(claim="other", claims=1, claimed_until=PAST)
    backend.relay.put_all()
    assert (enqueued(), table().count()) == ([2], 0)


@pytest.mark.parametrize("tenants", [(None, None), (7, 7), (7, 8), (None, 7), (7, None)])
def test_rows_with_one_key_are_put_in_order(
    shop: Any, make: Any, enqueued: Enqueued, latest: Any, tenants: tuple[int, int]
) -> None:
    backend = make(GROUP_ARGUMENT="tenant")
    with crash():
        latest.enqueue(1, tenant=tenants[0])
    table().update(claim="other", claims=1, claimed_until=FUTURE)
    latest.enqueue(2, tenant=tenants[1])
    with crash(), atomic():
        for _ in range(relay.ROWS_MAX):
            latest.enqueue(3, tenant=tenants[1])
        shop.add.enqueue(0)
    backend.relay.put_all()
    assert enqueued() == [0]
    table().filter(claim="other").update(claimed_until=PAST)
    backend.relay.put_all()
    assert enqueued() == [0, 3]


def test_a_request_puts_the_older_rows_of_its_key_and_of_their_groups(
    shop: Any, make: Any, enqueued: Enqueued, unique: Any
) -> None:
    make(GROUP_ARGUMENT="tenant")
    with crash():
        shop.add.enqueue(1, tenant=7)
        unique.enqueue(2, tenant=7)
    unique.enqueue(3, tenant=8)
    assert (enqueued(), table().count()) == ([1, 2], 0)


def test_a_key_keeps_its_order_in_several_transactions(enqueued: Enqueued, latest: Any) -> None:
    with atomic():
        with atomic("other"):
            latest.enqueue(1)
        latest.enqueue(2)
    assert enqueued() == [2]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"key": ""}, "invalid key"),
        ({"key": 7}, "invalid key: 7"),
        ({"key": "x" * 201}, "200 bytes"),
        ({"replace": True}, "replace needs a key"),
        ({"key": "a", "replace": "no"}, "invalid replace"),
    ],
)
def test_an_invalid_option_is_refused(
    shop: Any, enqueued: Enqueued, options: dict[str, object], text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        shop.add.using(**options).enqueue(1)
    assert enqueued() == []
