"""A lease counts the time in which the machine slept, although its timers stood still."""

from __future__ import annotations

import time

import pytest

from coterie.client.leases.lease import Lease
from coterie.client.leases.renewer import LeaseRenewer, Owner
from coterie.errors import LockLost
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client
from tests.host.systems import needs_linux
from tests.polling import until

TTL_S = 3_600


def suspend(monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    """Advance the only monotonic clock of Linux that continues while the machine sleeps."""
    read_ns = time.clock_gettime_ns
    slept_ns = {time.CLOCK_BOOTTIME: seconds * 10**9}
    monkeypatch.setattr(time, "clock_gettime_ns", lambda id_: read_ns(id_) + slept_ns.get(id_, 0))


@needs_linux
@pytest.mark.parametrize("variant", ["asyncio", "sync"])
async def test_a_lock_is_lost_after_a_sleep_of_its_ttl(served: ServedNode, variant: str) -> None:
    # The cluster would still renew the session, so only the clock of the client can end the lease.
    served.flows = False
    with pytest.MonkeyPatch.context() as monkeypatch:
        async with either_client(variant, served.endpoint) as client:
            lock = client.lock("a", ttl=TTL_S)
            await lock.acquire()
            assert lock.token
            suspend(monkeypatch, TTL_S)
            with pytest.raises(LockLost):
                _ = lock.token


async def test_the_loss_is_reported_without_a_use_of_the_token() -> None:
    """A timer for the end of the lease would be late by the whole sleep."""
    now_ms, states = 0, []
    renewer = LeaseRenewer(
        Lease(TTL_S * 1_000, sent_ms=now_ms),
        kind="session",
        name="s1",
        token=7,
        owner=Owner(None),
        clock=lambda: now_ms,
        renew=None,
        lost_codes=frozenset(),
        on_state=states.append,
    )
    renewer.start()
    renewer.check()
    now_ms += TTL_S * 1_000
    await until(lambda: states == ["lost"])
    renewer.stop()
