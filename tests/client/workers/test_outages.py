"""After an outage that outlasts all leases, the reservations are still valid, and a worker reports its outcomes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie import AsyncClient, LockLost
from coterie.api.jobs import TouchJob
from coterie.client.jobs import AsyncJob
from coterie.client.rpc import connection
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request, Response
from coterie.client.workers import attempts, supervisor
from coterie.errors import NoLeader, Timeout
from coterie.testing.served_node import ServedNode
from tests.client.network import InterceptedClient
from tests.client.rpc.test_cluster_id import Address
from tests.client.workers.stopping import Function
from tests.polling import until

ENDS = ("/delete", "/release", "/fail")


class Outage(InterceptedClient):
    """A client of a cluster that can lose its leader. Only the client's clock counts the length of that outage.

    Attributes:
        loses_responses: during the outage, requests that end a job still take effect.
        refused: the paths of the requests during the outage.
    """

    def __init__(self, endpoint: str) -> None:
        self.is_down = self.loses_responses = False
        self.refused: list[str] = []
        self._passed_ms = 0
        super().__init__(endpoint, clock=lambda: now_ms() + self._passed_ms)

    async def call(self, request: Request, **options: Any) -> Response:
        if not self.is_down or self._connection._has_ended:
            return await super().call(request, **options)
        self.refused.append(request.path)
        if self.loses_responses and request.path.endswith(ENDS):
            await super().call(request, **options)
            raise Timeout("no response")
        raise NoLeader("no leader")

    def outlast_leases(self) -> None:
        self._passed_ms += 7_200_000

    async def until_repeated(self) -> None:
        """Return when the worker has tried several more times to end a job."""
        self.refused.clear()
        await until(lambda: sum(path.endswith(ENDS) for path in self.refused) >= 3)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "REPEAT_PAUSE_MS", 1)
    monkeypatch.setattr(attempts, "STOP_WAIT_S", 0)


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[Outage]:
    """A client whose tube "t" has a job that one failure would give up."""
    async with Outage(served.endpoint) as client:
        await client.tube("t").put("x", ttr="1h", keep="1h", max_failures=1)
        yield client


async def outcome_after_outage(client: Outage, handle: Any) -> tuple[str, int, list[AsyncJob]]:
    """Call a handler that begins an outage; return the state of its job, its failures, and the lost jobs."""
    lost: list[AsyncJob] = []
    worker = client.worker("t", handle=handle, on_lost=lost.append)
    running = asyncio.create_task(worker.run())
    await until(lambda: client.is_down)
    await client.until_repeated()
    client.outlast_leases()
    await client.until_repeated()
    worker.stop()
    client.is_down = False
    await running
    job = await client.tube("t").job(1)
    assert (job.attempts, job.timeouts) == (1, 0)
    return job.state, job.failures, lost


@pytest.mark.parametrize("loses_responses", [False, True])
@pytest.mark.parametrize(
    ("result", "state", "failures"), [(None, "done", 0), (7, "done", 0), (KeyError(), "failed", 1)]
)
async def test_the_outcome_of_a_function_outlasts_its_lease(
    client: Outage,
    caplog: pytest.LogCaptureFixture,
    loses_responses: bool,
    result: object,
    state: str,
    failures: int,
) -> None:
    async def handle(_: AsyncJob) -> object:
        client.is_down, client.loses_responses = True, loses_responses
        if isinstance(result, Exception):
            raise result
        return result

    assert await outcome_after_outage(client, handle) == (state, failures, [])
    assert (caplog.text.count("cannot reach the cluster"), "lost" in caplog.text) == (1, False)


@pytest.mark.parametrize(
    ("method", "options", "state"),
    [("fail", {}, "failed"), ("release", {"delay": "1h"}, "delayed"), ("done", {}, "ready")],
)
async def test_a_function_that_ends_its_job_itself(
    client: Outage, method: str, options: dict[str, Any], state: str
) -> None:
    """Its delete is not repeated, because it may undo its work after the error."""

    async def handle(job: AsyncJob) -> None:
        client.is_down = True
        await getattr(job, method)(**options)

    assert (await outcome_after_outage(client, handle))[:2] == (state, 0)


async def test_a_function_that_catches_the_loss_of_its_delete_is_not_done(client: Outage) -> None:
    async def handle(job: AsyncJob) -> None:
        client.is_down = True
        client.outlast_leases()
        with contextlib.suppress(LockLost):
            await job.done()

    assert (await outcome_after_outage(client, handle))[:2] == ("ready", 0)


@pytest.mark.parametrize("kind", ["in_task", "in_thread"])
@pytest.mark.parametrize(
    ("ending", "state"),
    [("raises", "ready"), ("fails", "ready"), ("reads state", "ready"), ("returns", "done")],
)
async def test_an_interrupted_function_has_not_failed(
    client: Outage, kind: str, ending: str, state: str
) -> None:
    function, lost = Function(ending), []
    worker = client.worker("t", handle=getattr(function, kind), on_lost=lost.append)
    running = asyncio.create_task(worker.run())
    await until(lambda: function.steps)
    client.is_down = True
    client.outlast_leases()
    await until(lambda: "interrupted" in function.steps)
    assert not any(path.endswith(ENDS) for path in client.refused)
    function.may_end.set()
    await client.until_repeated()
    assert len(lost) == (state == "ready")
    worker.stop()
    client.is_down = False
    await running
    job = await client.tube("t").job(1)
    assert (job.state, job.failures, len(lost)) == (state, 0, state == "ready")


@pytest.mark.parametrize("kind", ["in_task", "in_thread"])
async def test_a_function_that_outlasts_the_outage_keeps_its_job(
    served: ServedNode, client: Outage, kind: str
) -> None:
    function = Function("returns")
    worker = client.worker("t", handle=getattr(function, kind))
    running = asyncio.create_task(worker.run())
    await until(lambda: function.steps)
    client.is_down, function.held.lease.interval_ms = True, 1
    client.outlast_leases()
    await until(lambda: "interrupted" in function.steps)
    client.is_down = False
    await until(lambda: sum(type(each) is TouchJob for each in served.node.taken) >= 3)
    assert function.hold.state == "lost"
    worker.stop()
    function.may_end.set()
    await running
    assert (await client.tube("t").job(1)).state == "done"


async def test_in_an_outage_the_repeats_take_turns(
    client: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the cluster serves one of them, the others follow without a pause."""
    monkeypatch.setattr(connection, "REPEAT_PAUSE_MS", 200)
    await client.tube("t").put_many(["x"] * 99, ttr="1h", keep="1h")

    async def handle(_: AsyncJob) -> int:
        client.is_down = True
        worker.stop()
        return 7

    worker = client.worker("t", handle=handle, concurrency=100)
    running = asyncio.create_task(worker.run())
    await until(lambda: len(client.refused) > 101)
    assert len(client.refused) < 200
    client.is_down = False
    await running
    assert (await client.tube("t").show()).done == 100


async def test_a_job_whose_first_renewal_fails_is_released(served: ServedNode) -> None:
    class AfterReserve(Outage):
        async def call(self, request: Request, **options: Any) -> Response:
            response = await super().call(request, **options)
            if request.path.endswith("/reserve"):
                self.is_down = True
                self.outlast_leases()
            return response

    async with AfterReserve(served.endpoint) as client:
        await client.tube("t").put("x", ttr="1h")
        assert await client.tube("t").reserve() == []
        await client.until_repeated()
        client.is_down = False
    assert served.node.machine.jobs.store.jobs[1].reservation is None


@pytest.mark.parametrize("shrinks_at", ["/reserve", "/touch"])
async def test_the_jobs_of_a_late_response_start_only_in_free_slots(
    served: ServedNode, shrinks_at: str
) -> None:
    """One job runs, and the response with three more is lost. Then the concurrency falls from 4 to 2."""
    started: list[int] = []
    may_end, jobs = asyncio.Event(), served.node.machine.jobs.store.jobs

    class LosingClient(InterceptedClient):
        has_lost = False

        async def call(self, request: Request, **options: Any) -> Response:
            response = await super().call(request, **options)
            if self.has_lost and request.path.endswith(shrinks_at):
                worker._intake.set_concurrency(2)
            elif not self.has_lost and len(response.body.get("jobs", ())) == 3 and request.wait_ms:
                self.has_lost = True
                raise Timeout("no response")
            return response

    async def handle(job: AsyncJob) -> None:
        started.append(job.id)
        await may_end.wait()

    async with LosingClient(served.endpoint) as client:
        tube, worker = client.tube("t"), client.worker("t", handle=handle, concurrency=4)
        await tube.put("x", ttr="1h")
        running = asyncio.create_task(worker.run())
        await until(lambda: started)
        await tube.put_many(["x"] * 3, ttr="1h")
        await until(lambda: len(started) > 1)
        # The worker releases the jobs that it cannot start.
        await until(lambda: len(started) > 2 or not (jobs[3].reservation or jobs[4].reservation))
        at_first = [*started]
        may_end.set()
        await until(lambda: len(started) >= 4)
        worker.stop()
        await running
    assert (client.has_lost, at_first, sorted(started)) == (True, [1, 2], [1, 2, 3, 4])


@pytest.mark.parametrize("result", [None, 7])
async def test_the_grace_time_limits_the_wait_for_the_cluster(
    client: Outage, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, result: Any
) -> None:
    monkeypatch.setattr(supervisor, "CLEAN_UP_S", 0)
    monkeypatch.setattr(supervisor, "REPORT_S", 0)
    monkeypatch.setattr(connection, "CLOSE_TIMEOUT_MS", 0)

    async def handle(_: AsyncJob) -> object:
        client.is_down = True
        return result

    worker = client.worker("t", handle=handle)
    running = asyncio.create_task(worker.run())
    await client.until_repeated()
    worker.stop(grace="1h")
    await client.until_repeated()
    assert not running.done()
    worker.stop(grace=0)
    await running
    assert "so they may run again: 1\n" in caplog.text
    await client.close()
    await until(lambda: "job 1 of t could not be finished" in caplog.text)


@pytest.mark.parametrize("ending", ["returns", "returns a result", "raises"])
@pytest.mark.parametrize("moment", ["before", "after"])
async def test_a_restored_cluster_gets_no_outcome(ending: str, moment: str) -> None:
    """The function ends before or after the client has noticed the restore."""
    address, is_twin, lost = Address(), [], []

    async def handle(job: AsyncJob) -> object:
        worker.stop()
        await address.start("restored")
        async with AsyncClient(address.url) as other:
            await other.tube("t").put("x", ttr="1h", keep="1h")
            [twin] = await other.tube("t").reserve()
        is_twin.append((twin.id, twin.token) == (job.id, job.token))
        if moment == "after":
            with contextlib.suppress(asyncio.CancelledError):
                await client.cluster()
                await asyncio.Future()
        if ending == "raises":
            raise KeyError
        return None if ending == "returns" else 7

    await address.start("one")
    async with AsyncClient(address.url) as client:
        await client.tube("t").put("x", ttr="1h", keep="1h")
        worker = client.worker("t", handle=handle, on_lost=lost.append)
        await worker.run()
    assert address.node.machine.jobs.store.jobs[1].reservation is not None
    assert (is_twin, len(lost)) == ([True], 1)
    await address.stop()
