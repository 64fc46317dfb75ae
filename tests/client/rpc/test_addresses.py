"""Each address of a name is an endpoint. `tests/integration/clients/test_addresses.py` has the cases of all SDKs."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from coterie.cli.admin import status
from coterie.client.aio import AsyncClient
from coterie.client.rpc import comparison, retry
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.comparison import Comparison
from coterie.client.rpc.environment import proxy_for
from coterie.client.rpc.requests import Request, Response
from coterie.client.rpc.resolved_endpoints import ResolvedEndpoints
from coterie.client.rpc.retry import CLUSTER, Call, Pause, Policy, Send
from coterie.errors import Definite, WrongCluster
from coterie.gateway.server import Gateway
from coterie.net import resolver
from coterie.testing.local_node import LocalNode
from tests.host.systems import needs_linux
from tests.name_server import NameServer, name_server
from tests.polling import until

PUT = Request("POST", "/v1/tubes/mail/jobs", {"body": "hello"}, key="put")
HOUR_MS = 3_600_000
ONCE = Policy(attempt_ms=HOUR_MS, connect_ms=HOUR_MS, attempts_max=1)
CLIENTS = pytest.mark.parametrize("variant", ["asyncio", "blocking"])


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    monkeypatch.setattr(retry, "COMPARISON_MS_MIN", HOUR_MS)
    with name_server() as dns:
        dns.responds.set()
        yield dns


@asynccontextmanager
async def node_at(ip: str, port: int = 0, cluster_id: str = "one") -> AsyncIterator[int]:
    """Run a node, and yield its port."""
    node = LocalNode()
    node.members = msgspec.structs.replace(node.members, cluster_id=cluster_id)
    gateway = Gateway(node)
    await gateway.start(ip, port)
    try:
        yield gateway.addresses[0][1]
    finally:
        await gateway.stop(grace_s=0)


async def put(variant: str, url: str) -> Response:
    """Write with a new client, which has one attempt."""
    if variant == "blocking":
        client = BlockingClient([url], timeout_ms=HOUR_MS, policy=ONCE)
        return await asyncio.to_thread(client.call, PUT)
    async with AsyncClient(url, timeout_ms=HOUR_MS, policy=ONCE) as other:
        return await other.call(PUT)


def endpoints_of(dns: NameServer, *addresses: str, scheme: str = "http") -> ResolvedEndpoints:
    dns.addresses = [*addresses]
    resolver.resolve(dns.name)
    return ResolvedEndpoints([f"{scheme}://{dns.name}:1"])


@needs_linux
@CLIENTS
async def test_a_write_does_not_wait_for_an_unreachable_address(
    dns: NameServer, variant: str
) -> None:
    """All time limits are an hour. The first address refuses connections, and the second one ignores them."""
    dns.addresses = ["::1", "127.0.0.2", "127.0.0.1"]
    async with node_at("127.0.0.1") as port:
        # Linux does not respond to new connections while the backlog of a port is full.
        with (
            socket.create_server(off := ("127.0.0.2", port), backlog=0),
            socket.create_connection(off),
        ):
            response = await put(variant, f"http://{dns.name}:{port}")
    assert response.endpoint == f"http://{dns.name}:{port} (127.0.0.1)"


@needs_linux
@CLIENTS
async def test_two_clusters_with_one_name_get_no_write(
    dns: NameServer, variant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(comparison, "OTHER_ADDRESSES_MS", HOUR_MS)
    dns.addresses = ["127.0.0.1", "127.0.0.2"]
    async with node_at("127.0.0.1") as port, node_at("127.0.0.2", port, "two"):
        with pytest.raises(WrongCluster, match=rf"two at http://{dns.name}:{port} \(127.0.0.2\)"):
            await put(variant, f"http://{dns.name}:{port}")


@needs_linux
@CLIENTS
async def test_one_attempt_reaches_all_addresses_and_its_error_has_the_name(
    dns: NameServer, variant: str
) -> None:
    dns.addresses = ["127.0.0.1", "127.0.0.2"]
    with pytest.raises(Definite) as raised:
        await put(variant, f"http://{dns.name}:1")
    for ip in dns.addresses:
        assert f"http://{dns.name}:1 ({ip}): connection refused" in raised.value.detail


async def test_a_name_with_one_address_needs_one_lookup(dns: NameServer) -> None:
    async with node_at("127.0.0.1") as port:
        url = f"http://{dns.name}:{port}"
        assert (await put("blocking", url)).endpoint == url
    assert dns.lookups == 1


def test_only_the_addresses_of_a_name_that_has_responded_get_less_time(dns: NameServer) -> None:
    dns.addresses = ["10.0.0.1", "10.0.0.2"]
    resolver.resolve(dns.name)
    first, _, other = probes = ResolvedEndpoints([f"http://{dns.name}:1", "http://[::2]:1"]).probes(
        0
    )
    check = Comparison(probes)
    check.ended(first, (200, {CLUSTER: "one"}, b"{}"), 80)
    assert check.left_ms(80) == HOUR_MS - 80
    check.ended(other, OSError(), 90)
    assert check.left_ms(90) == 70


def test_the_family_that_has_worked_comes_first(dns: NameServer) -> None:
    """An address of the other family may be unreachable, or belong to the node that has failed."""
    endpoints = endpoints_of(dns, "10.0.0.1", "fd00::1", "10.0.0.2")
    first, _, last = endpoints
    endpoints.answered(first, (), None)
    endpoints.failed(first)
    assert endpoints.current == last


async def test_a_call_continues_if_its_next_address_is_removed(dns: NameServer) -> None:
    endpoints = endpoints_of(dns, "10.0.0.1", "10.0.0.2", "10.0.0.3")
    endpoints.schedule_poll(100, HOUR_MS)
    endpoints.schedule_poll(200, HOUR_MS)
    call = Call(Request("GET", "/v1/a", wait_ms=10_000), endpoints, Policy(), HOUR_MS)
    step = call.begin(0)
    for _ in range(2):
        if isinstance(step, Pause):
            step = call.resumed(0)
        assert isinstance(step, Send)
        step = call.failed(step, "lost", "closed", 0)
    dns.addresses = ["10.0.0.1", "10.0.0.2"]
    await until(lambda: resolver.resolve(dns.name) == dns.addresses)
    step = call.resumed(0)
    assert isinstance(step, Send)
    assert step.endpoint.endswith(("(10.0.0.1)", "(10.0.0.2)"))


def test_a_name_behind_a_proxy_is_one_endpoint(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "10.0.0.0/8")
    assert [*endpoints_of(dns, "10.0.0.1", "10.0.0.2", scheme="https")] == [f"https://{dns.name}:1"]


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_direct"),
    [
        ("example.com, 10.0.0.0/8", "10.1.2.3:7101", True),
        ("10.9.9.9/8", "10.1.2.3", True),
        ("10.0.0.0/8", "11.1.2.3:7101", False),
        ("10.0.0.0/8,fd00::/8", "[fd00::1]:7101", True),
        ("10.0.0.0/8", "[::ffff:10.1.2.3]:7101", True),
        ("0.0.0.0/0", "[fd00::1]:7101", False),
        ("fd00::1", "[fd00::1]:7101", True),
        ("10.0.0.0/33,/,", "10.1.2.3:7101", False),
        ("0.0.0.0/0", "example.com:7101", False),
    ],
)
def test_no_proxy_can_have_networks(
    no_proxy: str, host: str, is_direct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "127.0.0.1:1")
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (proxy_for(f"https://{host}") is None) == is_direct


@needs_linux
async def test_status_asks_each_address_and_ignores_an_unreachable_family(dns: NameServer) -> None:
    dns.addresses = ["::1", "127.0.0.1", "127.0.0.2"]
    async with node_at("127.0.0.1") as port:
        url = f"http://{dns.name}:{port}"
        nodes = status.resolve_endpoints([url])
        states, failures = await asyncio.to_thread(status.request_states, nodes, 30_000)
    assert ([*states], [*failures]) == ([f"{url} (127.0.0.1)"], [f"{url} (127.0.0.2)"])
