"""`retry_on` and `RETRY_ON` select the exceptions that are retried, and change no other rule."""

from __future__ import annotations

import pytest

from tests.django.working import until
from tests.launcher.children.project import Project, each_pool, only_app


@pytest.fixture(autouse=True)
def _retry_only_some(project: Project) -> None:
    project.variables |= {"RETRY_ON": "ConnectionError", "RETRIES": "3"}


@each_pool
def test_any_other_exception_gives_the_job_up(project: Project, options: list[str]) -> None:
    states = {"ConnectionResetError": "retrying", "KeyError": "failed", "TimeoutError": "failed"}
    cases = [(function, kind) for function in ("raises", "raises_async") for kind in states]
    jobs = {
        project.put(function, {"kind": kind}): kind
        for function, kind in (*cases, ("raises", "SystemExit"))
    }
    project.burst(*options)
    for job, kind in jobs.items():
        view = project.tube.job(job)
        assert (view.state, view.failures) == (states.get(kind, "failed"), 1)
        assert view.last_error.type == kind
        assert "in raises" in view.traceback
    assert project.log.count("Traceback") == len(jobs)
    assert len(project.pids("FAILED")) == (5 if project.kind == "django" else 0)


@each_pool
def test_a_time_limit_is_retried(project: Project, options: list[str]) -> None:
    job = project.put("swallows_async")
    project.burst(*options, LIMIT="200ms")
    view = project.tube.job(job)
    assert (view.state, view.last_error.type) == ("retrying", "TimeoutError")


def test_a_dead_child_is_retried_and_an_unknown_function_waits(project: Project) -> None:
    jobs = project.put("dies", {"how": "SIGKILL"}), project.put("unknown")
    project.burst()
    assert [project.tube.job(each).state for each in jobs] == ["retrying", "delayed"]


@each_pool
def test_an_error_after_a_stop_does_not_count(project: Project, options: list[str]) -> None:
    job = project.put("waits_for", {"name": "gate", "error": "bolts"})
    worker = project.start(*options)
    project.pids("started", 1)
    worker.terminate()
    until(lambda: "stopping after a signal" in project.log)
    project.open_gate()
    project.check_exit(worker)
    view = project.tube.job(job)
    assert (view.state, view.failures) == ("ready", 0)


def test_an_error_after_a_cancel_does_not_count(project: Project) -> None:
    job = project.put("replaces_the_exception", ttr="10s")
    project.start()
    project.pids("started", 1)
    project.tube.cancel(job, running=True)
    view = project.until_free(job)
    assert (view.state, view.failures) == ("cancelled", 0)


@only_app
@each_pool
def test_a_job_that_its_function_has_released_stays_so(
    project: Project, options: list[str]
) -> None:
    job = project.put("releases_and_raises")
    project.burst(*options)
    assert project.tube.job(job).state == "delayed"
    assert "KeyError" in project.log
    assert "not reserved any more" not in project.log
