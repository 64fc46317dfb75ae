"""A worker deletes finished jobs together, and reserves the next ones in the meantime."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie.api.access import SetRole
from coterie.api.jobs import DeleteJobs, ReleaseJob, ReserveJobs
from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.rpc.requests import Request, Response
from coterie.errors import CoterieError, Timeout
from coterie.gateway.channel import messages
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client
from tests.client.network import InterceptedClient, Proxy
from tests.gateway.auth import test_access
from tests.gateway.conftest import MakeApi, make_api  # noqa: F401 - a fixture
from tests.polling import until


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client of this cluster."""
    async with AsyncClient(served.endpoint) as client:
        yield client


class SlowDeletes(InterceptedClient):
    """A client whose deletes wait for `may_delete`, and then fail with `error` if there is one."""

    def __init__(self, endpoint: str) -> None:
        super().__init__(endpoint)
        self.may_delete = asyncio.Event()
        self.waiting = 0
        self.error: CoterieError | None = None

    async def call(self, request: Request, **options: Any) -> Response:
        if request.path.endswith("/delete"):
            self.waiting += 1
            await self.may_delete.wait()
            if self.error is not None:
                raise self.error
        return await super().call(request, **options)


def deletes_of(served: ServedNode) -> list[int]:
    """Return the number of jobs in each request that deletes some."""
    return [len(each.jobs) for each in served.node.taken if type(each) is DeleteJobs]


async def job_count(client: AsyncClient) -> int:
    """Return the number of jobs that are ready or reserved."""
    shown = await client.tube("t").show()
    return shown.ready + shown.reserved


@pytest.mark.parametrize(
    ("ttr", "count", "deletes"), [("1m", 1, [1]), ("1m", 130, [100, 30]), ("9s", 2, [2])]
)
async def test_jobs_that_finish_together_share_a_request(
    served: ServedNode, client: AsyncClient, ttr: str, count: int, deletes: list[int]
) -> None:
    await client.tube("t").put_many(["x"] * count, ttr=ttr)

    async def handle(_: AsyncJob) -> None:
        worker.stop()

    worker = client.worker("t", handle=handle, concurrency=count)
    await worker.run()
    assert deletes_of(served) == deletes
    assert await job_count(client) == 0


@pytest.mark.parametrize(("kind", "concurrency"), [("asyncio", 3), ("sync", 1)])
async def test_the_next_reserve_is_in_the_message_of_the_deletes(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, kind: str, concurrency: int
) -> None:
    """So the node puts them into one log entry."""
    parse, received = messages.parse, []

    def spy(*arguments: Any) -> Any:
        items = parse(*arguments)
        received.append(sorted(item.call for item in items))
        return items

    async def handle(_: AsyncJob) -> None:
        pass

    monkeypatch.setattr(messages, "parse", spy)
    async with either_client(kind, served.endpoint) as client:
        await client.tube("t").put_many(["x"] * 2 * concurrency)
        worker = client.worker(
            "t", handle=handle if kind == "asyncio" else id, concurrency=concurrency
        )
        running = asyncio.ensure_future(worker.run())
        await until(lambda: len(deletes_of(served)) == 2)
    await running
    expected = [["deleteJobs", "reserveFromTubes"]] * 2
    assert [calls for calls in received if "deleteJobs" in calls] == expected


@pytest.mark.parametrize("concurrency", [1, 3])
async def test_without_prefetch_a_worker_holds_two_jobs_for_each_slot(
    served: ServedNode, client: AsyncClient, concurrency: int
) -> None:
    """It continues while deletes are pending, and waits for them when it is stopped."""
    await client.tube("t").put_many(["x"] * 10)
    handled: list[AsyncJob] = []

    async def handle(job: AsyncJob) -> None:
        handled.append(job)

    async with SlowDeletes(served.endpoint) as slow:
        worker = slow.worker("t", handle=handle, concurrency=concurrency, prefetch=0)
        running = asyncio.create_task(worker.run())
        await until(lambda: slow.waiting == 2)
        # On the same connection, this follows any reserve that the worker has sent.
        assert (await slow.tube("t").show()).reserved == 2 * concurrency
        worker.stop()
        await slow.tube("t").show()
        assert not running.done()
        assert "free" not in [job.state for job in handled]
        slow.may_delete.set()
        await running
        assert [job.state for job in handled] == ["free"] * 2 * concurrency
    assert await job_count(client) == 10 - 2 * concurrency


async def test_without_prefetch_a_worker_reserves_only_for_free_slots(
    served: ServedNode, client: AsyncClient
) -> None:
    """Another worker can start it earlier."""
    await client.tube("t").put_many(["fast", "slow", "slow", "other"])

    async def handle(job: AsyncJob) -> None:
        if job.body == "slow":
            await asyncio.Future()

    worker = client.worker("t", handle=handle, concurrency=2, prefetch=0)
    running = asyncio.create_task(worker.run(grace=0))
    await until(lambda: deletes_of(served))
    assert await job_count(client) == 3
    assert [each.limit for each in served.node.taken if type(each) is ReserveJobs] == [2, 1]
    await client.close()
    await running


async def test_a_slow_thread_does_not_delay_the_delete_of_a_fast_job(served: ServedNode) -> None:
    """The slow handler returns only when the other job is gone."""
    async with either_client("sync", served.endpoint) as client:
        await client.tube("t").put_many(["fast", "slow"])
        loop = asyncio.get_running_loop()

        def handle(job: Any) -> None:
            if job.body == "slow":
                asyncio.run_coroutine_threadsafe(until(lambda: deletes_of(served)), loop).result()
                worker.stop()

        worker = client.worker("t", handle=handle, concurrency=2)
        await worker.run()
    assert deletes_of(served) == [1, 1]


async def test_each_job_of_a_request_has_its_own_outcome(
    served: ServedNode, client: AsyncClient
) -> None:
    """An operator has released one job, and the worker has not noticed it."""
    await client.tube("t").put_many(["a", "taken", "c"])
    lost: list[AsyncJob] = []

    async def handle(job: AsyncJob) -> None:
        worker.stop()
        if job.body == "taken":
            served.node.carry_out(ReleaseJob(job.id, job.token))

    worker = client.worker("t", handle=handle, concurrency=3, on_lost=lost.append)
    await worker.run()
    assert deletes_of(served) == [3]
    assert [job.body for job in lost] == ["taken"]
    assert [job.body for job in await client.tube("t").reserve(limit=3)] == ["taken"]


async def test_a_request_is_repeated_with_its_key(served: ServedNode, client: AsyncClient) -> None:
    """With another key, the jobs would not be found, and count as lost."""
    await client.tube("t").put_many(["a", "b"])
    lost: list[AsyncJob] = []

    async def handle(_: AsyncJob) -> None:
        worker.stop()

    async with Proxy(served.endpoint) as proxy, AsyncClient(proxy.endpoint) as proxied:
        proxy.on_response = lambda: deletes_of(served) != [2]
        worker = proxied.worker("t", handle=handle, concurrency=2, on_lost=lost.append)
        await worker.run()
    assert (deletes_of(served), lost) == ([2, 2], [])


async def test_a_request_whose_outcome_was_dropped_is_not_repeated(
    served: ServedNode, client: AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    """No repeat could get that outcome, and its jobs are not deleted again with other keys."""
    await client.tube("t").put_many(["a", "b"])

    async def handle(_: AsyncJob) -> None:
        worker.stop()

    async with SlowDeletes(served.endpoint) as slow:
        slow.error = Timeout("the outcome was dropped")
        slow.error.retryable = False
        slow.may_delete.set()
        worker = slow.worker("t", handle=handle, concurrency=2)
        await worker.run()
    assert (slow.waiting, caplog.text.count("could not be finished")) == (1, 2)


async def test_a_missing_right_for_one_job_does_not_affect_the_others(
    make_api: MakeApi,  # noqa: F811 - the fixture
) -> None:
    """Each tube has its own request."""
    api, root = await test_access.guarded(make_api)
    await test_access.client(root, "ann", "use jobs")
    for tube in ("lost", "t"):
        await root.call(f"POST /v1/tubes/{tube}/jobs", {"body": "x"})

    async def handle(_: AsyncJob) -> None:
        api.node.carry_out(SetRole("of-ann", ("use jobs/t",)))
        worker.stop()

    async with AsyncClient(f"{api.host}:{api.port}", token="ct_ann_secret") as client:
        worker = client.worker("lost", "t", handle=handle, concurrency=2)
        await worker.run()
    assert [job.tube.name for job in api.node.machine.jobs.store.jobs.values()] == ["lost"]
