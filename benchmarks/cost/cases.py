"""Three real nodes and their clients on loopback sockets, and the operations that are counted."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import hashlib
import io
import json
import random
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import processes
from benchmarks.cost.loops import Loop, run
from coterie import AsyncClient, app
from coterie.api.sessions import id_of
from coterie.client.leases.lease import Lease
from coterie.client.rpc import operations
from coterie.config.loading import load
from coterie.gateway.credentials.principals import root_token
from coterie.telemetry import logs

SECRET = "s" * 32
IDLE_S = 1.0
RENEWAL_INTERVAL_S = Lease(10_000, sent_ms=0).interval_ms / 1_000
"""With the default TTL."""

Operation = Callable[[], Awaitable[object]]


class Counted(NamedTuple):
    """The totals of a case. `loops` has the client only if it is the SDK."""

    operations: float
    loops: dict[str, Loop]
    log_bytes: int


class Node(app.App):
    """A node that shows the size of its log."""

    @property
    def log_bytes(self) -> int:
        """The size of the journal."""
        return self._node.engine.journal.size_bytes


class Http:
    """A connection for plain HTTP. `head` is that of the last response."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, token: str | None
    ):
        self._reader, self._writer, self._token = reader, writer, token
        self.head = ""

    async def ask(
        self, call: str, body: object = None, headers: str = "", status: str = "2"
    ) -> Any:
        """Send a request, check how its status begins, and return its JSON, if any."""
        text = "" if body is None else json.dumps(body)
        if self._token:
            headers += f"Authorization: Bearer {self._token}\r\n"
        if body:
            headers += f"Idempotency-Key: ~{secrets.token_hex(16)}\r\n"
        self._writer.write(
            f"{call} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
            f"{headers}Content-Length: {len(text)}\r\n\r\n{text}".encode()
        )
        self.head = (await self._reader.readuntil(b"\r\n\r\n")).decode()
        length = None if call.startswith("HEAD") else re.search(r"Content-Length: (\d+)", self.head)
        data = await self._reader.readexactly(int(length[1]) if length else 0)
        assert self.head.startswith(f"HTTP/1.1 {status}"), (self.head, data)
        return json.loads(data) if data.startswith(b"{") else None


class Cluster:
    """The nodes, and a client of the SDK. Node 0 is the leader, and gets all requests."""

    def __init__(self, folder: Path, *, has_access_control: bool):
        rng = random.Random(time.perf_counter_ns())
        self.ports, self._peer_ports, self.job_ports, self.gate_ports = (
            processes.free_ports(3, rng) for _ in range(4)
        )
        self._folder = folder
        self._token = root_token(SECRET.encode()) if has_access_control else None

    async def start_node(self, number: int) -> Node:
        """Start a node in the running loop."""
        flags = {
            "node": f"n{number}",
            "data": str(self._folder / str(number)),
            "http": f"127.0.0.1:{self.ports[number]}",
            "listen": f"127.0.0.1:{self._peer_ports[number]}",
            "peers": ",".join(f"n{i}=127.0.0.1:{port}" for i, port in enumerate(self._peer_ports)),
            "access": self._token is not None,
            "front_gate": f"127.0.0.1:{self.gate_ports[number]}",
        }
        if self._token is None:
            flags["front_beanstalkd"] = f"127.0.0.1:{self.job_ports[number]}"
        config = load(flags, {"COTERIE_SECRET": SECRET})
        node = Node(config, app.OsDisk(config.data))
        await node.start()
        return node

    async def initialize(self) -> None:
        """Create the cluster, two waiting rooms, a token with few rights, and some jobs."""
        await asyncio.sleep(3)
        self.ask = ask = (await self.connect()).ask
        await ask("POST /v1/cluster/init", {})
        await asyncio.sleep(2)
        assert (await ask("GET /v1/cluster"))["leader"] == "n0"
        for room, size in (("open", 1_000), ("full", 1)):
            windows = {"window_size": size, "window_interval": "1h", "gate": True}
            await ask(f"PUT /v1/rooms/{room}", windows)
        await ask("POST /v1/rooms/full/join", {})
        if self._token is not None:
            digest = hashlib.sha256(b"a" * 64).hexdigest()
            await ask("PUT /v1/roles/r", {"rights": ["use locks/", "use jobs/"]})
            await ask("PUT /v1/tokens/t", {"principal": "p", "roles": ["r"], "digest": digest})
            self._token = "ct_t_" + "a" * 64
            self.ask = (await self.connect()).ask
        self.client = self.new_client()
        await asyncio.gather(*(self.client.tube("fill").put("x") for _ in range(200)))

    async def connect(self) -> Http:
        """Open a connection to the leader."""
        return Http(*await asyncio.open_connection("127.0.0.1", self.ports[0]), self._token)

    def new_client(self) -> AsyncClient:
        """Return another client of the leader."""
        return AsyncClient(f"127.0.0.1:{self.ports[0]}", token=self._token)

    async def open_session(self) -> str:
        """Return the secret of a new session that needs no renewals."""
        return (await self.ask("POST /v1/sessions", {"ttl": "1h"}))["session"]


async def _lock(cluster: Cluster) -> Operation:
    async def cycle() -> None:
        async with cluster.client.lock(f"orders/{random.getrandbits(40)}"):
            pass

    return cycle


async def _read(cluster: Cluster) -> Operation:
    return cluster.client.lock("x").show


async def _put(cluster: Cluster) -> Operation:
    return lambda: cluster.client.tube("t").put("x")


async def _keepalive(cluster: Cluster) -> Operation:
    secret = await cluster.open_session()
    session = id_of(secret)
    return lambda: cluster.client.call(operations.renew_session(session, session=secret))


async def _http_lock(cluster: Cluster) -> Operation:
    session, http = await cluster.open_session(), await cluster.connect()

    async def cycle() -> None:
        call = f"POST /v1/locks/order-{random.getrandbits(40)}"
        grant = await http.ask(f"{call}/acquire", {"session": session, "wait": "30s"})
        await http.ask(f"{call}/release", {"session": session, "token": grant["token"]})

    return cycle


async def _beanstalk(cluster: Cluster) -> Operation:
    reader, writer = await asyncio.open_connection("127.0.0.1", cluster.job_ports[0])

    async def cycle() -> None:
        writer.write(b"put 0 0 60 1\r\nx\r\n")
        await reader.readline()
        writer.write(b"reserve\r\n")
        _, job, *_ = (await reader.readuntil(b"\r\nx\r\n")).split()
        writer.write(b"delete %b\r\n" % job)
        assert await reader.readline() == b"DELETED\r\n"

    return cycle


async def _gate(call: str, cluster: Cluster, *, visits: int, status: str = "401") -> Operation:
    """Return the request of a visitor with the cookie of some earlier visits; with "joins", those visits."""
    http = Http(*await asyncio.open_connection("127.0.0.1", cluster.gate_ports[0]), None)

    async def visit(times: int) -> str:
        cookie = ""
        for _ in range(times):
            await http.ask(f"GET {call.split()[1]}", headers=cookie, status="401")
            if found := re.search("Set-Cookie: ([^;]+)", http.head):
                cookie = f"Cookie: {found[1]}\r\n"
        return cookie

    if status == "joins":
        return lambda: visit(visits)
    cookie = await visit(visits)
    return lambda: http.ask(call, headers=cookie, status=status)


SDK_WORKERS = {"lock": _lock, "read": _read, "put": _put, "keepalive": _keepalive}
OTHER_WORKERS = {
    "http_lock": _http_lock,
    "beanstalk": _beanstalk,
    "gate_admitted": functools.partial(_gate, "HEAD /open", visits=2, status="2"),
    "gate_waiting": functools.partial(_gate, "GET /full", visits=2),
    "gate_join": functools.partial(_gate, "GET /full", visits=2, status="joins"),
}


async def _start_workers(cluster: Cluster, kind: str, count: int) -> Callable[[], Awaitable[float]]:
    """Warm up some workers. Return a function that runs them, and returns the number of operations."""
    workers = [await (SDK_WORKERS | OTHER_WORKERS)[kind](cluster) for _ in range(count)]

    async def repeat(times: int) -> float:
        async def work(operation: Operation) -> None:
            for _ in range(times):
                await operation()

        await asyncio.gather(*map(work, workers))
        return times * count

    await repeat(max(2, 12 // count))
    # Some work is done only once for a thousand new names.
    return lambda: repeat(16 if (kind, count) == ("lock", 64) else max(2, 40 // count))


async def _start_idle(cluster: Cluster, count: int) -> Callable[[], Awaitable[float]]:
    """Start clients that each hold a lock, evenly within one interval. An operation is a renewal."""

    async def hold(number: int) -> None:
        await asyncio.sleep(RENEWAL_INTERVAL_S * number / count)
        async with cluster.new_client() as client, client.lock(f"idle/{number}"):
            await asyncio.Future()

    async def wait() -> float:
        await asyncio.sleep(IDLE_S)
        for holder in holders:
            assert not holder.done(), holder
        return count * IDLE_S / RENEWAL_INTERVAL_S

    holders = [asyncio.create_task(hold(number)) for number in range(count)]
    await asyncio.sleep(2 * RENEWAL_INTERVAL_S + IDLE_S)
    return wait


def count(kind: str, workers: int, folder: Path, *, has_access_control: bool) -> Counted:
    """Run a case on a new cluster, which is never stopped: use a new process for each."""
    random.seed(1)
    app.use_clock(time.monotonic)
    with (
        contextlib.redirect_stderr(io.StringIO())
        if has_access_control
        else contextlib.nullcontext()
    ):
        logs.configure(log_format="json", level="error")  # The audit log ignores the level.
    cluster = Cluster(folder, has_access_control=has_access_control)
    client, *loops = [Loop() for _ in range(4)]
    leader, follower, other = loops
    turns = (client, leader, follower, leader, other, leader)
    nodes = [run(cluster.start_node(number), [loop]) for number, loop in enumerate(loops)]
    run(cluster.initialize(), turns, tick_s=0.01)
    gc.disable()
    start = (
        _start_idle(cluster, workers) if kind == "idle" else _start_workers(cluster, kind, workers)
    )
    work = run(start, turns)
    counted = {"leader": leader, "follower": follower}
    if kind not in OTHER_WORKERS:
        counted["client"] = client
    for loop in counted.values():
        loop.start_counting()
    log_bytes = nodes[0].log_bytes
    return Counted(run(work(), turns), counted, nodes[0].log_bytes - log_bytes)
