"""Log entries: a time, and the requests that one entry contains."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from coterie.api.limits import KEY_MIN_AGE_MS
from coterie.api.schema.base import Command, Outcome


class Origin(NamedTuple):
    """The node that numbered a request, and the number of the node's start."""

    node: str
    boot: int


class RequestId(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """Id of a request in the cluster. Repeats have the same id, and take effect once."""

    node: str
    boot: int
    seq: int


class LogRequest(msgspec.Struct, frozen=True, gc=False):
    """One command in an entry.

    Attributes:
        seq: number within its origin, from 1.
        command: None if this version cannot decode it; it is refused.
        key: Idempotency-Key of the client, if any.
        fingerprint: digest of the client's request, to detect reused keys.
        applied: log position of the node when it accepted the request.
        principal: name of the client; empty if access control is off.
    """

    seq: int
    command: Command | None
    key: str | None = None
    fingerprint: bytes | None = None
    applied: int = 0
    principal: str = ""


class Group(msgspec.Struct, frozen=True):
    """The requests of one origin in one entry.

    Attributes:
        ack: for all requests with smaller numbers, the origin has received the outcome, or knows that
            they wait. Their outcomes can be dropped.
        requests: the requests, in order of their numbers.
        delivered: log position up to which the origin has received the outcomes of waiting requests.
    """

    origin: Origin
    ack: int
    requests: tuple[LogRequest, ...]
    delivered: int = 0


class LogEntry(msgspec.Struct, frozen=True):
    """One log entry. An entry without commands only advances the time.

    Attributes:
        now_ms: cluster time in ms. The state machine uses the maximum of it and its own time.
        wall_ms: wall clock of the leader in ms since 1970, for schedules and dates.
        groups: requests by origin, in the order the leader received them.
        memory_quota: bytes for the state; 0 if there is no limit. See `accounts.py`.
        key_min_age_ms: the leader's setting for the minimum age of Idempotency-Keys. See `keys.py`.
    """

    now_ms: int
    wall_ms: int
    groups: tuple[Group, ...] = ()
    memory_quota: int = 0
    key_min_age_ms: int = KEY_MIN_AGE_MS


class RequestOutcome(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Outcome of one request. `Queued` is followed by the final outcome in a later entry."""

    request: RequestId
    outcome: Outcome
