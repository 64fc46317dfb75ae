"""Barriers in the SDK: rounds of several sessions, also when one of them expires."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

from coterie import Client, LockLost, SyncClient
from coterie.client.refusals import BarrierIncomplete
from coterie.client.rpc.requests import Request, Response
from coterie.testing.served_node import running_node


async def test_rounds_begin_and_end_together() -> None:
    """No session begins a round before all have ended the previous one."""
    log: list[tuple[int, str]] = []

    async def participant(endpoint: str) -> None:
        async with Client(endpoint) as client, client.session() as session:
            barrier = session.barrier("phase", 3, wait="30s")
            for phase in range(3):
                async with barrier:
                    log.append((phase, "in"))
                    await asyncio.sleep(0)
                    log.append((phase, "out"))

    async with running_node() as node:
        await asyncio.gather(*(participant(node.endpoint) for _ in range(3)))
    assert [phase for phase, _ in log] == [0] * 6 + [1] * 6 + [2] * 6


async def test_finish_waits_until_all_have_left() -> None:
    """After the barrier, all sessions have completed their work."""
    done: list[str] = []

    async def participant(endpoint: str, name: str) -> None:
        async with (
            Client(endpoint) as client,
            client.session() as session,
            session.barrier("build", 2, wait="30s") as barrier,
        ):
            done.append(name)
            assert await barrier.finish("30s") == 0
            assert sorted(done) == ["a", "b"]
            assert barrier.state == "free"

    async with running_node() as node:
        await asyncio.gather(*(participant(node.endpoint, name) for name in "ab"))


async def test_finish_is_the_only_request_to_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    """The end of the block does not send another one."""
    async with (
        running_node() as node,
        Client(node.endpoint) as client,
        client.session() as session,
    ):
        paths: list[str] = []
        call = client._connection.call

        async def recorded(request: Request, **options: Any) -> Response:
            paths.append(request.path)
            return await call(request, **options)

        monkeypatch.setattr(client._connection, "call", recorded)
        async with session.barrier("phase", 1) as barrier:
            assert await barrier.finish() == 0
        assert paths == ["/v1/barriers/phase/enter", "/v1/barriers/phase/leave"]


async def test_too_few_are_a_refusal_and_a_loss_is_one() -> None:
    """With the reason; and a session that ended is not inside any more."""
    async with (
        running_node() as node,
        Client(node.endpoint) as client,
    ):
        session = await client.session().open()
        with pytest.raises(BarrierIncomplete) as refusal:
            await session.barrier("phase", 2, wait=0).acquire()
        assert (refusal.value.size, refusal.value.present) == (2, 0)
        barrier = session.barrier("alone", 1)
        await barrier.acquire()
        assert await barrier.check()
        await client.close_session(session.id)
        with pytest.raises(LockLost):
            await barrier.finish()


async def test_threads_use_it_without_asyncio() -> None:
    """The same for synchronous code."""
    left: list[int] = []

    def participant(endpoint: str) -> None:
        with (
            SyncClient(endpoint) as client,
            client.session() as session,
            session.barrier("phase", 2, wait="30s") as barrier,
        ):
            left.append(barrier.finish("30s"))

    async with running_node() as node:
        threads = [threading.Thread(target=participant, args=[node.endpoint]) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            await asyncio.to_thread(thread.join)
    assert left == [0, 0]


async def test_the_end_of_the_round_is_not_a_loss(monkeypatch: pytest.MonkeyPatch) -> None:
    """A read of the session can show the end of the round before `finish` has its response."""
    async with (
        running_node() as node,
        Client(node.endpoint) as client,
        client.session() as session,
    ):
        call = client._connection.call

        async def overtaken(request: Request, **options: Any) -> Response:
            response = await call(request, **options)
            if request.path.endswith("/leave"):
                await session._lease.compare(10_000)
            return response

        monkeypatch.setattr(client._connection, "call", overtaken)
        async with session.barrier("phase", 1) as barrier:
            assert await barrier.finish() == 0
