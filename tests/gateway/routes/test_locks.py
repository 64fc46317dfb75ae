"""Locks over HTTP."""

from __future__ import annotations

import asyncio

from tests.gateway.conftest import Api, ApiResponse


async def test_a_free_lock_is_granted_under_a_token(any_api: Api) -> None:
    """The response has the grant, and its header the token."""
    session = await any_api.open()
    got = await any_api.acquire("orders", session)
    assert got.status == 200
    assert got.body == {
        "name": "orders",
        "token": got.body["token"],
        "mode": "exclusive",
        "session": session,
        "id": session,
        "hold": None,
    }
    assert got.headers["Coterie-Token"] == str(got.body["token"])


async def test_a_repeated_acquire_gets_the_same_token(any_api: Api) -> None:
    """Only if it has a number."""
    session = await any_api.open()
    first, again = [await any_api.acquire("orders", session, hold=1) for _ in range(2)]
    assert first.body == again.body
    assert (await any_api.acquire("orders", session)).code == "lock_held"


async def test_a_held_lock_is_refused_with_the_reason(any_api: Api) -> None:
    """409 has the holder, its token and the position."""
    holder, other = await any_api.open(), await any_api.open()
    grant = await any_api.acquire("orders", holder)
    await any_api.advance(250)
    got = await any_api.acquire("orders", other)
    assert got.status == 409
    assert got.headers["Content-Type"] == "application/problem+json"
    assert got.body["code"] == "lock_held"
    assert (got.body["retryable"], got.body["definite"]) == (True, True)
    assert got.body["holder"] == holder
    assert got.body["held_for_ms"] == 250
    assert got.body["holder_token"] == grant.body["token"]
    assert (got.body["queue_length"], got.body["position"]) == (0, 1)


async def test_a_waiter_is_granted_after_a_release(any_api: Api) -> None:
    """A waiting request is granted after a release, with a larger token."""
    holder, waiter = await any_api.open(), await any_api.open()
    grant = await any_api.acquire("orders", holder)
    waiting = any_api.start(any_api.acquire("orders", waiter, wait="30s"))
    await any_api.until_queued("orders", 1)
    released = await any_api.post(
        "/v1/locks/orders/release", {"session": holder, "token": grant.body["token"]}
    )
    assert (released.status, released.body) == (200, {"released": True, "revoked": False})
    got = await waiting
    assert (got.status, got.body["session"]) == (200, waiter)
    assert got.body["token"] > grant.body["token"]


async def test_a_wait_ends_at_its_deadline(any_api: Api) -> None:
    """The refusal has the last position."""
    holder, first, second = [await any_api.open() for _ in range(3)]
    await any_api.acquire("orders", holder)
    one = any_api.start(any_api.acquire("orders", first, wait="10s"))
    await any_api.until_queued("orders", 1)
    two = any_api.start(any_api.post("/v1/locks/orders/acquire?wait=5s", {"session": second}))
    await any_api.until_queued("orders", 2)
    await any_api.advance(5_000)
    got = await two
    assert (got.status, got.code) == (409, "lock_held")
    assert (got.body["queue_length"], got.body["position"]) == (1, 2)
    assert not one.done()
    one.cancel()


async def test_the_wait_is_validated(any_api: Api) -> None:
    """A repeated, excessive or invalid duration is refused with 400."""
    session = await any_api.open()
    for query, body in (("?wait=1s", {"wait": "1s"}), ("", {"wait": "61m"}), ("?wait=x", {})):
        got = await any_api.post(f"/v1/locks/orders/acquire{query}", {"session": session, **body})
        assert (got.status, got.body["field"]) == (400, "wait")


async def test_a_release_requires_the_current_token(any_api: Api) -> None:
    """A stale token and another session have different refusals; the lock remains held."""
    holder, other = await any_api.open(), await any_api.open()
    first = (await any_api.acquire("orders", holder)).body["token"]
    path = "/v1/locks/orders/release"
    assert (await any_api.post(path, {"session": holder, "token": first})).status == 200
    second = (await any_api.acquire("orders", holder)).body["token"]
    stale = await any_api.post(path, {"session": holder, "token": first})
    assert (stale.status, stale.code) == (409, "stale_token")
    assert stale.body["current_token"] == second
    stranger = await any_api.post(path, {"session": other, "token": second})
    assert (stranger.status, stranger.code) == (409, "not_holder")
    assert (await any_api.get("/v1/locks/orders")).body["current_token"] == second


async def test_a_shared_lock_has_several_holders(any_api: Api) -> None:
    """Each holder has its own token; an exclusive request waits for all of them."""
    one, two, three = [await any_api.open() for _ in range(3)]
    tokens = [
        (await any_api.acquire("table", session, mode="shared", note=note)).body["token"]
        for session, note in ((one, "report 6"), (two, "report 7"))
    ]
    assert tokens == sorted(set(tokens))
    waiting = any_api.start(
        any_api.acquire("table", three, wait="10s", priority=5, note="migration 42")
    )
    await any_api.until_queued("table", 1)
    await any_api.advance(125)
    got = (await any_api.get("/v1/locks/table")).body
    assert got == {
        "name": "table",
        "mode": "shared",
        "holders": [
            {
                "session": session,
                "token": token,
                "mode": "shared",
                "held_for_ms": 125,
                "note": note,
            }
            for session, token, note in zip(
                (one, two), tokens, ("report 6", "report 7"), strict=True
            )
        ],
        "waiters": [
            {
                "session": three,
                "mode": "exclusive",
                "priority": 5,
                "position": 1,
                "waited_ms": 125,
                "expires_in_ms": 9_875,
                "note": "migration 42",
            }
        ],
        "queue_length": 1,
        "current_token": tokens[1],
    }
    waiting.cancel()


async def test_show_a_free_lock(any_api: Api) -> None:
    """The response is 200 without holders, because every name is a lock."""
    got = await any_api.get("/v1/locks/nothing")
    assert got.status == 200
    assert got.body == {
        "name": "nothing",
        "mode": None,
        "holders": [],
        "waiters": [],
        "queue_length": 0,
        "current_token": None,
    }


async def test_a_token_is_checked(any_api: Api) -> None:
    """A resource can check whether a token belongs to a current grant."""
    session = await any_api.open()
    path = "/v1/locks/orders/check"
    assert (await any_api.post(path, {"token": 1})).body == {
        "valid": False,
        "current_token": None,
    }
    token = (await any_api.acquire("orders", session)).body["token"]
    assert (await any_api.post(path, {"token": token})).body == {
        "valid": True,
        "current_token": token,
    }
    assert (await any_api.post(path, {"token": token - 1})).body == {
        "valid": False,
        "current_token": token,
    }


async def test_list_locks_by_prefix_in_pages(any_api: Api) -> None:
    """Locks are sorted by name; the last page has no `next`."""
    session = await any_api.open()
    for name in ("a%2F3", "a%2F1", "b", "a%2F2"):
        assert (await any_api.acquire(name, session)).status == 200
    first = (await any_api.get("/v1/locks?prefix=a%2F&limit=2")).body
    assert [lock["name"] for lock in first["locks"]] == ["a/1", "a/2"]
    assert first["next"] == "a/2"
    second = (await any_api.get("/v1/locks?prefix=a%2F&limit=2&after=a%2F2")).body
    assert [lock["name"] for lock in second["locks"]] == ["a/3"]
    assert "next" not in second


async def test_names_are_percent_encoded(any_api: Api) -> None:
    """Slashes, percent signs, braces and all scripts are allowed in names."""
    session = await any_api.open()
    for encoded, name in (
        ("a%2Fb", "a/b"),
        ("a%252Fb", "a%2Fb"),
        ("%7Bx%7D", "{x}"),
        ("a+b", "a+b"),
        ("a%20b", "a b"),
        ("%E5%90%8D", "名"),
        ("%25", "%"),
        (".%2E", ".."),
    ):
        got = await any_api.acquire(encoded, session)
        assert (got.status, got.body["name"]) == (200, name)
        assert (await any_api.get(f"/v1/locks/{encoded}")).body["name"] == name


async def test_invalid_names_are_refused(any_api: Api) -> None:
    """Empty and long names, control characters and invalid UTF-8 are refused with 400."""
    session = await any_api.open()
    for encoded in ("", "x" * 201, "%E5%90%8D" * 67, "%00", "%0A", "%7F", "%FF", "%C3", "%", "%zz"):
        got = await any_api.acquire(encoded, session)
        assert (got.status, got.code) == (400, "bad_request"), encoded
        assert got.body["field"] == "name"


async def test_a_retried_acquire_joins_the_first(any_api: Api) -> None:
    """A repeat with the same key shares the wait and the grant."""
    holder, waiter = await any_api.open(), await any_api.open()
    token = (await any_api.acquire("orders", holder)).body["token"]
    body = {"session": waiter, "wait": "30s"}
    key = {"Idempotency-Key": "again"}
    both = [
        any_api.start(any_api.post("/v1/locks/orders/acquire", body, headers=key)) for _ in range(2)
    ]
    await any_api.until_queued("orders", 1)
    await any_api.post("/v1/locks/orders/release", {"session": holder, "token": token})
    first, second = await asyncio.gather(*both)
    assert first.status == second.status == 200
    assert first.body == second.body


async def test_a_refused_acquire_may_be_repeated_with_its_key(any_api: Api) -> None:
    """When the lock is free, a repeat is granted, and further repeats get the same grant."""
    holder, other = await any_api.open(), await any_api.open()
    token = (await any_api.acquire("orders", holder)).body["token"]

    async def acquire() -> ApiResponse:
        key = {"Idempotency-Key": "again"}
        return await any_api.post("/v1/locks/orders/acquire", {"session": other}, headers=key)

    refused = await acquire()
    assert (refused.code, refused.body["retryable"]) == ("lock_held", True)
    await any_api.post("/v1/locks/orders/release", {"session": holder, "token": token})
    granted = await acquire()
    assert granted.status == 200
    assert (await acquire()).body == granted.body
