"""A cluster on this machine, for `coterie dev`, `coterie demo` and tests: one process per node.

The folder contains the cluster's secret, and the settings (`n1.toml`) and data (`n1/`) of each node.
A node can also be started by hand: `coterie serve --config FOLDER/n1.toml`. The security floors then apply to it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import signal
import socket
import sys
import tomllib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import Policy
from coterie.config.settings import FRONTS
from coterie.config.values import Address
from coterie.errors import CoterieError
from coterie.host import floors
from coterie.launcher import processes
from coterie.storage.identity import OtherFormat, check_format

HOST = "127.0.0.1"
PROBE = Policy(attempt_ms=1_000, connect_ms=500)
POLL_EVERY_S = 0.05


class CannotStart(Exception):
    """The cluster cannot be started."""


@dataclass(frozen=True, slots=True)
class LocalMember:
    """One node of a local cluster; `fronts` has the addresses of its fronts by name."""

    name: str
    http: Address
    listen: Address
    fronts: Mapping[str, Address] = field(default_factory=dict)

    @property
    def url(self) -> str:
        """Base URL of the HTTP API."""
        return f"http://{self.http}"


def members_from_ports(
    count: int, *, http_base: int, peer_base: int, fronts: Sequence[str] = (), front_base: int = 0
) -> tuple[LocalMember, ...]:
    """Return members n1, n2, … with consecutive ports.

    Args:
        fronts: names of the fronts that each node serves.
        front_base: port of the first front on n1; the next front starts ten ports higher.
    """
    return tuple(
        LocalMember(
            f"n{number + 1}",
            Address(HOST, http_base + number),
            Address(HOST, peer_base + number),
            {
                name: Address(HOST, front_base + 10 * row + number)
                for row, name in enumerate(fronts)
            },
        )
        for number in range(count)
    )


def members_on_free_ports(count: int, *, fronts: Sequence[str] = ()) -> tuple[LocalMember, ...]:
    """Return members with ports that are free at this time."""
    with contextlib.ExitStack() as stack:

        def free() -> Address:
            probe = stack.enter_context(socket.socket())
            probe.bind((HOST, 0))
            return Address(*probe.getsockname())

        return tuple(
            LocalMember(f"n{number + 1}", free(), free(), {name: free() for name in fronts})
            for number in range(count)
        )


class Readiness(Protocol):
    """A node's view of the cluster, as far as `agreed_leader` needs it."""

    @property
    def ready(self) -> bool | None: ...

    @property
    def leader(self) -> str | None: ...


def agreed_leader(views: Iterable[Readiness | None]) -> str | None:
    """Return the leader if all nodes are ready and name the same one. None is a missing response."""
    leaders = {view.leader if view is not None and view.ready else None for view in views}
    return leaders.pop() if len(leaders) == 1 else None


class LocalCluster:
    """The processes of a cluster on this machine. They end when this process ends.

    Args:
        folder: secret, settings and data; created if it does not exist.
        members: nodes; their number must not change for an existing folder.
        on_line: called with a node's name and each line of its output.
        on_end: called with a node's name and return code when its process ends.
        access: the nodes require access tokens.

    Attributes:
        program: arguments for Python, before `--config`. With -P, it does not import from the working
            directory.
        paused: names of the suspended nodes.
    """

    program: Sequence[str] = ("-P", "-m", "coterie", "serve")

    def __init__(
        self,
        folder: Path,
        members: Iterable[LocalMember],
        *,
        on_line: Callable[[str, str], None] = lambda name, line: None,
        on_end: Callable[[str, int], None] = lambda name, returncode: None,
        access: bool = False,
    ):
        self._access = access
        self.folder = folder
        self.members = {member.name: member for member in members}
        self.paused: set[str] = set()
        self._on_line = on_line
        self._on_end = on_end
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self._watchers: dict[str, asyncio.Task[None]] = {}

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Base URLs of all members."""
        return tuple(member.url for member in self.members.values())

    @property
    def running(self) -> tuple[str, ...]:
        """Names of the running nodes."""
        return tuple(
            name for name, process in self._processes.items() if process.returncode is None
        )

    @property
    def root_token(self) -> str | None:
        """The token that may do everything; None without access control."""
        if not self._access:
            return None
        from coterie.gateway.credentials.principals import root_token  # noqa: PLC0415 - slow

        return root_token((self.folder / "secret").read_bytes().strip())

    def command_of(self, name: str) -> tuple[str, ...]:
        """Return the command that starts a node."""
        return (*own_command(), "serve", "--config", str(self._settings_file(name)))

    def environ_of(self, name: str) -> dict[str, str]:
        """Return the environment of a node; tests override this to run nodes of other versions.

        It has no settings, which would override the node's file, and it has the path of this package.
        It exempts the node from the security floors.
        """
        environ = {
            key: value for key, value in os.environ.items() if not key.startswith("COTERIE_")
        }
        paths = [str(Path(__file__).parents[2]), *filter(None, [environ.get("PYTHONPATH")])]
        return environ | {"PYTHONPATH": os.pathsep.join(paths), floors.STARTED_BY: floors.LAUNCHER}

    def prepare(self, *, log_level: str = "info") -> None:
        """Write secret and settings, and check that all ports are free.

        Raises:
            CannotStart: the folder contains a cluster of another size or format, or a port is in use.
        """
        self._check_format()
        self._check_size()
        for member in self.members.values():
            for address in (member.http, member.listen, *member.fronts.values()):
                _check_free(address)
        self.folder.mkdir(parents=True, exist_ok=True)
        self._make_secret()
        for name in self.members:
            self._settings_file(name).write_text(self._settings(name, log_level), encoding="utf-8")

    def configure(self, name: str, **settings: object) -> dict[str, object]:
        """Change settings of a node for its next start, and return their previous values.

        None removes a setting.
        """
        file = self._settings_file(name)
        before = tomllib.loads(file.read_text(encoding="utf-8"))
        after = {key: value for key, value in (before | settings).items() if value is not None}
        file.write_text(as_toml(after), encoding="utf-8")
        return {key: before.get(key) for key in settings}

    def wipe(self, name: str) -> None:
        """Delete the data of a stopped node."""
        shutil.rmtree(self.folder / name)

    async def start(self, *names: str) -> None:
        """Start these nodes; by default, all."""
        for name in names or tuple(self.members):
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                *self.program,
                "--config",
                str(self._settings_file(name)),
                env=self.environ_of(name),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                # Do not send them Ctrl-C from the terminal: `stop` ends them.
                process_group=0,
                preexec_fn=processes.dies_with_parent(),
            )
            self._processes[name] = process
            self._watchers[name] = asyncio.create_task(self._watch(name, process))

    def pid_of(self, name: str) -> int:
        """Return the process id of a node, or the last one that it had."""
        return self._processes[name].pid

    def signal(self, name: str, number: int) -> None:
        """Send a signal to a node, unless it has ended."""
        process = self._processes[name]
        if process.returncode is None:
            # Not `send_signal`: it collects the status of a process that has just ended, and asyncio
            # then reports the return code 255.
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, number)

    def pause(self, name: str) -> None:
        """Suspend a node, unless it has ended. Its connections stay open, but it does not respond."""
        if name in self.running:
            self.paused.add(name)
            self.signal(name, signal.SIGSTOP)

    def resume(self, name: str) -> None:
        """Resume a suspended node."""
        self.paused.discard(name)
        self.signal(name, signal.SIGCONT)

    async def ended(self, name: str) -> int:
        """Wait until the process of a node ends, and return its return code."""
        await asyncio.wait({self._watchers[name]})
        returncode = self._processes[name].returncode
        assert returncode is not None
        return returncode

    async def stop(self, *, grace_s: float = 10.0) -> tuple[str, ...]:
        """Stop all nodes; kill those that still run after the grace period, and return their names."""
        for name in self.running:
            self.signal(name, signal.SIGTERM)
        watchers = set(self._watchers.values())
        if watchers:
            await asyncio.wait(watchers, timeout=grace_s)
        return await self.kill()

    async def kill(self, *names: str) -> tuple[str, ...]:
        """Kill these nodes at once, by default all; return the names of those that were running."""
        names = names or tuple(self._processes)
        killed = tuple(name for name in names if name in self.running)
        for name in killed:
            self.signal(name, signal.SIGKILL)
        for name in names:
            await self.ended(name)
        return killed

    async def state(self, name: str) -> ClusterView | None:
        """Return a node's view of the cluster; None if it does not respond."""
        try:
            async with AsyncClient(
                self.members[name].url, policy=PROBE, timeout_ms=1_000, token=self.root_token
            ) as client:
                return await client.cluster()
        except CoterieError:
            return None

    async def init(self, *, within_s: float) -> None:
        """Found the cluster when its nodes run, unless one of them has data.

        Raises:
            CannotStart: a node has ended.
            TimeoutError: the time is over.
        """
        url, policy = self.endpoints[0], Policy(attempt_ms=10_000, attempts_max=1)
        async with (
            asyncio.timeout(within_s),
            AsyncClient(url, policy=policy, token=self.root_token) as client,
        ):
            while True:
                self._check_running(self._processes)
                try:
                    await client.call(operations.init_cluster())
                except CoterieError as error:
                    if error.code != "already_initialized":
                        await asyncio.sleep(POLL_EVERY_S)
                        continue
                return

    async def until_ready(self, *names: str, within_s: float) -> ClusterView:
        """Wait until these nodes (by default, all running voters) are ready and agree on the leader.

        Raises:
            CannotStart: a node has ended.
            TimeoutError: the time is over.
        """
        expected = names or self.running
        async with asyncio.timeout(within_s):
            while True:
                self._check_running(expected)
                states = await asyncio.gather(*(self.state(name) for name in expected))
                ready = next((state for state in states if state and state.ready), None)
                if ready and not names:
                    # A node that was removed runs, but never gets ready.
                    states = [
                        one
                        for name, one in zip(expected, states, strict=True)
                        if name in ready.voters
                    ]
                if agreed_leader(states) is not None and states[0] is not None:
                    return states[0]
                await asyncio.sleep(POLL_EVERY_S)

    def _check_running(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self.running:
                returncode = self._processes[name].returncode or 0
                raise CannotStart(f"{name} {processes.ending_of(returncode)}")

    async def _watch(self, name: str, process: asyncio.subprocess.Process) -> None:
        """Report the output of a node, and its end."""
        assert process.stdout is not None
        rest = b""
        while chunk := await process.stdout.read(65_536):
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                self._on_line(name, line.decode(errors="replace"))
        if rest:
            self._on_line(name, rest.decode(errors="replace"))
        returncode = await process.wait()
        self.paused.discard(name)
        self._on_end(name, returncode)

    def _settings_file(self, name: str) -> Path:
        return self.folder / f"{name}.toml"

    def _settings(self, name: str, log_level: str) -> str:
        """Return the settings of a node as TOML."""
        member = self.members[name]
        settings: dict[str, object] = {
            "cluster": "local",
            "node": name,
            "data": name,
            "http": str(member.http),
            "listen": str(member.listen),
            "secret_file": "secret",
            "log_format": "json",
            "log_level": log_level,
        }
        if self._access:
            settings["access"] = True
        for front, address in member.fronts.items():
            settings[FRONTS[front]] = str(address)
        settings["peers"] = {peer: str(other.listen) for peer, other in self.members.items()}
        return as_toml(settings)

    def _make_secret(self) -> None:
        secret, fresh = self.folder / "secret", self.folder / "secret.new"
        if secret.exists():
            return
        # Set the permissions before writing, and rename the complete file.
        fresh.touch(mode=0o600)
        fresh.write_text(secrets.token_urlsafe(32) + "\n", encoding="ascii")
        fresh.rename(secret)

    def _check_format(self) -> None:
        try:
            for name in self.members:
                check_format(self.folder / name)
        except OtherFormat as error:
            folders = sorted(str(file.parent) for file in self.folder.glob("n*/identity"))
            serve = f"coterie serve --config {shlex.quote(str(self.folder))}/NODE.toml"
            # `coterie dev` would found an empty cluster, in which no backup can be restored.
            # Its old versions wrote a setting that no longer exists.
            start = f"delete front_session_lock from each NODE.toml, and start each node of this version: {serve}"
            refusal = OtherFormat(error.found, start)
            raise CannotStart(
                f"{self.folder}: {refusal}\nTo start again without the data, run: rm -r {shlex.join(folders)}"
            ) from None

    def _check_size(self) -> None:
        """Reject another number of nodes: they are not members of this cluster."""
        known = {
            int(path.name[1:])
            for path in self.folder.glob("n*")
            if path.is_dir() and re.fullmatch(r"n[0-9]+", path.name)
        }
        if known and max(known) != len(self.members):
            raise CannotStart(
                f"{self.folder} contains a cluster of {max(known)} nodes, not "
                f"{len(self.members)}; use --nodes {max(known)}, or another folder with --data"
            )


def as_toml(settings: Mapping[str, object]) -> str:
    """Return settings as TOML; a dictionary becomes a table."""
    lines, tables = [], []
    for key, value in settings.items():
        if isinstance(value, dict):
            tables += ["", f"[{key}]", *(f'"{name}" = "{item}"' for name, item in value.items())]
        else:
            lines.append(f"{key} = {json.dumps(value)}")
    return "\n".join((*lines, *tables, ""))


def own_command() -> tuple[str, ...]:
    """Return the `coterie` command as the user called it: it may not be on the PATH."""
    script = Path(sys.argv[0])
    return (str(script),) if script.name == "coterie" else (sys.executable, "-m", "coterie")


def _check_free(address: Address) -> None:
    with socket.socket() as probe:
        # Like the server: connections in TIME_WAIT do not block a port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(address)
        except OSError as error:
            raise CannotStart(
                f"cannot listen on {address}: {error.strerror}; stop the process that uses it (perhaps "
                'another "coterie dev"), or use --http-base, --peer-base and --front-base'
            ) from None
