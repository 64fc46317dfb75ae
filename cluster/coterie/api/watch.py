"""Watching: a stream of events, and pages of events for clients that poll."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from coterie.api.channel import NodeDraining, SessionExpiring
from coterie.api.limits import NAME_BYTES_MAX, SESSION_ID_LENGTH_MAX
from coterie.api.primitives import COLLECTIONS
from coterie.api.schema.fields import SESSION_ID_SCHEMA, Token
from coterie.api.schema.operations import (
    CONSISTENCY,
    LIMIT,
    Operation,
    Query,
    read,
)

END: Final = "\n"
"""End of every key. Names do not contain it, so a path with it is a prefix of that path only."""

PATH_LENGTH_MAX: Final = 2 * NAME_BYTES_MAX + 40
POSITION_DIGITS_MAX: Final = 18


class WatchEvent(msgspec.Struct, frozen=True, omit_defaults=True):
    """A change of an object. Later versions may add members, and values of `what`.

    `index` is the log position, and `seq` the number of the event in that entry. `what`: such as granted,
    released, lost, revoked, removed, expired, closed or put. `kind`: such as session, lock, semaphore, ticket, tube,
    schedule or task. The members after `token` depend on these two.
    """

    index: int
    seq: int
    what: str
    path: str
    kind: str
    name: str
    session: str | None
    token: Token | None
    ticket: str | None = None
    job: int | None = None
    task: str | None = None
    key: str | None = None
    reason: str | None = None
    force: bool | None = None
    why: str | None = None
    by: str | None = None
    error: str | None = None
    units: int | None = None
    left: int | None = None
    limit: int | None = None
    previous_limit: int | None = None
    for_ms: int | None = None
    due_at_ms: int | None = None
    due_times: int | None = None
    tasks: int | None = None
    added: int | None = None
    updated: int | None = None
    removed: int | None = None
    window_end: int | None = None
    expired_to: int | None = None


class WatchOpened(msgspec.Struct, frozen=True):
    """The watch has the events after the log position `after`. The node is at `applied`."""

    after: int
    applied: int


class WatchResync(msgspec.Struct, frozen=True, rename={"resumes_after": "from"}):
    """The node no longer has the events after `lost_after`; it continues after the position `from`."""

    lost_after: int
    resumes_after: int


class WatchEnded(msgspec.Struct, frozen=True):
    """The node ends the watch; resume it at another node."""

    why: str


MESSAGES: Final[Mapping[str, type[msgspec.Struct]]] = {
    "open": WatchOpened,
    "resync": WatchResync,
    "bye": WatchEnded,
    "*": WatchEvent,
}
"""The data of the messages of a watch, by name. The name of an event is its `what`."""

PUSHES: Final[Mapping[str, type[msgspec.Struct]]] = {
    "expiring": SessionExpiring,
    "draining": NodeDraining,
    **dict.fromkeys(("expired", "closed", "revoked", "removed", "lost"), WatchEvent),
}
"""The data of a channel's pushes with the id 0, by name."""


class EventPage(msgspec.Struct, frozen=True):
    """Events in order. Log entries are complete, so there may be more events than `limit`.

    Pass `next` as `after` to get the next page. `lost`: this node no longer has all events since
    `after`; read the state instead. `more`: there are more events now.
    """

    events: list[WatchEvent]
    next: int
    lost: bool
    more: bool


def _parse_path(text: str) -> str:
    """Return the prefix of keys that a path selects."""
    path = text.removeprefix("/v1")
    if path.startswith("/") and path.endswith("*"):
        return path[:-1]
    root, _, rest = path.partition("/")
    collection, _, name = rest.partition("/")
    if root or collection not in COLLECTIONS.values() or len(path) > PATH_LENGTH_MAX:
        raise ValueError(
            f'"{text[:80]}" is not a path of objects; write /locks/orders for one, /locks/ for all, '
            "or /locks/ord* for a prefix"
        )
    if not name:
        return f"/{collection}/"
    return path if path.endswith("/") else path + END


def _parse_prefix(text: str) -> str:
    prefix = text.removeprefix("/v1")
    if not prefix.startswith("/") or len(prefix) > PATH_LENGTH_MAX:
        raise ValueError(
            f'"{text[:80]}" is not the prefix of a path; write /locks/ or /locks/orders'
        )
    return prefix


def parse_position(text: str) -> int:
    """Return the log position in a text."""
    if text.isascii() and text.isdigit() and len(text) <= POSITION_DIGITS_MAX:
        return int(text)
    raise ValueError(f'"{text[:40]}" is not a position; use the id of an event, a whole number')


def _parse_session(text: str) -> str:
    if not 0 < len(text) <= SESSION_ID_LENGTH_MAX or not text.isprintable():
        raise ValueError("is not a valid session id")
    return text


PATH: Final = Query(
    "path",
    _parse_path,
    (),
    {"type": "string", "maxLength": PATH_LENGTH_MAX, "pattern": "^/"},
    "only events of this object (/locks/orders); with / or * at the end, of all objects with this "
    "prefix; can be repeated",
    is_repeatable=True,
)
PATH_PREFIX: Final = Query(
    "prefix",
    _parse_prefix,
    (),
    {"type": "string", "maxLength": PATH_LENGTH_MAX, "pattern": "^/"},
    "only events of paths with this prefix (/locks/orders); can be repeated",
    is_repeatable=True,
)
SESSION: Final = Query(
    "session",
    _parse_session,
    None,
    SESSION_ID_SCHEMA,
    "only events of this session, such as grants, lost locks, and its end",
)
AFTER: Final = Query(
    "after",
    parse_position,
    None,
    {"type": "string", "pattern": f"^[0-9]{{1,{POSITION_DIGITS_MAX}}}$"},
    "start after this log position; same as the header Last-Event-ID",
)

WATCH = Operation(
    method="GET",
    path="/v1/watch",
    summary="Stream events (server-sent events); `id` is the log position.",
    query=(PATH, PATH_PREFIX, SESSION, AFTER, CONSISTENCY),
)
EVENTS = read(
    "GET /v1/events",
    EventPage,
    query=(PATH, PATH_PREFIX, SESSION, AFTER, LIMIT),
    summary="List the events after a log position, for polling.",
)
OPERATIONS = (WATCH, EVENTS)
