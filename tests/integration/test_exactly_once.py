"""Requests that are repeated with their Idempotency-Key after faults.

Repeats go to another node, and the whole response is compared with the first one.
"""

from __future__ import annotations

import asyncio

import pytest

from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster, Reply
from tests.sessions import UNKNOWN

pytestmark = pytest.mark.asyncio(loop_scope="module")

SNAPSHOT_ENTRIES = 40
SETTINGS = {"snapshot_entries": SNAPSHOT_ENTRIES}


class Scenario:
    """Requests with keys and their first responses: put, acquire, release, and a refusal."""

    def __init__(self, cluster: Cluster, name: str):
        self.firsts: list[Reply] = []
        self._cluster = cluster
        self._name = name
        self._asked: list[tuple[str, dict[str, object]]] = []

    async def begin(self, node: str) -> None:
        """Send all requests to a node."""
        name, path = self._name, f"/v1/locks/{self._name}"
        await self._ask(node, f"/v1/tubes/{name}/jobs", {"body": "a"})
        session = await self._cluster.open_session(node)
        granted = await self._ask(node, f"{path}/acquire", {"session": session})
        held = {"session": session, "token": granted.body["token"]}
        await self._ask(node, f"{path}/release", held)
        other = await self._cluster.open_session(node)
        await self._ask(node, f"{path}/acquire", {"session": other})
        await self._ask(node, f"{path}/acquire", {"session": session})
        codes = [reply.code for reply in self.firsts]
        assert codes == [None, None, None, None, "lock_held"], self.firsts

    async def again(self, node: str) -> None:
        """Repeat the requests in reverse order. The refused one is a new attempt, and the first grant has ended."""
        for number in reversed(range(len(self._asked))):
            path, body = self._asked[number]
            reply = await self._cluster.ask(node, "POST", path, body, key=self._key(number))
            first = self.firsts[number]
            if number == 1:
                assert (reply.code, reply.body["token"]) == ("grant_ended", first.body["token"]), (
                    reply
                )
                continue
            assert (reply.status, reply.code) == (first.status, first.code), (reply, first)
            assert first.code or reply.body == first.body, (reply, first)

    async def other_bodies(self, node: str) -> None:
        """Use the same keys for other requests, which are refused."""
        for number, (path, body) in enumerate(self._asked):
            other = body | ({"body": "b"} if "body" in body else {"session": UNKNOWN})
            reply = await self._cluster.ask(node, "POST", path, other, key=self._key(number))
            assert (reply.status, reply.code) == (422, "idempotency_key_reused"), reply
            assert (reply.body["definite"], reply.body["retryable"]) == (True, False)

    async def _ask(self, node: str, path: str, body: dict[str, object]) -> Reply:
        key = self._key(len(self._asked))
        self._asked.append((path, body))
        self.firsts.append(await self._cluster.ask(node, "POST", path, body, key=key))
        return self.firsts[-1]

    def _key(self, number: int) -> str:
        return f"{self._name}-{number}"


async def fill(cluster: Cluster, node: str) -> None:
    """Write until all nodes have a snapshot with everything before."""
    position = (await cluster.see(node)).applied
    session = await cluster.open_session(node)

    async def is_compacted() -> bool:
        # One after the other, so that each has its own entry.
        token = await cluster.granted(node, "filling", session)
        await cluster.released(node, "filling", session, token)
        return all(cluster.snapshot_index(name) > position for name in cluster.running)

    await until(is_compacted, f"snapshots behind {position}")


async def test_repeats_after_the_leader_was_killed(
    cluster: Cluster,
) -> None:
    """And again after another node was killed."""
    leader, (asked, other) = await cluster.roles()
    by_leader, by_follower = Scenario(cluster, "by-leader"), Scenario(cluster, "by-follower")
    await by_leader.begin(leader)
    await by_follower.begin(asked)
    await cluster.kill(leader)
    for node in (asked, other):
        await by_leader.again(node)
        await by_follower.again(node)
    await by_leader.other_bodies(other)
    await cluster.start(leader)
    await cluster.until_ready()
    await cluster.kill(asked)
    await by_follower.again(leader)
    await by_follower.other_bodies(leader)


async def test_repeats_after_all_nodes_were_killed(
    cluster: Cluster,
) -> None:
    """The responses are part of snapshots."""
    scenario = Scenario(cluster, "from-snapshots")
    await scenario.begin("n1")
    await fill(cluster, "n2")
    await cluster.kill(*NAMES)
    await cluster.start()
    await cluster.until_ready()
    for node in NAMES:
        await scenario.again(node)
    await scenario.other_bodies("n3")


async def test_repeats_at_a_node_that_loaded_a_snapshot(cluster: Cluster) -> None:
    """It was down when the requests were executed."""
    _, (away, other) = await cluster.roles()
    await cluster.kill(away)
    scenario = Scenario(cluster, "away")
    await scenario.begin(other)
    await fill(cluster, other)
    await cluster.start(away)
    await cluster.until_ready()
    await scenario.again(away)
    await scenario.other_bodies(away)
    await cluster.agree()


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
