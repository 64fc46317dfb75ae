"""The compared systems: one process for each node, on the loopback interface.

All calls block, and must come from the main thread (see `processes.dies_with_us`).
"""

from __future__ import annotations

import hashlib
import http.client
import json
import os
import random
import re
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import trustme

from benchmarks import processes, programs
from benchmarks.programs import REPOSITORY
from coterie.gateway.credentials.principals import root_token
from jepsen.tools import debian_programs

NODES = 3
OTHER_CHECKOUT = "other checkout"
ASK_TIMEOUT_S = 2.0
POLL_S = 0.02


class Unsettled(Exception):
    """The cluster did not become stable in time."""


@dataclass(frozen=True, slots=True)
class Seen:
    """State of a node: the leader, as this system names it, and its progress."""

    node: str
    leader: str
    applied: int


class Conditions(NamedTuple):
    """Milliseconds that are added to each round trip between nodes, and to each sync."""

    delay_ms: float = 0
    sync_ms: float = 0

    def __str__(self) -> str:
        parts = (f"{self.delay_ms:g} ms between nodes", f"sync {self.sync_ms:g} ms")
        return ", ".join(part for part, value in zip(parts, self, strict=True) if value)


LOCAL = Conditions()


class Contender(ABC):
    """A cluster whose nodes are numbered from 0.

    Attributes:
        checkout: has the load generators in Go.
        warmup_s: time under load that it needs once to reach its speed.
        peer_ports: at which the nodes listen for each other.
        dialled_ports: to which they connect; those of a proxy if there is a delay.
    """

    name: str
    nodes = NODES
    checkout = REPOSITORY
    warmup_s = 0.5
    start_timeout_s = 30.0

    def __init__(self, folder: Path, rng: random.Random, conditions: Conditions = LOCAL):
        self.folder = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=folder))
        self.ports = processes.free_ports(self.nodes, rng)
        self.peer_ports = self.dialled_ports = processes.free_ports(self.nodes, rng)
        if conditions.delay_ms:
            self.dialled_ports = processes.free_ports(self.nodes, rng)
        self._headers = {"Content-Type": "application/json"}
        self._conditions = conditions
        self._proxy: subprocess.Popen[bytes] | None = None
        self._processes: list[subprocess.Popen[bytes] | None] = [None] * self.nodes

    @property
    @abstractmethod
    def version(self) -> str:
        """Return the name and version."""

    @abstractmethod
    def command(self, number: int) -> Sequence[str]:
        """Return the command line of a node."""

    @abstractmethod
    def status(self, number: int) -> Seen | None:
        """Return the state of a node; None if it knows no leader.

        Raises:
            OSError: it does not respond.
        """

    def hand_over(self, leader: int, to: int) -> tuple[str, str, bytes]:
        """Return method, path and body of a request for a leadership transfer."""
        raise NotImplementedError

    def port_for(self, client: str, number: int) -> int:
        """Return the port of a node for a client; see `load.Plan`."""
        return self.ports[number]

    def python(self) -> str:
        """Return the interpreter for its clients in Python."""
        return sys.executable

    @classmethod
    def missing(cls) -> str | None:
        """Return how to install it, on Debian; None if the system can run."""
        return None

    def environment(self) -> dict[str, str]:
        """Return the environment of a node, without any settings."""
        return {
            key: value
            for key, value in os.environ.items()
            if not key.startswith(("COTERIE_", "ETCD_"))
        }

    def pid(self, number: int) -> int:
        """Return the process id of a running node."""
        process = self._processes[number]
        assert process is not None
        return process.pid

    def start(self) -> int:
        """Start all nodes that are not running, and return the leader when all agree."""
        if self._conditions.delay_ms and self._proxy is None:
            ports = map("{}:{}".format, self.dialled_ports, self.peer_ports)
            command = (str(programs.build("delay")), f"{self._conditions.delay_ms / 2}ms", *ports)
            self._proxy = self._start_process(command, self.folder / "proxy.log")
        for number in range(self.nodes):
            if self._processes[number] is None:
                self.start_node(number)
        return self.settled()

    def start_node(self, number: int) -> None:
        """Start a node with its existing data."""
        command = self.command(number)
        if self._conditions.sync_ms:
            command = (str(programs.build("slowsync")), f"{self._conditions.sync_ms}ms", *command)
        self._processes[number] = self._start_process(command, self.log(number))

    def _start_process(self, command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
        return processes.start(command, log=log, environment=self.environment(), folder=REPOSITORY)

    def kill_node(self, number: int) -> None:
        """Kill a node."""
        process = self._processes[number]
        assert process is not None
        process.kill()
        self._processes[number] = None
        process.wait()

    def signal(self, number: int) -> None:
        """Send a signal to all nodes."""
        for process in self._processes:
            if process is not None:
                process.send_signal(number)

    def stop(self) -> None:
        """Stop all nodes."""
        for process in self._processes:
            if process is not None and process.poll() is None:
                process.terminate()
        for number, process in enumerate(self._processes):
            if process is not None:
                processes.end(process)
            self._processes[number] = None
        if self._proxy is not None:
            processes.end(self._proxy)
            self._proxy = None

    def log(self, number: int) -> Path:
        """Return the log file of a node."""
        return self.folder / f"node{number}.log"

    def settled(self, *, is_idle: bool = True) -> int:
        """Wait until all nodes agree on a leader and have applied the same entries; return the leader.

        Args:
            is_idle: False if clients are writing, so that the entries always differ.

        Raises:
            Unsettled: this took too long. The message has the end of each log.
        """
        deadline = time.monotonic() + self.start_timeout_s
        while time.monotonic() < deadline:
            for number, process in enumerate(self._processes):
                if process is not None and process.poll() is not None:
                    raise Unsettled(
                        self._describe_failure(f"node {number} ended: {process.returncode}")
                    )
            leader = self._agreed(is_idle)
            if leader is not None:
                return leader
            time.sleep(POLL_S)
        raise Unsettled(self._describe_failure("no rest"))

    def ask(self, number: int, method: str, path: str, body: bytes = b"") -> dict[str, Any]:
        """Return the JSON of `fetch`."""
        return json.loads(self.fetch(number, method, path, body) or b"{}")

    def connect(self, number: int) -> http.client.HTTPConnection:
        """Return a new connection to a node."""
        return http.client.HTTPConnection("127.0.0.1", self.ports[number], timeout=ASK_TIMEOUT_S)

    def fetch(self, number: int, method: str, path: str, body: bytes = b"") -> bytes:
        """Send a request to a node on a new connection.

        Raises:
            OSError: no response, or no success.
        """
        connection = self.connect(number)
        try:
            connection.request(method, path, body, self._headers)
            answer = connection.getresponse()
            data = answer.read()
        except http.client.HTTPException as error:
            raise OSError(f"{self.name}: node {number} broke off ({error!r})") from error
        finally:
            connection.close()
        if answer.status >= 300:
            raise OSError(f"{self.name}: {method} {path}: {answer.status} {data[:200]!r}")
        return data

    def ask_text(self, number: int, request: bytes) -> str:
        """Send a request to a node, and return all text until it closes the connection."""
        with socket.create_connection(("127.0.0.1", self.ports[number]), ASK_TIMEOUT_S) as link:
            link.sendall(request)
            return link.makefile().read()

    def _agreed(self, is_idle: bool) -> int | None:
        seen = []
        for number in range(self.nodes):
            try:
                seen.append(self.status(number))
            except OSError:
                return None
        if None in seen:
            return None
        views = [view for view in seen if view is not None]
        leaders = {view.leader for view in views}
        applied = [view.applied for view in views]
        # A node may have applied another entry between the requests.
        if len(leaders) != 1 or (is_idle and max(applied) - min(applied) > 5):
            return None
        names = [view.node for view in views]
        leader = leaders.pop()
        return names.index(leader) if leader in names else None

    def _describe_failure(self, what: str) -> str:
        lines = [f"{self.name}: {what}"]
        for number in range(self.nodes):
            log = self.log(number)
            tail = log.read_text(errors="replace").splitlines()[-8:] if log.exists() else []
            lines += [f"  node {number}: {line}" for line in tail]
        return "\n".join(lines)


class Coterie(Contender):
    """Three voters and any learners of `coterie serve`, with default settings and the front for beanstalkd."""

    name = "coterie"
    voters = NODES

    def __init__(
        self,
        folder: Path,
        rng: random.Random,
        conditions: Conditions = LOCAL,
        *,
        learners: int = 0,
        checkout: Path = REPOSITORY,
    ):
        """Create a cluster that is not running.

        Args:
            learners: their numbers follow those of the voters.
            checkout: has the code of the nodes and the clients, and perhaps its own `.venv`.
        """
        if checkout != REPOSITORY:
            self.name = OTHER_CHECKOUT
        self.nodes = self.voters + learners
        super().__init__(folder, rng, conditions)
        self.checkout = checkout.resolve()
        self._job_ports = processes.free_ports(self.nodes, rng)
        self._secret = secrets.token_hex(16)

    @property
    def version(self) -> str:
        return f"Coterie {self.ask(0, 'GET', '/v1/cluster')['nodes'][0]['version']}"

    def port_for(self, client: str, number: int) -> int:
        return (self._job_ports if client == "beanstalk" else self.ports)[number]

    def python(self) -> str:
        own = self.checkout / ".venv" / "bin" / "python"
        return str(own) if own.exists() else sys.executable

    def environment(self) -> dict[str, str]:
        return {
            **super().environment(),
            "COTERIE_SECRET": self._secret,
            "PYTHONPATH": str(self.checkout / "cluster"),
        }

    def command(self, number: int) -> Sequence[str]:
        peers = ",".join(f"n{i}=127.0.0.1:{self.dialled_ports[i]}" for i in range(self.voters))
        return (
            self.python(),
            *("-m", "coterie", "serve"),
            *("--cluster", "bench"),
            *("--node", f"n{number}"),
            *("--data", str(self.folder / f"n{number}")),
            *("--http", f"127.0.0.1:{self.ports[number]}"),
            *("--listen", f"127.0.0.1:{self.peer_ports[number]}"),
            *("--peers", peers),
            *("--front-beanstalkd", f"127.0.0.1:{self._job_ports[number]}"),
        )

    def status(self, number: int) -> Seen | None:
        response = self.ask(number, "GET", "/v1/cluster")
        if response["cluster_id"] is None and number == 0:
            self.ask(number, "POST", "/v1/cluster/init", b"{}")
        if response["cluster_id"] is None and number >= NODES:
            address = f"127.0.0.1:{self.dialled_ports[number]}"
            member = {"name": f"n{number}", "address": address, "voter": False}
            self.ask(0, "POST", "/v1/cluster/members", json.dumps(member).encode())
        if response["leader"] is None or not response["ready"]:
            return None
        return Seen(response["node"], response["leader"], response["applied"])

    def hand_over(self, leader: int, to: int) -> tuple[str, str, bytes]:
        return "POST", "/v1/cluster/transfer", json.dumps({"to": f"n{to}"}).encode()


class SecureCoterie(Coterie):
    """As in production: TLS for peers and clients, and clients with a token that may only use locks."""

    name = "coterie with TLS and access control"

    def __init__(self, *arguments: Any, **options: Any):
        super().__init__(*arguments, **options)
        authority = trustme.CA()
        self._ca = str(self.folder / "ca.pem")
        authority.cert_pem.write_to_path(self._ca)
        for number in range(self.nodes):
            certificate = authority.issue_cert("127.0.0.1", f"n{number}")
            certificate.private_key_and_cert_chain_pem.write_to_path(self.folder / f"n{number}.pem")
        self._headers["Authorization"] = f"Bearer {root_token(self._secret.encode())}"
        self._token = secrets.token_hex(32)

    def connect(self, number: int) -> http.client.HTTPConnection:
        tls = ssl.create_default_context(cafile=self._ca)
        return http.client.HTTPSConnection(
            "127.0.0.1", self.ports[number], timeout=ASK_TIMEOUT_S, context=tls
        )

    def environment(self) -> dict[str, str]:
        return super().environment() | {
            "COTERIE_CA": self._ca,
            "COTERIE_ACCESS_TOKEN": f"ct_bench_{self._token}",
        }

    def command(self, number: int) -> Sequence[str]:
        own = str(self.folder / f"n{number}.pem")
        return (
            *super().command(number),
            *("--access", "on", "--front-role", "bench"),
            *("--tls-ca", self._ca, "--tls-cert", own, "--tls-key", own),
            *("--http-tls-cert", own, "--http-tls-key", own),
        )

    def start(self) -> int:
        leader = super().start()
        digest = hashlib.sha256(self._token.encode()).hexdigest()
        token = {"principal": "bench", "roles": ["bench"], "digest": digest}
        self.ask(leader, "PUT", "/v1/roles/bench", b'{"rights": ["use locks/"]}')
        self.ask(leader, "PUT", "/v1/tokens/bench", json.dumps(token).encode())
        return self.settled()


class Etcd(Contender):
    """Three processes of etcd, with default settings except for the log."""

    name = "etcd"

    @property
    def version(self) -> str:
        return f"etcd {self.ask(0, 'GET', '/version')['etcdserver']}"

    def command(self, number: int) -> Sequence[str]:
        client = f"http://127.0.0.1:{self.ports[number]}"
        peers = [f"http://127.0.0.1:{port}" for port in self.dialled_ports]
        cluster = ",".join(f"n{i}={peer}" for i, peer in enumerate(peers))
        return (
            str(programs.etcd()),
            *("--name", f"n{number}"),
            *("--data-dir", str(self.folder / f"n{number}")),
            *("--listen-client-urls", client),
            *("--advertise-client-urls", client),
            *("--listen-peer-urls", f"http://127.0.0.1:{self.peer_ports[number]}"),
            *("--initial-advertise-peer-urls", peers[number]),
            *("--initial-cluster", cluster),
            *("--initial-cluster-state", "new"),
            *("--initial-cluster-token", "bench"),
            *("--logger", "zap"),
            *("--log-level", "error"),
        )

    def status(self, number: int) -> Seen | None:
        response = self.ask(number, "POST", "/v3/maintenance/status", b"{}")
        if response.get("leader", "0") == "0":
            return None
        return Seen(
            response["header"]["member_id"], response["leader"], int(response["raftAppliedIndex"])
        )

    def hand_over(self, leader: int, to: int) -> tuple[str, str, bytes]:
        target = self.status(to)
        assert target is not None
        body = json.dumps({"targetID": target.node}).encode()
        return "POST", "/v3/maintenance/transfer-leadership", body


class PythonEtcd3(Etcd):
    """etcd for the client python-etcd3, which has its own environment because it needs old libraries."""

    name = "python-etcd3"
    _VENV = REPOSITORY / ".venv" / "etcd3"

    @classmethod
    def missing(cls) -> str | None:
        install = f"{cls._VENV}/bin/pip install etcd3==0.12.0 protobuf==3.20.3 uvloop"
        return None if cls._VENV.exists() else f"python3.11 -m venv {cls._VENV} && {install}"

    def python(self) -> str:
        return str(self._VENV / "bin" / "python")


class ZooKeeper(Contender):
    """Three processes of Debian's ZooKeeper, with the settings of its example configuration."""

    name = "zookeeper"
    warmup_s = 10.0  # For the compiler of the Java VM.
    _JARS = ("/usr/share/java/zookeeper.jar", "/usr/share/java/slf4j-nop.jar")

    def __init__(self, folder: Path, rng: random.Random, conditions: Conditions = LOCAL):
        super().__init__(folder, rng, conditions)
        votes = processes.free_ports(self.nodes, rng)
        for number, port in enumerate(self.ports):
            # A node listens at the ports of its own line.
            logs = list(self.dialled_ports)
            logs[number] = self.peer_ports[number]
            servers = [f"server.{i + 1}=127.0.0.1:{logs[i]}:{votes[i]}" for i in range(self.nodes)]
            data = self.folder / f"n{number}"
            data.mkdir()
            (data / "myid").write_text(str(number + 1))
            settings = (
                *("tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false"),
                *(f"dataDir={data}", f"clientPort={port}", "clientPortAddress=127.0.0.1", *servers),
            )
            (data / "zoo.cfg").write_text("\n".join(settings))

    @classmethod
    def missing(cls) -> str | None:
        is_there = shutil.which("java") and Path(cls._JARS[0]).exists()
        return None if is_there else "apt-get install default-jre-headless libzookeeper-java"

    @property
    def version(self) -> str:
        return f"ZooKeeper {_version_in(self.ask_text(0, b'srvr'))}"

    def command(self, number: int) -> Sequence[str]:
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ("java", "-cp", ":".join(self._JARS), main, f"{self.folder}/n{number}/zoo.cfg")

    def status(self, number: int) -> Seen | None:
        # A follower does not report which node is the leader.
        reports = [self.ask_text(node, b"srvr") for node in range(self.nodes)]
        for node, report in enumerate(reports):
            if "Mode: leader" in report and "Mode: " in reports[number]:
                return Seen(str(number), str(node), 0)
        return None


class SingleNode(Contender):
    """A system without replication.

    Attributes:
        name: of its program, and of its Debian package.
        status_request: its response contains the version.
    """

    nodes = 1
    status_request: bytes

    @classmethod
    def missing(cls) -> str | None:
        return None if debian_programs.find(cls.name) else f"apt-get install {cls.name}"

    @property
    def version(self) -> str:
        return f"{self.name} {_version_in(self.ask_text(0, self.status_request))}"

    def status(self, number: int) -> Seen | None:
        return Seen("0", "0", 0) if self.ask_text(number, self.status_request) else None


class Redis(SingleNode):
    """Redis with default settings, so it responds before a write is on disk."""

    name = "redis-server"
    status_request = b"INFO server\r\nQUIT\r\n"

    def command(self, number: int) -> Sequence[str]:
        address = ("--bind", "127.0.0.1", "--port", str(self.ports[number]))
        return (str(debian_programs.find(self.name)), *address, "--dir", str(self.folder))


class Beanstalkd(SingleNode):
    """beanstalkd with a log that is synced after every write."""

    name = "beanstalkd"
    status_request = b"stats\r\nquit\r\n"

    def command(self, number: int) -> Sequence[str]:
        address = ("-l", "127.0.0.1", "-p", str(self.ports[number]))
        return (str(debian_programs.find(self.name)), *address, "-b", str(self.folder), "-f0")


def _version_in(status: str) -> str:
    found = re.search(r'version: ?"?([\d.]+)', status)
    return "of an unknown version" if found is None else found[1]
