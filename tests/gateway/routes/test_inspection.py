"""Reads for people who look for a problem: search, order by queue, history, deadlocks."""

from __future__ import annotations

import hashlib
import random
from typing import Any
from urllib.parse import quote, urlencode

import pytest

from coterie.api.locks import AcquireLock, AcquireLocks
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.operations import paging
from coterie.machine import explain
from coterie.machine.primitives.locks import history, queries
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi
from tests.machine.snapshots import reloaded

START_MS = 1_772_334_000_000  # 2026-03-01T03:00:00Z


@pytest.fixture
async def api(make_api: MakeApi) -> Api:
    return await make_api(LocalNode(wall_ms=START_MS))


async def _want(api: Api, session: str, *names: str) -> None:
    """Acquire locks or join their queues, without waiting for the grant."""
    command = (
        AcquireLock(str(session), names[0], wait_ms=60_000)
        if len(names) == 1
        else AcquireLocks(
            str(session), tuple((name, False) for name in sorted(names)), wait_ms=60_000
        )
    )
    api.node.submit(command, lambda _: None, timeout_ms=3_600_000)
    await api.renew(session)


async def _hold(api: Api, session: str, name: str, ms: int) -> None:
    token = (await api.acquire(name, session)).body["token"]
    await api.advance(ms)
    await api.post(f"/v1/locks/{name}/release", {"session": session, "token": token})


async def _pages(api: Api, path: str, **query: Any) -> list[Any]:
    pages = []
    while True:
        got = await api.get(f"{path}?{urlencode(query, quote_via=quote)}")
        assert got.status == 200, got.body
        pages.append(got.body)
        if "next" not in got.body:
            return pages
        query["after"] = got.body["next"]


async def _names(api: Api, kind: str, **query: Any) -> list[str]:
    return [row["name"] for page in await _pages(api, f"/v1/{kind}", **query) for row in page[kind]]


def _reload(api: Api) -> None:
    api.node.machine = reloaded(api.node.machine)


async def test_longest_queue_first(api: Api, rng: random.Random) -> None:
    names = ["a", "a1", "a2", "b", "b1", "3:c", "z" * 200, *"defg"]
    sessions = [await api.open("1h") for _ in range(12)]
    for step in range(6):
        for _ in range(8):
            await _want(api, rng.choice(sessions), *rng.sample(names, rng.choice((1, 2))))
        await api.close_session(sessions.pop())
        if step == 3:
            _reload(api)
        locks = (await api.get("/v1/locks")).body["locks"]
        locks.sort(key=lambda lock: -lock["queue_length"])
        for prefix in ("", "a", "b"):
            expected = [lock["name"] for lock in locks if lock["name"].startswith(prefix)]
            assert await _names(api, "locks", order="queue", prefix=prefix, limit=1) == expected
    assert locks[0]["queue_length"] > 2


async def test_search_by_name_or_client(api: Api) -> None:
    holder, waiter = await api.open(name="Billing"), await api.open(name="w", meta={"host": "zeus"})
    await _want(api, holder, "Orders", "stock")
    await _want(api, waiter, "stock")
    assert await _names(api, "locks", search="oRDer") == ["Orders"]
    assert await _names(api, "locks", search="bill", order="queue") == ["stock", "Orders"]
    assert await _names(api, "locks", search="zeus") == ["stock"]
    assert await _names(api, "locks", search=waiter) == ["stock"]
    assert await _names(api, "sessions", search="ZEUS") == ["w"]
    assert await _names(api, "sessions", ids=f"{waiter},ff-gone,{waiter}") == ["w"]
    assert await _names(api, "sessions", ids=f"{waiter},{holder}", limit=1) == ["Billing", "w"]


async def test_search_in_other_primitives(api: Api) -> None:
    for name, client in (("a1x", "zeus"), ("b1x", "hera"), ("c1x", "zeus")):
        body = {"session": await api.open(name=client)}
        await api.call("PUT", f"/v1/semaphores/{name}", {"limit": 1})
        await api.post(f"/v1/semaphores/{name}/acquire", body)
        await api.post(f"/v1/resources/{name}/tickets", body | {"ticket": "t"})
        await api.post(f"/v1/resources/{name}/claim", body)
    for kind in ("semaphores", "resources"):
        assert await _names(api, kind, search="zeus", limit=1) == ["a1x", "c1x"]
        assert await _names(api, kind, search="X", prefix="b") == ["b1x"]


async def test_a_search_does_limited_work_for_each_page(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paging, "STEPS_MAX", 10)
    await _want(api, await api.open(), *(f"n{number:02}" for number in range(35)))
    pages = await _pages(api, "/v1/locks", search="n30", order="queue")
    assert [len(page["locks"]) for page in pages] == [0, 0, 0, 1]


async def test_entries_and_advice(api: Api) -> None:
    sessions = [await api.open() for _ in range(5)]
    tokens = [(await api.acquire("a", one, mode="shared")).body["token"] for one in sessions[:3]]
    for session in sessions[3:]:
        await _want(api, session, "a")
    lock = (await api.get("/v1/locks/a?entries=1&explain=true")).body
    assert (len(lock["holders"]), lock["more_holders"], lock["queue_length"]) == (1, 2, 2)
    assert lock["current_token"] == tokens[-1]
    [want] = (await api.get(f"/v1/explain?session={sessions[3]}")).body["wants"]
    assert [waiter["advice"] for waiter in lock["waiters"]] == [want["advice"]]
    await _want(api, sessions[0], "b", "c")
    session = (await api.get(f"/v1/sessions/{sessions[0]}?entries=1")).body
    assert (len(session["holds"]), session["more_holds"]) == (1, 2)


async def test_the_history_shows_the_holders_of_a_lock(api: Api) -> None:
    first = await api.open("1h", name="first")
    await _hold(api, first, "a", 600_000)
    await api.acquire("a", await api.open("5m", name="second"), note="report")
    api.node.pass_without_leader(60_000)
    await api.advance(300_000)
    await _want(api, first, "a", "ab")
    await api.close_session(first)
    await api.acquire("a", await api.open(name="third"))
    pages = await _pages(api, "/v1/locks/a/history", limit=2)
    assert [(one["session_name"], one["end"]) for page in pages for one in page["grants"]] == [
        ("third", None),
        ("first", "closed"),
        ("second", "expired"),
        ("first", "released"),
    ]
    at = "2026-03-01T03:12Z"
    [grant] = (await api.get(f"/v1/locks/a/history?since={at}&until={at}")).body["grants"]
    assert grant["note"] == "report"
    assert (grant["granted_at_ms"], grant["ended_at_ms"]) == (
        START_MS + 600_000,
        START_MS + 960_000,
    )
    assert len((await api.get("/v1/lock-history")).body["grants"]) == 5

    await api.advance(5_000)
    await api.open()
    _reload(api)
    body = (await api.get("/v1/locks/a/history")).body
    assert [one["granted_at_ms"] for one in body["grants"]] == [START_MS + 960_000]
    assert {one["since_ms"] for one in body["complete"]} == {START_MS + 965_000}


async def test_a_busy_lock_does_not_displace_long_grants(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "GRANTS_KEPT_MAX", 3)
    api = await make_api(LocalNode(wall_ms=START_MS))
    session = await api.open()
    await _hold(api, session, "nightly", 1_000)
    for _ in range(5):
        await _hold(api, session, "busy", 10)
    body = (await api.get("/v1/lock-history")).body
    assert [one["name"] for one in body["grants"]] == ["busy", "busy", "busy", "nightly"]
    assert [one["since_ms"] for one in body["complete"]] == [START_MS + 1_030, 0, 0]


async def test_the_history_limits_current_grants(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "_CURRENT_MAX", 2)
    await _want(api, await api.open(), "a", "b1", "b2")
    assert (await api.get("/v1/lock-history")).body["more_held"]
    assert "more_held" not in (await api.get("/v1/lock-history?prefix=b")).body


async def test_deadlocks_are_found_beside_a_long_queue(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(150):
        await _want(api, await api.open(), "popular")
    assert (await api.get("/v1/deadlocks")).body == {"deadlocks": [], "complete": True}
    rings = [[await api.open() for _ in range(size)] for size in (2, 3)]
    for ring in rings:
        for shift in (0, 1):
            for at, session in enumerate(ring):
                await _want(api, session, str(ring[at - shift]))
    body = (await api.get("/v1/deadlocks")).body
    assert [set(one["sessions"]) for one in body["deadlocks"]] == list(map(set, rings))
    assert body["complete"]
    monkeypatch.setattr(explain, "STEPS_MAX", 10)
    assert not (await api.get("/v1/deadlocks")).body["complete"]


async def test_rights(make_api: MakeApi) -> None:
    """A client that may read some locks learns nothing about other locks, or about sessions."""
    api = await make_api(principals=Principals([b"secret"], is_on=True))
    api.session.headers["Authorization"] = f"Bearer {root_token(b'secret')}"
    holder, waiter = await api.open(name="hidden"), await api.open()
    for name in ("ours", "theirs"):
        await _hold(api, holder, name, 0)
        await _want(api, holder, name)
        await _want(api, waiter, name)
    await api.call("PUT", "/v1/roles/team", {"rights": ["read locks/our"]})
    token = {"principal": "p", "roles": ["team"], "digest": hashlib.sha256(b"s").hexdigest()}
    await api.call("PUT", "/v1/tokens/t", token)
    api.session.headers["Authorization"] = "Bearer ct_t_s"
    for path in ("locks?order=queue&explain=true", "lock-history", "locks/ours/history"):
        text = (await api.get(f"/v1/{path}")).raw.decode()
        assert [word for word in ("ours", "theirs", "hidden", "advice") if word in text] == ["ours"]
    assert await _names(api, "locks", search="hidden") == []
    for path in (
        "locks/theirs/history",
        "deadlocks",
        f"sessions?ids={holder}",
        "sessions?search=h",
    ):
        assert (await api.get(f"/v1/{path}")).code == "forbidden"


@pytest.mark.parametrize(
    "query", ["?order=x", "?after=a&order=queue", "?entries=0", "/a/history?since=03:12"]
)
async def test_errors_name_the_parameter(api: Api, query: str) -> None:
    got = await api.get(f"/v1/locks{query}")
    assert got.status == 400
    assert got.body["detail"].startswith(query.partition("?")[2].partition("=")[0])


async def test_the_oldest_job_need_not_be_the_first(api: Api) -> None:
    await api.post("/v1/tubes/mail/jobs", {"body": "old", "priority": 9})
    await api.advance(5_000)
    await api.post("/v1/tubes/mail/jobs", {"body": "new", "priority": -1})
    assert (await api.get("/v1/tubes/mail")).body["oldest_ready_ms"] == 5_000
