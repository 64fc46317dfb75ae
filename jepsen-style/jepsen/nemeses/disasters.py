"""Disasters: all nodes are lost, and a new cluster is made from a backup or from one data folder.

Acknowledged writes may then be lost, so these faults are only for workloads that allow this
(`Workload.allows_lost_writes`). The nemesis `mixed` does not include them.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import Request, path_of
from coterie.errors import Refused
from jepsen.nemeses.base import Fault, FaultContext, Make, Touched
from jepsen.nemeses.mistakes import init_in_vain
from jepsen.testbed import Testbed

FAMILY = "disasters"

_APART_S = 5.0
"""Enough for the command to start on a busy machine."""

_ZOMBIE_S = 3.0


def restore(times: int) -> Make:
    """Back up the cluster under load; then continue, lose all nodes, and restore it, once or more."""

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        file = str(bed.root / "restored.backup")
        async with context.nodes, _new_cluster(context):
            _, others = await bed.roles()
            node = context.rng.choice(others)
            job = await _backed_up(context, node, file)
            for number in range(times):
                # Writes of this time are lost.
                await context.rest(context.seconds(0.5, 3.0))
                await bed.kill9(*bed.names, children=True)
                if number:
                    await asyncio.sleep(context.seconds(*_HOLD_S))
                else:
                    yield {"nodes": list(bed.names), "from": node}
                for name in bed.names:
                    bed.wipe(name)
                await _found(context, "init", "--from-backup", file)
                context.fact("backup.restored", job, found=await _exists(bed, job))

    return fault


@asynccontextmanager
async def survivor(context: FaultContext) -> AsyncIterator[Touched]:
    """Recover from the only data folder left. Another node runs with its old one before and afterwards."""
    bed = context.bed
    one, zombie = context.rng.sample(bed.names, 2)
    async with context.nodes, _new_cluster(context) as aside:
        await bed.kill9(*bed.names, children=True)
        yield {"nodes": list(bed.names), "from": one, "zombie": zombie}
        for name in bed.names:
            if name != zombie:
                (bed.folder / name).rename(aside / name)
        await bed.start(*bed.names)
        await init_in_vain(context, one)
        await bed.kill9(*bed.names, children=True)
        (bed.folder / zombie).rename(aside / zombie)
        await _found(context, "recover", "--from", str(aside / one))
        await bed.kill9(zombie, children=True)
        (bed.folder / zombie).rename(aside / "new")
        (aside / zombie).rename(bed.folder / zombie)
        await bed.start(zombie)
        await context.rest(_ZOMBIE_S)
        await bed.kill9(zombie, children=True)
        bed.wipe(zombie)
        (aside / "new").rename(bed.folder / zombie)
        await bed.start(zombie)
        await bed.until_served()


@asynccontextmanager
async def _new_cluster(context: FaultContext) -> AsyncIterator[Path]:
    """Keep other faults from starting the nodes; yield a temporary place for data folders."""
    bed = context.bed
    bed.held |= set(bed.names)
    try:
        with tempfile.TemporaryDirectory(dir=bed.root) as aside:
            yield Path(aside)
    finally:
        bed.held -= set(bed.names)


async def _backed_up(context: FaultContext, node: str, file: str) -> str:
    """Write a backup of a node that lacks the latest write; return the job that it must have."""
    bed = context.bed
    others = [name for name in bed.names if name != node]
    links = bed.network.between([node], others)
    await bed.network.cut(*links)
    try:
        async with AsyncClient(
            [bed.members[name].url for name in others], timeout_ms=60_000
        ) as client:
            job = await client.tube("backups").put(file)
        url = bed.members[node].url
        task = asyncio.create_task(bed.tool("backup", file, "--endpoints", url))
        # A correct node refuses it while it is isolated.
        await asyncio.wait({task}, timeout=_APART_S)
    finally:
        await bed.network.repair(*links)
    await task
    return str(job.job)


async def _exists(bed: Testbed, job: str) -> bool:
    async with AsyncClient(bed.endpoints, timeout_ms=60_000) as client:
        try:
            await client.call(Request("GET", path_of("jobs", job)))
        except Refused as refused:
            if refused.code != "job_not_found":
                raise
            return False
        return True


async def _found(context: FaultContext, *command: str) -> None:
    """Start the nodes, which are empty, and found a new cluster with this command."""
    bed = context.bed
    await bed.start(*bed.names)
    context.fact("init.asked", command[0])
    await bed.tool(*command, "--endpoints", ",".join(bed.endpoints))
    await bed.until_served()


# Longer than the TTL of the workloads: clients may rely on their locks until it has passed.
_HOLD_S = (1.0, 3.0)

FAULTS = (
    Fault("restore", FAMILY, restore(1), _HOLD_S, loses_writes=True),
    Fault("restore-twice", FAMILY, restore(2), _HOLD_S, loses_writes=True),
    Fault("survivor", FAMILY, survivor, _HOLD_S, loses_writes=True),
)
