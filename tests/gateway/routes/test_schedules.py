"""Schedules over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, ApiResponse, MakeApi
from tests.machine.snapshots import reloaded

HOUR_MS = 3_600_000


async def schedule(api: Api, name: str = "a", **settings: Any) -> ApiResponse:
    """Set a schedule, by default an hourly one for the tube cron."""
    timing = {} if "cron" in settings else {"every": "1h"}
    body = {**timing, "job": {"tube": "cron"}, **settings}
    return await api.call("PUT", f"/v1/schedules/{name}", body)


async def attempt(api: Api, verb: str, ms: int = 0, **more: Any) -> None:
    """Reserve the job of a schedule, and end the attempt after a time."""
    (job,) = (await api.post("/v1/tubes/cron/reserve", {"worker": "w"})).body["jobs"]
    await api.advance(ms)
    ended = await api.post(f"/v1/jobs/{job['job']}/{verb}", {"token": job["token"], **more})
    assert ended.status == 200, ended.body


async def test_set_run_and_delete(any_api: Api) -> None:
    for result in "created", "unchanged":
        got = await schedule(any_api, cron="0 3 1 1 *")
        assert (got.status, got.body) == (200, {"name": "a", "result": result, "paused": False})
    started = (await any_api.post("/v1/schedules/a/run")).body
    skipped = (await any_api.post("/v1/schedules/a/run")).body
    assert (started["run"], skipped["run"], skipped["reason"]) == ("started", "skipped", "overlap")
    assert (await any_api.delete("/v1/schedules/a")).status == 204
    job = (await any_api.get(f"/v1/jobs/{started['job']}")).body
    assert (job["tube"], job["body"], job["name"], job["schedule"]) == ("cron", "a", "a", "a")


async def test_each_due_time_puts_a_job(make_api: MakeApi) -> None:
    api = await make_api(LocalNode(wall_ms=10 * HOUR_MS + 1))
    await schedule(api, overlap="allow")
    for _ in range(3):
        await api.advance(HOUR_MS)
    shown = (await api.get("/v1/schedules/a")).body
    assert [run["due_at_ms"] // HOUR_MS for run in shown["runs"]] == [11, 12, 13]
    assert (shown["state"], shown["fired"], shown["next_due_at_ms"]) == ("ready", 3, 14 * HOUR_MS)


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("text", ['"grün"', '{"base64":"/w=="}', '{"n": [1.10, 1e2]}', "1" * 30])
async def test_the_job_has_the_body_as_it_was_sent(api: Api, text: str, in_batch: bool) -> None:
    fields = f'"every": "1h", "job": {{"tube": "cron", "body": {text}}}'
    if in_batch:
        call = f'{{"commands": [{{"call": "PUT /v1/schedules/a", {fields}}}]}}'
        got = await api.call("POST", "/v1/batch", data=call.encode())
    else:
        got = await api.call("PUT", "/v1/schedules/a", data=f"{{{fields}}}".encode())
    assert got.status == 200, got.body
    await api.post("/v1/schedules/a/run")
    expected = {'"grün"': "grün".encode(), '{"base64":"/w=="}': b"\xff"}.get(text, text.encode())
    assert api.node.machine.jobs.store.jobs[1].body == expected


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"every": None}, "cron"),
        ({"cron": ""}, "cron"),
        ({"cron": "@reboot"}, "cron"),
        ({"cron": "61 * * * *"}, "cron"),
        ({"cron": "* * * * *", "every": "1h"}, "every"),
        ({"cron": "* * * * *", "timezone": "Mars"}, "timezone"),
        ({"cron": "* * * * *", "start": 1}, "start"),
        ({"every": "10ms"}, "every"),
        ({"every": "soon"}, "every"),
        ({"timezone": "UTC"}, "timezone"),
        ({"start": "soon"}, "start"),
        ({"start": "2026-01-01T00:00:00"}, "start"),
        ({"start": -1}, "start"),
        ({"catchup_window": 0.5}, "catchup_window"),
        ({"jitter": "3d"}, "jitter"),
        ({"overlap": "no"}, "overlap"),
        ({"job": None}, "job"),
        ({"job": {}}, "job.tube"),
        ({"job": {"tube": "a\n"}}, "job.tube"),
        ({"job": {"tube": "a", "ttr": "5ms"}}, "job.ttr"),
        ({"job": {"tube": "a", "delay": "5s"}}, "job.delay"),
        ({"tube": "a"}, "tube"),
    ],
)
async def test_invalid_fields_are_refused(api: Api, settings: dict[str, Any], field: str) -> None:
    got = await schedule(api, **settings)
    assert (got.status, got.code, got.body.get("field")) == (400, "bad_request", field), got.body
    assert (await api.get("/v1/schedules/a")).status == 404


async def test_show_has_defaults_and_durations_in_ms(api: Api) -> None:
    rules = {"overlap": "buffer", "catchup_window": "2h", "jitter": "10s", "paused": True}
    await schedule(api, cron="30 8 * * MON-FRI", timezone="Europe/Berlin", **rules)
    await schedule(api, "b", start="2026-03-01T09:00:00+01:00", job={"tube": "t", "body": [1]})
    a, b = (await api.get("/v1/schedules")).body["schedules"]
    expected = {
        "state": "paused",
        "every_ms": None,
        "start_ms": None,
        "cron": "30 8 * * MON-FRI",
        "timezone": "Europe/Berlin",
        "overlap": "buffer",
        "catchup_window_ms": 7_200_000,
        "jitter_ms": 10_000,
        "paused": True,
    }
    assert a.items() >= expected.items()
    assert (b["state"], b["every_ms"], b["start_ms"]) == ("scheduled", HOUR_MS, 1_772_352_000_000)
    assert (b["overlap"], b["catchup_window_ms"], b["job"]["body"]) == ("skip", HOUR_MS, [1])
    assert (await api.get("/v1/schedules/b")).body == b | {"history": []}


async def test_a_list_has_a_prefix_and_pages(api: Api) -> None:
    for name in "shop%2Fb", "other", "shop%2Fa":
        await schedule(api, name)
    page = (await api.get("/v1/schedules?prefix=shop/&limit=1")).body
    assert ([one["name"] for one in page["schedules"]], page["next"]) == (["shop/a"], "shop/a")
    page = (await api.get("/v1/schedules?prefix=shop/&after=shop/a")).body
    assert ([one["name"] for one in page["schedules"]], "next" in page) == (["shop/b"], False)


async def test_an_unknown_schedule_is_404_also_for_a_pause(api: Api) -> None:
    for got in (
        await api.get("/v1/schedules/a"),
        await api.delete("/v1/schedules/a"),
        await api.post("/v1/schedules/a/run"),
        await api.call("PUT", "/v1/schedules/a", {"paused": True}),
    ):
        assert (got.status, got.code) == (404, "schedule_not_found")


async def test_the_history_has_the_last_attempts_and_a_snapshot_the_last_one(api: Api) -> None:
    async def history() -> list[tuple[str, int]]:
        shown = (await api.get("/v1/schedules/a")).body
        assert shown["history"][0] == shown["last_run"]
        return [(run["result"], run["duration_ms"]) for run in shown["history"]]

    await schedule(api)
    for ms in range(1, 23):
        await api.post("/v1/schedules/a/run")
        if ms == 21:
            await attempt(api, "release", ms, error={"type": "Error", "message": "no"})
        else:
            await attempt(api, "delete", ms)
    assert await history() == [
        ("failed" if ms == 21 else "finished", ms) for ms in range(22, 2, -1)
    ]
    api.node.machine = reloaded(api.node.machine)
    assert (await api.get("/v1/schedules/a")).body["history"] == [
        {"result": "finished", "worker": "w", "ended_at_ms": api.node.wall_ms(), "duration_ms": 22}
    ]
