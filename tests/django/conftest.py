"""Fixtures for the backend, with `django.tasks` or its backport, whichever Django needs."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

import pytest

from coterie.testing.virtual import VirtualCluster


@pytest.fixture(scope="session")
def shop(tmp_path_factory: pytest.TempPathFactory) -> ModuleType:
    """Set up Django, and return the module of the tasks."""
    import django
    from django.conf import settings

    settings.configure(
        USE_TZ=True,
        TIME_ZONE="Asia/Tokyo",
        SECRET_KEY="secret",
        DATABASES={
            name: {
                "ENGINE": "django.db.backends.sqlite3",
                "NAME": tmp_path_factory.mktemp(name) / "db",
            }
            for name in ("default", "other")
        },
        INSTALLED_APPS=["coterie.django"],
        TASKS={"default": {"BACKEND": "coterie.django.CoterieBackend"}},
    )
    django.setup()
    return importlib.import_module("tests.django.shop_tasks")


@pytest.fixture
def make(shop: ModuleType, coterie: VirtualCluster) -> Iterator[Callable[..., Any]]:
    """Return a function that sets the default backend, with some options."""
    from django.db import connections

    from coterie.django.backend import CoterieBackend, _shared_client

    def make(**options: object) -> Any:
        defaults = {"ENDPOINTS": [coterie.url], "PREFIX": "shop/", "MODULES": [shop.__name__]}
        params = {"QUEUES": ["default", "mail"], "OPTIONS": defaults | options}
        backend = shop.tasks.task_backends["default"] = CoterieBackend("default", params)
        return backend

    yield make
    connections.close_all()
    _shared_client((coterie.url,), None, None).close()
    _shared_client.cache_clear()
