"""Under `manage.py test`, a task reaches only a node for tests, however it gets its client."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.client.rpc.environment import ALLOWED_VARIABLE
from coterie.testing import VirtualCluster

SETTINGS = """
SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django", "shop"]
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "shop/"}}}
"""
TASKS = """
import os
from coterie import App, AsyncClient, Client
from coterie.django.compat import tasks

app, at_import, real = App("shop"), Client(), os.environ["COTERIE_ENDPOINTS"]
CLIENTS = {
    "backend": lambda: tasks.default_task_backend.client,
    "app": lambda: app.client,
    "new": Client,
    "at import": lambda: at_import,
    "with endpoints": lambda: Client(real),
}

@tasks.task
def charge(way, name, wait="0s"):
    with CLIENTS[way]().lock(name, wait=wait) as lock:
        return lock.token

@tasks.task
async def acharge(name):
    async with AsyncClient() as client, client.lock(name, wait="0s") as lock:
        return lock.token
"""
TESTS = """
from django.test import SimpleTestCase
from coterie.django.compat import tasks
from shop.tasks import acharge, charge

backend = tasks.default_task_backend

class LockTests(SimpleTestCase):
    def test_the_lock_of_the_real_cluster_does_not_count(self):
        for result in (*[charge.enqueue(way, "held") for way in ("new", "app", "backend")], acharge.enqueue("held")):
            self.assertEqual((result.errors, result.status), ([], "SUCCESSFUL"))

    def test_a_client_for_the_real_cluster_is_refused(self):
        for way in ("at import", "with endpoints"):
            self.assertRegex(charge.enqueue(way, "free").errors[0].traceback, "not a test cluster.*default_task_backend")

    def test_a_test_can_hold_the_lock_of_a_task(self):
        with backend.client.lock("mine", ttl="10m"):
            self.assertIn("LockHeld", charge.enqueue("new", "mine", "50ms").errors[0].traceback)

class ScheduleTests(SimpleTestCase):
    def test_first(self):
        self.assertEqual(backend.schedules(), {})
        backend.schedule("daily", acharge, ["free"], cron="@daily").pause()
        backend.schedule("often", acharge, ["free"], every="1s")
        backend.get_schedule("often").delete()
        self.assertEqual({name: each.paused for name, each in backend.schedules().items()}, {"daily": True})

    test_second = test_first
"""


@pytest.mark.long
@pytest.mark.parametrize("processes", ["1", "2"])
def test_the_tests_of_a_project_do_not_reach_its_cluster(
    coterie: VirtualCluster, tmp_path: Path, processes: str
) -> None:
    (tmp_path / "shop").mkdir()
    for name, text in {
        "__init__": "",
        "settings": SETTINGS,
        "tasks": TASKS,
        "tests": TESTS,
    }.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    # For the project, the node of the fixture is its real cluster.
    variables = {name: value for name, value in os.environ.items() if name != ALLOWED_VARIABLE}
    command = [sys.executable, "-m", "django", "test", "--settings", "shop.settings"]
    with coterie.client() as client, client.lock("held"):
        done = subprocess.run(
            [*command, "--parallel", processes],
            cwd=tmp_path,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert (done.returncode, done.stderr.splitlines()[-1]) == (0, "OK"), done.stderr
        assert client.schedules() == []
