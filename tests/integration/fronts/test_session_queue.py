"""The session-queue front of a cluster: a room on three nodes, and a killed leader."""

from __future__ import annotations

import asyncio
import json

import aiohttp
import jwt
import pytest

from jepsen.progress import until
from tests.integration.cluster import NAMES
from tests.integration.fronts.cluster import SESSION_QUEUE_SECRET, FrontCluster

pytestmark = pytest.mark.asyncio(loop_scope="session")

ROOM = "/v1/rooms/session-queue"
SIZE = 10
CALL_S = 60.0


class Queue:
    """A client of the waiting room, for any node."""

    def __init__(self, cluster: FrontCluster, session: aiohttp.ClientSession):
        self._cluster = cluster
        self._session = session

    async def join(self, node: str) -> str:
        """Join, and return the token."""
        url = f"http://{self._cluster.at(node, 'session-queue')}/join"
        async with asyncio.timeout(CALL_S), self._session.post(url) as response:
            body = await response.text()
            assert response.status == 200, body
            return str(json.loads(body)["token"])

    async def status(self, node: str, token: str) -> str:
        """Return the status of a place, and check its position."""
        url = f"http://{self._cluster.at(node, 'session-queue')}/status"
        headers = {"Authorization": f"Bearer {token}"}
        async with asyncio.timeout(CALL_S), self._session.get(url, headers=headers) as response:
            body = json.loads(await response.text())
            assert response.status == 200
            assert body["position"] == position(token)
            return str(body["status"])

    async def probe(self, node: str, path: str) -> tuple[int, str]:
        """Return the state of a node."""
        url = f"http://{self._cluster.at(node, 'session-queue')}{path}"
        async with asyncio.timeout(CALL_S), self._session.get(url) as response:
            return response.status, await response.text()


def position(token: str) -> int:
    """Return the claims of a token, as any service with the secret can read them."""
    claims = jwt.decode(
        token, SESSION_QUEUE_SECRET, algorithms=["HS256"], options={"verify_sub": False}
    )
    assert list(claims) == ["exp", "iat", "sub"]
    assert claims["exp"] - claims["iat"] == 3 * 3600
    return int(claims["sub"])


async def reset(cluster: FrontCluster) -> None:
    """Delete the room of the previous test."""
    await cluster.ask("n1", "DELETE", ROOM)


async def test_all_nodes_have_the_same_room(cluster: FrontCluster) -> None:
    """The first one creates it, and all nodes accept all tokens."""
    await reset(cluster)
    async with aiohttp.ClientSession() as session:
        queue = Queue(cluster, session)
        tokens = await asyncio.gather(*(queue.join(node) for node in NAMES * 5))
        assert sorted(map(position, tokens)) == list(range(1, 16))
        for token in tokens:
            words = {await queue.status(node, token) for node in NAMES}
            # The window may move during the requests.
            assert words <= ({"active"} if position(token) <= SIZE else {"waiting", "active"})
        last = max(tokens, key=position)

        async def let_in() -> bool:
            return await queue.status("n2", last) == "active"

        # The first step is not delayed by an interval, and comes after three seconds at most.
        await until(let_in, "the window has moved")
        assert await queue.status("n3", min(tokens, key=position)) == "active"
        for node in NAMES:
            assert await queue.probe(node, "/livez") == (200, "ok")
            assert await queue.probe(node, "/readyz") == (200, "ok")


async def test_places_survive_the_death_of_the_leader(
    cluster: FrontCluster,
) -> None:
    """Joins at the other nodes are delayed, not refused."""
    await reset(cluster)
    leader = await cluster.leader()
    survivors = [name for name in NAMES if name != leader]
    async with aiohttp.ClientSession() as session:
        queue = Queue(cluster, session)
        before = [await queue.join(node) for node in NAMES]
        joining = [asyncio.create_task(queue.join(survivors[place % 2])) for place in range(10)]
        await cluster.kill(leader)
        during = await asyncio.gather(*(queue.join(survivors[place % 2]) for place in range(10)))
        tokens = [*before, *await asyncio.gather(*joining), *during]
        assert sorted(map(position, tokens)) == list(range(1, 24))
        await cluster.repair()
        assert await queue.status(leader, before[0]) in {"active", "expired"}
        # There is one step per interval.
        reply = await cluster.get(leader, ROOM)
        assert reply.body["joined"] == 23
        assert reply.body["window_end"] in {SIZE, 2 * SIZE}
