"""The cluster of a drill: processes on the testbed, or the same nodes inside this process for hours of time."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import shutil
import ssl
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path

import aiohttp

from coterie.app import App
from coterie.client.aio import AsyncClient
from coterie.config.loading import load
from coterie.config.values import Address
from coterie.gateway.credentials.principals import root_token
from coterie.host.clock import monotonic
from coterie.launcher.cluster import HOST, LocalCluster, LocalMember
from coterie.replication.engine import use_clock
from coterie.storage.disk import OsDisk
from jepsen import testbed, toxiproxy
from jepsen.ports import claimed_ports
from jepsen.preload import disk
from jepsen.small_disk import small_disk
from jepsen.tools import toxiproxy_server
from jepsen.tools.debian_programs import TOOLS

TEAMS = ("mail", "shop", "bulk")
"""The principals of a cluster with access control."""


class Site(ABC):
    """A cluster, with the tools of its operator.

    Attributes:
        complaints: crashes and unhandled exceptions.
        balancer: see `balance`.
    """

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.names = tuple(cluster.members)
        self.certs = cluster.folder / "certs"
        self.tls: ssl.SSLContext | None = None
        self.complaints: list[str] = []
        self.balancer = Balancer(self)
        self._balanced: str | None = None

    @abstractmethod
    async def start(self, *names: str) -> None:
        """Start nodes."""

    @abstractmethod
    async def kill(self, *names: str) -> None:
        """End nodes without a hand-over."""

    @property
    def urls(self) -> dict[str, str]:
        """The base URL of each node."""
        scheme = "https" if self.tls else "http"
        return {name: f"{scheme}://{one.http}" for name, one in self.cluster.members.items()}

    def token_file(self, team: str) -> Path:
        """Return the file with the access token of a team, or of root."""
        return self.cluster.folder / f"{team}.token"

    def client(self, team: str = "root", endpoints: Sequence[str] = ()) -> AsyncClient:
        """Return a client with default settings."""
        token = self.token_file(team) if self.tls else None
        return AsyncClient(
            endpoints or self._balanced or [*self.urls.values()], tls=self.tls, token=token
        )

    def environ(self, team: str = "root") -> dict[str, str]:
        """Return the environment of a program that uses the cluster."""
        environ = {
            name: value for name, value in os.environ.items() if not name.startswith("COTERIE_")
        }
        environ["COTERIE_ENDPOINTS"] = ",".join(self.urls.values())
        if self.tls:
            environ["COTERIE_CA"] = str(self.certs / "ca.pem")
            environ["COTERIE_ACCESS_TOKEN_FILE"] = str(self.token_file(team))
        return environ

    def http(self, timeout_s: float) -> aiohttp.ClientSession:
        """Return a plain HTTP client of the operator."""
        headers = (
            {"Authorization": f"Bearer {self.token_file('root').read_text()}"} if self.tls else {}
        )
        connector = aiohttp.TCPConnector(ssl=self.tls or True, keepalive_timeout=60)
        return aiohttp.ClientSession(
            connector=connector,
            headers=headers,
            timeout=aiohttp.ClientTimeout(timeout_s),
            raise_for_status=True,
        )

    async def coterie(self, *words: object, may_fail: bool = False) -> str:
        """Run the command line, and return its output. Raise AssertionError if it fails."""
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",
            "-m",
            "coterie",
            *map(str, words),
            env=self.environ(),
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
        )
        output, errors = await process.communicate(b"")
        assert may_fail or not process.returncode, (
            f"coterie {words} failed: {(errors or output).decode()[-1_000:]}"
        )
        return output.decode()

    async def until_healthy(self) -> None:
        """Wait as the manual advises before the restart of the next node."""
        await self.coterie("status", "--wait", "5m")

    async def roles(self) -> list[str]:
        """Return the names of the nodes, the leader first."""
        async with self.client() as client:
            leader = (await client.cluster()).leader
        return sorted(self.names, key=lambda name: name != leader)

    async def balance(self) -> None:
        """Give new clients only the address of a load balancer."""
        self._balanced = await self.balancer.open()

    async def secure(self) -> None:
        """Restart the cluster with TLS and access control."""
        await self.kill(*self.names)
        await self.coterie("certs", "ca", "--dir", self.certs)
        await self.renew_certificates()
        for name in self.names:
            cert, key = f"certs/{name}.pem", f"certs/{name}.key"
            self.cluster.configure(
                name, access=True, tls_ca="certs/ca.pem", tls_cert=cert, tls_key=key
            )
            self.cluster.configure(name, http_tls_cert=cert, http_tls_key=key)
        self.tls = ssl.create_default_context(cafile=self.certs / "ca.pem")
        self.token_file("root").write_text(
            root_token((self.cluster.folder / "secret").read_bytes().strip())
        )
        await self.start(*self.names)
        await self.until_healthy()
        await self.coterie("roles", "set", "team", "use *")
        for team in TEAMS:
            await self.new_token(team)

    async def renew_certificates(self) -> None:
        """Give each node a certificate for a year."""
        for name in self.names:
            await self.coterie("certs", "node", name, "--dir", self.certs)

    async def new_token(self, team: str, *options: str) -> None:
        """Replace the token in the file of a team."""
        token = await self.coterie(
            "tokens", "create", team, "--role", "team", "-o", "name", *options
        )
        self.token_file(team).write_text(token)


class RealSite(Site):
    """Processes on the testbed.

    Attributes:
        groups: for nodes with a limit of memory, the files from `control_group`. They apply from the next start.
    """

    def __init__(self, bed: testbed.Testbed, after_nodes: contextlib.ExitStack) -> None:
        super().__init__(bed)
        self.bed = bed
        self.groups: dict[str, Path] = {}
        self._after_nodes = after_nodes

    async def start(self, *names: str) -> None:
        for name in names or self.names:
            await self.bed.start(name)
            # Python needs far longer to start than this, so the node derives `memory_max` from the limit.
            if name in self.groups:
                self.groups[name].write_text(str(self.bed.pid_of(name)))

    async def kill(self, *names: str) -> None:
        await self.bed.kill9(*names)

    async def move_to_small_disk(self, name: str, size: int) -> Callable[[int], object]:
        """Restart a node on a disk of `size` bytes, and return a function that changes its size."""
        await self.kill(name)
        folder = self.bed.folder / name
        moved = folder.rename(folder.with_suffix(".moved"))
        resize = self._after_nodes.enter_context(small_disk(folder, size))
        shutil.copytree(moved, folder, dirs_exist_ok=True)
        await self.start(name)
        return resize


@contextlib.asynccontextmanager
async def real_site(
    folder: Path,
    settings: Mapping[str, object],
    *,
    has_disk_faults: bool,
    nodes: int = 3,
    slots: int = 0,
) -> AsyncIterator[Site]:
    """Run a cluster with default settings, except those that are given."""
    program, shim = toxiproxy_server.prepare(), disk.build(TOOLS) if has_disk_faults else None
    assert program is not None, "toxiproxy is missing; run `make toxiproxy`"
    assert shim or not has_disk_faults, "this drill needs a C compiler"
    settings = {**dict.fromkeys(testbed.SETTINGS), **settings}
    with toxiproxy.serve(program) as server, contextlib.ExitStack() as after_nodes:
        async with testbed.opened(
            folder,
            server,
            nodes=nodes,
            slots=slots,
            settings=settings,
            equipment=["shim"],
            shim=shim,
        ) as bed:
            yield (site := RealSite(bed, after_nodes))
            site.complaints += [*map(str, bed.crashes), *map(": ".join, bed.complaints)]


class VirtualSite(Site):
    """Whole nodes in the running `SkippingLoop`."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster)
        self._running: dict[str, contextlib.AsyncExitStack] = {}

    async def start(self, *names: str) -> None:
        for name in names:
            config = load({}, {}, file=self.cluster.folder / f"{name}.toml")
            stack = self._running[name] = contextlib.AsyncExitStack()
            app = App(config, stack.enter_context(contextlib.closing(OsDisk(config.data))))
            stack.push_async_callback(app.stop)
            await app.start()
            stopping = asyncio.Event()
            stack.push_async_callback(asyncio.gather, asyncio.create_task(app.run(stopping)))
            stack.callback(stopping.set)

    async def kill(self, *names: str) -> None:
        await asyncio.gather(
            *(self._running.pop(name).aclose() for name in names if name in self._running)
        )


@contextlib.asynccontextmanager
async def virtual_site(nodes: int, settings: Mapping[str, object]) -> AsyncIterator[Site]:
    """Run a cluster with default settings, except those that are given."""
    use_clock(monotonic)
    # In memory, because the time of a sync cannot be skipped.
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm", prefix="coterie-drill-") as folder,
        contextlib.ExitStack() as claims,
    ):
        addresses = [Address(HOST, port) for port in claimed_ports(2 * nodes, claims)]
        members = [
            LocalMember(f"n{number + 1}", addresses.pop(), addresses.pop())
            for number in range(nodes)
        ]
        site = VirtualSite(LocalCluster(Path(folder), members))
        site.cluster.prepare()
        for name in site.names:
            site.cluster.configure(name, **settings)
        try:
            await site.start(*site.names)
            await site.cluster.init(within_s=60)
            await site.until_healthy()
            yield site
        finally:
            await site.kill(*site.names)


class Balancer:
    """One address for all nodes, like the Service in `deploy/kubernetes/`.

    A new connection goes to a random node, unless its last two probes have failed. Open connections stay where they are.
    """

    _PROBE_S = 2.0

    def __init__(self, site: Site) -> None:
        self._site = site
        self._failed_probes = dict.fromkeys(site.names, 0)
        self._writers: set[asyncio.StreamWriter] = set()
        self._forgotten: set[asyncio.StreamWriter] = set()

    async def open(self) -> str:
        """Listen, and return the URL."""
        self._server = await asyncio.start_server(self._connect, HOST, 0)
        self._probes = [asyncio.create_task(self._probe(name)) for name in self._site.names]
        return f"{'https' if self._site.tls else 'http'}://{HOST}:{self._server.sockets[0].getsockname()[1]}"

    def close(self) -> None:
        """Reset all connections, and refuse new ones."""
        self._server.close()
        for probe in self._probes:
            probe.cancel()
        for writer in self._writers:
            writer.transport.abort()

    def forget_connections(self) -> None:
        """Drop all further data of the open connections, as a firewall that has lost its table. Neither end gets a reset."""
        self._forgotten |= self._writers

    async def _probe(self, name: str) -> None:
        async with self._site.http(self._PROBE_S) as http:
            while True:
                await asyncio.sleep(self._PROBE_S)
                try:
                    async with http.get(f"{self._site.urls[name]}/readyz"):
                        self._failed_probes[name] = 0
                except (aiohttp.ClientError, TimeoutError):
                    self._failed_probes[name] += 1

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            if ready := [name for name, failed in self._failed_probes.items() if failed < 2]:
                from_node, to_node = await asyncio.open_connection(
                    *self._site.cluster.members[random.choice(ready)].http
                )
                await asyncio.gather(self._copy(reader, to_node), self._copy(from_node, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while (data := await reader.read(65_536)) and not writer.is_closing():
                if writer not in self._forgotten:
                    writer.write(data)
                    await writer.drain()
            if writer in self._forgotten:
                # The other end does not learn that this end has closed, either.
                await asyncio.Future()
        self._writers.discard(writer)
