"""Three nodes of RabbitMQ, for the benchmark of workers."""

from __future__ import annotations

import os
import random
import re
import secrets
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from benchmarks import processes
from benchmarks.contenders import ASK_TIMEOUT_S, LOCAL, Conditions, Contender, Seen
from jepsen.tools.go_programs import TOOLS

PACKAGES = ("rabbitmq-server=4.2.5", "erlang=27.3.4")
_PREFIX = TOOLS / "rabbitmq"
_AMQP_HEADER = b"AMQP\x00\x00\x09\x01"


class RabbitMQ(Contender):
    """A cluster with default settings. It cannot have a delay between its nodes.

    Erlang's nodes find each other through the port mapper `epmd`. Erlang would start that as a
    daemon, which outlives the run, so this class starts its own as a child.
    """

    name = "rabbitmq"
    start_timeout_s = 180.0

    def __init__(self, folder: Path, rng: random.Random, conditions: Conditions = LOCAL):
        super().__init__(folder, rng, conditions)
        self._server = _find_or_install()
        self._epmd: subprocess.Popen[bytes] | None = None
        [self._epmd_port] = processes.free_ports(1, rng)
        cookie = self.folder / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(secrets.token_hex(16))
        settings = ["cluster_formation.peer_discovery_backend = classic_config"] + [
            f"cluster_formation.classic_config.nodes.{number + 1} = n{number}@localhost"
            for number in range(self.nodes)
        ]
        (self.folder / "rabbitmq.conf").write_text("\n".join(settings) + "\n")

    @classmethod
    def missing(cls) -> str | None:
        if _find() or shutil.which("micromamba"):
            return None
        return "put rabbitmq-server 4.2 or micromamba on PATH"

    @property
    def version(self) -> str:
        found = re.search(rb"\x07versionS.{4}([\d.]+)", self._greeting(0), re.DOTALL)
        return f"RabbitMQ {found[1].decode() if found else 'of an unknown version'}"

    def environment(self) -> dict[str, str]:
        inherited = super().environment().items()
        return {key: value for key, value in inherited if not key.startswith("RABBITMQ_")} | {
            "PATH": f"{self._server.parent}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(self.folder),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(self._epmd_port),
            "ERL_FLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "ERL_CRASH_DUMP": str(self.folder / "erl_crash.dump"),
            # With this, the script becomes the node, and does not start it as a child.
            "RABBITMQ_ALLOW_INPUT": "true",
            "RABBITMQ_CONF_ENV_FILE": str(self.folder / "rabbitmq-env.conf"),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "enabled_plugins"),
            "RABBITMQ_LOG_BASE": str(self.folder),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_MNESIA_BASE": str(self.folder),
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        }

    def command(self, number: int) -> Sequence[str]:
        return (
            "env",
            f"RABBITMQ_NODENAME=n{number}@localhost",
            f"RABBITMQ_NODE_PORT={self.ports[number]}",
            f"RABBITMQ_DIST_PORT={self.peer_ports[number]}",
            self._script("rabbitmq-server"),
            "-noinput",
        )

    def status(self, number: int) -> Seen | None:
        # Each queue has its own leader: the node to which its client is connected.
        return Seen(str(number), "0", 0) if self._greeting(number) else None

    def start(self) -> int:
        self._epmd = self._start_process(["epmd"], self.folder / "epmd.log")
        leader = super().start()
        # A node that has not found the others serves alone, and would not replicate its queues.
        check = ["--quiet", "--node", "n0@localhost", "await_online_nodes", str(self.nodes)]
        subprocess.run(
            [self._script("rabbitmqctl"), *check],
            env=self.environment(),
            check=True,
            preexec_fn=processes.dies_with_us(),
        )
        return leader

    def stop(self) -> None:
        self.signal(signal.SIGKILL)  # A shutdown takes seconds.
        super().stop()
        if self._epmd is not None:
            processes.end(self._epmd)

    def _script(self, name: str) -> str:
        """Return a script of RabbitMQ. On PATH, packages have a wrapper that changes the user or the folder."""
        return str(self._server.resolve().with_name(name))

    def _greeting(self, number: int) -> bytes:
        with socket.create_connection(("127.0.0.1", self.ports[number]), ASK_TIMEOUT_S) as link:
            link.sendall(_AMQP_HEADER)
            return link.recv(4096)


def _find() -> Path | None:
    found = shutil.which("rabbitmq-server") or shutil.which("rabbitmq-server", path=_PREFIX / "bin")
    return Path(found) if found else None


def _find_or_install() -> Path:
    if found := _find():
        return found
    options = ("--yes", "--quiet", "--override-channels", "--channel", "conda-forge")
    subprocess.run(["micromamba", "create", *options, "--prefix", _PREFIX, *PACKAGES], check=True)
    return _PREFIX / "bin" / "rabbitmq-server"
