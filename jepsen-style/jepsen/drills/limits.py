"""Incidents in which a producer loops until a limit of the whole cluster refuses it.

The size of its jobs and the memory of the nodes decide which limit comes first.
"""

from __future__ import annotations

import asyncio
from typing import Final

from coterie.errors import MemoryFull, PutIncomplete, QueueFull
from jepsen.drills.drill import Drill

_MEMORY_FULL: Final = "new data is refused", "stop its producer"
_FILL_S_MAX: Final = 2 * 3_600


async def _loop(
    drill: Drill, bodies: list[str], *words: str, group: str | None = None, callers: int = 1
) -> None:
    """Put the same jobs until the alert fires, and then purge them. The advice must have the words.

    The time for filling a cluster depends on the machine. So the cause begins with the first refusal.
    """
    refused = asyncio.Event()

    async def produce() -> None:
        async with drill.site.client("bulk") as client:
            while True:
                try:
                    await client.tube("bulk").put_many(bodies, group=group)
                except PutIncomplete as error:
                    if any(isinstance(each, MemoryFull | QueueFull) for each in error.results):
                        refused.set()

    began = drill.app.now()
    producers = [drill.app.spawn(produce()) for _ in range(callers)]
    await asyncio.wait_for(refused.wait(), _FILL_S_MAX)
    drill.figures.append(f"The first put was refused after {drill.app.now() - began:.0f} s.")
    async with drill.cause():
        advice = await drill.notice("cluster_full", *words, 'tube "bulk"')
        await asyncio.sleep(120)
        for producer in producers:
            producer.cancel()
    memory = max(drill.bed.holdings(name)["memory"] for name in drill.site.names)
    drill.figures.append(f"At the limit, a node had {memory:,} MiB of resident memory.")
    await drill.follow(advice, "jobs purge")
    drill.require_no_failed_calls()


def _require_announcement(drill: Drill) -> None:
    before = (one for one in drill.monitor.samples if one.at < drill.began)
    is_announced = any("cluster_almost_full" in one.warnings for one in before)
    drill.require("notices", is_announced, "no warning came before the limit")


async def producer_loops(drill: Drill) -> None:
    """A producer loops with jobs of 20 kB, on one node with its default memory."""
    await _loop(drill, ["x" * 20_000] * 20, *_MEMORY_FULL, callers=4)
    _require_announcement(drill)


async def tenant_loops(drill: Drill) -> None:
    """A producer loops with small jobs of one group, on one node with its default memory.

    A job with a group is never packed, so the number of jobs reaches its limit first.
    """
    await _loop(drill, ["x" * 200] * 100, "limit of 2,000,000 jobs", group="tenant-7", callers=4)
    _require_announcement(drill)


async def small_memory(drill: Drill) -> None:
    """A producer loops until a memory of 256 MiB is full."""
    await _loop(drill, ["x" * 1_000] * 20, *_MEMORY_FULL)
