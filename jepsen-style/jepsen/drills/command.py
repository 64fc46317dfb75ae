"""Run the drills, and write their report. Exit code 1 if a check has failed."""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import re
import resource
import shutil
import sys
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path

import msgspec

from coterie.telemetry import logs
from jepsen.drills import drill, reminders, report
from jepsen.drills.checks import Record, failures
from jepsen.drills.clock import SkippingLoop
from jepsen.drills.drill import Scenario
from jepsen.drills.long_run import LONG_RUN, MINUTES_MIN
from jepsen.drills.scenarios import SCENARIOS
from jepsen.drills.undone import FIXES

PAGES = Path(__file__).parents[3] / "docs" / "pages"
BY_NAME = {scenario.name: scenario for scenario in (*SCENARIOS, LONG_RUN)}


def main() -> int:
    """Run the selected drills. The report also has earlier results in the same folder."""
    parser = argparse.ArgumentParser(
        prog="python -m jepsen.drills", description=__doc__, epilog=f"Drills: {', '.join(BY_NAME)}"
    )
    parser.add_argument("names", nargs="*", metavar="DRILL", help="default: all except long-run")
    parser.add_argument(
        "--undo",
        action="store_true",
        help="instead, undo some fixes, and require their drills to fail",
    )
    parser.add_argument(
        "--jobs", type=int, default=2, help="drills at the same time, except heavy ones"
    )
    parser.add_argument(
        "--minutes",
        type=float,
        default=LONG_RUN.minutes,
        help="length of long-run, without its set-up and its end; default: %(default)s",
    )
    parser.add_argument("--out", type=Path, default=Path(__file__).parents[2] / "store" / "drills")
    parser.add_argument(
        "--publish",
        action="store_true",
        help="instead, copy the last results of the drills into the pages",
    )
    parser.add_argument(
        "--reminders",
        type=int,
        nargs="?",
        const=reminders.TARGET,
        metavar="JOBS",
        help=f"instead, keep a backlog in containers of 2 GiB; default: {reminders.TARGET:,} jobs",
    )
    options = parser.parse_args()
    if unknown := set(options.names) - set(BY_NAME):
        parser.error(f"unknown drill {min(unknown)}; see --help")
    if options.minutes < MINUTES_MIN:
        parser.error(f"--minutes is {options.minutes:g}; the incidents need at least {MINUTES_MIN}")
    chosen = [
        replace(LONG_RUN, minutes=options.minutes) if name == LONG_RUN.name else BY_NAME[name]
        for name in options.names
    ] or SCENARIOS
    out = options.out.absolute()
    if options.publish:
        return publish(_results(out, options.names or BY_NAME), PAGES)
    if options.reminders:
        return _reminders(options.reminders, out / "reminders")
    if options.undo:
        return 0 if all([_fails_without(fix, out / "undone") for fix in FIXES]) else 1  # noqa: C419 - run all
    run = partial(_run, out=out)
    with ThreadPoolExecutor(options.jobs) as threads:
        passed = [*threads.map(run, (one for one in chosen if not one.is_heavy))]
    passed += [run(one) for one in chosen if one.is_heavy]
    records = [*_results(out, BY_NAME).values()]
    (out / "index.html").write_text(report.page(records), encoding="utf-8")
    print(f"{sum(passed)} of {len(passed)} drills passed: {(out / 'index.html').as_uri()}")
    return 0 if all(passed) else 1


def load(folder: Path) -> Record | None:
    """Return the record in the folder of a drill; None if it was not completed."""
    file = folder / "record.json"
    return msgspec.json.decode(file.read_bytes(), type=Record) if file.exists() else None


def _results(out: Path, names: Iterable[str]) -> dict[str, Record]:
    """Return the records of drills by name. One with another title is from an earlier version of its drill."""
    records = {name: load(out / name) for name in names}
    return {
        name: record
        for name, record in records.items()
        if record and record.incident == BY_NAME[name].incident
    }


def publish(records: Mapping[str, Record], pages: Path) -> int:
    """Replace the rows in `proof.md` and the charts of these drills, and keep those of the others.

    A row is found by its title, so the row of a drill that was renamed or removed is dropped.

    Returns:
        the exit code: 1 if a drill has neither a record nor a row.
    """
    proof = pages / "proof.md"
    text = proof.read_text("utf-8")
    table = re.search(r"\| incident .*\n(\|.*\n)*", text)
    assert table, "proof.md has no table of drills"
    old = [line[2:-2].split(" | ") for line in table[0].splitlines()]
    rows = {cells[0]: cells for cells in (*old, *map(report.summary, records.values()))}
    new = report.markdown([rows[one.incident] for one in BY_NAME.values() if one.incident in rows])
    proof.write_text(text.replace(table[0], new), "utf-8")
    for file in (pages / "assets" / "drills").glob("*.svg"):
        if file.stem in records:
            file.write_text(report.chart(records[file.stem]), "utf-8")
    for name, record in records.items():
        if record.usage:
            (pages / "assets" / "drills" / f"{name}-usage.svg").write_text(
                report.usage_chart(record), "utf-8"
            )
    print(f"new results: {' '.join(records) or 'none'}")
    if missing := [one.name for one in SCENARIOS if one.incident not in rows]:
        print(f"no results of {' '.join(missing)}; run these drills too", file=sys.stderr)
    return 1 if missing else 0


def _reminders(size: int, folder: Path) -> int:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    with (folder / "figures.txt").open("w", encoding="utf-8") as figures:

        def say(line: str) -> None:
            for stream in sys.stdout, figures:
                print(line, file=stream, flush=True)

        faults = asyncio.run(reminders.run(size, folder, say))
        for fault in faults:
            say(f"FAILED: {fault}")
        say(f"{'failed' if faults else 'passed'}; the logs of the nodes are in {folder / 'logs'}")
    return 1 if faults else 0


def _fails_without(fix: str, out: Path) -> bool:
    rule, _, name, check = FIXES[fix]
    print(f'Without the rule that {rule}, "{check}" must fail:', flush=True)
    _run(BY_NAME[name], out, fix)
    record = load(out / name)
    return record is not None and bool(failures(record)[check])


def _run(scenario: Scenario, out: Path, undone: str | None = None) -> bool:
    folder, began = out / scenario.name, time.monotonic()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    process = multiprocessing.get_context("spawn").Process(
        target=_in_process, args=(scenario.name, scenario.minutes, folder, undone), daemon=True
    )
    process.start()
    process.join()
    if (record := load(folder)) is None:
        print(f"{scenario.name}: NOT COMPLETED; see {folder / 'drill.log'}", flush=True)
        return False
    (folder / "chart.svg").write_text(report.chart(record), encoding="utf-8")
    if record.usage:
        (folder / "usage.svg").write_text(report.usage_chart(record), encoding="utf-8")
    cells = ", ".join(
        f"{head} {cell}" for head, cell in zip(report.HEAD[1:], report.row(record)[1:], strict=True)
    )
    print(
        "\n  ".join(
            (
                f"{scenario.name} ({time.monotonic() - began:.0f} s): {cells}",
                *report.details(record),
            )
        ),
        flush=True,
    )
    return not any(failures(record).values())


def _in_process(name: str, minutes: float, folder: Path, undone: str | None) -> None:
    scenario = replace(BY_NAME[name], minutes=minutes)
    with (folder / "drill.log").open("w") as log:
        for stream in sys.stdout, sys.stderr:
            os.dup2(log.fileno(), stream.fileno())
    logs.configure(log_format="json", level="info")
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with (
        FIXES[undone].undo() if undone else nullcontext(),
        asyncio.Runner(loop_factory=SkippingLoop if scenario.virtual_nodes else None) as runner,
    ):
        record = runner.run(drill.run(scenario, folder))
        (folder / "record.json").write_bytes(msgspec.json.encode(record))
