"""A coroutine whose wait for a thread is interrupted has ended only when that thread has."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio.to_thread
import pytest

from coterie import AsyncClient
from coterie.client.workers import supervisor
from coterie.client.workers.service import has_functions
from coterie.testing.served_node import ServedNode
from tests.polling import until

pytestmark = pytest.mark.both_loops

Blocking = Callable[[], object]


class Scene:
    """A worker with one job, and a call that blocks until `may_end` is set."""

    def __init__(self, client: AsyncClient):
        self.client = client
        self.has_started, self.may_end = threading.Event(), threading.Event()

    def block(self) -> None:
        self.has_started.set()
        self.may_end.wait()

    async def interrupt(self, function: Callable[[], Awaitable[object]], when: Blocking) -> None:
        """Run a function as the handler, stop the worker, and return when `run` has."""

        async def handle(_: object) -> None:
            await function()

        self.worker = self.client.worker("t", handle=handle)
        running = asyncio.create_task(self.worker.run())
        await until(when)
        self.worker.stop(grace=0)
        await running

    async def is_released(self) -> bool:
        job = await self.client.tube("t").job(1)
        return (job.state, job.failures) == ("ready", 0)


@pytest.fixture
async def scene(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    monkeypatch.setattr(supervisor, "CLEAN_UP_S", 0)
    # `run` must not wait for a thread as long as for a coroutine.
    monkeypatch.setattr(supervisor, "BLOCKED_S", 3_600)
    async with AsyncClient(served.endpoint) as client:
        await client.tube("t").put("x", ttr="1h")
        scene = Scene(client)
        try:
            yield scene
        finally:
            scene.may_end.set()


async def in_executor(block: Blocking) -> None:
    executor = ThreadPoolExecutor()
    waiting = asyncio.get_running_loop().run_in_executor(executor, block)
    executor.shutdown(wait=False)
    await waiting


async def in_group(block: Blocking) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(block))


async def in_gather(block: Blocking) -> None:
    await asyncio.gather(asyncio.Future(), in_group(block), in_executor(block))


async def in_wait_for(block: Blocking) -> None:
    await asyncio.wait_for(asyncio.to_thread(block), 3_600)


async def in_child(block: Blocking) -> None:
    child = asyncio.create_task(asyncio.to_thread(block))
    try:
        await asyncio.Future()
    finally:
        child.cancel()


async def with_clean_up(block: Blocking) -> None:
    try:
        await asyncio.to_thread(block)
    finally:
        # It ends when the worker is overdue.
        for _ in range(20):
            await asyncio.to_thread(int)


@pytest.mark.parametrize(
    "wait",
    [
        *(asyncio.to_thread, anyio.to_thread.run_sync, in_executor),
        *(in_group, in_gather, in_wait_for, in_child, with_clean_up),
    ],
)
async def test_the_job_is_released_after_the_thread(scene: Scene, wait: Any) -> None:
    await scene.interrupt(lambda: wait(scene.block), scene.has_started.is_set)
    assert has_functions(scene.worker)
    assert not await scene.is_released()
    scene.may_end.set()
    await until(scene.is_released)


@pytest.mark.parametrize("wait", [asyncio.to_thread, anyio.to_thread.run_sync, in_executor])
async def test_a_thread_that_the_function_has_abandoned_is_not_awaited(
    scene: Scene, wait: Any
) -> None:
    has_abandoned = asyncio.Event()

    async def abandon() -> None:
        waiting = asyncio.ensure_future(wait(scene.block))
        await until(scene.has_started.is_set)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(waiting, 0)
        has_abandoned.set()
        await asyncio.Future()

    await scene.interrupt(abandon, has_abandoned.is_set)
    await until(scene.is_released)


@pytest.mark.parametrize("is_default", [True, False])
async def test_a_call_that_has_no_thread_yet_is_cancelled(scene: Scene, is_default: bool) -> None:
    loop, executor = asyncio.get_running_loop(), ThreadPoolExecutor(1)
    loop.set_default_executor(executor)
    executor.submit(scene.block)
    steps = []

    async def wait() -> None:
        steps.append("queued")
        await loop.run_in_executor(None if is_default else executor, steps.append, "called")

    await scene.interrupt(wait, lambda: steps)
    await until(scene.is_released)
    scene.may_end.set()
    executor.shutdown()
    assert steps == ["queued"]
