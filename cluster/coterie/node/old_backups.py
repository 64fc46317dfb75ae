"""Convert a backup of version 0.4.0 to the rows of this version; see `machine/snapshot.py`.

No other module knows the records of that version. If you change a record, convert its rows here.
`tests/node/test_old_backups.py` restores a backup that 0.4.0 has written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, TypeAlias

import msgspec
from msgspec.structs import astuple

from coterie.api import limits
from coterie.api.batch import Batched, BatchRefused
from coterie.api.jobs import DuplicateKey, JobMoved, JobPut, NotReserved, OneReserved, Reserved
from coterie.machine.primitives.jobs.tubes import DELAYED, FAILED, KIND, RETRYING

Fields: TypeAlias = list[Any]
"""A row, a record or an outcome."""

_NOT_EXECUTED = ("backlog", "releases", "blocked")
"""These rows have commands, whose fields have changed. No client has their outcomes, so every restore drops them."""

_JOB_TABLES = (
    "job counters", "tubes", "job groups", "jobs", "reservations", "kept tubes", "finished jobs", "tube places",
)  # fmt: skip

_BURIED = 3


def converted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Yield the rows of a state of 0.4.0 as this version reads them. `Machine.load` checks them."""
    added, pending = 0, []
    for are_jobs, some in groupby(rows, lambda row: row[0] in _JOB_TABLES):
        if are_jobs:
            tables = _JobTables(some)
            added += tables.convert()
            pending = tables.pending()
            yield from tables.rows()
            continue
        for row in some:
            if pending and row[0] in ("pending", "turn", *_NOT_EXECUTED, "end"):
                yield ["pending", pending]
                added, pending = added + len(pending), []
            match row:
                case [str(kind), list(records)]:
                    kept = [_converted(kind, one) for one in records if not _is_dropped(kind, one)]
                    added += len(kept) - len(records)
                    if kept:
                        yield [kind, kept]
                case ["end", int(total)]:
                    yield ["end", total + added]
                case _:
                    yield row


def _is_dropped(kind: str, record: Fields) -> bool:
    return kind in _NOT_EXECUTED or (kind == "pending" and record[0] == "unblocked worker")


def _converted(kind: str, record: Fields) -> Fields:
    match kind, record:
        case "tasks", [*task, [*template, dead_letter, name, retry]]:
            return [*task, [*template, name, _with_limit(retry, dead_letter and dead_letter[1])]]
        case ("answers", [_, _, list(outcome), *_]) | ("keys", [*_, list(outcome), _]):
            _convert_outcome(outcome)
    return record


def _convert_outcome(outcome: Fields) -> None:
    def is_a(*types: type[msgspec.Struct]) -> bool:
        return any(outcome[0] == one.__struct_config__.tag for one in types)

    if is_a(Batched, BatchRefused):
        for inner in outcome[1] if is_a(Batched) else outcome[-1:]:
            _convert_outcome(inner)
    elif is_a(Reserved, OneReserved):
        for reservation in outcome[1] if is_a(Reserved) else outcome[1:]:
            del reservation[10]  # dead_letter
    elif is_a(JobPut, JobMoved, NotReserved, DuplicateKey):
        at = 4 if is_a(DuplicateKey) else 3
        outcome[at] = "failed" if outcome[at] == "buried" else outcome[at]


def _with_limit(retry: Fields | None, after: int | None) -> Fields | None:
    """Return `retry` of a job with `dead_letter.after` as its `max_failures`."""
    return [after, *(retry or ())[1:]] if after else retry


_OldJob: Any = msgspec.defstruct(
    "_OldJob",
    [
        "id", "tube", "body", "is_text", "key", "priority", "delay_ms", "ttr_ms", "created_ms", "due_ms", "state",
        "rank", "dead_letter", "at_ms", "history", "principal", "group", "keep_ms", "name", "retry", "schedule",
    ],
)  # fmt: skip


class _OldHistory(msgspec.Struct):
    attempts: int = 0
    failures: int = 0
    last_error: Any = None
    timeouts: int = 0
    releases: int = 0
    buries: int = 0
    kicks: int = 0
    came_from: str | None = None
    earlier_failures: int = 0
    traceback: str | None = None
    dead_after: int = 0
    ready_ms: int = 0
    started_ms: int = 0
    deaths: int = 0
    deferred_for: str | None = None
    waits_for_run: bool = False
    has_waited: bool = False

    @property
    def has_just_failed(self) -> bool:
        """Whether the last error is that of the last attempt."""
        return self.failures > self.earlier_failures and self.last_error[-1] >= self.started_ms

    def converted(self, *, never_blocks: bool = False) -> Fields:
        """Return the fields of `JobCounters`. Deaths were counted by another rule, and start again."""
        unchanged, times = astuple(self)[:7], (self.ready_ms, self.started_ms)
        return [
            *unchanged,
            self.earlier_failures,
            self.traceback,
            *times,
            0,
            self.waits_for_run,
            never_blocks,
        ]


class _JobTables:
    """The tables of jobs. They are converted together, because dead letters return to their former tubes."""

    def __init__(self, rows: Iterable[Fields]) -> None:
        self._tables: dict[str, list[Fields]] = {kind: [] for kind in _JOB_TABLES}
        for kind, records in rows:
            self._tables[kind] += records
        [self._counters] = self._tables["job counters"]
        self._tubes = {tube[0]: tube for tube in self._tables["tubes"]}
        self._old_turns = {(tube, group): turn for tube, group, turn in self._tables["job groups"]}
        self._turns: dict[tuple[str, str], int] = {}
        self._dead_ids: set[int] = set()

    def convert(self) -> int:
        """Convert all records, and return by how much their number has grown."""
        tables = self._tables
        before = sum(map(len, tables.values()))
        for job in tables["jobs"]:
            job[:] = self._job(_OldJob(*job))
        for job in tables["finished jobs"]:
            job[11] = job[11] and _OldHistory(*job[11]).converted()
        tables["reservations"] = [
            [token, id, *unchanged, is_shared]
            for token, id, *unchanged, _is_suspect, is_shared in tables["reservations"]
            if id not in self._dead_ids
        ]
        tables["job groups"] = sorted([*names, turn] for names, turn in self._turns.items())
        tables["tubes"] = [*self._needed_tubes()]
        return sum(map(len, tables.values())) - before

    def pending(self) -> list[Fields]:
        """Return pending work for each tube with waiters: the old rule for suspects may have denied them a job."""
        names = {name for tubes, *_ in self._tables["tube places"] for name in tubes}
        return [[KIND, name] for name in sorted(names)]

    def rows(self) -> Iterator[Fields]:
        """Yield the rows, and free their memory."""
        most = limits.RECORDS_PER_ROW_MAX
        for kind, records in self._tables.items():
            while records:
                yield [kind, records[:most]]
                del records[:most]

    def _job(self, job: Any) -> Fields:
        past = _OldHistory(*job.history or ())
        turn = self._old_turns.get((job.tube, job.group), 0)
        if past.came_from is not None:
            self._return_as_failed(job, past.came_from)
        elif job.state == _BURIED:
            job.state = FAILED
        elif job.state == DELAYED and past.has_just_failed:
            job.state = RETRYING
        if job.group is not None:
            self._turns.setdefault((job.tube, job.group), turn)
        job.retry = _with_limit(
            job.retry, job.dead_letter[1] if job.dead_letter else past.dead_after
        )
        # Its group would have continued after its move to the dead letter tube.
        never_blocks = bool(
            job.group and (past.came_from or (job.dead_letter and job.state != FAILED))
        )
        if job.history or never_blocks:
            job.history = past.converted(never_blocks=never_blocks)
        return [getattr(job, name) for name in job.__struct_fields__ if name != "dead_letter"]

    def _return_as_failed(self, job: Any, tube: str) -> None:
        last_id, tubes_made, given_up, *others = self._counters
        if tube not in self._tubes:
            tubes_made += 1
            self._tubes[tube] = [tube, tubes_made, 0, 0, 0, None, None, job.principal]
        job.tube, job.state, job.rank, job.at_ms = tube, FAILED, given_up + 1, None
        self._counters[:] = last_id, tubes_made, job.rank, *others
        self._dead_ids.add(job.id)

    def _needed_tubes(self) -> Iterator[Fields]:
        """Yield the tubes by name, without those that only had dead letters."""
        tables = self._tables
        used = {job[1] for job in tables["jobs"]} | {tube for *_, tube in tables["kept tubes"]}
        used.update(*(tubes for tubes, *_ in tables["tube places"]))
        for name, tube in sorted(self._tubes.items()):
            # The pause, group_limit, rate, keep_ms and retry.
            if name in used or any(tube[at] for at in (5, 8, 9, 10, 14)):
                yield tube
