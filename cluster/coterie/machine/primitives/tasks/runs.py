"""Runs of tasks: offered, held, released, retried and given up. Only this module changes their state."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from coterie.api.failures import Failure, LastError
from coterie.api.tasks import BLOCKED, DELAYED, FAILED, FREE, HELD, LastRun, RunState
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_RETRY
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.sizes import error_bytes, without_texts
from coterie.machine.primitives.tasks.pools import ACTIVE, KIND, PoolWorker, Run, Task
from coterie.machine.primitives.tasks.stopping import PendingStop, PendingStops


class Runs:
    """Changes the runs of all pools.

    Attributes:
        stopping: sessions that may still work on a removed task.
        failed: number of runs that were given up.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.stopping = PendingStops()
        self.failed = 0

    def add(self, task: Task, slot_ms: int | None, *, manual: bool = False) -> None:
        """Create a run at the end of the queue."""
        self.offer(self._new(task, slot_ms), manual=manual)

    def add_failed(self, task: Task, slot_ms: int, attempts: int, failures: int) -> None:
        """Create a run for a job that was given up."""
        run = self._new(task, slot_ms)
        run.attempts, run.failures = attempts, failures
        self._set(run, FAILED)
        error = () if task.last_error is None else (("error", task.last_error.type),)
        self._emit("failed", run, None, 0, *error)

    def _new(self, task: Task, slot_ms: int | None) -> Run:
        pool = task.pool
        pool.last_number += 1
        run = Run(task, pool.last_number, slot_ms)
        pool.runs[run.number] = run
        pool.counts[run.state] += 1
        task.runs.append(run)
        self._core.accounts.add(run)
        return run

    def offer(self, run: Run, *, manual: bool = False) -> None:
        """Make a run free, unless its task is blocked.

        Args:
            manual: the run was requested by a client, so a paused schedule does not block it.
        """
        task, pool = run.task, run.task.pool
        is_paused = task.timing is not None and task.timing.paused and not manual
        if is_paused or self.stopping.has(pool.name, task.id):
            self._set(run, BLOCKED)
            return
        self._set(run, FREE)
        if pool.queue:
            if not pool.fresh:
                self._core.mark_dirty(KIND, pool.name)
            pool.fresh.add(run.number)

    def block(self, task: Task) -> None:
        """Block the free runs of a task."""
        for run in task.runs:
            if run.state == FREE:
                self._set(run, BLOCKED)

    def unblock(self, task: Task) -> None:
        """Make the blocked runs of a task free, unless something else blocks them."""
        for run in task.runs:
            if run.state == BLOCKED:
                self.offer(run)

    def retry(self, task: Task, *states: RunState, manual: bool = False) -> bool:
        """Make the runs of a task in these states free. Return False if there are none.

        The counters of failed runs start again.
        """
        found = [run for run in task.runs if run.state in states]
        for run in found:
            if run.state == FAILED:
                run.attempts = run.failures = 0
            self._core.deadlines.disarm(run)
            run.token = 0
            self.offer(run, manual=manual)
        return bool(found)

    def end_backoffs(self, task: Task) -> None:
        """Make the runs of a task free that are delayed because they have failed."""
        for run in task.runs:
            if run.is_backoff:
                self._core.deadlines.disarm(run)
                self.due(run)

    def due(self, run: Run) -> None:
        """Make a run free whose delay has passed."""
        run.token = 0
        self.offer(run)

    def end(self, run: Run, what: str) -> None:
        """Remove a run. `what` is the event for its holder."""
        task, pool = run.task, run.task.pool
        if run.session is not None:
            self._drop(run, what)
            if what == "finished":
                self._core.tallies.count(KIND, pool.name, "finished")
                task.set_failures(0)
        self._core.deadlines.disarm(run)
        self._set(run, BLOCKED)
        pool.counts[BLOCKED] -= 1
        del pool.runs[run.number]
        task.runs.remove(run)
        self._core.accounts.remove(run)

    # Workers and their runs.

    def grant(self, run: Run, worker: PoolWorker, session: Session) -> None:
        """Assign a free run to a worker."""
        core = self._core
        self._set(run, HELD)
        run.token = core.tokens.next()
        run.session = session.id
        run.since_ms = core.now_ms
        run.attempts += 1
        run.task.is_renewed = False
        worker.held[run.number] = run.task.pool.held[run.token] = run
        session.add_grant(run.owned_key, run.token)
        self._emit("granted", run, session.id, run.token)

    def free(self, run: Run, what: str) -> None:
        """Take a run from its holder and make it free, at its old position in the queue."""
        self._drop(run, what)
        self.offer(run)

    def lose(self, run: Run, session: Session, token: int, failure: Failure | None) -> None:
        """Make the run of an ended session free. With a `failure`, the attempt has failed."""
        self._clear_holder(run, session, "lost")
        self._emit("lost", run, session.id, token)
        if failure is None or not self._fail(run, failure, session, False):
            self.offer(run)

    def release(
        self, run: Run, session: Session, delay_ms: int, failure: Failure | None, final: bool
    ) -> None:
        """Return a released run to the end of the queue.

        Args:
            delay_ms: time until the run is free. Ignored if the task has new data.
            failure: why the attempt failed, if it did.
            final: give the run up.
        """
        token = run.token
        self._drop(run, "released")
        self._to_the_end(run)
        if failure is not None and self._fail(run, failure, session, final):
            return
        if delay_ms and not run.task.is_renewed:
            self._set(run, DELAYED)
            run.token, run.is_backoff = token, failure is not None
            run.deadline_ms = self._core.now_ms + delay_ms
            self._core.deadlines.arm(TASK_RETRY, token, run)
        else:
            self.offer(run)

    def revoke(self, task: Task) -> None:
        """Remove the runs of a task. A session that holds one must stop it."""
        for run in list(task.runs):
            self.take_away(run, "revoked")

    def take_away(self, run: Run, what: str) -> None:
        """End a run. Its task is blocked until its holder has stopped."""
        task, session_id, token = run.task, run.session, run.token
        self.end(run, what)
        if session_id is not None:
            stop = PendingStop(task.pool.name, task.id, session_id, token, self._core.tokens.next())
            self.stopping.add(stop)
            self._core.holder(session_id).add_grant(stop.owned_key, stop.own)

    def _set(self, run: Run, state: RunState) -> None:
        pool = run.task.pool
        if run.state == FREE:
            pool.free.remove(run.number)
            pool.fresh.discard(run.number)
        if state == FREE:
            pool.free.add(run.number)
        pool.budget.left -= 3
        if change := (state in ACTIVE) - (run.state in ACTIVE):
            pool.count_active(run.task, change)
        pool.counts[run.state] -= 1
        pool.counts[state] += 1
        self.failed += (state == FAILED) - (run.state == FAILED)
        run.state, run.is_backoff = state, False

    def _to_the_end(self, run: Run) -> None:
        task, pool = run.task, run.task.pool
        del pool.runs[run.number]
        pool.last_number += 1
        run.number = pool.last_number
        pool.runs[run.number] = run
        task.runs.remove(run)
        task.runs.append(run)

    def _fail(self, run: Run, failure: Failure, session: Session, final: bool) -> bool:
        """Count a failed attempt. Return True if the run is given up."""
        task, core = run.task, self._core
        core.budget.spend(8)
        core.tallies.count(KIND, task.pool.name, "failed")
        task.count_failure()
        worker = failure.worker or session.name or session.id
        error = LastError(failure.type, failure.message, worker, core.wall_ms)
        with core.accounts.changing(task):
            has_room = error_bytes(error) <= core.accounts.room_for_errors(task.principal)
            task.last_error = error if has_room else without_texts(error)
        if task.timing is not None and task.last_run is not None:
            task.last_run = replace(task.last_run, result="failed")
            if kept := core.tallies.runs.get((task.pool.name, task.id)):
                kept[0] = task.last_run
        if task.is_renewed:
            return False  # The old data failed, not the new data.
        run.failures += 1
        if final or 0 < task.max_failures <= run.failures:
            self._set(run, FAILED)
            self._emit("failed", run, session.id, 0, ("error", failure.type))
        return run.state == FAILED

    def _drop(self, run: Run, what: str) -> None:
        """Take a run from its holder."""
        assert run.session is not None
        session = self._core.holder(run.session)
        session.remove_grant(run.owned_key)
        token = run.token
        self._clear_holder(run, session, what)
        self._emit(what, run, session.id, token)

    def _clear_holder(self, run: Run, session: Session, what: str) -> None:
        core = self._core
        if run.task.timing is not None:
            name = session.name or session.id
            run.task.last_run = LastRun(what, name, core.wall_ms, core.now_ms - run.since_ms)
            core.tallies.add_run(run.task.pool.name, run.task.id, run.task.last_run)
        worker = run.task.pool.workers.get(session.id)
        if worker is not None:
            del worker.held[run.number]
        del run.task.pool.held[run.token]
        run.session, run.token, run.since_ms = None, 0, 0
        if run.task.is_renewed:
            run.attempts = run.failures = 0
        self._set(run, BLOCKED)

    def _emit(
        self, what: str, run: Run, session: str | None, token: int, *more: tuple[str, Any]
    ) -> None:
        self._core.budget.left -= 2
        details: tuple[tuple[str, Any], ...] = (("task", run.task.id),)
        if run.slot_ms is not None:
            details = (*details, ("slot_ms", run.slot_ms))
        self._core.events.append(
            Event(what, KIND, run.task.pool.name, session, token, (*details, *more))
        )
