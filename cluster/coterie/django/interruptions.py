"""Pass the interruption of a job on to its task, which has no job whose state it could check."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import async_to_sync
from django.db import Error, connections

from coterie.client.leases.holds import Hold
from coterie.client.workers.interruptions import exit_on_interrupt, on_interrupt
from coterie.client.workers.offloading import follow_threads


def call_task(hold: Hold, task: Any, /, *args: object, **kwargs: object) -> object:
    """Call a task, and return its value when it has ended.

    If the hold is interrupted, an async task is cancelled. Any other task gets `SystemExit` at its next
    line of Python, so that it rolls back its transaction.

    Raises:
        TimeoutError: the task has raised an exception after its time limit.
        LockLost: a stop or a loss has ended the task.
    """

    async def call_async() -> object:
        current = asyncio.current_task()
        assert current is not None
        follow_threads(current.get_loop())
        with on_interrupt(hold, partial(current.get_loop().call_soon_threadsafe, current.cancel)):
            return await task.acall(*args, **kwargs)

    try:
        if iscoroutinefunction(task.func):
            return async_to_sync(call_async)()
        with exit_on_interrupt(hold):
            return task.call(*args, **kwargs)
    except BaseException as error:
        if hold.interruption is None:
            raise
        if hold.interruption.reason == "limit":
            raise TimeoutError(f"{hold.interruption.why}, its TIME_LIMIT") from error
        if isinstance(error, Exception):
            raise
        raise hold.loss() from error
    finally:
        if hold.interruption is not None:
            # The task may have left a query or a transaction half done, and its thread is used again.
            _discard_connections()


def _discard_connections() -> None:
    """Close and forget the connections of this thread. Django never reopens one that was closed inside `atomic`."""
    for connection in connections.all(initialized_only=True):
        del connections[connection.alias]
        with suppress(Error):
            connection.close()
