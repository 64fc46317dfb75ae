"""The records of tasks in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from coterie.api.failures import LastError
from coterie.api.tasks import DELAYED, FAILED, FREE, TaskState
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_RETRY
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring, check_reference
from coterie.machine.primitives.tasks.pools import (
    KIND,
    PoolWorker,
    Removal,
    Task,
    TaskPool,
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
    stops_at_once: bool
    is_retired: bool


class _TaskRecord(Record):
    pool: str
    id: str
    data: bytes | None
    is_text: bool | None
    principal: str
    max_failures: int
    permanent: bool
    is_renewed: bool
    last_error: LastError | None
    number: int
    state: TaskState
    session: str | None
    token: int
    since_ms: int
    deadline_ms: int
    attempts: int
    failures: int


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
        "by_number",
        "free",
        "held",
        "counts",
        "failing",
        "workers",
        "retired",
        "budget",
        "queue",
        "entries",
    ),
)
_WORKER = Layout(_WorkerRecord, PoolWorker, derived=("principal", "held"))
_TASK = Layout(_TaskRecord, Task)
_STOP = Layout(_StopRecord, PendingStop)
_ENTRY = Layout(_EntryRecord, WorkerQueueEntry, derived=("waits",))


def tables(store: TaskStore, core: Core) -> tuple[Table, ...]:
    """Return the tables of tasks in a snapshot."""
    rows = _Rows(store, core)
    return (
        Table("pools", _PoolRecord, rows.dump_pools, rows.load_pools),
        Table("pool workers", _WorkerRecord, rows.dump_workers, rows.load_workers),
        Table("tasks", _TaskRecord, rows.dump_tasks, rows.load_tasks),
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
                yield 1, _WORKER.dump(worker, pool=pool.name)

    def load_workers(self, records: Iterable[_WorkerRecord], restoring: Restoring) -> None:
        for record in records:
            pool = self._pools[record.pool]
            restoring.own(record.session, (KIND, pool.name, ""), record.token)
            principal = restoring.session(record.session).principal
            worker = _WORKER.load(record, principal=principal)
            pool.workers[record.session] = worker
            pool.retired += worker.is_retired
            self._core.accounts.add(worker)
            self._store.workers += 1

    def dump_tasks(self) -> WeightedRows:
        for pool in self._pools.values():
            for task in pool.by_number.values():
                if task.session is not None:
                    check_reference(task.session in pool.workers, "the worker of a task")
                size = task.data_bytes + task.error_bytes
                yield 1 + weight_of(size), _TASK.dump(task, pool=pool.name)

    def load_tasks(self, records: Iterable[_TaskRecord], restoring: Restoring) -> None:
        held: list[Task] = []
        for record in records:
            pool = self._pools[record.pool]
            task = pool.tasks[record.id] = _TASK.load(record, pool=pool)
            pool.by_number[task.number] = task
            pool.counts[task.state] += 1
            task.index_failures()
            self._core.accounts.add(task)
            self._store.tasks += 1
            self._store.states.failed += task.state == FAILED
            if task.state == DELAYED:
                self._core.deadlines.arm(TASK_RETRY, task.token, task)
            if task.session is not None:
                restoring.own(task.session, task.owned_key, task.token)
                held.append(task)
        for task in sorted(held, key=attrgetter("token")):
            assert task.session is not None
            task.pool.workers[task.session].held[task.token] = task.pool.held[task.token] = task
        for pool in self._pools.values():
            # At once: a million of them one by one take seconds.
            pool.ids.update(pool.tasks)
            pool.free.update(task.number for task in pool.tasks.values() if task.state == FREE)

    def dump_stops(self) -> WeightedRows:
        for stop in self._store.states.stopping:
            yield 1, _STOP.dump(stop)

    def load_stops(self, records: Iterable[_StopRecord], restoring: Restoring) -> None:
        stopping = self._store.states.stopping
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
