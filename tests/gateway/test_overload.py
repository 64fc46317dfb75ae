"""A node that gets more than it can process refuses ordinary work, and lets renewals and releases pass."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from coterie.api.channel import ITEMS_MAX, OPERATIONS_MAX
from coterie.api.jobs import PutJob
from coterie.gateway.channel import connection
from coterie.gateway.operations import scheduler
from coterie.net.time_share import TimeShare
from coterie.testing.local_node import LocalNode
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.polling import until


@contextmanager
def busy(api: Api) -> Iterator[TimeShare]:
    """Give ordinary requests no turn, as if many others were ahead of them."""
    share = api.gateway._context.scheduler.ordinary
    share._is_running = True
    yield share
    share._is_running = False
    share._schedule()


def puts(count: int, size: int = 1) -> list[Any]:
    return [[id, "putJob", {"tube": "t", "body": f"{id:0{size}}"}] for id in range(1, count + 1)]


def bodies(api: Api) -> list[int]:
    return [int(command.body) for command in api.node.taken if type(command) is PutJob]


async def test_renewals_and_releases_pass_the_backlog_of_their_channel(make_api: MakeApi) -> None:
    api = await make_api(clock=lambda: 0.0)
    channel = await ChannelClient.open(api)
    session = await channel.session()
    hold = {"name": "l", "session": session, "hold": 1}
    await channel.call("acquireLock", hold)
    with busy(api):
        await channel.send(*puts(ITEMS_MAX))
        renewed = await channel.call("renewSession", {"id": f"{session}", "session": session})
        released = await channel.call("releaseLock", hold)
        assert (renewed.status, released.status, bodies(api)) == (200, 200, [])
        assert (await channel.next(OPERATIONS_MAX + 1))[1]["code"] == "overloaded"
    assert (await channel.next(OPERATIONS_MAX))[0] == 201
    assert bodies(api) == [*range(1, OPERATIONS_MAX + 1)]


@pytest.mark.parametrize(
    "call", ["takeTasks", "awaitTurn", "touchJob", "extendTurn", "closeSession"]
)
async def test_other_urgent_operations_need_neither_a_turn_nor_room(api: Api, call: str) -> None:
    channel = await ChannelClient.open(api)
    with busy(api):
        await channel.send(*puts(OPERATIONS_MAX))
        assert (await channel.call(call, {})).body["code"] == "bad_request"


async def test_work_that_has_waited_too_long_is_refused_and_does_not_happen(
    make_api: MakeApi,
) -> None:
    now = [0.0]
    api = await make_api(clock=lambda: now[0], queue_timeout_ms=1_000)
    channel, session = await ChannelClient.open(api), await api.open()
    old, new = puts(2)
    with busy(api) as share:
        await channel.send(old)
        request = asyncio.create_task(api.post("/v1/tubes/t/jobs", {"body": "3"}))
        await until(lambda: len(share) == 2)
        now[0] = 1.5
        await channel.send(new)
        renewed = await api.post(f"/v1/sessions/{session}/keepalive", {"session": session})
        assert (renewed.status, (await api.get("/readyz")).status) == (200, 200)
    for problem in (await channel.next(1))[1], (await request).body:
        assert (problem["status"], problem["code"], problem["definite"]) == (
            503,
            "overloaded",
            True,
        )
    assert ((await channel.next(2))[0], bodies(api)) == (201, [2])


async def test_an_operation_that_is_cancelled_in_the_queue_does_not_happen(
    make_api: MakeApi,
) -> None:
    api = await make_api(clock=lambda: 0.0)
    channel = await ChannelClient.open(api)
    with busy(api):
        await channel.send(*puts(2), [1, "cancel"])
        assert (await channel.next(1))[0] == 499
    assert ((await channel.next(2))[0], bodies(api)) == (201, [2])


async def test_the_queues_of_all_channels_have_limited_memory(make_api: MakeApi) -> None:
    """Beyond it, operations stay in their connections. They are neither lost nor reordered."""
    api = await make_api(clock=lambda: 0.0)
    channel, pool = await ChannelClient.open(api), api.gateway._context.admission.queued
    pool.limit = 50_000
    with busy(api):
        await channel.send(*puts(100, 4_000))
        await until(lambda: pool.total and not api.gateway._context.scheduler.urgent)
        assert pool.total < 2 * pool.limit
    assert (await channel.next(100))[0] == 201
    assert (bodies(api), pool.total) == ([*range(1, 101)], 0)


@pytest.mark.parametrize("is_stuck", [False, True])
async def test_a_backlog_stays_before_the_log(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, is_stuck: bool
) -> None:
    """There, it can still be refused. But a log that stands still must not block stale reads."""
    monkeypatch.setattr(scheduler, "_WRITES_MAX", 20)
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    channel = await ChannelClient.open(api)
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        await channel.send(*puts(200))
        await until(lambda: api.node.taken)
        await api.get("/livez")
        assert 20 <= len(api.node.taken) < 40
        if is_stuck:
            now[0] = 0.9
            assert (await channel.call("listLocks", {"consistency": "stale"})).status == 200
    api.node._seal()
    assert ((await channel.next(200))[0], bodies(api)) == (201, [*range(1, 201)])


async def test_a_channel_reads_again_after_its_last_operation_has_filled_the_queue(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_QUEUED_BYTES_MAX", 100)
    monkeypatch.setattr(connection, "UNREAD_BYTES_MAX", 100)
    channel = await ChannelClient.open(await make_api())
    for put in puts(3, 200):
        await channel.send(put)
        assert (await channel.next(put[0]))[0] == 201
