"""With each library, a burst of puts succeeds in order, and costs no lock with the default TTL."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import Any
from uuid import uuid4

import pytest
import pytest_asyncio

from conformance.driver import Driver
from coterie.api.locks import ReleaseLock
from coterie.testing.local_node import LocalNode
from coterie.testing.served_node import running_node
from jepsen.tools import go_programs
from jepsen.workloads import libraries
from tests.integration.cluster import NAMES, Cluster
from tests.polling import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.floods]

# The race detector is too slow for 30,000 goroutines.
DRIVERS = {**libraries.DRIVERS, "go": partial(go_programs.client_driver, detects_races=False)}


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass data on, without the header that a channel needs."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 20):
            writer.write(data.replace(b"\r\nUpgrade:", b"\r\nRemoved:"))


async def proxy(url: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    from_node, to_node = await asyncio.open_connection(*url.removeprefix("http://").split(":"))
    await asyncio.gather(copy(reader, to_node), copy(from_node, writer))


@pytest_asyncio.fixture(loop_scope="module", params=["channel", "http"])
async def endpoints(cluster: Cluster, request: pytest.FixtureRequest) -> AsyncIterator[list[str]]:
    urls = [cluster.members[node].url for node in NAMES]
    if request.param == "channel":
        yield urls
        return
    with closing(await asyncio.start_server(partial(proxy, urls[0]), "127.0.0.1", 0)) as server:
        yield ["{}:{}".format(*server.sockets[0].getsockname())]


@pytest.mark.parametrize("library", DRIVERS)
async def test_a_burst_costs_no_lock(cluster: Cluster, library: str, endpoints: list[str]) -> None:
    name = uuid4().hex
    async with AsyncExitStack() as stack:
        driver = await Driver.start(DRIVERS[library](), print)
        stack.push_async_callback(driver.exit)
        stack.callback(driver.signal, signal.SIGKILL)

        async def do(command: str, **members: Any) -> int:
            reply = await driver.reply(id := driver.send({"do": command, **members}))
            assert (reply["code"], reply.get("in_order", True)) == ("ok", True), reply
            return id

        await do("connect", endpoints=endpoints)
        lock = await do("lock", name=name, wait_ms=0)
        await do("burst", tube=name, count=30_000, sizes=[10])
        await do("burst", tube=name, count=1_000, sizes=[65_536, 10, 60_000, 10, 9_000])
        await do("release", of=lock)
    assert (await cluster.ask("n1", "GET", f"/v1/tubes/{name}")).body["total_jobs"] == 31_000


@pytest.mark.parametrize("library", DRIVERS)
async def test_a_burst_of_acquires_and_releases_costs_no_lock(
    library: str, endpoints: list[str]
) -> None:
    prefix = uuid4().hex
    driver = await Driver.start(DRIVERS[library](), lambda *_: None)

    async def do_all(*commands: dict[str, Any]) -> list[int]:
        ids = [*map(driver.send, commands)]
        for _ in ids:
            # In the order of arrival, because a search for each id would take minutes.
            assert "ok" in (reply := await driver.take({"event": None})), reply
        return ids

    try:
        await do_all({"do": "connect", "endpoints": endpoints})
        locks = (
            {"do": "lock", "name": f"{prefix}/{at}", "wait_ms": 120_000} for at in range(30_000)
        )
        first, *others = await do_all(*locks)
        await do_all(*({"do": "release", "of": id} for id in others))
        await do_all({"do": "release", "of": first})
    finally:
        driver.signal(signal.SIGKILL)
        await driver.exit()


@pytest.mark.parametrize("library", DRIVERS)
async def test_callers_that_give_up_do_not_flood_a_slow_node(
    library: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each needs a release. While a window of those has no response, further acquires are not sent."""
    driver = await Driver.start(DRIVERS[library](), lambda *_: None)
    async with AsyncExitStack() as stack:
        served = await stack.enter_async_context(running_node())
        stack.push_async_callback(driver.exit)
        stack.callback(driver.signal, signal.SIGKILL)
        connect = {"do": "connect", "endpoints": [served.endpoint], "timeout_ms": 600_000}
        await driver.reply(driver.send(connect))
        await driver.reply(session := driver.send({"do": "session", "ttl_ms": 600_000}))
        lock = {"do": "lock", "session": session, "wait_ms": 0}
        with monkeypatch.context() as slow_log:
            slow_log.setattr(LocalNode, "_seal", lambda _: None)
            for _ in range(20):
                ids = [driver.send(lock | {"name": uuid4().hex}) for _ in range(50)]
                await asyncio.sleep(0.05)  # The patience of the callers.
                for id in [*(driver.send({"do": "cancel", "of": id}) for id in ids), *ids]:
                    await driver.reply(id)
        served.node._seal()
        assert (await driver.reply(driver.send(lock | {"name": "last"})))["code"] == "ok"
        await until(lambda: len(served.node.machine.locks) == 1)
        await driver.reply(driver.send(lock | {"name": "last"}))
        released = {one.hold for one in served.node.taken if type(one) is ReleaseLock}
        assert 0 < len(released) < 256
