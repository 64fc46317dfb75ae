"""A client never uses two clusters at once."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator

import msgspec
import pytest

from coterie.api.sessions import OpenSession
from coterie.client.aio import AsyncClient
from coterie.client.rpc import lazy_http
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.events import Event, Resync
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import Call, Endpoints, Failed, Policy, Send
from coterie.errors import Definite, Indefinite, LockLost, Overloaded, WrongCluster
from coterie.gateway.server import Gateway
from coterie.testing.local_node import LocalNode
from tests.cli.running import finish
from tests.client.adapter import either_client
from tests.polling import until

pytestmark = pytest.mark.usefixtures("forked")

PUT = Request("POST", "/v1/tubes/mail/jobs", {"body": "hello"}, key="put")
SHELLS = pytest.mark.parametrize("variant", ["asyncio", "sync"])


class Address:
    """An endpoint at which one cluster after the other can run."""

    node: LocalNode

    def __init__(self) -> None:
        self._gateway: Gateway | None = None
        self._port = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._port}"

    async def start(self, cluster_id: str) -> None:
        """Replace the node by an empty one of this cluster."""
        await self.stop()
        self.node = LocalNode()
        self.node.members = msgspec.structs.replace(self.node.members, cluster_id=cluster_id)
        self._gateway = Gateway(self.node)
        await self._gateway.start("127.0.0.1", self._port)
        self._port = self._gateway.addresses[0][1]

    async def stop(self) -> None:
        if self._gateway is not None:
            await self._gateway.stop(grace_s=0)


@pytest.fixture(params=["channel", "http"])
async def ab(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Address, Address]]:
    """Two endpoints, of the clusters "one" and "two"."""
    if request.param == "http":
        monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    # With channels, the endpoints are then compared without aiohttp, as in most programs.
    monkeypatch.setattr(lazy_http, "_should_defer_import", lambda: True)
    a, b = Address(), Address()
    await a.start("one")
    await b.start("two")
    yield a, b
    await a.stop()
    await b.stop()


@SHELLS
async def test_endpoints_that_disagree_are_refused(
    ab: tuple[Address, Address], variant: str
) -> None:
    a, b = ab
    async with either_client(variant, f"{a.url},{b.url}") as client:
        await client.cluster()
        for _ in range(2):
            with pytest.raises(WrongCluster, match=f"one at {a.url}; two at {b.url}"):
                await client.open_session(ttl_ms=60_000)
        assert a.node.taken == b.node.taken == []
        await b.stop()
        await client.open_session(ttl_ms=60_000)


async def test_commands_refuse_endpoints_that_disagree(ab: tuple[Address, Address]) -> None:
    a, b = ab
    for command in (("lock", "orders", "--", "true"), ("jobs", "put", "mail", "hello")):
        code, _, err = await finish("--endpoints", f"{b.url},{a.url}", *command)
        assert (code != 0, "different clusters" in err) == (True, True), err
    assert a.node.taken == b.node.taken == []


async def test_an_endpoint_that_hangs_is_left_out(ab: tuple[Address, Address]) -> None:
    a, _ = ab
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        urls = [f"http://127.0.0.1:{hanging.getsockname()[1]}", a.url]
        async with AsyncClient(urls) as client:
            await client.call(PUT)
        await asyncio.to_thread(BlockingClient(urls).call, PUT)
    assert len(a.node.taken) == 2


async def test_an_endpoint_that_starts_later_is_noticed(ab: tuple[Address, Address]) -> None:
    a, b = ab
    await b.stop()
    async with AsyncClient([a.url, b.url]) as client:
        await client.call(PUT)
        await b.start("two")
        a.node.refuse_with = Overloaded("use another node")
        with pytest.raises(WrongCluster, match="different clusters"):
            await client.call(PUT)
    assert b.node.taken == []


@SHELLS
async def test_after_a_restore_everything_is_lost_and_new_calls_work(
    ab: tuple[Address, Address], variant: str
) -> None:
    a, b = ab
    await b.stop()
    async with either_client(variant, f"{a.url},{b.url}") as client:
        sent_before_loss: list[int] = []

        def on_state(_state: str) -> None:
            sent_before_loss.append(len(a.node.taken))

        session = await client.session(ttl="1h", owner="process", on_state=on_state).open()
        lock = session.lock("orders")
        await lock.acquire()
        await client.tube("mail").put("hello", ttr="1h")
        [job] = await client.tube("mail").reserve()
        await client.fifo("checkout").create()
        turn = client.fifo("checkout").turn()
        await turn.acquire()
        await a.start("restored")
        await client.cluster()
        assert [each.state for each in (session, lock, job, turn)] == ["lost"] * 4
        with pytest.raises(LockLost, match="replaced by cluster restored"):
            await job.done()
        await session.close()
        await client.open_session(ttl_ms=60_000)
        assert sent_before_loss == [0]
        assert [type(command) for command in a.node.taken] == [OpenSession]


async def test_only_calls_without_an_old_session_continue_in_the_new_cluster(
    ab: tuple[Address, Address],
) -> None:
    a, _ = ab
    blocking = BlockingClient([a.url])
    async with AsyncClient(a.url) as client:
        for number, call in enumerate(
            (client.call, lambda request: asyncio.to_thread(blocking.call, request))
        ):
            opened = await call(Request("POST", "/v1/sessions", {"ttl": "1h"}))
            body = {"session": opened.body["session"]}
            await a.start(f"first-{number}")
            # Indefinite if the client has not noticed yet that its connection is closed.
            with pytest.raises((WrongCluster, Indefinite), match=f"first-{number}"):
                await call(Request("POST", "/v1/locks/orders/acquire", body, key="acquire"))
            assert a.node.taken == []
    await a.start("second")
    await asyncio.to_thread(blocking.call, PUT)
    assert len(a.node.taken) == 1


async def test_a_call_that_may_have_taken_effect_is_not_repeated(
    ab: tuple[Address, Address],
) -> None:
    a, _ = ab
    async with AsyncClient(a.url) as client:
        await client.cluster()
        a.node.is_silent = True
        putting = asyncio.create_task(client.call(PUT))
        await until(lambda: a.node.taken)
        await a.start("restored")
        with pytest.raises(Indefinite):
            await putting
        assert a.node.taken == []


async def test_a_waiting_acquire_ends_with_the_loss(ab: tuple[Address, Address]) -> None:
    a, _ = ab
    async with AsyncClient(a.url) as client:
        holder, waiter = [await client.session(ttl="1h").open() for _ in range(2)]
        await holder.lock("orders").acquire()
        waiting = asyncio.create_task(waiter.lock("orders").acquire())
        await until(lambda: a.node.machine.core.parked)
        await a.start("restored")
        with pytest.raises(LockLost):
            await waiting
    assert a.node.taken == []


async def test_a_watch_reports_the_restore_and_continues(ab: tuple[Address, Address]) -> None:
    """The positions of the new cluster may be lower."""
    a, _ = ab
    async with AsyncClient(a.url) as client:
        for _ in range(3):
            await client.tube("old").put("hello")
        events = client.watch("/tubes/", after=2)
        assert isinstance(await anext(events), Event)
        await a.start("restored")
        assert await anext(events) == Resync(lost_after=3, resumes_after=0)
        await client.tube("new").put("hello")
        event = await anext(events)
        assert isinstance(event, Event)
        assert (event.index, event.path) == (1, "/tubes/new/jobs/1")
        await events.aclose()


async def test_a_worker_continues_in_the_new_cluster(ab: tuple[Address, Address]) -> None:
    a, _ = ab
    async with AsyncClient(a.url) as client, AsyncClient(a.url) as producer:
        worker = client.worker("mail", handle=lambda job: bodies.append(job.body))
        bodies: list[str] = []
        working = asyncio.create_task(worker.run(signals=False))
        await until(lambda: a.node.machine.core.parked)
        await a.start("restored")
        await producer.tube("mail").put("hello")
        await until(lambda: bodies == ["hello"])
        worker.stop()
        await working


async def test_endpoints_that_start_after_the_first_write_are_compared(
    ab: tuple[Address, Address],
) -> None:
    a, b = ab
    await a.stop()
    await b.stop()
    async with AsyncClient([a.url, b.url], policy=Policy(attempts_max=2)) as client:
        with pytest.raises(Definite):
            await client.call(PUT)
        await a.start("one")
        await b.start("two")
        opened = await client.open_session(ttl_ms=60_000)
        with pytest.raises(WrongCluster, match="different clusters"):
            await client.acquire(opened.session, "orders")


def test_a_late_grant_of_a_replaced_cluster_is_not_used() -> None:
    endpoints = Endpoints(["http://a:1"])
    endpoints.cluster.accepts("old")
    call = Call(PUT, endpoints, Policy(), 1_000, Backoff(1, 1))
    sent = call.begin(0)
    assert isinstance(sent, Send)
    endpoints.cluster.compare({"http://a:1": "new"})
    step = call.answered(sent, 201, {"Coterie-Cluster": "old"}, b"{}", 1)
    assert isinstance(step, Failed)
    assert not step.error.definite
