"""A cluster of processes on this machine, for tests with failing nodes.

`coterie.launcher.cluster` starts and stops the processes.

Every method returns when it is done. In a coroutine, call slow methods (`restart`, `leader`,
`wait_ready`) by `asyncio.to_thread`, because the event loop must keep the sessions of its clients
alive.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import os
import secrets
import signal
import socket
import sys
import threading
import warnings
from collections import deque
from collections.abc import Coroutine, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from coterie.api.schema.durations import Length, ms_of
from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import Policy
from coterie.client.sync.client import Client
from coterie.client.sync.portal import Closing, Portal
from coterie.config.values import Address
from coterie.launcher import cluster as local
from coterie.launcher.logs import readable
from coterie.testing.isolation import allow_endpoints

if TYPE_CHECKING:
    import ssl

T = TypeVar("T")

LEADER = "leader"
"""Can be used instead of a name to select the current leader."""

READY_WITHIN = "60s"
STARTS_MAX = 3
PORT_IN_USE = os.strerror(errno.EADDRINUSE).lower()
LINES_KEPT = 10_000
POLL_EVERY_S = 0.05

CannotStart: TypeAlias = local.CannotStart


class ProcessCluster(Closing):
    """Nodes n1, n2, … in separate processes. Use it as a context manager, or close it.

    All processes that it starts end with it, and (on Linux) with this process.

    Args:
        folder: an empty folder for settings, data and the secret.
        nodes: number of nodes.
        log_level: log level of the nodes.
        access: the nodes require access tokens; see `token`.

    Raises:
        CannotStart: the cluster did not start; the message contains the last log lines of its
            nodes.

    Examples:
        >>> from coterie.testing import ProcessCluster
        >>> with ProcessCluster(tmp_path, nodes=1) as cluster:
        ...     cluster.leader()
        'n1'
    """

    def __init__(
        self, folder: Path, *, nodes: int = 3, log_level: str = "info", access: bool = False
    ):
        if nodes < 1:
            raise ValueError(f"a cluster of {nodes} nodes: there must be at least one")
        self._folder = folder
        self._log_level = log_level
        self._access = access
        self._portal = Portal()
        self._reserved_ports = contextlib.ExitStack()
        self._lines: deque[tuple[int, str, str]] = deque(maxlen=LINES_KEPT)
        self._line_count = 0
        self._lock = threading.Lock()
        self._sync_clients: list[Client] = []
        try:
            self._local = self._portal.run(self._started(nodes))
        except BaseException:
            self._portal.close()
            self._reserved_ports.close()
            raise

    def close(self) -> None:
        """Close the remaining sync clients, and stop all nodes. May be called again.

        Examples:
            >>> from coterie.testing import ProcessCluster
            >>> cluster = ProcessCluster(tmp_path, nodes=1)
            >>> cluster.close()
        """
        if self._portal.is_closed:
            return
        try:
            # Close the clients first, because closing a session waits for a response of a node.
            for client in self._sync_clients:
                client.close()
        finally:
            try:
                self._portal.run(self._local.kill())
            finally:
                self._portal.close()
                self._reserved_ports.close()

    # Clients.

    @property
    def nodes(self) -> tuple[str, ...]:
        """Names of all nodes."""
        return tuple(self._local.members)

    @property
    def urls(self) -> tuple[str, ...]:
        """Base URLs of all nodes, in the order of `nodes`."""
        return self._local.endpoints

    def url_of(self, node: str) -> str:
        """Return the base URL of a node.

        Examples:
            >>> coterie_cluster.url_of("n2")
            'http://127.0.0.1:...'
        """
        return self._local.members[self._named(node)].url

    def async_client(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        policy: Policy | None = None,
        timeout_ms: int = 10_000,
        tls: ssl.SSLContext | str | Path | None = None,
        token: str | Path | None = None,
    ) -> AsyncClient:
        """Return an asyncio client for all nodes.

        It can replace `AsyncClient` in the tested program.

        Args:
            endpoints: ignored; the client always connects to these nodes by plain HTTP.
            tls: ignored.
            token: the access token, as for `AsyncClient`; ignored if the cluster has no access control.

        Examples:
            >>> async with coterie_cluster.async_client() as client:
            ...     put = await client.tube("mail").put("welcome")
        """
        token = token if self._access else None
        return AsyncClient(self.urls, policy=policy, timeout_ms=timeout_ms, token=token)

    def client(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        policy: Policy | None = None,
        timeout_ms: int = 10_000,
        tls: ssl.SSLContext | str | Path | None = None,
        token: str | Path | None = None,
    ) -> Client:
        """Like `async_client`, but without `async`. It is closed with the cluster, if it is still open.

        Examples:
            >>> with coterie_cluster.client() as client:
            ...     put = client.tube("mail").put("welcome")
        """
        token = token if self._access else None
        made = Client(self.urls, policy=policy, timeout_ms=timeout_ms, token=token)
        self._sync_clients.append(made)
        return made

    def token(self, *rights: str) -> str:
        """Create an access token of a new principal.

        Args:
            rights: such as "use locks/orders" or "admin *".

        Raises:
            RuntimeError: the cluster has no access control, so the rights would have no effect.
            Refused: a right is invalid.

        Examples:
            >>> from coterie.testing import ProcessCluster
            >>> with ProcessCluster(tmp_path, nodes=1, access=True) as cluster:
            ...     mailer = cluster.client(token=cluster.token("use jobs/mail"))
            ...     print(mailer.tube("mail").put("hello").state)
            ready
        """
        if not self._access:
            raise RuntimeError("access control is off; use the mark or setting coterie_access")
        name, secret = secrets.token_hex(4), secrets.token_hex(32)
        digest = hashlib.sha256(secret.encode()).hexdigest()
        token = {"digest": digest, "principal": name, "roles": [name]}
        with Client(self.urls, token=self._local.root_token) as root:
            root.call(operations.set_role(name, rights=rights))
            root.call(operations.set_token(name, **token))
        return f"ct_{name}_{secret}"

    # State.

    @property
    def running(self) -> tuple[str, ...]:
        """Nodes whose processes run, including paused ones."""
        return self._local.running

    def state(self, node: str) -> ClusterView | None:
        """Return the state of the cluster reported by a node; None if it does not respond.

        Examples:
            >>> state = coterie_cluster.state("n2")
        """
        return self._run(self._local.state(self._named(node)))

    def leader(self, *, within: Length = READY_WITHIN) -> str:
        """Return the leader, when all running nodes agree on it; paused nodes are ignored.

        Raises:
            TimeoutError: they do not agree in time.

        Examples:
            >>> coterie_cluster.leader() in coterie_cluster.nodes
            True
        """
        return self._run(self._agreed_leader(ms_of(within, "within")))

    def wait_ready(self, *, within: Length = READY_WITHIN) -> None:
        """Wait until all running nodes are ready and agree on a leader; paused nodes are ignored.

        Raises:
            TimeoutError: they are not ready in time.

        Examples:
            >>> coterie_cluster.wait_ready(within="1m")
        """
        self.leader(within=within)

    def log(self, node: str | None = None, *, since: int = 0) -> list[str]:
        """Return the log lines (JSON) of all nodes or of one, each after the name of its node.

        Args:
            since: an earlier value of `lines_heard`; omit lines before it.

        Examples:
            >>> errors = [line for line in coterie_cluster.log("n1") if '"level":"error"' in line]
        """
        with self._lock:
            lines = list(self._lines)
        return [
            f"{name} | {line}"
            for number, name, line in lines
            if number >= since and node in {None, name}
        ]

    @property
    def lines_heard(self) -> int:
        """Number of log lines that the nodes have written."""
        return self._line_count

    # Actions.

    def kill(self, node: str = LEADER) -> str:
        """Kill a node by SIGKILL; return its name.

        Examples:
            >>> killed = coterie_cluster.kill("leader")
            >>> coterie_cluster.leader() == killed
            False
        """
        return self._run(self._end(self._named(node), signal.SIGKILL))

    def stop(self, node: str = LEADER) -> str:
        """Stop a node by SIGTERM, which transfers its leadership, and wait until it has ended;
        return its name.

        Examples:
            >>> stopped = coterie_cluster.stop("n2")
            >>> coterie_cluster.restart(stopped)
        """
        return self._run(self._end(self._named(node), signal.SIGTERM))

    def restart(self, *nodes: str, within: Length = READY_WITHIN) -> None:
        """Start the given nodes, or all stopped ones, and wait until they are ready.

        Raises:
            ValueError: a node is running.

        Examples:
            >>> stopped = coterie_cluster.stop("n2")
            >>> coterie_cluster.restart(stopped)
        """
        down = [name for name in self.nodes if name not in self.running]
        for name in nodes:
            if name not in down:
                raise ValueError(f'node "{name}" is not stopped; stopped nodes: {down}')
        if names := nodes or down:
            self._run(_start_quietly(self._local, *names))
        self.wait_ready(within=within)

    def pause(self, node: str = LEADER) -> str:
        """Suspend a node by SIGSTOP: its connections remain open, but it does not respond.

        Raises:
            ValueError: the node is not running.

        Examples:
            >>> paused = coterie_cluster.pause("leader")
            >>> coterie_cluster.resume(paused)
        """
        name = self._named(node)
        if name not in self.running:
            raise ValueError(f'node "{name}" is not running; running nodes: {list(self.running)}')
        self._local.pause(name)
        return name

    def resume(self, *nodes: str) -> None:
        """Resume the given nodes, or all paused ones.

        Examples:
            >>> paused = coterie_cluster.pause("leader")
            >>> coterie_cluster.resume(paused)
        """
        for name in nodes or tuple(self._local.paused):
            self._local.resume(name)

    def make_whole(self) -> None:
        """Resume paused nodes, start stopped ones, and wait until all are ready.

        Examples:
            >>> killed = coterie_cluster.kill("n3")
            >>> coterie_cluster.make_whole()
            >>> coterie_cluster.running
            ('n1', 'n2', 'n3')
        """
        self.resume()
        self.restart()

    # In the event loop thread.

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._portal.is_closed:
            coroutine.close()
            raise RuntimeError("this cluster is closed")
        return self._portal.run(coroutine)

    def _named(self, node: str) -> str:
        if node == LEADER:
            return self.leader()
        if node not in self._local.members:
            raise ValueError(f'unknown node "{node}"; use one of {", ".join(self.nodes)}')
        return node

    async def _started(self, nodes: int) -> local.LocalCluster:
        for attempt in range(1, STARTS_MAX + 1):
            members = self._new_members(nodes)
            cluster = local.LocalCluster(
                self._folder / f"cluster-{attempt}",
                members,
                on_line=self._on_line,
                access=self._access,
            )
            self._reserved_ports.enter_context(allow_endpoints(*cluster.endpoints))
            try:
                cluster.prepare(log_level=self._log_level)
                await _start_quietly(cluster)
                await cluster.init(within_s=ms_of(READY_WITHIN) / 1_000)
                await cluster.until_ready(within_s=ms_of(READY_WITHIN) / 1_000)
            except (CannotStart, TimeoutError) as error:
                await cluster.kill()
                self._reserved_ports.close()
                last_lines = "\n".join(self.log()[-20:])
                # Another process may have taken a port in the meantime. A retry does not help with
                # other errors.
                if attempt == STARTS_MAX or PORT_IN_USE not in f"{error}\n{last_lines}".lower():
                    why = str(error) or f"not ready within {READY_WITHIN}"
                    message = f"the cluster did not start: {why}\n{last_lines}"
                    raise CannotStart(message) from error
            except BaseException:
                await cluster.kill()
                raise
            else:
                return cluster
        raise AssertionError("unreachable")

    async def _end(self, name: str, number: int) -> str:
        self._local.signal(name, number)
        self._local.resume(name)
        await self._local.ended(name)
        return name

    async def _agreed_leader(self, within_ms: int) -> str:
        found: list[ClusterView | None] = []
        try:
            async with asyncio.timeout(within_ms / 1_000):
                while True:
                    names = [name for name in self.running if name not in self._local.paused]
                    found = await asyncio.gather(*(self._local.state(name) for name in names))
                    leader = local.agreed_leader(found)
                    # The other nodes may still report a leader that has just stopped.
                    if leader is not None and leader in names:
                        return leader
                    await asyncio.sleep(POLL_EVERY_S)
        except TimeoutError:
            seen = [state and (state.node, state.leader, state.ready) for state in found]
            message = (
                f"{len(self.running)} of {len(self.nodes)} nodes run, {len(self._local.paused)} of them "
                f"paused, and they do not agree on a leader; they report: {seen}"
            )
            raise TimeoutError(message) from None

    def _on_line(self, name: str, line: str) -> None:
        with self._lock:
            self._lines.append((self._line_count, name, line))
            self._line_count += 1

    def _new_members(self, nodes: int) -> tuple[local.LocalMember, ...]:
        if sys.platform != "linux":
            return local.members_on_free_ports(nodes)
        return tuple(
            local.LocalMember(f"n{number + 1}", self._reserve_port(), self._reserve_port())
            for number in range(nodes)
        )

    def _reserve_port(self) -> Address:
        """Reserve a port, also for the time in which its node is stopped.

        The socket is bound, but does not listen. No other process gets the port, and the kernel
        does not use it for outgoing connections. The node can bind it too, because both sockets
        allow this.
        """
        reserved = self._reserved_ports.enter_context(socket.socket())
        reserved.bind((local.HOST, 0))
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return Address(*reserved.getsockname())


async def _start_quietly(cluster: local.LocalCluster, *names: str) -> None:
    """Start processes without the warning of Python 3.12 about forks in a process with threads;
    between fork and exec, no lock is needed.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        await cluster.start(*names)


def readable_log(lines: list[str]) -> str:
    """Convert lines of `log` to readable text."""
    return "\n".join(
        f"{name} | {readable(line)}" for name, _, line in (each.partition(" | ") for each in lines)
    )
