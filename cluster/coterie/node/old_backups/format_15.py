"""Convert the rows of format 15, which version 0.5.0 wrote, to those of format 20."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec

from coterie.api import limits
from coterie.api.batch import Batched, BatchRefused
from coterie.api.jobs import JobsRetried, OneReserved, Reserved
from coterie.api.schedules import DueTimeOutdated, DueTimeSet, ScheduleSet
from coterie.api.tasks import TaskRan, Worked
from coterie.machine.kernel.deadlines import DISARMED
from coterie.machine.primitives.jobs.tubes import DELAYED, RESERVED
from coterie.node.old_backups.format_20 import NOT_EXECUTED, Fields

_NOT_BY_DUE = -(2**62)
"""In place of the due time, which only the jobs of goyaad had."""


_TASK_TABLES = (
    "pools", "pool workers", "tasks", "task timings", "task runs", "tasks to stop", "task places",
    "pausing principals",
)  # fmt: skip

_AFTER_PENDING = ("turn", *NOT_EXECUTED, "end")

# The numbers of outcomes that no longer exist.
_TASK_PAUSED, _DUE_TIME_SET, _DUE_TIME_OUTDATED, _TASK_NOT_SCHEDULED = 127, 129, 130, 133


def converted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Yield the new rows. They can be empty or too large, and the last one has the old number of records."""
    return _converted(rows, _Tasks())


def notes(rows: Iterable[Fields]) -> list[str]:
    """Return what an operator must know after the restore of these rows: paragraphs with lists of schedules."""
    tasks = _Tasks()
    for _ in _converted(rows, tasks):
        pass
    return tasks.notes()


def _converted(rows: Iterable[Fields], tasks: _Tasks) -> Iterator[Fields]:
    jobs = _Jobs()
    for row in rows:
        if row[0] in _TASK_TABLES:
            tasks.tables[row[0]] += row[1]
            continue
        yield from tasks.take_rows()
        if row[0] in _AFTER_PENDING:
            yield ["pending", tasks.take_pending()]
        match row:
            case ["machine", _, _, _, int(now_ms), *_, int(wall_ms)]:
                jobs.now_ms, jobs.wall_ms = now_ms, wall_ms
                yield row
            case ["job counters", _]:
                yield row
                yield ["job order", [[jobs.wall_ms, 0]]]
            case ["pending", list(records)]:
                tasks.add_pending(records)
            case [str(kind), list(records)]:
                for record in records:
                    jobs.convert_record(kind, record)
                    tasks.convert_record(kind, record)
                    for outcome in _outcomes_in(kind, record):
                        jobs.convert_outcome(outcome)
                        tasks.convert_outcome(outcome)
                yield row
            case _:
                yield row


def _tag(kind: type[msgspec.Struct]) -> object:
    return kind.__struct_config__.tag


def _is_a(outcome: Fields, *types: type[msgspec.Struct]) -> bool:
    return outcome[0] in map(_tag, types)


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
    The loader derives their shapes and indexes, and packs them.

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
            retry, served, failed_blocks_group, yields_until_ms, outcomes = record[14:]
            settings = [group_limit, rate, keep_ms, retry, failed_blocks_group]
            health = [outcomes, 0, 0, 0]
            record[8:] = settings, turn, starts, throttled_ms, served, yields_until_ms, health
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


class _Tasks:
    """Divides the tasks of 0.5.0 into schedules and tasks. These tables are converted together.

    A schedule that runners executed has no tube. It gets the name of its pool as one, and is paused, because no worker
    waits there.

    Attributes:
        tables: the old records that are not converted yet, by kind.
    """

    def __init__(self) -> None:
        self.tables: defaultdict[str, list[Fields]] = defaultdict(list)
        self._names: dict[tuple[str, str], str] = {}
        self._taken: set[str] = set()
        self._pending: dict[tuple[str, str], None] = {}
        self._of_runners: list[str] = []
        self._renamed: list[str] = []

    def notes(self) -> list[str]:
        """See the function `notes`."""
        found = []
        if self._of_runners:
            found.append(
                "These schedules were run by runners. A schedule now puts jobs, so they are paused:\n  "
                + "\n  ".join(sorted(self._of_runners))
                + "\nFor each one, start a worker for a tube, and run "
                "`coterie schedules set NAME --tube TUBE` and `coterie schedules resume NAME`; "
                "with access control, these need the right `use jobs/TUBE`.\n"
                "If its work never ends, run `coterie tasks put POOL ID --permanent --data DATA` instead, "
                "and then delete the schedule. `coterie schedules show NAME` has the data as the body of its job."
            )
        if self._renamed:
            found.append(
                "A schedule is now named POOL/ID. For these, that name is too long or not unique:\n  "
                + "\n  ".join(self._renamed)
            )
        return found

    def convert_record(self, kind: str, record: Fields) -> None:
        """Convert a record of another table if it refers to schedules. A job has its new fields already."""
        if kind == "jobs" and record[-1]:
            record[-1] = self._name(*record[-1][:2])
        elif kind == "roles":
            rights = record[1]
            for verb, _, objects in [right.partition(" ") for right in rights]:
                if objects.partition("/")[0] == "tasks":
                    rights.append(f"{verb} schedules{objects.removeprefix('tasks')}")

    def convert_outcome(self, outcome: Fields) -> None:
        """Convert an outcome if it belongs to tasks."""
        if _is_a(outcome, Worked):
            for task in outcome[4]:
                del task[4]  # Its due time.
        elif _is_a(outcome, TaskRan) and outcome[3] == "buffered":
            outcome[3] = "started"
        elif outcome[0] == _TASK_PAUSED:
            outcome[:] = _tag(ScheduleSet), self._name(*outcome[1:3]), "changed", outcome[3]
        elif outcome[0] == _TASK_NOT_SCHEDULED:
            outcome[:] = _tag(TaskRan), *outcome[1:3], "skipped"
        elif outcome[0] in {_DUE_TIME_SET, _DUE_TIME_OUTDATED}:
            outcome[0] = _tag(DueTimeSet if outcome[0] == _DUE_TIME_SET else DueTimeOutdated)

    def add_pending(self, records: list[Fields]) -> None:
        """Convert pending work. That of a schedule had its pool and its id as the name, in two lines."""
        for kind, name in records:
            if kind == "buffered slot":
                self._pending["schedule", self._name(*name.split("\n"))] = None
            elif kind == "failed jobs of a schedule":
                self._pending[kind, self._name(*name.split("\n"))] = None
            else:
                self._pending[kind, name] = None

    def take_pending(self) -> list[Fields]:
        """Return all pending work, once."""
        pending, self._pending = self._pending, {}
        return [*map(list, pending)]

    def take_rows(self) -> Iterator[Fields]:
        """Yield the new rows for the `tables`, once."""
        old, self.tables = self.tables, defaultdict(list)
        if not old:
            return
        timings = {(timing[0], timing[1]): timing for timing in old["task timings"]}
        runs = defaultdict(list)
        for run in old["task runs"]:
            runs[run[0], run[1]].append(run)
        # The ids that a deletion or a replacement in progress leaves.
        kept = {pool[0]: {*(pool[5][0] or ())} for pool in old["pools"] if pool[5]}
        schedules, tasks = [], []
        for task in old["tasks"]:
            pool, id = task[:2]
            if (pool, id) not in timings:
                tasks.append(_task(task, runs[pool, id]))
            elif pool not in kept or id in kept[pool]:
                schedules.append(self._schedule(task, timings[pool, id], runs[pool, id]))
        only_schedules = {pool for pool, _ in timings}.difference(
            kept, (record[0] for record in (*tasks, *old["pool workers"]))
        )
        # A worker may have waited beside tasks that it did not accept.
        self.add_pending([["task", pool] for pool, *_ in old["task places"]])
        yield ["schedules", sorted(schedules, key=lambda schedule: schedule[0])]
        yield ["pausing principals", [[name, ""] for name, *_ in old["pausing principals"]]]
        yield ["pools", [pool for pool in old["pools"] if pool[0] not in only_schedules]]
        yield ["pool workers", [[*one[:5], one[6], False] for one in old["pool workers"]]]
        yield ["tasks", sorted(tasks, key=lambda task: (task[0], task[9]))]
        yield ["tasks to stop", old["tasks to stop"]]
        yield ["task places", old["task places"]]

    def _name(self, pool: str, id: str) -> str:
        """Return the name of a schedule: `<pool>/<id>`, or its beginning with a hash."""
        if (pool, id) not in self._names:
            name = f"{pool}/{id}"
            if name in self._taken or len(name.encode()) > limits.NAME_BYTES_MAX:
                suffix = "~" + hashlib.sha256(f"{pool}\n{id}".encode()).hexdigest()[:12]
                start = name.encode()[: limits.NAME_BYTES_MAX - len(suffix)]
                name = start.decode(errors="ignore") + suffix
            self._names[pool, id] = name
            self._taken.add(name)
        return self._names[pool, id]

    def _schedule(self, task: Fields, old: Fields, runs: list[Fields]) -> Fields:
        pool, id, data, is_text, _, max_failures, last_error, last_run, principal, job = task
        timing, paused, revision, after_ms, seen_ms, ran_ms, due_at_ms, run_at_ms = old[2:10]
        is_over, buffered_ms, fired, skipped, missed, catchup_ms, failures = old[10:]
        name = self._name(pool, id)
        if name != f"{pool}/{id}":
            self._renamed.append(f'{name} (task "{id}" of pool "{pool}")')
        if job is None:
            self._of_runners.append(name)
            job = [pool, 0, 60_000, None, None, None, None, None]
            paused, due_at_ms, buffered_ms, failures = True, None, None, 0
        if buffered_ms is not None:
            self._pending["schedule", name] = None  # It may have waited for a runner.
        tube, *options, job_name, retry = job
        limit, *backoff = retry or (None, None, None)
        if max_failures and limit is None:
            retry = [max_failures, *backoff]
        # Workers may depend on the old default of the body and of the name, which was the id.
        body = (id.encode(), True) if data is None else (data, is_text)
        template = [tube, *body, *options, job_name or id, retry]
        due_time = None if due_at_ms is None else [due_at_ms, run_at_ms, catchup_ms]
        has_failed = any(run[7] == "failed" for run in runs)
        settings = name, timing, template, paused, principal
        due_times = revision, after_ms, seen_ms, ran_ms, due_time, is_over, buffered_ms
        results = fired, skipped, missed, failures, has_failed, last_error, last_run
        missed_ms = 0
        return [*settings, *due_times, *results, missed_ms]


def _task(task: Fields, runs: list[Fields]) -> Fields:
    """Return a task with its run. It has several only if it once had a schedule; a held one is then kept."""
    pool, id, data, is_text, is_renewed, max_failures, last_error, _, principal, _ = task
    run = min(runs, key=lambda run: run[7] != "held")
    number, _, session, token, since_ms, state, due_ms, attempts, failures = run[2:11]
    deadline_ms = DISARMED if due_ms is None else due_ms
    return [
        *(pool, id, data, is_text, principal, max_failures, False, is_renewed, last_error),
        *(number, state, session, token, since_ms, deadline_ms, attempts, failures),
    ]
