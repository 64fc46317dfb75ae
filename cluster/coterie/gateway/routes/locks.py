"""Locks over HTTP: requests for several locks, and reading. The rest follows from `api/locks.py`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice, starmap
from typing import Final

from msgspec.structs import replace

from coterie.api import limits
from coterie.api.locks import (
    EXPLAINED_MAX,
    OPERATIONS,
    AcquireLocks,
    HeldLock,
    LockHistory,
    LockPage,
    LockView,
    ReleaseLocks,
    WantedLock,
)
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import prefixes_of, scan
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    check_session,
    wait_ms,
    wall_ms,
)
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import matcher, name_in, reads_sessions, token_check
from coterie.gateway.routes.explain import advice_for
from coterie.machine.primitives.locks.records import KIND, Lock

_ADVICE_WEIGHT: Final = 100
_POSITION: Final = re.compile("([0-9]{1,5}):(.*)")


def acquire_several(request: ParsedRequest) -> AcquireLocks:
    """Return the command, with the locks in order of name: equal requests are equal commands."""
    body = request.body
    shared = [lock.mode == "shared" for lock in body.locks]
    return AcquireLocks(
        session=check_session(body.session),
        locks=tuple(sorted(zip(_names(body.locks), shared, strict=True))),
        priority=body.priority,
        wait_ms=wait_ms(request),
        hold=body.hold,
    )


def release_several(request: ParsedRequest) -> ReleaseLocks:
    """Return the command, with the locks in order of name."""
    body = request.body
    locks = body.locks or ()
    tokens = [lock.token for lock in locks]
    return ReleaseLocks(
        session=check_session(body.session),
        locks=tuple(sorted(zip(_names(locks), tokens, strict=True))),
        hold=body.hold,
    )


def _names(locks: Sequence[WantedLock | HeldLock]) -> Iterator[str]:
    """Return the names, and refuse repeated ones."""
    names: dict[str, int] = {}
    for index, lock in enumerate(locks):
        field = f"locks[{index}].name"
        first = names.setdefault(check_name(lock.name, field), index)
        if first != index:
            raise bad_request(field, f"is the same as locks[{first}].name; name each lock once")
        yield lock.name


def show(context: ReadContext, request: ParsedRequest) -> LockView:
    """Return one lock."""
    return _view(context, request, name_in(request, "name"))


def show_all(context: ReadContext, request: ParsedRequest) -> LockPage:
    """Return a page of locks."""
    matches = matcher(context, request)

    def check(key: str, lock: Lock | None) -> tuple[str, int, Lock | None]:
        if lock is None or not request.query["search"]:
            return key, 1, lock
        ids = [grant.session for grant in islice(lock.holders.values(), limits.SHOWN_MAX)]
        ids += [entry.session for _, _, entry in lock.queue]
        return key, len(ids), lock if matches(lock.name, ids) else None

    found, following = scan(
        starmap(check, _in_order(context, request)),
        lambda lock: _view(context, request, lock.name),
        limit=request.query["limit"],
        weight=_weight,
    )
    return LockPage(found, following)


def show_history(context: ReadContext, request: ParsedRequest) -> LockHistory:
    """Return a page of the grants of the lock in the path, or of all locks."""
    machine, query = context.machine, request.query
    names = name_in(request, "name") if request.path else prefixes_of(request.query)
    from_ms = 0 if query["since"] is None else wall_ms(query["since"], "since")
    to_ms = limits.WALL_MS_MAX if query["until"] is None else wall_ms(query["until"], "until")
    below = machine.tokens.last + 1 if query["after"] is None else query["after"]
    page = machine.locks.queries.grants(names, from_ms, to_ms, below, query["limit"])
    if reads_sessions(request):
        return page
    return replace(page, grants=[replace(grant, session_name=None) for grant in page.grants])


def _in_order(context: ReadContext, request: ParsedRequest) -> Iterator[tuple[str, Lock | None]]:
    """Iterate over positions and locks. None stands for a lock that came earlier."""
    queries, after = context.machine.locks.queries, request.query["after"]
    prefixes = prefixes_of(request.query)
    if request.query["order"] == "name":
        yield from ((lock.name, lock) for lock in queries.by_name(prefixes, after))
        return
    position = _POSITION.fullmatch(after or f"{limits.WAITERS_PER_LOCK_MAX}:")
    if position is None:
        raise bad_request("after", "is not a valid position; use `next` of the previous page")
    length, name = int(position[1]), position[2]
    for lock in queries.by_queue(prefixes, length, name):
        yield f"{len(lock.queue)}:{lock.name}", lock
    for lock in queries.by_name(prefixes, None if length else name):
        yield f"0:{lock.name}", None if lock.queue else lock


def _view(context: ReadContext, request: ParsedRequest, name: str) -> LockView:
    view = context.machine.locks.view(name, context.now_ms, request.query["entries"])
    if request.query["explain"] and reads_sessions(request):
        view.waiters[:EXPLAINED_MAX] = [
            replace(waiter, advice=advice_for(context, waiter.session, KIND, name))
            for waiter in view.waiters[:EXPLAINED_MAX]
        ]
    return view


def _weight(view: LockView) -> int:
    return len(view.holders) + sum(_ADVICE_WEIGHT if one.advice else 1 for one in view.waiters)


ROUTES = routes(
    "locks",
    OPERATIONS,
    {
        "POST /v1/locks/{name}/check": token_check("locks"),
        "GET /v1/locks/{name}": show,
        "GET /v1/locks": show_all,
        "GET /v1/locks/{name}/history": show_history,
        "GET /v1/lock-history": show_history,
    },
    makers={
        "POST /v1/locks/acquire": acquire_several,
        "POST /v1/locks/release": release_several,
    },
)
