"""Compare pools of tasks with a simple model, with thousands of random entries.

The model shares only commands, outcomes and limits with `cluster/coterie/machine`. It has flat
lists, and searches them in each step. A failing walk prints its number, and `--seed N` selects
other walks.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil

import pytest
from msgspec.structs import astuple, replace

from coterie.api import limits
from coterie.api.failures import Failure, LastError
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    Command,
    Outcome,
    Queued,
    QueueFull,
    SessionExpired,
    Withdrawn,
)
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
)
from coterie.api.tasks import (
    AssignedTask,
    FinishTasks,
    LeavePool,
    NewTask,
    PoolLeft,
    PoolNotFound,
    PoolRemoved,
    PutTasks,
    RefusedTask,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    RunTask,
    TaskNotFound,
    TaskRan,
    TaskRemoved,
    TasksFinished,
    TasksPut,
    TasksReleased,
    TaskToken,
    Work,
    Worked,
)
from coterie.machine.kernel.entry import (
    Group,
    LogEntry,
    LogRequest,
    Origin,
    RequestId,
    RequestOutcome,
)
from coterie.machine.machine import Machine
from coterie.wire import commands
from tests.machine.drive import listed
from tests.machine.naive import NaiveSession, as_modelled
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, scaled, walk_rng

POOLS = ("p", "q")
IDS = ("a", "b", "c", "d", "e", "f", "g", "h")
WALKS = range(scaled(25))
ENTRIES = 120


@dataclass(eq=False)
class MTask:
    """A task."""

    pool: str
    id: str
    data: bytes | None
    is_text: bool | None
    max_failures: int
    permanent: bool
    last_error: LastError | None = None
    renewed: bool = False
    session: str | None = None
    token: int = 0
    since_ms: int = 0
    attempts: int = 0
    failures: int = 0
    retry: tuple[int, int] | None = None  # time, and a token
    given_up: bool = False


@dataclass
class MWait:
    """A wait. Waits of a session in a pool have the arrival of the first one."""

    pool: str
    session: str
    until_ms: int
    arrival: int
    order: int
    request: RequestId
    since_ms: int


@dataclass
class MPool:
    """A pool.

    Workers are ordered by the token with which they joined.
    """

    name: str
    cap: int = 0
    give_back: bool = False
    workers: list[tuple[int, str]] = field(default_factory=list)
    stops_at_once: dict[str, bool] = field(default_factory=dict)
    limits: dict[str, int | None] = field(default_factory=dict)


@dataclass
class Clock:
    """The position and the times of the last entry, and the last token."""

    index: int = 0
    time_ms: int = 0
    wall_ms: int = 0
    token: int = 0

    def next_token(self) -> int:
        self.token = max(self.token + 1, self.index)
        return self.token


class Tasks:
    """The tasks of all pools in the order of their queues, and the removed ones that workers still have to stop."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.all: list[MTask] = []
        self.stops: list[tuple[str, str, str, int]] = []  # pool, task, session, token

    def state(self, task: MTask) -> str:
        if task.session is not None:
            return "held"
        if task.retry is not None:
            return "delayed"
        if task.given_up:
            return "failed"
        return "blocked" if any(stop[:2] == (task.pool, task.id) for stop in self.stops) else "free"

    def find(self, pool: str, id: str) -> MTask | None:
        return next((t for t in self.all if (t.pool, t.id) == (pool, id)), None)

    def in_pool(self, pool: str) -> list[MTask]:
        return [task for task in self.all if task.pool == pool]

    def free(self, pool: str) -> list[MTask]:
        return [task for task in self.in_pool(pool) if self.state(task) == "free"]

    def held(self, pool: str, session: str) -> list[MTask]:
        """Return them in order of grant."""
        found = [task for task in self.in_pool(pool) if task.session == session]
        return sorted(found, key=lambda task: task.token)

    def release(self, task: MTask) -> None:
        if task.renewed:
            task.attempts = task.failures = 0
        elif task.permanent and self.clock.time_ms - task.since_ms >= 60_000:
            task.attempts, task.failures = 1, 0
        task.session, task.token, task.since_ms = None, 0, 0

    def take_away(self, task: MTask) -> None:
        if task.session is not None:
            self.clock.next_token()
            self.stops.append((task.pool, task.id, task.session, task.token))
            self.release(task)

    def requeue(self, task: MTask, delay_ms: int, *, has_ended: bool) -> None:
        self.all.remove(task)
        self.all.append(task)
        if has_ended and task.permanent:
            delay_ms = max(delay_ms, min(1_000 * 2 ** max(0, task.attempts - 1), 60_000))
        if delay_ms and not task.given_up and not task.renewed:
            task.retry = (self.clock.time_ms + delay_ms, self.clock.next_token())

    def fail(self, task: MTask, error: Failure, session: str, final: bool) -> None:
        task.last_error = LastError(
            error.type, error.message, error.worker or session, self.clock.wall_ms
        )
        if not task.renewed:
            task.failures += 1
            if not task.permanent and (final or 0 < task.max_failures <= task.failures):
                task.given_up = True
                self.requeue(task, 0, has_ended=True)

    def retry(self, task: MTask) -> bool:
        if not (task.given_up or task.retry):
            return False
        if task.given_up:
            task.attempts = task.failures = 0
        task.retry, task.given_up = None, False
        return True

    def stopped(self, stops: list[tuple[str, str, str, int]]) -> None:
        """Note that these sessions have stopped their tasks."""
        self.stops = [stop for stop in self.stops if stop not in stops]

    def update(self, task: MTask, new: NewTask) -> bool:
        has_new_data = task.data != new.data or bool(new.data and task.is_text != new.is_text)
        is_new = has_new_data or (task.max_failures, task.permanent) != astuple(new)[3:5]
        _, task.data, task.is_text, task.max_failures, task.permanent, _ = astuple(new)
        if has_new_data and task.session is not None:
            task.renewed = True
        elif has_new_data:
            task.attempts = task.failures = 0
        return ((has_new_data or task.given_up) and self.retry(task)) or is_new

    def drop(self, task: MTask) -> None:
        self.take_away(task)
        self.all.remove(task)


class Model:
    """Sessions, pools and their waits. Has the interface of the state machine."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.tasks = Tasks(self.clock)
        self.order = 0
        self.sessions: list[NaiveSession] = []
        self.pools: list[MPool] = []
        self.waits: list[MWait] = []
        self.outcomes: list[RequestOutcome] = []
        self.settled: set[RequestId] = set()
        self.freed: list[str] = []  # pools to check first

    def apply(self, index: int, batch: LogEntry) -> list[RequestOutcome]:
        """Apply an entry."""
        self.clock.index, self.outcomes = index, []
        self.clock.time_ms = max(self.clock.time_ms, batch.now_ms)
        self.clock.wall_ms = batch.wall_ms
        while due := [
            *((s.ends_ms, 1, s.token) for s in self.sessions if s.ends_ms <= self.clock.time_ms),
            *((w.until_ms, 2, w.order) for w in self.waits if w.until_ms <= self.clock.time_ms),
            *(
                (r.retry[0], 12, r.retry[1])
                for r in self.tasks.all
                if r.retry and r.retry[0] <= self.clock.time_ms
            ),
        ]:
            _, kind, number = min(due)
            if kind == 1:
                session = next(s for s in self.sessions if s.token == number)
                self.hand_out(self.end(session, expired=True))
            elif kind == 12:
                task = next(r for r in self.tasks.all if r.retry and r.retry[1] == number)
                task.retry = None
                self.hand_out([task.pool])
            else:
                wait = next(w for w in self.waits if w.order == number)
                share = self.share(wait.pool)
                self.resolve(wait, Worked(wait.pool, wait.session, share, tasks=(), given_back=()))
        for group in batch.groups:
            for request in group.requests:
                id = RequestId(*group.origin, request.seq)
                assert request.command is not None
                self.freed = []
                outcome = self.command(request.command, id)
                self.outcomes.append(RequestOutcome(id, outcome))
                self.hand_out([*self.freed, *POOLS])
        return self.outcomes

    # Queries.

    def session(self, id: str) -> NaiveSession | None:
        return next((s for s in self.sessions if s.id == id), None)

    def pool(self, name: str) -> MPool | None:
        return next((p for p in self.pools if p.name == name), None)

    def share(self, name: str) -> int:
        pool = self.pool(name)
        assert pool is not None
        active = sum(
            self.tasks.state(task) in {"free", "held"} for task in self.tasks.in_pool(name)
        )
        return min(ceil(active / max(1, len(pool.workers))), pool.cap or 10**9)

    def line(self, pool: str) -> list[MWait]:
        waits = [wait for wait in self.waits if wait.pool == pool]
        return sorted(waits, key=lambda wait: (wait.arrival, wait.order))

    def entries(self, pool: str) -> list[str]:
        """Return the waiting sessions by arrival, without repeats."""
        return list(dict.fromkeys(w.session for w in self.line(pool)))

    def works(self, pool: MPool, session: str) -> bool:
        return any(worker == session for _, worker in pool.workers)

    def session_size(self, session: str) -> int:
        count = sum(self.works(pool, session) for pool in self.pools)
        count += sum(task.session == session for task in self.tasks.all)
        count += sum(stop[2] == session for stop in self.tasks.stops)
        return count + sum(session in self.entries(pool.name) for pool in self.pools)

    # Changes.

    def resolve(self, wait: MWait, outcome: Outcome) -> None:
        self.waits.remove(wait)
        self.outcomes.append(RequestOutcome(wait.request, outcome))
        self.settled.add(wait.request)

    def end(self, session: NaiveSession, expired: bool = False) -> list[str]:
        """End a session, and return the pools to check."""
        self.sessions.remove(session)
        held = sorted((r for r in self.tasks.all if r.session == session.id), key=lambda r: r.token)
        for task in held:
            self.tasks.release(task)
            if expired:
                why = Failure("session_expired", "the session of its worker expired")
                self.tasks.fail(task, why, session.id, False)
        mine_to_stop = [stop for stop in self.tasks.stops if stop[2] == session.id]
        self.tasks.stopped(mine_to_stop)
        for pool in self.pools:
            pool.workers = [worker for worker in pool.workers if worker[1] != session.id]
        mine = [w for w in self.waits if w.session == session.id]
        for wait in sorted(mine, key=lambda wait: (wait.arrival, wait.order)):
            self.resolve(wait, SessionExpired(session.id))
        return [*(task.pool for task in held), *(stop[0] for stop in mine_to_stop)]

    def hand_out(self, pools: list[str]) -> None:
        """Wake the first waiter while a task is free."""
        for name in pools:
            while (woken := self.woken(name)) is not None:
                session = self.session(woken.session)
                assert session is not None
                if session.ends_ms <= self.clock.time_ms:
                    pools.extend(self.end(session, expired=True))
                    continue
                mine = [wait for wait in self.line(name) if wait.session == session.id]
                room = limits.OWNED_PER_SESSION_MAX - self.session_size(session.id) + 1
                worked = self.give(name, session.id, room, ())
                for wait in mine:
                    self.resolve(wait, worked)

    def woken(self, name: str) -> MWait | None:
        return next(iter(self.line(name)), None) if self.tasks.free(name) else None

    def give(
        self,
        name: str,
        session: str,
        room: int,
        given_back: Sequence[tuple[str, int]],
    ) -> Worked:
        pool = self.pool(name)
        assert pool is not None
        share = self.share(name)
        limit = pool.limits[session]
        known = sum((stop[0], stop[2]) == (name, session) for stop in self.tasks.stops)
        most = min(limits.TASKS_PER_WORKER_MAX - known, share, 10**9 if limit is None else limit)
        for task in self.tasks.free(name):
            if room > 0 and len(self.tasks.held(name, session)) < most:
                room -= 1
                task.session, task.token, task.since_ms = (
                    session,
                    self.clock.next_token(),
                    self.clock.time_ms,
                )
                task.attempts += 1
                task.renewed = False
        tasks = tuple(
            AssignedTask(r.id, r.data, r.is_text, r.token, r.attempts, r.failures, r.permanent)
            for r in self.tasks.held(name, session)
            if r.token not in {token for _, token in given_back}
        )
        return Worked(name, session, share, tasks, tuple(TaskToken(*one) for one in given_back))

    # Commands.

    def command(self, command: Command, id: RequestId) -> Outcome:
        if isinstance(command, OpenSession):
            token = self.clock.next_token()
            session = NaiveSession(
                f"{token:x}-{command.nonce}",
                token,
                command.ttl_ms,
                self.clock.time_ms + command.ttl_ms,
            )
            self.sessions.append(session)
            return SessionOpened(session.id, session.ttl_ms, token)
        if isinstance(command, Abandon):
            abandoned = replace(id, seq=command.seq)
            for wait in [w for w in self.waits if w.request == abandoned]:
                self.resolve(wait, Withdrawn())
            return Abandoned()
        if isinstance(command, (KeepAlive, CloseSession, Work, LeavePool, ReleaseTasks)):
            live = self.session(command.session)
            if live is None:
                return SessionExpired(command.session)
            if isinstance(command, KeepAlive):
                live.ends_ms = self.clock.time_ms + live.ttl_ms
                return SessionRenewed(live.id, live.ttl_ms)
            if isinstance(command, CloseSession):
                self.freed = self.end(live)
                return SessionClosed(live.id)
        if (
            isinstance(command, FinishTasks)
            and command.session is not None
            and self.session(command.session) is None
        ):
            return SessionExpired(command.session)
        if isinstance(command, PutTasks):
            return self.put(command)
        if isinstance(command, (RunTask, RemoveTask)):
            return self.of_task(command)
        assert isinstance(command, (RemovePool, Work, FinishTasks, ReleaseTasks, LeavePool))
        pool = self.pool(command.pool)
        if pool is None:
            return self.without_pool(command)
        if isinstance(command, RemovePool):
            return self.remove_pool(pool)
        if isinstance(command, Work):
            return self.work(command, pool, id)
        if isinstance(command, LeavePool):
            return self.leave(command, pool)
        return self.each(command)

    def without_pool(
        self, command: RemovePool | Work | FinishTasks | ReleaseTasks | LeavePool
    ) -> Outcome:
        """Delete a pool whose last workers may not know."""
        session = None if isinstance(command, RemovePool) else command.session
        stops = [stop for stop in self.tasks.stops if (stop[0], stop[2]) == (command.pool, session)]
        if isinstance(command, Work) and command.stops_at_once:
            self.tasks.stopped(stops)
        elif stops and isinstance(command, Work):
            live = self.session(command.session)
            assert live is not None
            live.ends_ms = self.clock.time_ms + live.ttl_ms
            response = tuple(self.to_stop(stops, not command.stops_at_once))
            return Worked(
                command.pool,
                live.id,
                share=0,
                tasks=(),
                given_back=tuple(TaskToken(*one) for one in response),
            )
        if stops and isinstance(command, (FinishTasks, ReleaseTasks)):
            return self.each(command)
        if isinstance(command, LeavePool):
            self.tasks.stopped(stops)
        return PoolNotFound(command.pool)

    def put(self, command: PutTasks) -> Outcome:
        pool = self.pool(command.pool)
        named = {new.id: new for new in command.tasks}
        before = {t.id for t in self.tasks.all if t.pool == command.pool}
        gone = before - set(named) if command.replace else set()
        fresh = set(named) - before
        if pool is None and len(self.pools) >= limits.POOLS_MAX:
            return QueueFull("pools", limits.POOLS_MAX)
        if fresh and len(before | set(named)) - len(gone) > limits.TASKS_PER_POOL_MAX:
            return QueueFull("tasks of a pool", limits.TASKS_PER_POOL_MAX)
        if fresh and len(self.tasks.all) + len(fresh) - len(gone) > limits.TASKS_MAX:
            return QueueFull("tasks", limits.TASKS_MAX)
        if pool is None:
            pool = MPool(command.pool)
            self.pools.append(pool)
        pool.cap = pool.cap if command.cap is None else command.cap
        pool.give_back = pool.give_back if command.give_back is None else command.give_back
        for id in sorted(gone):
            task = self.tasks.find(pool.name, id)
            assert task is not None
            self.tasks.drop(task)
        updated = 0
        for new in [n for n in named.values() if n.id in before]:
            task = self.tasks.find(pool.name, new.id)
            assert task is not None
            updated += self.tasks.update(task, new)
        for new in [n for n in named.values() if n.id in fresh]:
            self.tasks.all.append(MTask(pool.name, *astuple(new)[:5]))
        same = len(named) - len(fresh) - updated
        total = sum(t.pool == pool.name for t in self.tasks.all)
        return TasksPut(pool.name, len(fresh), updated, same, len(gone), total)

    def of_task(self, command: RunTask | RemoveTask) -> Outcome:
        task = self.tasks.find(command.pool, command.task)
        if task is None:
            if self.pool(command.pool) is None:
                return PoolNotFound(command.pool)
            return TaskNotFound(command.pool, command.task)
        if isinstance(command, RemoveTask):
            holders = (task.session,) if task.session else ()
            self.tasks.drop(task)
            return TaskRemoved(task.pool, task.id, holders)
        return TaskRan(task.pool, task.id, "started" if self.tasks.retry(task) else "skipped")

    def remove_pool(self, pool: MPool) -> Outcome:
        for wait in self.line(pool.name):
            self.resolve(wait, PoolNotFound(pool.name))
        mine = sorted((t for t in self.tasks.all if t.pool == pool.name), key=lambda task: task.id)
        for task in mine:
            self.tasks.drop(task)
        self.pools.remove(pool)
        return PoolRemoved(pool.name, len(mine))

    def work(self, command: Work, pool: MPool, id: RequestId) -> Outcome:
        session = self.session(command.session)
        assert session is not None
        stops = [
            stop for stop in self.tasks.stops if stop[0] == pool.name and stop[2] == session.id
        ]
        is_new = not self.works(pool, session.id)
        stands = session.id in self.entries(pool.name)
        free = self.tasks.free(pool.name)
        holds = stops or self.tasks.held(pool.name, session.id)
        parks = command.wait_ms > 0 and command.limit != 0 and not free and not holds
        if parks and len(self.waits) >= limits.PARKED_MAX:
            return QueueFull("parked requests", limits.PARKED_MAX)
        more = is_new + (parks and not stands)
        if more and self.session_size(session.id) + more > limits.OWNED_PER_SESSION_MAX:
            return QueueFull(SESSION_OBJECTS, limits.OWNED_PER_SESSION_MAX)
        if is_new and len(pool.workers) >= limits.WORKERS_PER_POOL_MAX:
            return QueueFull("workers of a pool", limits.WORKERS_PER_POOL_MAX)
        if is_new:
            pool.workers.append((self.clock.next_token(), session.id))
        pool.stops_at_once[session.id] = command.stops_at_once
        if not stands:
            pool.limits[session.id] = command.limit
        session.ends_ms = self.clock.time_ms + session.ttl_ms
        if parks:
            self.order += 1
            arrival, since_ms = self.order, self.clock.time_ms
            if stands:
                first = next(w for w in self.line(pool.name) if w.session == session.id)
                arrival, since_ms = first.arrival, first.since_ms
            until_ms = self.clock.time_ms + command.wait_ms
            self.waits.append(
                MWait(pool.name, session.id, until_ms, arrival, self.order, id, since_ms)
            )
            return Queued(pool.name, self.entries(pool.name).index(session.id) + 1)
        given_back = self.to_stop(stops, not command.stops_at_once)
        for task in self.surplus(pool, session.id) if pool.give_back else ():
            given_back.append((task.id, task.token))
            if command.stops_at_once:
                self.tasks.release(task)
        room = limits.OWNED_PER_SESSION_MAX - self.session_size(session.id)
        return self.give(pool.name, session.id, room, given_back)

    def to_stop(
        self, stops: list[tuple[str, str, str, int]], confirms: bool
    ) -> list[tuple[str, int]]:
        if not confirms:
            self.tasks.stopped(stops)
        return [(id, token) for _, id, _, token in stops]

    def surplus(self, pool: MPool, session: str) -> list[MTask]:
        """Return the newest ones above the share, and above the cap or claimed by later workers."""
        share, held = self.share(pool.name), self.tasks.held(pool.name, session)
        found: list[MTask] = []
        for task in list(reversed(held))[: max(0, len(held) - share)]:
            room = 0
            for token, other in pool.workers:
                if token > task.token:
                    free = self.tasks.free(pool.name)
                    most = min(
                        self.share(pool.name),
                        10**9 if pool.limits[other] is None else pool.limits[other] or 0,
                    )
                    room += max(0, most - len(self.tasks.held(pool.name, other)) - len(free))
            if room > len(found) or 0 < pool.cap < len(held) - len(found):
                found.append(task)
        return found

    def leave(self, command: LeavePool, pool: MPool) -> Outcome:
        self.tasks.stopped(
            [s for s in self.tasks.stops if (s[0], s[2]) == (pool.name, command.session)]
        )
        if not self.works(pool, command.session):
            return PoolLeft(pool.name, 0)
        response = Worked(
            pool.name, command.session, self.share(pool.name), tasks=(), given_back=()
        )
        for wait in [w for w in self.line(pool.name) if w.session == command.session]:
            self.resolve(wait, response)
        freed = self.tasks.held(pool.name, command.session)
        for task in freed:
            self.tasks.release(task)
        pool.workers = [w for w in pool.workers if w[1] != command.session]
        return PoolLeft(pool.name, len(freed))

    def each(self, command: FinishTasks | ReleaseTasks) -> Outcome:
        done, refused = [], []
        for id, token in command.tasks:
            stops = [
                s
                for s in self.tasks.stops
                if (s[0], *s[2:]) == (command.pool, command.session, token)
            ]
            self.tasks.stopped(stops)
            if stops and isinstance(command, ReleaseTasks):
                done.append(id)
                continue
            task = self.meant(command, id, token)
            if not isinstance(task, MTask):
                refused.append((id, *task))
                continue
            done.append(id)
            if isinstance(command, ReleaseTasks):
                self.tasks.release(task)
                if command.error is not None:
                    self.tasks.fail(task, command.error, command.session, command.final)
                self.tasks.requeue(task, command.delay_ms, has_ended=command.error is not None)
            else:
                self.finish(task, is_by_holder=command.session is not None)
        if isinstance(command, ReleaseTasks):
            return TasksReleased(
                command.pool, tuple(done), tuple(RefusedTask(*one) for one in refused)
            )
        return TasksFinished(command.pool, tuple(done), tuple(RefusedTask(*one) for one in refused))

    def finish(self, task: MTask, *, is_by_holder: bool) -> None:
        pool, holder = self.pool(task.pool), task.session
        assert pool is not None
        if holder is not None and (is_by_holder or pool.stops_at_once[holder]):
            self.tasks.release(task)
        self.tasks.take_away(task)
        if not task.permanent and not (task.renewed and is_by_holder):
            self.tasks.drop(task)
        elif holder is not None:
            self.tasks.requeue(task, 0, has_ended=True)

    def meant(
        self, command: FinishTasks | ReleaseTasks, id: str, token: int | None
    ) -> MTask | tuple[str, int | None]:
        task = self.tasks.find(command.pool, id)
        if task is None:
            return "task_not_found", None
        if token is not None and task.session is not None and token != task.token:
            return "stale_token", task.token
        if (token is None or task.session is not None) and command.session in {None, task.session}:
            return task
        return "not_holder", task.token or None


class Walk:
    """Random entries with ids and tokens from earlier outcomes."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        # Only a long session can run a permanent task for a minute.
        self.ttls_ms = rng.choice(((50, 200, 1_000, 3_000), (200, 500_000)))
        self.now_ms = 0
        self.wall_ms = 10_000_000
        self.seq = 0
        self.parked: list[int] = []
        self.sessions: list[str] = []
        self.held: list[tuple[str, str, str, int]] = []

    def batch(self, machine: Machine) -> LogEntry:
        """Return the next entry, often at a deadline."""
        rng = self.rng
        before = self.now_ms
        deadline = machine.next_deadline_ms()
        is_near = deadline is not None and deadline - self.now_ms < rng.choice((30, 30, 30, 500))
        if deadline is not None and is_near and rng.random() < 0.3:
            self.now_ms = max(self.now_ms, deadline + rng.choice((-1, 0, 1)))
        else:
            self.now_ms += (
                rng.choice((0, 1, 5, 20)) if rng.random() < 0.97 else rng.choice((1_000, 60_000))
            )
        self.wall_ms += self.now_ms - before
        requests = []
        for _ in range(rng.choice((0, 1, 1, 2, 3))):
            self.seq += 1
            command = commands.decode(commands.encode(self.command()))
            requests.append(LogRequest(self.seq, command))
        groups = (Group(Origin("n1", 1), 0, tuple(requests)),) if requests else ()
        return LogEntry(self.now_ms, self.wall_ms, groups)

    def read(self, answers: list[RequestOutcome]) -> None:
        """Store ids and tokens from outcomes."""
        for answer in answers:
            outcome, seq = answer.outcome, answer.request.seq
            if isinstance(outcome, Queued):
                self.parked.append(seq)
            elif seq in self.parked:
                self.parked.remove(seq)
            if isinstance(outcome, SessionOpened):
                self.sessions = [*self.sessions[-4:], outcome.session]
            elif isinstance(outcome, SessionExpired) and self.rng.random() < 0.7:
                self.sessions = [id for id in self.sessions if id != outcome.session]
            elif isinstance(outcome, Worked):
                for task in outcome.tasks:
                    self.held.append((outcome.pool, outcome.session, task.id, task.token))
                for id, token in map(astuple, outcome.given_back):
                    self.held.append((outcome.pool, outcome.session, id, token))
        self.held = self.held[-16:]

    def command(self) -> Command:
        """Return a random command."""
        rng = self.rng
        if not self.sessions or rng.random() < 0.05:
            return OpenSession("s", rng.choice(self.ttls_ms))
        pool, session = rng.choice(POOLS), rng.choice(self.sessions)
        if self.parked and rng.random() < 0.05:
            return Abandon(rng.choice(self.parked))
        draw = rng.random()
        if draw < 0.2:
            return self.put(pool)
        if draw < 0.5:
            limit = rng.choice((None, None, None, 0, 1, 2))
            confirms = rng.random() < 0.5
            return Work(session, pool, limit, rng.choice((0, 0, 20, 100)), None, not confirms)
        if draw < 0.7 and self.held:
            return self.done()
        if draw < 0.72:
            return KeepAlive(session)
        if draw < 0.74:
            return CloseSession(session)
        if draw < 0.78:
            return Abandon(rng.choice([*self.parked, max(1, self.seq - 3)]))
        if draw < 0.81:
            return LeavePool(session, pool)
        if draw < 0.84:
            return RemoveTask(pool, rng.choice(IDS))
        if draw < 0.845:
            return RemovePool(pool)
        return RunTask(pool, rng.choice(IDS))

    def put(self, pool: str) -> PutTasks:
        rng = self.rng
        tasks = []
        for id in rng.sample(IDS, rng.choice((0, 1, 2, 4))):
            data, max_failures = rng.choice((None, b"x", b"\xff")), rng.choice((0, 0, 1, 3))
            tasks.append(NewTask(id, data, data != b"\xff", max_failures, rng.random() < 0.4))
        cap, give_back = rng.choice((None, None, 0, 1, 3)), rng.choice((None, None, True, False))
        return PutTasks(pool, tuple(tasks), rng.random() < 0.15, cap, give_back)

    def done(self) -> Command:
        rng = self.rng
        pool, session, _, _ = rng.choice(self.held)
        if rng.random() < 0.1:
            session = rng.choice(self.sessions)
        mine = [(id, token) for p, s, id, token in self.held if (p, s) == (pool, session)]
        some: list[tuple[str, int | None]] = list(rng.sample(mine, min(len(mine), 2)))
        if rng.random() < 0.1:
            some.append((rng.choice(IDS), rng.choice((None, 1, 5))))
        if rng.random() < 0.3:
            error = rng.choice((None, Failure("E", "why"), Failure("E", worker="me")))
            delay_ms = rng.choice((0, 10, 50))
            return ReleaseTasks(session, pool, tuple(some), delay_ms, error, rng.random() < 0.1)
        is_front = rng.random() < 0.1
        if is_front:
            some = [(id, None) for id, _ in some]
        return FinishTasks(None if is_front else session, pool, tuple(some))


def assert_same_views(machine: Machine, model: Model) -> None:
    """Check that all views are equal."""
    now_ms, tasks = machine.now_ms, machine.tasks
    assert [info.pool for info in listed(tasks, now_ms)] == sorted(p.name for p in model.pools)
    for pool in model.pools:
        info = tasks.view(pool.name, now_ms)
        assert info is not None
        mine = [task for task in model.tasks.all if task.pool == pool.name]
        states = [model.tasks.state(task) for task in model.tasks.in_pool(pool.name)]
        free = states.count("free")
        assert (info.failed_count, info.delayed_count) == (
            states.count("failed"),
            states.count("delayed"),
        )
        response = (
            info.cap or 0,
            info.give_back,
            info.task_count,
            info.free_count,
            info.share,
        )
        assert response == (
            pool.cap,
            pool.give_back,
            len(mine),
            free,
            model.share(pool.name),
        )
        waiting = model.entries(pool.name)
        assert [(w.session, w.held, w.waiting, w.share) for w in info.sessions] == [
            (s, len(model.tasks.held(pool.name, s)), s in waiting, model.share(pool.name))
            for _, s in pool.workers
        ]
        views = list(tasks.tasks_of(pool.name, now_ms))
        assert [p.id for p in views] == sorted(task.id for task in mine)
        for view in views:
            task = model.tasks.find(pool.name, view.id)
            assert task is not None
            settings = task.data, task.max_failures, task.permanent, task.last_error
            assert (view.data, view.max_failures, view.permanent, view.last_error) == settings
            state = model.tasks.state(task), task.session, task.token, task.attempts, task.failures
            assert (view.state, view.holder, view.token or 0, view.attempts, view.failures) == state
            assert view.delayed_for_ms == (task.retry and task.retry[0] - now_ms)
    for session in model.sessions:
        session_view = machine.sessions.view(session.id, now_ms)
        assert session_view is not None
        assert len(session_view.holds) + len(session_view.waits) == model.session_size(session.id)


class Invariants:
    """Invariants that can be checked with outcomes and views only."""

    def __init__(self) -> None:
        self.grants: dict[int, tuple[str, str, str]] = {}

    def look(self, machine: Machine, answers: list[RequestOutcome]) -> None:
        """Check tokens, holders and shares, and that no worker waits for a free task."""
        for answer in answers:
            outcome = answer.outcome
            if isinstance(outcome, Worked):
                newest = max(self.grants, default=0)
                fresh = [task for task in outcome.tasks if task.token not in self.grants]
                assert not fresh or len(outcome.tasks) <= outcome.share
                assert all(task.token > newest for task in fresh)
                for task in outcome.tasks:
                    grant = (outcome.pool, outcome.session, task.id)
                    assert self.grants.setdefault(task.token, grant) == grant
        for info in listed(machine.tasks, machine.now_ms):
            if info.free_count:
                pool_view = machine.tasks.view(info.pool, machine.now_ms)
                assert pool_view is not None
                assert not any(one.waiting for one in pool_view.sessions)
            for task in machine.tasks.tasks_of(info.pool, machine.now_ms):
                if task.holder is None:
                    continue
                owner = machine.sessions.view(task.holder, machine.now_ms)
                assert owner is not None, "a task outlived the session that held it"
                assert any(
                    (hold.name, hold.token) == (info.pool, task.token)
                    and hold.part.startswith(f"{task.id}#")
                    for hold in owner.holds
                )


def walked(number: int, seed: int, entries: int = ENTRIES) -> set[str]:
    """Run a walk, and return the types of its outcomes."""
    walk = Walk(walk_rng(seed, number))
    machine, model, invariants = (Machine(), Model(), Invariants())
    met: set[str] = set()
    index = 0
    for _ in range(entries):
        index += walk.rng.choice((1, 1, 3))
        batch = walk.batch(machine)
        answers = machine.apply(index, batch)
        response = [
            RequestOutcome(answer.request, as_modelled(answer.outcome)) for answer in answers
        ]
        assert response == model.apply(index, batch)
        assert_same_views(machine, model)
        invariants.look(machine, answers)
        walk.read(answers)
        met.update(type(answer.outcome).__name__ for answer in answers)
        if walk.rng.random() < 0.05:
            machine = reloaded(machine)
    return met


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_pools_agree_with_the_model(number: int, seed: int) -> None:
    """Also after snapshots."""
    walked(number, seed)


@pytest.mark.parametrize("number", mostly_long(range(scaled(8))))
def test_limits_agree_with_the_model(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With low limits."""
    monkeypatch.setattr(limits, "POOLS_MAX", 1)
    monkeypatch.setattr(limits, "TASKS_PER_POOL_MAX", 5)
    monkeypatch.setattr(limits, "TASKS_MAX", 4)
    monkeypatch.setattr(limits, "TASKS_PER_WORKER_MAX", 2)
    monkeypatch.setattr(limits, "WORKERS_PER_POOL_MAX", 3)
    monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 2)
    monkeypatch.setattr(limits, "PARKED_MAX", 2)
    walked(1000 + number, seed)


def test_the_walks_cover_all_outcomes() -> None:
    met = set().union(*(walked(number, 0) for number in range(7)))
    assert met >= {
        "PoolLeft",
        "PoolNotFound",
        "PoolRemoved",
        "Queued",
        "SessionExpired",
        "TaskNotFound",
        "TaskRan",
        "TaskRemoved",
        "TasksFinished",
        "TasksPut",
        "TasksReleased",
        "Withdrawn",
        "Worked",
    }
