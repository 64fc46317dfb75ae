"""Pass the interruption of a job on to its task, which need not check the state of that job."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from inspect import iscoroutinefunction
from typing import Any, TypeVar

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import connections

from coterie.client.leases.holds import Hold
from coterie.client.leases.offloading import follow_threads
from coterie.client.workers.interruptions import await_function, call_function

T = TypeVar("T")


def call_task(hold: Hold, function: Callable[[], Any], on_return: Callable[[object], T]) -> T:
    """Call the function of a task, and pass its value to `on_return`. Return that result when its threads have ended.

    If the hold is interrupted, an async task is cancelled. In a child process, any other task gets
    `SystemExit`, so that it rolls back its transaction. In a thread, it continues.
    """
    if iscoroutinefunction(function):
        return asyncio.run(_call_async(hold, function, on_return))
    return on_return(call_function(hold, function))


async def _call_async(
    hold: Hold, function: Callable[[], Awaitable[object]], on_return: Callable[[object], T]
) -> T:
    """Run a task as Django runs an async view: with its own thread for `sync_to_async`.

    Not with `async_to_sync`, which moves the coroutine out of the main thread, where a child gets its signal.
    """
    loop = asyncio.get_running_loop()
    follow_threads(loop)

    def cancel() -> None:
        # The loop ends with the task.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(running.cancel)

    async with ThreadSensitiveContext():
        context = copy_context()
        running = asyncio.create_task(await_function(hold, function), context=context)
        hold.on_interrupt.append(cancel)
        try:
            return on_return(await running)
        except BaseException:
            hold.error_context = context
            raise
        finally:
            await sync_to_async(connections.close_all)()
