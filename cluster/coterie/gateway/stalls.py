"""Find a tube whose workers take its jobs, but finish none. No job stays ready there, so it does not look behind."""

from __future__ import annotations

from itertools import chain, islice, takewhile
from typing import Final, NamedTuple

from coterie.api.conditions import LONG_RUN_MS
from coterie.gateway.object_metrics import Reading
from coterie.machine.primitives.jobs.tubes import DELAYED, READY, Reservation, Tube

POSTPONEMENTS_MIN: Final = 5
"""Fewer can be planned, or come from stops of the workers."""

_EXAMINED: Final = 16


class Stall(NamedTuple):
    """A tube has finished no job for some time, although it has had this one.

    Attributes:
        attempt: the reservation that does not end; None if the job is postponed again and again.
    """

    for_ms: int
    job: int
    attempt: Reservation | None


def stall_of(reading: Reading, tube: Tube) -> Stall | None:
    """Return the longest stall that the first jobs of a tube show. The runs of schedules have their own warning."""
    now_ms = reading.now_ms
    idle_ms = now_ms - tube.finished_ms
    if idle_ms < LONG_RUN_MS or reading.machine.level < 2:
        return None
    queues = tube.running(), tube.queues[READY].after(), tube.queues[DELAYED].after()
    # A backlog is slow to read, so stop at the first job that no worker has had.
    started = (takewhile(lambda job: job.history, islice(jobs, _EXAMINED)) for jobs in queues)
    stalls = []
    for job in chain.from_iterable(started):
        held, past = job.reservation, job.counters
        if job.schedule is not None:
            continue
        if held is not None and now_ms - held.since_ms > job.ttr_ms:
            stalls.append(Stall(min(idle_ms, now_ms - held.since_ms), job.id, held))
        if past.releases - past.failures >= POSTPONEMENTS_MIN:
            due_for_ms = min(now_ms - job.created_ms, reading.wall_ms - job.due_at_ms)
            stalls.append(Stall(min(idle_ms, due_for_ms), job.id, None))
    longest = max(stalls, key=lambda stall: stall.for_ms, default=None)
    return longest if longest and longest.for_ms >= LONG_RUN_MS else None
