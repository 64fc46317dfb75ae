"""How long a job waits for a worker of another version, in apps and in Django.

During a deployment, an old worker gets jobs of the new version. It releases them with a delay. That is not a
failure, so such a job has all its attempts when a newer worker gets it. But if none takes it for a long time,
the job is probably wrong. It must then fail, because the cluster warns only about failures.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache

from coterie.api.schema.durations import roughly
from coterie.client.jobs import AsyncJob
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.errors import CoterieError

# Longer than most deployments take.
TIMEOUT = "20m"
# The delay doubles, so that unknown jobs soon leave the workers and the rate of their tube to the others.
FIRST_DELAY_MS = 2_000
DELAY_MS_MAX = 300_000
# A backlog of unknown jobs must not flood the log. So within this time, it has each name once, and only some names.
REPORT_EVERY_MS = 60_000
REPORTED_NAMES_MAX = 20


class UnknownJobs:
    """Postpones the jobs that one worker cannot run."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._reported: set[str] = set()
        self._reported_since_ms = 0

    async def postpone(self, job: AsyncJob, problem: object, timeout_ms: int) -> bool:
        """Release a job with a delay; return False instead if its earlier delays add up to the timeout.

        The age of the job does not count, because it includes the time in a backlog. A retry by an operator
        allows the whole timeout again.
        """
        delays = _delays_ms(timeout_ms)
        releases = job.attempt - job.failures - 1
        if releases:
            # A reservation lacks the failures before a retry. If the read fails, they count as releases.
            with suppress(CoterieError):
                view = await self._connection.send(operations.get_job(job.id, tube=job.tube))
                releases = max(
                    0, job.attempt - view.failures - 1 - view.manual_retries * len(delays)
                )
        if releases >= len(delays):
            return False
        if self._should_report(job.name):
            text = "%s waits for a worker of another version, and is tried again in %s: %s"
            LOG.warning(text, job, roughly(delays[releases]), problem)
        await job.release(delay=delays[releases] / 1_000)
        return True

    def _should_report(self, name: str) -> bool:
        if (now_ms := self._connection.clock()) - self._reported_since_ms >= REPORT_EVERY_MS:
            self._reported, self._reported_since_ms = set(), now_ms
        if name in self._reported or len(self._reported) >= REPORTED_NAMES_MAX:
            return False
        self._reported.add(name)
        return True


@cache
def _delays_ms(timeout_ms: int) -> tuple[int, ...]:
    delays, delay_ms, left_ms = [], FIRST_DELAY_MS, timeout_ms
    while left_ms > 0:
        delays.append(min(delay_ms, left_ms))
        left_ms -= delay_ms
        delay_ms = min(2 * delay_ms, DELAY_MS_MAX)
    return tuple(delays)
