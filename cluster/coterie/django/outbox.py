"""The outbox: a table that keeps each task from its enqueue until its job is in the cluster.

A task is a row in the caller's transaction, so it is committed or rolled back with the caller's data. After the
commit, the same process puts the job and deletes the row. If it cannot, or dies, a worker does; see `relay.py`.

One row cannot be part of two transactions. So if several databases have an open transaction, or the only one has no
table, the row is written after the last commit. A transaction in a replica writes nothing, so it does not count.
"""

from __future__ import annotations

import threading
from bisect import insort
from collections import defaultdict
from collections.abc import Collection, Hashable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router, transaction
from django.db.models import Q
from django.db.models.functions import Now

from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.requests import Request
from coterie.client.rpc.result_ids import KeyedJob
from coterie.django import keys
from coterie.django.compat import signals
from coterie.django.options import Config
from coterie.django.task import survivor

MIGRATE_HINT = 'run "manage.py migrate coterie", with "coterie.django" in INSTALLED_APPS'
# Workers and `check` report a row of this age.
OLD = timedelta(minutes=1)
# How long a process assumes that a second database still has no table, or is unreachable.
NO_TABLE_MS = 60_000


class Pauses:
    """The things that this process does not try for a while."""

    def __init__(self) -> None:
        self._until_ms: dict[Hashable, int] = {}

    def __contains__(self, name: Hashable) -> bool:
        return now_ms() < self._until_ms.get(name, 0)

    def add(self, name: Hashable, length_ms: int) -> None:
        """Begin a pause."""
        self._until_ms[name] = now_ms() + length_ms

    def clear(self) -> None:
        """End all pauses."""
        self._until_ms.clear()


PAUSES = Pauses()
_WITH_TABLE: set[str] = set()


class _Thread(threading.local):
    """The tasks of a thread that wait for a commit. Only their callbacks, which a rollback drops, keep them alive.

    Attributes:
        pending: the tasks for which no put was tried, by the key of their row.
        by_result: by result id, the newest of them.
        unwritten: by tube and series, the first one whose row is written after the commit.
    """

    def __init__(self) -> None:
        self.pending: WeakValueDictionary[str, _Pending] = WeakValueDictionary()
        self.by_result: WeakValueDictionary[str, _Pending] = WeakValueDictionary()
        self.unwritten: WeakValueDictionary[Hashable, _Pending] = WeakValueDictionary()

    def add(self, task: _Pending) -> None:
        """Add a task."""
        self.pending[task.row.key] = self.by_result[task.result.id] = task


_THREAD = _Thread()


# The table. Its rows must not send Django's model signals, because a receiver for all models may enqueue a task,
# whose row would send the next signal. So read them with `values_list`, and use the functions below to write them.


def _model() -> Any:
    # The backend is imported before Django allows the import of models.
    return apps.get_model("coterie", "OutboxTask")


def is_replica(database: str) -> bool:
    """Return whether the settings mark a database as a copy of another one. Django has no other sign of this."""
    return bool(connections.settings[database]["TEST"]["MIRROR"])


def is_allowed(database: str) -> bool:
    """Return whether the routers let `migrate` create the table in a database."""
    return bool(router.allow_migrate_model(database, _model()))


def databases() -> list[str]:
    """Return the databases that may have the table, without replicas.

    The first one is the *main* database, which has the rows that are written outside of a transaction.
    """
    if not apps.is_installed("coterie.django"):
        return []
    # In the schema of a tenant, django-tenants allows no shared table. So the database for writes always counts.
    for_write = router.db_for_write(_model())
    found = [
        alias
        for alias, settings in connections.settings.items()
        if settings["ENGINE"] != "django.db.backends.dummy"
        and not is_replica(alias)
        and (alias == for_write or is_allowed(alias))
    ]
    if len(found) == 1:
        # With several types of tenants, the router of django-tenants raises inside `schema_context`.
        return found
    return sorted(found, key=lambda alias: (not is_allowed(alias), alias != for_write))


def needs_table(database: str) -> bool:
    """Return whether a database should have the table: it is the main one, or the routers allow the table in it."""
    found = databases()
    return database in found and (database == found[0] or is_allowed(database))


def has_table(database: str) -> bool:
    """Return whether a database is migrated. A query that fails would break the caller's transaction."""
    if database not in _WITH_TABLE and ("table", database) not in PAUSES:
        try:
            if _finds_table(connections[database]):
                _WITH_TABLE.add(database)
        finally:
            if database not in _WITH_TABLE and database != databases()[0]:
                PAUSES.add(("table", database), NO_TABLE_MS)
    return database in _WITH_TABLE


def _finds_table(connection: Any) -> bool:
    if connection.vendor != "postgresql":
        return "coterie_outbox" in connection.introspection.table_names()
    # django-tenants lists only the tables of the current schema, but a query also finds the shared ones.
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regclass('coterie_outbox') IS NOT NULL")
        return bool(cursor.fetchone()[0])


def rows_of(config: Config, database: str) -> Any:
    """Return the `QuerySet` of a backend's rows."""
    return _model().objects.using(database).filter(backend=config.tube(config.alias))


def _insert(database: str, row: Any) -> None:
    """Insert a row, and set its id."""
    table = _model().objects.using(database)
    # MySQL does not return the id. Read it before the commit, after which a worker could delete the row.
    with transaction.atomic(database, savepoint=False):
        table.bulk_create([row])
        if row.id is None:
            row.id = table.values_list("id", flat=True).get(key=row.key)


def delete(database: str, claim: str, ids: Collection[int]) -> None:
    """Delete rows by id, except those that another process has claimed since."""
    places = ", ".join(["%s"] * len(ids))
    query = f"DELETE FROM coterie_outbox WHERE claim = %s AND id IN ({places})"  # noqa: S608 - only placeholders
    with connections[database].cursor() as cursor:
        cursor.execute(query, [claim, *ids])


def find(config: Config, job: KeyedJob) -> dict[str, Any] | None:
    """Return the body of the request for a job that is in the table."""
    for position, database in enumerate(databases()):
        try:
            if has_table(database):
                rows = rows_of(config, database).filter(keys.for_job(job)).values_list(named=True)
                requests = map(request_in, sorted(rows, key=lambda row: row.id))
                if found := [request for request in requests if request["key"] == job.key]:
                    return survivor(found, lambda request: request.get("replace"))
        except Exception:
            # A second database may be unreachable, or forbidden in a test.
            if not position:
                raise
    return None


def request_in(row: Any) -> dict[str, Any]:
    """Return the body of the request that puts the job of a row."""
    return msgspec.json.decode(row.request, type=dict[str, Any])


def describe_stuck(config: Config, database: str) -> str | None:
    """Return a sentence about the rows that are old or refused; None if there are none."""
    stuck = rows_of(config, database).filter(Q(created_at__lt=Now() - OLD) | ~Q(error=""))
    stuck = stuck.values_list(named=True)
    if (row := stuck.exclude(error="").first() or stuck.first()) is None:
        return None
    return (
        f'old or refused tasks in the table coterie_outbox of the database "{database}": {stuck.count()}, '
        f"such as row {row.id} ({request_in(row)['name']}): {row.error or 'not put within a minute'}"
    )


# Transactions.


def is_in_test_case() -> bool:
    """Return whether a `TestCase` has an open transaction, which never commits."""
    return any(
        getattr(block, "_from_testcase", False)
        for connection in connections.all(initialized_only=True)
        for block in connection.atomic_blocks
    )


def open_transactions() -> set[str]:
    """Return the databases that will commit at the end of an `atomic` block of this thread, without replicas."""
    return {
        connection.alias
        for connection in connections.all(initialized_only=True)
        if connection.in_atomic_block
        and connection.commit_on_exit
        and not is_replica(connection.alias)
    }


def uncommitted_result(config: Config, result_id: str) -> Any:
    """Return the result of a task that waits for a commit of this thread, or None."""
    task = _THREAD.by_result.get(result_id)
    if task and task.row.key in _THREAD.pending and task.result.backend == config.alias:
        return task.result if open_transactions() else None
    return None


def add(backend: Any, job: KeyedJob, row_key: str | None, request: Request, result: Any) -> None:
    """Write a task to the outbox, and try to put its job after the commit.

    Raises:
        ImproperlyConfigured: the main database has no table.
    """
    config, allowed, transactions = backend.config, databases(), open_transactions()
    if not (allowed and has_table(allowed[0])):
        raise ImproperlyConfigured(f"the table coterie_outbox is missing; {MIGRATE_HINT}")
    row = _model().without_signals(
        backend=config.tube(config.alias),
        tube=job.tube,
        # Most tasks with a key have no group. This keeps their order under a worker of version 0.6.0 too.
        group=(request.body or {}).get("group", job.key if row_key else ""),
        key=row_key or job.key,
        request=msgspec.json.encode(request.body).decode(),
        created_at=Now(),
    )
    task = _Pending(backend, row, result)
    database, *others = transactions or allowed[:1]
    # Its row must not be older than that of an earlier task of its series.
    series = [(row.tube, each) for each in keys.series_of(row)] if transactions else []
    earlier = filter(None, map(_THREAD.unwritten.get, series))
    if (
        others
        or any(each.database is None for each in earlier)
        or database not in allowed
        or not has_table(database)
    ):
        _THREAD.add(task)
        for each in series:
            _THREAD.unwritten.setdefault(each, task)
        _write_after_commits(task, transactions, allowed[0])
        return
    task.write(database)
    if transactions or connections[database].get_autocommit():
        _THREAD.add(task)
        connections[database].on_commit(task.finish)
    else:
        # Without autocommit, Django does not report the commit. A worker will find the row.
        task.announce()


@dataclass
class _Pending:
    """A task between its enqueue and the end of its callbacks. `database` is None until its row is written."""

    backend: Any
    row: Any
    result: Any
    database: str | None = None
    is_announced: bool = False

    def write(self, database: str) -> None:
        """Insert the row."""
        _insert(database, self.row)
        self.database = database

    def finish(self) -> None:
        """Put the jobs of all written rows, so that the first callback of a commit puts them together."""
        if self.database is None or self.is_announced:
            return
        pending = _THREAD.pending
        if self.row.key in pending:
            by_table: defaultdict[tuple[Any, str], list[Any]] = defaultdict(list)
            for key, task in list(pending.items()):
                if task.database is not None:
                    by_table[task.backend, task.database].append(pending.pop(key).row)
            for (backend, database), rows in by_table.items():
                backend.relay.put_new(database, rows)
        self.announce()

    def announce(self) -> None:
        """Send Django's signal. An error of a receiver must not make the caller enqueue the task again."""
        self.is_announced = True
        signals.task_enqueued.send_robust(type(self.backend), task_result=self.result)


@dataclass
class _Write:
    """The callback that writes the row of a task if its database is the last one to commit."""

    task: _Pending
    committed: str
    waits_for: set[str]
    main: str

    def __call__(self) -> None:
        was_last = self.waits_for == {self.committed}
        self.waits_for.discard(self.committed)
        if not was_last:
            return
        result = self.task.result
        try:
            self.task.write(self.main)
        except Exception:  # noqa: BLE001 - the caller's transaction is committed
            # The arguments may be private, so they are not in the message.
            extra = {"task_args": result.args, "task_kwargs": result.kwargs}
            text = "cannot write %s (%s) to the outbox after its commit, so it is lost"
            LOG.exception(text, result.task.module_path, result.id, extra=extra)


def _write_after_commits(task: _Pending, transactions: set[str], main: str) -> None:
    for database in transactions:
        connection = connections[database]
        connection.on_commit(_Write(task, database, transactions, main))
        # Django skips all callbacks after one that raises, so the writes go before the other callbacks.
        callbacks = connection.run_on_commit
        insort(callbacks, callbacks.pop(), key=lambda entry: not isinstance(entry[1], _Write))
        connection.on_commit(task.finish)
