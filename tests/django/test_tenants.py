"""django-tenants on PostgreSQL, alone and in a cluster that it shares with another project."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from coterie.testing import ProcessCluster
from tests.django.projects import Project
from tests.django.working import until

SETTINGS = """
SECRET_KEY = "secret"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
NIGHTLY = {"TASK": "shop.tasks.book", "ARGS": ["nobody", None, 0], "CRON": "0 0 29 2 *"}
# A task whose outcome is lost in the outage runs again after its TTR.
OPTIONS = {"PREFIX": NAME + "/", "TTR": "10s", "SCHEDULES": {"nightly": NIGHTLY, "old": NIGHTLY}}
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": OPTIONS}}
"""
NEW_SCHEDULES = """
OPTIONS["SCHEDULES"] = {"nightly": NIGHTLY | {"CRON": "0 4 29 2 *"}, "new": NIGHTLY}
"""
PLAIN = """
NAME = "blog"
INSTALLED_APPS = ["coterie.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"}
"""
WITH_TENANTS = """
NAME = "saas"
SHARED_APPS = ["django_tenants", "django.contrib.contenttypes", "customers", "coterie.django"]
TENANT_APPS = ["shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Customer", "customers.Domain"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DATABASES = {"default": {"ENGINE": "django_tenants.postgresql_backend", "USER": "postgres", "ATOMIC_REQUESTS": True}}
"""
IN_TENANT_APPS = """
SHARED_APPS.remove("coterie.django")
TENANT_APPS.append("coterie.django")
"""
SEVERAL_TYPES = """
HAS_MULTI_TYPE_TENANTS, MULTI_TYPE_DATABASE_FIELD = True, "type"
TENANT_TYPES = {"public": {"APPS": SHARED_APPS}, "shop": {"APPS": TENANT_APPS}}
"""
CUSTOMERS = """
from django_tenants.models import DomainMixin, TenantMixin

class Customer(TenantMixin): ...
class Domain(DomainMixin): ...
"""
MODELS = """
from django.db import models

class Order(models.Model):
    number = models.IntegerField()
"""
# Both projects have this module, so a worker could run a task of the other one.
TASKS = """
from contextlib import nullcontext
from django.conf import settings
from django.db import connection, transaction
from coterie.django.compat import tasks
from shop.models import Order

def entered(schema):
    if schema is None:
        return nullcontext()
    from django_tenants.utils import schema_context
    return schema_context(schema)

@tasks.task
def book(project, schema, number):
    with entered(schema), open("booked.log", "a") as log:
        print(project, schema, number, Order.objects.filter(number=number).exists(), file=log)

@tasks.task
def switch(schema):
    before = connection.schema_name
    connection.set_schema(schema)
    return before

def sell(schema, numbers):
    # Each third transaction is rolled back.
    for number in numbers:
        with entered(schema), transaction.atomic():
            Order.objects.create(number=number)
            book.enqueue(settings.NAME, schema, number)
            transaction.set_rollback(number % 3 == 0)
"""


class Site(Project):
    """A project whose orders are in some schemas; `[None]` if it has no tenants."""

    def __init__(
        self, folder: Path, cluster: ProcessCluster, settings: str, schemas: list[Any]
    ) -> None:
        super().__init__(folder, "settings", cluster.urls)
        self.schemas, self._settings = schemas, settings + SETTINGS
        files = {"shop/models": MODELS, "shop/tasks": TASKS, "customers/models": CUSTOMERS}
        for name in ("shop", "customers"):
            (folder / name / "migrations").mkdir(parents=True)
            files |= {f"{name}/__init__": "", f"{name}/migrations/__init__": ""}
        for name, text in files.items():
            (folder / f"{name}.py").write_text(text)
        self.configure()
        self.manage("makemigrations")

    def configure(self, more: str = "") -> None:
        (self._folder / "settings.py").write_text(self._settings + more)

    def shell(self, code: str) -> list[str]:
        return self.manage("shell", "-v", "0", "-c", f"from shop.tasks import *\n{code}")

    def migrate(self) -> None:
        self.manage("migrate")
        for schema in filter(None, self.schemas):
            self.shell(f"Customer.objects.get_or_create(schema_name={schema!r})")

    def sell(self, numbers: range) -> None:
        self.shell(f"for schema in {self.schemas}: sell(schema, {numbers})")

    def booked(self) -> set[str]:
        log = self._folder / "booked.log"
        return set(log.read_text().splitlines()) if log.exists() else set()

    def warnings(self, **options: object) -> list[str]:
        code = f"from django.core import checks; print(checks.run_checks(**{options}))"
        return re.findall(r"coterie\.(W\d+)", "".join(self.shell(code)))


@pytest.fixture
def database(postgres: str, request: pytest.FixtureRequest) -> Iterator[Any]:
    name = request.node.name[:50]
    with psycopg.connect(host=postgres, user="postgres", autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    with psycopg.connect(host=postgres, user="postgres", dbname=name, autocommit=True) as database:
        yield database


@pytest.fixture
def saas(
    postgres: str, database: Any, coterie_fresh_cluster: ProcessCluster, tmp_path: Path
) -> Site:
    place = f'DATABASES["default"].update(HOST="{postgres}", NAME="{database.info.dbname}")'
    return Site(tmp_path / "saas", coterie_fresh_cluster, WITH_TENANTS + place, ["ann", "bob"])


def count_rows(database: Any) -> int:
    return int(*database.execute("SELECT count(*) FROM coterie_outbox").fetchone())


@pytest.mark.coterie_nodes(1)
def test_the_row_is_in_the_transaction_of_a_tenant(saas: Site, database: Any) -> None:
    saas.migrate()
    assert saas.warnings(databases=["default"]) == []
    code = """
with entered("ann"), transaction.atomic():
    result = book.enqueue("saas", "ann", 1)
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM public.coterie_outbox")
        print(*cursor.fetchone())
with entered("ann"):
    print(book.get_result(result.id).status)
"""
    for settings in ("", SEVERAL_TYPES):
        saas.configure(settings)
        assert (saas.shell(code), count_rows(database)) == (["1", "READY"], 0)


@pytest.mark.coterie_nodes(1)
def test_each_task_starts_in_the_public_schema(saas: Site) -> None:
    saas.migrate()
    ids = saas.shell("for schema in ('ann', 'bob'): print(switch.enqueue(schema).id)")
    saas.manage("coterie_worker", "--batch")
    code = f"for id in {ids}: print(switch.get_result(id).return_value)"
    assert saas.shell(code) == ["public"] * 2


@pytest.mark.coterie_nodes(1)
def test_a_missing_migration_does_not_break_the_transaction(saas: Site) -> None:
    saas.migrate()
    saas.manage("migrate_schemas", "coterie", "zero")
    assert saas.warnings(databases=["default"]) == ["W003"]
    code = """
with entered("ann"), transaction.atomic():
    try:
        book.enqueue("saas", "ann", 1)
    except Exception as error:
        print(type(error).__name__, Order.objects.count())
"""
    assert saas.shell(code) == ["ImproperlyConfigured 0"]


@pytest.mark.coterie_nodes(1)
def test_check_reports_the_tables_of_tenants_until_they_are_gone(saas: Site) -> None:
    saas.configure(IN_TENANT_APPS)
    saas.migrate()
    assert saas.warnings() == ["W007"]
    # A change of the settings alone leaves the tables, which would hide the shared one.
    saas.configure()
    assert sorted(saas.warnings(databases=["default"])) == ["W003", "W007"]
    # The steps of the reference.
    saas.configure(IN_TENANT_APPS)
    saas.manage("migrate_schemas", "coterie", "zero")
    saas.configure()
    saas.manage("migrate_schemas")
    assert saas.warnings(databases=["default"]) == []


def test_two_projects_share_a_cluster_through_an_outage_and_their_deployments(
    saas: Site, database: Any, coterie_fresh_cluster: ProcessCluster, tmp_path: Path
) -> None:
    cluster, client = coterie_fresh_cluster, coterie_fresh_cluster.client()
    blog = Site(tmp_path / "blog", cluster, PLAIN, [None])
    sites, sold = {"saas": saas, "blog": blog}, []

    def sell() -> None:
        numbers = range(len(sold), len(sold) + 6)
        sold.extend(numbers)
        for site in sites.values():
            site.sell(numbers)

    def expected(name: str) -> set[str]:
        committed = [number for number in sold if number % 3]
        return {f"{name} {schema} {n} True" for schema in sites[name].schemas for n in committed}

    def wait_for_tasks() -> None:
        until(lambda: all(site.booked() >= expected(name) for name, site in sites.items()))

    def rows() -> tuple[int, int]:
        with closing(sqlite3.connect(tmp_path / "blog/db")) as of_blog:
            return count_rows(database), count_rows(of_blog)

    def schedules(name: str) -> dict[str, object]:
        start = f"{name}/default.schedules/"
        return {each.name.removeprefix(start): each.cron for each in client.schedules(start)}

    with ExitStack() as stack:
        workers = {name: stack.enter_context(ExitStack()) for name in sites}
        for name, site in sites.items():
            site.migrate()
            site.manage("coterie_apply")
            workers[name].enter_context(site.worker("--concurrency", "2"))
        sell()
        wait_for_tasks()

        # The outage. Each process that enqueues has ended before the cluster is back.
        while cluster.running:
            cluster.kill(cluster.running[0])
        sell()
        assert rows() == (8, 4)
        cluster.restart()
        wait_for_tasks()

        for name, other in (("saas", "blog"), ("blog", "saas")):
            site, before = sites[name], schedules(other)
            site.configure(NEW_SCHEDULES)
            assert site.manage("coterie_apply") == [
                'Created schedule "new"',
                'Changed schedule "nightly"',
                'Removed schedule "old"',
            ]
            # Only the worker of the other project runs now, and must leave these tasks alone.
            workers[name].close()
            sell()
            until(lambda other=other: sites[other].booked() >= expected(other))
            assert client.tube(f"{name}/default").show().ready >= 4 * len(site.schemas)
            workers[name].enter_context(site.worker("--concurrency", "2"))
            wait_for_tasks()
            assert schedules(other) == before != {}
        until(lambda: rows() == (0, 0))

    for name, site in sites.items():
        assert site.booked() == expected(name)
        assert schedules(name) == {"new": "0 0 29 2 *", "nightly": "0 4 29 2 *"}
        assert client.tube(f"{name}/default").failures() == []
