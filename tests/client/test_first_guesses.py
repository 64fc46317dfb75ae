"""Natural uses of the SDK never give a second holder."""

from __future__ import annotations

import asyncio
import enum
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest

from coterie import AsyncClient, AsyncSemaphore, Client, errors
from coterie.testing import VirtualCluster


async def test_the_object_after_as_has_its_own_grant_in_any_task(coterie: VirtualCluster) -> None:
    async with coterie.async_client() as client, AsyncExitStack() as stack:
        for ticket in "ab":
            await client.resource("phones").add(ticket)
        phones = client.claim("phones")
        claims = [await stack.enter_async_context(phones) for _ in "ab"]
        assert await asyncio.to_thread(lambda: [one.ticket for one in claims]) == ["a", "b"]


def test_an_exit_stack_releases_only_its_own_grant(coterie: VirtualCluster) -> None:
    with coterie.client() as client, ThreadPoolExecutor(1) as other:
        lock = client.lock("orders")
        with ExitStack() as stack:
            first = stack.enter_context(lock)
            lock.release()
            second = other.submit(lock.acquire).result()
        assert (first.state, second.check()) == ("free", True)


def test_a_name_is_its_text(coterie: VirtualCluster) -> None:
    names = enum.Enum("names", {"A": "orders"}, type=str)
    with coterie.client() as client, coterie.client() as other, client.lock(names.A):
        assert not other.lock("orders").acquire(blocking=False)
        client.tube(names.A).put(1)
        assert other.tube("orders").show().ready == 1
        for call in (lambda: client.lock(42), lambda: client.tube(None).put(1)):
            with pytest.raises(TypeError, match="invalid name"):
                call()


async def test_only_one_of_two_limits_creates_a_semaphore(coterie: VirtualCluster) -> None:
    async with coterie.async_client() as client:
        acquires = (client.semaphore("a", limit=limit).acquire() for limit in (2, 5))
        results = await asyncio.gather(*acquires, return_exceptions=True)
        assert {type(result) for result in results} == {AsyncSemaphore, ValueError}


def test_an_offer_removes_only_its_own_ticket(coterie: VirtualCluster) -> None:
    with coterie.client() as client, client.session() as session, client.session() as other:
        first = session.issue("printers", "a")
        first.remove()
        second = session.issue("printers", "a")
        first.remove()
        assert client.resource("printers").show().ticket_count == 1
        other.issue("printers", "a")
        with pytest.raises(errors.NotIssuer):
            second.remove()
        assert second.state != "free"  # It may return.


async def test_the_wrong_kind_of_with_names_the_other_client() -> None:
    with pytest.raises(TypeError, match="coterie.Client"), AsyncClient():
        pass
    with Client() as client, pytest.raises(TypeError, match="coterie.AsyncClient"):
        async with client:
            pass


async def test_a_waiter_outlasts_the_outage_that_ends_its_session(coterie: VirtualCluster) -> None:
    async with coterie.async_client() as client, coterie.async_client() as other:
        holder = other.lock("orders")
        await holder.acquire()
        waiting = asyncio.create_task(client.lock("orders", wait="1h").acquire())
        await coterie.async_until_waiting()
        coterie.pause(client)
        coterie.fail_next("no_leader", times=2, on="POST /v1/sessions")
        coterie.advance("10s")
        coterie.resume(client)
        await holder.release()
        assert await waiting
