"""Several web processes and workers compete for the rows of the outbox on PostgreSQL."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from coterie.testing import ProcessCluster
from tests.django.projects import Project
from tests.django.working import until

# Without KEEP, the cluster does not notice a second put of a task that has finished.
SETTINGS = """
SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django", "shop"]
OPTIONS = {"GROUP_ARGUMENT": "customer", "KEEP": 0, "PER_QUEUE": {"default": {"GROUP_LIMIT": 1}}}
OPTIONS["PREFIX"] = "shop/"
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": OPTIONS}}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "USER": "postgres", "NAME": "postgres"}}
"""
TASKS = """
import random
from contextlib import suppress
from datetime import timedelta
from django.db import connection, transaction
from coterie.django import relay
from coterie.django.compat import tasks

# Workers take new rows at once, and no put ends without a response.
relay.POLL, relay.CLAIM = timedelta(milliseconds=5), timedelta(minutes=2)
relay.ENQUEUE_TIMEOUT_MS = relay.WORKER_TIMEOUT_MS = 60_000

@tasks.task
def book(customer, number):
    connection.cursor().execute("INSERT INTO ledger (customer, number) VALUES (%s, %s)", [customer, number])

def serve(seed):
    rng, cursor = random.Random(seed), connection.cursor()
    for _ in range(150):
        customer = rng.randrange(3)
        with suppress(ZeroDivisionError), transaction.atomic():
            if rng.random() < 0.3:
                # Django skips the put, as if the process had died.
                transaction.on_commit(lambda: 1 / 0)
            for _ in range(rng.randint(1, 3)):
                # The lock of this row lets each commit precede the next enqueue for the customer.
                cursor.execute("UPDATE counts SET count = count + 1 WHERE customer = %s RETURNING count", [customer])
                book.enqueue(customer, *cursor.fetchone())
            transaction.set_rollback(rng.random() < 0.1)
"""
TABLES = """
CREATE TABLE ledger (id serial, customer int, number int);
CREATE TABLE counts AS SELECT generate_series(0, 2) AS customer, 0 AS count;
"""


@pytest.mark.coterie_nodes(1)
def test_each_task_runs_once_and_in_the_order_of_its_group(
    postgres: str, coterie_fresh_cluster: ProcessCluster, tmp_path: Path, seed: int
) -> None:
    settings = SETTINGS + f'DATABASES["default"]["HOST"] = "{postgres}"'
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "settings": settings, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    project = Project(tmp_path, "shop.settings", coterie_fresh_cluster.urls)
    project.manage("migrate")
    tube = coterie_fresh_cluster.client().tube("shop/default")
    with (
        psycopg.connect(host=postgres, user="postgres", autocommit=True) as database,
        project.worker(),
        project.worker(),
    ):
        database.execute(TABLES)
        with ExitStack() as processes:
            for number in range(3):
                code = f"from shop.tasks import serve; serve({seed + number})"
                processes.enter_context(project.start("shell", "-v", "0", "-c", code))
        until(lambda: not database.execute("SELECT id FROM coterie_outbox").fetchall())
        until(lambda: not tube.jobs(state=["ready", "reserved"], limit=1))
        for customer, count in database.execute("SELECT * FROM counts").fetchall():
            query = "SELECT number FROM ledger WHERE customer = %s ORDER BY id"
            numbers = [number for (number,) in database.execute(query, [customer])]
            assert count > 100
            assert numbers == [*range(1, count + 1)]
