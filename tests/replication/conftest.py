"""Fixtures of the tests of replication."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.replication.group import Group, Make, library_clock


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
