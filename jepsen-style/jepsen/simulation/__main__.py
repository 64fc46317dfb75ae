"""Run seeds of the simulator: `python -m jepsen.simulation`."""

from __future__ import annotations

import logging
import sys
import time
from dataclasses import replace
from typing import Any

import click

from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.plan import PROFILES, Injection
from jepsen.simulation.report import LONG_S, Job, report, run_job, run_jobs, table, workers_default
from jepsen.simulation.run import FAULTS
from jepsen.simulation.trace import Trace


def parse_seeds(text: str) -> list[int]:
    """Parse seeds: `7`, `0:100` (without 100), or several of these with commas."""
    seeds: list[int] = []
    for part in text.split(","):
        first, colon, end = part.partition(":")
        seeds.extend(range(int(first), int(end)) if colon else [int(first)])
    return seeds


def _parse_faults(text: str) -> tuple[Injection, ...]:
    try:
        injections = () if text == "none" else tuple(map(Injection.parse, text.split(",")))
    except ValueError:
        raise click.BadParameter(
            f"{text}; expected none, or a list such as 3:crash@1.25", param_hint="--faults"
        ) from None
    for one in injections:
        if one.name not in FAULTS:
            raise click.BadParameter(
                f"{one.name}; expected one of {', '.join(FAULTS)}", param_hint="--faults"
            )
    return injections


def _job(seed: int, profile: str | None, ablate: str | None) -> Job:
    """Return a job with the defaults of a planted bug, of a profile, or else of the seed's turn."""
    if ablate is not None and profile is None:
        ablation = ABLATIONS[ablate]
        return Job(seed, ablation.profile, ablation.nodes, workload=ablation.workload)
    return Job.in_turn(seed) if profile is None else Job(seed)


@click.command(context_settings={"max_content_width": 100})
@click.option(
    "--seeds",
    default="0:100",
    show_default=True,
    help="Seeds and ranges, such as 7, 0:100 or 3,5,10:20.",
)
@click.option("--jobs", "workers", default=workers_default, type=int, help="Number of processes.")
@click.option(
    "--profile", type=click.Choice([*PROFILES]), help="Types of faults. Default: all in turn."
)
@click.option(
    "--workload",
    help="Names separated by commas, mixed, or handles. Default: all in turn; locks with --profile.",
)
@click.option(
    "--nodes", type=click.IntRange(1, 7), help="Number of voters. Default: chosen by the seed."
)
@click.option(
    "--seconds",
    type=float,
    help="Virtual seconds with faults. Default: mostly 6; 25 with --profile.",
)
@click.option("--faults", help="Exactly these faults, as a failing seed prints them.")
@click.option("--reduce/--no-reduce", default=True, help="Find the faults that a violation needs.")
@click.option("--trace", is_flag=True, help="Print the events of each seed.")
@click.option(
    "--tail",
    default=400,
    show_default=True,
    help="With --trace: print only the last lines; 0 for all.",
)
@click.option("--ablate", type=click.Choice([*ABLATIONS]), help="Plant a bug of the zoo.")
@click.option(
    "--hints/--no-hints", default=True, help="With --ablate: use the settings of its search."
)
@click.option(
    "--table",
    "wants_table",
    is_flag=True,
    help="Disable each guard in turn, and list the violations.",
)
@click.option("--only", help="With --table: only ablations with these prefixes, such as g1,g2.")
@click.option(
    "--failures", default=10, show_default=True, help="Maximum number of violations to print."
)
def main(
    seeds: str,
    workers: int,
    profile: str | None,
    workload: str | None,
    nodes: int | None,
    seconds: float | None,
    faults: str | None,
    reduce: bool,
    trace: bool,
    tail: int,
    ablate: str | None,
    hints: bool,
    wants_table: bool,
    only: str | None,
    failures: int,
) -> None:
    """Run seeds; exit with 1 if an invariant was violated."""
    # The nodes log many expected errors.
    logging.disable(logging.CRITICAL)
    numbers = parse_seeds(seeds)
    if wants_table:
        for line in table(numbers, seconds or LONG_S, workers, only):
            click.echo(line)
        return
    if workload is not None:
        try:
            workloads.find(workload)
        except KeyError as error:
            raise click.UsageError(str(error.args[0])) from None
    injections = None if faults is None else _parse_faults(faults)
    given = {"profile": profile, "workload": workload, "nodes": nodes, "seconds": seconds}
    settings: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
    settings |= {"ablation": ablate, "has_hints": hints, "injections": injections}
    jobs = [replace(_job(seed, profile, ablate if hints else None), **settings) for seed in numbers]
    began = time.perf_counter()
    if trace:
        is_bad = False
        for job in jobs:
            events = Trace(keep=True, tail_max=tail or None)
            result = run_job(job, events)
            verdict = "void" if result.is_void else "no violation"
            click.echo(events.text())
            click.echo(f"seed {job.seed}: {result.invariant or verdict} {result.detail}")
            click.echo(f"trace hash {result.hash:08x}, {result.counts}")
            is_bad |= result.invariant is not None
        sys.exit(1 if is_bad else 0)
    summary = report(run_jobs(jobs, workers), click.echo, failures_max=failures, reduces=reduce)
    click.echo(summary.text())
    click.echo(f"  {time.perf_counter() - began:.1f} s on {workers} processes")
    sys.exit(1 if summary.failures else 0)


if __name__ == "__main__":
    main()
