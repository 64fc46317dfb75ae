"""Find the tasks of a project. Only the settings decide which modules are imported, never a job."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator, Mapping
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Any

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from coterie.django.compat import base

HINT = (
    'define it in the module "tasks" of an installed app, or add its module to the option MODULES'
)


def find_tasks(modules: tuple[str, ...]) -> Mapping[str, Any]:
    """Return the tasks of these modules and of each app's module `tasks`, by path.

    A task of another module is missing even if it was imported, so all processes have the same table.
    """
    return _tasks_in(tuple(app.module for app in apps.get_app_configs()), modules)


@cache
def _tasks_in(packages: tuple[ModuleType, ...], modules: tuple[str, ...]) -> Mapping[str, Any]:
    names = [f"{one.__name__}.tasks" for one in packages if module_has_submodule(one, "tasks")]
    return {
        value.module_path: value
        for name in (*names, *modules)
        for module in _with_submodules(name)
        for value in list(vars(module).values())
        # `isinstance` would evaluate lazy objects.
        if issubclass(type(value), base.Task)
    }


def _with_submodules(name: str) -> Iterator[ModuleType]:
    module = import_module(name)
    yield module
    for found in pkgutil.iter_modules(vars(module).get("__path__", ())):
        if found.name != "__main__":
            yield from _with_submodules(f"{name}.{found.name}")
