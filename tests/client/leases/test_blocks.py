"""The users of a shared object get and release only their own grants."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from typing import Any

import pytest

from coterie import LockLost
from coterie.testing import VirtualCluster

KINDS = pytest.mark.parametrize("kind", ["claim", "semaphore"])


@pytest.fixture(autouse=True)
def phones(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        for ticket in "ab":
            client.resource("phones").add(ticket)


def lose_sessions(coterie: VirtualCluster) -> None:
    coterie.cut()
    coterie.advance("1m")
    coterie.heal()


def for_two(client: Any, kind: str) -> Any:
    """Return an object that can have two grants."""
    return {
        "claim": client.claim("phones"),
        "semaphore": client.semaphore("s", limit=2),
    }[kind]


@KINDS
@pytest.mark.parametrize("in_new_task", [False, True])
async def test_generators_end_in_any_order(
    coterie: VirtualCluster, kind: str, in_new_task: bool
) -> None:
    """After a `break`, asyncio closes a generator in a new task."""
    async with coterie.async_client() as client:
        shared = for_two(client, kind)

        async def use() -> AsyncGenerator[Any]:
            async with shared as own:
                yield own

        older, newer = use(), use()
        first, second = await anext(older), await anext(newer)
        await (asyncio.ensure_future(older.aclose()) if in_new_task else older.aclose())
        assert (first.state, second.state, await second.check()) == ("free", "held", True)
        await newer.aclose()
        assert second.state == "free"


@KINDS
async def test_async_exit_stacks_end_in_any_order(coterie: VirtualCluster, kind: str) -> None:
    async with coterie.async_client() as client, AsyncExitStack() as newer:
        shared = for_two(client, kind)
        async with AsyncExitStack() as older:
            first, second = [await stack.enter_async_context(shared) for stack in (older, newer)]
        assert (first.state, second.state) == ("free", "held")


@KINDS
def test_exit_stacks_and_statements_end_in_any_order(coterie: VirtualCluster, kind: str) -> None:
    with coterie.client() as client, ExitStack() as older, ExitStack() as newer:
        shared = for_two(client, kind)
        with shared as first:
            second = older.enter_context(shared)
        assert (first.state, second.state) == ("free", "held")
        third = newer.enter_context(shared)
        older.close()
        assert (second.state, third.state) == ("free", "held")


def test_a_discarded_exit_stack_releases_nothing(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        lock = client.lock("l")
        with ExitStack() as stack:
            stack.enter_context(lock)
            stack.pop_all()
        gc.collect()
        coterie.advance("1s")
        assert lock.check()


def test_a_third_thread_cannot_use_one_of_two_claims(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as other:
        phone = client.claim("phones")
        with phone, phone:
            for use in (phone.release, lambda: phone.ticket, lambda: phone.token):
                with pytest.raises(RuntimeError, match="ambiguous"):
                    other.submit(use).result()
            assert "held, held" in repr(phone)


def test_a_wrapper_can_end_its_block_in_another_thread(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        phone = client.claim("phones")
        one.submit(phone.__enter__).result()
        with phone as own:
            two.submit(phone.__exit__, None, None, None).result()
            assert own.ticket == "b"
        assert phone.state == "free"


def test_a_block_releases_the_result_of_acquire(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        with client.lock("l").acquire() as lock:
            assert lock.check()
        assert lock.show().holders == []


@pytest.mark.parametrize("after_as", [False, True])
def test_a_block_cannot_acquire_again(coterie: VirtualCluster, after_as: bool) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as other:
        shared = client.lock("l")
        with shared as own:
            lock = own if after_as else shared
            lock.release()
            other.submit(shared.acquire).result()
            assert lock.state == "free"
            other.submit(shared.release).result()
            with pytest.raises(RuntimeError, match="cannot be acquired again"):
                lock.acquire()
        assert shared.show().holders == []


def test_the_release_of_lost_units_does_not_free_newer_ones(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as worker:
        semaphore = client.semaphore("s", limit=1)
        lost = semaphore.acquire()
        lose_sessions(coterie)
        semaphore.acquire()
        with pytest.raises(RuntimeError, match="ambiguous"):
            semaphore.release()
        for use in (lost.ensure_held, lost.release):
            with pytest.raises(LockLost):
                worker.submit(use).result()
        assert semaphore.check()


def test_a_lock_can_be_acquired_again_after_its_session(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        lock = client.lock("l")
        lock.acquire()
        lose_sessions(coterie)
        assert lock.acquire().token == lock.token
        lock.release()
        assert (lock.state, lock.show().holders) == ("free", [])


async def test_units_that_another_task_releases_are_not_those_of_a_block(
    coterie: VirtualCluster,
) -> None:
    """A producer acquires units, and its workers release them."""
    async with coterie.async_client() as client:
        semaphore = client.semaphore("s", limit=3)
        first, second = await semaphore.acquire(), await semaphore.acquire()
        async with semaphore as own:
            await asyncio.gather(first.release(), second.release())
            assert await own.check()
        assert (await semaphore.show()).holders == []


async def test_a_lock_is_acquired_again_through_another_task(coterie: VirtualCluster) -> None:
    """`wait_for` does this in Python 3.11."""
    async with coterie.async_client() as client:
        lock = client.lock("l")
        await asyncio.create_task(lock.acquire())
        lose_sessions(coterie)
        await asyncio.create_task(lock.acquire())
        assert lock.state == "held"
        await lock.release()
        assert (await lock.show()).holders == []


def test_a_thread_that_outlives_its_block_cannot_use_the_next_hold(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as helper:
        lock = client.lock("l")
        with lock as first:
            assert helper.submit(lambda: lock.token).result() == first.token
        with lock as second:
            for use in (lambda: lock.token, lock.release):
                with pytest.raises(RuntimeError, match="ambiguous"):
                    helper.submit(use).result()
            with pytest.raises(LockLost):
                helper.submit(first.ensure_held).result()
            assert second.check()


def test_a_release_after_a_failed_acquire_takes_nothing(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as other:
        lock = client.lock("l")
        lock.acquire()
        assert not other.submit(lock.acquire, blocking=False).result()
        with pytest.raises(RuntimeError, match="ambiguous"):
            other.submit(lock.release).result()
        assert lock.check()


async def test_a_lock_is_acquired_right_after_a_break(coterie: VirtualCluster) -> None:
    async def tokens() -> AsyncGenerator[int]:
        async with client.lock("l") as lock:
            yield lock.token

    async with coterie.async_client() as client:
        async for _ in tokens():
            break
        assert await client.lock("l").acquire()
