"""The project of `wagtail start` on PostgreSQL, with the two settings of the tutorial."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest

from coterie.testing import ProcessCluster
from jepsen.tools import debian_programs
from tests.django.projects import Project
from tests.django.working import until

PAGES = 10
SETTINGS = """
from cms.settings.dev import *
INSTALLED_APPS += ["django.contrib.postgres", "coterie.django"]
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend"}}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "USER": "postgres"}}
"""
ATOMIC = 'DATABASES["default"]["ATOMIC_REQUESTS"] = True\n'


@pytest.fixture(scope="module")
def postgres() -> Iterator[str]:
    """Run PostgreSQL, and return the folder of its socket."""
    program = debian_programs.found("pg_ctl")
    # It refuses to run as root, and another user may not enter the checkout or the folders of pytest.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
            if program.is_relative_to(debian_programs.TOOLS):
                shutil.copytree(debian_programs.TOOLS / "pg_ctl", f"{folder}/pg_ctl", symlinks=True)
                Path(folder, "bin").mkdir()
                program = shutil.copy(program, f"{folder}/bin")
        run = partial(subprocess.run, cwd=folder, user=user, check=True)
        run([program, "init", "-D", "data", "-o", "-U postgres -E UTF8 --no-locale --no-sync"])
        run([program, "start", "-D", "data", "-l", "log", "-o", f"-F -h '' -k {folder}"])
        yield folder
        run([program, "stop", "-D", "data", "-m", "immediate"])


def configure(folder: Path, postgres: str, database: str, more: str = "") -> None:
    place = f'DATABASES["default"].update(HOST="{postgres}", NAME="{database}")\n'
    (folder / f"{database}_settings.py").write_text(SETTINGS + place + more)


@pytest.fixture(scope="module")
def folder(postgres: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the project, and its tables in the template of new databases."""
    folder = tmp_path_factory.mktemp("wagtail")
    subprocess.run([Path(sys.executable).with_name("wagtail"), "start", "cms", folder], check=True)
    shutil.copy(Path(__file__).with_name("wagtail_editor.py"), folder)
    configure(folder, postgres, "template1", "del TASKS")
    Project(folder, "template1_settings", ()).manage("migrate")
    return folder


class Site(Project):
    def __init__(self, folder: Path, settings: str, cluster: ProcessCluster) -> None:
        super().__init__(folder, settings, cluster.urls)
        self.tube = cluster.client().tube("default")

    def publish(self, word: str, during_request: Callable[[int], object] = lambda _: None) -> None:
        """Give each page a title with this word, and wait for the tasks."""
        code = f"import wagtail_editor; wagtail_editor.publish('{word}', {PAGES})"
        with self.start("shell", "-v", "0", "-c", code) as editor:
            for number, _ in enumerate(editor.stdout):
                during_request(number)
                print(file=editor.stdin, flush=True)
        assert editor.returncode == 0
        self.wait_for_tasks()

    def wait_for_tasks(self, *_: object) -> None:
        until(lambda: not self.tube.jobs(state=["ready", "reserved", "retrying", "delayed"]))

    def search(self, word: str) -> int:
        code = f"import wagtail_editor; wagtail_editor.search('{word}')"
        return int(*self.manage("shell", "-v", "0", "-c", code))


@pytest.fixture
def site(
    settings: str,
    folder: Path,
    postgres: str,
    coterie_fresh_cluster: ProcessCluster,
    tmp_path: Path,
) -> Iterator[Site]:
    """Return a site with its own database and a worker."""
    database = tmp_path.name
    with psycopg.connect(host=postgres, user="postgres", autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {database}")
    configure(folder, postgres, database, settings)
    site = Site(folder, f"{database}_settings", coterie_fresh_cluster)
    # The default. In parallel, two tasks of Wagtail for one page could overwrite each other.
    with site.worker("--concurrency", "1"):
        yield site


@pytest.mark.parametrize("settings", ["", ATOMIC], ids=["default", "atomic_requests"])
def test_the_search_finds_every_page(site: Site, coterie_fresh_cluster: ProcessCluster) -> None:
    site.publish("Apple")
    assert site.search("apple") == PAGES
    site.publish("Pear", lambda page: page == PAGES // 2 and coterie_fresh_cluster.kill("leader"))
    assert len(coterie_fresh_cluster.running) == 2
    assert (site.search("apple"), site.search("pear")) == (0, PAGES)
    assert site.tube.failures() == []


@pytest.mark.parametrize(
    "settings", [ATOMIC + 'TASKS["default"]["OPTIONS"] = {"ENQUEUE_ON_COMMIT": False}'], ids=["off"]
)
def test_tasks_that_run_before_the_commit_break_the_search(site: Site) -> None:
    site.publish("Apple", site.wait_for_tasks)
    assert {group.error for group in site.tube.failures()} == {"DoesNotExist"}
    site.publish("Pear", site.wait_for_tasks)
    assert site.search("pear") == 0
