"""Jobs over HTTP."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any
from unittest.mock import ANY

import cbor2
import pytest

from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, ApiResponse
from tests.polling import until


async def put(api: Api, body: Any = "work", tube: str = "mail", **more: Any) -> int:
    """Put a job, and return its id."""
    got = await api.post(f"/v1/tubes/{tube}/jobs", {"body": body, **more})
    assert got.status == 201, got.body
    return int(got.body["job"])


async def reserve(api: Api, tube: str = "mail", **more: Any) -> list[Any]:
    """Reserve jobs, and return them."""
    got = await api.post(f"/v1/tubes/{tube}/reserve", more)
    assert got.status == 200, got.body
    return list(got.body["jobs"])


async def reserved(api: Api, **more: Any) -> tuple[int, int]:
    """Put and reserve a job; return its id and token."""
    job = await put(api, **more)
    (taken,) = await reserve(api)
    assert taken["job"] == job
    return job, int(taken["token"])


async def act(api: Api, job: int, what: str, **body: Any) -> ApiResponse:
    """Call an operation of a job."""
    return await api.post(f"/v1/jobs/{job}/{what}", body)


async def state(api: Api, job: int) -> str:
    """Return the state of a job."""
    return str((await api.get(f"/v1/jobs/{job}")).body["state"])


@pytest.mark.parametrize("body", [{"to": ["ann"], "n": 1.5}, [], [None], 7, -0.5, True, {}])
async def test_a_body_can_be_any_json_value(any_api: Api, body: Any) -> None:
    job = await put(any_api, body)
    assert (await any_api.get(f"/v1/jobs/{job}")).body["body"] == body
    (taken,) = await reserve(any_api)
    assert taken["body"] == body


async def test_each_job_of_a_delete_has_its_own_outcome(any_api: Api) -> None:
    """A job of another tube is not found, because the right for that tube was not checked."""
    done, stale, released, kept = [await reserved(any_api, keep=keep) for keep in (0, 0, 0, "1h")]
    await act(any_api, released[0], "release", token=released[1], delay="1h")
    await put(any_api, tube="sms")
    [other] = await reserve(any_api, "sms")
    held = [(stale[0], done[1]), done, released, (other["job"], other["token"]), kept, done]
    jobs = [{"job": job, "token": token} for job, token in held]
    got = await any_api.post("/v1/tubes/mail/jobs/delete", {"jobs": jobs})
    assert got.body == {
        "deleted": 2,
        "refused": [
            {"job": stale[0], "code": "stale_token"},
            {"job": released[0], "code": "not_reserved"},
            {"job": other["job"], "code": "job_not_found"},
            {"job": done[0], "code": "job_not_found"},
        ],
    }
    states = [await state(any_api, job) for job in (stale[0], released[0], other["job"], kept[0])]
    assert states == ["reserved", "delayed", "reserved", "done"]


@pytest.mark.parametrize("jobs", [[], [{"job": 1}], [{"job": 1, "token": 1}] * 101])
async def test_a_delete_needs_1_to_100_jobs_with_tokens(api: Api, jobs: list[Any]) -> None:
    got = await api.post("/v1/tubes/mail/jobs/delete", {"jobs": jobs})
    assert (got.status, got.body["field"][:4]) == (400, "jobs")


async def test_put_reserve_and_delete_a_job(any_api: Api) -> None:
    """The Location header has the path of the job."""
    got = await any_api.post("/v1/tubes/mail/jobs", {"body": "hello", "priority": 7, "ttr": "5s"})
    assert got.status == 201
    job = got.body["job"]
    assert got.body == {"job": job, "tube": "mail", "state": "ready"}
    assert got.headers["Location"] == f"/v1/jobs/{job}"
    (taken,) = await reserve(any_api)
    assert taken == {
        "job": job,
        "tube": "mail",
        "body": "hello",
        "token": taken["token"],
        "ttr_ms": 5_000,
        "priority": 7,
        "attempt": 1,
        "key": None,
        "failures": 0,
        "group": None,
        "keep_ms": 0,
        "name": None,
        "max_failures": 25,
        "created_at_ms": ANY,
        "due_at_ms": taken["created_at_ms"],
    }
    got = await act(any_api, job, "delete", token=taken["token"])
    assert (got.status, got.body) == (200, {"job": job, "tube": "mail", "state": "deleted"})
    assert (await any_api.get(f"/v1/jobs/{job}")).code == "job_not_found"


async def test_reserve_without_a_ready_job(any_api: Api) -> None:
    """The response is an empty list, also after a wait."""
    assert await reserve(any_api) == []
    waiting = any_api.start(any_api.post("/v1/tubes/mail/reserve", {"wait": "250ms"}))
    await until_waiting(any_api, 1)
    await any_api.advance(250)
    assert (await waiting).body == {"jobs": []}


async def until_waiting(api: Api, count: int, tube: str = "mail") -> None:
    """Wait until this number of requests waits for a tube."""

    async def is_so() -> bool:
        got = await api.get(f"/v1/tubes/{tube}?consistency=stale")
        return bool(got.body["waiting"] == count)

    await until(is_so)


async def test_a_delayed_job_is_reserved_when_it_is_due(any_api: Api) -> None:
    """The waiting worker needs no session."""
    job = await put(any_api, delay="2s")
    assert await state(any_api, job) == "delayed"
    waiting = any_api.start(any_api.post("/v1/tubes/mail/reserve?wait=30s", {}))
    await until_waiting(any_api, 1)
    await any_api.advance(2_000)
    assert (await waiting).body["jobs"][0]["job"] == job


async def test_waiting_workers_are_served_in_order(any_api: Api) -> None:
    first = any_api.start(any_api.post("/v1/tubes/mail/reserve", {"wait": "30s"}))
    await until_waiting(any_api, 1)
    second = any_api.start(any_api.post("/v1/tubes/mail/reserve", {"wait": "30s"}))
    await until_waiting(any_api, 2)
    jobs = [await put(any_api), await put(any_api)]
    got = [one.body["jobs"][0]["job"] for one in await asyncio.gather(first, second)]
    assert got == jobs


async def test_reserve_jobs_of_several_tubes(any_api: Api) -> None:
    """In order of priority, up to the limit."""
    late = await put(any_api, tube="a", priority=9)
    soon = await put(any_api, tube="b", priority=-1)
    got = await any_api.post("/v1/reserve", {"tubes": ["a", "b", "c"], "limit": 5})
    assert [job["job"] for job in got.body["jobs"]] == [soon, late]


async def test_a_reservation_expires(any_api: Api) -> None:
    """The old token is then invalid."""
    job, token = await reserved(any_api, ttr="1s")
    await any_api.advance(1_000)
    for what in ("delete", "release", "fail", "touch"):
        got = await act(any_api, job, what, token=token)
        assert (got.status, got.code) == (409, "not_reserved")
        assert (got.body["job"], got.body["token"], got.body["state"]) == (job, token, "ready")
    (again,) = await reserve(any_api)
    assert (again["job"], again["attempt"]) == (job, 2)
    for what in ("delete", "release", "fail", "touch"):
        got = await act(any_api, job, what, token=token)
        assert (got.status, got.code) == (409, "stale_token")
        assert again["token"] > token
        assert (got.body["kind"], got.body["name"]) == ("job", str(job))


async def test_a_touch_extends_the_reservation(any_api: Api) -> None:
    job, token = await reserved(any_api, ttr="2s")
    await any_api.advance(1_500)
    got = await act(any_api, job, "touch", token=token)
    assert got.body == {
        "job": job,
        "tube": "mail",
        "state": "reserved",
        "expires_in_ms": 2_000,
        "cancel_requested": False,
    }
    await any_api.advance(1_500)
    assert await state(any_api, job) == "reserved"


async def test_release_fail_and_retry_a_job(any_api: Api) -> None:
    """The responses have the new state."""
    job, token = await reserved(any_api)
    got = await act(any_api, job, "release", token=token, priority=3, delay="1m")
    assert got.body == {"job": job, "tube": "mail", "state": "delayed", "ready_in_ms": ANY}
    await any_api.advance(60_000)
    (taken,) = await reserve(any_api)
    assert taken["priority"] == 3
    assert (await act(any_api, job, "fail", token=taken["token"])).body["state"] == "failed"
    got = await any_api.post("/v1/tubes/mail/retry", {})
    assert got.body == {"tube": "mail", "retried": 1, "left": 0, "blocked": []}
    assert await state(any_api, job) == "ready"


async def test_reserve_a_specific_job(any_api: Api) -> None:
    """Also if it is delayed. A second request gets the holder."""
    session = await any_api.open()
    job = await put(any_api, delay="1h")
    got = await act(any_api, job, "reserve", session=session)
    assert (got.status, got.body["job"]) == (200, job)
    await any_api.advance(125)
    again = await act(any_api, job, "reserve")
    assert (again.status, again.code) == (409, "job_reserved")
    assert again.body["session"] == session
    assert (again.body["reserved_for_ms"], again.body["expires_in_ms"]) == (125, 59_875)
    refused = await act(any_api, job, "delete")
    assert (refused.status, refused.code) == (409, "job_reserved")
    assert (await act(any_api, 99, "reserve")).code == "job_not_found"


async def test_the_end_of_a_session_releases_its_jobs(any_api: Api) -> None:
    """The session lists the jobs that it holds."""
    session = await any_api.open()
    job = await put(any_api)
    await reserve(any_api, session=session)
    held = (await any_api.get(f"/v1/sessions/{session}")).body["holds"]
    assert held == [{"kind": "tube", "name": "mail", "part": str(job), "token": 0}]
    await any_api.close_session(session)
    assert await state(any_api, job) == "ready"
    got = await any_api.post("/v1/tubes/mail/reserve", {"session": session})
    assert (got.status, got.code) == (410, "session_expired")


async def test_cancel_a_job(any_api: Api) -> None:
    """`cancelled` is false if the job is reserved."""
    job = await put(any_api, delay="1h")
    got = await any_api.delete(f"/v1/jobs/{job}")
    assert got.status == 200
    gone = {"job": job, "state": "gone", "expires_in_ms": None, "cancel_requested": False}
    assert got.body == gone | {"cancelled": True}
    again = (await any_api.delete(f"/v1/jobs/{job}")).body
    assert again == gone | {"cancelled": False}
    other, _ = await reserved(any_api)
    got = await any_api.delete(f"/v1/jobs/{other}")
    assert got.body == {
        "job": other,
        "cancelled": False,
        "state": "reserved",
        "expires_in_ms": 60_000,
        "cancel_requested": False,
    }


@pytest.mark.parametrize(
    "path", ["/v1/jobs/1?running=true", "/v1/tubes/mail/jobs?key=k&running=true"]
)
async def test_cancel_a_running_job(any_api: Api, path: str) -> None:
    """A wait for the job ends with its reservation, and not with the request."""
    job, token = await reserved(any_api, key="k", keep="1h")
    waiting = await waiting_for(any_api, job)
    assert (await any_api.delete(path)).body == {
        "job": job,
        "cancelled": False,
        "state": "reserved",
        "expires_in_ms": 60_000,
        "cancel_requested": True,
    }
    assert (await act(any_api, job, "touch", token=token)).body["cancel_requested"]
    assert (await any_api.get("/v1/tubes/mail/jobs")).body["jobs"][0]["cancel_requested"]
    assert (await any_api.get("/v1/workers")).body["activities"][0]["cancel_requested"]
    assert (await act(any_api, job, "release", token=token)).body["state"] == "cancelled"
    assert (await waiting).body["state"] == "cancelled"


@pytest.mark.parametrize(
    "command",
    [{"call": "cancelJob", "job": 1}, {"call": "cancelJobByKey", "tube": "mail", "key": "k"}],
)
async def test_cancel_a_running_job_in_a_batch(api: Api, command: Any) -> None:
    await reserved(api, key="k")
    got = await api.post("/v1/batch", {"commands": [command, command | {"running": True}]})
    assert [one["body"]["cancel_requested"] for one in got.body["answers"]] == [False, True]


async def test_cancel_a_running_job_on_the_channel(api: Api) -> None:
    await reserved(api)
    channel = await ChannelClient.open(api)
    assert (await channel.call("cancelJob", {"job": 1, "running": True})).body["cancel_requested"]


async def test_running_in_the_body_of_a_cancel_is_refused(api: Api) -> None:
    """If it were ignored, the job would continue."""
    await reserved(api)
    got = await api.call("DELETE", "/v1/jobs/1", {"running": True})
    assert got.status == 400
    assert (
        got.body["detail"] == "running: is not a field of the body; send it in the query of the URL"
    )


async def test_keys_are_unique(any_api: Api) -> None:
    """409 has the existing job, which can also be found and cancelled by its key."""
    job = await put(any_api, key="order 4711", delay="1h")
    got = await any_api.post("/v1/tubes/mail/jobs", {"body": "x", "key": "order 4711"})
    assert (got.status, got.code) == (409, "duplicate_key")
    assert (got.body["job"], got.body["state"]) == (job, "delayed")
    assert (got.body["tube"], got.body["key"]) == ("mail", "order 4711")
    found = await any_api.get("/v1/tubes/mail/jobs?key=order%204711")
    assert [one["job"] for one in found.body["jobs"]] == [job]
    path = "/v1/tubes/mail/jobs?key=order%204711"
    assert (await any_api.delete(path)).body["cancelled"] is True
    assert (await any_api.delete(path)).body == {
        "job": None,
        "cancelled": False,
        "state": "gone",
        "expires_in_ms": None,
        "cancel_requested": False,
    }
    await put(any_api, key="order 4711")
    got = await any_api.delete("/v1/tubes/mail/jobs")
    assert (got.status, got.body["field"]) == (400, "key")


async def test_a_job_that_fails_too_often_stays_in_its_tube(any_api: Api) -> None:
    job, token = await reserved(any_api, retry={"max_failures": 2}, ttr="1s")
    await any_api.advance(1_000)
    (again,) = await reserve(any_api)
    assert (again["attempt"], again["failures"]) == (2, 1)
    # A release without an error is not a failed attempt.
    got = await act(any_api, job, "release", token=again["token"])
    assert got.body == {"job": job, "tube": "mail", "state": "ready", "ready_in_ms": 0}
    (last,) = await reserve(any_api)
    error = {"type": "ValueError", "message": "no such address", "worker": "pod 7"}
    got = await act(any_api, job, "release", token=last["token"], delay="1h", error=error)
    assert got.body == {"job": job, "tube": "mail", "state": "failed", "ready_in_ms": 0}
    seen = (await any_api.get(f"/v1/jobs/{job}")).body
    assert (seen["attempts"], seen["failures"]) == (3, 2)
    assert (seen["timeouts"], seen["releases"]) == (1, 2)
    at_ms = seen["last_error"].pop("at_ms")
    assert seen["last_error"] == error
    assert at_ms >= 0
    assert token != again["token"]


async def test_put_a_job_for_a_point_in_time(any_api: Api) -> None:
    """As text with a time zone, or in seconds since 1970."""
    for at in ("2038-01-19T05:14:07+02:00", 2**31 - 1, float(2**31 - 1), str(2**31 - 1)):
        job = await put(any_api, at=at)
        seen = (await any_api.get(f"/v1/jobs/{job}")).body
        assert (seen["state"], seen["at_ms"]) == ("delayed", (2**31 - 1) * 1_000)
    job, token = await reserved(any_api, at="1970-01-01T00:00:00Z")
    got = await act(any_api, job, "release", token=token, at=2**31)
    assert got.body["state"] == "delayed"
    command = {"call": "POST /v1/tubes/mail/jobs", "body": "x", "at": 2**31}
    got = await any_api.post("/v1/batch", {"commands": [command]})
    assert got.body["answers"][0]["body"]["state"] == "delayed"
    for wrong, why in (
        ({"at": "2038-01-19T03:14:07"}, "is not a time with a zone"),
        ({"at": "tomorrow"}, "is not a time with a zone"),
        ({"at": True}, "is not a time with a zone"),
        ({"at": [1]}, "is not a time with a zone"),
        ({"at": 1_700_000_000_000}, "a number is seconds since 1970"),
        ({"at": -1}, "is not between 1970 and 9999"),
        ({"at": 1, "delay": "1s"}, "cannot be used together with delay"),
    ):
        got = await any_api.post("/v1/tubes/mail/jobs", {"body": "x", **wrong})
        assert (got.status, got.body["field"]) == (400, "at")
        assert why in got.body["detail"]


async def test_purge_a_tube(any_api: Api) -> None:
    """All jobs, or those in one state."""
    job, token = await reserved(any_api)
    await put(any_api, delay="1h")
    await put(any_api)
    got = await any_api.post("/v1/tubes/mail/purge", {"state": "ready"})
    assert got.body == {"tube": "mail", "purged": 1, "left": 0}
    got = await any_api.post("/v1/tubes/mail/purge")
    assert got.body == {"tube": "mail", "purged": 2, "left": 0}
    assert (await act(any_api, job, "touch", token=token)).code == "job_not_found"
    got = await any_api.post("/v1/tubes/mail/purge", {"state": "gone"})
    assert (got.status, got.body["field"]) == (400, "state")


async def test_long_errors_are_truncated(any_api: Api) -> None:
    """A traceback must not prevent a release."""
    job, token = await reserved(any_api)
    error = {"type": "é" * 300, "message": "é" * 3_000, "worker": "é" * 300}
    got = await act(any_api, job, "fail", token=token, error=error)
    assert got.status == 200
    last = (await any_api.get(f"/v1/jobs/{job}")).body["last_error"]
    assert [len(last[name]) for name in error] == [200, 1_000, 200]
    got = await act(any_api, job, "fail", token=token, error={"message": "no"})
    assert (got.status, got.body["field"]) == (400, "error.type")


async def test_pause_a_tube(any_api: Api) -> None:
    got = await any_api.call("PUT", "/v1/tubes/mail/pause", {"for": "1m"})
    assert got.body == {"tube": "mail", "paused": True, "resumes_in_ms": 60_000}
    await put(any_api)
    assert await reserve(any_api) == []
    await any_api.advance(500)
    seen = (await any_api.get("/v1/tubes/mail")).body
    assert (seen["paused"], seen["paused_for_ms"], seen["resumes_in_ms"]) == (True, 60_000, 59_500)
    got = await any_api.call("PUT", "/v1/tubes/mail/pause", {"for": 0})
    assert got.body == {"tube": "mail", "paused": False, "resumes_in_ms": 0}
    assert len(await reserve(any_api)) == 1


async def test_show_a_job(any_api: Api) -> None:
    session = await any_api.open()
    job = await put(any_api, body="b", priority=2000, key="k", delay="1s", ttr="3s")
    await any_api.advance(1_000)
    await reserve(any_api, session=session)
    await any_api.advance(500)
    shown = (await any_api.get(f"/v1/jobs/{job}")).body
    assert shown == {
        "created_at_ms": ANY,
        "due_at_ms": shown["created_at_ms"] + 1_000,
        "group": None,
        "keep_ms": 0,
        "traceback": None,
        "result": None,
        "worker": None,
        "job": job,
        "tube": "mail",
        "state": "reserved",
        "body": "b",
        "key": "k",
        "priority": 2000,
        "age_ms": 1_500,
        "delay_ms": 1_000,
        "ttr_ms": 3_000,
        "time_left_ms": 2_500,
        "at_ms": None,
        "attempts": 1,
        "failures": 0,
        "last_error": None,
        "timeouts": 0,
        "releases": 0,
        "manual_retries": 0,
        "suspect": False,
        "cancel_requested": False,
        "parts": None,
        "parent": None,
        "session": session,
        "reserved_for_ms": 500,
        "started_at_ms": ANY,
        **dict.fromkeys(("name", "retry", "blocked_by", "schedule")),
    }


async def test_show_and_list_tubes(any_api: Api) -> None:
    """An unused tube has only zeros."""
    for tube in ("b", "a%2F2", "a%2F1"):
        await put(any_api, tube=tube)
    await put(any_api, tube="b", delay="1h", priority=5000)
    seen = (await any_api.get("/v1/tubes/b")).body
    assert seen == {
        "tube": "b",
        **dict.fromkeys(("retrying", "done", "cancelled", "suspects", "waiting_for_parts"), 0),
        "starting_parts": False,
        "failing": False,
        "failed_blocks_group": True,
        "oldest_ready_ms": 0,
        "group_limit": None,
        "rate": None,
        "keep_ms": 0,
        "groups": 0,
        "throttled_for_ms": 0,
        "retry": None,
        "ready": 1,
        "delayed": 1,
        "reserved": 0,
        "failed": 0,
        "urgent": 1,
        "waiting": 0,
        "total_jobs": 2,
        "deletes": 0,
        "pauses": 0,
        "paused": False,
        "paused_for_ms": 0,
        "resumes_in_ms": 0,
        "oldest_wait_ms": None,
    }
    listed = (await any_api.get("/v1/tubes?prefix=a%2F&limit=1")).body
    assert ([one["tube"] for one in listed["tubes"]], listed["next"]) == (["a/1"], "a/1")
    assert listed["totals"]["jobs"] == listed["totals"]["put"] == 4
    listed = (await any_api.get("/v1/tubes?prefix=a%2F&after=a%2F1")).body
    assert [one["tube"] for one in listed["tubes"]] == ["a/2"]
    assert "next" not in listed
    unused = (await any_api.get("/v1/tubes/nothing")).body
    assert (unused["tube"], unused["ready"], unused["total_jobs"]) == ("nothing", 0, 0)


async def test_peek_and_list_jobs(any_api: Api) -> None:
    """In order, in pages. The jobs are not reserved."""
    jobs = [await put(any_api, priority=priority) for priority in (5, -5, 0, -5)]
    assert (await any_api.get("/v1/tubes/mail/peek")).body["job"]["job"] == jobs[1]
    assert (await any_api.get("/v1/tubes/mail/peek?state=failed")).body == {"job": None}
    seen: list[int] = []
    path = "/v1/tubes/mail/jobs?limit=3"
    while True:
        page = (await any_api.get(path)).body
        seen += [one["job"] for one in page["jobs"]]
        if "next" not in page:
            break
        path = f"/v1/tubes/mail/jobs?limit=3&after={page['next']}"
    assert seen == [jobs[1], jobs[3], jobs[2], jobs[0]]
    await reserve(any_api)
    held = (await any_api.get("/v1/tubes/mail/jobs?state=reserved")).body["jobs"]
    assert [one["job"] for one in held] == [jobs[1]]


async def test_a_body_is_unchanged(any_api: Api) -> None:
    """Text and bytes, in JSON and CBOR."""
    text = await put(any_api, "grüße")
    octets = await put(any_api, {"base64": "/wA="})
    got = await any_api.post("/v1/tubes/mail/jobs", {"body": b"\x00"}, as_cbor=True)
    jobs = await reserve(any_api, limit=9)
    assert [job["body"] for job in jobs] == ["grüße", {"base64": "/wA="}, {"base64": "AA=="}]
    as_cbor = {"Accept": "application/cbor"}
    seen = [
        (await any_api.get(f"/v1/jobs/{job}", headers=as_cbor)).body["body"]
        for job in (text, octets, got.body["job"])
    ]
    assert seen == ["grüße", b"\xff\x00", b"\x00"]


async def test_a_repeated_put_returns_the_same_job(any_api: Api) -> None:
    """With the same Idempotency-Key."""
    key = {"Idempotency-Key": "put-1"}
    body = {"body": "x", "ttr": "1m"}
    first, second = [await any_api.post("/v1/tubes/mail/jobs", body, headers=key) for _ in range(2)]
    assert first.body == second.body
    assert (await any_api.get("/v1/tubes/mail")).body["ready"] == 1


@pytest.mark.parametrize(
    ("method", "path", "body", "field"),
    [
        ("POST", "/v1/tubes/t/jobs", {}, "body"),
        ("POST", "/v1/tubes/t/jobs", {"body": None}, "body"),
        ("POST", "/v1/tubes/t/jobs", {"body": "x", "priority": 2**32}, "priority"),
        ("POST", "/v1/tubes/t/jobs", {"body": "x", "ttr": "10ms"}, "ttr"),
        ("POST", "/v1/tubes/t/jobs", {"body": "x", "delay": "soon"}, "delay"),
        ("POST", "/v1/tubes/t/jobs", {"body": "x", "key": "\n"}, "key"),
        ("POST", "/v1/tubes/%00/jobs", {"body": "x"}, "tube"),
        ("POST", "/v1/tubes/t/reserve", {"limit": 0}, "limit"),
        ("POST", "/v1/tubes/t/reserve", {"wait": "2h"}, "wait"),
        ("POST", "/v1/reserve", {"tubes": []}, "tubes"),
        ("POST", "/v1/reserve", {"tubes": ["a", ""]}, "tubes"),
        ("POST", "/v1/jobs/x/delete", {"token": 1}, "job"),
        ("POST", "/v1/jobs/007/delete", {"token": 1}, "job"),
        ("POST", "/v1/jobs/0/delete", {"token": 1}, "job"),
        ("POST", "/v1/jobs/1/release", {}, "token"),
        ("POST", "/v1/tubes/t/retry", {"state": "reserved"}, "state"),
        ("POST", "/v1/tubes/t/purge", {"ids": [1] * 501}, "ids"),
        ("POST", "/v1/tubes/t/purge", {"name": "send"}, "name"),
        ("GET", "/v1/tubes/t/ids?id=", None, "id"),
        ("GET", "/v1/tubes/t/ids?state=failed,buried", None, "state"),
        ("PUT", "/v1/tubes/t/pause", {}, "for"),
        ("PUT", "/v1/tubes/t/pause", {"for": -1}, "for"),
        ("GET", "/v1/tubes/t/peek?state=gone", None, "state"),
        ("GET", "/v1/tubes/t/jobs?after=zz", None, "after"),
    ],
)
async def test_invalid_requests_are_refused(
    api: Api, method: str, path: str, body: Any, field: str
) -> None:
    """400 names the field."""
    got = await api.call(method, path, body)
    assert (got.status, got.code) == (400, "bad_request"), got.body
    assert got.body["field"].startswith(field), got.body


async def test_a_body_can_have_64_kib(api: Api) -> None:
    """In every format. Larger ones are refused with 413."""
    await put(api, "\x01" * 65_536)
    got = await api.post("/v1/tubes/mail/jobs", {"body": "x" * 65_537})
    assert (got.status, got.code) == (413, "too_large")


async def waiting_for(api: Api, job: int) -> asyncio.Task[ApiResponse]:
    """Start to wait for a job, and return when the node watches it."""
    task = api.start(api.get(f"/v1/jobs/{job}?wait=1m"))
    await until(lambda: len(api.gateway._context.hub))
    return task


@pytest.mark.parametrize(
    ("what", "fields", "shown"),
    [
        ("delete", {"result": {"sum": 3}}, {"state": "done", "result": {"sum": 3}}),
        ("delete", {"result": {"base64": "/w=="}}, {"result": {"base64": "/w=="}}),
        ("fail", {}, {"state": "failed", "result": None}),
        ("fail", {"token": None, "force": True}, {"state": "failed"}),
        (
            "release",
            {"error": {"type": "E"}, "traceback": "first" + "x" * 4_000},
            {"state": "failed", "traceback": "x" * 4_000},
        ),
    ],
)
async def test_wait_for_a_job(any_api: Api, what: str, fields: Any, shown: Any) -> None:
    """The wait is not in the log, and other changes of the job do not end it."""
    job = await put(any_api, keep="1h", retry={"max_failures": 1})
    index = any_api.node.machine.index
    waiting = await waiting_for(any_api, job)
    assert any_api.node.machine.index == index
    (taken,) = await reserve(any_api)
    assert (await any_api.get(f"/v1/jobs/{job}?wait=20ms")).body["state"] == "reserved"
    assert (await act(any_api, job, what, **{"token": taken["token"], **fields})).status == 200
    assert shown.items() <= (await waiting).body.items()
    assert not len(any_api.gateway._context.hub)


async def test_a_wait_for_a_job_that_is_not_kept_ends_with_404(api: Api) -> None:
    job = await put(api)
    waiting = await waiting_for(api, job)
    await api.delete(f"/v1/jobs/{job}")
    assert (await waiting).code == "job_not_found"


async def test_settings_of_a_tube(api: Api) -> None:
    """They keep the tube until all are removed."""
    body = {"group_limit": 2, "rate": {"limit": 5, "per": "1m"}, "keep": "1s"}
    settings = {
        "group_limit": 2,
        "rate": {"limit": 5, "per_ms": 60_000},
        "keep_ms": 1_000,
        "retry": None,
        "failed_blocks_group": True,
    }
    assert (await api.call("PUT", "/v1/tubes/mail", body=body)).body == {"tube": "mail", **settings}
    (tube,) = (await api.get("/v1/tubes")).body["tubes"]
    assert settings.items() <= tube.items()
    await api.call("PUT", "/v1/tubes/mail", body=dict.fromkeys(body))
    assert (await api.get("/v1/tubes")).body["tubes"] == []


@pytest.mark.parametrize(
    ("call", "body", "field"),
    [
        ("POST /v1/tubes/t/jobs", {"body": "x", "replace": True}, "replace"),
        ("POST /v1/tubes/t/jobs", {"body": "x", "group": "a\n"}, "group"),
        ("POST /v1/jobs/1/delete", {"result": 1}, "result"),
        ("POST /v1/jobs/1/fail", {"token": 1, "traceback": "x"}, "traceback"),
        ("PUT /v1/tubes/t", {"rate": {"limit": 1, "per": "0s"}}, "rate.per"),
        ("PUT /v1/pools/p/tasks", {"tasks": [{"id": "a", "job": {"tube": "t"}}]}, "tasks[0].job"),
    ],
)
async def test_fields_that_cannot_have_an_effect(
    api: Api, call: str, body: Any, field: str
) -> None:
    got = await api.call(*call.split(), body=body)
    assert (got.status, got.body["field"]) == (400, field)


async def test_a_reservation_promises_no_more_time_than_its_session_has(api: Api) -> None:
    job = (await api.post("/v1/tubes/t/jobs", {"body": "x", "ttr": "10m"})).body["job"]
    session, key = await api.open("5s"), {"Idempotency-Key": "k"}
    for left_ms in (5_000, 4_000):
        [held] = (await api.post("/v1/tubes/t/reserve", {"session": session}, headers=key)).body[
            "jobs"
        ]
        touched = await api.post(f"/v1/jobs/{job}/touch", {"token": held["token"]})
        assert held["ttr_ms"] == touched.body["expires_in_ms"] == left_ms
        await api.advance(1_000)
    await api.renew(session, ttl="1h")
    touched = await api.post(f"/v1/jobs/{job}/touch", {"token": held["token"]})
    assert touched.body["expires_in_ms"] == 600_000


async def test_only_its_worker_gets_the_token_of_a_job(api: Api) -> None:
    job = (await api.post("/v1/tubes/t/jobs", {"body": "x"})).body["job"]
    session = await api.open()
    [held] = (await api.post("/v1/tubes/t/reserve", {"session": session})).body["jobs"]
    reads = (f"jobs/{job}", "tubes/t/jobs", "tubes/t", "sessions", "events", "workers")
    responses = [await api.get(f"/v1/{path}") for path in reads]
    responses += [await api.post(f"/v1/jobs/{job}/delete", body) for body in ({}, {"token": 0})]
    assert [got.status for got in responses] == [200] * len(reads) + [409, 409]
    for got in responses:
        assert not re.search(rf"(token|current)\W+{held['token']}\b", got.raw.decode()), got.body


async def test_force_takes_a_job_from_its_worker(any_api: Api) -> None:
    job = (await any_api.post("/v1/tubes/t/jobs", {"body": "x"})).body["job"]
    path = f"/v1/jobs/{job}"
    token = {"token": (await any_api.post(f"{path}/reserve", {})).body["token"]}
    for body in ({}, token | {"force": True}):
        assert (await any_api.post(f"{path}/fail", body)).body["field"] == "token"
    for _ in range(2):
        assert (await any_api.post(f"{path}/fail", {"force": True})).body["state"] == "failed"
    assert (await any_api.post(f"{path}/touch", token)).code == "not_reserved"
    assert (await any_api.post("/v1/tubes/t/reserve", {})).body["jobs"] == []


async def test_retry_is_changed_member_by_member(api: Api) -> None:
    async def change(retry: object) -> Any:
        assert (await api.call("PUT", "/v1/tubes/mail", {"retry": retry})).status == 200
        return (await api.get("/v1/tubes/mail")).body["retry"]

    await change({"max_failures": 3, "delay": "5s"})
    await api.call("PUT", "/v1/tubes/mail", {"group_limit": 1})
    expected = {"max_failures": 3, "delay_ms": None, "delay_max_ms": 60_000}
    assert await change({"delay": None, "delay_max": "1m"}) == expected
    assert await change({"max_failures": None, "delay_max": None}) is None
    await change({"max_failures": 0})
    assert await change(None) is None


@pytest.mark.parametrize("wanted", ["ready", "done", "cancelled"])
async def test_jobs_are_listed_by_name(
    api: Api, wanted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.gateway.operations.paging.STEPS_MAX", 4)
    jobs = [await put(api, name=name, keep="1h") for name in "aaabbbbbbbbba"]
    for job in await reserve(api, limit=99) if wanted == "done" else ():
        await act(api, job["job"], "delete", token=job["token"])
    for job in jobs if wanted == "cancelled" else ():
        await api.delete(f"/v1/jobs/{job}")
    found, after = [], ""
    while True:
        page = (await api.get(f"/v1/tubes/mail/jobs?state={wanted}&name=a&limit=2{after}")).body
        found += [job["job"] for job in page["jobs"]]
        if "next" not in page:
            break
        after = f"&after={page['next']}"
    assert found == sorted([*jobs[:3], jobs[-1]], reverse=wanted != "ready")


AS_SENT = [b'{"z": 12345678901234567.89,\n "a":[1.10, 1e20, "\\u00e9"]}', b"100000000000000000000"]


@pytest.mark.parametrize("text", AS_SENT)
@pytest.mark.parametrize(
    ("call", "template", "view"),
    [
        ("POST /v1/tubes/t/jobs", b'{"body": %b}', "/v1/jobs/2"),
        ("POST /v1/jobs/1/delete", b'{"token": TOKEN, "result": %b}', "/v1/jobs/1"),
        (
            "PUT /v1/pools/p/tasks",
            b'{"tasks": [{"id": "a"}, {"id": "b", "data": %b}]}',
            "/v1/pools/p",
        ),
        (
            "POST /v1/resources/r/tickets",
            b'{"ticket": "t", "data": %b}',
            "/v1/resources/r",
        ),
    ],
)
@pytest.mark.parametrize("way", ["alone", "in a batch", "under body"])
async def test_json_is_delivered_as_it_was_sent(
    api: Api, text: bytes, call: str, template: bytes, view: str, way: str
) -> None:
    _, token = await reserved(api, keep="1h")
    data = template.replace(b"TOKEN", b"%d" % token) % text
    if way != "alone":
        fields = b'"body": %b' % data if way == "under body" else data[1:-1]
        call, data = (
            "POST /v1/batch",
            b'{"commands": [{"call": "%b", %b}]}' % (call.encode(), fields),
        )
    await api.call(*call.split(), data=data)
    assert text in (await api.get(view)).raw
    url = f"http://{api.host}:{api.port}{view}"
    async with api.session.get(url, headers={"Accept": "application/cbor"}) as response:
        assert repr(json.loads(text)) in repr(cbor2.loads(await response.read()))


@pytest.mark.parametrize(("depth", "status"), [(98, 201), (100, 400), (970, 400), (5_000, 400)])
async def test_a_repeated_key_cannot_hide_deep_nesting(api: Api, depth: int, status: int) -> None:
    body = b'{"body": {"a": %b, "a": "[[[\\"[["}}' % (b"[" * depth + b"]" * depth)
    assert (await api.call("POST", "/v1/tubes/t/jobs", data=body)).status == status
