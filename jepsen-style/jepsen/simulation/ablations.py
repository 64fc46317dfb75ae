"""Turn off one guard at a time, to check that the simulator detects it.

Production code has no switches for this: each ablation replaces methods for the duration of a run.
If no seed detects an ablation, either a fault is missing or the guard is not necessary.

The ablations, and planted bugs above the engine, are defined in the zoo
(`jepsen-style/jepsen/zoo`). This module makes them available to the simulator, for `--ablate` and a
quick table.
"""

from __future__ import annotations

import contextlib
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from jepsen.simulation.plan import Plan
from jepsen.simulation.run import GuardedBuilder
from jepsen.simulation.world import Builder
from jepsen.zoo.bug import Simulated
from jepsen.zoo.registry import ZOO

Change = Callable[[Plan], Plan]


@dataclass(frozen=True, slots=True)
class Ablation:
    """An ablation.

    Attributes:
        guard: its number in the design of the engine, or the module of a planted bug.
        what: a short description.
        off: context manager that turns off the guard.
        profile: the faults that detect it best.
        nodes: number of nodes; None: that of the profile.
        change: changes the plan.
        workload: of the clients.
    """

    guard: str
    what: str
    off: Callable[[], contextlib.AbstractContextManager[Any]]
    profile: str
    nodes: int | None
    change: Change
    workload: str


def change_of(hunt: Simulated) -> Change:
    """Return the changes of a plan that a hunt needs, in addition to its profile."""

    def changed(plan: Plan) -> Plan:
        return replace(plan, **{"faults": {**plan.faults, **hunt.faults}, **hunt.settings})

    return changed


ABLATIONS: Mapping[str, Ablation] = {
    name: Ablation(
        plant.layer,
        plant.what,
        plant.plant,
        plant.simulated.profile,
        plant.simulated.nodes,
        change_of(plant.simulated),
        plant.simulated.workload,
    )
    for name, plant in ZOO.items()
    if plant.simulated is not None
}


STOCK_PROFILES = ("calm", "calm-compacting", "storm-tcp", "storm-harsh")


@contextlib.contextmanager
def prepare(ablation: Ablation) -> Iterator[tuple[Builder, Change]]:
    """Turn off a guard; return the builder and the change of the plan."""
    with ablation.off():
        yield GuardedBuilder(), ablation.change


def table(
    seeds: Sequence[int], seconds: float, workers: int, only: str | None = None
) -> Iterator[str]:
    """Run all ablations and the stock library with these seeds, and yield lines of a table.

    `only`: prefixes of names, separated by commas; "stock" is the library.
    """
    from jepsen.simulation.report import Job, run_jobs

    yield "| switched off | guard | faults | hit/run | first seed | what breaks (seeds) |"
    yield "|---|---|---|---|---|---|"
    runs: list[tuple[str, str, list[Job]]] = [
        (
            f"{ablation.what} (`{name}`)",
            ablation.guard,
            [
                Job(
                    seed,
                    ablation.profile,
                    ablation.nodes,
                    seconds,
                    ablation=name,
                    workload=ablation.workload,
                )
                for seed in seeds
            ],
        )
        for name, ablation in ABLATIONS.items()
        if only is None or name.startswith(tuple(only.split(",")))
    ]
    is_stock_wanted = only is None or "stock" in only.split(",")
    for profile in STOCK_PROFILES if is_stock_wanted else ():
        jobs = [Job(seed, profile, None, seconds, engine="stock") for seed in seeds]
        runs.append(("everything: the stock library", "all", jobs))
    for what, guard, jobs in runs:
        broken: Counter[str] = Counter()
        first: int | None = None
        for job, result in run_jobs(jobs, workers):
            if result.invariant is not None:
                broken[result.invariant] += 1
                first = job.seed if first is None else first
        laws = ", ".join(f"{law} ({count})" for law, count in broken.most_common())
        hit = f"{broken.total()}/{len(jobs)}"
        yield f"| {what} | {guard} | {jobs[0].profile} | {hit} | {first} | {laws or 'nothing'} |"


if __name__ == "__main__":
    from jepsen.simulation.__main__ import main

    main(["--table", *sys.argv[1:]])
