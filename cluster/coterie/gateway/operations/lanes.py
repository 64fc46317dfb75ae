"""Limits of requests in progress.

Refusing requests early keeps the others fast. Keepalives have a limit of their own, because a client
whose keepalives are refused can lose everything it holds.
"""

from __future__ import annotations

from coterie.gateway.operations.route import Lane
from coterie.gateway.replies import Problem


class RequestLimits:
    """Counts the requests in progress, and refuses those above a limit.

    Args:
        requests_max: ordinary requests.
        keepalives_max: keepalives.
        waits_max: requests that may wait, for example for a lock.
    """

    __slots__ = ("_in_progress", "_max", "refused")

    def __init__(self, *, requests_max: int, keepalives_max: int, waits_max: int):
        # By the number of the lane; health checks have no limit.
        self._max = (requests_max, waits_max, keepalives_max)
        self._in_progress = [0, 0, 0]
        self.refused = 0

    def enter(self, lane: Lane) -> None:
        """Count a request. Call `leave` when it ends.

        Raises:
            Problem: `overloaded`; the request was not counted.
        """
        count = self._in_progress[lane]
        if count >= self._max[lane]:
            self.refused += 1
            raise Problem(
                "overloaded",
                f"this node has {self._max[lane]} {lane.name.lower()} requests in progress; "
                "try again in a moment, or another node",
            )
        self._in_progress[lane] = count + 1

    def leave(self, lane: Lane) -> None:
        """Stop counting a request."""
        self._in_progress[lane] -= 1

    @property
    def in_progress(self) -> dict[str, int]:
        """Number of requests in progress, by name of the lane."""
        return {Lane(number).name.lower(): count for number, count in enumerate(self._in_progress)}
