"""All pools, and the changes of their tasks and workers. `tasks.py` checks whether they are allowed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import filterfalse, islice

from sortedcontainers import SortedDict

from coterie.api.tasks import (
    DELAYED,
    FAILED,
    HELD,
    JobTemplate,
    NewTask,
    PoolNotFound,
    TaskToken,
)
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.sessions import Session
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.tasks.merging import is_same, takes_over
from coterie.machine.primitives.tasks.pools import KIND, PoolWorker, Run, Task, TaskPool
from coterie.machine.primitives.tasks.runs import Runs
from coterie.machine.primitives.tasks.slots import Slots
from coterie.machine.primitives.tasks.stopping import PendingStop


class TaskStore:
    """All pools.

    Attributes:
        pools: the pools by name, sorted.
        tasks: number of tasks in all pools.
        workers: number of workers in all pools; a session counts once for each pool.
        slots: schedules.
    """

    def __init__(self, core: Core, jobs: Jobs) -> None:
        self._core = core
        self.pools: dict[str, TaskPool] = SortedDict()
        self.tasks = 0
        self.workers = 0
        self.runs = Runs(core)
        self.slots = Slots(core, self.runs, jobs, self.pools)

    def continue_removal(self, pool: TaskPool) -> None:
        """Remove tasks while steps are left; of a deleted pool also its waiters, its workers, and itself."""
        core, name = self._core, pool.name
        assert pool.removal is not None
        kept, total = pool.removal.kept, pool.removal.tasks
        while kept is None and pool.queue:
            if core.interrupts(KIND, name):
                return
            pool.exit(entry := pool.queue[0][1])
            core.grant(entry, PoolNotFound(name))
        # Each costs a step or more, so the loops are interrupted before the end of a partial list.
        most = max(0, core.budget.left) + 1
        for id in [*islice(filterfalse(frozenset(kept or ()).__contains__, pool.ids), most)]:
            if core.interrupts(KIND, name):
                return
            self.remove(pool.tasks[id])
        if kept is None:
            for worker in [*islice(pool.workers.values(), most)]:
                if core.interrupts(KIND, name):
                    return
                core.holder(worker.session).remove_grant((KIND, name, ""))
                self._forget(pool, worker)
            core.accounts.remove(self.pools.pop(name))
            core.events.append(Event("removed", KIND, name, more=(("tasks", total),)))
        pool.removal = None

    # Tasks.

    def add(
        self, pool: TaskPool, tasks: Sequence[NewTask], jobs: Mapping[str, JobTemplate]
    ) -> None:
        """Add tasks that the pool does not have."""
        pool.ids.update(new.id for new in tasks)
        for new in tasks:
            task = pool.tasks[new.id] = Task(
                pool, new.id, new.data, new.is_text, self._core.principal
            )
            self._core.tallies.runs.pop(
                (pool.name, new.id), None
            )  # Of an earlier task with this id.
            task.max_failures, task.job = new.max_failures, jobs.get(new.id)
            if new.schedule is None:
                self.runs.add(task, None)
            else:
                self.slots.schedule(task, new.schedule, bool(new.paused))
            self._core.accounts.add(task)
        self.tasks += len(tasks)

    def update(self, task: Task, new: NewTask, job: JobTemplate | None) -> bool:
        """Update a task for the current principal. Return False if nothing has changed."""
        core = self._core
        # Counting a task again takes longer than the update, and most updates change nothing.
        if task.principal == core.principal and is_same(new, job, task):
            return self._update(task, new, job)
        with core.accounts.changing(task):
            if task.principal != core.principal and takes_over(new, task):
                with core.accounts.changing(*task.runs):
                    task.principal = core.principal
            return self._update(task, new, job)

    def _update(self, task: Task, new: NewTask, job: JobTemplate | None) -> bool:
        timing = task.timing
        is_new = task.data != new.data or (new.data is not None and task.is_text != new.is_text)
        retried = (FAILED, DELAYED) if is_new else (FAILED,)
        for run in task.runs if is_new else ():
            if run.state == HELD:
                task.is_renewed = True
            else:
                run.attempts = run.failures = 0
        is_new = is_new or task.max_failures != new.max_failures or task.job != job
        task.job = job
        task.data, task.is_text, task.max_failures = new.data, new.is_text, new.max_failures
        if job is None:
            is_new = self.runs.retry(task, *retried) or is_new
        if new.schedule is None:
            if timing is None:
                return is_new
            self.slots.unschedule(task)
            if not task.runs:
                self.runs.add(task, None)
            return True
        if timing is None:
            # Runs that are held go on. The others are replaced by the next slot.
            for run in [run for run in task.runs if run.session is None]:
                self.runs.end(run, "finished")
            self.slots.schedule(task, new.schedule, bool(new.paused))
            return True
        if timing.schedule != new.schedule:
            paused = timing.paused if new.paused is None else new.paused
            self.slots.schedule(task, new.schedule, paused)
            return True
        if new.paused is not None and new.paused != timing.paused:
            self.slots.pause(task, new.paused)
            return True
        return is_new

    def finish(self, run: Run, is_by_holder: bool) -> None:
        """End a run, and remove its task if it has nothing more to do."""
        task = run.task
        holder = None if is_by_holder else task.pool.workers.get(run.session or "")
        if holder is None or holder.stops_at_once:
            self.runs.end(run, "finished")
        else:
            self.runs.take_away(run, "finished")
            self.runs.block(task)
        if not task.runs:
            if task.timing is not None:
                self.slots.ended(task)
            elif task.is_renewed and is_by_holder:
                self.runs.add(task, None)
            else:
                self.remove(task)

    def remove(self, task: Task) -> None:
        """Remove a task. Its holders must stop it."""
        self._core.budget.spend(ACTION // 2)
        self._core.accounts.remove(task)
        self.runs.revoke(task)
        if task.timing is not None:
            self.slots.unschedule(task)
        del task.pool.tasks[task.id]
        task.pool.ids.remove(task.id)
        self.tasks -= 1

    # Workers.

    def join(self, pool: TaskPool, session: Session) -> PoolWorker:
        """Add a worker to a pool."""
        core = self._core
        token = core.tokens.next()
        worker = pool.workers[session.id] = PoolWorker(
            session.id, token, core.now_ms, session.principal
        )
        core.accounts.add(worker)
        self.workers += 1
        session.add_grant((KIND, pool.name, ""), token)
        core.events.append(Event("joined", KIND, pool.name, session.id, token))
        return worker

    def leave(self, pool: TaskPool, worker: PoolWorker) -> None:
        """Remove a worker that holds nothing from a pool."""
        self._forget(pool, worker)
        self._core.events.append(Event("left", KIND, pool.name, worker.session, worker.token))

    def _forget(self, pool: TaskPool, worker: PoolWorker) -> None:
        self._core.budget.spend(ACTION // 2)
        self._core.accounts.remove(worker)
        pool.set_only(worker, None)
        del pool.workers[worker.session]
        self.workers -= 1

    def stop(self, stops: Sequence[PendingStop], at_once: bool) -> tuple[TaskToken, ...]:
        """Return the removed tasks that a session must stop."""
        if at_once:
            for stop in stops:
                self.has_stopped(stop.pool, stop.session, stop.token)
        return tuple([TaskToken(stop.id, stop.token) for stop in stops])

    def has_stopped(self, pool_name: str, session_id: str | None, token: int | None) -> bool:
        """Note that a session has stopped a removed task. Return False if it did not have to."""
        stop = self.runs.stopping.pop(pool_name, session_id, token)
        if stop is None:
            return False
        self._core.budget.spend(3)
        session = self._core.sessions.owner(stop.session)
        if session is not None:
            session.remove_grant(stop.owned_key)
        pool = self.pools.get(pool_name)
        task = None if pool is None else pool.tasks.get(stop.id)
        if task is not None:
            self.runs.unblock(task)
        return True
