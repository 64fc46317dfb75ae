"""Parse cron expressions. Nodes and clients use this module, so that a program finds a mistake without a cluster.

A cron expression has five fields, or six with seconds first. Names of months and days, `L`, `LW` and
`#` are supported, as in cronsim.
"""

from __future__ import annotations

import calendar
import re
from collections.abc import Iterator, Sequence
from datetime import UTC, date, datetime
from functools import lru_cache
from typing import Final, NamedTuple

from cronsim import CronSim, CronSimError
from cronsim.cronsim import Field

from coterie.api.limits import CRON_TEXT_MAX
from coterie.api.schedules import Timing
from coterie.api.time_zones import zone_named

ALIASES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
"""Names of common cron expressions, as in crontab(5)."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_KINDS_OF_MONTHS: Final = {
    calendar.monthrange(year, month): (year, month)
    for year in range(2000, 2028)
    for month in (2, 3, 4)
}
"""A year and a month for each first weekday and length."""


class _CronField(NamedTuple):
    name: str
    first: int
    last: int
    expected: str
    names: Sequence[str] = ()


_MONTHS: Final = [
    "JAN",
    "FEB",
    "MAR",
    "APR",
    "MAY",
    "JUN",
    "JUL",
    "AUG",
    "SEP",
    "OCT",
    "NOV",
    "DEC",
]
_FIELDS: Final = (
    _CronField("second", 0, 59, "0-59"),
    _CronField("minute", 0, 59, "0-59"),
    _CronField("hour", 0, 23, "0-23"),
    _CronField("day of month", 1, 31, "1-31, L or LW"),
    _CronField("month", 1, 12, "1-12 or JAN-DEC", _MONTHS),
    _CronField(
        "day of week", 0, 6, "0-7 or SUN-SAT", ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]
    ),
)
_RANGE: Final = re.compile(r"(\w+)-(\w+)(?:/(0*[1-9][0-9]*))?", re.ASCII)


@lru_cache(maxsize=1024)
def parse_cron(text: str, timezone: str | None = None) -> Timing:
    """Return the timing of a cron expression, in a form that leaders of all versions can compute.

    Aliases, `?`, ranges that wrap and the prefix `CRON_TZ=` are replaced.

    Raises:
        ValueError: the expression or the time zone is invalid; the message begins with its name.
    """
    parts = text.split()
    if parts and parts[0].startswith(("CRON_TZ=", "TZ=")):
        named = parts.pop(0).partition("=")[2]
        if timezone not in {None, named}:
            raise ValueError(
                f'timezone: "{timezone}" differs from "{named}" in the cron expression'
            )
        timezone = named
    timezone = "UTC" if timezone is None else timezone
    zone_named(timezone)
    if parts and parts[0].startswith("@"):
        if (alias := " ".join(parts)) not in ALIASES:
            raise ValueError(f'cron: "{alias}" is unknown; use one of {", ".join(ALIASES)}')
        parts = ALIASES[alias].split()
    try:
        return Timing(cron=_plain_cron(parts), timezone=timezone)
    except ValueError as error:
        raise ValueError(f'cron: "{text}" is not a valid cron expression: {error}') from None


def _plain_cron(parts: list[str]) -> str:
    if len(parts) not in {5, 6}:
        raise ValueError(
            f"it has {len(parts)} fields; expected minute, hour, day of month, month and day of "
            'week, such as "*/5 8-18 * * MON-FRI"'
        )
    first = len(_FIELDS) - len(parts)
    plain = [
        ",".join([_plain_term(term, position) for term in part.split(",")])
        for position, part in enumerate(parts, first)
    ]
    if not _has_day(plain[-3], plain[-2]):
        raise ValueError(f'day of month "{parts[-3]}" does not exist in month "{parts[-2]}"')
    if not _has_weekday(*plain[-3:]):
        raise ValueError(f'day of month "{parts[-3]}" is never on day of week "{parts[-1]}"')
    cron = " ".join(plain)
    if len(cron) > CRON_TEXT_MAX:
        raise ValueError(f"it has more than {CRON_TEXT_MAX} characters with its ranges expanded")
    return cron


@lru_cache(maxsize=1024)
def _has_day(days: str, months: str) -> bool:
    try:
        CronSim(f"0 0 {days} {months} *", _EPOCH)
    except CronSimError:
        return False
    return True


@lru_cache(maxsize=1024)
def _has_weekday(days: str, months: str, weekdays: str) -> bool:
    """Return whether any date matches. Otherwise, the leader would search 50 years for each due time."""
    if "*" in {days, weekdays}:
        return True
    cron = CronSim(f"0 0 {days} {months} {weekdays}", _EPOCH)
    lengths = {
        calendar.monthrange(year, month)[1] for month in cron.months for year in (2000, 2001)
    }
    if not cron.day_and:
        return True
    for length in lengths:
        for day in range(length, 0, -1):
            # `L` and `LW` are negative, and mean one of the last three days.
            if day in cron.days or (day > length - 3 and min(cron.days) < 0):
                for weekday in _weekdays_for(cron, day, length):
                    year, month = _KINDS_OF_MONTHS[(weekday - day) % 7, length]
                    if cron.match_dom(date(year, month, day)):
                        return True
    return False


def _weekdays_for(cron: CronSim, day: int, length: int) -> Iterator[int]:
    """Yield the days of the week that an expression allows on a day of a month with this length."""
    weeks = (day + 6) // 7, CronSim.LAST if day + 7 > length else 0
    for one in cron.weekdays:
        if isinstance(one, int):
            yield one
        elif one[1] in weeks:
            yield one[0]


@lru_cache(maxsize=1024)
def _plain_term(term: str, position: int) -> str:
    """Return one item of a list without `?` and without a range that wraps.

    Args:
        position: the position of its field in `_FIELDS`.
    """
    field = _FIELDS[position]

    def is_valid(text: str) -> bool:
        try:
            Field(position).parse(text.upper())
        except (CronSimError, AssertionError):  # cronsim has an assertion that "1#2/3" violates.
            return False
        return True

    def number(text: str) -> int:
        return int(text) if text.isdecimal() else field.first + field.names.index(text)

    plain = term.replace("?", "*")
    if is_valid(plain):
        return plain
    found = _RANGE.fullmatch(plain.upper())
    if not found or not all(is_valid(f"{end}-{end}") for end in found.group(1, 2)):
        raise ValueError(f'invalid {field.name} "{term}"; expected {field.expected}')
    values = [*range(number(found[1]), field.last + 1), *range(field.first, number(found[2]) + 1)]
    return ",".join(map(str, values[:: int(found[3] or 1)]))
