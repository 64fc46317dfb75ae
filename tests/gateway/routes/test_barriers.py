"""Barriers over HTTP."""

from __future__ import annotations

import asyncio

from tests.gateway.conftest import Api
from tests.polling import until

GATE = "/v1/barriers/gate"


async def test_a_round_begins_and_ends_together(any_api: Api) -> None:
    """Both sessions wait for each other."""
    first, second = await any_api.open(), await any_api.open()

    async def is_waiting() -> bool:
        got = await any_api.get(f"{GATE}?consistency=stale")
        return got.status == 200 and len(got.body["waiters"]) == 1

    wanted = {"session": first, "size": 2, "wait": "30s"}
    entering = asyncio.create_task(any_api.post(f"{GATE}/enter", wanted))
    await until(is_waiting)
    entered = await any_api.post(f"{GATE}/enter", {"session": second, "size": 2})
    assert (entered.status, entered.body["size"]) == (200, 2)
    assert entered.headers["Coterie-Token"] == str(entered.body["token"])
    token = (await entering).body["token"]
    assert token < entered.body["token"]
    left = await any_api.post(f"{GATE}/leave", {"session": first, "token": token})
    assert (left.status, left.body) == (200, {"remaining": 1})
    left = await any_api.post(
        f"{GATE}/leave", {"session": second, "token": entered.body["token"], "wait": "5s"}
    )
    assert left.body == {"remaining": 0}
    assert (await any_api.get(GATE)).code == "barrier_not_found"
    assert (await any_api.get("/v1/barriers")).body == {"barriers": []}


async def test_refusals(any_api: Api) -> None:
    """Too few sessions, and another size."""
    first, second = await any_api.open(), await any_api.open()
    got = await any_api.post(f"{GATE}/enter", {"session": first, "size": 3})
    assert (got.status, got.code) == (409, "barrier_incomplete")
    assert (got.body["present"], got.body["inside"], got.body["retryable"]) == (0, 0, True)
    await any_api.post(f"{GATE}/enter", {"session": first, "size": 1})
    got = await any_api.post(f"{GATE}/enter", {"session": second, "size": 2})
    assert (got.status, got.code, got.body["current_size"]) == (409, "barrier_size_differs", 1)
    got = await any_api.post(f"{GATE}/leave", {"session": second, "token": 1})
    assert (got.status, got.code) == (409, "not_holder")
    got = await any_api.post(f"{GATE}/enter", {"session": second, "size": 0})
    assert (got.status, got.body["field"]) == (400, "size")
