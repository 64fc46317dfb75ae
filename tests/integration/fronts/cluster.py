"""A cluster of real processes with all compatible fronts on every node."""

from __future__ import annotations

import contextlib
import dataclasses
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from coterie.config.values import Address
from coterie.fronts.registry import MODULES
from jepsen.ports import claimed_ports
from tests.integration.cluster import HOST, NAMES, Cluster

SESSION_QUEUE_SECRET = "a secret that both sides of the tests know"

# Short enough for several steps in a test, and long enough to observe each one on a slow machine.
SETTINGS: dict[str, object] = {
    "front_ticketd_sweep_ms": 500,
    "front_session_queue_secret": SESSION_QUEUE_SECRET,
}
"""Settings of all nodes, without the addresses of the fronts."""


class FrontCluster(Cluster):
    """Three nodes with all fronts.

    Args:
        ports: reserved ports, two and one per front for each node.
    """

    def __init__(self, folder: Path, ports: list[int]):
        super().__init__(folder, ports, settings=SETTINGS)
        self.members = {
            name: dataclasses.replace(
                member, fronts={front: Address(HOST, ports.pop()) for front in MODULES}
            )
            for name, member in self.members.items()
        }

    def at(self, node: str, front: str) -> Address:
        """Return the address of a front."""
        return self.members[node].fronts[front]

    def everywhere(self, front: str) -> Iterator[tuple[str, Address]]:
        """Return the address of a front on each node."""
        return ((name, member.fronts[front]) for name, member in self.members.items())


@contextlib.asynccontextmanager
async def started(folder: Path) -> AsyncIterator[FrontCluster]:
    """Run a cluster. It ends with the block, or if this process dies."""
    with contextlib.ExitStack() as claims:
        ports = claimed_ports((2 + len(MODULES)) * len(NAMES), claims)
        cluster = FrontCluster(folder, ports)
        try:
            async with cluster:
                await cluster.found()
                yield cluster
        finally:
            # Journals preallocate space, which would fill a small disk.
            shutil.rmtree(folder)
