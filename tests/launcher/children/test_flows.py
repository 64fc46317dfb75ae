"""A function in a child process returns a flow, and the parent adds its parts."""

from __future__ import annotations

import pytest

from coterie.testing import VirtualCluster
from tests.launcher.children import flow_functions
from tests.launcher.children.project import Project


def lengths(project: Project) -> list[int]:
    return [int(name.split()[1]) for name, _ in project.events() if name.startswith("length")]


def test_the_parts_of_a_child_run(project: Project) -> None:
    project.load(flow_functions)
    # The first step needs two requests.
    job = project.put("chain", {"size": 60_000})
    project.burst()
    assert (project.result(job), lengths(project)) == (3, [60_000] * 4 + [3])
    assert f"job {job} of default (chain) has added 5 parts after" in project.log


@pytest.mark.long
def test_a_child_that_dies_with_half_of_its_parts_starts_none(
    project: Project, coterie: VirtualCluster
) -> None:
    project.load(flow_functions)
    job = project.put("dies_once")
    project.burst()
    assert (project.tube.job(job).state, lengths(project)) == ("retrying", [])
    coterie.advance("2s")
    project.burst()
    assert (project.result(job), lengths(project)) == (2, [1, 2])


@pytest.mark.long
def test_a_refusal_gives_the_job_up(project: Project, coterie: VirtualCluster) -> None:
    project.load(flow_functions)
    job = project.put("async_chain")
    coterie.fail_next("upgrade_not_finished", on="POST /v1/jobs/{job}/parts")
    project.burst()
    view = project.tube.job(job)
    assert (view.state, view.last_error.type) == ("failed", "UpgradeNotFinished")
    if project.kind == "django":
        assert [name for name, _ in project.events()] == ["FAILED"]


def test_a_child_that_catches_a_refusal_starts_no_part(project: Project) -> None:
    project.load(flow_functions)
    job = project.put("ignores_a_refusal")
    project.burst()
    view = project.tube.job(job)
    assert (view.parts, view.last_error.type) == (None, "BadRequest")
