"""An hour on real processes, to find slow leaks: three equal rounds of incidents, of which the last may need no more than the second.

Node n3 never restarts, because a restart would hide a leak. Node n2 is killed in each round, and so shows how much memory the state needs.
Node n1 falls behind in each round, and restarts itself to load a snapshot.
"""

from __future__ import annotations

import asyncio
import contextlib
import statistics
from collections import defaultdict
from typing import Final

from jepsen.drills import loads
from jepsen.drills.drill import Drill, Scenario
from jepsen.drills.scenarios import deploy
from jepsen.drills.sites import Site

ROUNDS: Final = 3
ROUND_MINUTES: Final = 20
BACKLOG: Final = 1_500_000

_GROWTH_MAX: Final = 1.1
_NOISE: Final = {"memory": 0, "disk": 64, "descriptors": 10, "latency": 2}
"""Further growth that is not a leak, in MiB, descriptors and ms. The log grows and shrinks by 64 MiB."""

_MEMORY_RATIO_MAX: Final = 1.5
"""Memory of a node, divided by that of n2. Unlike `_GROWTH_MAX`, this limit does not rise with the leaks of earlier rounds."""


async def _leader_dies(drill: Drill) -> None:
    await drill.site.coterie("transfer", "--to", "n2")
    await drill.site.kill("n2")
    await asyncio.sleep(30)
    await drill.site.start("n2")


async def _jobs_fail(drill: Drill) -> None:
    drill.app.failing = {"invoices"}
    await asyncio.sleep(90)
    drill.app.failing = set()
    await deploy(drill)


async def _leader_freezes(drill: Drill) -> None:
    drill.bed.pause(leader := (await drill.site.roles())[0])
    await asyncio.sleep(30)
    drill.bed.resume(leader)


async def _batches_flood(drill: Drill) -> None:
    async with loads.flood(drill.site, "batches"):
        await asyncio.sleep(30)


async def _node_is_cut_off(drill: Drill) -> None:
    """Make n1 install a snapshot, on a slow machine too. Otherwise, the rounds would not be equal."""
    network = drill.bed.network
    earlier = set(drill.bed.output("n1"))
    for seconds in 30, 60, 120:
        await network.silence(*network.between(["n1"], ["n2", "n3"]))
        async with loads.flood(drill.site, "large-jobs"):
            await asyncio.sleep(seconds)
        await network.repair_all()
        await drill.site.until_healthy()
        if any("snapshot installed" in line for line in set(drill.bed.output("n1")) - earlier):
            return
    raise AssertionError("the flood was too slow to make n1 install a snapshot")


async def _backup(drill: Drill) -> None:
    await drill.site.coterie("backup", "--keep", 1, drill.site.cluster.folder)


_INCIDENTS: Final = (
    _leader_dies,
    _jobs_fail,
    _leader_freezes,
    _batches_flood,
    _node_is_cut_off,
    _backup,
)


def _use_of(drill: Drill, node: str) -> dict[str, float]:
    disk = 0
    for file in (drill.site.cluster.folder / node).iterdir():
        with contextlib.suppress(FileNotFoundError):
            disk += file.stat().st_size
    return {**drill.bed.holdings(node), "disk": disk >> 20}


async def _round(drill: Drill, number: int) -> dict[tuple[str, str], float]:
    """Cause each incident once. Return the median use of each resource by each node, and the latency of puts."""
    samples, began = defaultdict(list), drill.app.now()

    async def sample() -> None:
        while True:
            for node in drill.bed.running:
                for resource, value in _use_of(drill, node).items():
                    samples[resource, node].append(value)
            await asyncio.sleep(5)

    sampling = drill.app.spawn(sample())
    for step, incident in enumerate(_INCIDENTS, 1):
        await incident(drill)
        await drill.site.until_healthy()
        await drill.until_minute(ROUND_MINUTES * (number + step / len(_INCIDENTS)))
    sampling.cancel()
    samples["latency", "puts"] = [
        1_000 * seconds for at, seconds in drill.app.latencies if at > began
    ]
    for (resource, owner), values in sorted(samples.items()):
        drill.figures.append(
            f"{resource} of {owner} in round {number + 1}: median {statistics.median(values):.0f}, maximum {max(values):.0f}"
        )
    return {key: statistics.median(values) for key, values in samples.items()}


async def long_run(drill: Drill) -> None:
    """An hour with TLS, access control, 1.5 million jobs, short programs, and 18 incidents."""
    drill.app.spawn(
        loads.short_programs(drill.site, drill.app, 2 * 60 * ROUNDS * ROUND_MINUTES, every_s=0.5)
    )
    async with drill.cause():
        *_, before, last = [await _round(drill, number) for number in range(ROUNDS)]
    drill.figures.sort()
    drill.require_no_failed_calls()
    for (resource, owner), value in last.items():
        limit = _GROWTH_MAX * before[resource, owner] + _NOISE[resource]
        drill.require("recovers", value <= limit, f"the {resource} of {owner} still grows")
    output = (drill.bed.root / "logs" / "n3.log").read_text()
    has_restarted = "restarting to load a snapshot" in output
    drill.require("recovers", not has_restarted, "n3 has restarted, which would hide a leak")
    for node in "n1", "n3":
        ratio = last["memory", node] / last["memory", "n2"]
        problem = f"{node} needs {ratio:.2f} times the memory of a node that has restarted"
        drill.require("recovers", ratio <= _MEMORY_RATIO_MAX, problem)
    async with drill.site.client() as client:
        jobs = (await client.tube("bulk").show()).delayed
    drill.require("safe", jobs == BACKLOG, f"the backlog has {jobs} jobs")


async def _prepare(site: Site) -> None:
    await site.secure()
    await loads.put_backlog(site, BACKLOG)


LONG_RUN: Final = Scenario(
    script=long_run,
    prepare=_prepare,
    affected=("invoices",),
    exemptions={"notices": "each incident ends before an operator could act"},
    drains_within_s=1_000,
    is_heavy=True,
)
