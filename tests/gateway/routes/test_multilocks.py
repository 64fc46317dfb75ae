"""Several locks over HTTP: all or none."""

from __future__ import annotations

from typing import Any

import pytest

from tests.gateway.conftest import Api
from tests.sessions import UNKNOWN


def wanted(*names: str) -> list[dict[str, Any]]:
    """Return a request body for these locks."""
    return [{"name": name} for name in names]


@pytest.mark.parametrize("as_cbor", [False, True])
async def test_acquire_and_release_several_locks(any_api: Api, as_cbor: bool) -> None:
    """The locks are sorted by name, with token and mode."""
    ann = await any_api.open()
    locks = [{"name": "b", "mode": "shared"}, {"name": "a"}]
    body = {"session": ann, "locks": locks}
    got = await any_api.post("/v1/locks/acquire", body, as_cbor=as_cbor)
    assert got.status == 200, got.body
    assert got.body["session"] == ann
    modes = [(lock["name"], lock["mode"]) for lock in got.body["locks"]]
    assert modes == [("a", "exclusive"), ("b", "shared")]
    tokens = [{"name": lock["name"], "token": lock["token"]} for lock in got.body["locks"]]
    body = {"session": ann, "locks": tokens}
    stale = [tokens[0], {"name": "b", "token": 0}]
    refused = await any_api.post("/v1/locks/release", {"session": ann, "locks": stale})
    assert (refused.status, refused.code) == (409, "stale_token")
    got = await any_api.post("/v1/locks/release", body, as_cbor=as_cbor)
    assert got.body == {"names": ["a", "b"], "released": True, "revoked": False}
    again = await any_api.post("/v1/locks/release", body)
    assert (again.status, again.code, again.body["name"]) == (409, "not_holder", "a")


async def test_the_refusal_lists_all_blocked_locks(any_api: Api) -> None:
    """And no lock is granted."""
    ann, bob = await any_api.open(), await any_api.open()
    await any_api.acquire("b", ann)
    body = {"session": bob, "locks": wanted("c", "b", "a")}
    got = await any_api.post("/v1/locks/acquire", body)
    assert (got.status, got.code) == (409, "lock_held")
    assert (got.body["name"], got.body["holder"], got.body["blocked"]) == ("b", ann, ["b"])
    assert (await any_api.get("/v1/locks/a")).body["holders"] == []


async def test_a_wait_ends_when_all_locks_are_free(any_api: Api) -> None:
    """It waits in every queue, and is granted when the last lock is released."""
    ann, bob = await any_api.open(), await any_api.open()
    held = await any_api.acquire("b", ann)
    body = {"session": bob, "locks": wanted("a", "b"), "wait": "30s"}
    waiting = any_api.start(any_api.post("/v1/locks/acquire", body))
    await any_api.until_queued("a", 1)
    session = (await any_api.get(f"/v1/sessions/{bob}")).body
    assert [waited["name"] for waited in session["waits"]] == ["a", "b"]
    await any_api.post("/v1/locks/b/release", {"session": ann, "token": held.body["token"]})
    got = await waiting
    assert [lock["name"] for lock in got.body["locks"]] == ["a", "b"]


@pytest.mark.parametrize(
    ("locks", "field"),
    [
        ([], "locks"),
        (wanted("a", "a"), "locks[1].name"),
        (wanted(""), "locks[0].name"),
        (wanted(*map(str, range(101))), "locks"),
        ([{"name": "a", "mode": "odd"}], "locks[0].mode"),
        ([{"name": "a", "token": 1}], "locks[0].token"),
    ],
)
async def test_invalid_requests_are_refused(api: Api, locks: Any, field: str) -> None:
    """The problem names the invalid field."""
    body = {"session": "1-a", "locks": locks}
    got = await api.post("/v1/locks/acquire", body)
    assert (got.status, got.body["field"]) == (400, field)


async def test_an_ended_session_is_refused(any_api: Api) -> None:
    body = {"session": UNKNOWN, "locks": wanted("a")}
    got = await any_api.post("/v1/locks/acquire", body)
    assert (got.status, got.code) == (404, "session_not_found")
    body = {"session": UNKNOWN, "locks": [{"name": "a", "token": 1}]}
    got = await any_api.post("/v1/locks/release", body)
    assert (got.status, got.code) == (404, "session_not_found")
