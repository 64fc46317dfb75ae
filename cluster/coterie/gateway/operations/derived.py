"""Routes derived from the operations in `api/`.

The fields of a request are those of its command, so most operations need no code of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial, wraps
from operator import attrgetter
from typing import Any, NamedTuple, TypeAlias, get_args, get_type_hints

import msgspec

from coterie.api.contract import URGENT_CALLS
from coterie.api.schema.base import Command, Outcome
from coterie.api.schema.fields import TTL_MS_MAX, TTL_MS_MIN, Name, SessionId
from coterie.api.schema.operations import Operation, without_none
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_id,
    check_name,
    check_session,
    length_ms,
    poll_ms,
    wait_ms,
)
from coterie.gateway.operations.route import Lane, Read, Route, View, Write
from coterie.gateway.replies.derived import response_type, struct_of

Make: TypeAlias = Callable[[ParsedRequest], Command]


def routes(
    tag: str,
    operations: Iterable[Operation],
    views: Mapping[str, View],
    makers: Mapping[str, Make | None] | None = None,
    overrides: Mapping[str, Mapping[str, Any]] | None = None,
) -> tuple[Route, ...]:
    """Return the routes of operations, in their order.

    Args:
        tag: heading in the OpenAPI document.
        views: the functions that create views, by method and path, for the operations that read.
        makers: the constructors of commands that cannot be derived from the request.
        overrides: by method and path, attributes of a route that do not follow from its operation, such as `randomize`.
    """
    made = {
        operation.call: _read(tag, operation, views[operation.call])
        if operation.command is None
        else _write(tag, operation, (makers or {}).get(operation.call))
        for operation in operations
    }
    made |= {call: replace(made[call], **values) for call, values in (overrides or {}).items()}
    return tuple(made.values())


def _read(tag: str, operation: Operation, view: View) -> Read:
    answer, convert = response_type(operation.response)
    if convert is None:
        return Read(**route_fields(tag, operation), answer=answer, view=view)
    return Read(
        **route_fields(tag, operation),
        answer=answer,
        view=lambda context, request: convert(view(context, request)),
    )


def _write(tag: str, operation: Operation, make: Make | None) -> Write:
    command, outcome = operation.command, operation.response
    assert command is not None
    assert outcome is not None
    assert issubclass(outcome, Outcome)
    make = command_maker(command, operation.path) if make is None else make
    if "hold" in command.__struct_fields__:
        make = _checking_hold(make, operation.body.__struct_fields__)
    status, *also = outcome.http_statuses
    answer = None if status == 204 else struct_of(outcome)
    return Write(
        **route_fields(tag, operation),
        answer=answer,
        status=status,
        also=tuple(also),
        command=make,
        renews=command.renews,
        is_urgent=operation.call in URGENT_CALLS,
        lane=Lane.KEEPALIVE if command.is_urgent else Lane.ORDINARY,
    )


def _checking_hold(make: Make, members: tuple[str, ...]) -> Make:
    """Return `make` for an acquire or a release, with the checks of the members that depend on `hold`."""
    is_acquire = "poll" in members
    # A release without a number needs these.
    needed = [] if is_acquire else [one for one in members if one in {"ticket", "token", "locks"}]
    excluded = ["ttl"] if is_acquire else [*needed, "units"]

    @wraps(make)
    def checked(request: ParsedRequest) -> Command:
        body = request.body
        if body.hold is not None:
            for member in excluded:
                if getattr(body, member, None) is not None:
                    problem = "cannot be used together with hold; leave one of them out"
                    raise bad_request(member, problem)
            if is_acquire and body.poll is not None:
                poll_ms(body)
        elif is_acquire and body.poll is not None:
            raise bad_request("poll", "needs hold; give each acquire of the session a new number")
        else:
            for member in needed:
                if getattr(body, member) is None:
                    raise bad_request(member, "is missing; send it, or the number of the hold")
        return make(request)

    return checked


def route_fields(tag: str, operation: Operation) -> dict[str, Any]:
    """Return the attributes that a route has in common with its operation."""
    names = ("method", "path", "summary", "codes", "body", "query", "body_bytes_max")
    return {"tag": tag} | {name: getattr(operation, name) for name in names}


def command_maker(command: type[Command], path: str) -> Make:
    """Return the function that makes a command of a request."""
    hints = get_type_hints(command, include_extras=True)
    fields = msgspec.structs.fields(command)
    public = [field for field in fields if field.name not in command.internal]
    assert fields[: len(public)] == tuple(public), "internal fields come last"
    sources = [_source_of(field, hints[field.name], path) for field in public]
    may_open_session = command.may_open_session
    # Every body has `__class__`. It takes the positions of other values, and makes the result a tuple.
    members = ["__class__" if one.is_in_path else one.member for one in sources]
    read_body, count = attrgetter(*members, "__class__", "__class__"), len(members)
    checked = [(at, one) for at, one in enumerate(sources) if one.check is not None]
    in_path = [(at, one.member, one.check) for at, one in checked if one.is_in_path]
    in_body = [(at, one) for at, one in checked if not one.is_in_path]
    selectors = [at for at, member in enumerate(members) if member in command.selectors]
    wait = members.index("wait") if "wait" in members else None

    def make(request: ParsedRequest) -> Command:
        body = request.body
        values = [*read_body(body)[:count]]
        if may_open_session and (body.session is None or body.ttl is not None):
            values[0], _ = session_or_ttl(body)
        for at in selectors:
            if values[at] is msgspec.UNSET:
                values[at] = None
        for at, member, check in in_path:
            values[at] = check(request.path[member], member)
        for at, source in in_body:
            if values[at] is None and source.default is not msgspec.NODEFAULT:
                values[at] = source.default
            else:
                values[at] = source.check(values[at], source.member)
        if wait is not None:
            values[wait] = wait_ms(request)
        return command(*values)

    make.__annotations__["return"] = command  # Batches need to know it.
    return make


def session_or_ttl(body: Any) -> tuple[str, int | None]:
    """Return `session` and `ttl_ms` of a command that may open a session.

    Raises:
        Problem: the body has both or neither.
    """
    if body.ttl is None:
        if body.session is None:
            problem = 'is missing; send the secret of a session, or a ttl such as "30s"'
            raise bad_request("session", problem)
        return check_session(body.session), None
    if body.session is not None:
        problem = "cannot be used together with session; a keepalive with ttl can extend a session"
        raise bad_request("ttl", problem)
    return "", length_ms(body.ttl, "ttl", TTL_MS_MIN, TTL_MS_MAX)


class _Source(NamedTuple):
    """Where a request has a field of its command, and how to check it."""

    member: str
    is_in_path: bool
    check: Any
    default: Any


def _source_of(field: msgspec.structs.FieldInfo, kind: Any, path: str) -> _Source:
    is_in_path = f"{{{field.name}}}" in path
    member = field.name.removesuffix("_ms")
    kind = without_none(kind)
    check: Callable[[Any, str], Any] | None = None
    if member not in {field.name, "wait"}:
        least_ms, most_ms = kind.__metadata__[0].extra["http_ms"]
        check = partial(length_ms, least_ms=least_ms, most_ms=most_ms)
    elif get_args(SessionId)[1] in get_args(kind):
        check = check_session if is_in_path else None  # `with_ids` checks a secret.
    elif get_args(Name)[1] in get_args(kind):  # A name may have a description of its own.
        check = check_name
    elif is_in_path:
        assert kind.__origin__ is int
        check = check_id
    return _Source(member, is_in_path, check, field.default)
