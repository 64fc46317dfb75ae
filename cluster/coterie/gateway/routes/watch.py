"""Watching over HTTP: server-sent events, and pages of events for clients that poll.

Standard: WHATWG HTML, section 9.2 (server-sent events).
"""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec

from coterie.api.limits import NAME_BYTES_MAX, SESSION_ID_LENGTH_MAX
from coterie.api.primitives import COLLECTIONS
from coterie.api.schema.fields import SESSION_ID_SCHEMA
from coterie.api.schema.operations import LIMIT, Query
from coterie.gateway.auth.principals import ANYBODY
from coterie.gateway.events.matching import END, Filter, event_fields, keys_of
from coterie.gateway.operations.parsing import ParsedRequest, bad_request
from coterie.gateway.operations.route import Read, ReadContext, Route, Stream, read_query

PATH_LENGTH_MAX: Final = 2 * NAME_BYTES_MAX + 40
POSITION_DIGITS_MAX: Final = 18
LOOKED_AT_MAX: Final = 20_000
"""Maximum number of events to examine for one page."""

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


def wanted(request: ParsedRequest) -> Filter:
    """Return the filter of a request."""
    query, reader = request.query, None if request.principal is ANYBODY else request.principal
    return Filter((*query["path"], *query["prefix"]), query["session"], reader)


def position(request: ParsedRequest, last_event_id: str | None) -> int | None:
    """Return the position after which the stream starts; None: now.

    Args:
        last_event_id: the header. Browsers send it when they reconnect, so it is newer than `after`.

    Raises:
        Problem: the position is not valid.
    """
    if last_event_id:
        try:
            return _parse_position(last_event_id)
        except ValueError as error:
            raise bad_request("Last-Event-ID", str(error)) from None
    after: int | None = request.query["after"]
    return after


def page(context: ReadContext, request: ParsedRequest) -> EventPage:
    """Return a page of stored events."""
    machine, filter_, limit = context.machine, wanted(request), request.query["limit"]
    history, after = machine.history, request.query["after"]
    is_lost = after is not None and after + 1 < history.first
    at = max(after or 0, history.first - 1)
    if at > machine.index:
        # The client has read events of a node that was ahead of this one.
        return EventPage([], at, False, False)
    events: list[dict[str, Any]] = []
    looked_at = 0
    for index, found in history.after(at):
        if len(events) >= limit or looked_at >= LOOKED_AT_MAX:
            return EventPage(events, at, is_lost, True)
        looked_at += len(found)
        events += [
            event_fields(index, seq, event)
            for seq, event in enumerate(found)
            if filter_.wants(event, keys_of(event))
            and (filter_.reader is None or filter_.reader.may_see(event))
        ]
        at = index
    return EventPage(events, machine.index, is_lost, False)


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


def _parse_position(text: str) -> int:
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
    _parse_position,
    None,
    {"type": "string", "pattern": f"^[0-9]{{1,{POSITION_DIGITS_MAX}}}$"},
    "start after this log position; same as the header Last-Event-ID",
)

ROUTES: tuple[Route, ...] = (
    Stream(
        method="GET",
        path="/v1/watch",
        summary="Stream events (server-sent events); `id` is the log position.",
        tag="watch",
        query=read_query(PATH, PATH_PREFIX, SESSION, AFTER),
        wanted=wanted,
        position=position,
    ),
    Read(
        method="GET",
        path="/v1/events",
        summary="List the events after a log position, for polling.",
        tag="watch",
        answer=EventPage,
        query=read_query(PATH, PATH_PREFIX, SESSION, AFTER, LIMIT),
        view=page,
    ),
)
