"""The cluster for the tests of recipes."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.integration.cluster import Cluster, started


@pytest_asyncio.fixture(scope="module", loop_scope="package")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Run three nodes for one recipe, so that it does not see the sessions of an earlier one."""
    async with started(tmp_path_factory.mktemp("recipes")) as cluster:
        yield cluster
