"""Find *runs*: neighbouring jobs that a request can reserve or delete at once.

Most of the work of a transition is the same for such neighbours: the counters of the tube, the memory, the worker. So the
transitions of `store.py` take a run, do that work for its first job, and multiply it. Any single job is a run of one.

A longer run has only *plain* jobs of one tube and priority. They have no group, schedule, failure or parts, so they are
in no index. Its effects and its steps are exactly those of its jobs one by one; `test_jobs_runs.py` compares both.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import TypeAlias

from coterie.api.limits import PACKED_BODY_BYTES_MAX
from coterie.machine.primitives.jobs.flows import Flows
from coterie.machine.primitives.jobs.tubes import Job

Run: TypeAlias = Sequence[Job]


def to_reserve(first: Job, most: int) -> Run:
    """Return the next job of a tube, with up to `most` less one of those that the same worker would get after it."""
    tube, run = first.tube, [first]
    if most < 2 or tube.groups is not None or tube.suspects or tube.settings.rate is not None:
        return run
    if first.history is None and first.is_packable:
        for job in islice(tube.ready.after(first.entry), most - 1):
            if job.history is not None or job.priority != first.priority or not job.is_packable:
                break
            run.append(job)
    return run


def to_delete(
    held: Sequence[tuple[int, int]], jobs: Mapping[int, Job], flows: Flows
) -> Iterator[Job]:
    """Yield the run at the start of some ids with their tokens, if its first job is reserved under its token and plain."""
    worker, seen = None, set()
    for id, token in held:
        if (job := jobs.get(id)) is None or (one := job.reservation) is None:
            return
        own = job.tube, one.worker, one.principal, one.session, one.is_front
        worker = worker or own
        if (
            token != one.token
            or id in seen
            or own != worker
            or job.keep_ms
            or job.counters.failures
            or job.group is not None
            or job.schedule is not None
            or len(job.body) > PACKED_BODY_BYTES_MAX
            or (flows.by_id and (id in flows.of_job or id in flows.of_part))
        ):
            return
        seen.add(id)
        yield job


def by_shape(run: Run) -> Iterable[Run]:
    """Split a run into the jobs with the same shape."""
    if len(run) == 1:
        return (run,)
    found: defaultdict[tuple[str, str | None], list[Job]] = defaultdict(list)
    for job in run:
        found[job.principal, job.name].append(job)
    return found.values()
