"""Whether the function of an app is retried: only if an option of the function, the put, the tube or the app asks for that.

The cluster would retry each job 25 times, and a put does not change that. So the worker gives the job up earlier.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from coterie.api.jobs import DEFAULT_RETRY
from coterie.client.jobs import AsyncJob
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.responses import Retry
from coterie.client.workers.decisions import HINDERED_RUNS, Rules
from coterie.errors import Refused


class OwnRetries(NamedTuple):
    """The options of a function and its app. They yield to those of the put and the tube.

    Attributes:
        is_asked: there is any option for retries.
    """

    is_asked: bool
    max_failures: int | None


async def rules_of(connection: Connection, job: AsyncJob, own: OwnRetries) -> Rules:
    """Return the rules for an attempt that has failed. In an outage, wait for the cluster."""
    runs, most = job.failures + 1, job.max_failures
    is_last = 0 < most <= runs
    if most != DEFAULT_RETRY.max_failures:
        return Rules(is_last=is_last)
    is_asked = own.is_asked
    # A reservation does not show whether its number is the default.
    for request in (operations.get_job(job.id, tube=job.tube), operations.get_tube(job.tube)):
        # For example, the job was deleted. The report of the failure then finds that out.
        with suppress(Refused):
            retry = request.decode(await connection.persist(request)).retry or Retry()
            if retry.max_failures is not None:
                return Rules(is_last=is_last)
            is_asked |= retry != Retry()
    if own.max_failures is None:
        return Rules(has_retry=is_asked, has_rerun=runs < HINDERED_RUNS, is_last=is_last)
    return Rules(is_last=is_last or 0 < own.max_failures <= runs)
