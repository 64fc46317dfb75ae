"""Encode and decode CBOR with limits.

Only this module uses cbor2. The decoder limits size and depth, and rejects indefinite lengths,
repeated or unusual map keys, tags, and data after the first item. `decode` raises WireError and no
other exception.

By default, cbor2 decodes tags to regular expressions and recursive lists, and ignores trailing
data. `cbor2.loads` does not report where it stopped, so a stream is used.

Standard: RFC 8949.
"""

from __future__ import annotations

import io
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any, Final, NoReturn, TypeVar

import cbor2
import msgspec

T = TypeVar("T")

DEPTH_MAX = 16
"""Limit of nested containers; messages between nodes use at most five levels."""

_BYTES, _TEXT, _ARRAY, _MAP, _TAG = range(2, 7)
_STRUCT_KIND = type(msgspec.Struct)
_KEPT_BYTES_MAX = 64 * 1024

# All tags that cbor2 decodes itself; the others are passed to the tag hook.
_BUILT_IN_TAGS = (
    *range(6),
    25,
    28,
    29,
    30,
    35,
    36,
    37,
    52,
    54,
    100,
    256,
    258,
    260,
    261,
    1004,
    43000,
    55799,
)


class WireError(ValueError):
    """The data or its values are not valid. The message describes where and why."""


def encode(value: object) -> bytes:
    """Encode plain values (None, bool, int, str, bytes, list, tuple, dict) and msgspec Structs.

    Integers must be within -2**64 .. 2**64-1, because larger ones need a tag, which `decode`
    rejects.
    """
    # Check the metaclass, because isinstance calls Python code for every Struct.
    if isinstance(type(value), _STRUCT_KIND):
        value = msgspec.to_builtins(value, builtin_types=(bytes,))
    return cbor2.dumps(value, default=_encode_struct)


encode_plain: Final = cbor2.dumps
"""Like `encode`, for values without Structs."""


def decode(data: bytes | memoryview, *, max_bytes: int, max_depth: int = DEPTH_MAX) -> Any:
    """Decode exactly one item.

    The result consists of None, bool, int, str, bytes, list and dict (with str or bytes as keys).
    It may also contain float, `undefined` and other simple values: call `convert`, which rejects
    them in every typed field, or use `decode_plain`.

    Raises:
        WireError: the data is too long, too deep, malformed, or has tags, indefinite lengths,
            repeated keys or trailing bytes.
    """
    if len(data) > max_bytes:
        raise WireError(f"{len(data)} bytes; the limit is {max_bytes}")
    stream = io.BytesIO(data)
    unused = _decoders[max_depth]
    try:
        decoder = unused.pop() if unused else _new_decoder(max_depth)
        decoder.fp = stream
        value = decoder.decode()
    except Exception as error:  # noqa: BLE001 - bytes of strangers: whatever it is, say no
        raise WireError(f"invalid CBOR: {_reason(error)}") from None
    if stream.tell() != len(data):
        raise WireError(f"{len(data) - stream.tell()} bytes after the first CBOR item")
    if len(data) <= _KEPT_BYTES_MAX:
        unused.append(decoder)
    return value


def decode_each(items: Sequence[bytes], *, max_bytes: int, max_depth: int = DEPTH_MAX) -> list[Any]:
    """Decode several items; faster than `decode` for each.

    Returns:
        one value per item; a WireError for an invalid item.
    """
    try:
        return _decode_row(items, max_bytes, max_depth)
    except Exception:  # noqa: BLE001 - bytes of strangers: whatever it is, one spoils the row
        return [_value_or_error(item, max_bytes, max_depth) for item in items]


def decode_plain(data: bytes | memoryview, *, max_bytes: int, max_depth: int = DEPTH_MAX) -> Any:
    """Decode a value whose type is not checked afterwards, such as a client's own object.

    Raises:
        WireError: as for `decode`, and for NaN, infinities, `undefined` and other simple values.
    """
    value = decode(data, max_bytes=max_bytes, max_depth=max_depth)
    _refuse_unsupported(value)
    return value


def has_more_values(data: bytes, limit: int) -> bool:
    """Return whether the arrays and maps of an item have more values than this, without creating them.

    Invalid data is left to `decode`.
    """
    if len(data) <= limit:
        return False
    at, values, unread = 0, 0, 1
    while unread and at < len(data) and values <= limit:
        kind, number = divmod(data[at], 32)  # RFC 8949, section 3.
        at += 1
        unread -= 1
        if number >= 24:
            size = 1 << (number - 24)
            number = int.from_bytes(data[at : at + size])
            at += size
        if kind in {_BYTES, _TEXT}:
            at += number
        elif kind in {_ARRAY, _MAP, _TAG}:
            number = 1 if kind == _TAG else number
            values += number
            unread += 2 * number if kind == _MAP else number
    return values > limit


def convert(value: object, kind: type[T]) -> T:
    """Convert plain values to `kind`, and check every field.

    `kind` should be a Struct: msgspec caches its properties, but analyses unions and other
    annotations at each call (about 5 us).

    Raises:
        WireError: names the field and the reason, as in "Expected `int`, got `str` - at `$[2]`".
    """
    try:
        # Without builtin_types, a text would be accepted as base64-encoded bytes.
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise WireError(str(error)) from None


def _decode_row(items: Sequence[bytes], max_bytes: int, max_depth: int) -> list[Any]:
    """Decode consecutive items; each must end exactly at its end."""
    sizes, data = list(map(len, items)), b"".join(items)
    if max(sizes, default=0) > max_bytes:
        raise WireError("an item is too long")
    unused = _decoders[max_depth]
    decoder = unused.pop() if unused else _new_decoder(max_depth)
    decoder.fp = stream = io.BytesIO(data)
    values: list[Any] = []
    for end in accumulate(sizes):
        values.append(decoder.decode())
        if stream.tell() != end:
            raise WireError("an item is incomplete, or has trailing bytes")
    if len(data) <= _KEPT_BYTES_MAX:
        unused.append(decoder)
    return values


def _value_or_error(item: bytes, max_bytes: int, max_depth: int) -> Any:
    try:
        return decode(item, max_bytes=max_bytes, max_depth=max_depth)
    except WireError as error:
        return error


def _new_decoder(max_depth: int) -> cbor2.CBORDecoder:
    return cbor2.CBORDecoder(
        io.BytesIO(),
        max_depth=max_depth,
        allow_indefinite=False,
        allow_duplicate_keys=False,
        strict_hashable_types=True,
        semantic_decoders=_REFUSED_TAGS,
        tag_hook=_refuse_tag,
    )


def _refuse_tag(*_arguments: object) -> NoReturn:
    raise WireError("tags are not allowed")


def _encode_struct(encoder: cbor2.CBOREncoder, value: object) -> None:
    if not isinstance(value, msgspec.Struct):
        raise TypeError(f"cannot encode {type(value).__name__}")
    encoder.encode(msgspec.to_builtins(value, builtin_types=(bytes,)))


def _refuse_unsupported(value: object) -> None:
    if isinstance(value, list):
        for item in value:
            _refuse_unsupported(item)
    elif isinstance(value, dict):
        for item in value.values():
            _refuse_unsupported(item)
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise WireError("NaN and infinities are not allowed")
    elif value is not None and not isinstance(value, (bool, int, str, bytes)):
        raise WireError(f"simple value {value!r} is not allowed")


def _reason(error: Exception) -> str:
    # cbor2 wraps the exception of a hook; its cause has the more precise message.
    return str(error.__cause__ or error) or type(error).__name__


_REFUSED_TAGS: dict[int, Callable[..., NoReturn]] = dict.fromkeys(_BUILT_IN_TAGS, _refuse_tag)
_decoders: defaultdict[int, list[cbor2.CBORDecoder]] = defaultdict(list)
"""Unused decoders by their maximum depth, because creating one takes as long as decoding a small item.

A decoder in use is not in the list, so it is never shared between threads. It keeps the data that it read
last, so it is not returned to the list after an error or a large item.
"""
