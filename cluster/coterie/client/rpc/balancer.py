"""Spread clients over the nodes. This module has no I/O and no clock.

From time to time, an active client compares the load of its node with that of a random other one. Only the
requests of other clients count, because its own would follow it. So a single client never moves. The load
of a leader includes the writes of all nodes, so clients leave a busy leader, and do not return to it.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from coterie.api.schema.converting import convert
from coterie.client.rpc.retry import CLUSTER

MEASURE_S: Final = 1.0
"""A load is the number of requests in this time."""
BUSY_REQUESTS: Final = 1_000
"""A node that has fewer requests of other clients keeps its clients."""
FARTHER_MS_MAX: Final = 20
"""Maximum extra response time of the node that a client moves to. It keeps clients in their region."""

# Two loads are even if a smaller share of the clients would have to move.
_SHARE_MIN: Final = 0.1
# Two comparisons are this far apart, in calls and in time, because each one opens two connections. The
# gap doubles while the loads are even.
_GAP_CALLS: Final = 200
_GAP_MS: Final = 2_000
_GAP_TIMES_MAX: Final = 8


class Load(NamedTuple):
    """The requests of a node in `MEASURE_S`, and how long it took to respond."""

    requests: int
    took_ms: int


class _Readiness(msgspec.Struct):
    requests: int


def requests_in(result: object, cluster_id: str | None) -> int | None:
    """Return the counter in the result of `/readyz`; None unless it is from a ready node of this cluster."""
    if not isinstance(result, tuple):
        return None
    status, headers, body = result
    if status != 200 or headers.get(CLUSTER) != cluster_id:
        return None
    try:
        return convert(msgspec.json.decode(body), _Readiness).requests
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return None


class Balancer:
    """Decides when one client compares two nodes, and whether it moves.

    Attributes:
        calls: number of calls so far.
    """

    def __init__(self, rng: random.Random) -> None:
        self.calls = 0
        self._rng = rng
        self._gap_times = 1
        self._due_calls, self._due_ms = _GAP_CALLS, 0

    def count_call(self, now_ms: int) -> bool:
        """Count a call, and return whether a comparison should begin."""
        self.calls += 1
        if self.calls < self._due_calls or now_ms < self._due_ms:
            return False
        self._due_calls = self.calls + self._gap_times * _GAP_CALLS
        self._due_ms = now_ms + self._gap_times * _GAP_MS
        return True

    def pick(self, others: Sequence[str]) -> str:
        """Return the node to compare the current one with."""
        return self._rng.choice(others)

    def should_move(self, here: Load | None, there: Load | None, own_calls: int) -> bool:
        """Return whether the client continues at the other node.

        Args:
            here, there: None if a node has not reported its load.
            own_calls: calls of this client while the loads were measured.
        """
        share = 0.0
        if here and there and there.took_ms <= here.took_ms + FARTHER_MS_MAX:
            others = here.requests - own_calls
            if others >= BUSY_REQUESTS:
                # If all clients decide at the same time, the two loads become equal.
                share = (others - there.requests) / (2 * here.requests)
        is_even = share < _SHARE_MIN
        self._gap_times = min(2 * self._gap_times, _GAP_TIMES_MAX) if is_even else 1
        return not is_even and self._rng.random() < share
