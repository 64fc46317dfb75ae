"""Each job has its own context variables, and its error is logged with them."""

from __future__ import annotations

import pytest

from tests.launcher.children.project import Project, each_pool, only_app, only_django

REPORTER = """
import functions, logging
logging.getLogger().addHandler(functions.Reporter())
"""
SENTRY = """
import functions, logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
sentry_sdk.init(
    "http://key@127.0.0.1:1/1",
    integrations=[LoggingIntegration(level=None, event_level=logging.ERROR)],
    before_send=lambda event, _: functions.note(f"error of {event.get('user', {}).get('id')}"),
)
functions.set_user = lambda user: sentry_sdk.set_user({"id": user})
"""


@pytest.mark.parametrize(
    ("service", "retries"),
    # `make check` does not install Sentry.
    [(REPORTER, "0"), (REPORTER, "1"), pytest.param(SENTRY, "0", marks=pytest.mark.long)],
    ids=["given up", "retried", "sentry"],
)
@each_pool
def test_an_error_names_the_user_of_its_job(
    project: Project, options: list[str], service: str, retries: str
) -> None:
    project.at_import(service + "functions.set_user('the import')")
    for function in ("serves", "serves_async"):
        project.put(function, {"user": f"ann {function}", "fails": True})
        project.put(function, {"user": "bob"})
        project.put(function, {"fails": True})
    project.burst(*options, RETRIES=retries)
    errors = sorted(event for event, _ in project.events() if event.startswith("error"))
    assert errors == [f"error of {each}" for each in (None, None, "ann serves", "ann serves_async")]


@only_django
@each_pool
def test_tasks_use_a_cache_as_requests_do(project: Project, options: list[str]) -> None:
    jobs = [project.put("counts_its_caches") for _ in range(3)]
    project.burst(*options)
    assert [*map(project.result, jobs)] == [1] * 3
    assert len(project.pids("closed")) == 3


@only_django
def test_a_task_under_gevent_leaves_no_connection_open(project: Project) -> None:
    (project.folder / "sitecustomize.py").write_text(
        "from gevent import monkey; monkey.patch_all()"
    )
    project.variables["PYTHONPATH"] += f":{project.folder}"
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": None}
    with (project.folder / "settings.py").open("a") as settings:
        settings.write(f"DATABASES = {{'default': {database}}}")
    jobs = [project.put("counts_open_connections") for _ in range(3)]
    project.burst()
    assert [*map(project.result, jobs)] == [1] * 3


@only_app
@pytest.mark.parametrize("function", ["healthy", "serves_async", "is_decorated"])
def test_the_hook_runs_in_the_child(project: Project, function: str) -> None:
    job = project.put(function)
    project.open_gate()
    project.burst(AROUND="gate")
    assert project.tube.job(job).state == "done"
    assert project.pids("entered") == project.pids("committed", 1)


@only_app
@pytest.mark.parametrize("function", ["serves", "serves_async"])
def test_a_hook_that_hangs_reaches_the_time_limit(project: Project, function: str) -> None:
    job = project.put(function)
    project.burst(AROUND="gate", LIMIT="200ms")
    assert project.tube.job(job).last_error.type == "TimeoutError"


@only_app
@pytest.mark.parametrize("function", ["gated", "swallows", "swallows_async"])
def test_the_hook_rolls_an_interrupted_function_back(project: Project, function: str) -> None:
    job, worker = project.put(function), project.start("--grace", "0s", AROUND="events")
    project.pids("started", 1)
    worker.terminate()
    project.check_exit(worker)
    assert project.events()[-1][0].startswith("rolled back")
    view = project.tube.job(job)
    assert (view.state, view.failures) == ("ready", 0)
