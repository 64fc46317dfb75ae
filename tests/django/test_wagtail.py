"""The project of `wagtail start` on PostgreSQL, with the two settings of the tutorial."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from coterie.testing import ProcessCluster
from tests.django.projects import Project
from tests.django.working import until

PAGES = 10
SETTINGS = """
from cms.settings.dev import *
INSTALLED_APPS += ["django.contrib.postgres", "coterie.django"]
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "cms/"}}}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "USER": "postgres"}}
"""
ATOMIC = 'DATABASES["default"]["ATOMIC_REQUESTS"] = True\n'


def configure(folder: Path, postgres: str, database: str, more: str = "") -> None:
    place = f'DATABASES["default"].update(HOST="{postgres}", NAME="{database}")\n'
    (folder / f"{database}_settings.py").write_text(SETTINGS + place + more)


@pytest.fixture(scope="module")
def folder(postgres: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the project, and its tables in the template of new databases."""
    folder = tmp_path_factory.mktemp("wagtail")
    subprocess.run([Path(sys.executable).with_name("wagtail"), "start", "cms", folder], check=True)
    shutil.copy(Path(__file__).with_name("wagtail_editor.py"), folder)
    configure(folder, postgres, "template1")
    Project(folder, "template1_settings", ()).manage("migrate")
    return folder


class Site(Project):
    def __init__(self, folder: Path, settings: str, cluster: ProcessCluster, database: Any) -> None:
        super().__init__(folder, settings, cluster.urls)
        self.database = database
        self.tube = cluster.client().tube("cms/default")

    def publish(self, word: str, during_request: Callable[[int], object] = lambda _: None) -> None:
        """Give each page a title with this word, and wait for the tasks."""
        code = f"import wagtail_editor; wagtail_editor.publish('{word}', {PAGES})"
        with self.start("shell", "-v", "0", "-c", code) as editor:
            for number, _ in enumerate(editor.stdout):
                during_request(number)
                print(file=editor.stdin, flush=True)
        assert editor.returncode == 0
        self.wait_for_tasks()

    def count_rows(self, where: str = "true") -> int:
        query = f"SELECT count(*) FROM coterie_outbox WHERE {where}"
        return int(*self.database.execute(query).fetchone())

    def wait_for_tasks(self, *_: object) -> None:
        until(lambda: not self.count_rows())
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
    with psycopg.connect(
        host=postgres, user="postgres", dbname=database, autocommit=True
    ) as tables:
        site = Site(folder, f"{database}_settings", coterie_fresh_cluster, tables)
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


@pytest.mark.parametrize("settings", [""], ids=["default"])
def test_the_search_finds_every_page_after_an_outage_and_a_crash(
    site: Site, coterie_fresh_cluster: ProcessCluster
) -> None:
    cluster = coterie_fresh_cluster
    # The editor asserts that each request succeeds, and then waits.
    code = f"import wagtail_editor; wagtail_editor.publish('Apple', {PAGES}); input('done\\n')"
    with site.start("shell", "-v", "0", "-c", code) as editor:
        for number, line in enumerate(editor.stdout):
            if number == 2:
                cluster.kill(cluster.running[0])
                cluster.kill(cluster.running[0])
            if line == "done\n":
                editor.kill()
            else:
                print(file=editor.stdin, flush=True)
    assert editor.returncode == -signal.SIGKILL
    for age in ("20 s", "40 s", "60 s"):
        until(partial(site.count_rows, f"created_at < now() - interval '{age}'"))
    with site.start("check", "--database", "default", "--fail-level", "WARNING") as check:
        assert check.wait() == 1
    assert site.search("apple") < PAGES
    cluster.restart()
    # A task that was running at the start of the outage may have to wait for its TTR of a minute.
    for job in site.tube.jobs(state="reserved"):
        site.tube.job(job.job, wait="3m")
    site.wait_for_tasks()
    assert (site.search("apple"), site.tube.failures()) == (PAGES, [])
    site.manage("check", "--database", "default", "--fail-level", "WARNING")


@pytest.mark.parametrize(
    "settings", [ATOMIC + 'TASKS["default"]["OPTIONS"]["ENQUEUE_ON_COMMIT"] = False'], ids=["off"]
)
def test_tasks_that_run_before_the_commit_break_the_search(site: Site) -> None:
    site.publish("Apple", site.wait_for_tasks)
    assert {group.error for group in site.tube.failures()} == {"DoesNotExist"}
    site.publish("Pear", site.wait_for_tasks)
    assert site.search("pear") == 0
