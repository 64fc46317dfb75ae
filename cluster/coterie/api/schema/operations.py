"""Operations of the HTTP API: method and path, request body, query, response, refusals.

An operation that changes something is declared by its command. The fields of the command are the
names in the path and the fields of the body, and those of the outcome are the response:

    write(
        "POST /v1/semaphores/{name}/acquire",
        AcquireSemaphore,
        SemaphoreGranted,
        SemaphoreNotFound,
        SemaphoreFull,
    )

A field `x_ms` of a command is the duration `x` in the body. If request and command differ in more
than that, the operation declares its body, and the gateway has a function that makes the command.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    NamedTuple,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from coterie.api import limits
from coterie.api.holds import HoldEnded, HoldMismatch, HoldWaiting, Poll
from coterie.api.revocations import Revoke, Revoked, RevokeStatus, TooManyGrants
from coterie.api.schema import durations
from coterie.api.schema.base import (
    SESSION_GONE,
    Command,
    GrantEnded,
    Outcome,
    QueueFull,
    Refusal,
    StaleToken,
    Withdrawn,
)
from coterie.api.schema.fields import DURATION_SCHEMA, TEXT_PATTERN, Duration, Token

PAGE_MAX: Final = 1000
PAGE_DEFAULT: Final = 100
BODY_BYTES_MAX: Final = 64 * 1024
"""Default maximum length of a body; operations can set another one, up to BODY_BYTES_LIMIT."""

BODY_BYTES_LIMIT: Final = 1024 * 1024


class Body(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """Base of all request bodies. An unknown field is an error.

    Attributes:
        independent: its only field, if that is a list in which an invalid item does not make the request invalid.
    """

    independent: ClassVar[str] = ""


class Nothing(Body, frozen=True):
    """An empty body, or `{}`."""


class Query(NamedTuple):
    """A query parameter.

    Attributes:
        parse: raises ValueError with the problem and a valid form.
        is_repeatable: the value is a list.
    """

    name: str
    parse: Callable[[str], Any]
    default: object
    schema: Mapping[str, object]
    meaning: str
    is_required: bool = False
    is_repeatable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One operation.

    Attributes:
        method: HTTP method in capitals.
        path: the URL path, with names in braces; each stands for one segment.
        summary: one sentence.
        command: None for an operation that changes nothing.
        response: an outcome, or the Struct of the body; None for an empty or non-JSON body.
        codes: problem codes beside those that every operation can return.
        body_bytes_max: longer bodies are refused.
    """

    method: str
    path: str
    summary: str
    command: type[Command] | None = None
    response: type[msgspec.Struct] | None = None
    codes: tuple[str, ...] = ()
    body: type[Body] = Nothing
    query: tuple[Query, ...] = ()
    body_bytes_max: int = BODY_BYTES_MAX

    @property
    def call(self) -> str:
        """Method and path: its unique name."""
        return f"{self.method} {self.path}"


def write(
    call: str,
    command: type[Command],
    outcome: type[Outcome],
    *refusals: type[Refusal],
    summary: str | None = None,
    body: type[Body] | None = None,
    query: tuple[Query, ...] = (),
    body_bytes_max: int = BODY_BYTES_MAX,
) -> Operation:
    """Return an operation that changes something.

    Args:
        call: method and path.
        summary: default: the first line of the command's docstring.
        body: default: the fields of the command that are not in the path.
    """
    method, path = call.split(" ")
    if "session" in command.__struct_fields__:
        refusals = (*SESSION_GONE, *refusals)
    if outcome.granted is not Outcome.granted and not command.renews:
        refusals = (*refusals, GrantEnded)
    if command.may_open_session:
        refusals = (*refusals, QueueFull, Revoked)
    if "hold" in command.__struct_fields__:
        refusals = (*refusals, HoldMismatch)
    if _acquires_hold(command):
        refusals = (*refusals, HoldEnded, Revoked)
    if "wait_ms" in command.__struct_fields__:
        query, refusals = (WAIT, *query), (*refusals, Withdrawn)
    codes = [refusal.code for refusal in refusals]
    if _acquires_hold(command):
        codes.append(HoldWaiting.code)
    return Operation(
        method=method,
        path=path,
        summary=summary or (command.__doc__ or "").partition("\n")[0],
        command=command,
        response=outcome,
        codes=tuple(dict.fromkeys(codes)),
        body=_body_of(command, path) if body is None else body,
        query=query,
        body_bytes_max=body_bytes_max,
    )


def revoke(call: str, command: type[Revoke]) -> Operation:
    """Return the operation that revokes grants of an object."""
    return write(call, command, RevokeStatus, StaleToken, TooManyGrants)


def read(
    call: str,
    response: type[msgspec.Struct],
    *refusals: type[Refusal],
    summary: str,
    body: type[Body] = Nothing,
    query: tuple[Query, ...] = (),
) -> Operation:
    """Return an operation that reads the state, with the parameter `consistency`."""
    method, path = call.split(" ")
    return Operation(
        method=method,
        path=path,
        summary=summary,
        response=response,
        codes=tuple(refusal.code for refusal in refusals),
        body=body,
        query=(*query, CONSISTENCY),
    )


def _body_of(command: type[Command], path: str) -> type[Body]:
    hints = get_type_hints(command, include_extras=True)
    fields: list[Any] = []
    for field in msgspec.structs.fields(command):
        name, kind = field.name, hints[field.name]
        if f"{{{name}}}" in path or name in command.internal:
            continue
        if name.endswith("_ms"):
            name, kind = name.removesuffix("_ms"), _duration(kind)
            fields.append((name, kind) if field.required else (name, kind | None, None))
        elif name == "session" and command.may_open_session:
            fields.append((name, kind | None, None))
        elif name in command.selectors:
            fields.append((name, without_none(kind), msgspec.UNSET))
        else:
            fields.append((name, kind) if field.required else (name, kind, field.default))
    if _acquires_hold(command):
        fields.append(("poll", Poll | None, None))
    if not fields:
        return Nothing
    namespace = {"__doc__": command.__doc__, "__module__": command.__module__}
    made: type[Body] = msgspec.defstruct(  # type: ignore[assignment]  # of its bases
        command.__name__, fields, bases=(Body,), namespace=namespace, frozen=True, kw_only=True
    )
    return made


def _acquires_hold(command: type[Command]) -> bool:
    return {"hold", "wait_ms"}.issubset(command.__struct_fields__)


def without_none(kind: Any) -> Any:
    """Return the type of an optional field if it is set."""
    if get_origin(kind) in {Union, UnionType}:
        return next(one for one in get_args(kind) if one is not NoneType)
    return kind


def _duration(kind: Any) -> Any:
    """Return the type of a duration in a body, with the description of the command's field."""
    meta = without_none(kind).__metadata__[0]
    if meta.description is None:
        return Duration
    return Annotated[
        Any, msgspec.Meta(description=meta.description, extra_json_schema=DURATION_SCHEMA)
    ]


class CheckToken(Body, frozen=True):
    """Check whether the grant with this token has neither ended nor been replaced."""

    token: Token


class TokenChecked(msgspec.Struct, frozen=True):
    """`valid`: a current grant has the token. `current_token`: of the newest current grant."""

    valid: bool
    current_token: Token | None


# Query parameters that several operations have.


def _parse_wait(text: str) -> int:
    return durations.ms_of(text, most_ms=limits.WAIT_MS_MAX)


def _parse_limit(text: str) -> int:
    if text.isascii() and text.isdigit() and len(text) < 10 and 1 <= int(text) <= PAGE_MAX:
        return int(text)
    raise ValueError(f'"{text[:40]}" is out of bounds; use a whole number from 1 to {PAGE_MAX}')


def _parse_consistency(text: str) -> bool:
    if text == "linearizable":
        return False
    if text == "stale":
        return True
    raise ValueError(f'"{text[:40]}" is unknown; use linearizable or stale')


def parse_switch(text: str) -> bool:
    """Return the value of `true` or `false`."""
    if text in ("true", "false"):
        return text == "true"
    raise ValueError(f'"{text[:40]}" is unknown; use true or false')


def choice(name: str, values: tuple[str, ...], meaning: str, default: str | None = None) -> Query:
    """Return a parameter with one of some values."""

    def parse(text: str) -> str:
        if text in values:
            return text
        raise ValueError(f'"{text[:40]}" is unknown; use {" or ".join(values)}')

    schema = {"type": "string", "enum": list(values)} | ({"default": default} if default else {})
    return Query(name, parse, default, schema, meaning)


def switch(name: str, meaning: str) -> Query:
    """Return a query parameter that is `true` or `false`, and false by default."""
    return Query(name, parse_switch, False, {"type": "boolean", "default": False}, meaning)


def parse_text(text: str) -> str:
    """Return a text that may be a part of a name.

    Raises:
        ValueError: it is too long, or has a control character.
    """
    if len(text.encode()) > limits.NAME_BYTES_MAX:
        raise ValueError(f"has more than {limits.NAME_BYTES_MAX} bytes")
    if not text.isprintable() and any(ord(c) < 32 or 127 <= ord(c) < 160 for c in text):
        raise ValueError("contains a control character")
    return text


_TEXT_SCHEMA: Final = {
    "type": "string",
    "maxLength": limits.NAME_BYTES_MAX,
    "pattern": TEXT_PATTERN,
}

WAIT: Final = Query(
    "wait",
    _parse_wait,
    None,
    {
        "type": "string",
        "pattern": durations.PATTERN,
        "maxLength": durations.TEXT_MAX,
        "examples": ["30s"],
    },
    "maximum time to wait, up to 1h; default 0",
)
CONSISTENCY: Final = Query(
    "consistency",
    _parse_consistency,
    False,
    {"type": "string", "enum": ["linearizable", "stale"], "default": "linearizable"},
    "linearizable: reflects every acknowledged write; stale: the state of this node",
)
PREFIX: Final = Query("prefix", parse_text, "", _TEXT_SCHEMA, "only names with this prefix")
SEARCH: Final = Query(
    "search",
    lambda text: parse_text(text).lower(),
    "",
    _TEXT_SCHEMA,
    "only results with this text in their name, or in the id, name or meta of a session; ignores case. "
    "A page can be empty and still have `next`",
)
PRINCIPAL: Final = Query(
    "principal",
    parse_text,
    None,
    _TEXT_SCHEMA,
    "only those of this principal. A page can be empty and still have `next`",
)
ENTRIES: Final = Query(
    "entries",
    _parse_limit,
    None,
    {"type": "integer", "minimum": 1, "maximum": PAGE_MAX},
    "maximum number of grants, and of queue entries, in each result",
)
AFTER: Final = Query(
    "after", parse_text, None, _TEXT_SCHEMA, "start after this entry: `next` of the previous page"
)
LIMIT: Final = Query(
    "limit",
    _parse_limit,
    PAGE_DEFAULT,
    {"type": "integer", "minimum": 1, "maximum": PAGE_MAX, "default": PAGE_DEFAULT},
    "maximum number of results",
)
