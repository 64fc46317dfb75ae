"""The SDK with a cluster of three nodes, while nodes die and connections are blocked.

The workloads `libraries` of `jepsen-style` and `handles` of the simulator test it under random faults.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.rpc.events import Event, Resync
from coterie.client.rpc.requests import Request, Response
from coterie.client.session import AsyncSession
from coterie.errors import Timeout
from jepsen.progress import until
from tests.client.network import InterceptedClient
from tests.integration.cluster import NAMES, Cluster
from tests.integration.proxies import Proxies

pytestmark = pytest.mark.asyncio(loop_scope="module")


def endpoints(cluster: Cluster) -> list[str]:
    """Return the addresses of all nodes."""
    return [cluster.members[name].url for name in NAMES]


async def test_locks_survive_the_death_of_the_leader(cluster: Cluster) -> None:
    """Three clients increment a counter under a lock.

    No increment is lost, tokens increase, and all sessions recover.
    """
    count, tokens = 0, []

    async def work(client: AsyncClient) -> None:
        nonlocal count
        async with client.session(ttl="30s") as session:
            for _ in range(4):
                async with session.lock("sdk/count", wait="5m") as lock:
                    seen = count
                    assert await lock.check()
                    tokens.append(lock.token)
                    count = seen + 1

    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(endpoints(cluster), timeout_ms=120_000))
            for _ in range(3)
        ]
        working = asyncio.gather(*(work(client) for client in clients))

        async def begun() -> bool:
            return count >= 3

        await until(begun, "three increments")
        leader = await cluster.leader()
        await cluster.kill(leader)
        await working
        await cluster.start(leader)
    assert count == 12
    assert tokens == sorted(set(tokens))


async def test_an_unresponsive_node_is_replaced(cluster: Cluster) -> None:
    """The connection to the current node drops all data.

    A renewal times out, and waiting requests move to the next node.
    """
    response: list[str] = []
    async with (
        Proxies(cluster) as proxies,
        AsyncClient(endpoints(cluster), timeout_ms=120_000) as other,
        AsyncClient(list(proxies.endpoints.values()), timeout_ms=120_000) as client,
        other.session(ttl="30s") as holder,
        client.session(ttl="30s", on_state=response.append) as session,
    ):
        held = holder.lock("sdk/silent")
        await held.acquire()
        waiting = asyncio.create_task(session.lock("sdk/silent", wait="10m").acquire())
        await _until_waiting(other, "sdk/silent")
        proxies.silence(NAMES[0])
        await held.release()
        # Much shorter than the wait of ten minutes.
        await asyncio.wait_for(waiting, 240)
        assert session.state == "held"
    assert response == []


async def _until_waiting(client: AsyncClient, name: str) -> None:
    async def waits() -> bool:
        return bool((await client.lock(name).show()).waiters)

    await until(waits, f"somebody in the queue of {name}")


async def test_sessions_whose_owners_have_ended_expire(cluster: Cluster) -> None:
    """They are not renewed, and release their locks."""
    async with AsyncClient(endpoints(cluster), timeout_ms=120_000) as client:

        async def open_and_leave() -> AsyncSession:
            session = await client.session(ttl="1s", owner=asyncio.current_task()).open()
            await session.lock("sdk/left").acquire()
            return session

        session = await asyncio.create_task(open_and_leave())
        assert session.state == "lost"
        async with client.session() as other, other.lock("sdk/left", wait="5m"):
            pass


@pytest.mark.parametrize("killed_before", [2, 3], ids=["probe", "repeat"])
async def test_the_jobs_of_a_late_response_survive_the_death_of_the_leader(
    cluster: Cluster, killed_before: int
) -> None:
    """The response to the first reserve is lost, and the leader is killed while the worker asks for it.

    The second reserve is the probe of `Connection.outcome`, and the third one repeats the first.
    """
    leader, followers = await cluster.roles()
    ran: list[tuple[int, int]] = []

    class LosingClient(InterceptedClient):
        reserves = 0

        async def call(self, request: Request, **options: Any) -> Response:
            if not request.path.endswith("/reserve"):
                return await super().call(request, **options)
            self.reserves += 1
            if self.reserves == 1:
                await super().call(request, **options)
                raise Timeout("no response")
            if self.reserves == killed_before:
                await cluster.kill(leader)
                # The election takes longer than this call, so the worker must ask again.
                options["timeout_ms"] = 1
            return await super().call(request, **options)

    async def handle(job: AsyncJob) -> None:
        ran.append((job.id, job.attempt))

    async def are_done() -> bool:
        return (await tube.show()).done == 3

    name = f"sdk/late-{killed_before}"
    urls = [cluster.members[node].url for node in (leader, *followers)]
    async with LosingClient(",".join(urls), timeout_ms=120_000) as client:
        tube, worker = client.tube(name), client.worker(name, handle=handle, concurrency=3)
        # With this TTR, a job that the worker forgets does not run.
        ids = [(await tube.put("x", ttr="1h", keep="1h")).job for _ in range(3)]
        running = asyncio.create_task(worker.run())
        await until(are_done, "three finished jobs")
        worker.stop()
        await running
    await cluster.start(leader)
    assert sorted(ran) == [(job, 1) for job in ids]


async def test_a_watch_is_complete(cluster: Cluster) -> None:
    """The leader is killed, and connections break.

    Each grant is reported once and in order, or the loss is reported.
    """
    seen: list[Event] = []
    resyncs: list[Resync] = []
    granted: list[int] = []

    async def watch(client: AsyncClient, begun: asyncio.Event) -> None:
        async for change in client.watch("/locks/sdk/watched"):
            if isinstance(change, Resync):
                resyncs.append(change)
                continue
            if change.what == "granted":
                begun.set()
            seen.append(change)

    async def grant(session: AsyncSession) -> None:
        async with session.lock("sdk/watched", wait="2m") as lock:
            granted.append(lock.token)

    async def is_received() -> bool:
        is_lost = any(resync.resumes_after >= granted[-1] for resync in resyncs)
        return is_lost or any(event.token == granted[-1] for event in seen)

    async with (
        Proxies(cluster) as proxies,
        AsyncClient(list(proxies.endpoints.values()), timeout_ms=120_000) as watcher,
        AsyncClient(endpoints(cluster), timeout_ms=120_000) as client,
        client.session(ttl="2m") as session,
    ):
        begun = asyncio.Event()
        watching = asyncio.create_task(watch(watcher, begun))
        while not begun.is_set():
            await grant(session)
        before = len(granted)
        for at in range(60):
            await grant(session)
            if at in {10, 40}:
                proxies.break_off()
            if at == 20:
                leader = await cluster.leader()
                await cluster.kill(leader)
            if at == 50:
                await cluster.start(leader)
        await until(is_received, "the last grant")
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)

    places = [(event.index, event.seq) for event in seen]
    assert places == sorted(set(places))
    response = [event.token or 0 for event in seen if event.what == "granted"]
    assert response == sorted(set(response))
    # The first grants were before the watch.
    expected = [token for token in granted if token >= granted[before - 1]]
    lost = [
        token
        for token in expected
        if any(resync.lost_after < token <= resync.resumes_after for resync in resyncs)
    ]
    assert set(expected) - set(lost) <= set(response)
    assert set(response) <= set(granted)


async def test_a_wait_for_a_job_and_a_rate_survive_the_death_of_the_leader(
    cluster: Cluster,
) -> None:
    """The wait begins at the leader, and continues at another node."""
    leader, followers = await cluster.roles()
    urls = [cluster.members[name].url for name in (leader, *followers)]
    async with AsyncClient(urls, timeout_ms=120_000) as client:
        tube = client.tube("sdk/results")
        await tube.configure(rate=1, per="1h", keep="1h")
        await tube.put_many(["first", "second"], ttr="10m")
        [job] = await tube.reserve(limit=2)
        waiting = asyncio.create_task(tube.job(job.id, wait="5m"))
        await tube.show()
        await cluster.kill(leader)
        assert await tube.reserve() == []
        await job.done("result")
        assert (await waiting).result == "result"
    await cluster.start(leader)
