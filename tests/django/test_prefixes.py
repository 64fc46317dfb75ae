"""Two projects with similar prefixes share a cluster. They even have the same database and SECRET_KEY."""

from __future__ import annotations

from typing import Any

import pytest
from django.core import checks
from django.core.management import call_command

from coterie.django.compat import InvalidTask, exceptions
from coterie.django.results import signed_id
from coterie.testing import VirtualCluster
from tests.django.test_outbox import crash, table
from tests.django.working import finished

DECLARED = {
    "SCHEDULES": {"nightly": {"TASK": "tests.django.shop_tasks.leave", "CRON": "@yearly"}},
    "PER_QUEUE": {"default": {"GROUP_LIMIT": 1}},
}


@pytest.mark.parametrize("queues", [{"default"}, set()], ids=["one_queue", "any_queue"])
@pytest.mark.parametrize(
    ("own", "other"),
    [("shop/", "shop-eu/"), ("shop/", "shop/staging/"), ("shop/staging/", "shop/"), ("", "shop/")],
)
def test_a_project_leaves_the_other_alone(
    shop: Any, make: Any, coterie: VirtualCluster, own: str, other: str, queues: set[str]
) -> None:
    client = coterie.client()
    tube = client.tube(f"{other}default")
    make(PREFIX=other, **DECLARED)
    call_command("coterie_apply")
    # The second id is like that of a schedule's run.
    ids = [shop.add.enqueue(1).id, signed_id(tube.put(shop.leave.module_path).job)]
    with crash():
        ids.append(shop.add.enqueue(2).id)

    backend = make(PREFIX=own)
    backend.queues = queues
    call_command("coterie_apply")
    backend.relay.put_all()
    assert finished(backend, shop.add.enqueue(3)).return_value == 3
    for id in ids:
        for method in (backend.get_result, backend.cancel):
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                method(id)
    assert [each.name for each in client.schedules()] == [f"{other}default.schedules/nightly"]
    assert (tube.show().ready, tube.show().group_limit, table().count()) == (2, 1, 1)


def test_a_queue_with_a_slash_must_be_listed(shop: Any, make: Any) -> None:
    """Its tube could be that of the prefix "shop/staging/"."""
    backend = make(PER_QUEUE={"staging/default": {}})
    backend.queues = set()
    with pytest.raises(InvalidTask, match="QUEUES"):
        shop.add.using(queue_name="staging/default").enqueue(1)
    with pytest.raises(ValueError, match="QUEUES"):
        backend.worker(["staging/default"])
    assert [one.id for one in checks.run_checks()] == ["coterie.E004"]
    make().queues = {"staging/default"}
    shop.add.using(queue_name="staging/default").enqueue(1).refresh()
