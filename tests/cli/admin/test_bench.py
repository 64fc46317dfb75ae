"""`coterie bench`."""

from __future__ import annotations

import json
from pathlib import Path

from coterie.cli.admin.bench import percentile_ms
from tests.cli.machine import Shell, serving


def test_percentiles_use_the_nearest_rank() -> None:
    """Without values, there is none."""
    times_s = [each / 1_000 for each in range(1, 101)]
    assert [percentile_ms(times_s, part) for part in (0.5, 0.99, 1.0)] == [50.0, 99.0, 100.0]
    assert percentile_ms([0.001], 0.5) == 1.0
    assert percentile_ms([], 0.5) is None


def test_bench_measures_and_cleans_up(shell: Shell) -> None:
    """All operations, without errors."""
    ran = shell.line("coterie bench mixed --clients 4 --names 2 --duration 300ms --yes -o json")
    found = json.loads(ran.out)
    assert (ran.code, found["errors"]) == (0, {})
    assert {row["operation"] for row in found["rows"]} == {
        "acquire",
        "release",
        "put",
        "reserve",
        "delete",
    }
    assert all(row["p50_ms"] <= row["p99_ms"] <= row["max_ms"] for row in found["rows"])
    assert "Warning: The benchmark writes to the cluster" in ran.err
    for left in ("sessions list", "locks list"):
        assert shell.line(f"coterie {left} -o name").out == ""
    tubes = json.loads(shell.line("coterie jobs tubes -o json").out)
    assert tubes["totals"]["jobs"] == 0


def test_bench_needs_a_confirmation(shell: Shell) -> None:
    """In a pipe, this is --yes."""
    ran = shell.line("coterie bench locks")
    assert (ran.code, "add --yes" in ran.err) == (2, True)


def test_bench_without_a_cluster(tmp_path: Path) -> None:
    """The exit code is 4."""
    with serving() as endpoint:
        pass
    shell = Shell(endpoint, tmp_path)
    ran = shell.line("coterie bench locks --clients 1 --yes --timeout 100ms")
    assert ran.code == 4
