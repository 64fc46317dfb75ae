"""Views that most primitives have: one object, a page of objects, the check of a token.

`primitive` is the name of an attribute of the state machine, such as `locks` or `access.roles`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from operator import attrgetter
from typing import Any

import msgspec

from coterie.api.schema.base import NotFound
from coterie.api.schema.operations import TokenChecked
from coterie.gateway.operations.paging import page, requested, scan
from coterie.gateway.operations.parsing import ParsedRequest, check_name
from coterie.gateway.operations.route import ReadContext, View
from coterie.gateway.replies.derived import problem_of


def name_in(request: ParsedRequest, field: str) -> str:
    """Return a name in the path, after checking it."""
    return check_name(request.path[field], field)


def one(primitive: str, missing: Callable[[str], NotFound] | None = None) -> View:
    """Return the view of the object whose name is in the path.

    Args:
        missing: the refusal for an unknown name; None if every name is valid.
    """

    def show(context: ReadContext, request: ParsedRequest) -> Any:
        [(field, text)] = request.path.items()
        name = check_name(text, field)
        found = attrgetter(primitive)(context.machine).view(name, context.now_ms)
        if found is None and missing is not None:
            raise problem_of(missing(name))
        return found

    return show


def page_of(
    primitive: str,
    response: type[msgspec.Struct],
    sessions: Callable[[Any], Sequence[str | None]] = lambda _: (),
) -> View:
    """Return the view of a page of objects, by name.

    Args:
        response: Struct with the objects, and the name after which the next page starts.
        sessions: returns the session of each holder and waiter of an object.
    """

    def weight(view: Any) -> int:
        return 1 + len(sessions(view))

    def show(context: ReadContext, request: ParsedRequest) -> Any:
        objects, query = attrgetter(primitive)(context.machine), request.query
        views = (
            (name, objects.view(name, context.now_ms)) for name in requested(objects.names, query)
        )
        if not query.get("search"):
            return response(*page(views, query["limit"], weight))
        matches = matcher(context, request)
        candidates = (
            (name, weight(view), view if matches(name, sessions(view)) else None)
            for name, view in views
        )
        return response(*scan(candidates, lambda view: view, limit=query["limit"], weight=weight))

    return show


def matcher(
    context: ReadContext, request: ParsedRequest
) -> Callable[[str, Iterable[str | None]], bool]:
    """Return the check whether the name of an object, or one of its sessions, has the searched text."""
    text, may_read = request.query["search"], reads_sessions(request)

    @cache
    def is_wanted(id: str) -> bool:
        session = context.machine.sessions.owner(id) if may_read else None
        return text in id.lower() if session is None else session.matches(text)

    return lambda name, ids: text in name.lower() or any(map(is_wanted, filter(None, ids)))


def reads_sessions(request: ParsedRequest) -> bool:
    """Return whether the client may know more about all sessions than their ids."""
    return request.principal.may("read", "sessions", "")


def token_check(primitive: str) -> View:
    """Return the view that compares a token with the current grants of an object."""

    def check(context: ReadContext, request: ParsedRequest) -> TokenChecked:
        [(field, name)] = request.path.items()
        objects = attrgetter(primitive)(context.machine)
        return TokenChecked(*objects.check(check_name(name, field), request.body.token))

    return check
