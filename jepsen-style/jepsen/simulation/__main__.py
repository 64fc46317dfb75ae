"""Run seeds of the simulator: `python -m jepsen.simulation`."""

from __future__ import annotations

import logging
import sys
import time

import click

from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.plan import PROFILES
from jepsen.simulation.report import Job, report, run_job, run_jobs, table, workers_default
from jepsen.simulation.trace import Trace


def parse_seeds(text: str) -> list[int]:
    """Parse seeds: `7`, `0:100` (without 100), or several of these with commas."""
    seeds: list[int] = []
    for part in text.split(","):
        first, colon, end = part.partition(":")
        seeds.extend(range(int(first), int(end)) if colon else [int(first)])
    return seeds


@click.command(context_settings={"max_content_width": 100})
@click.option(
    "--seeds",
    default="0:100",
    show_default=True,
    help="Seeds and ranges, such as 7, 0:100 or 3,5,10:20.",
)
@click.option("--jobs", "workers", default=workers_default, type=int, help="Number of processes.")
@click.option("--profile", type=click.Choice([*PROFILES]), help="Types of faults. Default: mixed.")
@click.option(
    "--workload", help="Names separated by commas, or mixed. Default: chosen by the seed."
)
@click.option("--nodes", type=int, help="3 or 5. Default: chosen by the seed.")
@click.option("--seconds", default=25.0, show_default=True, help="Virtual seconds with faults.")
@click.option("--trace", is_flag=True, help="Print the events of each seed.")
@click.option(
    "--tail",
    default=400,
    show_default=True,
    help="With --trace: print only the last lines; 0 for all.",
)
@click.option("--ablate", type=click.Choice([*ABLATIONS]), help="Disable one guard of the engine.")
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
    seconds: float,
    trace: bool,
    tail: int,
    ablate: str | None,
    wants_table: bool,
    only: str | None,
    failures: int,
) -> None:
    """Run seeds; exit with 1 if an invariant was violated."""
    # The nodes log many expected errors.
    logging.disable(logging.CRITICAL)
    numbers = parse_seeds(seeds)
    if wants_table:
        for line in table(numbers, seconds, workers, only):
            click.echo(line)
        return
    if profile is None:
        profile = "mixed" if ablate is None else ABLATIONS[ablate].profile
    if ablate is not None:
        nodes = nodes or ABLATIONS[ablate].nodes
    if workload is not None:
        try:
            workloads.find(workload)
        except KeyError as error:
            raise click.UsageError(str(error.args[0])) from None
    jobs = [
        Job(seed, profile, nodes, seconds, ablation=ablate, workload=workload) for seed in numbers
    ]
    began = time.perf_counter()
    if trace:
        is_bad = False
        for job in jobs:
            events = Trace(keep=True, tail_max=tail or None)
            result = run_job(job, events)
            click.echo(events.text())
            click.echo(f"seed {job.seed}: {result.invariant or 'no violation'} {result.detail}")
            click.echo(f"trace hash {result.hash:08x}, {result.counts}")
            is_bad |= result.invariant is not None
        sys.exit(1 if is_bad else 0)
    summary = report(run_jobs(jobs, workers), click.echo, failures_max=failures)
    click.echo(summary.text())
    click.echo(f"  {time.perf_counter() - began:.1f} s on {workers} processes")
    sys.exit(1 if summary.failures else 0)


if __name__ == "__main__":
    main()
