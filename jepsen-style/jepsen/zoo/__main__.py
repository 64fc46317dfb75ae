"""`python -m jepsen.zoo`: search for every planted bug, and report which check found it.

Every result is stored at once. The search can therefore run in parts (`--only`, `--where`), also in
several processes, and `--resume` continues it. `--write` uses all stored results.

Exit code: 0 the expected check found each bug, and no check failed without a bug; 1 otherwise; 2
the search could not be completed.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path
from typing import Final

from jepsen import toxiproxy
from jepsen.preload import clock, disk
from jepsen.runner import Tools
from jepsen.tools import toxiproxy_server
from jepsen.zoo import hunt, table
from jepsen.zoo.bug import Plant
from jepsen.zoo.hunt import Found
from jepsen.zoo.registry import chosen

ROOT: Final = Path(__file__).resolve().parents[3]

PAGE: Final = ROOT / "jepsen-style" / "ZOO.md"
OUT: Final = ROOT / "jepsen-style" / "store" / "zoo"


def main() -> int:
    """Run the selected searches, and print the results."""
    options = _options()
    try:
        plants = chosen(options.only)
    except KeyError as error:
        print(f"unknown {error.args[0]}; see --list", file=sys.stderr)
        return 2
    if options.list:
        for plant in plants:
            places = [plant.tested, *(hunt.place_of(plant, real=real) for real in (False, True))]
            print(
                f"{plant.name:<22} {plant.layer:<10} {plant.what}  [{'; '.join(filter(None, places))}]"
            )
        return 0
    if options.without_hints is not None:
        return _measure(plants, options)
    kept = options.out / "results"
    earlier = table.load(kept).values() if options.resume else ()
    passed = {(found.name, found.where) for found in earlier if found.passed}
    new: list[Found] = []

    def take(found: Found) -> None:
        new.append(found)
        table.save(kept, found)
        print(table.line(found), flush=True)

    def is_due(plant: Plant, where: str) -> bool:
        return where in hunt.searches_of(plant) and (plant.name, where) not in passed

    if options.where != "real":
        _simulate([plant for plant in plants if is_due(plant, "simulator")], options, take)
        for plant in plants:
            if is_due(plant, "tests"):
                take(hunt.by_tests(plant.name))
    if options.where != "simulator":
        real = [plant for plant in plants if is_due(plant, hunt.place_of(plant, real=True))]
        code = _run(real, options, take)
        if code:
            return code
    if options.write:
        PAGE.write_text(table.page(table.load(kept)), encoding="utf-8")
        print(f"wrote {PAGE.relative_to(ROOT)}")
    failed = [found for found in new if not found.passed]
    print(f"{len(new)} searches, {len(failed)} with an unexpected result")
    return 1 if failed else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m jepsen.zoo",
        description=("Plant bugs, and test whether the checks find them."),
    )
    add = parser.add_argument
    add("--only", metavar="A,B", help="only bugs whose names start with one of these")
    add(
        "--where",
        choices=("simulator", "real", "both"),
        default="both",
        help="search in the simulator and in unit tests, with real processes, or both",
    )
    add("--resume", action="store_true", help="skip searches whose stored result is as expected")
    add("--jobs", type=int, default=2, help="number of processes for the simulator")
    add("--budget", type=int, help="number of seeds or runs, instead of each bug's own")
    add("--out", type=Path, default=OUT, metavar="FOLDER", help="folder for results and runs")
    add("--write", action="store_true", help="write ZOO.md from all stored results")
    add(
        "--without-hints",
        type=float,
        metavar="SECONDS",
        help="measure the default run of the simulator: search for each bug for this CPU time",
    )
    add("--sample", type=int, metavar="N", help="with --without-hints: only N random bugs")
    add("--seed", type=int, default=50, help="of that sample")
    add("--list", action="store_true", help="list the planted bugs")
    return parser.parse_args()


def _measure(plants: Sequence[Plant], options: argparse.Namespace) -> int:
    """Print which of the simulated bugs the default run finds. Only a false alarm is a failure."""
    names = sorted(plant.name for plant in plants if plant.simulated)
    if options.sample is not None:
        names = random.Random(options.seed).sample(names, min(options.sample, len(names)))
    results = []
    with ProcessPoolExecutor(options.jobs) as pool:
        for found in pool.map(hunt.without_hints, names, [options.without_hints] * len(names)):
            results.append(found)
            alarm = found.false_alarm and f"; ALSO WITHOUT THE BUG: {found.replay}"
            effort = f"{found.after} seeds, {found.spent:.1f} s"
            print(f"{found.name:<24} {effort:<20} {found.by or 'not found'}{alarm}", flush=True)
    missed = [found.name for found in results if not found.passed]
    print(
        f"{len(names) - len(missed)} of {len(names)} found; missed: {', '.join(missed) or 'none'}"
    )
    return 1 if any(found.false_alarm for found in results) else 0


def _simulate(plants: Sequence[Plant], options: argparse.Namespace, take: hunt.Take) -> None:
    """Search in the simulator, with several processes."""
    with ProcessPoolExecutor(options.jobs) as pool:
        hunts = [
            pool.submit(hunt.in_simulator, plant.name, budget=options.budget) for plant in plants
        ]
        for done in as_completed(hunts):
            take(done.result())


def _run(plants: Sequence[Plant], options: argparse.Namespace, take: hunt.Take) -> int:
    """Search with real processes, one cluster after another."""
    program = toxiproxy_server.prepare()
    if program is None:
        return 2

    async def all_of_them(tools: Tools) -> None:
        calm: dict[tuple[str, str, int, float], str] = {}
        for plant in plants:
            take(
                await hunt.on_processes(
                    plant.name, tools, options.out / "runs", budget=options.budget, calm=calm
                )
            )

    with toxiproxy.serve(program) as server:
        tools = Tools(server=server, shim=disk.build(ROOT / ".tools"), faketime=clock.find())
        asyncio.run(all_of_them(tools))
    return 0


if __name__ == "__main__":
    sys.exit(main())
