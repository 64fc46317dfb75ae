"""The response to a batch, which consists of those to its commands."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from coterie.api.batch import AnyBody, BatchDone, Batched, BatchRefused, BatchResult
from coterie.api.schema.base import Outcome
from coterie.gateway.replies.base import Problem, Reply, Response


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

    def refused(outcome: BatchRefused) -> Response:
        inner = result(outcome.refusal).body
        raise Problem(
            "batch_refused",
            f"commands[{outcome.at}] would be refused, so none was executed: {inner['detail']}",
            {"at": outcome.at, "refusal": inner},
            retryable=inner["retryable"],
        )

    return {Batched: batched, BatchRefused: refused}


REASONS: Final[Mapping[str, type[msgspec.Struct]]] = {"batch_refused": BatchRefusedReason}
