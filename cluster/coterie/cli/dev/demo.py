"""`coterie demo`: a short tour. Each step checks its own output."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import signal
import sys
import tempfile
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.support.options import async_client, echo_err, exit_with, setting
from coterie.client.leases.session import OpenedSession
from coterie.client.rpc.responses import LockGranted
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.aio import AsyncClient
    from coterie.client.functions.app import App
    from coterie.launcher.cluster import LocalCluster

EPILOG = """
The demo starts three nodes in a temporary folder and on free ports, acquires a lock, puts a job, and kills the
leader. The lock is still held, and the job runs. Then a schedule fails. In a terminal, the demo waits so that you can
look at that failure in the dashboard. Exit code 0 if all steps succeeded.
"""

LOCK = "orders"
SCHEDULE = "shop.schedules/report"
STEP_TIMEOUT_S = 20.0


class DemoFailed(Exception):
    """A step did not have the expected result."""


@click.command("demo", epilog=EPILOG)
@setting("--pace pace_s", click.FloatRange(0, 10), 0.7, "Pause between the steps, in seconds.")
def command(pace_s: float) -> None:
    """Show in a few seconds how a lock and a job survive the loss of the leader."""
    from coterie.launcher.cluster import CannotStart

    try:
        asyncio.run(_tour(pace_s))
    except (CannotStart, CoterieError, DemoFailed, OSError) as error:
        exit_with(1, f"coterie demo: {str(error) or type(error).__name__}")


async def _tour(pace_s: float) -> None:
    from coterie.launcher.cluster import LocalCluster, members_on_free_ports

    with tempfile.TemporaryDirectory(prefix="coterie-demo-") as folder:
        log: list[str] = []
        cluster = LocalCluster(
            Path(folder),
            members_on_free_ports(3),
            on_line=lambda name, line: log.append(f"{name} | {line}"),
        )
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, _interrupt)
        try:
            await Tour(cluster, pace_s).run()
        except BaseException:
            for line in log:
                echo_err(line)
            raise
        finally:
            await cluster.stop()


class Tour:
    """The steps of the tour."""

    def __init__(self, cluster: LocalCluster, pace_s: float):
        self._cluster = cluster
        self._pace_s = pace_s
        self._number = 0

    async def run(self) -> None:
        """Run all steps."""
        from coterie.client.functions.app import App

        await self._start()
        leader = await self._ensure_leader_is_not("n3")
        app = App("shop", endpoints=[self._cluster.members["n3"].url])
        async with (
            self._client("n1" if leader != "n1" else "n2") as first,
            self._client("n2") as second,
            self._client("n3") as third,
        ):
            with contextlib.closing(app.client):
                session = await self._open(first)
                grant = await self._lock(second, session)
                job = await self._put(app)
                await self._kill(leader)
                await self._check_holder(third, grant)
                await self._pass_on(third, session, grant)
                await self._work(app, third, job)
                await self._fail(app, third)
        await self._stop()

    async def _start(self) -> None:
        await self._step("Start three nodes. Each is a process with its own log on disk.")
        cluster = self._cluster
        cluster.prepare(log_level="info")
        await cluster.start()
        try:
            await cluster.init(within_s=STEP_TIMEOUT_S)
            state = await cluster.until_ready(within_s=STEP_TIMEOUT_S)
        except TimeoutError:
            raise DemoFailed("the nodes did not elect a leader") from None
        for member in cluster.members.values():
            self._print(f"{member.name} at {member.url}")
        self._print(f"leader: {state.leader}, term {state.term}")

    async def _ensure_leader_is_not(self, name: str) -> str:
        """Return the leader; transfer leadership if it is `name`, which must not be killed."""
        state = await self._cluster.until_ready(within_s=STEP_TIMEOUT_S)
        if state.leader != name:
            assert state.leader is not None
            return state.leader
        await self._step(f"Transfer leadership from {name} to another node.")
        async with self._client(name) as client:
            leader = (await client.transfer("n1")).leader
        if leader is None or leader == name:
            raise DemoFailed(f"{name} did not transfer its leadership")
        self._print(f"leader: {leader}")
        return leader

    async def _open(self, first: AsyncClient) -> OpenedSession:
        await self._step("Open a session. A client can hold locks while it renews its session.")
        session = await first.open_session(ttl_ms=30_000, name="demo 1")
        self._print(f"session {session.id} expires 30 s after its last renewal")
        return session

    async def _lock(self, second: AsyncClient, session: OpenedSession) -> LockGranted:
        await self._step(f'Acquire the lock "{LOCK}" at n2. Clients can use any node.')
        grant = await second.acquire(session.session, LOCK)
        self._print(f"acquired with fencing token {grant.token}; every grant has a larger one")
        return grant

    async def _put(self, app: App) -> int:
        await self._step("Write two functions, and put a job that calls the first.")

        @app.job(keep="1h")
        def welcome(name: str) -> str:
            return f"Welcome, {name}"

        @app.job(cron="0 3 * * *", max_failures=1)
        def report() -> None:
            raise OSError("the database is down")

        for function in (welcome, report):
            self._print(textwrap.dedent(inspect.getsource(function)))
        put = await welcome.aput("Ann")
        self._print(f'welcome.put("Ann") has stored job {put.job}; no worker runs yet')
        return put.job

    async def _kill(self, leader: str) -> None:
        await self._step(f"Kill {leader}, the leader (kill -9).")
        self._cluster.signal(leader, signal.SIGKILL)
        await self._cluster.ended(leader)
        began = asyncio.get_running_loop().time()
        try:
            state = await self._cluster.until_ready(within_s=STEP_TIMEOUT_S)
        except TimeoutError:
            raise DemoFailed("the other two nodes did not elect a leader") from None
        took_s = asyncio.get_running_loop().time() - began
        self._print(f"new leader after {took_s:.1f} s: {state.leader}, term {state.term}")

    async def _check_holder(self, third: AsyncClient, grant: LockGranted) -> None:
        await self._step("Ask n3 who holds the lock.")
        lock = await third.lock(LOCK).show()
        held = [(holder.session, holder.token) for holder in lock.holders]
        if held != [(grant.session, grant.token)]:
            raise DemoFailed(f"n3 reports other holders than {grant}: {held}")
        self._print(f"still session {grant.session} with token {grant.token}")

    async def _pass_on(
        self, third: AsyncClient, session: OpenedSession, grant: LockGranted
    ) -> None:
        await self._step("Let a second client wait for the lock.")
        other = await third.open_session(ttl_ms=30_000, name="demo 2")
        waiting = asyncio.ensure_future(third.acquire(other.session, LOCK, wait_ms=20_000))
        try:
            await self._until_waiting(third)
            self._print(f"session {other.id} is first in the queue")
            await self._step("Close the first session. The waiting client gets the lock.")
            await third.close_session(session.session)
            successor = await waiting
        finally:
            waiting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.gather(waiting, return_exceptions=True)
        if successor.session != other.id or successor.token <= grant.token:
            raise DemoFailed(f"unexpected grant: {successor}")
        self._print(f"session {successor.session} holds it with token {successor.token}")
        if (await third.check(LOCK, grant.token)).valid:
            raise DemoFailed(f"token {grant.token} is still valid")
        self._print(f"the old token {grant.token} is no longer valid")
        await third.close_session(other.session)

    async def _until_waiting(self, client: AsyncClient) -> None:
        async with asyncio.timeout(STEP_TIMEOUT_S):
            waiters = (await client.lock(LOCK).show()).waiters
            while not waiters:
                await asyncio.sleep(0.02)
                waiters = (await client.lock(LOCK).show()).waiters

    async def _work(self, app: App, third: AsyncClient, job: int) -> None:
        await self._step("Start a worker. The job has survived the leader too.")
        await _run_ready_jobs(app)
        view = await third.tube(app.name).job(job)
        if view.state != "done":
            raise DemoFailed(f"the worker has not finished the job: {view}")
        self._print(f"job {job} is done, and has returned {view.result!r}")

    async def _fail(self, app: App, third: AsyncClient) -> None:
        await self._step("The cluster starts the report each night at 3:00. Run it now.")
        await third.schedule(SCHEDULE).run()
        await _run_ready_jobs(app)
        error = (await third.schedule(SCHEDULE).show()).last_error
        if error is None:
            raise DemoFailed("the schedule has no error")
        self._print(f"it has failed with {error.type}: {error.message}")
        self._print(f"the dashboard shows the failure: {self._cluster.members['n3'].url}/")
        if sys.stdin.isatty():
            self._print("press Enter when you have seen it")
            await _until_enter()

    async def _stop(self) -> None:
        await self._step("Stop the nodes. They complete the requests in progress first.")
        killed = await self._cluster.stop()
        if killed:
            raise DemoFailed(f"{', '.join(killed)} did not stop in time")
        self._print("To run your own cluster: coterie dev")

    def _client(self, name: str) -> AsyncClient:
        """Return a client that only uses this node."""
        return async_client([self._cluster.members[name].url], int(STEP_TIMEOUT_S * 1_000))

    async def _step(self, text: str) -> None:
        if self._number:
            await asyncio.sleep(self._pace_s)
        self._number += 1
        click.echo(f"\n{self._number}. {text}")

    def _print(self, text: str) -> None:
        click.echo(textwrap.indent(text, "   "))


async def _run_ready_jobs(app: App) -> None:
    # The tour reports the error of a job itself, so the worker need not print its traceback.
    logging.getLogger("coterie").addHandler(logging.NullHandler())
    await asyncio.to_thread(app.worker(burst=True).run)


async def _until_enter() -> None:
    """Wait for a line from the terminal. Unlike a thread that reads it, Ctrl-C can cancel this."""
    from coterie.launcher.processes import until_readable

    await until_readable(sys.stdin)
    sys.stdin.readline()


def _interrupt() -> None:
    """Treat SIGTERM as Ctrl-C, so that the nodes are stopped and the folder is deleted."""
    signal.raise_signal(signal.SIGINT)
