"""Schedules that a project sets at run time."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest

from coterie.django.compat import InvalidTask
from coterie.errors import ScheduleNotFound
from coterie.testing import VirtualCluster
from tests.django.test_declarations import NIGHTLY, apply
from tests.django.working import working


def test_a_schedule_runs_its_task(shop: Any, make: Any, coterie: VirtualCluster) -> None:
    backend, tube = make(GROUP_ARGUMENT="tenant"), coterie.client().tube("shop/default")
    task = shop.add.using(priority=5)
    schedule = backend.schedule("sum/7", task, [1, 2], {"tenant": 7}, cron="0 10 * * *")
    assert schedule.show().timezone == "Asia/Tokyo"
    coterie.advance("1h")
    [job] = tube.jobs()
    assert (job.priority, job.group) == (-5, "7")
    with working(backend):
        assert tube.job(job.job, wait="1m").result["value"] == 3


def test_a_second_call_replaces_all_settings_but_the_pause(shop: Any, make: Any) -> None:
    backend = make(GROUP_ARGUMENT="tenant")
    task = shop.add.using(key="sum", queue_name="mail")
    options = {"time_zone": "Europe/Berlin", "overlap": "allow", "jitter": "1m"}
    first = backend.schedule("sum", task, [1, 2, 7], cron="@daily", **options)
    assert first.show().job.tube == "shop/mail"
    first.pause()
    changed = backend.schedule("sum", shop.double, args=(4,), every="5m").show()
    assert (changed.cron, changed.every_ms, changed.paused) == (None, 300_000, True)
    assert (changed.overlap, changed.jitter_ms) == ("skip", 0)
    assert changed.job == backend.schedule("new", shop.double, [4], every="5m").show().job


def test_a_run_is_skipped_while_a_task_has_its_key(shop: Any, make: Any) -> None:
    task = shop.add.using(key="sum")
    schedule = make().schedule("sum", task, [1], every="5m")
    task.enqueue(2)
    assert schedule.run().run == "skipped"


def test_a_deployment_leaves_it_alone(shop: Any, make: Any) -> None:
    backend = make(SCHEDULES={"nightly": NIGHTLY})
    backend.schedule("nightly", shop.double, [4], every="5m")
    assert apply() == ['Created schedule "nightly"']
    make()
    assert apply() == ['Removed schedule "nightly"']
    assert {name: each.every_ms for name, each in backend.schedules().items()} == {
        "nightly": 300_000
    }
    backend.get_schedule("nightly").delete()
    with pytest.raises(ScheduleNotFound):
        backend.get_schedule("nightly").show()


@pytest.mark.parametrize(
    ("changes", "kind", "text"),
    [
        ({"name": ""}, ValueError, "invalid name"),
        ({"name": "x" * 190}, ValueError, "179 bytes"),
        ({"task": "shop.tasks.add"}, TypeError, "invalid task"),
        ({"every": None}, ValueError, "either cron or every"),
        ({"cron": "@daily"}, ValueError, "either cron or every"),
        ({"every": "1ms"}, ValueError, "every.*1s"),
        ({"every": None, "cron": "0 25 * * *"}, ValueError, "hour"),
        ({"time_zone": "UTC"}, ValueError, "time_zone requires cron"),
        ({"overlap": "never"}, ValueError, "overlap"),
        ({"args": "1"}, ValueError, "args"),
        ({"args": []}, TypeError, "first"),
        ({"args": [Decimal(1)]}, TypeError, "Decimal"),
        ({"args": ["x" * 70_000]}, ValueError, "too large"),
    ],
)
def test_a_mistake_is_refused(
    shop: Any, make: Any, changes: dict[str, object], kind: type[Exception], text: str
) -> None:
    backend = make()
    with pytest.raises(kind, match=text):
        backend.schedule(**{"name": "sum", "task": shop.add, "args": [1], "every": "5m"} | changes)
    assert backend.schedules() == {}


def test_a_task_that_cannot_have_a_schedule_is_refused(shop: Any, make: Any) -> None:
    later = shop.add.using(run_after=datetime(3000, 1, 1, tzinfo=UTC))
    for task in (later, shop.add.using(key="sum", replace=True)):
        with pytest.raises(ValueError, match="neither run_after nor replace"):
            make().schedule("sum", task, [1], every="5m")
    with pytest.raises(InvalidTask, match="MODULES"):
        make(MODULES=[]).schedule("sum", shop.add, [1], every="5m")
