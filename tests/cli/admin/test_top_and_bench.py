"""`coterie top` and `coterie bench`."""

from __future__ import annotations

import json
from pathlib import Path

from coterie.cli.admin.bench import percentile_ms
from coterie.cli.admin.top import Sample, view
from coterie.cli.support.node_metrics import CounterRates, totals
from tests.cli.machine import Shell, serving

PAGE = """# HELP a Something.
a_total{x="1"} 2
a_total{x="/v1/{name} \\"q\\"",y=""} 4.5
b 1e3
"""


def test_metrics_are_summed_over_their_labels() -> None:
    assert totals(PAGE) == {"a_total": 6.5, "b": 1000.0}


def test_the_page_of_another_server_has_no_metrics() -> None:
    assert totals("<html>Bad Gateway</html>") == {}


def test_a_rate_needs_two_samples() -> None:
    """An equal sample is ignored; a smaller value means a restart."""
    rates = CounterRates()
    rates.add({"a": 10.0}, 1.0)
    assert rates.of("a") is None
    rates.add({"a": 30.0}, 3.0)
    assert rates.of("a") == 10.0
    rates.add({"a": 30.0}, 4.0)
    assert rates.of("a") == 10.0
    rates.add({"a": 36.0}, 5.0)
    assert rates.of("a") == 3.0
    rates.add({"a": 1.0}, 6.0)
    assert rates.of("a") is None


def test_top_without_a_cluster() -> None:
    """The exit code is that of an unreachable cluster."""
    assert view(Sample(0.0, None), {})["leader"] is None
    with serving() as endpoint:
        pass
    ran = Shell(endpoint, Path.cwd()).line("coterie top --count 1")
    assert (ran.code, ran.out.strip()) == (4, "no node responds")


def test_top_shows_nodes_tubes_and_locks(shell: Shell) -> None:
    """As text or JSON; the second update has rates."""
    shell.line("coterie jobs put mail hello")
    ran = shell.line("coterie top --count 1")
    assert "leader n1, term 1" in ran.out
    assert "\nmail " in ran.out
    assert max(map(len, ran.out.splitlines())) <= 80
    ran = shell.line("coterie top --count 2 --interval 100ms -o json")
    first, second = (json.loads(line) for line in ran.out.splitlines())
    assert (first["nodes"][0]["requests_per_s"], first["tubes"][0]["ready"]) == (None, 1)
    assert second["nodes"][0]["applied"] >= first["nodes"][0]["applied"]
    assert "\x1b" not in ran.out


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
