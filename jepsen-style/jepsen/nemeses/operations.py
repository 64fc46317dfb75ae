"""Normal operations of an administrator, repeated under load.

They only use the public API and SIGTERM.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen.nemeses.base import Fault, FaultContext, Touched, meanwhile
from jepsen.testbed import Testbed
from jepsen.versions import LATER, copy_with

FAMILY = "operations"


@asynccontextmanager
async def hand_over_loop(context: FaultContext) -> AsyncIterator[Touched]:
    """Transfer leadership to random nodes several times a second, requested at random nodes."""
    bed = context.bed
    asks = [
        (context.rng.choice(bed.names), context.rng.choice([None, *bed.names])) for _ in range(500)
    ]
    pauses = [context.seconds(0.02, 1.0) for _ in asks]

    async def hand_over() -> None:
        for (node, to), pause_s in zip(asks, pauses, strict=True):
            await bed.transfer(node, to)
            await asyncio.sleep(pause_s)

    async with meanwhile(hand_over()):
        yield {"nodes": list(bed.names)}


@asynccontextmanager
async def hand_over_and_kill(context: FaultContext) -> AsyncIterator[Touched]:
    """Kill the target or the old leader during a transfer of leadership."""
    bed = context.bed
    async with context.nodes:
        leader, others = await bed.roles()
        target = context.rng.choice(others)
        victim = context.rng.choice([leader, target])
        asked = asyncio.create_task(bed.transfer(leader, target))
        try:
            await asyncio.sleep(context.seconds(0.0, 0.05))
            await bed.kill9(victim)
            yield {"nodes": [victim], "to": target, "leader": victim == leader}
        finally:
            await asked
            await bed.start(victim)


@asynccontextmanager
async def rolling_restart(context: FaultContext) -> AsyncIterator[Touched]:
    """Stop (SIGTERM) and start every node in turn, as during an upgrade."""
    bed = context.bed
    order = context.rng.sample(bed.names, len(bed.names))

    async def roll() -> None:
        for name in order:
            await _restart(bed, name)

    async with context.nodes:
        try:
            async with meanwhile(roll()):
                yield {"nodes": order}
        finally:
            await bed.start()


@asynccontextmanager
async def rolling_upgrade(context: FaultContext) -> AsyncIterator[Touched]:
    """Install a later version with a new feature level on one node after the other, and go back."""
    bed = context.bed
    order = context.rng.sample(bed.names, len(bed.names))
    if bed.later is None:
        bed.later = await asyncio.to_thread(copy_with, bed.folder / "later", LATER)

    async def roll() -> None:
        for name in order:
            bed.upgraded.add(name)
            await _restart(bed, name)
        for name in order:
            bed.upgraded.remove(name)
            await _restart(bed, name)

    async with context.nodes:
        try:
            async with meanwhile(roll()):
                yield {"nodes": order}
        finally:
            for name in sorted(bed.upgraded):
                await bed.terminate(name)
            bed.upgraded.clear()
            await bed.start()


async def _restart(bed: Testbed, name: str) -> None:
    """Restart a node, and wait until it is ready, with a limit, because other faults may prevent this."""
    await bed.terminate(name)
    await bed.start(name)
    for _ in range(50):
        view = await bed.view(name)
        if view is not None and view.ready:
            break
        await asyncio.sleep(0.1)


FAULTS = (
    Fault("hand-over-loop", FAMILY, hand_over_loop, (3.0, 10.0)),
    Fault("hand-over-and-kill", FAMILY, hand_over_and_kill, (0.5, 3.0)),
    Fault("rolling-restart", FAMILY, rolling_restart, (6.0, 15.0)),
    Fault("rolling-upgrade", FAMILY, rolling_upgrade, (10.0, 30.0)),
)
