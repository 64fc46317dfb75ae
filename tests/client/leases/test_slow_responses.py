"""Leases last if each response is slow, as from a cluster in several regions."""

from __future__ import annotations

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.leases.lease import Lease, Renewal
from coterie.testing.served_node import ServedNode
from tests.client.network import Proxy
from tests.polling import until


def test_the_time_limit_of_a_renewal_follows_the_response_time() -> None:
    lease = Lease(10_000, sent_ms=0)
    assert lease.timeout_ms == 2_000
    for expected_ms in (4_000, 8_000, 10_000):
        lease.renewal_timed_out(4_000)
        assert lease.timeout_ms == expected_ms
    for took_ms, expected_ms in ((900, 3_600), (10, 2_000)):
        lease.renewed(Renewal(10_000, 5_000), 5_000 + took_ms)
        assert lease.timeout_ms == expected_ms


@pytest.mark.long
@pytest.mark.parametrize("is_slow_at_first", [True, False])
async def test_a_session_is_renewed(served: ServedNode, is_slow_at_first: bool) -> None:
    """A response takes more than a tenth of the TTL, which is the usual limit for one node."""
    async with Proxy(served.endpoint) as proxy, AsyncClient(proxy.endpoint) as client:
        proxy.delay_s = 1.1 if is_slow_at_first else 0.0
        async with client.session(ttl="10s") as session, session.lock("a") as lock:
            proxy.delay_s, ends_ms = 1.1, lock.lease.ends_ms
            await until(lambda: lock.lease.ends_ms > ends_ms)
            proxy.delay_s = 0.0


@pytest.mark.long
async def test_jobs_are_reserved(served: ServedNode) -> None:
    """Their first renewal is due when the response arrives, and takes longer than the time between two."""
    async with Proxy(served.endpoint) as proxy, AsyncClient(proxy.endpoint) as client:
        await client.tube("t").put_many(["x"] * 8, ttr="8s")
        proxy.delay_s = 1.8
        jobs = await client.tube("t").reserve(limit=8)
        proxy.delay_s = 0.0
        assert [job.state != "lost" for job in jobs] == [True] * 8
