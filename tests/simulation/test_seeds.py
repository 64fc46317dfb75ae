"""Run some seeds of the simulator.

A failure prints the command that repeats it. For more seeds, use `make simulate SEEDS=0:3000`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from typing import Any

import pytest

from coterie.machine.kernel.entry import Origin
from coterie.node.batcher import Batcher
from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.network import HARSH, TCP
from jepsen.simulation.plan import (
    ALL_FAULTS,
    MEMBER_FAULTS,
    PROFILES,
    UPGRADES,
    Injection,
    make_plan,
)
from jepsen.simulation.report import SHORT_S, Job, Summary, reduce, report, run_job
from jepsen.simulation.run import FAULTS, simulate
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
    summary = check([Job.in_turn(seed) for seed in seeds])
    assert summary.counts["acknowledged"] > 20 * CHUNK


@pytest.mark.parametrize(
    "workload", [*(pytest.param(name, marks=pytest.mark.long) for name in OTHERS), workloads.MIXED]
)
def test_all_workloads(workload: str) -> None:
    """Single ones, and all together."""
    seeds = range(scaled(6 if workload == workloads.MIXED else 1))
    summary = check([Job(seed, seconds=12.0, workload=workload) for seed in seeds])
    assert summary.counts["acknowledged"] > 10 * len(seeds)
    for name in OTHERS if workload == workloads.MIXED else [workload]:
        counts = [what for what in summary.counts if what.startswith(f"{name}: ")]
        assert counts, f"the workload {name} did nothing"


def test_the_default_run_has_all_profiles_workloads_and_faults() -> None:
    """Within the seeds of `make simulate`, and mostly in short ones."""
    jobs = [Job.in_turn(seed) for seed in range(400)]
    assert {job.profile for job in jobs} == PROFILES.keys()
    assert {job.workload for job in jobs} == {
        *workloads.names(),
        workloads.MIXED,
        workloads.HANDLES,
    }
    assert sum(job.seconds == SHORT_S for job in jobs) > 0.8 * len(jobs)
    plans = [make_plan(job.seed, profile=job.profile, workload=job.workload) for job in jobs]
    assert set().union(*(plan.faults for plan in plans)) == FAULTS.keys()


@pytest.mark.parametrize("nodes", [1, 2])
def test_small_clusters(nodes: int) -> None:
    check([Job(seed, nodes=nodes, seconds=3.0) for seed in range(scaled(3))])


@pytest.mark.parametrize("workload", [*workloads.names(), workloads.HANDLES])
def test_the_checkers_stay_on_with_a_tiny_budget(workload: str) -> None:
    seeds = range(scaled(1))
    summary = check([Job(seed, "tiny-budget", 1, 4.0, workload=workload) for seed in seeds])
    assert any(what.startswith(f"{workload}: ") for what in summary.counts)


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


@pytest.mark.long
@pytest.mark.parametrize("profile", sorted(set(PROFILES) - {"mixed"}))
def test_all_profiles(profile: str) -> None:
    seeds = range(scaled(1))
    check([Job(seed, profile, seconds=SHORT_S) for seed in seeds])


def test_a_long_error_fits_into_a_small_append(monkeypatch: pytest.MonkeyPatch) -> None:
    """As on real nodes, a command may take a third of an append, because an entry has three queues."""
    append_bytes = min(one.append_bytes_max or 1 << 30 for one in PROFILES.values())
    add, sizes = Batcher.add, list[int]()

    def measured(self: Batcher, origin: Origin, ack: int, requests: Any, *more: int) -> list[int]:
        sizes.extend(len(one.body) for one in requests if "éé".encode() in one.body)
        return add(self, origin, ack, requests, *more)

    monkeypatch.setattr(Batcher, "add", measured)
    for seed in range(50):
        plan = make_plan(seed, profile="two-tails", seconds=SHORT_S, workload="jobs")
        result = simulate(replace(plan, append_bytes_max=append_bytes))
        assert result.invariant is None, result.detail
        if sizes:
            break
    assert 0 < max(sizes) < append_bytes / 3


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


@pytest.mark.long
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
        "print(run_job(Job(5, workload='handles', seconds=6.0)).hash)\n"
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
    plans = [make_plan(seed) for seed in range(200)]
    assert plans == [make_plan(seed) for seed in range(200)]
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
        "replay: python -m jepsen.simulation --seeds 7 --profile harsh --workload locks "
        "--seconds 12 --nodes 5 --ablate g4 --trace"
    )


def test_a_run_with_the_listed_faults_of_a_seed_is_the_same_run() -> None:
    job = Job(3, "storm-tcp", seconds=4.0)
    first = run_job(job)
    listed = tuple(Injection.parse(str(one)) for one in first.injected)
    assert listed
    assert run_job(replace(job, injections=listed)).hash == first.hash


@pytest.mark.long
def test_a_failure_is_reduced_to_the_fault_that_it_needs() -> None:
    """A node that reuses its request numbers needs a restart, and nothing else."""
    faults = ["wrong_clock", "clog", "slow_disk", "crash_most", "wrong_clock", "reset"]
    injections = tuple(Injection(n, name, 2_500_000 + n * 200_000) for n, name in enumerate(faults))
    job = Job(0, "calm", 3, 5.0, ablation="plant-boot", injections=injections)
    failure = run_job(job)
    assert failure.invariant
    short = reduce(job, failure)
    assert short.injections == (injections[3],)
    assert run_job(short).invariant == failure.invariant
    assert "--faults 3:crash_most@3.100000 " in short.replay()


def test_a_void_seed_does_not_count_as_passed() -> None:
    summary = Summary()
    summary.add(Job(1), Result(make_plan(1), 0, {"acknowledged": 5}, is_void=True))
    assert "0 passed, 0 with a violation, 1 void" in summary.text()
    assert not summary.counts


@pytest.mark.long
def test_init_must_succeed_once_no_messages_are_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = replace(
        make_plan(1, nodes=5, seconds=0.1),
        link_quality=replace(HARSH, lost=0.9),
        faults_while_founding=False,
    )
    assert simulate(plan).invariant is None
    monkeypatch.setattr("coterie.node.founding.Founding.on_response", lambda *_: None)
    assert simulate(plan).invariant == "init founds a cluster"
