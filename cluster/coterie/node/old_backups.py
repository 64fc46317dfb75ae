"""Convert a backup of version 0.5.0 to the rows of this version; see `machine/snapshot.py`.

No other module knows the records of that version. If you change a record or an outcome, convert it here.
`tests/node/test_old_backups.py` restores a backup that 0.5.0 has written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

import msgspec

from coterie.api.batch import Batched, BatchRefused
from coterie.api.jobs import JobsRetried, OneReserved, Reserved
from coterie.machine.primitives.jobs.tubes import DELAYED, RESERVED

Fields: TypeAlias = list[Any]
"""A row, a record or an outcome."""

_NOT_EXECUTED = ("backlog", "releases", "blocked")
"""These rows have commands, whose fields have changed. No client has their outcomes, so every restore drops them."""

_NOT_BY_DUE = -(2**62)
"""In place of the due time, which only the jobs of goyaad had."""


def converted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Yield the rows of a state of 0.5.0 as this version reads them. `Machine.load` checks them."""
    jobs, added = _Jobs(), 0
    for row in rows:
        match row:
            case ["machine", _, _, _, int(now_ms), *_, int(wall_ms)]:
                jobs.now_ms, jobs.wall_ms = now_ms, wall_ms
                yield row
            case ["job counters", _]:
                yield row
                yield ["job order", [[jobs.wall_ms, 0]]]
                added += 1
            case [str(kind), list(records)]:
                kept = [] if kind in _NOT_EXECUTED else records
                for record in kept:
                    jobs.convert_record(kind, record)
                    for outcome in _outcomes_in(kind, record):
                        jobs.convert_outcome(outcome)
                added += len(kept) - len(records)
                if kept:
                    yield [kind, kept]
            case ["end", int(total)]:
                yield ["end", total + added]
            case _:
                yield row


def _is_a(outcome: Fields, *types: type[msgspec.Struct]) -> bool:
    return any(outcome[0] == one.__struct_config__.tag for one in types)


def _outcomes_in(kind: str, record: Fields) -> list[Fields]:
    """Return the stored outcome of a record, or those inside it if it is of a batch."""
    outcome = record[2] if kind == "answers" else record[4] if kind == "keys" else None
    if outcome is None:
        return []
    if _is_a(outcome, Batched):
        return list(outcome[1])
    return [outcome[-1] if _is_a(outcome, BatchRefused) else outcome]


class _Jobs:
    """Converts the records and outcomes of jobs in place.

    Jobs had only cluster times. Their wall times are too late by the time for which the cluster had no leader since then.

    Attributes:
        now_ms, wall_ms: the cluster time and the wall time of the backup.
    """

    def __init__(self) -> None:
        self.now_ms = self.wall_ms = 0
        # `created_at_ms` and `due_at_ms` of the reserved jobs, by id.
        self._reserved: dict[int, tuple[int, int]] = {}

    def convert_record(self, kind: str, record: Fields) -> None:
        """Convert a record if it belongs to jobs."""
        if kind == "tubes":
            group_limit, rate, keep_ms, turn, starts, throttled_ms = record[8:14]
            retry, served, failed_blocks_group, *rest = record[14:]
            settings = [group_limit, rate, keep_ms, retry, failed_blocks_group]
            record[8:] = settings, turn, starts, throttled_ms, served, *rest
        elif kind == "jobs":
            self._convert_job(record)
        elif kind == "finished jobs":
            delay_ms, _, created_ms, _, history = record[7:12]
            record[10:10] = self._times(created_ms, delay_ms, history)
            _convert_history(history)

    def convert_outcome(self, outcome: Fields) -> None:
        """Convert an outcome if it belongs to jobs. A repeat returns only the jobs that are still reserved."""
        if _is_a(outcome, Reserved, OneReserved):
            for reservation in outcome[1] if _is_a(outcome, Reserved) else outcome[1:]:
                reservation.extend(self._reserved.get(reservation[0], (0, 0)))
        elif _is_a(outcome, JobsRetried):
            outcome.append([])

    def _convert_job(self, job: Fields) -> None:
        delay_ms, _, created_ms, due_ms, state, _, at_ms, history = job[6:14]
        created_at_ms, due_at_ms = self._times(created_ms, delay_ms, history)
        if due_ms != _NOT_BY_DUE:
            due_at_ms = due_ms + self.wall_ms - self.now_ms
        elif schedule := job[19]:
            due_at_ms = schedule[-1]
        elif at_ms is not None and not _was_released(history):
            due_at_ms = at_ms
        # Ready jobs keep the order of their puts, because their dates are lost. So do those that can be of beanstalkd.
        _, _, _, is_text, key, *_, group, _, name, retry, _ = job
        is_native = is_text is not False or any((key, group, name, retry))
        is_by_due = due_ms != _NOT_BY_DUE or (state == DELAYED and is_native)
        shift_ms = 0 if is_by_due else created_at_ms - due_at_ms
        job[9:10] = created_at_ms, due_at_ms, shift_ms
        _convert_history(history)
        if state == RESERVED:
            self._reserved[job[0]] = created_at_ms, due_at_ms

    def _times(self, created_ms: int, delay_ms: int, history: Fields | None) -> tuple[int, int]:
        """Return `created_at_ms` and `due_at_ms`. After a release, the first delay is unknown."""
        created_at_ms = created_ms + self.wall_ms - self.now_ms
        return created_at_ms, created_at_ms + (0 if _was_released(history) else delay_ms)


def _was_released(history: Fields | None) -> bool:
    return bool(history and history[4])


def _convert_history(history: Fields | None) -> None:
    if history:
        history[13:] = [0]  # `quick_releases` replaces `never_blocks`.
