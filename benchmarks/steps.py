"""The longest log entry of each worst case: `python -m benchmarks.steps [part of the name of a case]`.

It prints the CPU time to decode and apply the entry, and fails if any is above 50 ms. Each case runs twice,
with the same entries, and the shorter time of each entry counts.
"""

from __future__ import annotations

import sys
import time

from benchmarks.worst_cases import CASES, Case, State
from coterie.machine.kernel.entry import RequestOutcome
from coterie.machine.machine import Machine
from coterie.node.garbage import Collector
from coterie.wire import batch

LIMIT_MS = 50


def measure(case: Case, collector: Collector) -> dict[str, list[tuple[float, int]]]:
    """Return the milliseconds and steps of all entries, by their description."""
    entries: dict[str, list[tuple[float, int]]] = {}

    def observe(note: str, machine: Machine, entry: bytes) -> list[RequestOutcome]:
        collector.collect_young()  # Otherwise, an entry would pay for the set-up of the state.
        steps, started = machine.core.budget.total, time.thread_time()
        answers = machine.apply(machine.index + 1, batch.decode(entry))
        took_ms = 1_000 * (time.thread_time() - started)
        entries.setdefault(note, []).append((took_ms, machine.core.budget.total - steps))
        return answers

    case(State(observe))
    collector.collect_old(0)
    return entries


def main(wanted: list[str]) -> int:
    """Run the cases whose names contain one of these texts, or all; return the exit status."""
    collector, longest_ms = Collector(), 0.0
    collector.take_over()
    for case in CASES:
        if not wanted or any(part in case.__name__ for part in wanted):
            print(case.__name__.replace("_", " "), flush=True)
            first, second = measure(case, collector), measure(case, collector)
            for note, entries in first.items():
                took_ms, steps = max(map(min, entries, second[note]))
                longest_ms = max(longest_ms, took_ms)
                print(f"  {note:34}{took_ms:6.1f} ms{steps:8,} steps, of {len(entries):,} entries")
    print(f"longest entry: {longest_ms:.1f} ms; limit: {LIMIT_MS} ms")
    return int(longest_ms > LIMIT_MS)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
