"""The records of tasks in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from coterie.api.failures import LastError
from coterie.api.tasks import (
    FAILED,
    FREE,
    JobTemplate,
    LastRun,
    RunState,
    Schedule,
)
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_RETRY
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring, check_reference
from coterie.machine.primitives.tasks.pools import (
    ACTIVE,
    KIND,
    PoolWorker,
    Removal,
    Run,
    Task,
    TaskPool,
    TaskTiming,
    WorkerQueueEntry,
)
from coterie.machine.primitives.tasks.stopping import PendingStop
from coterie.machine.primitives.tasks.store import TaskStore


class _PoolRecord(Record):
    name: str
    cap: int
    give_back: bool
    last_number: int
    principal: str = ""
    removal: Removal | None = None


class _WorkerRecord(Record):
    pool: str
    session: str
    token: int
    since_ms: int
    limit: int | None
    only: list[str] | None
    stops_at_once: bool


class _TaskRecord(Record):
    pool: str
    id: str
    data: bytes | None
    is_text: bool | None
    is_renewed: bool
    max_failures: int
    last_error: LastError | None
    last_run: LastRun | None = None
    principal: str = ""
    job: JobTemplate | None = None


class _TimingRecord(Record):
    pool: str
    id: str
    schedule: Schedule
    paused: bool
    revision: int
    after_ms: int
    seen_ms: int
    ran_ms: int
    slot_ms: int | None
    due_ms: int | None
    is_over: bool
    buffered_ms: int | None
    fired: int
    skipped: int
    missed: int
    catchup_ms: int = 0
    failures: int = 0


class _RunRecord(Record):
    pool: str
    id: str
    number: int
    slot_ms: int | None
    session: str | None
    token: int
    since_ms: int
    state: RunState
    due_ms: int | None
    attempts: int
    failures: int
    is_fresh: bool = False
    is_backoff: bool = False


class _EntryRecord(Record):
    name: str
    session: str
    arrival: int
    since_ms: int


class _StopRecord(Record):
    pool: str
    id: str
    session: str
    token: int
    own: int


_POOL = Layout(
    _PoolRecord,
    TaskPool,
    derived=(
        "tasks",
        "ids",
        "runs",
        "free",
        "counts",
        "workers",
        "named",
        "named_runs",
        "held",
        "budget",
        "mentions",
        "selective",
        "queue",
        "entries",
        "awaited",
        "fresh",
        "failing",
    ),
)
_WORKER = Layout(_WorkerRecord, PoolWorker, derived=("principal", "held"))
_TASK = Layout(_TaskRecord, Task, derived=("runs", "timing", "active"))
_TIMING = Layout(_TimingRecord, TaskTiming, derived=("slot",))
_RUN = Layout(_RunRecord, Run, derived=("task", "deadline_ms"))
_STOP = Layout(_StopRecord, PendingStop)
_ENTRY = Layout(_EntryRecord, WorkerQueueEntry, derived=("only", "parked"))


def tables(store: TaskStore, core: Core) -> tuple[Table, ...]:
    """Return the tables of tasks in a snapshot."""
    rows = _Rows(store, core)
    return (
        Table("pools", _PoolRecord, rows.dump_pools, rows.load_pools),
        Table("pool workers", _WorkerRecord, rows.dump_workers, rows.load_workers),
        Table("tasks", _TaskRecord, rows.dump_tasks, rows.load_tasks),
        Table("task timings", _TimingRecord, rows.dump_timings, rows.load_timings),
        Table("task runs", _RunRecord, rows.dump_runs, rows.load_runs),
        Table("tasks to stop", _StopRecord, rows.dump_stops, rows.load_stops),
        Table("task places", _EntryRecord, rows.dump_entries, rows.load_entries),
    )


class _Rows:
    def __init__(self, store: TaskStore, core: Core) -> None:
        self._store = store
        self._pools = store.pools
        self._core = core

    def dump_pools(self) -> WeightedRows:
        for pool in self._pools.values():
            yield 1 + (len(pool.removal.kept or ()) if pool.removal else 0), _POOL.dump(pool)

    def load_pools(self, records: Iterable[_PoolRecord], restoring: Restoring) -> None:
        for record in records:
            pool = self._pools[record.name] = _POOL.load(record, budget=self._core.budget)
            self._core.accounts.add(pool)

    def dump_workers(self) -> WeightedRows:
        for pool in self._pools.values():
            for worker in pool.workers.values():
                only = None if worker.only is None else list(worker.only)
                weight = weight_of(0 if only is None else sum(len(id) for id in only))
                yield weight, _WORKER.dump(worker, pool=pool.name, only=only)

    def load_workers(self, records: Iterable[_WorkerRecord], restoring: Restoring) -> None:
        for record in records:
            pool = self._pools[record.pool]
            restoring.own(record.session, (KIND, pool.name, ""), record.token)
            principal = restoring.session(record.session).principal
            worker = _WORKER.load(record, principal=principal, only=None)
            pool.workers[record.session] = worker
            pool.set_only(worker, record.only)
            self._core.accounts.add(worker)
            self._store.workers += 1

    def dump_tasks(self) -> WeightedRows:
        for pool in self._pools.values():
            for id in pool.ids:
                task = pool.tasks[id]
                error = task.last_error
                size = 0 if task.data is None else len(task.data)
                size += 0 if error is None else len(error.message)
                yield weight_of(size), _TASK.dump(task, pool=pool.name)

    def load_tasks(self, records: Iterable[_TaskRecord], restoring: Restoring) -> None:
        for record in records:
            pool = self._pools[record.pool]
            pool.tasks[record.id] = _TASK.load(record, pool=pool)
            self._store.tasks += 1
        for pool in self._pools.values():
            # At once: a million of them one by one take seconds.
            pool.ids.update(pool.tasks)

    def dump_timings(self) -> WeightedRows:
        for name, pool in self._pools.items():
            for id in pool.ids:
                if (timing := pool.tasks[id].timing) is not None:
                    slot = timing.slot
                    slot_ms, due_ms = (None, None) if slot is None else (slot.slot_ms, slot.due_ms)
                    yield (
                        2,
                        _TIMING.dump(
                            timing,
                            pool=name,
                            id=id,
                            slot_ms=slot_ms,
                            due_ms=due_ms,
                            catchup_ms=0 if slot is None else slot.catchup_ms,
                        ),
                    )

    def load_timings(self, records: Iterable[_TimingRecord], restoring: Restoring) -> None:
        for record in records:
            task = self._pools[record.pool].tasks[record.id]
            timing = task.timing = _TIMING.load(record)
            task.set_failures(timing.failures)
            if record.slot_ms is not None and record.due_ms is not None:
                self._store.slots.arm(
                    task, timing, record.slot_ms, record.due_ms, record.catchup_ms
                )
            self._store.slots.restore(task)

    def dump_runs(self) -> WeightedRows:
        for pool in self._pools.values():
            for run in pool.runs.values():
                check_reference(run.task.id in pool.ids, "the task of a run")
                if run.session is not None:
                    check_reference(run.session in pool.workers, "the worker of a run")
                is_fresh = run.number in pool.fresh
                yield (
                    1,
                    _RUN.dump(
                        run, is_fresh=is_fresh, pool=pool.name, id=run.task.id, due_ms=run.due_ms
                    ),
                )

    def load_runs(self, records: Iterable[_RunRecord], restoring: Restoring) -> None:
        held: list[Run] = []
        for record in records:
            pool = self._pools[record.pool]
            task = pool.tasks[record.id]
            run = _RUN.load(record, task=task)
            task.runs.append(run)
            pool.runs[run.number] = run
            self._core.accounts.add(run)
            pool.counts[run.state] += 1
            pool.count_active(task, run.state in ACTIVE)
            if record.is_fresh:
                pool.fresh.add(run.number)
            self._store.runs.failed += run.state == FAILED
            if record.due_ms is not None:
                run.deadline_ms = record.due_ms
                self._core.deadlines.arm(TASK_RETRY, run.token, run)
            elif record.session is not None:
                restoring.own(record.session, run.owned_key, record.token)
                held.append(run)
        for run in sorted(held, key=attrgetter("token")):
            assert run.session is not None
            worker = run.task.pool.workers[run.session]
            worker.held[run.number] = run.task.pool.held[run.token] = run
        for pool in self._pools.values():
            pool.free.update(run.number for run in pool.runs.values() if run.state == FREE)
            for task in pool.tasks.values():
                self._core.accounts.add(task)

    def dump_stops(self) -> WeightedRows:
        for stop in self._store.runs.stopping:
            yield 1, _STOP.dump(stop)

    def load_stops(self, records: Iterable[_StopRecord], restoring: Restoring) -> None:
        stopping = self._store.runs.stopping
        for record in records:
            stop = _STOP.load(record)
            stopping.add(stop)
            restoring.own(stop.session, stop.owned_key, stop.own)

    def dump_entries(self) -> WeightedRows:
        for pool in self._pools.values():
            for _, entry in pool.queue:
                check_reference(entry.session in pool.workers, "the worker of a queue entry")
                yield 1, _ENTRY.dump(entry)

    def load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        for record in records:
            pool = self._pools[record.name]
            entry = _ENTRY.load(record)
            pool.enter(entry)
            restoring.add_wait(entry)
