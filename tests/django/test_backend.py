"""Enqueue tasks, run them, and read their results."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.test import modify_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils.html import escape

from coterie.django.compat import InvalidTask, exceptions, signals
from coterie.django.discovery import SKIPPED
from coterie.testing.virtual import VirtualCluster
from tests.django.working import finished, until, working


def key_of(result: Any) -> str:
    return result.id.partition(":")[2]


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Return the name of a module beside the project, which must not be imported."""
    (tmp_path / "reset_stock.py").write_text("class OutOfStock(Exception): ...")
    monkeypatch.syspath_prepend(tmp_path)
    yield "reset_stock"
    assert sys.modules.pop("reset_stock", None) is None


def test_a_task_and_its_result(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    backend, result = make(), shop.add.enqueue(1, second=2)
    assert shop.add.get_result(result.id) == result
    assert (result.status, result.attempts, result.task) == ("READY", 0, shop.add)
    assert (
        coterie.client().tube("shop/default").job(key=key_of(result)).name == shop.add.module_path
    )
    finished(backend, result)
    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", 3, 1)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert finished(backend, shop.double.enqueue(4)).return_value == 8
    result = finished(backend, shop.own_id.enqueue())
    assert result.return_value == result.id


def test_a_task_is_cancelled_by_the_id_of_its_result(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend, result = make(RETRIES=0), shop.add.enqueue(1)
    assert [backend.cancel(result.id) for _ in range(2)] == [True, False]
    result.refresh()
    assert (result.status, result.errors) == ("FAILED", [])
    running = shop.add.enqueue(2)
    [job] = coterie.client().tube("shop/default").reserve()
    assert not backend.cancel(running.id, running=True)
    job.release()
    running.refresh()
    assert (running.status, running.attempts, result.attempts) == ("FAILED", 1, 0)
    failed = finished(backend, shop.add.enqueue(1, "text"))
    assert not backend.cancel(failed.id)
    assert backend.get_result(failed.id).errors == failed.errors != []
    for id in ("1", result.id[:-1], "other:" + "0" * 32, "shop~default:" + "0" * 32):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            backend.cancel(id, running=True)


def test_a_task_sees_when_it_was_enqueued_and_for_when(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend, due_at = make(), datetime(2020, 2, 2, tzinfo=UTC)
    result = shop.times.using(run_after=due_at).enqueue()
    coterie.advance("1h")
    times = map(datetime.fromisoformat, finished(backend, result).return_value)
    assert [*times] == [result.enqueued_at, due_at]


def test_arguments_must_be_json(shop: Any, make: Any) -> None:
    backend = make()
    with pytest.raises(TypeError, match="Unsupported type"):
        shop.add.enqueue(timedelta(1))
    # Templates return a subclass of `str`.
    assert finished(backend, shop.value.enqueue(escape("html"))).return_value == "<b>html</b>"


def test_a_failed_task_does_not_block_its_group_and_can_be_retried(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend = make(GROUP_ARGUMENT="tenant", PER_QUEUE={"default": {"GROUP_LIMIT": 1}})
    tube = coterie.client().tube("shop/default")
    call_command("coterie_apply")
    result, later = shop.fail.enqueue("ann", times=1), shop.add.enqueue(1, tenant="ann")
    assert finished(backend, later).status == "SUCCESSFUL"
    result.refresh()
    (error,) = result.errors
    assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, shop.OutOfStock)
    assert "in fail" in error.traceback
    assert error.traceback.endswith("OutOfStock: no\nbolts\n")
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert tube.retry(error="OutOfStock") == 1
    assert (finished(backend, result).return_value, result.attempts) == (2, 2)


def test_sys_exit_is_the_error_of_its_task(shop: Any, make: Any) -> None:
    assert finished(make(), shop.leave.enqueue()).errors[0].exception_class is SystemExit


@pytest.mark.parametrize("count", [1, 20])
def test_an_exception_group_has_its_class(shop: Any, make: Any, count: int) -> None:
    for is_own, kind in ((False, ExceptionGroup), (True, shop.Shortages)):
        result = finished(make(), shop.fail_many.enqueue(is_own, count))
        assert result.errors[0].exception_class is kind


def test_retries_of_a_task_override_those_of_its_queue(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend = make(
        PER_QUEUE={"default": {"RETRIES": 9, "RETRY_DELAY": "1h"}},
        PER_TASK={shop.fail.module_path: {"RETRIES": 1}},
    )
    result, tube = shop.fail.enqueue(), coterie.client().tube("shop/default")
    with working(backend):
        until(lambda: tube.show().retrying)
    assert tube.job(key=key_of(result)).time_left_ms >= 30 * 60_000
    assert backend.get_result(result.id).status == "READY"
    coterie.advance("1h")
    assert (finished(backend, result).status, result.attempts) == ("FAILED", 2)


def test_a_task_runs_again_after_its_worker_has_died(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend, result = make(), shop.add.enqueue(1)
    coterie.client().tube("shop/default").reserve()
    coterie.advance("2m")
    assert (finished(backend, result).return_value, result.attempts) == (1, 2)


def test_a_death_beside_other_tasks_is_an_attempt_but_uses_no_retry(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend, tube = make(RETRIES=1, RETRY_DELAY="1h"), coterie.client().tube("shop/default")
    result, _ = shop.fail.enqueue(), shop.add.enqueue(1)
    tube.reserve(limit=2)
    coterie.advance("5m")
    with working(backend):
        until(lambda: tube.jobs(state="retrying", error="OutOfStock"))
    coterie.advance("1h")
    assert (finished(backend, result).status, result.attempts) == ("FAILED", 3)


@pytest.mark.parametrize(
    ("kind", "error", "text"),
    [("decimal", TypeError, "Unsupported type"), ("noise", ValueError, "too large")],
)
def test_a_value_that_cannot_be_stored_fails_the_task_for_good(
    shop: Any, make: Any, kind: str, error: type, text: str
) -> None:
    result = finished(make(RETRIES=3), shop.value.enqueue(kind))
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert result.errors[0].exception_class is error
    assert text in result.errors[0].traceback


@pytest.mark.parametrize(
    ("kind", "value"), [("long", ["row"] * 20_000), ("bytes", ["text", {"base64": "x"}])]
)
def test_values_are_stored_as_django_does(shop: Any, make: Any, kind: str, value: object) -> None:
    assert finished(make(), shop.value.enqueue(kind)).return_value == value


def test_priority_and_time(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    make()
    later = coterie.wall + timedelta(days=1)
    deferred = shop.add.using(run_after=later, priority=50).enqueue(0)
    low, high = (shop.add.using(priority=one).enqueue(1) for one in (-1, 1))
    jobs = coterie.client().tube("shop/default").reserve(limit=9)
    assert [job.key for job in jobs] == [key_of(high), key_of(low)]
    assert shop.add.get_result(low.id).status == "RUNNING"
    task = shop.add.get_result(deferred.id).task
    assert (task.run_after, task.priority) == (later, 50)


def test_the_group_is_the_value_of_an_argument(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    make(GROUP_ARGUMENT="tenant", PER_TASK={shop.double.module_path: {"GROUP_ARGUMENT": "number"}})
    results = [
        shop.add.enqueue(1, tenant=7),
        shop.add.enqueue(1, 2, 8),
        shop.add.enqueue(1),
        shop.fail.enqueue("ann"),
        shop.fail.enqueue(),
        shop.double.enqueue(9),
        shop.leave.enqueue(),
    ]
    groups = [
        coterie.client().tube("shop/default").job(key=key_of(result)).group for result in results
    ]
    assert groups == ["7", "8", None, "ann", "nobody", "9", None]


def test_any_value_can_be_a_group(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    make(GROUP_ARGUMENT="tenant")
    results = [shop.add.enqueue(1, tenant=value) for value in ("", "a\nb", "x" * 300, "")]
    groups = [
        coterie.client().tube("shop/default").job(key=key_of(result)).group for result in results
    ]
    assert (len(set(groups)), groups[0]) == (3, groups[3])


def test_a_deep_value_is_stored(shop: Any, make: Any) -> None:
    backend, deep = make(), json.loads("[" * 95 + "]" * 95)
    assert finished(backend, shop.add.enqueue(deep, [])).return_value == deep
    assert isinstance(backend.client.tube("shop/default").job(1).result, bytes)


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
    finished(backend, shop.value.enqueue("noise"))
    assert seen == ["READY", "RUNNING", "SUCCESSFUL"] + ["READY", "RUNNING", "FAILED"] * 3
    signals.task_enqueued.disconnect(receive)
    signals.task_started.disconnect(receive)
    signals.task_finished.disconnect(receive)


def test_result_ids_cannot_be_guessed(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    backend, first, second = make(), shop.add.enqueue(1), shop.add.enqueue(1)
    assert re.fullmatch("shop~default:[0-9a-f]{32}", first.id)
    assert first.id != second.id
    key = key_of(first)
    coterie.client().tube("default").put(shop.add.module_path, key=key)
    coterie.client().tube("shop/default").put(shop.add.module_path, key="ann")
    guesses = [start + key for start in ("default:", "shop~mail:", "\0:", "1-", "9" * 30 + "-", "")]
    for id in ("", "x", 123, "1", "1-", "shop~default:", "shop~default:ann", *guesses):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            backend.get_result(id, wait="1h")


def test_jobs_with_the_same_body_have_unrelated_ids(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    """Such as those of a schedule."""
    backend, tube = make(), coterie.client().tube("shop/default")
    with working(backend):
        puts = tube.put_many([shop.own_id.module_path] * 2, keys=[None, "ann"], keep="1h")
        ids = [tube.job(put.job, wait="1m").result["value"] for put in puts]
    assert [backend.get_result(id).return_value for id in ids] == ids
    assert len({id.partition("-")[2] for id in ids}) == 2


def test_a_job_causes_no_import(shop: Any, make: Any, coterie: VirtualCluster, script: str) -> None:
    backend, tube = make(UNKNOWN_TASK_TIMEOUT=0), coterie.client().tube("shop/default")
    bodies = [
        {"task": "os.getpid"},
        f"{script}.x",
        {"task": f"{script}.x"},
        [1],
    ]
    jobs = [put.job for put in tube.put_many(bodies, keys=[None, None, "0" * 32, None])]
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        backend.get_result(f"shop~default:{'0' * 32}")
    with working(backend):
        assert [tube.job(job, wait="1m").state for job in jobs] == ["failed"] * 4
    result = finished(backend, shop.fail.enqueue(text=f"\n{script}.OutOfStock: forged"))
    assert result.errors[0].exception_class is shop.OutOfStock


def test_a_task_that_workers_would_not_find_is_refused(shop: Any, make: Any) -> None:
    make(MODULES=[])
    with pytest.raises(InvalidTask, match=r"shop_tasks\.add.*MODULES"):
        shop.add.enqueue(1)


@pytest.mark.usefixtures("shop")
def test_the_tasks_of_a_package_are_found(
    make: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "billing").mkdir()
    (tmp_path / "billing/__init__.py").touch()
    (tmp_path / "billing/mail.py").write_text(
        "from coterie.django.compat import tasks\n@tasks.task\ndef send(): ..."
    )
    monkeypatch.syspath_prepend(tmp_path)
    assert list(make(MODULES=["billing"]).config.tasks) == ["billing.mail.send"]


TASK = "try: from django.tasks import task\nexcept ImportError:\n    from django_tasks import task\n@task\ndef run(): ..."


def test_the_tasks_of_any_module_of_an_app_are_found(
    make: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = ["__init__", "runner", "jobs/__init__", "jobs/mail"]
    tests = ["tests", "test_mail", "jobs/test/__init__", "conftest", "migrations/__init__"]
    others = ["__main__", "venv/lib/x", "node_modules/x", "plugin/__init__", "plugin/apps"]
    sources = dict.fromkeys(found + tests + others, TASK)
    sources |= {"optional": f"import no_library\n{TASK}", "script": "# import django_tasks"}
    sources["usage"] = f"raise SystemExit\n{TASK}"
    for name, source in sources.items():
        (path := tmp_path / f"backfill/{name}.py").parent.mkdir(parents=True, exist_ok=True)
        path.write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    with modify_settings(INSTALLED_APPS={"append": "backfill"}), mock.patch.dict(SKIPPED):
        backend = make(MODULES=[])
        skipped = [each.msg for each in checks.run_checks() if each.id == "coterie.W005"]
    modules = {"backfill", "backfill.runner", "backfill.jobs", "backfill.jobs.mail"}
    assert set(backend.config.tasks) == {f"{module}.run" for module in modules}
    assert {name for name in sys.modules if name.startswith("backfill")} == modules
    assert [each.split()[2] for each in skipped] == ["backfill.optional,", "backfill.usage,"]


@pytest.mark.parametrize("is_django_silent", [False, True])
def test_a_traceback_is_logged_once(
    shop: Any,
    make: Any,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    is_django_silent: bool,
) -> None:
    if is_django_silent:
        monkeypatch.setattr(signals.logger, "propagate", False)
        monkeypatch.setattr(signals.logger, "handlers", [logging.NullHandler()])
    finished(make(), shop.fail.enqueue())
    assert caplog.text.count("Traceback") == 1


def test_an_unknown_task_waits_for_a_newer_worker(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    new, result, tube = make(), shop.fail.enqueue(times=0), coterie.client().tube("shop/default")
    # A backlog does not count as waiting.
    coterie.advance("1d")
    with working(make(MODULES=[])):
        until(lambda: tube.show().delayed)
    waiting = new.get_result(result.id)
    assert (waiting.status, waiting.errors, waiting.attempts) == ("READY", [], 0)
    coterie.advance("2s")
    assert (finished(make(), result).return_value, result.attempts) == (1, 1)


@pytest.mark.parametrize(
    ("task", "kwargs", "error"), [("new", {}, "LookupError"), ("leave", {"new": 1}, "TypeError")]
)
def test_an_unknown_task_or_argument_is_given_up_at_last(
    shop: Any, make: Any, coterie: VirtualCluster, task: str, kwargs: object, error: str
) -> None:
    tube = coterie.client().tube("shop/default")
    job = tube.put({"task": f"{shop.__name__}.{task}", "kwargs": kwargs}).job
    with working(make(UNKNOWN_TASK_TIMEOUT="5s")):
        for failures in range(2):
            # A retry by an operator allows the whole time again.
            tube.retry()
            for delay_ms in (2_000, 3_000):
                until(lambda: tube.show().delayed)
                assert (tube.job(job).failures, tube.job(job).delay_ms) == (failures, delay_ms)
                coterie.advance(delay_ms / 1_000)
            last_error = tube.job(job, wait="1m").last_error
    assert last_error is not None
    assert last_error.type == error


def test_arguments_that_never_fitted_do_not_wait(shop: Any, make: Any) -> None:
    backend = make()
    assert finished(backend, shop.add.enqueue()).errors[0].exception_class is TypeError
    assert finished(backend, shop.cost.enqueue(2)).return_value == 10


def test_tests_do_not_reach_the_cluster(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    tube = coterie.client().tube("shop/default")
    setup_test_environment()
    try:
        backend = make()
        assert shop.add.get_result(shop.add.enqueue(1, 2).id).return_value == 3
        later = shop.add.using(run_after=coterie.wall).enqueue(1)
        assert shop.add.get_result(later.id).status == "READY"
        assert [backend.cancel(later.id) for _ in range(2)] == [True, False]
        assert shop.add.get_result(later.id).status == "FAILED"
        with pytest.raises(ImproperlyConfigured, match="CLUSTER_IN_TESTS"):
            call_command("coterie_apply")
        assert tube.show().total_jobs == 0
        make(CLUSTER_IN_TESTS=True)
        shop.add.enqueue(1)
        assert tube.show().ready == 1
    finally:
        teardown_test_environment()


def test_a_worker_refuses_an_unknown_queue(make: Any) -> None:
    """It would give up all jobs of that tube."""
    with pytest.raises(ValueError, match=r'unknown queue "reports".*: default, mail'):
        make().worker(["reports"])


def test_the_command_refuses_an_unknown_backend(make: Any) -> None:
    make()
    with pytest.raises(CommandError, match=r'"other".*"coterie\.django\.CoterieBackend"'):
        call_command("coterie_worker", backend="other")
