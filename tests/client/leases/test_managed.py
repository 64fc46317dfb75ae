"""Locks, semaphores and claims on the session that the client manages."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import web

from coterie import AsyncClient, Client, LockHeld, LockLost
from coterie.errors import ClientClosed, NoLeader, Timeout
from coterie.testing.served_node import ServedNode
from tests.cli.running import clean_environ
from tests.client.proxied_node import ProxiedNode, problem
from tests.polling import until


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client."""
    async with AsyncClient(served.endpoint) as client:
        yield client


def sessions(served: ServedNode) -> list[str]:
    """Return the ids of all sessions."""
    return [each.id for each in served.node.machine.sessions]


async def test_tasks_use_one_session_and_exclude_each_other(
    served: ServedNode, client: AsyncClient
) -> None:
    """The session is opened by the first acquire, and closed with the client."""

    async def work() -> int:
        async with client.lock("orders") as lock:
            assert await lock.check()
            return lock.token

    assert (await client.lock("orders").show()).holders == sessions(served) == []
    assert len(set(await asyncio.gather(*(work() for _ in range(5))))) == 5
    assert len(sessions(served)) == 1
    await client.close()
    assert sessions(served) == []
    with pytest.raises(ClientClosed):
        await work()


async def test_threads_exclude_each_other(served: ServedNode) -> None:
    """The session outlives the thread that has opened it."""

    def work(client: Client) -> int:
        with client.lock("orders") as lock, client.semaphore("gpus", units=2) as gpus:
            assert lock.check()
            assert gpus.show().free == 1
            return lock.token

    def run() -> None:
        with Client(served.endpoint) as client:
            client.semaphore("gpus").set_limit(3)
            for _ in range(2):
                with ThreadPoolExecutor(4) as pool:
                    assert len(set(pool.map(work, [client] * 8))) == 8
            assert len(sessions(served)) == 1

    await asyncio.to_thread(run)


async def test_a_lost_session_is_replaced(served: ServedNode, client: AsyncClient) -> None:
    """The holder is stopped first. A waiter continues, and the object can be used again."""
    lock = client.lock("orders")
    await lock.acquire()
    [first] = sessions(served)
    waiting = asyncio.create_task(client.lock("orders").acquire())
    await client.revoke_session(first)
    await until(lambda: served.node.machine.core.parked)
    assert (lock.state, first in sessions(served)) == ("lost", True)
    with pytest.raises(LockLost):
        await lock.release()
    await waiting
    await until(lambda: first not in sessions(served))
    await client.revoke_session(*sessions(served), force=True)
    async with lock:
        assert await lock.check()


async def test_a_claim(client: AsyncClient) -> None:
    """It needs no session either."""
    async with client.session() as provider:
        await provider.issue("printers", "floor-1", "10.0.0.7")
        async with client.claim("printers") as claim:
            assert claim.data == "10.0.0.7"


FORK = """
import os, sys
from coterie import LockHeld, Client

with Client(sys.argv[1]) as client, client.lock("orders", wait=0) as lock:
    if (child := os.fork()) == 0:
        try:
            client.lock("orders", wait=0).acquire()
        except LockHeld:
            with client.lock("other") as other:
                print(lock.state, other.state, flush=True)
        client.close()
        os._exit(0)
    os.waitpid(child, 0)
    print(lock.check())
"""


async def test_a_fork_has_its_own_session(served: ServedNode) -> None:
    """With the session of its parent, it would get the parent's lock."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", FORK, served.endpoint),
        env=clean_environ(),
        stdout=asyncio.subprocess.PIPE,
    )
    assert (await process.communicate())[0] == b"lost held\nTrue\n"


async def test_a_waiter_outlasts_its_session_but_not_its_client(
    served: ServedNode, client: AsyncClient
) -> None:
    """No holder delays the close of the lost session."""
    other = await client.open_session(ttl_ms=60_000)
    await client.acquire(other.session, "orders")
    waiting = asyncio.create_task(client.lock("orders").acquire())
    await until(lambda: served.node.machine.core.parked)
    [first] = set(sessions(served)) - {other.id}
    await client.revoke_session(first)
    await until(
        lambda: (
            waiting.done() or (first not in sessions(served) and served.node.machine.core.parked)
        )
    )
    await client.close()
    with pytest.raises(ClientClosed):
        await waiting
    assert sessions(served) == [other.id]


async def test_a_lock_whose_object_was_dropped_excludes_other_callers(client: AsyncClient) -> None:
    await asyncio.create_task(client.lock("orders").acquire())
    gc.collect()
    with pytest.raises(LockHeld):
        await client.lock("orders", wait=0).acquire()


@pytest.mark.parametrize("failing", ["/v1/sessions", "/v1/semaphores/gpus"])
@pytest.mark.parametrize("wait_s", [30, 90])
async def test_the_requests_before_an_acquire_have_its_wait(failing: str, wait_s: int) -> None:
    """The outage lasts 60 s, and a call has 10 s."""
    now_ms = 0

    async def gate(path: str) -> web.Response | None:
        nonlocal now_ms
        if path != failing or now_ms >= 60_000:
            return None
        now_ms += 20_000
        return problem("no_leader")

    async with ProxiedNode() as node, AsyncClient(node.endpoint, clock=lambda: now_ms) as client:
        await client.open_session(ttl_ms=60_000)
        node.gate = gate
        gpus = client.semaphore("gpus", limit=3, ttl="1h", wait=wait_s)
        if wait_s > 60:
            assert await gpus.acquire()
        else:
            with pytest.raises(NoLeader):
                await gpus.acquire()


async def test_a_lost_session_does_not_restart_the_timeout() -> None:
    now_ms, is_over = 0, asyncio.Event()

    async def gate(path: str) -> None:
        nonlocal now_ms
        if path.endswith("/acquire"):
            now_ms = 9_900
            node.end(*node.sessions)
        elif path == "/v1/sessions" and now_ms:
            await is_over.wait()

    async with ProxiedNode() as node, AsyncClient(node.endpoint, clock=lambda: now_ms) as client:
        node.gate = gate
        try:
            with pytest.raises(Timeout, match="no new session"):
                await asyncio.wait_for(client.lock("a", ttl="1h", wait=0).acquire(), 9)
        finally:
            is_over.set()
