"""A cluster of real processes for tests, with faults: killed, paused and disconnected nodes.

Each node keeps its ports while it is down. Connections between nodes can pass through toxiproxy;
then the nodes get the addresses of the proxy in `connect_to`.

The tests of a module share a cluster, because starting one takes longer than most tests. Each test
begins with `repair`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shutil
import signal
import time
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aiohttp

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import path_of
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import Policy
from coterie.config.values import Address
from coterie.errors import CoterieError
from coterie.launcher import processes
from coterie.launcher.cluster import HOST, LocalCluster, LocalMember, agreed_leader
from jepsen.network import Network
from jepsen.ports import claimed_ports
from jepsen.progress import STILL_S, progress, until
from jepsen.toxiproxy import Link, Server
from tests.cli.running import clean_environ, finish
from tests.sessions import Session, with_secrets

# Timeout of a request. Much longer than under load, so that only hanging requests fail.
CALL_S = 300.0
# Timeout of a single status request. A node that refuses connections is not running.
STATUS_POLICY = Policy(attempt_ms=60_000, connect_ms=60_000, attempts_max=1)
# Time for a node to stop.
ENDED_S = 120.0
NAMES = ("n1", "n2", "n3")
# Number of nodes that a test can add.
ADDED_MAX = 2

# Exit codes: requested, unusable data folder, killed.
EXPECTED_ENDS = (0, 65, -signal.SIGKILL)

_clusters: list[Cluster] = []


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response.

    Attributes:
        sent_s: when the request was sent, by `time.monotonic`.
        responded_s: when the response arrived.
        index: log position of the response.
    """

    node: str
    status: int
    body: dict[str, Any]
    headers: Mapping[str, str]
    sent_s: float
    responded_s: float

    @property
    def code(self) -> str | None:
        """Return the code of the problem; None for a success."""
        return self.body.get("code")

    @property
    def is_unavailable(self) -> bool:
        """Return whether the request was refused or has timed out, so that it can be repeated."""
        return self.status in {503, 504} and self.body["retryable"] is True

    @property
    def index(self) -> int:
        return int(self.headers["Coterie-Index"])


class Line:
    """A connection for one request.

    The request can also be sent to a paused node: the kernel accepts it, and the node reads it
    later.
    """

    def __init__(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self._node = node
        self._reader = reader
        self._writer = writer
        self._sent_s = 0.0

    async def ask(self, method: str, path: str, body: object = None) -> None:
        """Send the request."""
        self._sent_s = time.monotonic()
        data = b"" if body is None else json.dumps(with_secrets(body)).encode()
        head = (
            f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(data)}\r\nConnection: close\r\n\r\n"
        )
        self._writer.write(head.encode() + data)
        await self._writer.drain()

    def abort(self) -> None:
        """Abort the connection."""
        self._writer.transport.abort()

    async def answer(self) -> Reply:
        """Wait for the response, and close the connection."""
        try:
            async with asyncio.timeout(CALL_S):
                head, _, data = (await self._reader.read()).partition(b"\r\n\r\n")
        finally:
            self._writer.close()
            await self._writer.wait_closed()
        first, *lines = head.decode().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        status, responded_s = int(first.split()[1]), time.monotonic()
        return Reply(self._node, status, json.loads(data), headers, self._sent_s, responded_s)


class Cluster(LocalCluster):
    """Three nodes, and operations that break and repair them.

    Args:
        settings: of every node, in addition to those of a local cluster.
        server: toxiproxy for the links; without it, nodes connect directly.
        ports: reserved ports, two for each node (also for those added later), and one for each link and front.
        fronts: names of those that the first three nodes serve.

    Attributes:
        network: the links between the nodes; None without toxiproxy.
        sources: folders with another version, by the name of the node; used at its next start.
    """

    def __init__(
        self,
        folder: Path,
        ports: list[int],
        *,
        settings: Mapping[str, object],
        server: Server | None = None,
        fronts: Sequence[str] = (),
    ):
        def address() -> Address:
            return Address(HOST, ports.pop())

        members = [
            LocalMember(name, address(), address(), {front: address() for front in fronts})
            for name in NAMES
        ]
        access = bool(settings.get("access"))
        super().__init__(folder, members, on_line=self._on_line, on_end=self._ended, access=access)
        self.lines: dict[str, list[str]] = {name: [] for name in NAMES}
        self.crashed: list[str] = []
        self.sources: dict[str, Path] = {}
        self._extra = dict(settings)
        self._ports = ports
        self._http: aiohttp.ClientSession | None = None
        self.network = server and Network(server, self.members, ports, prefix=f"{folder.name} ")

    async def __aenter__(self) -> Cluster:
        self._http = aiohttp.ClientSession(
            # Use a new connection for each request, because nodes may have died.
            connector=aiohttp.TCPConnector(limit=0, force_close=True),
            timeout=aiohttp.ClientTimeout(total=CALL_S),
        )
        _clusters.append(self)
        self.prepare()
        return self

    async def found(self) -> None:
        """Start the nodes, and found their cluster."""
        await self.start()
        await self.init(within_s=CALL_S)
        await self.until_ready()

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.kill()
        finally:
            _clusters.remove(self)
            if self._http is not None:
                await self._http.close()
        self.check_none_crashed()

    def prepare(self, *, log_level: str = "info") -> None:
        """Write the settings, with the addresses of links if there are any."""
        super().prepare(log_level=log_level)
        for name in self.members:
            self.configure(name, **self._extra)
            if self.network is not None:
                self.configure(name, connect_to=self.network.connect_to(name))

    async def start_new(self, name: str, **settings: object) -> LocalMember:
        """Start a node with an empty data folder. It belongs to no cluster yet."""
        member = LocalMember(
            name, Address(HOST, self._ports.pop()), Address(HOST, self._ports.pop())
        )
        self.members[name], self.lines[name] = member, []
        file = self.folder / f"{name}.toml"
        file.write_text(self._settings(name, "info"), encoding="utf-8")
        self.configure(name, **self._extra | settings)
        await self.start(name)
        return member

    def move(self, name: str) -> str:
        """Give a node another address for its peers from its next start on, and return it."""
        listen = Address(HOST, self._ports.pop())
        self.members[name] = replace(self.members[name], listen=listen)
        self.configure(name, listen=str(listen), peers={})
        return str(listen)

    async def retire(self, name: str) -> None:
        """Stop a node that was removed from the cluster."""
        self.signal(name, signal.SIGTERM)
        assert await self.ended(name) == 0
        del self.members[name]

    async def ended(self, name: str) -> int:
        """Wait until the process of a node ends, and return its return code."""
        async with asyncio.timeout(ENDED_S):
            return await super().ended(name)

    def environ_of(self, name: str) -> dict[str, str]:
        """Return the environment of a node, with the path of its version."""
        environ = super().environ_of(name)
        source = self.sources.get(name)
        return environ if source is None else environ | {"PYTHONPATH": str(source)}

    async def swap(self, name: str, source: Path | None) -> None:
        """Stop a node, and start it with another version; None is this one."""
        self.signal(name, signal.SIGTERM)
        assert await self.ended(name) == 0
        if source is None:
            self.sources.pop(name, None)
        else:
            self.sources[name] = source
        await self.start(name)
        await self.until_ready(*self.members)

    async def repair(self) -> None:
        """Repair all links, start all nodes, and wait until they are ready with one leader."""
        if self.network is not None:
            await self.network.repair_all()
        for name in tuple(self.paused):
            self.resume(name)
        down = [name for name in self.members if name not in self.running]
        if down:
            await self.start(*down)
        await self.until_ready(*self.members)
        # A node may have ended after the last check of the previous test. Report it once.
        crashed, self.crashed = self.crashed, []
        assert not crashed, crashed

    def check_none_crashed(self) -> None:
        """Check that no node ended unexpectedly."""
        assert not self.crashed, self.crashed

    # Faults of links. These need toxiproxy.

    async def cut(self, source: str, target: str) -> None:
        """Block one direction: the connection of the source breaks, and new ones are refused.

        The other direction works until the target misses the responses to its pings.
        """
        # The source would send on the connection that the target has opened.
        await self.network.silence(self.network.peers[target, source], stream="downstream")
        await self.network.cut(self.network.peers[source, target])

    def links_of(self, name: str) -> list[Link]:
        """Return the links between a node and all others, in both directions."""
        return self.network.between([name], (other for other in NAMES if other != name))

    # State.

    async def state(self, name: str) -> ClusterView | None:
        """Return the cluster as seen by a node; None if the node is not running."""
        url, most_ms = self.members[name].url, STATUS_POLICY.attempt_ms
        try:
            async with AsyncClient(
                url, policy=STATUS_POLICY, timeout_ms=most_ms, token=self.root_token
            ) as client:
                state = await client.cluster()
        except CoterieError:
            return None
        progress.reached((self.folder, name, "applied"), state.applied)
        progress.reached((self.folder, name, "commit"), state.commit)
        return state

    async def until_ready(self, *names: str, within_s: float = STILL_S) -> ClusterView:
        """Wait until these nodes are ready and know one leader; by default, all running nodes.

        Args:
            within_s: fail after this time without any progress.
        """
        expected = names or self.running

        async def ready() -> ClusterView | None:
            self.check_none_crashed()
            ended = [name for name in expected if name not in self.running]
            assert not ended, f"{ended} ended"
            states = await asyncio.gather(*(self.state(name) for name in expected))
            return states[0] if agreed_leader(states) is not None else None

        return await until(ready, f"{expected} ready", still_s=within_s)

    async def leader(self, *among: str, other_than: str | None = None) -> str:
        """Wait until these nodes are ready, and one of them is the leader; by default, all nodes."""
        names = among or tuple(self.members)

        async def found() -> str | None:
            self.check_none_crashed()
            states = await asyncio.gather(*(self.state(name) for name in names))
            leader = agreed_leader(states)
            return leader if leader in names and leader != other_than else None

        return await until(found, f"{names} under one leader among them, not {other_than}")

    async def roles(self) -> tuple[str, list[str]]:
        """Return the names of the leader and the other nodes, when all agree."""
        leader = await self.leader()
        return leader, [name for name in self.members if name != leader]

    async def see(self, name: str) -> ClusterView:
        """Return the cluster as seen by a node, which must respond."""

        async def seen() -> ClusterView | None:
            return await self.state(name)

        return await until(seen, f"an answer of {name}")

    async def agree(self) -> ClusterView:
        """Wait until all nodes have applied the same entries, and check that their state is equal.

        No client may send requests meanwhile.
        """

        async def level() -> ClusterView | None:
            self.check_none_crashed()
            states = await asyncio.gather(*(self.state(name) for name in self.members))
            found = [state for state in states if state is not None]
            digests: dict[int, set[str | None]] = {}
            for state in found:
                digests.setdefault(state.applied, set()).add(state.digest)
            assert all(len(equal) == 1 for equal in digests.values()), f"diverged: {found}"
            return found[0] if len(found) == len(states) and len(digests) == 1 else None

        return await until(level, "all nodes at one position")

    async def until_reported(self, name: str, text: str) -> None:
        """Wait until `/readyz` of a node explains its state with these words."""

        async def is_reported() -> bool:
            try:
                reply = await self.get(name, "/readyz")
            except aiohttp.ClientError:
                return False  # It is starting.
            return reply.status == 503 and text in reply.body["detail"]

        await until(is_reported, f"{text} at {name}")

    async def run(self, *arguments: str, at: Iterable[str] = ()) -> tuple[int, str, str]:
        """Run `coterie` with these nodes as endpoints, by default the running ones; see `finish`."""
        endpoints = ",".join(self.members[name].url for name in at or self.running)
        token = {} if self.root_token is None else {"COTERIE_ACCESS_TOKEN": self.root_token}
        return await finish(*arguments, environ=clean_environ(COTERIE_ENDPOINTS=endpoints, **token))

    async def succeeds(self, *arguments: str, at: Iterable[str] = ()) -> str:
        """Like `run`, but the command must succeed; return its output."""
        code, out, err = await self.run(*arguments, at=at)
        assert code == 0, out + err
        return out

    async def until_status(self, code: int, text: str) -> str:
        """Wait until `coterie status` exits with this code and prints this text; return its output."""

        async def found() -> str | None:
            ended_with, out, _ = await self.run("status")
            return out if ended_with == code and text in out else None

        return await until(found, f"the status {text}")

    async def start_empty(self, *names: str) -> None:
        """Kill nodes, and start them without their data."""
        await self.kill(*names)
        for name in names:
            self.wipe(name)
        await self.start(*names)

    async def figures(self, name: str) -> dict[str, float]:
        """Return the metrics of a node without labels. They can be a second old."""
        assert self._http is not None
        async with self._http.get(f"{self.members[name].url}/metrics") as response:
            text = await response.text()
        found = re.findall(r"^(\w+) ([0-9.e+-]+)$", text, re.MULTILINE)
        return {name: float(value) for name, value in found}

    def snapshot_index(self, name: str) -> int:
        """Return the last entry of the newest snapshot of a node; 0 without one."""
        files = (self.folder / name).glob("snapshot-*-*.snap")
        return max((int(file.name.split("-")[1]) for file in files), default=0)

    # Requests, which are sent once to one node.

    async def ask(
        self,
        node: str,
        method: str,
        path: str,
        body: object = None,
        *,
        key: str | None = None,
        url: str | None = None,
    ) -> Reply:
        """Send a request to a node, without retries.

        Args:
            key: its Idempotency-Key.
            url: base URL, by default that of the node.

        Raises:
            aiohttp.ClientError: the connection failed.
            TimeoutError: no response in time.
        """
        assert self._http is not None
        sent_s = time.monotonic()
        async with self._http.request(
            method,
            (url or self.members[node].url) + path,
            json=with_secrets(body),
            headers={} if key is None else {"Idempotency-Key": key},
        ) as response:
            data = await response.read()
            return Reply(
                node,
                response.status,
                json.loads(data) if data else {},
                response.headers,
                sent_s,
                time.monotonic(),
            )

    async def line(self, node: str) -> Line:
        """Connect to a node without sending a request."""
        reader, writer = await asyncio.open_connection(*self.members[node].http)
        return Line(node, reader, writer)

    async def get(self, node: str, path: str) -> Reply:
        return await self.ask(node, "GET", path)

    async def open_session(self, node: str, *, ttl: str = "10m") -> str:
        """Open a session."""
        reply = await self.ask(node, "POST", "/v1/sessions", {"ttl": ttl})
        assert reply.status == 201, reply
        return Session.of(reply.body["session"])

    async def acquire(
        self, node: str, name: str, session: str, *, key: str | None = None, wait: str = "0s"
    ) -> Reply:
        path, body = path_of("locks", name, "acquire"), {"session": session, "wait": wait}
        return await self.ask(node, "POST", path, body, key=key)

    async def release(
        self, node: str, name: str, session: str, token: int, *, key: str | None = None
    ) -> Reply:
        path, body = path_of("locks", name, "release"), {"session": session, "token": token}
        return await self.ask(node, "POST", path, body, key=key)

    async def granted(self, node: str, name: str, session: str) -> int:
        """Acquire a free lock, and return its token."""
        reply = await self.acquire(node, name, session)
        assert reply.status == 200, reply
        return int(reply.body["token"])

    async def released(self, node: str, name: str, session: str, token: int) -> None:
        """Release a lock."""
        reply = await self.release(node, name, session, token)
        assert reply.status == 200, reply

    async def holders(self, node: str, name: str) -> list[tuple[str, int]]:
        """Return session and token of each holder of a lock, with a linearizable read."""
        reply = await self.get(node, path_of("locks", name))
        assert reply.status == 200, reply
        return [(holder["session"], holder["token"]) for holder in reply.body["holders"]]

    async def waiters(self, node: str, name: str) -> list[str]:
        """Return the sessions in the queue of a lock, with a linearizable read."""
        reply = await self.get(node, path_of("locks", name))
        assert reply.status == 200, reply
        return [waiter["session"] for waiter in reply.body["waiters"]]

    async def until_queued(self, node: str, name: str, *sessions: str) -> None:
        """Wait until exactly these sessions are in the queue of a lock, in this order."""

        async def queued() -> bool:
            return await self.waiters(node, name) == list(sessions)

        await until(queued, f"{sessions} in the queue of {name}")

    def _ended(self, name: str, returncode: int) -> None:
        if returncode not in EXPECTED_ENDS:
            self.crashed.append(f"{name} {processes.ending_of(returncode)}")

    def _on_line(self, name: str, line: str) -> None:
        """Write the logs of the nodes, which pytest shows if the test fails."""
        self.lines[name].append(line)
        if '"event":"serving"' in line:
            progress.mark()
        print(f"{name} | {line[:400]}")


@contextlib.asynccontextmanager
async def started(
    folder: Path,
    *,
    server: Server | None = None,
    source: Path | None = None,
    is_founded: bool = True,
    fronts: Sequence[str] = (),
    **settings: object,
) -> AsyncIterator[Cluster]:
    """Run a cluster. It ends with the block, or if this process dies.

    Args:
        source: folder with another version for all nodes.
        is_founded: if False, only the settings are written, and no node runs yet.
    """
    with contextlib.ExitStack() as claims:
        ports = claimed_ports(
            2 * (len(NAMES) + ADDED_MAX) + len(NAMES) * (len(NAMES) - 1 + len(fronts)), claims
        )
        cluster = Cluster(folder, ports, settings=settings, server=server, fronts=fronts)
        if source is not None:
            cluster.sources = dict.fromkeys(NAMES, source)
        try:
            async with cluster:
                if is_founded:
                    await cluster.found()
                yield cluster
        finally:
            # Journals preallocate space, which would fill a small disk.
            shutil.rmtree(folder)


def shared_processes() -> set[int]:
    """Return the nodes of clusters that exist longer than a test."""
    return {cluster.pid_of(name) for cluster in _clusters for name in cluster.running}
