"""The SDK on a channel: pushes, broken connections, and the fallback to HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from coterie.api.channel import OPERATIONS_MAX
from coterie.api.jobs import PutJob
from coterie.client.aio import AsyncClient
from coterie.client.leases import lease
from coterie.client.rpc import channel, operations, retry
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import Policy
from coterie.client.rpc.transport import Transport
from coterie.errors import ConnectionLost, LockLost, Refused, Timeout
from coterie.gateway.channel.connection import Channel
from coterie.gateway.channel.handler import ChannelHandler
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.testing.local_node import LocalNode
from tests.client.network import Proxy
from tests.client.rpc.test_networks import LONG_TIMEOUTS
from tests.polling import until

HOUR_MS = 3_600_000
SECRET = b"secret"

pytestmark = pytest.mark.both_loops


@pytest.fixture(autouse=True)
def no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """No renewal and no timeout can do the work of a push."""
    monkeypatch.setattr(lease, "RENEWAL_INTERVAL_MS_MAX", HOUR_MS)
    monkeypatch.setattr(retry, "OVERDUE_MS_MIN", HOUR_MS)
    monkeypatch.setattr(channel, "IDLE_S", 3_600)


@pytest.fixture
def node() -> LocalNode:
    return LocalNode()


@pytest.fixture
async def gateways(node: LocalNode) -> AsyncIterator[list[Gateway]]:
    """Two servers with the same state."""
    settings = GatewaySettings(linger_ms=20, principals=Principals([SECRET]))
    both = [Gateway(node, settings) for _ in range(2)]
    for gateway in both:
        await gateway.start("127.0.0.1", 0)
    yield both
    for gateway in both:
        await gateway.stop(grace_s=0.1)


def address(gateway: Gateway) -> str:
    return "{}:{}".format(*gateway.addresses[0])


def client_of(*endpoints: str, policy: Policy = LONG_TIMEOUTS, **options: Any) -> AsyncClient:
    return AsyncClient(endpoints, policy=policy, timeout_ms=HOUR_MS, **options)


@pytest.fixture
async def proxy(gateways: list[Gateway]) -> AsyncIterator[Proxy]:
    async with Proxy(address(gateways[0])) as proxy:
        yield proxy


@pytest.fixture
async def client(proxy: Proxy) -> AsyncIterator[AsyncClient]:
    async with client_of(proxy.endpoint) as client:
        yield client


@pytest.fixture
async def other(gateways: list[Gateway]) -> AsyncIterator[AsyncClient]:
    async with client_of(address(gateways[1])) as client:
        yield client


async def test_calls_share_a_connection_until_it_is_full(proxy: Proxy, client: AsyncClient) -> None:
    """A large request has its own."""
    tube = client.tube("mail")
    await asyncio.gather(*(tube.put("x" * 7_000) for _ in range(OPERATIONS_MAX)))
    assert proxy.opened == 1
    empty = client.tube("empty")
    waits = [asyncio.create_task(empty.reserve(wait="1h")) for _ in range(OPERATIONS_MAX + 1)]
    await until(lambda: proxy.opened == 2)
    await asyncio.gather(*(empty.put("x") for _ in waits))
    assert all(await asyncio.gather(*waits))
    assert proxy.opened == 2
    await tube.put("x" * 65_536)
    assert proxy.opened == 3


async def test_a_full_message_is_sent_immediately(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster can then work on it while the client makes its next requests."""
    await client.lock("opens the channel").show()
    steps: list[str] = []
    write = channel.Channel._write

    def record(self: channel.Channel, opcode: int, payload: bytes) -> None:
        steps.append("message")
        write(self, opcode, payload)

    async def read() -> None:
        steps.append("request")
        await client.lock("orders").show()

    monkeypatch.setattr(channel.Channel, "_write", record)
    await asyncio.gather(*(read() for _ in range(channel.ITEMS_PER_MESSAGE + 1)))
    assert steps == ["request"] * channel.ITEMS_PER_MESSAGE + ["message", "request", "message"]


@pytest.mark.parametrize("how", ["was closed", "has expired", "revoked by force"])
async def test_a_loss_is_known_without_a_renewal(
    node: LocalNode, client: AsyncClient, other: AsyncClient, how: str
) -> None:
    session = await client.session(ttl="1h").open()

    async def hold() -> None:
        async with session.lock("orders") as lock:
            if how == "was closed":
                await other.close_session(session.secret)
            elif how == "has expired":
                node.advance(HOUR_MS)
            else:
                await other.revoke("orders", lock.token, force=True)
            await asyncio.Event().wait()

    with pytest.raises(LockLost, match=how):
        await hold()


async def test_a_session_is_renewed_when_the_node_warns(
    node: LocalNode, client: AsyncClient
) -> None:
    async with client.session(ttl="1h"):
        node.advance(HOUR_MS - 1)
        await client.tube("mail").put("a log entry with the new time")
        await until(lambda: node.machine.next_deadline_ms() == node.now_ms() + HOUR_MS)


async def test_a_cancelled_wait_leaves_its_queue_on_the_same_connection(
    node: LocalNode, proxy: Proxy, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channel, "CONFIRMATION_S", 3_600)
    first, second = [(await client.open_session(ttl_ms=HOUR_MS)).session for _ in range(2)]
    await client.acquire(first, "orders")
    waiting = asyncio.create_task(client.acquire(second, "orders", wait_ms=10_000))
    await until(lambda: node.machine.core.parked)
    waiting.cancel()
    await until(lambda: not node.machine.core.parked)
    assert ((await client.lock("orders").show()).waiters, proxy.opened) == ([], 1)


async def test_a_slow_channel_is_used_again_when_its_node_responds(
    node: LocalNode, proxy: Proxy, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that is flooded with connections may not accept another one in time."""
    monkeypatch.setattr(channel, "CONFIRMATION_S", 3_600)
    session = (await client.open_session(ttl_ms=HOUR_MS)).session
    [first] = client._connection._transport()._channels[f"http://{proxy.endpoint}"]
    received_at, node.is_silent, proxy.is_silent = first.received_at, True, True
    with pytest.raises(Timeout):
        await client.keepalive(session, policy=Policy(attempt_ms=50, attempts_max=1))
    node.is_silent = False
    await until(lambda: first.received_at > received_at or first.closed.done())
    assert not first.closed.done()
    await client.keepalive(session)
    assert proxy.opened == 1


async def test_a_sent_request_without_a_key_is_not_repeated(
    proxy: Proxy, client: AsyncClient
) -> None:
    proxy.on_response = lambda: False
    with pytest.raises(ConnectionLost):
        await client.call(Request("POST", "/v1/tubes/mail/jobs", {"body": "x"}))
    assert proxy.opened == 1


async def test_a_request_that_a_draining_node_has_not_started_goes_to_the_next(
    node: LocalNode, gateways: list[Gateway], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even without a key."""
    first, second = map(address, gateways)
    async with client_of(first, second) as client:
        await client.cluster()

        def drain(*_: object) -> None:
            monkeypatch.setattr(Channel, "data_received", received)
            gateways[0].drain()

        received = Channel.data_received
        monkeypatch.setattr(Channel, "data_received", drain)
        response = await client.call(Request("POST", "/v1/tubes/mail/jobs", {"body": "x"}))
        assert (response.endpoint, len(node.taken)) == (f"http://{second}", 1)


@pytest.mark.parametrize(
    "refusal", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"HTTP/1.1 101 Other\r\n\r\n", b"", None]
)
async def test_http_is_used_behind_a_proxy_without_websockets(
    gateways: list[Gateway], refusal: bytes | None
) -> None:
    """The proxy refuses, closes the connection, or hangs. This does not count as an attempt."""
    handshakes = []

    class HttpOnlyProxy(Proxy):
        async def _connected(self, reader: Any, writer: Any) -> None:
            head = await reader.read(65_536)
            if head and b"Upgrade" not in head:
                reader.feed_data(head)
                await super()._connected(reader, writer)
                return
            handshakes.append(writer)
            if refusal is not None:
                writer.write(refusal)
                writer.close()

    once = Policy(attempt_ms=HOUR_MS, connect_ms=HOUR_MS, attempts_max=1)
    async with (
        HttpOnlyProxy(address(gateways[0])) as proxy,
        client_of(proxy.endpoint, policy=once) as client,
    ):
        putting = asyncio.create_task(client.tube("mail").put("x"))
        if refusal is None:
            await until(lambda: handshakes)
            [[opening]] = client._connection._transport()._channels.values()
            opening._time_out()
        await putting
        await client.cluster()
    [writer] = handshakes
    writer.close()
    await writer.wait_closed()


async def test_a_replaced_token_is_used_immediately(proxy: Proxy, tmp_path: Path) -> None:
    file = tmp_path / "token"
    async with client_of(proxy.endpoint, token=file) as client:
        for token, name in (("unknown", ""), (root_token(SECRET), "root"), ("", "")):
            file.write_text(token)
            for _ in range(2):
                assert (await client.call(Request("GET", "/v1/whoami"))).body["principal"] == name


async def test_a_replaced_token_keeps_the_order_of_puts(
    node: LocalNode, proxy: Proxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Over HTTP, the puts that are not sent yet would overtake each other."""
    file = tmp_path / "token"
    file.write_text("unknown")
    async with client_of(proxy.endpoint, token=file) as client:
        await client.call(Request("GET", "/v1/whoami"))
        file.write_text(root_token(SECRET))
        monkeypatch.delattr(Transport, "_request")
        # With different timeouts, each has its own request.
        puts = (operations.put_job("t", body=str(number)) for number in range(20))
        await asyncio.gather(
            *(client.call(put, timeout_ms=60_000 + at) for at, put in enumerate(puts))
        )
    assert [int(one.body) for one in node.taken if type(one) is PutJob] == [*range(20)]


async def test_polls_over_http_open_their_connections_a_few_at_a_time(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Thousands of TLS handshakes at once would all time out, and then begin again."""
    monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    job = await client.tube("t").put("x", keep="1h")
    connect, connecting, counts = aiohttp.TCPConnector.connect, set(), []

    async def counted(*arguments: Any, **options: Any) -> Any:
        connecting.add(asyncio.current_task())
        counts.append(len(connecting))
        try:
            return await connect(*arguments, **options)
        finally:
            connecting.remove(asyncio.current_task())

    monkeypatch.setattr(aiohttp.TCPConnector, "connect", counted)
    polls = asyncio.gather(*(client.tube("t").job(job.job, wait="1h") for _ in range(50)))
    await until(lambda: len(counts) == 50 and not connecting)
    await (await client.tube("t").reserve())[0].done()
    await polls
    assert max(counts[:50]) <= 8


async def test_responses_have_the_headers_of_http(node: LocalNode, client: AsyncClient) -> None:
    with pytest.raises(Refused, match="session"):
        await client.keepalive("unknown")
    response = await client.call(Request("GET", "/v1/locks?consistency=stale"))
    assert (response.index, response.stale_ms) == (node.applied_index, 0)


@pytest.mark.parametrize("iterations", range(10))
async def test_a_client_can_be_closed_while_its_channel_connects(
    client: AsyncClient, iterations: int
) -> None:
    """In one of these iterations, uvloop does not report the end of the connection."""
    call = asyncio.create_task(client.lock("orders").show())
    for _ in range(iterations):
        await asyncio.sleep(0)
    closing = asyncio.create_task(client.close())
    await until(closing.done)
    await asyncio.gather(call, return_exceptions=True)


async def test_a_node_that_is_slow_to_open_a_channel_gets_no_further_connections(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failover, all calls of all clients would otherwise connect to it."""
    monkeypatch.setattr(channel, "BUSY_NODE_S", 3_600)
    serve, has_time = ChannelHandler.serve, asyncio.Event()

    async def serve_late(*arguments: Any) -> Any:
        await has_time.wait()
        return await serve(*arguments)

    async with client_of(proxy.endpoint) as client:
        await client.lock("l").show()
        [channels] = client._connection._transport()._channels.values()
        channels[0].retire()
        await until(lambda: not channels)
        monkeypatch.setattr(ChannelHandler, "serve", serve_late)
        reads = asyncio.gather(*(client.lock("l").show() for _ in range(50)))
        await until(lambda: proxy.opened == 2)
        channels[0]._timer.cancel()
        channels[0]._time_out()
        has_time.set()
        await reads
    assert proxy.opened == 2
