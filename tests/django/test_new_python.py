"""Django 6 on Python 3.14, which evaluates annotations only when they are read."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from jepsen.tools import debian_programs
from tests.django.projects import Project, django6_python

SETTINGS = """
SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
NIGHTLY = {"TASK": "shop.tasks.greet", "ARGS": ["eve"], "CRON": "@daily"}
OPTIONS = {"PREFIX": "shop/", "GROUP_ARGUMENT": "name", "SCHEDULES": {"nightly": NIGHTLY}}
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": OPTIONS}}
"""
TASKS = """
from typing import TYPE_CHECKING
from django.tasks import task

if TYPE_CHECKING:
    from shop.names import Name

@task
def greet(name: Name) -> Name:
    return f"hello {name}"
"""
ENQUEUE = """
import pickle
from shop.tasks import greet
latest = pickle.loads(pickle.dumps(greet.using(key="greeting", replace=True)))
latest.enqueue("ann")
greet.get_backend().schedule("often", greet, ["ann"], every="1h")
print(latest.enqueue("bob").id)
"""


def test_a_type_that_only_type_checkers_import(coterie: VirtualCluster, tmp_path: Path) -> None:
    if (program := debian_programs.find("python3.14")) is None:
        pytest.skip("python3.14 is missing; install micromamba, and run `make programs`")
    python = django6_python(program, tmp_path / "env")
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "settings": SETTINGS, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    project = Project(tmp_path, "shop.settings", [coterie.url], python)
    for command in ("check", "migrate", "coterie_apply"):
        project.manage(command)
    [id] = project.manage("shell", "-v", "0", "-c", ENQUEUE)
    project.manage("coterie_worker", "--batch")
    code = f"from shop.tasks import greet; print(greet.get_result({id!r}).return_value)"
    assert project.manage("shell", "-v", "0", "-c", code) == ["hello bob"]
    assert len(coterie.client().tube("shop/default").jobs(state="done")) == 1

    # The hint of this error shows the signature.
    (tmp_path / "shop/settings.py").write_text(SETTINGS.replace('["eve"]', "[]"))
    command = [python, "-m", "django", "check", "--settings", "shop.settings"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "fit greet(name: " in done.stderr
