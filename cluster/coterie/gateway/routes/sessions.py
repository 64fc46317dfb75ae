"""Sessions over HTTP: opening, and reading the state. The rest follows from `api/sessions.py`."""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from coterie.api.schema.fields import TTL_MS_MAX, TTL_MS_MIN
from coterie.api.sessions import (
    OPERATIONS,
    KeepAliveMany,
    OpenSession,
    SessionPage,
    SessionView,
)
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import scan
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    check_session,
    length_ms,
    meta_json,
)
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.replies.derived import problem_of
from coterie.machine.kernel.sessions import Session

_AFTER: Final = re.compile(r"([0-9]{1,20})-([0-9]{1,20})")


def open_session(request: ParsedRequest) -> OpenSession:
    """Return the command, without its nonce."""
    body = request.body
    return OpenSession(
        nonce="",
        ttl_ms=length_ms(body.ttl, "ttl", TTL_MS_MIN, TTL_MS_MAX),
        name=None if body.name is None else check_name(body.name, "name"),
        meta=meta_json(body.meta),
    )


def keep_alive_many(request: ParsedRequest) -> KeepAliveMany:
    """Return the command."""
    return KeepAliveMany(tuple(request.body.sessions))


def show(context: ReadContext, request: ParsedRequest) -> SessionView:
    """Return one session."""
    session = check_session(request.path["session"])
    after = _AFTER.fullmatch(request.query["after"] or "0-0")
    if after is None:
        raise bad_request("after", "is not a valid position; use `next` of the previous page")
    found = context.machine.sessions.owner(session)
    if found is None:
        raise problem_of(context.machine.sessions.refusal(session))
    return _view(context, request, found, (int(after[1]), int(after[2])))


def show_all(context: ReadContext, request: ParsedRequest) -> SessionPage:
    """Return a page of sessions."""
    sessions, after = context.machine.sessions, request.query["after"]
    if after is not None and not sessions.existed(after):
        raise bad_request("after", "is not a valid session id; use `next` of the previous page")
    text, ids, principal = (request.query[name] for name in ("search", "ids", "principal"))
    found, following = scan(
        (
            (
                session.id,
                1 + len(session.meta or b"") // 512,
                session
                if principal in {None, session.principal} and session.matches(text)
                else None,
            )
            for session in sessions.after(after, ids)
        ),
        lambda session: _view(context, request, session),
        limit=request.query["limit"],
        weight=lambda view: 1 + len(view.holds) + len(view.waits),
    )
    return SessionPage(found, following)


def _view(
    context: ReadContext, request: ParsedRequest, session: Session, after: tuple[int, int] = (0, 0)
) -> SessionView:
    """Return the state of a session, with its last renewal and the units that it holds of each semaphore."""
    view = context.machine.sessions.view_of(
        session, context.now_ms, *after, request.query["entries"]
    )
    semaphores = context.machine.semaphores
    holds = [
        replace(hold, units=semaphores.units(hold.name, hold.token))
        if hold.kind == semaphores.kind
        else hold
        for hold in view.holds
    ]
    holds = [
        replace(one, token=0) if one.kind == context.machine.jobs.kind else one for one in holds
    ]
    if not session.renewed_for_ms:
        return replace(view, holds=holds)
    ago_ms = context.machine.core.outages.age_ms(session.renewed_ms, context.now_ms)
    return replace(view, holds=holds, renewed_ms_ago=ago_ms, renewed_for_ms=session.renewed_for_ms)


ROUTES = routes(
    "sessions",
    OPERATIONS,
    {"GET /v1/sessions/{session}": show, "GET /v1/sessions": show_all},
    makers={
        "POST /v1/sessions": open_session,
        "POST /v1/sessions/keepalive": keep_alive_many,
    },
)
