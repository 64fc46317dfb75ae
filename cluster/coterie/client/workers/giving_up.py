"""Call the `on_give_up` of a plan, before its worker gives the job up.

It runs after the attempt has ended, while the job is still reserved: in a thread, or in a child process. If possible, it
gets the exception itself, and the context variables of that exception. Whatever it does, the job is given up afterwards.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Coroutine
from typing import Any

from coterie.client.jobs import AsyncJob
from coterie.client.rpc.connection import LOG
from coterie.client.workers.calls import FunctionCall, OnGiveUp, error_context_of
from coterie.client.workers.supervisor import Phase, Supervisor, first_of
from coterie.client.workers.threads import Threads

# This includes the start of a new child.
LIMIT_S = 60.0
# If its worker is about to exit, it still has this time. The report of the failure needs the rest of `REPORT_S`.
LAST_S = 1.0


async def call_with_limit(
    supervisor: Supervisor, job: AsyncJob, calling: Coroutine[Any, Any, None]
) -> None:
    """Run `on_give_up` until it has ended, or has to be cancelled."""

    async def until_exit() -> None:
        await supervisor.reach(Phase.OVERDUE)
        await asyncio.sleep(LAST_S)

    began = supervisor.loop.time()
    task, exiting = supervisor.start_task(calling), asyncio.create_task(until_exit())
    try:
        await first_of({task, exiting}, LIMIT_S)
    finally:
        exiting.cancel()
        if task.cancel():
            text = "%s is given up, although on_given_up or task_finished has not ended after %.0fs"
            LOG.error(text, job, supervisor.loop.time() - began)


async def call_in_thread(
    threads: Threads, on_give_up: OnGiveUp, job: AsyncJob, call: FunctionCall
) -> None:
    """Call `on_give_up` in a thread. If it returns a coroutine, run that in this event loop."""
    context, results = error_context_of(call.hold), []
    # Otherwise, it would count as a function that has caught its interruption.
    call.hold.has_warned = False

    def run() -> None:
        try:
            results.append(on_give_up(job, call.final_error, False))
        except BaseException as error:  # noqa: BLE001 - even `sys.exit` must not end the worker
            log_broken(job, error)

    async def await_result(result: Awaitable[object]) -> None:
        try:
            await result
        except (Exception, SystemExit) as error:  # noqa: BLE001 - likewise
            log_broken(job, error)

    await threads.call(lambda: context.run(run))
    if results and inspect.isawaitable(results[0]):
        await asyncio.create_task(await_result(results[0]), context=context)


def log_broken(job: AsyncJob, error: BaseException) -> None:
    """Log the error of `on_give_up`."""
    LOG.error("%s is given up, but on_given_up or task_finished has failed", job, exc_info=error)
