"""Closing a client frees its locks and FIFO tickets, but not while a block still uses them."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from coterie.client import fifos
from coterie.client.aio import AsyncClient
from coterie.client.leases import session
from coterie.client.sync.client import Client
from coterie.errors import ClientClosed, LockLost
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client
from tests.client.proxied_node import ProxiedNode, problem
from tests.polling import until

KINDS = ("lock", "turn")


@pytest.fixture
async def rival(served: ServedNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(served.endpoint) as client:
        await client.fifo("x").create()
        yield client


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_close(monkeypatch, 3_600_000)


def limit_close(monkeypatch: pytest.MonkeyPatch, ms: int) -> None:
    for module in (session, fifos):
        monkeypatch.setattr(module, "CLOSE_TIMEOUT_MS", ms)


def handle(client: Any, kind: str) -> Any:
    return client.lock("x", ttl="1h") if kind == "lock" else client.fifo("x").turn()


@pytest.mark.parametrize("variant", ["asyncio", "sync"])
async def test_close_ends_turns_and_leaves_queues(
    served: ServedNode, rival: AsyncClient, variant: str
) -> None:
    async with either_client(variant, served.endpoint) as client:
        turn = await client.fifo("x").turn().acquire()
        waiters = [asyncio.create_task(client.fifo("x").turn().acquire()) for _ in range(2)]
        await until(lambda: served.node.machine.core.parked == 2)
    errors = await asyncio.gather(*waiters, return_exceptions=True)
    assert [type(error) for error in errors] == [ClientClosed] * 2
    assert (turn.state, (await rival.fifo("x").show()).tickets) == ("free", [])


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("variant", ["asyncio", "sync"])
@pytest.mark.parametrize("stops_in_time", [True, False])
async def test_close_waits_for_the_block_of_another_user(
    served: ServedNode,
    rival: AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
    *,
    kind: str,
    variant: str,
    stops_in_time: bool,
) -> None:
    client = either_client(variant, served.endpoint)
    entered, may_end = [], threading.Event()

    async def work() -> None:
        async with handle(client, kind) as held:
            entered.append(held)
            try:
                await asyncio.Event().wait()
            finally:
                await until(may_end.is_set)

    def work_in_thread() -> None:
        with handle(client._wrapped, kind) as held:
            entered.append(held)
            may_end.wait()

    if not stops_in_time:
        limit_close(monkeypatch, 50)
    user = asyncio.create_task(asyncio.to_thread(work_in_thread) if variant == "sync" else work())
    try:
        await until(lambda: entered)
        closing = asyncio.create_task(client.close())
        await until(lambda: closing.done() or (stops_in_time and entered[0].state == "lost"))
        assert not await handle(rival, kind).acquire(blocking=False)
    finally:
        may_end.set()
    with pytest.raises(LockLost):
        await user
    await closing
    if stops_in_time:
        await handle(rival, kind).acquire(wait="30s")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("variant", ["asyncio", "sync"])
async def test_close_does_not_wait_for_the_block_of_its_caller(
    served: ServedNode, rival: AsyncClient, kind: str, variant: str
) -> None:
    def work_in_thread() -> None:
        with Client(served.endpoint) as client, handle(client, kind):
            client.close()

    async def work() -> None:
        async with AsyncClient(served.endpoint) as client, handle(client, kind):
            await client.close()

    with pytest.raises(LockLost):
        await (asyncio.to_thread(work_in_thread) if variant == "sync" else work())
    assert await handle(rival, kind).acquire(blocking=False)


async def test_tickets_that_end_in_an_outage_are_removed_after_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One turn is lost, and one waiter gives up. Cluster time stands still, so neither would expire."""
    monkeypatch.setattr(fifos, "RELEASE_TIMEOUT_MS", 50)

    async def no_leader(_: str) -> web.Response:
        return problem("no_leader")

    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        fifo = client.fifo("x")
        await fifo.create(done_timeout="3s")
        with contextlib.suppress(LockLost):
            async with fifo.turn():
                waiter = asyncio.create_task(fifo.turn().acquire())
                await until(lambda: server.waiters)
                server.gate = no_leader
                waiter.cancel()
                await asyncio.Event().wait()
        server.gate = None
        async with asyncio.timeout(20), fifo.turn():
            pass
