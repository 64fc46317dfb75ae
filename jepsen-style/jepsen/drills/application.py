"""The application of all drills: a small shop that uses the Python SDK with its default settings.

Each kind of work arrives at a fixed rate, whether or not earlier work has finished.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, Final
from unittest import mock

from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.workers.service import Service
from coterie.errors import CoterieError, LockLost
from jepsen.drills.sites import Balancer, Site
from jepsen.history import Recorder, Type

MAIL: Final = ("welcomes", "invoices", "digests")
"""The names of the jobs in the tube `mail`. A schedule puts the digests."""

SCHEDULED: Final = ("digests", "reports")
WORK: Final = (*MAIL, "orders", "reports", "election", "locks", "devices", "visitors")

_JOB_S_MAX: Final = 20
"""A job lasts one period, but less than the grace period of a stop and the interval of the schedules."""

_KILLER_S: Final = 10
"""How long the killer job runs before its worker dies."""

_LEADER_STEP_S_MAX: Final = 5
"""A new leader begins its step again, so a long one would count as a gap."""

_ACCOUNTS: Final = 5
_SERVICE: Final = ContextVar[Service]("service")


def _worker_name() -> str:
    """Return a name for each worker, as if it had its own process. The cluster recognizes it by that."""
    return f"shop@web:{id(_SERVICE.get(None))}"


class Application:
    """The programs of the shop, and their results. Times are seconds since its creation.

    Args:
        period_s: time between two pieces of each kind of work. Schedules run each minute.

    Attributes:
        failing: kinds of work whose code raises an exception.
        hanging: kinds of work whose next piece never ends.
        first_steps: by kind of work, what each piece does before its usual work.
        is_crashing: every job kills its worker; see `run_mortal`.
        finished: the times at which the pieces of each kind have finished.
        lost: time and kind of each lost lease.
        drained: see `Record`.
        errors: the failed calls, by kind of work and code.
        latencies: time and duration of each put.
        violations: broken guarantees, and programs that have ended.
    """

    def __init__(self, site: Site, period_s: float) -> None:
        self.recorder = Recorder()
        self.periods_s = {kind: 60.0 if kind in SCHEDULED else period_s for kind in WORK}
        self.periods_s["election"] = min(period_s, _LEADER_STEP_S_MAX)
        self.failing: set[str] = set()
        self.hanging: set[str] = set()
        self.first_steps: dict[str, Callable[[], Awaitable[None]]] = {}
        self.is_crashing = False
        self.finished: dict[str, list[float]] = {kind: [] for kind in WORK}
        self.lost: list[tuple[float, str]] = []
        self.drained = 0.0
        self.errors = Counter[str]()
        self.latencies: list[tuple[float, float]] = []
        self.violations: list[str] = []
        self._site = site
        self._period_s = period_s
        self._put_at: dict[int, float] = {}
        self._done: set[int] = set()
        self._last_orders: dict[str | None, int] = {}
        self._services: dict[str, tuple[Service, asyncio.Task[None]]] = {}
        # A program that was stopped or killed is meant to lose its leases.
        self._stopped: set[Service] = set()
        self._tasks: set[asyncio.Task[Any]] = set()

    def now(self) -> float:
        """Return the time."""
        return (time.monotonic_ns() - self.recorder.began_ns) / 1e9

    def unfinished(self, put_before: float) -> list[int]:
        """Return the acknowledged jobs that no handler has finished."""
        return [job for job, at in self._put_at.items() if at < put_before]

    async def start(self) -> None:
        """Declare the objects, and start all programs."""
        mock.patch("coterie.client.reserving.worker_name", _worker_name).start()
        async with self._site.client() as admin:
            await admin.tube("orders").configure(group_limit=1)
            await admin.room("sale").set(window_size=1_000, window_interval="30s", active_windows=2)
            for number in range(3):
                await admin.resource("printers").add(f"printer-{number}")
            await admin.schedule("digest").set(cron="* * * * *", tube="mail", name="digests")
            await admin.schedule("report").set(cron="* * * * *", tube="cron", name="reports")
        for name in "mail-1", "mail-2", "orders-1", "orders-2", "cron-1", "leader-1", "leader-2":
            self.start_service(name)
        self.spawn(self._serve_customers())

    async def stop(self) -> None:
        """End all programs."""
        tasks = [*self._tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a coroutine until the application stops. It must not fail."""

        def on_done(task: asyncio.Task[Any]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and task.exception():
                self.violations.append(f"a program ended: {task.exception()!r}")

        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(on_done)
        return task

    # Workers and candidates. Each has its own client, like a process.

    @property
    def services(self) -> list[str]:
        """The names of those that run."""
        return [*self._services]

    def start_service(
        self, name: str, endpoints: Sequence[str] = (), die: Callable[[], None] = lambda: None
    ) -> None:
        """Start a program such as `mail-1`.

        Args:
            die: called when it gets a job that kills its worker.
        """
        role = name.partition("-")[0]
        client = self._site.client(role if role in {"mail", "bulk"} else "shop", endpoints)
        service: Any
        arguments = []
        if role == "leader":
            service = client.election("shop", name=name)
            arguments.append(self._lead)
        else:
            service = client.worker(role, handle=partial(self._handle, die), concurrency=4)

        async def run() -> None:
            _SERVICE.set(service)
            async with client:
                await service.run(*arguments, signals=False)

        self._services[name] = service, self.spawn(run())

    async def stop_service(self, name: str) -> None:
        """Stop a program as SIGTERM does."""
        await self._stop_service(name, grace_s=25)

    def _stop_service(self, name: str, grace_s: int) -> asyncio.Task[None]:
        service, task = self._services.pop(name)
        self._stopped.add(service)
        service.stop(grace=grace_s)
        return task

    async def run_mortal(self, name: str) -> None:
        """Replace a worker by one that a job can kill, and restart it a second after each death."""
        await self.stop_service(name)
        while True:
            # A dead process sends nothing more, so its way to the cluster ends first.
            link, died = Balancer(self._site), asyncio.Event()
            with contextlib.closing(link):
                self.start_service(name, [await link.open()], died.set)
                await died.wait()
            self._stop_service(name, grace_s=0)
            await asyncio.sleep(1)

    async def put_short_jobs(self, client: AsyncClient, count: int) -> None:
        """Put jobs that take no time into the tube `mail`, so that its workers reserve jobs ahead."""
        began, puts = self.now(), await client.tube("mail").put_many([""] * count, name="short")
        self._put_at |= {put.job: began for put in puts if put.job not in self._done}

    async def _handle(self, die: Callable[[], None], job: AsyncJob) -> None:
        if job.name == "killer":
            # If it killed its worker at once, it could always be the only job there, and never become a suspect.
            await asyncio.sleep(_KILLER_S)
        if job.name == "killer" or self.is_crashing:
            die()
            await asyncio.Future()
        assert job.name is not None
        with self._using(job.name, f"group {job.group}" if job.group else f"job {job.id}", job):
            if job.name != "short":
                await self._work(job.name, min(self._period_s, _JOB_S_MAX))
        if job.group and job.id < self._last_orders.get(job.group, 0):
            self.violations.append(
                f"job {job.id} of {job.group} ran after job {self._last_orders[job.group]}"
            )
        self._last_orders[job.group] = job.id
        self._done.add(job.id)
        if self._put_at.pop(job.id, self.now()) < self.now() - self._period_s - 60:
            self.drained = self.now()

    async def _lead(self, leadership: Any) -> None:
        with self._using("election", "election", leadership):
            while True:
                await self._work("election", self.periods_s["election"])

    # The web server.

    async def _serve_customers(self) -> None:
        async with self._site.client("shop") as one, self._site.client("shop") as other:
            began = self.now()
            for number in itertools.count():
                await asyncio.sleep(began + number * self._period_s - self.now())
                client = one if number % 2 else other
                calls: dict[str, Callable[[], Awaitable[None]]] = {
                    "welcomes": partial(self._put, client, "mail", "welcomes"),
                    "invoices": partial(self._put, client, "mail", "invoices"),
                    "orders": partial(
                        self._put, client, "orders", "orders", f"account-{number % _ACCOUNTS}"
                    ),
                    "locks": partial(self._count_stock, client),
                    "devices": partial(self._print, client),
                    "visitors": partial(self._visit, client),
                }
                for kind, call in calls.items():
                    self.spawn(self.attempt(kind, call))

    async def attempt(self, kind: str, call: Callable[[], Awaitable[object]]) -> None:
        """Make a call once, and count its error. The SDK has retried already."""
        try:
            await call()
        except (CoterieError, LockLost) as error:
            self.errors[f"{kind}: {error.code}"] += 1

    async def _put(
        self, client: AsyncClient, tube: str, name: str, group: str | None = None
    ) -> None:
        began = self.now()
        put = await client.tube(tube).put({"customer": "ann@example.com"}, name=name, group=group)
        self.latencies.append((began, self.now() - began))
        if put.job not in self._done:
            self._put_at[put.job] = began

    async def _count_stock(self, client: AsyncClient) -> None:
        async with client.lock("stock") as lock:
            with self._using("locks", "stock", lock):
                await self._work("locks", self._period_s / 10)

    async def _print(self, client: AsyncClient) -> None:
        async with client.claim("printers") as claim:
            with self._using("devices", claim.ticket, claim):
                await self._work("devices", self._period_s)

    async def _visit(self, client: AsyncClient) -> None:
        place = await client.room("sale").join()
        await place.until_active(wait="1m")
        await self._work("visitors", 0)

    # All work.

    async def _work(self, kind: str, seconds: float) -> None:
        if kind in self.failing:
            raise ConnectionError("the database does not respond")
        if kind in self.hanging:
            self.hanging.remove(kind)
            await asyncio.Future()
        if step := self.first_steps.get(kind):
            await step()
        await asyncio.sleep(seconds)
        self.finished[kind].append(self.now())

    @contextlib.contextmanager
    def _using(self, kind: str, thing: str, grant: Any) -> Iterator[None]:
        """Record the use of a grant for the checker `OneHolder`, and whether it was lost."""
        use = {"token": grant.token, "limit": 1, "began_ns": int(self.now() * 1e9)}
        try:
            yield
        finally:
            if grant.state == "lost" and _SERVICE.get(None) not in self._stopped:
                self.lost.append((self.now(), kind))
            # The use counts until now: the SDK must have stopped it in time.
            use |= {"renewed_ns": int(self.now() * 1e9), "ttl_ms": 1_000}
            self.recorder.note(0, Type.INVOKE, "grant.use", thing, use)
            self.recorder.note(0, Type.OK, "grant.use", thing, {})
