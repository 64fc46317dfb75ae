"""The status of a running cluster for operators: readiness, ages, logs."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from unittest.mock import patch

import aiohttp
import pytest

from jepsen.ports import claimed_ports
from jepsen.preload.disk import NodeDisk, build
from jepsen.progress import until
from jepsen.tools.debian_programs import TOOLS
from tests.integration.cluster import NAMES, Cluster, Reply
from tests.integration.load import Load

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def served(cluster: Cluster, name: str, path: str) -> Reply:
    """Wait until a node that was restarted returns 200."""

    async def is_served() -> Reply | None:
        try:
            reply = await cluster.get(name, path)
        except aiohttp.ClientError:
            return None
        return reply if reply.status == 200 else None

    return await until(is_served, f"{path} of {name}")


async def test_a_restarted_node_is_ready_when_it_has_caught_up(cluster: Cluster) -> None:
    """Not as soon as it has found the leader."""
    leader, (restarted, _) = await cluster.roles()
    await cluster.kill(restarted)
    body = {"body": "x" * 60_000}
    jobs = [cluster.ask(leader, "POST", "/v1/tubes/t/jobs", body) for _ in range(400)]
    committed = max(reply.index for reply in await asyncio.gather(*jobs))
    await cluster.start(restarted)
    await served(cluster, restarted, "/readyz")
    assert (await cluster.get(restarted, "/v1/locks?consistency=stale")).index >= committed


async def test_a_node_without_state_refuses_stale_reads(cluster: Cluster) -> None:
    """Before it has found a leader, a restarted node does not know which entries are committed."""
    await cluster.open_session("n1")
    await cluster.kill(*cluster.members)
    await cluster.start("n2")
    await served(cluster, "n2", "/livez")
    reply = await cluster.get("n2", "/v1/sessions?consistency=stale")
    assert (reply.status, reply.code) == (503, "no_leader")


async def until_logged(cluster: Cluster, name: str, text: str, *, after: int) -> None:
    """Wait for a log message of a node after a number of lines."""

    async def is_logged() -> bool:
        return any(text in line for line in cluster.lines[name][after:])

    await until(is_logged, f"{name} logs {text}")


async def test_replace_the_secret_under_load(cluster: Cluster) -> None:
    """In three steps on all nodes. After each, a restarted node can connect to those that run."""
    file = cluster.folder / "secret"
    old, new = file.read_text(encoding="ascii").strip(), "a new secret of the cluster"
    async with Load(cluster, clients=6, locks=3) as load:
        for secrets, restarted in (([old, new], "n1"), ([new, old], "n2"), ([new], "n3")):
            logged = {name: len(lines) for name, lines in cluster.lines.items()}
            file.write_text("\n".join(secrets), encoding="ascii")
            for name in cluster.members:
                await until_logged(cluster, name, "files loaded", after=logged[name])
            await cluster.kill(restarted)
            await cluster.start(restarted)
            await cluster.until_ready(restarted)
            await load.grow(12)
    await cluster.kill("n1")
    # Its own file, because the other nodes read the shared one again.
    outdated = cluster.folder / "outdated-secret"
    outdated.touch(0o600)
    outdated.write_text(old, encoding="ascii")
    environ = cluster.environ_of("n1") | {"COTERIE_SECRET_FILE": str(outdated)}
    before = len(cluster.lines["n2"])
    with patch.object(cluster, "environ_of", return_value=environ):
        await cluster.start("n1")
    await until_logged(cluster, "n2", "does not know the secret", after=before)
    await cluster.kill("n1")


class SlowDisks(Cluster):
    """Three nodes whose disks can be slow."""

    def __init__(self, folder: Path, ports: list[int], shim: Path):
        super().__init__(folder, ports, settings={})
        self.disks = {name: NodeDisk(folder / name, folder / f"{name}.disk") for name in NAMES}
        self._shim = shim

    def environ_of(self, name: str) -> dict[str, str]:
        """Return the environment of a node, with the library that delays its syncs."""
        self.disks[name].prepare()
        environ = super().environ_of(name) | self.disks[name].environ()
        return environ | {"LD_PRELOAD": str(self._shim)}


async def test_a_leader_with_a_slow_disk_hands_over(tmp_path: Path) -> None:
    """After ten seconds with writes, and without an interruption."""
    shim = build(TOOLS)
    if shim is None:
        pytest.skip("no C compiler")
    with contextlib.ExitStack() as claims:
        async with SlowDisks(tmp_path, claimed_ports(2 * len(NAMES), claims), shim) as cluster:
            await cluster.found()
            slow = await cluster.leader()
            before = len(cluster.lines[slow])
            cluster.disks[slow].slow_syncs(80)
            async with Load(cluster, clients=3, locks=3) as load:
                await until_logged(cluster, slow, "leadership transferred", after=before)
                await load.grow(12)
            assert await cluster.leader() != slow
            for disk in cluster.disks.values():
                disk.close()
