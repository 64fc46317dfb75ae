"""What happens to a job after a failed attempt: the backoff, the limit, and the rule for suspects.

If a process dies, all its reservations time out, and the cluster cannot know which job was the cause.
So a death gives a job up only if it was the only job of its worker. A job whose workers keep dying is a
*suspect*, and runs alone (`workers.py`). A job that kills its process is therefore given up, and the jobs
that ran beside it are not.
"""

from __future__ import annotations

from zlib import crc32

from coterie.api.jobs import DEFAULT_RETRY
from coterie.machine.primitives.jobs.tubes import Hold, Job


def max_failures(job: Job, *, is_front: bool = False) -> int:
    """Return the number of failures after which a job is given up; 0: no limit.

    Args:
        is_front: the attempt is for a worker of beanstalkd or goyaad. These have no limit, unless the job has its own.
    """
    if job.dead_letter is not None and job.dead_letter.after:
        return job.dead_letter.after
    if is_front:
        return (job.retry and job.retry.max_failures) or 0
    return _setting(job, "max_failures")


def backoff_ms(job: Job) -> int:
    """Return the delay of a job whose failure was just counted.

    Jitter adds up to a quarter, so that jobs that have failed together do not return together.
    """
    first_ms, most_ms = _setting(job, "delay_ms"), _setting(job, "delay_max_ms")
    delay_ms = first_ms << min(job.counters.recent_failures - 1, 42)
    jitter = crc32(b"%d %d" % (job.id, job.counters.attempts)) % 250
    return min(delay_ms + delay_ms * jitter // 1_000, max(most_ms, first_ms))


def _setting(job: Job, name: str) -> int:
    """Return a member of `Retry`: that of the job, or else of its tube, or else the default."""
    value = getattr(job.retry, name, None)
    if value is None:
        value = getattr(job.tube.retry, name, None)
    return int(getattr(DEFAULT_RETRY, name) if value is None else value)


def is_suspect(job: Job) -> bool:
    """Return whether a job may have killed its last workers.

    Most workers die for other reasons, so one death is not enough, unless the next attempt is the last.
    """
    deaths = 0 if job.history is None else job.history.deaths
    return deaths > 1 or (deaths == 1 and 0 < max_failures(job) <= job.counters.recent_failures + 1)


def is_exhausted(job: Job, hold: Hold) -> bool:
    """Return whether a job is given up, after the failure of this reservation was counted."""
    if job.counters.deaths and hold.is_shared:
        return False
    return 0 < max_failures(job, is_front=hold.is_front) <= job.counters.recent_failures
