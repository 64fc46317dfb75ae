"""Compare pools of tasks with a simple model, with thousands of random entries.

The model shares only commands, outcomes and limits with `cluster/coterie/machine`. It has flat
lists, and searches them in each step. A failing walk prints its number, and `--seed N` selects
other walks.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from fractions import Fraction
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
    ALLOW,
    BUFFER,
    OVERLAP_RULES,
    SKIP,
    AssignedTask,
    FinishTasks,
    JobTemplate,
    LeavePool,
    NewTask,
    PauseTask,
    PoolLeft,
    PoolNotFound,
    PoolRemoved,
    PutTasks,
    RefusedTask,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    RunTask,
    Schedule,
    SetSlot,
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


@dataclass
class MTask:
    """A task, perhaps with a schedule."""

    pool: str
    id: str
    data: bytes | None
    is_text: bool
    schedule: Schedule | None = None
    paused: bool = False
    revision: int = 0
    after_ms: int = 0
    seen_ms: int = 0
    ran_ms: int = 0
    wants: bool = False
    slot_ms: int | None = None
    due_ms: int = 0
    buffered_ms: int | None = None
    counts: dict[str, int] = field(default_factory=lambda: dict.fromkeys(("f", "s", "m"), 0))
    max_failures: int = 0
    last_error: LastError | None = None
    renewed: bool = False
    job: JobTemplate | None = None


@dataclass
class MRun:
    """A run, in the list of all runs."""

    task: MTask
    slot_ms: int | None
    session: str | None = None
    token: int = 0
    since_ms: int = 0
    attempts: int = 0
    failures: int = 0
    retry: tuple[int, int] | None = None  # time, and the previous token
    given_up: bool = False
    withheld: bool = False  # because of a pause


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

    Workers are ordered by the token with which they joined, with the tasks that they accept.
    """

    name: str
    cap: int = 0
    give_back: bool = False
    workers: list[tuple[int, str]] = field(default_factory=list)
    only: dict[str, tuple[str, ...] | None] = field(default_factory=dict)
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


class Runs:
    """The runs of all tasks, and the runs of removed tasks that workers still have to stop."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.all: list[MRun] = []
        self.stops: list[tuple[str, str, str, int]] = []  # pool, task, session, token

    def state(self, run: MRun) -> str:
        if run.session is not None:
            return "held"
        if run.retry is not None:
            return "delayed"
        if run.given_up:
            return "failed"
        is_blocked = any(stop[:2] == (run.task.pool, run.task.id) for stop in self.stops)
        return "blocked" if run.withheld or is_blocked else "free"

    def is_free(self, run: MRun) -> bool:
        return self.state(run) == "free"

    def of_task(self, task: MTask) -> list[MRun]:
        return [run for run in self.all if run.task is task]

    def in_pool(self, pool: str) -> list[MRun]:
        return [run for run in self.all if run.task.pool == pool]

    def held(self, pool: str, session: str) -> list[MRun]:
        """Return them in order of grant."""
        found = [run for run in self.in_pool(pool) if run.session == session]
        return sorted(found, key=lambda run: run.token)

    def release(self, run: MRun) -> None:
        run.session, run.token, run.since_ms = None, 0, 0
        run.withheld = run.task.paused
        if run.task.renewed:
            run.attempts = run.failures = 0

    def fail(self, run: MRun, error: Failure, session: str, final: bool) -> None:
        run.task.last_error = LastError(
            error.type, error.message, error.worker or session, self.clock.wall_ms
        )
        if not run.task.renewed:
            run.failures += 1
            run.given_up = final or 0 < run.task.max_failures <= run.failures

    def retry(self, runs: list[MRun], by_hand: bool = False) -> bool:
        for run in runs:
            if run.given_up:
                run.attempts = run.failures = 0
            run.retry, run.given_up = None, False
            run.withheld = run.task.paused and not by_hand
        return bool(runs)

    def withhold(self, task: MTask) -> None:
        for run in self.of_task(task):
            run.withheld = run.withheld or self.state(run) in {"free", "blocked"}


class Tasks:
    """The tasks of all pools, and their schedules."""

    def __init__(self, clock: Clock, runs: Runs) -> None:
        # Keys and bodies of the jobs that schedules have put.
        self.jobs: list[tuple[str | None, bytes]] = []
        self.job_slots: list[tuple[str, str, int]] = []
        self.clock = clock
        self.runs = runs
        self.all: list[MTask] = []

    def find(self, pool: str, id: str) -> MTask | None:
        return next((t for t in self.all if (t.pool, t.id) == (pool, id)), None)

    def stopped(self, stops: list[tuple[str, str, str, int]]) -> None:
        """Note that these sessions have stopped their tasks."""
        for stop in stops:
            self.runs.stops.remove(stop)
            task = self.find(*stop[:2])
            if task is not None and not any(other[:2] == stop[:2] for other in self.runs.stops):
                for run in self.runs.of_task(task):
                    run.withheld = run.withheld or task.paused

    def request_slot(self, task: MTask) -> None:
        task.revision, task.wants, task.slot_ms = self.clock.next_token(), True, None
        task.seen_ms = self.clock.wall_ms

    def on_slot(self, task: MTask) -> None:
        assert task.schedule is not None
        assert task.slot_ms is not None
        task.after_ms = task.slot_ms
        if task.slot_ms <= task.ran_ms <= self.clock.wall_ms:
            task.after_ms = task.ran_ms
        self.run_slot(task, task.slot_ms)
        self.request_slot(task)

    def run_slot(self, task: MTask, slot_ms: int | None) -> None:
        """Run a slot, unless it is in the future, has run, or is too late."""
        assert task.schedule is not None
        if (
            slot_ms is None
            or slot_ms > self.clock.wall_ms
            or slot_ms <= task.ran_ms <= self.clock.wall_ms
        ):
            return
        if self.clock.wall_ms - task.due_ms > task.schedule.catchup_ms:
            task.counts["m"] += 1
        else:
            task.ran_ms = slot_ms
            self.fire(task, slot_ms)

    def slots_of_jobs(self, task: MTask) -> list[int]:
        """Return the slots of its jobs. No walk reserves one, so they stay in progress."""
        return [slot_ms for *of, slot_ms in self.job_slots if of == [task.pool, task.id]]

    def fire(self, task: MTask, slot_ms: int) -> str:
        assert task.schedule is not None
        self.runs.all = [
            run
            for run in self.runs.all
            if run.task is not task or not (run.given_up or (task.job and not run.session))
        ]
        running = len(self.runs.of_task(task)) + len(self.slots_of_jobs(task))
        if not running or (task.schedule.overlap == ALLOW and running < limits.RUNS_PER_TASK_MAX):
            if task.job is None:
                self.runs.all.append(MRun(task, slot_ms))
            elif task.job.key and any(key == task.job.key for key, _ in self.jobs):
                task.counts["s"] += 1
                return "skipped"
            else:
                self.jobs.append((task.job.key, task.data or task.id.encode()))
                self.job_slots.append((task.pool, task.id, slot_ms))
            task.counts["f"] += 1
            return "started"
        if task.schedule.overlap == BUFFER and task.buffered_ms is None:
            task.buffered_ms = slot_ms
            return "buffered"
        task.counts["s"] += 1
        return "skipped"

    def follow_clock(self, task: MTask) -> None:
        is_wrong = task.after_ms > self.clock.wall_ms + 60_000
        task.after_ms = self.clock.wall_ms if is_wrong else max(task.after_ms, self.clock.wall_ms)

    def set_schedule(self, task: MTask, schedule: Schedule, paused: bool) -> None:
        task.schedule, task.paused = schedule, paused
        come_ms = task.slot_ms
        self.follow_clock(task)
        self.request_slot(task)
        task.wants = not paused
        self.run_slot(task, come_ms)
        if paused:
            self.runs.withhold(task)
        else:
            self.resume(task)

    def resume(self, task: MTask) -> None:
        for run in self.runs.of_task(task):
            run.withheld = False
        if not self.runs.of_task(task):
            self.ended(task)

    def ended(self, task: MTask) -> None:
        if task.buffered_ms is not None and not task.paused and not self.slots_of_jobs(task):
            slot_ms, task.buffered_ms = task.buffered_ms, None
            self.fire(task, slot_ms)

    def pause(self, task: MTask, paused: bool) -> None:
        if task.paused != paused:
            task.paused = paused
            come_ms, task.slot_ms, task.wants = task.slot_ms, None, False
            if paused:
                self.run_slot(task, come_ms)
                self.runs.withhold(task)
            else:
                self.follow_clock(task)
                self.request_slot(task)
                self.resume(task)

    def clear_schedule(self, task: MTask) -> None:
        task.schedule = task.slot_ms = task.buffered_ms = None
        task.wants = task.paused = False
        task.after_ms = task.ran_ms = 0
        for run in self.runs.of_task(task):
            run.withheld = False
        task.counts = dict.fromkeys(("f", "s", "m"), 0)

    def update(self, task: MTask, new: NewTask, job: JobTemplate | None) -> bool:
        was = (task.data, task.data is None or task.is_text, task.schedule, task.max_failures)
        is_new = was != (new.data, new.data is None or new.is_text, new.schedule, new.max_failures)
        is_new, task.job = is_new or task.job != job, job
        is_held = any(run.session is not None for run in self.runs.of_task(task))
        has_new_data = was[:2] != (new.data, new.data is None or new.is_text)
        task.renewed |= has_new_data and is_held
        task.data, task.is_text, task.max_failures = new.data, new.is_text, new.max_failures
        idle = [run for run in self.runs.of_task(task) if run.session is None]
        if has_new_data:
            for run in idle:
                run.attempts = run.failures = 0
        again = [run for run in idle if run.given_up or (has_new_data and run.retry)]
        is_new |= job is None and self.runs.retry(again)
        if new.schedule is None:
            if task.schedule is not None:
                self.clear_schedule(task)
                if not self.runs.of_task(task):
                    self.runs.all.append(MRun(task, None))
        elif task.schedule is None:
            self.runs.all = [
                r for r in self.runs.all if r.task is not task or r.session is not None
            ]
            self.set_schedule(task, new.schedule, bool(new.paused))
        elif task.schedule != new.schedule:
            paused = task.paused if new.paused is None else new.paused
            self.set_schedule(task, new.schedule, paused)
        elif new.paused is not None and new.paused != task.paused:
            self.pause(task, new.paused)
            return True
        return is_new

    def drop(self, task: MTask) -> None:
        self.all.remove(task)
        for run in self.runs.of_task(task):
            if run.session is not None:
                self.clock.next_token()
                self.runs.stops.append((task.pool, task.id, run.session, run.token))
        self.runs.all = [run for run in self.runs.all if run.task is not task]


class Model:
    """Sessions, pools and their waits. Has the interface of the state machine."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.runs = Runs(self.clock)
        self.tasks = Tasks(self.clock, self.runs)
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
                for r in self.runs.all
                if r.retry and r.retry[0] <= self.clock.time_ms
            ),
        ]:
            _, kind, number = min(due)
            if kind == 1:
                session = next(s for s in self.sessions if s.token == number)
                self.hand_out(self.end(session, expired=True))
            elif kind == 12:
                run = next(r for r in self.runs.all if r.retry and r.retry[1] == number)
                run.retry = None
                run.withheld = run.task.paused
                self.hand_out([run.task.pool])
            else:
                wait = next(w for w in self.waits if w.order == number)
                share = self.share(wait.pool, wait.session)
                self.resolve(wait, Worked(wait.pool, wait.session, share, (), ()))
        while wrong := [
            (task.seen_ms, task.revision, task)
            for task in self.tasks.all
            if task.schedule and not task.paused and task.seen_ms > self.clock.wall_ms + 60_000
        ]:
            task = max(wrong, key=lambda one: one[:2])[2]
            task.after_ms = min(task.after_ms, self.clock.wall_ms)
            self.tasks.request_slot(task)
        while slots := [
            (t.due_ms, t.revision, t)
            for t in self.tasks.all
            if t.slot_ms is not None and t.due_ms <= self.clock.wall_ms
        ]:
            self.tasks.on_slot(min(slots, key=lambda slot: slot[:2])[2])
            self.hand_out(list(POOLS))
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

    def can_do(self, pool: MPool, session: str, run: MRun) -> bool:
        only = pool.only.get(session)
        return only is None or run.task.id in only

    def share(self, name: str, session: str | None = None) -> int:
        """Return free runs, one part for each worker that accepts them."""
        pool = self.pool(name)
        assert pool is not None
        parts = Fraction(0)
        for run in self.runs.in_pool(name):
            if self.runs.state(run) in {"free", "held"}:
                able = [s for _, s in pool.workers if session is None or self.can_do(pool, s, run)]
                if session is None or session in able:
                    parts += Fraction(1, max(1, len(able)))
        return min(ceil(parts), pool.cap or 10**9)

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
        count += sum(run.session == session for run in self.runs.all)
        count += sum(stop[2] == session for stop in self.runs.stops)
        return count + sum(session in self.entries(pool.name) for pool in self.pools)

    # Changes.

    def resolve(self, wait: MWait, outcome: Outcome) -> None:
        self.waits.remove(wait)
        self.outcomes.append(RequestOutcome(wait.request, outcome))
        self.settled.add(wait.request)

    def end(self, session: NaiveSession, expired: bool = False) -> list[str]:
        """End a session, and return the pools to check."""
        self.sessions.remove(session)
        held = sorted((r for r in self.runs.all if r.session == session.id), key=lambda r: r.token)
        for run in held:
            self.runs.release(run)
            if expired:
                why = Failure("session_expired", "the session of its worker expired")
                self.runs.fail(run, why, session.id, False)
        mine_to_stop = [stop for stop in self.runs.stops if stop[2] == session.id]
        self.tasks.stopped(mine_to_stop)
        for pool in self.pools:
            pool.workers = [worker for worker in pool.workers if worker[1] != session.id]
            pool.only.pop(session.id, None)
        mine = [w for w in self.waits if w.session == session.id]
        for wait in sorted(mine, key=lambda wait: (wait.arrival, wait.order)):
            self.resolve(wait, SessionExpired(session.id))
        return [*(run.task.pool for run in held), *(stop[0] for stop in mine_to_stop)]

    def hand_out(self, pools: list[str]) -> None:
        """Wake the first waiter that accepts each free run."""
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
        pool = self.pool(name)
        for run in self.runs.in_pool(name):
            for wait in self.line(name):
                if (
                    pool is not None
                    and self.runs.is_free(run)
                    and self.can_do(pool, wait.session, run)
                ):
                    return wait
        return None

    def give(
        self,
        name: str,
        session: str,
        room: int,
        given_back: Sequence[tuple[str, int]],
    ) -> Worked:
        pool = self.pool(name)
        assert pool is not None
        share = self.share(name, session)
        limit = pool.limits[session]
        most = min(
            limits.TASKS_PER_WORKER_MAX, pool.cap or 10**9, 10**9 if limit is None else limit
        )
        free = [
            r
            for r in self.runs.in_pool(name)
            if self.runs.is_free(r) and self.can_do(pool, session, r)
        ]
        for run in free:
            held = len(self.runs.held(name, session))
            idler = any(
                len(self.runs.held(name, other)) < held and self.can_do(pool, other, run)
                for _, other in pool.workers
            )
            if room > 0 and held < most and (held < share or not idler):
                room -= 1
                run.session, run.token, run.since_ms = (
                    session,
                    self.clock.next_token(),
                    self.clock.time_ms,
                )
                run.attempts += 1
                run.task.renewed = False
        tasks = tuple(
            AssignedTask(
                r.task.id, r.task.data, r.task.is_text, r.token, r.slot_ms, r.attempts, r.failures
            )
            for r in self.runs.held(name, session)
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
        if isinstance(command, (PauseTask, RunTask, SetSlot, RemoveTask)):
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
        stops = [stop for stop in self.runs.stops if (stop[0], stop[2]) == (command.pool, session)]
        if isinstance(command, Work) and command.stops_at_once:
            self.tasks.stopped(stops)
        elif stops and isinstance(command, Work):
            live = self.session(command.session)
            assert live is not None
            live.ends_ms = self.clock.time_ms + live.ttl_ms
            response = tuple(self.to_stop(stops, not command.stops_at_once))
            return Worked(command.pool, live.id, 0, (), tuple(TaskToken(*one) for one in response))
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
        updated, jobs = 0, dict(command.jobs or ())
        for new in [n for n in named.values() if n.id in before]:
            task = self.tasks.find(pool.name, new.id)
            assert task is not None
            updated += self.tasks.update(task, new, jobs.get(new.id))
        for new in [n for n in named.values() if n.id in fresh]:
            task = MTask(pool.name, new.id, new.data, new.is_text, max_failures=new.max_failures)
            task.job = jobs.get(new.id)
            self.tasks.all.append(task)
            if new.schedule is None:
                self.runs.all.append(MRun(task, None))
            else:
                self.tasks.set_schedule(task, new.schedule, bool(new.paused))
        same = len(named) - len(fresh) - updated
        total = sum(t.pool == pool.name for t in self.tasks.all)
        return TasksPut(pool.name, len(fresh), updated, same, len(gone), total)

    def of_task(self, command: PauseTask | RunTask | SetSlot | RemoveTask) -> Outcome:
        task = self.tasks.find(command.pool, command.task)
        if isinstance(command, SetSlot):
            if task is None or not task.wants or task.revision != command.revision:
                return SlotVoid()
            if command.slot_ms is not None and command.slot_ms <= task.after_ms:
                return SlotVoid()
            if command.wall_ms > self.clock.wall_ms + 60_000:
                self.tasks.request_slot(task)
                return SlotVoid()
            task.wants = False
            task.seen_ms = self.clock.wall_ms
            task.counts["m"] += command.missed
            task.slot_ms = command.slot_ms
            task.due_ms = (command.slot_ms or 0) + command.jitter_ms
            return SlotSet()
        if task is None:
            if self.pool(command.pool) is None:
                return PoolNotFound(command.pool)
            return TaskNotFound(command.pool, command.task)
        if isinstance(command, RemoveTask):
            holders = tuple(r.session for r in self.runs.of_task(task) if r.session is not None)
            self.tasks.drop(task)
            return TaskRemoved(task.pool, task.id, holders)
        resting = {"delayed", "failed", "blocked"} if task.paused else {"delayed", "failed"}
        if (
            isinstance(command, RunTask)
            and task.job is None
            and self.runs.retry(
                [run for run in self.runs.of_task(task) if self.runs.state(run) in resting],
                by_hand=True,
            )
        ):
            return TaskRan(task.pool, task.id, "started")
        if task.schedule is None:
            return TaskNotScheduled(task.pool, task.id)
        if isinstance(command, RunTask):
            return TaskRan(task.pool, task.id, self.tasks.fire(task, self.clock.wall_ms))
        self.tasks.pause(task, command.paused)
        return TaskPaused(task.pool, task.id, command.paused)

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
        stops = [stop for stop in self.runs.stops if stop[0] == pool.name and stop[2] == session.id]
        is_new = not self.works(pool, session.id)
        stands = session.id in self.entries(pool.name)
        only = pool.only[session.id] if stands else command.only
        free = [
            run
            for run in self.runs.in_pool(pool.name)
            if self.runs.is_free(run) and (only is None or run.task.id in only)
        ]
        holds = stops or self.runs.held(pool.name, session.id)
        parks = command.wait_ms > 0 and command.limit != 0 and not free and not holds
        if parks and len(self.waits) >= limits.PARKED_MAX:
            return QueueFull("parked requests", limits.PARKED_MAX)
        more = is_new + (parks and not stands)
        if more and self.session_size(session.id) + more > limits.OWNED_PER_SESSION_MAX:
            return QueueFull(SESSION_OBJECTS, limits.OWNED_PER_SESSION_MAX)
        if is_new and len(pool.workers) >= limits.WORKERS_PER_POOL_MAX:
            return QueueFull("workers of a pool", limits.WORKERS_PER_POOL_MAX)
        others = [pool.only.get(other) for _, other in pool.workers if other != session.id]
        named = sum(len(only or ()) for only in [*others, only])
        if len(only or ()) > len(pool.only.get(session.id) or ()) and (
            named > limits.TASKS_NAMED_PER_POOL_MAX
        ):
            what = "tasks named by workers of a pool"
            return QueueFull(what, limits.TASKS_NAMED_PER_POOL_MAX)
        if is_new:
            pool.workers.append((self.clock.next_token(), session.id))
        pool.only[session.id] = only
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
        for run in self.surplus(pool, session.id) if pool.give_back else ():
            given_back.append((run.task.id, run.token))
            if command.stops_at_once:
                self.runs.release(run)
        room = limits.OWNED_PER_SESSION_MAX - self.session_size(session.id)
        return self.give(pool.name, session.id, room, given_back)

    def to_stop(
        self, stops: list[tuple[str, str, str, int]], confirms: bool
    ) -> list[tuple[str, int]]:
        if not confirms:
            self.tasks.stopped(stops)
        return [(id, token) for _, id, _, token in stops]

    def surplus(self, pool: MPool, session: str) -> list[MRun]:
        """Return the newest ones above the share, and above the cap or claimed by later workers."""
        share, held = self.share(pool.name, session), self.runs.held(pool.name, session)
        found: list[MRun] = []
        for run in list(reversed(held))[: max(0, len(held) - share)]:
            room = 0
            for token, other in pool.workers:
                if token > run.token and self.can_do(pool, other, run):
                    free = [r for r in self.runs.in_pool(pool.name) if self.runs.is_free(r)]
                    free = [r for r in free if self.can_do(pool, other, r)]
                    most = min(
                        self.share(pool.name, other),
                        10**9 if pool.limits[other] is None else pool.limits[other] or 0,
                    )
                    room += max(0, most - len(self.runs.held(pool.name, other)) - len(free))
            if room > len(found) or 0 < pool.cap < len(held) - len(found):
                found.append(run)
        return found

    def leave(self, command: LeavePool, pool: MPool) -> Outcome:
        self.tasks.stopped(
            [s for s in self.runs.stops if (s[0], s[2]) == (pool.name, command.session)]
        )
        if not self.works(pool, command.session):
            return PoolLeft(pool.name, 0)
        response = Worked(
            pool.name, command.session, self.share(pool.name, command.session), (), ()
        )
        for wait in [w for w in self.line(pool.name) if w.session == command.session]:
            self.resolve(wait, response)
        freed = self.runs.held(pool.name, command.session)
        for run in freed:
            self.runs.release(run)
        pool.workers = [w for w in pool.workers if w[1] != command.session]
        pool.only.pop(command.session)
        return PoolLeft(pool.name, len(freed))

    def each(self, command: FinishTasks | ReleaseTasks) -> Outcome:
        done, refused = [], []
        for id, token in command.tasks:
            stops = [
                s
                for s in self.runs.stops
                if (s[0], *s[2:]) == (command.pool, command.session, token)
            ]
            self.tasks.stopped(stops)
            if stops and isinstance(command, ReleaseTasks):
                done.append(id)
                continue
            run = self.meant(command, id, token)
            if not isinstance(run, MRun):
                refused.append((id, *run))
                continue
            done.append(id)
            self.runs.all.remove(run)
            task = run.task
            if command.session is None and run.session is not None:
                pool = self.pool(task.pool)
                assert pool is not None
                if not pool.stops_at_once[run.session]:
                    self.clock.next_token()
                    self.runs.stops.append((task.pool, task.id, run.session, run.token))
            if isinstance(command, ReleaseTasks):
                token = run.token
                self.runs.release(run)
                self.runs.all.append(run)
                if command.error is not None:
                    self.runs.fail(run, command.error, command.session, command.final)
                if command.delay_ms and not run.given_up and not task.renewed:
                    run.retry = (self.clock.time_ms + command.delay_ms, token)
            elif not self.runs.of_task(task):
                if task.schedule is not None:
                    self.tasks.ended(task)
                elif task.renewed and command.session is not None:
                    self.runs.all.append(MRun(task, None))
                else:
                    self.tasks.drop(task)
        if isinstance(command, ReleaseTasks):
            return TasksReleased(
                command.pool, tuple(done), tuple(RefusedTask(*one) for one in refused)
            )
        return TasksFinished(command.pool, tuple(done), tuple(RefusedTask(*one) for one in refused))

    def meant(
        self, command: FinishTasks | ReleaseTasks, id: str, token: int | None
    ) -> MRun | tuple[str, int | None]:
        task = self.tasks.find(command.pool, id)
        if task is None:
            return "task_not_found", None
        runs = self.runs.of_task(task)
        tokens = [run.token for run in runs if run.session is not None]
        fits = [run for run in runs if token is None or (run.session and run.token == token)]
        fits = [run for run in fits if command.session in {None, run.session}]
        if fits:
            return fits[0]
        newest = max(tokens, default=None)
        is_stale = tokens and token is not None and token not in tokens
        return "stale_token" if is_stale else "not_holder", newest


class Walk:
    """Random entries with ids and tokens from earlier outcomes."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.some_are_choosy = rng.random() < 0.5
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
        deadline, due = machine.next_deadline_ms(), machine.next_wall_ms()
        is_near = deadline is not None and deadline - self.now_ms < rng.choice((30, 30, 30, 500))
        if deadline is not None and is_near and rng.random() < 0.3:
            self.now_ms = max(self.now_ms, deadline + rng.choice((-1, 0, 1)))
        else:
            self.now_ms += rng.choice((0, 1, 5, 20))
        self.wall_ms += self.now_ms - before
        if due is not None and rng.random() < 0.5:
            self.wall_ms = max(0, due + rng.choice((-1, 0, 0, 1, 60)))
        elif rng.random() < 0.05:
            self.wall_ms = max(0, self.wall_ms + rng.choice((-500, 500, -3_600_000, 3_600_000)))
        requests = []
        for _ in range(rng.choice((0, 1, 1, 2, 3))):
            self.seq += 1
            command = commands.decode(commands.encode(self.command(machine)))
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

    def command(self, machine: Machine) -> Command:
        """Return a random command."""
        rng = self.rng
        if not self.sessions or rng.random() < 0.05:
            return OpenSession("s", rng.choice((50, 200, 1_000, 3_000)))
        pool, session = rng.choice(POOLS), rng.choice(self.sessions)
        wanted = machine.tasks.slot_requests(0, 100)
        if wanted and rng.random() < 0.25:
            return self.answer_to(rng.choice(wanted))
        if self.parked and rng.random() < 0.05:
            return Abandon(rng.choice(self.parked))
        draw = rng.random()
        if draw < 0.2:
            return self.put(pool)
        if draw < 0.5:
            limit = rng.choice((None, None, None, 0, 1, 2))
            only = None
            if self.some_are_choosy and rng.random() < 0.6:
                only = tuple(rng.sample(IDS, rng.choice((0, 1, 3, 5))))
            confirms = rng.random() < 0.5
            return Work(session, pool, limit, rng.choice((0, 0, 20, 100)), only, None, not confirms)
        if draw < 0.68 and self.held:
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
        if draw < 0.92:
            return PauseTask(pool, rng.choice(IDS), rng.random() < 0.4)
        return RunTask(pool, rng.choice(IDS))

    def answer_to(self, wanted: object) -> SetSlot:
        rng = self.rng
        pool, task, revision, _, after_ms, _ = wanted  # type: ignore[misc]
        slot_ms = None if rng.random() < 0.03 else max(0, after_ms + rng.choice((0, 1, 30, 100)))
        revision -= rng.random() < 0.05
        jitter_ms, missed = rng.choice((0, 0, 7)), rng.choice((0, 0, 2))
        wall_ms = rng.choice((0, 0, 0, 0, 0, 70_000))
        return SetSlot(pool, task, revision, slot_ms, jitter_ms, missed, wall_ms)

    def put(self, pool: str) -> PutTasks:
        rng = self.rng
        tasks = []
        for id in rng.sample(IDS, rng.choice((0, 1, 2, 4))):
            overlap, catchup_ms = rng.choice((SKIP, BUFFER, ALLOW)), rng.choice((10, 50))
            schedule = Schedule(100, 0, "", "", overlap, catchup_ms, 0)
            data = rng.choice((None, b"x", b"\xff"))
            tasks.append(
                NewTask(
                    id,
                    data,
                    data != b"\xff",
                    schedule if rng.random() < 0.4 else None,
                    rng.choice((None, None, None, True, False)),
                    rng.choice((0, 0, 1, 3)),
                )
            )
        cap, give_back = rng.choice((None, None, 0, 1, 3)), rng.choice((None, None, True, False))
        jobs = tuple(
            (new.id, JobTemplate("mail", key=rng.choice((None, "k1"))))
            for new in tasks
            if new.schedule and rng.random() < 0.3
        )
        return PutTasks(pool, tuple(tasks), rng.random() < 0.15, cap, give_back, jobs or None)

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
        states = [model.runs.state(run) for run in model.runs.in_pool(pool.name)]
        free = states.count("free")
        assert (info.failed_count, info.delayed_count) == (
            states.count("failed"),
            states.count("delayed"),
        )
        response = (
            info.cap or 0,
            info.give_back,
            info.task_count,
            info.run_count,
            info.free_count,
            info.share,
        )
        assert response == (
            pool.cap,
            pool.give_back,
            len(mine),
            len(model.runs.in_pool(pool.name)),
            free,
            model.share(pool.name),
        )
        waiting = model.entries(pool.name)
        assert [(w.session, w.held, w.waiting, w.share) for w in info.sessions] == [
            (s, len(model.runs.held(pool.name, s)), s in waiting, model.share(pool.name, s))
            for _, s in pool.workers
        ]
        views = list(tasks.tasks_of(pool.name, now_ms))
        assert [p.id for p in views] == sorted(task.id for task in mine)
        for view in views:
            task = model.tasks.find(pool.name, view.id)
            assert task is not None
            assert (view.data, schedule_of(view)) == (task.data, task.schedule)
            assert (view.schedule is not None and view.schedule.paused) == task.paused
            assert (view.next_slot_ms, view.buffered_slot_ms) == (
                task.slot_ms,
                task.buffered_ms,
            )
            counts = [view.fired, view.skipped, view.missed]
            assert counts == list(task.counts.values())
            assert view.last_error == task.last_error
            able = [s for _, s in pool.workers if model.can_do(pool, s, MRun(task, None))]
            assert view.worker_count == len(able)
            assert [
                (r.slot_ms, r.holder, r.token or 0, r.attempts, r.failures, r.state)
                for r in view.runs
            ] == [
                (r.slot_ms, r.session, r.token, r.attempts, r.failures, model.runs.state(r))
                for r in model.runs.of_task(task)
            ] + [(slot_ms, None, 0, 0, 0, "free") for slot_ms in model.tasks.slots_of_jobs(task)]
    assert [(job.key, job.body) for job in machine.jobs.store.jobs.values()] == model.tasks.jobs
    wanted = [(w.pool, w.task, w.revision, w.after_ms) for w in tasks.slot_requests(0, 10**6)]
    assert sorted(wanted) == sorted(
        (t.pool, t.id, t.revision, t.after_ms) for t in model.tasks.all if t.wants
    )
    dues = [t.due_ms for t in model.tasks.all if t.slot_ms is not None]
    assert machine.next_wall_ms() == min(dues, default=None)
    for session in model.sessions:
        session_view = machine.sessions.view(session.id, now_ms)
        assert session_view is not None
        assert len(session_view.holds) + len(session_view.waits) == model.session_size(session.id)


def schedule_of(view: TaskView) -> Schedule | None:
    """Return the schedule of a view."""
    shown = view.schedule
    if shown is None:
        return None
    return Schedule(
        shown.every_ms or 0,
        shown.start_ms or 0,
        shown.cron or "",
        shown.timezone or "",
        OVERLAP_RULES.index(shown.overlap),
        shown.catchup_window_ms,
        shown.jitter_ms,
    )


class Invariants:
    """Invariants that can be checked with outcomes and views only."""

    def __init__(self, some_are_choosy: bool) -> None:
        self.some_are_choosy = some_are_choosy
        self.grants: dict[int, tuple[str, str, str]] = {}

    def look(self, machine: Machine, answers: list[RequestOutcome]) -> None:
        """Check tokens, holders and shares, and that no worker waits for a free task."""
        for answer in answers:
            outcome = answer.outcome
            if isinstance(outcome, Worked):
                newest = max(self.grants, default=0)
                fresh = [task for task in outcome.tasks if task.token not in self.grants]
                if not self.some_are_choosy:
                    assert not fresh or len(outcome.tasks) <= outcome.share
                assert all(task.token > newest for task in fresh)
                for task in outcome.tasks:
                    grant = (outcome.pool, outcome.session, task.id)
                    assert self.grants.setdefault(task.token, grant) == grant
        for info in listed(machine.tasks, machine.now_ms):
            if not self.some_are_choosy and info.free_count:
                pool_view = machine.tasks.view(info.pool, machine.now_ms)
                assert pool_view is not None
                assert not any(one.waiting for one in pool_view.sessions)
            runs = [
                (task.id, run)
                for task in machine.tasks.tasks_of(info.pool, machine.now_ms)
                for run in task.runs
                if run.job is None
            ]
            held = {run.token: (id, run) for id, run in runs if run.holder is not None}
            assert info.run_count == len(runs)
            for id, run in held.values():
                assert run.holder is not None
                owner = machine.sessions.view(run.holder, machine.now_ms)
                assert owner is not None, "a task outlived the session that held it"
                assert any(
                    (hold.name, hold.token) == (info.pool, run.token)
                    and hold.part.startswith(f"{id}#")
                    for hold in owner.holds
                )


def walked(number: int, seed: int, entries: int = ENTRIES) -> set[str]:
    """Run a walk, and return the types of its outcomes."""
    walk = Walk(walk_rng(seed, number))
    machine, model, invariants = (
        Machine(),
        Model(),
        Invariants(walk.some_are_choosy),
    )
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
        "SlotSet",
        "SlotVoid",
        "TaskNotFound",
        "TaskNotScheduled",
        "TaskPaused",
        "TaskRan",
        "TaskRemoved",
        "TasksFinished",
        "TasksPut",
        "TasksReleased",
        "Withdrawn",
        "Worked",
    }
