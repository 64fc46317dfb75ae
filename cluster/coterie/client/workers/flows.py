"""What a worker does for jobs with parts.

A handler only returns its parts, and the worker adds them before it deletes the job. So they start after all code of the
attempt has ended, an outage does not repeat the function, and a child process needs no connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from coterie.client.jobs import AsyncJob, add_parts
from coterie.client.leases.held import hold_of
from coterie.client.rpc.parts import NewParts
from coterie.client.workers.decisions import Ended
from coterie.client.workers.supervisor import Phase, Supervisor, first_of
from coterie.errors import CoterieError, LockLost, Refused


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
