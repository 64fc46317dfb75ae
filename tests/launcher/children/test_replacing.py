"""A child is replaced after some jobs, or above some memory."""

from __future__ import annotations

import pytest

from tests.launcher.children import outcome_functions
from tests.launcher.children.project import Project


@pytest.fixture(autouse=True)
def _load(project: Project) -> None:
    project.load(outcome_functions)


def test_a_child_is_replaced_after_some_jobs_and_the_other_slots_continue(project: Project) -> None:
    long = project.put("gated")
    project.start("--concurrency", "2", "--max-jobs-per-child", "2")
    project.pids("started", 1)
    jobs = [project.put("healthy") for _ in range(5)]
    pids = project.pids("healthy", 5)
    assert [pids.count(each) for each in pids] == [2, 2, 2, 2, 1]
    project.open_gate()
    views = [project.until_free(each) for each in (long, *jobs)]
    assert {(each.state, each.attempts) for each in views} == {("done", 1)}
    assert "is replaced, because it has run 2 jobs" in project.log


def test_the_hook_of_its_last_job_still_runs_in_it(project: Project) -> None:
    jobs = project.put("fails"), project.put("fails")
    project.burst("--max-jobs-per-child", "1", ON_GIVEN_UP="notes")
    assert [project.tube.job(each).state for each in jobs] == ["failed"] * 2
    assert project.pids("given up KeyError {}") == project.pids("started")
    assert len(set(project.pids("started"))) == 2


def test_a_child_is_replaced_above_some_memory(project: Project) -> None:
    jobs = [project.put("leaks", {"mebibytes": each}) for each in (1, 300, 1)]
    project.burst("--max-memory-per-child", "250MiB")
    assert [project.tube.job(each).state for each in jobs] == ["done"] * 3
    first, second, third = project.pids("started")
    assert first == second != third
    assert "MiB of memory" in project.log


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (["--threads", "--max-jobs-per-child", "2"], "--threads"),
        (["--max-jobs-per-child", "0"], "child"),
        (["--max-memory-per-child", "much"], "much"),
        (["--max-memory-per-child", "200000"], "add a unit"),
    ],
)
def test_invalid_options_are_refused(project: Project, options: list[str], text: str) -> None:
    assert project.start(*options).wait() != 0
    assert text in project.log.splitlines()[-1]
    assert "Traceback" not in project.log
