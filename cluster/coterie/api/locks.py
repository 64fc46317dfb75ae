"""Locks: exclusive or shared, one at a time or several in one step.

Commands have the numbers 5, 6, 30 and 31, outcomes 7, 9, 10 and 30 to 32.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Annotated, ClassVar, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.holds import HoldNumber, Poll, WasRevoked
from coterie.api.revocations import Revoke, RevokedEndsInMs
from coterie.api.schema.base import (
    Command,
    GrantId,
    NotHolder,
    Occupied,
    Outcome,
    QueueFull,
    Space,
    StaleToken,
    Value,
    Withdrawn,
)
from coterie.api.schema.durations import roughly
from coterie.api.schema.fields import (
    TTL_MS_MAX,
    Ms,
    Name,
    Note,
    OwnTtl,
    OwnTtlMs,
    Priority,
    PublicId,
    SecretOrId,
    SessionId,
    Token,
    Wait,
    WaitMs,
)
from coterie.api.schema.operations import (
    AFTER,
    ENTRIES,
    LIMIT,
    PREFIX,
    SEARCH,
    Body,
    CheckToken,
    Query,
    TokenChecked,
    read,
    revoke,
    switch,
    write,
)

Mode = Annotated[
    Literal["exclusive", "shared"],
    Meta(description="exclusive, or shared with other readers; default: exclusive"),
]
AfterMs = Annotated[
    int,
    Meta(
        ge=0,
        le=limits.LENGTH_MS_MAX,
        description="keep other clients out for this long, even if the session ends; default: 0",
        extra={"http_ms": (0, TTL_MS_MAX)},
    ),
]
_Several = Meta(min_length=1, max_length=limits.LOCKS_PER_COMMAND_MAX)


def mode_of(shared: bool) -> Mode:
    """Return the mode of a lock in the HTTP API."""
    return "shared" if shared else "exclusive"


class AcquireLock(Command, frozen=True, tag=5):
    """Acquire a lock, waiting at most `wait`."""

    kind: ClassVar[str] = "lock"
    adds: ClassVar[str] = "lock"
    needs_space: ClassVar[Space] = Space.LOG
    may_open_session: ClassVar[bool] = True

    session: SessionId
    name: Name
    shared: bool = False
    priority: Priority = 0
    wait_ms: WaitMs = 0
    note: Note | None = None
    ttl_ms: OwnTtlMs | None = None
    hold: HoldNumber | None = None

    @property
    def wanted(self) -> object:
        """The values, beside the name, that all acquires of a hold must have in common."""
        return self.shared


class AcquireLockBody(Body, frozen=True):
    """Acquire a lock, waiting at most `wait`."""

    session: SessionId | None = None
    wait: Wait | None = None
    mode: Mode = "exclusive"
    priority: Priority = 0
    note: Note | None = None
    ttl: OwnTtl | None = None
    hold: HoldNumber | None = None
    poll: Poll | None = None

    @property
    def shared(self) -> bool:
        return self.mode == "shared"


class ReleaseLock(Command, frozen=True, tag=6):
    """Release a lock: end a `hold` in any state, or the grant with `token`."""

    kind: ClassVar[str] = "lock"
    is_urgent: ClassVar[bool] = True

    session: SessionId
    name: Name
    token: Token | None = None
    hold: HoldNumber | None = None
    after_ms: AfterMs = 0


class AcquireLocks(Command, frozen=True, tag=30):
    """Acquire several locks in one step, all or none, waiting at most `wait`.

    `locks`: (name, shared). A name that is repeated is acquired in its stronger mode.
    """

    kind: ClassVar[str] = "lock"
    adds: ClassVar[str] = "lock"
    needs_space: ClassVar[Space] = Space.LOG

    session: SessionId
    locks: Annotated[tuple[tuple[Name, bool], ...], _Several]
    priority: Priority = 0
    wait_ms: WaitMs = 0
    hold: HoldNumber | None = None

    @property
    def wanted(self) -> object:
        """The values that all acquires of a hold must have in common."""
        return self.locks

    def texts_inside(self) -> Iterable[str]:
        return (name for name, _ in self.locks)

    @property
    def added(self) -> int:
        return len(self.locks)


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
    hold: HoldNumber | None = None
    poll: Poll | None = None


class ReleaseLocks(Command, frozen=True, tag=31):
    """Release several locks: end a `hold` in any state, or all or none of `locks`.

    `locks`: (name, token).
    """

    kind: ClassVar[str] = "lock"
    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId
    locks: Annotated[
        tuple[tuple[Name, Token], ...], Meta(max_length=limits.LOCKS_PER_COMMAND_MAX)
    ] = ()
    hold: HoldNumber | None = None

    def texts_inside(self) -> Iterable[str]:
        return (name for name, _ in self.locks)


class HeldLock(Body, frozen=True):
    """One of several locks to release."""

    name: Name
    token: Token


class ReleaseLocksBody(Body, frozen=True):
    """Release several locks: end a `hold` in any state, or all or none of `locks`."""

    session: SessionId
    locks: Annotated[list[HeldLock], _Several] | None = None
    hold: HoldNumber | None = None


class RevokeLock(Revoke, frozen=True, tag=180):
    """Take a lock away from its holders, without two holders at a time.

    The holder is asked to stop. The grant ends with its release, or at the current deadline of its session. The
    response comes when the grant has ended, or after `wait`.
    """

    kind: ClassVar[str] = "lock"


class LockGranted(Outcome, frozen=True, tag=7):
    """The session holds the lock under this fencing token."""

    internal: ClassVar[tuple[str, ...]] = ("shared",)

    name: str
    session: SecretOrId
    token: Token
    shared: bool
    hold: int | None = None

    @property
    def id(self) -> PublicId:
        return self.session

    @property
    def mode(self) -> Mode:
        return mode_of(self.shared)

    def granted(self) -> tuple[GrantId, ...]:
        return (GrantId("lock", self.name, self.token),)


class LockHeld(Occupied, frozen=True, tag=9):
    """The lock is held.

    `holder` is the session that has held it longest, or null if only waiters are ahead; `holder_note`
    is its note.
    `queue_length` does not include this request; `position` is its position in the queue, from 1.
    `blocked`, if several locks were requested: all that are unavailable; `name` is the first.
    """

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
    revoked: WasRevoked = False


class GrantedLock(Value, frozen=True):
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
    hold: int | None = None

    @property
    def id(self) -> PublicId:
        return self.session

    def granted(self) -> tuple[GrantId, ...]:
        return tuple(GrantId("lock", lock.name, lock.token) for lock in self.locks)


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
    revoked: WasRevoked = False


class LockHolder(msgspec.Struct, frozen=True, omit_defaults=True):
    """One holder."""

    newer: ClassVar[Mapping[str, int]] = {"revoked_ends_in_ms": 2}

    session: str
    token: Token
    mode: Mode
    held_for_ms: Ms
    note: str | None = None
    revoked_ends_in_ms: RevokedEndsInMs | None = None


class LockWaiter(msgspec.Struct, frozen=True, omit_defaults=True):
    """One request in the queue. It ends after `expires_in_ms`.

    `advice`, with `explain=true`: what must happen before it is granted.
    """

    session: str
    mode: Mode
    priority: int
    position: int
    waited_ms: Ms
    expires_in_ms: Ms
    note: str | None = None
    advice: str | None = None


class LockView(msgspec.Struct, frozen=True, omit_defaults=True):
    """One lock: its holders in order of grant, its waiters in order of the queue.

    `mode` is null if the lock is free.
    `more_holders`: number of holders after the first 10,000 or `entries`, which are not listed.
    """

    name: str
    mode: Mode | None
    holders: list[LockHolder]
    waiters: list[LockWaiter]
    queue_length: int
    current_token: Token | None
    more_holders: int = 0


class LockPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Locks with holders or waiters; pass `next` as `after` to get the next page."""

    locks: list[LockView]
    next: str | None = None


GrantEnd: TypeAlias = Literal["released", "expired", "closed", "revoked"]


class GrantPeriod(msgspec.Struct, frozen=True):
    """A session held a lock. Times are milliseconds since 1970, by the clock of the leader.

    `end`: the lock was `released`, or the session `expired` or was
    `closed`, or it was `revoked` by force; null while it is held. `session_name` needs the right to read
    sessions.
    """

    name: str
    token: Token
    mode: Mode
    session: str
    session_name: str | None
    note: str | None
    granted_at_ms: Ms
    ended_at_ms: Ms | None
    end: GrantEnd | None


class HistoryCoverage(msgspec.Struct, frozen=True):
    """The node has all grants of at least `held_for_ms` that ended after `since_ms` (since 1970)."""

    held_for_ms: Ms
    since_ms: Ms


class LockHistory(msgspec.Struct, frozen=True, omit_defaults=True):
    """Grants that this node still has, newest first; pass `next` as `after` to get the next page.

    `more_held`: more than 5,000 grants are current, and the others are left out; use a longer prefix.
    """

    grants: list[GrantPeriod]
    complete: list[HistoryCoverage]
    next: str | None = None
    more_held: bool = False


def _parse_order(text: str) -> str:
    if text in ("name", "queue"):
        return text
    raise ValueError(f'"{text[:40]}" is unknown; use name or queue')


def _parse_token(text: str) -> int:
    if _TOKEN.fullmatch(text):
        return int(text)
    raise ValueError(f'"{text[:40]}" is not a valid position; use `next` of the previous page')


def _parse_position(text: str) -> str:
    """Check a name, which may follow the length of its queue: `3:orders`."""
    AFTER.parse(re.sub("^[0-9]{1,5}:", "", text))
    return text


ELECTION: Final = "election/"
"""The prefix of the locks that clients use for elections."""

EXPLAINED_MAX: Final = 50
_TOKEN: Final = re.compile("[0-9]{1,19}")
_TIME: Final = {"type": "string", "examples": ["2026-03-01T03:12:00Z"]}
ORDER: Final = Query(
    "order",
    _parse_order,
    "name",
    {"type": "string", "enum": ["name", "queue"], "default": "name"},
    "by name, or longest queue first",
)
EXPLAIN: Final = switch(
    "explain", f"add `advice` to the first {EXPLAINED_MAX} waiters, if you may read sessions"
)
_POSITION: Final = AFTER._replace(
    parse=_parse_position, schema={**AFTER.schema, "maxLength": limits.NAME_BYTES_MAX + 6}
)
_HISTORY: Final = (
    Query("since", str, None, _TIME, "only grants that were held at this time or later"),
    Query("until", str, None, _TIME, "only grants that were held at this time or earlier"),
    AFTER._replace(parse=_parse_token, schema={"type": "string", "pattern": f"^{_TOKEN.pattern}$"}),
    LIMIT,
)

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
    write(
        "POST /v1/locks/{name}/release", ReleaseLock, LockReleased, StaleToken, NotHolder, QueueFull
    ),
    revoke("POST /v1/locks/{name}/revoke", RevokeLock),
    read(
        "POST /v1/locks/{name}/check",
        TokenChecked,
        body=CheckToken,
        summary="Check whether a token of a lock is still valid.",
    ),
    read(
        "GET /v1/locks/{name}",
        LockView,
        query=(ENTRIES, EXPLAIN),
        summary="Show the holders of a lock and its waiters, in order.",
    ),
    read(
        "GET /v1/locks",
        LockPage,
        query=(PREFIX, SEARCH, ORDER, ENTRIES, EXPLAIN, _POSITION, LIMIT),
        summary="List the locks that have holders or waiters.",
    ),
    read(
        "GET /v1/locks/{name}/history",
        LockHistory,
        query=_HISTORY,
        summary="List the current and earlier holders of a lock, newest first.",
    ),
    read(
        "GET /v1/lock-history",
        LockHistory,
        query=(PREFIX, *_HISTORY),
        summary="List the current and earlier holders of all locks, newest first.",
    ),
)
