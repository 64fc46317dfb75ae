"""Tie the row of a task to the caller's transactions, and try to put its job after the last commit.

Usually, one database has an open transaction, and the row is written in it at once. But a row cannot be part of two
transactions, and a database may lack the table. Such a row is written to the main database just before the last commit:

- If that commit is the main database's own, the row is part of it.
- Otherwise, the row is written with a claim, so that no worker puts it. It is freed if the commit succeeds, and deleted
  if the commit fails. If the process dies, the claim expires, and the task runs.

A transaction in a replica writes nothing, so it does not count.
"""

from __future__ import annotations

import secrets
import threading
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any
from weakref import WeakSet, WeakValueDictionary

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.db.models.functions import Now

from coterie.client.rpc.connection import LOG
from coterie.django import keys, outbox
from coterie.django.compat import signals
from coterie.django.options import Config
from coterie.django.relay import ROWS_MAX

# How long a row stays claimed for the commit of another database.
COMMIT_CLAIM = timedelta(seconds=30)

_WATCHED: WeakSet[Any] = WeakSet()


class _Thread(threading.local):
    """The tasks of a thread that wait for a commit. Only their callbacks, which a rollback drops, keep them alive.

    Attributes:
        pending: the tasks for which no put was tried, by the key of their row.
        by_result: by result id, the newest of them.
        unwritten: by tube and series, the first one whose row is written at the last commit.
    """

    def __init__(self) -> None:
        self.pending: WeakValueDictionary[str, _Pending] = WeakValueDictionary()
        self.by_result: WeakValueDictionary[str, _Pending] = WeakValueDictionary()
        self.unwritten: WeakValueDictionary[Hashable, _Pending] = WeakValueDictionary()

    def add(self, task: _Pending) -> None:
        """Add a task."""
        self.pending[task.row.key] = self.by_result[task.result.id] = task


_THREAD = _Thread()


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
        and not outbox.is_replica(connection.alias)
    }


def uncommitted_result(config: Config, result_id: str) -> Any:
    """Return the result of a task that waits for a commit of this thread, or None."""
    task = _THREAD.by_result.get(result_id)
    if task and task.row.key in _THREAD.pending and task.result.backend == config.alias:
        return task.result if open_transactions() else None
    return None


def add(backend: Any, row: Any, result: Any) -> None:
    """Write the row of a task to the outbox, and try to put its job after the commit.

    Raises:
        ImproperlyConfigured: the main database has no table.
    """
    allowed, transactions = outbox.databases(), open_transactions()
    if not (allowed and outbox.has_table(allowed[0])):
        raise ImproperlyConfigured(f"the table coterie_outbox is missing; {outbox.MIGRATE_HINT}")
    task = _Pending(backend, row, result, allowed[0])
    database, *others = transactions or allowed[:1]
    # Its row must not be older than that of an earlier task of its series.
    series = [(row.tube, each) for each in keys.series_of(row)] if transactions else []
    earlier = filter(None, map(_THREAD.unwritten.get, series))
    if (
        others
        or any(each.database is None for each in earlier)
        or database not in allowed
        or not outbox.has_table(database)
    ):
        _THREAD.add(task)
        for each in series:
            _THREAD.unwritten.setdefault(each, task)
        task.waits_for = transactions
        for alias in transactions:
            _watch_commits(connections[alias])
            connections[alias].on_commit(task.finish)
        return
    connection = connections[database]
    if transactions or connection.get_autocommit():
        _claim_if_put_at_once(connection, task)
        task.write(database)
        _THREAD.add(task)
        connection.on_commit(task.finish)
    else:
        # Without autocommit, Django does not report the commit. A worker will find the row.
        task.write(database)
        task.announce()


def _claim_if_put_at_once(connection: Any, task: _Pending) -> None:
    """Claim an unwritten row if it is in the first request after the commit.

    An earlier callback of the application may raise or take long. A claim would then only delay the workers.
    """
    callbacks = connection.run_on_commit
    if not callbacks:
        task.backend.relay.claim_new(task.row)
    elif len(callbacks) < ROWS_MAX:
        previous = _task_of(callbacks[-1])
        if previous and previous.row.claimed_ms is not None:
            task.backend.relay.claim_new(task.row, previous.row.claim)


def _task_of(callback: tuple[Any, ...]) -> _Pending | None:
    """Return the task of an entry of `run_on_commit`; None if the application has added the entry."""
    owner = getattr(callback[1], "__self__", None)
    return owner if isinstance(owner, _Pending) else None


@dataclass
class _Pending:
    """A task between its enqueue and the end of its callbacks.

    Attributes:
        main: the main database.
        database: the database that has its row; None until that is written.
        waits_for: if its row is written at the last commit, the databases that have not committed yet.
    """

    backend: Any
    row: Any
    result: Any
    main: str
    database: str | None = None
    waits_for: set[str] = field(default_factory=set)
    is_announced: bool = False

    def write(self, database: str) -> None:
        """Insert the row."""
        outbox.insert(database, self.row)
        self.database = database

    def finish(self) -> None:
        """Put the jobs of all written rows, so that the first callback of a commit puts them together."""
        if self.waits_for or self.is_announced or not (self.database or self._write_late()):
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

    def _write_late(self) -> bool:
        """Insert a row that the main database has refused before the last commit. Return whether that has worked."""
        self.row.id, self.row.claim, self.row.claimed_until = None, "", None
        try:
            self.write(self.main)
        except Exception:  # noqa: BLE001 - the caller's transaction is committed
            # The arguments may be private, so they are not in the message.
            extra = {"task_args": self.result.args, "task_kwargs": self.result.kwargs}
            text = "cannot write %s (%s) to the outbox after its commit, so it is lost"
            LOG.exception(text, self.result.task.module_path, self.result.id, extra=extra)
        return self.database is not None


def _watch_commits(connection: Any) -> None:
    """Let `_commit` do the commits of a connection. Django has no callback that runs before a commit."""
    if connection not in _WATCHED:
        _WATCHED.add(connection)
        connection.commit = partial(_commit, connection, connection.commit)


def _commit(connection: Any, commit: Callable[[], None]) -> None:
    """Write the rows of the tasks that wait only for this commit, and then commit."""
    # A rollback to a savepoint has removed the callbacks of its tasks.
    tasks = [each for each in map(_task_of, connection.run_on_commit) if each and each.waits_for]
    last = [task for task in tasks if task.waits_for == {connection.alias}]
    if not last or connection.in_atomic_block:
        # Inside an atomic block, Django refuses the commit.
        commit()
    elif last[0].main == connection.alias:
        with _written_in_transaction(connection, last):
            commit()
    else:
        with _written_with_claim(last[0].main, last):
            commit()
    for task in tasks:
        task.waits_for.discard(connection.alias)


@contextmanager
def _written_in_transaction(connection: Any, tasks: list[_Pending]) -> Iterator[None]:
    """Write rows in the transaction that the block commits."""
    try:
        for task in tasks:
            outbox.insert(connection.alias, task.row)
    except BaseException:
        # After some errors, Django would only turn on autocommit, which commits the transaction in MySQL and SQLite.
        connection.rollback()
        raise
    yield
    for task in tasks:
        task.database = connection.alias


@contextmanager
def _written_with_claim(database: str, tasks: list[_Pending]) -> Iterator[None]:
    """Write rows that are claimed while the block commits the transaction of another database."""
    claim, rows = secrets.token_hex(16), [task.row for task in tasks]
    try:
        with transaction.atomic(database):
            for row in rows:
                row.claim, row.claimed_until = claim, Now() + COMMIT_CLAIM
                outbox.insert(database, row)
    except Exception as error:  # noqa: BLE001 - it must not prevent the commit
        LOG.warning("cannot write tasks to the outbox before their commit, retrying: %s", error)
        rows, tasks = [], []
    try:
        yield
    except BaseException:
        with _logging_errors("cannot delete the tasks of a failed commit, so they will run"):
            outbox.delete(database, claim, [row.id for row in rows])
        raise
    for task in tasks:
        task.database = database
    with _logging_errors("cannot free the tasks of a commit; a worker will put them later"):
        outbox.free(database, claim, [row.id for row in rows])


@contextmanager
def _logging_errors(text: str) -> Iterator[None]:
    """Log an error of the outbox. The caller must get the outcome of its own commit instead."""
    try:
        yield
    except Exception:  # noqa: BLE001 - it is logged
        LOG.exception(text)
