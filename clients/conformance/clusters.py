"""The real clusters of a run."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import tempfile
from pathlib import Path
from typing import Self

from coterie.launcher.cluster import LocalCluster, members_on_free_ports

START_S = 90.0


class Clusters:
    """Starts clusters, and ends them with the run.

    Attributes:
        shared: three nodes for most cases. They were restored from a backup, so that their tokens are as
            large as possible, and they lack the first events.
        other: one node, from which that backup was taken.
        access: one node with access control.
    """

    shared: LocalCluster
    other: LocalCluster
    access: LocalCluster

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with self._stack:
            self.shared = await self._start(3)
            self.other = await self.found(1)
            self.access = await self.found(1, access=True)
            backup = str(self.folder / "backup")
            await _command(self.other, "backup", backup)
            await _command(self.shared, "init", "--from-backup", backup, "--above", str(2**52))
            await self.shared.until_ready(within_s=START_S)
            self._stack = self._stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def found(self, nodes: int, *, access: bool = False) -> LocalCluster:
        """Return a new cluster that is ready."""
        cluster = await self._start(nodes, access=access)
        await cluster.init(within_s=START_S)
        await cluster.until_ready(within_s=START_S)
        return cluster

    async def restored(self, original: LocalCluster) -> LocalCluster:
        """Return a new cluster of one node that is ready, with a backup of another cluster."""
        cluster = await self._start(1)
        backup = str(cluster.folder / "backup")
        await _command(original, "backup", backup)
        await _command(cluster, "init", "--from-backup", backup)
        await cluster.until_ready(within_s=START_S)
        return cluster

    async def _start(self, nodes: int, *, access: bool = False) -> LocalCluster:
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        cluster = LocalCluster(folder, members_on_free_ports(nodes), access=access)
        cluster.prepare(log_level="warning")
        self._stack.push_async_callback(cluster.kill)
        await cluster.start()
        return cluster


async def _command(cluster: LocalCluster, *words: str) -> None:
    """Run a `coterie` command at the first node."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "coterie", *words),
        env=cluster.environ_of("n1") | {"COTERIE_ENDPOINTS": cluster.endpoints[0]},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    if process.returncode:
        raise RuntimeError(f"coterie {' '.join(words)} failed: {output.decode()}")
