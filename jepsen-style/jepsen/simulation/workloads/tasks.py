"""Tasks: workers that share pools and die during their work.

The checker tracks tasks by the outcomes, and compares them with the state machine.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api.failures import Failure
from coterie.api.schema.base import Command
from coterie.api.sessions import SessionClosed
from coterie.api.tasks import (
    FinishTasks,
    LeavePool,
    NewTask,
    PoolLeft,
    PoolNotFound,
    PoolRemoved,
    PutTasks,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    RunTask,
    TaskRemoved,
    TasksFinished,
    TasksPut,
    TasksReleased,
    Work,
    Worked,
)
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry, NewOutcome
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

MAIL, READERS = "tasks/mail", "tasks/readers"
"""The pool of ordinary tasks, and that of permanent ones."""

IDS = tuple(f"m{number}" for number in range(10))


@dataclass(slots=True)
class PoolPage:
    """A pool in the checker.

    Attributes:
        tasks: ids of the tasks, with their data.
        renewed: tasks whose data changed while they were held. They run again.
        held: session and id by token.
        workers: sessions that have requested tasks.
        cap: of the pool; 0: none.
        delayed: number of tasks that waited for their next attempt after the last entry.
    """

    tasks: dict[str, bytes | None] = field(default_factory=dict)
    renewed: set[str] = field(default_factory=set)
    held: dict[int, tuple[str, str]] = field(default_factory=dict)
    workers: set[str] = field(default_factory=set)
    cap: int = 0
    delayed: int = 0


class TaskChecker(Checker):
    """Check for one holder per task, fair shares, and no lost tasks."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._pools: dict[str, PoolPage] = {}
        # Sessions that may still run a removed task: pool and id → token → session.
        self._stopping: dict[tuple[str, str], dict[int, str]] = {}
        # Pools that remove tasks in steps, before or after the current entry.
        self._removing: set[str] = set()

    def applied(self, entry: Entry) -> None:
        """Process expired sessions, then the outcomes in order."""
        closed = {one.session for _, _, one in entry.fresh if isinstance(one, SessionClosed)}
        for session in entry.ending - closed:
            self._forget(entry, session)
        most = {name: len(page.workers) for name, page in self._pools.items()}
        for parked in entry.queued:
            if isinstance(parked.command, Work):
                self._join(parked.command, entry.ending)
        removing = {name for name, pool in entry.machine.tasks.pools.items() if pool.removal}
        self._removing |= removing
        for fresh in entry.fresh:
            self._answer(entry, fresh, most)
        for session in entry.ending:
            self._forget(entry, session)
        self._removing = removing
        self._compare(entry.index, entry.machine)

    def finish(self, machine: Machine) -> None:
        """Check that no worker waits for a free task."""
        for name in self._pools:
            info = machine.tasks.view(name, machine.now_ms)
            assert info is not None
            if info.free_count and any(worker.waiting for worker in info.sessions):
                self.complain("no stuck waiter", f"{name} has waiters although tasks are free")

    # The holders.

    def _join(self, work: Work, gone: frozenset[str]) -> None:
        if work.session not in gone:
            page = self._pools.setdefault(work.pool, PoolPage())
            page.workers.add(work.session)

    def _stop(self, pool: str, id: str) -> None:
        """Remove a task. Its holder may still run it."""
        page = self._pools[pool]
        for token in [token for token, (_, held) in page.held.items() if held == id]:
            session, _ = page.held.pop(token)
            self._stopping.setdefault((pool, id), {})[token] = session

    def _stopped(self, pool: str, session: str, token: int | None = None) -> bool:
        """Note that a session has stopped a task; None: all tasks of the pool."""
        found = False
        for (name, _), holders in self._stopping.items():
            for held, holder in list(holders.items()):
                if (name, holder) == (pool, session) and token in {None, held}:
                    del holders[held]
                    found = True
        return found

    def _forget(self, entry: Entry, session: str) -> None:
        """Remove what an ending session has lost."""
        for page in self._pools.values():
            if session in entry.gone:
                page.workers.discard(session)
            for token, (holder, _) in list(page.held.items()):
                if holder == session and entry.has_lost(session, token):
                    del page.held[token]
        for holders in self._stopping.values():
            for token, holder in list(holders.items()):
                if holder == session and entry.has_lost(session, token):
                    del holders[token]

    def _answer(self, entry: Entry, fresh: NewOutcome, most: dict[str, int]) -> None:
        outcome, command = fresh.outcome, fresh.command
        if isinstance(outcome, SessionClosed):
            self._forget(entry, outcome.session)
        elif isinstance(outcome, Worked):
            self._worked(entry, outcome, command, most)
        elif isinstance(outcome, TasksPut) and isinstance(command, PutTasks):
            self._put(entry, outcome, command)
        elif isinstance(outcome, TaskRemoved):
            self._drop(outcome.pool, {outcome.task})
        elif isinstance(outcome, PoolRemoved):
            page = self._pools.get(outcome.pool, PoolPage())
            if outcome.tasks != len(page.tasks):
                self.complain("tasks", f"{outcome} at {entry.index}; expected {page.tasks}")
            self._drop(outcome.pool, set(page.tasks))
            self._pools.pop(outcome.pool, None)
        elif isinstance(outcome, PoolNotFound) and isinstance(command, (LeavePool, Work)):
            if isinstance(command, LeavePool) or command.stops_at_once:
                self._stopped(outcome.pool, command.session)
        elif isinstance(outcome, PoolLeft) and isinstance(command, LeavePool):
            page = self._pools.get(outcome.pool, PoolPage())
            page.workers.discard(command.session)
            # A release does not wait for a removal in steps, whose response is still held back.
            removed = sum(
                [*holders.values()].count(command.session)
                for (pool, _), holders in self._stopping.items()
                if pool == outcome.pool and pool in self._removing
            )
            self._stopped(outcome.pool, command.session)
            mine = [t for t, (holder, _) in page.held.items() if holder == command.session]
            if not len(mine) <= outcome.freed <= len(mine) + removed:
                self.complain("tasks", f"{outcome} at {entry.index}; expected {mine}")
            for token in mine:
                del page.held[token]
        elif isinstance(outcome, TasksFinished) and isinstance(command, FinishTasks):
            self._handed_in(entry, command, outcome.finished)
            self._finished(entry, outcome)
        elif isinstance(outcome, TasksReleased) and isinstance(command, ReleaseTasks):
            self._handed_in(entry, command, outcome.released)
            self.count("released", len(outcome.released))

    def _finished(self, entry: Entry, outcome: TasksFinished) -> None:
        """Remove a finished task, unless it has new data or is permanent."""
        page = self._pools.get(outcome.pool, PoolPage())
        for id in outcome.finished:
            if id not in page.tasks:
                # A removal in steps has not reached this task yet, and a finish does not wait for it.
                if outcome.pool not in self._removing:
                    self.complain("tasks", f"{outcome} at {entry.index}: no task {id}")
            elif id in page.renewed:
                page.renewed.remove(id)
            elif outcome.pool != READERS:
                del page.tasks[id]
        self.count("finished", len(outcome.finished))

    def _worked(
        self, entry: Entry, worked: Worked, command: Command | None, most: dict[str, int]
    ) -> None:
        assert isinstance(command, Work)
        if worked.pool not in self._pools and worked.given_back:
            # The pool was deleted. The outcome only has the tasks to stop.
            return
        page = self._pools.setdefault(worked.pool, PoolPage())
        many = max(most.get(worked.pool, 0), len(page.workers)) + len(entry.queued) + 1
        page.workers.add(worked.session)
        for given in worked.given_back:
            id, token = given.id, given.token
            holders = self._stopping.get((worked.pool, id), {})
            holder = page.held.get(token, (holders.get(token), id))
            if holder != (worked.session, id):
                self.complain(
                    "tasks", f"{worked} at {entry.index} releases a task that it did not hold"
                )
            if command.stops_at_once:
                holders.pop(token, None)
                page.held.pop(token, None)
            self.count("given back")
        is_new = False
        for task in worked.tasks:
            held = page.held.get(task.token)
            if held is not None:
                if held != (worked.session, task.id):
                    self.complain(
                        "one holder of a task",
                        f"{worked} at {entry.index}: the token belongs to {held}",
                    )
                continue
            is_new = True
            entry.gave(task.token, (worked.session, task))
            others = [h for h in page.held.values() if h[1] == task.id]
            if others:
                self.complain(
                    "one holder of a task", f"{worked} at {entry.index}: also held by {others}"
                )
            if stopping := self._stopping.get((worked.pool, task.id)):
                self.complain(
                    "one holder of a task",
                    f"{worked} at {entry.index}: {stopping} has not stopped yet",
                )
            page.renewed.discard(task.id)
            if task.id not in page.tasks:
                self.complain("tasks", f"{worked} at {entry.index}: no task {task.id}")
            page.held[task.token] = (worked.session, task.id)
            self.count("granted")
        self._fair(entry, worked, page, many, is_new)

    def _fair(self, entry: Entry, worked: Worked, page: PoolPage, many: int, is_new: bool) -> None:
        """Check that the share is the number of tasks divided by that of workers, now or before."""
        if is_new and len(worked.tasks) > worked.share:
            self.complain("fair shares", f"{worked} at {entry.index}: more than its share")
        if worked.pool == MAIL and not any(f.command is not None for f in entry.fresh[1:]):
            # No other command of the entry could have changed the numbers.
            info = entry.machine.tasks.view(MAIL, entry.now_ms)
            assert info is not None
            active = info.free_count + len(page.held)
            shares = {
                min(page.cap or active, -(-some // n))
                for n in range(1, many + 1)
                for some in range(active - page.delayed, active + 1)
            }
            if worked.share not in shares:
                self.complain(
                    "fair shares", f"{worked} at {entry.index}: expected a share in {shares}"
                )

    def _put(self, entry: Entry, outcome: TasksPut, command: PutTasks) -> None:
        page = self._pools.setdefault(outcome.pool, PoolPage())
        page.cap = page.cap if command.cap is None else command.cap
        named = {task.id for task in command.tasks}
        gone = page.tasks.keys() - named if command.replace else set()
        if (outcome.added, outcome.removed) != (len(named - page.tasks.keys()), len(gone)):
            self.complain("tasks", f"{outcome} at {entry.index}; expected {page.tasks}")
        self._drop(outcome.pool, gone)
        held = {id for _, id in page.held.values()}
        for task in command.tasks:
            if task.id in held and page.tasks[task.id] != task.data:
                page.renewed.add(task.id)
            page.tasks[task.id] = task.data
        if outcome.total != len(page.tasks):
            self.complain("tasks", f"{outcome} at {entry.index}; expected {page.tasks}")
        self.count("put", outcome.added)

    def _drop(self, pool: str, ids: set[str]) -> None:
        page = self._pools.get(pool, PoolPage())
        for id in ids:
            del page.tasks[id]
            page.renewed.discard(id)
            self._stop(pool, id)

    def _handed_in(
        self, entry: Entry, command: FinishTasks | ReleaseTasks, done: tuple[str, ...]
    ) -> None:
        """Check that the session holds the reported tasks with these tokens, each once."""
        page = self._pools.get(command.pool, PoolPage())
        tokens: dict[str, list[int | None]] = {}
        stopped = set()
        for id, token in command.tasks:
            if command.session is not None and self._stopped(command.pool, command.session, token):
                stopped.add(id)
            tokens.setdefault(id, []).append(token)
        for id in done:
            mine = [t for t in tokens.get(id, []) if page.held.get(t or 0) == (command.session, id)]
            if not mine and id in stopped:
                continue
            if not mine:
                self.complain("one holder of a task", f"{id} of {command} done at {entry.index}")
                continue
            del page.held[mine[0] or 0]

    def _compare(self, index: int, machine: Machine) -> None:
        """Compare the state machine with the checker."""
        for name, page in self._pools.items():
            pool = machine.tasks.pools.get(name)
            if pool is not None and pool.removal is not None:
                continue  # It loses its tasks over several entries; no request sees that.
            views = list(machine.tasks.tasks_of(name, machine.now_ms))
            ids = {task.id for task in views}
            page.delayed = sum(task.state == "delayed" for task in views)
            if ids != page.tasks.keys():
                self.complain("tasks", f"{name} after {index}: found {ids}; expected {page.tasks}")
            held: dict[int, tuple[str, str]] = {
                task.token: (task.holder, task.id) for task in views if task.token and task.holder
            }
            if held != page.held:
                self.complain("tasks", f"{name} after {index}: found {held}; expected {page.held}")
            if name == READERS and any(task.state == "failed" for task in views):
                self.complain("tasks", f"{name} after {index}: a permanent task was given up")


def turn(client: Client, session: Session) -> Part:
    """Put tasks, or work in a pool for a while."""
    rng = client.rng
    draw = rng.random()
    if draw < 0.25:
        yield from _put(client)
    elif draw < 0.28:
        yield from client.call(RemoveTask(MAIL, rng.choice(IDS)))
    elif draw < 0.29:
        yield from client.call(RemovePool(rng.choice((MAIL, READERS))))
    elif draw < 0.31:
        yield from client.call(RunTask(rng.choice((MAIL, READERS)), rng.choice(IDS)))
    else:
        yield from _work(client, session, MAIL if rng.random() < 0.7 else READERS)


def _put(client: Client) -> Part:
    rng = client.rng
    pool, most = rng.choice((MAIL, MAIL, READERS)), rng.choice((0, 2))
    tasks = tuple(
        NewTask(id, rng.choice((None, b"x")), max_failures=most, permanent=pool == READERS)
        for id in rng.sample(IDS, rng.randrange(1, 7))
    )
    cap, give_back = rng.choice((None, 0, 3)), rng.choice((None, True, True, False))
    yield from client.call(PutTasks(pool, tasks, rng.random() < 0.1, cap, give_back))


def _work(client: Client, session: Session, pool: str) -> Part:
    """Request tasks, take some time, and finish, release or forget them."""
    rng = client.rng
    wait_ms = 0 if rng.random() < 0.4 else rng.randrange(50, 2_500)
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.1 else None
    limit = rng.choice((None, None, 1, 3))
    command = Work(session.id, pool, limit, wait_ms, stops_at_once=rng.random() < 0.5)
    worked = yield from client.call(command, give_up_us=give_up_us)
    session.note(worked)
    if isinstance(worked, Worked) and worked.given_back and not command.stops_at_once:
        # The worker stops, and reports it.
        yield Pause(1 + int(rng.expovariate(1 / (20 * MS))))
        given_back = tuple((task.id, task.token) for task in worked.given_back)
        stopped = yield from client.call(ReleaseTasks(session.id, pool, given_back))
        session.note(stopped)
    if not isinstance(worked, Worked) or not worked.tasks:
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the task: it is released at the end of the session, or with its next request.
    if rng.random() < 0.05:
        session.note((yield from client.call(LeavePool(session.id, pool))))
        return
    some = rng.sample(worked.tasks, rng.randrange(1, len(worked.tasks) + 1))
    tokened = tuple(
        (task.id, task.token if rng.random() < 0.95 else task.token - 1) for task in some
    )
    if rng.random() < 0.2:
        why = rng.choice((None, Failure("ValueError", "no such file")))
        delay_ms, final = rng.choice((0, 200, 1_000)), why is not None and rng.random() < 0.1
        release = ReleaseTasks(session.id, pool, tokened, delay_ms, why, final)
        outcome = yield from client.call(release)
    else:
        outcome = yield from client.call(FinishTasks(session.id, pool, tokened))
    session.note(outcome)


WORKLOAD = Workload("tasks", checker=TaskChecker, turn=turn)
