"""The benchmarks can run each load of Coterie, and publish correct ratios. They do not start etcd."""

from __future__ import annotations

import os
import random
import select
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import fields
from functools import partial
from pathlib import Path
from xml.etree import ElementTree as ET

import click
import msgspec
import pytest

from benchmarks import (
    comparisons,
    endurance,
    failover,
    learners,
    leases,
    pools,
    processes,
    programs,
    publish,
    results,
    workers,
)
from benchmarks.comparisons import ROWS, Run, Runner
from benchmarks.contenders import Conditions, Contender, Coterie, SecureCoterie
from benchmarks.programs import REPOSITORY
from benchmarks.throughput import Cell
from jepsen.tools import debian_programs
from jepsen.tools.go_programs import CannotBuildError


def cell(value: float) -> Cell:
    """Return a measurement in which all numbers are equal."""
    return Cell(**{field.name: value for field in fields(Cell)} | {"version": "1.0"})


def result(text: str, ratios: list[results.Ratio]) -> results.Result:
    """Return a result of two rounds."""
    machine = {
        "date": "today",
        "commit": "abc",
        "processors": 2,
        "processor": "Z80",
        "python": "3.11",
    }
    return results.Result(
        machine=machine, variations=[], rounds=2, seconds=1, text=text, ratios=ratios, values=[]
    )


def is_running(pid: int) -> bool:
    """Return whether a process still runs after up to five seconds. A zombie does not."""
    try:
        descriptor = os.pidfd_open(pid)
    except ProcessLookupError:
        return False
    with os.fdopen(descriptor) as process:
        return not select.select([process], [], [], 5)[0]


@pytest.mark.floods
def test_each_load_runs_with_a_learner_delay_and_slow_syncs(
    tmp_path: Path, rng: random.Random
) -> None:
    """The command line of the nodes and the clients in Go must follow changes of Coterie."""
    try:
        programs.build("coterie")
    except CannotBuildError as why:
        if os.environ.get("CI"):
            raise
        pytest.skip(f"the benchmarks need Go 1.26: {why}")
    planned = [row.run(row.ours) for rows in ROWS.values() for row in rows]
    # All on one cluster, to save time.
    runs = [
        Run(setup._replace(title="", options=(("learners", 1),)), case._replace(in_flight=3))
        for setup, case, _ in (*planned, *learners.RUNS.values())
    ]
    runner = Runner(tmp_path, rng, seconds=0.1, rounds=1, added=Conditions(delay_ms=6, sync_ms=6))

    rounds = runner.measure(runs)

    assert rounds.keys() == set(runs)
    for run, [measured] in rounds.items():
        # A busy machine can only add to these times. A read needs no sync.
        assert measured.p50_ms >= (6 if run.case.work == "read" else 12), run
        assert 0 < measured.follower_us <= measured.busiest_us


@pytest.mark.floods
def test_each_row_of_the_workers_is_measured_beside_its_peers(tmp_path: Path) -> None:
    """Without RabbitMQ and micromamba, the rows of RabbitMQ are left out, as in the benchmark."""
    debian_programs.found("redis-server")
    peers = [kind for kind in workers.PEER_SYSTEMS if not kind.missing()]
    cells = list(workers.measure(tmp_path, seconds=0.02, rounds=1, beside=None, peers=peers))
    ratios = {(ratio.title, ratio.beside): ratio for ratio in workers.ratios(cells)}
    assert list(ratios) == [
        (str(row), peer.title) for row in workers.ROWS for peer in row.peers if peer.kind in peers
    ]
    rates = {each.title: each.per_s for each in cells}
    go = ratios["jobs/s of a worker, Go, 100 at a time", "BullMQ, synced Redis"]
    assert go.ours == [rates["coterie, go, jobs, 100 at a time"]]
    assert go.theirs == [rates["redis-server, bullmq, jobs, 100 at a time"]]
    assert "| redis-server, bullmq, puts, 1 at a time |" in workers.report(cells)
    pool = ratios["jobs/s of a worker, Python processes, 8 at a time", "Celery, synced Redis"]
    assert pool.theirs == [rates["redis-server, celery, jobs, 8 at a time"]]


@pytest.fixture(params=pools.APPS)
def pool(
    request: pytest.FixtureRequest, tmp_path: Path, rng: random.Random
) -> Iterator[tuple[Contender, workers.Plan]]:
    """Start the system of a worker command, and plan 200 jobs for three children."""
    debian_programs.found("redis-server")
    contender = (workers.SyncedRedis if request.param == "celery" else Coterie)(tmp_path, rng)
    try:
        port = contender.ports[contender.start()]
        yield contender, workers.Plan(request.param, "job", 3, 0, port, warmup=10, count=200)
    finally:
        contender.stop()


@pytest.mark.floods
def test_a_worker_command_logs_nothing_per_job(pool: tuple[Contender, workers.Plan]) -> None:
    """If one command starts to log each job, change `pools.COMMANDS` so that both log the same."""
    contender, plan = pool
    assert len(list(pools.run(contender, plan, workers.BODY))) == 2
    assert len((contender.folder / "worker.log").read_text().splitlines()) < plan.count / 2


@pytest.mark.floods
def test_all_processes_of_a_worker_command_are_measured_and_end_after_an_error(
    pool: tuple[Contender, workers.Plan],
) -> None:
    contender, plan = pool
    with closing(pools.run(contender, plan, workers.BODY)) as run:
        pids = next(run)
    # Each of our children has a guard.
    assert len(pids) == 1 + plan.concurrency * (1 if plan.client == "celery" else 2)
    assert not any(map(is_running, pids))


def test_a_tree_includes_grandchildren_in_other_sessions(tmp_path: Path) -> None:
    command = ("sh", "-c", "setsid sh -c 'sleep 60 & wait' & wait")
    process = processes.start(
        command, log=tmp_path / "log", environment=os.environ, folder=tmp_path
    )
    while len(pids := processes.tree(process.pid)) < 3:
        time.sleep(0.01)
    processes.end_tree(process)
    assert not any(map(is_running, pids))


@pytest.mark.floods
def test_another_checkout_runs_its_own_sdks(tmp_path: Path) -> None:
    """Each SDK of the other checkout leaves a file when it is loaded."""
    other = tmp_path / "other"
    for folder in ("cluster", "clients"):
        ignore = shutil.ignore_patterns("node_modules", "__pycache__")
        shutil.copytree(REPOSITORY / folder, other / folder, ignore=ignore)
    additions = {
        "cluster/coterie/client/workers/__init__.py": f'open("{tmp_path}/python", "w").close()',
        "clients/go/mark.go": f'package coterie; import "os"; func init() {{ os.Create("{tmp_path}/go") }}',
        "clients/typescript/src/platform/node.ts": f'import * as fs from "node:fs"; fs.writeFileSync("{tmp_path}/typescript", "");',
    }
    for name, code in additions.items():
        with (other / name).open("a") as file:
            file.write(code)

    cells = list(workers.measure(tmp_path, seconds=0.01, rounds=1, beside=other, peers=[]))

    # An earlier version may have no dates in `putMany`, so the benchmark does not compare that row.
    compared = [str(row) for row in workers.ROWS if row.load.work != "dated put"]
    assert [ratio.title for ratio in workers.ratios(cells)] == compared
    assert {"python", "go", "typescript"} <= {file.name for file in tmp_path.iterdir()}


@pytest.mark.floods
def test_an_outage_can_be_measured(tmp_path: Path, rng: random.Random) -> None:
    runner = Runner(tmp_path, rng, seconds=1, rounds=1)
    [gap] = runner.on_each([Coterie], partial(failover.kill_leader, number=0))
    assert "| coterie | 1 |" in failover.report_gaps([gap], [Coterie.name])
    assert failover.ratios([gap]) == []
    [ratio] = failover.ratios([gap, failover.Gap(contender="etcd", number=0, ms=2 * gap.ms)])
    assert ratio.rounds == [0.5]


@pytest.mark.floods
@pytest.mark.parametrize("patience_s", [0, 0.5])
def test_overload_costs_no_lease(tmp_path: Path, rng: random.Random, patience_s: float) -> None:
    """It lasts for two TTLs, and the clients also take most of the nodes' CPU time."""
    measure = partial(leases.overload, seconds=2 * leases.TTL_S, patience_s=patience_s)
    [overload] = Runner(tmp_path, rng, seconds=1, rounds=1).on_each([SecureCoterie], measure)
    assert overload.started >= overload.finished + overload.failed
    assert "| 0 of 30 |" in leases.report_overload([overload])


@pytest.mark.floods
def test_holders_can_be_measured(tmp_path: Path, rng: random.Random) -> None:
    runner = Runner(tmp_path, rng, seconds=1, rounds=1)
    [holders] = runner.on_each([SecureCoterie], lambda cluster: leases.hold(cluster, 20, idle_s=5))
    assert "| 0 | 0 | 0 |" in leases.report_holders([holders])


@pytest.mark.floods
def test_endurance_can_be_measured(tmp_path: Path, rng: random.Random) -> None:
    runner = Runner(tmp_path, rng, seconds=1, rounds=1)
    [parts] = runner.on_each([SecureCoterie], lambda cluster: endurance.measure(cluster, 3, jobs=1))
    assert "| 0.05 |" in endurance.report(parts)


def test_another_checkout_replaces_the_other_systems() -> None:
    rows = comparisons.beside(ROWS["locks"], Path("old"))
    assert {(row.other.client, row.other.options) for row in rows} == {
        (row.ours.client, (("checkout", Path("old")),)) for row in ROWS["locks"]
    }
    assert {row.field for row in rows} == {"per_s", "leader_us"}


def test_results_of_separate_runs_are_published_together(tmp_path: Path) -> None:
    """In the second round, the machine is ten times faster."""
    for name, rows in ROWS.items():
        rounds = {row.run(row.ours): [cell(200), cell(3_000)] for row in rows}
        rounds |= {row.run(row.other): [cell(100), cell(1_000)] for row in rows}
        result(comparisons.report(rounds), comparisons.ratios(rows, rounds)).save(tmp_path, name)
    rounds = {
        run: [cell(50 if run.case.at == "the learners" else 100)] for run in learners.RUNS.values()
    }
    result(learners.report(rounds), []).save(tmp_path, "learners")
    for file in (*publish.PAGES, publish.CHART):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text((REPOSITORY / file).read_text())

    publish.publish(results.read(tmp_path, publish.PUBLISHED), tmp_path)

    benchmarks, sizing = ((tmp_path / page).read_text() for page in publish.PAGES)
    assert benchmarks.count("| 1,600 | 550 | 2.50 (2.00 to 3.00) |") == sum(map(len, ROWS.values()))
    assert benchmarks.count("today, commit abc") == len(ROWS)
    assert "| lock cycle | 4 learners | 50 | 50 | 10,000 |" in sizing
    charted = [row for name in publish.CHARTED for row in ROWS.get(name, ())]
    chart = ET.parse(tmp_path / publish.CHART)
    groups = [one for one in chart.findall("{*}g") if "2.5" in "".join(one.itertext())]
    assert sorted(group.get("class") for group in groups) == sorted(
        "ahead" if row.field.startswith("per_") else "behind" for row in charted
    )
    assert "Celery, synced Redis" in "".join(chart.getroot().itertext()), (
        "a row without a result is lost"
    )


def test_results_with_other_conditions_are_not_published(tmp_path: Path) -> None:
    slow = msgspec.structs.replace(result("", []), variations=["--delay 5"])
    with pytest.raises(click.ClickException, match="locks was measured with --delay 5"):
        publish.publish({"locks": slow}, tmp_path)
