"""Invalid, slow and excessive requests do not affect other clients."""

from __future__ import annotations

import asyncio
import contextlib
import pickle
import random
import re
import resource
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from coterie.client.rpc.requests import path_of
from coterie.config.values import Address
from coterie.fronts.registry import MODULES
from jepsen.progress import progress, until
from tests.integration.cluster import NAMES, Cluster, Reply
from tests.integration.crowds import descriptors, many_files, opened, until_freed
from tests.integration.fronts.cluster import FrontCluster, started
from tests.integration.load import Traffic
from tests.walks import scaled

pytestmark = pytest.mark.asyncio(loop_scope="module")

WAITERS = scaled(500)
ASKED_AT_A_TIME = 64
UNAUTHENTICATED = 80


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[FrontCluster]:
    """Return the cluster of this module, with all fronts on all nodes."""
    with many_files():
        async with started(tmp_path_factory.mktemp("limits")) as cluster:
            yield cluster


async def test_invalid_requests(cluster: Cluster, rng: random.Random) -> None:
    """The response is a 4xx problem, or the connection is closed."""
    before = {name: descriptors(cluster, name) for name in NAMES}
    async with Traffic(cluster) as traffic:
        for _ in range(3):
            await traffic.grow(6)
            response = await asyncio.gather(
                *(
                    exchange(cluster.members[name].http, data)
                    for name in NAMES
                    for data in http_garbage(rng)
                )
            )
            for answer in response:
                assert not answer or re.match(rb"HTTP/1.[01] 4", answer), answer
                assert not answer or b"application/problem+json" in answer, answer
        await traffic.grow(6)
    await until_freed(cluster, before)


async def test_slow_clients(cluster: Cluster) -> None:
    """Their connections stop in the middle of a head or body."""
    before = {name: descriptors(cluster, name) for name in NAMES}
    head = b"POST /v1/sessions HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
    async with contextlib.AsyncExitStack() as connections, Traffic(cluster) as traffic:
        for name in NAMES:
            for number in range(UNAUTHENTICATED):
                _, writer = await connections.enter_async_context(
                    opened(cluster.members[name].http)
                )
                writer.write([b"", b"G", head, head + b"Content-Length: 9\r\n\r\n{"][number % 4])
        await traffic.grow(60)
    await until_freed(cluster, before)


async def test_clients_that_disconnect_immediately(cluster: Cluster, rng: random.Random) -> None:
    """Before, while and after their requests for a lock are applied. None remains in the queue."""
    lock = "hung up"
    before = {name: descriptors(cluster, name) for name in NAMES}
    holder, *sessions = [await cluster.open_session(name) for name in (*NAMES, "n1")]
    token = await cluster.granted("n1", lock, holder)
    path = path_of("locks", lock, "acquire")

    async def hangs_up(name: str, session: str, turns: int) -> None:
        for _ in range(30):
            line = await cluster.line(name)
            await line.ask("POST", path, {"session": session, "wait": "5m"})
            for _ in range(turns):
                await asyncio.sleep(0)
            line.abort()

    async with Traffic(cluster) as traffic:
        await asyncio.gather(
            *(
                hangs_up(name, rng.choice(sessions), rng.randrange(1, 200))
                for name in NAMES
                for _ in range(16)
            )
        )
        await traffic.grow(6)
    await cluster.until_queued("n1", lock)
    assert await cluster.holders("n2", lock) == [(holder, token)]
    await until_freed(cluster, before)
    await cluster.agree()
    cluster.check_none_crashed()


async def test_other_connections_to_the_port_for_peers(
    cluster: Cluster, rng: random.Random
) -> None:
    """More than the limit, with and without data. None is accepted, and the peers stay connected."""
    before = {name: descriptors(cluster, name) for name in NAMES}
    connects = {name: count_of(cluster, name, "connected to peer") for name in NAMES}
    async with contextlib.AsyncExitStack() as connections, Traffic(cluster) as traffic:
        for number in range(UNAUTHENTICATED):
            for name in NAMES:
                _, writer = await connections.enter_async_context(
                    opened(cluster.members[name].listen)
                )
                writer.write(peer_garbage(rng, number))
        await traffic.grow(60)
        response = await asyncio.gather(
            *(exchange(cluster.members[name].listen, peer_garbage(rng, 1)) for name in NAMES)
        )
        assert all(len(answer) < 4_096 for answer in response)
        await traffic.grow(6)
    for name in NAMES:
        assert count_of(cluster, name, "connected to peer") == connects[name], name
    await until_freed(cluster, before)
    await cluster.agree()


async def test_invalid_data_at_the_fronts(cluster: FrontCluster, rng: random.Random) -> None:
    """Random data, other protocols, endless frames and lines, and no data.

    Other clients are served, and the memory of the nodes does not grow.
    """
    listeners = [(name, front, cluster.at(name, front)) for name in NAMES for front in MODULES]
    before = {name: descriptors(cluster, name) for name in NAMES}
    resident = {name: memory_mib(cluster, name) for name in NAMES}
    lines_before = {name: len(cluster.lines[name]) for name in NAMES}
    async with contextlib.AsyncExitStack() as connections, Traffic(cluster) as traffic:
        workers = [
            await connections.enter_async_context(opened(cluster.at(name, "beanstalkd")))
            for name in NAMES
        ]
        for _, _, address in listeners:
            for data in front_garbage(rng)[:6]:
                # These clients send nothing more, but stay connected.
                _, writer = await connections.enter_async_context(opened(address))
                writer.write(data[: len(data) // 2])
        for number in range(3):
            asked = [(address, data) for _, _, address in listeners for data in front_garbage(rng)]
            response = await asyncio.gather(*(exchange(*one) for one in asked))
            for (address, data), answer in zip(asked, response, strict=True):
                assert len(answer) < 4 * len(data) + 4_096, (address, data[:80], answer[:80])
            for reader, writer in workers:
                body = b"%d" % number
                writer.write(b"put 0 0 60 %d\r\n%s\r\nreserve\r\n" % (len(body), body))
                assert (await reader.readline()).startswith(b"INSERTED ")
                reserved = (await reader.readline()).split()
                assert (reserved[0], await reader.readline()) == (b"RESERVED", body + b"\r\n")
                writer.write(b"delete %s\r\n" % reserved[1])
                assert await reader.readline() == b"DELETED\r\n"
            await traffic.grow(6)
    await until_freed(cluster, before)
    for name in NAMES:
        assert memory_mib(cluster, name) < resident[name] + 200
        complaints = [
            line for line in cluster.lines[name][lines_before[name] :] if '"exception"' in line
        ]
        assert not complaints, complaints[0][:2_000]
    await cluster.agree()
    cluster.check_none_crashed()


async def test_a_large_body_is_refused(cluster: Cluster) -> None:
    """With and without Content-Length."""
    head = b"POST /v1/sessions HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
    response = await exchange(
        cluster.members["n1"].http,
        head + b"Content-Length: 99999999999\r\n\r\n" + b"x" * 100_000,
        is_all=False,
    )
    assert response.startswith(b"HTTP/1.1 413 "), response
    chunk = b"10000\r\n" + b" " * 0x10000 + b"\r\n"
    response = await exchange(
        cluster.members["n1"].http,
        head + b"Transfer-Encoding: chunked\r\n\r\n" + chunk * 40 + b"0\r\n\r\n",
        is_all=False,
    )
    assert response.startswith(b"HTTP/1.1 413 "), response
    await cluster.agree()


async def test_many_waiters(
    cluster: Cluster,
) -> None:
    """They get the lock in the order of the queue, through all nodes."""
    lock = "crowd"
    count = min(WAITERS, (resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 200) // 2)
    few = asyncio.Semaphore(ASKED_AT_A_TIME)

    async def opened_session(number: int) -> str:
        async with few:
            return await cluster.open_session(NAMES[number % 3])

    sessions = await asyncio.gather(*(opened_session(number) for number in range(count)))
    holder = await cluster.open_session("n1")
    token = await cluster.granted("n1", lock, holder)
    path = path_of("locks", lock, "acquire")

    async def waited(number: int) -> Reply:
        node, session = NAMES[number % 3], sessions[number]
        # Nodes close connections without a request after ten seconds. A slow machine needs longer
        # than that to open all of them, so each one is opened with its request.
        async with few:
            line = await cluster.line(node)
            await line.ask("POST", path, {"session": session, "wait": "10m"})
        granted = await line.answer()
        assert granted.status == 200, granted
        await cluster.released(node, lock, session, granted.body["token"])
        return granted

    waits = [asyncio.create_task(waited(number)) for number in range(count)]

    async def is_full() -> bool:
        for wait in waits:
            assert not wait.done(), wait.result()
        figures = [await cluster.figures(name) for name in NAMES]
        parked = sum(int(figure["coterie_requests_parked"]) for figure in figures)
        progress.reached(lock, parked)
        return parked == count

    await until(is_full, f"{count} waiters")
    queue = await cluster.waiters("n2", lock)
    assert sorted(queue) == sorted(sessions)
    await cluster.released("n1", lock, holder, token)
    granted = await asyncio.gather(*waits)
    order = sorted(granted, key=lambda reply: int(reply.body["token"]))
    assert [reply.body["session"] for reply in order] == queue
    assert await cluster.holders("n3", lock) == []
    await cluster.agree()


def http_garbage(rng: random.Random) -> list[bytes]:
    """Return invalid requests, each for its own connection."""
    post = b"POST /v1/sessions HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
    return [
        rng.randbytes(rng.randrange(1, 3_000)) + b"\r\n\r\n",
        pickle.dumps({"ttl": "30s"}) + b"\r\n\r\n",
        # A TLS client.
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + rng.randbytes(500) + b"\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET http://[::bad/v1/locks HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET /v1/locks/" + b"x" * 20_000 + b" HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET /v1/locks HTTP/1.1\r\nHost: a\r\n" + b"X-A: b\r\n" * 4_000 + b"\r\n",
        post + b"Content-Length: -1\r\n\r\n{}",
        post + b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n{}",
        post + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n{}\r\n0\r\n\r\n",
        post + b"Content-Length: 40\r\nConnection: close\r\n\r\n" + rng.randbytes(40),
        post + b"Content-Length: 2\r\nConnection: close\r\n\r\n{}",
    ]


def peer_garbage(rng: random.Random, number: int) -> bytes:
    """Return invalid data for peers: nothing, random data, a frame of a gigabyte, and a malicious
    pickle.
    """

    class Bomb:
        def __reduce__(self) -> tuple[object, ...]:
            import os

            return os.abort, ()

    return [
        b"",
        rng.randbytes(200),
        (1 << 30).to_bytes(4, "big") + rng.randbytes(100),
        pickle.dumps(Bomb()),
    ][number % 4]


def front_garbage(rng: random.Random) -> list[bytes]:
    """Return data that is invalid for this front, or only valid for another one."""
    post = b"POST /api/v1/sessions HTTP/1.1\r\nHost: a\r\n"
    return [
        rng.randbytes(rng.randrange(1, 3_000)),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + rng.randbytes(500),
        pickle.dumps({"ttl": "30s"}) + b"\r\n\r\n",
        # A job of a terabyte, a message of two gigabytes, a value of 2^64 bytes, and a body of a
        # petabyte.
        b"put 0 0 60 1099511627776\r\n" + b"x" * 100_000,
        b"\x7f\xff\xff\xff\x00\x03\x00\x00user\x00" + rng.randbytes(50_000),
        b"\xf8" + b"\xff" * 8 + rng.randbytes(50_000),
        post + b"Content-Length: 1125899906842624\r\n\r\n" + b"x" * 100_000,
        post + b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n" + b"x" * 100_000,
        # A line and a head without an end.
        b"reserve" * 100_000,
        b"GET / HTTP/1.1\r\n" + b"X-A: b\r\n" * 20_000,
        b"Q\x00\x00\x00\x04" * 100,
    ]


async def exchange(address: Address, data: bytes, *, is_all: bool = True) -> bytes:
    """Send data, and return everything until the end.

    Args:
        is_all: close the sending side. In the middle of a body, a server may treat this as a
            disconnect without a response.
    """
    async with opened(address) as (reader, writer):
        answer = b""
        with contextlib.suppress(ConnectionError):
            writer.write(data)
            await writer.drain()
            if is_all:
                writer.write_eof()
        with contextlib.suppress(ConnectionError):
            async with asyncio.timeout(60.0):
                while part := await reader.read(65_536):
                    answer += part
        return answer


def count_of(cluster: Cluster, name: str, data: str) -> int:
    """Return the number of lines with this text in the log of a node."""
    return sum(data in line for line in cluster.lines[name])


def memory_mib(cluster: Cluster, name: str) -> int:
    """Return the resident memory of a node in MiB; 0 if it is unknown."""
    listing = Path(f"/proc/{cluster.pid_of(name)}/statm")
    pages = int(listing.read_text().split()[1]) if listing.exists() else 0
    return pages * resource.getpagesize() >> 20
