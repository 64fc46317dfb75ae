"""Run some seeds of the simulator.

A failure prints the command that repeats it. For more seeds, use `make simulate SEEDS=0:3000`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter

import pytest

from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.network import HARSH, TCP
from jepsen.simulation.plan import ALL_FAULTS, MEMBER_FAULTS, PROFILES, UPGRADES, make_plan
from jepsen.simulation.report import Job, Summary, report, run_job
from jepsen.simulation.trace import Trace
from jepsen.simulation.world import Result
from tests.walks import scaled

CHUNK = 10

OTHERS = [name for name in workloads.names() if name != workloads.DEFAULT]


def check(jobs: list[Job]) -> Summary:
    """Run seeds; fail with all violations, and the commands that repeat them."""
    lines: list[str] = []
    summary = report(((job, run_job(job)) for job in jobs), lines.append, failures_max=5)
    assert not summary.failures, "\n".join(lines)
    return summary


@pytest.mark.parametrize("first", range(0, scaled(10), CHUNK))
@pytest.mark.long
def test_random_plans(first: int) -> None:
    seeds = range(first, first + CHUNK)
    summary = check([Job(seed, seconds=12.0, workload=workloads.DEFAULT) for seed in seeds])
    assert summary.counts["acknowledged"] > 20 * CHUNK


@pytest.mark.parametrize("workload", [*OTHERS, workloads.MIXED])
def test_all_workloads(workload: str) -> None:
    """Single ones, and all together."""
    seeds = range(scaled(3 if workload == workloads.MIXED else 1))
    summary = check([Job(seed, seconds=12.0, workload=workload) for seed in seeds])
    assert summary.counts["acknowledged"] > 10 * len(seeds)
    for name in OTHERS if workload == workloads.MIXED else [workload]:
        counts = [what for what in summary.counts if what.startswith(f"{name}: ")]
        assert counts, f"the workload {name} did nothing"


def test_seeds_have_random_workloads() -> None:
    """But ablations use locks."""
    drawn = Counter(workloads.draw(seed, ["jobs", "locks", "tasks"]) for seed in range(400))
    assert drawn.keys() == {"jobs", "locks", "tasks", workloads.MIXED}
    assert max(drawn, key=drawn.__getitem__) == workloads.DEFAULT
    assert workloads.draw(3, ["locks"]) == workloads.DEFAULT
    assert Job(1, ablation="g4").work == workloads.DEFAULT


def test_workloads_are_complete() -> None:
    """Each module has a turn or a life, and a name of its own."""
    with pytest.raises(ValueError, match="clients of idle have nothing to do"):
        workloads.Workload("idle", checker=workloads.Checker)
    assert [found.name for found in workloads.find(workloads.MIXED)] == workloads.names()
    assert [found.name for found in workloads.find("locks")] == ["locks"]


@pytest.mark.long
def test_a_flipped_bit_at_the_end_of_a_journal_excludes_a_node() -> None:
    """It looks like an incomplete write."""
    jobs = (Job(seed, "rot", seconds=15.0, workload="locks") for seed in range(16, 100))
    assert any("flips taken for a torn tail" in check([job]).counts for job in jobs)


def test_an_unknown_workload_is_refused() -> None:
    with pytest.raises(
        KeyError, match=r"unknown workload 'locs'; expected one of .*locks.*, mixed"
    ):
        workloads.find("locks,locs")


@pytest.mark.parametrize("profile", sorted(set(PROFILES) - {"mixed"}))
def test_all_profiles(profile: str) -> None:
    seeds = range(scaled(1))
    check([Job(seed, profile, seconds=8.0, workload=workloads.DEFAULT) for seed in seeds])


@pytest.mark.long
def test_sessions_that_end_in_several_steps() -> None:
    jobs = (Job(seed, "tiny-budget", seconds=12.0, workload=workloads.MIXED) for seed in range(50))
    assert any(check([job]).counts["entries with ending sessions"] > 10 for job in jobs)


def test_a_cluster_without_faults() -> None:
    """There is one election, and no request is refused or lost."""
    result = run_job(Job(1, "calm", nodes=3, seconds=10.0, workload=workloads.DEFAULT))
    assert result.invariant is None, result.detail
    assert result.counts["elections"] == 1
    assert result.counts["acknowledged"] > 50


def test_a_seed_can_be_repeated() -> None:
    """With and without a trace."""
    first = run_job(Job(11, seconds=8.0))
    recorded = run_job(Job(11, seconds=8.0), Trace(keep=True))
    assert first.hash == recorded.hash
    assert first.counts == recorded.counts
    assert recorded.trace_text


@pytest.mark.long
def test_runs_do_not_depend_on_hashes() -> None:
    """Processes have different string hashes, and different ids, which the SDK sends."""
    code = (
        "from jepsen.simulation.report import Job, run_job\n"
        "for seed in (3, 4):\n"
        "    print(run_job(Job(seed, seconds=6.0)).hash)\n"
        "print(run_job(Job(862189, workload='handles', seconds=6.0)).hash)\n"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(outputs) == 1
    assert len(outputs.pop().split()) == 3


def test_a_plan_depends_on_its_seed() -> None:
    plans = [make_plan(seed) for seed in range(60)]
    assert plans == [make_plan(seed) for seed in range(60)]
    assert {plan.nodes for plan in plans} == {3, 5}
    assert {plan.link_quality.name for plan in plans} == {TCP.name, HARSH.name}
    assert (
        set().union(*(plan.faults for plan in plans))
        == ALL_FAULTS.keys() | UPGRADES.keys() | MEMBER_FAULTS.keys()
    )


def test_settings_replace_random_values() -> None:
    plan = make_plan(5, profile="storm-harsh", nodes=5, seconds=3.0)
    assert (plan.link_quality, plan.nodes, plan.seconds) == (HARSH, 5, 3.0)


@pytest.mark.parametrize("name", ["g2-no-sync", "g4", "g5-spin", "plant-keys", "plant-idle-clock"])
def test_a_disabled_guard_is_detected(name: str) -> None:
    """Within a few seeds."""
    ablation = ABLATIONS[name]
    results = (
        run_job(Job(seed, ablation.profile, ablation.nodes, ablation=name)) for seed in range(5)
    )
    assert any(result.invariant for result in results)


def test_a_failure_prints_the_command_that_repeats_it() -> None:
    job = Job(7, "harsh", 5, 12.0, ablation="g4")
    result = Result(make_plan(7), 0, invariant="durability", detail="entry 5")
    lines: list[str] = []
    summary = report([(job, result)], lines.append, failures_max=5)
    assert summary.failures == [(job, result)]
    assert "seed 7: durability: entry 5" in lines[0]
    assert lines[1].endswith(
        "replay: python -m jepsen.simulation --seeds 7 --profile harsh --nodes 5 --seconds 12 "
        "--ablate g4 --trace"
    )


def test_the_command_has_the_random_workload() -> None:
    """Because there may be more workloads later."""
    assert Job(7).replay() == (
        f"python -m jepsen.simulation --seeds 7 --workload {workloads.draw(7)} --trace"
    )


@pytest.mark.long
@pytest.mark.parametrize(
    "job",
    [
        pytest.param(Job(840636, workload="locks"), id="a thread refuses a backup"),
        pytest.param(Job(842084, workload="locks"), id="two faults choose one disk"),
        pytest.param(Job(850028, workload="tasks"), id="a change of the members is repeated"),
        pytest.param(Job(850270, workload="locks"), id="a node is added during its init"),
        pytest.param(Job(880146, workload="handles"), id="a holder is cut off after a release"),
        pytest.param(Job(890350, workload="tickets"), id="a revoked ticket is drained"),
        pytest.param(Job(921801, workload="handles"), id="a node starts on a stalled disk"),
        pytest.param(Job(922257, workload="tasks"), id="a manual run follows a buffered slot"),
    ],
)
def test_earlier_false_alarms_are_gone(job: Job) -> None:
    result = run_job(job)
    assert result.invariant is None, result.detail
