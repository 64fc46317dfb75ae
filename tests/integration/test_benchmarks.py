"""The benchmarks can start a cluster, and compute their ratios correctly."""

from __future__ import annotations

import random
from pathlib import Path

from benchmarks import throughput, workers
from benchmarks.contenders import Coterie
from jepsen.tools import debian_programs


def cell(title: str, cycles_per_s: float) -> throughput.Cell:
    """Return a measurement with 64 in flight."""
    rest = dict.fromkeys(("p50_ms", "p99_ms", "leader_us", "follower_us", "client_us", "others"), 1)
    return throughput.Cell(title=title, case=throughput.CASES[0], cycles_per_s=cycles_per_s, **rest)


def test_ratios_compare_measurements_of_the_same_round() -> None:
    """The order is reversed in the second round, in which the machine is ten times faster."""
    cells = [cell("etcd", 100), cell("Coterie", 200), cell("Coterie", 3_000), cell("etcd", 1_000)]
    assert "| Coterie | 2.50 (2.00 to 3.00) |" in throughput.report(cells)


def test_the_cluster_of_the_benchmarks_starts(tmp_path: Path, rng: random.Random) -> None:
    """Its command line must follow changes of the settings."""
    cluster = Coterie(tmp_path, rng)
    try:
        assert cluster.start() in range(3)
        assert cluster.version.startswith("Coterie ")
    finally:
        cluster.stop()


def test_the_workers_of_the_benchmark_empty_their_queues(tmp_path: Path) -> None:
    """Each worker of Coterie is compared with Dramatiq."""
    debian_programs.found("redis-server")
    cells = list(workers.measure(tmp_path, seconds=0.1, rounds=1, beside=None, with_dramatiq=True))
    dramatiq, *others = cells
    assert len(others) == 3
    for each in others:
        ratio = each.jobs_per_s / dramatiq.jobs_per_s
        assert f"| {each.title} | {ratio:.2f} (" in workers.report(cells)
