"""Read the parts of a job: those in progress, their results, and what holds them up."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from coterie.api.jobs import (
    JobExplained,
    JobNotFound,
    PartPage,
    PartResult,
    ResultPage,
    ResultsNotStored,
)
from coterie.api.schema.fields import payload_of
from coterie.gateway import job_causes
from coterie.gateway.operations.paging import STEPS_MAX, scan
from coterie.gateway.operations.parsing import ParsedRequest, check_id
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.replies.derived import problem_of
from coterie.machine.primitives.jobs.flows import Result
from coterie.machine.primitives.jobs.tubes import Job
from coterie.machine.primitives.jobs.views import is_in


def show_parts(context: ReadContext, request: ParsedRequest) -> PartPage:
    """Return a page of the parts of a job that are jobs now, in the tubes that the client may read."""
    jobs, number = context.machine.jobs, check_id(request.path["job"], "job")
    if jobs.views.find(number) is None:
        raise problem_of(JobNotFound(number))
    flow, states = jobs.store.flows.of_job.get(number), request.query["state"]

    def candidates() -> Iterator[tuple[str, int, Job | None]]:
        for id in flow.part_ids(request.query["after"] or 0) if flow else ():
            part = jobs.store.jobs[id]
            is_wanted = not states or is_in(part, states)
            is_shown = is_wanted and request.principal.may("read", "jobs", part.tube.name)
            yield str(id), 1 + jobs.views.steps_to_read(part), part if is_shown else None

    view = partial(jobs.views.of, now_ms=context.now_ms)
    return PartPage(*scan(candidates(), view, limit=request.query["limit"], weight=lambda _: 1))


def show_results(context: ReadContext, request: ParsedRequest) -> ResultPage:
    """Return a page of the results of the parts of a job."""
    number, query = check_id(request.path["job"], "job"), request.query
    if (flow := context.machine.jobs.store.flows.of_job.get(number)) is None:
        problem = problem_of(JobNotFound(number))
        problem.detail = (
            f"there is no job {number} with parts; their results exist only until it has ended"
        )
        raise problem
    if flow.lacks_results:
        raise problem_of(ResultsNotStored(number))
    # `after` is the first position of the page.
    candidates = (
        (str(one.position + 1), 1, one if query["name"] in {None, one.name or ""} else None)
        for one in map(flow.results.__getitem__, flow.results.irange(query["after"] or 0))
    )
    return ResultPage(*scan(candidates, _result, limit=STEPS_MAX, weight=lambda _: 1))


def _result(one: Result) -> PartResult:
    return PartResult(one.name, payload_of(one.result, one.is_text))


def show_cause(context: ReadContext, request: ParsedRequest) -> JobExplained:
    """Return what a job waits for."""
    store, number = context.machine.jobs.store, check_id(request.path["job"], "job")
    if (finished := store.finished.by_id.get(number)) is not None:
        text = f"job {number} is {finished.state}"
        return JobExplained(number, None, finished.tube, None, text, "it waits for nothing")
    if (job := store.jobs.get(number)) is None:
        raise problem_of(JobNotFound(number))
    may_read = partial(request.principal.may, "read", "jobs")
    return job_causes.explain(store, job, context.now_ms, may_read)
