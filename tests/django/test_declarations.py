"""Schedules and limits in the settings: their checks, and what a deployment and a worker do with them."""

from __future__ import annotations

import io
import runpy
from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command

from coterie.django import compat
from coterie.django.declarations import BackendDeclarations
from coterie.errors import Forbidden
from coterie.testing import ProcessCluster, VirtualCluster
from tests.django.working import working

ADD = "tests.django.shop_tasks.add"
NAME = "shop/default.schedules/nightly"
NIGHTLY = {"TASK": ADD, "ARGS": [1], "KWARGS": {"tenant": 7}, "CRON": "0 3 * * *"}
OLD = {
    "SCHEDULES": {"nightly": NIGHTLY, "often": {"TASK": ADD, "ARGS": [{1: 2}], "EVERY": "5m"}},
    "PER_QUEUE": {"default": {"GROUP_LIMIT": 1, "RATE": 20}, "mail": {"RATE": 5, "PER": "1m"}},
}
NEW = {
    "SCHEDULES": {"nightly": NIGHTLY | {"CRON": "@daily", "QUEUE": "mail"}},
    "PER_QUEUE": {"default": {"GROUP_LIMIT": 2}, "mail": {"RATE": 5, "PER": "1m"}},
}


def nightly(**changes: object) -> dict[str, object]:
    return {"SCHEDULES": {"nightly": NIGHTLY | changes}}


def apply(*arguments: str) -> list[str]:
    output = io.StringIO()
    call_command("coterie_apply", *arguments, stdout=output, skip_checks=False)
    return output.getvalue().splitlines()


def run_batch() -> None:
    call_command("coterie_worker", batch=True, threads=True, stdout=io.StringIO())


def start_worker(backend: Any) -> None:
    BackendDeclarations(backend.config, backend.client).create_missing()


@pytest.mark.parametrize(
    ("options", "problem", "hint"),
    [
        ({"RETRYS": 1}, 'unknown option "RETRYS"', '"RETRIES"'),
        ({"RETRIES": -1}, "RETRIES", "tutorial"),
        ({"RETRY_ON": [OSError]}, "RETRY_ON has no effect", "RETRIES"),
        ({"PER_QUEUE": {"mail": {"RETRY_ON": OSError}}}, "RETRY_ON has no effect", "RETRIES"),
        ({"RETRIES": 3, "PER_TASK": {ADD: {"RETRY_ON": OSError, "RETRIES": 0}}}, "no effect", "3"),
        ({"RETRIES": 3, "RETRY_ON": ["OSError"]}, "RETRY_ON", "builtins.OSError"),
        ({"RETRIES": 3, "RETRY_ON": "smtplib.Error"}, "no attribute 'Error'", "path"),
        ({"RETRIES": 3, "RETRY_ON": ["smtplib.SMTP"]}, "smtplib.SMTP", "exceptions"),
        ({"TIME_LIMIT": "soon"}, "TIME_LIMIT", "30s"),
        ({"KEEP": None}, "KEEP", "30s"),
        ({"MODULES": ["no_module"]}, "no_module", "MODULES"),
        ({"MODULES": [".tasks"]}, "MODULES", "shop.jobs"),
        ({"PREFIX": "shop\n"}, "invalid name", "PREFIX"),
        ({"PREFIX": "shop~"}, "invalid name", '"~"'),
        ({"PREFIX": "x" * 190}, "default.schedules", "200 bytes"),
        ({"ENDPOINTS": "redis://cache:6379"}, "invalid endpoint", "host:port"),
        ({"ENDPOINTS": "a:1;b:2"}, "invalid endpoint", "host:port"),
        ({"ENDPOINTS": []}, "no endpoints", "host:port"),
        ({"TLS": True}, "TLS", "SSLContext"),
        ({"TOKEN": b"secret"}, "TOKEN", "text"),
        ({"TOKEN": "two\nlines"}, "TOKEN", "one line"),
        ({"ENQUEUE_ON_COMMIT": "no"}, "ENQUEUE_ON_COMMIT", "tutorial"),
        ({"GROUP_ARGUMENT": "tenat"}, "tenat", '"tenant"'),
        ({"PER_QUEUE": {"mial": {}}}, 'unknown queue "mial"', '"mail"'),
        ({"PER_QUEUE": {"mail": {"PER": "1m"}}}, "PER requires RATE", "tutorial"),
        ({"PER_QUEUE": {"mail": {"group_limit": 1}}}, "group_limit", '"GROUP_LIMIT"'),
        ({"PER_TASK": {ADD + "d": {}}}, "unknown task", f'"{ADD}"'),
        ({"PER_TASK": {ADD: {"RATE": 1}}}, 'unknown option "RATE"', "TIME_LIMIT"),
        ({"PER_TASK": {ADD: {"GROUP_ARGUMENT": "number"}}}, "number", "tenant"),
        ({"SCHEDULES": {"": NIGHTLY}}, "invalid name", "bytes"),
        ({"SCHEDULES": {"x" * 178: NIGHTLY}}, "invalid name", "177 bytes"),
        (nightly(TASK="os.getpid"), "unknown task", "MODULES"),
        (nightly(QUEUE="reports"), "unknown queue", "QUEUES"),
        (nightly(CRON="0 25 * * *"), "hour", "0-23"),
        (nightly(TIME_ZONE="Mars"), "Mars", ""),
        (nightly(EVERY="1h"), "either CRON or EVERY", "tutorial"),
        (nightly(CRON=None, EVERY="1ms"), "EVERY", "1s"),
        (nightly(OVERLAP="never"), "OVERLAP", "tutorial"),
        (nightly(ARGS=[]), "first", "add(first"),
        (nightly(ARGS=[Decimal(1)]), "Decimal", "JSON"),
        (nightly(ARGS=["x" * 70_000]), "too large", "65536"),
    ],
)
def test_a_mistake_is_found_without_a_cluster(
    make: Any, options: dict[str, object], problem: str, hint: str
) -> None:
    make(**{"ENDPOINTS": "nowhere.invalid:1"} | options)
    (error,) = checks.run_checks()
    assert error.obj.startswith('TASKS["default"]["OPTIONS"]')
    assert problem in error.msg
    assert hint in error.hint
    with pytest.raises(CommandError, match=error.id):
        apply()


@pytest.mark.parametrize(
    "options",
    [
        {"RETRY_ON": [OSError, "smtplib.SMTPException"], "PER_TASK": {ADD: {"RETRIES": 1}}},
        {"RETRY_ON": OSError, "PER_QUEUE": {"mail": {"RETRIES": 1}}},
        {
            "RETRIES": 1,
            "PER_TASK": {ADD: {"RETRY_ON": "coterie.django.models.OutboxTask.DoesNotExist"}},
        },
        {"PER_QUEUE": {"default": {"RETRY_ON": OSError}}, "PER_TASK": {ADD: {"RETRIES": 1}}},
    ],
)
def test_retry_on_may_get_its_retries_from_another_entry(make: Any, options: Any) -> None:
    make(**options)
    assert checks.run_checks() == []


def test_the_prefix_is_required(shop: Any, make: Any) -> None:
    del make().options["PREFIX"]
    (error,) = checks.run_checks()
    assert (error.id, error.msg) == ("coterie.E001", "PREFIX is missing")
    with pytest.raises(ImproperlyConfigured, match=r'PREFIX is missing.*"shop/".*""'):
        shop.add.enqueue(1)
    with pytest.raises(CommandError, match="PREFIX is missing"):
        apply()
    make(PREFIX="")
    assert checks.run_checks() == []
    assert shop.add.enqueue(1).id.startswith("default:")


@pytest.mark.parametrize("option", ["TLS", "TOKEN"])
def test_a_missing_secret_is_a_warning(make: Any, option: str) -> None:
    make(ENDPOINTS="nowhere.invalid:1", **{option: Path("missing")})
    assert [(one.id, option in one.obj) for one in checks.run_checks()] == [("coterie.W002", True)]


def test_an_option_outside_of_options(make: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    make()
    monkeypatch.setitem(settings.TASKS["default"], "ENDPOINTS", "a:1")
    assert [one.hint for one in checks.run_checks()] == ["move it into OPTIONS"]


def test_an_old_release_of_django_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(compat.tasks, "TaskResultStatus")
    with pytest.raises(ImproperlyConfigured, match=r"django-tasks>=0\.12"):
        runpy.run_path(compat.__file__)


def test_a_broken_import_is_reported_with_file_and_line(
    make: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "broken_tasks.py").write_text("\nimport broken_helper")
    (tmp_path / "broken_helper.py").write_text("from os import nothing")
    monkeypatch.syspath_prepend(tmp_path)
    make(MODULES=["broken_tasks"])
    with pytest.raises(
        CommandError, match=r'broken_tasks.py", line 2\n.*broken_helper.py", line 1'
    ):
        apply()


def test_ids_above_the_limit_of_django_work_with_a_warning(shop: Any, make: Any) -> None:
    for length, warnings in ((63, []), (64, ["coterie.W001"])):
        make(PREFIX="x" * (length - 40))
        assert len(shop.add.get_result(shop.add.enqueue(1).id).id) == length
        assert [one.id for one in checks.run_checks()] == warnings


def test_a_deployment_makes_the_cluster_match(make: Any, coterie: VirtualCluster) -> None:
    client = coterie.client()
    tube = client.tube("shop/default")
    make(**OLD)
    assert len(apply()) == 5
    assert apply() == ["No changes"]
    client.schedule(NAME).pause()
    make(**NEW)
    assert apply("--dry-run") == [
        'Would change group limit "default"',
        'Would remove rate "default"',
        'Would change schedule "nightly"',
        'Would remove schedule "often"',
    ]
    assert (tube.show().group_limit, len(client.schedules())) == (1, 2)
    assert apply()[-1] == 'Removed schedule "often"'
    assert (tube.show().group_limit, tube.show().rate) == (2, None)
    assert [(each.name, each.state) for each in client.schedules()] == [(NAME, "paused")]
    assert apply() == ["No changes"]
    make(**nightly(CRON=None, EVERY="1h"))
    assert 'Changed schedule "nightly"' in apply()
    make(**nightly(CRON=None, EVERY="1h", ARGS=[True]))
    assert apply() == ['Changed schedule "nightly"']
    assert apply() == ["No changes"]


def test_a_deployment_removes_only_its_own_schedules(make: Any, coterie: VirtualCluster) -> None:
    client = coterie.client()
    others = ["default.schedules/a", "shop/a", "shop/default.schedules", "shop/other.schedules/a"]
    for name in (*others, "shop/default.schedules/a/b"):
        client.schedule(name).set(every="1h", tube="shop/default")
    make()
    assert apply() == ['Removed schedule "a/b"']
    assert [each.name for each in client.schedules()] == others


def test_a_schedule_of_an_older_version_needs_no_change(make: Any, coterie: VirtualCluster) -> None:
    """These are the settings that a restore of 0.5.0 gives it."""
    coterie.client().schedule(NAME).set(
        cron="0 3 * * *",
        timezone=settings.TIME_ZONE,
        paused=True,
        tube="shop/default",
        body={"task": ADD, "args": [1], "kwargs": {"tenant": 7}},
        name=ADD,
        keep="1d",
        max_failures=25,
    )
    make(**nightly())
    assert apply() == ["No changes"]


def test_the_longest_name_of_a_schedule_can_be_created_and_removed(make: Any) -> None:
    make(SCHEDULES={"x" * 177: NIGHTLY})
    assert apply()[0].startswith("Created")
    make()
    assert apply()[0].startswith("Removed")


def test_a_worker_creates_what_is_missing_and_cannot_undo_a_deployment(make: Any) -> None:
    start_worker(make(**OLD))
    assert apply() == ["No changes"]
    make(**NEW)
    apply()
    apply()
    start_worker(make(**OLD))
    make(**NEW)
    assert apply() == ["No changes"]
    start_worker(make(SCHEDULES={"other": NIGHTLY}))
    make(**NEW)
    assert apply() == ['Removed schedule "other"']
    # A rollback.
    make(**OLD)
    assert 'Created schedule "often"' in apply()


def test_a_worker_warns_of_the_last_schedules_and_limits(
    make: Any, caplog: pytest.LogCaptureFixture
) -> None:
    make(**OLD)
    apply()
    make()
    run_batch()
    items = ['group limit "default"', 'rate "default"', 'rate "mail"']
    assert caplog.messages == [
        f"{item} is no longer in the code, but still in the cluster; "
        "if this code is the newest, run manage.py coterie_apply to remove it"
        for item in (*items, 'schedule "nightly"', 'schedule "often"')
    ]


def test_a_batch_waits_out_an_outage_before_it_looks_into_the_outbox(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend = make()
    coterie.fail_next("forbidden", on="/jobs")
    result = shop.add.enqueue(1)
    assert backend.client.tube("shop/default").show().total_jobs == 0
    coterie.fail_next("internal", times=2)
    run_batch()
    assert backend.get_result(result.id).status == "SUCCESSFUL"


def test_a_schedule_has_the_time_zone_and_the_options_of_the_project(
    make: Any, coterie: VirtualCluster
) -> None:
    backend, tube = (
        make(GROUP_ARGUMENT="tenant", **nightly()),
        coterie.client().tube("shop/default"),
    )
    apply()
    coterie.advance_to(datetime(2026, 1, 1, 17, 59, tzinfo=UTC))
    assert tube.show().ready == 0
    coterie.advance("2m")
    (run,) = coterie.client().schedule(NAME).show().runs
    with working(backend):
        job = tube.job(run.job, wait="1m")
    assert (job.name, job.group, job.result["value"]) == (ADD, "7", 1)


def test_a_late_run_sees_the_time_of_its_schedule(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend = make(SCHEDULES={"nightly": {"TASK": shop.times.module_path, "CRON": "0 3 * * *"}})
    apply()
    coterie.advance_to(datetime(2026, 1, 1, 20, tzinfo=UTC))
    (run,) = coterie.client().schedule(NAME).show().runs
    with working(backend):
        job = coterie.client().tube("shop/default").job(run.job, wait="1m")
    created_at, due_at = map(datetime.fromisoformat, job.result["value"])
    assert round(created_at.timestamp() * 1_000) == job.created_at_ms
    assert due_at == datetime(2026, 1, 1, 18, tzinfo=UTC)


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_the_rights_that_the_page_names(
    shop: Any, make: Any, coterie_fresh_cluster: ProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = coterie_fresh_cluster

    def using(right: str, prefix: str = "team-a/shop/", **options: object) -> Any:
        backend = make(ENDPOINTS=cluster.urls, TOKEN=cluster.token(right), PREFIX=prefix, **options)
        clients.enter_context(backend.client)
        return backend

    with ExitStack() as clients:
        web = using("use jobs/team-a/", **OLD)
        result, cancelled = shop.add.enqueue(1, 2), shop.add.enqueue(3)
        assert web.cancel(cancelled.id)
        worker = using("use */team-a/", **OLD)
        run_batch()
        assert web.get_result(result.id).return_value == 3
        assert len(worker.client.schedules()) == 2
        assert 'rate "mail" is missing in the cluster' in caplog.text

        using("admin */team-a/", **NEW)
        assert apply()[-1] == 'Removed schedule "often"'
        caplog.clear()
        using("use */team-a/", **NEW)
        run_batch()
        assert caplog.messages == []

        using("admin */team-a/", "team-ab/shop/", ENQUEUE_ON_COMMIT=False, **NEW)
        with pytest.raises(Forbidden):
            shop.add.enqueue(1)
        for command in (run_batch, apply):
            with pytest.raises(CommandError, match="may not do this"):
                command()


def test_a_deployment_stops_failed_tasks_from_blocking_their_group(make: Any) -> None:
    """A tube from the backup of an older version has the group limit already."""
    tube = make(PER_QUEUE={"default": {"GROUP_LIMIT": 1}}).client.tube("shop/default")
    tube.configure(group_limit=1)
    assert apply() == ['Changed group limit "default"']
    assert not tube.show().failed_blocks_group
