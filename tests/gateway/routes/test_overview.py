"""Warnings, workers and trends."""

from __future__ import annotations

import time
import tracemalloc
from typing import Any

import pytest

from coterie.api.failures import Failure
from coterie.api.jobs import DeleteJob, FailJob, PutJob, ReleaseJob, ReserveJobs
from coterie.api.locks import AcquireLock
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.api.schedules import LastRun
from coterie.api.tasks import NewTask, PutTasks
from coterie.gateway.routes import overview
from coterie.gateway.trends import SAMPLE_MS, TrendStore
from coterie.machine.kernel import tallies
from coterie.testing.local_node import LocalNode
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.routes.test_schedules import attempt, schedule
from tests.gateway.test_object_metrics import reserve
from tests.machine.snapshots import reloaded
from tests.polling import until

MIDNIGHT_MS = 1_772_323_200_000
HOUR_MS = 3_600_000


class Sampled:
    """A server whose first point begins at midnight. Three samples are one point of the last hour."""

    def __init__(self, api: Api) -> None:
        self.api, self.node = api, api.node
        self.wall_ms = MIDNIGHT_MS - SAMPLE_MS
        api.gateway.sample(self.wall_ms)

    def sample(self, count: int = 1) -> None:
        for _ in range(count):
            self.wall_ms += SAMPLE_MS
            self.node.advance(SAMPLE_MS)
            self.api.gateway.sample(self.wall_ms)

    def finish(self, count: int, tube: str = "mail") -> None:
        for _ in range(count):
            self.node.carry_out(PutJob(tube, b""))
            self.node.carry_out(DeleteJob(*reserve(self.node, tube)))

    async def get(self, query: str = "name=mail") -> Any:
        return (await self.api.get(f"/v1/trends?{query}")).body

    async def series(self, name: str, query: str = "name=mail") -> Any:
        return (await self.get(query))["series"][name]


@pytest.fixture
def sampled(api: Api) -> Sampled:
    return Sampled(api)


async def test_a_point_is_the_mean_of_its_samples(sampled: Sampled) -> None:
    assert await sampled.series("ready") == []
    sampled.finish(6)
    sampled.sample(3)
    for _ in range(3):
        sampled.node.carry_out(PutJob("mail", b""))
        sampled.sample()
    hour, day = await sampled.get(), await sampled.get("name=mail&period=day")
    assert (hour["start_ms"], hour["step_ms"], day["step_ms"]) == (MIDNIGHT_MS, 30_000, 720_000)
    for name, by_hour, by_day in (
        ("finished_per_minute", [12, 0], [6]),
        ("ready", [0, 2], [1]),
        ("oldest_ready_ms", [0, 20_000], [10_000]),
    ):
        assert (hour["series"][name], day["series"][name]) == (by_hour, by_day)


async def test_old_points_are_dropped(sampled: Sampled) -> None:
    sampled.finish(6)
    sampled.sample(360)
    assert await sampled.series("finished_per_minute") == [12] + [0] * 119
    sampled.sample()
    assert await sampled.series("finished_per_minute") == [0] * 120


@pytest.mark.parametrize("why", ["no leader", "behind", "stopped"])
async def test_a_gap_is_not_followed_by_a_spike(sampled: Sampled, why: str) -> None:
    node = sampled.node
    sampled.finish(3)
    sampled.sample(3)
    if why == "stopped":
        sampled.wall_ms += 3 * SAMPLE_MS
    else:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                node, *(("stale_ms", lambda: 6_000) if why == "behind" else ("leader", None))
            )
            sampled.sample(3)
    sampled.finish(50)  # The node catches up.
    sampled.sample(2)
    sampled.finish(2)
    sampled.sample()
    assert await sampled.series("finished_per_minute") == [6, None, 6]


async def test_a_snapshot_resets_the_counters(sampled: Sampled) -> None:
    sampled.finish(3)
    sampled.sample(3)
    sampled.node.machine = reloaded(sampled.node.machine)
    sampled.finish(50)  # The entries after the snapshot.
    sampled.sample()
    sampled.finish(2)
    sampled.sample(2)
    assert await sampled.series("finished_per_minute") == [6, 6]


async def test_a_clock_that_is_set_back_drops_only_the_future(sampled: Sampled) -> None:
    for count in (3, 6, 9):
        sampled.finish(count)
        sampled.sample(3)
    sampled.wall_ms -= 4 * SAMPLE_MS
    sampled.sample()
    assert await sampled.series("finished_per_minute") == [6, 12]


async def test_trends_of_pools_and_rooms(sampled: Sampled) -> None:
    api, session = sampled.api, await sampled.api.open("1h")
    await api.call("PUT", "/v1/pools/p/tasks", {"tasks": [{"id": id} for id in "abc"]})
    runs = (await api.post("/v1/pools/p/work", {"session": session})).body["tasks"]
    first = {"id": runs[0]["id"], "token": runs[0]["token"]}
    await api.post("/v1/pools/p/finish", {"session": session, "tasks": [first]})
    sampled.node.carry_out(SetRoom("sale", 2, HOUR_MS, 1))
    for _ in range(5):
        sampled.node.carry_out(JoinRoom("sale"))
    sampled.sample()
    pool, room = [(await sampled.get(f"kind={kind}"))["series"] for kind in ("pool", "room")]
    assert (pool["finished_per_minute"], pool["held"], pool["workers"]) == ([6], [2], [1])
    assert (room["waiting"], room["active"]) == ([3], [2])


async def test_objects_beyond_the_limit(make_api: MakeApi) -> None:
    sampled = Sampled(await make_api(metrics_objects_max=1))
    sampled.finish(50, "b")
    for tube in "aab":
        sampled.node.carry_out(PutJob(tube, b""))
    sampled.sample(3)
    assert [(await sampled.get(f"name={name}"))["complete"] for name in ("a", "b", "")] == [
        True,
        False,
        False,
    ]
    # The earlier work of a tube does not count when it gets samples.
    sampled.node.carry_out(DeleteJob(*reserve(sampled.node, "a")))
    sampled.sample()
    assert await sampled.series("finished_per_minute", "name=b") == [0]


@pytest.mark.long
def test_the_memory_is_bounded() -> None:
    """docs/pages/dashboard.md states 3 MB with the default limit."""
    node, store = LocalNode(), TrendStore(100)
    for number in range(tallies.NAMES_MAX):
        for kind in ("tube", "task"):
            for what in ("finished", "failed", "missed"):
                node.machine.core.tallies.count(kind, str(number), what)
    tracemalloc.start()
    try:
        for step in range(5):
            for number in range(100):
                name = f"{9 - step}-{number}"  # They displace the earlier ones.
                node.carry_out(PutJob(name, b""))
                node.carry_out(PutTasks(name, (NewTask("a", None, None, None, None, 0),)))
                node.carry_out(SetRoom(name, 1, 1_000, 1))
            store.sample(node, step * SAMPLE_MS)
        used = tracemalloc.get_traced_memory()[0]
        del store
        used -= tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 2_000_000 < used < 3_000_000


async def test_nothing_shows_the_work_of_other_tenants(make_api: MakeApi) -> None:
    api, root = await guarded(make_api)
    ann, sampled = await client(root, "ann", "read jobs/ann-", "read jobs/ann-1"), Sampled(api)
    for tube, count in (("ann-1", 1), ("ann-2", 2), ("bob-1", 4)):
        sampled.finish(count, tube)
        for _ in range(2):
            api.node.carry_out(PutJob(tube, b""))
        api.node.carry_out(FailJob(*reserve(api.node, tube)))
        reserve(api.node, tube)
    await root.call("PUT /v1/pools/ann-1/tasks", {"tasks": [{"id": "a"}]})
    sampled.sample()
    for caller, rate, tubes in ((ann, 18, 2), (root, 42, 3)):
        trends = (await caller.call("GET /v1/trends")).body
        assert (trends["series"]["finished_per_minute"], trends["objects"]) == ([rate], tubes)
        assert len((await caller.call("GET /v1/workers")).body["activities"]) == tubes
        assert (await caller.call("GET /v1/warnings")).body["warnings"][0]["count"] == tubes
    assert (await ann.call("GET /v1/trends?kind=pool")).body["objects"] == 0
    for query, status in (("name=ann-1", 200), ("name=bob-1", 403), ("kind=pool&name=ann-1", 403)):
        assert (await ann.call(f"GET /v1/trends?{query}")).status == status


async def _warnings(api: Api, query: str = "") -> dict[str, dict[str, int]]:
    groups = (await api.get(f"/v1/warnings?{query}")).body["warnings"]
    return {one["reason"]: {row["name"]: row["value"] for row in one["worst"]} for one in groups}


async def test_warnings(make_api: MakeApi) -> None:
    api = await make_api(LocalNode(wall_ms=int(time.time() * 1_000) - HOUR_MS))
    node, holder, waiter = api.node, await api.open("1h"), await api.open("1h")
    node.carry_out(PutJob("slow", b""))
    node.carry_out(PutJob("later", b"", delay_ms=590_000))
    for name in ("orders", "election/scheduler"):
        await api.acquire(name, holder)
        node.issue(AcquireLock(str(waiter), name, wait_ms=HOUR_MS))
    await schedule(api, "late", every="5m")
    assert await _warnings(api) == {}

    for _ in range(8):
        node.carry_out(PutJob("mail", b""))
        node.carry_out(ReleaseJob(*reserve(node), delay_ms=HOUR_MS, error=Failure("Error", "no")))
    await api.post("/v1/schedules/late/run", {})
    for _ in range(3):
        await attempt(api, "release", delay=0, error={"type": "Error", "message": "no"})
    node.carry_out(PutJob("mail", b""))
    node.carry_out(FailJob(*reserve(node)))
    await api.call("PUT", "/v1/pools/broken/tasks", {"tasks": [{"id": "a"}]})
    await _run(api, holder, "broken", error={"type": "Error", "message": "no"}, final=True)
    await api.advance(600_000)
    found = await _warnings(api)
    assert list(found.pop("schedule_late")) == ["late"]
    assert found == {
        "tube_failing": {"mail": 8},
        "schedule_failing": {"late": 3},
        "jobs_failed": {"mail": 1},
        "tasks_failed": {"broken": 1},
        "tube_behind": {"slow": 600_000, "cron": 600_000},
        "lock_wait": {"orders": 600_000},
    }


async def test_a_permanent_task_that_keeps_failing_is_reported(api: Api) -> None:
    session = await api.open("1h")
    await api.call("PUT", "/v1/pools/p/tasks", {"tasks": [{"id": "a", "permanent": True}]})
    for _ in range(3):
        assert await _warnings(api) == {}
        await _run(api, session, "p", error={"type": "Error", "message": "no"})
        await api.advance(4_000)
    await api.post("/v1/pools/p/work", {"session": session})
    assert await _warnings(api) == {"tasks_failed": {"p": 1}}
    await api.advance(60_000)
    assert await _warnings(api) == {}


@pytest.mark.parametrize("later_ms", [0, 120_000], ids=["retrying", "ready"])
async def test_suspects_are_reported_until_they_are_retried(api: Api, later_ms: int) -> None:
    for _ in range(2):
        api.node.carry_out(PutJob("mail", b""))
    for worker in ("first", "second"):
        await api.advance(30_000)
        assert await _warnings(api) == {}
        api.node.carry_out(ReserveJobs(("mail",), limit=2, worker=worker))
        await api.advance(60_000)
    await api.advance(later_ms)
    assert await _warnings(api) == {"workers_dying": {"mail": 2}}
    await api.post("/v1/tubes/mail/retry", {})
    assert await _warnings(api) == {}


async def test_many_objects(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(9):
        for _ in range(number + 2):
            api.node.carry_out(PutJob(f"t{number}", b""))
        jobs = api.node.carry_out(ReserveJobs((f"t{number}",), limit=100)).jobs
        for job in jobs[1:]:
            api.node.carry_out(FailJob(job.job, job.token))
    assert list((await _warnings(api))["jobs_failed"]) == ["t8", "t7", "t6", "t5", "t4"]
    for limit, incomplete in ((9, []), (8, ["tubes"])):
        monkeypatch.setattr(overview, "STEPS_MAX", limit)
        monkeypatch.setattr("coterie.gateway.object_symptoms.EXAMINED_MAX", limit)
        assert (await api.get("/v1/warnings")).body["incomplete"] == incomplete
        assert (await api.get("/v1/workers")).body["complete"] == (not incomplete)
    monkeypatch.setattr(overview, "ACTIVITIES_MAX", 1)
    monkeypatch.setattr(overview, "STEPS_MAX", 9)
    for prefix, is_complete in (("t", False), ("t3", True)):
        got = (await api.get(f"/v1/workers?prefix={prefix}")).body
        assert (len(got["activities"]), got["complete"]) == (1, is_complete)


async def test_workers(api: Api) -> None:
    busy, idle = await api.open(), await api.open()
    api.start(api.post("/v1/tubes/a/reserve", {"worker": "w1", "wait": "1m"}))
    await until(lambda: api.node.parked)
    await api.post("/v1/tubes/b/jobs", {"body": ""})
    await api.post("/v1/tubes/b/reserve", {"worker": "w2"})
    await api.call("PUT", "/v1/pools/p/tasks", {"tasks": [{"id": "export"}]})
    for session in (busy, idle):
        await api.post("/v1/pools/p/work", {"session": session})
    await api.advance(700)
    assert (await api.get("/v1/workers")).body["activities"] == [
        {"tube": "b", "worker": "w2", "job": 1, "held_for_ms": 700},
        {"pool": "p", "session": busy, "task": "export", "held_for_ms": 700},
        {"tube": "a", "worker": "w1"},
        {"pool": "p", "session": idle},
    ]


async def _run(api: Api, session: str, pool: str, ms: int = 0, **failure: Any) -> None:
    """Take the run of a pool, and finish it or fail."""
    [run] = (await api.post(f"/v1/pools/{pool}/work", {"session": session})).body["tasks"]
    await api.advance(ms)
    body = {"session": session, "tasks": [{"id": run["id"], "token": run["token"]}], **failure}
    await api.post(f"/v1/pools/{pool}/{'release' if failure else 'finish'}", body)


def test_the_runs_of_the_longest_idle_schedule_are_dropped() -> None:
    kept = tallies.Tallies()
    for number in (0, *range(1, tallies.NAMES_MAX), 0, tallies.NAMES_MAX):
        kept.add_run(str(number), LastRun("finished", "w", 0, 0))
    assert len(kept.runs) == tallies.NAMES_MAX
    assert [id in kept.runs for id in "01"] == [True, False]
