"""Convert a backup of version 0.5.0 to the rows of this version; see `machine/snapshot.py`.

No other module knows the records of that version. If you change a record or an outcome, convert it here.
`tests/node/test_old_backups.py` restores a backup that 0.5.0 has written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

Fields: TypeAlias = list[Any]
"""A row, a record or an outcome."""

_NOT_EXECUTED = ("backlog", "releases", "blocked")
"""These rows have commands, whose fields have changed. No client has their outcomes, so every restore drops them."""


def converted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Yield the rows of a state of 0.5.0 as this version reads them. `Machine.load` checks them."""
    jobs, added = _Jobs(), 0
    for row in rows:
        match row:
            case [str(kind), list(records)]:
                kept = [] if kind in _NOT_EXECUTED else records
                for record in kept:
                    jobs.convert_record(kind, record)
                added += len(kept) - len(records)
                if kept:
                    yield [kind, kept]
            case ["end", int(total)]:
                yield ["end", total + added]
            case _:
                yield row


class _Jobs:
    """Converts the records of jobs in place."""

    def convert_record(self, kind: str, record: Fields) -> None:
        """Convert a record if it belongs to jobs."""
        if kind == "tubes":
            group_limit, rate, keep_ms, turn, starts, throttled_ms = record[8:14]
            retry, served, failed_blocks_group, *rest = record[14:]
            settings = [group_limit, rate, keep_ms, retry, failed_blocks_group]
            record[8:] = settings, turn, starts, throttled_ms, served, *rest
        if kind in {"jobs", "finished jobs"} and (history := record[13 if kind == "jobs" else 11]):
            del history[13:]  # never_blocks
