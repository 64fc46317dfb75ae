"""Tasks: pools of work, in fair shares for the sessions that work there.

A session joins a pool with its first `Work`, and is a worker until it leaves or ends. `Work` returns all
tasks that the session holds, and assigns more while it has less than its share: the number of runs
divided by the number of workers, rounded up. The oldest runs are assigned first. Tasks are assigned only
to sessions that request work: the tasks of an ended session are free in the same step, and go to the next
session that requests or waits. If the pool has `give_back`, a worker over its share is asked to
release its newest grants.

A run is held by one session at a time, under a token, which is required to finish it.

Source: go-session-lock (its `get_work`); Gray & Cheriton (leases).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate

from coterie.api import limits
from coterie.api.failures import SESSION_EXPIRED, Failure
from coterie.api.indirect import RetireWorker
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    NotHolder,
    Outcome,
    QueueFull,
    Refusal,
    StaleToken,
    TooMuchWork,
)
from coterie.api.tasks import (
    BLOCKED,
    DELAYED,
    FAILED,
    FinishTasks,
    LeavePool,
    PauseTask,
    PoolLeft,
    PoolNotFound,
    PoolRemoved,
    PoolSummary,
    PoolView,
    PutTasks,
    RefusedTask,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    RunTask,
    SetSlot,
    SlotRequest,
    SlotSet,
    SlotVoid,
    TaskNotFound,
    TaskNotScheduled,
    TaskPaused,
    TaskRan,
    TaskRemoved,
    TasksFinished,
    TasksPut,
    TasksReleased,
    TaskToken,
    TaskView,
    Work,
    Worked,
)
from coterie.machine.kernel.accounts import new_bytes, own_bytes
from coterie.machine.kernel.budget import ACTION, BYTES_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_RETRY, TASK_SLOT
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.names import with_prefix
from coterie.machine.kernel.primitive import Blocker, Check, Grant, WallTimePrimitive, target_in
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.waits import Parked, QueueEntry
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.tasks.merging import growth, merged, saving, steps_to_put
from coterie.machine.primitives.tasks.pausing import Pausing
from coterie.machine.primitives.tasks.pools import (
    KIND,
    PoolWorker,
    Removal,
    Run,
    Task,
    TaskPool,
    WorkerQueueEntry,
)
from coterie.machine.primitives.tasks.records import tables
from coterie.machine.primitives.tasks.stopping import token_of
from coterie.machine.primitives.tasks.store import TaskStore
from coterie.machine.primitives.tasks.views import summary_of, view_of_pool, view_of_task


class Tasks(WallTimePrimitive):
    """The commands about pools, tasks and workers.

    Attributes:
        store: the state; read-only for other modules. `pools`, `runs` and `slots` are its parts.
    """

    kind = KIND

    def __init__(self, core: Core, jobs: Jobs) -> None:
        self._core = core
        self.store = store = TaskStore(core, jobs)
        self.pools, self.runs, self.slots = store.pools, store.runs, store.slots
        self.pausing = Pausing(core, store)
        self.names = self.pools
        self.handlers = {
            PutTasks: self.put,
            RemoveTask: self.remove,
            RemovePool: self.remove_pool,
            Work: self.work,
            FinishTasks: self.finish,
            ReleaseTasks: self.release,
            LeavePool: self.leave_pool,
            RetireWorker: self.retire,
            PauseTask: self.pause,
            RunTask: self.run_now,
            SetSlot: self.set_slot,
        }
        self.timers = {
            TASK_SLOT: self.slots.due,
            TASK_RETRY: self.runs.due,
        }
        target = target_in(KIND, "pool")
        self.checks = {
            PutTasks: Check(
                target,
                self._refuse_put,
                lambda put: 4 * len(put.tasks),
            ),
            FinishTasks: Check(target, self._refuse_each, self._steps_of_each),
            ReleaseTasks: Check(target, self._refuse_each, self._steps_of_each),
        }
        self.growths = {PutTasks: self._growth}
        self.savings = {PutTasks: self._replaced, FinishTasks: self._finished}
        self.tables = (*tables(store, core), self.pausing.table)

    # Commands that change tasks.

    def put(self, command: PutTasks, _: RequestId) -> TasksPut | Refusal:
        """Add and update tasks; with `replace`, remove the others. All or nothing."""
        complete = self._too_much(command) or merged(
            command, self.pools.get(command.pool), self._core.principal
        )
        if isinstance(complete, Refusal):
            return complete
        command = complete
        if (refusal := self._exceeded_limit(command)) is not None:
            return refusal
        named = {new.id: new for new in command.tasks}
        pool = self.pools.get(command.pool)
        if pool is None:
            pool = self.pools[command.pool] = TaskPool(
                command.pool, self._core.budget, self._core.principal
            )
            self._core.accounts.add(pool)
        if command.cap is not None:
            pool.cap = command.cap
        if command.give_back is not None:
            pool.give_back = command.give_back
        fresh = [new for new in named.values() if new.id not in pool.tasks]
        total = len(named) if command.replace else len(pool.tasks) + len(fresh)
        if removed := len(pool.tasks) + len(fresh) - total:
            pool.removal = Removal(tuple(sorted(named)), len(pool.tasks))
            self.store.continue_removal(pool)
        updated, jobs = 0, dict(command.jobs or ())
        for new in named.values():
            known = pool.tasks.get(new.id)
            if known is not None:
                updated += self.store.update(known, new, jobs.get(new.id))
        self.store.add(pool, fresh, jobs)
        if fresh or updated or removed:
            counts = (("added", len(fresh)), ("updated", updated), ("removed", removed))
            self._core.events.append(Event("put", KIND, pool.name, more=counts))
        unchanged = len(named) - len(fresh) - updated
        return TasksPut(pool.name, len(fresh), updated, unchanged, removed, total)

    def remove(self, command: RemoveTask, _: RequestId) -> TaskRemoved | Refusal:
        """Remove a task. Its holders lose it."""
        task = self._task(command.pool, command.task)
        if isinstance(task, Refusal):
            return task
        holders = tuple(run.session for run in task.runs if run.session is not None)
        self.store.remove(task)
        self._core.events.append(Event("removed", KIND, command.pool, more=(("task", task.id),)))
        return TaskRemoved(command.pool, task.id, holders)

    def remove_pool(self, command: RemovePool, _: RequestId) -> PoolRemoved | Refusal:
        """Delete a pool. Its waiters get `PoolNotFound`."""
        pool = self.pools.get(command.pool)
        if pool is None:
            return PoolNotFound(command.pool)
        pool.removal = removal = Removal(None, len(pool.tasks))
        self.store.continue_removal(pool)
        return PoolRemoved(pool.name, removal.tasks)

    # Commands of workers.

    def work(self, command: Work, _: RequestId) -> Outcome | Parked:
        """Return the tasks that a session holds, fill up its share, and list those that it must stop.

        If it holds nothing and nothing is free, the request can wait. A session that already waits keeps
        its queue entry, with its `limit` and `only`.
        """
        core = self._core
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        if session.revoked and (revoked := core.refusal_to_extend(session, command.revoked)):
            return revoked
        pool = self.pools.get(command.pool)
        stops = self.runs.stopping.of(command.pool, session.id)
        core.budget.spend((len(stops) + len(command.only or ())) // 2)
        if pool is None:
            # This also implies that the session holds no task of the pool.
            given_back = self.store.stop(stops, command.stops_at_once)
            if not stops or command.stops_at_once:
                return PoolNotFound(command.pool)
            session.extend(core.now_ms + session.ttl_ms)
            return Worked(command.pool, session.id, 0, (), given_back)
        worker = pool.workers.get(session.id)
        entry = pool.entries.get(session.id)
        holds = bool(stops or (worker is not None and worker.held))
        only = command.only if entry is None else entry.only
        wants = command.wait_ms > 0 and command.limit != 0
        parks = wants and not holds and not pool.has_work_for(only)
        if (
            parks
            and (no_room := core.refusal_to_wait() or core.refusal_to_share(entry)) is not None
        ):
            return no_room
        more = (worker is None) + (parks and entry is None)
        if more and session.size + more > limits.OWNED_PER_SESSION_MAX:
            return QueueFull(SESSION_OBJECTS, limits.OWNED_PER_SESSION_MAX)
        if worker is None and len(pool.workers) >= limits.WORKERS_PER_POOL_MAX:
            return QueueFull("workers of a pool", limits.WORKERS_PER_POOL_MAX)
        if not pool.may_name(worker, only):
            return QueueFull("tasks named by workers of a pool", limits.TASKS_NAMED_PER_POOL_MAX)
        # This renews the session, so a worker is refused only if it names further tasks.
        is_new = worker is None or any(id not in (worker.only or ()) for id in only or ())
        if is_new and (no_room := core.no_room("workers", 1, core.limited)) is not None:
            return no_room
        if worker is None:
            worker = self.store.join(pool, session)
        worker.stops_at_once = command.stops_at_once
        if entry is None:
            with core.accounts.changing(worker):
                pool.set_only(worker, only)
            worker.limit = command.limit
        session.extend(core.now_ms + session.ttl_ms)
        if parks:
            if entry is None:
                arrival, since_ms = core.next_arrival(), core.now_ms
                entry = WorkerQueueEntry(pool.name, session.id, arrival, since_ms)
                pool.enter(entry)
            return core.park(entry, command.wait_ms)
        given_back = self.store.stop(stops, command.stops_at_once)
        if pool.give_back:
            given_back += self._take_surplus(pool, worker, command.stops_at_once)
        room = limits.OWNED_PER_SESSION_MAX - session.size
        return self._give(pool, worker, session, room, given_back)

    def finish(self, command: FinishTasks, _: RequestId) -> TasksFinished | Refusal:
        """Finish each task that is held under its token, and refuse the others.

        A task without a schedule is removed with its last run.
        """
        found = self._each(command)
        if isinstance(found, Refusal):
            return found
        finished: list[str] = []
        refused: list[RefusedTask] = []
        for id, token in command.tasks:
            self.store.has_stopped(command.pool, command.session, token)
            run = _find(found, id, command.session, token)
            if isinstance(run, Run):
                finished.append(id)
                self.store.finish(run, command.session is not None)
            else:
                refused.append(RefusedTask(id, *run))
        return TasksFinished(command.pool, tuple(finished), tuple(refused))

    def release(self, command: ReleaseTasks, _: RequestId) -> TasksReleased | Refusal:
        """Return tasks to the end of the queue, so that others are tried first."""
        found = self._each(command)
        if isinstance(found, Refusal):
            return found
        session = self._core.sessions.get(command.session)
        assert session is not None
        released: list[str] = []
        refused: list[RefusedTask] = []
        for id, token in command.tasks:
            if self.store.has_stopped(command.pool, session.id, token):
                released.append(id)
                continue
            run = _find(found, id, session.id, token)
            if isinstance(run, Run):
                released.append(id)
                self.runs.release(run, session, command.delay_ms, command.error, command.final)
            else:
                refused.append(RefusedTask(id, *run))
        return TasksReleased(command.pool, tuple(released), tuple(refused))

    def leave_pool(self, command: LeavePool, _: RequestId) -> PoolLeft | Refusal:
        """Remove a worker from a pool. Repeating this is not an error."""
        core, name = self._core, command.pool
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        self.store.stop(self.runs.stopping.of(name, session.id), at_once=True)
        pool = self.pools.get(name)
        if pool is None:
            return PoolNotFound(name)
        worker = pool.workers.get(session.id)
        if worker is None:
            return PoolLeft(name, 0)
        return self._remove_worker(pool, worker, session)

    def retire(self, command: RetireWorker, _: RequestId) -> PoolLeft:
        """Remove a worker from a pool; or only its share, if it holds tasks."""
        pool, session = self.pools.get(command.pool), self._core.sessions.get(command.session)
        if pool is not None and session is not None and (worker := pool.workers.get(session.id)):
            if not worker.held:
                return self._remove_worker(pool, worker, session)
            with self._core.accounts.changing(worker):
                pool.set_only(worker, ())
        return PoolLeft(command.pool, 0)

    def _remove_worker(self, pool: TaskPool, worker: PoolWorker, session: Session) -> PoolLeft:
        entry = pool.entries.get(session.id)
        if entry is not None:
            pool.exit(entry)
            self._core.grant(entry, Worked(pool.name, session.id, pool.share_of(worker), (), ()))
        freed = list(worker.held.values())
        for run in freed:
            self.runs.free(run, "released")
        session.remove_grant((KIND, pool.name, ""))
        self.store.leave(pool, worker)
        return PoolLeft(pool.name, len(freed))

    # Commands about schedules.

    def pause(self, command: PauseTask, _: RequestId) -> TaskPaused | Refusal:
        """Pause or resume a schedule. Slots during a pause are not caught up."""
        task = self._task(command.pool, command.task)
        if isinstance(task, Refusal):
            return task
        if task.timing is None:
            return TaskNotScheduled(command.pool, command.task)
        self.slots.pause(task, command.paused)
        return TaskPaused(command.pool, task.id, command.paused)

    def run_now(self, command: RunTask, _: RequestId) -> TaskRan | Refusal:
        """Start a run as if a slot were due now, even if paused; or retry failed runs."""
        task = self._task(command.pool, command.task)
        if isinstance(task, Refusal):
            return task
        is_paused = task.timing is not None and task.timing.paused
        states = (FAILED, DELAYED, BLOCKED) if is_paused else (FAILED, DELAYED)
        if self.slots.jobs.retry_now(task) or (
            task.job is None and self.runs.retry(task, *states, manual=True)
        ):
            return TaskRan(command.pool, task.id, "started")
        if task.timing is None:
            return TaskNotScheduled(command.pool, command.task)
        result = self.slots.fire(task, self._core.wall_ms)
        return TaskRan(command.pool, task.id, result)

    def set_slot(self, command: SetSlot, _: RequestId) -> SlotSet | Refusal:
        """Set the next slot, as computed by the leader, unless it is outdated."""
        task = self._task(command.pool, command.task)
        if isinstance(task, Refusal) or not self.slots.set(task, command):
            return SlotVoid()
        return SlotSet()

    def slot_requests(self, after: int = 0, limit: int = 100) -> list[SlotRequest]:
        """Return the requests for slots, oldest first. Each stays until its first `SetSlot`.

        Args:
            after: start after this revision; a newer request has a larger one.
        """
        return self.slots.slot_requests(after, limit)

    # The interface of primitives.

    def is_ahead_of(self, wall_ms: int) -> bool:
        return self.slots.is_ahead_of(wall_ms)

    def process_wall_time(self) -> bool:
        return self.slots.follow_clock()

    def steps_to_free(self, session: Session, owned_key: Owned) -> int:
        if owned_key[2]:
            return 14
        return ACTION + len(self.pools[owned_key[1]].workers[session.id].only or ())

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release an object of an ended session: its membership, a run, or a task that it had to stop."""
        if (stopped := token_of(owned_key)) is not None:
            self.store.has_stopped(owned_key[1], session.id, stopped)
            return
        pool = self.pools[owned_key[1]]
        if owned_key[2]:
            run = pool.runs[int(owned_key[2].rpartition("#")[2])]
            failure = Failure(SESSION_EXPIRED) if session.has_expired else None
            self.runs.lose(run, session, token, failure)
        else:
            self.store.leave(pool, pool.workers[session.id])

    def revocable(self, name: str, part: str | None = None) -> dict[int, Run]:
        """Return the held runs of a pool, or of one task."""
        pool = self.pools.get(name)
        if pool is None or part is None:
            return {} if pool is None else pool.held
        runs = pool.tasks[part].runs if part in pool.tasks else []
        return dict(sorted((run.token, run) for run in runs if run.session is not None))

    def grant_of(self, name: str, token: int) -> Grant:
        run = self.pools[name].held[token]
        return Grant(self._core.holder(run.session or ""), run.owned_key, token, run.task.id)

    def leave(self, entry: WorkerQueueEntry) -> None:
        """Remove a waiting worker from the queue."""
        self.pools[entry.name].exit(entry)

    def settle(self, name: str) -> None:
        """Assign free runs to waiting workers, in order of arrival."""
        core, pool = self._core, self.pools.get(name)
        if pool is not None and pool.removal is not None:
            self.store.continue_removal(pool)
        while pool is not None and pool.fresh and not core.interrupts(KIND, name):
            core.budget.spend(3)
            entry = pool.first_for(pool.runs[pool.fresh[0]])
            if entry is None:
                del pool.fresh[0]
                continue
            session = core.grantable_session(entry)
            if session is None:
                continue  # The session has expired, and its queue entry is gone.
            pool.exit(entry)
            worker = pool.workers[session.id]
            # The session still owns its queue entry, which is replaced by a task.
            room = limits.OWNED_PER_SESSION_MAX - session.size + 1
            core.grant(entry, self._give(pool, worker, session, room, ()))

    def position(self, entry: WorkerQueueEntry) -> int:
        """Return the position in the queue, from 1."""
        return self.pools[entry.name].rank(entry) + 1

    def on_timeout(self, entry: WorkerQueueEntry) -> Worked:
        """Return the outcome of a wait that timed out: no tasks."""
        pool = self.pools[entry.name]
        share = pool.share_of(pool.workers[entry.session])
        return Worked(entry.name, entry.session, share, (), ())

    def entries(self) -> Iterator[QueueEntry]:
        """Yield all queue entries by pool, in order of arrival."""
        return (entry for pool in self.pools.values() for _, entry in pool.queue)

    def refusal(self, name: str, session: str) -> Outcome | None:
        """Return why the session cannot get any task now, or None."""
        pool, owner = self.pools.get(name), self._core.sessions.get(session)
        if owner is not None and owner.revoked:
            return self._core.refusal_to_renew(owner)
        if pool is None:
            return PoolNotFound(name)
        worker = pool.workers.get(session)
        if pool.has_work_for(None) or (worker is not None and worker.held):
            return None
        return Worked(name, session, pool.share, (), ())

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Yield the holders of tasks, then the waiters ahead."""
        pool = self.pools.get(name)
        if pool is None:
            return
        for worker in pool.workers.values():
            if worker.session != session:
                for run in worker.held.values():
                    yield Blocker(worker.session, run.token, run.since_ms, None)
        for position, (_, other) in enumerate(pool.queue, 1):
            if other is entry:
                return
            yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def view(self, name: str, now_ms: int) -> PoolView | None:
        """Return the state of one pool, without its tasks; None if it does not exist."""
        pool = self.pools.get(name)
        return None if pool is None else view_of_pool(pool, now_ms)

    def summary(self, name: str) -> PoolSummary:
        """Return the state of a pool that exists, in numbers."""
        return summary_of(self.pools[name])

    def task_view(self, name: str, id: str, now_ms: int) -> TaskView | Refusal:
        """Return the state of one task, or why there is none."""
        task = self._task(name, id)
        return task if isinstance(task, Refusal) else self._view_of(task, now_ms)

    def tasks_of(self, name: str, now_ms: int, after: str | None = None) -> Iterator[TaskView]:
        """Iterate over the tasks of a pool by id, starting after one."""
        if (pool := self.pools.get(name)) is not None:
            for id in with_prefix(pool.ids, "", after):
                yield self._view_of(pool.tasks[id], now_ms)

    # Helpers.

    def _view_of(self, task: Task, now_ms: int) -> TaskView:
        return view_of_task(task, self.slots.jobs.of(task)[: limits.RUNS_PER_TASK_MAX], now_ms)

    def _task(self, pool_name: str, id: str) -> Task | Refusal:
        pool = self.pools.get(pool_name)
        if pool is None:
            return PoolNotFound(pool_name)
        task = pool.tasks.get(id)
        return TaskNotFound(pool_name, id) if task is None else task

    def _each(self, command: FinishTasks | ReleaseTasks) -> TaskPool | Refusal | None:
        """Return the pool, or None if it was deleted and the session must still stop tasks of it."""
        self._core.budget.spend(2 * len(command.tasks))
        if command.session is not None and self._core.sessions.get(command.session) is None:
            return self._core.session_refusal(command.session)
        pool = self.pools.get(command.pool)
        if pool is None and not self.runs.stopping.count(command.pool, command.session or ""):
            return PoolNotFound(command.pool)
        return pool

    def _growth(self, commands: Sequence[PutTasks], principal: str) -> int:
        total = sum(growth(one, self.pools.get(one.pool), principal) for one in commands)
        return total + new_bytes("pools", (one.pool for one in commands), self.pools)

    def _replaced(self, commands: Sequence[PutTasks], principal: str) -> int:
        # The tasks of a pool can be removed only once.
        last = {one.pool: one for one in commands}
        return sum(saving(one, self.pools.get(name), principal) for name, one in last.items())

    def _finished(self, commands: Sequence[FinishTasks], principal: str) -> int:
        total = 0
        for command in commands:
            pool = self.pools.get(command.pool)
            for id in dict(command.tasks):
                task = None if pool is None else pool.tasks.get(id)
                if task and task.timing is None and len(task.runs) == 1 and not task.is_renewed:
                    total += own_bytes(principal, task, *task.runs)
        return total

    def _steps_of_each(self, command: FinishTasks | ReleaseTasks) -> int:
        return 2 * ACTION * len(command.tasks)

    def _too_much(self, command: PutTasks) -> TooMuchWork | None:
        budget = self._core.budget
        steps = [*steps_to_put(command, self.pools.get(command.pool))]
        most = max(1, sum(map(budget.allows, accumulate(steps))))
        # The changes of runs and slots count themselves.
        budget.spend(len(steps) + sum(steps[:most]) // 2)
        return TooMuchWork("tasks", most) if most < len(command.tasks) else None

    def _refuse_put(self, command: PutTasks) -> Refusal | None:
        complete = self._too_much(command) or merged(
            command, self.pools.get(command.pool), self._core.principal
        )
        return complete if isinstance(complete, Refusal) else self._exceeded_limit(command)

    def _exceeded_limit(self, command: PutTasks) -> Refusal | None:
        """Return the limit that these tasks would exceed, or None."""
        pool, named = self.pools.get(command.pool), {new.id for new in command.tasks}
        headroom = self._core.headroom
        if pool is None:
            refusal = self._core.full("pools", limits.POOLS_MAX, command.pool)
            if refusal is not None:
                return refusal
            kept, known = 0, 0
        else:
            kept = sum(id in pool.tasks for id in named)
            known = len(pool.tasks)
        fresh = len(named) - kept
        removed = known - kept if command.replace else 0
        if fresh and known - removed + fresh + headroom - 1 > limits.TASKS_PER_POOL_MAX:
            return QueueFull("tasks of a pool", limits.TASKS_PER_POOL_MAX)
        if not fresh:
            return None
        more = fresh * headroom - removed
        return self._core.too_many("tasks", "tasks", limits.TASKS_MAX, self.store.tasks, more)

    def _refuse_each(self, command: FinishTasks | ReleaseTasks) -> Refusal | None:
        """Return why an atomic batch refuses the command. Outside of one, tasks are refused one by one."""
        pool, session = self._each(command), command.session
        if isinstance(pool, Refusal):
            return pool
        stopped: set[int | None] = set()
        if isinstance(command, ReleaseTasks):
            stopped.update(
                stop.token for stop in self.runs.stopping.of(command.pool, session or "")
            )
        self._core.budget.spend(len(stopped) // 10)
        seen: set[tuple[str, int | None]] = set()
        for id, token in command.tasks:
            found = _find(pool, id, session, token)
            if isinstance(found, Run) and (id, token) in seen:
                found = "not_holder", None
            seen.add((id, token))
            if isinstance(found, Run) or token in stopped:
                continue
            code, newest = found
            if code == "task_not_found":
                return TaskNotFound(command.pool, id)
            if code == "stale_token" and token is not None and newest is not None:
                return StaleToken(id, token, newest, KIND)
            return NotHolder(id, session or "", KIND)
        return None

    def _give(
        self,
        pool: TaskPool,
        worker: PoolWorker,
        session: Session,
        room: int,
        given_back: tuple[TaskToken, ...],
    ) -> Worked:
        """Fill up the share of a worker, and return all its tasks."""
        wanted_back = {task.token for task in given_back}
        for run in worker.held.values():
            self._core.granted_again(run.token)
        # The tasks that it must stop are in each response too.
        known = len(worker.held) + self.runs.stopping.count(pool.name, session.id)
        budget = self._core.budget
        for run in pool.next_for(worker, min(room, limits.TASKS_PER_WORKER_MAX - known)):
            self.runs.grant(run, worker, session)
        tasks = tuple(
            [
                run.task.assignment(run)
                for run in worker.held.values()
                if run.token not in wanted_back
            ]
        )
        budget.spend(len(tasks) + sum([len(one.data or b"") for one in tasks]) // BYTES_PER_STEP)
        return Worked(pool.name, session.id, pool.share_of(worker), tasks, given_back)

    def _take_surplus(
        self, pool: TaskPool, worker: PoolWorker, at_once: bool
    ) -> tuple[TaskToken, ...]:
        """Return the tasks over a worker's share. They are free when it releases them, or at once."""
        surplus = pool.surplus_of(worker)
        given_back = tuple([TaskToken(run.task.id, run.token) for run in surplus])
        if at_once:
            for run in surplus:
                self.runs.free(run, "given back")
        return given_back


def _find(
    pool: TaskPool | None, id: str, session: str | None, token: int | None
) -> Run | tuple[str, int | None]:
    """Return the run with this holder and token, or a problem code and the newest token of the task.

    Args:
        session: None: the holder does not matter.
        token: None: the first run.
    """
    task = None if pool is None else pool.tasks.get(id)
    if task is None:
        return "task_not_found", None
    held = [run.token for run in task.runs if run.session is not None]
    for run in task.runs:
        is_it = token is None or (run.session is not None and run.token == token)
        if is_it and (session is None or run.session == session):
            return run
    newest = max(held, default=None)
    if newest is None or token is None or token in held:
        return "not_holder", newest
    return "stale_token", newest
