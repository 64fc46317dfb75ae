"""Schedules: compute the next slot of a task, from an interval or a cron expression.

Time zone rules are data of a node, not of the replicated state. Therefore the leader computes a slot
and proposes it to the state machine.

A cron expression has five fields, or six with seconds first. Names of months and days, `L`, `LW` and
`#` are supported, as in cronsim. When daylight saving time starts or ends, the behaviour is that of
Debian's cron: a task with fixed hours and minutes runs once, also if its time is skipped or repeated;
a task with `*` in these fields runs by elapsed time. Intervals have no time zone.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from coterie.api.limits import WALL_MS_MAX
from coterie.api.tasks import Schedule, SetSlot, SlotRequest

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

CATCHUP_MS_LEAST: Final = 60_000
CATCHUP_MS_MOST: Final = 24 * 3_600_000

MISSED_COUNTED_MAX: Final = 1_000
"""Missed slots of a cron expression are counted up to this number."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)


class NextSlot(NamedTuple):
    """The next slot, in ms since 1970, or None. `missed`: number of slots that are too late to run."""

    slot_ms: int | None
    missed: int


def check(schedule: Schedule) -> None:
    """Check the cron expression and the time zone of a schedule.

    Raises:
        ValueError: one is invalid; the message begins with its name.
    """
    if schedule.every_ms:
        return
    _zone(schedule.timezone)
    if schedule.cron.startswith("@"):
        raise ValueError(f'cron: "{schedule.cron}" is unknown; use one of {", ".join(ALIASES)}')
    try:
        CronSim(schedule.cron, _EPOCH)
    except CronSimError as error:
        raise ValueError(
            f'cron: "{schedule.cron}" is not a valid cron expression ({error}); expected minute, '
            'hour, day of month, month and day of week, such as "*/5 8-18 * * MON-FRI"'
        ) from None


def default_catchup_ms(schedule: Schedule) -> int:
    """Return the default catch-up window: the time between two slots, at most a day.

    After an outage, a nightly run is therefore caught up, but a run of every minute is not.
    """
    gap_ms = schedule.every_ms or _gap_ms(schedule.cron, schedule.timezone)
    return min(max(gap_ms, CATCHUP_MS_LEAST), CATCHUP_MS_MOST)


@lru_cache(maxsize=1024)
def _gap_ms(cron: str, timezone: str) -> int:
    """Return the time between the first two slots since 1970, which is the same on every node."""
    first = list(islice(_cron(Schedule(0, 0, cron, timezone, 0, 0, 0), 0), 2))
    return first[1] - first[0] if len(first) == 2 else CATCHUP_MS_MOST


def following(schedule: Schedule, after_ms: int, wall_ms: int) -> NextSlot:
    """Return the first slot after `after_ms` that is not too late to run.

    Args:
        after_ms: the last slot, or the start of the schedule.
        wall_ms: now; slots that are older than the catch-up window are missed.

    Raises:
        ValueError: this node does not know the time zone, or cannot parse the cron expression.
    """
    # With the whole jitter: the state machine decides about slots at the edge when they are due.
    oldest_ms = wall_ms - schedule.catchup_ms - schedule.jitter_ms
    if schedule.every_ms:
        return _of_interval(schedule, after_ms, oldest_ms)
    return _of_cron(schedule, after_ms, oldest_ms)


def answer(wanted: SlotRequest, wall_ms: int) -> SetSlot:
    """Return the command that sets the next slot of a task.

    Raises:
        ValueError: as `following`.
    """
    slot_ms, missed = following(wanted.schedule, wanted.after_ms, wall_ms)
    jitter_ms = 0 if slot_ms is None else jitter(wanted, slot_ms)
    return SetSlot(
        wanted.pool, wanted.task, wanted.revision, slot_ms, jitter_ms, missed, max(0, wall_ms)
    )


def jitter(wanted: SlotRequest, slot_ms: int) -> int:
    """Return how much later than its slot a task is due: the same for a slot on every node."""
    most_ms = wanted.schedule.jitter_ms
    if most_ms == 0:
        return 0
    name = f"{len(wanted.pool)}/{wanted.pool}/{wanted.task}/{slot_ms}"
    digest = hashlib.blake2b(name.encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (most_ms + 1)


def _of_interval(schedule: Schedule, after_ms: int, oldest_ms: int) -> NextSlot:
    every_ms, start_ms = schedule.every_ms, schedule.start_ms
    slot_ms = start_ms + max(0, (after_ms - start_ms) // every_ms + 1) * every_ms
    missed = max(0, -((slot_ms - oldest_ms) // every_ms))
    slot_ms += missed * every_ms
    return NextSlot(slot_ms, missed) if slot_ms <= WALL_MS_MAX else NextSlot(None, missed)


def _of_cron(schedule: Schedule, after_ms: int, oldest_ms: int) -> NextSlot:
    missed = 0
    for slot_ms in _cron(schedule, after_ms):
        if slot_ms >= oldest_ms:
            return NextSlot(slot_ms, missed)
        missed += 1
        if missed == MISSED_COUNTED_MAX:
            return NextSlot(next(_cron(schedule, oldest_ms - 1), None), missed)
    return NextSlot(None, missed)


def _cron(schedule: Schedule, after_ms: int) -> Iterator[int]:
    """Yield the slots of a cron expression after a time, in order."""
    zone = _zone(schedule.timezone)
    try:
        begin = (_EPOCH + timedelta(milliseconds=after_ms)).astimezone(zone)
        last_ms = after_ms
        for moment in CronSim(schedule.cron, begin):
            slot_ms = (moment.astimezone(UTC) - _EPOCH) // _MS
            if slot_ms > WALL_MS_MAX:
                return
            # When an hour is repeated, cronsim's slots go back with the local time.
            if slot_ms > last_ms:
                last_ms = slot_ms
                yield slot_ms
    except CronSimError as error:
        raise ValueError(
            f'cron: "{schedule.cron}" is not a valid cron expression ({error})'
        ) from None
    except OverflowError:
        return  # After the year 9999.


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError(
            f'timezone: "{name[:80]}" is not a known time zone; expected one such as "Europe/Berlin"'
        ) from None
