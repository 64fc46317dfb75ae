"""What happens to a job after a failed attempt: the backoff, the limit, and the rule for suspects.

If a process dies, all its reservations time out, and the cluster cannot know which job was the cause. So a death counts
towards `max_failures` only if the job was the only one of its worker. Otherwise:

1. The jobs return after different delays, so that few of them meet again.
2. A job whose workers keep dying is a *suspect*. Beside other jobs, a worker holds one suspect, and a quarter of
   those that are ready (`workers.py`).
3. A suspect is given up after a few more deaths, with or without neighbours.

A job that kills its process soon is a suspect, and then rarely meets another suspect. So it is given up, and its
neighbours are not. If many suspects are ready, the cause is more likely a bad deployment, so they may run together.
There are two prices. The last suspects of a worker finish one after another. And if new killers keep arriving, or
workers keep dying for half an hour, healthy suspects are given up.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from msgspec.structs import replace

from coterie.api import limits
from coterie.api.failures import TYPE_NOT_STORED, LastError
from coterie.api.jobs import DEFAULT_RETRY
from coterie.machine.kernel.accounts import Accounts
from coterie.machine.kernel.sizes import error_bytes, without_texts
from coterie.machine.primitives.jobs.shapes import Shapes
from coterie.machine.primitives.jobs.tubes import SUSPECT_DEATHS, Job, Reservation
from coterie.shares import share

DEATHS_MAX: Final = SUSPECT_DEATHS + 4
"""A killer can cost a healthy suspect SUSPECT_DEATHS further deaths. The rest leaves room for a deployment."""

DEATH_DELAY_UNIT_MS_MAX: Final = 60_000
"""The unit of the delays after a death is the TTR of the job, up to this."""

DOUBLINGS_MAX: Final = 5
"""The delay of a suspect grows to about an hour, for jobs without a limit of failures."""


def max_failures(job: Job, *, is_front: bool = False) -> int:
    """Return the number of failures after which a job is given up; 0: no limit.

    Args:
        is_front: the attempt is for a worker of beanstalkd or goyaad. These have no limit, unless the job has its own.
    """
    if is_front:
        return (job.retry and job.retry.max_failures) or 0
    return _setting(job, "max_failures")


def backoff_ms(job: Job) -> int:
    """Return the delay of a job whose failure was just counted.

    Jitter adds up to a quarter, so that jobs that have failed together do not return together.
    """
    first_ms, most_ms = _setting(job, "delay_ms"), _setting(job, "delay_max_ms")
    delay_ms = first_ms << min(job.counters.counted_failures - 1, 42)
    return min(delay_ms + delay_ms * _jitter(job, 250) // 1_000, max(most_ms, first_ms))


def delay_after_death_ms(job: Job, reserved_for_ms: int) -> int:
    """Return the delay of a job whose death was just counted. The times here are for the default TTR.

    After the first death, it is up to 30 s, and jobs that had only just started return first. A job that kills
    its process at once then dies again before its older neighbours are back. So fewer of them become suspects.

    A suspect waits for 1 to 2 minutes, and twice as long each time, so that its last neighbours often finish first.
    """
    unit_ms = min(job.ttr_ms, DEATH_DELAY_UNIT_MS_MAX)
    if job.is_suspect:
        least_ms = unit_ms << min(job.counters.deaths - SUSPECT_DEATHS, DOUBLINGS_MAX)
        return least_ms + _jitter(job, least_ms)
    ran_ms = max(0, reserved_for_ms - job.ttr_ms)  # Until its last touch.
    return 1 + min(ran_ms, unit_ms // 3) + _jitter(job, unit_ms // 6)


def _jitter(job: Job, below: int) -> int:
    """Return a number that differs between jobs and attempts, but not between nodes."""
    return crc32(b"%d %d" % (job.id, job.counters.attempts)) % below


def _setting(job: Job, name: str) -> int:
    """Return a member of `Retry`: that of the job, or else of its tube, or else the default."""
    value = getattr(job.retry, name, None)
    if value is None:
        value = getattr(job.tube.settings.retry, name, None)
    return int(getattr(DEFAULT_RETRY, name) if value is None else value)


def is_death_excused(job: Job, reservation: Reservation) -> bool:
    """Return whether a death that was just counted does not count towards `max_failures`.

    If an idle worker loses its power, its request still waits, and gets the next job. With a limit of 1, that job
    would be given up although it has never started. So the first failure of a job is not its last if it is a death.
    """
    limit = max_failures(job, is_front=reservation.is_front)
    return reservation.is_shared or (limit == 1 and job.counters.failures == 1)


def is_exhausted(job: Job, reservation: Reservation) -> bool:
    """Return whether a job is given up, after the failure of this reservation was counted."""
    limit, past = max_failures(job, is_front=reservation.is_front), job.counters
    return limit > 0 and (past.counted_failures >= limit or past.deaths >= DEATHS_MAX)


def storable(
    error: LastError, traceback: str | None, job: Job, shapes: Shapes | None, accounts: Accounts
) -> tuple[LastError, str | None]:
    """Return an error and its traceback as a job stores them.

    A tube gets its share of the free bytes for errors, so that the errors of other tubes stay whole. The first half of the
    share is for whole errors, and the second half for the beginnings of many more messages. A new type needs a shape.
    These have their own share, so a tube that is full of messages still stores the types.

    Args:
        shapes: None if the job has room for a new shape.
    """
    tube = job.tube

    def shape_bytes(stored: LastError) -> int:
        key = tube.name, job.principal, job.name, stored.type
        return 0 if shapes is None else shapes.growth(key)

    used = tube.job_error_bytes + shape_bytes(error)
    limit = share(tube.job_error_bytes, accounts.room_for_errors(job.principal))
    if used + error_bytes(error, traceback) <= limit // 2:
        return error, traceback
    short = replace(error, message=error.message[: limits.SHORT_ERROR_MESSAGE_LENGTH])
    if used + error_bytes(short) > limit:
        short = without_texts(error)
        types, room = tube.error_type_bytes, accounts.room_for_errors(job.principal, is_type=True)
        if (more := shape_bytes(short)) and types + more > share(types, room):
            short = replace(short, type=TYPE_NOT_STORED)
    return short, None if short == error and traceback is None else ""
