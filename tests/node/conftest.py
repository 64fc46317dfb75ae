"""Fixtures of the tests of a node."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.node.nodes import Make, nodes_by_hand


@pytest.fixture
def make() -> Iterator[Make]:
    """Create three nodes whose steps control their clock."""
    with nodes_by_hand() as maker:
        yield maker
