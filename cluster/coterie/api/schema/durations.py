"""Parse durations such as `30`, `0.5`, `"30s"`, `"1h30m"`, `"PT30S"` and `timedelta(...)`.

Client, command line and node use this module, so that a value has the same meaning everywhere. A
number without a unit is in seconds.
Standard: ISO 8601 durations without years and months, whose length depends on the calendar.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final, TypeAlias

Length: TypeAlias = str | int | float | timedelta
"""Type of all parameters that are durations."""

MS_MAX: Final = 50_000 * 86_400_000
"""Maximum duration: 136 years."""

TEXT_MAX: Final = 64
"""Maximum length of a text in characters."""

PATTERN: Final = (
    r"^(?:[0-9]+(?:\.[0-9]+)?"
    r"|(?:[0-9]+(?:\.[0-9]+)?(?:us|µs|ms|s|m|h|d|w))+"
    r"|P(?=[0-9T])(?:[0-9]+W)?(?:[0-9]+D)?"
    r"(?:T(?=[0-9])(?:[0-9]+H)?(?:[0-9]+M)?(?:[0-9]+(?:[.,][0-9]+)?S)?)?)$"
)
"""Regular expression for JSON Schema. A matching text may still be more precise than 1 ms."""


def ms_of(length: Length, name: str = "", *, least_ms: int = 0, most_ms: int = MS_MAX) -> int:
    """Convert a duration to milliseconds.

    Numbers and timedeltas are rounded to the nearest millisecond.

    Args:
        length: seconds as int or float, a text with units, or a timedelta.
        name: name of the parameter; error messages start with it.

    Raises:
        ValueError: not a duration, more precise than a millisecond, or out of range.
        TypeError: not a number, text or timedelta.
    """
    try:
        if isinstance(length, str):
            ms = _text_ms(length)
        elif isinstance(length, timedelta):
            ms = round(length / _MS)
        elif isinstance(length, int) and not isinstance(length, bool):
            ms = length * 1_000
        elif isinstance(length, float):
            # The product may be infinite although the factor is not.
            ms = round(length * 1_000) if math.isfinite(length * 1_000) else MS_MAX + 1
        else:
            raise TypeError(f"{_shown(length)} is not a duration; {_HINT}")
        if not least_ms <= ms <= most_ms:
            raise ValueError(
                f"{_shown(length)} is out of range; use {spell(least_ms)} to {spell(most_ms)}"
            )
    except (TypeError, ValueError) as error:
        if name:
            raise type(error)(f"{name}: {error}") from None
        raise
    return ms


def optional_ms(
    length: Length | None, name: str = "", *, least_ms: int = 0, most_ms: int = MS_MAX
) -> int | None:
    """Convert a duration like `ms_of`, but return None for None."""
    return None if length is None else ms_of(length, name, least_ms=least_ms, most_ms=most_ms)


def wait_ms_of(wait: Length, name: str = "wait") -> int:
    """Convert the wait of a client to milliseconds: a duration, or "forever"."""
    return MS_MAX if wait == "forever" else ms_of(wait, name)


def delay_ms_of(delay: Length) -> int:
    """Convert a delay to milliseconds, as `ms_of` does. A negative one, such as `due - now`, is 0."""
    return max(0, ms_of(delay, "delay", least_ms=-MS_MAX))


def spell(ms: int) -> str:
    """Return a duration as text in its largest exact unit, such as `90s`."""
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)):
        if ms >= size and ms % size == 0:
            return f"{ms // size}{unit}"
    return f"{ms}ms"


def roughly(value_ms: int) -> str:
    """Return a duration for display: `250ms`, `9.8s`, `1m59s`, `29m`, `3d4h`; whole seconds are
    exact.
    """
    if value_ms < 1_000:
        return f"{value_ms}ms" if value_ms else "0s"
    if value_ms < 10_000 and value_ms % 1_000:
        return f"{value_ms / 1_000:.1f}s"
    parts: list[tuple[int, str]] = []
    left_s = value_ms // 1_000
    for unit, size_s in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        count, left_s = divmod(left_s, size_s)
        if count or parts:
            parts.append((count, unit))
    if value_ms % 1_000:
        parts = parts[: 1 if parts[0][0] >= 10 else 2]
    return "".join(f"{count}{unit}" for count, unit in parts if count)


@lru_cache(maxsize=1024)
def _text_ms(text: str) -> int:
    """Convert a text to milliseconds."""
    # Integers are used because floats are not exact, and importing fractions takes long.
    scaled_us: int = 0
    for number, unit in _parts(text):
        whole, _, fraction = number.replace(",", ".").partition(".")
        scaled_us += int(whole + fraction) * 10 ** (TEXT_MAX - len(fraction)) * _UNITS_US[unit]
    ms: int
    ms, finer = divmod(scaled_us, 1_000 * 10**TEXT_MAX)
    if finer:
        raise ValueError(f'"{text}" is more precise than a millisecond')
    return ms


def _parts(text: str) -> list[tuple[str, str]]:
    """Split a text into numbers and units."""
    if len(text) <= TEXT_MAX:
        if _NUMBER.fullmatch(text):
            return [(text, "s")]
        if _GO.fullmatch(text):
            return _PART.findall(text)
        iso = _ISO.fullmatch(text)
        if iso is not None and any(iso.groups()):
            return [
                (number, unit) for number, unit in zip(iso.groups(), "wdhms", strict=True) if number
            ]
    raise ValueError(f"{_shown(text)} is not a duration; {_HINT}")


def _shown(value: object) -> str:
    try:
        text = f'"{value}"' if isinstance(value, str) else str(value)
    except ValueError:  # Python does not print integers with thousands of digits.
        return "the number"
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"


_HINT = 'use seconds such as 30 or 0.5, or a text such as "250ms", "30s", "1h30m", "PT30S"'
_MS = timedelta(milliseconds=1)
_UNITS_US = {
    "us": 1,
    "µs": 1,
    "ms": 1_000,
    "s": 1_000_000,
    "m": 60_000_000,
    "h": 3_600_000_000,
    "d": 86_400_000_000,
    "w": 604_800_000_000,
}
_NUMBER = re.compile(r"[0-9]+(?:\.[0-9]+)?")
_PART = re.compile(rf"({_NUMBER.pattern})(us|µs|ms|s|m|h|d|w)")
_GO = re.compile(f"(?:{_PART.pattern})+")
_ISO = re.compile(
    r"P(?=[0-9T])(?:([0-9]+)W)?(?:([0-9]+)D)?"
    r"(?:T(?=[0-9])(?:([0-9]+)H)?(?:([0-9]+)M)?(?:([0-9]+(?:[.,][0-9]+)?)S)?)?"
)


def datetime_of(wall_ms: int) -> datetime:
    """Return a time in milliseconds since 1970 as a datetime in UTC, without the rounding errors of a float."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=wall_ms)
