"""Run the fleet: start its programs, deploy them, cut their links, and check the ledger at the end.

Each application has two workers. The *steady* one is never restarted, so it would show a leak of the SDK. The *deployed* one is
stopped, killed and frozen. A job that crashes, hangs or leaks harms a whole worker in Go and TypeScript, so there only the deployed one takes such jobs.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import aiohttp

from coterie.client.rpc.responses import ScheduleView
from coterie.config.values import Address
from coterie.launcher.cluster import HOST
from jepsen.drills.drill import Drill
from jepsen.drills.fleet.ledger import Ledger
from jepsen.drills.fleet.producers import ClientProducer, Producer, WebProducer
from jepsen.drills.fleet.workers import Worker, marked_processes
from jepsen.ports import claimed_ports
from jepsen.tools import go_programs, node_programs
from jepsen.toxiproxy import Link

MACHINES: Final = ("steady", "deployed", "web")
"""Each has its own link to every node."""

_APPLICATIONS: Final = ("django", "app", "go", "typescript")
_SCHEDULES: Final = {"poll": 10, "report": 60}
"""The seconds between their due times."""

_DJANGO_TUBE: Final = "shop/default"
_TUBES: Final = (_DJANGO_TUBE, "app", "go", "go-risky", "typescript", "typescript-risky")

_DEPLOY_EVERY_S: Final = 90
_FREEZE_S: Final = 100
"""Longer than the TTR and the backoff after it, so that another worker runs the jobs meanwhile."""

_DRAIN_S_MAX: Final = 900

_IDLE_S_MAX: Final = 300
"""A steady worker or a schedule that completes nothing for this long is stuck. No fault lasts half as long."""

_OPTIONS: Final = "--concurrency", 4, "--grace", "25s"
"""For the workers in Python. With a grace time, a deployment also interrupts jobs."""


class Fleet:
    """The programs, and their ledger.

    Attributes:
        workers: by name, such as `go-steady`. The web server is `django-web`.
    """

    def __init__(self, drill: Drill) -> None:
        self.workers: dict[str, Worker] = {}
        self._drill = drill
        self._ledger = Ledger(drill.bed.root / "ledger.txt")

    @contextlib.asynccontextmanager
    async def running(self, *, minutes: float) -> AsyncIterator[None]:
        """Put jobs and cause faults for this time. After the block, let the workers finish, check the ledger, and stop them."""
        app = self._drill.app
        async with contextlib.AsyncExitStack() as stack:
            address = f"{HOST}:{claimed_ports(1, stack.enter_context(contextlib.ExitStack()))[0]}"
            await self._start(address)
            producers = await self._producers(stack, address)
            reading = app.spawn(self._read_ledger())
            faults = [
                app.spawn(self._cut_links(minutes)),
                *(app.spawn(self._deploy(name, minutes)) for name in _APPLICATIONS),
            ]
            puts = [app.spawn(one.run(until_s=app.now() + 60 * minutes)) for one in producers]
            began = time.time()
            yield
            await asyncio.wait([*puts, *faults], timeout=_DRAIN_S_MAX)
            await self._finish()
            self._check_steady_workers(began, began + 60 * minutes)
            reading.cancel()

    # The start.

    def _links(self, machine: str) -> list[Link]:
        bed = self._drill.bed
        return [bed.network.clients[MACHINES.index(machine), node] for node in bed.names]

    def _environ(self, machine: str) -> dict[str, str]:
        bed, links = self._drill.bed, self._links(machine)
        return self._drill.site.environ("shop") | {
            "COTERIE_ENDPOINTS": ",".join(f"https://{Address(*link.address)}" for link in links),
            "DJANGO_SETTINGS_MODULE": "jepsen.drills.django_shop.fleet_settings",
            "SHOP_DATABASE": str(bed.root / "shop.sqlite3"),
            "FLEET_LEDGER": str(self._ledger.file),
        }

    async def _start(self, address: str) -> None:
        python = sys.executable, "-m"
        for command in ("migrate", "--run-syncdb"), ("coterie_apply",):
            environ = self._environ("web") | {
                "COTERIE_ACCESS_TOKEN_FILE": str(self._drill.site.token_file("root"))
            }
            process = await asyncio.create_subprocess_exec(*python, "django", *command, env=environ)
            assert not await process.wait(), f"{command[0]} has failed"
        async with self._drill.site.client() as admin:
            for tube in "app", "go", "typescript":
                await admin.tube(tube).configure(group_limit=1)
        go = await asyncio.to_thread(
            go_programs.build_package, go_programs.CLIENT, "./internal/fleet", "go-fleet"
        )
        node = "node", await asyncio.to_thread(node_programs.client) / "dist/test/fleet.js"
        for machine in "steady", "deployed":
            self._run("django", machine, [*python, "django", "coterie_worker", *_OPTIONS])
            self._run(
                "app",
                machine,
                [*python, "coterie", "worker", "jepsen.drills.fleet.app:app", *_OPTIONS],
            )
        self._run("go", "steady", [go, "go"])
        self._run("go", "deployed", [go, "go", "go-risky"])
        self._run("typescript", "steady", [*node, "typescript"])
        self._run("typescript", "deployed", [*node, "typescript", "typescript-risky"])
        site = "django.core.wsgi:get_wsgi_application()"
        self._run(
            "django",
            "web",
            [*python, "gunicorn", site, "--bind", address, "--workers", 2, "--threads", 4],
        )

    def _run(self, application: str, machine: str, command: Sequence[object]) -> None:
        name = f"{application}-{machine}"
        log = self._drill.bed.root / "logs" / f"{name}.log"
        self.workers[name] = Worker(name, command, self._environ(machine), log, self._ledger)
        self._drill.app.spawn(self.workers[name].supervise())

    async def _producers(self, stack: contextlib.AsyncExitStack, address: str) -> list[Producer]:
        """Return the producers, once the site responds."""
        client = await stack.enter_async_context(self._drill.site.client("shop"))
        http = aiohttp.ClientSession(
            f"http://{address}",
            connector=aiohttp.TCPConnector(force_close=True),
            timeout=aiohttp.ClientTimeout(30),
            raise_for_status=True,
        )
        await stack.enter_async_context(http)
        async with asyncio.timeout(120):
            while True:
                with contextlib.suppress(aiohttp.ClientError):
                    async with http.get("/", raise_for_status=False):
                        break
                await asyncio.sleep(1)
        shared = self._drill.app, self._ledger
        return [
            WebProducer("django", *shared, http),
            ClientProducer("app", *shared, client, risky_tube="app"),
            ClientProducer("go", *shared, client, risky_tube="go-risky"),
            ClientProducer("typescript", *shared, client, risky_tube="typescript-risky"),
        ]

    async def _read_ledger(self) -> None:
        while True:
            self._ledger.read()
            await asyncio.sleep(1)

    # The faults.

    async def _repeat(
        self, faults: Sequence[Callable[[], Awaitable[None]]], *, pause_s: float, minutes: float
    ) -> None:
        """Cause the faults in turn. The last one is completed, even if the time is over."""
        until_s = self._drill.app.now() + 60 * minutes
        for fault in itertools.cycle(faults):
            await asyncio.sleep(pause_s)
            if self._drill.app.now() >= until_s:
                return
            await fault()

    async def _deploy(self, application: str, minutes: float) -> None:
        worker, number = self.workers[f"{application}-deployed"], _APPLICATIONS.index(application)
        stop, kill = (
            partial(worker.restart, signal.SIGTERM),
            partial(worker.restart, signal.SIGKILL),
        )
        faults = [stop, partial(worker.freeze, _FREEZE_S), stop, kill, stop]
        # Each application begins at another time, and with another fault.
        await asyncio.sleep(number * _DEPLOY_EVERY_S / len(_APPLICATIONS))
        await self._repeat(
            faults[number:] + faults[:number], pause_s=_DEPLOY_EVERY_S, minutes=minutes - 1
        )

    async def _cut_links(self, minutes: float) -> None:
        network = self._drill.bed.network

        async def cut(machine: str, how: Callable[..., Awaitable[None]], seconds: float) -> None:
            links = self._links(machine)
            with contextlib.ExitStack() as stack:
                for name in self.workers:
                    if name.endswith(machine):
                        stack.enter_context(self._ledger.fault(name, how.__name__))
                await how(*links)
                await asyncio.sleep(seconds)
                await network.repair(*links)

        # A cut of 80 s ends the reservations of its machine. In twelve turns, each of the three machines gets each of the four faults.
        ways = (network.silence, 80), (network.cut, 5), (network.cut, 80), (network.silence, 20)
        faults = [partial(cut, MACHINES[turn % 3], *ways[turn % 4]) for turn in range(12)]
        await self._repeat(faults, pause_s=45, minutes=minutes)

    # The end.

    async def _finish(self) -> None:
        drill, ledger = self._drill, self._ledger
        async with drill.site.client() as admin:
            schedules = [admin.schedule(f"app.schedules/{name}") for name in _SCHEDULES]
            for schedule in schedules:
                await schedule.pause()
            paused_at = time.time()

            async def waiting() -> int:
                views = [await admin.tube(tube).show() for tube in _TUBES]
                return sum(one.ready + one.delayed + one.reserved + one.retrying for one in views)

            deadline = drill.app.now() + _DRAIN_S_MAX
            while (await waiting() or ledger.unfinished()) and drill.app.now() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(5)
            drill.require(
                "recovers", not await waiting(), "the tubes of the fleet have not drained"
            )
            await self._stop_workers()
            ledger.read()
            drill.faults["safe"] += ledger.violations()
            drill.figures += ledger.figures()
            for name, schedule in zip(_SCHEDULES, schedules, strict=True):
                self._check_schedule(name, await schedule.show(), paused_at)
                await schedule.delete()
            # The failed jobs cause warnings, until an operator purges them.
            failed = sum([await admin.tube(tube).purge(state="failed") for tube in _TUBES])
            broken = sum(job.kind == "broken" and job.label in ledger.runs for job in ledger.jobs)
            drill.require(
                "safe", failed == broken, f"{failed} jobs are failed, but {broken} are broken"
            )

    def _check_schedule(self, name: str, view: ScheduleView, paused_at: float) -> None:
        drill, done = self._drill, self._ledger.due_times_of(name)
        drill.figures.append(
            f"schedule {name}: {len(done)} done, {view.skipped} skipped, {view.missed} missed"
        )
        drill.require(
            "safe",
            len(done) == view.fired,
            f"{name} has put {view.fired} jobs, and {len(done)} are done",
        )
        # A schedule that stops at a failover stops its counters too, so compare them with the clock.
        # The last due time can be on either side of the pause.
        first = min(done, default=0)
        due = (paused_at - first) // _SCHEDULES[name] + 1
        counted = view.fired + view.skipped + view.missed
        drill.require(
            "safe", abs(counted - due) <= 1, f"{name} counts {counted} of {due:.0f} due times"
        )
        self._require_progress(f"schedule {name}", [first, *done, paused_at])

    def _check_steady_workers(self, began: float, ended: float) -> None:
        """Require work of each one. If it were stuck, the deployed worker would do all jobs, and no leak would show."""
        for name in (f"{application}-steady" for application in _APPLICATIONS):
            done = [at for at in self._ledger.completions_of(name) if began < at < ended]
            self._require_progress(name, [began, *done, ended])

    def _require_progress(self, name: str, times: Sequence[float]) -> None:
        idle_s = max(later - earlier for earlier, later in itertools.pairwise(times))
        figure = f"the longest pause of {name} was {idle_s:.0f} s"
        self._drill.figures.append(figure)
        self._drill.require("recovers", idle_s <= _IDLE_S_MAX, figure)

    async def _stop_workers(self) -> None:
        drill, workers = self._drill, self.workers.values()
        for worker in workers:
            is_deployed = worker.name.endswith("deployed")
            drill.require(
                "contains",
                is_deployed or not worker.ends,
                f"{worker.name} has ended: {dict(worker.ends)}",
            )
        await asyncio.gather(*(worker.stop() for worker in workers))

        def left() -> list[str]:
            marked = marked_processes()
            return [worker.name for worker in workers if worker.mark in marked]

        await drill.until(lambda: not left(), within_s=30)
        drill.require("safe", not left(), f"processes are left of {left()}")
        for worker in workers:
            drill.faults["recovers"] += worker.complaints
            ends = ", ".join(f"{end} ({count})" for end, count in sorted(worker.ends.items()))
            drill.figures.append(f"ends of {worker.name}: {ends}")
