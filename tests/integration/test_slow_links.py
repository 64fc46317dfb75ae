"""Real nodes behind links with little bandwidth, through toxiproxy."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from jepsen.progress import until
from tests.integration.cluster import Cluster, started
from tests.integration.toxiproxy import Server

MB = 1_000_000


async def put(cluster: Cluster, node: str) -> None:
    """Put one megabyte of jobs in one request."""
    puts = [{"call": "POST /v1/tubes/t/jobs", "body": "x" * (MB // 20)}] * 20
    reply = await cluster.ask(node, "POST", "/v1/batch", {"commands": puts})
    assert reply.status == 200, reply.body


async def catch_up(
    cluster: Cluster, behind: str, *, size_mb: int, mbit_per_s: int, pause_s: float = 0.0
) -> None:
    """Let a follower miss a snapshot, and receive it over links with a latency of 70 ms."""
    await cluster.kill(behind)
    leader = await cluster.leader(*cluster.running, other_than=behind)

    async def has_snapshot() -> bool:
        return cluster.snapshot_index(leader) > 0

    async def is_receiving() -> bool:
        return any(file.stat().st_size > MB for file in (cluster.folder / behind).glob("*.tmp"))

    for _ in range(size_mb):
        await put(cluster, leader)
    await until(has_snapshot, "a snapshot")
    links = cluster.links_of(behind)
    await cluster.network.add_toxic("bandwidth", *links, stream="upstream", rate=mbit_per_s * 125)
    await cluster.network.add_toxic("latency", *links, stream="upstream", latency=70)
    await cluster.start(behind)
    await until(is_receiving, "a part of the snapshot")
    cluster.pause(behind)
    await asyncio.sleep(pause_s)
    cluster.resume(behind)
    async with asyncio.timeout(120):
        await cluster.agree()
    assert cluster.snapshot_index(behind) == cluster.snapshot_index(leader)


@pytest.mark.parametrize(("size_mb", "mbit_per_s", "pause_s"), [(10, 5, 0.0), (20, 20, 0.5)])
async def test_a_snapshot_arrives(
    tmp_path: Path, toxiproxy: Server, size_mb: int, mbit_per_s: int, pause_s: float
) -> None:
    """Then a large entry is committed over the same link."""
    async with started(tmp_path, server=toxiproxy, snapshot_bytes=size_mb * MB) as cluster:
        await catch_up(cluster, "n3", size_mb=size_mb, mbit_per_s=mbit_per_s, pause_s=pause_s)
        leader, _ = await cluster.roles()
        await cluster.kill("n2" if leader == "n1" else "n1")
        await put(cluster, leader)
