"""Views of jobs and tubes. Their cost does not depend on the number of jobs that they leave out."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

from msgspec import UNSET

from coterie.api.failures import MESSAGES, with_message
from coterie.api.jobs import FINISHED_STATES, STATES, JobTotals, JobView, TubeView
from coterie.api.schema.fields import payload_of
from coterie.machine.primitives.jobs.finished import FinishedJob
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import BURIED, DELAYED, READY, RESERVED, Job, JobCounters

_NO_HISTORY = JobCounters()

EXAMINED_MAX = 10_000
"""Jobs that one page examines to find those with a name."""


class JobViews:
    """Read-only access to jobs and tubes."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self.names = store.tubes

    def job(self, job_id: int, now_ms: int) -> JobView | None:
        """Return one job that is in a tube."""
        job = self._store.jobs.get(job_id)
        return None if job is None else _view(job, now_ms)

    def finished(self, job_id: int, now_ms: int) -> JobView | None:
        """Return one job that is kept after it was done or cancelled."""
        job = self._store.finished.by_id.get(job_id)
        return None if job is None else _finished_view(job, now_ms)

    def tube_of(self, job_id: int) -> str | None:
        """Return the name of the tube of a job, which may be finished."""
        if (job := self._store.jobs.get(job_id)) is not None:
            return job.tube.name
        finished = self._store.finished.by_id.get(job_id)
        return None if finished is None else finished.tube

    def job_of(self, name: str, key: str, now_ms: int) -> JobView | None:
        """Return the job of a tube with this key."""
        tube = self._store.tubes.get(name)
        job_id = None if tube is None else tube.job_of(key)
        return None if job_id is None else self.job(job_id, now_ms)

    def jobs(
        self, name: str, state: str, now_ms: int, *, after: int | None = None, limit: int = 1
    ) -> list[JobView]:
        """Return the first jobs of a tube in one state.

        Ready jobs are by priority and id, those with a group after the others. Delayed ones are by due
        time, buried and reserved ones in the order in which that happened.

        Args:
            after: start after this `entry`, which need not exist.
        """
        tube = self._store.tubes.get(name)
        if tube is None:
            return []
        queue = tube.queues[STATES.index(state)]
        return [_view(job, now_ms) for job in queue.after(after, limit)]

    def page(
        self, tube: str, state: str, now_ms: int, after: int | None, limit: int, name: str | None
    ) -> tuple[list[JobView], int | None]:
        """Return jobs as `jobs` does, also finished ones, and the entry after which the next page starts.

        Args:
            name: return only jobs with this name. The page may then be short, although there is a next one.
        """
        store, most = self._store, limit + 1 if name is None else EXAMINED_MAX
        jobs: Sequence[Job | FinishedJob] = []
        if state in FINISHED_STATES:
            jobs = [*islice(store.finished.after(tube, state, after), most)]
        elif tube in store.tubes:
            jobs = store.tubes[tube].queues[STATES.index(state)].after(after, most)
        found = [*islice((job for job in jobs if name is None or job.name == name), limit + 1)]
        last = found[limit - 1] if len(found) > limit else jobs[-1] if len(jobs) == most else None
        views = [
            _view(job, now_ms) if isinstance(job, Job) else _finished_view(job, now_ms)
            for job in found[:limit]
        ]
        return views, None if last is None else last.entry

    def tube(self, name: str, now_ms: int) -> TubeView | None:
        """Return one tube, or None."""
        tube = self._store.tubes.get(name)
        if tube is None:
            return None
        waiters = tube.waiters
        paused_for_ms, resumes_in_ms = tube.paused_for(now_ms)
        return TubeView(
            tube=name,
            ready=len(tube.queues[READY]),
            delayed=len(tube.queues[DELAYED]),
            reserved=len(tube.queues[RESERVED]),
            buried=len(tube.queues[BURIED]),
            urgent=tube.urgent,
            waiting=len(waiters),
            total_jobs=tube.total,
            deletes=tube.deletes,
            pauses=tube.pauses,
            paused_for_ms=paused_for_ms,
            resumes_in_ms=resumes_in_ms,
            oldest_wait_ms=max(0, now_ms - waiters[0].since_ms) if waiters else None,
            dead=tube.dead,
            oldest_ready_ms=tube.ready_for_ms(now_ms),
            group_limit=tube.group_limit,
            rate=tube.rate,
            keep_ms=tube.keep_ms,
            retry=tube.retry,
            principal=tube.principal or UNSET,
            groups=0 if tube.groups is None else len(tube.groups.by_name),
            throttled_for_ms=0
            if tube.throttle is None
            else max(0, tube.throttle.deadline_ms - now_ms),
        )

    def view(self, name: str, now_ms: int) -> TubeView:
        """Return one tube; an unused tube is empty, not missing."""
        return self.tube(name, now_ms) or TubeView(name)

    def totals(self) -> JobTotals:
        """Return the sums over all tubes."""
        store = self._store
        return JobTotals(
            jobs=len(store.jobs),
            bytes=store.bytes,
            tubes=len(store.tubes),
            waiting=store.waiters,
            ready=store.counts[READY],
            delayed=store.counts[DELAYED],
            reserved=store.counts[RESERVED],
            buried=store.counts[BURIED],
            urgent=store.urgent,
            put=store.last_id - store.skipped,
            timeouts=store.timeouts,
        )


def _view(job: Job, now_ms: int) -> JobView:
    hold, left_ms = job.hold, 0
    if hold is not None:
        left_ms = hold.deadline_ms - now_ms
    elif job.state == DELAYED:
        left_ms = job.rank - now_ms
    groups, limit, blocker = job.tube.groups, job.tube.group_limit, None
    if job.state == READY and job.group is not None and groups is not None and limit:
        blocker = groups.blocker_of(job, limit)
    return JobView(
        **_shared(job, now_ms),
        tube=job.tube.name,
        state=STATES[job.state],
        time_left_ms=max(0, left_ms),
        dead_letter=job.dead_letter,
        token=None if hold is None else hold.token,
        session=None if hold is None else hold.session,
        reserved_for_ms=None if hold is None else max(0, now_ms - hold.since_ms),
        due_in_ms=None if job.due_ms is None else job.due_ms - now_ms,
        at_ms=job.at_ms,
        entry=job.entry,
        worker=None if hold is None else hold.worker,
        retry=job.retry,
        blocked_by=None if blocker is None else blocker.id,
        schedule=job.schedule,
    )


def _finished_view(job: FinishedJob, now_ms: int) -> JobView:
    return JobView(
        **_shared(job, now_ms),
        tube=job.tube,
        state=job.state,
        time_left_ms=max(0, job.expires_ms - now_ms),
        result=payload_of(job.result, job.result_is_text),
        at_ms=None,
        dead_letter=None,
        token=None,
        session=None,
        reserved_for_ms=None,
        due_in_ms=None,
        entry=job.entry,
    )


def _shared(job: Job | FinishedJob, now_ms: int) -> dict[str, Any]:
    """Return the members of a view that stay when the job has finished."""
    past = job.history or _NO_HISTORY
    return {
        "job": job.id,
        "body": job.body,
        "is_text": job.is_text,
        "name": job.name,
        "key": job.key,
        "group": job.group,
        "priority": job.priority,
        "age_ms": max(0, now_ms - job.created_ms),
        "delay_ms": job.delay_ms,
        "ttr_ms": job.ttr_ms,
        "keep_ms": job.keep_ms,
        "attempts": past.attempts,
        "started_at_ms": past.started_ms or None,
        "failures": past.failures,
        "last_error": with_message(past.last_error, MESSAGES),
        "traceback": past.traceback,
        "timeouts": past.timeouts,
        "releases": past.releases,
        "buries": past.buries,
        "kicks": past.kicks,
        "came_from": past.came_from,
        "principal": job.principal or UNSET,
    }
