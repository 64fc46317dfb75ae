"""Search for a planted bug with one seed or run after another, and repeat them without the bug.

A bug is found if one of the checks that it names fails; other checks are reported separately. The
same seeds must pass without the bug, because a check that always fails would find everything.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
import os
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from jepsen import runner
from jepsen.runner import Plan, Tools
from jepsen.simulation.ablations import change_of
from jepsen.simulation.plan import make_plan
from jepsen.simulation.report import Job, run_job
from jepsen.simulation.run import simulate
from jepsen.simulation.world import Result
from jepsen.system import COTERIE, System
from jepsen.verdicts import Verdict
from jepsen.zoo import serve
from jepsen.zoo.bug import Plant, Real, Simulated, planted
from jepsen.zoo.registry import ZOO

ROOT: Final = Path(__file__).resolve().parents[3]

_CONTROLS: Final[dict[tuple[str, int], str]] = {}
"""Results of simulations without a bug, by search and seed. Many bugs have the same search."""


class Found(msgspec.Struct, frozen=True):
    """The result of a search.

    Attributes:
        where: "simulator", "tests", or the workload and nemesis of real runs.
        by: the check that failed first; empty if none did.
        right: it is one of the checks that the bug names.
        after: number of seeds or runs, including the last one; the maximum if nothing was found.
        detail: the shortened message of the check, or the reason why a run was not completed.
        replay: the command that repeats it.
        false_alarm: the check that failed without the bug; should be empty.
        spent: virtual seconds of all seeds, real seconds under faults, or CPU seconds of the default run.
    """

    name: str
    where: str
    by: str
    right: bool
    after: int
    detail: str
    replay: str
    false_alarm: str
    spent: float

    @property
    def passed(self) -> bool:
        """Return whether the right check found the bug, and none failed without it."""
        return self.right and not self.false_alarm


Take = Callable[[Found], None]
"""Called with each result."""


def place_of(plant: Plant, *, real: bool) -> str:
    """Return a short description of the search; empty if there is none."""
    if real:
        return "" if plant.real is None else f"{plant.real.workload}, {plant.real.nemesis}"
    return "" if plant.simulated is None else f"simulator, {plant.simulated.profile}"


def searches_of(plant: Plant) -> list[str]:
    """Return the searches for a bug, as they are named in `Found.where`."""
    places = [plant.simulated and "simulator", plant.tested and "tests", place_of(plant, real=True)]
    return [place for place in places if place]


def in_simulator(name: str, *, budget: int | None = None) -> Found:
    """Search for one bug in the simulator.

    Args:
        budget: number of seeds; by default the bug's own.
    """
    plant = ZOO[name]
    hunt = plant.simulated
    assert hunt is not None, f"there is no search for {name} in the simulator"
    with _unlogged():
        return _hunted(name, plant, hunt, budget or hunt.budget)


def _hunted(name: str, plant: Plant, hunt: Simulated, budget: int) -> Found:
    """Run one seed after another until an expected check fails, and the same seeds without the bug.

    A bug can violate several invariants, and a run ends at the first violation. The search therefore
    continues after an unexpected one, which is reported only if no expected one follows.
    """
    spent = 0.0
    failure: tuple[int, Any] | None = None
    for seed in range(budget):
        result = simulated(hunt, seed, plant)
        spent += result.virtual_us / 1e6
        if result.invariant is not None:
            failure = seed, result
        if result.invariant in hunt.laws:
            break
    if failure is None:
        return Found(name, "simulator", "", False, budget, "", replay(plant, 0), "", spent)
    seed, result = failure
    false_alarm = next(filter(None, (_control(hunt, clean) for clean in range(seed + 1))), "")
    return Found(
        name,
        "simulator",
        result.invariant,
        result.invariant in hunt.laws,
        seed + 1,
        result.detail[:300],
        replay(plant, seed),
        false_alarm,
        spent,
    )


def without_hints(name: str, cpu_s: float) -> Found:
    """Search for a bug with the seeds of the default run, until any check fails or the CPU time is used.

    Each bug begins at another seed, so that the result does not depend on a few lucky ones.
    """
    first, began = zlib.crc32(name.encode()) % 10**6, time.process_time()
    with _unlogged():
        for seed in itertools.count(first):
            clean = Job.in_turn(seed)
            job = dataclasses.replace(clean, ablation=name, has_hints=False)
            result, spent = run_job(job), time.process_time() - began
            if result.invariant is not None or spent >= cpu_s:
                break
        by = result.invariant or ""
        alarm = (by and run_job(clean).invariant) or ""
    count, detail = seed - first + 1, result.detail[:300]
    return Found(name, "default run", by, bool(by), count, detail, job.replay(), alarm, spent)


def _control(hunt: Simulated, seed: int) -> str:
    """Run a seed without a bug; return its violation, or an empty string."""
    key = repr(dataclasses.replace(hunt, laws=frozenset(), budget=0)), seed
    if key not in _CONTROLS:
        result = simulated(hunt, seed, None)
        failure = f"seed {seed}: {result.invariant}: {result.detail}"
        _CONTROLS[key] = "" if result.invariant is None else failure[:300]
    return _CONTROLS[key]


def by_tests(name: str, *, control: bool = True) -> Found:
    """Run the tests that must find a bug, and, as a control, run them without it."""
    tests = ZOO[name].tested
    assert tests is not None, f"there are no tests for {name}"
    arguments = ["-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", tests]
    plant = ["-p", "jepsen.zoo.tested", "--plant", name]
    path = os.pathsep.join([str(ROOT / "cluster"), str(ROOT / "jepsen-style")])

    def run(*more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, *arguments, *more],
            cwd=ROOT,
            env=os.environ | {"PYTHONPATH": path},
            capture_output=True,
            text=True,
            check=False,
        )

    bad, clean = run(*plant), run() if control else None
    # 1: tests failed; any other code is not a result.
    by = tests if bad.returncode == 1 else ""
    alarm = clean.stdout[-300:] if clean and clean.returncode else ""
    replay_ = " ".join(["pytest", *plant, tests])
    return Found(name, "tests", by, bool(by), 1, bad.stdout[-300:], replay_, alarm, 0.0)


@contextlib.contextmanager
def _unlogged() -> Iterator[None]:
    """Suppress the simulator's messages about the library, which are expected here."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)


def simulated(hunt: Simulated, seed: int, plant: Plant | None) -> Result:
    """Run one seed with or without the bug; return the simulator's result."""
    plan = change_of(hunt)(
        make_plan(
            seed,
            profile=hunt.profile,
            nodes=hunt.nodes,
            seconds=hunt.seconds,
            workload=hunt.workload,
        )
    )
    with planted(plant):
        return simulate(plan)


def replay(plant: Plant, seed: int) -> str:
    """Return the command that repeats this seed of the simulator, and shows its events."""
    hunt = plant.simulated
    assert hunt is not None
    arguments = [
        "python -m jepsen.simulation",
        f"--ablate {plant.name}",
        f"--profile {hunt.profile}",
        f"--workload {hunt.workload}",
        f"--seeds {seed}",
    ]
    if hunt.nodes is not None:
        arguments.append(f"--nodes {hunt.nodes}")
    if hunt.seconds != 25.0:
        arguments.append(f"--seconds {hunt.seconds:g}")
    return " ".join([*arguments, "--trace"])


async def on_processes(
    name: str,
    tools: Tools,
    out: Path,
    *,
    budget: int | None = None,
    calm: dict[tuple[str, str, int, float], str] | None = None,
) -> Found:
    """Search for one bug with real processes.

    Args:
        out: parent folder of the runs.
        budget: number of runs; by default the bug's own.
        calm: results of runs without a bug, by workload, nemesis, seed and seconds; updated here.
            Bugs with the same search share them.
    """
    plant = ZOO[name]
    hunt = plant.real
    assert hunt is not None, f"there is no search for {name} with real processes"
    calm = {} if calm is None else calm
    most = budget or hunt.budget
    where = f"{hunt.workload}, {hunt.nemesis}"
    wrong: list[Verdict] = []
    first = trouble = ""
    for seed in range(most):
        outcome = await runner.run(
            plan_of(hunt, seed, out, serve.system_of(name)), tools, echo=_nothing
        )
        first = first or outcome.plan.replay
        trouble = trouble or outcome.trouble
        wrong = [verdict for verdict in outcome.verdicts if verdict.valid is False]
        if wrong:
            break
    else:
        spent = most * hunt.seconds
        return Found(name, where, "", False, most, trouble[:300], first, "", spent)
    # Show the expected check first; others may also fail.
    wrong.sort(key=lambda verdict: verdict.check not in hunt.checks)
    false_alarm = ""
    for clean in range(seed + 1):
        key = (hunt.workload, hunt.nemesis, clean, hunt.seconds)
        if key not in calm:
            without = await runner.run(plan_of(hunt, clean, out, COTERIE), tools, echo=_nothing)
            # A run that was not completed does not show that the checks pass without the bug.
            calm[key] = without.trouble or "; ".join(
                f"{verdict.check}: {verdict.summary}"
                for verdict in without.verdicts
                if verdict.valid is False
            )
        false_alarm = false_alarm or (f"seed {clean}: {calm[key]}"[:300] if calm[key] else "")
    return Found(
        name,
        where,
        wrong[0].check,
        wrong[0].check in hunt.checks,
        seed + 1,
        wrong[0].summary[:300],
        outcome.plan.replay,
        false_alarm,
        (seed + 1) * hunt.seconds,
    )


def plan_of(hunt: Real, seed: int, out: Path, system: System) -> Plan:
    """Return the run of one seed of a search."""
    return Plan(
        workload=hunt.workload,
        nemesis=hunt.nemesis,
        seed=seed,
        minutes=round(hunt.seconds / 60, 4),
        out=out,
        system=system,
    )


def _nothing(_: str) -> None:
    """Suppress the messages of the runs."""
