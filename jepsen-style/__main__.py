"""Run tests from the command line: `python jepsen-style --workload jobs --nemesis kill-leader
--seed 7 --minutes 3`.

Exit code: 0 all checks passed, 1 a check did not pass, 2 a run could not be completed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from coterie.launcher import processes
from jepsen import nemeses, runner, stock, toxiproxy, workloads
from jepsen.preload import clock, disk
from jepsen.runner import Outcome, Plan, Tools
from jepsen.stock.workloads import WORKLOADS as STOCK
from jepsen.system import COTERIE, System
from jepsen.tools import toxiproxy_server
from jepsen.workloads import Workload
from jepsen.zoo import serve

ROOT = Path(__file__).resolve().parents[1]

STORE = ROOT / "jepsen-style" / "store"

# Time under faults of each pair of workload and nemesis: three minutes in total, with startup,
# healing and checks.
SMOKE_S = 9
SMOKE: tuple[tuple[str, str], ...] = (
    ("locks", "kill-leader"),
    ("fenced", "client-pause"),
    ("jobs", "network"),
    ("watch", "processes"),
    ("mixed", "mixed"),
)
SOAK_MINUTES = 5.0


class CombinationError(Exception):
    """A workload cannot pass under a nemesis, even with a correct cluster."""


def main() -> int:
    """Run the selected tests and print their results."""
    options = _options()
    if options.list:
        print("workloads:", ", ".join(["all", *workloads.WORKLOADS, *workloads.BY_NAME_ONLY]))
        print("nemeses:  ", ", ".join(nemeses.names()))
        return 0
    try:
        plans = list(_plans(options))
    except KeyError as error:
        print(f"unknown {error.args[0]}; see --list", file=sys.stderr)
        return 2
    except CombinationError as error:
        print(error, file=sys.stderr)
        return 2
    program = toxiproxy_server.prepare()
    if program is None:
        return 2
    options.out.mkdir(parents=True, exist_ok=True)
    with toxiproxy.serve(program) as server:
        tools = Tools(server=server, shim=disk.build(ROOT / ".tools"), faketime=clock.find())
        for name in {plan.nemesis for plan in plans} - {"none", "mixed"}:
            try:
                nemeses.make(name, equipment=tools.equipment | {"spares"})
            except nemeses.NotHereError as error:
                print(f"{'!' * 100}\n{error}\n{'!' * 100}", file=sys.stderr)
                return 2
        missing = {"shim", "faketime"} - tools.equipment
        if missing:
            print(
                (
                    f"{'!' * 100}\nnot installed on this machine, so its faults are left out: "
                    f"{missing}"
                ),
                flush=True,
            )
        if options.soak:
            return asyncio.run(_stoppable(_soak(options, tools)))
        if options.jobs > 1 and len(plans) > 1:
            return asyncio.run(_stoppable(_side_by_side(plans, options.jobs)))
        return asyncio.run(_stoppable(_all(plans, tools)))


async def _stoppable(work: object) -> int:
    """Run something; SIGTERM interrupts it like Ctrl-C."""
    task = asyncio.ensure_future(work)  # type: ignore[call-overload]
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        return int(await task)
    except asyncio.CancelledError:
        print("stopped")
        return 2


async def _all(plans: Sequence[Plan], tools: Tools) -> int:
    """Run the plans one after the other, and print a table."""
    outcomes = []
    for plan in plans:
        outcome = await runner.run(plan, tools, echo=_echo, makers=_makers(plan.system))
        outcomes.append(outcome)
        _print(outcome)
    if len(outcomes) > 1:
        print()
        for outcome in outcomes:
            print(f"{_word(outcome):>10}  {outcome.plan.name}  {outcome.took_s:.0f} s")
        _print_absent(set(nemeses.FAULTS).difference(*(outcome.counts for outcome in outcomes)))
    _print_outages([ms for outcome in outcomes for ms in outcome.outages_ms])
    return max((outcome.exit_code for outcome in outcomes), key=lambda code: (code == 1, code))


async def _side_by_side(plans: Sequence[Plan], jobs: int) -> int:
    """Run the plans in separate processes, at most `jobs` at a time; print the output of each at
    its end.
    """
    room = asyncio.Semaphore(jobs)

    async def one(plan: Plan) -> int:
        arguments = [*plan.replay.split()[2:], "--slots", str(plan.slots), "--out", str(plan.out)]
        async with room:
            child = await asyncio.create_subprocess_exec(
                sys.executable,
                str(Path(__file__).parent),
                *arguments,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                preexec_fn=processes.dies_with_parent(),
            )
            output, _ = await child.communicate()
        print(output.decode(errors="replace"), flush=True)
        return child.returncode or 0

    return max(await asyncio.gather(*map(one, plans)), key=lambda code: (code == 1, code))


async def _soak(options: argparse.Namespace, tools: Tools) -> int:
    """Run one seed after another until the time is over; keep only failed runs, and one line per
    run.
    """
    until_s = time.monotonic() + options.soak * 3_600
    summary = options.out / "soak.txt"
    names, faults = _workloads(options.workload), options.nemesis.split(",")
    seed, failed, outages_ms = options.seed, 0, list[float]()
    while time.monotonic() < until_s:
        plan = Plan(
            workload=names[seed % len(names)],
            nemesis=faults[seed // len(names) % len(faults)],
            seed=seed,
            minutes=options.minutes or SOAK_MINUTES,
            out=options.out,
            # One of five clusters has five nodes.
            nodes=5 if seed % 5 == 4 else 3,
            slots=options.slots,
        )
        outcome = await runner.run(plan, tools, echo=_echo, makers=_makers(plan.system))
        outages_ms += outcome.outages_ms
        line = (
            f"{_word(outcome)} {plan.name}: {outcome.operations} operations, "
            f"faults {outcome.counts}; {plan.replay}"
        )
        with summary.open("a", encoding="utf-8") as file:
            file.write(line + "\n")
        print(line, flush=True)
        if outcome.passed:
            shutil.rmtree(outcome.folder, ignore_errors=True)
        else:
            _print(outcome)
            failed += 1
        seed += 1
    _print_outages(outages_ms)
    print(f"{seed - options.seed} runs, {failed} failed; {summary}")
    return 1 if failed else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python jepsen-style",
        description=(
            "Run clusters of real processes under faults, and check the history of their clients."
        ),
    )
    add = parser.add_argument
    add("--workload", default="mixed", metavar="W", help="workloads, separated by commas, or all")
    add(
        "--nemesis",
        default="mixed",
        metavar="N",
        help=("nemeses, separated by commas; see --list"),
    )
    add("--seed", type=int, default=0, help="of the first run; each further run gets the next one")
    add("--seeds", metavar="A:B", help="repeat all runs with each seed from A to B - 1")
    add(
        "--minutes",
        type=float,
        help="minutes under faults: in total (default: 3), or of each run with --soak",
    )
    add("--nodes", type=int, choices=(3, 5), default=3)
    add("--slots", type=int, default=4, help="number of client slots, each with its own links")
    add(
        "--kills",
        type=int,
        default=0,
        metavar="N",
        help=("kill the leader N times, and measure the outages"),
    )
    add("--jobs", type=int, default=1, metavar="N", help="number of parallel runs")
    add("--out", type=Path, default=STORE, metavar="FOLDER")
    add_mode = parser.add_mutually_exclusive_group().add_argument
    add_mode("--smoke", action="store_true", help="run a fixed selection of short tests")
    add_mode(
        "--soak",
        type=float,
        default=0.0,
        metavar="HOURS",
        help="run one seed after another for this time",
    )
    add(
        "--stock",
        action="store_true",
        help="test unmodified PySyncObj; workloads: " + ", ".join(STOCK),
    )
    add("--plant", metavar="NAME", help="plant this bug of the zoo in every node")
    add("--list", action="store_true", help="list all workloads and nemeses")
    return parser.parse_args()


def _plans(options: argparse.Namespace) -> Iterator[Plan]:
    """Return the plans of the selected runs, in order.

    Raises:
        KeyError: a name is unknown.
        CombinationError: a fault loses writes, and a workload forbids that.
    """
    chosen = (
        list(SMOKE)
        if options.smoke
        else [
            (workload, nemesis)
            for nemesis in options.nemesis.split(",")
            for workload in _workloads(options.workload, is_stock=options.stock)
        ]
    )
    system = _system(options)
    for workload, nemesis in chosen:
        if nemesis not in nemeses.names():
            raise KeyError(f'nemesis "{nemesis}"')
        _check_combination(workload, nemesis, system)
    seeds = range(options.seed, options.seed + 1)
    if options.seeds:
        first, _, after = options.seeds.partition(":")
        seeds = range(int(first), int(after))
    minutes = options.minutes or 3.0
    each = SMOKE_S / 60 if options.smoke else minutes / max(1, len(chosen) * len(seeds))
    # With one seed, all workloads would get the same faults, and end before the others have their turn.
    step = 0 if options.smoke or options.seeds else 1
    for seed in seeds:
        for number, (workload, nemesis) in enumerate(chosen):
            yield Plan(
                workload=workload,
                nemesis=nemesis,
                seed=seed + step * number,
                minutes=round(each, 4),
                out=options.out,
                nodes=options.nodes,
                slots=options.slots,
                kills=options.kills,
                system=system,
            )


def _check_combination(workload: str, nemesis: str, system: System) -> None:
    """Raise CombinationError if a fault of the nemesis loses writes, and the workload forbids that."""
    for fault in nemeses.FAULTS.values():
        if fault.loses_writes and nemesis in (fault.name, fault.family):
            usable = _allowing_lost_writes(system)
            if workload not in usable:
                raise CombinationError(
                    f'fault "{fault.name}" loses acknowledged writes, which workload "{workload}" '
                    f"forbids; workloads that can be used: {','.join(usable) or 'none'}"
                )


def _allowing_lost_writes(system: System) -> list[str]:
    """Return the names of the workloads that can run under every fault."""
    return [name for name, make in _makers(system).items() if make().allows_lost_writes]


def _system(options: argparse.Namespace) -> System:
    """Return the program that the nodes run.

    Raises:
        KeyError: the planted bug is unknown.
    """
    if options.stock:
        return stock.SYSTEM
    return COTERIE if options.plant is None else serve.system_of(options.plant)


def _makers(system: System) -> dict[str, Callable[[], Workload]]:
    return STOCK if system is stock.SYSTEM else workloads.WORKLOADS | workloads.BY_NAME_ONLY


def _workloads(text: str, *, is_stock: bool = False) -> list[str]:
    known = STOCK if is_stock else workloads.WORKLOADS
    names = list(known) if text == "all" else text.split(",")
    for name in names:
        if name not in known and (is_stock or name not in workloads.BY_NAME_ONLY):
            raise KeyError(f'workload "{name}"')
    return names


def _echo(text: str) -> None:
    print(f"  {text}", flush=True)


def _word(outcome: Outcome) -> str:
    if outcome.passed:
        return "passed"
    if outcome.exit_code == 2:
        return "NOT DONE"
    wrong = any(verdict.valid is False for verdict in outcome.verdicts)
    return "FAILED" if wrong else "UNDECIDED"


def _print(outcome: Outcome) -> None:
    """Print the table of a run."""
    print(f"\n{_word(outcome)}: {outcome.plan.name}, {outcome.operations} operations")
    if outcome.trouble:
        print(f"  problem: {outcome.trouble}")
    width = max((len(verdict.check) for verdict in outcome.verdicts), default=0)
    for verdict in outcome.verdicts:
        word = {True: "ok", False: "VIOLATED", None: "UNDECIDED"}[verdict.valid]
        print(f"  {verdict.check:<{width}}  {word:<9}  {verdict.summary}")
        for line in verdict.counterexample[:12] if verdict.valid is False else ():
            print(
                f"      {line.index} p{line.process} {line.type} {line.f} {line.key} {line.value}"
            )
    if outcome.counts:
        faults = ", ".join(f"{name} {count}" for name, count in sorted(outcome.counts.items()))
        print(f"  faults: {faults}")
    _print_outages(outcome.outages_ms)
    print(f"  report: {outcome.folder / 'report.html'}")
    print(f"  again:  {outcome.plan.replay}", flush=True)


def _print_absent(faults: set[str]) -> None:
    """Print the faults that did not occur. Each list can be used as `NEMESIS`."""
    losing = {name for name in faults if nemeses.FAULTS[name].loses_writes}
    if others := faults - losing:
        print(f"  faults that did not occur: {','.join(sorted(others))}")
    if losing:
        usable = ",".join(_allowing_lost_writes(COTERIE))
        print(
            f"  faults that did not occur, and need WORKLOAD={usable}: {','.join(sorted(losing))}"
        )


def _print_outages(outages_ms: Sequence[float]) -> None:
    if not outages_ms:
        return
    found = sorted(outages_ms)

    def at(share: float) -> float:
        return found[min(len(found) - 1, int(share * len(found)))]

    print(
        f"  leader killed {len(found)} times; time without service, ms: p50 {at(0.5):.0f}, "
        f"p90 {at(0.9):.0f}, p99 {at(0.99):.0f}, max {found[-1]:.0f}"
    )


if __name__ == "__main__":
    # Set before any process is started, because processes inherit them.
    os.environ.setdefault("PYTHONHASHSEED", "0")
    sys.exit(main())
