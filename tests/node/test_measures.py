"""The values of warnings that nodes measure, and their series."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.api.jobs import FailJob, PutJob, Reserved, ReserveJobs
from coterie.gateway.routes.metrics import warning_metrics
from coterie.host import cpu
from coterie.node.measures import RecentTotals, Totals
from tests.node.nodes import Make


def test_an_increase_is_reported_for_its_period() -> None:
    recent = RecentTotals()
    assert not any(recent.measure(Totals(0, overloaded=5, leader_changes=5)).values())
    later = [
        recent.measure(Totals(at, overloaded=7, leader_changes=7, log_lines_dropped=2))
        for at in range(1, 1_001)
    ]
    for reason, seconds in ("overloaded", 60), ("leader_changes", 900), ("log_lines_dropped", 900):
        assert [values[reason] for values in later] == [2] * seconds + [0] * (1_000 - seconds)


def test_a_disk_is_judged_after_a_minute_with_ten_syncs() -> None:
    recent = RecentTotals()
    for at, syncs, ms in (0, 0, None), (59, 10, None), (60, 10, 250), (120, 19, None):
        assert (
            recent.measure(Totals(at, syncs=syncs, sync_seconds=syncs / 4)).get("disk_slow") == ms
        )


def test_a_disk_that_is_too_slow_for_ten_syncs_is_judged() -> None:
    recent = RecentTotals()
    recent.measure(Totals(0))
    assert recent.measure(Totals(60, syncs=5, sync_seconds=20))["disk_slow"] == 4_000


@pytest.mark.parametrize(
    ("used", "waited", "expected"),
    [
        (0.5, 0.0, {"disk_slow": 50}),
        (0.125, 0.5, {"disk_slow": 0, "cpu_used": 12, "cpu_wait": 50}),
        (1.0, 0.0, {"cpu_used": 100, "cpu_wait": 0}),
    ],
)
def test_a_lack_of_cpu_time_is_not_a_slow_disk(
    used: float, waited: float, expected: dict[str, int]
) -> None:
    """Each second has ten syncs, which last 50 ms each."""
    recent = RecentTotals()
    for at in range(61):
        seconds = {"cpu_seconds": at * used, "cpu_wait_seconds": at * waited}
        values = recent.measure(Totals(at, syncs=10 * at, sync_seconds=at / 2)._replace(**seconds))  # type: ignore[arg-type]
    assert {key: values[key] for key in values if key.startswith(("cpu", "disk"))} == expected


def test_the_waits_of_all_threads_count(tmp_path: Path) -> None:
    assert cpu.waited_seconds(tmp_path) == 0
    for thread, text in ("1", "7 1500000000 3"), ("2", "7 500000000 3"), ("3", ""):
        (folder := tmp_path / "proc/self/task" / thread).mkdir(parents=True)
        (folder / "schedstat").write_text(text)
    assert cpu.waited_seconds(tmp_path) == 2


def test_finding_the_same_leader_again_is_no_change(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    before = nodes["b"].counters.leader_changes
    nodes.isolate("b")
    nodes.until(lambda: nodes["b"].engine.leader is None)
    nodes.heal()
    nodes.until(nodes.is_level)
    assert nodes["b"].counters.leader_changes == before


def test_an_election_is_one_change_of_the_leader(make: Make) -> None:
    """The time without a leader is not a second one."""
    nodes = make()
    nodes.elect("a")
    before = {name: nodes[name].counters.leader_changes for name in "bc"}
    nodes.isolate("a")
    nodes.until(lambda: nodes["b"].engine.leader == nodes["c"].engine.leader in {"b", "c"})
    nodes.run(1)
    assert [nodes[name].counters.leader_changes - before[name] for name in "bc"] == [1, 1]


def test_only_the_leader_exports_all_warnings(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.answer(nodes.submit("a", PutJob("mail", b"")))
    reserved = nodes.answer(nodes.submit("a", ReserveJobs(("mail",))))
    assert isinstance(reserved, Reserved)
    nodes.answer(nodes.submit("a", FailJob(reserved.jobs[0].job, reserved.jobs[0].token)))
    nodes["b"].health.set_measures({"disk_slow": 50, "overloaded": 30, "leader_changes": 1})
    nodes["c"].health.set_measures({"overloaded": 30})
    nodes["b"].health.set_problems(["no key", "no secret"])
    nodes.run(3)

    def series(name: str) -> list[str]:
        found = (" ".join(one.labels.values()) for one in warning_metrics(nodes[name]) if one.value)
        # The free space depends on the machine.
        return [one for one in found if not one.startswith("disk_low")]

    assert series("a") == ["node_problem b", "disk_slow b", "overloaded", "jobs_failed mail"]
    assert (series("b"), series("c")) == (["node_problem b", "disk_slow b"], [])
