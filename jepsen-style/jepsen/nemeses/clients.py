"""Faults of clients: pauses while they hold a lock, interrupted requests, access to only some
nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen.nemeses import network
from jepsen.nemeses.base import Fault, FaultContext, Make, Touched, meanwhile

FAMILY = "clients"


@asynccontextmanager
async def paused(context: FaultContext) -> AsyncIterator[Touched]:
    """Pause the clients of some slots, also between receiving a grant and using it."""
    slots = _some_slots(context)
    try:
        if context.arena is not None:
            for slot in slots:
                context.arena.pause(slot)
        yield {"slots": slots}
    finally:
        if context.arena is not None:
            for slot in slots:
                context.arena.resume(slot)


@asynccontextmanager
async def cut_in_the_middle(context: FaultContext) -> AsyncIterator[Touched]:
    """Interrupt the connections of clients again and again, so that they use other nodes."""
    bed = context.bed
    ways = [context.rng.choice(list(bed.network.clients)) for _ in range(400)]
    pauses = [context.seconds(0.02, 0.4) for _ in ways]

    async def cut() -> None:
        for way, pause_s in zip(ways, pauses, strict=True):
            await bed.network.cut(bed.network.clients[way])
            await asyncio.sleep(pause_s / 4)
            await bed.network.repair(bed.network.clients[way])
            await asyncio.sleep(pause_s)

    try:
        async with meanwhile(cut()):
            yield {"slots": list(range(bed.network.slots))}
    finally:
        await bed.network.repair_clients()


def sees(what: str) -> Make:
    """Let some slots reach only a minority, only the old leader, or no node."""

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        slots = _some_slots(context)
        leader, _ = await bed.roles()
        match what:
            case "leader":
                seen = [leader]
            case "minority":
                seen = context.some_nodes(len(bed.names) - bed.majority)
            case _:
                seen = []
        links = [
            bed.network.clients[slot, name]
            for slot in slots
            for name in bed.names
            if name not in seen
        ]
        try:
            await bed.network.cut(*links)
            yield {"slots": slots, "seen": seen}
        finally:
            await bed.network.repair(*links)

    return fault


@asynccontextmanager
async def old_leader_only(context: FaultContext) -> AsyncIterator[Touched]:
    """Let some slots reach only a leader that is separated from all other nodes."""
    async with sees("leader")(context) as touched, network.isolated(context, touched["seen"][0]):
        yield touched


@asynccontextmanager
async def minority_only(context: FaultContext) -> AsyncIterator[Touched]:
    """Let some slots reach only nodes that are separated from the majority."""
    async with sees("minority")(context) as touched, network.isolated(context, *touched["seen"]):
        yield touched


def _some_slots(context: FaultContext) -> list[int]:
    """Return about half of the slots, at least one."""
    slots = context.bed.network.slots
    return sorted(context.rng.sample(range(slots), max(1, slots // 2)))


FAULTS = (
    Fault("client-pause", FAMILY, paused, (0.5, 12.0), weight=3),
    Fault("client-cut", FAMILY, cut_in_the_middle, (2.0, 8.0)),
    Fault("client-sees-nobody", FAMILY, sees("nobody"), (1.0, 10.0), weight=1),
    Fault("client-sees-leader", FAMILY, sees("leader"), (1.0, 8.0), weight=1),
    # These two also separate nodes, so they belong to the lane of the network.
    Fault("client-sees-old-leader", network.FAMILY, old_leader_only, (2.0, 8.0)),
    Fault("client-sees-minority", network.FAMILY, minority_only, (2.0, 8.0)),
)
