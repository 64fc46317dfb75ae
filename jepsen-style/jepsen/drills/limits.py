"""Incidents in which a producer loops until a limit of the whole cluster refuses it.

The size of its jobs, and the memory and the disks of the nodes, decide which limit comes first.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

from coterie.errors import DiskFull, MemoryFull, PutIncomplete, QueueFull
from jepsen.drills import loads
from jepsen.drills.drill import Drill
from jepsen.drills.sites import RealSite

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


async def backlog_on_small_disk(drill: Drill) -> None:
    """A backlog uses 36 % of a disk of 1 GiB while snapshots are written, and then grows until that disk is full."""
    assert isinstance(drill.site, RealSite)
    name, size, body = (await drill.site.roles())[-1], 1 << 30, secrets.token_urlsafe(15_000)
    resize = await drill.site.move_to_small_disk(name, size)

    def snapshots() -> int:
        return sum("snapshot written" in line for line in drill.bed.output(name))

    async with drill.site.client("bulk") as client, drill.cause():
        tube, jobs = client.tube("bulk"), int(0.36 * size / len(body))

        async def put(number: int) -> None:
            await tube.put(body, key=str(number), replace=True, delay="1d")

        await drill.notice(f"disk_low {name}", f"the disk of {name}", "larger disk")
        for first in range(0, jobs, 10):
            await asyncio.gather(*map(put, range(first, first + 10)))
        # Each put replaces a job. 2 MB a second make a snapshot due about every half minute.
        before = snapshots()
        async with loads.arriving(drill.app, "uploads", lambda n: put(n % jobs), per_s=100):
            await asyncio.sleep(180)
        written = snapshots() - before
        drill.require("contains", written >= 3, f"{name} has written only {written} snapshots")

        drill.require_no_failed_calls()
        failed_calls = sum(drill.app.errors.values())

        # Now each put adds a job, until the jobs of the shop are refused too. Its locks must go on.
        with contextlib.suppress(DiskFull):
            for added in itertools.count(jobs):
                await put(added)
        drill.figures.append(
            f"Beside {written} snapshots, {failed_calls} calls failed. New data was refused at {added * len(body) / size:.0%} of the disk."
        )
        growing = drill.app.spawn(_keep_trying(put, added))
        await drill.notice("cluster_full", "new data is refused", f"node {name}", "larger disk")
        await asyncio.sleep(120)
        growing.cancel()
        resize(4 * size)
    failed = [
        call for call in drill.app.errors if call.startswith(("locks", "devices", "election"))
    ]
    drill.require("contains", not failed, f"calls have failed: {failed}")


async def _keep_trying(put: Callable[[int], Awaitable[None]], first: int) -> None:
    """Use the space again whenever a snapshot has freed some."""
    for number in itertools.count(first):
        try:
            await put(number)
        except DiskFull:
            await asyncio.sleep(0.1)


async def small_memory(drill: Drill) -> None:
    """A producer loops until a memory of 256 MiB is full."""
    await _loop(drill, ["x" * 1_000] * 20, *_MEMORY_FULL)
