"""A wait ends only with its grant, a refusal of the cluster, its deadline, or the end of its session."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest
from aiohttp import web

from coterie.client.aio import AsyncClient, connection_of
from coterie.client.rpc import operations, polls
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import Call, Done, Endpoints, Failed, Pause, Policy, Send
from coterie.errors import Indefinite, LockHeld, LockLost
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client
from tests.client.network import Proxy
from tests.client.proxied_node import ProxiedNode
from tests.client.rpc.test_retry import ConstantBackoff, problem
from tests.client.waiters import KINDS, blocked
from tests.polling import until

FAST = Policy(pause_first_ms=1, pause_most_ms=5)


@pytest.fixture
async def near(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client without a network in between."""
    async with AsyncClient(served.endpoint) as client:
        yield client


@pytest.mark.parametrize("fault", ["lost", "unsent", "late", 404, 500, 503])
@pytest.mark.parametrize("wait_s", [15, 50])
@pytest.mark.parametrize("hold", [None, 1])
def test_a_fault_at_every_point_of_a_poll(hold: int | None, fault: Any, wait_s: int) -> None:
    """The lock stays held, and the node waits as long as each attempt asks."""
    for fault_ms in range(0, wait_s * 1_000, 500):
        error, ended_ms = _wait(hold, wait_s * 1_000, fault, fault_ms)
        assert isinstance(error, LockHeld), (fault_ms, error)
        # Unless the last attempt gets no response, the wait ends on time.
        late_ms = Policy().attempt_ms if fault == "late" else 1_000
        assert 0 <= ended_ms - wait_s * 1_000 <= late_ms, fault_ms


def test_a_wait_with_a_ttl_is_one_request() -> None:
    """A second one would lose the position in the queue."""
    request = operations.acquire_lock("orders", ttl="10s", wait_ms=600_000)
    assert next(polls.polls_of(request, lambda: 0)).wait_ms == 600_000


def _wait(hold: int | None, wait_ms: int, fault: Any, fault_ms: int) -> tuple[Exception, int]:
    """Wait in simulated time; return the error, and its time."""
    now_ms, endpoints = 0, Endpoints(["a", "b", "c"])
    request = operations.acquire_lock("orders", session="s", hold=hold, wait_ms=wait_ms)
    steps = polls.polls_of(request, lambda: now_ms)
    poll = next(steps)
    while True:
        deadline_ms = now_ms + 10_000 + poll.wait_ms + poll.later_ms
        call = Call(poll, endpoints, Policy(), deadline_ms, ConstantBackoff())
        step = call.begin(now_ms)
        while isinstance(step, Send):
            body = json.loads(step.body or b"")
            whole_ms = int(body["wait"].removesuffix("ms"))
            asked_ms = min(whole_ms, int(body.get("poll", body["wait"]).removesuffix("ms")))
            if fault is not None and fault_ms < now_ms + asked_ms:
                now_ms = now_ms + step.timeout_ms if fault == "late" else fault_ms
                if isinstance(fault, int):
                    step = call.answered(step, fault, {}, b"<html>", now_ms)
                else:
                    step = call.failed(step, fault, "fault", now_ms)
                fault = None
            elif asked_ms > step.timeout_ms:
                now_ms += step.timeout_ms
                step = call.failed(step, "late", "", now_ms)
            elif asked_ms < whole_ms:
                now_ms += asked_ms
                step = call.answered(step, 409, {}, problem("still_waiting"), now_ms)
            else:
                now_ms += asked_ms
                step = call.answered(step, 409, {}, problem("lock_held"), now_ms)
        assert isinstance(step, Failed)
        try:
            poll = steps.throw(step.error)
        except Exception as error:  # noqa: BLE001 - the result
            return error, now_ms


def test_a_grant_whose_response_was_lost_at_the_deadline_arrives() -> None:
    """The attempt without a wait finds that the key has an outcome."""
    request = operations.acquire_lock("orders", session="s", wait_ms=1_000)
    call = Call(request, Endpoints(["a", "b"]), Policy(), 11_000, ConstantBackoff())
    first = call.begin(0)
    assert isinstance(first, Send)
    probe = call.failed(first, "lost", "cut", 1_000)
    assert isinstance(probe, Send)
    again = call.answered(probe, 422, {}, problem("idempotency_key_reused"), 1_001)
    assert isinstance(again, Send)
    assert (again.body, again.headers) == (first.body, first.headers)
    assert isinstance(call.answered(again, 200, {}, b"{}", 1_002), Done)


@pytest.mark.parametrize("variant", ["asyncio", "sync"])
@pytest.mark.parametrize("kind", KINDS)
async def test_a_wait_outlasts_an_outage_and_many_polls(
    served: ServedNode, near: AsyncClient, kind: str, variant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connections are cut for much longer than a poll and the timeout of the client."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 20)
    async with (
        Proxy(served.endpoint) as proxy,
        either_client(variant, proxy.endpoint, timeout_ms=1_000, policy=FAST) as far,
        blocked(kind, near, far) as (wait, unblock),
    ):
        waiting = asyncio.create_task(wait())
        await until(lambda: served.node.machine.core.parked or waiting.done())
        ends_ms = near.clock() + 1_300
        while near.clock() < ends_ms:
            proxy.cut()
            await asyncio.sleep(0.005)
        assert not waiting.done(), waiting.result()
        await unblock()
        assert await waiting


async def test_a_cut_connection_does_not_extend_the_wait(
    served: ServedNode, near: AsyncClient
) -> None:
    """Cluster time stands still, so only the client can end the repeated poll."""
    served.flows = False
    async with (
        Proxy(served.endpoint) as proxy,
        AsyncClient(proxy.endpoint, policy=FAST) as far,
        near.session() as holder,
        holder.lock("orders"),
        far.session() as session,
    ):
        waiting = asyncio.create_task(session.lock("orders").acquire("300ms"))
        await until(lambda: served.node.machine.core.parked)
        proxy.cut()
        with pytest.raises(LockHeld):
            await waiting
        assert not served.node.machine.core.parked


@pytest.mark.parametrize("status", [302, 400, 403, 404, 429, 500])
async def test_responses_of_a_proxy_end_nothing(status: int) -> None:
    """Neither a worker, a runner, an election, a watch, nor a wait of the command line."""
    refused: list[str] = []
    done: set[str] = set()

    async def gate(path: str) -> web.Response | None:
        refused.append(path)
        is_down = refused.count(path) <= 2
        return web.json_response({"code": "NoBackend"}, status=status) if is_down else None

    async def handle(held: Any) -> None:
        done.add(held.kind)

    async with (
        ProxiedNode() as server,
        AsyncClient(server.served.endpoint) as near,
        AsyncClient(server.endpoint, policy=FAST) as far,
    ):
        server.gate = gate
        await near.tube("mail").put("hello")
        await near.tube("shell").put("hello")
        await near.pool("imports").put(["orders"])
        worker, runner = far.worker("mail", handle=handle), far.runner("imports")
        runner.task(handle)
        reserve = operations.reserve_from_tubes(tubes=["shell"], wait_ms=60_000)
        blocking = BlockingClient([f"http://{server.endpoint}"], policy=FAST)
        async with asyncio.TaskGroup() as group:
            group.create_task(worker.run(signals=False))
            group.create_task(runner.run(signals=False))
            watch = group.create_task(anext(far.watch("/locks/")))
            await far.election("scheduler").run(handle, signals=False)
            assert (await asyncio.to_thread(blocking.send, reserve)).jobs
            await until(lambda: len(done) == 3 and refused.count("/v1/watch") > 2)
            watch.cancel()
            worker.stop()
            runner.stop()


async def test_a_waiter_that_lost_its_session_in_an_outage_releases_its_grant() -> None:
    """The cluster still has the session, because its time stood still."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint, policy=FAST) as client:
        server.hold("orders")
        session = await client.session(ttl="1s").open()
        waiting = asyncio.create_task(session.lock("orders").acquire())
        await until(lambda: server.waiters)

        async def down(_path: str) -> web.Response:
            return web.Response(status=502)

        server.gate, server.swallowed = down, "/acquire"
        server.release("orders")
        with pytest.raises(LockLost):
            await waiting
        assert server.holder("orders") is not None
        server.gate = None
        await until(lambda: server.holder("orders") is None)


async def test_a_revocation_whose_wait_fails_is_not_definite() -> None:
    """A repeat could revoke the next holder."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint, timeout_ms=2_000) as client:

        async def gate(_path: str) -> web.Response | None:
            return web.Response(status=404) if server.count("POST", "/revoke") > 1 else None

        server.hold("orders")
        server.gate = gate
        with pytest.raises(Indefinite, match="cannot wait for the end"):
            await client.revoke("orders", wait_ms=50)


@pytest.mark.parametrize("urls", [["http://a:1"], ["http://a:1", "http://b:1"]])
def test_polls_that_fail_together_are_repeated_one_after_another(urls: list[str]) -> None:
    """This delays neither a keepalive nor the end of a wait."""
    endpoints = Endpoints(urls)

    def pause_ms(request: Request, now_ms: int = 0) -> int | None:
        call = Call(request, endpoints, Policy(), 60_000, ConstantBackoff())
        sent = call.begin(now_ms)
        assert isinstance(sent, Send)
        step = call.failed(sent, "lost", "the response was overdue", now_ms)
        return step.pause_ms if isinstance(step, Pause) else 0

    poll = operations.acquire_lock("a", session="s", hold=1, wait_ms=20_000)
    usual_ms = 0 if len(endpoints) > 1 else ConstantBackoff().next_ms()
    assert [pause_ms(poll) for _ in range(100)] == [max(usual_ms, 2 * at) for at in range(100)]
    assert pause_ms(operations.renew_session("s", session="s")) == usual_ms
    assert pause_ms(poll.with_wait(50)) == 50
    assert pause_ms(poll, now_ms=200) == usual_ms


async def test_the_oldest_poll_leaves_a_silent_node_first(near: AsyncClient) -> None:
    transport = connection_of(near)._transport()
    moved: list[int] = []
    transport.polls["http://a:1"] = {at: partial(moved.append, at) for at in range(3)}
    transport.node_is_silent("http://a:1", 0)
    assert moved == [0, 1, 2]


async def test_the_waiters_of_an_ended_session_send_one_release() -> None:
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        server.hold("orders")
        session = await client.session(ttl="1h").open()
        lock = session.lock("orders")
        lease: Any = lock._sessions
        waiting = asyncio.gather(*(lock.acquire() for _ in range(5)), return_exceptions=True)
        await until(lambda: server.waiters == 5)
        lease.renewer.lose("no renewal in time")
        server.end(session.id)
        assert all(isinstance(each, LockLost) for each in await waiting)
        await until(lambda: not lease.holds)
        assert server.count("POST", "/release") == 1


async def test_a_burst_does_not_fall_back_to_http(
    served: ServedNode, near: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The further channels open later than the time limit for a connection."""
    monkeypatch.setattr("coterie.client.rpc.channel.OPERATIONS_MAX", 2)
    connection = connection_of(near)
    await near.tube("other").put("opens the first channel")
    transport = connection._transport()
    async with asyncio.TaskGroup() as group:
        reserves = [operations.reserve_from_tubes(tubes=["mail"], wait_ms=20_000) for _ in range(6)]
        tasks = [
            group.create_task(connection.call(each, policy=Policy(connect_ms=0)))
            for each in reserves
        ]
        await until(lambda: served.node.machine.core.parked == 6)
        for task in tasks:
            task.cancel()
    assert transport.http._pool is None
