"""Sessions: they hold everything that a client acquires, and expire if they are not renewed.

Commands and outcomes have the numbers 1 to 4, and some are among those of `revocations.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.revocations import Force, Reason, Revoked, RevokedGrant, RevokeStatus
from coterie.api.schema.base import (
    SESSION_GONE,
    Command,
    Outcome,
    QueueFull,
    Space,
    Verb,
)
from coterie.api.schema.fields import (
    TTL_MS_MAX,
    TTL_MS_MIN,
    Duration,
    LengthMs,
    Ms,
    Name,
    PublicId,
    SessionId,
    Token,
    WaitMs,
)
from coterie.api.schema.operations import (
    AFTER,
    BODY_BYTES_MAX,
    ENTRIES,
    LIMIT,
    PRINCIPAL,
    SEARCH,
    Body,
    Query,
    read,
    write,
)

KEEPALIVES_MAX = 2_000
"""Sessions in one request to renew several."""

Nonce = Annotated[str, Meta(min_length=1, max_length=64)]
LongerTtlMs = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.LENGTH_MS_MAX,
        description="renew it for this long, if that is more than its TTL; the TTL does not change",
        extra={"http_ms": (TTL_MS_MIN, TTL_MS_MAX)},
    ),
]
RevokedHolds = Annotated[
    tuple[Annotated[int, Meta(ge=-(2**62), le=2**62)], ...],
    Meta(
        max_length=limits.REVOKED_PER_KEEPALIVE_MAX,
        description="the `hold` of each revoked grant that the client treats as lost, and has yet to "
        "release",
    ),
]
HoldsRevision = Annotated[
    int,
    Meta(
        ge=0,
        description=(
            "changes whenever the session acquires or loses something; if it differs from the last "
            "one, read the session, for example to see whether its tickets were taken over"
        ),
    ),
]


KEEPER_NONCE = "released"
"""The id of a session that keeps a lock after a release with `after` ends with this."""

OUTER_SESSION = "outer_session"
"""If the meta of a session has this member, the session with that id waits for whatever this one waits for."""


def id_of(session: str) -> str:
    """Return the id of a session, given its secret or its id."""
    return session.partition(".")[0]


class OpenSession(Command, frozen=True, tag=1):
    """Open a session; it expires `ttl` after its last keepalive.

    Attributes:
        nonce: random part of the session's id, chosen by the node that received the request.
        meta: the client's JSON object, as text.
    """

    adds: ClassVar[str] = "sessions"
    needs_space: ClassVar[Space] = Space.LOG
    texts: ClassVar[tuple[str, ...]] = ("nonce", "name")
    internal: ClassVar[tuple[str, ...]] = ("sweep_ms", "ksuid")

    nonce: Nonce
    ttl_ms: Annotated[int, Meta(ge=1, le=limits.LENGTH_MS_MAX)]
    name: Name | None = None
    meta: Annotated[bytes, Meta(max_length=limits.META_BYTES_MAX)] | None = None
    # For clients of older systems. `sweep_ms`: above 0, the session expires only at multiples of it,
    # and the tickets of a closed session end at the next one. `ksuid`: the time and the
    # random part of an id of that kind, which replaces the nonce.
    sweep_ms: LengthMs = 0
    ksuid: Annotated[bytes, Meta(min_length=12, max_length=12)] | None = None


class OpenSessionBody(Body, frozen=True):
    """Open a session; it expires `ttl` after its last keepalive.

    `name` and `meta` are shown to people who look for the holder of something.
    """

    ttl: Duration
    name: Name | None = None
    meta: dict[str, Any] | None = None


class KeepAlive(Command, frozen=True, tag=2):
    """Renew a session for its whole TTL. Its deadline never becomes earlier."""

    renews: ClassVar[bool] = True
    is_urgent: ClassVar[bool] = True

    session: SessionId
    ttl_ms: LongerTtlMs | None = None
    revoked: RevokedHolds | None = None


class KeepAliveMany(Command, frozen=True, tag=3):
    """Renew several sessions in one step."""

    renews: ClassVar[bool] = True
    is_urgent: ClassVar[bool] = True

    sessions: Annotated[tuple[SessionId, ...], Meta(max_length=limits.SESSIONS_PER_KEEPALIVE_MAX)]


class KeepAliveManyBody(Body, frozen=True):
    """Renew several sessions in one step."""

    sessions: Annotated[list[SessionId], Meta(max_length=KEEPALIVES_MAX)]


class CloseSession(Command, frozen=True, tag=4):
    """Close a session; everything it holds is released before the response."""

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId


class RevokeSession(Command, frozen=True, tag=185):
    """End a session of another client, without two holders of its grants.

    Its client is asked to stop, and it cannot be renewed any more. The response comes when it was closed or
    has expired, or after `wait`.
    """

    needs_secret: ClassVar[bool] = False

    session: SessionId
    reason: Reason | None = None
    force: Force = False
    wait_ms: WaitMs = 0


class RevokeSessions(Command, frozen=True, tag=186):
    """Revoke all sessions that a principal has now, without two holders of their grants.

    They cannot be renewed any more, and end when their clients close them, or after their TTL. If there are
    many, the last ones are revoked shortly after the response.
    """

    verb: ClassVar[Verb] = "admin"

    principal: Annotated[Name, Meta(description="whose sessions are revoked")]
    reason: Reason | None = None
    force: Force = False


class SessionOpened(Outcome, frozen=True, tag=1):
    """The session expires after `expires_in_ms` unless it is renewed.

    `session` is its secret, which is returned only once. Other clients see only its `id`.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (201,)

    session: Annotated[str, Meta(description="the secret, which acts for the session")]
    ttl_ms: Ms
    token: Token

    @property
    def id(self) -> PublicId:
        return self.session

    @property
    def expires_in_ms(self) -> Ms:
        return self.ttl_ms

    @property
    def location(self) -> str:
        return f"/v1/sessions/{self.session}"


class SessionRenewed(Outcome, frozen=True, tag=2):
    """The session expires after `expires_in_ms` unless it is renewed again."""

    session: str
    expires_in_ms: Ms
    holds_revision: HoldsRevision = 0


class SessionsRenewed(Outcome, frozen=True, tag=3):
    """`alive`: the renewed sessions, and when they expire. `expired`: all others.

    `revoked`: those among `expired` that have not ended, but have not released a revoked grant.
    `holds_revisions`: the `holds_revision` of each renewed session.
    """

    internal: ClassVar[tuple[str, ...]] = ("renewed",)

    renewed: tuple[tuple[str, int, int], ...]
    """(session, expires_in_ms, holds_revision)"""
    expired: tuple[str, ...]
    revoked: tuple[str, ...] = ()

    @property
    def alive(self) -> dict[str, Ms]:
        return {session: expires_in_ms for session, expires_in_ms, _ in self.renewed}

    @property
    def holds_revisions(self) -> dict[str, HoldsRevision]:
        return {session: revision for session, _, revision in self.renewed}


class SessionClosed(Outcome, frozen=True, tag=4):
    """The session was closed."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    session: str


class SessionsRevoked(Outcome, frozen=True, tag=185):
    """The principal had this number of sessions, which are revoked."""

    principal: str
    sessions: int


class SessionHold(msgspec.Struct, frozen=True, omit_defaults=True):
    """An object that the session holds.

    `part`: which part of it, such as a ticket of a resource. `units`: of a semaphore. The `token` of a job
    is shown as 0, because it would finish the job.
    """

    kind: str
    name: str
    token: Token
    part: str = ""
    units: int = 0


class SessionWait(msgspec.Struct, frozen=True):
    """An object that the session waits for, and its position in the queue, from 1."""

    kind: str
    name: str
    position: int


class SessionView(msgspec.Struct, frozen=True, omit_defaults=True):
    """One session: what it holds in order of grant, and what it waits for in order of arrival.

    Both lists together have at most 10,000 entries. If there are more, pass `next` as `after` to
    `GET /v1/sessions/{session}`. `more_holds` and `more_waits` count those of later pages.
    `revoked`: the grants that the session must release, or name in its renewals; only the first ones if
    there are more than a page has. `principal`: that has opened it; absent if access control was off.
    It was opened or last renewed `renewed_ms_ago`, for `renewed_for_ms`, which can be more than its TTL.
    """

    newer: ClassVar[Mapping[str, int]] = {"renewed_ms_ago": 2, "renewed_for_ms": 2}

    session: str
    name: str | None
    meta: msgspec.Raw
    ttl_ms: Ms
    expires_in_ms: Ms
    token: Token
    holds: list[SessionHold]
    waits: list[SessionWait]
    holds_revision: HoldsRevision
    next: str | None = None
    more_holds: int = 0
    more_waits: int = 0
    revoked: tuple[RevokedGrant, ...] = ()
    principal: str = ""
    renewed_ms_ago: Ms | None = None
    renewed_for_ms: Ms | None = None


class SessionPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Live sessions in order of opening; pass `next` as `after` to get the next page."""

    sessions: list[SessionView]
    next: str | None = None


IDS = Query(
    "ids",
    lambda text: text.split(","),
    (),
    {"type": "string"},
    "only these sessions, separated by commas",
)

OPERATIONS = (
    write("POST /v1/sessions", OpenSession, SessionOpened, QueueFull, body=OpenSessionBody),
    write(
        "POST /v1/sessions/keepalive",
        KeepAliveMany,
        SessionsRenewed,
        body=KeepAliveManyBody,
        body_bytes_max=4 * BODY_BYTES_MAX,
    ),
    write(
        "POST /v1/sessions/{id}/keepalive",
        KeepAlive,
        SessionRenewed,
        Revoked,
        body_bytes_max=4 * BODY_BYTES_MAX,
    ),
    write("POST /v1/sessions/{session}/revoke", RevokeSession, RevokeStatus),
    write("POST /v1/sessions/revoke", RevokeSessions, SessionsRevoked),
    write("POST /v1/sessions/{id}/close", CloseSession, SessionClosed),
    read(
        "GET /v1/sessions/{session}",
        SessionView,
        *SESSION_GONE,
        query=(ENTRIES, AFTER),
        summary="Show a session: its name, its TTL, everything it holds and waits for.",
    ),
    read(
        "GET /v1/sessions",
        SessionPage,
        query=(IDS, PRINCIPAL, SEARCH, ENTRIES, AFTER, LIMIT),
        summary="List the live sessions, in order of opening.",
    ),
)
