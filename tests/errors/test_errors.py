"""Copies of the public errors."""

from __future__ import annotations

import copy

import pytest

from coterie.errors import CoterieError, LockHeld, LockLost, NoLeader, Refused, Timeout, TokenStale

ERRORS = [
    Timeout("no answer"),
    NoLeader("nobody leads", definite=False),
    Refused("no", code="http_404", status=404, reason={"name": "orders"}),
    LockHeld("taken", reason={"name": "orders", "holder": "1-s", "position": 2}),
    LockLost("over", kind="lock", name="orders", token=7),
    TokenStale("orders", 6, 7),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_error_can_be_handed_to_another_process(error: CoterieError) -> None:
    """Process pools pickle exceptions: one that cannot be created again would break the pool, or
    block it forever.
    """
    made = copy.copy(error)
    assert made is not error
    assert (type(made), str(made), vars(made)) == (type(error), str(error), vars(error))
