"""The metrics of tubes, pools, rooms, semaphores, resources and locks."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    PutJob,
    ReserveJobs,
)
from coterie.api.locks import AcquireLock, ReleaseLock
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.sessions import OpenSession
from coterie.api.tickets import ClaimTicket, DrainTicket, IssuePermanentTicket
from coterie.gateway.object_metrics import Reading, object_metrics
from coterie.machine.kernel import tallies
from coterie.telemetry.metrics import Metrics
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi


def series_in(page: str) -> dict[str, float]:
    """Return the values by name and label values, such as "tube_jobs mail ready"."""
    samples = (one for family in text_string_to_metric_families(page) for one in family.samples)
    order = ("tube", "schedule", "pool", "room", "semaphore", "resource", "kind", "state", "le")
    return {
        " ".join(
            (one.name.removeprefix("coterie_"), *filter(None, map(one.labels.get, order)))
        ): one.value
        for one in samples
    }


def scrape(node: LocalNode, objects_max: int = 100) -> dict[str, float]:
    metrics, reading = Metrics(), Reading(node.machine, node.now_ms(), node.wall_ms())
    metrics.watch(lambda: object_metrics(reading, objects_max))
    return series_in(metrics.page(0).decode())


def reserve(node: LocalNode, tube: str = "mail") -> tuple[int, int]:
    (job,) = node.carry_out(ReserveJobs((tube,))).jobs
    return job.job, job.token


def test_the_counters_of_a_tube_outlast_it() -> None:
    """A tube ends with its last job, long before the next scrape."""
    node, failure = LocalNode(), Failure("Error", "no")
    node.carry_out(PutJob("mail", b""))
    node.carry_out(DeleteJob(*reserve(node)))
    node.carry_out(PutJob("mail", b""))
    node.carry_out(FailJob(*reserve(node), error=failure))
    assert scrape(node)["tube_jobs mail failed"] == 1
    node.carry_out(DeleteJob(2))
    assert "mail" not in node.machine.jobs.names
    assert {
        "tube_jobs mail ready": 0,
        "tube_finished_total mail": 1,
        "tube_failed_total mail": 1,
        "tube_given_up_total mail": 1,
    }.items() <= scrape(node).items()


def test_a_delay_is_not_a_backlog() -> None:
    node = LocalNode()
    node.carry_out(PutJob("mail", b"", delay_ms=3_600_000))
    node.advance(3_600_000 + 7_000)
    assert scrape(node)["tube_oldest_ready_seconds mail"] == 7


def test_rooms_semaphores_resources_and_locks() -> None:
    node = LocalNode()
    ann, bob = (node.carry_out(OpenSession(name, 60_000)).session for name in ("ann", "bob"))
    for command in (
        SetRoom("sale", 1, 10_000, 1),
        *[JoinRoom("sale")] * 3,
        SetSemaphore("s", 3),
        AcquireSemaphore(ann, "s", units=2),
        *(IssuePermanentTicket("lab", ticket) for ticket in "abcd"),
        ClaimTicket(ann, "lab"),
        DrainTicket("lab", "d"),
    ):
        node.carry_out(command)
    token = node.carry_out(AcquireLock(ann, "l")).token
    node.advance(2_000)
    for waiting in (
        AcquireLock(bob, "l", wait_ms=9_000),
        AcquireSemaphore(bob, "s", units=2, wait_ms=9_000),
    ):
        node.carry_out(waiting)
    node.advance(500)
    node.carry_out(ReleaseLock(ann, "l", token))
    assert {
        "room_waiting sale": 2,
        "room_admitted sale": 1,
        "room_estimated_wait_seconds sale": 27.5,
        "semaphore_limit s": 3,
        "semaphore_used s": 2,
        "semaphore_waiting s": 1,
        "resource_tickets lab free": 2,
        "resource_tickets lab claimed": 1,
        "resource_tickets lab unavailable": 1,
        "lock_held_seconds_sum": 2.5,
        "lock_held_seconds_bucket 1.0": 0,
        "lock_held_seconds_bucket 10.0": 1,
        "lock_wait_seconds_sum": 0.5,
        "lock_wait_seconds_count": 1,
    }.items() <= scrape(node).items()


def test_series_and_counters_are_limited() -> None:
    """Tubes that have ended do not displace those that exist."""
    node = LocalNode()
    for number in range(tallies.NAMES_MAX + 1):
        node.carry_out(PutJob(f"a{number}", b""))
        node.carry_out(DeleteJob(*reserve(node, f"a{number}")))
    for tube in "xyz":
        node.carry_out(PutJob(tube, b""))
    assert len(node.machine.core.tallies.by_kind["tube"]) == tallies.NAMES_MAX
    series = scrape(node, objects_max=2)
    assert {name.split()[1] for name in series if name.startswith("tube_")} == {"x", "y"}
    assert series["objects_without_metrics tube"] == 1


def test_the_busiest_objects_have_series() -> None:
    """First those with the most waiting or failed work, then those that have finished some."""
    node = LocalNode(wall_ms=1_800_000_000_000)
    for tube in "abc":
        node.carry_out(PutJob(tube, b"", delay_ms=1_000))
    for tube in "wxyzz":
        node.carry_out(PutJob(tube, b""))
    node.carry_out(DeleteJob(*reserve(node, "w")))
    node.carry_out(FailJob(*reserve(node, "x")))
    for size in range(1, 6):
        series = scrape(node, objects_max=size)
        tubes = {name.split()[1] for name in series if name.startswith("tube_")}
        assert tubes == set("zxywa"[:size])


async def test_a_schedule_without_a_worker_is_late(make_api: MakeApi) -> None:
    api = await make_api(node=LocalNode(wall_ms=1_800_000_000_000))
    await api.call("PUT", "/v1/schedules/s", {"every": "1h", "job": {"tube": "t"}})
    for _ in range(2):
        await api.post("/v1/schedules/s/run")
    await api.advance(90_000)
    series = scrape(api.node)
    assert (series["schedule_late_seconds s"], series["schedule_skipped_total s"]) == (90, 1)


async def test_a_pool_has_its_tasks_by_state(api: Api) -> None:
    await api.call("PUT", "/v1/pools/p/tasks", {"tasks": [{"id": "t"}]})
    served = series_in((await api.get("/metrics")).body)
    assert (served["pool_tasks p free"], served["pool_workers p"]) == (1, 0)
