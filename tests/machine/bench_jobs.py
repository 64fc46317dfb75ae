"""Print the cost of jobs in the state machine. Run `python -m tests.machine.bench_jobs 1000000`.

Times are CPU times, so that other processes affect them less.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from coterie.api.base import Command, Outcome
from coterie.api.jobs import CancelJob, DeleteJob, PutJob, Reserved, ReserveJobs, TouchJob
from coterie.machine.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.wire import commands, snapshot

PER_ENTRY = 100
SAMPLE = 20_000
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class Bench:
    """A machine fed with entries of many commands by one node, everything acknowledged."""

    def __init__(self, count: int) -> None:
        self.machine = Machine()
        self.count = count
        self.seq = 0

    def apply(self, made: Sequence[Command]) -> tuple[list[Outcome], float]:
        """Decode and apply one entry; return its outcomes and the duration."""
        first, self.seq = self.seq + 1, self.seq + len(made)
        fresh = [commands.decode(commands.encode(command)) for command in made]
        requests = tuple(LogRequest(first + place, command) for place, command in enumerate(fresh))
        entry = LogEntry(self.machine.now_ms + 1, 0, (Group(Origin("n1", 1), first, requests),))
        start = time.process_time()
        answers = self.machine.apply(self.machine.index + 1, entry)
        return [answer.outcome for answer in answers], time.process_time() - start

    def timed(self, what: str, make: Callable[[int], Command], count: int) -> list[Outcome]:
        """Print the cost of one of many commands; return the outcomes of a sample."""
        outcomes: list[Outcome] = []
        spent_s = longest_s = 0.0
        for first in range(0, count, PER_ENTRY):
            told, took_s = self.apply([make(first + place) for place in range(PER_ENTRY)])
            if count <= SAMPLE:
                outcomes += told
            spent_s += took_s
            longest_s = max(longest_s, took_s)
        print(
            f"{self.count:>9,} {what:<14}{spent_s / count * 1e6:7.2f} us each"
            f"{longest_s * 1e3:8.2f} ms the longest entry of {PER_ENTRY}"
        )
        return outcomes


def resident_bytes() -> int:
    """Memory of this process."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES


def body(number: int) -> bytes:
    """Return a unique body of 64 bytes."""
    return b"%064d" % number


def run(count: int) -> None:
    """Put this number of delayed jobs, and then measure the other commands."""
    bench = Bench(count)
    before = resident_bytes()
    bench.timed(
        "put delayed",
        lambda n: PutJob("mail", body(n), True, 0, 3_600_000 + n * 7919 % 3_600_000),
        count,
    )
    gc.collect()
    print(f"{count:>9,} {(resident_bytes() - before) // count} bytes for each, with history")
    bench.timed("put ready", lambda n: PutJob("work", body(n), True), SAMPLE)
    told = bench.timed("reserve", lambda _: ReserveJobs(("work",)), SAMPLE)
    held = [outcome.jobs[0] for outcome in told if isinstance(outcome, Reserved)]
    bench.timed("touch", lambda n: TouchJob(held[n].job, held[n].token), SAMPLE)
    bench.timed("delete", lambda n: DeleteJob(held[n].job, held[n].token), SAMPLE)
    bench.timed("cancel", lambda n: CancelJob(n + 1), min(SAMPLE, count // 2))
    start = time.process_time()
    gc.collect()
    print(f"{count:>9,} full garbage collection {(time.process_time() - start) * 1e3:.0f} ms")
    saved(bench)


def saved(bench: Bench) -> None:
    """Print the cost of a snapshot, and of all jobs becoming due at once."""
    count, machine = bench.count, bench.machine
    chunks: list[bytes] = []
    start = last = time.process_time()
    longest_s = 0.0
    for chunk in snapshot.encode(machine.dump()):
        now = time.process_time()
        longest_s, last = max(longest_s, now - last), now
        chunks.append(chunk)
    middle = time.process_time()
    loaded = Machine.load(snapshot.decode(chunks))
    end = time.process_time()
    print(
        f"{count:>9,} dumped in {middle - start:.2f} s, {longest_s * 1e3:.0f} ms the longest step, "
        f"{sum(map(len, chunks)) / 1e6:.0f} MB; loaded in {end - middle:.2f} s"
    )
    now_ms = loaded.now_ms + 7_300_000
    entries, spent_s, longest_s = 0, 0.0, 0.0
    while loaded.next_deadline_ms() is not None:
        start = time.process_time()
        loaded.apply(loaded.index + 1, LogEntry(now_ms, 0))
        took_s = time.process_time() - start
        entries, spent_s, longest_s = entries + 1, spent_s + took_s, max(longest_s, took_s)
        now_ms += 1
    print(
        f"{count:>9,} all due at once: {entries} entries, {spent_s:.2f} s, "
        f"{longest_s * 1e3:.0f} ms the longest"
    )


if __name__ == "__main__":
    # As the node does it.
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    for text in sys.argv[1:] or ["1000", "100000"]:
        run(int(text))
