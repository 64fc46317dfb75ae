"""Schedules: compute the next slot, from an interval or a cron expression.

Time zone rules are data of a node, not of the replicated state. Therefore the leader computes a slot
and proposes it to the state machine.

A cron expression has five fields, or six with seconds first. Names of months and days, `L`, `LW` and
`#` are supported, as in cronsim. When daylight saving time starts or ends, the behaviour is that of
Debian's cron: a schedule with fixed hours and minutes runs once, also if its time is skipped or repeated;
a schedule with `*` in these fields runs by elapsed time. Intervals have no time zone.
"""

from __future__ import annotations

import calendar
import hashlib
import re
from collections.abc import Iterator, Sequence
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError
from cronsim.cronsim import Field

from coterie.api.limits import CRON_TEXT_MAX, WALL_MS_MAX
from coterie.api.schedules import (
    CATCHUP_MS_LEAST,
    CATCHUP_MS_MOST,
    SetSlot,
    SlotRequest,
    Timing,
    default_window_ms,
)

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


MISSED_COUNTED_MAX: Final = 100
"""Missed slots of a cron expression are counted up to this number."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)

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


class NextSlot(NamedTuple):
    """The next slot, in ms since 1970, or None. `missed`: number of slots that are too late to run."""

    slot_ms: int | None
    missed: int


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
    _zone(timezone)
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
    """Return whether any date matches. Otherwise, the leader would search 50 years for each slot."""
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


def following(timing: Timing, after_ms: int, wall_ms: int) -> NextSlot:
    """Return the first slot after `after_ms` that is not too late to run.

    Args:
        after_ms: the last slot, or the start of the schedule.
        wall_ms: now; slots that are older than the catch-up window are missed.

    Raises:
        ValueError: this node does not know the time zone, or cannot parse the cron expression.
    """
    # With the whole jitter: the state machine decides about slots at the edge when they are due.
    oldest_ms = wall_ms - timing.window_ms - timing.jitter_ms
    if timing.every_ms:
        return _of_interval(timing, after_ms, oldest_ms)
    return _of_cron(timing, after_ms, oldest_ms)


def answer(wanted: SlotRequest, wall_ms: int) -> SetSlot:
    """Return the command that sets the next slot of a schedule.

    Raises:
        ValueError: as `following`.
    """
    slot_ms, missed = following(wanted.timing, wanted.after_ms, wall_ms)
    jitter_ms = 0 if slot_ms is None else jitter(wanted, slot_ms)
    window_ms = 0 if slot_ms is None else _own_window_ms(wanted.timing, slot_ms)
    return SetSlot(
        wanted.name,
        wanted.revision,
        slot_ms,
        jitter_ms,
        missed,
        max(0, wall_ms),
        window_ms,
    )


def _own_window_ms(timing: Timing, slot_ms: int) -> int:
    """Return the catch-up window of a slot if the schedule has none: the time to the next slot."""
    if timing.window_ms:
        return 0
    return default_window_ms(next(_cron(timing, slot_ms), slot_ms + CATCHUP_MS_MOST) - slot_ms)


def jitter(wanted: SlotRequest, slot_ms: int) -> int:
    """Return how much later than its slot a schedule is due: the same for a slot on every node."""
    most_ms = wanted.timing.jitter_ms
    if most_ms == 0:
        return 0
    name = f"{wanted.name}/{slot_ms}"
    digest = hashlib.blake2b(name.encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (most_ms + 1)


def _of_interval(timing: Timing, after_ms: int, oldest_ms: int) -> NextSlot:
    every_ms, start_ms = timing.every_ms, timing.start_ms
    slot_ms = start_ms + max(0, (after_ms - start_ms) // every_ms + 1) * every_ms
    missed = max(0, -((slot_ms - oldest_ms) // every_ms))
    slot_ms += missed * every_ms
    return NextSlot(slot_ms, missed) if slot_ms <= WALL_MS_MAX else NextSlot(None, missed)


def _of_cron(timing: Timing, after_ms: int, oldest_ms: int) -> NextSlot:
    missed, slots = 0, _cron(timing, after_ms)
    while (slot_ms := next(slots, None)) is not None:
        if slot_ms + _own_window_ms(timing, slot_ms) >= oldest_ms:
            break
        missed += 1
        if missed == MISSED_COUNTED_MAX:
            slots = _cron(timing, max(slot_ms, _search_start_ms(timing, oldest_ms)))
    return NextSlot(slot_ms, min(missed, MISSED_COUNTED_MAX))


def _search_start_ms(timing: Timing, oldest_ms: int) -> int:
    """Return a time shortly before the first slot that is not too late to run."""
    if timing.catchup_ms:
        return oldest_ms - 1
    # The last slot before `oldest_ms` may still be in its own window.
    back_ms = CATCHUP_MS_LEAST
    while (
        back_ms < CATCHUP_MS_MOST
        and next(_cron(timing, oldest_ms - back_ms), oldest_ms) >= oldest_ms
    ):
        back_ms *= 2
    return oldest_ms - back_ms - 1


def _cron(timing: Timing, after_ms: int) -> Iterator[int]:
    """Yield the slots of a cron expression after a time, in order."""
    zone = _zone(timing.timezone)
    try:
        begin = (_EPOCH + timedelta(milliseconds=after_ms)).astimezone(zone)
        last_ms = after_ms
        for moment in CronSim(timing.cron, begin):
            slot_ms = (moment.astimezone(UTC) - _EPOCH) // _MS
            if slot_ms > WALL_MS_MAX:
                return
            # When an hour is repeated, cronsim's slots go back with the local time.
            if slot_ms > last_ms:
                last_ms = slot_ms
                yield slot_ms
    except CronSimError as error:
        raise ValueError(
            f'cron: "{timing.cron}" is not a valid cron expression ({error})'
        ) from None
    except OverflowError:
        return  # After the year 9999.


@lru_cache(maxsize=1024)  # ZoneInfo keeps only eight zones, and reads the files of others again.
def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError(
            f'timezone: "{name[:80]}" is not a known time zone; expected one such as "Europe/Berlin"'
        ) from None
