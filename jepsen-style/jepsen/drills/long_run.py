"""Hours on real processes, to find slow leaks: equal rounds of incidents, of which the last may need no more than the middle one.

Node n3 never restarts, because a restart would hide a leak. Node n2 is killed in each round, and so shows how much memory the state needs.
Node n1 falls behind in each round, and restarts itself to load a snapshot. Meanwhile, the real applications of `fleet` work, and have their own faults.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import statistics
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from jepsen.drills import loads
from jepsen.drills.drill import Drill, Scenario
from jepsen.drills.fleet.operation import MACHINES, Fleet
from jepsen.drills.fleet.workers import marked_processes
from jepsen.drills.scenarios import deploy
from jepsen.drills.sites import Site
from jepsen.testbed import holdings_of

MINUTES_MIN: Final = 10
BACKLOG: Final = 1_500_000

_ROUND_MINUTES: Final = 20
_ROUNDS_TO_COMPARE: Final = 3
"""The first round fills the caches, and two later ones can then be compared. A shorter run has no check of growth."""

_GROWTH_MAX: Final = 1.1
_NOISE: Final = {
    "memory": 4,
    "total memory": 32,
    "disk": 64,
    "descriptors": 10,
    "total descriptors": 50,
    "latency": 2,
    "processes": 10,
}
"""The resources that must not grow, and further growth that is not a leak, in MiB, descriptors, ms and processes.

The Go worker is so small that a tenth is about one MiB. The log grows and shrinks by 64 MiB.
The memory, the files and the subprocesses that jobs leak last until their child process is replaced.
"""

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
    links = network.between(["n1"], ["n2", "n3"])
    earlier = set(drill.bed.output("n1"))
    for seconds in 30, 60, 120:
        await network.silence(*links)
        async with loads.flood(drill.site, "large-jobs"):
            await asyncio.sleep(seconds)
        await network.repair(*links)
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


def _use_of(main: int, all_processes: Sequence[int]) -> dict[str, int]:
    use, all_uses = holdings_of(main), [*map(holdings_of, all_processes)]
    totals = {f"total {resource}": sum(one[resource] for one in all_uses) for resource in use}
    return {**use, **totals, "processes": len(all_processes)}


def _process_group(leader: int) -> list[int]:
    members = []
    for pid in (int(folder.name) for folder in Path("/proc").glob("[0-9]*")):
        with contextlib.suppress(ProcessLookupError):
            members += [pid] if os.getpgid(pid) == leader else []
    return members


def _use_of_node(drill: Drill, node: str) -> dict[str, int]:
    disk, pid = 0, drill.bed.pid_of(node)
    for file in (drill.site.cluster.folder / node).iterdir():
        with contextlib.suppress(FileNotFoundError):
            disk += file.stat().st_size
    return {**_use_of(pid, _process_group(pid)), "disk": disk >> 20}


async def _sample(drill: Drill, fleet: Fleet) -> None:
    """Record the resources of the nodes and the workers, until cancelled."""
    while True:
        uses = {node: _use_of_node(drill, node) for node in drill.bed.running}
        marked = await asyncio.to_thread(marked_processes)
        for name, worker in sorted(fleet.workers.items()):
            if pid := worker.pid:
                uses[name] = _use_of(pid, marked[worker.mark])
        for program, use in uses.items():
            for resource, value in use.items():
                series = drill.usage.setdefault(program, {}).setdefault(resource, [])
                series.append((drill.app.now(), value))
        await asyncio.sleep(5)


async def _save_metrics(drill: Drill, file: Path) -> None:
    """Save the metrics of n3. If its memory grows, they show whether a part of the state does."""
    async with (
        drill.site.http(timeout_s=60) as http,
        http.get(f"{drill.site.urls['n3']}/metrics") as response,
    ):
        await asyncio.to_thread(file.write_text, await response.text())


def _check_growth(drill: Drill, edges: Sequence[float]) -> None:
    """Report the median of each resource in each round. The edges are the times before, between and after the rounds."""
    latencies = [(at, 1_000 * seconds) for at, seconds in drill.app.latencies]
    last = {}
    for program, series in {**drill.usage, "puts": {"latency": latencies}}.items():
        # The jobs of a deployed worker leak on purpose, and its age differs from round to round.
        for resource in () if program.endswith("deployed") else sorted(series.keys() & _NOISE):
            medians = [
                statistics.median(value for at, value in series[resource] if begin <= at < end)
                for begin, end in pairwise(edges)
            ]
            drill.figures.append(
                f"{resource} of {program} by round: {', '.join(f'{one:.0f}' for one in medians)}"
            )
            last[resource, program] = medians[-1]
            if len(medians) >= _ROUNDS_TO_COMPARE:
                limit = _GROWTH_MAX * medians[(len(medians) - 1) // 2] + _NOISE[resource]
                drill.require(
                    "recovers", medians[-1] <= limit, f"the {resource} of {program} still grows"
                )
    for node in "n1", "n3":
        ratio = last["memory", node] / last["memory", "n2"]
        problem = f"{node} needs {ratio:.2f} times the memory of a node that has restarted"
        drill.require("recovers", ratio <= _MEMORY_RATIO_MAX, problem)


async def long_run(drill: Drill) -> None:
    """The long run: TLS, access control, 1.5 million jobs, real applications, and rounds of six incidents."""
    rounds, fleet = max(1, int(drill.minutes // _ROUND_MINUTES)), Fleet(drill)
    async with fleet.running(minutes=drill.minutes), drill.cause():
        drill.app.spawn(
            loads.short_programs(drill.site, drill.app, int(120 * drill.minutes), every_s=0.5)
        )
        sampling, edges = drill.app.spawn(_sample(drill, fleet)), [drill.app.now()]
        for number in range(rounds):
            for step, incident in enumerate(_INCIDENTS, 1):
                await incident(drill)
                await drill.site.until_healthy()
                await drill.until_minute(drill.minutes / rounds * (number + step / len(_INCIDENTS)))
            edges.append(drill.app.now())
            await _save_metrics(drill, drill.bed.root / f"n3-after-round-{number + 1}.txt")
        sampling.cancel()
    drill.require_no_failed_calls()
    _check_growth(drill, edges)
    output = (drill.bed.root / "logs" / "n3.log").read_text()
    has_restarted = "restarting to load a snapshot" in output
    drill.require("recovers", not has_restarted, "n3 has restarted, which would hide a leak")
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
    machines=len(MACHINES),
    minutes=120,
)
