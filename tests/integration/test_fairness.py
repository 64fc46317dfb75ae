"""A client that floods the cluster does not take the leases of others.

`pytest -s` prints the durations of their lock cycles. On a quiet machine, 99 % take less than 200 ms.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster, Reply

pytestmark = [pytest.mark.floods, pytest.mark.asyncio(loop_scope="module")]

SETTINGS = {"memory_max": "400MiB"}
TTL_S = 2.0
FLOOD_S = 5.0


async def test_batches_of_jobs(cluster: Cluster) -> None:
    """15 connections send batches of 1,000 jobs."""
    put = {"call": "POST /v1/tubes/flood/jobs", "body": "x"}
    batch = request("POST", "/v1/batch", {"commands": [put] * 500})
    await check_leases(cluster, lambda: flood(cluster, *[batch] * 15))
    await purge(cluster, "flood")


async def test_writes_with_keys(cluster: Cluster) -> None:
    """300 connections put jobs, each with a new Idempotency-Key."""
    put = request("POST", "/v1/tubes/keys/jobs", {"body": "x"})
    keyed = put.replace(b"\r\n", b"\r\nIdempotency-Key: NEW\r\n", 1)
    await check_leases(cluster, lambda: flood(cluster, *[keyed] * 300))
    await purge(cluster, "keys")


async def test_connections_with_incomplete_requests(cluster: Cluster) -> None:
    """600 at a time, each replaced after a second."""

    async def connect(node: str) -> None:
        for _ in range(int(FLOOD_S)):
            _, writer = await asyncio.open_connection(*cluster.members[node].http)
            with contextlib.closing(writer):
                writer.write(b"GET / HTTP/1.1\r\nCookie: " + b"x" * 8_000)
                await asyncio.sleep(1)

    await check_leases(cluster, lambda: asyncio.gather(*map(connect, NAMES * 200)))


async def test_reads_and_end_of_a_large_session(cluster: Cluster) -> None:
    """It holds 50,000 locks, nine connections read it, and then it is closed."""

    async def use() -> None:
        session = await cluster.open_session("n1")
        for part in range(100):
            names = [f"POST /v1/locks/{part}-{at}/acquire" for at in range(500)]
            await batch(cluster, [{"call": name, "session": session} for name in names])
        await flood(cluster, *[request("GET", f"/v1/sessions/{session}")] * 9)
        await cluster.ask("n1", "POST", f"/v1/sessions/{session}/close", {"session": session})
        await asyncio.sleep(TTL_S)

    await check_leases(cluster, use)


async def test_jobs_until_the_memory_is_full(cluster: Cluster) -> None:
    """Then the nodes refuse jobs, until some are deleted."""
    puts = [{"call": "POST /v1/tubes/full/jobs", "body": "x" * 60_000}] * 16

    async def fill() -> None:
        reply = await cluster.ask("n1", "POST", "/v1/batch", {"commands": puts})
        while reply.status == 200:
            reply = await cluster.ask("n1", "POST", "/v1/batch", {"commands": puts})
        assert (reply.status, reply.code) == (507, "memory_full")

    async def accepted() -> bool:
        reply = await cluster.ask("n2", "POST", "/v1/batch", {"commands": puts})
        return reply.status == 200

    await check_leases(cluster, fill)
    await purge(cluster, "full")
    await until(accepted, "memory for new jobs")


async def check_leases(cluster: Cluster, work: Callable[[], Awaitable[object]]) -> None:
    """Check that no client loses its lease during the work of another one."""
    async with leases(cluster) as lost:
        await work()
    assert lost == []


async def purge(cluster: Cluster, tube: str) -> None:
    """Delete all jobs of a tube: the tests share the memory of one cluster."""
    while (await cluster.ask("n1", "POST", f"/v1/tubes/{tube}/purge")).body["left"]:
        pass


async def batch(cluster: Cluster, commands: list[dict[str, str]]) -> list[dict[str, Any]]:
    """Send a batch, and return the bodies of the responses."""
    reply = await cluster.ask("n1", "POST", "/v1/batch", {"commands": commands})
    assert reply.status == 200, reply
    return [answer["body"] for answer in reply.body["answers"]]


def request(method: str, path: str, body: object = None) -> bytes:
    """Return the bytes of a request."""
    data = b"" if body is None else json.dumps(body).encode()
    head = f"{method} {path} HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
    return head.encode() + b"Content-Length: %d\r\n\r\n" % len(data) + data


async def flood(cluster: Cluster, *requests: bytes) -> None:
    """Repeat each request for a while, on a connection of its own. NEW stands for a new number."""
    keys = itertools.count()

    async def repeat(node: str, data: bytes) -> None:
        reader, writer = await asyncio.open_connection(*cluster.members[node].http)
        with contextlib.closing(writer):
            while True:
                writer.write(data.replace(b"NEW", b"%d" % next(keys)))
                head = await reader.readuntil(b"\r\n\r\n")
                length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
                await reader.readexactly(int(length))

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(FLOOD_S):
            await asyncio.gather(*(repeat(NAMES[at % 3], data) for at, data in enumerate(requests)))


@contextlib.asynccontextmanager
async def leases(cluster: Cluster) -> AsyncIterator[list[Reply]]:
    """At each node, a client renews a short lease, and acquires and releases a lock in a loop.

    Yields:
        the refusals of clients that have lost their leases.
    """
    lost: list[Reply] = []
    cycles_ms: list[float] = []

    async def renew(node: str, session: str) -> None:
        while not lost:
            await asyncio.sleep(TTL_S / 4)
            reply = await cluster.ask(
                node, "POST", f"/v1/sessions/{session}/keepalive", {"session": session}
            )
            if reply.status != 200:
                lost.append(reply)

    async def cycle(node: str, session: str) -> None:
        while not lost:
            began = time.monotonic()
            reply = await cluster.acquire(node, f"lock of {session}", session)
            if reply.status == 200:
                token = reply.body["token"]
                reply = await cluster.release(node, f"lock of {session}", session, token)
            cycles_ms.append((time.monotonic() - began) * 1_000)
            if reply.status != 200:
                lost.append(reply)

    async with asyncio.TaskGroup() as group:
        tasks = []
        for node in NAMES:
            session = await cluster.open_session(node, ttl=f"{TTL_S}s")
            tasks += [group.create_task(work(node, session)) for work in (renew, cycle)]
        yield lost
        for task in tasks:
            task.cancel()
    cycles_ms.sort()
    p50, p99, most = (cycles_ms[(len(cycles_ms) - 1) * share // 100] for share in (50, 99, 100))
    print(
        f"{len(cycles_ms)} cycles: p50 {p50:.0f} ms, p99 {p99:.0f} ms, max {most:.0f} ms; {len(lost)} leases lost"
    )
