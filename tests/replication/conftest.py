"""Fixtures of the tests of replication."""

from __future__ import annotations

import pathlib
import random
from collections.abc import Iterator
from typing import Any

import pytest

from coterie.replication.disk import Disk, OsDisk
from tests.replication.group import Group, Make, library_clock
from tests.simulation.disk import SimDisk


@pytest.fixture
def make() -> Iterator[Make]:
    """Yield a function that creates groups, whose time is controlled by the test."""
    with library_clock() as networks:

        def create(size: int = 3, **how: Any) -> Group:
            group = Group(size, started=False, **how)
            networks.append(group)
            for name in group.names:
                group.start(name)
            return group

        yield create


@pytest.fixture(params=["os", "sim"])
def disk(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> Iterator[Disk]:
    """Return each of the two implementations, empty."""
    if request.param == "sim":
        yield SimDisk(random.Random(0))
        return
    real = OsDisk(tmp_path / "data")
    yield real
    real.close()
