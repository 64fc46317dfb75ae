"""The workload `handles`: programs that use the SDK's locks, semaphores, claims, elections and workers.

Its law, *one holder*: by true time, no two tasks consider the same exclusive thing theirs, and no more
units of a semaphore than its limit. A task does so while it is inside its block and its lease has time
left. That includes the time that it needs to stop after a revocation.

An operator revokes grants and sessions. A grant that was taken by force does not count for one TTL:
by then, its holder must know. The operator also tries to release and to close with public ids, which must have no
effect. Polls are short, so that each wait has many; `fairness.py` checks that they keep their positions.

A task whose lease is lost must be cancelled soon after its process runs again, also after its machine has slept.
The operator puts jobs, which its SDK combines, and cancels some of these puts. None may be stored twice, or after a definite error.
The operator reads and takes backups through the gateways, which must show every acknowledged write.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any
from unittest import mock

import aiohttp
from structlog.processors import format_exc_info
from structlog.testing import capture_logs

from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.leases.held import Held
from coterie.client.locks import AsyncCandidacy
from coterie.client.rpc import polls
from coterie.client.rpc.requests import SLOT, Request, path_of
from coterie.client.rpc.responses import JobPut
from coterie.client.rpc.retry import Policy
from coterie.client.session import AsyncSession
from coterie.client.tickets import CLAIMED
from coterie.errors import CoterieError, PutIncomplete
from jepsen.at_rest import leftovers
from jepsen.simulation.backups import check_backup
from jepsen.simulation.fairness import note_of_call
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.processes import LANE, ClientProcess, Servers, deterministic
from jepsen.simulation.world import World

LAW = "one holder"
PUT_LAW = "a put takes effect at most once"
LIMIT = 3
"""Units of the semaphore. A lock has as many: a shared holder uses a fraction of one, an exclusive holder all."""

POLL_US = 50 * MS
CANCELLED_MS = 300
"""Time until a running process must cancel a task whose lease is lost."""
TTLS_S = (1.0, 2.0, 4.0)
_COLLECTIONS = {"lock": "locks", "semaphore": "semaphores", "ticket": "resources"}

Turn = Callable[[Any, float], Awaitable[None]]


@dataclass(eq=False, slots=True)
class Use:
    """A task inside the block of a handle."""

    program: Program
    handle: Held
    target: str
    token: int
    session: str | None
    units: float
    is_stopping: bool = False

    def __str__(self) -> str:
        return f"{self.program.name} with token {self.token} ({self.handle.state})"


@dataclass(eq=False, slots=True)
class Force:
    """A request that takes a grant at once. Its holder must know one TTL after the response."""

    done_us: float = math.inf


class StoredJobs:
    """Checks that a put stores its job at most once, and that its result is true. Each body is unique."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._bodies = map(str, itertools.count())
        self._ids: dict[str, int] = {}
        self._results: dict[str, JobPut | CoterieError] = {}

    def new_body(self) -> str:
        """Return the body for the next put."""
        return next(self._bodies)

    def note(self, body: str, result: JobPut | CoterieError) -> None:
        """Note the result of a put."""
        self._results[body] = result
        self._compare(body)

    def seen(self, body: str, id: int) -> None:
        """Note that a worker has got a job, or that the state has it."""
        if self._ids.setdefault(body, id) != id:
            self._world.complain(PUT_LAW, f"{body} is in the jobs {self._ids[body]} and {id}")
        self._compare(body)

    def check(self) -> None:
        """Note the jobs that the state has now."""
        for job in self._world.timeline.machine.jobs.store.jobs.values():
            if job.tube.name == "t":
                self.seen(job.body.decode(), job.id)

    def _compare(self, body: str) -> None:
        result, id = self._results.get(body), self._ids.get(body)
        if (
            result is not None
            and id is not None
            and (result.job != id if isinstance(result, JobPut) else result.definite)
        ):
            self._world.complain(PUT_LAW, f"{body} is in job {id}, but its put has got {result!r}")


class Holders:
    """The tasks that use something, and the check of the law."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.uses: list[Use] = []
        self.stored = StoredJobs(world)
        # By token or session.
        self._forces: dict[int | str | None, list[Force]] = {}

    @contextlib.contextmanager
    def forcing(self, target: int | str) -> Iterator[None]:
        """Note that the request in this block takes a token or a session by force."""
        force = Force()
        self._forces.setdefault(target, []).append(force)
        try:
            yield
        except CoterieError as error:
            if error.definite:
                self._forces[target].remove(force)
            raise
        force.done_us = self._world.now_us

    def must_know_us(self, use: Use) -> float | None:
        """Return the true time by which a task must know that its grant was taken by force.

        None without such a request; infinite until one has succeeded.
        """
        ttl_us = use.handle.lease.ttl_ms * MS / (1 - self._world.plan.drift)
        forces = (*self._forces.get(use.token, ()), *self._forces.get(use.session, ()))
        return min((force.done_us + ttl_us for force in forces), default=None)

    def check(self) -> None:
        """Check the law now."""
        by_target: dict[str, list[Use]] = {}
        for use in self.uses:
            late_ms = use.program.client.clock() - use.handle.lease.lost_at_ms
            running_ms = (self._world.now_us - use.program.process.paused_us) / MS
            if min(late_ms, running_ms) > CANCELLED_MS and not use.is_stopping:
                self._world.complain("a holder stops in time", f"{use} still uses {use.target}")
        for use in filter(self._counts, self.uses):
            by_target.setdefault(use.target, []).append(use)
        for target, uses in by_target.items():
            if sum(use.units for use in uses) > LIMIT:
                self._world.complain(LAW, f"{target} is used by {' and '.join(map(str, uses))}")

    def _counts(self, use: Use) -> bool:
        if (must_know_us := self.must_know_us(use)) is None:
            return use.program.client.clock() < use.handle.lease.lost_at_ms
        return self._world.now_us > must_know_us and use.handle.state != "lost"


class Program:
    """A process with a client. It runs several activities, each again and again."""

    def __init__(self, world: World, name: str, servers: Servers, holders: Holders) -> None:
        self.world = world
        self.name = name
        self.holders = holders
        self.process = process = ClientProcess(world, name, servers)
        self.rng = rng = process.rng
        self.client = AsyncClient(
            [f"{address}:1" for address in rng.sample([*servers.hosts], len(servers.hosts))],
            policy=Policy(attempt_ms=rng.choice((500, 5_000))),
            timeout_ms=rng.choice((2_000, 10_000)),
            clock=lambda: int(process.boot_time() * 1_000),
        )
        self.activities: list[asyncio.Task[None]] = []
        self.may_close = asyncio.Event()

    def start(self, *activities: Callable[[], Awaitable[None]]) -> None:
        """Run activities until they are cancelled, and close the client when `may_close` is set."""

        async def repeat(activity: Callable[[], Awaitable[None]]) -> None:
            while not self.world.is_calm and not self.process.is_ending:
                with contextlib.suppress(CoterieError):
                    await activity()
                await self.sleep(0.3)

        async def run() -> None:
            async with self.client, asyncio.TaskGroup() as group:
                self.activities = [group.create_task(repeat(one)) for one in activities]
                await self.may_close.wait()

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled():
                task.result()

        self.process.uses_channels = self.rng.random() < 0.7
        self.process.create_task(run()).add_done_callback(ended)

    async def sleep(self, most_s: float) -> None:
        """Wait for a random time."""
        await asyncio.sleep(most_s * self.rng.random())

    @contextlib.asynccontextmanager
    async def session(self) -> AsyncIterator[AsyncSession]:
        """Open a session for a block."""
        async with self.client.session(ttl=self.rng.choice(TTLS_S), name=self.name) as session:
            yield session

    async def work(
        self,
        handle: Held,
        targets: dict[str, int],
        units: float = LIMIT,
        lengths_s: Sequence[float] = (0.05, 0.05, 0.5, 0.5, 3.0),
    ) -> None:
        """Use things, given with their tokens, for a while. If cancelled, take some time to stop."""
        session = getattr(handle, "session_id", None)
        uses = [
            Use(self, handle, target, token, session, units) for target, token in targets.items()
        ]
        self.world.count(f"handles: {handle.kind}s used")
        self.world.log(self.name, f"uses {targets}")
        self.holders.uses += uses
        self.holders.check()
        try:
            await self.sleep(self.rng.choice(lengths_s))
            # After force, only the SDK ends the work.
            while any((self.holders.must_know_us(use) or math.inf) < math.inf for use in uses):
                await self.sleep(0.5)
        except asyncio.CancelledError:
            self.world.count("handles: uses cancelled")
            for use in uses:
                use.is_stopping = True
            await self.sleep(0.3)
            raise
        finally:
            self.world.log(self.name, f"stops using {targets}")
            for use in uses:
                self.holders.uses.remove(use)

    # ---- activities -----------------------------------------------------------------------------

    async def hold(self) -> None:
        """Let several tasks of one session acquire things."""
        turns = [self._lock, self._lock, self._locks, self._units, self._claim, self._claim_both]
        turns += [self._read] * self.rng.choice((1, 20))
        async with self.session() as session, asyncio.TaskGroup() as group:
            for _ in range(self.rng.randint(1, 4)):
                group.create_task(self._take_turns(session, turns))

    async def hold_managed(self) -> None:
        """Let several tasks acquire things with the session that the client manages."""
        turns = [self._lock, self._read, self._read, self._units, self._claim]
        async with asyncio.TaskGroup() as group:
            for _ in range(self.rng.randint(1, 3)):
                group.create_task(self._take_turns(self.client, turns))

    async def _take_turns(self, session: Any, turns: Sequence[Turn]) -> None:
        rng = self.rng
        for _ in range(rng.randint(2, 10)):
            turn = rng.choice(turns)
            with contextlib.suppress(CoterieError, TimeoutError):
                async with asyncio.timeout(rng.choice((None, None, 0.01, 1.0))):
                    await turn(session, rng.choice((0, 1, 10)))
            await self.sleep(0.2)

    def _wait(self, wait_s: float) -> dict[str, Any]:
        return {"wait": wait_s, "note": note_of_call(self.rng.getrandbits(48), wait_s)}

    async def _lock(self, session: AsyncSession | AsyncClient, wait_s: float) -> None:
        async with session.lock(self.rng.choice("ab"), **self._wait(wait_s)) as lock:
            await self.work(lock, {f"lock {lock.name}": lock.token})

    async def _read(self, session: AsyncSession | AsyncClient, wait_s: float) -> None:
        async with session.lock(self.rng.choice("aaab"), shared=True, **self._wait(wait_s)) as lock:
            if self.rng.random() < 0.3:
                async with session.lock(lock.name, shared=True):
                    self.world.count("handles: shared grants joined")
            await self.work(lock, {f"lock {lock.name}": lock.token}, 0.01)

    async def _locks(self, session: AsyncSession, wait_s: float) -> None:
        async with session.locks("a", "b", wait=wait_s) as locks:
            await self.work(locks, {f"lock {name}": token for name, token in locks.tokens.items()})

    async def _units(self, session: AsyncSession | AsyncClient, wait_s: float) -> None:
        if self.rng.random() < 0.3:
            await self.client.semaphore("s").set_limit(LIMIT)
        async with session.semaphore(
            "s", units=self.rng.randint(1, LIMIT), **self._wait(wait_s)
        ) as units:
            await self.work(units, {"semaphore s": units.token}, units.units)

    async def _claim(self, session: AsyncSession | AsyncClient, wait_s: float) -> None:
        async with session.claim(
            "r", ticket=self.rng.choice((None, "t")), **self._wait(wait_s)
        ) as claim:
            await self.work(claim, {f"ticket {claim.ticket}": claim.token})

    async def _claim_both(self, session: AsyncSession | AsyncClient, wait_s: float) -> None:
        async with session.claim("r", count=2, **self._wait(wait_s)) as claim:
            await self.work(claim, {f"ticket {one.name}": one.token for one in claim.tickets})

    async def offer(self) -> None:
        """Issue a ticket, and end it by a revocation or with its session."""
        async with self.session() as session:
            offer = await session.issue("r", self.rng.choice("ttu"))
            await self.sleep(8.0)
            if self.rng.random() < 0.5:
                await offer.remove()

    async def lead(self) -> None:
        """Be a candidate, until the program resigns or stops."""

        async def lead(leadership: AsyncCandidacy) -> None:
            await self.work(leadership, {"leadership": leadership.token})

        election = self.client.election("e", ttl=self.rng.choice(TTLS_S))
        self.process.call_later(15 * self.rng.random(), election.stop)
        await election.run(lead, signals=False)

    async def serve(self) -> None:
        """Run a worker until it is stopped."""

        async def handle(job: AsyncJob) -> None:
            self.holders.stored.seen(job.body, job.id)
            if job.name == "short":
                # The worker then reserves jobs ahead. None of them may start under a token that has ended.
                self.world.count("handles: short jobs")
                await self.work(job, {f"job {job.id}": job.token}, lengths_s=(0, 0.002))
                return
            await self.work(job, {f"job {job.id}": job.token})
            if self.rng.random() < 0.3:
                await job.release()

        worker = self.client.worker("t", handle=handle, concurrency=self.rng.randint(1, 3))
        grace_s = self.rng.choice((0, 1))
        self.process.call_later(10 * self.rng.random(), lambda: worker.stop(grace=grace_s))
        await worker.run(signals=False)

    async def put(self) -> None:
        """Put some jobs at one moment, or with one call. Cancel some of the single puts at a random time."""
        rng, tube, stored = self.rng, self.client.tube("t"), self.holders.stored
        bodies, ttr = (
            [stored.new_body() for _ in range(rng.choice((1, 1, 2, 4)))],
            rng.choice(TTLS_S),
        )

        async def put_one(body: str) -> None:
            try:
                async with asyncio.timeout(rng.choice((None, None, 0, 0.002, 0.1, 1.0))):
                    stored.note(body, await tube.put(body, ttr=ttr))
            except TimeoutError:
                self.world.count("handles: puts cancelled")
            except CoterieError as error:
                stored.note(body, error)

        if rng.random() < 0.4:
            with contextlib.suppress(PutIncomplete):
                await tube.put_many([stored.new_body() for _ in range(20)], ttr=ttr, name="short")
        if rng.random() < 0.2:
            try:
                results: list[Any] = await tube.put_many(bodies, ttr=ttr)
            except PutIncomplete as error:
                results = error.results
            for body, result in zip(bodies, results, strict=True):
                stored.note(body, result)
        else:
            async with asyncio.TaskGroup() as group:
                for body in bodies:
                    group.create_task(put_one(body))
        await self.sleep(1.5 * len(bodies))

    async def read(self) -> None:
        """Read a lock, or take a backup."""
        world = self.world
        floor = world.timeline.acknowledged
        if self.rng.random() < 0.8:
            response = await self.client.call(Request("GET", path_of("locks", "a")))
            assert response.index is not None
            world.timeline.read_served("a gateway", floor, response.index)
            return
        address = self.rng.choice([*self.process.servers.hosts])
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with (
                aiohttp.ClientSession() as http,
                asyncio.timeout(2),
                http.get(f"http://{address}:1/v1/cluster/backup") as backup,
            ):
                if backup.ok:
                    check_backup(world, await backup.read(), floor, f"the backup from {address}")

    async def operate(self) -> None:
        """Take a grant or its session away; preferably one whose response is still on its way."""
        rng, used = self.rng, {use.token for use in self.holders.uses}
        grants = [
            (session.id, kind, name, part, token)
            for session in self.world.timeline.machine.sessions
            for (kind, name, part), token in session.owned.items()
            if (kind != "ticket" or part.startswith(CLAIMED))
            and rng.random() < (0.05 if token in used else 0.5)
        ]
        if not grants:
            return
        session, kind, name, part, token = rng.choice(grants)
        how = rng.choice(("revoke", "revoke", "force", "release"))
        verb = "release" if how == "release" else "revoke"
        body: dict[str, object] = (
            {"session": session} if how == "release" else {"force": how == "force"}
        )
        if how == "revoke":
            body["wait"] = rng.choice((0, 1))
        target = session if rng.random() < 0.2 else token
        if target == token:
            body |= {"token": token} | (
                {"ticket": part.removeprefix(CLAIMED)} if kind == "ticket" else {}
            )
            request = Request("POST", path_of(_COLLECTIONS[kind], name, verb), body, key=SLOT)
        elif how == "release":
            request = Request("POST", path_of("sessions", session, "close"), body, key=SLOT)
        else:
            request = Request("POST", path_of("sessions", session, verb), body, key=SLOT)
        self.world.log(self.name, f"{how}: {target}")
        self.world.count(f"handles: operator's {how}s")
        with self.holders.forcing(target) if how == "force" else contextlib.nullcontext():
            await self.client.call(request)


def _disturb(
    world: World, programs: list[Program], operator: Program
) -> Generator[int, None, None]:
    """Pause programs, cut their connections, or let their machines sleep. Stop all when the faults end."""
    rng = world.rng_for("faults of programs")
    while not world.is_calm:
        process, fault = rng.choice(programs).process, rng.choice(("paused", "cut", "asleep"))
        if rng.random() < 0.04 and process.paused_us <= world.now_us:
            for_us = rng.randrange(5 * SECOND)
            if fault == "asleep":
                process.sleep(for_us)
            else:
                setattr(process, f"{fault}_us", world.now_us + for_us)
            world.count(f"handles: processes {fault}")
            world.log(process.name, f"is {fault} for {for_us / SECOND:.3f} s")
        yield POLL_US
    for program in (operator, *programs):
        for activity in program.activities:
            program.process.call_soon(activity.cancel)


def _work_left(programs: list[Program], servers: Servers) -> list[str]:
    """Examine the clients while they are open, then close them, and examine the gateways."""
    for program in programs:
        if not all(activity.done() for activity in program.activities):
            return [f"{program.name} has not stopped"]
        if not program.may_close.is_set():
            if found := leftovers((program.client, program.process.slots)):
                return [f"{program.name}: {field}" for field in found]
            program.process.call_soon(program.may_close.set)
    for program in programs:
        if asyncio.all_tasks(program.process):
            return [f"{program.name} has tasks after its close"]
    gateways = {server.name: server.gateway for server in servers.running.values()}
    return [f"{name}: {field}" for name in gateways for field in leftovers(gateways[name])]


@contextlib.contextmanager
def running(world: World) -> Iterator[Callable[[], list[str]]]:
    """Run the programs during a block. Yield a function that returns the work left in them and in the gateways."""
    rng = world.rng_for("handles")
    short_polls = mock.patch.object(polls, "POLL_MS_MAX", rng.choice((200, 1_000)))
    with deterministic(world), short_polls, capture_logs([format_exc_info]) as logs:
        servers, holders = Servers(world), Holders(world)
        operator, *programs = (
            Program(world, name, servers, holders) for name in ("operator", "p1", "p2", "p3")
        )
        # Each seed leaves out some activities, so that the others meet more often.
        names = [
            name
            for name in ("hold", "hold", "hold_managed", "offer", "lead", "serve")
            if rng.random() < 0.6
        ]
        for program in programs:
            program.start(*(getattr(program, name) for name in names or ["hold"]))
        operator.start(
            operator.operate, operator.read, *([operator.put] if "serve" in names else [])
        )

        def watch() -> Generator[int, None, None]:
            while True:
                yield POLL_US
                servers.end_stopped()
                holders.check()
                holders.stored.check()
                for log in logs:
                    if "exception" in log:
                        world.complain("no exception in a gateway", log["exception"])
                logs.clear()

        world.spawn(watch(), lane=LANE)
        world.spawn(_disturb(world, programs, operator), lane=LANE)
        try:
            yield lambda: _work_left([operator, *programs], servers)
        finally:
            for program in (operator, *programs):
                program.process.end()
            servers.end_stopped(everywhere=True)
