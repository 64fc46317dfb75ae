"""Values that the client makes of responses."""

from __future__ import annotations

import msgspec


class OpenedSession(msgspec.Struct, frozen=True):
    """A new session. `sent_ms` is the client's time when the first request to open it was sent."""

    session: str
    ttl_ms: int
    expires_in_ms: int
    token: int
    sent_ms: int = 0


class RenewedSession(msgspec.Struct, frozen=True):
    """A renewed session.

    Attributes:
        sent_ms: the client's time when the renewal was sent.
        holds_revision: a different value than last time means that other clients have changed what the
            session holds.
    """

    session: str
    expires_in_ms: int
    sent_ms: int = 0
    holds_revision: int = 0


class LockGrant(msgspec.Struct, frozen=True):
    """An acquired lock. `token` is its fencing token; `mode` is exclusive or shared."""

    name: str
    token: int
    mode: str
    session: str


class RevokeStatus(msgspec.Struct, frozen=True):
    """Whether the revoked grants have ended; if not, the longest time until they do."""

    ended: bool
    ends_within_ms: int


class TokenCheck(msgspec.Struct, frozen=True):
    """Whether a token belongs to a current grant, and the newest token."""

    valid: bool
    current_token: int | None = None


class LockHolder(msgspec.Struct, frozen=True):
    """A session that holds a lock."""

    session: str
    token: int
    mode: str = "exclusive"
    held_for_ms: int = 0
    note: str | None = None


class LockWaiter(msgspec.Struct, frozen=True):
    """A session that waits for a lock."""

    session: str
    position: int
    note: str | None = None


class LockState(msgspec.Struct, frozen=True):
    """A lock: its holders in order of their grants, and its waiters in order of the queue."""

    name: str
    holders: list[LockHolder]
    waiters: list[LockWaiter]


class Leadership(msgspec.Struct, frozen=True):
    """The leader of the cluster, as far as the responding node knows."""

    leader: str | None
    term: int


class NodeState(msgspec.Struct, frozen=True):
    """A node, as the responding node sees it. Unknown values are None."""

    id: str
    http: str | None = None
    state: str | None = None
    applied: int | None = None
    lag: int | None = None
    connected: bool | None = None
    last_heard_ms: int | None = None
    digest: str | None = None
    version: str | None = None
    newest_level: int | None = None
    diverged: bool | None = None
    address: str | None = None
    member: str | None = None
    replaces: str | None = None
    access: bool | None = None
    backup_at_ms: int | None = None
    expired_certificates: list[str] = []


class ClusterState(msgspec.Struct, frozen=True):
    """The cluster, as the responding node sees it. `leader` is None if it knows none."""

    cluster: str
    node: str
    term: int
    commit: int
    applied: int
    nodes: list[NodeState]
    leader: str | None = None
    digest: str | None = None
    ready: bool | None = None
    level: int | None = None
    cluster_id: str | None = None
    voters: list[str] = []
    failures_tolerated: int | None = None
    why_not_ready: str | None = None
