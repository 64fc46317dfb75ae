"""Views that most primitives have: one object, a page of objects, the check of a token.

`primitive` is the name of an attribute of the state machine, such as `locks`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

import msgspec

from coterie.api.base import NotFound
from coterie.api.operations import TokenChecked
from coterie.gateway.paging import named, prefixes_of, scan
from coterie.gateway.replies.derived import problem_of
from coterie.gateway.requests import ParsedRequest, check_name
from coterie.gateway.routes import ReadContext, View
from coterie.machine import names


def one(primitive: str, missing: Callable[[str], NotFound] | None = None) -> View:
    """Return the view of the object whose name is in the path.

    Args:
        missing: the refusal for an unknown name; None if every name is valid.
    """

    def show(context: ReadContext, request: ParsedRequest) -> Any:
        [(field, text)] = request.path.items()
        name = check_name(text, field)
        found = getattr(context.machine, primitive).view(name, context.now_ms)
        if found is None and missing is not None:
            raise problem_of(missing(name))
        return found

    return show


def page_of(
    primitive: str,
    page: type[msgspec.Struct],
    key: Callable[[Any], str],
    weight: Callable[[Any], int] = lambda _: 1,
    sessions: Callable[[Any], Iterable[str | None]] | None = None,
) -> View:
    """Return the view of a page of objects, by name.

    Args:
        page: Struct with the objects, and the name after which the next page starts.
        key: returns the name of an object.
        weight: returns the number of entries in an object; see `paging.page`.
        sessions: returns the holders and waiters of an object, if the operation has the parameter `search`.
    """

    def show(context: ReadContext, request: ParsedRequest) -> Any:
        objects = getattr(context.machine, primitive)
        query = request.query
        if sessions is None or not query["search"]:
            return page(*named(objects, context.now_ms, query, key=key, weight=weight))
        matches = matcher(context, request)
        views = (
            objects.view(name, context.now_ms)
            for prefix in prefixes_of(query)
            for name in names.page(objects.names, prefix, query["after"], len(objects.names))
        )
        candidates = (
            (key(view), weight(view), view if matches(key(view), sessions(view)) else None)
            for view in views
            if view is not None
        )
        return page(*scan(candidates, lambda view: view, limit=query["limit"], weight=weight))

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
        objects = getattr(context.machine, primitive)
        return TokenChecked(*objects.check(check_name(name, field), request.body.token))

    return check
