"""A worker of version 0.6.0 puts and runs the tasks with keys that a newer web process has left in the outbox."""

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

@mock.patch("coterie.django.relay.Relay.put_new")
def enqueue(_):
    for task in (echo.using(key="unique"), echo.using(key="latest", replace=True)):
        print({task.enqueue(text).id for text in ("first", "second")}.pop())
"""


def test_an_old_worker_loses_no_task_with_a_key(
    coterie: VirtualCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "settings": SETTINGS, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    new = Project(tmp_path, "shop.settings", [coterie.url])
    monkeypatch.setenv("PYTHONPATH", str(check_out("0.6.0", tmp_path) / "cluster"))
    old = Project(tmp_path, "shop.settings", [coterie.url])
    version = "from coterie.version import __version__; print(__version__)"
    assert old.manage("shell", "-v", "0", "-c", version)[0].startswith("0.6.0")
    old.manage("migrate")
    ids = new.manage("shell", "-v", "0", "-c", "from shop.tasks import enqueue; enqueue()")
    old.manage("coterie_worker", "--batch", "--threads")
    code = f"from shop.tasks import echo\nfor id in {ids}: print(echo.get_result(id).return_value)"
    for project in (old, new):
        values = project.manage("shell", "-v", "0", "-c", code)
        assert values == [f"first {ids[0]}", f"second {ids[1]}"]
