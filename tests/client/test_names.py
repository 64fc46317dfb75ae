"""The public names, and the cost of importing them."""

from __future__ import annotations

import subprocess
import sys

import pytest

import coterie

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
    loaded = loaded_by("from coterie import Client, SyncClient, LockLost, fencing")
    assert not loaded & set(NOT_OURS)
    packages = {name.split(".")[1] for name in loaded if name.startswith("coterie.")}
    assert packages == {"api", "client", "errors", "fencing", "net", "version"}


@pytest.mark.parametrize("name", coterie.__all__)
def test_every_public_name_exists(name: str) -> None:
    """It is the same object each time."""
    assert getattr(coterie, name) is getattr(coterie, name)


def test_other_names_raise_an_attribute_error() -> None:
    """As for any module."""
    with pytest.raises(AttributeError, match="nothing_like_that"):
        _ = coterie.nothing_like_that  # type: ignore[attr-defined]
