"""Explanations over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from tests.gateway.conftest import Api
from tests.polling import until


async def test_explain_a_wait(any_api: Api) -> None:
    """The explanation has holders, waiters ahead, the position and times."""
    ann, bob, cid = [await any_api.open("60s") for _ in range(3)]
    token = (await any_api.acquire("orders", ann, note="deploy 812")).body["token"]
    any_api.start(any_api.acquire("orders", bob, wait="30s"))
    await any_api.until_queued("orders", 1)
    any_api.start(any_api.acquire("orders", cid, wait="30s"))
    await any_api.until_queued("orders", 2)
    got = (await any_api.get(f"/v1/explain?session={cid}")).body
    (want,) = got["wants"]
    assert (want["want"], want["waits"], want["position"]) == ("/locks/orders", True, 2)
    (holder,) = want["holders"]
    assert (holder["session"], holder["token"], holder["note"]) == (ann, token, "deploy 812")
    assert [(one["session"], one["position"]) for one in want["ahead"]] == [(bob, 1)]
    assert want["granted_when"] == "all_gone"
    assert 0 < want["free_in_ms"] <= 60_000
    assert ann in want["advice"]
    assert (got["deadlock"], got["complete"]) == (None, True)


async def test_explain_an_object_without_a_wait(api: Api) -> None:
    """A free object has no blockers."""
    ann, bob = await api.open(), await api.open()
    await api.acquire("a", ann)
    got = (await api.get(f"/v1/explain?session={bob}&want=/locks/a")).body
    (want,) = got["wants"]
    assert (want["waits"], want["position"], want["wait_ends_in_ms"]) == (False, 1, None)
    assert want["holders"][0]["session"] == ann
    (own,) = (await api.get(f"/v1/explain?session={ann}&want=/locks/a")).body["wants"]
    assert (own["holds"], len(own["holders"]), want["holds"]) == (True, 1, False)
    assert f"session {ann} must release it" in own["advice"]
    for path in ("/locks/b", "/v1/locks/b/c"):
        got = (await api.get(f"/v1/explain?session={bob}&want={path}")).body
        assert got["wants"][0]["granted_when"] == "now", path


async def test_explain_objects_that_are_not_available(api: Api) -> None:
    """This covers missing and closed objects, and a paused tube with a ready job."""
    session = await api.open()

    async def ask(path: str) -> tuple[str, str]:
        (want,) = (await api.get(f"/v1/explain?session={session}&want={path}")).body["wants"]
        return want["granted_when"], want["advice"]

    for path in ("/semaphores/s", "/fifos/f", "/pools/p", "/rooms/r"):
        when, advice = await ask(path)
        assert when == "never", path
        assert f'"{path[-1]}"' in advice
    assert (await ask("/resources/r"))[0] == (await ask("/tubes/mail"))[0] == "later"
    await api.call("PUT", "/v1/semaphores/s", {"limit": 1})
    assert (await api.post("/v1/semaphores/s/acquire", {"session": session})).status == 200
    await api.call("PUT", "/v1/semaphores/s", {"limit": 0})
    assert await ask("/semaphores/s") == (
        "later",
        'semaphore "s" is closed until its limit is raised',
    )
    await api.post("/v1/tubes/mail/jobs", {"body": "x"})
    assert (await ask("/tubes/mail"))[0] == "now"
    await api.call("PUT", "/v1/tubes/mail/pause", {"for": "1h"})
    when, advice = await ask("/tubes/mail")
    assert (when, 'tube "mail" is paused' in advice) == ("later", True)


async def test_explain_a_shared_lock(api: Api) -> None:
    """The explanation is for exclusive mode, and mentions that shared mode would be granted."""
    ann, bob = await api.open(), await api.open()
    await api.post("/v1/locks/a/acquire", {"session": ann, "mode": "shared"})
    (want,) = (await api.get(f"/v1/explain?session={bob}&want=/locks/a")).body["wants"]
    assert want["granted_when"] == "all_gone"
    assert want["advice"].endswith("a shared request is granted now")


async def test_the_advice_counts_holders_and_waiters(api: Api) -> None:
    ann, *others = [await api.open() for _ in range(5)]
    asking = await api.open()

    async def advice() -> str:
        (want,) = (await api.get(f"/v1/explain?session={asking}&want=/locks/a")).body["wants"]
        return str(want["advice"]).removeprefix(f'to get lock "a": session {ann} ').split(";")[0]

    for holder, more in ((ann, ""), (others[0], "and 1 more "), (others[1], "and 2 more ")):
        await api.acquire("a", holder, mode="shared")
        assert await advice() == f"{more}must release it or end"
    for count, waiters in ((1, "1 earlier waiter"), (2, "2 earlier waiters")):
        api.start(api.acquire("a", others[1 + count], wait="30s"))
        await api.until_queued("a", count)
        assert (await advice()).endswith(f" end, and {waiters} must be served or leave")


async def test_explain_an_object_with_enough_free_units(api: Api) -> None:
    """Other holders do not matter if enough units are free."""
    ann, bob = await api.open(), await api.open()
    await api.call("PUT", "/v1/semaphores/s", {"limit": 2})
    for ticket in ("t", "u"):
        await api.post("/v1/resources/r/tickets", {"session": ann, "ticket": ticket})
    cid = await api.open()
    for who, when in ((ann, "now"), (bob, "some_gone")):
        for path, verb in (("/semaphores/s", "acquire"), ("/resources/r", "claim")):
            assert (await api.post(f"/v1{path}/{verb}", {"session": who})).status == 200
            got = (await api.get(f"/v1/explain?session={cid}&want={path}")).body
            assert got["wants"][0]["granted_when"] == when, path


async def test_explain_a_wait_without_blockers(api: Api) -> None:
    """The object is empty or missing."""
    ann = await api.open()
    api.start(api.post("/v1/tubes/mail/reserve", {"session": ann, "wait": "30s"}))

    async def waits() -> bool:
        return bool((await api.get(f"/v1/sessions/{ann}")).body["waits"])

    await until(waits)
    (want,) = (await api.get(f"/v1/explain?session={ann}")).body["wants"]
    assert (want["waits"], want["granted_when"], want["holders"]) == (True, "later", [])
    assert want["advice"].endswith("as soon as something is available")


async def test_explain_a_deadlock(api: Api) -> None:
    """Two sessions wait for each other."""
    ann, bob = await api.open(), await api.open()
    await api.acquire("a", ann)
    await api.acquire("b", bob)
    api.start(api.acquire("b", ann, wait="30s"))
    await api.until_queued("b", 1)
    api.start(api.acquire("a", bob, wait="30s"))
    await api.until_queued("a", 1)
    deadlock = (await api.get(f"/v1/explain?session={ann}")).body["deadlock"]
    assert deadlock["likely"] is True
    assert deadlock["circle"] == [
        {"session": ann, "want": "/locks/b", "blocked_by": bob},
        {"session": bob, "want": "/locks/a", "blocked_by": ann},
    ]


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("", "session"),
        ("?session=", "session"),
        ("?session=1-a&want=orders", "want"),
        ("?session=1-a&want=/locks", "want"),
        ("?session=1-a&want=/locks/", "want"),
        ("?session=1-a&want=/sessions/1-a", "want"),
        ("?session=1-a&want=/houses/a", "want"),
        (f"?session=1-a&want=/locks/{'a' * 201}", "want"),
    ],
)
async def test_invalid_parameters_are_refused(api: Api, query: str, field: str) -> None:
    """The problem names the invalid field."""
    got = await api.get(f"/v1/explain{query}")
    assert (got.status, got.body["field"]) == (400, field)


async def test_the_refusal_of_a_path_lists_those_that_are_valid(api: Api) -> None:
    ann = await api.open()
    detail = (await api.get(f"/v1/explain?session={ann}&want=x")).body["detail"]
    paths = detail.partition("use one of ")[2].split(", ")
    assert "/locks/…" in paths
    for path in paths:
        got = await api.get(f"/v1/explain?session={ann}&want={path.replace('…', 'a')}")
        assert got.status == 200, path


async def test_an_ended_session_is_refused(api: Api) -> None:
    """An ended session has another refusal than an unknown one."""
    ann = await api.open()
    await api.close_session(ann)
    gone: Any = await api.get(f"/v1/explain?session={ann}")
    never: Any = await api.get("/v1/explain?session=999999-a")
    assert (gone.code, never.code) == ("session_expired", "session_not_found")


@pytest.mark.parametrize("depth", [1, 2])
async def test_a_deadlock_through_nested_sessions(api, depth):
    outer = [await api.open(), await api.open()]
    for session, name in zip(outer, "ab", strict=True):
        await api.acquire(name, session)
    for session, name in zip(outer, "ba", strict=True):
        assert (await api.get("/v1/deadlocks")).body["deadlocks"] == []
        inner = session
        for _ in range(depth):
            inner = await api.open(meta={"host": "app-1", "outer_session": str(inner), "pid": 1})
        api.start(api.acquire(name, inner, wait="30s"))
        await api.until_queued(name, 1)
    [found] = (await api.get("/v1/deadlocks")).body["deadlocks"]
    assert (found["likely"], sorted(found["sessions"])) == (True, sorted(outer))
    assert (await api.get(f"/v1/explain?session={inner}")).body["deadlock"]["likely"]
    await api.close_session(inner)
    assert (await api.get("/v1/deadlocks")).body["deadlocks"] == []


async def test_nested_sessions_that_take_turns_are_not_a_deadlock(api):
    outer = await api.open()
    await api.acquire("build", outer)
    api.start(api.acquire("build", await api.open(), wait="30s"))
    first, second = [await api.open(meta={"outer_session": str(outer)}) for _ in range(2)]
    await api.acquire("link", first)
    api.start(api.acquire("link", second, wait="30s"))
    await api.until_queued("link", 1)
    assert (await api.get("/v1/deadlocks")).body["deadlocks"] == []
