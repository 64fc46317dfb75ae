"""Children start with their worker, get jobs only when they are ready, and are replaced."""

from __future__ import annotations

import os
import signal

import pytest

from coterie.client.rpc.environment import ALLOWED_VARIABLE
from coterie.testing import VirtualCluster
from tests.django.working import until
from tests.launcher.children.project import Project

# For `at_import`. Only a child has a guard as its parent.
IN_CHILD = """
import functions
if b"guard.py" in pathlib.Path(f"/proc/{os.getppid()}/cmdline").read_bytes():
"""


def test_a_job_is_reserved_only_for_a_child_that_is_ready(project: Project) -> None:
    """So the import does not count for the time limit either."""
    project.at_import(
        IN_CHILD + "    functions.note('importing'); functions.wait_for(f'go{os.getpid()}')"
    )
    jobs = [project.put("gated") for _ in range(3)]
    project.start("--concurrency", "3")
    for number, child in enumerate(project.pids("importing", 3)):
        assert project.tube.show().reserved == number
        (project.folder / f"go{child}").touch()
        assert project.pids("started", number + 1)[-1] == child
    project.open_gate()
    assert [project.until_free(each).attempts for each in jobs] == [1] * 3


def test_a_stop_does_not_wait_for_an_import(project: Project) -> None:
    project.at_import(IN_CHILD + "    functions.note('importing'); functions.wait_for('gate')")
    worker = project.start("--grace", "1h")
    project.pids("importing", 1)
    worker.terminate()
    project.check_exit(worker)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGUSR2], ids=lambda each: each.name)
def test_an_idle_child_is_replaced_and_no_job_is_blamed(
    project: Project, coterie: VirtualCluster, number: int
) -> None:
    project.start()
    project.until_free(project.put("healthy"))
    coterie.until_waiting(within_s=60)
    os.kill(project.pids("healthy")[0], number)
    until(lambda: "an idle child process" in project.log)
    job = project.put("healthy")
    until(lambda: project.tube.job(job).state == "done")
    assert project.tube.job(job).failures == 0


def test_a_child_that_dies_before_it_has_read_its_job_does_not_fail_it(project: Project) -> None:
    project.start()
    project.until_free(project.put("healthy"))
    [child] = project.pids("healthy")
    os.kill(child, signal.SIGSTOP)
    job = project.put("healthy")
    until(lambda: project.tube.job(job).state == "reserved")
    os.kill(child, signal.SIGKILL)
    until(lambda: project.tube.job(job).state == "done")
    assert project.tube.job(job).failures == 0


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("import a_missing_module", "while it imported the application"),
        ("from coterie.launcher.children import child; child.__version__ = '9.0'", "Coterie 9.0"),
    ],
    ids=["import", "version"],
)
def test_a_worker_exits_if_a_replacement_cannot_start(
    project: Project, code: str, text: str
) -> None:
    running = project.put("gated")
    worker = project.start("--concurrency", "2", "--grace", "0s")
    project.pids("started", 1)
    project.until_free(project.put("healthy"))
    project.at_import(code)
    project.until_free(project.put("dies", {"how": "exit"}))
    until(lambda: text in project.log)
    waiting = project.put("healthy")
    project.open_gate()
    project.check_exit(worker, 1)
    views = map(project.tube.job, (running, waiting))
    assert [(each.state, each.failures) for each in views] == [("done", 0), ("ready", 0)]


def test_a_worker_runs_no_more_than_max_jobs(project: Project) -> None:
    for _ in range(4):
        project.put("healthy")
    project.check_exit(project.start("--max-jobs", "3", "--concurrency", "2"))
    assert (len(project.pids("healthy")), project.tube.show().ready) == (3, 1)


def test_an_application_may_change_its_folder_and_the_timeout_of_sockets(project: Project) -> None:
    (project.folder / "elsewhere").mkdir()
    project.at_import(
        "import functions, socket; os.chdir('elsewhere'); socket.setdefaulttimeout(60)"
        if project.kind == "app"
        else "import socket; socket.setdefaulttimeout(60)"
    )
    if project.kind == "django":
        (project.folder / "elsewhere/at_import.py").touch()
        with (project.folder / "settings.py").open("a") as settings:
            print("os.chdir(os.path.dirname(__file__) + '/elsewhere')", file=settings)
    job = project.put("healthy", {"value": 7})
    project.burst()
    assert project.result(job) == 7


def test_a_job_that_changes_its_folder_imports_nothing_from_there(project: Project) -> None:
    (project.folder / "upload").mkdir()
    (project.folder / "upload/colorsys.py").touch()
    (project.folder / "own_module.py").write_text("VALUE = 7")
    job = project.put("unpacks_an_upload")
    project.burst()
    assert project.result(job) == [True, 7]


@pytest.mark.parametrize("project", ["app"], indirect=True)
def test_an_application_may_remove_a_secret_from_its_environment(project: Project) -> None:
    project.at_import("os.environ.pop('SECRET')")
    job = project.put("healthy", {"value": 7})
    project.burst(SECRET="1")
    assert project.result(job) == 7


def test_an_application_may_have_many_open_files(project: Project) -> None:
    project.at_import("files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1_100)]")
    job = project.put("healthy", {"value": 7})
    project.burst()
    assert project.result(job) == 7


# Threads.


@pytest.mark.parametrize("why", ["option", "gevent", "Windows"])
def test_a_worker_can_use_threads(project: Project, why: str) -> None:
    (project.folder / "sitecustomize.py").write_text(
        {
            "option": "",
            "gevent": "from gevent import monkey; monkey.patch_all()",
            "Windows": "import django.core.management, sqlite3\n"
            "from tests.host.systems import simulate_windows; simulate_windows()",
        }[why]
    )
    project.variables["PYTHONPATH"] += f":{project.folder}"
    job = project.put("healthy")
    worker = project.start("--burst", *(["--threads"] if why == "option" else []), LIMIT="1h")
    project.check_exit(worker)
    assert (project.tube.job(job).state, project.pids("healthy")) == ("done", [worker.pid])
    assert ("as with --threads" in project.log) == (why != "option")
    assert why == "option" or why in project.log
    assert project.log.count("a time limit cannot stop a plain function") == 1


def test_a_worker_with_children_does_not_warn_of_time_limits(project: Project) -> None:
    project.put("healthy")
    project.burst(LIMIT="1h")
    assert "time limit" not in project.log


def test_a_coroutine_that_swallows_its_interruption_is_not_done_with_threads_either(
    project: Project,
) -> None:
    job = project.put("swallows_async")
    worker = project.start("--threads", "--grace", "0s")
    project.pids("started", 1)
    worker.terminate()
    project.check_exit(worker)
    assert (project.tube.job(job).state, project.pids("swallowed")) == ("ready", [worker.pid])


def test_a_worker_with_threads_says_that_it_was_blocked(project: Project) -> None:
    project.put("holds_the_gil_for", {"seconds": 3}, ttr="3s")
    project.start("--threads")
    until(lambda: "this process or its event loop was blocked for" in project.log)


@pytest.mark.long  # The first attempt takes 10 s.
@pytest.mark.parametrize("options", [[], ["--threads"]])
def test_a_burst_with_a_wrong_endpoint_fails(project: Project, options: list[str]) -> None:
    url = "http://127.0.0.1:1"
    worker = project.start("--burst", *options, COTERIE_ENDPOINTS=url, **{ALLOWED_VARIABLE: url})
    project.check_exit(worker, 4 if project.kind == "app" else 1)
    assert f"no node has responded at {url}" in project.log
    assert "Traceback" not in project.log
