"""The single puts of one moment share a request, and each still behaves as if it had its own."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api.jobs import PutJob, PutJobs
from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.responses import JobPut
from coterie.client.rpc.retry import Policy
from coterie.errors import ClientClosed, ConnectionLost, CoterieError, NoLeader
from coterie.testing.served_node import ServedNode
from tests.client.network import Proxy
from tests.polling import until


@pytest.fixture(params=["channel", "http"])
async def proxy(
    request: pytest.FixtureRequest, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Proxy]:
    """A proxy before the node, for a client with each transport."""
    if request.param == "http":
        monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    async with Proxy(served.endpoint) as proxy:
        yield proxy


@pytest.fixture
async def client(proxy: Proxy) -> AsyncIterator[AsyncClient]:
    """A client that has had its first response."""
    async with AsyncClient(proxy.endpoint, timeout_ms=60_000) as client:
        await client.tube("t").show()
        yield client


def requests_of(served: ServedNode) -> list[list[str]]:
    """Return the bodies in each request that the node has submitted."""
    taken = [each for each in served.node.taken if isinstance(each, PutJob | PutJobs)]
    return [[job.body.decode() for job in getattr(each, "jobs", [each])] for each in taken]


def stored(served: ServedNode) -> list[str]:
    return [job.body.decode() for job in served.node.machine.jobs.store.jobs.values()]


def start(client: AsyncClient, bodies: str) -> list[asyncio.Task[JobPut]]:
    return [asyncio.create_task(client.tube("t").put(body)) for body in bodies]


async def test_the_puts_of_one_moment_share_a_request_for_each_tube(
    served: ServedNode, client: AsyncClient
) -> None:
    puts = await asyncio.gather(*(client.tube(tube).put(tube) for tube in "aba" + "c" * 250))
    assert [(each.tube, each.state) for each in puts[:3]] == [(tube, "ready") for tube in "aba"]
    assert sorted(map(len, requests_of(served))) == [1, 2, 50, 100, 100]
    ids = [each.job for each in puts[3:]]
    assert ids == sorted(ids)


async def test_a_put_waits_neither_for_company_nor_for_an_earlier_request(
    served: ServedNode,
) -> None:
    async with (
        Proxy(served.endpoint) as proxy,
        AsyncClient(proxy.endpoint, timeout_ms=60_000) as client,
    ):
        await client.tube("t").show()
        proxy.delay_s = 3_600
        puts = start(client, "a")
        await until(lambda: stored(served) == ["a"])
        puts += start(client, "b")
        await until(lambda: stored(served) == ["a", "b"])
    assert [type(each) for each in await asyncio.gather(*puts, return_exceptions=True)] == [
        ClientClosed
    ] * 2


async def test_no_put_fails_because_of_another(served: ServedNode, client: AsyncClient) -> None:
    put = client.tube("t").put
    results = await asyncio.gather(
        put("a", key="k"),
        put("b", key="k"),
        put("c", name="\n"),
        put("\ud800"),
        put(json.loads("[" * 600 + "]" * 600)),
        put("d"),
        put("x" * 70_000),
        put("x" * 2_000_000),
        put("e"),
        return_exceptions=True,
    )
    names = "JobPut DuplicateKey BadRequest UnicodeEncodeError ValueError JobPut TooLarge TooLarge JobPut"
    assert " ".join(type(each).__name__ for each in results) == names
    assert stored(served) == ["a", "d", "e"]


@pytest.mark.parametrize("own", ["key", "token", "timeout", "policy"])
async def test_a_put_with_its_own_settings_goes_alone_in_its_order(
    served: ServedNode, client: AsyncClient, own: str
) -> None:
    special = operations.put_job("t", body="c")
    options: Any = {"timeout": {"timeout_ms": 50_000}, "policy": {"policy": Policy()}}.get(own, {})
    special = {"key": replace(special, key="k"), "token": replace(special, bearer="t")}.get(
        own, special
    )
    before = start(client, "ab")
    alone = asyncio.create_task(client.call(special, **options))
    await asyncio.gather(*before, alone, *start(client, "de"))
    assert requests_of(served) == [["a", "b"], ["c"], ["d", "e"]]


async def test_a_raw_call_gets_the_response_of_a_single_put(client: AsyncClient) -> None:
    first, second = await asyncio.gather(
        *(client.call(operations.put_job("t", body=body)) for body in "ab")
    )
    assert (first.status, first.text) == (201, b'{"job":1,"tube":"t","state":"ready"}')
    assert (second.body["job"], second.index) == (2, first.index)


async def test_the_window_counts_each_put(
    served: ServedNode, client: AsyncClient, proxy: Proxy
) -> None:
    proxy.delay_s = 3_600
    puts = start(client, "x" * 300)
    await until(lambda: stored(served))
    window = client._connection._transport().window
    assert window._free <= 28
    assert len(window._queue) == 2
    for put in puts:
        put.cancel()
    await until(lambda: window._free == 128)
    assert len(stored(served)) == 100


async def test_a_put_that_is_cancelled_in_the_queue_is_left_out(
    served: ServedNode, client: AsyncClient, proxy: Proxy
) -> None:
    proxy.forget()
    earlier, puts = start(client, "x" * 100), start(client, "a" + "b" * 99)
    await until(lambda: client._connection._transport().window._queue)
    for put in puts[0], *earlier:
        put.cancel()
    await asyncio.wait(puts[:1])
    proxy.cut()
    await asyncio.gather(*puts[1:])
    assert [body for body in stored(served) if body != "x"] == ["b"] * 99


async def test_a_put_that_is_cancelled_in_an_outage_is_left_out(
    served: ServedNode, proxy: Proxy
) -> None:
    """The port is closed, so no attempt is sent."""
    port = int(proxy.endpoint.rpartition(":")[2])
    assert proxy._server is not None
    proxy._server.close()
    async with AsyncClient(proxy.endpoint, timeout_ms=60_000) as client:
        endpoints = client._connection._endpoints
        failures: list[str] = []
        endpoints.failed = failures.append  # type: ignore[assignment, method-assign]
        first, *others = start(client, "abc")
        await until(lambda: failures)
        first.cancel()
        await asyncio.wait([first])
        proxy._server = await asyncio.start_server(proxy._connected, "127.0.0.1", port)
        await asyncio.gather(*others)
    assert requests_of(served) == [["b", "c"]]


async def test_a_put_that_is_cancelled_during_a_handshake_is_left_out(served: ServedNode) -> None:
    async with (
        Proxy(served.endpoint) as proxy,
        AsyncClient(proxy.endpoint, policy=Policy(60_000, 60_000), timeout_ms=600_000) as client,
    ):
        proxy.is_silent = True
        first, *others = start(client, "abc")
        await until(lambda: proxy.opened)
        first.cancel()
        await asyncio.wait([first])
        proxy.is_silent = False
        proxy.cut()
        await asyncio.gather(*others)
    assert requests_of(served) == [["b", "c"]]


async def test_a_request_that_may_have_been_sent_is_repeated_unchanged(
    served: ServedNode, client: AsyncClient, proxy: Proxy
) -> None:
    proxy.delay_s = 3_600
    first, *others = start(client, "abc")
    await until(lambda: stored(served))
    first.cancel()
    await asyncio.wait([first])
    proxy.delay_s = 0
    proxy.cut()
    assert [each.job for each in await asyncio.gather(*others)] == [2, 3]
    assert stored(served) == ["a", "b", "c"]


async def test_a_cancel_between_two_attempts_changes_no_request_that_was_sent(
    served: ServedNode, proxy: Proxy
) -> None:
    async with AsyncClient(proxy.endpoint, timeout_ms=60_000) as client:
        await client.tube("t").show()
        first, *others = start(client, "abc")
        proxy.on_response = first.done
        # The client calls this when it has noticed the loss of the response, before its pause.
        client._connection._endpoints.failed = lambda _: first.cancel()  # type: ignore[assignment, method-assign]
        assert [each.job for each in await asyncio.gather(*others)] == [2, 3]
    assert stored(served) == ["a", "b", "c"]


@pytest.mark.parametrize("steps", range(1, 5))
async def test_puts_work_after_a_program_has_cancelled_all_tasks(
    served: ServedNode, client: AsyncClient, steps: int
) -> None:
    """Many programs shut down like this. Their tasks can put a last job, and some may be exempt."""

    async def produce() -> None:
        try:
            await client.tube("t").put("a")
        finally:
            await client.tube("t").put("last")

    others = asyncio.all_tasks()
    producer, [exempt] = asyncio.create_task(produce()), start(client, "b")
    for _ in range(steps):
        await asyncio.sleep(0)
    for task in asyncio.all_tasks() - others - {exempt}:
        if task is producer or "Puts._send" in repr(task):
            task.cancel()
    _, result = await asyncio.gather(producer, exempt, return_exceptions=True)
    assert isinstance(result, JobPut | ConnectionLost)
    await client.tube("t").put("later")
    assert {"last", "later"} <= {*stored(served)}


async def test_each_put_gets_its_own_copy_of_an_error(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise NoLeader("no leader", definite=True)

    monkeypatch.setattr(Connection, "_call", fail)
    first, second = await asyncio.gather(*start(client, "ab"), return_exceptions=True)
    assert first is not second
    assert [
        (type(each), each.definite) for each in (first, second) if isinstance(each, CoterieError)
    ] == [(NoLeader, True)] * 2
