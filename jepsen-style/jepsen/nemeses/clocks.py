"""Faults of clocks: the wall clock jumps or drifts; a monotonic clock runs fast or slow.

They use libfaketime in every node; `jepsen.preload.clock` describes what Coterie guarantees.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen.nemeses.base import Fault, FaultContext, Make, Touched, meanwhile

FAMILY = "clocks"
FAKETIME = frozenset({"faketime"})
RATE_MOST = 1.2
"""The fastest monotonic clock: a TTL may last 1/1.2 of its length in real time."""


@asynccontextmanager
async def wall_jump(context: FaultContext) -> AsyncIterator[Touched]:
    """Set the wall clocks of some nodes off by up to an hour, and back at the end."""
    bed = context.bed
    nodes = context.some_nodes(context.rng.randint(1, len(bed.names)))
    offsets_s = {
        name: context.rng.choice([-3600, -600, -60, -2, 2, 60, 600, 3600]) for name in nodes
    }
    try:
        for name, offset_s in offsets_s.items():
            bed.clocks[name].set_wall(offset_s=offset_s)
        yield {"nodes": nodes, "offsets_s": offsets_s}
    finally:
        for name in nodes:
            bed.clocks[name].reset_faults()


@asynccontextmanager
async def wall_strobe(context: FaultContext) -> AsyncIterator[Touched]:
    """Let the leader's wall clock jump back and forth every second or two."""
    bed = context.bed
    leader, _ = await bed.roles()
    jumps = [(context.rng.randint(-3600, 3600), context.seconds(1.0, 2.0)) for _ in range(60)]

    async def strobe() -> None:
        for offset_s, pause_s in jumps:
            bed.clocks[leader].set_wall(offset_s=offset_s)
            await asyncio.sleep(pause_s)

    try:
        async with meanwhile(strobe()):
            yield {"nodes": [leader]}
    finally:
        bed.clocks[leader].reset_faults()


def monotonic_drift(rate: float) -> Make:
    """Restart a node, usually the leader, with clocks of another rate, and restart it with normal
    clocks at the end, so that no monotonic clock ever goes back.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        async with context.nodes:
            name = context.some_nodes(1)[0]
            try:
                await bed.kill9(name)
                bed.clocks[name].monotonic_rate = rate
                await bed.start(name)
                # The rate matters most on the leader.
                async with meanwhile(_until_it_leads(context, name)):
                    yield {"nodes": [name], "rate": rate}
            finally:
                await bed.kill9(name)
                bed.clocks[name].monotonic_rate = 1.0
                await bed.start(name)

    return fault


async def _until_it_leads(context: FaultContext, name: str) -> None:
    bed = context.bed
    while True:
        view = await bed.view(name)
        if view is not None and view.ready and not view.leads:
            await bed.transfer(name, name)
        await asyncio.sleep(0.5)


def _fault(name: str, make: Make, hold_s: tuple[float, float], *, weight: int = 2) -> Fault:
    return Fault(name, FAMILY, make, hold_s, needs=FAKETIME, weight=weight)


FAULTS = (
    _fault("wall-jump", wall_jump, (2.0, 8.0)),
    _fault("wall-strobe", wall_strobe, (3.0, 8.0)),
    _fault("fast-clock", monotonic_drift(RATE_MOST), (4.0, 12.0)),
    _fault("slow-clock", monotonic_drift(0.8), (4.0, 12.0)),
)
