"""Watching: a stream of events, and pages of events for clients that poll."""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec

from coterie.api.limits import NAME_BYTES_MAX, SESSION_ID_LENGTH_MAX
from coterie.api.primitives import COLLECTIONS
from coterie.api.schema.fields import SESSION_ID_SCHEMA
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

EventFields = Annotated[
    dict[str, Any],
    msgspec.Meta(
        description="index, seq, what, path, kind, name, session, token, and members of the event type"
    ),
]


class EventPage(msgspec.Struct, frozen=True):
    """Events in order. Log entries are complete, so there may be more events than `limit`.

    Pass `next` as `after` to get the next page. `lost`: this node no longer has all events since
    `after`; read the state instead. `more`: there are more events now.
    """

    events: list[EventFields]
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
