"""The SDK behind load balancers that close idle connections, and NATs that forget them."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc import channel, http_pool, operations, polls, retry
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.events import Event
from coterie.client.rpc.retry import Policy
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.net import resolver
from coterie.net.http import HttpConnection
from coterie.net.keepalive import keep_alive
from coterie.testing.local_node import LocalNode
from tests.client.network import Proxy
from tests.host.systems import needs_linux
from tests.name_server import name_server
from tests.polling import until

FAST_RETRIES = Policy(attempt_ms=1_000, connect_ms=500, pause_first_ms=1, pause_most_ms=5)
LONG_TIMEOUTS = Policy(attempt_ms=3_600_000, connect_ms=3_600_000)
DEADLINE_S = 30.0

pytestmark = pytest.mark.both_loops


@pytest.fixture
async def node() -> AsyncIterator[LocalNode]:
    """A node whose time the test controls."""
    node = LocalNode()
    gateway = Gateway(node, GatewaySettings(linger_ms=20))
    await gateway.start("127.0.0.1", 0)
    host, port = gateway.addresses[0]
    node.http = f"{host}:{port}"
    yield node
    await gateway.stop(grace_s=0.1)


@pytest.fixture
async def proxy(node: LocalNode) -> AsyncIterator[Proxy]:
    """A network between a client and the node."""
    async with Proxy(node.http) as proxy:
        yield proxy


@pytest.fixture
async def near(node: LocalNode) -> AsyncIterator[AsyncClient]:
    """A client without a network in between."""
    async with AsyncClient(node.http, policy=FAST_RETRIES) as client:
        yield client


@pytest.fixture
async def far(proxy: Proxy) -> AsyncIterator[AsyncClient]:
    """A client behind the network."""
    async with AsyncClient(proxy.endpoint, policy=FAST_RETRIES) as client:
        yield client


async def test_a_waiter_keeps_its_position_if_its_connection_is_closed(
    node: LocalNode, proxy: Proxy, near: AsyncClient, far: AsyncClient
) -> None:
    """Again and again: the position belongs to its session."""
    async with near.session() as holder, near.session() as later, far.session() as first:
        lock = holder.lock("orders")
        await lock.acquire()
        waiting = asyncio.create_task(first.lock("orders").acquire())
        await until(lambda: node.machine.core.parked == 1)
        second_waiter = asyncio.create_task(later.lock("orders").acquire())
        await until(lambda: node.machine.core.parked == 2)
        for _ in range(3):
            opened = proxy.opened
            proxy.cut()
            await until(
                lambda opened=opened: proxy.opened > opened and node.machine.core.parked == 2
            )
        await lock.release()
        async with asyncio.timeout(DEADLINE_S):
            await waiting
        assert not second_waiter.done()
        second_waiter.cancel()


@pytest.mark.long
async def test_a_job_sent_into_a_forgotten_connection_arrives(
    node: LocalNode,
    proxy: Proxy,
    near: AsyncClient,
    far: AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The next request has the same key, and gets the same job."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 100)
    waiting = asyncio.create_task(far.tube("mail").reserve(wait="1h"))
    await until(lambda: node.machine.core.parked == 1)
    proxy.forget()
    await near.tube("mail").put("hello")
    async with asyncio.timeout(DEADLINE_S):
        [job] = await waiting
    assert (job.body, job.attempt) == ("hello", 1)
    await job.done()


async def test_a_turn_sent_into_a_forgotten_connection_arrives(
    node: LocalNode,
    proxy: Proxy,
    near: AsyncClient,
    far: AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Turns belong to no session, so no renewal reports them."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 100)
    await near.fifo("checkout").create()
    async with near.fifo("checkout").turn() as turn:
        waiting = asyncio.create_task(far.fifo("checkout").turn().acquire())
        await until(lambda: node.machine.core.parked == 1)
        proxy.forget()
        await turn.release()
    async with asyncio.timeout(DEADLINE_S):
        await waiting


@pytest.mark.skipif(sys.platform != "linux", reason="options have other names elsewhere")
async def test_both_ends_notice_within_half_a_minute_if_the_other_one_is_gone(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With TCP keepalives and timeouts."""
    ends: list[Any] = []
    connection_made = HttpConnection.connection_made

    def served(proxy: HttpConnection, transport: asyncio.BaseTransport) -> None:
        ends.append(transport.get_extra_info("socket"))
        connection_made(proxy, transport)

    def kept(sock: Any) -> None:
        keep_alive(sock)
        ends.append(sock)

    monkeypatch.setattr(HttpConnection, "connection_made", served)
    monkeypatch.setattr(http_pool, "keep_alive", kept)
    monkeypatch.setattr(channel, "keep_alive", kept)
    async with AsyncClient(node.http, policy=LONG_TIMEOUTS) as client:
        await client.cluster()
        await client.call(retry.Request("GET", "/readyz"))  # Not on the channel.
        assert len(ends) == 4
        for end in ends:
            idle_s = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
            every_s = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL)
            count = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
            unheard_ms = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
            assert end.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
            assert idle_s + every_s * count <= 30
            assert 0 < unheard_ms <= 30_000


async def test_a_watch_leaves_a_node_that_does_not_respond_to_other_requests(
    node: LocalNode, proxy: Proxy, near: AsyncClient
) -> None:
    """It continues at the next node, before its own time limit."""
    both = f"{proxy.endpoint},{node.http}"
    async with AsyncClient(both, policy=FAST_RETRIES) as client, near.session() as session:
        await session.lock("first").acquire()
        watching = client.watch("/locks/", after=0, silent_ms=3_600_000)
        names = [_name_of(await anext(watching))]
        await client.cluster()
        proxy.forget()
        await session.lock("second").acquire()
        reported = asyncio.create_task(anext(watching))
        async with asyncio.timeout(DEADLINE_S):
            await client.cluster()
            names.append(_name_of(await reported))
        assert names == ["first", "second"]
        await watching.aclose()


def _name_of(event: object) -> str | None:
    assert isinstance(event, Event)
    return event.name


async def _open_a_session(client: AsyncClient) -> None:
    async with client.session(ttl="1m") as session:
        assert session.state == "held"


async def _reserve_a_job(client: AsyncClient) -> None:
    [job] = await client.tube("mail").reserve(wait="1h")
    assert job.body == "hello"


async def _watch(client: AsyncClient) -> None:
    watching = client.watch("/locks/", after=0)
    assert _name_of(await anext(watching)) == "orders"
    await watching.aclose()


async def _hand_over(client: AsyncClient) -> None:
    await client.transfer("n1")


@pytest.mark.parametrize("ask", [_open_a_session, _reserve_a_job, _watch, _hand_over])
async def test_a_new_client_leaves_a_first_node_that_hangs(
    node: LocalNode, proxy: Proxy, near: AsyncClient, ask: Callable[[AsyncClient], Awaitable[None]]
) -> None:
    """Before the time limit of an attempt, which is longer than the TTL of its session.

    This also applies to a request that cannot be sent to two nodes.
    """
    proxy.is_silent = True
    async with near.session() as session:
        await session.lock("orders").acquire()
    await near.tube("mail").put("hello")
    async with AsyncClient(f"{proxy.endpoint},{node.http}", policy=LONG_TIMEOUTS) as client:
        async with asyncio.timeout(DEADLINE_S):
            await ask(client)
        # If the second node is slow, as on a busy machine, the client asks the first one again.
        assert proxy.opened >= 1


@needs_linux
async def test_a_name_is_resolved_again_if_its_address_does_not_respond(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has moved."""
    _, _, port = node.http.rpartition(":")
    addresses, real = ["127.0.0.2", "127.0.0.2", "127.0.0.1"], socket.getaddrinfo

    def getaddrinfo(host: str, port: int, *more: Any, **options: Any) -> list[Any]:
        if host != "node.example":
            return real(host, port, *more, **options)
        address = addresses.pop(0) if len(addresses) > 1 else addresses[0]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with AsyncClient(f"node.example:{port}", policy=FAST_RETRIES) as client:
        assert (await client.cluster()).node == "n1"


@pytest.mark.parametrize("uses_channel", [True, False])
async def test_new_connections_do_not_wait_for_dns(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch, uses_channel: bool
) -> None:
    """With a dead name server, a failover would take 5 s. The first address refuses connections."""
    monkeypatch.setenv("COTERIE_NO_CHANNEL", "" if uses_channel else "1")
    with name_server() as dns:
        endpoint = f"{dns.name}:{node.http.rpartition(':')[2]}"
        dns.addresses = ["::1", "127.0.0.1"]
        dns.responds.set()
        for _ in range(2):
            async with AsyncClient(endpoint, timeout_ms=30_000) as client:
                assert (await client.cluster()).node == "n1"
            blocking = BlockingClient([f"http://{endpoint}"], timeout_ms=30_000)
            assert (await asyncio.to_thread(blocking.send, operations.get_cluster())).node == "n1"
            dns.responds.clear()


@needs_linux
async def test_a_channel_skips_an_address_whose_machine_is_off(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A name has the addresses of several nodes. The client must not need HTTP, which comes too late for a lock."""
    monkeypatch.setattr(channel, "BUSY_NODE_S", 3_600.0)
    port = int(proxy.endpoint.rpartition(":")[2])
    # Linux does not respond to new connections while the backlog of a port is full.
    with (
        name_server() as dns,
        socket.create_server(off := ("127.0.0.2", port), backlog=0),
        socket.create_connection(off),
    ):
        dns.responds.set()
        async with AsyncClient(f"{dns.name}:{port}", timeout_ms=30_000) as client:
            await client.cluster()
            dns.addresses = ["127.0.0.2", "127.0.0.1"]
            await until(lambda: resolver.resolve(dns.name) == dns.addresses)
            proxy.cut()
            assert (await client.cluster()).node == "n1"


async def test_the_names_of_all_endpoints_are_kept_current(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other nodes may move before a failover."""
    monkeypatch.setattr(resolver, "REFRESH_S", 0.01)
    with name_server() as dns:
        dns.responds.set()
        async with AsyncClient([node.http, f"{dns.name}:1"], timeout_ms=30_000) as client:
            await client.cluster()
            await until(lambda: dns.lookups > 5)
