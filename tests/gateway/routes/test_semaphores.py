"""Semaphores over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from tests.gateway.conftest import Api, ApiResponse
from tests.polling import until
from tests.sessions import UNKNOWN

DOCK = "/v1/semaphores/dock"


async def put(api: Api, limit: Any, name: str = "dock", **options: Any) -> ApiResponse:
    """Create or resize a semaphore."""
    return await api.call("PUT", f"/v1/semaphores/{name}", {"limit": limit}, **options)


async def acquire(api: Api, session: str, **more: Any) -> ApiResponse:
    """Acquire units of the semaphore "dock"."""
    return await api.post(f"{DOCK}/acquire", {"session": session, **more})


async def queued(api: Api, length: int) -> None:
    """Wait until this number of requests is in the queue."""

    async def is_so() -> bool:
        got = await api.get(f"{DOCK}?consistency=stale")
        return bool(got.body["queue_length"] == length)

    await until(is_so)


async def test_create_and_resize_a_semaphore(any_api: Api) -> None:
    """201 for a new one."""
    made = await put(any_api, 2)
    assert (made.status, made.body) == (
        201,
        {
            "name": "dock",
            "limit": 2,
            "created": True,
            "resized": False,
            "previous_limit": None,
            "held": 0,
            "free": 2,
            "holder_count": 0,
            "queue_length": 0,
        },
    )
    again = (await put(any_api, 2)).body
    assert (again["created"], again["resized"], again["previous_limit"]) == (False, False, 2)
    resized = (await put(any_api, 5)).body
    assert (resized["created"], resized["resized"], resized["previous_limit"]) == (False, True, 2)


async def test_acquire_units(any_api: Api) -> None:
    """Each acquire has its own token, in the body and in the header."""
    await put(any_api, 3)
    session = await any_api.open()
    got = await acquire(any_api, session)
    assert got.status == 200
    assert got.body == {
        "name": "dock",
        "token": got.body["token"],
        "units": 1,
        "session": session,
        "id": session,
        "hold": None,
    }
    assert got.headers["Coterie-Token"] == str(got.body["token"])
    more = await acquire(any_api, session, units=2)
    assert more.body["token"] > got.body["token"]
    shown = (await any_api.get(f"/v1/sessions/{session}")).body["holds"]
    assert [(held["kind"], held["name"], held["token"], held["units"]) for held in shown] == [
        ("semaphore", "dock", got.body["token"], 1),
        ("semaphore", "dock", more.body["token"], 2),
    ]


async def test_a_full_semaphore_is_refused(any_api: Api) -> None:
    """409 has the free units, the limit and the oldest holder."""
    await put(any_api, 3)
    holder, other = await any_api.open(), await any_api.open()
    grant = await acquire(any_api, holder, units=2)
    await any_api.advance(250)
    got = await acquire(any_api, other, units=3)
    assert got.headers["Content-Type"] == "application/problem+json"
    assert (got.status, got.code) == (409, "semaphore_full")
    assert (got.body["retryable"], got.body["definite"]) == (True, True)
    reason = {
        "name": "dock",
        "units": 3,
        "free": 1,
        "missing": 2,
        "limit": 3,
        "holders": 1,
        "holder": holder,
        "held_for_ms": 250,
        "holder_token": grant.body["token"],
        "queue_length": 0,
        "position": 1,
    }
    assert {name: got.body[name] for name in reason} == reason
    assert "2 have to be released first" in got.body["detail"]


async def test_more_units_than_the_limit_are_refused(any_api: Api) -> None:
    """Also with a wait, except if the limit is 0."""
    await put(any_api, 2)
    session = await any_api.open()
    got = await acquire(any_api, session, units=3, wait="30s")
    assert (got.status, got.code) == (409, "semaphore_too_small")
    assert (got.body["units"], got.body["limit"], got.body["retryable"]) == (3, 2, False)
    await put(any_api, 0)
    closed = await acquire(any_api, session)
    assert (closed.code, closed.body["holder"]) == ("semaphore_full", None)
    assert "it is closed until its limit is raised" in closed.body["detail"]


async def test_waiters_are_granted_in_order(any_api: Api) -> None:
    """After a release, and after a higher limit."""
    await put(any_api, 1)
    holder, first, second = [await any_api.open() for _ in range(3)]
    token = (await acquire(any_api, holder)).body["token"]
    one = any_api.start(acquire(any_api, first, wait="30s"))
    await queued(any_api, 1)
    two = any_api.start(any_api.post(f"{DOCK}/acquire?wait=30s", {"session": second}))
    await queued(any_api, 2)
    released = await any_api.post(f"{DOCK}/release", {"session": holder, "token": token})
    assert (released.status, released.body) == (
        200,
        {"units": 1, "released": True, "revoked": False},
    )
    assert (await one).body["session"] == first
    assert not two.done()
    await put(any_api, 2)
    assert (await two).body["session"] == second


async def test_release_a_part_of_a_grant(any_api: Api) -> None:
    """The token remains valid for the other units."""
    session = await any_api.open()
    await any_api.call("PUT", DOCK, {"limit": 3})
    granted = await any_api.post(f"{DOCK}/acquire", {"session": session, "units": 3})
    part = {"session": session, "token": granted.body["token"], "units": 1}
    released = await any_api.post(f"{DOCK}/release", part)
    assert (released.status, released.body) == (
        200,
        {"units": 1, "released": True, "revoked": False},
    )
    (holder,) = (await any_api.get(DOCK)).body["holders"]
    assert (holder["token"], holder["units"]) == (granted.body["token"], 2)
    rest = await any_api.post(f"{DOCK}/release", {**part, "units": 2})
    assert rest.body == {"units": 2, "released": True, "revoked": False}
    assert (await any_api.post(f"{DOCK}/release", {**part, "units": 0})).status == 400


async def test_a_release_requires_the_current_token(any_api: Api) -> None:
    await put(any_api, 2)
    holder, other = await any_api.open(), await any_api.open()
    first = (await acquire(any_api, holder)).body["token"]
    second = (await acquire(any_api, other)).body["token"]
    path = f"{DOCK}/release"
    assert (await any_api.post(path, {"session": holder, "token": first})).status == 200
    stale = await any_api.post(path, {"session": holder, "token": first})
    assert (stale.status, stale.code) == (409, "stale_token")
    assert stale.body["current_token"] == second
    stranger = await any_api.post(path, {"session": holder, "token": second})
    assert (stranger.status, stranger.code) == (409, "not_holder")
    missing = await any_api.post(
        "/v1/semaphores/pier/release", {"session": holder, "token": second}
    )
    assert (missing.status, missing.code) == (404, "semaphore_not_found")


async def test_an_unknown_semaphore_is_404(any_api: Api) -> None:
    """A check of its tokens returns false."""
    session = await any_api.open()
    for got in (
        await acquire(any_api, session),
        await any_api.get(DOCK),
        await any_api.delete(DOCK),
    ):
        assert (got.status, got.code, got.body["name"]) == (404, "semaphore_not_found", "dock")
    checked = await any_api.post(f"{DOCK}/check", {"token": 1})
    assert (checked.status, checked.body) == (200, {"valid": False, "current_token": None})


async def test_a_used_semaphore_cannot_be_deleted(any_api: Api) -> None:
    await put(any_api, 1)
    session = await any_api.open()
    token = (await acquire(any_api, session)).body["token"]
    got = await any_api.delete(DOCK)
    assert (got.status, got.code) == (409, "semaphore_in_use")
    assert (got.body["holders"], got.body["holder"]) == (1, session)
    assert (got.body["holder_token"], got.body["queue_length"]) == (token, 0)
    await any_api.close_session(session)
    gone = await any_api.delete(DOCK)
    assert (gone.status, gone.body) == (200, {"deleted": True})


async def test_show_a_semaphore(any_api: Api) -> None:
    """Holders and waiters are in order."""
    await put(any_api, 2)
    one, two = await any_api.open(), await any_api.open()
    token = (await acquire(any_api, one, units=2, note="report 7")).body["token"]
    waiting = any_api.start(acquire(any_api, two, wait="10s", priority=5, note="report 8"))
    await queued(any_api, 1)
    await any_api.advance(125)
    assert (await any_api.get(DOCK)).body == {
        "name": "dock",
        "limit": 2,
        "held": 2,
        "free": 0,
        "holders": [
            {"session": one, "token": token, "units": 2, "held_for_ms": 125, "note": "report 7"}
        ],
        "waiters": [
            {
                "session": two,
                "units": 1,
                "priority": 5,
                "position": 1,
                "waited_ms": 125,
                "expires_in_ms": 9_875,
                "note": "report 8",
            }
        ],
        "queue_length": 1,
        "current_token": token,
    }
    assert (await any_api.post(f"{DOCK}/check", {"token": token})).body == {
        "valid": True,
        "current_token": token,
    }
    waiting.cancel()


async def test_list_semaphores_by_prefix_in_pages(any_api: Api) -> None:
    for name in ("a%2F3", "a%2F1", "b", "a%2F2"):
        assert (await put(any_api, 1, name)).status == 201
    first = (await any_api.get("/v1/semaphores?prefix=a%2F&limit=2")).body
    assert [semaphore["name"] for semaphore in first["semaphores"]] == ["a/1", "a/2"]
    assert first["next"] == "a/2"
    second = (await any_api.get("/v1/semaphores?prefix=a%2F&limit=2&after=a%2F2")).body
    assert [semaphore["name"] for semaphore in second["semaphores"]] == ["a/3"]
    assert "next" not in second


@pytest.mark.parametrize(
    ("method", "path", "body", "field"),
    [
        ("PUT", "/v1/semaphores/dock", {}, "limit"),
        ("PUT", "/v1/semaphores/dock", {"limit": -1}, "limit"),
        ("PUT", "/v1/semaphores/dock", {"limit": 1.5}, "limit"),
        ("PUT", "/v1/semaphores/dock", {"limit": 10**12}, "limit"),
        ("PUT", "/v1/semaphores/%00", {"limit": 1}, "name"),
        ("POST", "/v1/semaphores/dock/acquire", {}, "session"),
        ("POST", "/v1/semaphores/dock/acquire", {"session": "1-a", "units": 0}, "units"),
        ("POST", "/v1/semaphores/dock/acquire", {"session": "1-a", "wait": "2h"}, "wait"),
        ("POST", "/v1/semaphores/dock/acquire", {"session": "1-a", "unit": 1}, "unit"),
        ("POST", "/v1/semaphores/dock/release", {"session": "1-a"}, "token"),
        ("POST", "/v1/semaphores/dock/check", {"token": "x"}, "token"),
    ],
)
async def test_invalid_fields_are_refused(
    api: Api, method: str, path: str, body: Any, field: str
) -> None:
    got = await api.call(method, path, body)
    assert (got.status, got.code, got.body["field"]) == (400, "bad_request", field)


async def test_an_ended_session_is_refused(api: Api) -> None:
    """410; 404 for an unknown one."""
    await put(api, 1)
    session = await api.open()
    await api.close_session(session)
    assert (await acquire(api, session)).status == 410
    assert (await acquire(api, UNKNOWN)).status == 404


async def test_cbor(api: Api) -> None:
    session = await api.open()
    assert (await put(api, 1, as_cbor=True)).body["created"] is True
    path, body = f"{DOCK}/acquire", {"session": session}
    got = await api.post(path, body, as_cbor=True)
    assert (got.status, got.headers["Content-Type"]) == (200, "application/cbor")
    assert got.body["units"] == 1
    full = await api.post(path, body, as_cbor=True)
    assert (full.status, full.headers["Content-Type"]) == (409, "application/problem+cbor")
    assert (full.code, full.body["holder"]) == ("semaphore_full", session)


async def test_a_repeat_with_a_key_returns_the_first_grant(api: Api) -> None:
    await put(api, 5)
    session = await api.open()
    key = {"Idempotency-Key": "once"}
    body = {"session": session, "units": 2}
    first, again = [await api.post(f"{DOCK}/acquire", body, headers=key) for _ in range(2)]
    assert first.body == again.body
    assert (await api.get(DOCK)).body["held"] == 2
