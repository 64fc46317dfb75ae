"""Let PostgreSQL cancel the query of a task whose process was killed.

By default, the server notices a closed connection only when the query has ended. Until then, the query keeps its
locks, and it can still commit while another worker runs the job. `client_connection_check_interval` makes the server
look for its client during the query.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from weakref import WeakSet

from django.db import connections
from django.db.backends.signals import connection_created

from coterie.client.rpc.function_call import current_call

# - The interval is short, because the job of a dead child is free at once. A check is one system call.
# - Before version 14, the setting does not exist, and `current_setting` returns NULL.
# - If the user has set a value, even 0, its source is not "default".
# - A pooler such as PgBouncer gives its client another process id. The setting would stay on a connection that other
#   clients share, and the next query of the task could use another one. PgBouncer also refuses the setting as an
#   option at the start of a connection.
_SET_INTERVAL = """
    SELECT set_config(name, '10ms', false) FROM pg_settings
    WHERE name = 'client_connection_check_interval' AND source = 'default'
    AND current_setting('client_connection_check_interval', true) = '0' AND pg_backend_pid() = %s
"""
# The status of a connection without a transaction, in psycopg 2 and 3.
_IDLE = 0

# The connections of psycopg for which the query has run.
_configured: WeakSet[Any] = WeakSet()


def on_task_started(**_: object) -> None:
    """In a worker, configure the open connections of this thread, and all later ones of the process."""
    # In a web process, the immediate backend sends this signal too.
    if current_call() is None:
        return
    connection_created.connect(_configure)
    # With CONN_MAX_AGE, a task can get a connection that an import has opened.
    for connection in connections.all(initialized_only=True):
        if connection.vendor == "postgresql" and connection.connection not in _configured:
            _configure(connection)


def _configure(connection: Any, **_: object) -> None:
    """Set the interval of an open connection to PostgreSQL, unless it has a transaction."""
    raw = connection.connection
    if connection.vendor != "postgresql" or raw is None or connection.in_atomic_block:
        return
    # A server on Windows refuses the value. If the connection is broken, the task's own query will fail.
    with suppress(connection.Database.Error):
        if raw.info.transaction_status != _IDLE:
            return
        _configured.add(raw)
        try:
            # Not the cursor of Django, whose queries are counted and logged.
            with raw.cursor() as cursor:
                cursor.execute(_SET_INTERVAL, [raw.info.backend_pid])
        finally:
            # Without AUTOCOMMIT, a rollback of the task would undo the setting. After an error, this rolls back.
            raw.commit()
