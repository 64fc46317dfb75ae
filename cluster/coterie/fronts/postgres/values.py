"""Types of parameters and columns with their oids, and their text and binary formats."""

from __future__ import annotations

import re
import struct
from typing import Any, Final, NamedTuple

from coterie.fronts.postgres.errors import SqlError

INT2, INT4, INT8, TEXT, VARCHAR, UNKNOWN, BOOL, VOID, NUMERIC = (
    21, 23, 20, 25, 1043, 705, 16, 2278, 1700,
)  # fmt: skip
NAME, BPCHAR, JSON, JSONB = 19, 1042, 114, 3802
INT2S, INT4S, INT8S, TEXTS, VARCHARS = 1005, 1007, 1016, 1009, 1015

INTEGERS: Final = {INT2: 2, INT4: 4, INT8: 8}
_ARRAYS: Final = {INT2S: INT2, INT4S: INT4, INT8S: INT8, TEXTS: TEXT, VARCHARS: VARCHAR}
_TEXT_TYPES: Final = {TEXT, VARCHAR, UNKNOWN, NAME, BPCHAR, JSON}
ITEMS_MAX: Final = 100_000
"""Maximum length of an array: the maximum number of tasks in a pool."""

_DIGITS_MAX: Final = 1_000

_ITEM = re.compile(r'\s*+(?:"((?:[^"\\]++|\\.)*+)"|([^",{}]++))\s*+(,|\Z)', re.DOTALL)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)


class Type(NamedTuple):
    """One type; `size` is in bytes, or -1 if it varies."""

    oid: int
    name: str
    size: int


TYPES: Final = {
    kind.oid: kind
    for kind in (
        Type(BOOL, "boolean", 1),
        Type(INT2, "smallint", 2),
        Type(INT4, "integer", 4),
        Type(INT8, "bigint", 8),
        Type(TEXT, "text", -1),
        Type(VARCHAR, "character varying", -1),
        Type(JSON, "json", -1),
        Type(JSONB, "jsonb", -1),
        Type(VOID, "void", 4),
        Type(INT8S, "bigint[]", -1),
        Type(TEXTS, "text[]", -1),
    )
}
"""Types of results and parameters."""

BY_NAME: Final = {kind.name: kind for kind in TYPES.values()} | {
    "int8": TYPES[INT8],
    "int4": TYPES[INT4],
    "int": TYPES[INT4],
    "varchar": TYPES[VARCHAR],
    "bool": TYPES[BOOL],
}


def decode(raw: bytes | None, oid: int, *, is_binary: bool) -> Any:
    """Convert a parameter to a Python value.

    Args:
        oid: the object id of its type; an unknown one is treated as text.

    Raises:
        SqlError: the value is not valid.
    """
    if raw is None:
        return None
    if not is_binary:
        return from_text(_utf8(raw), oid)
    if oid in INTEGERS:
        if len(raw) != INTEGERS[oid]:
            raise SqlError("22P03", "invalid length of a binary integer")
        return int.from_bytes(raw, "big", signed=True)
    if oid in _ARRAYS:
        return _array_from_binary(raw)
    if oid == BOOL:
        return raw != b"\0"
    if oid == JSONB:
        return _utf8(raw[1:])
    if oid in _TEXT_TYPES:
        return _utf8(raw)
    raise SqlError("0A000", f"values of the type {oid} are not supported in binary format")


def from_text(text: str, oid: int) -> Any:
    """Convert a value from the text format, or raise SqlError."""
    if oid in INTEGERS:
        return in_range(integer(text, oid), oid)
    if oid == NUMERIC:
        return integer(text)
    if oid in _ARRAYS:
        item = _ARRAYS[oid]
        return [None if one is None else from_text(one, item) for one in array(text)]
    if oid == BOOL:
        return text.strip().lower() in {"t", "true", "1", "y", "yes", "on"}
    return text


def encode(value: Any, oid: int, *, is_binary: bool) -> bytes | None:
    """Convert a value of a result to its text or binary format, or raise SqlError."""
    if value is None:
        return None
    if oid in INTEGERS:
        number = value if isinstance(value, int) else integer(str(value))
        size = INTEGERS[oid]
        if not -(1 << 8 * size - 1) <= number < 1 << 8 * size - 1:
            raise SqlError("22003", f'"{number}" is out of range for type {TYPES[oid].name}')
        return number.to_bytes(size, "big", signed=True) if is_binary else b"%d" % number
    if oid == BOOL:
        return (b"\1" if value else b"\0") if is_binary else (b"t" if value else b"f")
    if oid == VOID:
        return b""
    text = str(value).encode(errors="replace")
    return b"\1" + text if is_binary and oid == JSONB else text


def has_type(value: Any, oid: int) -> bool:
    """Return whether an argument can be used as an array or an integer; True for other types."""
    if oid in _ARRAYS:
        return value is None or isinstance(value, list)
    if oid in INTEGERS:
        return value is None or (isinstance(value, int) and not isinstance(value, bool))
    return True


def integer(text: str, oid: int = INT8) -> int:
    """Parse an integer of any size, or raise SqlError."""
    bare = text.strip()
    digits = bare[1:] if bare[:1] in {"-", "+"} else bare
    if not (digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX):
        raise SqlError("22P02", f'invalid input syntax for type {TYPES[oid].name}: "{text[:80]}"')
    return int(bare)


def in_range(number: int, oid: int) -> int:
    """Return the number if it is in the range of its type, or raise SqlError."""
    half = 1 << 8 * INTEGERS[oid] - 1
    if not -half <= number < half:
        text = f'value "{str(number)[:80]}" is out of range for type {TYPES[oid].name}'
        raise SqlError("22003", text)
    return number


def array(text: str) -> list[str | None]:
    """Parse an array of one dimension, such as `{"a b",NULL}`, or raise SqlError."""
    malformed = SqlError("22P02", f'malformed array literal: "{text[:80]}"')
    bare = text.strip()
    if len(bare) < 2 or bare[0] != "{" or bare[-1] != "}":
        raise malformed
    inside, items, at = bare[1:-1], list[str | None](), 0
    is_more = bool(inside.strip())
    while is_more:
        found = _ITEM.match(inside, at)
        if found is None:
            raise malformed
        if len(items) == ITEMS_MAX:
            raise _too_many_items()
        quoted, plain, end = found.groups()
        if quoted is not None:
            items.append("".join(_ESCAPED.split(quoted)))
        elif word := plain.strip():
            items.append(None if word.upper() == "NULL" else word.replace("\\", ""))
        else:
            raise malformed
        at, is_more = found.end(), end == ","
    return items


def _array_from_binary(raw: bytes) -> list[Any]:
    """Decode an array of one dimension: a header, then each item with its length."""
    try:
        dimensions, _, item, *_ = struct.unpack_from("!iii", raw)
        if dimensions == 0:
            return []
        if dimensions != 1 or item in _ARRAYS:
            raise SqlError("0A000", "only one-dimensional arrays are supported")
        (count, _), at = struct.unpack_from("!ii", raw, 12), 20
        if count < 0:
            raise SqlError("22P03", "invalid number of array items")
        if count > ITEMS_MAX:
            raise _too_many_items()
        items: list[Any] = []
        for _ in range(count):
            (length,) = struct.unpack_from("!i", raw, at)
            at += 4
            if length == -1:
                items.append(None)
                continue
            if length < 0 or at + length > len(raw):
                raise SqlError("22P03", "incomplete array")
            items.append(decode(raw[at : at + length], item, is_binary=True))
            at += length
    except struct.error as error:
        raise SqlError("22P03", "incomplete array") from error
    return items


def _too_many_items() -> SqlError:
    return SqlError("54000", f"the array is too large; use at most {ITEMS_MAX} items")


def _utf8(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        raise SqlError("22021", "invalid UTF-8") from error
