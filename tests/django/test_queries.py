"""PostgreSQL cancels the query of a task whose process was killed."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from coterie.testing import VirtualCluster
from jepsen.tools import debian_programs
from tests.django.working import until
from tests.host.systems import needs_linux
from tests.launcher.children.project import Project, each_pool

pytestmark = [pytest.mark.long, needs_linux]

SHOW = "SHOW client_connection_check_interval"
INTERVAL = "10ms"
PGBOUNCER = """
[databases]
postgres = host={postgres} user=shop pool_size=1
[pgbouncer]
unix_socket_dir = {folder}
auth_type = any
pool_mode = {mode}
"""


@pytest.fixture
def database(postgres: str) -> Iterator[Any]:
    """Yield a connection of the superuser. The tasks have the role "shop"."""
    with psycopg.connect(host=postgres, user="postgres", autocommit=True) as connection:
        connection.execute(
            "CREATE ROLE shop LOGIN; CREATE TABLE stock AS SELECT 10 AS bolts; ALTER TABLE stock OWNER TO shop"
        )
        yield connection
        connection.execute("DROP TABLE stock; DROP ROLE shop")


@pytest.fixture
def project(tmp_path: Path, coterie: VirtualCluster, database: Any) -> Iterator[Project]:
    from tests.django import query_functions

    with Project("django", tmp_path, coterie.client(), [coterie.url]) as found:
        found.load(query_functions)
        yield found


@pytest.fixture(params=["session", "transaction"])
def pgbouncer(request: pytest.FixtureRequest, postgres: str, database: Any) -> Iterator[str]:
    """Run PgBouncer with one connection to PostgreSQL, and yield the folder of its socket."""
    program = debian_programs.found("pgbouncer")
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "pgbouncer.ini")
        config.write_text(PGBOUNCER.format(postgres=postgres, folder=folder, mode=request.param))
        # It refuses to run as root.
        options = ["-u", "nobody"] if os.geteuid() == 0 else []
        if options:
            shutil.chown(folder, "nobody")
        with subprocess.Popen([program, *options, config]) as process:
            try:
                until(Path(folder, ".s.PGSQL.6432").exists)
                yield folder
            finally:
                process.kill()


def connect(project: Project, host: str, **settings: object) -> None:
    """Give a project its database."""
    engine = {"ENGINE": "django.db.backends.postgresql", "USER": "shop", "NAME": "postgres"}
    with (project.folder / "settings.py").open("a") as file:
        file.write(f"DATABASES = { ({'default': engine | {'HOST': host} | settings})!r}\n")


def interval_in_a_task(project: Project, *options: str) -> object:
    job = project.put("shows_the_interval")
    project.burst(*options)
    return project.result(job)


def check_that_a_kill_cancels(project: Project, database: Any, task: str = "updates") -> None:
    """Kill a task while its `UPDATE` waits for a row."""

    def waiting() -> list[object]:
        return [*database.execute("SELECT pid FROM pg_locks WHERE NOT granted")]

    with database.transaction():
        database.execute("SELECT FROM stock FOR UPDATE")
        job, worker = project.put(task), project.start()
        until(waiting)
        [child] = project.children(worker)
        os.kill(child, signal.SIGKILL)
        assert project.until_free(job).failures == 1
        until(lambda: not waiting())
    assert database.execute("SELECT bolts FROM stock FOR UPDATE").fetchone() == (10,)


@pytest.mark.parametrize(
    ("task", "settings"),
    [
        ("updates", {}),
        ("updates_in_a_thread", {}),
        ("updates", {"OPTIONS": {"pool": True}}),
        ("updates", {"OPTIONS": {"server_side_binding": True}}),
    ],
    ids=["plain", "async", "pool", "binding"],
)
def test_the_query_of_a_killed_task_is_cancelled(
    project: Project, postgres: str, database: Any, task: str, settings: dict[str, object]
) -> None:
    connect(project, postgres, **settings)
    check_that_a_kill_cancels(project, database, task)


@each_pool
def test_a_connection_from_the_import_gets_the_interval_too(
    project: Project, postgres: str, options: list[str]
) -> None:
    connect(project, postgres, CONN_MAX_AGE=None)
    project.at_import("from django.db import connection; connection.ensure_connection()")
    assert interval_in_a_task(project, *options) == INTERVAL


def test_the_interval_is_committed_without_autocommit(project: Project, postgres: str) -> None:
    connect(project, postgres, AUTOCOMMIT=False)
    assert interval_in_a_task(project) == INTERVAL


@pytest.mark.parametrize("value", ["0", "5s"])
def test_the_value_of_the_user_stays(project: Project, postgres: str, value: str) -> None:
    connect(project, postgres, OPTIONS={"options": f"-c client_connection_check_interval={value}"})
    assert interval_in_a_task(project) == value


def test_a_task_runs_if_the_server_refuses(project: Project, postgres: str, database: Any) -> None:
    """PostgreSQL on Windows refuses the value."""
    connect(project, postgres, AUTOCOMMIT=False)
    database.execute("REVOKE SELECT ON pg_settings FROM PUBLIC")
    try:
        assert interval_in_a_task(project) == "0"
    finally:
        database.execute("GRANT SELECT ON pg_settings TO PUBLIC")


def test_a_web_process_is_not_changed(project: Project, postgres: str) -> None:
    """It can run a task too, with the immediate backend."""
    connect(project, postgres)
    with (project.folder / "settings.py").open("a") as file:
        file.write(
            "import django\n"
            'PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"\n'
            'TASKS["now"] = {"BACKEND": f"{PACKAGE}.backends.immediate.ImmediateBackend"}\n'
        )
    code = 'import shop; print(shop.shows_the_interval.using(backend="now").enqueue().return_value)'
    command = [sys.executable, "manage.py", "shell", "-v", "0", "-c", code]
    assert subprocess.check_output(command, cwd=project.folder, env=project.variables) == b"0\n"


def test_the_other_clients_of_pgbouncer_are_not_changed(project: Project, pgbouncer: str) -> None:
    connect(project, pgbouncer, PORT=6432)
    assert interval_in_a_task(project) == "0"
    with psycopg.connect(host=pgbouncer, port=6432, user="shop", dbname="postgres") as other:
        assert other.execute(SHOW).fetchone() == ("0",)


def test_behind_pgbouncer_the_role_needs_the_interval(
    project: Project, pgbouncer: str, database: Any
) -> None:
    connect(project, pgbouncer, PORT=6432)
    database.execute(f"ALTER ROLE shop SET client_connection_check_interval = '{INTERVAL}'")
    check_that_a_kill_cancels(project, database)
