"""Keep tasks in the outbox while the cluster does not accept them, and put them later."""

from __future__ import annotations

import io
import json
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from unittest import mock

import pytest
from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import OperationalError, connection, connections
from django.db.models import signals as model_signals
from django.db.transaction import atomic
from django.test import override_settings
from django.test.utils import CaptureQueriesContext

from coterie import Client
from coterie.client.rpc.retry import Policy
from coterie.django import outbox, relay
from coterie.django.compat import exceptions, signals
from coterie.testing import ProcessCluster, VirtualCluster, allow_endpoints
from tests.django.working import finished, working

Enqueued = Callable[[], list[object]]
PAST, FUTURE = datetime(2000, 1, 1, tzinfo=UTC), datetime(3000, 1, 1, tzinfo=UTC)


def table(database: str = "default") -> Any:
    return apps.get_model("coterie", "OutboxTask").objects.using(database).order_by("id")


def row_of(result: Any) -> Any:
    return table().filter(key=result.id.partition(":")[2])


def crash() -> Any:
    """Return a context in which the process seems to die after each commit, and has claimed no row."""
    return mock.patch.multiple(relay.Relay, claim_new=mock.DEFAULT, put_new=mock.DEFAULT)


def spy_on_requests() -> Any:
    return mock.patch.object(Client, "call", autospec=True, side_effect=Client.call)


@contextmanager
def unreachable(make: Any) -> Iterator[None]:
    """Set a backend whose cluster refuses connections."""
    with socket.socket() as closed, mock.patch.object(relay, "ENQUEUE_TIMEOUT_MS", 50):
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with allow_endpoints(url), make(ENDPOINTS=url).client:
            yield


@pytest.mark.usefixtures("enqueued")
def test_a_task_leaves_no_row(shop: Any) -> None:
    shop.add.enqueue(1)
    atomic(shop.add.enqueue)(2)
    assert not table().exists()


def statements(queries: CaptureQueriesContext) -> list[str]:
    return [query["sql"].split()[0] for query in queries]


@pytest.mark.parametrize("count", [0, 1, 3])
def test_a_new_row_needs_no_commit_for_its_claim(shop: Any, enqueued: Enqueued, count: int) -> None:
    """With a count of 0, there is one task outside of a transaction."""
    shop.add.enqueue("first")
    with CaptureQueriesContext(connection) as queries:
        if count:
            atomic(lambda: [*map(shop.add.enqueue, range(count))])()
        else:
            shop.add.enqueue(0)
    assert "UPDATE" not in statements(queries)
    assert (enqueued(), table().count()) == (["first", *range(count or 1)], 0)


def test_a_row_that_a_dead_process_has_claimed_is_put_after_the_claim(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    with mock.patch.object(relay.Relay, "put_new"):
        shop.add.enqueue(1)
    make().relay.put_all()
    assert enqueued() == []
    table().update(claimed_until=PAST)
    make().relay.put_all()
    assert (enqueued(), table().count()) == ([1], 0)


def test_a_row_is_not_claimed_if_another_callback_can_prevent_its_put(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    with pytest.raises(ZeroDivisionError), atomic():  # noqa: PT012 - the commit raises
        connection.on_commit(lambda: 1 / 0)
        shop.add.enqueue(1)
        shop.add.enqueue(2)
    make().relay.put_all()
    assert enqueued() == [1, 2]


def test_a_claimed_row_is_not_put_after_its_rollback(shop: Any, enqueued: Enqueued) -> None:
    """Django keeps the callbacks after the rollback to a savepoint that is not an `atomic` block."""
    with atomic():
        shop.add.enqueue(1)
        savepoint = connection.savepoint()
        shop.add.enqueue(2)
        connection.savepoint_rollback(savepoint)
        shop.add.enqueue(3)
    assert (enqueued(), table().count()) == ([1, 3], 0)


@pytest.mark.parametrize("is_taken", [False, True])
def test_a_claim_can_expire_in_a_long_transaction(
    shop: Any, enqueued: Enqueued, monkeypatch: pytest.MonkeyPatch, is_taken: bool
) -> None:
    monkeypatch.setattr(relay, "RENEW_MS", -1)
    with atomic():
        shop.add.enqueue(1)
        # A worker can take the row between the commit and its callbacks.
        taken = {"claim": "other", "claimed_until": FUTURE}
        table().update(**taken if is_taken else {"claimed_until": PAST})
    assert (enqueued(), table().count()) == (([], 1) if is_taken else ([1], 0))


def test_claimed_and_other_rows_of_a_commit_share_a_request(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    make(GROUP_ARGUMENT="tenant")
    with spy_on_requests() as spy, atomic():
        for number, tenant in enumerate([None, 7, None]):
            shop.add.enqueue(number, tenant=tenant)
    assert (spy.call_count, enqueued(), table().count()) == (1, [0, 1, 2], 0)


def test_a_pause_before_the_commit_frees_the_rows(shop: Any, make: Any, enqueued: Enqueued) -> None:
    backend = make()
    with atomic():
        shop.add.enqueue(1)
        outbox.PAUSES.add(backend.client, relay.PAUSE_MS)
    assert (enqueued(), table().get().claims) == ([], 0)
    backend.relay.put_all()
    assert enqueued() == [1]


def test_a_cancel_does_not_find_a_task_in_the_outbox(shop: Any, make: Any) -> None:
    backend = make()
    with crash():
        result = shop.add.enqueue(1)
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        backend.cancel(result.id)
    assert row_of(result).exists()


def test_an_outage_delays_one_put_and_loses_no_task(
    shop: Any, make: Any, enqueued: Enqueued, caplog: pytest.LogCaptureFixture
) -> None:
    receive = mock.create_autospec(lambda **_: None)
    signals.task_enqueued.connect(receive)
    with unreachable(make), spy_on_requests() as spy:
        results = atomic(lambda: [*map(shop.add.enqueue, range(101))])()
        results += [shop.add.enqueue(101), atomic("other")(shop.add.enqueue)(102)]
        assert [shop.add.get_result(result.id) for result in results[-3:]] == results[-3:]
    assert (spy.call_count, len(caplog.records)) == (1, 1)
    table().update(claimed_until=None)
    make().relay.put_all()
    signals.task_enqueued.disconnect(receive)
    assert enqueued() == [*range(103)]
    assert [call.kwargs["task_result"] for call in receive.mock_calls] == results
    assert (table().count(), table("other").count()) == (0, 0)


def test_a_full_cluster_keeps_the_order_of_a_group(
    shop: Any, make: Any, enqueued: Enqueued, coterie: VirtualCluster
) -> None:
    make(GROUP_ARGUMENT="tenant")
    coterie.fail_next("memory_full", times=99)
    with atomic():
        for number, tenant in enumerate([7, 8, 7]):
            shop.add.enqueue(number, tenant=tenant)
    coterie.clear_faults()
    shop.add.enqueue(3, tenant=7)
    assert (enqueued(), table().count()) == ([0, 2, 3], 1)


def test_an_error_of_the_database_after_the_commit_is_not_raised(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    def refuse_updates(execute: Any, sql: str, *more: object) -> object:
        if sql.startswith("UPDATE"):
            raise OperationalError
        return execute(sql, *more)

    make(GROUP_ARGUMENT="tenant")
    with connection.execute_wrapper(refuse_updates):
        shop.add.enqueue(1, tenant=7)
    make().relay.put_all()
    assert enqueued() == [1]


def test_a_worker_puts_the_task_of_a_dead_process(
    shop: Any, make: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "POLL", timedelta(milliseconds=10))
    backend = make()
    with crash():
        result = shop.add.enqueue(1, 2)
    assert backend.get_result(result.id, wait="1ms").status == "READY"
    with backend.relay.running(), working(backend):
        assert backend.get_result(result.id, wait="1m").return_value == 3


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("run_after", [None, PAST])
def test_a_task_keeps_its_times_in_the_outbox(
    shop: Any, make: Any, coterie: VirtualCluster, run_after: datetime | None, use_tz: bool
) -> None:
    backend = make()
    with override_settings(USE_TZ=use_tz):
        with crash():
            result = shop.times.using(run_after=run_after).enqueue()
        enqueued_at = result.enqueued_at.astimezone(UTC)
        coterie.advance("1h")
        backend.relay.put_all()
        times = finished(backend, result).return_value
    assert times == [enqueued_at.isoformat(), (run_after or enqueued_at).isoformat()]


class Order:
    """The sender of a model signal."""


@pytest.mark.parametrize(
    "name", ["pre_init", "post_init", "pre_save", "post_save", "pre_delete", "post_delete"]
)
def test_a_receiver_for_all_models_gives_one_task(
    shop: Any, make: Any, enqueued: Enqueued, name: str
) -> None:
    signal, senders = getattr(model_signals, name), []

    def audit(sender: object, **_: object) -> None:
        senders.append(sender)
        # Without a limit, this test would not end if our rows sent the signal.
        if len(senders) < 5:
            shop.add.enqueue(len(senders))

    backend = make()
    signal.connect(audit)
    try:
        signal.send(Order)
        with crash(), atomic():
            signal.send(Order)
        table().update(created_at=PAST)
        key = table().values_list("key", flat=True).first()
        assert backend.get_result(f"shop~default:{key}").status == "READY"
        assert outbox.describe_stuck(backend.config, "default")
        backend.relay.put_all()
    finally:
        signal.disconnect(audit)
    assert (senders, enqueued(), table().count()) == ([Order, Order], [1, 2], 0)


def test_a_group_keeps_its_order_if_an_insert_returns_no_id(
    shop: Any, make: Any, enqueued: Enqueued, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on MySQL."""
    monkeypatch.setattr(type(connection.features), "can_return_rows_from_bulk_insert", False)
    make(GROUP_ARGUMENT="tenant")
    with crash():
        shop.add.enqueue(1, tenant=7)
    shop.add.enqueue(2, tenant=7)
    assert enqueued() == [1, 2]


def test_an_idle_worker_only_reads(make: Any) -> None:
    with CaptureQueriesContext(connection) as queries:
        make().relay.put_all()
    assert {*statements(queries)} == {"SELECT"}


def test_the_relay_keeps_no_connection_from_the_tasks(make: Any) -> None:
    """The default pool of PostgreSQL has four, which a worker with four threads needs."""
    make().relay.put_all()
    assert connection.connection is None


def test_a_claimed_row_holds_back_only_its_group(shop: Any, make: Any, enqueued: Enqueued) -> None:
    backend = make(GROUP_ARGUMENT="tenant")
    with crash():
        shop.add.enqueue(0, tenant=7)
        shop.add.enqueue(1)
    table().update(claim="other", claims=1, claimed_until=FUTURE)
    shop.add.enqueue(2, tenant=7)
    with crash(), atomic():
        for number in range(3, 250):
            shop.add.enqueue(number, tenant=7)
        shop.add.enqueue("a", tenant=8)
    shop.add.enqueue("b")
    backend.relay.put_all()
    assert enqueued() == ["b", "a"]
    table().filter(claim="other").update(claimed_until=PAST)
    backend.relay.put_all()
    assert enqueued() == ["b", "a", *range(250)]


def test_a_request_leaves_a_large_backlog_of_its_group_to_the_workers(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    make(GROUP_ARGUMENT="tenant")
    with crash(), atomic():
        for number in range(relay.ROWS_MAX + 1):
            shop.add.enqueue(number, tenant=7)
    with atomic():
        shop.add.enqueue(0)
        shop.add.enqueue(0, tenant=7)
    assert (enqueued(), table().exclude(claim="").count()) == ([], 0)


def test_a_put_without_a_response_is_not_repeated(
    shop: Any, make: Any, coterie: VirtualCluster
) -> None:
    backend, tube = make(), coterie.client().tube("shop/default")
    coterie.lose_next(times=9_999, on="/jobs")
    # The client would repeat the request until its timeout.
    once = partial(Client.call, backend.client, policy=Policy(attempts_max=1))
    with mock.patch.object(Client, "call", side_effect=once):
        shop.add.enqueue(1)
    coterie.clear_faults()
    tube.reserve()[0].done()
    backend.relay.put_all()
    # The request could still arrive.
    assert table().update(claimed_until=PAST) == 1
    backend.relay.put_all()
    assert (tube.show().ready, table().count()) == (0, 0)


def test_a_late_copy_of_a_put_counts_as_success(
    shop: Any, make: Any, enqueued: Enqueued, coterie: VirtualCluster
) -> None:
    with crash():
        first, *_ = map(shop.add.enqueue, range(3))
    coterie.client().tube("shop/default").put({"args": [0]}, key=row_of(first).get().key)
    make().relay.put_all()
    assert (enqueued(), table().count()) == ([0, 1, 2], 0)


def test_a_process_that_has_lost_its_claim_puts_nothing(
    shop: Any, make: Any, enqueued: Enqueued, monkeypatch: pytest.MonkeyPatch
) -> None:
    def let_a_worker_pass(execute: Any, sql: str, *more: object) -> object:
        if sql.startswith("UPDATE") and '"claims"' not in sql:
            with ThreadPoolExecutor() as threads:
                threads.submit(take_over).result()
        return execute(sql, *more)

    def take_over() -> None:
        table().update(claim="other")
        connections.close_all()

    # As if the process had stalled after its claim.
    monkeypatch.setattr(relay, "RENEW_MS", -1)
    with connection.execute_wrapper(let_a_worker_pass):
        shop.add.enqueue(1)
    assert (enqueued(), table().get().claim) == ([], "other")


def test_an_invalid_row_stays_is_reported_and_blocks_only_its_group(
    shop: Any, make: Any, enqueued: Enqueued, caplog: pytest.LogCaptureFixture
) -> None:
    backend = make(GROUP_ARGUMENT="tenant")
    with crash():
        results = [shop.add.enqueue(n, tenant=one) for n, one in enumerate([7, 7, 8, 7, None])]
    valid = row_of(results[1]).get().request
    row_of(results[1]).update(request=json.dumps(json.loads(valid) | {"ttr": "soon"}))
    for _ in range(2):
        backend.relay.put_all()
    assert enqueued() == [0, 2, 4]
    (_, record), (warning,) = caplog.records, checks.run_checks(databases=["default"])
    assert (warning.id, warning.msg) == ("coterie.W004", record.getMessage())
    assert "ttr" in warning.msg
    row_of(results[1]).update(request=valid, claimed_until=PAST)
    backend.relay.put_all()
    assert enqueued() == [0, 2, 4, 1, 3]


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_a_tube_without_a_right_blocks_no_other_and_waits_for_a_better_token(
    shop: Any, make: Any, coterie_fresh_cluster: ProcessCluster
) -> None:
    cluster, mail = coterie_fresh_cluster, shop.add.using(queue_name="mail")
    backend = make(ENDPOINTS=cluster.urls, TOKEN=cluster.token("use jobs/shop/default"))
    with backend.client:
        with atomic():
            refused = [*map(mail.enqueue, range(101))]
            shop.add.enqueue(1)
        with crash():
            shop.add.enqueue(2)
        backend.relay.put_all()
        assert backend.client.tube("shop/default").show().ready == 2
        assert "jobs" in row_of(refused[0]).get().error
    backend = make(ENDPOINTS=cluster.urls, TOKEN=cluster.token("use jobs/shop/"))
    with backend.client:
        backend.relay.put_all()
        assert backend.client.tube("shop/mail").show().ready == 101


def test_a_worker_takes_only_the_rows_of_its_backend(shop: Any, make: Any) -> None:
    make(PREFIX="shop/blog/")
    with crash():
        shop.add.enqueue(1)
    make().relay.put_all()
    assert table().count() == 1


class OnlyOther:
    def allow_migrate(self, database: str, *_: object, **__: object) -> bool:
        return database == "other"


class OnlyLegacy:
    def db_for_write(self, *_: object, **__: object) -> str:
        return "legacy"


def test_routers_select_the_database(shop: Any, make: Any, enqueued: Enqueued) -> None:
    with override_settings(DATABASE_ROUTERS=[OnlyOther()]):
        with crash():
            shop.add.enqueue(1)
            atomic("legacy")(shop.add.enqueue)(2)
        assert (table().count(), table("other").count()) == (0, 2)
        make().relay.put_all()
    assert enqueued() == [1, 2]


def test_the_database_for_writes_needs_no_table_if_the_routers_put_it_elsewhere(
    shop: Any, make: Any, enqueued: Enqueued
) -> None:
    with override_settings(DATABASE_ROUTERS=[OnlyOther(), OnlyLegacy()]):
        with crash():
            shop.add.enqueue(1)
            atomic("legacy")(shop.add.enqueue)(2)
        assert table("other").count() == 2
        assert checks.run_checks(databases=["legacy"]) == []
        make().relay.put_all()
    assert enqueued() == [1, 2]


class InTenant:
    """The router of django-tenants in the schema of a tenant, for an app in SHARED_APPS."""

    def allow_migrate(self, *_: object, **__: object) -> bool:
        return False


def test_the_database_for_writes_always_counts(shop: Any, make: Any, enqueued: Enqueued) -> None:
    with override_settings(DATABASE_ROUTERS=[InTenant()]):
        with crash(), atomic():
            result = shop.add.enqueue(1)
            assert table().count() == 1
        result.refresh()
        shop.add.enqueue(2)
        make().relay.put_all()
    assert enqueued() == [2, 1]


@pytest.mark.parametrize(
    ("settings", "is_wrong"),
    [
        ({"SHARED_APPS": ["coterie.django"], "TENANT_APPS": ["shop"]}, False),
        ({"TENANT_APPS": ["coterie.django"]}, True),
        ({"TENANT_APPS": ["coterie.django.apps.CoterieConfig"]}, True),
        ({"TENANT_TYPES": {"public": {"APPS": ["coterie.django"]}, "shop": {"APPS": []}}}, False),
        ({"TENANT_TYPES": {"shop": {"APPS": ["coterie.django"]}}}, True),
    ],
)
def test_check_warns_of_the_app_in_the_schemas_of_tenants(
    make: Any, settings: dict[str, object], is_wrong: bool
) -> None:
    make()
    with override_settings(**settings):
        assert [one.id for one in checks.run_checks()] == ["coterie.W007"] * is_wrong


@pytest.mark.usefixtures("shop")
def test_a_replica_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connections.settings["other"]["TEST"], "MIRROR", "default")
    assert outbox.databases() == ["default", "legacy"]


def test_a_transaction_in_a_replica_does_not_count(
    shop: Any, enqueued: Enqueued, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(connections.settings["other"]["TEST"], "MIRROR", "default")
    # In the order of ATOMIC_REQUESTS.
    with atomic("other"), atomic():
        shop.add.enqueue(1)
        assert (enqueued(), table().count()) == ([], 1)
    with atomic("other"):
        shop.add.enqueue(2)
        assert enqueued() == [1, 2]


def test_a_missing_migration(shop: Any, make: Any, enqueued: Enqueued) -> None:
    with override_settings(DATABASE_ROUTERS=[OnlyLegacy()]):
        with atomic("legacy"):
            with pytest.raises(ImproperlyConfigured, match=r"manage\.py migrate"):
                shop.add.enqueue(1)
            assert not connections["legacy"].needs_rollback
        (warning,) = checks.run_checks(databases=["legacy"])
        assert (warning.id, warning.is_serious()) == ("coterie.W003", False)
        make(ENQUEUE_ON_COMMIT=False)
        shop.add.enqueue(2).refresh()
        assert checks.run_checks(databases=["legacy"]) == []
    assert enqueued() == [2]


def test_check_reports_old_rows(shop: Any, make: Any) -> None:
    make()
    with crash():
        shop.add.enqueue(1)
    table().update(created_at=FUTURE)
    assert checks.run_checks(databases=["default"]) == []
    table().update(created_at=PAST)
    assert checks.run_checks() == []
    assert [one.id for one in checks.run_checks(databases=["default"])] == ["coterie.W004"]


@pytest.mark.usefixtures("shop")
def test_the_migration_matches_the_model() -> None:
    call_command("makemigrations", "coterie", check=True, stdout=io.StringIO())
