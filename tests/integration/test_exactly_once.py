"""Waiting requests that are repeated at another node with their Idempotency-Key.

The workload `exactly-once` of `jepsen-style` repeats all other requests, under random faults.
"""

from __future__ import annotations

import asyncio

import pytest

from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_concurrent_repeats_are_one_request(cluster: Cluster) -> None:
    """Twenty copies through all nodes: one grant."""
    session = await cluster.open_session("n1")
    copies = [
        cluster.acquire(NAMES[number % 3], "copies", session, key="copies-acquire")
        for number in range(20)
    ]
    granted = await asyncio.gather(*copies)
    assert {reply.status for reply in granted} == {200}
    [token] = {reply.body["token"] for reply in granted}
    assert await cluster.holders("n1", "copies") == [(session, token)]


async def test_a_repeat_joins_the_wait_of_the_first_request(cluster: Cluster) -> None:
    """At another node. There is one queue entry, and both get the same grant."""
    lock = "joined"
    holder, waiter, behind = [await cluster.open_session(name) for name in NAMES]
    token = await cluster.granted("n1", lock, holder)
    waits = [asyncio.create_task(cluster.acquire("n2", lock, waiter, key=lock, wait="60s"))]
    await cluster.until_queued("n1", lock, waiter)
    waits.append(asyncio.create_task(cluster.acquire("n3", lock, behind, wait="60s")))
    await cluster.until_queued("n1", lock, waiter, behind)
    waits.append(asyncio.create_task(cluster.acquire("n3", lock, waiter, key=lock, wait="60s")))
    await until_parked(cluster, "n3", 2)
    await cluster.until_queued("n1", lock, waiter, behind)
    await cluster.released("n1", lock, holder, token)
    first, again = await waits[0], await waits[2]
    assert first.status == 200, first
    assert (again.status, again.body) == (first.status, first.body)
    await cluster.released("n3", lock, waiter, first.body["token"])
    last = await waits[1]
    assert (last.status, last.body["session"]) == (200, behind)
    assert last.body["token"] > first.body["token"] > token


async def test_a_wait_survives_the_death_of_its_node(cluster: Cluster) -> None:
    """The client repeats its request at another node, and keeps its position in the queue."""
    lock = "outlived"
    _, (first, second) = await cluster.roles()
    holder, waiter, behind = [await cluster.open_session(second) for _ in range(3)]
    token = await cluster.granted(second, lock, holder)
    lost = asyncio.create_task(cluster.acquire(first, lock, waiter, key=lock, wait="5m"))
    await cluster.until_queued(second, lock, waiter)
    later = asyncio.create_task(cluster.acquire(second, lock, behind, wait="5m"))
    await cluster.until_queued(second, lock, waiter, behind)
    await cluster.kill(first)
    [outcome] = await asyncio.gather(lost, return_exceptions=True)
    assert isinstance(outcome, Exception), outcome
    again = asyncio.create_task(cluster.acquire(second, lock, waiter, key=lock, wait="5m"))
    await until_parked(cluster, second, 2)
    # The first request after a restart ends the waits of the previous process.
    await cluster.start(first)
    await cluster.until_ready(first)
    await cluster.open_session(first)
    await cluster.until_queued(second, lock, waiter, behind)
    await cluster.released(second, lock, holder, token)
    granted = await again
    assert (granted.status, granted.body["session"]) == (200, waiter), granted
    await cluster.released(first, lock, waiter, granted.body["token"])
    assert (await later).body["session"] == behind


async def test_a_wait_survives_the_death_of_the_leader(cluster: Cluster) -> None:
    """The request waits at a follower, and need not be repeated."""
    lock = "next-leader"
    leader, (near, other) = await cluster.roles()
    holder, waiter = [await cluster.open_session(near) for _ in range(2)]
    token = await cluster.granted(near, lock, holder)
    wait = asyncio.create_task(cluster.acquire(near, lock, waiter, wait="5m"))
    await cluster.until_queued(near, lock, waiter)
    await cluster.kill(leader)
    await cluster.leader(near, other)
    assert not wait.done()
    await cluster.released(other, lock, holder, token)
    granted = await wait
    assert (granted.status, granted.body["session"]) == (200, waiter), granted
    assert granted.body["token"] > token


async def test_a_disconnected_client_leaves_the_queue(cluster: Cluster) -> None:
    """At the leader and at a follower. The request can be repeated."""
    lock = "hung-up"
    leader, (near, other) = await cluster.roles()
    holder, gone, gone_too, last = [await cluster.open_session(near) for _ in range(4)]
    token = await cluster.granted(near, lock, holder)
    waits = []
    queue: list[str] = []
    for node, session in ((leader, gone), (near, gone_too), (other, last)):
        acquire = cluster.acquire(node, lock, session, key=session, wait="5m")
        waits.append(asyncio.create_task(acquire))
        queue.append(session)
        await cluster.until_queued(near, lock, *queue)
    waits[0].cancel()
    await cluster.until_queued(near, lock, gone_too, last)
    waits[1].cancel()
    await cluster.until_queued(near, lock, last)
    await cluster.released(near, lock, holder, token)
    granted = await waits[2]
    assert (granted.status, granted.body["session"]) == (200, last), granted
    repeat = asyncio.create_task(cluster.acquire(near, lock, gone, key=gone, wait="5m"))
    await cluster.until_queued(near, lock, gone)
    await cluster.released(near, lock, last, granted.body["token"])
    assert (await repeat).body["session"] == gone


async def until_parked(cluster: Cluster, node: str, count: int) -> None:
    """Wait until this number of requests waits at a node."""

    async def is_so() -> bool:
        return (await cluster.figures(node))["coterie_requests_parked"] == count

    await until(is_so, f"{count} requests parked at {node}")
