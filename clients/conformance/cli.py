"""The command line: select cases, run them at the same time, and report the results."""

from __future__ import annotations

import argparse
import asyncio
import shlex
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from conformance import catalog
from conformance.catalog import Case
from conformance.clusters import Clusters
from conformance.runner import CaseFailed, Run

# Most cases wait for a lease to end. Drivers start a few at a time, so that they do not delay the others.
JOBS = 24
STARTS = 2


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python clients/conformance",
        description="Test a client library against docs/pages/reference/clients.md.",
    )
    parser.add_argument(
        "--only", nargs="+", metavar="NAME", help="cases, their variants, or rules such as L3"
    )
    parser.add_argument("--list", action="store_true", help="list the cases with their rules")
    parser.add_argument("--jobs", type=int, default=JOBS, help="cases at the same time")
    parser.add_argument("command", nargs="*", help="the driver, after --")
    arguments = parser.parse_args()
    cases = catalog.load()
    if only := arguments.only:
        if unknown := set(only).difference(*(case.selectors for case in cases)):
            parser.error(f"no such case or rule: {', '.join(sorted(unknown))}; see --list")
        cases = [case for case in cases if not case.selectors.isdisjoint(only)]
    if arguments.list:
        print(*(f"{case.rule:4} {case.name}" for case in cases), sep="\n")
        return 0
    if not arguments.command:
        parser.error("the command of the driver is missing; add it after --")
    failed = asyncio.run(run_all([(case, arguments.command) for case in cases], arguments.jobs))
    print(f"{len(cases) - len(failed)} passed, {len(failed)} failed", *failed, sep="\n  ")
    return 1 if failed else 0


async def run_all(
    runs: Sequence[tuple[Case, Sequence[str]]], jobs: int = JOBS
) -> dict[str, CaseFailed]:
    """Run each case with its driver, print the results, and return the failures by name."""
    running, starts = asyncio.Semaphore(jobs), asyncio.Semaphore(STARTS)
    failed: dict[str, CaseFailed] = {}

    async def run_one(case: Case, command: Sequence[str]) -> None:
        async with running:
            run, began = Run(case, command, clusters, starts), time.monotonic()
            try:
                await run.run()
            except CaseFailed as failure:
                failed[case.name] = failure
                print(report(case, command, failure, run.transcript), flush=True)
            else:
                print(
                    f"ok   {case.rule:4} {case.name} ({time.monotonic() - began:.1f} s)", flush=True
                )

    with tempfile.TemporaryDirectory(prefix="conformance-") as folder:
        async with Clusters(Path(folder)) as clusters:
            async with asyncio.TaskGroup() as group:
                for case, command in runs:
                    if not case.alone:
                        group.create_task(run_one(case, command))
            for case, command in runs:
                if case.alone:
                    await run_one(case, command)
    return failed


def report(case: Case, command: Sequence[str], failure: CaseFailed, transcript: list[str]) -> str:
    """Return the description of a failure."""
    if len(transcript) > 200:
        transcript = [*transcript[:100], "…", *transcript[-100:]]
    replay = [sys.executable, str(Path(__file__).parent), "--only", case.name, "--", *command]
    lines = [
        f"FAIL {case.rule:4} {case.name}",
        f"rule:    {catalog.rules()[case.rule]}",
        f"step:    {failure.step}",
        f"problem: {failure.problem}",
        *transcript,
        f"replay:  {shlex.join(replay)}",
    ]
    return "\n     ".join(lines)
