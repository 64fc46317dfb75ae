"""Convert the rows of format 20 to those of format 24."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

Fields: TypeAlias = list[Any]
"""A row, a record or an outcome."""

NOT_EXECUTED = ("backlog", "releases", "blocked")
"""These rows have commands, whose fields have changed. No client has their outcomes, so every restore drops them."""

# Positions in the record of a schedule.
_NAME, _PAUSED, _PRINCIPAL, _DUE_TIME, _IS_OVER, _FAILURES, _MISSED_MS = 0, 3, 4, 9, 10, 15, 19


def converted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Yield the new rows. They can be empty or too large, and the last one has the old number of records."""
    schedules: list[Fields] = []
    pausing: dict[str, str] = {}
    wall_lead_ms = 0
    for row in rows:
        match row:
            case ["schedules", list(records)]:
                schedules += records
                continue
            case ["pausing principals", list(records)]:
                pausing.update(records)
                continue
        if schedules:
            yield ["schedules", [_schedule(one, pausing, wall_lead_ms) for one in schedules]]
            schedules = []
        match row:
            case ["machine", _, _, _, int(now_ms), *_, int(wall_ms)]:
                wall_lead_ms = wall_ms - now_ms
                yield row
            case ["pending", list(records)]:
                yield ["pending", [record for record in records if record[0] != "pausing"]]
            case [str(kind), _] if kind in NOT_EXECUTED:
                pass
            case _:
                yield row


def _schedule(record: Fields, pausing: dict[str, str], wall_lead_ms: int) -> Fields:
    """Return the new record of a schedule.

    Args:
        pausing: for each principal whose schedules the cluster was pausing, the first name that it had not reached.
            The deletion of the principal's token was acknowledged, so the conversion pauses the remaining ones.
        wall_lead_ms: the wall time of the backup minus its cluster time.
    """
    first = pausing.get(record[_PRINCIPAL])
    if first is not None and record[_NAME] >= first and not record[_PAUSED]:
        record[_PAUSED], record[_DUE_TIME] = True, None
        record[_IS_OVER], record[_FAILURES] = False, 0
    if record[_MISSED_MS]:
        # It was a wall time. As a cluster time, it would lie in the future, and its warning would never end.
        record[_MISSED_MS] = max(0, record[_MISSED_MS] - wall_lead_ms)
    is_blocked = False
    return [*record, is_blocked]
