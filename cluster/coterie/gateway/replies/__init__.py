"""Responses and problem documents: from outcomes of the state machine and errors of the node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from coterie.api.contract import OUTCOMES
from coterie.api.holds import HoldWaiting
from coterie.api.problems import REFUSALS
from coterie.api.schema.base import Outcome
from coterie.gateway.replies import base, batch
from coterie.gateway.replies.base import (
    ABANDONED_STATUS,
    ACCESS_CODES,
    CBOR,
    CLUSTER_CODES,
    CLUSTER_HEADER,
    COMMON_CODES,
    JSON,
    OUR_FAULT_STATUS_MIN,
    PROBLEM_CBOR,
    PROBLEM_JSON,
    STALE_HEADER,
    Problem,
    Reply,
    Response,
    encode,
    encode_json,
    from_error,
)
from coterie.gateway.replies.derived import reply_of, struct_of

__all__ = [
    "ABANDONED_STATUS",
    "ACCESS_CODES",
    "CBOR",
    "CLUSTER_CODES",
    "CLUSTER_HEADER",
    "COMMON_CODES",
    "JSON",
    "OUR_FAULT_STATUS_MIN",
    "PROBLEM_CBOR",
    "PROBLEM_JSON",
    "REASONS",
    "STALE_HEADER",
    "Problem",
    "Response",
    "encode",
    "encode_json",
    "from_error",
    "from_outcome",
]

REASONS: Final[Mapping[str, type[msgspec.Struct]]] = {
    **{code: struct_of(*refusals) for code, refusals in REFUSALS.items()},
    HoldWaiting.code: struct_of(HoldWaiting),
    **base.REASONS,
    **batch.REASONS,
}
"""Members that refusals add to the problem document, by code."""


def from_outcome(outcome: Outcome) -> Response:
    """Return the response of an outcome.

    Raises:
        Problem: the outcome is a refusal, or a hold still waits.
    """
    return _TABLE[type(outcome)](outcome)


def _still_waiting(waiting: HoldWaiting) -> Response:
    raise Problem(waiting.code, waiting.detail(), msgspec.structs.asdict(waiting))


_TABLE: Final[Mapping[type[Outcome], Reply]] = {
    **{outcome: reply_of(outcome) for outcome in OUTCOMES},
    HoldWaiting: _still_waiting,
    # The response to a batch consists of those to its commands.
    **batch.replies(from_outcome),
}
