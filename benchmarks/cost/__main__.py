"""Count what an operation costs the leader, a follower and the SDK. See benchmarks/README.md."""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import re
import resource
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from benchmarks.cost import loops

CASES = (
    *(
        "lock:1",
        "lock:64",
        "lock:64:access",
        "http_lock:64",
        "read:64",
        "idle:1000",
        "keepalive:64",
    ),
    *("put:1", "put:64", "beanstalk:64", "gate_admitted:16", "gate_waiting:16", "gate_join:16"),
)
BUDGET = Path(__file__).with_name("budget.json")
PYTHON = (3, 11)
"""The version of the budget. Others have other bytecodes."""
TOLERANCE = 0.02

Costs = dict[str, dict[str, float]]
"""The counts for one operation, by process and by name."""


def main() -> None:
    """Run the selected cases, and write or check the budget."""
    options = _options()
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    found = {}
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        for case in options.cases or CASES:
            found[case] = pool.apply(_measure, (case, options.top))
            print(f"{case:17}", _line(found[case]), flush=True)
    budget = json.loads(BUDGET.read_text())
    if options.write:
        lines = [f'"{case}": {json.dumps(costs)}' for case, costs in (budget | found).items()]
        BUDGET.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    if options.check and (lines := list(excesses(found, budget))):
        sys.exit("\n".join([*lines, "find the cause with --top 30, or accept it with --write"]))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cost", description=__doc__)
    parser.add_argument(
        "cases", nargs="*", metavar="KIND:WORKERS[:access]", help=f"[{' '.join(CASES)}]"
    )
    parser.add_argument(
        "--top",
        type=int,
        default=0,
        metavar="N",
        help="list the most expensive files and functions",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--write", action="store_true", help=f"save the counts in {BUDGET.name}")
    mode.add_argument("--check", action="store_true", help="fail if a count exceeds its budget")
    options = parser.parse_args()
    kinds = "|".join(case.partition(":")[0] for case in CASES)
    for case in options.cases:
        if not re.fullmatch(rf"({kinds}):[1-9]\d*(:access)?", case):
            parser.error(f'invalid case "{case}"; expected one such as {", ".join(CASES)}')
    if (options.write or options.check) and sys.version_info[:2] != PYTHON:
        parser.error("the budget needs Python {}.{}".format(*PYTHON))
    return options


def _measure(case: str, top: int) -> Costs:
    loops.replace_system_calls()
    from benchmarks.cost import cases  # noqa: PLC0415 - Coterie must import the replaced functions

    kind, workers, *access = case.split(":")
    with tempfile.TemporaryDirectory(prefix="coterie-cost-") as folder:
        counted = cases.count(kind, int(workers), Path(folder), has_access_control=bool(access))
    costs: Costs = {}
    for process, loop in counted.loops.items():
        functions = loop.functions.values()
        costs[process] = {
            "bytecodes": round(sum(each.bytecodes for each in functions) / counted.operations),
            "calls": round(sum(each.calls for each in functions) / counted.operations),
        }
        # With many busy workers, these depend mostly on the order of the turns.
        if workers == "1" or kind == "idle":
            for name in ("wakeups", "iterations", "syncs"):
                costs[process][name] = round(loop.events[name] / counted.operations, 2)
        if top:
            print(
                f"\n{case}, {process}", *_top(loop, counted.operations, top), sep="\n", flush=True
            )
    costs["leader"]["log_bytes"] = round(counted.log_bytes / counted.operations)
    return costs


def _top(loop: loops.Loop, operations: float, limit: int) -> Iterator[str]:
    """Yield a table of the files with the most bytecodes, and one of the functions."""
    for title, form in (("file", "{file}"), ("function", "{file} {function}")):
        bytecodes: Counter[str] = Counter()
        calls: Counter[str] = Counter()
        for code, function in loop.functions.items():
            file = re.sub(r".*/(coterie|site-packages|python3[.\d]*)/", "", code.co_filename)
            name = form.format(file=file, function=code.co_qualname)
            bytecodes[name] += function.bytecodes
            calls[name] += function.calls
        yield f"bytecodes  calls  {title}"
        for name, count in bytecodes.most_common(limit):
            yield f"{count / operations:9.0f} {calls[name] / operations:6.1f}  {name}"


def _line(costs: Costs) -> str:
    return " | ".join(
        f"{process} " + ", ".join(f"{value} {name}" for name, value in counts.items())
        for process, counts in costs.items()
    )


def excesses(found: dict[str, Costs], budget: dict[str, Costs]) -> Iterator[str]:
    """Yield a message for each count that exceeds its budget by more than the tolerance and its rounding."""
    for case, costs in found.items():
        for process, counts in costs.items():
            for name, value in counts.items():
                allowed = budget.get(case, {}).get(process, {}).get(name, 0)
                if value > allowed * (1 + TOLERANCE) + (1 if isinstance(value, int) else 0.01):
                    yield f"{case}, {process}: {value} {name}; the budget is {allowed}"


if __name__ == "__main__":
    main()
