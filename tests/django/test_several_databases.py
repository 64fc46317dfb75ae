"""A task waits for the transactions of several databases, or of one without the outbox."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from typing import Any
from unittest import mock

import pytest
from django.db import IntegrityError, OperationalError, connections
from django.db.transaction import atomic

from tests.django.test_outbox import PAST, Enqueued, table
from tests.django.test_transactions import rolled_back

# From the outermost to the innermost. "legacy" has no table.
nestings = pytest.mark.parametrize(
    "databases",
    ["default other", "other default", "legacy default", "other legacy default", "legacy"],
)


class Death(BaseException):
    """The end of the web process."""


@contextmanager
def nested(databases: list[str]) -> Iterator[None]:
    with ExitStack() as transactions:
        for database in databases:
            transactions.enter_context(atomic(database))
        yield


@contextmanager
def death_after_commit(database: str) -> Iterator[None]:
    """Let no statement reach any database after the commit of this one."""
    commit = connections[database]._commit

    def die(*_: object) -> None:
        raise Death

    def commit_and_die() -> None:
        commit()
        for connection in connections.all():
            dead.enter_context(connection.execute_wrapper(die))
        die()

    with (
        ExitStack() as dead,
        mock.patch.object(connections[database], "_commit", commit_and_die),
        pytest.raises(Death),
    ):
        yield


@nestings
def test_a_task_survives_a_death_after_the_last_commit(
    shop: Any, make: Any, enqueued: Enqueued, databases: str
) -> None:
    backend = make(GROUP_ARGUMENT="tenant")
    outermost, *inner = databases.split()
    with death_after_commit(outermost), atomic(outermost):
        with nested(inner):
            shop.add.enqueue(1, tenant=7)
        shop.add.enqueue(2, tenant=7)
    table().update(claimed_until=PAST)
    backend.relay.put_all()
    assert enqueued() == [1, 2]


@pytest.mark.parametrize("databases", ["default other", "other default", "legacy default"])
def test_a_death_between_the_commits_drops_the_task(shop: Any, make: Any, databases: str) -> None:
    make()
    with death_after_commit(databases.split()[1]), nested(databases.split()):
        shop.add.enqueue(1)
    assert not table().exists()


@pytest.mark.parametrize("databases", ["other default", "legacy default", "legacy"])
def test_a_worker_does_not_put_a_task_during_its_last_commit(
    shop: Any, make: Any, enqueued: Enqueued, databases: str
) -> None:
    backend, last = make(), connections[databases.split(maxsplit=1)[0]]
    commit, seen = last._commit, []

    def let_a_worker_pass() -> None:
        backend.relay._pass("default", timedelta(0), threading.Event())
        seen.append(enqueued())
        commit()

    with mock.patch.object(last, "_commit", let_a_worker_pass), nested(databases.split()):
        shop.add.enqueue(1)
    assert (seen, enqueued(), table().count()) == ([[]], [1], 0)


@nestings
def test_each_rollback_drops_the_task(shop: Any, enqueued: Enqueued, databases: str) -> None:
    names = databases.split()
    for at, name in enumerate(names):
        with nested(names[:at]), rolled_back(name), nested(names[at + 1 :]):
            shop.add.enqueue(1)
        with nested(names), rolled_back(name):
            shop.add.enqueue(2)
    assert (enqueued(), table().count(), table("other").count()) == ([], 0, 0)


@nestings
def test_a_last_commit_that_fails_drops_the_task(
    shop: Any, enqueued: Enqueued, databases: str
) -> None:
    with (  # noqa: PT012 - the commit raises
        pytest.raises(IntegrityError),
        nested(databases.split()),
        connections[databases.split(maxsplit=1)[0]].cursor() as cursor,
    ):
        cursor.execute(
            "CREATE TABLE part (id int UNIQUE, whole int REFERENCES part (id) DEFERRABLE INITIALLY DEFERRED)"
        )
        cursor.execute("INSERT INTO part VALUES (1, 2)")
        shop.add.enqueue(1)
    assert (enqueued(), table().count()) == ([], 0)


@pytest.mark.parametrize(("refusals", "jobs"), [(1, [1]), (2, [])])
def test_a_refused_row_is_tried_again_after_the_commit(
    shop: Any, enqueued: Enqueued, caplog: pytest.LogCaptureFixture, refusals: int, jobs: list[int]
) -> None:
    errors = [OperationalError()] * refusals

    def refuse_inserts(execute: Any, sql: str, *more: object) -> object:
        if sql.startswith("INSERT") and errors:
            raise errors.pop()
        return execute(sql, *more)

    with connections["default"].execute_wrapper(refuse_inserts), atomic("legacy"):
        shop.add.enqueue(1)
    assert (enqueued(), "is lost" in caplog.text) == (jobs, not jobs)
