"""An `async with` block keeps its grant until the threads that it has left running have ended."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import anyio
import pytest

from coterie import AsyncClient, LockLost
from coterie.client.leases import holds
from coterie.client.leases.offloading import BlockThreads
from coterie.client.rpc.requests import Request
from coterie.testing import VirtualCluster
from tests.polling import DEADLINE_S, until


class Work:
    """A function for a thread, which runs until `may_end`."""

    def __init__(self) -> None:
        self.has_started, self.may_end = threading.Event(), threading.Event()

    def __call__(self) -> None:
        self.has_started.set()
        self.may_end.wait(DEADLINE_S)


@pytest.fixture
def work() -> Iterator[Work]:
    yield (found := Work())
    found.may_end.set()


@pytest.fixture
async def client(coterie: VirtualCluster) -> AsyncIterator[AsyncClient]:
    async with coterie.async_client() as found:
        yield found


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Get an item whenever the end of a block starts to wait."""
    found, left = [], BlockThreads.left

    def noted(threads: BlockThreads, **options: Any) -> Any:
        found.extend((result := left(threads, **options))[:1])
        return result

    monkeypatch.setattr(BlockThreads, "left", noted)
    return found


async def grant_of(client: AsyncClient, kind: str) -> Any:
    if kind == "job":
        await client.tube("x").put("body")
        return (await client.tube("x").reserve())[0]
    if kind == "turn":
        await client.fifo("x").create()
        return client.fifo("x").turn()
    return client.lock("x") if kind == "lock" else client.semaphore("x", limit=1)


async def fails_beside(work: Work) -> None:
    async def fail() -> None:
        await until(work.has_started.is_set)
        raise KeyError

    await asyncio.gather(asyncio.to_thread(work), fail())


async def gives_up_on(work: Work) -> None:
    waiting = asyncio.get_running_loop().run_in_executor(pool := ThreadPoolExecutor(), work)
    pool.shutdown(wait=False)
    await until(work.has_started.is_set)
    with suppress(TimeoutError):
        await asyncio.wait_for(waiting, 0)


@pytest.mark.parametrize("kind", ["lock", "semaphore", "turn", "job"])
@pytest.mark.parametrize("body", [fails_beside, gives_up_on])
async def test_the_grant_outlasts_the_thread(
    client: AsyncClient, work: Work, waits: list[object], kind: str, body: Any
) -> None:
    grant = await grant_of(client, kind)

    async def block() -> None:
        with suppress(KeyError):
            async with grant:
                await body(work)

    task = asyncio.create_task(block())
    await until(lambda: waits or task.done())
    assert grant.state == "held"
    work.may_end.set()
    await task
    assert grant.state == "free"


async def test_a_cancellation_waits_and_is_raised_afterwards(
    client: AsyncClient, work: Work, waits: list[object]
) -> None:
    lock = client.lock("x")

    async def block() -> None:
        async with lock:
            await gives_up_on(work)

    task = asyncio.create_task(block())
    await until(lambda: len(waits) == 1)
    task.cancel()
    await until(lambda: len(waits) == 2)
    assert lock.state == "held"
    work.may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert lock.state == "free"


async def test_the_wait_does_not_spin_in_a_cancelled_scope_of_anyio(
    client: AsyncClient, work: Work, waits: list[object]
) -> None:
    lock, scope = client.lock("x"), anyio.CancelScope()

    async def block() -> None:
        with scope:
            async with lock:
                await anyio.to_thread.run_sync(work, abandon_on_cancel=True)

    task = asyncio.create_task(block())
    await until(work.has_started.is_set)
    scope.cancel()
    await until(lambda: waits)
    for _ in range(100):
        await asyncio.sleep(0)
    assert (len(waits), lock.state) == (1, "held")
    work.may_end.set()
    await task
    assert lock.state == "free"


async def test_a_long_wait_is_logged(
    client: AsyncClient,
    work: Work,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def block() -> None:
        async with client.lock("x"):
            await gives_up_on(work)

    monkeypatch.setattr(holds, "THREADS_WARNING_S", 0)
    task = asyncio.create_task(block())
    await until(lambda: 'the block of lock "x" waits' in caplog.text)
    work.may_end.set()
    await task


async def test_the_wait_ends_with_the_grant(
    coterie: VirtualCluster, client: AsyncClient, work: Work, waits: list[object]
) -> None:
    async def block() -> None:
        async with client.lock("x"):
            await gives_up_on(work)

    task = asyncio.create_task(block())
    await until(lambda: waits)
    await client.call(Request("POST", "/v1/locks/x/revoke", {"force": True}))
    coterie.advance("5s")
    with pytest.raises(LockLost):
        await task
    assert not waits[0].done()
    work.may_end.set()


async def test_a_block_without_an_error_leaves_a_thread_that_has_its_waiter(
    client: AsyncClient, work: Work
) -> None:
    async with client.lock("x"):
        background = asyncio.create_task(asyncio.to_thread(work))
        await until(work.has_started.is_set)
    assert not background.done()
    work.may_end.set()
    await background
