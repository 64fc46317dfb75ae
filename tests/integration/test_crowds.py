"""Many clients at once: watchers, expiring sessions, and requests above the limits."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from coterie.client.rpc.requests import path_of
from jepsen.progress import progress, until
from tests.integration.cluster import NAMES, Cluster, Line, Reply, started
from tests.integration.crowds import (
    AGAIN_S,
    Watcher,
    descriptors,
    many_files,
    places,
    settled,
    streams,
    until_freed,
)
from tests.integration.load import Traffic
from tests.sessions import Session
from tests.walks import scaled

pytestmark = pytest.mark.asyncio(loop_scope="module")

# The maximum number of watchers. Some get all events, some read nothing, and the others watch one
# lock.
WATCHERS = 1_000
LOUD, DEAD = 20, 100
QUIET = WATCHERS - LOUD - DEAD
ASKED_AT_A_TIME = 32
TOGETHER = 500

# A low limit, so that a test can send ten times as many requests.
REQUESTS_MAX = 64

EXPIRING = scaled(5_000)
EXPIRING_TTL_S = 10.0
SURVIVORS_TTL_S = 10.0
RENEWED_AT_A_TIME = 1_000


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Return the cluster of this module."""
    folder = tmp_path_factory.mktemp("crowds")
    with many_files():
        async with started(folder, requests_max=REQUESTS_MAX) as cluster:
            yield cluster


@pytest.mark.floods
async def test_many_watchers(
    cluster: Cluster,
) -> None:
    """A tenth of them never reads.

    The others get all matching events once and in order. One more is refused, and other clients are
    served.
    """
    node, prefix = "n1", "/locks/house-"
    url, before = cluster.members[node].url, {node: descriptors(cluster, node)}
    quiet = [f"house-quiet-{number:04}" for number in range(QUIET)]
    names = [*quiet, *(f"house-loud-{number:04}" for number in range(LOUD))]
    async with (
        streams() as http,
        contextlib.AsyncExitStack() as resources,
        Traffic(cluster) as traffic,
    ):
        for _ in range(DEAD):
            await _open_unread_stream(cluster, node, prefix, resources)
        everything = [Watcher(http, url, prefix) for _ in range(LOUD)]
        one_lock = [Watcher(http, url, f"/locks/{name}") for name in quiet]
        few = asyncio.Semaphore(ASKED_AT_A_TIME)

        async def enters(watcher: Watcher) -> None:
            async with few:
                await resources.enter_async_context(watcher)

        await asyncio.gather(*map(enters, (*everything, *one_lock)))
        await _until_figure(cluster, node, "coterie_http_watchers", WATCHERS)

        async def is_sent_away() -> bool:
            refused = await cluster.get(node, f"/v1/watch?prefix={prefix}")
            return (refused.status, refused.code) == (503, "overloaded")

        await until(is_sent_away, "one more is sent away")
        await traffic.grow(6)

        for at in range(0, len(names), TOGETHER):
            some, other = names[at : at + TOGETHER], NAMES[at // TOGETHER % 3]
            session = await _opened(cluster, other)
            calls = [
                {"call": f"POST /v1/locks/{name}/acquire", "session": session} for name in some
            ]
            await _batch(cluster, other, calls)
            await settled(
                cluster, other, "POST", path_of("sessions", session, "close"), {"session": session}
            )
        response = await _events(cluster, node, prefix)
        assert len(response) == 2 * len(names)

        async def are_received() -> bool:
            for watcher in (*everything, *one_lock):
                watcher.check()
            return all(len(watcher.received) >= len(response) for watcher in everything) and all(
                len(watcher.received) >= 2 for watcher in one_lock
            )

        await until(are_received, f"{len(response)} events at {WATCHERS - DEAD} streams")
        for watcher in everything:
            assert places(watcher.received) == places(response)
        for name, watcher in zip(quiet, one_lock, strict=True):
            own = [event for event in response if event["path"] == f"/locks/{name}"]
            assert places(watcher.received) == places(own)
        await traffic.grow(6)
    await _until_figure(cluster, node, "coterie_http_watchers", 0)
    await until_freed(cluster, before)
    cluster.check_none_crashed()


async def test_requests_above_the_limit(
    cluster: Cluster,
) -> None:
    """Refused requests have no effect, granted ones have one, and no keepalive is refused."""
    session = await _opened(cluster, "n1")
    locks = [f"rush-{number:03}" for number in range(10 * REQUESTS_MAX)]
    lines = {lock: await cluster.line("n1") for lock in locks}
    keepalives = [await cluster.line("n1") for _ in range(REQUESTS_MAX)]
    # The node finds all requests at once when it is resumed.
    cluster.pause("n1")
    for number, (lock, line) in enumerate(lines.items()):
        await line.ask("POST", path_of("locks", lock, "acquire"), {"session": session})
        if number % 10 == 9:
            keepalive = keepalives[number // 10]
            await keepalive.ask(
                "POST", path_of("sessions", session, "keepalive"), {"session": session}
            )
    cluster.resume("n1")
    renewed = await asyncio.gather(*(line.answer() for line in keepalives))
    assert "overloaded" not in {reply.code for reply in renewed}
    replies = await asyncio.gather(*(line.answer() for line in lines.values()))
    few = asyncio.Semaphore(ASKED_AT_A_TIME)

    async def checked(lock: str, reply: Reply) -> bool:
        async with few:
            read = await settled(cluster, "n2", "GET", path_of("locks", lock))
        held = [(holder["session"], holder["token"]) for holder in read.body["holders"]]
        if reply.status == 200:
            assert held == [(session, reply.body["token"])]
        elif reply.body["definite"]:
            assert held == [], (lock, reply)
            assert reply.status == 503, reply
            assert "Retry-After" in reply.headers
        return reply.code == "overloaded"

    assert any(await asyncio.gather(*map(checked, locks, replies))), "no request was refused"
    await cluster.agree()


@pytest.mark.alone
async def test_many_sessions_expire_together(cluster: Cluster) -> None:
    """One of them holds a lock, for which some of them and others wait.

    The others get it in order, not before the end of the TTL, and their keepalives succeed.
    """
    async with Traffic(cluster) as traffic:
        await _end_at_once(cluster, "herd")
        await traffic.grow(6)
    await cluster.agree()
    cluster.check_none_crashed()


async def _end_at_once(cluster: Cluster, lock: str) -> None:
    agent, is_over = Agent(cluster), asyncio.Event()
    opens = [{"call": "POST /v1/sessions", "ttl": f"{SURVIVORS_TTL_S:g}s"}] * 60
    survivors = [Session.of(answer["session"]) for answer in await _batch(cluster, "n1", opens)]
    async with asyncio.TaskGroup() as group:
        for number, session in enumerate(survivors):
            group.create_task(agent.keep(NAMES[number % 3], session, is_over))
        renewing = group.create_task(agent.renew())
        while len(agent.sessions) < EXPIRING:
            opens = [{"call": "POST /v1/sessions", "ttl": f"{EXPIRING_TTL_S:g}s"}] * 500
            answers = await _batch(cluster, NAMES[len(agent.sessions) // 500 % 3], opens)
            agent.sessions += [Session.of(answer["session"]) for answer in answers]
        expiring = agent.sessions[: len(survivors) + 1]
        held = await settled(
            cluster, "n1", "POST", path_of("locks", lock, "acquire"), {"session": expiring[0]}
        )
        lines = []
        for number, pair in enumerate(zip(expiring[1:], survivors, strict=True)):
            for session in pair:
                line = await cluster.line(NAMES[number % 3])
                wanted = {"session": session, "wait": "10m"}
                await line.ask("POST", path_of("locks", lock, "acquire"), wanted)
                lines.append((session, line))

        async def are_queued() -> list[str] | None:
            read = await settled(cluster, "n2", "GET", path_of("locks", lock))
            queue = [waiter["session"] for waiter in read.body["waiters"]]
            progress.reached(lock, len(queue))
            return queue if len(queue) == len(lines) or agent.lost else None

        queue = await until(are_queued, f"{len(lines)} waiters")
        agent.is_over.set()
        await renewing
        replies = await asyncio.gather(*(_passed_on(cluster, lock, *each) for each in lines))
        is_over.set()
    assert agent.lost == []
    granted = sorted(
        (reply for reply in replies if reply.status == 200), key=lambda one: one.body["token"]
    )
    alive = set(survivors)
    assert [reply.body["session"] for reply in granted] == [one for one in queue if one in alive]
    assert granted[0].body["token"] > held.body["token"]
    assert granted[0].responded_s - agent.renewed_s >= EXPIRING_TTL_S
    assert {reply.code for reply in replies if reply.status != 200} == {"session_expired"}
    for name in NAMES:
        for session in (agent.sessions[0], agent.sessions[EXPIRING // 2], agent.sessions[-1]):
            reply = await settled(cluster, name, "GET", path_of("sessions", session))
            assert reply.code in {"session_expired", "session_not_found"}, reply
    read = await settled(cluster, "n3", "GET", path_of("locks", lock))
    assert read.body["holders"] == []


class Agent:
    """Renews many sessions together until it is stopped.

    Attributes:
        sessions: can be extended meanwhile.
        lost: sessions that expired nevertheless.
        renewed_s: when the last renewal of the first session was sent, by `time.monotonic`.
    """

    def __init__(self, cluster: Cluster):
        self.sessions: list[str] = []
        self.lost: list[str] = []
        self.renewed_s = 0.0
        self.is_over = asyncio.Event()
        self._cluster = cluster

    async def renew(self) -> None:
        """Run until stopped."""
        path = path_of("sessions", "keepalive")
        while not self.is_over.is_set():
            parts = [
                self.sessions[at : at + RENEWED_AT_A_TIME]
                for at in range(0, len(self.sessions), RENEWED_AT_A_TIME)
            ]
            replies = await asyncio.gather(
                *(
                    self._cluster.ask(NAMES[number % 3], "POST", path, {"sessions": part})
                    for number, part in enumerate(parts)
                )
            )
            for reply in replies:
                assert reply.status == 200 or reply.body["retryable"] is True, reply
                self.lost += reply.body.get("expired", [])
                progress.mark()
            if replies and replies[0].status == 200:
                self.renewed_s = replies[0].sent_s
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(EXPIRING_TTL_S / 10):
                    await self.is_over.wait()

    async def keep(self, node: str, session: str, is_over: asyncio.Event) -> None:
        """Renew a session repeatedly. It must not expire."""
        path, sent_s = path_of("sessions", session, "keepalive"), time.monotonic()
        while not is_over.is_set():
            reply = await self._cluster.ask(node, "POST", path, {"session": session})
            assert reply.sent_s - sent_s <= SURVIVORS_TTL_S / 2, "a keepalive took too long"
            assert reply.status == 200 or reply.body["retryable"] is True, reply
            sent_s = reply.sent_s
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.5):
                    await is_over.wait()


async def _passed_on(cluster: Cluster, lock: str, session: str, line: Line) -> Reply:
    """Wait for a lock, and release it immediately."""
    reply = await line.answer()
    progress.mark()
    if reply.status == 200:
        held = {"session": session, "token": reply.body["token"]}
        await settled(cluster, "n1", "POST", path_of("locks", lock, "release"), held)
    return reply


async def _opened(cluster: Cluster, node: str, *, ttl: str = "10m") -> str:
    """Open a session."""
    reply = await settled(cluster, node, "POST", path_of("sessions"), {"ttl": ttl})
    assert reply.status == 201, reply
    return Session.of(reply.body["session"])


async def _batch(cluster: Cluster, node: str, calls: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Run several commands in a batch, and return the responses, which must be successful."""
    reply = await settled(
        cluster, node, "POST", "/v1/batch", {"commands": calls}, has_key="ttl" not in calls[0]
    )
    assert reply.status == 200, reply
    answers = reply.body["answers"]
    assert all(answer["status"] < 300 for answer in answers), answers[0]
    return [answer["body"] for answer in answers]


async def _open_unread_stream(
    cluster: Cluster, node: str, prefix: str, stack: contextlib.AsyncExitStack
) -> None:
    """Open a stream, and read only its first message."""
    loop, head = asyncio.get_running_loop(), f"GET /v1/watch?prefix={prefix} HTTP/1.1\r\nHost: x"
    while True:
        line = stack.enter_context(socket.socket())
        # Before connecting, because the window size is negotiated then.
        line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        line.setblocking(False)
        await loop.sock_connect(line, tuple(cluster.members[node].http))
        await loop.sock_sendall(line, head.encode() + b"\r\n\r\n")
        if (await loop.sock_recv(line, 12)).endswith(b" 200"):
            return
        await asyncio.sleep(AGAIN_S)


async def _events(cluster: Cluster, node: str, prefix: str) -> list[dict[str, Any]]:
    """Return all events of a path, in pages."""
    found: list[dict[str, Any]] = []
    after = 0
    while True:
        page = f"/v1/events?prefix={prefix}&limit=1000&after={after}"
        reply = await settled(cluster, node, "GET", page)
        assert not reply.body["lost"], reply.body
        found += reply.body["events"]
        after = reply.body["next"]
        if not reply.body["more"]:
            return found


async def _until_figure(cluster: Cluster, node: str, figure: str, number: int) -> None:
    async def is_so() -> bool:
        found = int((await cluster.figures(node))[figure])
        progress.reached((figure, number), -abs(found - number))
        return found == number

    await until(is_so, f"{figure} of {node} at {number}")
