"""Faults of processes: killed once or repeatedly, or suspended and resumed.

They only use signals. A killed node is started again at the end of the fault.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen.nemeses.base import Fault, FaultContext, Make, Touched, meanwhile

FAMILY = "processes"


def killed(who: str) -> Make:
    """Kill one node, the leader, a majority or all by SIGKILL; they are down for the duration of
    the fault.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        async with context.nodes:
            leader, _ = await context.bed.roles()
            match who:
                case "one":
                    nodes = context.some_nodes(1)
                case "leader":
                    nodes = [leader]
                case "majority":
                    nodes = context.some_nodes(context.bed.majority)
                case _:
                    nodes = list(context.bed.names)
            try:
                await context.bed.kill9(*nodes)
                yield {"nodes": nodes, "leader": leader in nodes}
            finally:
                await context.bed.start(*nodes)

    return fault


@asynccontextmanager
async def restart_storm(context: FaultContext) -> AsyncIterator[Touched]:
    """Kill one node after another and restart it immediately, before the previous one is ready."""
    bed = context.bed
    order = [context.rng.choice(bed.names) for _ in range(200)]
    pauses = [context.seconds(0.05, 1.2) for _ in order]

    async def storm() -> None:
        for name, pause_s in zip(order, pauses, strict=True):
            await bed.kill9(name)
            await bed.start(name)
            await asyncio.sleep(pause_s)

    async with context.nodes:
        try:
            async with meanwhile(storm()):
                yield {"nodes": list(bed.names)}
        finally:
            await bed.start()


def paused(who: str) -> Make:
    """Suspend the leader, a follower or a majority by SIGSTOP, and resume them at the end."""

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        async with context.nodes:
            leader, others = await context.bed.roles()
            match who:
                case "leader":
                    nodes = [leader]
                case "follower":
                    nodes = [context.rng.choice(others)]
                case "majority":
                    nodes = context.some_nodes(context.bed.majority)
                case _:
                    nodes = list(context.bed.names)
            try:
                for node in nodes:
                    context.bed.pause(node)
                yield {"nodes": nodes}
            finally:
                for node in nodes:
                    context.bed.resume(node)

    return fault


@asynccontextmanager
async def stuttering_leader(context: FaultContext) -> AsyncIterator[Touched]:
    """Suspend and resume the first leader repeatedly, each time for about an election timeout."""
    leader, _ = await context.bed.roles()
    lengths = [(context.seconds(0.1, 1.2), context.seconds(0.05, 0.5)) for _ in range(200)]

    async def stutter() -> None:
        for still_s, going_s in lengths:
            context.bed.pause(leader)
            await asyncio.sleep(still_s)
            context.bed.resume(leader)
            await asyncio.sleep(going_s)

    async with context.nodes:
        try:
            async with meanwhile(stutter()):
                yield {"nodes": [leader]}
        finally:
            context.bed.resume(leader)


FAULTS = (
    Fault("kill-one", FAMILY, killed("one"), (0.1, 4.0)),
    Fault("kill-leader", FAMILY, killed("leader"), (0.1, 4.0), weight=4),
    Fault("kill-majority", FAMILY, killed("majority"), (0.1, 4.0)),
    Fault("kill-all", FAMILY, killed("all"), (0.1, 3.0)),
    Fault("restart-storm", FAMILY, restart_storm, (3.0, 10.0)),
    # The election timeout is 0.4 to 0.9 s; the sessions of the workloads have a TTL of a few
    # seconds.
    Fault("pause-leader-short", FAMILY, paused("leader"), (0.1, 0.35)),
    Fault("pause-leader-long", FAMILY, paused("leader"), (1.0, 3.0)),
    Fault("pause-leader-ttl", FAMILY, paused("leader"), (6.0, 14.0)),
    Fault("pause-follower", FAMILY, paused("follower"), (0.5, 6.0)),
    Fault("pause-majority", FAMILY, paused("majority"), (0.5, 4.0)),
    Fault("pause-all", FAMILY, paused("all"), (0.5, 4.0), weight=1),
    Fault("stuttering-leader", FAMILY, stuttering_leader, (3.0, 8.0)),
)
