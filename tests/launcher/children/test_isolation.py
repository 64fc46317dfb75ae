"""Whatever a function does, its worker and the other jobs continue."""

from __future__ import annotations

import os
import select
import signal
from decimal import Decimal

import pytest

from coterie.testing import VirtualCluster
from tests.django.working import until
from tests.launcher.children.project import Project, only_app, only_django


@pytest.mark.long
def test_functions_that_log_reach_their_limit_and_the_worker_continues(project: Project) -> None:
    jobs = [project.put("logs") for _ in range(4)]
    last = project.put("healthy", {"value": 7})
    project.burst("--concurrency", "2", LIMIT="200ms")
    assert [project.tube.job(each).last_error.type for each in jobs] == ["TimeoutError"] * 4
    assert "was killed" not in project.log, "a child has waited for the lock of `logging`"
    assert project.result(last) == 7


def test_a_call_that_blocks_is_interrupted_at_its_line(project: Project) -> None:
    job, last = project.put("receives"), project.put("healthy")
    project.burst(LIMIT="2s")
    view = project.tube.job(job)
    assert (view.failures, view.last_error.type) == (1, "TimeoutError")
    assert view.state == "failed"
    assert "silent.recv(1)" in view.traceback
    assert project.tube.job(last).state == "done"
    assert project.pids("rolled back", 1) != project.pids("healthy"), "the child was reused"


@pytest.mark.long
def test_a_loop_in_c_is_killed_after_its_limit(project: Project) -> None:
    job = project.put("loops_in_c")
    project.at_import("children.process.DUMP_AFTER_MS = 0")
    project.start(LIMIT="2s", KILL_AFTER_MS="2000")
    view = project.until_free(job)
    assert (view.last_error.type, " in loops_in_c" in view.traceback) == ("TimeoutError", True)
    assert project.are_dead(project.pids("started"))
    until(lambda: "so its process was killed" in project.log)
    assert (view.state, view.attempts) == ("failed", 1)
    assert len(project.pids("started")) == 1
    assert len(project.pids("FAILED")) == (project.kind == "django")


def test_functions_that_block_do_not_stop_the_renewals(
    project: Project, coterie: VirtualCluster
) -> None:
    os.mkfifo(project.folder / "pipe")
    jobs = [project.put(name) for name in ("blocks_its_loop", "blocks_its_loop", "holds_the_gil")]
    with (project.folder / "pipe").open("r+b", buffering=0) as pipe:
        project.start("--concurrency", "3")
        # Three processes, so they can also compute on three cores.
        assert len(set(project.pids("started", 3))) == 3
        coterie.advance("40s")
        until(lambda: all(project.tube.job(each).time_left_ms == 60_000 for each in jobs))
        coterie.advance("40s")
        project.open_gate()
        pipe.write(b"x")
        views = [project.until_free(each) for each in jobs]
    assert [(each.state, each.attempts) for each in views] == [("done", 1)] * 3


def test_a_child_that_dies_fails_only_its_own_job(
    project: Project, coterie: VirtualCluster
) -> None:
    others = [project.put("gated") for _ in range(2)]
    worker = project.start("--concurrency", "3")
    project.pids("started", 2)
    endings = {
        "SIGSEGV": "killed by SIGSEGV",
        "SIGKILL": "killed by SIGKILL",
        "exit": "exit code 3",
    }
    for how, text in endings.items():
        view = project.until_free(project.put("dies", {"how": how}))
        assert (view.state, view.failures, view.time_left_ms > 0) == ("retrying", 1, True)
        assert (view.last_error.type, text in view.last_error.message) == (
            "ChildProcessError",
            True,
        )
        assert f"process {project.pids('dying')[-1]} " in view.last_error.message
    assert " in dies" in project.log, "the crash has printed no traceback"
    # Django's task runs again, although it has no retry.
    coterie.advance("2s")
    project.pids("dying", 4)
    project.open_gate()
    assert [project.until_free(each).state for each in others] == ["done"] * 2
    assert (len(project.pids("started")), worker.poll()) == (2, None)


def test_a_function_can_use_its_process(project: Project, coterie: VirtualCluster) -> None:
    names = "uses_its_process", "reads_its_input", "leaves_an_alarm", "reads_the_alarm"
    jobs = [project.put(name) for name in names]
    project.burst()
    assert [project.result(each) for each in jobs] == [3, "", None, 0]
    assert coterie.client().tube("other").show().ready == 1


def test_an_error_is_stored_and_logged_once_and_its_child_is_reused(project: Project) -> None:
    job = project.put("fails")
    project.put("healthy")
    project.burst()
    view = project.tube.job(job)
    assert (view.failures, view.last_error.type, view.last_error.message) == (
        1,
        "KeyError",
        "'bolts'",
    )
    assert 'raise KeyError("bolts")' in view.traceback
    assert "coterie/" not in view.traceback
    assert (project.log.count("Traceback"), "before the error" in project.log) == (1, True)
    assert project.pids("started") == project.pids("healthy")


def test_the_tasks_of_a_coroutine_that_fails_end_before_its_job_is_free(project: Project) -> None:
    job = project.put("fails_beside_a_task")
    project.start()
    assert project.until_free(job).last_error.type == "KeyError"
    assert len(project.pids("cancelled")) == 1
    # A task of Django has an event loop of its own, whose end cancels the other tasks.
    assert ("left running: task " in project.log) == (project.kind == "app")


def test_an_error_in_a_loop_over_an_async_generator_does_not_replace_its_child(
    project: Project,
) -> None:
    project.put("fails_in_a_stream")
    project.put("healthy")
    project.burst()
    assert project.pids("started", 1) == project.pids("healthy")


@only_app
@pytest.mark.long
def test_work_that_has_ended_does_not_replace_a_child(
    project: Project, coterie: VirtualCluster
) -> None:
    coterie.client().lock("busy").acquire()
    project.at_import("children.grants.SETTLE_MS = 30_000")
    cases = "timer", "subprocess", "spawn", "forkserver", "wait for a lock"
    jobs = [project.put("fails_after", {"what": each}) for each in cases]
    project.burst()
    errors = [project.tube.job(each).last_error.type for each in jobs]
    assert errors == [*["KeyError"] * 4, "TimeoutError"]
    assert len(set(project.pids("started"))) == 1


def test_a_child_with_an_open_client_exits_quietly(project: Project) -> None:
    project.put("uses_a_lasting_client")
    project.burst()
    assert "Traceback" not in project.log


def test_a_job_that_fills_the_output_does_not_block_the_worker(project: Project) -> None:
    """The reader of the log stalls, and then the parent has to log the death of a child."""
    project.at_import("import logging; logging.basicConfig()")
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), os.fdopen(writing, "wb") as output:
        project.put("floods_the_output")
        project.start("--concurrency", "2", output=output)
        project.pids("started", 1)
        until(lambda: not select.select([], [output], [], 0)[1])
        project.until_free(project.put("dies", {"how": "exit"}))
        assert project.until_free(project.put("healthy")).state == "done"


def test_an_application_may_ignore_sigchld(project: Project) -> None:
    project.at_import("import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)")
    job = project.put("dies", {"how": "exit"})
    project.burst()
    assert "exit code 3" in project.tube.job(job).last_error.message


@only_django
def test_tasks_that_fail_do_not_wait_for_a_stop(project: Project) -> None:
    """Each wait would keep a child from its next task."""
    project.at_import("from coterie.client.workers import attempts; attempts.STOP_WAIT_S = 3_600")
    job = project.put("fails")
    project.burst()
    assert project.tube.job(job).state == "failed"
    assert project.pids("FAILED") == project.pids("started")


@only_app
def test_a_function_has_its_job(project: Project) -> None:
    # As a float, this number would lose digits.
    price = Decimal("0.12345678901234567890123")
    plain = project.put("inspects", {"price": str(price)}, key="k")
    coroutine, decorated = project.put("inspects_async"), project.put("is_decorated")
    failed, released = (project.put("ends_its_job", {"how": each}) for each in ("fail", "release"))
    project.burst()
    token, *rest = project.result(plain)
    assert (token > 0, rest) == (True, ["held", 1, "k", str(price)])
    assert (project.result(coroutine), project.result(decorated)) == ("early", "awaited")
    assert project.tube.job(failed).last_error.type == "KeyError"
    assert project.tube.job(released).time_left_ms == 3_600_000
    names = [name for name, _ in project.events()]
    assert names == ["bad_request", "failed", "bad_request", "delayed"]
    assert "Traceback" not in project.log


@only_app
def test_the_event_loop_of_a_child_runs_between_its_jobs(project: Project) -> None:
    """Otherwise, the sessions and connections of an `AsyncClient` would expire."""
    worker = project.start()
    project.until_free(project.put("leaves_a_task"))
    project.open_gate()
    project.pids("background", 1)
    worker.send_signal(signal.SIGTERM)
    project.check_exit(worker)
    assert "Traceback" not in project.log
