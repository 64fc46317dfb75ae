"""What happens to a job after a failed attempt: the back-off, the limit, and the rule for suspects.

If a process dies, all its reservations time out, and the cluster cannot know which job was the cause.
A job whose workers keep dying is a *suspect*, and a worker gets only one suspect at a time. A death gives
a job up only if the job was a suspect, or the only job of its worker. So one job that kills its process
is given up, and the jobs that ran beside it are not.
"""

from __future__ import annotations

from zlib import crc32

import msgspec

from coterie.api.jobs import DEFAULT_RETRY, Retry
from coterie.machine.primitives.jobs.tubes import Hold, Job

_UNSET = Retry()


def max_failures(job: Job, *, is_front: bool = False) -> int:
    """Return the number of failures after which a job is given up; 0: no limit.

    Args:
        is_front: for a worker of beanstalkd or goyaad. These have no limit, unless the job has its own.
    """
    if job.dead_letter is not None and job.dead_letter.after:
        return job.dead_letter.after
    if is_front:
        return (job.retry or _UNSET).max_failures or 0
    return _setting(job, 0)


def backoff_ms(job: Job) -> int:
    """Return the delay of a job whose failure was just counted.

    Jitter adds up to a quarter, so that jobs that have failed together do not return together.
    """
    first_ms, most_ms = _setting(job, 1), _setting(job, 2)
    delay_ms = first_ms << min(job.counters.recent_failures - 1, 42)
    jitter = crc32(b"%d %d" % (job.id, job.counters.attempts)) % 250
    return min(delay_ms + delay_ms * jitter // 1_000, max(most_ms, first_ms))


def _setting(job: Job, index: int) -> int:
    """Return a member of `Retry`: that of the job, or else of its tube, or else the default."""
    value = (job.retry or _UNSET)[index]
    if value is None:
        value = (job.tube.retry or _UNSET)[index]
    return (DEFAULT_RETRY[index] or 0) if value is None else value


def is_suspect(job: Job) -> bool:
    """Return whether a job may have killed its last workers.

    Most workers die for other reasons, so one death is not enough, unless the limit allows no more.
    """
    deaths = 0 if job.history is None else job.history.deaths
    return deaths > 1 or (deaths == 1 and 0 < max_failures(job) <= 2)


def is_exhausted(job: Job, hold: Hold) -> bool:
    """Return whether a job is given up, after the failure of this reservation was counted."""
    if job.counters.deaths and hold.is_shared and not hold.is_suspect:
        return False
    return 0 < max_failures(job, is_front=hold.is_front) <= job.counters.recent_failures


class _Load(msgspec.Struct, gc=False):
    """The reservations of a worker. `first` is None as soon as it has had two at the same time."""

    first: Hold | None
    holds: int = 0
    suspects: int = 0


class Workers:
    """The reservations of each worker that has a name or a session."""

    def __init__(self) -> None:
        # By principal, and name or else session.
        self._loads: dict[tuple[str, str], _Load] = {}

    def add(self, hold: Hold) -> None:
        """Count a reservation, and mark it and the worker's other ones as shared."""
        if (name := hold.worker or hold.session) is None or hold.is_front:
            return
        load = self._loads.get((hold.principal, name))
        if load is None:
            load = self._loads[hold.principal, name] = _Load(None if hold.is_shared else hold)
        else:
            hold.is_shared = True
            if load.first is not None:
                load.first.is_shared, load.first = True, None
        load.holds += 1
        load.suspects += hold.is_suspect

    def remove(self, hold: Hold) -> None:
        """Undo `add`."""
        if (name := hold.worker or hold.session) is None or hold.is_front:
            return
        load = self._loads[hold.principal, name]
        load.holds -= 1
        load.suspects -= hold.is_suspect
        if not load.holds:
            del self._loads[hold.principal, name]

    def has_suspect(self, principal: str, name: str | None) -> bool:
        """Return whether the worker with this name or session has reserved a suspect."""
        load = self._loads.get((principal, name or ""))
        return load is not None and load.suspects > 0
