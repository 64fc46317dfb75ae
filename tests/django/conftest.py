"""Fixtures for the backend, with `django.tasks` or its backport, whichever Django needs."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from coterie.testing.virtual import VirtualCluster
from jepsen.tools import debian_programs


@pytest.fixture(scope="session")
def shop(tmp_path_factory: pytest.TempPathFactory) -> ModuleType:
    """Set up Django, and return the module of the tasks."""
    import django
    from django.conf import settings
    from django.core.management import call_command

    settings.configure(
        USE_TZ=True,
        TIME_ZONE="Asia/Tokyo",
        SECRET_KEY="secret",
        DATABASES={
            name: {
                "ENGINE": "django.db.backends.sqlite3",
                "NAME": tmp_path_factory.mktemp(name) / "db",
            }
            for name in ("default", "other", "legacy")
        },
        INSTALLED_APPS=["coterie.django"],
        TASKS={
            "default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "shop/"}}
        },
    )
    django.setup()
    for name in ("default", "other"):
        call_command("migrate", database=name, verbosity=0)
    return importlib.import_module("tests.django.shop_tasks")


@pytest.fixture
def make(
    shop: ModuleType, coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., Any]]:
    """Return a function that sets the default backend, with some options."""
    from django.db import connections

    from coterie.django import outbox, relay
    from coterie.django.backend import CoterieBackend, _shared_client
    from coterie.django.models import OutboxTask

    # None of these may end on a slow machine.
    for name in ("ENQUEUE_TIMEOUT_MS", "WORKER_TIMEOUT_MS", "PAUSE_MS", "LOG_PAUSE_MS"):
        monkeypatch.setattr(relay, name, 600_000)
    for name in ("CLAIM", "INVALID_RETRY"):
        monkeypatch.setattr(relay, name, timedelta(minutes=10))

    def make(**options: object) -> Any:
        defaults = {"ENDPOINTS": [coterie.url], "PREFIX": "shop/", "MODULES": [shop.__name__]}
        params = {"QUEUES": ["default", "mail"], "OPTIONS": defaults | options}
        backend = shop.tasks.task_backends["default"] = CoterieBackend("default", params)
        return backend

    yield make
    outbox.PAUSES.clear()
    for name in ("default", "other"):
        OutboxTask.objects.using(name).all().delete()
    connections.close_all()
    _shared_client((coterie.url,), None, None).close()
    _shared_client.cache_clear()


@pytest.fixture
def enqueued(make: Any, coterie: VirtualCluster) -> Callable[[], list[object]]:
    """Set the backend, and return a function that lists the first argument of each job."""
    make()
    tube = coterie.client().tube("shop/default")
    return lambda: [job.body["args"][0] for job in sorted(tube.jobs(), key=lambda job: job.job)]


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
