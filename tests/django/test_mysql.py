"""The outbox on a real MySQL, in a database whose character set has no emoji."""

from __future__ import annotations

import getpass
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pymysql
import pytest

from coterie.testing import VirtualCluster
from jepsen.tools import debian_programs
from tests.django.projects import Project
from tests.django.working import until

SETTINGS = """
import pymysql
pymysql.install_as_MySQLdb()

SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django", "shop"]
OPTIONS = dict(PREFIX="shop/", GROUP_ARGUMENT="customer")
TASKS = dict(default=dict(BACKEND="coterie.django.CoterieBackend", OPTIONS=OPTIONS))
# A statement that waits for a lock fails, and leaves its rows in the table.
OPTIONS = dict(isolation_level="{isolation}", init_command="SET innodb_lock_wait_timeout = 1")
MYSQL = dict(ENGINE="django.db.backends.mysql", HOST="{socket}", USER="root", OPTIONS=OPTIONS)
DATABASES = dict(default=MYSQL | dict(NAME="shop"), other=MYSQL | dict(NAME="other"))
"""
TASKS = """
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from django.db import transaction
from coterie.django import relay
from coterie.django.compat import tasks
from coterie.errors import Refused

relay.ENQUEUE_TIMEOUT_MS = relay.WORKER_TIMEOUT_MS = 60_000

@tasks.task
def book(customer):
    pass

def commit_ten(databases, has_keys):
    with transaction.atomic(databases[0]), transaction.atomic(databases[-1]):
        for number in range(10):
            book.using(key=str(number) if has_keys else None).enqueue(number)

def commit_beside_an_open_transaction():
    with transaction.atomic(), ThreadPoolExecutor() as threads:
        book.enqueue("open")
        for databases in (["default"], ["default", "other"], ["other", "default"]):
            for has_keys in (False, True):
                threads.submit(commit_ten, databases, has_keys).result()
        transaction.set_rollback(True)

def enqueue_emoji(text):
    refusal = Refused(text, code="forbidden", status=403, reason={})
    with mock.patch("coterie.Client.call", side_effect=refusal):
        result = book.using(key=text).enqueue(text)
    assert book.get_result(result.id) == result
"""
EMOJI = "ä\N{GRINNING FACE}" * 30


@pytest.fixture(scope="module")
def socket() -> Iterator[str]:
    """Run MySQL, and return its socket."""
    if (program := debian_programs.find("mysqld")) is None:
        pytest.skip("mysqld is missing; install micromamba, and run `make programs`")
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/socket"
        command = [program, "--no-defaults", f"--user={getpass.getuser()}", f"--datadir={folder}/d"]
        subprocess.run([*command, "--initialize-insecure"], check=True)

        def is_ready() -> bool:
            with suppress(pymysql.OperationalError), pymysql.connect(unix_socket=path, user="root"):
                return True
            return False

        options = [f"--socket={path}", "--skip-networking", "--mysqlx=OFF", "--skip-log-bin"]
        with subprocess.Popen([*command, *options]) as server:
            try:
                until(lambda: Path(path).exists() and is_ready())
                yield path
            finally:
                server.kill()


def query(socket: str, *statements: str) -> list[tuple[object, ...]]:
    with pymysql.connect(unix_socket=socket, user="root") as database, database.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return list(cursor.fetchall())


@pytest.fixture(params=["read committed", "repeatable read"])
def project(
    socket: str, coterie: VirtualCluster, tmp_path: Path, request: pytest.FixtureRequest
) -> Project:
    for name in ("shop", "other"):
        query(socket, f"DROP DATABASE IF EXISTS {name}", f"CREATE DATABASE {name} CHARSET utf8mb3")
    settings = SETTINGS.format(socket=socket, isolation=request.param)
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "settings": settings, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    project = Project(tmp_path, "shop.settings", [coterie.url])
    project.manage("migrate")
    return project


def run(project: Project, code: str) -> None:
    project.manage("shell", "-v", "0", "-c", f"from shop.tasks import *; {code}")


def test_a_commit_does_not_wait_for_another_transaction(
    project: Project, socket: str, coterie: VirtualCluster
) -> None:
    run(project, "commit_beside_an_open_transaction()")
    assert query(socket, "SELECT id FROM shop.coterie_outbox") == []
    assert coterie.client().tube("shop/default").show().ready == 40


def test_an_emoji_passes_through_the_table(
    project: Project, socket: str, coterie: VirtualCluster
) -> None:
    run(project, f"enqueue_emoji({EMOJI!a})")
    [(error,)] = query(socket, "SELECT error FROM shop.coterie_outbox")
    assert "ä" in str(error)
    run(project, "tasks.default_task_backend.relay.put_all()")
    [job] = coterie.client().tube("shop/default").jobs()
    assert (job.body["args"], job.body["key"], job.group) == ([EMOJI], EMOJI, EMOJI)
