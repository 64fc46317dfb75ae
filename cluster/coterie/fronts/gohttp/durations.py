"""Parse durations as Go's package time does, in nanoseconds."""

from __future__ import annotations

import re
from typing import Final

NS: Final = 1
US: Final = 1_000 * NS
MS: Final = 1_000 * US
SECOND: Final = 1_000 * MS
MINUTE: Final = 60 * SECOND
HOUR: Final = 60 * MINUTE
DAY: Final = 24 * HOUR

_UNITS: Final = {
    "ns": NS,
    "us": US,
    "µs": US,
    "μs": US,
    "ms": MS,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
}
_LENGTH_MAX = 1_000
_PART = re.compile(r"([0-9]*)(?:(\.)([0-9]*))?([^0-9.]*)")


class BadDuration(ValueError):
    """Invalid duration, with Go's message."""


def parse(text: str, *, days: bool = False) -> int:
    """Return a duration in nanoseconds, as `time.ParseDuration`.

    Args:
        days: also accept the unit `d`, 24 hours.
    """
    units = {**_UNITS, "d": DAY} if days else _UNITS
    invalid = BadDuration(f"time: invalid duration {_quoted(text[:_LENGTH_MAX])}")
    rest = text
    negative = rest.startswith("-")
    if rest[:1] in {"-", "+"}:
        rest = rest[1:]
    if rest == "0":
        return 0
    if not rest or len(text) > _LENGTH_MAX:
        raise invalid
    total = 0
    while rest:
        if rest[0] != "." and not "0" <= rest[0] <= "9":
            raise invalid
        match = _PART.match(rest)
        assert match is not None
        whole, _, fraction, unit = match.groups()
        if not whole and not fraction:
            raise invalid
        if not unit:
            raise BadDuration(f"time: missing unit in duration {_quoted(text)}")
        if unit not in units:
            raise BadDuration(f"time: unknown unit {_quoted(unit)} in duration {_quoted(text)}")
        length = units[unit]
        value = int(whole or "0") * length
        if fraction:
            # Like Go: use the digits that fit into 64 bits, and multiply as floats.
            digits = fraction
            while int(digits) > 2**63 - 1:
                digits = digits[:-1]
            value += int(float(int(digits)) * (float(length) / float(f"1e{len(digits)}")))
        total += value
        if total > 2**63:
            raise invalid
        rest = rest[match.end() :]
    if negative:
        return -total
    if total > 2**63 - 1:
        raise invalid
    return total


def _quoted(text: str) -> str:
    """Quote a string as package time does: other characters than printable ASCII as bytes."""
    parts = []
    for char in text:
        if char in '"\\':
            parts.append("\\" + char)
        elif " " <= char <= "~":
            parts.append(char)
        else:
            parts += [f"\\x{byte:02x}" for byte in char.encode("utf-8", "surrogateescape")]
    return f'"{"".join(parts)}"'
