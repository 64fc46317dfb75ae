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
    assert (turn.state, (await rival.fifo("x").show()).tickets) == ("lost", [])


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
async def test_a_block_that_closes_its_client_keeps_its_grant(
    served: ServedNode, rival: AsyncClient, kind: str, variant: str
) -> None:
    """The close does not wait for the block, and leaves the grant to expire."""
    continued = []

    def work_in_thread() -> None:
        with Client(served.endpoint) as client, handle(client, kind):
            client.close()
            continued.append(kind)

    async def work() -> None:
        async with AsyncClient(served.endpoint) as client, handle(client, kind):
            await client.close()
            await asyncio.sleep(0)
            continued.append(kind)

    with pytest.raises(LockLost):
        await (asyncio.to_thread(work_in_thread) if variant == "sync" else work())
    assert continued
    assert not await handle(rival, kind).acquire(blocking=False)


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


@pytest.mark.parametrize("kind", KINDS)
async def test_close_ends_the_call_in_which_a_block_waits(
    served: ServedNode, rival: AsyncClient, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    limit_close(monkeypatch, 20_000)
    client = Client(served.endpoint)

    def work() -> None:
        with pytest.raises(LockLost), handle(client, kind):
            client.tube("empty").reserve(wait="1h")

    user = asyncio.create_task(asyncio.to_thread(work))
    await until(lambda: served.node.machine.core.parked)
    await asyncio.to_thread(client.close)
    await user
    assert await handle(rival, kind).acquire(blocking=False)


@pytest.mark.parametrize("is_handed_over", [False, True])
async def test_a_session_is_closed_when_a_slow_block_has_ended(
    rival: AsyncClient, monkeypatch: pytest.MonkeyPatch, *, is_handed_over: bool
) -> None:
    """Also if the task that closes it has acquired the lock for the block."""
    limit_close(monkeypatch, 50)
    entered, may_end = asyncio.Event(), asyncio.Event()

    async def work(lock: Any) -> None:
        with pytest.raises(LockLost):  # noqa: PT012 - the end of the block raises it
            async with lock:
                entered.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    await may_end.wait()

    async with rival.session(ttl="1h") as own:
        lock = own.lock("x")
        user = asyncio.create_task(work(await lock.acquire() if is_handed_over else lock))
        await entered.wait()
    assert not await rival.lock("x").acquire(blocking=False)
    may_end.set()
    await user
    await rival.lock("x").acquire(wait="20s")


async def test_a_wait_for_a_turn_may_begin_in_an_outage() -> None:
    """The outage is longer than the timeout of a call, but not than the wait."""
    now_ms = 0

    async def outage(_: str) -> web.Response | None:
        nonlocal now_ms
        if now_ms:
            return None
        now_ms += 60_000
        return problem("no_leader")

    async with (
        ProxiedNode() as server,
        AsyncClient(server.endpoint, clock=lambda: now_ms) as client,
    ):
        await client.fifo("x").create()
        server.gate = outage
        async with client.fifo("x").turn(wait="1h"):
            assert now_ms


async def test_a_waiter_keeps_a_turn_that_begins_just_before_an_outage() -> None:
    """The outage is longer than the timeout of a call, but not than the wait."""
    now_ms = 0

    async def outage(path: str) -> web.Response | None:
        nonlocal now_ms
        if not path.endswith("/extend") or now_ms:
            return None
        now_ms += 60_000
        return problem("no_leader")

    async with (
        ProxiedNode() as server,
        AsyncClient(server.endpoint, clock=lambda: now_ms) as client,
    ):
        await client.fifo("x").create()
        server.gate = outage
        async with client.fifo("x").turn(wait="1h"):
            assert now_ms


async def test_a_task_inside_a_handler_is_not_taken_for_the_thread_that_closes(
    served: ServedNode, rival: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A handler gets the context variables of the thread that has called `run`."""
    limit_close(monkeypatch, 50)
    client, may_end = Client(served.endpoint), threading.Event()
    election = client.election("g")

    async def hang() -> None:
        with contextlib.suppress(LockLost), handle(client, "lock"):
            election.stop(grace=0)
            await until(may_end.is_set)

    def main() -> None:
        with client:
            election.run(lambda _: asyncio.run(hang()))

    try:
        await asyncio.to_thread(main)
        assert not await handle(rival, "lock").acquire(blocking=False)
    finally:
        may_end.set()
