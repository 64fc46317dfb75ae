"""The clock of the short tests."""

from __future__ import annotations

import asyncio
import ctypes

from coterie.client.rpc.clock import now_ms
from coterie.host.clock import monotonic
from tests.clock import SLOWDOWN, STALL_NS_MAX, StallFreeClock


def test_a_stall_counts_as_a_short_time() -> None:
    real_ns = 0
    clock = StallFreeClock(lambda: real_ns)
    real_ns += STALL_NS_MAX + 100 * SLOWDOWN
    assert clock.now_ns() == STALL_NS_MAX + 100
    clock.tick()
    real_ns += 7
    assert clock.now_ns() == STALL_NS_MAX + 107


async def test_the_loop_the_node_and_the_sdk_see_no_stall() -> None:
    clocks = (asyncio.get_running_loop().time, monotonic, lambda: now_ms() / 1000)
    before = [clock() for clock in clocks]
    # This call keeps the GIL, so no thread runs.
    ctypes.PyDLL(None).sleep(2)
    for clock, began_s in zip(clocks, before, strict=True):
        assert clock() - began_s < 1
