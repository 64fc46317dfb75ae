"""Find the tasks of a project. Only its settings and its files decide which modules are imported, never a job."""

from __future__ import annotations

import pkgutil
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from coterie.django.compat import base

HINT = 'define it at the top level of the module "tasks" of an installed app, or add its module to the option MODULES'

_IMPORTS_TASKS = re.compile(
    rb"^[ \t]*(?:(?:from|import) +django[._]tasks\b|from +django +import +(?:\([^)]*|.*)\btasks\b)",
    re.MULTILINE,
)
_NOT_SEARCHED = re.compile(r"tests?|tests?_.*|.*_tests?|conftest|migrations|__main__")

SKIPPED: dict[str, str] = {}
"""The error of each module that seemed to have tasks, but could not be imported."""


def find_tasks(modules: tuple[str, ...]) -> Mapping[str, Any]:
    """Return the tasks of these modules and of the installed apps, by path.

    In an app, these are the tasks of its module `tasks`, and of each module whose source imports Django's tasks.
    A task of another module is missing even if it was imported, so all processes have the same table.
    """
    return _tasks_in(tuple(app.module for app in apps.get_app_configs()), modules)


@cache
def _tasks_in(packages: tuple[ModuleType, ...], modules: tuple[str, ...]) -> Mapping[str, Any]:
    names = [f"{one.__name__}.tasks" for one in packages if module_has_submodule(one, "tasks")]
    found = [module for name in (*names, *modules) for module in _with_submodules(name)]
    for package in packages:
        # Django's own modules import its tasks, but define none.
        if package.__name__.partition(".")[0] not in {"django", "django_tasks"}:
            for folder in vars(package).get("__path__", ()):
                found += _importable(_search(Path(folder), package.__name__))
    values = [value for module in found for value in list(vars(module).values())]
    tasks: dict[str, Any] = {}
    # A copy such as `urgent = report.using(queue_name="urgent")` has the path of its original, which must win.
    for task in sorted(map(_as_defined, filter(_is_task, values)), key=_is_copy):
        tasks.setdefault(task.module_path, task)
    return tasks


def _is_task(value: object) -> bool:
    # `isinstance` would evaluate lazy objects.
    return issubclass(type(value), base.Task)


def _is_copy(task: Any) -> bool:
    """Return whether `using` has made a task. The task of another backend does not show that."""
    return getattr(task, "is_copy", False)


def _as_defined(task: Any) -> Any:
    """Return the task that has the name of this task's function in its module, or else this task."""
    named: Any = getattr(sys.modules.get(task.func.__module__), task.name, None)
    return named if _is_task(named) and named.func is task.func else task


def _search(folder: Path, package: str) -> Iterator[str]:
    """Yield the names of the modules in a package whose source imports Django's tasks. Import nothing."""
    for path in sorted(folder.iterdir()) if folder.is_dir() else ():
        name = path.name.removesuffix(".py")
        if not name.isidentifier() or _NOT_SEARCHED.fullmatch(name):
            continue
        with suppress(OSError):
            if path.suffix == ".py":
                source = path.read_bytes()
                if b"tasks" in source and _IMPORTS_TASKS.search(source):
                    yield package if name == "__init__" else f"{package}.{name}"
            # A package with `apps.py` is another app, which is searched only if it is installed.
            elif (path / "__init__.py").exists() and not (path / "apps.py").exists():
                yield from _search(path, f"{package}.{name}")


def _importable(names: Iterable[str]) -> Iterator[ModuleType]:
    for name in names:
        try:
            yield import_module(name)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - it may be a script, or need another library
            SKIPPED[name] = f"{type(error).__name__}: {error}"


def _with_submodules(name: str) -> Iterator[ModuleType]:
    module = import_module(name)
    yield module
    for found in pkgutil.iter_modules(vars(module).get("__path__", ())):
        if found.name != "__main__":
            yield from _with_submodules(f"{name}.{found.name}")
