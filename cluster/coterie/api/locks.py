"""Locks: exclusive or shared, one at a time or several in one step.

Commands have the numbers 5, 6, 30 and 31, outcomes 7, 9, 10 and 30 to 32.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, ClassVar, Literal

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.base import (
    OBJECT_MEMORY_MAX,
    Command,
    NotHolder,
    Occupied,
    Outcome,
    QueueFull,
    StaleToken,
    Withdrawn,
)
from coterie.api.fields import Ms, Name, Note, Priority, SessionId, Token, Wait, WaitMs
from coterie.api.operations import (
    AFTER,
    LIMIT,
    PREFIX,
    Body,
    CheckToken,
    TokenChecked,
    read,
    write,
)
from coterie.durations import roughly

Mode = Annotated[
    Literal["exclusive", "shared"],
    Meta(description="exclusive, or shared with other readers; default: exclusive"),
]
_Several = Meta(min_length=1, max_length=limits.LOCKS_PER_COMMAND_MAX)


def mode_of(shared: bool) -> Mode:
    """Return the mode of a lock in the HTTP API."""
    return "shared" if shared else "exclusive"


class AcquireLock(Command, frozen=True, tag=5):
    """Acquire a lock, waiting at most `wait`."""

    memory_max: ClassVar[float] = OBJECT_MEMORY_MAX
    newer: ClassVar[Mapping[str, int]] = {"note": 2}

    session: SessionId
    name: Name
    shared: bool = False
    priority: Priority = 0
    wait_ms: WaitMs = 0
    note: Note | None = None


class AcquireLockBody(Body, frozen=True):
    """Acquire a lock, waiting at most `wait`."""

    session: SessionId
    wait: Wait | None = None
    mode: Mode = "exclusive"
    priority: Priority = 0
    note: Note | None = None

    @property
    def shared(self) -> bool:
        return self.mode == "shared"


class ReleaseLock(Command, frozen=True, tag=6):
    """Release a lock, if `token` is still valid."""

    is_urgent: ClassVar[bool] = True

    session: SessionId
    name: Name
    token: Token


class AcquireLocks(Command, frozen=True, tag=30):
    """Acquire several locks in one step, all or none, waiting at most `wait`.

    `locks`: (name, shared). A name that is repeated is acquired in its stronger mode.
    """

    memory_max: ClassVar[float] = OBJECT_MEMORY_MAX

    session: SessionId
    locks: Annotated[tuple[tuple[Name, bool], ...], _Several]
    priority: Priority = 0
    wait_ms: WaitMs = 0

    def texts_inside(self) -> Iterable[str]:
        return (name for name, _ in self.locks)


class WantedLock(Body, frozen=True):
    """One of several locks to acquire."""

    name: Name
    mode: Mode = "exclusive"


class AcquireLocksBody(Body, frozen=True):
    """Acquire several locks in one step, all or none, waiting at most `wait`."""

    session: SessionId
    locks: Annotated[list[WantedLock], _Several]
    wait: Wait | None = None
    priority: Priority = 0


class ReleaseLocks(Command, frozen=True, tag=31):
    """Release several locks, all or none.

    `locks`: (name, token).
    """

    is_urgent: ClassVar[bool] = True

    session: SessionId
    locks: Annotated[tuple[tuple[Name, Token], ...], _Several]

    def texts_inside(self) -> Iterable[str]:
        return (name for name, _ in self.locks)


class HeldLock(Body, frozen=True):
    """One of several locks to release."""

    name: Name
    token: Token


class ReleaseLocksBody(Body, frozen=True):
    """Release several locks, all or none."""

    session: SessionId
    locks: Annotated[list[HeldLock], _Several]


class LockGranted(Outcome, frozen=True, tag=7):
    """The session holds the lock under this fencing token."""

    internal: ClassVar[tuple[str, ...]] = ("shared",)

    name: str
    session: str
    token: Token
    shared: bool

    @property
    def mode(self) -> Mode:
        return mode_of(self.shared)


class LockHeld(Occupied, frozen=True, tag=9):
    """The lock is held.

    `holder` is the session that has held it longest, or null if only waiters are ahead; `holder_note`
    is its note.
    `queue_length` does not include this request; `position` is its position in the queue, from 1.
    `blocked`, if several locks were requested: all that are unavailable; `name` is the first.
    """

    newer: ClassVar[Mapping[str, int]] = {"holder_note": 2}
    code: ClassVar[str] = "lock_held"

    name: str
    holder: str | None
    held_for_ms: Ms
    holder_token: Token | None
    queue_length: int
    position: int
    holder_note: str | None = None

    def detail(self) -> str:
        if self.holder is None:
            why = "has other waiters ahead of you"
        else:
            why = (
                f"is held by session {self.holder} for {roughly(self.held_for_ms)} "
                f"under token {self.holder_token}"
            )
            if self.holder_note is not None:
                why += f" ({self.holder_note})"
        return f'lock "{self.name}" {why}; {self._advice(self.queue_length, self.position)}'


class LockReleased(Outcome, frozen=True, tag=10):
    """The lock was released."""

    internal: ClassVar[tuple[str, ...]] = ("name",)
    released: ClassVar[bool] = True

    name: str


class GrantedLock(msgspec.Struct, frozen=True, array_like=True):
    """One of several locks."""

    internal: ClassVar[tuple[str, ...]] = ("shared",)

    name: str
    token: Token
    shared: bool

    @property
    def mode(self) -> Mode:
        return mode_of(self.shared)


class LocksGranted(Outcome, frozen=True, tag=30):
    """The session holds all of the locks, listed by name."""

    locks: tuple[GrantedLock, ...]
    session: str


class LocksHeld(Occupied, frozen=True, tag=31):
    """None of several locks was granted.

    `first` is about the first unavailable one by name.
    """

    code: ClassVar[str] = "lock_held"
    internal: ClassVar[tuple[str, ...]] = ("first",)

    first: LockHeld
    blocked: tuple[str, ...]

    def reason(self) -> dict[str, object]:
        return self.first.reason() | super().reason()

    def detail(self) -> str:
        return f"none of the locks was granted: {self.first.detail()}"


class LocksReleased(Outcome, frozen=True, tag=32):
    """All of the locks were released, listed by name."""

    released: ClassVar[bool] = True

    names: tuple[str, ...]


class LockHolder(msgspec.Struct, frozen=True, omit_defaults=True):
    """One holder."""

    session: str
    token: Token
    mode: Mode
    held_for_ms: Ms
    note: str | None = None


class LockWaiter(msgspec.Struct, frozen=True, omit_defaults=True):
    """One request in the queue. It is withdrawn after `expires_in_ms`."""

    session: str
    mode: Mode
    priority: int
    position: int
    waited_ms: Ms
    expires_in_ms: Ms
    note: str | None = None


class LockView(msgspec.Struct, frozen=True, omit_defaults=True):
    """One lock: its holders in order of grant, its waiters in order of the queue.

    `mode` is null if the lock is free.
    `more_holders`: number of holders after the first 10,000, which are not listed.
    """

    name: str
    mode: Mode | None
    holders: list[LockHolder]
    waiters: list[LockWaiter]
    queue_length: int
    current_token: Token | None
    more_holders: int = 0


class LockPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Locks with holders or waiters, by name; pass `next` as `after` to get the next page."""

    locks: list[LockView]
    next: str | None = None


OPERATIONS = (
    write(
        "POST /v1/locks/acquire",
        AcquireLocks,
        LocksGranted,
        LockHeld,
        QueueFull,
        Withdrawn,
        body=AcquireLocksBody,
    ),
    write(
        "POST /v1/locks/release",
        ReleaseLocks,
        LocksReleased,
        StaleToken,
        NotHolder,
        body=ReleaseLocksBody,
    ),
    write(
        "POST /v1/locks/{name}/acquire",
        AcquireLock,
        LockGranted,
        LockHeld,
        QueueFull,
        body=AcquireLockBody,
    ),
    write("POST /v1/locks/{name}/release", ReleaseLock, LockReleased, StaleToken, NotHolder),
    read(
        "POST /v1/locks/{name}/check",
        TokenChecked,
        body=CheckToken,
        summary="Check whether a token of a lock is still valid.",
    ),
    read(
        "GET /v1/locks/{name}",
        LockView,
        summary="Show the holders of a lock and its waiters, in order.",
    ),
    read(
        "GET /v1/locks",
        LockPage,
        query=(PREFIX, AFTER, LIMIT),
        summary="List the locks that have holders or waiters, by name.",
    ),
)
