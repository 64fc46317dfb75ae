"""Data structures of tasks: pools, tasks, runs, and workers.

A pool has tasks, and a task has runs. A run is free or held by one worker: a session that has joined the
pool.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, ClassVar, Final

from sortedcontainers import SortedList

from coterie.api import limits
from coterie.api.failures import LastError
from coterie.api.schema.base import Value
from coterie.api.tasks import (
    BLOCKED,
    DELAYED,
    FAILED,
    FREE,
    HELD,
    AssignedTask,
    JobTemplate,
    LastRun,
    RunState,
    Schedule,
    SlotRequest,
)
from coterie.machine.kernel.budget import Budget
from coterie.machine.kernel.deadlines import DISARMED
from coterie.machine.kernel.sessions import Owned
from coterie.machine.kernel.sizes import error_bytes, text_bytes
from coterie.machine.kernel.waits import QueueEntry

KIND = "task"

FAILING_FROM = 3
"""Failed attempts in a row after which a schedule is reported."""

_STATES: Final = (FREE, HELD, DELAYED, FAILED, BLOCKED)
ACTIVE: Final = (FREE, HELD)
"""States of runs that count for the shares."""

_PARTS: Final = 10**12
"""Parts of one run, to compute fractions with integers."""

_ALL: Final = (None,)
"""The key in `TaskPool.awaited` of workers that can do all tasks."""

_EXAMINED_MAX: Final = 100
"""Limit of runs that are checked for a worker beyond its share, and of workers that could take them."""


@dataclass(slots=True, eq=False)
class Slot:
    """The next slot of a task: a timer in wall time.

    Attributes:
        due_ms: `slot_ms` with its jitter.
        deadline_ms: `due_ms` while the timer is set.
        catchup_ms: its catch-up window, if the schedule has none.
    """

    task: Task
    slot_ms: int
    due_ms: int
    deadline_ms: int
    catchup_ms: int


@dataclass(slots=True, eq=False)
class TaskTiming:
    """The schedule of a task and its progress.

    Attributes:
        revision: unique number of the request for the next slot.
        after_ms: the next slot is after this wall time.
        seen_ms: wall time at which the next slot was requested or set.
        ran_ms: the last slot that was run.
        slot: None while it is requested, while paused, and after the last one.
        is_over: there are no more slots.
        buffered_ms: a slot that waits for the current run to end.
        fired, skipped, missed: numbers of slots; a manual run counts as a slot.
        failures: failed attempts since the last success, pause or change of the schedule.
    """

    schedule: Schedule
    paused: bool
    revision: int
    after_ms: int
    seen_ms: int
    ran_ms: int = 0
    slot: Slot | None = None
    is_over: bool = False
    buffered_ms: int | None = None
    fired: int = 0
    skipped: int = 0
    missed: int = 0
    failures: int = 0

    @property
    def needs_slot(self) -> bool:
        """Whether the next slot is requested from the leader."""
        return not self.paused and self.slot is None and not self.is_over


@dataclass(slots=True, eq=False)
class Run:
    """One run of a task.

    Attributes:
        number: position in the queue of the pool.
        slot_ms: wall time for which it is scheduled; None without a schedule.
        state: see `RunView`.
        session: the holder, or None.
        token: token of the current grant, or of the last one while delayed; else 0.
        since_ms: cluster time of the current grant; else 0.
        deadline_ms: cluster time of the next attempt while delayed; else DISARMED.
        attempts, failures: number of grants, and of those that failed.
        is_backoff: it is delayed because its last attempt has failed.
    """

    counts_as: ClassVar[str] = "runs"
    data_bytes: ClassVar[int] = 0

    task: Task
    number: int
    slot_ms: int | None
    state: RunState = BLOCKED
    session: str | None = None
    token: int = 0
    since_ms: int = 0
    deadline_ms: int = DISARMED
    attempts: int = 0
    failures: int = 0
    is_backoff: bool = False

    @property
    def principal(self) -> str:
        return self.task.principal

    @property
    def due_ms(self) -> int | None:
        """Cluster time of the next attempt; None unless delayed."""
        return None if self.deadline_ms == DISARMED else self.deadline_ms

    @property
    def owned_key(self) -> Owned:
        """The run among the objects of its holder. The number is unique, unlike the id of the task."""
        return KIND, self.task.pool.name, f"{self.task.id}#{self.number}"


def settings_bytes(data: bytes | None, job: JobTemplate | None, *, is_scheduled: bool) -> int:
    """Return the memory of the settings of a task."""
    size = len(data or b"")
    if job is not None:
        size += 700 + text_bytes(job.tube, job.key, job.group, job.name)
    return size + 800 if is_scheduled else size


@dataclass(slots=True, eq=False)
class Task:
    """One task.

    Attributes:
        is_renewed: the data changed while the task was held, so it must run again.
        runs: the runs, in order of number. Never empty without a schedule.
        timing: None without a schedule.
        max_failures: failed attempts after which a run is given up; 0: no limit.
        last_error: error of the last failed attempt.
        last_run: the last attempt that ended while it had a schedule.
        principal: the principal that has put it last.
        job: each of its runs is such a job; see `job_runs.py`.
        active: number of its free and held runs.
    """

    counts_as: ClassVar[str] = "tasks"

    pool: TaskPool
    id: str
    data: bytes | None
    is_text: bool | None
    principal: str = ""
    is_renewed: bool = False
    max_failures: int = 0
    last_error: LastError | None = None
    last_run: LastRun | None = None
    runs: list[Run] = field(default_factory=list)
    timing: TaskTiming | None = None
    job: JobTemplate | None = None
    active: int = 0

    @property
    def data_bytes(self) -> int:
        size = settings_bytes(self.data, self.job, is_scheduled=self.timing is not None)
        return size + text_bytes(self.id)

    @property
    def error_bytes(self) -> int:
        """Memory of the texts of its last error."""
        return error_bytes(self.last_error)

    @property
    def wanted(self) -> SlotRequest:
        """The request for the next slot."""
        timing = self.timing
        assert timing is not None
        return SlotRequest(
            self.pool.name,
            self.id,
            timing.revision,
            timing.schedule,
            timing.after_ms,
            self.principal,
        )

    def count_failure(self) -> None:
        """Count a failed attempt, if the task has a schedule that is not paused."""
        if self.timing is not None and not self.timing.paused:
            self.set_failures(self.timing.failures + 1)

    def set_failures(self, failures: int) -> None:
        """Set the number of failures in a row of its schedule, if it has one."""
        if self.timing is not None:
            self.timing.failures = failures
            if failures >= FAILING_FROM:
                self.pool.failing[self.id] = None
            else:
                self.pool.failing.pop(self.id, None)

    def assignment(self, run: Run) -> AssignedTask:
        """Return a run as its worker gets it."""
        return AssignedTask(
            self.id, self.data, self.is_text, run.token, run.slot_ms, run.attempts, run.failures
        )


@dataclass(slots=True, eq=False)
class WorkerQueueEntry(QueueEntry):
    """A waiting worker.

    Attributes:
        only: ids of the tasks that it can do; None: all.
    """

    kind: ClassVar[str] = KIND
    has_payload: ClassVar[bool] = True

    session: str
    only: dict[str, None] | None = None

    @property
    def queue_count(self) -> int:
        return 1 + len(self.only or ())


@dataclass(slots=True, eq=False)
class PoolWorker:
    """A session that works in a pool.

    Attributes:
        token: the token of its joining.
        held: runs by number, in order of grant.
        limit: maximum number of runs held, from its last request; None: its share.
        only: ids of the tasks that it can do; None: all.
        principal: the principal of its session.
        stops_at_once: the value from its last request; see `Work`.
    """

    counts_as: ClassVar[str] = "workers"

    session: str
    token: int
    since_ms: int
    principal: str = ""
    limit: int | None = None
    held: dict[int, Run] = field(default_factory=dict)
    only: dict[str, None] | None = None
    stops_at_once: bool = False

    @property
    def data_bytes(self) -> int:
        """Its ids, also in the tables of the pool while it waits."""
        return 0 if self.only is None else 200 * len(self.only) + text_bytes(*self.only)

    @property
    def is_retired(self) -> bool:
        """Whether it can do no task, so that it has no share."""
        return self.only == {}

    def can_do(self, run: Run) -> bool:
        """Return whether the worker can do the task of a run."""
        return self.only is None or run.task.id in self.only


class Removal(Value, frozen=True):
    """The tasks of a pool are being removed, in the order of their ids.

    Attributes:
        kept: the ids that stay, sorted; None if the pool is deleted.
        tasks: number of tasks at the start.
    """

    kept: tuple[str, ...] | None
    tasks: int


@dataclass(slots=True, eq=False)
class TaskPool:
    """One pool.

    Attributes:
        cap: maximum number of runs per worker; 0: its share.
        give_back: whether a worker loses runs that are over its share.
        last_number: number of the newest run.
        ids: ids of the tasks, sorted.
        runs: the runs, by number, in order.
        free: numbers of free runs, sorted. The oldest is assigned first.
        held: held runs by token, in order of grant.
        counts: number of runs by state.
        workers: the workers by session, in order of joining.
        named: number of workers by task that they name in `only`; `mentions` is the sum.
        named_runs: number of free and held runs, by the number of workers that name their task.
        selective: number of workers with an `only`.
        queue: (arrival, entry) of waiting workers, sorted. None of them can do a free run.
        entries: queue entries by session.
        awaited: (arrival, entry) by task that the worker can do; None: all.
        failing: ids of the schedules whose runs keep failing, in no defined order.
        fresh: numbers of runs that became free since waiting workers were served, sorted.
        removal: None unless a replacement or the deletion is in progress.
    """

    counts_as: ClassVar[str] = "pools"

    name: str
    budget: Budget
    principal: str = ""
    cap: int = 0
    give_back: bool = False
    last_number: int = 0
    tasks: dict[str, Task] = field(default_factory=dict)
    ids: SortedList[str] = field(default_factory=SortedList)
    runs: dict[int, Run] = field(default_factory=dict)
    free: SortedList[int] = field(default_factory=SortedList)
    counts: dict[RunState, int] = field(default_factory=lambda: dict.fromkeys(_STATES, 0))
    workers: dict[str, PoolWorker] = field(default_factory=dict)
    named: dict[str, int] = field(default_factory=dict)
    named_runs: dict[int, int] = field(default_factory=dict)
    held: dict[int, Run] = field(default_factory=dict)
    removal: Removal | None = None
    mentions: int = 0
    selective: int = 0
    queue: list[tuple[int, WorkerQueueEntry]] = field(default_factory=list)
    entries: dict[str, WorkerQueueEntry] = field(default_factory=dict)
    awaited: dict[str | None, list[tuple[int, WorkerQueueEntry]]] = field(default_factory=dict)
    failing: dict[str, None] = field(default_factory=dict)
    fresh: SortedList[int] = field(default_factory=SortedList)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    def may_name(self, worker: PoolWorker | None, only: Collection[str] | None) -> bool:
        """Return whether the `only` of a worker is within the limit of the pool."""
        before = 0 if worker is None or worker.only is None else len(worker.only)
        after = 0 if only is None else len(only)
        return after <= before or self.mentions - before + after <= limits.TASKS_NAMED_PER_POOL_MAX

    def set_only(self, worker: PoolWorker, only: Iterable[str] | None) -> None:
        """Set which tasks a worker can do; None: all."""
        new = None if only is None else dict.fromkeys(only)
        if worker.only == new:
            return
        if worker.only is not None:
            self.selective -= 1
            self.mentions -= len(worker.only)
            for id in worker.only:
                self._name(id, -1)
        worker.only = new
        if worker.only is not None:
            self.selective += 1
            self.mentions += len(worker.only)
            for id in worker.only:
                self._name(id, 1)

    def _name(self, id: str, by: int) -> None:
        self.budget.left -= 1
        before = self.named.get(id, 0)
        _add_to(self.named, id, by)
        if (task := self.tasks.get(id)) is not None:
            if before:
                _add_to(self.named_runs, before, -task.active)
            if before + by:
                _add_to(self.named_runs, before + by, task.active)

    def count_active(self, task: Task, by: int) -> None:
        """Change the number of free and held runs of a task."""
        task.active += by
        if task.id in self.named:
            _add_to(self.named_runs, self.named[task.id], by)

    def workers_for(self, id: str) -> int:
        """Return the number of workers that can do a task."""
        return len(self.workers) - self.selective + self.named.get(id, 0)

    def has_work_for(self, only: Collection[str] | None) -> bool:
        """Return whether a run is free that a worker can do."""
        return bool(self.free) if only is None else bool(self._free_of(only))

    def _free_of(self, only: Collection[str]) -> list[int]:
        runs = [run for task in filter(None, map(self.tasks.get, only)) for run in task.runs]
        self.budget.spend((len(only) + len(runs)) // 6)
        return [run.number for run in runs if run.state == FREE]

    # Shares.

    @property
    def share(self) -> int:
        """Fair share of a worker that can do all tasks, rounded up."""
        return self._capped(-(-self._active // max(1, len(self.workers))))

    @property
    def _active(self) -> int:
        return self.counts[FREE] + self.counts[HELD]

    def _capped(self, count: int) -> int:
        return min(count, self.cap) if self.cap else count

    def share_of(self, worker: PoolWorker) -> int:
        """Return the fair share of a worker, rounded up.

        Each run counts in equal parts for all workers that can do it.
        """
        if not self.selective:
            return self.share
        general = len(self.workers) - self.selective
        if worker.only is None:
            unnamed = self._active - sum(self.named_runs.values())
            runs = [(0, unnamed), *self.named_runs.items()]
        else:
            tasks = filter(None, map(self.tasks.get, worker.only))
            runs = [(self.named[task.id], task.active) for task in tasks]
        self.budget.spend(len(worker.only or runs) // 3)
        parts = sum([active * _PARTS // (general + named) for named, active in runs])
        return self._capped(-(-parts // _PARTS))

    def next_for(self, worker: PoolWorker, room: int) -> list[Run]:
        """Return the runs that a worker gets now, oldest first, at most `room`.

        It gets its share. If some workers cannot do all tasks, it also gets runs beyond its share that no
        worker with fewer runs can do.
        """
        held = len(worker.held)
        most = self._capped(min(limits.TASKS_PER_WORKER_MAX, held + room))
        if worker.limit is not None:
            most = min(most, worker.limit)
        if held >= most:
            return []
        if worker.only is None:
            free: Iterable[int] = self.free
        else:
            free = sorted(self._free_of(worker.only))
        candidates = iter(free)
        share = max(0, min(most, self.share_of(worker)) - held)
        found = [self.runs[number] for number in islice(candidates, share)]
        if self.selective:
            for number in self.budget.some(islice(candidates, _EXAMINED_MAX), 8):
                if held + len(found) >= most:
                    break
                run = self.runs[number]
                if not self._is_for_others(run, worker, held + len(found)):
                    found.append(run)
        return found

    def _is_for_others(self, run: Run, worker: PoolWorker, held: int) -> bool:
        """Return whether another worker that can do a run holds less than `held`."""
        if self.workers_for(run.task.id) <= 1:
            return False
        self.budget.spend(len(self.workers) // 3)
        return any(
            len(other.held) < held and other.can_do(run) and other is not worker
            for other in self.workers.values()
        )

    def surplus_of(self, worker: PoolWorker) -> list[Run]:
        """Return the runs that a worker should give back, newest grants first.

        These are runs over its share that are also over the cap, or that later workers have room for.
        """
        held, share = len(worker.held), self.share_of(worker)
        found: list[Run] = []
        if held <= share:
            return found
        newcomers = self._newcomers(next(iter(worker.held.values())).token)
        for run in self.budget.some(islice(reversed(worker.held.values()), held - share), 8):
            self.budget.spend(len(newcomers) // 3)
            room = held if 0 < self.cap < held - len(found) else 0
            for other, others_room in newcomers:
                if room > len(found):
                    break
                if other.token > run.token and other.can_do(run):
                    room += others_room
            if room > len(found):
                found.append(run)
        return found

    def _newcomers(self, token: int) -> list[tuple[PoolWorker, int]]:
        """Return the workers that joined after a grant and have room for more runs than are free."""
        found: list[tuple[PoolWorker, int]] = []
        common = None
        for worker in self.budget.some(reversed(self.workers.values()), 8):
            if worker.token < token or len(found) == _EXAMINED_MAX:
                break
            if worker.only is None:
                # All workers that can do everything have the same share.
                common = most = self.share_of(worker) if common is None else common
                free = len(self.free)
            else:
                most = self.share_of(worker)
                free = len(self._free_of(worker.only))
            if worker.limit is not None:
                most = min(most, worker.limit)
            if (room := most - len(worker.held) - free) > 0:
                found.append((worker, room))
        return found

    # Waiting workers.

    def enter(self, entry: WorkerQueueEntry) -> None:
        """Add a waiting worker to the queue."""
        item = (entry.arrival, entry)
        entry.only = self.workers[entry.session].only
        self.entries[entry.session] = entry
        insort(self.queue, item)
        for id in _ALL if entry.only is None else entry.only:
            insort(self.awaited.setdefault(id, []), item)

    def exit(self, entry: WorkerQueueEntry) -> None:
        """Remove a waiting worker from the queue."""
        self.budget.spend(entry.queue_count // 2)
        del self.queue[self.rank(entry)]
        del self.entries[entry.session]
        for id in _ALL if entry.only is None else entry.only:
            waiting = self.awaited[id]
            del waiting[bisect_left(waiting, (entry.arrival,))]
            if not waiting:
                del self.awaited[id]

    def rank(self, entry: WorkerQueueEntry) -> int:
        """Return the number of waiters ahead."""
        return bisect_left(self.queue, (entry.arrival,))

    def first_for(self, run: Run) -> WorkerQueueEntry | None:
        """Return the first waiting worker that can do a run, or None."""
        first = [waiting[0] for id in (None, run.task.id) if (waiting := self.awaited.get(id))]
        return min(first)[1] if first else None


def _add_to(counts: dict[Any, int], key: object, by: int) -> None:
    """Change a count in a table without zeros."""
    if count := counts.pop(key, 0) + by:
        counts[key] = count
