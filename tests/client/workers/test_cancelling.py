"""A cancel with `running` interrupts a function, and its job stays reserved until the function has ended."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie import AsyncClient, LockLost
from coterie.api.jobs import CancelJob
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request, Response
from coterie.client.workers import supervisor
from coterie.testing import VirtualCluster
from coterie.testing.served_node import ServedNode
from tests.client.network import InterceptedClient
from tests.client.workers.stopping import Function
from tests.polling import until


@pytest.fixture
async def client(coterie: VirtualCluster) -> AsyncIterator[AsyncClient]:
    """A client whose tube "t" has the jobs 1 and 2 in an ordered group."""
    async with coterie.async_client() as client:
        await client.tube("t").configure(group_limit=1, keep="1d", max_failures=1)
        await client.tube("t").put_many(["first", "second"], keys=["k", None], group="ann")
        yield client


@contextlib.asynccontextmanager
async def working(
    client: AsyncClient, function: Function, kind: str, **options: Any
) -> AsyncIterator[asyncio.Task[None]]:
    """Run a worker until the function has started the first job."""
    worker = client.worker("t", handle=getattr(function, kind), concurrency=2, **options)
    running = asyncio.create_task(worker.run(grace=0))
    try:
        await until(lambda: function.steps)
        yield running
    finally:
        function.may_end.set()
        worker.stop()
        await running


@pytest.mark.parametrize("kind", ["in_task", "in_thread"])
@pytest.mark.parametrize(
    ("ending", "state"),
    [
        ("raises", "cancelled"),
        ("fails", "cancelled"),
        ("reads state", "cancelled"),
        ("returns", "done"),
    ],
)
async def test_a_job_is_kept_until_its_function_has_ended(
    coterie: VirtualCluster,
    client: AsyncClient,
    caplog: pytest.LogCaptureFixture,
    kind: str,
    ending: str,
    state: str,
) -> None:
    tube, function, lost = client.tube("t"), Function(ending), []
    async with working(client, function, kind, on_lost=lost.append):
        job = function.held
        assert not await tube.cancel(key="k")
        coterie.advance("2m")
        assert not job.cancel_requested
        assert not await tube.cancel(key="k", running=True)
        coterie.advance("5s")
        assert job.lease.cancel_requested
        await until(lambda: "interrupted" in function.steps)
        coterie.advance("1h")
        assert [(each.state, each.cancel_requested) for each in await tube.jobs()] == [
            ("reserved", True),
            ("ready", False),
        ]
        function.may_end.set()
        first = await tube.job(1, wait="1m")
        assert (first.state, first.attempts, first.failures) == (state, 1, 0)
        await until(lambda: function.held is not job)
    assert lost == []
    levels = [each.levelno for each in caplog.records if "job 1 " in each.getMessage()]
    assert max(levels, default=0) == (logging.WARNING if ending == "fails" else 0)


async def test_a_function_that_returns_because_of_the_request_is_not_done(
    coterie: VirtualCluster, client: AsyncClient
) -> None:
    started = threading.Event()

    def handle(job: Any) -> None:
        started.set()
        while not job.cancel_requested:
            time.sleep(0.002)

    worker = client.worker("t", handle=handle)
    running = asyncio.create_task(worker.run())
    await until(started.is_set)
    worker.stop()
    await client.tube("t").cancel(1, running=True)
    coterie.advance("5s")
    await running
    assert (await client.tube("t").job(1)).state == "cancelled"


async def test_a_thread_that_ignores_a_cancel_does_not_end_its_worker(
    coterie: VirtualCluster,
    client: AsyncClient,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervisor, "BLOCKED_S", 0)
    function = Function("returns")
    async with working(client, function, "in_thread") as running:
        await client.tube("t").cancel(1, running=True)
        coterie.advance("5s")
        await until(lambda: "still runs" in caplog.text)
        await client.tube("t").put("of no group")
        await until(lambda: function.held.body == "of no group")
        assert not running.done()


async def test_a_close_does_not_free_the_group_of_a_cancelled_thread(
    coterie: VirtualCluster, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "CLEAN_UP_S", 0)
    function, closing = Function("raises"), coterie.async_client()
    async with working(closing, function, "in_thread"):
        await client.tube("t").cancel(1, running=True)
        coterie.advance("5s")
        await closing.close()
        assert await client.tube("t").reserve() == []
        coterie.advance("1m")
        first = await client.tube("t").job(1)
        assert (first.state, first.failures) == ("cancelled", 0)


@pytest.mark.parametrize("ends_job", [False, True])
async def test_a_block_outside_of_a_worker_is_interrupted_too(
    coterie: VirtualCluster, client: AsyncClient, ends_job: bool
) -> None:
    [job] = await client.tube("t").reserve()

    async def work() -> None:
        async with job:
            await client.tube("t").cancel(1, running=True)
            coterie.advance("5s")
            try:
                await asyncio.Future()
            finally:
                if ends_job:
                    await job.fail()

    with pytest.raises(LockLost, match="it was cancelled"):
        await work()
    assert (await client.tube("t").job(1)).state == "cancelled"


async def test_a_job_that_is_cancelled_before_its_first_renewal_does_not_start(
    served: ServedNode,
) -> None:
    class Slow(InterceptedClient):
        late_ms = 0

        async def call(self, request: Request, **options: Any) -> Response:
            response = await super().call(request, **options)
            if request.path.endswith("/reserve"):
                served.node.carry_out(CancelJob(1, running=True))
                self.late_ms = 10_000
            return response

    async with Slow(served.endpoint, clock=lambda: now_ms() + client.late_ms) as client:
        await client.tube("t").put("x", ttr="1h", keep="1h")
        assert await client.tube("t").reserve() == []
        assert (await client.tube("t").job(1, wait="1m")).state == "cancelled"
