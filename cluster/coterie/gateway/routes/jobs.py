"""Jobs over HTTP: requests that differ from their commands, and reads."""

from __future__ import annotations

from typing import Any

from coterie.api import limits
from coterie.api.jobs import (
    HTTP_BODY_BYTES_MAX,
    OPERATIONS,
    BuryJob,
    BuryJobBody,
    CancelKey,
    DeadLetter,
    DeleteJob,
    DeleteJobBody,
    FirstJob,
    JobNotFound,
    JobPage,
    JobView,
    PutJob,
    PutJobBody,
    Rate,
    ReleaseJob,
    ReleaseJobBody,
    ReserveJobs,
    Retry,
    RetryRule,
    SetTube,
    TubePage,
    TubeRetryRule,
)
from coterie.api.tasks import TaskJob
from coterie.api.watch import END
from coterie.gateway.events.matching import Filter
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import page, requested
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_id,
    check_name,
    check_session,
    length_ms,
    wait_ms,
    wall_ms,
)
from coterie.gateway.operations.payloads import to_bytes
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in, one
from coterie.gateway.replies.derived import problem_of
from coterie.machine.kernel.events import path_of
from coterie.machine.machine import Machine
from coterie.machine.primitives.jobs.tubes import BURIED, KIND


def put(request: ParsedRequest) -> PutJob:
    """Return the command that puts a job."""
    body: PutJobBody = request.body
    tube = name_in(request, "tube")
    data, is_text = to_bytes(body.body, "body", HTTP_BODY_BYTES_MAX)
    delay_ms, at_ms = _delay(body)
    if body.replace and body.key is None:
        raise bad_request("replace", "requires a key, which names the job to replace")
    return PutJob(
        tube=tube,
        body=data,
        is_text=is_text,
        delay_ms=delay_ms or 0,
        at_ms=at_ms,
        replace=body.replace or None,
        **job_options(body, tube),
    )


def job_options(body: PutJobBody | TaskJob, tube: str, at: str = "") -> dict[str, Any]:
    """Return the fields that a put and the job of a schedule have in common.

    Args:
        at: comes before the name of a field in error messages.
    """
    rule, keep = body.dead_letter, body.keep
    if rule is not None and check_name(rule.tube, f"{at}dead_letter.tube") == tube:
        raise bad_request(f"{at}dead_letter.tube", "is the tube of the job; use another one")
    retry = _retry(body.retry, f"{at}retry")
    if rule and rule.after and retry and retry.max_failures not in {None, rule.after}:
        raise bad_request(f"{at}dead_letter.after", "differs from retry.max_failures; use only one")
    return {
        "priority": body.priority or 0,
        "ttr_ms": _ttr_ms("60s" if body.ttr is None else body.ttr, f"{at}ttr"),
        "key": None if body.key is None else check_name(body.key, f"{at}key"),
        "group": None if body.group is None else check_name(body.group, f"{at}group"),
        "keep_ms": None if keep is None else length_ms(keep, f"{at}keep", 0, limits.LENGTH_MS_MAX),
        "dead_letter": None if rule is None else DeadLetter(rule.tube, rule.after),
        "name": None if body.name is None else check_name(body.name, f"{at}name"),
        "retry": None if retry == Retry() else retry,
    }


def _retry(rule: RetryRule | TubeRetryRule | None, field: str) -> Retry | None:
    if rule is None:
        return None

    def length(value: Any, name: str) -> int | None:
        if value is None:
            return None
        return length_ms(value, f"{field}.{name}", 0, limits.LENGTH_MS_MAX)

    return Retry(
        rule.max_failures, length(rule.delay, "delay"), length(rule.delay_max, "delay_max")
    )


def set_tube(request: ParsedRequest) -> SetTube:
    """Return the command that changes settings of a tube."""
    body, named = SetTube.settings.split(request.body)
    rate = None
    if body.rate is not None:
        per = "1s" if body.rate.per is None else body.rate.per
        rate = Rate(body.rate.limit or 1, length_ms(per, "rate.per", 1, limits.LENGTH_MS_MAX))
    keep_ms = 0 if body.keep is None else length_ms(body.keep, "keep", 0, limits.LENGTH_MS_MAX)
    retry = _retry(body.retry, "retry")
    return SetTube(name_in(request, "tube"), body.group_limit, rate, keep_ms, named, retry)


def delete(request: ParsedRequest) -> DeleteJob:
    """Return the command that deletes a job."""
    body: DeleteJobBody = request.body
    job = check_id(request.path["job"], "job")
    if body.result is None:
        return DeleteJob(job, body.token)
    if body.token is None:
        raise bad_request("result", "requires the token of the reservation")
    result, is_text = to_bytes(body.result, "result", limits.JOB_RESULT_BYTES_MAX)
    return DeleteJob(job, body.token, result, is_text)


def reserve(request: ParsedRequest) -> ReserveJobs:
    """Return the command that reserves jobs of the tube in the path, or of those in the body."""
    body = request.body
    names = (
        (name_in(request, "tube"),)
        if "tube" in request.path
        else dict.fromkeys(check_name(name, "tubes") for name in body.tubes)
    )
    return ReserveJobs(
        tubes=tuple(names),
        session=None if body.session is None else check_session(body.session),
        limit=body.limit,
        wait_ms=wait_ms(request),
        worker=None if body.worker is None else check_name(body.worker, "worker"),
    )


def release(request: ParsedRequest) -> ReleaseJob:
    """Return the command that releases a job."""
    body: ReleaseJobBody = request.body
    delay_ms, at_ms = _delay(body)
    return ReleaseJob(
        job=check_id(request.path["job"], "job"),
        token=body.token,
        priority=body.priority,
        delay_ms=delay_ms,
        at_ms=at_ms,
        error=None if body.error is None else body.error.failure(),
        traceback=_traceback(body),
    )


def bury(request: ParsedRequest) -> BuryJob:
    """Return the command that buries a job."""
    job, body = check_id(request.path["job"], "job"), request.body
    error = None if body.error is None else body.error.failure()
    if body.token is None and not body.force:
        raise bad_request("token", "is missing; send that of the reservation, or use force")
    if body.token is not None and body.force:
        raise bad_request("token", "cannot be used together with force")
    return BuryJob(job, body.token or 0, body.priority, error, _traceback(body), body.force)


def _traceback(body: ReleaseJobBody | BuryJobBody) -> str | None:
    """Return the end of the traceback."""
    if body.traceback is not None and body.error is None:
        raise bad_request("traceback", "requires an error")
    if not body.traceback:
        return None
    return body.traceback[-limits.TRACEBACK_LENGTH_MAX :]


def cancel_key(request: ParsedRequest) -> CancelKey:
    """Return the command that cancels the job with a key."""
    key = request.query["key"]
    if key is None:
        raise bad_request("key", "is missing, and required")
    return CancelKey(name_in(request, "tube"), check_name(key, "key"))


def _delay(body: PutJobBody | ReleaseJobBody) -> tuple[int | None, int | None]:
    """Return the delay in ms or None, and the wall time if one was given instead."""
    delay_ms = (
        None if body.delay is None else length_ms(body.delay, "delay", 0, limits.LENGTH_MS_MAX)
    )
    if body.at is None:
        return delay_ms, None
    if delay_ms:
        raise bad_request("at", "cannot be used together with delay")
    return 0, wall_ms(body.at, "at")


def _ttr_ms(value: Any, field: str) -> int:
    ms = length_ms(value, field, 0, limits.LENGTH_MS_MAX)
    if 0 < ms < limits.JOB_TTR_MS_MIN:
        raise bad_request(field, f"{ms}ms is too short; use 1s or more, or 0 for 1s")
    return ms or limits.JOB_TTR_MS_MIN


def peek(context: ReadContext, request: ParsedRequest) -> FirstJob:
    """Return the first job of a tube in one state."""
    found = context.machine.jobs.views.jobs(
        name_in(request, "tube"), request.query["state"], context.now_ms
    )
    return FirstJob(found[0] if found else None)


def show_jobs(context: ReadContext, request: ParsedRequest) -> JobPage:
    """Return a page of the jobs of a tube, or the job with a key."""
    views, tube, query = context.machine.jobs.views, name_in(request, "tube"), request.query
    if query["key"] is not None:
        job = views.job_of(tube, check_name(query["key"], "key"), context.now_ms)
        return JobPage([] if job is None else [job])
    after = None if query["after"] is None else int(query["after"], 16)
    state, limit = query["state"], query["limit"]
    name = None if query["name"] is None else check_name(query["name"], "name")
    jobs, last = views.page(tube, state, context.now_ms, after, limit, name)
    found, following = page(((f"{job.entry:x}", job) for job in jobs), limit)
    return JobPage(found, following or (None if last is None else f"{last:x}"))


def show(context: ReadContext, request: ParsedRequest) -> JobView:
    """Return one job."""
    number, views = check_id(request.path["job"], "job"), context.machine.jobs.views
    job = views.job(number, context.now_ms) or views.finished(number, context.now_ms)
    if job is None:
        raise problem_of(JobNotFound(number))
    return job


def unfinished(machine: Machine, request: ParsedRequest) -> Filter | None:
    """Return the events of a job; None if it is finished, buried or dead, or does not exist."""
    job = machine.jobs.store.jobs.get(check_id(request.path["job"], "job"))
    if job is None or job.state == BURIED or job.is_dead:
        return None
    tubes = [job.tube.name] if job.dead_letter is None else [job.tube.name, job.dead_letter.tube]
    return Filter(tuple(f"{path_of(KIND, tube)}/jobs/{job.id}{END}" for tube in tubes), None)


def show_tubes(context: ReadContext, request: ParsedRequest) -> TubePage:
    """Return a page of tubes."""
    views, query = context.machine.jobs.views, request.query
    tubes = ((name, views.view(name, context.now_ms)) for name in requested(views.names, query))
    found, following = page(tubes, query["limit"])
    # A query has `prefixes` only while access control is on.
    is_limited = "prefixes" in query and not request.principal.may("read", "jobs", "")
    return TubePage(found, None if is_limited else views.totals(), following)


ROUTES = routes(
    "jobs",
    OPERATIONS,
    views={
        "GET /v1/jobs/{job}": show,
        "GET /v1/tubes/{tube}/jobs": show_jobs,
        "GET /v1/tubes/{tube}/peek": peek,
        "GET /v1/tubes/{tube}": one("jobs.views"),
        "GET /v1/tubes": show_tubes,
    },
    makers={
        "POST /v1/tubes/{tube}/jobs": put,
        "POST /v1/tubes/{tube}/reserve": reserve,
        "POST /v1/reserve": reserve,
        "POST /v1/jobs/{job}/release": release,
        "POST /v1/jobs/{job}/bury": bury,
        "DELETE /v1/tubes/{tube}/jobs": cancel_key,
        "POST /v1/jobs/{job}/delete": delete,
        "PUT /v1/tubes/{tube}": set_tube,
    },
    more={"GET /v1/jobs/{job}": {"pending": unfinished}},
)
