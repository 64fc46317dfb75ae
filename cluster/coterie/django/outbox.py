"""The outbox: a table that keeps each task from its enqueue until its job is in the cluster.

A task is a row in the caller's transaction, so it is committed or rolled back with the caller's data; see
`transactions.py`. After the commit, the same process puts the job and deletes the row. If it cannot, or dies, a
worker does; see `relay.py`.

The rows must not send Django's model signals, because a receiver for all models may enqueue a task, whose row would
send the next signal. So read them with `values_list`, and use the functions of this module to write them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import nullcontext
from datetime import timedelta
from functools import cache
from typing import Any, TypeVar

import msgspec
from django.apps import apps
from django.db import connections, router, transaction
from django.db.models import Expression, Q
from django.db.models.functions import Now

from coterie.api.limits import NAME_BYTES_MAX
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request
from coterie.client.rpc.result_ids import KeyedJob
from coterie.django import keys
from coterie.django.options import Config
from coterie.django.task import survivor

T = TypeVar("T")

MIGRATE_HINT = 'run "manage.py migrate coterie", with "coterie.django" in INSTALLED_APPS'
# Workers and `check` report a row of this age.
OLD = timedelta(minutes=1)
# How long a process assumes that a second database still has no table, or is unreachable.
NO_TABLE_MS = 60_000
# Databases limit the parameters of a statement.
_IDS_MAX = 500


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


def all_rows(database: str) -> Any:
    """Return the `QuerySet` of the table."""
    return _model().objects.using(database)


def rows_of(config: Config, database: str) -> Any:
    """Return the `QuerySet` of a backend's rows."""
    return all_rows(database).filter(backend=config.tube(config.alias))


def new_row(config: Config, job: KeyedJob, row_key: str | None, request: Request) -> Any:
    """Return the unsaved row for the put of a job. Only a task with a key has a `row_key`."""
    # Most tasks with a key have no group. This keeps their order under a worker of version 0.6.0 too.
    group = str((request.body or {}).get("group", job.key if row_key else ""))
    return _model().without_signals(
        backend=config.tube(config.alias),
        tube=job.tube,
        group=storable(group)[:NAME_BYTES_MAX],
        key=row_key or job.key,
        request=storable(msgspec.json.encode(request.body).decode()),
        created_at=Now(),
    )


def storable(text: str) -> str:
    """Return a text with the escapes of JSON for each character that MySQL's utf8mb3 lacks, such as an emoji."""
    return re.sub("[\U00010000-\U0010ffff]", lambda found: json.dumps(found[0]).strip('"'), text)


def insert(database: str, row: Any) -> None:
    """Insert a row, and set its id. `bulk_create` would spend more time on the statement than the database does."""
    connection = connections[database]
    names = row.columns_without_id()
    places, parameters = [], []
    for value in (getattr(row, name) for name in names):
        place, more = _sql_of(database, value) if isinstance(value, Expression) else ("%s", [value])
        places.append(place)
        parameters += more
    columns = ", ".join(map(connection.ops.quote_name, names))
    query = f"INSERT INTO coterie_outbox ({columns}) VALUES ({', '.join(places)})"  # noqa: S608 - the values are parameters
    with transaction.atomic(database, savepoint=False), connection.cursor() as cursor:
        if connection.features.can_return_rows_from_bulk_insert:
            cursor.execute(f"{query} RETURNING id", parameters)
            [(row.id,)] = cursor.fetchall()
        else:
            # MySQL does not return the id. Read it before the commit, after which a worker could delete the row.
            cursor.execute(query, parameters)
            row.id = all_rows(database).values_list("id", flat=True).get(key=row.key)


@cache
def _sql_of(database: str, time: Any) -> tuple[str, list[Any]]:
    """Return the SQL and the parameters of an expression such as `Now()`."""
    query = all_rows(database).query
    text, parameters = query.get_compiler(database).compile(time.resolve_expression(query))
    return text, [*parameters]


def keys_with_claim(database: str, claim: str, row_keys: list[str]) -> set[str]:
    """Return those keys whose rows exist and have a claim. A `QuerySet` takes several times as long."""
    key = connections[database].ops.quote_name("key")
    places = ", ".join(["%s"] * len(row_keys))
    query = f"SELECT {key} FROM coterie_outbox WHERE claim = %s AND {key} IN ({places})"  # noqa: S608 - the values are parameters
    with connections[database].cursor() as cursor:
        cursor.execute(query, [claim, *row_keys])
        return {found for (found,) in cursor.fetchall()}


def delete(database: str, claim: str, ids: Collection[int]) -> None:
    """Delete rows by id, except those that another process has claimed since."""
    table = "FROM coterie_outbox"
    if connections[database].vendor == "mysql":
        # MySQL would scan a small table, and wait for the new rows of each open transaction.
        table = f"coterie_outbox {table} FORCE INDEX (PRIMARY)"
    for page in pages(sorted(ids), _IDS_MAX):
        places = ", ".join(["%s"] * len(page))
        query = f"DELETE {table} WHERE claim = %s AND id IN ({places})"
        with connections[database].cursor() as cursor:
            cursor.execute(query, [claim, *page])


def update(rows: Any, **changes: object) -> int:
    """Change the rows of a `QuerySet` that selects them by id or by key, and return their number."""

    def force_index(execute: Callable[..., object], query: str, *more: object) -> object:
        # With REPEATABLE READ, an UPDATE would wait like a DELETE. Django cannot write this hint.
        hinted = query.replace(" SET ", " FORCE INDEX (PRIMARY, coterie_outbox_key) SET ", 1)
        return execute(hinted if query.startswith("UPDATE") else query, *more)

    connection = connections[rows.db]
    with connection.execute_wrapper(force_index) if connection.vendor == "mysql" else nullcontext():
        return int(rows.update(**changes))


def free(database: str, claim: str, ids: Collection[int]) -> None:
    """End a claim that has put no job."""
    claimed = all_rows(database).filter(claim=claim)
    for page in pages(sorted(ids), _IDS_MAX):
        update(claimed.filter(id__in=page), claim="", claimed_until=None)


def pages(items: list[T], size: int) -> Iterator[list[T]]:
    """Split a list into parts of at most this size."""
    return (items[start : start + size] for start in range(0, len(items), size))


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
