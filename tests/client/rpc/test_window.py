"""A burst of calls waits in the client, in order."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from coterie.client.aio import AsyncClient
from coterie.client.rpc import window
from coterie.client.rpc.window import PLACES, Place, Window
from coterie.errors import ClientClosed, Definite
from coterie.testing.served_node import ServedNode
from tests.client.proxied_node import ProxiedNode, problem
from tests.polling import until

HOUR_MS = 3_600_000


async def run_ready_tasks() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.mark.parametrize("no_channel", ["", "1"])
async def test_puts_of_any_size_keep_their_order(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, no_channel: str
) -> None:
    monkeypatch.setenv("COTERIE_NO_CHANNEL", no_channel)
    sizes = [
        *[1] * 2 * PLACES,
        50_000,
        1,
        10_000,
        1,
        1_500,
        12_000,
        1,
    ]  # In JSON, each character takes six bytes.
    async with AsyncClient(served.endpoint) as client:
        puts = await asyncio.gather(*(client.tube("t").put("\0" * size) for size in sizes))
    ids = [put.job for put in puts]
    assert ids == sorted(ids)


async def test_a_burst_of_acquires_passes_the_window_and_its_waiters_leave_it(
    served: ServedNode,
) -> None:
    count = 3 * PLACES + window.ACQUIRES_MAX
    async with AsyncClient(served.endpoint, timeout_ms=HOUR_MS) as client:
        holder, waiter = [await client.session(ttl="1h").open() for _ in range(2)]
        held = await asyncio.gather(*(holder.lock(f"l{at}").acquire() for at in range(count)))
        assert len(client._connection._transport()._channels[f"http://{served.endpoint}"]) == 1
        waiting = asyncio.gather(
            *(waiter.lock(f"l{at}", wait="1h").acquire() for at in range(count))
        )
        await until(lambda: served.node.machine.locks.waiters == count)
        await client.tube("t").put("x")
        await asyncio.gather(*(one.release() for one in held))
        assert all(one.token for one in await waiting)


@pytest.fixture
async def blocked(
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[tuple[AsyncClient, ProxiedNode]]:
    """A client whose window is full."""

    async def gate(path: str) -> None:
        if "blocked" in path:
            await asyncio.Future()

    monkeypatch.setattr(window, "PLACES", 1)
    async with ProxiedNode() as node, AsyncClient(node.endpoint, timeout_ms=HOUR_MS) as client:
        node.gate = gate
        put = asyncio.create_task(client.tube("blocked").put("x"))
        await node.until_seen("POST", "/jobs")
        yield client, node
        put.cancel()
        await asyncio.gather(put, return_exceptions=True)


@pytest.mark.parametrize("other_acquires", [0, window.ACQUIRES_MAX])
async def test_locks_pass_the_queue_and_close_ends_it(
    blocked: tuple[AsyncClient, ProxiedNode], other_acquires: int
) -> None:
    client, node = blocked
    client._connection._transport().acquires = other_acquires
    queued = asyncio.create_task(client.tube("queued").put("x"))
    async with client.session() as session, session.lock("orders", wait=0):
        await client.keepalive(session.secret)
    await client.close()
    with pytest.raises(ClientClosed):
        await queued
    assert node.count("POST", "/queued/jobs") == 0


async def test_a_refused_put_is_repeated_before_the_next_one() -> None:
    refusals = [problem("overloaded")]

    async def gate(_: str) -> web.Response | None:
        return refusals.pop() if refusals else None

    async with ProxiedNode() as node, AsyncClient(node.endpoint) as client:
        node.gate = gate
        first, second = await asyncio.gather(*(client.tube("t").put(body) for body in "ab"))
    assert first.job < second.job


async def test_at_most_a_window_of_puts_overtakes_one() -> None:
    places = Window(lambda: "channel")
    slow, *others = puts = [Place(1, "t") for _ in range(PLACES)]
    assert all(map(places.try_enter, puts))
    for put in others:
        places.leave(put, was_served=True)
    assert not places.try_enter(Place(1, "t"))
    places.leave(slow, was_served=True)
    assert places.try_enter(Place(PLACES, None))


async def test_a_put_waits_for_those_on_another_channel() -> None:
    places = Window(object)
    assert [places.try_enter(Place(1, tube)) for tube in "aab"] == [True, False, True]


def queue_for_all(places: Window, timeout_ms: int) -> asyncio.Task[int]:
    """Start a call that has to wait for the whole window."""
    place = Place(PLACES, None)
    assert not places.try_enter(place)
    return asyncio.create_task(places.wait(place, timeout_ms))


@pytest.mark.parametrize("has_entered", [False, True])
async def test_a_cancelled_call_makes_room(has_entered: bool) -> None:
    places, first = Window(object), Place(PLACES, None)
    assert places.try_enter(first)
    cancelled, last = (queue_for_all(places, HOUR_MS) for _ in "ab")
    await run_ready_tasks()
    if not has_entered:
        cancelled.cancel()
    places.leave(first, was_served=True)
    cancelled.cancel()
    assert not places.try_enter(Place(0, None)), "a new call has overtaken the queue"
    await last


@pytest.mark.parametrize("was_served", [False, True])
async def test_the_queue_times_out_only_without_service(
    monkeypatch: pytest.MonkeyPatch, was_served: bool
) -> None:
    now_s = asyncio.get_running_loop().time()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
    places, earlier = Window(object), [Place(1, None) for _ in range(3)]
    assert all(map(places.try_enter, earlier))
    queued = queue_for_all(places, 10_000)
    await run_ready_tasks()
    for place in earlier:
        now_s += 8
        await run_ready_tasks()
        places.leave(place, was_served=was_served)
    [result] = await asyncio.gather(queued, return_exceptions=True)
    assert result == pytest.approx(10_000, abs=1) if was_served else isinstance(result, Definite)
