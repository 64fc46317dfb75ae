"""Holds: one acquire of a lock, of several locks, of units or of tickets, from its wait to its release.

A client numbers the holds of its session. The number is in every request for the hold, so each of them can be
repeated at any time. `machine/holds.py` has the rules. Outcomes have the numbers 186 to 188.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar

from msgspec import Meta

from coterie.api.schema.base import Outcome, Refusal
from coterie.api.schema.fields import Ms, length_of

HoldNumber = Annotated[
    int,
    Meta(
        ge=1,
        le=2**53 - 1,
        description="number of the hold in its session: 1 for the first acquire, 2 for the next, and "
        "so on. Requests with a number can be repeated at any time",
    ),
]
WasRevoked = Annotated[
    bool, Meta(description="with hold: it had been revoked. Only the first response shows this")
]
Poll = Annotated[
    Any,
    length_of(
        "with hold: respond with 409 still_waiting after this time, while the hold keeps its position; "
        "default: 1h"
    ),
]


class HoldWaiting(Outcome, frozen=True, tag=186):
    """The hold waits at this position, from 1, for at most `ends_in_ms`. Repeat the request, or release the hold."""

    # Not a `Refusal`, because the hold is in the queue. Its response is a problem document all the same: a
    # client that checks only for 2xx would take it for a grant.
    code: ClassVar[str] = "still_waiting"

    hold: int
    position: int
    ends_in_ms: Ms

    def detail(self) -> str:
        """Return the message of its problem document."""
        return (
            f"hold {self.hold} still waits at position {self.position}; repeat the request to get "
            "the grant, or release the hold to leave the queue"
        )


class HoldEnded(Refusal, frozen=True, tag=187):
    """The hold has ended."""

    code: ClassVar[str] = "hold_ended"

    hold: int

    def detail(self) -> str:
        return (
            f"hold {self.hold} was released (or a part of it was), refused, or its wait is over; "
            "acquire again with a number above all that the session has used"
        )


class HoldMismatch(Refusal, frozen=True, tag=188):
    """The number belongs to another hold of the session."""

    code: ClassVar[str] = "hold_mismatch"

    hold: int

    def detail(self) -> str:
        return (
            f"hold {self.hold} is for another object, mode or count; give each acquire of a session "
            "its own number, and release it with the same name"
        )
