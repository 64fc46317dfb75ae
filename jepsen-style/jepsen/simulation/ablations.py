"""Turn off one guard at a time, to check that the simulator detects it.

Production code has no switches for this: each ablation replaces methods for the duration of a run.
If no seed detects an ablation, either a fault is missing or the guard is not necessary.

The ablations, and planted bugs above the engine, are defined in the zoo
(`jepsen-style/jepsen/zoo`). This module makes them available to the simulator, for `--ablate` and
`--table`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from jepsen.simulation.plan import Plan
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
