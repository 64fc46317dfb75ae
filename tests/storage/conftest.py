"""Fixtures of the tests of storage."""

from __future__ import annotations

import pathlib
import random
from collections.abc import Iterator

import pytest

from coterie.storage.disk import Disk, OsDisk
from jepsen.simulation.disk import SimDisk


@pytest.fixture(params=["os", "sim"])
def disk(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> Iterator[Disk]:
    """Return each of the two implementations, empty."""
    if request.param == "sim":
        yield SimDisk(random.Random(0))
        return
    real = OsDisk(tmp_path / "data")
    yield real
    real.close()
