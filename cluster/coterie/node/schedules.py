"""Schedules: compute the next due time, from an interval or a cron expression.

Time zone rules are data of a node, not of the replicated state. Therefore the leader computes a due time
and proposes it to the state machine.

`api/cron.py` parses cron expressions. When daylight saving time starts or ends, the behaviour is that of
Debian's cron: a schedule with fixed hours and minutes runs once, also if its time is skipped or repeated;
a schedule with `*` in these fields runs by elapsed time. Intervals have no time zone.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cronsim import CronSim, CronSimError

from coterie.api.limits import WALL_MS_MAX
from coterie.api.schedules import (
    CATCHUP_MS_LEAST,
    CATCHUP_MS_MOST,
    DueTimeRequest,
    SetDueTime,
    Timing,
    default_window_ms,
)
from coterie.api.time_zones import zone_named

MISSED_COUNTED_MAX: Final = 100
"""Missed due times of a cron expression are counted up to this number."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)


class NextDueTime(NamedTuple):
    """The next due time, in ms since 1970, or None. `missed`: the number of earlier ones that are too late for a run."""

    due_at_ms: int | None
    missed: int


def following(timing: Timing, after_ms: int, wall_ms: int) -> NextDueTime:
    """Return the first due time after `after_ms` that is not too late to run.

    Args:
        after_ms: the last due time, or the start of the schedule.
        wall_ms: now; due times that are older than the catch-up window are missed.

    Raises:
        ValueError: this node does not know the time zone, or cannot parse the cron expression.
    """
    # Allow for the largest jitter. The state machine checks the window again when the timer fires.
    oldest_ms = wall_ms - timing.window_ms - timing.jitter_ms
    if timing.every_ms:
        return _of_interval(timing, after_ms, oldest_ms)
    return _of_cron(timing, after_ms, oldest_ms)


def answer(wanted: DueTimeRequest, wall_ms: int) -> SetDueTime:
    """Return the command that sets the next due time of a schedule.

    Raises:
        ValueError: as `following`.
    """
    due_at_ms, missed = following(wanted.timing, wanted.after_ms, wall_ms)
    jitter_ms = 0 if due_at_ms is None else jitter(wanted, due_at_ms)
    window_ms = 0 if due_at_ms is None else _own_window_ms(wanted.timing, due_at_ms)
    return SetDueTime(
        wanted.name,
        wanted.revision,
        due_at_ms,
        jitter_ms,
        missed,
        max(0, wall_ms),
        window_ms,
    )


def _own_window_ms(timing: Timing, due_at_ms: int) -> int:
    """Return the catch-up window of a due time if the schedule has none: the time to the next due time."""
    if timing.window_ms:
        return 0
    return default_window_ms(
        next(_cron(timing, due_at_ms), due_at_ms + CATCHUP_MS_MOST) - due_at_ms
    )


def jitter(wanted: DueTimeRequest, due_at_ms: int) -> int:
    """Return how long after its due time a run starts. Every node computes the same value."""
    most_ms = wanted.timing.jitter_ms
    if most_ms == 0:
        return 0
    name = f"{wanted.name}/{due_at_ms}"
    digest = hashlib.blake2b(name.encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (most_ms + 1)


def _of_interval(timing: Timing, after_ms: int, oldest_ms: int) -> NextDueTime:
    every_ms, start_ms = timing.every_ms, timing.start_ms
    due_at_ms = start_ms + max(0, (after_ms - start_ms) // every_ms + 1) * every_ms
    missed = max(0, -((due_at_ms - oldest_ms) // every_ms))
    due_at_ms += missed * every_ms
    return NextDueTime(due_at_ms, missed) if due_at_ms <= WALL_MS_MAX else NextDueTime(None, missed)


def _of_cron(timing: Timing, after_ms: int, oldest_ms: int) -> NextDueTime:
    missed, due_times = 0, _cron(timing, after_ms)
    while (due_at_ms := next(due_times, None)) is not None:
        if due_at_ms + _own_window_ms(timing, due_at_ms) >= oldest_ms:
            break
        missed += 1
        if missed == MISSED_COUNTED_MAX:
            due_times = _cron(timing, max(due_at_ms, _search_start_ms(timing, oldest_ms)))
    return NextDueTime(due_at_ms, min(missed, MISSED_COUNTED_MAX))


def _search_start_ms(timing: Timing, oldest_ms: int) -> int:
    """Return a time shortly before the first due time that is not too late to run."""
    if timing.catchup_ms:
        return oldest_ms - 1
    # The last due time before `oldest_ms` may still be in its own window.
    back_ms = CATCHUP_MS_LEAST
    while (
        back_ms < CATCHUP_MS_MOST
        and next(_cron(timing, oldest_ms - back_ms), oldest_ms) >= oldest_ms
    ):
        back_ms *= 2
    return oldest_ms - back_ms - 1


def _cron(timing: Timing, after_ms: int) -> Iterator[int]:
    """Yield the due times of a cron expression after a time, in order."""
    zone = zone_named(timing.timezone)
    try:
        begin = (_EPOCH + timedelta(milliseconds=after_ms)).astimezone(zone)
        last_ms = after_ms
        for moment in _matches(timing.cron, begin):
            due_at_ms = (moment.astimezone(UTC) - _EPOCH) // _MS
            if due_at_ms > WALL_MS_MAX:
                return
            # When an hour is repeated, cronsim's results go back with the local time.
            if due_at_ms > last_ms:
                last_ms = due_at_ms
                yield due_at_ms
    except CronSimError as error:
        raise ValueError(
            f'cron: "{timing.cron}" is not a valid cron expression ({error})'
        ) from None
    except OverflowError:
        return  # After the year 9999.


def _matches(cron: str, begin: datetime) -> Iterator[datetime]:
    """Yield the local times of a cron expression after `begin`, with the rule for daylight saving time."""
    if any(field.startswith("*") for field in cron.split()[-5:-3]):
        yield from CronSim(cron, begin)
        return
    # The hour and the minute are fixed. cronsim has Debian's rule only for five fields, so search without
    # a time zone: each time of the clock then occurs once.
    times = CronSim(cron, begin.replace(tzinfo=None, fold=0))
    while (found := next(times, None)) is not None:
        moment = found.replace(tzinfo=begin.tzinfo)
        if _is_skipped(moment):
            while _is_skipped(moment):
                moment = moment.replace(second=0) + timedelta(minutes=1)
            # All times of the gap become one run at its end.
            times = CronSim(cron, moment.replace(tzinfo=None))
        yield moment


def _is_skipped(moment: datetime) -> bool:
    """Return whether the clocks jump over a local time."""
    return moment != moment.astimezone(UTC).astimezone(moment.tzinfo)
