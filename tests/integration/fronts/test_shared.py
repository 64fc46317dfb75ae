"""The shared cluster of these tests."""

from __future__ import annotations

import asyncio

import pytest

from coterie.fronts.registry import MODULES
from tests.integration.fronts.cluster import FrontCluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_all_nodes_have_all_fronts(cluster: FrontCluster) -> None:
    """Also after a restart."""
    for front in MODULES:
        for _, address in cluster.everywhere(front):
            _, writer = await asyncio.open_connection(*address)
            writer.close()
            await writer.wait_closed()
    victim = await cluster.leader()
    await cluster.kill(victim)
    await cluster.repair()
    for front in MODULES:
        _, writer = await asyncio.open_connection(*cluster.at(victim, front))
        writer.close()
        await writer.wait_closed()
