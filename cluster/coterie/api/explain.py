"""Explanations: which sessions block a session, since when, and what would help."""

from __future__ import annotations

from typing import Final

import msgspec

from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.primitives import COLLECTIONS
from coterie.api.schema.base import SESSION_GONE
from coterie.api.schema.fields import SESSION_ID_SCHEMA, TEXT_PATTERN, Ms, Token
from coterie.api.schema.operations import (
    Query,
    read,
)

PATH_LENGTH_MAX: Final = NAME_BYTES_MAX + 20
_KINDS: Final = {
    collection: kind
    for kind, collection in COLLECTIONS.items()
    if kind not in {"session", "schedule"}
}


class BlockerView(msgspec.Struct, frozen=True, omit_defaults=True):
    """A holder, or a waiter that is ahead. `session` is null for clients without a session.

    `since_ms_ago`: time since its grant, or since it waits. `session_expires_in_ms`: time until its
    session expires unless it is renewed. `note`: what a holder holds it for.
    """

    session: str | None
    token: Token | None
    position: int | None
    since_ms_ago: Ms
    session_expires_in_ms: Ms | None
    note: str | None = None


class ExplainedWait(msgspec.Struct, frozen=True):
    """An object that the session wants, and what blocks it.

    `holds`: the session already holds it, or a part of it. `granted_when`: `now` if a request would be
    granted; `all_gone` after all blockers have left; `some_gone` after some holders have left; `later`
    if something else has to happen first (a job is put, a pause ends, a limit is raised); `never` if the
    object does not exist. `advice` has the details.
    `free_in_ms`: time until all holders have expired if none of their sessions is renewed; null if this
    is unknown.
    """

    want: str
    kind: str
    name: str
    waits: bool
    holds: bool
    position: int
    waited_ms: Ms | None
    wait_ends_in_ms: Ms | None
    holders: list[BlockerView]
    ahead: list[BlockerView]
    shown_all: bool
    granted_when: str
    free_in_ms: Ms | None
    advice: str


class DeadlockStep(msgspec.Struct, frozen=True):
    """`session` waits for `want`, and `blocked_by` holds it or waits ahead.

    The name in `want` is … if the client may not read it.
    """

    session: str
    want: str
    blocked_by: str


class Deadlock(msgspec.Struct, frozen=True):
    """Sessions that wait for each other.

    `likely`: all sessions that could release the objects are waiting. Only another thread of one of
    them can still release something.
    """

    likely: bool
    sessions: list[str]
    circle: list[DeadlockStep]
    advice: str


class Explained(msgspec.Struct, frozen=True):
    """What the session waits for, or the requested object, and a deadlock if there is one.

    `looked_at`: number of sessions examined for deadlocks; `complete`: no limit was reached.
    """

    session: str
    wants: list[ExplainedWait]
    deadlock: Deadlock | None
    looked_at: int
    complete: bool


class Deadlocks(msgspec.Struct, frozen=True):
    """Cycles of waiting sessions. `complete`: the search reached no limit."""

    deadlocks: list[Deadlock]
    complete: bool


def _parse_want(text: str) -> tuple[str, str]:
    """Return kind and name of the object at a path."""
    root, _, rest = text.removeprefix("/v1").partition("/")
    collection, _, name = rest.partition("/")
    if root or collection not in _KINDS or not name:
        wanted = ", ".join(f"/{each}/…" for each in _KINDS)
        raise ValueError(f'"{text[:80]}" is not the path of an object; use one of {wanted}')
    if len(name.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"has a name of more than {NAME_BYTES_MAX} bytes")
    return _KINDS[collection], name


SESSION: Final = Query("session", str, None, SESSION_ID_SCHEMA, "the session to explain", True)
WANT: Final = Query(
    "want",
    _parse_want,
    None,
    {
        "type": "string",
        "maxLength": PATH_LENGTH_MAX,
        "pattern": TEXT_PATTERN,
        "examples": ["/locks/orders"],
    },
    "only this object, even if the session does not wait for it: /locks/…, /semaphores/…, …",
)

OPERATIONS = (
    read(
        "GET /v1/explain",
        Explained,
        *SESSION_GONE,
        query=(SESSION, WANT),
        summary="Explain why a session waits: the holders, the waiters ahead, and deadlocks.",
    ),
    read("GET /v1/deadlocks", Deadlocks, summary="List the sessions that wait for each other."),
)
