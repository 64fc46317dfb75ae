"""The SDK stops the work under a revoked grant, and releases it only when the work has stopped."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.leases import lease
from coterie.client.leases.grants import HeldBySession
from coterie.client.rpc.requests import Request
from coterie.client.session import AsyncSession
from coterie.errors import LockLost
from coterie.testing.served_node import ServedNode
from tests.client.network import Proxy
from tests.polling import until

HANDLES: dict[str, tuple[str, Callable[[AsyncSession], HeldBySession]]] = {
    "lock": ("locks/x", lambda session: session.lock("x")),
    "locks": ("locks/x", lambda session: session.locks("w", "x")),
    "leadership": ("locks/election%2Fx", lambda session: session.candidate("x")),
    "units": ("semaphores/x", lambda session: session.semaphore("x")),
    "claim": ("resources/x", lambda session: session.claim("x")),
}


@pytest.fixture
async def operator(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client that has created the objects. Cluster time stands still, so nothing expires."""
    served.flows = False
    async with AsyncClient(served.endpoint) as client:
        session = await client.session(ttl="1h", owner="process").open()
        await client.semaphore("x").set_limit(1)
        await session.issue("x", "t")
        await client.pool("x").put(["a", "b"])
        yield client


@pytest.fixture(params=["pushes", "renewals", "shared renewals"])
async def session(
    request: pytest.FixtureRequest, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[AsyncSession]:
    """A session that learns of a revocation in one of these ways."""
    if request.param == "pushes":
        monkeypatch.setattr(lease, "RENEWAL_INTERVAL_MS_MAX", 3_600_000)
    else:
        monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
        monkeypatch.setattr(lease, "RENEWAL_INTERVAL_MS_MAX", 50)
    async with AsyncClient(served.endpoint) as client:
        count = 2 if request.param == "shared renewals" else 1
        sessions = [await client.session(ttl="1h", owner="process").open() for _ in range(count)]
        yield sessions[0]


async def revoke(operator: AsyncClient, path: str, **body: object) -> dict[str, Any]:
    return (await operator.call(Request("POST", f"/v1/{path}/revoke", body))).body


def revoked(served: ServedNode) -> int:
    """Return the number of revocations in the cluster."""
    return sum(len(session.revoked or ()) for session in served.node.machine.sessions)


class SlowToStop:
    """Work inside a block. When it is cancelled, it ends only after `may_end` is set."""

    def __init__(self, handle: HeldBySession) -> None:
        self.handle = handle
        self.works, self.stops, self.may_end = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.task = asyncio.create_task(self._work())

    async def _work(self) -> None:
        async with self.handle:
            self.works.set()
            try:
                await asyncio.Future()
            finally:
                self.stops.set()
                await self.may_end.wait()


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("kind", HANDLES)
async def test_a_revoked_grant_is_released_when_its_work_has_stopped(
    served: ServedNode, operator: AsyncClient, session: AsyncSession, kind: str, force: bool
) -> None:
    path, create = HANDLES[kind]
    other = session.lock("other")
    await other.acquire()
    work = SlowToStop(create(session))
    await work.works.wait()
    await revoke(operator, path, reason="deploy", force=force)
    await work.stops.wait()
    await other.check()
    assert (work.handle.state, work.handle.is_exclusive, revoked(served)) == ("lost", not force, 1)
    work.may_end.set()
    with pytest.raises(LockLost, match=r"was revoked.* \(deploy\)"):
        await work.task
    await until(lambda: len(served.node.machine.sessions.get(session.id).owned) == 1)
    await until(lambda: not revoked(served))
    assert await other.check()
    assert other.state == "held"


async def test_a_revoked_session_is_closed_when_all_its_work_has_stopped(
    served: ServedNode, operator: AsyncClient, session: AsyncSession
) -> None:
    work = SlowToStop(session.lock("x"))
    await work.works.wait()
    await operator.revoke_session(session.id, reason="retired")
    await work.stops.wait()
    closing = asyncio.create_task(session.close())
    await until(lambda: session.state == "free")
    for _ in range(5):
        assert (await operator.lock("x").show()).holders
    work.may_end.set()
    with pytest.raises(LockLost, match=r"was revoked \(retired\)"):
        await work.task
    await closing
    assert not (await operator.lock("x").show()).holders


async def test_a_revoked_session_also_waits_for_a_holder_without_a_block(
    operator: AsyncClient, session: AsyncSession
) -> None:
    lock = session.lock("x")
    await lock.acquire()
    await operator.revoke_session(session.id, reason="retired")
    await until(lambda: lock.state == "lost")
    closing = asyncio.create_task(session.close())
    await until(lambda: session.state == "free")
    for _ in range(5):
        assert (await operator.lock("x").show()).holders
    with pytest.raises(LockLost, match=r"was revoked \(retired\)"):
        await lock.release()
    await closing
    assert not (await operator.lock("x").show()).holders


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("kind", HANDLES)
async def test_a_grant_that_is_revoked_before_its_response_arrives_is_not_used(
    served: ServedNode, operator: AsyncClient, kind: str, force: bool
) -> None:
    """The response is lost at a node that hangs, so the request is repeated."""
    path, create = HANDLES[kind]
    machine = served.node.machine
    async with Proxy(served.endpoint) as proxy, AsyncClient(proxy.endpoint) as client:
        hangs = False
        proxy.on_response = lambda: not hangs or proxy.forget() is None
        session = await client.session(ttl="1h").open()
        handle, hangs = create(session), True
        acquiring = asyncio.create_task(handle.acquire())
        await until(lambda: machine.sessions.get(session.id).owned)
        [holder] = (await revoke(operator, path, force=force))["holders"]
        hangs = False
        proxy.cut()
        assert (await acquiring).token > holder["token"]
        await until(lambda: not revoked(served))
        assert len(machine.sessions.get(session.id).owned) == 1 + (kind == "locks")


async def test_tasks_of_one_session_do_not_share_a_claim(
    served: ServedNode, operator: AsyncClient, session: AsyncSession
) -> None:
    async with session.claim("x"):
        second = asyncio.create_task(session.claim("x", ticket="t").acquire())
        await until(lambda: served.node.machine.core.parked)
        assert (await operator.call(Request("GET", "/v1/resources/x"))).body["queue_length"] == 1
    await second


@pytest.mark.parametrize("path", ["pools/x", "locks/election%2Fx", "session"])
async def test_a_function_in_a_thread_keeps_its_grant_until_it_returns(
    served: ServedNode, operator: AsyncClient, path: str
) -> None:
    may_end, started = threading.Event(), []

    def work(held: Any) -> None:
        started.append(held)
        may_end.wait()

    async with AsyncClient(served.endpoint) as client:
        if "election" in path:
            running = asyncio.create_task(client.election("x", ttl="1h").run(work, signals=False))
        else:
            runner = client.runner("x", ttl="1h", tick="10ms")
            runner.task(work)
            running = asyncio.create_task(runner.run(signals=False))
        try:
            await until(lambda: started)
            await revoke(
                operator, f"sessions/{started[0].session.id}" if path == "session" else path
            )
            await until(lambda: started[0].state != "held")
            for _ in range(20):
                await operator.cluster()
                assert revoked(served) == 1
        finally:
            may_end.set()
        await until(lambda: not revoked(served))
        running.cancel()
        await asyncio.wait({running})


async def test_a_runner_continues_its_other_tasks(
    served: ServedNode, operator: AsyncClient
) -> None:
    started: list[Any] = []

    async def work(task: Any) -> None:
        started.append(task)
        await asyncio.Future()

    async with AsyncClient(served.endpoint) as client:
        runner = client.runner("x", concurrency=2, ttl="1h", tick="10ms")
        runner.task(work)
        running = asyncio.create_task(runner.run(signals=False))
        await until(lambda: len(started) == 2)
        assert (await revoke(operator, "pools/x", task="a", wait="1h"))["ended"]
        await until(lambda: len(started) == 3)
        states = [(task.id, task.state, task.failures) for task in started]
        assert states == [("a", "free", 0), ("b", "held", 0), ("a", "held", 0)]
        running.cancel()
        await asyncio.wait({running})


async def test_a_revoked_lock_does_not_give_away_the_others(
    operator: AsyncClient, session: AsyncSession
) -> None:
    """Its `LockLost` ends the owner's block, which closes the session."""
    sibling = SlowToStop(session.lock("other"))
    await sibling.works.wait()
    owner = SlowToStop(session.lock("x"))
    await owner.works.wait()
    owner.may_end.set()
    await operator.revoke("x")
    with pytest.raises(LockLost):
        await owner.task
    closing = asyncio.create_task(session.close())
    await sibling.stops.wait()
    for _ in range(5):
        assert (await operator.lock("other").show()).holders
    sibling.may_end.set()
    await asyncio.gather(closing, sibling.task, return_exceptions=True)
    assert not (await operator.lock("other").show()).holders


@pytest.mark.parametrize("order", ["ab", "ba"])
async def test_a_second_revocation_does_not_interrupt_the_clean_up(
    operator: AsyncClient, session: AsyncSession, order: str
) -> None:
    """If the program catches the loss of the inner lock, that of the outer one still stops it."""
    locks = {name: session.lock(name) for name in "ab"}
    steps, may_end = [], asyncio.Event()

    async def work() -> None:
        async with locks["a"]:
            with contextlib.suppress(LockLost):
                async with locks["b"]:
                    try:
                        steps.append("works")
                        await asyncio.Future()
                    finally:
                        await may_end.wait()
                        steps.append("cleaned up")
            await asyncio.Future()

    working = asyncio.create_task(work())
    await until(lambda: steps)
    for name in order:
        await operator.revoke(name)
        await until(lambda name=name: locks[name].state == "lost")
    may_end.set()
    with pytest.raises(LockLost):
        await working
    assert steps == ["works", "cleaned up"]


async def test_the_loss_of_a_session_names_the_grant_that_it_did_not_release(
    served: ServedNode, operator: AsyncClient
) -> None:
    async with AsyncClient(served.endpoint, clock=served.node.now_ms) as client:
        session = await client.session().open()
        await client.acquire(session.secret, "x")
        await operator.revoke("x", reason="deploy")
        await session._lease.renewer._renew_once(session._lease.renewer._renew)
        served.node.advance(9_500)
        with pytest.raises(LockLost, match=r'not renewed for 9s: lock "x" .* \(deploy\)'):
            session.ensure_held()


async def test_an_offer_does_not_prevent_the_close_after_a_revocation(
    served: ServedNode, operator: AsyncClient, session: AsyncSession
) -> None:
    """No task works under it."""
    await session.issue("y", "t")
    lock = session.lock("x")
    await lock.acquire()
    await revoke(operator, "locks/x")
    await until(lambda: lock.state == "lost")
    await session.close()
    assert served.node.machine.sessions.get(session.id) is None
