"""Fixtures for the unit tests of the clients, and for the linters."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator

import pytest

from jepsen.tools.go_programs import TOOLS


@pytest.fixture(scope="module")
def go_lock() -> Iterator[None]:
    """Let one test file use Go at a time. With an empty cache, each would compile the standard library."""
    TOOLS.mkdir(exist_ok=True)
    with (TOOLS / "go.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
