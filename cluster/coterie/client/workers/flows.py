"""What a worker does for jobs with parts.

A handler only returns its parts, and the worker adds them before it deletes the job. So they start after all code of the
attempt has ended, an outage does not repeat the function, and a child process needs no connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from coterie.client.jobs import AsyncJob, add_parts
from coterie.client.leases.held import hold_of
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.responses import TubeView
from coterie.client.workers.decisions import Ended
from coterie.client.workers.supervisor import Phase, Supervisor, first_of
from coterie.errors import CoterieError, JobNotFound, LockLost, Refused

# How many reserved jobs of a tube `is_between_steps` looks at.
EXAMINED_MAX = 100


async def ended_with_parts(
    supervisor: Supervisor,
    job: AsyncJob,
    parts: NewParts,
    on_outage: Callable[[CoterieError], object],
) -> Ended:
    """Add the parts that a handler has returned, and return how its attempt has ended.

    It has `returned` only if the cluster has all of them. A cancel or the end of the grace time interrupts this like a function.

    Raises:
        LockLost: the job is not reserved any more.
    """
    hold = hold_of(job)
    adding = asyncio.Task(add_parts(job, parts, on_outage))
    stopping = asyncio.Task(supervisor.reach(Phase.INTERRUPTING))
    hold.on_interrupt.append(lambda: hold.lease.cancel_requested and adding.cancel())
    try:
        if not hold.lease.cancel_requested:
            await first_of({adding, stopping})
    finally:
        stopping.cancel()
        is_interrupted = adding.cancel() or adding.cancelled()
    if is_interrupted:
        # After a cancel, the hold has its reason already.
        hold.interrupt("stop", "its worker was stopped")
        return Ended("incomplete")
    try:
        adding.result()
    except LockLost:
        raise
    except CoterieError as error:
        is_final = isinstance(error, Refused) and not error.retryable
        return Ended("unrepeatable" if is_final else "hindered", error)
    return Ended("returned", result=parts)


async def is_between_steps(connection: Connection, tubes: Iterable[TubeView]) -> bool:
    """Return whether a job of these tubes waits for parts, but has none in progress.

    The cluster is then about to start its next step, or to end it. After a large step, that takes several log entries.
    """
    for tube in tubes:
        if not tube.waiting_for_parts:
            continue
        request = operations.list_jobs(tube.tube, state="reserved", limit=EXAMINED_MAX)
        for job in (await connection.send(request)).jobs:
            if job.parts is not None and not await _has_parts_in_progress(connection, job.job):
                return True
    return False


async def _has_parts_in_progress(connection: Connection, job: int) -> bool:
    after, states = None, "ready,delayed,reserved,retrying"
    with suppress(JobNotFound):
        while True:
            page = await connection.send(
                operations.list_parts(job, state=states, after=after, limit=1)
            )
            # Many failed parts give empty pages.
            if page.jobs or (after := page.next) is None:
                return bool(page.jobs)
    return False
