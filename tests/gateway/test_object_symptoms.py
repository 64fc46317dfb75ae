"""The conditions of tubes, pools, locks and other objects."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.access import SetRole, SetToken
from coterie.api.conditions import CONDITIONS, AffectedObject
from coterie.api.failures import Failure
from coterie.api.jobs import DeleteJob, FailJob, PutJob, ReleaseJob, ReserveJobs
from coterie.api.locks import AcquireLock, ReleaseLock
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.api.schema.levels import RaiseLevel
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.sessions import CloseSession, OpenSession
from coterie.api.tickets import ClaimTicket, IssuePermanentTicket, IssueTicket
from coterie.client.rpc.requests import path_of
from coterie.gateway import object_symptoms
from coterie.gateway.object_metrics import Reading
from coterie.gateway.object_symptoms import described, find_symptoms
from coterie.gateway.routes.metrics import warning_metrics
from coterie.machine.kernel import tallies
from coterie.testing.local_node import LocalNode
from tests.api import test_cluster_symptoms
from tests.api.advice import NAMES, parsed_values
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.test_object_metrics import reserve

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
REASONS = [reason for reason in CONDITIONS if reason not in test_cluster_symptoms.REASONS]


@pytest.fixture
async def api(make_api: MakeApi) -> Api:
    return await make_api(LocalNode(wall_ms=1_800_000_000_000))


def worst(node: LocalNode, later_ms: int = 0) -> dict[str, AffectedObject]:
    """Return the worst object by reason, as if the clocks were ahead."""
    reading = Reading(node.machine, node.now_ms() + later_ms, node.wall_ms() + later_ms)
    return {one.reason: one.worst[0] for one in described(reading, find_symptoms(reading)).warnings}


def ask_for_grants(node: LocalNode, name: str, wait_ms: int = HOUR_MS) -> None:
    """Let a new session hold or wait for a lock, a semaphore and a ticket."""
    node.carry_out(SetSemaphore(name, 1))
    node.carry_out(IssuePermanentTicket(name, "only"))
    session = node.carry_out(OpenSession(f"s{node.machine.index}", HOUR_MS)).session
    for request in (AcquireLock, AcquireSemaphore, ClaimTicket):
        node.carry_out(request(session, name, wait_ms=wait_ms))


def make_suspects(node: LocalNode, tube: str) -> None:
    for _ in range(2):
        node.carry_out(PutJob(tube, b""))
    for worker in ("first", "second"):
        node.carry_out(ReserveJobs((tube,), limit=2, worker=worker))
        node.advance(90_000)


async def cause_all(api: Api, name: str) -> None:
    """Give objects with this name all conditions."""
    node, pool = api.node, path_of("pools", name)
    node.carry_out(SetRole("role", ("read jobs",)))
    node.carry_out(SetToken("mail", "0" * 64, "cron", ("role",), 90 * DAY_MS))
    node.pass_without_leader(80 * DAY_MS)

    for _ in range(8):
        node.carry_out(PutJob(name, b""))
        node.carry_out(ReleaseJob(*reserve(node, name), delay_ms=DAY_MS, error=Failure("E", "no")))
    node.carry_out(PutJob(name, b""))
    node.carry_out(FailJob(*reserve(node, name)))
    make_suspects(node, name)

    await api.call("PUT", f"{pool}/tasks", {"tasks": [{"id": "once"}]})
    worker = {"session": await api.open("1h")}
    (task,) = (await api.post(f"{pool}/work", worker)).body["tasks"]
    failure = {"error": {"type": "E", "message": "no"}, "final": True}
    await api.post(
        f"{pool}/release", worker | failure | {"tasks": [{"id": "once", "token": task["token"]}]}
    )

    await api.call("PUT", f"{pool}/tasks", {"tasks": [{"id": "waits"}]})

    # Of three runs, one is given up, one hangs, and one has no worker. Then a due time is missed.
    schedule, job = path_of("schedules", name), {"tube": name, "ttr": "1d", "priority": -1}
    settings = {"every": "10m", "catchup_window": "1s", "job": job}
    await api.call("PUT", schedule, settings | {"overlap": "allow"})
    for _ in range(3):
        await api.post(f"{schedule}/run")
    await api.call("PUT", schedule, {"overlap": "skip"})
    given_up, _ = reserve(node, name), reserve(node, name)
    for _ in range(20):
        node.advance(MINUTE_MS)
    start = datetime.fromtimestamp(node.wall_ms() / 1_000 + 60, UTC).isoformat()
    assert (await api.call("PUT", schedule, {"every": "1d", "start": start})).status == 200
    node.pass_without_leader(2 * MINUTE_MS)
    node.carry_out(FailJob(*given_up))

    node.carry_out(SetRoom(name, 1, HOUR_MS, 1))
    for _ in range(3):
        node.carry_out(JoinRoom(name))
        ask_for_grants(node, name)
    node.advance(11 * MINUTE_MS)


@pytest.mark.parametrize("name", NAMES)
async def test_each_condition_has_commands_that_parse(api: Api, name: str) -> None:
    await cause_all(api, name)
    found = worst(api.node)
    assert list(found) == REASONS
    assert {"cron", "mail"} <= {*map(str, parsed_values(found.pop("token_expires").advice))}
    for one in found.values():
        assert f'"{name}"' in one.text, "the dashboard turns it into a link"
        if values := parsed_values(one.advice):
            # A command names the object, or the job that the text names.
            jobs = [int(id) for id in re.findall(r"\bjob (\d+)", one.text)]
            assert any(value in values for value in ("NAME" if "`" in name else name, *jobs))


async def test_a_run_in_a_former_tube_is_named(api: Api) -> None:
    await api.call("PUT", "/v1/schedules/typo", {"every": "1h", "job": {"tube": "emials"}})
    job = (await api.post("/v1/schedules/typo/run")).body["job"]
    await api.call("PUT", "/v1/schedules/typo", {"job": {"tube": "emails"}})
    api.node.advance(6 * MINUTE_MS)
    advice = worst(api.node)["schedule_late"].advice
    assert '"emials"' in advice
    assert {(job,), "typo"} <= set(parsed_values(advice))


async def test_a_missed_run_is_reported_among_many_busy_schedules(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the last few of them have counters."""
    monkeypatch.setattr(tallies, "NAMES_MAX", 1)
    await cause_all(api, "mail")
    await api.call("PUT", "/v1/schedules/busy", {"every": "1h", "job": {"tube": "other"}})
    await api.post("/v1/schedules/busy/run")
    assert worst(api.node)["runs_missed"].name == "mail"


async def test_each_condition_begins_at_its_threshold(api: Api) -> None:
    """Times are moved to the threshold; counts are 0 in the healthy objects."""
    await cause_all(api, "mail")
    api.node.carry_out(PutJob("healthy", b""))
    await api.call("PUT", "/v1/pools/healthy/tasks", {"tasks": [{"id": "a"}]})
    ask_for_grants(api.node, "healthy")
    api.node.carry_out(SetRoom("healthy", 1, HOUR_MS // 2 - 1, 1))
    for _ in range(2):
        api.node.carry_out(JoinRoom("healthy"))
    reading = Reading(api.node.machine, api.node.now_ms(), api.node.wall_ms())
    for reason, values in find_symptoms(reading).values.items():
        assert list(values) == ["mail"], reason
        if (threshold := CONDITIONS[reason].threshold) != 1 and reason != "room_wait":
            sign = -1 if reason == "runs_missed" else 1
            later_ms = sign * (threshold - values["mail"])
            assert worst(api.node, later_ms)[reason].value == threshold
            assert reason not in worst(api.node, later_ms - sign)


async def test_a_pool_is_behind_from_the_time_at_which_a_task_became_free(api):
    for pool in ("feeds", "shop.removed"):
        await api.call(
            "PUT", f"/v1/pools/{pool}/tasks", {"tasks": [{"id": "a", "permanent": True}]}
        )
    session = await api.open("1d")
    await api.post("/v1/pools/feeds/work", {"session": session})
    api.node.advance(HOUR_MS)
    await api.close_session(session)
    assert worst(api.node, 4 * MINUTE_MS) == {}
    text = 'pool "feeds" is 5m behind: no worker asks for its tasks'
    assert worst(api.node, 5 * MINUTE_MS)["pool_behind"].text == text
    await api.post("/v1/pools/feeds/work", {"session": await api.open("1d"), "limit": 0})
    assert "take no tasks" in worst(api.node, 5 * MINUTE_MS)["pool_behind"].text


async def test_a_task_that_was_free_before_the_upgrade_counts_from_then(api):
    api.node.machine.level = 1
    await api.call("PUT", "/v1/pools/feeds/tasks", {"tasks": [{"id": "a", "permanent": True}]})
    api.node.advance(HOUR_MS)
    api.node.carry_out(RaiseLevel(2, "0"))
    await api.open()
    assert worst(api.node, 4 * MINUTE_MS) == {}
    assert worst(api.node, 5 * MINUTE_MS)["pool_behind"].value == 5 * MINUTE_MS


@pytest.mark.parametrize(("ttr_ms", "minutes"), [(MINUTE_MS, 30), (HOUR_MS - 1, 60)])
async def test_a_quiet_tube_whose_job_hangs(api, ttr_ms, minutes):
    node = api.node
    node.carry_out(PutJob("mail", b"", ttr_ms=ttr_ms))
    node.carry_out(ReserveJobs(("mail",), hold_ms=DAY_MS))
    node.advance(minutes * MINUTE_MS - 1)
    assert worst(node) == {}
    warning = worst(node, 1)["tube_behind"]
    assert "job 1 has run for" in warning.text
    assert (1,) in parsed_values(warning.advice)
    node.carry_out(PutJob("mail", b""))
    node.carry_out(DeleteJob(*reserve(node, "mail")))
    assert worst(node, 1) == {}


@pytest.mark.parametrize("others_finish", [False, True])
async def test_a_tube_whose_jobs_postpone_themselves(api, others_finish):
    node = api.node
    node.carry_out(PutJob("mail", b"", delay_ms=DAY_MS))
    node.advance(DAY_MS)
    for _ in range(30):
        assert worst(node) == {}
        node.carry_out(ReleaseJob(*reserve(node, "mail"), delay_ms=MINUTE_MS))
        if others_finish:
            node.carry_out(PutJob("mail", b""))
            node.carry_out(DeleteJob(*reserve(node, "mail")))
        node.advance(MINUTE_MS)
    assert list(worst(node)) == ([] if others_finish else ["tube_behind"])


def test_a_job_that_kills_a_worker_without_other_jobs_is_noticed() -> None:
    node = LocalNode()
    node.carry_out(PutJob("mail", b""))
    for reasons in [], [], ["workers_dying"]:
        node.carry_out(ReserveJobs(("mail",), worker="w"))
        assert list(worst(node)) == reasons
        assert "jobs retry" not in str(worst(node)), "it would fail, because the job is reserved"
        node.advance(MINUTE_MS + 1)


def test_new_waiters_do_not_hide_a_holder_that_hangs() -> None:
    node = LocalNode()
    ask_for_grants(node, "a")
    node.advance(10 * MINUTE_MS)
    assert worst(node) == {}
    ask_for_grants(node, "a")
    assert [one.text.endswith("no new holder for 10m") for one in worst(node).values()] == [
        True
    ] * 3


@pytest.mark.parametrize("wait_ms", [0, 30_000])
def test_cron_jobs_notice_a_holder_that_hangs(wait_ms: int) -> None:
    node = LocalNode()
    for _ in range(7):
        assert worst(node) == {}
        ask_for_grants(node, "a", wait_ms)
        node.advance(MINUTE_MS)
        node.advance(4 * MINUTE_MS)
    assert list(worst(node)) == ["lock_wait", "semaphore_wait", "resource_wait"]
    assert worst(node, 15 * MINUTE_MS) == {}
    for session in [*node.machine.core.sessions]:
        node.carry_out(CloseSession(session.id))
    assert worst(node) == {}
    ask_for_grants(node, "a")
    assert worst(node) == {}


@pytest.mark.parametrize(("wait_ms", "reasons"), [(30_000, ["lock_wait"]), (5_000, [])])
def test_a_lock_whose_waiters_keep_giving_up_is_too_busy(wait_ms: int, reasons: list[str]) -> None:
    """No waiter gets old, and no holder hangs. Clients with a short wait expect to miss the lock."""
    node = LocalNode()
    for number in range(12):
        # Its session ends after 10 s, if it holds the lock by then.
        holder = node.carry_out(OpenSession(f"h{number}", 10_000)).session
        node.carry_out(AcquireLock(holder, "hot", wait_ms=10_000, priority=-1))
        waiter = node.carry_out(OpenSession(f"w{number}", HOUR_MS)).session
        node.carry_out(AcquireLock(waiter, "hot", wait_ms=wait_ms))
        node.advance(9_000)
    found = worst(node)
    assert list(found) == reasons
    for one in found.values():
        assert one.text == 'the waiters of lock "hot" have kept giving up for 1m12s'
        assert "more workers do not help" in one.advice and "hot" in parsed_values(one.advice)
    node.advance(MINUTE_MS)
    assert worst(node, 2 * MINUTE_MS) == {}


def test_the_jobs_that_keep_all_workers_busy_are_named() -> None:
    node = LocalNode()
    for name in "pdf", "pdf", "sms", "sms":
        node.carry_out(PutJob("mail", b"", name=name))
    node.advance(5 * MINUTE_MS)
    node.carry_out(ReserveJobs(("mail",), limit=3))
    assert (
        'busy (mostly with jobs named "pdf"), with 1 job ready' in worst(node)["tube_behind"].text
    )


def test_a_lock_that_is_kept_after_its_release_does_not_hang() -> None:
    node = LocalNode()
    session = node.carry_out(OpenSession("s", HOUR_MS)).session
    token = node.carry_out(AcquireLock(session, "a")).token
    node.carry_out(ReleaseLock(session, "a", token, after_ms=HOUR_MS))
    node.advance(40 * MINUTE_MS)
    assert node.carry_out(AcquireLock(session, "a")).code == "lock_held"
    assert worst(node) == {}


def test_claims_notice_a_resource_without_a_provider() -> None:
    node = LocalNode()
    session = node.carry_out(OpenSession("s", HOUR_MS)).session
    node.carry_out(ClaimTicket(session, "typo"))
    for _ in range(11):
        node.carry_out(ClaimTicket(session, "printers", wait_ms=30_000))
        node.advance(MINUTE_MS)
    found = worst(node)["resource_wait"]
    assert (found.name, "start its providers" in found.advice) == ("printers", True)
    node.carry_out(IssuePermanentTicket("printers", "first"))
    assert worst(node) == {}


def test_a_provider_that_comes_on_demand_causes_no_warning() -> None:
    node = LocalNode()
    for number in range(15):
        session = node.carry_out(OpenSession(f"s{number}", HOUR_MS)).session
        node.carry_out(ClaimTicket(session, "gpus"))
        node.carry_out(IssueTicket(session, "gpus", "only"))
        node.carry_out(ClaimTicket(session, "gpus"))
        node.carry_out(CloseSession(session))
        node.advance(MINUTE_MS)
    assert worst(node) == {}


@pytest.mark.parametrize(
    ("cron", "reasons"), [("*/10 * * * *", ["run_overdue"]), ("0 3 1 1 *", [])]
)
async def test_a_long_run_is_noticed_if_it_stops_its_schedule(
    api: Api, cron: str, reasons: list[str]
) -> None:
    await api.call("PUT", "/v1/schedules/report", {"cron": cron, "job": {"tube": "t", "ttr": "1h"}})
    await api.post("/v1/schedules/report/run")
    assert (await api.post("/v1/tubes/t/reserve", {})).body["jobs"]
    for _ in range(30):
        assert worst(api.node) == {}
        await api.advance(MINUTE_MS)
    assert list(worst(api.node)) == reasons
    await api.call("PUT", "/v1/schedules/report", {"paused": True})
    assert worst(api.node) == {}


@pytest.mark.parametrize(
    ("settings", "steps", "why"),
    [
        ({}, "put pause age", "it is paused"),
        ({"rate": {"limit": 1, "per": "1h"}}, "put reserve age", "it is at its rate"),
        ({}, "put age", "no worker asks for its jobs"),
        ({}, "put age reserve", "all workers are busy, with 1 job ready"),
        ({}, "put reserve age", "job 1 has run for 10m in w"),
        ({}, "put reserve cancel age", "job 1 has run for 10m in w"),
        ({"group_limit": 1}, "put reserve age wait", "job 1 has run for 10m in w"),
        ({"group_limit": 1}, "put retry age wait", 'group "g" waits for job 1, which is retrying'),
        ({"group_limit": 1}, "put age reserve wait", "its groups are at their limit"),
        ({}, "suspects age age reserve wait", "a worker gets only a few suspects at a time"),
    ],
)
@pytest.mark.parametrize("tube", NAMES[1:3])
async def test_why_a_tube_is_behind(
    api: Api, tube: str, settings: Any, steps: str, why: str
) -> None:
    node = api.node
    await api.call("PUT", path_of("tubes", tube), settings)
    for step in steps.split():
        match step:
            case "put":
                for _ in range(2):
                    node.carry_out(PutJob(tube, b"", ttr_ms=HOUR_MS, group="g"))
            case "cancel":
                await api.delete("/v1/jobs/1?running=true")
            case "suspects":
                make_suspects(node, tube)
            case "pause":
                await api.call("PUT", path_of("tubes", tube, "pause"), {"for": "1h"})
            case "retry":
                node.carry_out(
                    ReleaseJob(*reserve(node, tube), delay_ms=HOUR_MS, error=Failure("E", "no"))
                )
            case "age":
                node.advance(10 * MINUTE_MS)
            case "reserve" | "wait":
                node.carry_out(ReserveJobs((tube,), wait_ms=MINUTE_MS, worker="w"))
    found = worst(node)["tube_behind"]
    assert found.text.endswith(f" behind: {why}")
    assert ("is asked to stop" in found.advice) == ("cancel" in steps)
    parsed_values(found.advice)


@pytest.mark.parametrize(
    ("right", "kind", "view"),
    [
        ("jobs", "tube", "tubes/mail"),
        ("tasks", "pool", "pools/mail"),
        ("locks", "lock", "locks/mail"),
        ("semaphores", "semaphore", "semaphores/mail"),
        ("tickets", "resource", "resources/mail"),
        ("rooms", "room", "rooms/mail"),
        ("access", "token", "tokens"),
    ],
)
async def test_a_warning_needs_the_right_of_the_view(
    api: Api, make_api: MakeApi, right: str, kind: str, view: str
) -> None:
    await cause_all(api, "mail")
    _, root = await guarded(make_api, node=api.node)
    ann = await client(root, "ann", f"read {right}/ma")
    bob = await client(root, "bob", f"read {right}/other", "read cluster", "read sessions")
    assert b'"mail"' in (await ann.call(f"GET /v1/{view}")).raw
    groups = (await ann.call("GET /v1/warnings")).body["warnings"]
    assert {group["kind"] for group in groups} == {kind}
    assert (await bob.call("GET /v1/warnings")).body["warnings"] == []
    assert [(await one.call("GET /v1/warnings")).body["restricted"] for one in (root, ann)] == [
        False,
        True,
    ]
    assert b"mail" not in (await bob.call("GET /v1/cluster")).raw


def test_an_active_tube_is_found_among_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_symptoms, "EXAMINED_MAX", 1)
    node = LocalNode()
    for tube in ("a1", "a2", "z"):
        node.carry_out(PutJob(tube, b""))
    node.carry_out(FailJob(*reserve(node, "z")))
    assert [one.labels for one in warning_metrics(node) if one.value] == [
        {"kind": "tubes"},
        {"reason": "jobs_failed", "tube": "z"},
    ]
    assert find_symptoms(Reading(node.machine, 0, 0), lambda right: ("a",)) == ({}, ["tubes"])


@pytest.mark.parametrize(("key", "reasons"), [("report", ["run_overdue"]), (None, [])])
async def test_the_key_of_a_job_stops_a_schedule_that_allows_overlaps(
    api: Api, key: str | None, reasons: list[str]
) -> None:
    job = {"tube": "t", "ttr": "1h", "key": key}
    settings = {"every": "10m", "overlap": "allow", "job": job}
    assert (await api.call("PUT", "/v1/schedules/report", settings)).status == 200
    await api.post("/v1/schedules/report/run")
    for _ in range(30):
        await api.post("/v1/tubes/t/reserve", {})
        await api.advance(MINUTE_MS)
    assert list(worst(api.node)) == reasons


async def test_another_job_with_the_key_of_a_schedule_is_reported(api: Api) -> None:
    """That job is not a run of the schedule, but each run is skipped because of it."""
    other = api.node.carry_out(PutJob("t", b"", key="report", delay_ms=DAY_MS)).job
    job = {"tube": "t", "key": "report"}
    await api.call("PUT", "/v1/schedules/report", {"every": "1h", "job": job})
    await api.advance(59 * MINUTE_MS)
    assert worst(api.node) == {}
    await api.advance(MINUTE_MS)
    found = worst(api.node)["run_overdue"]
    assert found.text.endswith(f"job {other} has not ended after 1h, and is delayed")
    assert 'has the key "report"' in found.advice
    assert f"`coterie jobs cancel {other} --running`" in found.advice
    assert (await api.delete(f"/v1/jobs/{other}?running=true")).status < 300
    assert worst(api.node) == {}


async def start_hourly_run(api: Api, **settings: Any) -> int:
    """Create the schedule "report", wait for its first due time, and return its job."""
    job = {"tube": "t", "ttr": "1d"}
    await api.call("PUT", "/v1/schedules/report", {"every": "1h", "job": job} | settings)
    await api.advance(HOUR_MS)
    return (await api.call("GET", "/v1/schedules/report")).body["runs"][0]["job"]


@pytest.mark.parametrize("overlap", ["skip", "buffer", "allow"])
async def test_a_run_that_is_postponed_again_and_again_is_overdue(api: Api, overlap: str) -> None:
    """The warning stays during the short attempts, too."""
    node = api.node
    await start_hourly_run(api, overlap=overlap)
    healthy_hours = limits.RUNS_PER_SCHEDULE_MAX if overlap == "allow" else 1
    for hour in range(healthy_hours + 2):
        reasons = [] if hour < healthy_hours else ["run_overdue"]
        jobs = node.carry_out(ReserveJobs(("t",), limit=100)).jobs
        assert list(worst(node)) == reasons
        for job in jobs:
            node.carry_out(ReleaseJob(job.job, job.token, delay_ms=HOUR_MS))
        assert list(worst(node)) == reasons
        await api.advance(HOUR_MS)


@pytest.mark.parametrize("state", ["delayed", "retrying"])
async def test_the_advice_for_an_overdue_run_that_waits_works(api: Api, state: str) -> None:
    node, error = api.node, Failure("E", "no") if state == "retrying" else None
    job = await start_hourly_run(api)
    held = reserve(node, "t")
    await api.advance(HOUR_MS)
    node.carry_out(ReleaseJob(*held, delay_ms=DAY_MS, error=error))
    found = worst(node)["run_overdue"]
    assert found.text.endswith(f"job {job} has not ended after 1h, and is {state}")
    assert "`coterie schedules run report`" in found.advice
    assert f"`coterie jobs cancel {job}`" in found.advice
    assert (await api.post("/v1/schedules/report/run")).body["job"] == job
    assert (await api.delete(f"/v1/jobs/{job}")).status < 300
    assert worst(node) == {}


@pytest.mark.parametrize("error", [None, Failure("E", "no")])
async def test_a_run_that_ends_before_the_next_one_is_not_overdue(
    api: Api, error: Failure | None
) -> None:
    await start_hourly_run(api)
    api.node.carry_out(ReleaseJob(*reserve(api.node, "t"), delay_ms=50 * MINUTE_MS, error=error))
    await api.advance(49 * MINUTE_MS)
    assert worst(api.node) == {}
    await api.advance(MINUTE_MS)
    reserve(api.node, "t")
    assert (await api.post("/v1/schedules/report/run")).body["run"] == "skipped"
    assert worst(api.node) == {}


async def test_an_old_run_that_is_retried_by_hand_is_overdue_only_if_it_stops_another(
    api: Api,
) -> None:
    node = api.node
    job = await start_hourly_run(api)
    node.carry_out(FailJob(*reserve(node, "t")))
    await api.advance(HOUR_MS)
    node.carry_out(DeleteJob(*reserve(node, "t")))
    assert (await api.post("/v1/tubes/t/retry", {"ids": [job]})).status == 200
    node.carry_out(ReleaseJob(*reserve(node, "t"), delay_ms=DAY_MS))
    assert worst(node) == {}
    await api.advance(HOUR_MS)
    assert list(worst(node)) == ["run_overdue"]


async def test_the_run_after_an_overdue_one_begins_without_a_warning(api: Api) -> None:
    await start_hourly_run(api, overlap="buffer")
    held = reserve(api.node, "t")
    await api.advance(HOUR_MS)
    api.node.carry_out(DeleteJob(*held))
    reserve(api.node, "t")
    await api.advance(59 * MINUTE_MS)
    assert worst(api.node) == {}


async def test_a_late_or_failing_run_is_not_also_overdue(api: Api) -> None:
    node = api.node
    await start_hourly_run(api)
    await api.advance(HOUR_MS)
    assert list(worst(node)) == ["schedule_late", "tube_behind"]
    for _ in range(3):
        node.carry_out(ReleaseJob(*reserve(node, "t"), delay_ms=0, error=Failure("E", "no")))
    reserve(node, "t")
    assert list(worst(node)) == ["schedule_failing"]


async def test_a_ready_run_is_overdue_if_its_jitter_hides_that_it_is_late(api: Api) -> None:
    job = await start_hourly_run(api)
    await api.advance(HOUR_MS)
    await api.call("PUT", "/v1/schedules/report", {"jitter": "59m"})
    found = worst(api.node)["run_overdue"]
    assert found.text.endswith(f"job {job} has not ended after 1h, and is ready")
    assert "`coterie jobs tube t`" in found.advice


@pytest.mark.parametrize("is_paused", [False, True])
async def test_the_warning_of_a_missed_run_ends_after_a_wrong_clock(
    api: Api, is_paused: bool
) -> None:
    """It does not return when the correct clock reaches the time that the wrong one had."""
    node = api.node
    await api.call("PUT", "/v1/schedules/report", {"every": "1d", "job": {"tube": "t"}})
    await api.advance(MINUTE_MS)
    node.pass_without_leader(365 * DAY_MS)
    await api.call("PUT", "/v1/schedules/report", {"paused": is_paused})
    node.pass_without_leader(-365 * DAY_MS)
    assert "runs_missed" in worst(node)
    for later_ms in (16 * MINUTE_MS, 365 * DAY_MS):
        assert "runs_missed" not in worst(node, later_ms)


async def test_a_run_is_not_overdue_because_the_clock_was_ahead(api: Api) -> None:
    node = api.node
    node.pass_without_leader(365 * DAY_MS)
    await start_hourly_run(api)
    reserve(node, "t")
    node.pass_without_leader(-365 * DAY_MS)
    await api.advance(40 * MINUTE_MS)
    assert worst(node) == {}
