"""Disasters: all nodes are lost, and a new cluster is made from a backup or from one data folder.

Acknowledged writes may then be lost, so these faults are only for workloads that accept this: `fenced`
and `unfenced`, whose store keeps the tokens that it has seen. `mixed` does not include them.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from coterie.client.aio import Client
from coterie.client.core import Request, path_of
from coterie.errors import Refused
from jepsen.nemeses.base import Fault, Scene, Touched
from jepsen.testbed import Testbed

FAMILY = "disasters"

_APART_S = 5.0
"""Enough for the command to start on a busy machine."""

_ZOMBIE_S = 3.0
_NEW, _OLD = "new", "old"


@asynccontextmanager
async def restore(scene: Scene) -> AsyncIterator[Touched]:
    """Back up the cluster under load, continue, lose all nodes, and restore the backup."""
    bed = scene.bed
    file = str(bed.root / "restored.backup")
    async with scene.nodes, _new_cluster(scene):
        _, others = await bed.roles()
        node = scene.rng.choice(others)
        job = await _backed_up(scene, node, file)
        # Writes of this time are lost.
        await scene.rest(scene.seconds(0.5, 3.0))
        await bed.kill9(*bed.names, children=True)
        yield {"nodes": list(bed.names), "from": node}
        await _make(bed, "restore", file)
        await bed.start(*bed.names)
        await bed.until_served()
        scene.fact("backup.restored", job, found=await _exists(bed, job))


@asynccontextmanager
async def survivor(scene: Scene) -> AsyncIterator[Touched]:
    """Restore from the only data folder left. Another node returns with its old one, and is refused."""
    bed = scene.bed
    one, zombie = scene.rng.sample(bed.names, 2)
    async with scene.nodes, _new_cluster(scene):
        await bed.kill9(*bed.names, children=True)
        yield {"nodes": list(bed.names), "from": one, "zombie": zombie}
        await _make(bed, "recover", "--from", str(bed.folder / one), but=zombie)
        await bed.start(*bed.names)
        await scene.rest(_ZOMBIE_S)
        await bed.kill9(zombie, children=True)
        _swap(bed, zombie)
        await bed.start(zombie)
        await bed.until_served()


@asynccontextmanager
async def _new_cluster(scene: Scene) -> AsyncIterator[None]:
    """Keep other faults from starting the nodes, and remove the folders of the old cluster at the end."""
    bed = scene.bed
    bed.held |= set(bed.names)
    try:
        yield
    finally:
        bed.held -= set(bed.names)
        for folder in (_NEW, _OLD):
            shutil.rmtree(bed.root / folder, ignore_errors=True)


async def _backed_up(scene: Scene, node: str, file: str) -> str:
    """Write a backup of a node that lacks the latest write; return the job that it must have."""
    bed = scene.bed
    others = [name for name in bed.names if name != node]
    links = bed.between([node], others)
    await bed.cut(*links)
    try:
        async with Client([bed.members[name].url for name in others], timeout_ms=60_000) as client:
            job = await client.tube("backups").put(file)
        url = bed.members[node].url
        task = asyncio.create_task(bed.tool("backup", file, "--endpoints", url))
        # A correct node refuses it while it is isolated.
        await asyncio.wait({task}, timeout=_APART_S)
    finally:
        await bed.mend(*links)
    await task
    return str(job.job)


async def _exists(bed: Testbed, job: str) -> bool:
    async with Client(bed.endpoints, timeout_ms=60_000) as client:
        try:
            await client.call(Request("GET", path_of("jobs", job)))
        except Refused as refused:
            if refused.code != "job_not_found":
                raise
            return False
        return True


async def _make(bed: Testbed, *command: str, but: str | None = None) -> None:
    """Make a new cluster, and give each node its folder, except for one."""
    nodes = [word for name in bed.names for word in ("--node", name)]
    await bed.tool(*command, "--data", str(bed.root / _NEW), *nodes)
    for name in bed.names:
        if name != but:
            _swap(bed, name)


def _swap(bed: Testbed, name: str) -> None:
    """Replace the data folder of a stopped node by the new one."""
    (bed.root / _OLD).mkdir(exist_ok=True)
    (bed.folder / name).rename(bed.root / _OLD / name)
    (bed.root / _NEW / name).rename(bed.folder / name)


# Longer than the TTL of the workloads: clients may rely on their locks until it has passed.
_HOLD_S = (1.0, 3.0)

FAULTS = (
    Fault("restore", FAMILY, restore, _HOLD_S),
    Fault("survivor", FAMILY, survivor, _HOLD_S),
)
