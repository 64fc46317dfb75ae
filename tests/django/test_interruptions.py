"""A stop, a time limit and a loss interrupt a running task once, and its job ends after it.

These workers have threads. `tests/launcher/children/` has those with child processes.
"""

from __future__ import annotations

import itertools
import queue
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from coterie.client.rpc import operations
from coterie.client.sync.mixins import inner_of
from coterie.client.workers import supervisor
from coterie.client.workers.service import has_functions
from coterie.django.backend import _shared_client
from coterie.django.compat import signals
from coterie.testing.virtual import VirtualCluster
from tests.django.working import finished, until, working
from tests.polling import DEADLINE_S

REASONS = ("stop", "limit", "loss")


@pytest.fixture
def task(shop: Any) -> Any:
    """Return a task that runs until it is interrupted, and then waits for `may_end`."""
    shop.may_end.clear()
    while not shop.steps.empty():
        shop.steps.get()
    return shop.hang


@pytest.fixture
def reported() -> Iterator[list[str]]:
    """Collect the statuses of the signal `task_finished`."""
    statuses = []

    def receive(task_result: Any, **_: object) -> None:
        statuses.append(task_result.status)

    signals.task_finished.connect(receive)
    yield statuses
    signals.task_finished.disconnect(receive)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["raises", "returns"])
@pytest.mark.parametrize(
    "reasons", [*zip(REASONS), *itertools.permutations(REASONS, 2)], ids=" ".join
)
def test_the_first_interruption_decides(
    shop: Any,
    make: Any,
    coterie: VirtualCluster,
    task: Any,
    reported: list[str],
    reasons: tuple[str, ...],
    ending: str,
) -> None:
    limit = "2s" if "limit" in reasons else "1h"
    backend, client = make(TIME_LIMIT=limit, TTR="2s"), coterie.client()
    tube = client.tube("shop/default")
    task.enqueue(ending == "returns")
    with working(backend) as worker:
        try:
            assert shop.steps.get(timeout=DEADLINE_S) == "started"
            for reason in reasons:
                if reason == "stop":
                    worker.stop(grace=0)
                elif reason == "loss":
                    client.call(operations.fail_job(1, force=True))
                if reason == reasons[0]:
                    assert shop.steps.get(timeout=DEADLINE_S) == "interrupted"
            # This wait includes the next renewal, and the time limit.
            with pytest.raises(queue.Empty):
                shop.steps.get(timeout=2.2 if "limit" in reasons[1:] else 1)
            assert tube.job(1).state == ("failed" if "loss" in reasons else "reserved")
        finally:
            shop.may_end.set()
        assert shop.steps.get(timeout=DEADLINE_S) == "cleaned up"
    until(lambda: tube.job(1).state != "reserved" and not has_functions(inner_of(worker)))
    job = tube.job(1)
    if "loss" in reasons:
        assert job.state == "failed"
        assert "FAILED" not in reported or reasons[0] == "limit"
    elif reasons[0] == "stop":
        assert (job.state, job.failures, reported) == ("ready", 0, [])
    else:
        assert (job.state, job.failures, reported) == ("failed", 1, ["FAILED"])


@pytest.mark.usefixtures("task")
def test_a_plain_task_in_a_thread_continues_and_is_done(
    shop: Any, make: Any, coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "CLEAN_UP_S", 0.1)
    backend, tube = make(), coterie.client().tube("shop/default")
    shop.block.enqueue()
    try:
        with working(backend) as worker:
            assert shop.steps.get(timeout=DEADLINE_S) == "started"
            worker.stop(grace=0)
        assert (has_functions(inner_of(worker)), tube.job(1).state) == (True, "reserved")
    finally:
        shop.may_end.set()
    until(lambda: tube.job(1).state == "done")


def test_an_async_task_closes_its_connections(shop: Any, make: Any) -> None:
    """Its queries run in a thread that ends with it."""
    backend = make()
    assert finished(backend, shop.query.enqueue()).status == "SUCCESSFUL"
    assert shop.connected.pop().connection is None


@pytest.mark.parametrize("how", ["sensitive", "insensitive", "executor"])
def test_an_async_task_has_ended_only_when_its_thread_has(
    shop: Any, make: Any, coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(supervisor, "CLEAN_UP_S", 0.1)
    backend, tube = make(), coterie.client().tube("shop/default")
    shop.may_end.clear()
    shop.offload.enqueue(how)
    try:
        with working(backend) as worker:
            until(lambda: shop.steps.get(timeout=DEADLINE_S) == "started")
            worker.stop(grace=0)
        assert shop.steps.get(timeout=DEADLINE_S) == "interrupted"
        assert (has_functions(inner_of(worker)), tube.job(1).state) == (True, "reserved")
    finally:
        shop.may_end.set()
    until(lambda: tube.job(1).state == "ready")


def test_a_receiver_of_a_failure_has_the_exception_and_can_use_the_database(
    shop: Any, make: Any
) -> None:
    seen = []

    def receive(**_: object) -> None:
        connection.ensure_connection()
        seen.append(sys.exc_info()[0])

    backend = make()
    signals.task_finished.connect(receive)
    try:
        finished(backend, shop.fail.enqueue())
    finally:
        signals.task_finished.disconnect(receive)
    assert seen == [shop.OutOfStock]


def test_receivers_of_failures_are_limited_by_the_concurrency(shop: Any, make: Any) -> None:
    """Many errors can wait for a stop at once, and each receiver may open a connection to the database."""
    running, counts = [], []

    def receive(task_result: Any, **_: object) -> None:
        running.append(task_result)
        time.sleep(0.05)  # Its work.
        counts.append(len(running))
        running.remove(task_result)

    backend = make()
    for _ in range(8):
        shop.fail.enqueue()
    signals.task_finished.connect(receive)
    try:
        with working(backend):
            until(lambda: len(counts) == 8)
    finally:
        signals.task_finished.disconnect(receive)
    assert max(counts) == 1


def test_a_time_limit_uses_retries_and_spares_the_next_task(
    shop: Any, make: Any, coterie: VirtualCluster, task: Any
) -> None:
    options = {"TIME_LIMIT": "200ms", "RETRIES": 1, "RETRY_DELAY": "1ms"}
    backend = make(TIME_LIMIT="1m", PER_TASK={task.module_path: options})
    shop.may_end.set()
    with working(backend):
        result = task.enqueue()
        until(lambda: backend.get_result(result.id).errors)
        assert backend.get_result(shop.double.enqueue(1).id, wait="1m").return_value == 2
        coterie.advance("1s")
    assert (finished(backend, result).status, result.attempts) == ("FAILED", 2)
    assert result.errors[0].exception_class is TimeoutError
    assert finished(backend, shop.fail.enqueue()).errors[0].exception_class is shop.OutOfStock


@pytest.mark.usefixtures("task")
@pytest.mark.parametrize("name", ["block", "hang"])
def test_a_task_that_hangs_after_its_time_limit_ends_the_worker(
    shop: Any, make: Any, coterie: VirtualCluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "BLOCKED_S", 0.1)
    backend, result = make(TIME_LIMIT="1s"), getattr(shop, name).enqueue()
    try:
        with pytest.raises(CommandError, match="restart the process"):
            call_command("coterie_worker", grace="0s")
        assert backend.get_result(result.id).status == "RUNNING"
        backend.client.close()
    finally:
        shop.may_end.set()
    # It has no retry, so the next worker does not start it again.
    _shared_client.cache_clear()
    coterie.advance("10s")
    assert finished(make(), result).errors[0].exception_class is TimeoutError
