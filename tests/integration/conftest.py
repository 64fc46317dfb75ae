"""Fixtures for the integration tests."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

import pytest
import pytest_asyncio

from tests.integration.cluster import Cluster, shared_processes, started


@pytest.fixture
def lasting_processes() -> Callable[[], set[int]]:
    """Allow the nodes of the module's cluster to remain, even if a test has restarted them."""
    return shared_processes


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[Cluster]:
    """Return the cluster of a module, with the `SETTINGS` of the module if there are any."""
    settings = getattr(request.module, "SETTINGS", {})
    async with started(tmp_path_factory.mktemp("cluster"), **settings) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(running: Cluster) -> Cluster:
    """Return the cluster of the module when it is healthy."""
    await running.repair()
    return running
