"""Lock cycles for many minutes beside a large state, so that the figures include snapshots."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks import figures, processes, throughput
from benchmarks.contenders import Coterie

PARTS = 10
_JOBS_PER_BATCH = 250


@dataclass(frozen=True, slots=True)
class Part:
    """A part of the run.

    Attributes:
        minutes: of load until its end.
        snapshots: the number of nodes that have written one meanwhile.
        memory_mb: of the leader at its end.
    """

    minutes: float
    cell: throughput.Cell
    snapshots: int
    memory_mb: float


def measure(cluster: Coterie, seconds: float, jobs: int = 100_000) -> list[Part]:
    """Put jobs that stay, and then run the Go SDK at all nodes. Any error or change of the leader ends the run."""
    put = {"call": "putJob", "tube": "standing", "body": "x" * 64}
    batch = json.dumps({"commands": [put] * _JOBS_PER_BATCH}).encode()
    for _ in range(0, jobs, _JOBS_PER_BATCH):
        assert cluster.ask(0, "POST", "/v1/batch", batch)["answers"][-1]["status"] == 201
    parts, case = [], throughput.Case(at="all voters")
    for number in range(1, PARTS + 1):
        before = set(cluster.folder.glob("*/snapshot-*.snap"))
        cell = throughput.measure(cluster, "sdk-go", case, seconds / PARTS, warmup_s=0)
        nodes = {file.parent for file in set(cluster.folder.glob("*/snapshot-*.snap")) - before}
        memory_mb = processes.resident_mb(cluster.pid(cluster.settled()))
        parts.append(Part(number * seconds / PARTS / 60, cell, len(nodes), memory_mb))
        figures.progress(str(parts[-1]))
    return parts


def report(parts: Sequence[Part]) -> str:
    """Return a table with a row for each part."""
    head = ("until minute", "cycles/s", "p50 ms", "p99 ms", "longest ms", "leader's CPU µs")
    rows = [
        (
            f"{part.minutes:g}",
            *(
                f"{getattr(part.cell, field):,.0f}"
                for field in ("per_s", "p50_ms", "p99_ms", "longest_ms", "leader_us")
            ),
            f"{part.memory_mb:,.0f}",
            part.snapshots,
            f"{part.cell.others:.0%}",
        )
        for part in parts
    ]
    return figures.table((*head, "leader's MB", "snapshots", "other load"), rows)
