"""Killed and paused nodes: no acknowledged write is lost, and locks are exclusive."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc.events import Event
from coterie.client.rpc.requests import path_of
from jepsen.progress import until
from tests.integration.cluster import Cluster
from tests.integration.crowds import Watcher, places, streams
from tests.integration.load import Load
from tests.integration.stale_reads import hold, leave

pytestmark = pytest.mark.asyncio(loop_scope="module")

# Small, so that logs are compacted frequently.
SNAPSHOT_ENTRIES = 100
SETTINGS = {"snapshot_entries": SNAPSHOT_ENTRIES}
EXIT_DATA = 65


async def test_kill_the_leader(cluster: Cluster) -> None:
    """While 32 clients use locks."""
    async with Load(cluster, clients=32, locks=8) as load:
        victim = await cluster.leader()
        await cluster.kill(victim)
        await load.grow(64)
        await cluster.start(victim)
        await load.grow(64)


@pytest.mark.long
async def test_a_paused_leader_does_not_use_an_old_grant(
    cluster: Cluster,
) -> None:
    """It is paused until there is another leader and the lock has another holder.

    Then it receives requests with the old grant.

    This does not test reads, because a node steps down after such a pause. test_partitions.py does.
    """
    lock = "frozen"
    old, others = await cluster.roles()
    sessions = [await cluster.open_session(name) for name in others]
    holds = [await hold(cluster, old, lock, sessions[0])]
    lines = [await cluster.line(old) for _ in range(2)]
    cluster.pause(old)
    new = await cluster.leader(*others)
    await leave(cluster, new, holds[0])
    holds.append(await hold(cluster, new, lock, sessions[1]))
    # The kernel accepts these requests, and the node reads them when it is resumed.
    path, stale = f"/v1/locks/{lock}", {"session": sessions[0], "token": holds[0].token}
    await lines[0].ask("POST", f"{path}/release", stale)
    await lines[1].ask("POST", f"{path}/check", {"token": holds[0].token})
    cluster.resume(old)
    release, check = [await line.answer() for line in lines]
    assert release.code in {"stale_token", "no_leader"}, release
    expected = {"valid": False, "current_token": holds[1].token}
    assert check.body == expected or check.code == "no_leader", check

    await cluster.agree()
    assert await cluster.holders(old, lock) == [(sessions[1], holds[1].token)]


@pytest.mark.long
async def test_a_session_expires_after_its_leader_was_killed(cluster: Cluster) -> None:
    """The next waiter gets the lock, but not before the end of the TTL.

    An election may extend the life of the session by any time.
    """
    lock, ttl_s = "ttl", 2.0
    leader, (near, other) = await cluster.roles()
    gone = await cluster.open_session(near, ttl=f"{ttl_s:g}s")
    waiter = await cluster.open_session(other)
    token = await cluster.granted(near, lock, gone)
    wait = asyncio.create_task(cluster.acquire(other, lock, waiter, wait="5m"))
    renewed = await cluster.ask(
        near, "POST", path_of("sessions", gone, "keepalive"), {"session": gone}
    )
    assert renewed.status == 200, renewed
    await cluster.kill(leader)
    granted = await wait
    assert (granted.status, granted.body["session"]) == (200, waiter), granted
    assert granted.body["token"] > token
    assert granted.responded_s - renewed.sent_s >= ttl_s
    late = await cluster.ask(
        near, "POST", path_of("sessions", gone, "keepalive"), {"session": gone}
    )
    assert (late.status, late.code) == (410, "session_expired"), late


@pytest.mark.long
async def test_a_node_that_loaded_a_snapshot_reports_lost_events(
    cluster: Cluster,
) -> None:
    """Another node still has these events. Both have the same new ones."""
    lock, prefix = "resumed", "/locks/resumed"
    _, (stays, restarts) = await cluster.roles()
    session = await cluster.open_session(stays)

    async def cycles(count: int) -> list[int]:
        tokens = []
        for _ in range(count):
            tokens.append(await cluster.granted(stays, lock, session))
            await cluster.released(stays, lock, session, tokens[-1])
        return tokens

    url = cluster.members[restarts].url
    async with streams() as http, Watcher(http, url, prefix) as watcher:
        first = await cycles(3)
        await watcher.until_received(first[-1])
        left_at = watcher.last_id
    missed = await cycles(SNAPSHOT_ENTRIES)
    await cluster.agree()

    async def is_behind() -> bool:
        return cluster.snapshot_index(restarts) > left_at

    await until(is_behind, f"a snapshot of {restarts} behind {left_at}")
    await cluster.kill(restarts)
    await cluster.start(restarts)
    await cluster.until_ready(restarts)
    await cluster.agree()
    # Only now, because the leader may have sent a newer one.
    newest = cluster.snapshot_index(restarts)

    async with (
        streams() as http,
        Watcher(http, cluster.members[stays].url, prefix, left_at) as whole,
        Watcher(http, url, prefix, left_at) as torn,
        Watcher(http, url, prefix, newest) as late,
    ):
        last = await cycles(2)
        for watcher in (whole, torn, late):
            await watcher.until_received(last[-1])
    lost, *rest = torn.received
    assert (lost["event"], lost["lost_after"]) == ("resync", left_at)
    assert lost["from"] >= newest
    assert all(event["index"] > lost["from"] for event in rest)
    assert torn.granted == last
    assert whole.granted == [*missed, *last]
    assert "resync" not in {event["event"] for event in (*whole.received, *late.received)}
    assert places(late.received) == [place for place in places(whole.received) if place[0] > newest]
    # The SDK tries the other node before it reports a loss.
    granted = []
    async with (
        AsyncClient([url, cluster.members[stays].url]) as client,
        aclosing(client.watch(prefix, after=left_at)) as events,
    ):
        async for event in events:
            assert isinstance(event, Event)
            if event.what == "granted":
                granted.append(event.token)
            if event.token == last[-1]:
                break
    assert granted == [*missed, *last]


@pytest.mark.long
async def test_a_flipped_bit_in_a_journal_is_detected(
    cluster: Cluster,
) -> None:
    """The node reports the file, and exits with 65. After the repair, it starts."""
    _, (victim, other) = await cluster.roles()
    session = await cluster.open_session(other)
    token = await cluster.granted(other, "flipped", session)
    await cluster.agree()
    await cluster.kill(victim)
    segment = max((cluster.folder / victim).glob("journal-*.seg"))
    place = _flip(segment)
    lines_before = len(cluster.lines[victim])
    await cluster.start(victim)
    assert await cluster.ended(victim) == EXIT_DATA
    text = "\n".join(cluster.lines[victim][lines_before:])
    assert "cannot start" in text
    assert segment.name in text
    assert "replace this node" in text

    await cluster.released(other, "flipped", session, token)
    again = await cluster.granted(other, "flipped", session)
    _flip(segment, place)
    await cluster.start(victim)
    await cluster.agree()
    assert await cluster.holders(victim, "flipped") == [(session, again)]


def _flip(file: Path, place: int | None = None) -> int:
    """Flip a bit in the middle of a file, or at this offset; return the offset."""
    with file.open("r+b") as content:
        data = content.read()
        # The preallocated space after the data is zero.
        at = len(data.rstrip(b"\0")) // 2 if place is None else place
        content.seek(at)
        content.write(bytes([data[at] ^ 0x10]))
    return at
