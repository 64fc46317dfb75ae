"""Barriers: sessions wait until all are there, and leave together.

A barrier has a size and no owner: it exists while sessions wait at it or are inside. Commands and
outcomes have the numbers 160 to 169.
"""

from __future__ import annotations

from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta

from coterie.api.revocations import Revoke
from coterie.api.schema.base import (
    OBJECT_MEMORY_MAX,
    Command,
    GrantId,
    NotFound,
    NotHolder,
    Occupied,
    Outcome,
    QueueFull,
    Refusal,
    StaleToken,
)
from coterie.api.schema.fields import Ms, Name, SessionId, Token, WaitMs
from coterie.api.schema.operations import AFTER, LIMIT, PREFIX, SEARCH, read, revoke, write

SIZE_MAX = 1_000
BARRIERS_MAX = 100_000
WAITERS_MAX = 10_000
"""Sessions that wait at one barrier."""

Size = Annotated[
    int,
    Meta(ge=1, le=SIZE_MAX, description="number of sessions that have to be there"),
]


class EnterBarrier(Command, frozen=True, tag=160):
    """Enter a barrier together with others, waiting at most `wait` until `size` sessions are there.

    All of them enter in the same step. A session that is inside gets the same response again.
    While a round is not over, further sessions wait for the next one.
    """

    adds: ClassVar[str] = "barrier"
    memory_max: ClassVar[float] = OBJECT_MEMORY_MAX

    session: SessionId
    name: Name
    size: Size
    wait_ms: WaitMs = 0


class LeaveBarrier(Command, frozen=True, tag=161):
    """Leave a barrier if `token` is still valid, and wait at most `wait` until all have left.

    The session has left even if others remain: repeat the request to wait longer. When all have
    left, the round is over, and the next one can begin.
    """

    is_urgent: ClassVar[bool] = True

    session: SessionId
    name: Name
    token: Token
    wait_ms: WaitMs = 0


class RevokeMember(Revoke, frozen=True, tag=183):
    """Make members leave a barrier, so that the others can continue.

    The holder is asked to stop, and its session cannot be renewed until it has released the grant. The
    response comes when the grant has ended, or after `wait`.
    """

    kind: ClassVar[str] = "barrier"


class BarrierEntered(Outcome, frozen=True, tag=160):
    """All sessions are there, and have entered. Each has a fencing token of its own."""

    name: str
    session: str
    token: Token
    size: int

    def granted(self) -> tuple[GrantId, ...]:
        return (GrantId("barrier", self.name, self.token),)


class BarrierLeft(Outcome, frozen=True, tag=161):
    """The session has left; `remaining` sessions are still inside."""

    internal: ClassVar[tuple[str, ...]] = ("name",)

    name: str
    remaining: int


class BarrierIncomplete(Occupied, frozen=True, tag=162):
    """Not all sessions are at the barrier.

    `present` sessions wait, without this one. `inside` sessions have not left the previous round.
    """

    code: ClassVar[str] = "barrier_incomplete"

    name: str
    size: int
    present: int
    inside: int

    def detail(self) -> str:
        why = f"{self.present} of {self.size} sessions wait, without this one"
        if self.inside:
            why = f"{self.inside} sessions have not left the previous round, and {why}"
        return f'barrier "{self.name}" is closed: {why}; ask with a longer wait'


class BarrierSizeDiffers(Refusal, frozen=True, tag=163):
    """The barrier has another size."""

    code: ClassVar[str] = "barrier_size_differs"

    name: str
    size: int
    current_size: int

    def detail(self) -> str:
        return (
            f'size: barrier "{self.name}" is in use with size {self.current_size}, not {self.size}; '
            "use the same size for all sessions"
        )


class BarrierNotFound(NotFound, frozen=True, tag=164):
    """No such barrier."""

    code: ClassVar[str] = "barrier_not_found"

    name: str

    def detail(self) -> str:
        return f'no session waits at barrier "{self.name}" or is inside'


class BarrierMember(msgspec.Struct, frozen=True):
    """A session of the current round."""

    session: str
    token: Token
    entered_for_ms: Ms
    has_left: bool


class BarrierWaiter(msgspec.Struct, frozen=True):
    """A session that waits to enter. Its request is withdrawn after `expires_in_ms`."""

    session: str
    waited_ms: Ms
    expires_in_ms: Ms


class BarrierView(msgspec.Struct, frozen=True):
    """One barrier: the sessions of the current round, and those that wait, by arrival."""

    name: str
    size: int
    inside: int
    members: list[BarrierMember]
    waiters: list[BarrierWaiter]


class BarrierPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Barriers by name; pass `next` as `after` to get the next page."""

    barriers: list[BarrierView]
    next: str | None = None


OPERATIONS = (
    write(
        "POST /v1/barriers/{name}/enter",
        EnterBarrier,
        BarrierEntered,
        BarrierIncomplete,
        BarrierSizeDiffers,
        QueueFull,
    ),
    write("POST /v1/barriers/{name}/leave", LeaveBarrier, BarrierLeft, StaleToken, NotHolder),
    revoke("POST /v1/barriers/{name}/revoke", RevokeMember),
    read(
        "GET /v1/barriers/{name}",
        BarrierView,
        BarrierNotFound,
        summary="Show a barrier: the sessions inside, and those that wait.",
    ),
    read(
        "GET /v1/barriers",
        BarrierPage,
        query=(PREFIX, SEARCH, AFTER, LIMIT),
        summary="List the barriers that are in use, by name.",
    ),
)
