"""A client never relies on an object for longer than the cluster holds it, even if responses are lost.

The client and the node have the same clock, which advances while a response is in transit.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from coterie.api.sessions import CloseSession
from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.leases.renewer import LeaseRenewer
from coterie.client.session import AsyncSession
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.testing.local_node import LocalNode
from tests.client.network import Proxy

TRAVEL_MS = 1_000

pytestmark = pytest.mark.both_loops


def renewer_of(held: AsyncSession | AsyncJob) -> LeaseRenewer:
    return held._lease.renewer if isinstance(held, AsyncSession) else held._renewer


class LossyProxy(Proxy):
    """A slow network between a client and its node."""

    def __init__(self, node: LocalNode, gateway: Gateway) -> None:
        host, port = gateway.addresses[0]
        super().__init__(f"{host}:{port}")
        self.node = node
        self.losses = 0
        self.on_response = self._travelled

    def _travelled(self) -> bool:
        self.node.advance(TRAVEL_MS)
        self.losses -= 1
        return self.losses < 0


@pytest.fixture
async def proxy() -> AsyncIterator[LossyProxy]:
    """The network of each test."""
    node = LocalNode()
    gateway = Gateway(node, GatewaySettings(linger_ms=20))
    await gateway.start("127.0.0.1", 0)
    async with LossyProxy(node, gateway) as proxy:
        yield proxy
    await gateway.stop(grace_s=0.1)


Held = AsyncSession | AsyncJob


async def open_session(client: AsyncClient) -> list[Held]:
    """Open one session."""
    return [await client.session(ttl="10m").open()]


async def open_sessions(client: AsyncClient) -> list[Held]:
    """Open two sessions, which are renewed with one request."""
    return [*await open_session(client), *await open_session(client)]


async def reserve_job(client: AsyncClient) -> list[Held]:
    """Reserve a job."""
    return [*await client.tube("mail").reserve()]


@pytest.mark.parametrize("losses", [0, 1, 2])
@pytest.mark.parametrize("take", [open_session, open_sessions, reserve_job])
async def test_no_lease_is_longer_than_in_the_cluster(
    proxy: LossyProxy, take: Callable[[AsyncClient], Awaitable[list[Held]]], losses: int
) -> None:
    """If the response to the first request is lost, the time counts from the first request.
    Each renewal counts from its own request.
    """
    node = proxy.node
    async with AsyncClient(proxy.endpoint, clock=node.now_ms) as client:
        await client.tube("mail").put("hello", ttr="10m")
        proxy.losses = losses
        held = await take(client)
        # Each repeat has opened another session.
        for session in list(node.machine.sessions):
            if session.id not in {each.id for each in held}:
                node.carry_out(CloseSession(session.id))
        for is_renewed in (False, True):
            believed_ms = min(renewer_of(each).lease.ends_ms for each in held)
            spare_ms = node.machine.next_deadline_ms() - believed_ms
            # A job's lease is never longer than the remaining time in the response to the repeat.
            is_exact = is_renewed and take is not reserve_job
            assert 0 <= spare_ms <= (0 if is_exact else losses * TRAVEL_MS)
            proxy.losses = losses
            await asyncio.gather(*(renewer_of(each).renew_now() for each in held))
