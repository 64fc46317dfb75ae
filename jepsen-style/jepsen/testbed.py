"""A cluster of real processes with a toxiproxy link on every connection, for causing faults.

A nemesis decides which faults occur, and checkers verify the results.

The folder of a testbed contains `nodes/` (settings and data), `disks/` (files of the disk shim),
`logs/` (the output of each node), and `clocks/` (the time of each node).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

import aiohttp
import msgspec

from coterie.config.values import Address
from coterie.launcher import processes
from coterie.launcher.cluster import HOST, LocalCluster, LocalMember, agreed_leader
from jepsen.network import Network, since_ms
from jepsen.ports import claimed_ports
from jepsen.preload.clock import NodeClock, clear_after
from jepsen.preload.disk import NodeDisk
from jepsen.progress import STILL_S, Progress, until
from jepsen.system import COTERIE, System
from jepsen.toxiproxy import Server

SETTINGS: Final[Mapping[str, object]] = {
    # Frequent snapshots, because they are rare in normal operation.
    "snapshot_entries": 300,
    "snapshot_bytes": 1 << 18,
    "segment_bytes": 1 << 20,
    "request_timeout_ms": "3s",
    "drain_timeout_ms": "2s",
}
KILLED: Final = -signal.SIGKILL
AS_ASKED: Final = 0
UNUSABLE: Final = 65
FATAL: Final = 70
CANNOT_LISTEN: Final = 71

SPARES: Final = 2
"""Number of nodes that do not belong to the cluster at first, if a nemesis changes the members."""

STOP_S: Final = 40.0
"""A node stops within its drain timeout; this is much longer."""

_STATUS_S: Final = 1.5
_READ_S: Final = 4.0
"""Longer than the request timeout of a node (see the settings)."""

_LINES_KEPT: Final = 400


class NoLeaderError(Exception):
    """No node is leader, according to the nodes."""


@dataclass(frozen=True, slots=True)
class End:
    """The end of a node's process.

    Attributes:
        at_ns: time from `time.monotonic_ns`.
        returncode: negative for a signal.
        expected: whether it was stopped intentionally, or a fault explains its end.
        output: the end of its output.
        why: additional information.
    """

    node: str
    at_ns: int
    returncode: int
    expected: bool
    output: tuple[str, ...] = ()
    why: str = ""

    def __str__(self) -> str:
        last = f': "{self.output[-1][:300]}"' if self.output else ""
        return f"{self.node} {processes.ending_of(self.returncode)}{last}"


class PeerView(msgspec.Struct, frozen=True):
    """The position that a node has reported to another one."""

    id: str
    applied: int | None = None


class View(msgspec.Struct, frozen=True):
    """The cluster as reported by one node in `GET /v1/cluster`, as far as it is needed here."""

    node: str
    leader: str | None
    role: str
    term: int
    commit: int
    applied: int
    digest: str
    ready: bool
    cluster_id: str | None = None
    nodes: tuple[PeerView, ...] = ()

    @property
    def leads(self) -> bool:
        """Return whether the node reports to be leader."""
        return self.role == "leader"


_VIEWS: Final = msgspec.json.Decoder(View)


@dataclass(slots=True)
class Watch:
    """The status reports of all nodes, to detect contradictions.

    Attributes:
        leaders: by term, the nodes that reported to be its leader, and the first time
            (`time.monotonic_ns`).
        digests: by log position and digest, the nodes that reported them.
        count: number of reports.
    """

    leaders: dict[int, dict[str, int]] = field(default_factory=dict)
    digests: dict[int, dict[str, set[str]]] = field(default_factory=dict)
    count: int = 0

    def note(self, view: View) -> None:
        """Store the report of a node."""
        self.count += 1
        if view.leads:
            self.leaders.setdefault(view.term, {}).setdefault(view.node, time.monotonic_ns())
        self.digests.setdefault(view.applied, {}).setdefault(view.digest, set()).add(view.node)

    @property
    def torn_terms(self) -> dict[int, dict[str, int]]:
        """Return terms with more than one leader."""
        return {term: who for term, who in self.leaders.items() if len(who) > 1}

    @property
    def diverged(self) -> dict[int, dict[str, set[str]]]:
        """Return positions at which nodes had different states."""
        return {at: digests for at, digests in self.digests.items() if len(digests) > 1}

    @property
    def compared(self) -> int:
        """Return the number of positions reported by more than one node."""
        return sum(
            1 for digests in self.digests.values() if len(set().union(*digests.values())) > 1
        )


class Testbed(LocalCluster):
    """A cluster with methods for causing faults. Use `opened` to create one.

    Args:
        folder: contains all files of the testbed.
        ports: reserved ports: two for each node, one for each link.
        server: the toxiproxy server.
        nodes: number of nodes.
        slots: number of client slots.
        settings: additional settings for every node.
        equipment: libraries to load into every node: "shim", "faketime".
        system: the program that the nodes run.

    Attributes:
        members: all nodes, also those in `outside`, which do not belong to the cluster now.
        network: the links between the nodes, and those of the clients.
        ends: ended processes, in order.
        complaints: (node, log line) that a correct node never writes.
        disks: the simulated disks by node, if the shim is loaded.
        later: the folder of a later version. upgraded: nodes that use it from their next start.
    """

    # Prevent pytest from collecting this class as a test.
    __test__ = False

    def __init__(
        self,
        folder: Path,
        ports: list[int],
        server: Server,
        *,
        nodes: int = 3,
        slots: int = 4,
        settings: Mapping[str, object] | None = None,
        equipment: Collection[str] = (),
        shim: Path | None = None,
        faketime: Path | None = None,
        system: System = COTERIE,
    ):
        members = [
            LocalMember(f"n{number}", Address(HOST, ports.pop()), Address(HOST, ports.pop()))
            for number in range(1, nodes + 1)
        ]
        super().__init__(folder / "nodes", members, on_line=self._on_line, on_end=self._ended)
        self.root = folder
        self.equipment = frozenset(equipment)
        self.later: Path | None = None
        self.upgraded: set[str] = set()
        self.system = system
        self.program = system.arguments
        self.progress = Progress()
        self.watch = Watch()
        self.ends: list[End] = []
        self.complaints: list[tuple[str, str]] = []
        self.outside: set[str] = set()
        self.held: set[str] = set()
        self._stopping: set[str] = set()
        # Since when a node is stopped or suspended (`time.monotonic_ns`).
        self._gone_ns: dict[str, int] = {}
        self._aborted: set[str] = set()
        self._settings_of_all = {**SETTINGS, **(settings or {})}
        self._excused: dict[str, set[int]] = {name: set() for name in self.members}
        self._output: dict[str, deque[str]] = {
            name: deque(maxlen=_LINES_KEPT) for name in self.members
        }
        self._logs: dict[str, IO[str]] = {}
        self._http: aiohttp.ClientSession | None = None
        self.shim = shim if "shim" in self.equipment else None
        self.faketime = faketime if "faketime" in self.equipment else None
        self.disks = {
            name: NodeDisk(self.folder / name, folder / "disks" / name) for name in self.members
        }
        self.clocks = {name: NodeClock(folder / "clocks" / name) for name in self.members}
        self.network = Network(server, self.members, ports, slots=slots)

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names of the nodes that belong to the cluster."""
        return tuple(name for name in self.members if name not in self.outside)

    @property
    def majority(self) -> int:
        """Return the size of a majority."""
        return len(self.names) // 2 + 1

    def prepare(self, *, log_level: str = "info") -> None:
        """Write the settings, with the links as proxies for the peers."""
        super().prepare(log_level=log_level)
        for name in self.members:
            self.configure(name, **self._settings_of_all, connect_to=self.network.connect_to(name))
            self.disks[name].prepare()
            self.clocks[name].prepare()

    def environ_of(self, name: str) -> dict[str, str]:
        """Return the environment of a node, with the preloaded libraries."""
        environ = self._environ(name)
        preloaded: list[str] = []
        if self.faketime is not None:
            preloaded.append(str(self.faketime))
            environ |= self.clocks[name].environ()
        if self.shim is not None:
            preloaded.append(str(self.shim))
            environ |= self.disks[name].environ()
        return environ | {"LD_PRELOAD": " ".join(preloaded)} if preloaded else environ

    async def start(self, *names: str) -> None:
        """Start the given nodes, or all of the cluster; running ones are ignored."""
        for name in names or self.names:
            if name in self._stopping:
                # The fault that stops it was cancelled meanwhile.
                await self.terminate(name)
            if name in self.running:
                continue
            await super().start(name)
            self._excused[name].clear()
            self._gone_ns.pop(name, None)

    async def tool(self, *arguments: str) -> None:
        """Run a command of the system under test.

        Raises:
            RuntimeError: it failed; the message contains its output.
        """
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *self.system.arguments[:-1],
            *arguments,
            env=self._environ(self.names[0]),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            preexec_fn=processes.dies_with_parent(),
        )
        try:
            printed, _ = await process.communicate()
        except asyncio.CancelledError:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
            raise
        if process.returncode:
            raise RuntimeError(
                f"coterie {arguments[0]}: exit code {process.returncode}: {printed!r}"
            )

    async def change_members(self, *command: str) -> None:
        """Run `coterie members`, and wait for the result.

        Raises:
            RuntimeError: it failed; the message contains its output.
        """
        endpoints = ",".join(self.members[name].url for name in self.names)
        await self.tool("members", *command, "--endpoints", endpoints)

    def wipe(self, name: str) -> None:
        """Delete the data of a stopped node."""
        # A later power loss would apply the old undo log to the new files.
        self.disks[name].lose_power()
        if (self.folder / name).exists():
            super().wipe(name)

    # Faults of processes.

    async def kill9(self, *names: str, children: bool = False) -> None:
        """Kill nodes by SIGKILL, all at once. Stopped ones are ignored.

        Args:
            children: kill their child processes at the same moment; otherwise, these end shortly
                after their parents.
        """
        running = [name for name in names if name in self.running]
        for name in running:
            self.excuse(name, KILLED)
            self._stopping.add(name)
            if children:
                processes.signal_group(self.pid_of(name), signal.SIGKILL)
        if running:
            await self.kill(*running)

    async def terminate(self, name: str) -> int | None:
        """Stop a node by SIGTERM, and wait until it has ended. If it does not stop, write a stack
        trace to its log, and count this as a crash.

        Returns:
            its return code; None if it was not running.
        """
        if name not in self.running:
            return None
        self.resume(name)
        # A process that was just started has no signal handler yet.
        self.excuse(name, -signal.SIGTERM)
        self._stopping.add(name)
        self.signal(name, signal.SIGTERM)
        try:
            async with asyncio.timeout(STOP_S):
                return await self.ended(name)
        except TimeoutError:
            self._aborted.add(name)
            self.signal(name, signal.SIGABRT)
            return await self.ended(name)

    def pause(self, name: str) -> None:
        """Suspend a node, and note the time for `gone_ms`."""
        super().pause(name)
        if name in self.paused:
            self._gone_ns.setdefault(name, time.monotonic_ns())

    def resume(self, name: str) -> None:
        """Resume a node if it is suspended."""
        if name in self.paused:
            self._gone_ns.pop(name, None)
            super().resume(name)

    async def heal(self) -> None:
        """End all faults of links, disks and clocks, resume suspended nodes, and start stopped
        ones.

        Nodes in `held` remain stopped: the fault that holds them starts them.
        """
        await self.network.repair_all()
        for name in self.members:
            self.resume(name)
            self.disks[name].reset_faults()
            self.clocks[name].reset_faults()
        await self.start(*(name for name in self.names if name not in self.held))

    def excuse(self, name: str, *returncodes: int) -> None:
        """Accept these return codes of a node until its next start."""
        self._excused[name].update(returncodes)

    # State.

    def gone_ms(self, name: str) -> int:
        """Return for how long a node has certainly been stopped or suspended; 0 if it may be
        running.
        """
        return since_ms(self._gone_ns.get(name))

    async def is_ready(self, name: str) -> bool | None:
        """Return the status of a node's `/readyz`; None without a valid response."""
        assert self._http is not None, "the testbed is not open"
        try:
            async with self._http.get(f"{self.members[name].url}/readyz") as response:
                return {200: True, 503: False}.get(response.status)
        except (aiohttp.ClientError, TimeoutError, OSError):
            return None

    async def read(self, name: str, at: str | None = None) -> str:
        """Perform a linearizable read at a node, without its link: return "ok", the code of a
        refusal, "late", or "unreachable".

        Args:
            at: base URL, if it is not the usual one.
        """
        assert self._http is not None, "the testbed is not open"
        url = f"{at or self.members[name].url}/v1/locks/read"
        most = aiohttp.ClientTimeout(total=_READ_S)
        try:
            async with self._http.get(url, timeout=most) as response:
                problem = msgspec.json.decode(await response.read())
                return "ok" if response.status == 200 else str(problem.get("code"))
        except TimeoutError:
            return "late"
        except (aiohttp.ClientError, OSError, msgspec.DecodeError):
            return "unreachable"

    async def view(self, name: str) -> View | None:
        """Return the cluster as reported by a node, without its link; None if it does not respond
        soon.
        """
        if name not in self.running or name in self.paused:
            return None
        assert self._http is not None, "the testbed is not open"
        try:
            async with self._http.get(f"{self.members[name].url}/v1/cluster") as response:
                if response.status != 200:
                    return None
                view = _VIEWS.decode(await response.read())
        except (aiohttp.ClientError, TimeoutError, OSError, msgspec.DecodeError):
            return None
        self.watch.note(view)
        self.progress.reached((name, "applied"), view.applied)
        self.progress.reached((name, "commit"), view.commit)
        return view

    async def views(self) -> dict[str, View]:
        """Return the reports of all nodes that respond."""
        found = await asyncio.gather(*(self.view(name) for name in self.names))
        return {view.node: view for view in found if view is not None}

    async def leader(self) -> str | None:
        """Return the node that reports to be leader in the highest term, or None."""
        leading = [view for view in (await self.views()).values() if view.leads]
        return max(leading, key=lambda view: view.term).node if leading else None

    async def until_leader(self, *, other_than: str | None = None, within_s: float = 30.0) -> str:
        """Wait until there is a leader.

        Raises:
            NoLeaderError: there was none in time.
        """
        try:
            async with asyncio.timeout(within_s):
                while True:
                    leader = await self.leader()
                    if leader is not None and leader != other_than:
                        return leader
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise NoLeaderError(f"there was no leader for {within_s:g} s") from None

    async def roles(self) -> tuple[str, list[str]]:
        """Return the leader and the names of the others. Without a leader, return any node instead."""
        leader = await self.leader()
        if leader is None:
            leader = next((name for name in self.names if name in self.running), self.names[0])
        return leader, [name for name in self.names if name != leader]

    async def until_served(self, *, still_s: float = STILL_S) -> float:
        """Wait until every node is ready with the same leader.

        Args:
            still_s: fail after this time without progress.
        Returns:
            the time in seconds.
        Raises:
            AssertionError: the cluster made no progress.
        """
        began_s = time.monotonic()

        async def served() -> bool:
            # A node that has stopped by itself will not become ready.
            down = [str(end) for end in self.ends[-5:] if end.node not in self.running]
            assert set(self.names) <= set(self.running), f"not all nodes are running: {down}"
            views = await self.views()
            return agreed_leader(views.get(name) for name in self.names) is not None

        await until(served, "every node is ready", still_s=still_s, moved=self.progress)
        return time.monotonic() - began_s

    async def until_level(self, *, still_s: float = STILL_S) -> dict[str, View]:
        """Wait until all nodes have applied the same position. There must be little or no load.

        Returns:
            the report of each node at this position.
        Raises:
            AssertionError: the cluster made no progress.
        """

        async def level() -> dict[str, View] | None:
            views = await self.views()
            is_level = len({view.applied for view in views.values()}) == 1
            return views if is_level and len(views) == len(self.names) else None

        return await until(level, "all nodes at one position", still_s=still_s, moved=self.progress)

    async def transfer(self, node: str, to: str | None = None) -> int:
        """Request a transfer of leadership at a node.

        Returns:
            HTTP status; 0 without a response.
        """
        assert self._http is not None, "the testbed is not open"
        body = {} if to is None else {"to": to}
        url = f"{self.members[node].url}/v1/cluster/transfer"
        try:
            async with self._http.post(url, json=body) as response:
                await response.read()
                return response.status
        except (aiohttp.ClientError, TimeoutError, OSError):
            return 0

    def holdings(self, name: str) -> dict[str, int]:
        """Return `holdings_of` the process of a node."""
        return holdings_of(self.pid_of(name))

    def output(self, name: str) -> tuple[str, ...]:
        """Return the end of a node's output, oldest line first."""
        return tuple(self._output[name])

    @property
    def crashes(self) -> list[End]:
        """Return unexpected ends of processes."""
        return [end for end in self.ends if not end.expected]

    # Opening and closing.

    async def __aenter__(self) -> Testbed:
        (self.root / "logs").mkdir(parents=True, exist_ok=True)
        for name in self.members:
            file = self.root / "logs" / f"{name}.log"
            self._logs[name] = file.open("a", encoding="utf-8", buffering=1)
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, force_close=True),
            timeout=aiohttp.ClientTimeout(total=_STATUS_S),
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            for name in self.running:
                self.excuse(name, KILLED)
            await self.kill()
        finally:
            if self._http is not None:
                await self._http.close()
            for log in self._logs.values():
                log.close()
            for disk in self.disks.values():
                disk.close()

    def _environ(self, name: str) -> dict[str, str]:
        """Return the environment of a node or tool, with the import path of its program."""
        environ = super().environ_of(name)
        paths = [environ["PYTHONPATH"]]
        if name in self.upgraded:
            paths.insert(0, str(self.later))
        if self.system is not COTERIE:
            # Other programs for nodes are in this package.
            paths.insert(0, str(Path(__file__).parents[1]))
        # On SIGABRT, Python writes a stack trace of every thread.
        environ |= {"PYTHONFAULTHANDLER": "1", "PYTHONPATH": os.pathsep.join(paths)}
        return environ | dict(self.system.environ)

    def _on_line(self, name: str, line: str) -> None:
        self._output[name].append(line)
        self._logs[name].write(line + "\n")
        if '"event":"serving"' in line:
            self.progress.mark()
        if self._is_complaint(name, line):
            self.complaints.append((name, line[:4_000]))

    def _is_complaint(self, name: str, line: str) -> bool:
        """Return whether a log line shows an error. A node with a simulated disk failure may report
        it and stop.
        """
        if FATAL in self._excused[name] and "DiskFailed" in line:
            return False
        if name in self._aborted:
            return False
        return line.startswith(("Traceback", "Fatal Python error")) or any(
            text in line for text in ('"exception"', "never awaited", "never retrieved")
        )

    def _ended(self, name: str, returncode: int) -> None:
        self._stopping.discard(name)
        self._gone_ns.setdefault(name, time.monotonic_ns())
        expected = returncode == AS_ASKED or returncode in self._excused[name]
        output = tuple(self._output[name])[-12:]
        why = f"it did not stop within {STOP_S:g} s after SIGTERM" if name in self._aborted else ""
        self._aborted.discard(name)
        self.ends.append(End(name, time.monotonic_ns(), returncode, expected, output, why))
        if self.faketime is not None:
            clear_after(self.pid_of(name))
        self._logs[name].write(f"--- {name} {processes.ending_of(returncode)}\n")
        self._logs[name].flush()
        self.progress.mark()


def holdings_of(pid: int) -> dict[str, int]:
    """Return the number of open "descriptors" of a process, and its resident "memory" in MiB; zeros if unknown."""
    process = Path(f"/proc/{pid}")
    try:
        resident = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        return {"descriptors": len(list((process / "fd").iterdir())), "memory": resident >> 20}
    except OSError:
        return {"descriptors": 0, "memory": 0}


@contextlib.asynccontextmanager
async def opened(
    folder: Path,
    server: Server,
    *,
    nodes: int = 3,
    slots: int = 4,
    settings: Mapping[str, object] | None = None,
    equipment: Collection[str] = (),
    shim: Path | None = None,
    faketime: Path | None = None,
    system: System = COTERIE,
) -> AsyncIterator[Testbed]:
    """Run a cluster until the end of the block; it also ends with this process.

    Args:
        folder: must not contain a cluster yet.
        equipment: see `Testbed`; "spares" adds nodes that do not belong to the cluster yet.
    """
    size = nodes + SPARES * ("spares" in equipment)
    with contextlib.ExitStack() as claims:
        ports = claimed_ports(size * (2 + size - 1 + slots), claims)
        # No other testbed uses the server at the same time.
        server.clear()
        bed = Testbed(
            folder,
            ports,
            server,
            nodes=size,
            slots=slots,
            settings=settings,
            equipment=equipment,
            shim=shim,
            faketime=faketime,
            system=system,
        )
        try:
            async with bed:
                bed.prepare()
                await bed.start()
                if system.has_probes:
                    await bed.init(within_s=STILL_S)
                await bed.until_served()
                # Spare nodes are members at first, so that every node has its own link to each other one.
                for name in bed.names[nodes:]:
                    await bed.change_members("remove", name)
                    await bed.kill9(name, children=True)
                    bed.outside.add(name)
                yield bed
        finally:
            # Journals reserve space: the data of many clusters would fill a small disk.
            shutil.rmtree(bed.folder, ignore_errors=True)
            shutil.rmtree(folder / "disks", ignore_errors=True)
            server.clear()
