"""Cancels and outages on three real nodes: for an app, for Django, and for `coterie jobs work`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.testing import ProcessCluster
from tests.host.systems import needs_linux
from tests.launcher.children import outcome_functions
from tests.launcher.children.project import KINDS, Project, each_pool

pytestmark = [needs_linux, pytest.mark.long]


@pytest.fixture(params=[*KINDS, "command"])
def project(
    request: pytest.FixtureRequest, tmp_path: Path, coterie_fresh_cluster: ProcessCluster
) -> Iterator[Project]:
    cluster = coterie_fresh_cluster
    with Project(request.param, tmp_path, cluster.client(), cluster.urls) as found:
        yield found


def test_a_cancel_survives_the_leader_and_keeps_the_order(
    project: Project, coterie_fresh_cluster: ProcessCluster
) -> None:
    project.tube.configure(group_limit=1)
    first = project.put("cleans_up_slowly", group="ann")
    second = project.put("healthy", group="ann")
    project.start("--concurrency", "2")
    project.pids("started", 1)
    assert not project.tube.cancel(first, running=True)
    project.pids("cleaning", 1)
    coterie_fresh_cluster.kill()
    # This outlasts a renewal at the new leader.
    assert project.tube.job(first, wait="8s").state == "reserved"
    assert project.pids("healthy") == []
    project.open_gate()
    assert project.tube.job(second, wait="1m").state == "done"
    view = project.tube.job(first)
    assert (view.state, view.attempts, view.failures) == ("cancelled", 1, 0)


def test_an_outage_repeats_no_finished_job_and_counts_no_failure(
    project: Project, coterie_fresh_cluster: ProcessCluster
) -> None:
    cluster = coterie_fresh_cluster
    bodies = {"name": "gate"}, {"name": "gate", "error": "bolts"}, {"name": "later"}
    jobs = [project.put("waits_for", each, ttr="20s", max_failures=1) for each in bodies]
    project.start("--concurrency", "3")
    project.pids("started", 3)
    for node in cluster.nodes:
        cluster.kill(node)
    project.open_gate()
    project.pids("interrupted", 1)
    (project.folder / "later").touch()
    cluster.restart(*cluster.nodes)
    views = [project.tube.job(each, wait="1m") for each in jobs]
    assert [(each.state, each.attempts, each.failures, each.timeouts) for each in views] == [
        ("done", 1, 0, 0),
        ("failed", 1, 1, 0),
        ("done", 2, 0, 0),
    ]


@pytest.mark.parametrize("project", ["app"], indirect=True)
def test_a_stop_interrupts_a_function_that_waits_for_its_own_release(
    project: Project, coterie_fresh_cluster: ProcessCluster
) -> None:
    """Otherwise, the worker would exit only at the end of the lease."""
    cluster = coterie_fresh_cluster
    project.put("postpones_itself", ttr="1h")
    worker = project.start("--grace", "1s")
    project.pids("started", 1)
    for node in cluster.nodes:
        cluster.kill(node)
    project.open_gate()
    project.pids("finished", 1)
    worker.terminate()
    project.check_exit(worker)
    assert "so they may run again: 1\n" in project.log
    assert "was killed" not in project.log


@pytest.mark.parametrize("project", ["app"], indirect=True)
@each_pool
def test_a_job_that_fails_in_an_outage_is_given_up_once_after_it(
    project: Project, coterie_fresh_cluster: ProcessCluster, options: list[str]
) -> None:
    """The worker needs the cluster to find the rules, and its lease ends meanwhile."""
    cluster = coterie_fresh_cluster
    project.load(outcome_functions)
    job = project.put("waits_for", {"name": "gate", "error": "bolts"}, ttr="20s")
    project.put("swallows_async", ttr="20s")
    project.start("--concurrency", "2", *options, ON_GIVEN_UP="notes")
    project.pids("started", 2)
    for node in cluster.nodes:
        cluster.kill(node)
    project.open_gate()
    project.pids("swallowed", 1)
    cluster.restart(*cluster.nodes)
    view = project.tube.job(job, wait="1m")
    assert (view.state, view.attempts, view.last_error.type) == ("failed", 1, "KeyError")
    assert sum(name.startswith("given up") for name, _ in project.events()) == 1


@pytest.mark.parametrize("project", KINDS, indirect=True)
def test_the_hook_runs_once_if_the_leader_dies_during_it(
    project: Project, coterie_fresh_cluster: ProcessCluster
) -> None:
    project.load(outcome_functions)
    job = project.put("fails")
    project.start(ON_GIVEN_UP="waits")
    project.pids("given up KeyError {}", 1)
    coterie_fresh_cluster.kill()
    project.open_gate()
    view = project.tube.job(job, wait="1m")
    assert (view.state, view.attempts) == ("failed", 1)
    assert len(project.pids("given up KeyError {}")) == 1
