"""Sessions over HTTP."""

from __future__ import annotations

import msgspec
import pytest

from coterie.api import limits
from tests.gateway.conftest import Api
from tests.sessions import UNKNOWN, Session


async def test_a_session_is_opened_with_its_ttl_and_token(any_api: Api) -> None:
    """The response is 201, and its header has the token."""
    got = await any_api.post("/v1/sessions", {"ttl": "30s", "name": "w1", "meta": {"b": 1, "a": 2}})
    assert got.status == 201
    session, token = Session.of(got.body["session"]), got.body["token"]
    assert got.body == {
        "session": session.secret,
        "id": session,
        "ttl_ms": 30_000,
        "expires_in_ms": 30_000,
        "token": token,
    }
    assert got.headers["Coterie-Token"] == str(token)
    assert got.headers["Location"] == f"/v1/sessions/{session}"
    assert int(got.headers["Coterie-Index"]) >= 1


async def test_a_session_shows_its_name_grants_and_waits(any_api: Api) -> None:
    """The view has the name, the TTL, grants and waits."""
    holder = await any_api.open(name="w1", meta={"host": "a"})
    waiter = await any_api.open()
    grant = await any_api.acquire("orders", holder)
    queued = any_api.start(any_api.acquire("orders", waiter, wait="10s"))
    await any_api.until_queued("orders", 1)
    got = await any_api.get(f"/v1/sessions/{holder}")
    assert got.status == 200
    assert got.body == {
        "session": holder,
        "name": "w1",
        "meta": {"host": "a"},
        "ttl_ms": 30_000,
        "expires_in_ms": 30_000,
        "token": got.body["token"],
        "holds": [{"kind": "lock", "name": "orders", "token": grant.body["token"]}],
        "waits": [],
        "holds_revision": 1,
        "revoked": [],
        "renewed_ms_ago": 0,
        "renewed_for_ms": 30_000,
    }
    waits = (await any_api.get(f"/v1/sessions/{waiter}")).body
    assert waits["waits"] == [{"kind": "lock", "name": "orders", "position": 1}]
    assert (waits["name"], waits["meta"]) == (None, None)
    queued.cancel()


async def test_a_keepalive_renews_for_the_whole_ttl(any_api: Api) -> None:
    """A keepalive restarts the TTL."""
    session = await any_api.open(ttl="10s")
    await any_api.advance(6_000)
    got = await any_api.renew(session)
    renewed = {"session": session, "expires_in_ms": 10_000, "holds_revision": 0}
    assert (got.status, got.body) == (200, renewed)
    await any_api.advance(6_000)
    assert (await any_api.get(f"/v1/sessions/{session}")).body["expires_in_ms"] == 4_000


async def test_an_expired_session_returns_410(any_api: Api) -> None:
    """Every call returns 410 for ended sessions, and 404 for unknown ones."""
    session = await any_api.open(ttl="1s")
    await any_api.advance(1_000)
    for call in (
        any_api.renew,
        any_api.close_session,
        lambda id: any_api.get(f"/v1/sessions/{id}"),
    ):
        got = await call(session)
        assert (got.status, got.code) == (410, "session_expired")
        assert got.body["session"] == session
        assert (got.body["retryable"], got.body["definite"]) == (False, True)
        got = await call(UNKNOWN)
        assert (got.status, got.code) == (404, "session_not_found")
    assert (await any_api.acquire("orders", session)).status == 410
    assert (await any_api.acquire("orders", UNKNOWN)).status == 404


async def test_many_keepalives_go_in_one_call(any_api: Api) -> None:
    """Ended sessions are listed, and the others renewed."""
    first, second = await any_api.open(ttl="5s"), await any_api.open(ttl="60s")
    await any_api.advance(5_000)
    got = await any_api.post("/v1/sessions/keepalive", {"sessions": [second, first, UNKNOWN]})
    assert got.status == 200
    assert got.body == {
        "alive": {second: 60_000},
        "expired": [first, UNKNOWN],
        "revoked": [],
        "holds_revisions": {second: 0},
    }


async def test_a_keepalive_reports_a_grant_whose_response_was_lost(any_api: Api) -> None:
    """`holds_revision` changes with the grants of the session."""
    holder, waiter = await any_api.open(), await any_api.open()
    token = (await any_api.acquire("orders", holder)).body["token"]
    before = (await any_api.renew(waiter)).body["holds_revision"]
    queued = any_api.start(any_api.acquire("orders", waiter, wait="10s"))
    await any_api.until_queued("orders", 1)
    await any_api.post("/v1/locks/orders/release", {"session": holder, "token": token})
    granted = (await queued).body["token"]
    after = (await any_api.renew(waiter)).body["holds_revision"]
    assert after != before
    shown = (await any_api.get(f"/v1/sessions/{waiter}")).body
    assert shown["holds"] == [{"kind": "lock", "name": "orders", "token": granted}]
    assert shown["holds_revision"] == after


async def test_closing_a_session_releases_its_grants(any_api: Api) -> None:
    """The response is 204 without a body, and the lock is released."""
    session = await any_api.open()
    await any_api.acquire("orders", session)
    got = await any_api.close_session(session)
    assert (got.status, got.raw) == (204, b"")
    assert "Content-Type" not in got.headers
    assert (await any_api.get("/v1/locks/orders")).body["holders"] == []
    assert (await any_api.close_session(session)).status == 410


async def test_sessions_are_listed_in_pages(any_api: Api) -> None:
    """Sessions are in order of opening; the last page has no `next`."""
    sessions = [await any_api.open() for _ in range(5)]
    first = (await any_api.get("/v1/sessions?limit=2")).body
    assert [one["session"] for one in first["sessions"]] == sessions[:2]
    second = (await any_api.get(f"/v1/sessions?limit=3&after={first['next']}")).body
    assert [one["session"] for one in second["sessions"]] == sessions[2:]
    assert "next" not in second
    assert (await any_api.get("/v1/sessions?after=nobody")).code == "bad_request"


async def test_a_session_wants_a_sensible_ttl(any_api: Api) -> None:
    """The refusal names the field, and no session is opened."""
    ttl: object
    for ttl in ("5 parsecs", "99ms", "31d", 0.099, 2_592_001, -1, 10**40, True, None, []):
        got = await any_api.post("/v1/sessions", {"ttl": ttl})
        assert (got.status, got.code, got.body["field"]) == (400, "bad_request", "ttl"), ttl
    got = await any_api.post("/v1/sessions", {})
    assert got.body["detail"] == "ttl: is missing, and required"
    got = await any_api.post("/v1/sessions", data=b'{"ttl":1.5}')
    assert got.status == 201
    assert msgspec.json.decode(got.raw)["ttl_ms"] == 1500


async def test_a_large_session_is_read_in_pages(
    any_api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A release between two pages does not hide another grant."""
    monkeypatch.setattr(limits, "SHOWN_MAX", 2)
    session, other = await any_api.open(), await any_api.open()
    for name in "abc":
        await any_api.acquire(name, session)
    for name in "xy":
        await any_api.acquire(name, other)
        any_api.start(any_api.acquire(name, session, wait="60s"))
        await any_api.until_queued(name, 1)
    path = f"/v1/sessions/{session}"
    pages = [(await any_api.get(path)).body]
    release = {"session": session, "token": pages[0]["holds"][1]["token"]}
    assert (await any_api.post("/v1/locks/b/release", release)).status == 200
    while "next" in pages[-1]:
        pages.append((await any_api.get(f"{path}?after={pages[-1]['next']}")).body)
    names = ["".join(one["name"] for one in page["holds"] + page["waits"]) for page in pages]
    assert names == ["ab", "cx", "y"]
    assert (await any_api.get(f"{path}?after=b")).status == 400


async def test_further_holders_are_counted(any_api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SHOWN_MAX", 2)
    await any_api.call("PUT", "/v1/semaphores/s", {"limit": 3})
    for path, body in (("/v1/locks/a", {"mode": "shared"}), ("/v1/semaphores/s", {})):
        for _ in range(3):
            grant = await any_api.post(f"{path}/acquire", {"session": await any_api.open(), **body})
        view = (await any_api.get(path)).body
        assert (len(view["holders"]), view["more_holders"]) == (2, 1)
        assert view["current_token"] == grant.body["token"]


async def test_a_closed_session_holds_nothing(
    any_api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if it ends in several steps."""
    monkeypatch.setattr(limits, "STEPS_PER_ENTRY", 3)
    session = await any_api.open()
    for number in range(30):
        await any_api.acquire(f"lock-{number}", session)
    assert (await any_api.close_session(session)).status == 204
    assert (await any_api.get("/v1/locks")).body == {"locks": []}
