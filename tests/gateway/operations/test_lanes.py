"""Limits of requests in progress."""

from __future__ import annotations

import pytest

from coterie.gateway.operations.lanes import RequestLimits
from coterie.gateway.operations.route import Lane
from coterie.gateway.replies import Problem


def test_each_lane_has_its_own_limit() -> None:
    """A request is refused while its lane is full."""
    admission = RequestLimits(requests_max=1, keepalives_max=2, waits_max=1)
    admission.enter(Lane.ORDINARY)
    with pytest.raises(Problem, match="1 ordinary requests in progress") as refused:
        admission.enter(Lane.ORDINARY)
    assert (refused.value.status, refused.value.definite) == (503, True)
    admission.enter(Lane.KEEPALIVE)
    admission.enter(Lane.KEEPALIVE)
    admission.enter(Lane.WAIT)
    assert admission.in_progress == {"ordinary": 1, "wait": 1, "keepalive": 2}
    admission.leave(Lane.ORDINARY)
    admission.enter(Lane.ORDINARY)
    assert admission.refused == 1
