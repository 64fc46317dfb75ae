"""Limits of requests in progress, and of their rate. Each principal has its share; see `coterie.shares`.

Refusing requests early keeps the others fast. Keepalives and releases have a limit of their own, because a
client whose keepalives are refused can lose everything it holds.
"""

from __future__ import annotations

import math
from typing import Final

from coterie.gateway.replies import Problem, Response
from coterie.node.api import NodeApi
from coterie.shares import EVERYBODY, FairQuota, is_stranger


def overloaded(detail: str) -> tuple[Response, Response]:
    """Return a refusal in JSON and in CBOR. It is encoded once, because an overloaded node sends many."""
    problem = Problem("overloaded", detail)
    return problem.response(False), problem.response(True)


TOO_LATE: Final = overloaded(
    "this node gets more requests than it can process, and has not started this one; "
    "send fewer, and try again in a second"
)


def refusal(node: NodeApi, quota: FairQuota, owner: str, what: str) -> Problem:
    """Return the response to an owner that has no room in a quota, and count it for the warnings.

    Args:
        what: the contents of the quota, such as "waiting requests".
    """
    node.refusals.add_quota(quota, owner, what)
    hint = "try again in a moment, or another node"
    if owner == EVERYBODY:
        return Problem("overloaded", f"this node has {quota.limit} {what}; {hint}")
    if is_stranger(owner):
        return Problem("share_exceeded", f"too many {what} without a valid token; {hint}")
    used = quota.used.get(owner, 0)
    return Problem(
        "share_exceeded",
        f'"{owner}" has {used} {what} at this node, as many as remain for all others; {hint}',
    )


class RequestLimits:
    """The requests in progress.

    Args:
        requests_max: ordinary requests.
        keepalives_max: keepalives and releases.
        waits_max: requests that may wait, for example for a lock.
        bytes_max: size of the large requests of principals.

    Attributes:
        lanes: the limits, by the number of a `Lane`; health checks have no limit.
        queued: bytes of the operations that channels have not started yet.
        refused: number of requests that were refused because they had waited too long, or by the limits of a channel
            or of the node; and those that their callers gave up while the window was full.
    """

    __slots__ = ("_ahead", "bytes", "lanes", "queued", "rate_limited", "refused")

    def __init__(self, *, requests_max: int, keepalives_max: int, waits_max: int, bytes_max: int):
        self.lanes = (FairQuota(requests_max), FairQuota(waits_max), FairQuota(keepalives_max))
        self.bytes = FairQuota(bytes_max)
        self.queued = FairQuota(bytes_max // 2)
        self.refused = self.rate_limited = 0
        # By principal: the requests that its rate has not covered yet, and the time of that number.
        self._ahead: dict[str, tuple[float, float]] = {}

    @property
    def all_refused(self) -> int:
        """The number of requests that any of these limits has refused, except the rates."""
        return self.refused + sum(quota.refused for quota in (*self.lanes, self.bytes))

    def count_rate(self, principal: str, rate: int, requests: int, now: float) -> None:
        """Count requests of a principal that may send `rate` per second, also at once (a leaky bucket).

        Raises:
            Problem: `rate_limited`; they were not counted.
        """
        ahead, since = self._ahead.get(principal, (0.0, now))
        ahead = max(ahead - rate * (now - since), 0.0)
        if (early_s := (ahead + 1 - rate) / rate) > 0:
            self.rate_limited += 1
            raise Problem(
                "rate_limited",
                f'"{principal}" may send {rate} requests per second to each node; send fewer',
                headers={"Retry-After": str(math.ceil(early_s))},
            )
        self._ahead[principal] = ahead + requests, now
