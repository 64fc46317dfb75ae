"""With each library, a waiter for a whole object keeps its position over several polls and restarts.

A part of each object is free all the time, and a later hold waits for it. That hold is granted if the library's
hold leaves the queue, however briefly.
"""

from __future__ import annotations

import signal
from contextlib import AsyncExitStack
from functools import partial
from itertools import count, product
from typing import Any

import pytest

from conformance.driver import Driver
from coterie.client.rpc.polls import POLL_MS_MAX
from jepsen.progress import until
from jepsen.workloads.libraries import DRIVERS
from tests.integration.cluster import NAMES, Cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")

# By command of the driver: its arguments for the whole object, and the request for a part.
KINDS = {
    "lock": ({}, "locks", "acquire", {"mode": "shared"}),
    "semaphore": ({"units": 2}, "semaphores", "acquire", {}),
    "claim": ({"count": 2}, "resources", "claim", {}),
}


async def test_no_later_hold_overtakes(cluster: Cluster) -> None:
    ask = partial(cluster.ask, "n1")
    session, numbers = await cluster.open_session("n1", ttl="1h"), count(1)

    async def has_waited(path: str, ms: int) -> bool:
        waiters = (await ask("GET", path)).body["waiters"]
        assert not ms or len(waiters) == 2, path
        return bool(waiters) and waiters[0]["waited_ms"] >= ms

    async with AsyncExitStack() as stack:
        drivers = {name: await start(stack, cluster, name) for name in DRIVERS}
        waits: list[tuple[Driver, int, str, dict[str, Any]]] = []
        for (name, (driver, own)), kind in product(drivers.items(), KINDS):
            whole, collection, verb, part = KINDS[kind]
            path, first = f"/v1/{collection}/{name}", {"session": session, "hold": next(numbers)}
            assert (await ask("POST", f"{path}/{verb}", first | part)).status == 200
            command = {"do": kind, "session": own, "name": name, "wait_ms": 600_000, **whole}
            waits.append((driver, driver.send(command), path, first))
            await until(partial(has_waited, path, 0), "the library waits")
            later = {"session": session, "hold": next(numbers), "wait": "1h", "poll": 0}
            assert (await ask("POST", f"{path}/{verb}", later | part)).body[
                "code"
            ] == "still_waiting"
        for step, nodes in enumerate([*([name] for name in NAMES), NAMES, (), ()], 1):
            if nodes:
                await cluster.kill(*nodes)
                await cluster.start(*nodes)
                await cluster.until_ready()
            await until(partial(has_waited, path, step * POLL_MS_MAX // 2), "half of a poll")
        for driver, sent, path, first in waits:
            assert await has_waited(path, 2 * POLL_MS_MAX)
            await ask("POST", f"{path}/release", first)
            assert (await driver.reply(sent))["code"] == "ok", path


async def start(stack: AsyncExitStack, cluster: Cluster, name: str) -> tuple[Driver, int]:
    """Create the objects for a library, and return its driver with the command that has opened a session."""
    await cluster.ask("n1", "PUT", f"/v1/semaphores/{name}", {"limit": 2})
    for ticket in "ab":
        await cluster.ask("n1", "POST", f"/v1/resources/{name}/tickets", {"ticket": ticket})
    driver = await Driver.start(DRIVERS[name](), print)
    stack.push_async_callback(driver.exit)
    stack.callback(driver.signal, signal.SIGKILL)
    endpoints = [cluster.members[node].url for node in NAMES]
    await driver.reply(driver.send({"do": "connect", "endpoints": endpoints}))
    session = driver.send({"do": "session", "ttl_ms": 120_000})
    await driver.reply(session)
    return driver, session
