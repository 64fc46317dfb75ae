"""Each acquire is a hold of its own: it keeps its place, and it ends alone."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from aiohttp import web

from coterie import AsyncClient, LockLost, Request
from coterie.client.aio import connection_of
from coterie.client.leases.held import hold_of
from coterie.client.rpc import polls
from coterie.errors import Occupied, Refused, Timeout
from coterie.testing import VirtualCluster
from tests.client.proxied_node import ProxiedNode, problem
from tests.polling import until

Create = Callable[[Any], Any]

# By kind: the path of an object, a hold of a part of it, and a hold of all of it.
KINDS: dict[str, tuple[str, Create, Create]] = {
    "lock": ("locks/x", lambda on: on.lock("x", shared=True), lambda on: on.lock("x")),
    "locks": ("locks/x", lambda on: on.lock("x", shared=True), lambda on: on.locks("w", "x")),
    "units": ("semaphores/x", lambda on: on.semaphore("x"), lambda on: on.semaphore("x", units=2)),
    "claim": ("resources/x", lambda on: on.claim("x"), lambda on: on.claim("x", count=2)),
}
each_kind = pytest.mark.parametrize(("path", "part", "whole"), KINDS.values(), ids=KINDS)


async def create_objects(client: AsyncClient) -> None:
    await client.semaphore("x").set_limit(2)
    for ticket in "ab":
        await client.resource("x").add(ticket)


@pytest.fixture
async def node() -> AsyncIterator[ProxiedNode]:
    async with ProxiedNode() as node:
        yield node


@pytest.fixture
async def near(node: ProxiedNode) -> AsyncIterator[AsyncClient]:
    """A client that does not use the proxy."""
    async with AsyncClient(node.served.endpoint) as client:
        await create_objects(client)
        yield client


@pytest.fixture
async def far(node: ProxiedNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(node.endpoint) as client:
        yield client


async def until_queue(client: AsyncClient, path: str, length: int) -> None:
    async with asyncio.timeout(30):
        while (await client.call(Request("GET", f"/v1/{path}"))).body["queue_length"] != length:
            pass


@each_kind
async def test_a_large_request_is_not_overtaken_between_its_polls(
    node: ProxiedNode,
    near: AsyncClient,
    far: AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    part: Create,
    whole: Create,
) -> None:
    monkeypatch.setattr(polls, "POLL_MS_MAX", 5)
    node.served.flows = True
    first, overtook = part(near), []
    await first.acquire()

    async def before_poll(path: str) -> None:
        if path.endswith(("/acquire", "/claim")) and len(overtook) < 10:
            async with near.session() as other:
                overtook.append(bool(await part(other).acquire(blocking=False)))

    node.gate = before_poll
    waiting = asyncio.create_task(whole(far).acquire("1h"))
    await until(lambda: len(overtook) == 10)
    await first.release()
    assert await waiting
    assert overtook == [True] + [False] * 9


@each_kind
async def test_tasks_of_one_session_wait_in_the_queue_of_the_cluster(
    near: AsyncClient, far: AsyncClient, path: str, part: Create, whole: Create
) -> None:
    tokens = {}

    async def work(number: int, client: AsyncClient) -> None:
        async with whole(client) as held:
            tokens[number] = held.token

    async with asyncio.TaskGroup() as group, whole(near):
        for number, client in enumerate((near, near, far, near), 1):
            group.create_task(work(number, client))
            await until_queue(near, path, number)
    assert sorted(tokens, key=tokens.__getitem__) == [1, 2, 3, 4]
    assert len(set(tokens.values())) == 4


@each_kind
async def test_late_copies_of_requests_do_not_change_the_next_hold(
    node: ProxiedNode, near: AsyncClient, far: AsyncClient, path: str, part: Create, whole: Create
) -> None:
    """They need no key, which the cluster could have forgotten."""
    async with far.session(ttl="1h") as session:
        node.writes.clear()
        async with whole(session):
            pass
        acquire, release = (each for each in node.writes if "/sessions" not in each.path)
        assert acquire.key is release.key is None
        with pytest.raises(Refused):
            await near.call(acquire)
        async with whole(session) as held:
            await near.call(release)
            assert await held.check()


@each_kind
async def test_a_cancelled_acquire_that_arrives_late_gets_nothing(
    node: ProxiedNode, near: AsyncClient, far: AsyncClient, path: str, part: Create, whole: Create
) -> None:
    async def delay(path: str) -> None:
        if path.endswith(("/acquire", "/claim")):
            late.append(node.writes[-1])
            acquiring.cancel()
            await asyncio.Future()

    late: list[Request] = []
    node.gate, node.swallowed = delay, "/release"
    acquiring = asyncio.create_task(whole(far).acquire())
    await until(lambda: node.swallowed is None)
    with pytest.raises(Refused):
        await near.call(late[0])
    assert await whole(near).acquire(0)


@each_kind
async def test_the_id_of_a_holder_does_not_end_its_hold(
    near: AsyncClient, far: AsyncClient, path: str, part: Create, whole: Create
) -> None:
    async with far.session() as session, whole(session) as held:
        with pytest.raises(Refused):
            await near.close_session(session.id)
        with pytest.raises(Refused):
            await near.call(
                Request("POST", f"/v1/{path}/release", {"session": session.id, "hold": 1})
            )
        assert await held.check()


@each_kind
def test_a_revoked_hold_that_is_slow_to_stop_loses_only_itself(
    coterie: VirtualCluster, path: str, part: Create, whole: Create
) -> None:
    """The renewals of its session do not extend it."""
    with coterie.client() as client, coterie.client() as operator, client.lock("other") as other:
        operator.semaphore("x").set_limit(2)
        for ticket in "ab":
            operator.resource("x").add(ticket)
        revoked = whole(client)
        revoked.acquire()
        operator.call(Request("POST", f"/v1/{path}/revoke", {}))
        coterie.advance("8500ms")
        assert (revoked.state, revoked.is_exclusive) == ("lost", True)
        with pytest.raises(Occupied):
            whole(operator).acquire(0)
        coterie.advance("1m")
        assert (other.state, other.check(), revoked.is_exclusive) == ("held", True, False)
        with part(operator) as successor:
            with pytest.raises(LockLost, match="revoked"):
                revoked.release()
            coterie.advance("1m")
            assert successor.check()


async def test_a_revoked_task_that_is_slow_to_stop_loses_only_itself(
    coterie: VirtualCluster,
) -> None:
    started, may_end = {}, asyncio.Event()

    async def work(task: Any) -> None:
        started.setdefault(task.id, task)
        try:
            await may_end.wait()
        finally:
            await may_end.wait()

    async with coterie.async_client() as client:
        await client.pool("x").put(["a", "b"])
        runner = client.runner("x", concurrency=2, tick="10ms")
        runner.task(work)
        running = asyncio.create_task(runner.run(signals=False))
        await until(lambda: len(started) == 2)
        await client.call(Request("POST", "/v1/pools/x/revoke", {"task": "a"}))
        coterie.advance("5m")
        states = {id: (task.state, task.is_exclusive) for id, task in started.items()}
        may_end.set()
        runner.stop()
        await running
    assert states == {"a": ("lost", False), "b": ("held", True)}


@each_kind
async def test_the_end_of_a_block_reports_a_loss_that_no_renewal_has_found(
    near: AsyncClient, far: AsyncClient, path: str, part: Create, whole: Create
) -> None:
    with pytest.raises(LockLost):
        async with whole(far):
            await near.call(Request("POST", f"/v1/{path}/revoke", {"force": True}))


def test_a_release_with_after_outlasts_the_client(coterie: VirtualCluster) -> None:
    with coterie.client() as client, client.lock("report") as lock:
        lock.release(after="1m")
    lock = coterie.client().lock("report")
    coterie.advance("59s")
    assert not lock.acquire(blocking=False)
    coterie.advance("2s")
    assert lock.acquire(blocking=False)


def test_a_release_outlasts_the_rotation_of_an_access_token(coterie: VirtualCluster) -> None:
    with coterie.client() as client:
        with client.lock("x"):
            coterie.fail_next("access_token_invalid", on="/release")
        assert client.lock("x").acquire()


@pytest.mark.parametrize("timeout", ["1m", 0])
def test_a_turn_lasts_as_long_as_its_block(coterie: VirtualCluster, timeout: str | int) -> None:
    fifo = coterie.client().fifo("x")
    fifo.create(done_timeout=timeout)
    with fifo.turn(note="deploy 812") as turn:
        coterie.advance("1h")
        assert (turn.state, turn.status().note) == ("held", "deploy 812")
        assert not fifo.turn().acquire(blocking=False)


async def test_a_withdrawn_poll_does_not_end_its_hold(
    node: ProxiedNode, far: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node refuses to wait on a connection that a proxy has half closed."""

    async def withdraw(path: str) -> web.Response | None:
        if not (path.endswith("/acquire") and node.waiters):
            return None
        node.release("x")
        return problem("withdrawn")

    monkeypatch.setattr(polls, "POLL_MS_MAX", 10)
    node.hold("x")
    node.gate = withdraw
    async with far.lock("x") as held:
        assert node.holder("x") == (held.session_id, held.token)


async def test_a_loss_does_not_hide_a_cancellation(near: AsyncClient) -> None:
    """A task that acquires again after `LockLost` would never stop."""

    async def work() -> None:
        async with near.lock("x", on_state=lambda _: working.cancel()):
            await near.revoke("x")
            await asyncio.Future()

    working = asyncio.create_task(work())
    with pytest.raises(asyncio.CancelledError):
        await working
    assert await near.lock("x").acquire()


def test_the_end_of_a_turn_outlasts_the_rotation_of_an_access_token(
    coterie: VirtualCluster,
) -> None:
    fifo = coterie.client().fifo("x")
    fifo.create()
    with fifo.turn():
        coterie.fail_next("access_token_invalid", on="/done")
    assert fifo.turn().acquire()


async def test_an_unconfirmed_delay_is_an_error(node: ProxiedNode, far: AsyncClient) -> None:
    """The close of the session would overtake the release, and free the lock at once."""

    async def fail(path: str) -> web.Response | None:
        return problem("no_leader") if path.endswith("/release") else None

    lock = far.lock("x")
    await lock.acquire()
    node.gate, connection_of(far).timeout_ms = fail, 100
    with pytest.raises(Timeout, match="after"):
        await lock.release(after="1m")
    node.gate = None


async def test_a_delay_is_not_confirmed_by_the_loss_of_its_session(
    node: ProxiedNode, far: AsyncClient
) -> None:
    """In an outage, the client gives its session up before the timeout of the release, which ends that request."""
    lock = await far.lock("x").acquire()

    async def fail(path: str) -> web.Response | None:
        if not path.endswith("/release"):
            return None
        hold_of(lock).renewer.lose("it was not renewed")
        return problem("no_leader")

    node.gate = fail
    with pytest.raises(Timeout, match="after"):
        await lock.release(after="1m")
    node.gate = None


def test_a_refused_end_of_a_turn_is_reported(coterie: VirtualCluster) -> None:
    """The turn then blocks its queue until its timeout."""
    fifo = coterie.client().fifo("x")
    fifo.create()
    with pytest.raises(LockLost), fifo.turn():
        coterie.fail_next("forbidden", on="/done")


def test_the_close_of_a_session_outlasts_the_rotation_of_an_access_token(
    coterie: VirtualCluster,
) -> None:
    client = coterie.client()
    with client.session(ttl="1h") as session:
        session.lock("x").acquire()
        coterie.fail_next("access_token_invalid", on="/close")
    assert client.lock("x", wait="1m").acquire()
