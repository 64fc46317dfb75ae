"""The backend for Django's tasks, with `django.tasks` or its backport, whichever Django needs."""

from __future__ import annotations

import importlib
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from types import ModuleType
from typing import Any

import django
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.utils.html import escape

from coterie.django import CoterieBackend
from coterie.django.backend import _exceptions as exceptions
from coterie.django.backend import _shared_client
from coterie.django.backend import _signals as signals
from coterie.testing.virtual import VirtualCluster


@pytest.fixture(scope="module")
def shop() -> ModuleType:
    default = {"BACKEND": "coterie.django.CoterieBackend"}
    settings.configure(USE_TZ=True, INSTALLED_APPS=["coterie.django"], TASKS={"default": default})
    django.setup()
    return importlib.import_module("tests.django.shop_tasks")


@pytest.fixture
def make(shop: ModuleType, coterie: VirtualCluster) -> Iterator[Callable[..., Any]]:
    """Return a function that sets the default backend, with some options."""
    made = []

    def make(**options: object) -> Any:
        params = {"OPTIONS": {"ENDPOINTS": [coterie.url], "PREFIX": "shop/", **options}}
        made.append(CoterieBackend("default", params))
        shop.tasks.task_backends["default"] = made[-1]
        return made[-1]

    yield make
    for one in made:
        one._client.close()
    _shared_client.cache_clear()


@contextmanager
def working(backend: Any) -> Iterator[None]:
    worker = backend.worker(["default"])
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join()


def finished(backend: Any, result: Any) -> Any:
    with working(backend):
        backend.get_result(result.id, wait="1m")
    result.refresh()
    return result


def test_a_task_and_its_result(shop: Any, make: Any) -> None:
    backend, result = make(), shop.add.enqueue(1, second=2)
    assert (shop.add.get_result(result.id).status, result.attempts) == ("READY", 0)
    finished(backend, result)
    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", 3, 1)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert finished(backend, shop.double.enqueue(4)).return_value == 8


def test_a_failed_task_can_be_retried(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    backend = make()
    with working(backend):
        result = backend.get_result(shop.fail.enqueue(times=1).id, wait="1m")
        (error,) = result.errors
        assert (result.status, error.exception_class) == ("FAILED", shop.OutOfStock)
        assert "in fail" in error.traceback
        assert coterie.client().tube("shop/default").retry() == 1
        assert backend.get_result(result.id, wait="1m").return_value == 2


def test_a_value_that_cannot_be_stored_does_not_repeat_the_task(shop: Any, make: Any) -> None:
    result = finished(make(RETRIES=3), shop.opaque.enqueue())
    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", None, 1)
    assert result.started_at <= result.finished_at


def test_rendered_html_is_text(shop: Any, make: Any) -> None:
    """Templates return a subclass of `str`."""
    assert finished(make(), shop.bold.enqueue(escape("a"))).return_value == "<b>a</b>"


def test_priority_time_and_group(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    make(GROUP_ARGUMENT="tenant")
    later = coterie.wall + timedelta(days=1)
    deferred = shop.add.using(run_after=later, priority=50).enqueue(0)
    ids = [shop.add.using(priority=one).enqueue(1, tenant=7).id for one in (-1, 1)]
    jobs = coterie.client().tube("shop/default").reserve(limit=9)
    assert [(str(job.id), job.group) for job in jobs] == [(ids[1], "7"), (ids[0], "7")]
    assert shop.add.get_result(ids[0]).status == "RUNNING"
    task = shop.add.get_result(deferred.id).task
    assert (task.run_after, task.priority) == (later, 50)


def test_signals(shop: Any, make: Any) -> None:
    seen = []

    def receive(task_result: Any, **_: object) -> None:
        seen.append(task_result.status)
        if task_result.is_finished:
            raise RuntimeError("this must not repeat the task")

    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(receive)
    backend = make()
    finished(backend, shop.add.enqueue(1))
    finished(backend, shop.fail.enqueue())
    finished(backend, shop.leave.enqueue())
    assert seen == ["READY", "RUNNING", "SUCCESSFUL"] + ["READY", "RUNNING", "FAILED"] * 2
    signals.task_enqueued.disconnect(receive)
    signals.task_started.disconnect(receive)
    signals.task_finished.disconnect(receive)


def test_other_jobs_are_not_tasks(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    """A job cannot make the worker call any function."""
    backend, tube = make(), coterie.client().tube("shop/default")
    foreign = coterie.client().tube("default").put(shop.add.module_path).job
    invalid = [tube.put(body).job for body in ({"task": "os.getpid"}, "no.module", [1])]
    for id in ("", "x", "0", "9" * 30, "99", foreign, *invalid):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            backend.get_result(str(id))
    with working(backend):
        assert [tube.job(id, wait="1m").state for id in invalid] == ["buried"] * 3


def test_an_unknown_option(make: Any) -> None:
    with pytest.raises(ImproperlyConfigured, match="RETRYS"):
        make(RETRYS=1)


def test_a_worker_refuses_an_unknown_queue(make: Any) -> None:
    """It would bury all jobs of that tube."""
    with pytest.raises(ValueError, match=r'unknown queue "mail".*: default'):
        make().worker(["mail"])


@pytest.mark.usefixtures("shop")
def test_the_command_refuses_an_unknown_backend() -> None:
    with pytest.raises(CommandError, match=r'"other".*"coterie\.django\.CoterieBackend"'):
        call_command("coterie_worker", backend="other")
