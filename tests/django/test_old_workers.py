"""A worker of version 0.6.0 puts and runs the tasks that a newer web process has left in the outbox."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from tests.django.projects import Project
from tests.integration.releases.stored import check_out

SETTINGS = """
SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "shop/"}}}
"""
TASKS = """
from unittest import mock
from coterie.django.compat import tasks

@tasks.task(takes_context=True)
def echo(context, text):
    return f"{text} {context.task_result.id}"

@mock.patch("coterie.django.relay.Relay.claim_new", mock.Mock())
@mock.patch("coterie.django.relay.Relay.put_new")
def enqueue(_):
    for task in (echo.using(key="unique"), echo.using(key="latest", replace=True)):
        print({task.enqueue(text).id for text in ("first", "second")}.pop())

@mock.patch("coterie.django.relay.Relay.claim_new", mock.Mock())
@mock.patch("coterie.django.relay.Relay.put_new")
def enqueue_flow(_):
    from coterie.django import part
    print(echo.get_backend().flow(part(echo, "first"), part(echo, "last")).enqueue().id)
"""


@pytest.fixture
def projects(
    coterie: VirtualCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> tuple[Project, Project]:
    """Return one project with version 0.6.0, and with this version."""
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "settings": SETTINGS, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    new = Project(tmp_path, "shop.settings", [coterie.url])
    monkeypatch.setenv("PYTHONPATH", str(check_out("0.6.0", tmp_path) / "cluster"))
    old = Project(tmp_path, "shop.settings", [coterie.url])
    version = "from coterie.version import __version__; print(__version__)"
    assert old.manage("shell", "-v", "0", "-c", version)[0].startswith("0.6.0")
    old.manage("migrate")
    return old, new


def test_an_old_worker_loses_no_task_with_a_key(projects: tuple[Project, Project]) -> None:
    old, new = projects
    ids = new.manage("shell", "-v", "0", "-c", "from shop.tasks import enqueue; enqueue()")
    old.manage("coterie_worker", "--batch", "--threads")
    code = f"from shop.tasks import echo\nfor id in {ids}: print(echo.get_result(id).return_value)"
    for project in (old, new):
        values = project.manage("shell", "-v", "0", "-c", code)
        assert values == [f"first {ids[0]}", f"second {ids[1]}"]


def test_an_old_worker_leaves_a_flow_to_a_new_one_and_runs_its_parts(
    projects: tuple[Project, Project], coterie: VirtualCluster
) -> None:
    old, new = projects
    [id] = new.manage("shell", "-v", "0", "-c", "from shop import tasks; tasks.enqueue_flow()")
    old.manage("coterie_worker", "--batch", "--threads")
    [job] = coterie.client().tube("shop/default").jobs()
    assert (job.name, job.state, job.failures) == ("coterie.flow", "delayed", 0)
    coterie.advance("1m")
    new.manage("coterie_worker", "--max-tasks", "1", "--threads")
    old.manage("coterie_worker", "--batch", "--threads")
    code = f"from shop.tasks import echo; print(echo.get_backend().get_result({id!r}).return_value)"
    assert new.manage("shell", "-v", "0", "-c", code)[0].startswith("last ")
