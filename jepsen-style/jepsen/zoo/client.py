"""Planted bugs in the client. They do not affect a node: tests of the client must fail."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

import msgspec

from coterie.client.rpc.retry import Call, Done
from jepsen.zoo.bug import Plant, replaced

_TESTS = "tests/client/leases/test_lease_times.py"


def _counted_from_the_response() -> AbstractContextManager[Any]:
    """A renewal counts from its response, not from its request."""
    return _times(lambda _, now_ms: {"last_sent_ms": now_ms})


def _times(change: Any) -> AbstractContextManager[Any]:
    answered = Call.answered

    def changed(self: Call, sent: Any, status: Any, headers: Any, body: Any, now_ms: int) -> Any:
        step = answered(self, sent, status, headers, body, now_ms)
        if isinstance(step, Done):
            return Done(msgspec.structs.replace(step.response, **change(step.response, now_ms)))
        return step

    return replaced(Call, answered=changed)


PLANTS = (
    Plant(
        "lease-response",
        "a lease counts from the response to its renewal",
        "client",
        _counted_from_the_response,
        tested=_TESTS,
    ),
)
