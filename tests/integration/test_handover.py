"""Leadership transfers on request and on SIGTERM, which interrupt no requests."""

from __future__ import annotations

import asyncio
import signal

import pytest

from jepsen.progress import until
from tests.cli.running import finish
from tests.integration.cluster import NAMES, Cluster
from tests.integration.load import Load, Traffic

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_transfer_leadership_under_load(cluster: Cluster) -> None:
    """To each node. No request fails, unless it can be repeated."""
    async with Traffic(cluster) as traffic:
        for asked, target in [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n3")]:
            await traffic.grow(12)
            await handed_over(cluster, asked, target)
        await traffic.grow(12)
    await cluster.agree()


async def test_transfer_to_an_unknown_node(cluster: Cluster) -> None:
    """404 lists the nodes. The leader itself is a valid target."""
    before = await cluster.leader()
    reply = await cluster.ask("n1", "POST", "/v1/cluster/transfer", {"to": "n9"})
    assert (reply.status, reply.code) == (404, "node_not_found"), reply
    assert reply.body["nodes"] == list(NAMES)
    reply = await cluster.ask("n1", "POST", "/v1/cluster/transfer", {"to": before})
    assert (reply.status, reply.body["leader"]) == (200, before), reply


async def test_transfer_to_a_dead_node(cluster: Cluster) -> None:
    """The refusal is retryable. Without a target, the other follower becomes the leader."""
    _, (dead, other) = await cluster.roles()
    await cluster.kill(dead)
    leader = await cluster.leader(*cluster.running)

    async def is_refused() -> bool:
        reply = await cluster.ask(leader, "POST", "/v1/cluster/transfer", {"to": dead})
        # The leader may not have noticed yet, and then waits for the node.
        assert reply.status == 409, reply
        assert reply.body["retryable"] is True
        return reply.code == "no_candidate"

    await until(is_refused, "no candidate")
    reply = await cluster.ask(other, "POST", "/v1/cluster/transfer", {})
    assert reply.status in {200, 409}, reply
    await cluster.leader(*cluster.running)


async def test_sigterm_of_the_leader(cluster: Cluster) -> None:
    """It transfers leadership, completes its requests, and exits with 0."""
    async with Load(cluster, clients=9, locks=3) as load:
        for _ in range(2):
            leader = await cluster.leader()
            await load.grow(9)
            cluster.signal(leader, signal.SIGTERM)
            assert await cluster.ended(leader) == 0
            text = "\n".join(cluster.lines[leader][-3:])
            assert '"stopped"' in text
            await load.grow(18)
            await cluster.start(leader)
            await cluster.until_ready(leader)


async def test_sigterm_ends_waiting_requests(cluster: Cluster) -> None:
    """They leave the queue, with a definite refusal that suggests another node."""
    lock = "stopping"
    _, (stopping, other) = await cluster.roles()
    holder, waiter = [await cluster.open_session(other) for _ in range(2)]
    token = await cluster.granted(other, lock, holder)
    wait = asyncio.create_task(cluster.acquire(stopping, lock, waiter, key=lock, wait="5m"))
    await cluster.until_queued(other, lock, waiter)
    cluster.signal(stopping, signal.SIGTERM)
    reply = await wait
    assert (reply.status, reply.code) == (503, "shutting_down"), reply
    assert (reply.body["retryable"], reply.body["definite"]) == (True, True)
    assert await cluster.waiters(other, lock) == []
    assert await cluster.ended(stopping) == 0
    again = asyncio.create_task(cluster.acquire(other, lock, waiter, key=lock, wait="5m"))
    await cluster.until_queued(other, lock, waiter)
    await cluster.released(other, lock, holder, token)
    assert (await again).body["session"] == waiter


async def test_the_transfer_command(cluster: Cluster) -> None:
    """With and without a target."""
    leader, (target, _) = await cluster.roles()
    given = ("transfer", "--endpoints", ",".join(cluster.endpoints))
    code, out, err = await finish(*given, "--to", target)
    assert (code, out, err) == (0, f"new leader: {target}\n", "")
    assert await cluster.leader(other_than=leader) == target
    code, out, err = await finish(*given)
    assert (code, err) == (0, "")
    assert await cluster.leader(other_than=target) in out


async def handed_over(cluster: Cluster, asked: str, target: str) -> None:
    """Repeat a transfer until it succeeds, because it can time out on a slow machine."""

    async def is_done() -> bool:
        reply = await cluster.ask(asked, "POST", "/v1/cluster/transfer", {"to": target})
        if reply.status == 200:
            assert await cluster.leader() == target
            return True
        assert reply.body["retryable"] is True, reply
        return False

    await until(is_done, f"{target} leads")
