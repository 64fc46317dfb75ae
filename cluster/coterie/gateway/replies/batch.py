"""The responses to a batch and to a put of many jobs, which consist of those to their parts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from coterie.api.batch import AnyBody, BatchDone, Batched, BatchRefused, BatchResult
from coterie.api.jobs import JobPut, JobsPut, SameOutcomes
from coterie.api.schema.base import Outcome
from coterie.gateway.replies.base import Problem, Reply, Response
from coterie.gateway.replies.derived import struct_of

_JOB_PUT: Final = struct_of(JobPut)


class BatchRefusedReason(msgspec.Struct, frozen=True):
    """`at`: index of the command that would be refused. `refusal`: its problem document."""

    at: int
    refusal: dict[str, AnyBody]


def replies(respond: Callable[[Outcome], Response]) -> Mapping[type[Outcome], Reply]:
    """Return the table of replies.

    Args:
        respond: returns the response to a single command, or raises its problem.
    """

    def result(outcome: Outcome) -> BatchResult:
        try:
            response = respond(outcome)
        except Problem as problem:
            return BatchResult(problem.status, problem.document())
        return BatchResult(response.status, response.body)

    def batched(outcome: Batched) -> Response:
        return Response(200, BatchDone([result(single) for single in outcome.outcomes]))

    def jobs_put(outcome: JobsPut) -> Response:
        match outcome.runs:
            case [SameOutcomes(count, JobPut(first, tube, state) as put)]:
                # The usual case, in a tenth of the time.
                status = put.http_status
                answers = [
                    BatchResult(status, _JOB_PUT(id, tube, state))
                    for id in range(first, first + count)
                ]
            case _:
                answers = [*map(result, outcome.of_valid_jobs())]
        for one in outcome.invalid:
            problem = Problem("too_large", one.detail)
            if one.field is not None:
                problem = Problem("bad_request", one.detail, {"field": one.field})
            answers.insert(one.at, BatchResult(problem.status, problem.document()))
        return Response(200, BatchDone(answers))

    def refused(outcome: BatchRefused) -> Response:
        inner = result(outcome.refusal).body
        raise Problem(
            "batch_refused",
            f"commands[{outcome.at}] would be refused, so none was executed: {inner['detail']}",
            {"at": outcome.at, "refusal": inner},
            retryable=inner["retryable"],
        )

    return {Batched: batched, BatchRefused: refused, JobsPut: jobs_put}


REASONS: Final[Mapping[str, type[msgspec.Struct]]] = {"batch_refused": BatchRefusedReason}
