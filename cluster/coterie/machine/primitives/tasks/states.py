"""The states of tasks: offered, held, released, retried and given up. Only this module changes them."""

from __future__ import annotations

from typing import Any, Final

from coterie.api.failures import Failure, LastError
from coterie.api.tasks import BLOCKED, DELAYED, FAILED, FREE, HELD, TaskState
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_RETRY
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.sizes import error_bytes, without_texts
from coterie.machine.primitives.tasks.pools import KIND, STABLE_MS, PoolWorker, Task
from coterie.machine.primitives.tasks.stopping import PendingStop, PendingStops

_BACKOFF_MS: Final = 1_000
"""The first backoff of a permanent task. It doubles with each attempt, up to `STABLE_MS`."""


class States:
    """Changes the states of the tasks of all pools.

    Attributes:
        stopping: sessions that may still work on a removed task.
        failed: number of tasks that were given up.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.stopping = PendingStops()
        self.failed = 0

    def add(self, task: Task) -> None:
        """Add a new task to the end of the queue."""
        task.pool.counts[task.state] += 1
        self._to_the_end(task)
        self.offer(task)

    def remove(self, task: Task) -> None:
        """Take a task that is not held out of the queue."""
        pool = task.pool
        self._core.deadlines.disarm(task)
        self._set(task, BLOCKED)
        pool.counts[BLOCKED] -= 1
        del pool.by_number[task.number]
        pool.failing.pop(task.id, None)

    def offer(self, task: Task) -> None:
        """Make a task free, unless its last holder must still stop it."""
        pool = task.pool
        self._core.deadlines.disarm(task)
        task.token = 0
        if self.stopping.has(pool.name, task.id):
            self._set(task, BLOCKED)
            return
        self._set(task, FREE)
        if pool.queue:
            self._core.mark_dirty(KIND, pool.name)

    def retry(self, task: Task, *states: TaskState) -> bool:
        """Make a task free if it is in one of these states, and return whether it was.

        The counters of a failed task start again.
        """
        if task.state not in states:
            return False
        if task.state == FAILED:
            task.forget_attempts()
        self.offer(task)
        return True

    # Workers and their tasks.

    def grant(self, task: Task, worker: PoolWorker, session: Session) -> None:
        """Assign a free task to a worker."""
        core = self._core
        self._set(task, HELD)
        task.token = core.tokens.next()
        task.session = session.id
        task.since_ms = core.now_ms
        task.attempts += 1
        task.is_renewed = False
        worker.held[task.token] = task.pool.held[task.token] = task
        session.add_grant(task.owned_key, task.token)
        self._emit("granted", task, session.id, task.token)

    def free(self, task: Task, what: str) -> None:
        """Take a task from its holder and make it free, at its old position in the queue."""
        self.drop(task, what)
        self.offer(task)

    def lose(self, task: Task, session: Session, token: int, failure: Failure | None) -> None:
        """Make the task of an ended session free. With a `failure`, the attempt has failed."""
        self._clear_holder(task, session)
        self._emit("lost", task, session.id, token)
        if failure is None or not self._fail(task, failure, session, False):
            self.offer(task)

    def release(
        self, task: Task, session: Session, delay_ms: int, failure: Failure | None, final: bool
    ) -> None:
        """Return a released task to the end of the queue.

        Args:
            delay_ms: time until the task is free. Ignored if the task has new data.
            failure: why the attempt failed, if it did.
            final: give the task up.
        """
        self.drop(task, "released")
        if failure is None:
            self._requeue(task, delay_ms)
        elif not self._fail(task, failure, session, final):
            self.restart(task, delay_ms)

    def restart(self, task: Task, delay_ms: int = 0) -> None:
        """Start a task again whose attempt has ended by itself. A permanent task waits at least for its backoff."""
        if task.permanent:
            doublings = min(max(0, task.attempts - 1), STABLE_MS.bit_length())
            delay_ms = max(delay_ms, min(_BACKOFF_MS << doublings, STABLE_MS))
        self._requeue(task, delay_ms)

    def take_away(self, task: Task, what: str) -> None:
        """Take a task from its holder, if it has one. Its id is blocked until that session has stopped it."""
        if (session_id := task.session) is not None:
            token = task.token
            self.drop(task, what)
            stop = PendingStop(task.pool.name, task.id, session_id, token, self._core.tokens.next())
            self.stopping.add(stop)
            self._core.holder(session_id).add_grant(stop.owned_key, stop.own)

    def drop(self, task: Task, what: str) -> None:
        """Take a task from its holder, which has stopped it. `what` is the event."""
        assert task.session is not None
        session = self._core.holder(task.session)
        session.remove_grant(task.owned_key)
        token = task.token
        self._clear_holder(task, session)
        self._emit(what, task, session.id, token)

    def _requeue(self, task: Task, delay_ms: int) -> None:
        self._to_the_end(task)
        if delay_ms and not task.is_renewed:
            core = self._core
            self._set(task, DELAYED)
            # The token orders timers of the same time.
            task.token, task.deadline_ms = core.tokens.next(), core.now_ms + delay_ms
            core.deadlines.arm(TASK_RETRY, task.token, task)
        else:
            self.offer(task)

    def _set(self, task: Task, state: TaskState) -> None:
        pool = task.pool
        if task.state == FREE:
            pool.free.remove(task.number)
        if state == FREE:
            pool.free.add(task.number)
        if self._core.level >= 2:
            task.since_ms = self._core.now_ms if state == FREE else 0
        self._core.budget.left -= 3
        pool.counts[task.state] -= 1
        pool.counts[state] += 1
        self.failed += (state == FAILED) - (task.state == FAILED)
        task.state = state

    def _to_the_end(self, task: Task) -> None:
        """Give a task that is not free the last position in the queue."""
        pool = task.pool
        pool.by_number.pop(task.number, None)
        pool.last_number += 1
        task.number = pool.last_number
        pool.by_number[task.number] = task

    def _fail(self, task: Task, failure: Failure, session: Session, final: bool) -> bool:
        """Count a failed attempt. Return True if the task is given up."""
        core = self._core
        core.budget.spend(8)
        core.tallies.count(KIND, task.pool.name, "failed")
        worker = failure.worker or session.name or session.id
        error = LastError(failure.type, failure.message, worker, core.wall_ms)
        with core.accounts.changing(task):
            has_room = error_bytes(error) <= core.accounts.room_for_errors(task.principal)
            task.last_error = error if has_room else without_texts(error)
        if task.is_renewed:
            return False  # The old data failed, not the new data.
        task.failures += 1
        task.index_failures()
        if not task.permanent and (final or 0 < task.max_failures <= task.failures):
            self._to_the_end(task)
            self._set(task, FAILED)
            self._emit("failed", task, session.id, 0, ("error", failure.type))
        return task.state == FAILED

    def _clear_holder(self, task: Task, session: Session) -> None:
        worker = task.pool.workers.get(session.id)
        if worker is not None:
            del worker.held[task.token]
        del task.pool.held[task.token]
        if task.is_renewed:
            task.forget_attempts()
        elif task.permanent and task.is_stable(self._core.now_ms):
            # The attempt that ends counts as the first one.
            task.forget_attempts()
            task.attempts = 1
        task.session, task.token, task.since_ms = None, 0, 0
        self._set(task, BLOCKED)

    def _emit(
        self, what: str, task: Task, session: str | None, token: int, *more: tuple[str, Any]
    ) -> None:
        self._core.budget.left -= 2
        self._core.events.append(
            Event(what, KIND, task.pool.name, session, token, (("task", task.id), *more))
        )
