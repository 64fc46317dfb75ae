"""How long a job waits for a worker of another version, in apps and in Django.

During a deployment, an old worker gets jobs of the new version. It releases them with a delay. That is not a
failure, so such a job has all its attempts when a newer worker gets it. But if none takes it for a long time,
the job is probably wrong. It must then fail, because the cluster warns only about failures.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache

from coterie.client.sync.client import Client, Job
from coterie.errors import CoterieError

# Longer than most deployments take.
TIMEOUT = "20m"
# The delay doubles, so that unknown jobs soon leave the workers and the rate of their tube to the others.
FIRST_DELAY_MS = 2_000
DELAY_MS_MAX = 300_000


def next_delay_ms(client: Client, job: Job, timeout_ms: int) -> int | None:
    """Return the delay for a job that this worker cannot run, or None if its earlier delays add up to the timeout.

    The age of the job does not count, because it includes the time in a backlog. A retry by an operator
    allows the whole timeout again.
    """
    delays = _delays_ms(timeout_ms)
    releases = job.attempt - job.failures - 1
    if releases:
        # A reservation lacks the failures before a retry. If the read fails, they count as releases.
        with suppress(CoterieError):
            view = client.tube(job.tube).job(job.id)
            releases = max(0, job.attempt - view.failures - 1 - view.manual_retries * len(delays))
    return delays[releases] if releases < len(delays) else None


@cache
def _delays_ms(timeout_ms: int) -> tuple[int, ...]:
    delays, delay_ms, left_ms = [], FIRST_DELAY_MS, timeout_ms
    while left_ms > 0:
        delays.append(min(delay_ms, left_ms))
        left_ms -= delay_ms
        delay_ms = min(2 * delay_ms, DELAY_MS_MAX)
    return tuple(delays)
