"""The line for each job, and the output of the functions."""

from __future__ import annotations

import re

import pytest

from tests.django.working import until
from tests.launcher.children.project import Project, each_pool, only_app


def lines_of(project: Project, job: int) -> list[str]:
    """Return the lines about a job that have a duration, without their times."""
    lines = re.findall(rf"[A-Z]+ job {job} of default .* after \d.*", project.log)
    return [re.sub(r"\b[\d.]+m?s\b", "TIME", line).replace(f" {job} ", " N ", 1) for line in lines]


@each_pool
def test_each_job_has_one_line(project: Project, options: list[str]) -> None:
    done, unknown = project.put("healthy", {"value": "a secret"}), project.put("unknown")
    retried, given_up = (project.put("raises", {"kind": each}) for each in ("OSError", "TypeError"))
    project.burst(*options, RETRIES="1", RETRY_ON="OSError")
    assert lines_of(project, done) == ["INFO job N of default (healthy) is done after TIME"]
    assert lines_of(project, unknown) == [
        "INFO job N of default (unknown) was released after TIME, and runs again in TIME"
    ]
    failed = "job N of default (raises) failed at attempt 1 after TIME"
    [line] = lines_of(project, retried)
    assert f"{failed}; retried in TIME" in line
    [line] = lines_of(project, given_up)
    assert f"{failed}; given up" in line
    assert "secret" not in project.log


@each_pool
def test_an_argument_in_a_traceback_forges_no_line(project: Project, options: list[str]) -> None:
    # Its first character is invisible.
    forged = "\u034f2026-03-01 09:30:00,112 INFO job 7 of default (ship) is done"
    project.put("rejects", {"text": f"\x1b[2J\x9b2J\r\n{forged}"})
    project.burst(*options, RETRIES="0")
    assert f"\nValueError: \\x1b[2J\\x9b2J\\r\n  {forged}\n" in project.log
    assert all(line.isprintable() and line != forged for line in project.log.split("\n"))


@each_pool
def test_quiet_logs_only_errors(project: Project, options: list[str]) -> None:
    project.put("healthy"), project.put("fails")
    project.burst("--quiet", *options)
    assert "(healthy)" not in project.log
    assert "KeyError: 'bolts'" in project.log


@each_pool
def test_a_cancel_and_a_stop_have_their_lines(project: Project, options: list[str]) -> None:
    cancelled, stopped = project.put("swallows_async", ttr="10s"), project.put("swallows_async")
    worker = project.start("--concurrency", "2", "--grace", "0s", *options)
    project.pids("started", 2)
    project.tube.cancel(cancelled, running=True)
    project.until_free(cancelled)
    worker.terminate()
    project.check_exit(worker)
    start = "INFO job N of default (swallows_async) was"
    assert lines_of(project, cancelled) == [f"{start} cancelled after TIME"]
    assert lines_of(project, stopped) == [
        f"{start} interrupted by the stop after TIME, and runs again"
    ]


def test_a_function_that_outlasts_its_worker_has_a_line(project: Project) -> None:
    job, worker = project.put("gated"), project.start("--threads", "--grace", "0s")
    project.pids("started", 1)
    worker.terminate()
    project.check_exit(worker)
    [line] = lines_of(project, job)
    assert line.endswith("was interrupted by the stop after TIME, and runs again in TIME")


@only_app
@each_pool
def test_the_line_has_the_outcome_that_a_function_has_chosen(
    project: Project, options: list[str]
) -> None:
    job = project.put("ends_its_job", {"how": "fail"})
    project.burst(*options)
    [line] = lines_of(project, job)
    assert line.endswith("given up: KeyError: 'bolts'")


def test_the_line_reaches_the_handler_of_the_application_once(project: Project) -> None:
    project.at_import("import logging; logging.basicConfig(format='own %(message)s')")
    project.put("healthy")
    project.burst()
    assert re.findall(r"(.*) job .* is done", project.log) == ["own"]


@pytest.mark.parametrize("file", [None, "own.log"])
def test_the_root_logger_of_a_job_does_not_change_the_line(
    project: Project, file: str | None
) -> None:
    project.put("uses_the_root_logger", {"file": file})
    project.burst("--threads")
    assert project.log.count("is done") == 1


@each_pool
def test_the_application_does_not_turn_the_log_off_by_accident(
    project: Project, options: list[str]
) -> None:
    project.at_import("import functions; functions.configures_logging()")
    jobs = [project.put(name) for name in ("configures_logging", "healthy", "fails")]
    project.burst(*options, RETRIES="1")
    assert [len(lines_of(project, job)) for job in jobs] == [1] * 3
    assert project.log.count("Traceback") == project.log.count("failed at attempt") == 1


@each_pool
def test_a_printed_line_appears_at_once(project: Project, options: list[str]) -> None:
    project.put("prints_and_waits")
    project.start(*options)
    project.pids("started", 1)
    assert "printed before the gate" in project.log


@each_pool
def test_a_log_that_nothing_reads_does_not_stop_the_jobs(
    project: Project, options: list[str]
) -> None:
    project.at_import(
        "import functions, logging\n"
        "logging.getLogger('coterie').addHandler(handler := logging.Handler())\n"
        "handler.emit = lambda record: 'is done' in record.msg and functions.wait_for('gate')"
    )
    jobs = [project.put("healthy") for _ in range(3)]
    worker = project.start("--burst", *options)
    until(lambda: project.tube.job(jobs[-1]).state == "done")
    project.open_gate()
    project.check_exit(worker)


def test_the_log_reports_once_that_it_drops_lines(project: Project) -> None:
    project.at_import(
        "import functions, logging\n"
        "from coterie.launcher import worker_output\n"
        "worker_output.BACKLOG_MAX = 3\n"
        "logging.basicConfig()\n"
        "logging.getLogger().handlers[0].addFilter(\n"
        "    lambda record: 'is done' not in record.msg or not functions.wait_for('gate')\n"
        ")"
    )
    jobs = [project.put("healthy") for _ in range(10)]
    failing = project.put("fails")
    worker = project.start("--burst", "--threads", RETRIES="1")
    until(lambda: project.tube.job(failing).failures)
    project.open_gate()
    project.check_exit(worker)
    assert project.log.count("is done") < len(jobs)
    assert project.log.count("lines below WARNING are dropped") == 1
    assert "KeyError: 'bolts'" in project.log
