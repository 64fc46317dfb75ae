"""The users of a shared object get and release only their own grants."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from typing import Any

import pytest

from coterie.testing import VirtualCluster

KINDS = pytest.mark.parametrize("kind", ["claim", "semaphore"])


@pytest.fixture(autouse=True)
def phones(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        for ticket in "ab":
            client.resource("phones").add(ticket)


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


@pytest.mark.parametrize("start", ["acquire", "__enter__"])
def test_a_third_thread_cannot_use_one_of_two_claims(coterie: VirtualCluster, start: str) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        phone = client.claim("phones")
        for thread in (one, two):
            thread.submit(getattr(phone, start)).result()
        end = phone.release if start == "acquire" else lambda: phone.__exit__(None, None, None)
        for use in (end, lambda: phone.ticket, lambda: phone.token):
            with pytest.raises(RuntimeError, match="has 2 grants"):
                use()
        assert "held" in repr(phone)
        one.submit(end).result()
        assert phone.ticket == "b"


async def test_units_that_another_task_releases_are_not_those_of_a_block(
    coterie: VirtualCluster,
) -> None:
    """A producer acquires units, and its workers release them, as with `asyncio.Semaphore`."""
    async with coterie.async_client() as client:
        slots = client.semaphore("s", limit=3)
        await slots.acquire()
        await slots.acquire()
        async with slots as own:
            await asyncio.gather(slots.release(), slots.release())
            assert await own.check()
        assert (await slots.show()).holders == []
