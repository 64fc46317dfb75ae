"""A node that gets more than it can process refuses ordinary work, and lets renewals and releases pass."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from coterie.api.channel import ITEMS_MAX, OPERATIONS_MAX
from coterie.api.jobs import PutJob
from coterie.api.locks import ReleaseLock
from coterie.gateway.channel import connection
from coterie.gateway.operations import scheduler
from coterie.net.time_share import TimeShare
from coterie.node.window import PLACES_MAX, PLACES_MIN
from coterie.testing.local_node import LocalNode
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.polling import until


@contextmanager
def busy(api: Api, kind: str = "ordinary") -> Iterator[TimeShare]:
    """Give ordinary requests no turn, as if many others were ahead of them."""
    share = getattr(api.gateway._context.scheduler, kind)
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


@pytest.mark.parametrize(("places", "counted"), [(1, 0), (PLACES_MAX, 1)])
async def test_a_caller_that_gives_up_shows_an_overload_if_the_window_is_full(
    make_api: MakeApi, places: int, counted: int
) -> None:
    api = await make_api(clock=lambda: 0.0)
    channel = await ChannelClient.open(api)
    api.node.window.enter("", places)
    with busy(api):
        await channel.send(*puts(1), [1, "cancel"])
        await channel.next(1)
    api.node.window.leave("", places)
    assert api.gateway.overloaded == counted


@pytest.mark.parametrize(("waited_s", "counted"), [(0.5, 0), (1.5, 1)])
@pytest.mark.parametrize("queue", ["long", "_slow_reads"])
async def test_a_read_that_waits_long_for_its_turn_is_served_and_shows_an_overload(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, queue: str, waited_s: float, counted: int
) -> None:
    """Many searches at once fail nowhere, but each takes minutes."""
    now, search = [0.0], "/v1/tubes/t/jobs?search=ann"
    api = await make_api(clock=lambda: now[0], queue_timeout_ms=1_000)
    # The first search seems slow, so the second one goes through both queues.
    with monkeypatch.context() as patch:
        patch.setattr(scheduler, "SLOW_S", -1)
        await api.get(search)
    with busy(api, queue) as share:
        request = asyncio.create_task(api.get(search))
        await until(lambda: len(share) == 1)
        now[0] = waited_s
    assert ((await request).status, api.gateway.overloaded) == (200, counted)


async def test_the_queues_of_all_channels_have_limited_memory(make_api: MakeApi) -> None:
    """Beyond it, ordinary operations are refused. In their connections, they would block the renewals."""
    api = await make_api(clock=lambda: 0.0)
    channel, quota = await ChannelClient.open(api), api.gateway._context.admission.queued
    session = await channel.session()
    quota.limit = 200_000
    with busy(api):
        await channel.send(*puts(100, 4_000))
        renewed = await channel.call("renewSession", {"id": f"{session}", "session": session})
        assert renewed.status == 200
        assert quota.total < quota.limit
    statuses = {id: (await channel.next(id))[0] for id in range(1, 101)}
    assert {*statuses.values()} == {201, 503}
    assert (bodies(api), quota.total) == ([id for id in statuses if statuses[id] == 201], 0)


@pytest.mark.parametrize("is_stuck", [False, True])
async def test_a_backlog_stays_before_the_log(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, is_stuck: bool
) -> None:
    """There, it can still be refused. But a log that stands still must not block stale reads."""
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    channel = await ChannelClient.open(api)
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        await channel.send(*puts(200))
        await until(lambda: len(api.node.taken) >= PLACES_MIN)
        await api.get("/livez")
        assert len(api.node.taken) < PLACES_MIN + 20
        if is_stuck:
            now[0] = 0.9
            assert (await channel.call("listLocks", {"consistency": "stale"})).status == 200
    api.node._seal()
    assert ((await channel.next(200))[0], bodies(api)) == (201, [*range(1, 201)])


async def test_large_requests_wait_for_the_window_too_but_not_before_small_ones(
    make_api: MakeApi,
) -> None:
    """In the queue of the leader, they could only time out."""
    now = [0.0]
    api = await make_api(clock=lambda: now[0], queue_timeout_ms=100)
    scheduler = api.gateway._context.scheduler
    api.node.window.enter("", PLACES_MAX)
    put = partial(api.post, "/v1/tubes/t/jobs")
    # A turn checks the window after its request.
    assert (await put({"body": "x" * 20_000})).status == 201
    large = asyncio.create_task(put({"body": "x" * 20_000}))
    await until(lambda: large.done() or len(scheduler.large) == 1)
    assert ((await put({"body": "x"})).status, large.done()) == (201, False)
    now[0] = 0.2
    api.node.window.leave("", PLACES_MAX)
    problem = (await large).body
    assert (problem["code"], problem["definite"], len(api.node.taken)) == ("overloaded", True, 2)


@pytest.mark.parametrize(("places_min", "started"), [(1, PLACES_MIN // 4), (2, 40)])
async def test_large_requests_leave_most_of_the_window_to_small_ones(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, places_min: int, started: int
) -> None:
    # A local node gives each write one place.
    monkeypatch.setattr("coterie.gateway.operations.scheduler._LARGE_PLACES_MIN", places_min)
    api = await make_api(clock=lambda: 0.0)
    waiting, put = api.gateway._context.scheduler.large, partial(api.post, "/v1/tubes/t/jobs")
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        requests = [asyncio.create_task(put({"body": "x" * 20_000})) for _ in range(40)]
        await until(lambda: len(api.node.taken) + len(waiting) == 40)
        await until(lambda: len(api.node.taken) >= started)
        await api.get("/livez")
        assert len(api.node.taken) == started
    api.node._seal()
    assert {one.status for one in await asyncio.gather(*requests)} == {201}


async def test_one_turn_refuses_all_late_large_requests_and_starts_the_newest(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.gateway.operations.scheduler._LARGE_IN_ORDER_MAX", 2)
    now, requests = [0.0], []
    api = await make_api(clock=lambda: now[0], queue_timeout_ms=1_000)
    api.node.window.enter("", PLACES_MAX)
    with busy(api, "large") as share:
        for now[0] in 0.0, 0.1, 1.5:
            requests.append(
                asyncio.create_task(api.post("/v1/tubes/t/jobs", {"body": "x" * 20_000}))
            )
            await until(lambda: len(share) == len(requests))
    assert [one.status for one in await asyncio.gather(*requests)] == [503, 503, 201]
    api.node.window.leave("", PLACES_MAX)


async def test_a_channel_reads_again_after_its_last_operation_has_filled_the_queue(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_QUEUED_BYTES_MAX", 100)
    monkeypatch.setattr(connection, "UNREAD_BYTES_MAX", 100)
    channel = await ChannelClient.open(await make_api())
    for put in puts(3, 200):
        await channel.send(put)
        assert (await channel.next(put[0]))[0] == 201


def releases(session: str, count: int) -> list[Any]:
    return [
        [id, "releaseLock", {"name": "l", "session": session, "hold": id}]
        for id in range(1, count + 1)
    ]


async def test_a_renewal_passes_a_flood_of_releases_and_none_is_refused(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [0.0]
    api = await make_api(clock=lambda: now[0], queue_timeout_ms=1_000)
    channel = await ChannelClient.open(api)
    session, taken = await channel.session(), api.node.taken
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        renewal = [700, "renewSession", {"id": f"{session}", "session": session}]
        await channel.send(*releases(session, 600), renewal)
        await until(lambda: any(command.renews for command in taken))
        now[0] = 5.0
        await api.get("/v1/locks?consistency=stale")
        assert len(taken) < PLACES_MIN + 10
        await channel.send([701, "putJob", {"tube": "t", "body": "1"}], [600, "cancel"])
        assert (await channel.next(600))[0] == 499
    api.node._seal()
    assert {(await channel.next(id))[0] for id in range(1, 600)} == {200}
    assert (await channel.next(701))[0] == 201
    assert [one.hold for one in taken if type(one) is ReleaseLock] == [*range(1, 600)]
    assert type(taken[-1]) is PutJob
    assert api.gateway._context.admission.queued.total == 0


async def test_releases_advance_while_others_keep_the_window_full(make_api: MakeApi) -> None:
    api = await make_api(clock=lambda: 0.0)
    channel = await ChannelClient.open(api)
    session = await channel.session()
    api.node.window.enter("", PLACES_MAX)
    with busy(api):
        await channel.send(*releases(session, 50))
        assert (await channel.next(50))[0] == 200
    api.node.window.leave("", PLACES_MAX)


async def test_an_election_does_not_move_the_whole_backlog_into_the_log(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    channels = [await ChannelClient.open(api) for _ in range(3)]
    with monkeypatch.context() as no_leader:
        no_leader.setattr(LocalNode, "_seal", lambda _: None)
        for channel in channels:
            await channel.send(*puts(500))
        for now[0], count in (0.0, PLACES_MIN), (1.5, PLACES_MAX), (2.5, 1_500):
            await until(lambda count=count: len(api.node.taken) >= count)
            await api.get("/livez")
            assert len(api.node.taken) < count + 20
    api.node._seal()


async def test_only_releases_that_a_session_protects_can_wait(api: Api) -> None:
    """A worker does not touch a job while it deletes it, so a late delete would let the job run twice."""
    routes = api.gateway._context.operations
    assert {name for name, route in routes.items() if route.releases_hold} == {
        "releaseLock",
        "releaseLocks",
        "releaseSemaphore",
        "releaseTicket",
    }


@pytest.mark.parametrize(
    ("call", "fields"),
    [
        ("deleteJob", {"result": "x" * 7_800}),
        ("releaseJob", {"error": {"type": "E", "message": "x"}, "traceback": "x" * 4_000}),
        ("failJob", {"error": {"type": "E", "message": "x"}, "traceback": "x" * 4_000}),
    ],
)
async def test_a_renewal_passes_the_ends_of_many_jobs_with_results(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, call: str, fields: dict[str, str]
) -> None:
    api = await make_api(clock=lambda: 0.0)
    channel = await ChannelClient.open(api)
    session = await channel.session()
    ends = [[id, call, {"job": id, "token": 1, **fields}] for id in range(1, 101)]
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        await channel.send(*ends, [700, "renewSession", {"id": f"{session}", "session": session}])
        await until(lambda: any(command.renews for command in api.node.taken))
        assert len(api.node.taken) > len(ends)
    api.node._seal()
