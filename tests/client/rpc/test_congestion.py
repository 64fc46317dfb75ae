"""An overload ends with its cause. The drill `overload-ends` shows that on real nodes."""

from __future__ import annotations

import asyncio
from collections import deque

import pytest

from coterie.client.rpc.window import PLACES, Place, Window

TICK_S = 0.01


class Queues:
    """A window, and a node that serves two calls in each tick, also those that were given up."""

    def __init__(self, monkeypatch):
        self.loop = asyncio.get_running_loop()
        self.now = self.loop.time()
        monkeypatch.setattr(self.loop, "time", lambda: self.now)
        self.window, self.at_node, self.tasks = Window(lambda: self), deque(), []

    async def put(self, tube, timeout_s, tries):
        """Return when the put has succeeded, or None."""
        for _ in range(tries):
            try:
                async with asyncio.timeout(timeout_s):
                    await self._send(Place(1, tube))
            except TimeoutError:
                continue
            return self.now
        return None

    async def _send(self, place):
        if not self.window.try_enter(place):
            await self.window.wait(place, 10_000)
        self.at_node.append(response := self.loop.create_future())
        try:
            await response
        finally:
            self.window.leave(place, was_served=not response.cancelled())

    def start(self, count, tube="mail", timeout_s=0.5, tries=3):
        self.tasks += [asyncio.create_task(self.put(tube, timeout_s, tries)) for _ in range(count)]
        return self.tasks[len(self.tasks) - count :]

    async def run(self, seconds, per_tick=0):
        started = []
        for _ in range(round(seconds / TICK_S)):
            started += self.start(per_tick)
            for _ in range(min(2, len(self.at_node))):
                if not (response := self.at_node.popleft()).done():
                    response.set_result(None)
            self.now += TICK_S
            for _ in range(4):
                await asyncio.sleep(0)
        return started


@pytest.fixture
async def queues(monkeypatch):
    with monkeypatch.context() as patch:
        yield (queues := Queues(patch))
        for task in queues.tasks:
            task.cancel()
        await asyncio.wait(queues.tasks)


def assert_in_order(puts):
    times = [each.result() for each in puts]
    assert times == sorted(times)


async def test_half_of_the_capacity_is_served_again_after_an_overload(queues):
    before = await queues.run(1, per_tick=1)
    await queues.run(3, per_tick=6)
    await queues.run(4, per_tick=1)
    after = await queues.run(1, per_tick=1)
    await queues.run(2, per_tick=1)
    assert all(each.result() for each in before[:90] + after)


async def test_patient_puts_to_another_tube_succeed_in_order_during_an_overload(queues):
    await queues.run(2, per_tick=6)
    patient = []
    for _ in range(20):
        patient += queues.start(2, "orders", timeout_s=None)
        await queues.run(0.1, per_tick=6)
    await queues.run(3, per_tick=6)
    assert_in_order(patient)


async def test_a_burst_keeps_its_order_after_another_one_was_cancelled(queues):
    queues.start(4 * PLACES, tries=1)
    await queues.run(0.6)
    burst = queues.start(4 * PLACES, timeout_s=None)
    await queues.run(5)
    assert_in_order(burst)
