"""Sessions and held objects in case of failures, with the asyncio client."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import weakref
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from msgspec.structs import replace

from coterie.api import limits
from coterie.client import tickets
from coterie.client.aio import AsyncClient
from coterie.client.fifos import AsyncTurn
from coterie.client.leases.held import Acquirable
from coterie.client.locks import AsyncLock
from coterie.client.rpc import polls
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import SLOT, Request
from coterie.client.rpc.retry import Policy
from coterie.client.semaphores import AsyncUnits
from coterie.client.session import AsyncSession
from coterie.errors import Indefinite, LockHeld, LockLost
from coterie.testing import VirtualCluster
from coterie.testing.served_node import running_node
from tests.client.proxied_node import Gate, ProxiedNode, problem
from tests.polling import until

FAST_RETRIES = Policy(attempt_ms=2_000, connect_ms=500, pause_first_ms=1, pause_most_ms=5)

pytestmark = pytest.mark.both_loops


@pytest.fixture
async def server() -> AsyncIterator[ProxiedNode]:
    """A server whose behaviour the test defines."""
    async with ProxiedNode() as server:
        yield server


@pytest.fixture
async def client(server: ProxiedNode) -> AsyncIterator[AsyncClient]:
    """A client, which must leave no open sessions."""
    before = asyncio.all_tasks()
    async with AsyncClient(server.endpoint, policy=FAST_RETRIES) as client:
        yield client
    server.gate = None
    left = {task for task in asyncio.all_tasks() - before if "handle" not in repr(task)}
    own = {task for task in left if "coterie.client" in repr(task) or "client/" in repr(task)}
    assert own == set()


def hangs(*endings: str) -> Gate:
    """Return a gate that delays requests to these paths until the server ends."""

    async def gate(path: str) -> web.Response | None:
        if path.endswith(endings):
            await asyncio.sleep(3_600)
        return None

    return gate


async def test_no_code_runs_under_a_lost_lock(server: ProxiedNode, client: AsyncClient) -> None:
    """The cluster is silent. The last use of the token and the last step of the body come before the
    cluster may grant the lock to another session.
    """
    reported: list[str] = []
    used_ms = stepped_ms = 0
    session = client.session(ttl="1s", on_state=reported.append)
    lock = session.lock("orders")

    async def work() -> None:
        nonlocal used_ms, stepped_ms
        async with session, lock:
            server.gate = hangs("keepalive")
            while True:
                using_ms = now_ms()
                if lock.token:
                    used_ms = using_ms
                await asyncio.sleep(0)
                stepped_ms = now_ms()

    with pytest.raises(LockLost):
        await work()
    ended_ms = now_ms()
    lease = lock.lease
    assert reported == ["grace", "lost"]
    assert used_ms < lease.lost_at_ms < lease.ends_ms
    print(
        f"bound: last use {lease.ends_ms - used_ms} ms, last step {lease.ends_ms - stepped_ms} ms, "
        f"raised {lease.ends_ms - ended_ms} ms before the cluster may grant it to another"
    )
    assert server.count("POST", "/close") == 1
    server.gate = None


async def test_a_body_that_blocks_the_loop_notices_the_loss_at_the_next_use(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """No timer could run, but `token` reads the clock."""
    session = client.session(ttl="1s")
    clock_ms = 0

    def clock() -> int:
        return now_ms() + clock_ms

    client._connection.clock = clock
    lock = session.lock("orders")

    async def work() -> None:
        nonlocal clock_ms
        async with session, lock:
            assert lock.token
            clock_ms = 900
            assert lock.state == "lost"
            _ = lock.token

    with pytest.raises(LockLost, match="orders"):
        await work()


async def test_the_body_continues_after_a_release(server: ProxiedNode, client: AsyncClient) -> None:
    """The loss of the session does not concern a released lock."""
    session = client.session(ttl="1s", owner="process")
    await session.open()
    async with session.lock("orders") as lock:
        await lock.release()
        server.end(session.id)
        while session.state != "lost":
            await asyncio.sleep(0.01)
    assert lock.state == "free"


async def test_a_late_release_raises_a_loss(server: ProxiedNode, client: AsyncClient) -> None:
    """An operator has taken the lock, so the body ran without it."""
    session = await client.session(owner="process").open()

    async def work() -> None:
        async with session.lock("orders"):
            server.take("orders")

    with pytest.raises(LockLost, match="was revoked"):
        await work()


async def test_a_release_continues_in_the_background(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """Otherwise the lock would be held as long as the session lives."""
    session = await client.session(owner="process").open()
    lock = session.lock("orders")
    await lock.acquire()
    failing = [502, 404, 403]

    async def gate(path: str) -> web.Response | None:
        if path.endswith("release") and failing:
            return web.Response(status=failing.pop())
        return None

    server.gate = gate
    await lock.release()
    while server.holder("orders") is not None:
        await asyncio.sleep(0.01)
    await session.close()


async def test_a_cancelled_wait_releases_its_grant(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """The grant arrives after the cancellation."""
    session = await client.session(owner="process").open()
    granted = asyncio.Event()

    async def gate(path: str) -> web.Response | None:
        if path.endswith("acquire") and not granted.is_set():
            server.grant_last("orders")
            granted.set()
            await asyncio.sleep(3_600)
        return None

    server.gate = gate
    acquiring = asyncio.create_task(session.lock("orders", wait="1m").acquire())
    await granted.wait()
    acquiring.cancel()
    with pytest.raises(asyncio.CancelledError):
        await acquiring
    while server.holder("orders") is not None:
        await asyncio.sleep(0.01)
    # Other tasks of the session can acquire the lock again.
    async with session.lock("orders", wait="1m"):
        pass


async def test_an_acquire_with_an_unknown_outcome_releases_its_grant(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """A refusal by a proxy does not count as the outcome."""
    session = await client.session(owner="process").open()
    asked = 0

    async def gate(path: str) -> web.Response | None:
        nonlocal asked
        if path.endswith(("acquire", "release")):
            asked += 1
            if asked == 1:
                server.grant_last("orders")
                return problem("internal", definite=False)
            if asked < 4:
                return web.Response(status=404)
        return None

    server.gate = gate
    with pytest.raises(Indefinite):
        await session.lock("orders").acquire()
    while server.holder("orders") is not None:
        await asyncio.sleep(0.01)


async def test_a_deposed_leader_may_have_granted_the_lock(server: ProxiedNode) -> None:
    """The call ends without a leader. The grant is released when there is a new one."""
    is_broken = True

    async def gate(path: str) -> web.Response | None:
        if path.endswith("acquire") and is_broken:
            server.grant_last("orders")
            return problem("no_leader", definite=False)
        return None

    async with AsyncClient(server.endpoint, policy=replace(FAST_RETRIES, attempts_max=1)) as client:
        session = await client.session(owner="process").open()
        server.gate = gate
        with pytest.raises(Indefinite):
            await session.lock("orders").acquire()
        is_broken = False
        while server.holder("orders") is not None:
            await asyncio.sleep(0.01)


async def test_the_loss_of_the_session_ends_a_wait(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """It does not last until its timeout."""
    server.hold("orders")
    session = await client.session(ttl="1s", owner="process").open()
    acquiring = asyncio.create_task(session.lock("orders", wait="1h").acquire())
    await server.until_seen("POST", "acquire")
    server.end(session.id)
    with pytest.raises(LockLost, match="session"):
        await acquiring
    with pytest.raises(LockLost):
        await session.lock("other").acquire()


async def test_tasks_of_one_session_take_turns(server: ProxiedNode, client: AsyncClient) -> None:
    inside = 0

    async def work() -> None:
        nonlocal inside
        async with session.lock("orders", wait="1m") as lock:
            inside += 1
            assert inside == 1
            await lock.check()
            inside -= 1

    async with client.session() as session:
        await asyncio.gather(*(work() for _ in range(4)))
        async with session.lock("orders"):
            other = asyncio.create_task(session.lock("orders", wait=0).acquire())
            with pytest.raises(LockHeld, match="is held by session"):
                await other
            with pytest.raises(RuntimeError, match="already holds the lock"):
                await session.lock("orders").acquire()
    assert server.count("POST", "acquire") == 6


async def test_a_session_whose_owner_ended_is_not_renewed(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """Even if other tasks still refer to it."""

    async def open_and_leave() -> AsyncSession:
        return await client.session(ttl="1s", owner=asyncio.current_task()).open()

    session = await asyncio.create_task(open_and_leave())
    assert session.state == "lost"
    with pytest.raises(LockLost, match="the task that owned it has ended"):
        await session.lock("orders").acquire()
    assert server.count("POST", "keepalive") == 0


async def test_an_unreferenced_session_is_not_renewed(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """It expires after its TTL."""
    session = await client.session(ttl="1s", owner="process").open()
    lock = session.lock("orders", on_state=lambda state: None)
    await lock.acquire()
    renewer = session._lease.renewer
    assert renewer.state == "held"
    del session, lock
    gc.collect()
    assert renewer.state == "lost"
    while not client._connection._closeables and renewer.lease.lost_reason is None:
        await asyncio.sleep(0.01)
    assert server.count("POST", "/close") == 0


async def test_a_fork_does_not_hold_the_locks_of_its_parent(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """Using the lock raises an error in the child, and works in the parent."""
    async with client.session() as session, session.lock("orders") as lock:
        reading, writing = os.pipe()
        pid = os.fork()
        if pid == 0:
            with contextlib.suppress(BaseException):
                try:
                    _ = lock.token
                except LockLost as error:
                    os.write(writing, str(error).encode())
            os._exit(0)
        os.waitpid(pid, 0)
        os.close(writing)
        assert b"fork" in os.read(reading, 1_000)
        os.close(reading)
        assert lock.token


async def test_closing_the_client_closes_its_sessions(server: ProxiedNode) -> None:
    """Closing it again has no effect."""
    async with AsyncClient(server.endpoint) as client:
        session = await client.session(owner="process").open()
        lock = session.lock("orders")
        await lock.acquire()
    await client.close()
    assert server.sessions == []
    assert server.holder("orders") is None
    with pytest.raises(LockLost):
        _ = lock.token


async def test_a_cancelled_body_releases_everything(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """The cancellation continues."""
    inside = asyncio.Event()

    async def work() -> None:
        async with client.session() as session, session.lock("orders"):
            inside.set()
            await asyncio.sleep(3_600)

    working = asyncio.create_task(work())
    await inside.wait()
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert server.sessions == []


async def test_a_waiting_request_leaves_a_silent_node(server: ProxiedNode) -> None:
    """The renewal notices that the node is silent."""
    async with ProxiedNode(server.served) as silent:
        client = AsyncClient([silent.endpoint, server.endpoint], policy=FAST_RETRIES)
        session = await client.session(ttl="1s", owner="process").open()
        silent.hold("orders")
        lock = session.lock("orders", wait="1h")
        acquiring = asyncio.create_task(lock.acquire())
        await silent.until_seen("POST", "acquire")
        silent.gate = hangs("keepalive", "acquire")
        # Long before the end of the wait.
        await server.until_seen("POST", "acquire")
        server.release("orders")
        token = (await acquiring).token
        assert server.holder("orders") == (session.id, token)
        await client.close()


async def test_the_inner_lock_reports_the_loss_of_its_session(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """The rest of the session's body is cancelled as well."""
    notified: list[str] = []

    async def work() -> None:
        async with client.session(ttl="1s") as session:
            while True:
                try:
                    async with session.lock("orders") as lock:
                        server.end(session.id)
                        await asyncio.sleep(3_600)
                except LockLost as error:
                    notified.append(error.kind)
                    assert lock.state == "free"

    with pytest.raises(LockLost) as caught:
        await work()
    assert notified[0] == "lock"
    assert caught.value.kind == "session"
    assert set(notified[1:]) <= {"session"}


async def test_durations_are_checked_when_they_are_passed(client: AsyncClient) -> None:
    """Not when they are used."""
    with pytest.raises(ValueError, match="ttl"):
        client.session(ttl="soon")
    with pytest.raises(ValueError, match="wait"):
        client.session().lock("orders", wait=-1)


async def test_a_session_has_to_be_opened_once() -> None:
    """The error messages explain how."""
    async with running_node() as served, AsyncClient(served.endpoint) as client:
        session = client.session()
        assert session.state == "free"
        with pytest.raises(RuntimeError, match="async with"):
            await session.lock("orders").acquire()
        await session.close()
        await session.open()
        with pytest.raises(RuntimeError, match="create another"):
            await session.open()


async def test_an_exception_in_on_state_does_not_prevent_the_cancellation(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """The exception is reported to the event loop."""
    notified: list[str] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: notified.append(str(context["exception"]))
    )

    def on_state(state: str) -> None:
        raise ValueError("from the callback")

    async def work(session: AsyncSession) -> None:
        async with session.lock("orders", on_state=on_state) as lock:
            server.take("orders")
            checking.append(asyncio.create_task(lock.check()))
            await asyncio.wait_for(asyncio.sleep(3_600), 30)

    checking: list[asyncio.Task[bool]] = []
    async with client.session() as session:
        with pytest.raises(LockLost):
            await work(session)
        assert not await checking[0]
    assert notified == ["from the callback"]


async def test_tasks_share_an_object(client: AsyncClient) -> None:
    """Like an `asyncio.Semaphore`: each task has its own grant."""
    most = inside = 0

    async def work(units: AsyncUnits) -> None:
        nonlocal most, inside
        async with units as mine:
            inside += 1
            most = max(most, inside)
            tokens.add(units.token)
            assert units.token == mine.token
            while len(tokens) < 3:
                await asyncio.sleep(0)
            inside -= 1

    tokens: set[int] = set()
    async with running_node() as served, AsyncClient(served.endpoint) as real:
        await real.semaphore("s").set_limit(3)
        async with real.session() as session:
            units = session.semaphore("s")
            await asyncio.gather(*(work(units) for _ in range(10)))
            assert (most, len(tokens), units.state) == (3, 10, "free")

            for each in await asyncio.gather(units.acquire(), units.acquire(), units.acquire()):
                await each.release()
            assert (await real.semaphore("s").show()).holders == []


@pytest.mark.parametrize("kind", ["lock", "locks", "ticket", "turn"])
async def test_tasks_that_share_an_object_wait(kind: str) -> None:
    """No task is refused because another one uses the object."""
    async with (
        running_node() as served,
        AsyncClient(served.endpoint) as client,
        client.session() as session,
    ):
        await client.fifo("f").create()
        await session.issue("r", "t")
        shared: dict[str, Acquirable] = {
            "lock": session.lock("a"),
            "locks": session.locks("a", "b"),
            "ticket": session.claim("r"),
            "turn": client.fifo("f").turn(),
        }
        held, tokens = shared[kind], []

        async def work() -> None:
            for _ in range(3):
                async with held:
                    tokens.append(held.token)
                    await asyncio.sleep(0)
                    assert held.token == tokens[-1]

        await asyncio.gather(*(work() for _ in range(5)))
        assert len(set(tokens)) == 15


async def test_a_lock_released_in_the_body_is_not_released_again() -> None:
    """Another task may hold it by then, with the same object."""
    async with (
        running_node() as served,
        AsyncClient(served.endpoint) as client,
        client.session() as session,
    ):
        lock = session.lock("a")

        async def acquire() -> AsyncLock:
            return await lock.acquire()

        async with lock:
            await lock.release()
            second = await asyncio.create_task(acquire())
        assert await second.check()


async def test_a_session_created_before_a_fork_belongs_to_the_child_that_opens_it(
    server: ProxiedNode, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Servers such as gunicorn load the program once and fork."""
    with monkeypatch.context() as patched:
        patched.setattr(os, "getpid", lambda: 1)
        session = client.session()
    async with session:
        assert len(server.sessions) == 1
    assert server.sessions == []


async def test_closing_ends_the_session_of_a_dead_owner(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """Other clients do not have to wait for its TTL."""

    async def open_and_leave() -> AsyncSession:
        return await client.session(ttl="1h", owner=asyncio.current_task()).open()

    session = await asyncio.create_task(open_and_leave())
    assert session.state == "lost"
    await session.close()
    assert server.sessions == []


async def test_a_session_is_lost_if_the_response_is_too_late(server: ProxiedNode) -> None:
    """The body does not start, and the session is closed."""
    at_ms = 0

    async def gate(path: str) -> web.Response | None:
        nonlocal at_ms
        at_ms += 2_000 if path.endswith("sessions") else 0
        return None

    server.gate = gate
    async with AsyncClient(server.endpoint, policy=FAST_RETRIES, clock=lambda: at_ms) as late:
        with pytest.raises(LockLost):
            async with late.session(ttl="1s"):
                pytest.fail("it began")
    assert server.sessions == []


async def test_a_timed_out_wait_does_not_admit_another_task(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """Two tasks share one object, and one of them gives up."""
    server.hold("orders")
    async with client.session() as session:
        lock = session.lock("orders", wait="1m")
        first = asyncio.create_task(lock.acquire())
        await server.until_seen("POST", "acquire")
        with pytest.raises(LockHeld):
            await asyncio.create_task(lock.acquire(wait=0))
        server.release("orders")
        await first
        with pytest.raises(LockHeld, match="is held by session"):
            await asyncio.create_task(session.lock("orders").acquire(wait=0))
        await lock.release()


async def test_a_lock_is_not_acquired_before_its_release_has_ended(
    server: ProxiedNode, client: AsyncClient
) -> None:
    may_release = asyncio.Event()

    async def gate(path: str) -> web.Response | None:
        if path.endswith("release"):
            await may_release.wait()
        return None

    server.gate = gate
    async with client.session() as session:
        lock = session.lock("orders", wait="1m")
        token = (await lock.acquire()).token
        releasing = asyncio.create_task(lock.release())
        await server.until_seen("POST", "release")
        for _ in range(2):
            with pytest.raises(LockHeld, match="is held by session"):
                await lock.acquire(wait=0)
        may_release.set()
        await releasing
        async with lock:
            assert lock.token > token


async def test_a_session_whose_opening_is_cancelled_is_closed(
    server: ProxiedNode, client: AsyncClient
) -> None:
    proceed = asyncio.Event()

    async def gate(_path: str) -> None:
        await proceed.wait()

    server.gate = gate
    opening = asyncio.create_task(client.session().open())
    await server.until_seen("POST", "/v1/sessions")
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    proceed.set()
    await server.until_seen("POST", "/close")
    await until(lambda: not server.sessions)


async def test_a_session_keeps_nothing_of_a_released_lock(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """It may hold a lock for each order as long as the program runs."""
    async with client.session() as session:
        lock = session.lock("orders")

        async def work() -> None:
            async with lock:
                pass

        tasks = weakref.WeakSet()
        for _ in range(5):
            tasks.add(task := asyncio.create_task(work()))
            await task
        gc.collect()
        assert set(tasks) == {task}


async def test_a_lost_object_reports_no_more_states() -> None:
    """Its session continues, and may be in danger again."""
    reported: list[str] = []
    with VirtualCluster() as coterie:
        async with (
            coterie.async_client() as one,
            coterie.async_client() as other,
            one.session() as session,
        ):
            lock = session.lock("orders", on_state=reported.append)
            await lock.acquire()
            await other.revoke("orders", force=True)
            assert not await lock.check()
            coterie.cut(one)
            coterie.advance("8s")
            assert session.state == "grace"
            coterie.heal(one)
            assert session.state == "held"
    assert reported == ["lost"]


async def test_a_session_is_opened_once(server: ProxiedNode, client: AsyncClient) -> None:
    """The first of two sessions would be renewed and never closed."""
    session = client.session()
    opened = await asyncio.gather(session.open(), session.open(), return_exceptions=True)
    assert sum(isinstance(each, RuntimeError) for each in opened) == 1
    await session.close()
    assert server.sessions == []
    assert server.count("POST", "sessions") == 1


@pytest.mark.parametrize("closed", ["session", "client"])
async def test_tasks_are_cancelled_when_another_task_closes_the_session(
    server: ProxiedNode, client: AsyncClient, closed: str
) -> None:
    """Both the holder of a lock and a waiter."""
    session = await client.session(owner="process").open()
    inside = asyncio.Event()

    async def work() -> None:
        async with session.lock("orders"):
            inside.set()
            await asyncio.sleep(3_600)

    working = asyncio.create_task(work())
    await inside.wait()
    waiting = asyncio.create_task(session.lock("orders", wait="1h").acquire())
    server.hold("others")
    queueing = asyncio.create_task(session.lock("others", wait="1h").acquire())
    await server.until_seen("POST", "others/acquire")
    await (session.close() if closed == "session" else client.close())
    for task in (working, waiting, queueing):
        with pytest.raises(LockLost, match="released"):
            await task
        assert task.cancelling() == 0
    assert server.holder("orders") is None


async def test_a_task_that_closes_its_own_session_continues(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """This is not a loss."""
    async with client.session() as session:
        await session.close()
        await asyncio.sleep(0)
    assert server.sessions == []


async def test_the_next_poll_gets_a_grant_whose_response_was_lost(
    server: ProxiedNode, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The network drops the response without a reset."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 20)
    server.swallowed = "acquire"
    async with client.session(ttl="1h") as session, session.lock("orders", wait="1h") as lock:
        assert (server.count("POST", "acquire"), lock.token) == (2, session.token + 1)


async def test_the_next_renewal_reports_a_taken_lock(
    server: ProxiedNode, client: AsyncClient
) -> None:
    """An operator takes one of two locks. Its body is cancelled, and the other one continues."""

    async def work(session: AsyncSession) -> None:
        async with session.lock("orders"), asyncio.timeout(20):
            server.take("orders")
            await asyncio.Event().wait()

    async with client.session(ttl="1s") as session, session.lock("stock") as stock:
        with pytest.raises(LockLost, match="revoked by force"):
            await work(session)
        assert stock.state == "held"


@pytest.mark.parametrize("kind", ["lock", "locks", "semaphore", "ticket", "turn"])
async def test_objects_taken_by_an_operator_are_lost(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The body is cancelled, and the session continues."""
    monkeypatch.setattr("coterie.client.leases.lease.RENEWAL_INTERVAL_MS_MAX", 50)
    async with running_node() as served, AsyncClient(served.endpoint) as client:
        await client.fifo("f").create()
        await client.semaphore("s").set_limit(1)
        async with client.session() as provider, client.session(ttl="1s") as session:
            offer = await provider.issue("r", "t")
            held: Acquirable = {
                "lock": session.lock("a"),
                "locks": session.locks("a", "b"),
                "semaphore": session.semaphore("s"),
                "ticket": session.claim("r"),
                "turn": client.fifo("f").turn(),
            }[kind]

            async def end() -> None:
                if kind == "ticket":
                    await offer.remove()
                    return
                path = "semaphores/s/revoke" if kind == "semaphore" else "locks/a/revoke"
                body: dict[str, object] = {"force": True}
                if isinstance(held, AsyncTurn):
                    path, body = f"fifos/f/tickets/{held.ticket}/done", {"token": held.token}
                await client.call(Request("POST", f"/v1/{path}", body, key=SLOT))

            async def work() -> None:
                async with held:
                    await end()
                    await asyncio.Event().wait()

            with pytest.raises(LockLost):
                await asyncio.wait_for(work(), 30)
            assert session.state == "held"


async def test_an_offer_is_lost_while_another_session_issues_the_ticket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is held again when the other session has ended."""
    monkeypatch.setattr(tickets, "OFFER_CHECK_MS", 20)
    reported: asyncio.Queue[str] = asyncio.Queue()
    async with (
        running_node() as served,
        AsyncClient(served.endpoint) as client,
        client.session(ttl="1s") as first,
    ):
        offer = await first.issue("gpus", "gpu-1", "old", on_state=reported.put_nowait)
        async with client.session() as second:
            await second.issue("gpus", "gpu-1", "new")
            assert await asyncio.wait_for(reported.get(), 30) == "lost"
            with pytest.raises(LockLost, match="taken away"):
                offer.ensure_held()
        assert await asyncio.wait_for(reported.get(), 30) == "held"
        async with first.claim("gpus") as claim:
            assert (claim.data, claim.issuer, offer.state) == ("old", first.id, "held")


async def test_the_other_locks_are_released_if_an_operator_took_one() -> None:
    """When the holder has stopped. Otherwise they would be held as long as the session lives."""
    async with (
        running_node() as served,
        AsyncClient(served.endpoint) as client,
        client.session(ttl="1s") as session,
        client.session() as other,
    ):
        locks = session.locks("a", "b")

        async def work() -> None:
            async with locks:
                await client.revoke("a", force=True)
                await asyncio.Event().wait()

        with pytest.raises(LockLost, match="revoked by force"):
            await asyncio.wait_for(work(), 30)
        async with other.locks("a", "b", wait="10s"):
            assert session.state == "held"


async def test_units_can_be_released_one_by_one() -> None:
    """The grant keeps the rest."""
    async with (
        running_node() as served,
        AsyncClient(served.endpoint) as client,
        client.session() as session,
    ):
        await client.semaphore("s").set_limit(3)
        async with session.semaphore("s", units=3) as units:
            await units.release(2)
            assert units.units == 1
            async with session.semaphore("s", units=2, wait=0):
                assert (await client.semaphore("s").show()).free == 0
            with pytest.raises(ValueError, match="units: 0"):
                await units.release(0)
        assert ((await client.semaphore("s").show()).free, units.units) == (3, 3)


async def test_a_lost_session_is_closed_after_the_outage(
    server: ProxiedNode, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster's clock stands still during the outage, so its TTL would start again."""
    monkeypatch.setattr("coterie.client.rpc.connection.REPEAT_PAUSE_MS", 10)

    async def no_leader(_: str) -> web.Response:
        return problem("no_leader")

    session = client.session(ttl="1s")

    async def work() -> None:
        async with session:
            server.gate = no_leader
            await asyncio.Event().wait()

    with pytest.raises(LockLost):
        await work()
    assert session.id in server.sessions
    server.gate = None
    async with asyncio.timeout(30):
        while session.id in server.sessions:
            await asyncio.sleep(0.01)


async def test_a_session_looks_for_its_offers_on_all_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the ticket that an administrator has removed is lost."""
    monkeypatch.setattr(limits, "SHOWN_MAX", 2)
    async with (
        running_node() as node,
        AsyncClient(node.endpoint) as real,
        real.session() as session,
    ):
        offers = [await session.issue("r", ticket) for ticket in "abcdef"]
        await real.resource("r").remove("d")
        await until(lambda: offers[3].state == "lost")
        assert [offer.ticket for offer in offers if offer.state == "lost"] == ["d"]
