"""Measure an unrelated client of a cluster with a million sessions: `python -m benchmarks.large`.

Three nodes start from a snapshot in which every session holds a lock. One client renews the sessions in
turn, and another one acquires locks under a lease of 2 s. Both use the leader. They send at fixed times,
without waiting for responses, so a pause of the cluster counts for all requests that it delays.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import random
import signal
import tempfile
import time
from collections.abc import Awaitable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import aiohttp
import click

from benchmarks import figures
from benchmarks.contenders import Coterie
from benchmarks.load import repeat
from coterie.api import limits
from coterie.api.locks import AcquireLock
from coterie.api.schema.base import Command
from coterie.api.sessions import OpenSession, id_of
from coterie.gateway.operations.session_secrets import nonce_of
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.replication.base import NO_OP
from coterie.storage.disk import OsDisk
from coterie.storage.identity import Identity
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotStore
from coterie.wire import snapshot
from coterie.wire.frames import SnapshotHead
from coterie.wire.members import Member, Members, encode_members

ACQUIRES_PER_S = 50
RENEWALS_PER_REQUEST = 100
SPARE = 1_000
"""Sessions and locks that the limits of the cluster must leave for the measuring client."""

EXPIRY_MS = 15_000
"""Cluster time at which a tenth of the sessions expires."""

TTL_MS = 300_000
START_TIMEOUT_S = 1_800
SNAPSHOT_ENTRIES = 3_000


class LargeCluster(Coterie):
    """Nodes that write snapshots often."""

    def command(self, number: int) -> Sequence[str]:
        return (*super().command(number), "--snapshot-entries", str(SNAPSHOT_ENTRIES))

    def logged(self, number: int, event: str) -> int:
        """Return how often a node has logged an event."""
        return self.log(number).read_text().count(event)


def write_state(folder: Path, addresses: dict[str, str], size: int) -> list[str]:
    """Write the data folders, and return the secrets of the sessions. The first tenth has a short TTL."""
    gc.disable()
    machine = Machine()
    numbers = itertools.count(1)

    def apply(commands: Iterable[Command]) -> None:
        requests = (LogRequest(next(numbers), command) for command in commands)
        while some := tuple(itertools.islice(requests, 300)):
            group = Group(Origin("", 1), some[0].seq, some)
            machine.apply(machine.index + 1, LogEntry(0, 0, (group,)))

    count = min(size, limits.SESSIONS_MAX - SPARE)
    apply(
        OpenSession(nonce_of(f"{n:032x}"), EXPIRY_MS if n < size // 10 else TTL_MS + n)
        for n in range(count)
    )
    sessions = [session.id for session in machine.sessions]
    apply(AcquireLock(session, f"held/{n}") for n, session in enumerate(sessions))
    machine.requests.origins.clear()
    members = Members("bench", {node: Member(at, node) for node, at in addresses.items()})
    for node in addresses:
        write_folder(folder / node, machine, members)
    return [f"{id}.{n:032x}" for n, id in enumerate(sessions)]


def write_folder(folder: Path, machine: Machine, members: Members) -> None:
    """Write the data folder of the node with its name. A restore would close the sessions."""
    folder.mkdir()
    disk = OsDisk(folder)
    identity = Identity.open(disk, cluster="bench", node=folder.name, fresh_unique=folder.name)
    head = SnapshotHead(machine.index, 1, level=machine.level, members=encode_members(members))
    SnapshotStore(disk).write(head, snapshot.encode(machine.dump()))
    journal = Journal.open(disk, on_used=identity.learn_segment)
    journal.setCurrentTerm(1, None)
    journal.add(NO_OP, machine.index, 1)
    journal.sync()
    disk.close()


class Run:
    """The clients and their measurements. A refused request ends the run."""

    def __init__(self, cluster: LargeCluster, http: aiohttp.ClientSession) -> None:
        self.cluster, self.http = cluster, http
        self.leader = 0
        self.session = self.large = ""
        self.renewed: list[str] = []
        self.renewals = 0
        self.lost: set[str] = set()
        self.acquires_s: list[float] = []
        self.phases: list[tuple[str, float, int, list[float]]] = []

    async def call(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the leader, and return the body of its response."""
        async with self.http.request(method, self.url(self.leader, path), json=body) as response:
            if not response.ok:
                raise click.ClickException(f"{method} {path}: {await response.text()}")
            return await response.json(content_type=None)

    def url(self, node: int, path: str) -> str:
        return f"http://127.0.0.1:{self.cluster.ports[node]}{path}"

    async def until(self, node: int, path: str, status: int) -> None:
        """Wait until a node responds with a status."""
        while True:
            try:
                async with self.http.get(self.url(node, path)) as response:
                    if response.status == status:
                        return
            except aiohttp.ClientConnectionError:
                pass
            await asyncio.sleep(0.05)

    async def batch(self, commands: Sequence[dict[str, str]]) -> list[Any]:
        """Send commands in batches, and return their responses."""
        responses = []
        for at in range(0, len(commands), 500):
            body = await self.call("POST", "/v1/batch", {"commands": commands[at : at + 500]})
            responses += [result["body"] for result in body["answers"]]
        return responses

    # The load.

    async def acquire(self, number: int, due_s: float) -> None:
        times_s, path, body = self.acquires_s, f"/v1/locks/own-{number}", {"session": self.session}
        grant = await self.call("POST", f"{path}/acquire", body)
        times_s.append(time.monotonic() - due_s)
        await self.call("POST", f"{path}/release", {**body, "token": grant["token"]})

    async def renew(self, number: int, _due_s: float) -> None:
        at = number * RENEWALS_PER_REQUEST % len(self.renewed)
        sessions = [self.session, *self.renewed[at : at + RENEWALS_PER_REQUEST]]
        body = await self.call("POST", "/v1/sessions/keepalive", {"sessions": sessions})
        self.renewals += len(sessions) - 1
        self.lost.update(body["expired"])

    # The phases.

    async def phase(self, name: str, work: Awaitable[object]) -> None:
        """Measure the requests that are sent during some work."""
        began_s, self.renewals, self.acquires_s = time.monotonic(), 0, []
        await work
        seconds = time.monotonic() - began_s
        self.phases.append((name, seconds, self.renewals, self.acquires_s))
        click.echo(f"{name}: {seconds:.1f} s", err=True)

    async def snapshot(self) -> None:
        """Wait until the leader has written a snapshot that it began after this call."""
        applied = (await self.call("GET", "/v1/cluster"))["applied"]
        folder = self.cluster.folder / f"n{self.leader}"
        while all(  # noqa: ASYNC110
            int(file.name.split("-")[1]) < applied + 100 for file in folder.glob("snapshot-*.snap")
        ):
            await asyncio.sleep(0.1)

    async def load(self, node: int, pauses_s: list[float]) -> None:
        """Wait until a follower has installed a snapshot and caught up, and measure its responses."""
        ready = asyncio.create_task(self.caught_up(node))
        while not ready.done():
            began_s = time.monotonic()
            await self.until(node, "/livez", 200)
            pauses_s.append(time.monotonic() - began_s)
            await asyncio.sleep(0.02)

    async def caught_up(self, node: int) -> None:
        while not self.cluster.logged(node, "snapshot installed"):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await self.until(node, "/v1/locks/any", 200)

    async def all_phases(self, expiring: list[str]) -> list[float]:
        """Run the phases, and return the response times of the follower that loads a snapshot."""
        count, last = len(expiring), f"/v1/sessions/{id_of(expiring[-1])}"
        left_ms = (await self.call("GET", last))["expires_in_ms"]
        await self.phase("only renewals", asyncio.sleep(left_ms / 1000))
        await self.phase(f"{count:,} sessions expire", self.until(self.leader, last, 410))
        await self.phase(f"{count:,} sessions and locks are added", self.refill(count))
        follower = (self.leader + 1) % self.cluster.nodes
        # A suspended follower keeps its large state, so it has to restart.
        os.kill(self.cluster.pid(follower), signal.SIGSTOP)
        await self.phase("snapshots are written; a follower is suspended", self.fall_behind())
        os.kill(self.cluster.pid(follower), signal.SIGCONT)
        pauses_s: list[float] = []
        await self.phase("the follower loads a snapshot", self.load(follower, pauses_s))
        close = self.call(
            "POST", f"/v1/sessions/{id_of(self.large)}/close", {"session": self.large}
        )
        await self.phase(f"a session with {count:,} locks is closed", close)
        return pauses_s

    async def refill(self, count: int) -> None:
        """Replace the expired sessions and locks; one session gets all locks."""
        opened = await self.batch([{"call": "POST /v1/sessions", "ttl": "1h"}] * count)
        self.large = opened[0]["session"]
        calls = (f"POST /v1/locks/large-{n}/acquire" for n in range(count))
        assert all(
            "token" in grant
            for grant in await self.batch([{"call": call, "session": self.large} for call in calls])
        )

    async def fall_behind(self) -> None:
        await asyncio.sleep(10)  # Until then, entries still reach the socket of the follower.
        await self.snapshot()


async def measure(cluster: LargeCluster, sessions: list[str], size: int, renewals: int) -> str:
    """Run all phases under load, and return the results as Markdown."""
    async with asyncio.timeout(START_TIMEOUT_S), aiohttp.ClientSession() as http:
        run = Run(cluster, http)
        for node in range(cluster.nodes):
            await run.until(node, "/readyz", 200)
        before = await run.call("GET", "/v1/cluster")
        run.leader = int(before["leader"].removeprefix("n"))
        run.renewed = sessions[size // 10 :]
        run.session = (await run.call("POST", "/v1/sessions", {"ttl": "2s"}))["session"]
        async with asyncio.TaskGroup() as tasks:
            acquiring = tasks.create_task(repeat(tasks, ACQUIRES_PER_S, run.acquire))
            renewing = tasks.create_task(repeat(tasks, renewals / RENEWALS_PER_REQUEST, run.renew))
            pauses_s = await run.all_phases(sessions[: size // 10])
            acquiring.cancel()
            renewing.cancel()
        elections = (await run.call("GET", "/v1/cluster"))["term"] - before["term"]
    rows = [
        (
            name,
            f"{seconds:.1f}",
            f"{renewed / seconds:,.0f}",
            *(f"{figures.percentile(sorted(times_s), p) * 1e3:.0f}" for p in (0.5, 0.99, 1)),
        )
        for name, seconds, renewed, times_s in run.phases
        if times_s
    ]
    head = (
        f"{len(sessions):,} sessions and locks",
        "s",
        "renewals/s",
        "acquire, ms: p50",
        "p99",
        "max",
    )
    return (
        f"{figures.table(head, rows)}\n\nLeases lost: {len(run.lost)}. Elections: {elections}. "
        f"Longest time in which the restarting follower did not respond to /livez: {max(pauses_s) * 1e3:.0f} ms."
    )


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--size",
    type=click.IntRange(10_000, limits.SESSIONS_MAX),
    default=limits.SESSIONS_MAX,
    help="Sessions, each with a lock. A million need about 12 GB of memory.",
)
@click.option("--renewals", type=click.IntRange(1_000), default=10_000, help="Per second.")
@click.option("--folder", type=click.Path(exists=True, file_okay=False), help="Selects the disk.")
def main(size: int, renewals: int, folder: str | None) -> None:
    """Build the state, start the nodes, and print the results."""
    with tempfile.TemporaryDirectory(dir=folder) as temporary:
        cluster = LargeCluster(Path(temporary), random.Random())
        addresses = {f"n{n}": f"127.0.0.1:{port}" for n, port in enumerate(cluster.peer_ports)}
        with ProcessPoolExecutor(1) as pool:
            sessions = pool.submit(write_state, cluster.folder, addresses, size).result()
        click.echo("the state is written; starting the nodes", err=True)
        gc.disable()  # Pauses of this process would count as those of the cluster.
        for node in range(cluster.nodes):
            cluster.start_node(node)
        try:
            click.echo(asyncio.run(measure(cluster, sessions, size, renewals)))
        finally:
            for node in range(cluster.nodes):
                cluster.kill_node(node)


if __name__ == "__main__":
    main()
