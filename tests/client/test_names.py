"""The public names, and the cost of importing them."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

import coterie
from tests.docs.pages import PAGES, ROOT
from tests.docs.test_docstrings import PUBLIC

# Libraries of the server and of the command line; the SDK may become a distribution without them.
NOT_OURS = (
    "click",
    "prometheus_client",
    "pysyncobj",
    "sortedcontainers",
    "structlog",
)


def loaded_by(statement: str) -> set[str]:
    """Return the modules that a new interpreter has loaded after a statement."""
    code = f"{statement}\nimport sys\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    return set(done.stdout.split())


def test_importing_the_package_loads_no_libraries() -> None:
    """They are loaded when a name is used."""
    loaded = loaded_by("import coterie")
    assert not loaded & {"aiohttp", "asyncio", "msgspec", "typing"}


def test_the_sdk_needs_only_aiohttp_and_msgspec() -> None:
    """And no other package of the server."""
    loaded = loaded_by("from coterie import AsyncClient, Client, LockLost, fencing")
    assert not loaded & set(NOT_OURS)
    packages = {name.split(".")[1] for name in loaded if name.startswith("coterie.")}
    assert packages == {"api", "client", "errors", "fencing", "net", "text", "types", "version"}


@pytest.mark.parametrize("name", coterie.__all__)
def test_every_public_name_exists(name: str) -> None:
    """It is the same object each time."""
    assert getattr(coterie, name) is getattr(coterie, name)


def test_other_names_raise_an_attribute_error() -> None:
    """As for any module."""
    with pytest.raises(AttributeError, match="nothing_like_that"):
        _ = coterie.nothing_like_that  # type: ignore[attr-defined]


def test_exceptions_do_not_load_aiohttp() -> None:
    assert "aiohttp" not in loaded_by("from coterie import LockHeld, LockLost, errors")


def test_every_class_of_the_reference_is_exported() -> None:
    """The reference has every class that a user can reach. The fencing kit and the test clusters have modules."""
    classes = [
        each for each in PUBLIC if re.match(r"coterie\.(client\.(?!otel)|errors)", each.__module__)
    ]
    assert {coterie.LockHeld, coterie.AsyncLock, coterie.Lock, coterie.types.LockView} <= set(
        classes
    )
    for each in classes:
        home = coterie.errors if issubclass(each, Exception) else coterie.types
        assert getattr(home, each.__name__) is each


def test_the_names_are_few_and_follow_httpx() -> None:
    assert len(coterie.__all__) < 35
    for name, each in vars(coterie.types).items():
        # Like a task of Django, a function or a flow has both `put` and `aput`.
        if inspect.isclass(each) and name not in {"App", "Flow", "JobFunction"}:
            is_async = bool(inspect.getmembers(each, inspect.iscoroutinefunction))
            assert name.startswith("Async") == is_async, name
            assert not name.startswith("Sync")


def test_the_documentation_imports_only_public_names() -> None:
    files = [ROOT / "README.md", *PAGES.rglob("*.md"), *(ROOT / "docs/recipes").rglob("*.py")]
    text = "".join(file.read_text() for file in files)
    modules = set(re.findall(r"(?m)^\W*(?:from|import) (coterie[\w.]*)", text))
    assert modules - {"coterie"} <= {
        f"coterie.{each}" for each in ("django", "errors", "fencing", "testing", "types")
    }
    names = set(re.findall(r"\w+", " ".join(re.findall(r"from coterie import ([\w, ]+)", text))))
    assert names <= {*coterie.__all__, "otel"}


@pytest.mark.long
def test_type_checkers_see_the_public_names(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(f"from coterie import {', '.join(coterie.__all__)}, otel, Misspelt\n")
    command = [sys.executable, "-m", "mypy", "--no-error-summary", str(program)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert re.findall(r'error: .*?attribute "(\w+)"', done.stdout) == ["Misspelt"]
