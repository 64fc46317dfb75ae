"""Changes of the members under load, with `coterie members`, and nodes that return without their data.

Other faults may interrupt every change, so a command is repeated until it succeeds. At most one node lacks
data at any time: no Raft system survives the loss of more disks than its majorities allow.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen.nemeses.base import Fault, FaultContext, Make, Touched
from jepsen.testbed import UNUSABLE, Testbed

FAMILY = "members"

_CHANGE_S = 240.0
"""Time limit for a change, including all other faults of that time."""

_REFUSALS = 3


@asynccontextmanager
async def resize(context: FaultContext) -> AsyncIterator[Touched]:
    """Add the spare nodes, and then remove as many, often the leader. Each returns with its old data."""
    bed = context.bed
    added = sorted(bed.outside)
    for name in added:
        bed.wipe(name)
        await bed.start(name)
        await change(context, "add", name, str(bed.members[name].listen))
        # Not earlier, because other faults may damage as many nodes as this size allows.
        bed.outside.remove(name)
    yield {"nodes": added}
    for _ in added:
        leader, others = await bed.roles()
        name = context.rng.choice([leader, context.rng.choice(others)])
        await change(context, "remove", name)
        async with context.nodes:
            await bed.kill9(name, children=True)
            bed.outside.add(name)
        await check_refused(context, name)
        await bed.kill9(name, children=True)


@asynccontextmanager
async def demote(context: FaultContext) -> AsyncIterator[Touched]:
    """Make a voter a learner for some time."""
    (name,) = context.some_nodes(1)
    await change(context, "demote", name)
    yield {"nodes": [name]}
    await change(context, "promote", name)


@asynccontextmanager
async def lost_disk(context: FaultContext) -> AsyncIterator[Touched]:
    """Delete the data of a node. It is refused until it is replaced."""
    (name,) = context.some_nodes(1)
    async with context.nodes:
        await context.bed.kill9(name, children=True)
        context.bed.wipe(name)
        await check_refused(context, name)
    yield {"nodes": [name]}
    await change(context, "replace", name)


@asynccontextmanager
async def old_copy(context: FaultContext) -> AsyncIterator[Touched]:
    """Set the data of a node back to an earlier copy. It is refused until it is replaced."""
    bed, copy = context.bed, context.bed.root / "copy"
    (name,) = context.some_nodes(1)
    data = bed.folder / name
    async with context.nodes:
        await bed.kill9(name, children=True)
        bed.disks[name].lose_power()
        shutil.copytree(data, copy)
        await bed.start(name)
    yield {"nodes": [name]}
    async with context.nodes:
        await bed.kill9(name, children=True)
        bed.wipe(name)
        copy.rename(data)
        # Nodes that have not seen a later start cannot refuse the copy.
        if _is_known_as_old(bed, name):
            await check_refused(context, name, UNUSABLE)
            await bed.kill9(name, children=True)
        bed.wipe(name)
        await bed.start(name)
    await change(context, "replace", name)


async def check_refused(context: FaultContext, name: str, *returncodes: int) -> None:
    """Run a node that the others must refuse, and check that it serves no reads.

    Args:
        returncodes: with which it may stop.
    """
    await context.bed.start(name)
    context.bed.excuse(name, *returncodes)
    answers = 0
    while answers < _REFUSALS and name in context.bed.running:
        answer = await context.bed.read(name)
        answers += answer != "unreachable"
        if answer == "ok":
            context.fact("node.served", name)
        await asyncio.sleep(0.3)


async def change(context: FaultContext, action: str, name: str, *more: str) -> None:
    """Change the members, and repeat the command while other faults prevent it.

    Raises:
        RuntimeError: it did not succeed in time.
    """
    ends_s = time.monotonic() + _CHANGE_S
    while True:
        try:
            return await context.bed.change_members(action, name, *more)
        except RuntimeError as error:
            view = await context.bed.view(name)
            is_ready = view is not None and view.ready
            # The previous attempt has succeeded, although its command failed.
            if "unknown node" in str(error) or ("has its data" in str(error) and is_ready):
                return None
            if time.monotonic() > ends_s:
                raise
        await asyncio.sleep(0.5)


def _is_known_as_old(bed: Testbed, name: str) -> bool:
    """Return whether all other nodes have stored a later start than this data folder has."""
    identity, *others = (
        json.loads((bed.folder / node / "identity").read_bytes().partition(b" ")[2])
        for node in (name, *(other for other in bed.names if other != name))
    )
    known = [other["starts"].get(identity["unique"]) for other in others]
    return None not in known and not set(known) & set(identity["history"])


def _fault(name: str, make: Make, hold_s: tuple[float, float], weight: int = 2) -> Fault:
    return Fault(name, FAMILY, make, hold_s, needs=frozenset({"spares"}), weight=weight)


FAULTS = (
    _fault("resize", resize, (1.0, 8.0), 4),
    _fault("demote", demote, (0.5, 6.0)),
    _fault("lost-disk", lost_disk, (0.0, 4.0)),
    _fault("old-copy", old_copy, (1.0, 6.0)),
)
