"""Fixtures of the tests of the SDK."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from coterie.testing.served_node import ServedNode, running_node


@pytest.fixture
async def served() -> AsyncIterator[ServedNode]:
    """A cluster with one node."""
    async with running_node() as served:
        yield served
