"""A worker of short jobs reserves some ahead. The clock of its client stands still unless a test moves it."""

from __future__ import annotations

import asyncio
import contextvars
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie.api.jobs import DeleteJobs, ReserveJobs, ReturnJobs
from coterie.client.jobs import AsyncJob
from coterie.client.rpc import outcomes
from coterie.client.rpc.requests import Request, Response
from coterie.client.workers import prefetch
from coterie.client.workers.service import stop_on_signal
from coterie.client.workers.worker import setup_of
from coterie.errors import BadRequest
from coterie.testing import ProcessCluster, VirtualCluster
from coterie.testing.served_node import ServedNode
from tests.client.network import InterceptedClient
from tests.polling import until


class Rig(InterceptedClient):
    """A client whose worker blocks in jobs with the body `slow`, and which can hold back the responses of an operation."""

    def __init__(self, served: ServedNode) -> None:
        self.now_ms = 0
        super().__init__(served.endpoint, clock=lambda: self.now_ms)
        self.served, self.started, self.slow = served, [], asyncio.Event()
        self.gates: dict[str, asyncio.Event] = {}
        self.held: defaultdict[str, int] = defaultdict(int)
        self.refuses_ahead, self.job_ms = False, 0

    async def call(self, request: Request, **options: Any) -> Response:
        if self.refuses_ahead and "ahead" in (request.body or {}):
            self.held["refused"] += 1
            raise BadRequest("ahead is an unknown field", code="bad_request", status=400, reason={})
        response = await super().call(request, **options)
        if (gate := self.gates.get(request.operation)) is not None:
            self.held[request.operation] += 1
            await gate.wait()
        return response

    async def handle(self, job: AsyncJob) -> None:
        self.started.append((job.id, job.attempt))
        self.now_ms += self.job_ms
        if job.body == "slow":
            await self.slow.wait()

    async def start(self, bodies: list[str], put: dict | None = None, **options: Any) -> None:
        await self.tube("t").put_many(bodies, ttr="1h", **put or {})
        limits = {name: options.pop(name) for name in ("max_jobs", "burst") if name in options}
        self.service = self.worker("t", handle=self.handle, **options)
        setup_of(self.service).limit(**limits)
        self.running = asyncio.create_task(self.service.run())

    async def until_done(self) -> None:
        await until(lambda: not self.count("ready") + self.count("reserved"))

    def count(self, state: str) -> int:
        return self.served.node.machine.jobs.views.count("t", state)

    def sent(self, kind: type) -> list[Any]:
        return [each for each in self.served.node.taken if type(each) is kind]


@pytest.fixture
async def rig(served: ServedNode) -> AsyncIterator[Rig]:
    async with Rig(served) as rig:
        yield rig
        rig.slow.set()
        for gate in rig.gates.values():
            gate.set()
        rig.service.stop()
        await rig.running


def once_each(count: int) -> list[tuple[int, int]]:
    return [(id, 1) for id in range(1, count + 1)]


@pytest.mark.parametrize("most", [5, 100])
async def test_short_jobs_run_in_order_and_share_requests(
    rig: Rig, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a slow machine, this timer would send more requests.
    monkeypatch.setattr(outcomes, "GATHER_S", 3_600)
    await rig.start(["x"] * 500, prefetch=most)
    await rig.until_done()
    assert rig.started == once_each(500)
    assert 0 < max(each.ahead for each in rig.sent(ReserveJobs)) <= most
    assert max(len(each.jobs) for each in rig.sent(DeleteJobs)) > 1
    assert len(rig.sent(ReserveJobs)) < 150
    assert len(rig.sent(DeleteJobs)) < 250


@pytest.mark.parametrize(
    ("job_ms", "options"),
    [(25, {}), (0, {"prefetch": 0}), (0, {"burst": True}), (0, {"max_jobs": 200})],
)
async def test_other_workers_reserve_and_delete_one_by_one(rig: Rig, job_ms: int, options) -> None:
    rig.job_ms = job_ms
    await rig.start(["x"] * 20, **options)
    await rig.until_done()
    assert {(each.limit, each.ahead) for each in rig.sent(ReserveJobs)} == {(1, 0)}
    assert [len(each.jobs) for each in rig.sent(DeleteJobs)] == [1] * 20


async def test_a_worker_with_a_limit_of_attempts_leaves_the_other_jobs(rig: Rig) -> None:
    await rig.start(["x"] * 500, max_jobs=400, concurrency=3)
    await rig.running
    assert (len(rig.started), rig.count("ready"), rig.sent(ReturnJobs)) == (400, 100, [])


async def test_no_job_is_reserved_ahead_beside_a_repeated_attempt(rig: Rig) -> None:
    await rig.tube("t").put("slow")
    [job] = await rig.tube("t").reserve()
    await job.release()
    await rig.start(["x"] * 20, concurrency=2)
    await until(lambda: len(rig.started) == 21)
    assert not any(each.ahead for each in rig.sent(ReserveJobs))


async def test_jobs_of_a_group_cause_no_further_request_and_are_not_gathered(rig: Rig) -> None:
    await rig.tube("t").configure(group_limit=1)
    await rig.start(["x"] * 20, {"group": "g"})
    await rig.until_done()
    assert len(rig.sent(ReserveJobs)) <= 21
    assert len(rig.sent(DeleteJobs)) == 20


async def test_jobs_behind_a_slow_one_are_returned_and_none_overtakes_them(rig: Rig) -> None:
    rig.gates["returnJobs"] = asyncio.Event()
    await rig.start(["x"] * 50 + ["slow"] + ["x"] * 200)
    await until(lambda: len(rig.started) == 51 and rig.count("reserved") > 1)
    rig.now_ms += prefetch.WAIT_MS
    await until(lambda: rig.held["returnJobs"] and rig.count("reserved") == 1)
    reserves = len(rig.sent(ReserveJobs))
    rig.slow.set()
    await until(lambda: not rig.count("reserved"))
    await asyncio.sleep(0.05)
    assert len(rig.sent(ReserveJobs)) == reserves
    rig.gates["returnJobs"].set()
    await rig.until_done()
    assert rig.started == once_each(251)


@pytest.mark.parametrize("delay_ms", [prefetch.WAIT_MS, 6_000])
async def test_jobs_of_a_slow_response_do_not_overtake_returned_ones(rig: Rig, delay_ms) -> None:
    async def handle(job: AsyncJob) -> None:
        if job.id == 100:
            rig.gates["reserveFromTubes"] = asyncio.Event()
        if rig.held["reserveFromTubes"] and not rig.now_ms:
            rig.now_ms += delay_ms
        await Rig.handle(rig, job)
        await asyncio.sleep(0.001)

    rig.handle = handle
    await rig.start(["x"] * 300)
    await until(lambda: rig.sent(ReturnJobs))
    rig.gates.pop("reserveFromTubes").set()
    await rig.until_done()
    assert rig.started == once_each(300)
    assert len(rig.sent(ReturnJobs)) == 2


async def test_a_stop_returns_the_jobs_that_wait_and_those_in_flight(rig: Rig) -> None:
    async def handle(job: AsyncJob) -> None:
        if job.id == 100:
            rig.gates["reserveFromTubes"] = asyncio.Event()
        if rig.held["reserveFromTubes"]:
            rig.service.stop()
            rig.gates.pop("reserveFromTubes").set()
        await Rig.handle(rig, job)
        await asyncio.sleep(0.001)

    rig.handle = handle
    await rig.start(["x"] * 400)
    await rig.running
    left = await rig.tube("t").jobs()
    assert {(job.state, job.attempts) for job in left} == {("ready", 0)}
    assert len(left) == 400 - len(rig.started)


@pytest.mark.parametrize(("slots", "most"), [(1, 64), (4, 64), (20, 80)])
async def test_few_finished_jobs_are_unconfirmed(rig: Rig, slots, most, monkeypatch) -> None:
    monkeypatch.setattr(outcomes, "GATHER_S", 3_600)
    await rig.start(["x"] * 300 + ["slow"] * slots + ["x"] * 600, concurrency=slots)
    await until(lambda: len(rig.started) == 300 + slots)
    rig.gates["deleteJobs"] = asyncio.Event()
    rig.slow.set()
    await until(lambda: rig.held["deleteJobs"] >= 2)
    await asyncio.sleep(0.1)
    assert 300 + 2 * slots < len(rig.started) <= 300 + most


async def test_a_refusal_turns_it_off_for_a_minute(rig: Rig) -> None:
    rig.refuses_ahead = True
    await rig.start(["x"] * 20)
    await rig.until_done()
    assert rig.held["refused"] == 1
    rig.refuses_ahead = False
    rig.now_ms += prefetch.REFUSED_MS
    await rig.tube("t").put_many(["x"] * 20)
    await rig.until_done()
    assert any(each.ahead for each in rig.sent(ReserveJobs))


async def test_a_job_does_not_inherit_the_context_of_the_one_before(rig: Rig) -> None:
    variable, seen = contextvars.ContextVar("variable", default=None), set()

    async def handle(job: AsyncJob) -> None:
        seen.add(variable.get())
        variable.set(job.id)

    rig.handle = handle
    await rig.start(["x"] * 50)
    await rig.until_done()
    assert seen == {None}


@pytest.mark.parametrize("value", [-1, 101, True, "5"])
def test_an_invalid_number_is_refused(coterie: VirtualCluster, value) -> None:
    with pytest.raises(ValueError, match=r"invalid prefetch: .*; use 0 to 100"):
        coterie.client().worker("t", handle=print, prefetch=value)


def test_a_worker_of_the_fixture_reserves_nothing_ahead(coterie: VirtualCluster) -> None:
    client, reserved = coterie.client(), []
    client.tube("t").put_many(["x"] * 20)

    def handle(_) -> None:
        reserved.append(client.tube("t").show().reserved)
        if len(reserved) == 20:
            worker.stop()

    worker = client.worker("t", handle=handle)
    worker.run()
    assert max(reserved) <= 2


@pytest.mark.long
async def test_a_coroutine_that_blocks_costs_no_received_job_an_attempt(
    coterie_fresh_cluster: ProcessCluster,
) -> None:
    """The deletes before it are not sent yet, and the jobs behind it cannot be returned.

    A reserve can be in flight too. The worker cannot renew its jobs, because it has not read the response.
    """
    started, received = [], set()

    class Observed(InterceptedClient):
        async def call(self, request: Request, **options: Any) -> Response:
            response = await super().call(request, **options)
            if request.operation == "reserveFromTubes" and all(
                job.body != "blocks" for job in started
            ):
                received.update(job["job"] for job in response.body["jobs"])
            return response

    async def handle(job: AsyncJob) -> None:
        started.append(job)
        if job.body == "blocks":
            time.sleep(6)
        if len(started) == 257:
            worker.stop()

    async with Observed(coterie_fresh_cluster.urls[0]) as client:
        tube = client.tube("blocked-behind")
        await tube.put_many(["x"] * 205 + ["blocks"] + ["x"] * 51, ttr="3s")
        worker = client.worker(tube.name, handle=handle)
        await worker.run()
        assert (len({job.id for job in started}), await tube.jobs()) == (257, [])
        assert {job.attempt for job in started if job.id in received} == {1}
        assert {job.failures for job in started} == {0}


async def test_the_line_of_a_stop_counts_only_running_functions(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "coterie")
    rig.gates["deleteJobs"] = deletes = asyncio.Event()
    await rig.start(["x", "slow"])
    await until(lambda: len(rig.started) == 2)
    stop_on_signal(rig.service, None)
    deletes.set()
    assert "stopping after a signal, 1 in progress" in caplog.text
