"""Responses and problem documents derived from the classes in `api/`.

The members of a response are the fields of its class that are not `internal`, then its properties.
Named tuples and `array_like` Structs become objects. Bytes beside a field `is_text` are a payload.
A field in `newer` keeps its default, because a node of the earlier version does not send it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import attrgetter
from types import NoneType, UnionType
from typing import Any, NamedTuple, TypeAlias, Union, get_args, get_origin, get_type_hints

import msgspec

from coterie.api.schema.base import Outcome, OutcomeDropped, Refusal, members_of
from coterie.api.schema.fields import OptionalPayload, Payload, Token, payload_of
from coterie.gateway.replies.base import Problem, Reply, Response

Convert: TypeAlias = Callable[[Any], Any]


class ResponseMember(NamedTuple):
    """A member of a response: its type, how to get it from an instance of the class, and its default."""

    type: Any
    get: Convert
    default: Any = msgspec.NODEFAULT


@cache
def _members_of(kind: Any) -> dict[str, ResponseMember]:
    plain, members = get_type_hints(kind), {}
    for name, hint in members_of(kind).items():
        if name == getattr(kind, "flatten", None):
            for inner, member in _members_of(plain[name]).items():
                members[inner] = member._replace(get=_inner_getter(name, member.get))
        elif "is_text" in plain and plain.get(name) in {bytes, bytes | None}:
            payload = Payload if plain[name] is bytes else OptionalPayload
            members[name] = ResponseMember(payload, _payload_getter(name))
        else:
            members[name] = _member(name, hint)
    newer = getattr(kind, "newer", ())
    for one in msgspec.structs.fields(kind) if newer else ():
        if one.name in newer and one.name in members:
            members[one.name] = members[one.name]._replace(default=one.default)
    # Members that can be absent have a default, so they must be last.
    return dict(sorted(members.items(), key=lambda item: _can_be_absent(item[1])))


def _can_be_absent(member: ResponseMember) -> bool:
    return member.default is not msgspec.NODEFAULT


def _payload_getter(name: str) -> Convert:
    return lambda one: payload_of(getattr(one, name), one.is_text)


def _inner_getter(name: str, get: Convert) -> Convert:
    return lambda one: get(getattr(one, name))


def _member(name: str, kind: Any) -> ResponseMember:
    get = attrgetter(name)
    shown, convert = response_type(kind)
    default = msgspec.UNSET if msgspec.UnsetType in get_args(shown) else msgspec.NODEFAULT
    return ResponseMember(shown, get if convert is None else lambda one: convert(get(one)), default)


def response_type(kind: Any) -> tuple[Any, Convert | None]:
    """Return the type that stands for `kind` in a response, and what converts a value to it.

    The second is None if values need no conversion.
    """
    origin, args = get_origin(kind), get_args(kind)
    if origin in {tuple, list}:
        item, convert = response_type(args[0])
        if convert is None:
            return kind, None
        return list[item], _convert_each(convert)  # type: ignore[valid-type]  # made at run time
    if origin in {Union, UnionType} and len(args) == 2 and args[1] is NoneType:
        item, convert = response_type(args[0])
        return (kind, None) if convert is None else (item | None, _convert_optional(convert))
    if hasattr(kind, "__struct_fields__") or hasattr(kind, "_fields"):
        struct = struct_of(kind)
        return struct, None if struct is kind else converter(kind)
    return kind, None


def _convert_each(convert: Convert) -> Convert:
    return lambda values: [convert(value) for value in values]


def _convert_optional(convert: Convert) -> Convert:
    return lambda value: None if value is None else convert(value)


@cache
def struct_of(kind: Any, *others: type[Refusal]) -> Any:
    """Return the Struct of a response, or of the members that a refusal adds to its problem.

    Args:
        others: refusals with the same code. Members that only these have are optional.
    """
    members = _members_of(kind)
    config: Any = getattr(kind, "__struct_config__", None)
    is_object = bool(config) and not config.array_like
    if is_object and _is_plain(members) and members.keys() == {*kind.__struct_fields__}:
        return kind  # It is the response already.
    fields: dict[str, Any] = {name: (member.type,) for name, member in members.items()}
    if is_object and config.omit_defaults:
        for one in msgspec.structs.fields(kind):
            fields[one.name] += () if one.required else (one.default,)
    for name, member in members.items():
        if _can_be_absent(member):
            fields[name] = member.type, member.default
    for other in others:
        for name, member in _members_of(other).items():
            fields.setdefault(name, (member.type | msgspec.UnsetType, msgspec.UNSET))
    return msgspec.defstruct(
        kind.__name__,
        [(name, *field) for name, field in fields.items()],
        namespace={"__doc__": kind.__doc__, "__module__": kind.__module__},
        frozen=True,
        gc=False,
        omit_defaults=is_object and config.omit_defaults,
    )


def converter(kind: type) -> Convert:
    """Return the function that makes the Struct of a response from an instance of the class."""
    struct, members = struct_of(kind), _members_of(kind)
    if _is_plain(members) and len(members) > 1:
        values = attrgetter(*members)  # One call, which returns a tuple.
        return lambda one: struct(*values(one))
    getters = [member.get for member in members.values()]
    if len(getters) == 1:
        [get] = getters
        return lambda one: struct(get(one))
    return lambda one: struct(*[get(one) for get in getters])


def _is_plain(members: dict[str, ResponseMember]) -> bool:
    return all(isinstance(member.get, attrgetter) for member in members.values())


def reply_of(outcome: type[Outcome]) -> Reply:
    """Return the function that makes the response of an outcome, or raises its problem."""
    if issubclass(outcome, Refusal):
        return _refuse
    if outcome.http_statuses == (204,):
        return lambda _: Response(204)
    convert, token = converter(outcome), _members_of(outcome).get("token")
    token_of = token.get if token is not None and token.type == Token else None
    if len(outcome.http_statuses) == 1 and outcome.location is Outcome.location:
        status = outcome.http_statuses[0]
        return lambda one: Response(status, convert(one), token_of(one) if token_of else None)

    def respond(one: Any) -> Response:
        token = token_of(one) if token_of else None
        return Response(one.http_status, convert(one), token, one.location)

    return respond


def _refuse(refusal: Refusal) -> Response:
    raise problem_of(refusal)


def problem_of(refusal: Refusal) -> Problem:
    """Return the problem document of a refusal."""
    # Unlike after other timeouts, a repeat cannot help.
    retryable = False if type(refusal) is OutcomeDropped else None
    return Problem(refusal.code, refusal.detail(), refusal.reason(), retryable=retryable)
