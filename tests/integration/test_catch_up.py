"""A node restarts itself to load a large snapshot."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import patch

import pytest

from coterie.host import floors
from jepsen.progress import until
from tests.cli.running import finish
from tests.host.systems import needs_linux
from tests.host.test_floors import add_metadata
from tests.integration.cluster import NAMES, Cluster, started

pytestmark = [pytest.mark.long, needs_linux]

SNAPSHOT_ENTRIES = 20
JOBS = 100
RESTARTING = "restarting to load a snapshot"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Return a cluster whose state is too large to be replaced in a running node."""
    async with started(tmp_path, snapshot_entries=SNAPSHOT_ENTRIES) as cluster:
        for _ in range(JOBS):
            await put(cluster, "n1", "large", "x" * 50_000)
        yield cluster


async def put(cluster: Cluster, node: str, tube: str, body: str) -> None:
    reply = await cluster.ask(node, "POST", f"/v1/tubes/{tube}/jobs", {"body": body})
    assert reply.status == 201, reply


def count(cluster: Cluster, node: str, event: str) -> int:
    return sum(event in line for line in cluster.lines[node])


async def leave_behind(cluster: Cluster) -> str:
    """Start a follower whose next entries the leader has deleted, and return its name."""
    follower = await stop_and_compact(cluster)
    await cluster.start(follower)
    return follower


async def stop_and_compact(cluster: Cluster) -> str:
    """Kill a follower, write until the leader has deleted its next entries, and return its name."""
    leader, (follower, _) = await cluster.roles()
    await cluster.kill(follower)
    far_enough = (await cluster.see(leader)).applied + 3 * SNAPSHOT_ENTRIES
    while cluster.snapshot_index(leader) < far_enough:
        await put(cluster, leader, "small", "x")
    cluster.lines[follower].clear()
    return follower


async def until_logged(cluster: Cluster, node: str, event: str) -> None:
    async def is_logged() -> bool:
        return count(cluster, node, event) > 0

    await until(is_logged, f"{node} logs: {event}")


async def test_a_follower_restarts_once_in_the_same_process(cluster: Cluster) -> None:
    follower = await leave_behind(cluster)
    pid = cluster.pid_of(follower)
    await until_logged(cluster, follower, "snapshot installed")
    await cluster.until_ready(*NAMES)
    await cluster.agree()
    assert cluster.pid_of(follower) == pid
    assert count(cluster, follower, RESTARTING) == 1
    assert (await cluster.get(follower, "/v1/tubes/large")).body["ready"] == JOBS
    cluster.signal(follower, signal.SIGTERM)
    assert await cluster.ended(follower) == 0


async def test_sigterm_ends_a_node_that_restarts(cluster: Cluster) -> None:
    """The next start loads the snapshot, without another transfer."""
    follower = await leave_behind(cluster)
    await until_logged(cluster, follower, RESTARTING)
    cluster.signal(follower, signal.SIGTERM)
    # Python has no handler in the first milliseconds of a start.
    assert await cluster.ended(follower) in {0, -signal.SIGTERM}
    cluster.crashed.clear()
    await cluster.start(follower)
    await cluster.until_ready(*NAMES)
    assert count(cluster, follower, RESTARTING) == 1


async def test_a_node_that_restarts_with_an_old_library_continues_and_reports_it(
    cluster: Cluster, tmp_path: Path
) -> None:
    """A deployment of the application has downgraded the library while the node was running."""
    follower = await stop_and_compact(cluster)
    others, site = cluster.running, tmp_path / "site"
    site.mkdir()
    # Start it as an operator does. It cannot get the snapshot before the downgrade.
    environ = cluster.environ_of(follower)
    del environ[floors.STARTED_BY]
    environ["PYTHONPATH"] += f":{site}"
    for name in others:
        cluster.pause(name)
    with patch.object(cluster, "environ_of", return_value=environ):
        await cluster.start(follower)
    await until_logged(cluster, follower, "serving")
    add_metadata(site, "aiohttp", "3.12.0")
    for name in others:
        cluster.resume(name)

    await until_logged(cluster, follower, "this node has a problem")
    await cluster.until_ready(*NAMES)
    assert count(cluster, follower, RESTARTING) == 1
    code, out, _ = await finish("status", "--endpoints", cluster.members[follower].url)
    assert code == 1
    assert f"{follower}: libraries lack security fixes for a node: aiohttp 3.12.0" in out


async def test_the_followers_of_a_restored_cluster_restart_together(
    cluster: Cluster, tmp_path: Path
) -> None:
    """The founder loses its majority meanwhile."""
    backup = str(tmp_path / "large.backup")
    await cluster.succeeds("backup", backup)
    await cluster.kill()
    await cluster.start_empty(*NAMES)
    await cluster.succeeds("init", "--from-backup", backup, at=["n1"])
    await cluster.until_ready(*NAMES)
    assert [count(cluster, name, RESTARTING) for name in NAMES] == [0, 1, 1]
    replies = await asyncio.gather(*(cluster.get(name, "/v1/tubes/large") for name in NAMES))
    assert [reply.body["ready"] for reply in replies] == [JOBS] * 3


async def test_a_replaced_node_restarts_and_becomes_a_voter(cluster: Cluster) -> None:
    leader, (follower, _) = await cluster.roles()
    await cluster.kill(follower)
    await cluster.start_empty(follower)
    await cluster.succeeds("members", "replace", follower, at=[leader])
    await cluster.until_ready(*NAMES)
    assert count(cluster, follower, RESTARTING) == 1
    assert follower in (await cluster.see(leader)).voters
