"""Views of jobs and tubes. Their cost does not depend on the number of jobs that they leave out."""

from __future__ import annotations

from typing import Any

from coterie.api.jobs import STATES, JobTotals, JobView, TubeView
from coterie.api.schema.fields import payload_of
from coterie.machine.primitives.jobs.finished import FinishedJob
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import BURIED, DELAYED, READY, RESERVED, Job, JobCounters

_NO_HISTORY = JobCounters()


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
        if job is None:
            return None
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
            entry=0,
        )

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
    )


def _shared(job: Job | FinishedJob, now_ms: int) -> dict[str, Any]:
    """Return the members of a view that stay when the job has finished."""
    past = job.history or _NO_HISTORY
    return {
        "job": job.id,
        "body": job.body,
        "is_text": job.is_text,
        "key": job.key,
        "group": job.group,
        "priority": job.priority,
        "age_ms": max(0, now_ms - job.created_ms),
        "delay_ms": job.delay_ms,
        "ttr_ms": job.ttr_ms,
        "keep_ms": job.keep_ms,
        "attempts": past.attempts,
        "failures": past.failures,
        "last_error": past.last_error,
        "traceback": past.traceback,
        "timeouts": past.timeouts,
        "releases": past.releases,
        "buries": past.buries,
        "kicks": past.kicks,
        "came_from": past.came_from,
    }
