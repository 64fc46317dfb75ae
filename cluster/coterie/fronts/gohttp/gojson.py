"""Write JSON as Go's encoding/json does.

Values are None, booleans, numbers, strings, bytes, sequences and mappings. A mapping is written in its
own order, like a Go struct; for a Go map, use `go_map`.
"""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import TypeVar

T = TypeVar("T")

# Go escapes these characters, unlike Python.
_SPECIAL = re.compile("[<>&\u2028\u2029\ud800-\udfff]")
_ENCODER = json.JSONEncoder(ensure_ascii=False)


def encode(value: object) -> bytes:
    """Return a value as JSON, without a newline.

    Raises:
        TypeError, ValueError: JSON cannot represent it.
    """
    return _SPECIAL.sub(_escape, _text(value)).encode()


def go_map(items: Mapping[str, T]) -> dict[str, T]:
    """Return the items in the order in which Go writes a map."""
    return dict(sorted(items.items(), key=lambda item: item[0].encode("utf-8", "surrogatepass")))


def encode_map(items: Mapping[str, bytes]) -> bytes:
    """Return a Go map whose values are already JSON."""
    members = (encode(name) + b":" + value for name, value in go_map(items).items())
    return b"{" + b",".join(members) + b"}"


def _text(value: object) -> str:
    if isinstance(value, float):
        return _float(value)
    if isinstance(value, bytes):
        return f'"{base64.b64encode(value).decode()}"'
    if isinstance(value, Mapping):
        return "{" + ",".join(f"{_text(name)}:{_text(item)}" for name, item in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(_text, value)) + "]"
    return _ENCODER.encode(value)


def _escape(match: re.Match[str]) -> str:
    """Escape a character for HTML or JavaScript; invalid UTF-8 becomes U+FFFD."""
    return "\\ufffd" if match[0] >= "\ud800" else f"\\u{ord(match[0]):04x}"


def _float(value: float) -> str:
    if not math.isfinite(value):
        raise ValueError(f"not representable in JSON: {value}")
    text = repr(value)
    size = abs(value)
    if size != 0 and (size < 1e-6 or size >= 1e21):
        # Go writes 1e-7, but 1e+21: no leading zero in negative exponents.
        mantissa, _, exponent = f"{Decimal(text).normalize():e}".partition("e")
        number = int(exponent)
        return f"{mantissa}e{'-' if number < 0 else '+'}{abs(number):{'' if number < 0 else '02'}}"
    plain = format(Decimal(text), "f")
    return plain.rstrip("0").rstrip(".") if "." in plain else plain
