"""A partition of real nodes with toxiproxy, for `make check`. test_partitions.py has the long ones.

On a slow machine, there can be an election at any time. So this test repeats each request that must
succeed, and does not depend on which node is the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from jepsen.progress import until
from jepsen.tools.go_programs import CannotBuildError
from jepsen.tools.toxiproxy_server import find_or_build
from jepsen.toxiproxy import serve
from tests.integration.cluster import Cluster, Reply, started
from tests.sessions import Session


@pytest.fixture
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Return a cluster whose nodes connect through toxiproxy. In a new clone, build that first."""
    try:
        program = find_or_build()
    except CannotBuildError as error:
        pytest.skip(str(error))
    with serve(program) as server:
        async with started(tmp_path_factory.mktemp("partition"), server=server) as cluster:
            yield cluster


async def test_a_leader_that_cannot_send_is_replaced(cluster: Cluster) -> None:
    """It still receives data, but neither grants a lock nor returns its outdated state."""
    old, others = await cluster.roles()
    opened = await succeeded(cluster, old, "POST", "/v1/sessions", {"ttl": "1h"})
    session = Session.of(opened.body["session"])
    body = {"session": session, "wait": "0s"}

    for other in others:
        await cluster.cut(old, other)
    new = await cluster.leader(*others)
    first = await succeeded(cluster, new, "POST", "/v1/locks/first/acquire", body, key="first")
    for reply in await asyncio.gather(
        cluster.ask(old, "POST", "/v1/locks/late/acquire", body, key="late"),
        cluster.get(old, "/v1/locks/first"),
    ):
        assert reply.is_unavailable, reply

    await cluster.network.repair_all()
    late = await succeeded(cluster, new, "POST", "/v1/locks/late/acquire", body, key="late")
    assert late.body["token"] > first.body["token"]
    await cluster.agree()
    [holder] = (await succeeded(cluster, old, "GET", "/v1/locks/first")).body["holders"]
    assert (holder["session"], holder["token"]) == (session, first.body["token"])


async def succeeded(
    cluster: Cluster,
    node: str,
    method: str,
    path: str,
    body: object = None,
    *,
    key: str | None = None,
) -> Reply:
    """Repeat a request while the node is unavailable, and check that it then succeeds."""

    async def attempt() -> Reply | None:
        reply = await cluster.ask(node, method, path, body, key=key)
        return None if reply.is_unavailable else reply

    reply: Reply = await until(attempt, f"{method} {path} at {node}")
    assert reply.status in {200, 201}, reply
    return reply
