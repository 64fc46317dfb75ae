"""Why a job has not ended. For a job with parts, the cause is the part that most needs attention."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple, get_args

from coterie.api.conditions import command
from coterie.api.jobs import JobExplained, WaitReason
from coterie.api.schema.durations import roughly
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import DELAYED, FAILED, RETRYING, Job
from coterie.machine.primitives.jobs.views import error_of

_EXAMINED_MAX: Final = 1_000
"""Parts for one explanation. The oldest ones come first."""

_BY_URGENCY: Final = get_args(WaitReason)


class _Cause(NamedTuple):
    job: Job
    reason: WaitReason


def explain(
    store: JobStore, job: Job, now_ms: int, may_read: Callable[[str], bool]
) -> JobExplained:
    """Return what a job waits for. A part in a tube that the client may not read shows only its id."""
    causes = (_Cause(one, _reason(store, one)) for one in _leaves(store, job))
    cause, reason = min(causes, key=lambda one: _BY_URGENCY.index(one.reason))
    part = None if cause.id == job.id else cause.id
    subject = f"job {job.id}" if part is None else f"part {part}"
    if not may_read(cause.tube.name):
        text = f"{subject} is in a tube that you may not read"
        return JobExplained(job.id, part, None, None, text, "use a token that may read that tube")
    why, advice = _texts(store, cause, reason, now_ms)
    if reason == "failed" and part is not None:
        advice = f"after a fix, {_retry(job if job.state == FAILED else cause)}; finished parts do not run again"
    named = f'{subject} ("{cause.name}")' if cause.name else subject
    text = f'{named} in tube "{cause.tube.name}" {why}'
    if (flow := store.flows.started(job.id)) is not None and flow.is_incomplete:
        then = "go on with always" if flow.last_always > (flow.step or 0) else "be cancelled"
        text += f"; another part was cancelled, so job {job.id} will then {then}"
    return JobExplained(job.id, part, cause.tube.name, reason, text, advice)


def _leaves(store: JobStore, root: Job) -> Iterator[Job]:
    """Yield the jobs at any depth that do not wait for parts themselves. There is at least one."""
    ahead, left = deque([root]), _EXAMINED_MAX
    while ahead:
        job = ahead.popleft()
        flow = store.flows.started(job.id)
        # A job that was retried waits for its schedule or its group first, and not for its parts.
        waits = flow is not None and (job.reservation is not None or job.state == FAILED)
        ids = [*islice(flow.part_ids(), left)] if flow and waits else []
        left -= len(ids)
        ahead.extend(store.jobs[id] for id in ids)
        if not ids:
            yield job


def _reason(store: JobStore, job: Job) -> WaitReason:
    tube = job.tube
    if job.reservation is not None:
        return "starting" if store.flows.started(job.id) else "running"
    by_state: dict[int, WaitReason] = {FAILED: "failed", RETRYING: "retrying", DELAYED: "delayed"}
    if job.state in by_state:
        return by_state[job.state]
    if tube.pause is not None:
        return "paused"
    if tube.blocker_of(job) is not None:
        return "group"
    if tube.throttle is not None:
        return "rate"
    return "queued" if tube.waiters or any(tube.running()) else "no_worker"


def _texts(store: JobStore, job: Job, reason: WaitReason, now_ms: int) -> tuple[str, str]:
    """Return the predicate of a sentence about a job, and the advice."""
    tube, error = job.tube.name, error_of(job)
    after = "" if error is None else f" after {error.type}: {error.message[:200]}"
    if reason == "failed":
        return f"was given up{after}", f"after a fix, {_retry(job)}"
    if reason == "retrying":
        return f"runs again in {_left(job, now_ms)},{after}", f"to start it now, {_retry(job)}"
    if reason == "delayed" and job.history is not None and job.history.waits_for_run:
        return "waits for another run of its schedule", f"to start it now, {_retry(job)}"
    if reason == "delayed" and job.history is not None and job.history.releases:
        advice = "that worker may lack its function, so look at its log"
        return (
            f"was postponed by a worker, and is ready in {_left(job, now_ms)}",
            f"{advice}; to start it now, {_retry(job)}",
        )
    if reason == "delayed":
        return f"is delayed for {_left(job, now_ms)}", f"to start it now, {_retry(job)}"
    if reason == "group":
        blocker = job.tube.blocker_of(job)
        assert blocker is not None
        advice = f"{command('explain --job', blocker.id)} shows what that job waits for"
        return f'waits for job {blocker.id} of its group "{job.group}"', advice
    if reason == "running":
        assert job.reservation is not None
        held, worker = job.reservation, job.reservation.worker or "its worker"
        advice = f"if it hangs, keep it for a retry with {command('jobs fail', job.id, '--force')}, and restart its worker"
        return (
            f"has run for {roughly(store.core.outages.age_ms(held.since_ms, now_ms))} in {worker}",
            advice,
        )
    return {
        "paused": ("waits, because the tube is paused", f"run {command('jobs resume', tube)}"),
        "no_worker": (
            "is ready, but no worker asks for the jobs of that tube",
            "start its workers; if they run, they hang or are busy with other tubes",
        ),
        "rate": (
            "waits, because the tube is at its rate",
            f"wait, or raise the rate with {command('jobs set', tube, '--rate N --per 1m')}",
        ),
        "queued": ("is ready, and waits for a free worker", "wait, or start more workers"),
        "starting": ("waits for its parts", "wait"),
    }[reason]


def _retry(job: Job) -> str:
    return f"run {command('jobs retry', job.tube.name, f'--id {job.id}')}"


def _left(job: Job, now_ms: int) -> str:
    return roughly(max(0, job.rank - now_ms))
