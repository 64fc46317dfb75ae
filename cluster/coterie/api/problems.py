"""The problem codes of the API.

Refusals of the state machine declare their own code. The other codes are listed here. Codes are
stable: never rename one.

Standards: RFC 9457 (problem documents), RFC 9110 and RFC 6585 (status codes).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from coterie.api.contract import OUTCOMES
from coterie.api.schema.base import Refusal


class ProblemType(NamedTuple):
    """The meaning of a problem code.

    Attributes:
        retryable: the same request may succeed later.
        definite: the request certainly did not take effect.
        retry_after_s: when to try again.
    """

    status: int
    title: str
    retryable: bool
    definite: bool
    retry_after_s: int | None = None


_GENERAL: Final[Mapping[str, ProblemType]] = {
    "bad_request": ProblemType(400, "Invalid request", False, True),
    "pass_missing": ProblemType(401, "Missing pass", False, True),
    "pass_invalid": ProblemType(401, "Invalid pass", False, True),
    "cross_site": ProblemType(403, "Request of another web site", False, True),
    "certificate_missing": ProblemType(403, "Missing client certificate", False, True),
    "access_token_missing": ProblemType(401, "Missing access token", False, True),
    "access_token_invalid": ProblemType(401, "Invalid access token", False, True),
    "forbidden": ProblemType(403, "Missing right", False, True),
    "not_found": ProblemType(404, "No such path", False, True),
    "node_not_found": ProblemType(404, "No such node", False, True),
    "method_not_allowed": ProblemType(405, "Method not allowed", False, True),
    "request_timeout": ProblemType(408, "The request took too long to arrive", True, True),
    "no_candidate": ProblemType(409, "No node can become the leader", True, True),
    "transfer_running": ProblemType(409, "A leadership transfer is in progress", True, True),
    "transfer_timed_out": ProblemType(409, "The leadership transfer failed", True, True),
    "already_initialized": ProblemType(409, "A cluster exists", False, True),
    "init_running": ProblemType(409, "Another request is founding the cluster", True, True),
    "peers_missing": ProblemType(409, "Not all peers respond", True, True),
    "peers_differ": ProblemType(409, "The nodes name different peers", False, True),
    "backup_invalid": ProblemType(409, "The backup cannot be used", False, True),
    "tokens_undecided": ProblemType(409, "The backup contains access tokens", False, True),
    "member_exists": ProblemType(409, "Another node has this name or address", False, True),
    "last_voter": ProblemType(409, "The last voter cannot be removed", False, True),
    "members_changing": ProblemType(
        409, "Another change of the members is in progress", True, True
    ),
    "no_majority": ProblemType(409, "A majority of the new members does not respond", True, True),
    "not_leader": ProblemType(409, "The node is no longer the leader", True, True),
    "upgrade_not_finished": ProblemType(
        409, "The cluster still has the feature level of an earlier version", False, True
    ),
    "nodes_not_upgraded": ProblemType(409, "Not all nodes have the new version", False, True),
    "still_waiting": ProblemType(409, "The hold still waits", True, False),
    "wrong_cluster": ProblemType(409, "The node belongs to another cluster", False, True),
    "too_large": ProblemType(413, "The body is too large", False, True),
    "unsupported_media_type": ProblemType(415, "Unsupported media type", False, True),
    "expectation_failed": ProblemType(417, "Unsupported expectation", False, True),
    "share_exceeded": ProblemType(429, "The client has used up its share", True, True, 1),
    "rate_limited": ProblemType(429, "The client sends too many requests", True, True, 1),
    "memory_share_exceeded": ProblemType(
        429, "The client has used up its share of the memory", True, True, 10
    ),
    "head_too_large": ProblemType(431, "The request header is too large", False, True),
    "internal": ProblemType(500, "Internal error", True, False),
    "not_supported": ProblemType(
        501, "A node of the cluster has an older version that does not support this", False, True
    ),
    "no_leader": ProblemType(503, "The cluster has no leader", True, True, 1),
    "overloaded": ProblemType(503, "The node is overloaded", True, True, 1),
    "shutting_down": ProblemType(503, "The node is shutting down", True, True, 1),
    "not_ready": ProblemType(503, "The node is not ready", True, True, 1),
    "timeout": ProblemType(504, "No response in time", True, False),
    "connection_lost": ProblemType(504, "Connection to the cluster lost", True, False),
    "disk_full": ProblemType(507, "The disk of a node is nearly full", True, True, 10),
    "memory_full": ProblemType(507, "The memory of the cluster is full", True, True, 10),
    # To be declared by their refusals:
    "batch_refused": ProblemType(409, "One of the commands would be refused", True, True),
}


def title_of(refusal: type[Refusal]) -> str:
    """Return the first line of its docstring, without the full stop."""
    return (refusal.__doc__ or refusal.code).partition("\n")[0].removesuffix(".")


REFUSALS: Final[dict[str, list[type[Refusal]]]] = {}
"""Refusals by code. If several share one, the first declares its meaning."""

for _outcome in OUTCOMES:
    if issubclass(_outcome, Refusal) and getattr(_outcome, "code", "not_found") not in _GENERAL:
        REFUSALS.setdefault(_outcome.code, []).append(_outcome)

KINDS: Final[Mapping[str, ProblemType]] = {
    **_GENERAL,
    **{
        code: ProblemType(
            refusal.http_statuses[0],
            title_of(refusal),
            refusal.retryable,
            True,
            refusal.retry_after_s,
        )
        for code, (refusal, *_) in REFUSALS.items()
    },
}
