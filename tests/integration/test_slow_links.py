"""Real nodes behind links with little bandwidth, through toxiproxy."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from jepsen.progress import until
from tests.integration.cluster import started
from tests.integration.toxiproxy import Server

pytestmark = pytest.mark.long

MB = 1_000_000


@pytest.mark.parametrize(("size_mb", "mbit_per_s", "pause_s"), [(10, 5, 0.0), (20, 20, 0.5)])
async def test_a_snapshot_arrives(
    tmp_path: Path, toxiproxy: Server, size_mb: int, mbit_per_s: int, pause_s: float
) -> None:
    """Then large entries are committed over the same link."""
    async with started(tmp_path, server=toxiproxy, snapshot_bytes=size_mb * MB) as cluster:
        leader, (behind, other) = await cluster.roles()

        async def put() -> None:
            puts = [{"call": "POST /v1/tubes/t/jobs", "body": "x" * (MB // 20)}] * 20
            reply = await cluster.ask(leader, "POST", "/v1/batch", {"commands": puts})
            assert reply.status == 200, reply.body

        async def has_snapshot() -> bool:
            return cluster.snapshot_index(leader) > 0

        async def is_receiving() -> bool:
            return any(file.stat().st_size > MB for file in (tmp_path / behind).glob("*.tmp"))

        await cluster.kill9(behind)
        for _ in range(size_mb):
            await put()
        await until(has_snapshot, "a snapshot")
        for (source, target), link in cluster.links.items():
            if behind in (source, target):
                link.add("bandwidth", "upstream", rate=mbit_per_s * 125)
                link.slow("upstream", latency_ms=70)
        await cluster.start(behind)
        await until(is_receiving, "a part of the snapshot")
        cluster.pause(behind)
        await asyncio.sleep(pause_s)
        cluster.resume(behind)
        async with asyncio.timeout(120):
            await cluster.agree()
        assert cluster.snapshot_index(behind) == cluster.snapshot_index(leader)

        await cluster.kill9(other)
        await put()
