"""The cluster that all tests of fronts share.

Test modules need `pytestmark = pytest.mark.asyncio(loop_scope="session")`. Each test must use its
own names. Killed nodes are started again before the next test.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.integration.fronts.cluster import FrontCluster, started


# A single cluster, which ends before other integration tests start, because these count processes.
@pytest_asyncio.fixture(scope="package", loop_scope="session")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[FrontCluster]:
    """Return the cluster of this package."""
    async with started(tmp_path_factory.mktemp("fronts")) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="session")
async def cluster(running: FrontCluster) -> FrontCluster:
    """Return the cluster when all nodes are ready."""
    await running.repair()
    return running
