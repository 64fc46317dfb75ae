"""The katexochen/sync front of a cluster: all nodes, a killed leader, and a program in Go."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import aiohttp
import pytest

from jepsen.progress import until
from jepsen.tools import go_programs
from tests.integration.cluster import NAMES
from tests.integration.fronts.cluster import FrontCluster

pytestmark = pytest.mark.asyncio(loop_scope="session")

CALL_S = 60.0


class Fifo:
    """A FIFO queue, for any node.

    Args:
        uuid: "" until it is created.
    """

    def __init__(self, cluster: FrontCluster, session: aiohttp.ClientSession):
        self._cluster = cluster
        self._session = session
        self.uuid = ""

    async def create(self, node: str, query: str = "") -> None:
        """Create the queue."""
        self.uuid = (await self._json(node, f"/fifo/new{query}"))["uuid"]

    async def take(self, node: str) -> str:
        """Take a ticket."""
        return str((await self._json(node, f"/fifo/{self.uuid}/ticket"))["ticket"])

    async def wait(self, node: str, ticket: str) -> int:
        """Wait for the turn of a ticket, and return the status."""
        return (await self._ask(node, f"/fifo/{self.uuid}/wait/{ticket}"))[0]

    async def done(self, node: str, ticket: str) -> int:
        """End the turn of a ticket, and return the status."""
        return (await self._ask(node, f"/fifo/{self.uuid}/done/{ticket}"))[0]

    async def states(self, node: str) -> list[str]:
        """Return all its tickets, from the HTTP API."""
        reply = await self._cluster.get(node, f"/v1/fifos/{self.uuid}")
        return [ticket["state"] for ticket in reply.body.get("tickets", [])]

    async def _json(self, node: str, path: str) -> Any:
        status, body = await self._ask(node, path)
        assert status == 200, (status, body)
        return json.loads(body)

    async def _ask(self, node: str, path: str) -> tuple[int, str]:
        url = f"http://{self._cluster.at(node, 'sync')}{path}"
        async with asyncio.timeout(CALL_S), self._session.get(url) as response:
            return response.status, await response.text()


def http_session() -> aiohttp.ClientSession:
    """Return a client session without a limit of connections."""
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))


async def test_clients_can_use_any_node(cluster: FrontCluster) -> None:
    """Each operation is at another node."""
    first, second, third = NAMES
    async with http_session() as session:
        fifo = Fifo(cluster, session)
        await fifo.create(first)
        tickets = [await fifo.take(node) for node in (second, third, first)]
        assert await fifo.wait(third, tickets[0]) == 200
        waiting = [asyncio.create_task(fifo.wait(node, tickets[1])) for node in NAMES * 3]
        assert await fifo.done(first, tickets[0]) == 200
        assert await fifo.done(second, tickets[0]) == 404
        assert {await one for one in waiting} == {200}
        assert await fifo.done(third, tickets[1]) == 200
        assert await fifo.states(second) == ["notified"]


async def test_no_ticket_is_lost_when_the_leader_is_killed(cluster: FrontCluster) -> None:
    """All tickets get their turns in order, and clients of other nodes notice nothing.

    Waiting clients of the leader lose their connection, as with sync. They repeat the request, and
    their position is the same.
    """
    async with http_session() as session:
        fifo = Fifo(cluster, session)
        leader = await cluster.leader()
        survivors = [name for name in NAMES if name != leader]
        await fifo.create(leader, "?accept_timeout=30s")
        tickets = [await fifo.take(NAMES[place % 3]) for place in range(12)]
        assert await fifo.wait(leader, tickets[0]) == 200
        turns: list[str] = []
        inside: list[str] = [tickets[0]]

        async def client(ticket: str, node: str) -> None:
            assert await fifo.wait(node, ticket) == 200
            turns.append(ticket)
            inside.append(ticket)
            assert len(inside) == 1
            inside.remove(ticket)
            assert await fifo.done(node, ticket) == 200

        lost = asyncio.create_task(fifo.wait(leader, tickets[1]))
        others = [
            asyncio.create_task(client(ticket, survivors[place % 2]))
            for place, ticket in enumerate(tickets[2:])
        ]

        async def all_wait() -> bool:
            reply = await cluster.get(survivors[0], f"/v1/fifos/{fifo.uuid}")
            return sum(ticket["waiters"] for ticket in reply.body["tickets"]) == 11

        await until(all_wait, "eleven clients wait")
        await cluster.kill(leader)
        with pytest.raises(aiohttp.ClientError):
            await lost
        inside.remove(tickets[0])
        assert await fifo.done(survivors[0], tickets[0]) == 200
        await client(tickets[1], survivors[1])
        await asyncio.gather(*others)
        assert turns == tickets[1:]
        assert await fifo.states(survivors[0]) == []


async def test_the_turn_of_a_killed_client_times_out(cluster: FrontCluster) -> None:
    async with http_session() as session:
        fifo = Fifo(cluster, session)
        await fifo.create("n1", "?accept_timeout=2s&done_timeout=0")
        tickets = [await fifo.take("n2") for _ in range(3)]
        assert await fifo.wait("n1", tickets[0]) == 200
        gone = asyncio.create_task(fifo.wait("n2", tickets[1]))
        last = asyncio.create_task(fifo.wait("n3", tickets[2]))

        async def waiters(*counts: int) -> bool:
            reply = await cluster.get("n1", f"/v1/fifos/{fifo.uuid}")
            return [ticket["waiters"] for ticket in reply.body["tickets"]] == list(counts)

        await until(lambda: waiters(0, 1, 1), "both wait")
        gone.cancel()
        await until(lambda: waiters(0, 0, 1), "one is gone")
        assert await fifo.done("n3", tickets[0]) == 200
        assert await last == 200
        assert await fifo.wait("n1", tickets[1]) == 404


@pytest.mark.parametrize("verb", ["exclusive", "released"])
async def test_clients_in_go(cluster: FrontCluster, verb: str) -> None:
    """A hundred clients at all nodes, one after the other and together."""
    program = go_programs.program("sync")
    urls = [f"http://{address}" for _, address in cluster.everywhere("sync")]
    process = await asyncio.create_subprocess_exec(
        program,
        verb,
        "100",
        *urls,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        out, err = await asyncio.wait_for(process.communicate(), CALL_S)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, err.decode()
    assert out.startswith(b"100 turns" if verb == "exclusive" else b"200 waits released")
