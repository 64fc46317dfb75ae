"""Watching over HTTP: server-sent events, and pages of events for clients that poll.

Standard: WHATWG HTML, section 9.2 (server-sent events).
"""

from __future__ import annotations

from typing import Final, cast

from coterie.api.watch import EVENTS, WATCH, EventPage, WatchEvent, parse_position
from coterie.gateway.credentials.principals import ANYBODY
from coterie.gateway.events.matching import Filter, event_fields
from coterie.gateway.operations.derived import route_fields
from coterie.gateway.operations.parsing import ParsedRequest, bad_request
from coterie.gateway.operations.route import Read, ReadContext, Route, Stream

LOOKED_AT_MAX: Final = 20_000
"""Maximum number of events to examine for one page."""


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
            return parse_position(last_event_id)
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
    events: list[WatchEvent] = []
    looked_at = 0
    for index, found in history.after(at):
        if len(events) >= limit or looked_at >= LOOKED_AT_MAX:
            return EventPage(events, at, is_lost, True)
        looked_at += len(found)
        events += [
            cast(WatchEvent, event_fields(index, seq, event))
            for seq, event in enumerate(found)
            if filter_.shows(event)
        ]
        at = index
    return EventPage(events, machine.index, is_lost, False)


ROUTES: tuple[Route, ...] = (
    Stream(**route_fields("watch", WATCH), wanted=wanted, position=position),
    Read(**route_fields("watch", EVENTS), answer=EventPage, view=page),
)
