"""Partitions in one or both directions, slow connections, and lost data.

All connections between nodes pass through toxiproxy. Without it, these tests are skipped; with
CI=true, they fail. `make check` runs one more partition, in test_short_partition.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from coterie.client.rpc.requests import path_of
from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster, Reply, started
from tests.integration.load import Load
from tests.integration.stale_reads import Reads, hold, leave
from tests.integration.toxiproxy import Server

pytestmark = pytest.mark.asyncio(loop_scope="module")

SNAPSHOT_ENTRIES = 200
SETTINGS = {
    "snapshot_entries": SNAPSHOT_ENTRIES,
    # Elections after 2 to 4.1 s: only the faults of a test cause them, and a busy machine does not.
    "round_trip_ms": 400,
    # Long enough for a node to notice that it has no leader.
    "request_timeout_ms": "13s",
}
# A node without a leader requests votes at least twice in this time.
CANDIDATE_S = 8.2


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(
    tmp_path_factory: pytest.TempPathFactory, toxiproxy_server: Server
) -> AsyncIterator[Cluster]:
    """Return the cluster of this module."""
    folder = tmp_path_factory.mktemp("partitions")
    async with started(folder, server=toxiproxy_server, **SETTINGS) as cluster:
        yield cluster


async def test_a_leader_without_peers_returns_no_stale_data(
    cluster: Cluster,
) -> None:
    """All its packets are lost, and the lock gets another holder.

    Until the old leader notices, reads wait; then it refuses reads and writes. Definite refusals
    have no effect.
    """
    lock = "alone"
    old, others = await cluster.roles()
    first, second, third = [await cluster.open_session(name) for name in NAMES]
    holds = [await hold(cluster, old, lock, first)]
    async with Reads(cluster, old, lock) as reads:
        await reads.until(lambda reply: reply.status == 200)
        await cluster.network.silence(*cluster.links_of(old))
        # It may be in the log of the old leader, so the refusal must not be definite.
        key = f"{lock}/caught"
        caught = asyncio.create_task(cluster.acquire(old, f"{lock}/caught", third, key=key))
        new = await cluster.leader(*others)
        await leave(cluster, new, holds[0])
        holds.append(await hold(cluster, new, lock, second))
        refusal = await reads.until(lambda reply: reply.status == 503)
        assert _is_no_leader(refusal)
        assert "Retry-After" in refusal.headers
        late = await cluster.acquire(old, f"{lock}/late", third, key=f"{lock}/late")
        assert _is_no_leader(late)
        assert late.body["definite"] is True
        early = await caught
        assert early.is_unavailable
        assert early.body["definite"] is False
        stale = await cluster.get(old, path_of("locks", lock) + "?consistency=stale")
        assert _holders(stale) == [(first, holds[0].token)]
        assert int(stale.headers["Coterie-Stale-Ms"]) > 0
        assert (await cluster.get(old, "/readyz")).status == 503
        await cluster.network.repair_all()
        await reads.until(lambda reply: reply.status == 200)
    reads.check(holds)

    # Repeat the indefinite requests at any node. The definite ones had no effect.
    again = await cluster.acquire(new, f"{lock}/caught", third, key=key)
    assert again.status == 200, again
    assert await cluster.holders(old, f"{lock}/caught") == [(third, again.body["token"])]
    assert await cluster.holders(old, f"{lock}/late") == []
    assert again.body["token"] > holds[1].token
    await cluster.agree()


async def test_a_leader_that_receives_nothing_steps_down(cluster: Cluster) -> None:
    """Although the others receive its heartbeats."""
    lock = "deaf"
    old, others = await cluster.roles()
    first, second = [await cluster.open_session(name) for name in others]
    holds = [await hold(cluster, old, lock, first)]
    async with Reads(cluster, old, lock) as reads:
        await reads.until(lambda reply: reply.status == 200)
        for other in others:
            await cluster.cut(other, old)
        new = await cluster.leader(*others, other_than=old)
        await leave(cluster, new, holds[0])
        holds.append(await hold(cluster, new, lock, second))
        await reads.until(lambda reply: reply.is_unavailable)
        await cluster.network.repair_all()
        await reads.until(lambda reply: reply.status == 200)
    reads.check(holds)
    await cluster.agree()


async def test_a_disconnected_follower_does_not_depose_the_leader(cluster: Cluster) -> None:
    """It cannot start a new term alone, and its return has no effect."""
    leader, (away, other) = await cluster.roles()
    before = await cluster.see(leader)
    await cluster.network.cut(*cluster.links_of(away))

    async def is_lost() -> bool:
        return (await cluster.see(away)).leader is None

    await until(is_lost, f"{away} without a leader")
    session = await cluster.open_session(other)
    for name in (f"away/{number}" for number in range(20)):
        await cluster.granted(other, name, session)
    await asyncio.sleep(CANDIDATE_S)
    reply = await cluster.get(away, path_of("sessions", session))
    assert _is_no_leader(reply)
    assert (await cluster.see(away)).term == before.term
    await cluster.network.repair_all()
    after = await cluster.agree()
    assert (after.leader, after.term) == (leader, before.term)


async def test_writes_in_a_minority(cluster: Cluster) -> None:
    """A disconnected follower refuses writes as retryable.

    Definite refusals have no effect, and repeats take effect once.
    """
    lock = "minority"
    _, (minority, other) = await cluster.roles()
    session = await cluster.open_session(minority)
    await cluster.network.silence(*cluster.links_of(minority))
    names = [f"{lock}/{number}" for number in range(8)]
    # Immediately, while it still knows a leader.
    asked = [cluster.acquire(minority, name, session, key=name) for name in names[:4]]
    replies = list(await asyncio.gather(*asked))
    # And after it has noticed.
    asked = [cluster.acquire(minority, name, session, key=name) for name in names[4:]]
    replies += await asyncio.gather(*asked)
    for reply in replies:
        assert reply.is_unavailable, reply
    assert all(_is_no_leader(reply) and reply.body["definite"] for reply in replies[4:]), replies
    await cluster.network.repair_all()
    await cluster.agree()
    for name, reply in zip(names, replies, strict=True):
        held = await cluster.holders(other, name)
        assert not held or not reply.body["definite"], (reply, held)
        again = await cluster.acquire(other, name, session, key=name)
        assert again.status == 200, again
        assert not held or held == [(session, again.body["token"])]
    await cluster.agree()


@pytest.mark.parametrize("way", ["to the leader", "from the leader"])
async def test_a_follower_with_one_blocked_direction(cluster: Cluster, way: str) -> None:
    """The others continue.

    If it can only receive, it applies all entries. If it can only send, it does not disturb the
    others.
    """
    lock = f"one way {way}"
    leader, (half, other) = await cluster.roles()
    before = await cluster.see(leader)
    pair = (half, leader) if way == "to the leader" else (leader, half)
    await cluster.cut(*pair)
    session = await cluster.open_session(leader)
    # Without new entries, its log is current, but it must not get any votes.
    reply = await cluster.acquire(half, f"{lock}/{session}", session, key=session)
    assert reply.is_unavailable, reply
    await asyncio.sleep(CANDIDATE_S)
    async with Load(cluster, clients=4, locks=2, asked=(leader, other)) as load:
        await load.grow(20)
        after = await cluster.see(leader)
        await cluster.network.repair_all()
    again = await cluster.acquire(other, f"{lock}/{session}", session, key=session)
    assert again.status == 200, again
    assert (after.leader, after.term) == (leader, before.term)


async def test_a_bridge_does_not_depose_the_leader(cluster: Cluster) -> None:
    """Leader and a follower are disconnected, and the third node is connected to both."""
    leader, (apart, bridge) = await cluster.roles()
    before = await cluster.see(leader)
    await cluster.cut(leader, apart)
    await cluster.cut(apart, leader)
    # It requests votes with a current log, but the third node has a leader.
    reply = await cluster.get(apart, "/v1/locks/anything")
    assert reply.is_unavailable, reply
    await asyncio.sleep(CANDIDATE_S)
    async with Load(cluster, clients=4, locks=2, asked=(leader, bridge)) as load:
        await load.grow(20)
        after = await cluster.see(leader)
        await cluster.network.repair_all()
    assert (after.leader, after.term) == (leader, before.term)


async def test_a_ring_of_blocked_directions_has_no_leader(cluster: Cluster) -> None:
    """Each node receives from one node, and sends to the other one. No node has a majority."""
    lock = "ring"
    session = await cluster.open_session("n1")
    held = await hold(cluster, "n1", lock, session)
    for source, target in (("n1", "n2"), ("n2", "n3"), ("n3", "n1")):
        await cluster.cut(source, target)

    async def is_leaderless() -> bool:
        states = [await cluster.see(name) for name in NAMES]
        return all(state.leader != state.node for state in states)

    await until(is_leaderless, "no leader")
    asked = [cluster.acquire(name, f"{lock}/{name}", session, key=f"ring-{name}") for name in NAMES]
    reads = [cluster.get(name, path_of("locks", lock)) for name in NAMES]
    for reply in await asyncio.gather(*asked, *reads):
        assert reply.is_unavailable, reply
    await cluster.network.repair_all()
    await cluster.leader()
    for name in NAMES:
        assert await cluster.holders(name, lock) == [(session, held.token)]
        reply = await cluster.acquire(name, f"{lock}/{name}", session, key=f"ring-{name}")
        assert reply.status == 200, reply
    await cluster.agree()


async def test_a_lost_response_is_repeated_by_another_node(
    cluster: Cluster, toxiproxy_server: Server
) -> None:
    """The request has taken effect once."""
    lock = "lost"
    _, (near, other) = await cluster.roles()
    session = await cluster.open_session(other)
    link = toxiproxy_server.link("client of a follower", cluster.members[near].http)
    link.silence("downstream")
    body, path = {"session": session}, path_of("locks", lock, "acquire")
    url = f"http://{link.address[0]}:{link.address[1]}"
    lost = asyncio.create_task(cluster.ask(near, "POST", path, body, key=lock, url=url))

    async def is_held() -> list[tuple[str, int]]:
        return await cluster.holders(other, lock)

    [(holder, token)] = await until(is_held, f"{lock} held")
    again = await cluster.ask(other, "POST", path, body, key=lock)
    assert (again.status, again.body["session"], again.body["token"]) == (200, holder, token)
    lost.cancel()
    [outcome] = await asyncio.gather(lost, return_exceptions=True)
    assert not isinstance(outcome, Reply), outcome


async def test_slow_connections(cluster: Cluster) -> None:
    """With delays of 30 to 70 ms in each direction."""
    links = cluster.network.peers.values()
    for stream in ("upstream", "downstream"):
        await cluster.network.add_toxic("latency", *links, stream=stream, latency=50, jitter=20)
    async with Load(cluster, clients=6, locks=3) as load:
        await load.grow(12)
        await cluster.network.repair_all()


async def test_a_snapshot_over_a_slow_connection(cluster: Cluster) -> None:
    """The follower needs entries that were compacted.

    The transfer takes a second in many chunks, while the leader serves requests and compacts its
    log.
    """
    leader, (behind, other) = await cluster.roles()
    await cluster.network.cut(*cluster.links_of(behind))
    missed = (await cluster.see(behind)).applied
    meta = {"filling": "x" * 4_000}
    for _ in range(10):
        opened = await asyncio.gather(
            *(
                cluster.ask(other, "POST", "/v1/sessions", {"ttl": "1h", "meta": meta})
                for _ in range(15)
            )
        )
        assert all(reply.status == 201 for reply in opened)
    async with Load(cluster, clients=4, locks=4, asked=(leader, other)) as load:

        async def compacted() -> bool:
            return all(cluster.snapshot_index(name) > missed + 2 for name in (leader, other))

        await until(compacted, "logs without what the follower missed")
        await cluster.network.repair_all()
        links = [cluster.network.peers[source, behind] for source in (leader, other)]
        # KB/s: about a second for the data of the sessions.
        await cluster.network.add_toxic("bandwidth", *links, stream="upstream", rate=500)

        async def caught_up() -> bool:
            return (await cluster.see(behind)).applied > missed + 2

        await until(caught_up, f"{behind} with a snapshot")
        await load.grow(10)
        await cluster.network.repair_all()
    # This is the received snapshot, because the follower lacked its first entries.
    assert cluster.snapshot_index(behind) > missed + 2


def _is_no_leader(reply: Reply) -> bool:
    return (reply.status, reply.code, reply.body["retryable"]) == (503, "no_leader", True)


def _holders(reply: Reply) -> list[tuple[str, int]]:
    return [(holder["session"], holder["token"]) for holder in reply.body["holders"]]
