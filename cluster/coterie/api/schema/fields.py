"""Types of fields in commands, outcomes, and HTTP bodies, with their limits and descriptions.

A description is shown in the OpenAPI document and by `coterie … --help`.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.schema import durations

# JSON Schema can limit the characters of a name, but not its bytes.
TEXT_PATTERN: Final = "^[^\\u0000-\\u001f\\u007f-\\u009f]*$"

NAME_SCHEMA: Final = {
    "type": "string",
    "minLength": 1,
    "maxLength": limits.NAME_BYTES_MAX,
    "pattern": TEXT_PATTERN,
}
SESSION_ID_SCHEMA: Final = {**NAME_SCHEMA, "maxLength": limits.SESSION_ID_LENGTH_MAX}

Owner = (
    Annotated[str, Meta(description="its owner; absent if access control was off at its creation")]
    | msgspec.UnsetType
)
"""The principal in the view of an object."""

Name = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=limits.NAME_BYTES_MAX,
        description="1..200 bytes of UTF-8 without control characters",
        extra_json_schema={"pattern": TEXT_PATTERN},
    ),
]
Note = Annotated[Name, Meta(description='what it is held for, such as "deploy 812"; others see it')]
SessionId = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=limits.SESSION_ID_LENGTH_MAX,
        description="the secret of the session: `session` in the response that opened it",
        extra_json_schema={"pattern": TEXT_PATTERN},
    ),
]
"""The id in a command, and the secret in a request; see `gateway/operations/session_secrets.py`."""

PublicId = Annotated[str, Meta(description="public id of the session, for paths and queries")]
SecretOrId = Annotated[
    str, Meta(description="the secret of the session if this request has opened it, else its id")
]
Token = Annotated[int, Meta(ge=0, le=2**62, description="fencing token of the grant")]
Count = Annotated[int, Meta(ge=0, le=2**62)]
Priority = Annotated[
    int, Meta(ge=-(2**31), le=2**32 - 1, description="smaller numbers are served first")
]
Ms = Annotated[int, Meta(description="milliseconds")]
WallMs = Annotated[int, Meta(ge=0, le=limits.WALL_MS_MAX)]
"""Milliseconds since 1970."""


LengthMs = Annotated[int, Meta(ge=0, le=limits.LENGTH_MS_MAX)]
WaitMs = Annotated[
    int,
    Meta(
        ge=0,
        le=limits.LENGTH_MS_MAX,
        description="maximum time to wait; default: do not wait",
        extra={"http_ms": (0, limits.WAIT_MS_MAX)},
    ),
]
"""A field `x_ms` of a command is the duration `x` in the HTTP body; `http_ms` are its limits there."""

TTL_MS_MIN: Final = 100
TTL_MS_MAX: Final = 30 * 86_400_000
"""Limits of the TTL of a session in the HTTP API."""

_OWN_TTL: Final = (
    "instead of a session: open one with this TTL, which counts from the grant; it ends with the "
    "release"
)
OwnTtlMs = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.LENGTH_MS_MAX,
        description=_OWN_TTL,
        extra={"http_ms": (TTL_MS_MIN, TTL_MS_MAX)},
    ),
]

# Numbers of seconds are accepted too. The document declares only text, because clients that are
# generated from a union of types do not compile in several languages.
DURATION_SCHEMA: Final = {
    "type": "string",
    "pattern": durations.PATTERN,
    "maxLength": durations.TEXT_MAX,
    "examples": ["30s"],
}


def length_of(meaning: str) -> Meta:
    """Return the description and the schema of a duration."""
    return Meta(description=meaning, extra_json_schema=DURATION_SCHEMA)


Duration = Annotated[
    Any, length_of('"250ms", "30s", "1h30m", "2d" or "PT30S"; without a unit, seconds')
]
Wait = Annotated[Any, length_of("maximum time to wait; default: do not wait")]
OwnTtl = Annotated[Any, length_of(_OWN_TTL)]
WallTime = Annotated[
    Any,
    Meta(
        description='a time with its zone, as in "2026-03-01T08:00:00Z"',
        extra_json_schema={"type": "string", "format": "date-time"},
    ),
]
Payload = Annotated[
    Any,
    Meta(description='text, {"base64": "…"} for bytes (in CBOR also a byte string), or other JSON'),
]
"""Any JSON value, without a type: clients that are generated from a union do not compile."""

JSON_PER_BYTE_MAX: Final = 6
"""Maximum length of a payload in JSON per byte: a control character is written as six characters."""

OptionalPayload = Annotated[Any, Meta(description="as a payload, or null")]


class Octets:
    """Bytes in a response: a byte string in CBOR, `{"base64": "…"}` in JSON."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data


def payload_of(data: bytes | None, is_text: bool | None) -> str | Octets | msgspec.Raw | None:
    """Return the payload of a response.

    Args:
        data: the value as the state machine stores it; None is returned as None.
        is_text: the client sent it as text; None: as another JSON value.
    """
    if data is None:
        return None
    if is_text is None:
        return msgspec.Raw(data)
    return data.decode() if is_text else Octets(data)


def is_printable_name(text: str) -> bool:
    """Return whether a text is printable, and has the length of a name."""
    return text.isprintable() and 0 < len(text.encode()) <= limits.NAME_BYTES_MAX


def printable(text: str) -> str:
    """Return a text as one line, with escapes as in Python instead of its control characters."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)
