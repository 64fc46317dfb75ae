"""Semaphores: a number of units that sessions acquire and wait for.

Commands and outcomes have the numbers 20 to 29.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.holds import HoldNumber, WasRevoked
from coterie.api.revocations import Revoke, RevokedEndsInMs
from coterie.api.schema.base import (
    Command,
    GrantId,
    NotFound,
    NotHolder,
    Occupied,
    Outcome,
    QueueFull,
    Refusal,
    Space,
    StaleToken,
    Verb,
)
from coterie.api.schema.durations import roughly
from coterie.api.schema.fields import (
    Ms,
    Name,
    Note,
    Owner,
    OwnTtlMs,
    Priority,
    PublicId,
    SecretOrId,
    SessionId,
    Token,
    WaitMs,
)
from coterie.api.schema.operations import (
    AFTER,
    LIMIT,
    PREFIX,
    SEARCH,
    CheckToken,
    TokenChecked,
    read,
    revoke,
    write,
)

Limit = Annotated[
    int,
    Meta(
        ge=0, le=limits.SEMAPHORE_LIMIT_MAX, description="number of units; 0 closes the semaphore"
    ),
]
Units = Annotated[
    int, Meta(ge=1, le=limits.SEMAPHORE_LIMIT_MAX, description="number of units; default: 1")
]
UnitsOrAll = Annotated[
    int, Meta(ge=1, le=limits.SEMAPHORE_LIMIT_MAX, description="number of units; default: all")
]


class SetSemaphore(Command, frozen=True, tag=20):
    """Create a semaphore (201), or change its limit (200).

    Sessions that hold units keep them, even if they exceed the new limit.
    """

    adds: ClassVar[str] = "semaphores"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    verb: ClassVar[Verb] = "admin"

    name: Name
    limit: Limit
    only_new: Annotated[bool, Meta(description="if the semaphore exists, keep its limit")] = False


class DeleteSemaphore(Command, frozen=True, tag=21):
    """Delete a semaphore without holders and waiters."""

    verb: ClassVar[Verb] = "admin"

    name: Name


class AcquireSemaphore(Command, frozen=True, tag=22):
    """Acquire units of a semaphore, waiting at most `wait`.

    Each request is a separate grant, beside those that the session already has.
    """

    kind: ClassVar[str] = "semaphore"
    adds: ClassVar[str] = "semaphore"
    needs_space: ClassVar[Space] = Space.LOG
    may_open_session: ClassVar[bool] = True

    session: SessionId
    name: Name
    units: Units = 1
    priority: Priority = 0
    wait_ms: WaitMs = 0
    note: Note | None = None
    ttl_ms: OwnTtlMs | None = None
    hold: HoldNumber | None = None

    @property
    def wanted(self) -> object:
        """The values, beside the name, that all acquires of a hold must have in common."""
        return self.units


class ReleaseSemaphore(Command, frozen=True, tag=23):
    """Release units: end a `hold` in any state, or the grant with `token`.

    With `token` and `units`, the grant keeps its other units.
    """

    kind: ClassVar[str] = "semaphore"
    is_urgent: ClassVar[bool] = True

    session: SessionId
    name: Name
    token: Token | None = None
    hold: HoldNumber | None = None
    units: UnitsOrAll | None = None


class RevokeUnits(Revoke, frozen=True, tag=181):
    """Take units away from their holders, without exceeding the limit.

    The holder is asked to stop. The grant ends with its release, or at the current deadline of its session. The
    response comes when the grant has ended, or after `wait`.
    """

    kind: ClassVar[str] = "semaphore"


class SemaphoreSet(Outcome, frozen=True, tag=20):
    """The semaphore has this limit.

    `held`, `free` and `queue_length` are as of the change. Waiters that fit now are granted in the
    same step.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (200, 201)

    name: str
    limit: int
    created: bool
    previous_limit: int | None
    held: int
    holder_count: int
    queue_length: int

    @property
    def resized(self) -> bool:
        return self.previous_limit is not None and self.previous_limit != self.limit

    @property
    def free(self) -> int:
        return max(0, self.limit - self.held)


class SemaphoreDeleted(Outcome, frozen=True, tag=21):
    """The semaphore was deleted."""

    internal: ClassVar[tuple[str, ...]] = ("name",)
    deleted: ClassVar[bool] = True

    name: str


class UnitsGranted(Outcome, frozen=True, tag=22):
    """The session holds these units under a fencing token of their own."""

    name: str
    session: SecretOrId
    token: Token
    units: int
    hold: int | None = None

    @property
    def id(self) -> PublicId:
        return self.session

    def granted(self) -> tuple[GrantId, ...]:
        return (GrantId("semaphore", self.name, self.token),)


class UnitsReleased(Outcome, frozen=True, tag=23):
    """These units of the grant were released."""

    internal: ClassVar[tuple[str, ...]] = ("name",)
    released: ClassVar[bool] = True

    name: str
    units: int
    revoked: WasRevoked = False


class SemaphoreNotFound(NotFound, frozen=True, tag=24):
    """No such semaphore."""

    code: ClassVar[str] = "semaphore_not_found"

    name: str

    def detail(self) -> str:
        return f'there is no semaphore "{self.name}"; create it by setting its limit'


class SemaphoreFull(Occupied, frozen=True, tag=25):
    """Too few units are free.

    `holders` counts the grants, `holder` is the session of the oldest one, or null, and `holder_note`
    its note. `missing` units have to be released before this request fits. `queue_length` does not
    include this request; `position` is its position in the queue, from 1.
    """

    code: ClassVar[str] = "semaphore_full"
    internal: ClassVar[tuple[str, ...]] = ("held",)

    name: str
    units: int
    held: int
    limit: int
    holders: int
    holder: str | None
    held_for_ms: Ms
    holder_token: Token | None
    queue_length: int
    position: int
    holder_note: str | None = None

    @property
    def free(self) -> int:
        return max(0, self.limit - self.held)

    @property
    def missing(self) -> int:
        return max(0, self.held + self.units - self.limit)

    def detail(self) -> str:
        if self.limit == 0:
            why = "it is closed until its limit is raised"
        elif self.missing:
            why = f"{self.missing} have to be released first"
        else:
            why = "other requests are ahead"
        held = ""
        if self.holder is not None:
            held = (
                f"; the oldest of {self.holders} grants is of session {self.holder}, "
                f"{roughly(self.held_for_ms)} old, under token {self.holder_token}"
            )
            if self.holder_note is not None:
                held += f" ({self.holder_note})"
        return (
            f'semaphore "{self.name}" has {self.free} of {self.limit} units free, and {self.units} '
            f"were requested: {why}{held}; {self._advice(self.queue_length, self.position)}"
        )


class SemaphoreTooSmall(Refusal, frozen=True, tag=26):
    """The semaphore has fewer units than requested."""

    code: ClassVar[str] = "semaphore_too_small"

    name: str
    units: int
    limit: int

    def detail(self) -> str:
        return (
            f'semaphore "{self.name}" has {self.limit} units, and {self.units} were requested: '
            "that is never granted unless the limit is raised; request fewer"
        )


class SemaphoreInUse(Occupied, frozen=True, tag=27):
    """The semaphore has holders or waiters.

    `holders` counts the grants, `holder` is the session of the oldest one, or null.
    """

    code: ClassVar[str] = "semaphore_in_use"

    name: str
    holders: int
    queue_length: int
    holder: str | None
    held_for_ms: Ms
    holder_token: Token | None

    def detail(self) -> str:
        by = f"{self.queue_length} wait for it"
        if self.holder is not None:
            by = (
                f"{self.holders} grants are held, the oldest by session {self.holder} for "
                f"{roughly(self.held_for_ms)} under token {self.holder_token}, and {by}"
            )
        return (
            f'semaphore "{self.name}" cannot be deleted: {by}; set its limit to 0, and delete it '
            "when all units are released"
        )


class SemaphoreHolder(msgspec.Struct, frozen=True, omit_defaults=True):
    """One grant."""

    newer: ClassVar[Mapping[str, int]] = {"revoked_ends_in_ms": 2}

    session: str
    token: Token
    units: int
    held_for_ms: Ms
    note: str | None = None
    revoked_ends_in_ms: RevokedEndsInMs | None = None


class SemaphoreWaiter(msgspec.Struct, frozen=True, omit_defaults=True):
    """One request in the queue. It is withdrawn after `expires_in_ms`."""

    session: str
    units: int
    priority: int
    position: int
    waited_ms: Ms
    expires_in_ms: Ms
    note: str | None = None


class SemaphoreView(msgspec.Struct, frozen=True, omit_defaults=True):
    """One semaphore: its holders in order of grant, its waiters in order of the queue.

    `held` may exceed `limit` after the limit was lowered.
    `more_holders`: number of holders after the first 10,000, which are not listed.
    """

    name: str
    limit: int
    held: int
    free: int
    holders: list[SemaphoreHolder]
    waiters: list[SemaphoreWaiter]
    queue_length: int
    current_token: Token | None
    more_holders: int = 0
    principal: Owner = msgspec.UNSET


class SemaphorePage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Semaphores by name; pass `next` as `after` to get the next page."""

    semaphores: list[SemaphoreView]
    next: str | None = None


OPERATIONS = (
    write("PUT /v1/semaphores/{name}", SetSemaphore, SemaphoreSet, QueueFull),
    write(
        "DELETE /v1/semaphores/{name}",
        DeleteSemaphore,
        SemaphoreDeleted,
        SemaphoreNotFound,
        SemaphoreInUse,
    ),
    write(
        "POST /v1/semaphores/{name}/acquire",
        AcquireSemaphore,
        UnitsGranted,
        SemaphoreNotFound,
        SemaphoreFull,
        SemaphoreTooSmall,
        QueueFull,
    ),
    write(
        "POST /v1/semaphores/{name}/release",
        ReleaseSemaphore,
        UnitsReleased,
        SemaphoreNotFound,
        StaleToken,
        NotHolder,
    ),
    revoke("POST /v1/semaphores/{name}/revoke", RevokeUnits),
    read(
        "POST /v1/semaphores/{name}/check",
        TokenChecked,
        body=CheckToken,
        summary="Check whether a token of a semaphore is still valid.",
    ),
    read(
        "GET /v1/semaphores/{name}",
        SemaphoreView,
        SemaphoreNotFound,
        summary="Show a semaphore: its limit, its holders and waiters, in order.",
    ),
    read(
        "GET /v1/semaphores",
        SemaphorePage,
        query=(PREFIX, SEARCH, AFTER, LIMIT),
        summary="List the semaphores by name.",
    ),
)
