"""Numbered holds over HTTP: polls end, and the hold keeps its position."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from coterie.machine.kernel import holds
from coterie.machine.machine import Machine
from tests.gateway.conftest import Api, ApiResponse, MakeApi, until

KINDS = {
    "lock": ("/v1/locks/x", "acquire", {}, "lock_held"),
    "several locks": ("/v1/locks", "acquire", {"locks": [{"name": "x"}]}, "lock_held"),
    "semaphore": ("/v1/semaphores/x", "acquire", {}, "semaphore_full"),
    "claim": ("/v1/resources/x", "claim", {}, "no_ticket_free"),
}


class Case(NamedTuple):
    """A session whose hold 1 has the object."""

    api: Api
    session: str
    path: str
    verb: str
    body: dict[str, Any]
    refusal: str

    async def acquire(self, hold: int | None, **more: Any) -> ApiResponse:
        body = {"session": self.session, "hold": hold, **self.body, **more}
        return await self.api.post(f"{self.path}/{self.verb}", body)

    async def release(self, hold: int | None, **more: Any) -> ApiResponse:
        body = {"session": self.session, "hold": hold, **more}
        return await self.api.post(f"{self.path}/release", body)

    async def poll(self, hold: int, wait: str = "30d") -> Any:
        """Start a request, and return its task when it waits."""
        task = self.api.start(self.acquire(hold, wait=wait))
        await until(lambda: self.polls() == 1)
        return task

    def polls(self) -> int:
        by_hold = self.api.gateway._context.polls._by_hold
        return sum(poll.timer is not None for polls in by_hold.values() for poll in polls)


async def prepare(api: Api, kind: str) -> Case:
    await api.call("PUT", "/v1/semaphores/x", {"limit": 1})
    await api.post("/v1/resources/x/tickets", {"ticket": "t"})
    made = Case(api, await api.open("1h"), *KINDS[kind])
    assert (await made.acquire(1, wait="1s")).body["hold"] == 1
    return made


@pytest.fixture(params=KINDS)
async def case(any_api: Api, request: pytest.FixtureRequest) -> Case:
    return await prepare(any_api, request.param)


async def test_further_polls_write_nothing_and_get_the_grant(case: Case) -> None:
    for hold in 2, 3:
        await case.acquire(hold, wait="30d", poll=0)
    index = case.api.node.machine.index
    waiting = await case.acquire(2, wait="30d", poll="1ms")
    assert (waiting.status, waiting.body["position"]) == (409, 1)
    polling = await case.poll(2)
    assert case.api.node.machine.index == index
    await case.release(1)
    assert ((await polling).status, case.polls()) == (200, 0)


async def test_a_hold_that_waits_is_neither_a_success_nor_a_refusal(case: Case) -> None:
    for more in {"wait": "1h", "poll": 0}, {"wait": "1h", "poll": "1ms"}, {}:
        waiting = await case.acquire(2, **more)
        assert (waiting.status, waiting.code) == (409, "still_waiting")
        assert (waiting.body["definite"], waiting.body["retryable"]) == (False, True)
    counted = case.api.gateway._context.route_metrics.values()
    assert [sum(one._statuses.get(status, 0) for one in counted) for status in (202, 409)] == [3, 0]


async def test_a_batch_does_not_continue_without_the_grant(api: Api) -> None:
    case = await prepare(api, "lock")
    await case.acquire(2, wait="1h", poll=0)
    acquire = {"call": "POST /v1/locks/x/acquire", "session": case.session, "hold": 2}
    commands = [acquire, {"call": "POST /v1/tubes/mail/jobs", "body": "x"}]
    assert (await api.post("/v1/batch", {"commands": commands, "atomic": True})).status >= 400


async def test_a_closed_connection_ends_only_the_poll(case: Case) -> None:
    (await case.poll(2)).cancel()
    await until(lambda: case.polls() == 0)
    await case.release(1)
    assert (await case.acquire(3)).code == case.refusal
    assert (await case.acquire(2)).status == 200


async def test_a_poll_gets_the_reason_for_the_end_of_the_wait(case: Case) -> None:
    polling = await case.poll(2, "100ms")
    await case.api.advance(1_000)
    assert (await polling).code == case.refusal
    assert (await case.acquire(2, wait="1s")).code == "hold_ended"
    polling = await case.poll(3)
    await case.release(3)
    assert (await polling).code == "hold_ended"
    polling = await case.poll(4)
    await case.api.close_session(case.session)
    assert (await polling).code == "session_expired"


async def test_a_node_that_stops_leaves_the_hold_in_its_queue(case: Case) -> None:
    polling = await case.poll(2)
    case.api.gateway.drain()
    refused = await polling
    assert (refused.code, refused.body["definite"]) == ("shutting_down", False)
    assert case.api.node.machine.counts().parked == 1


async def test_a_poll_survives_a_snapshot_and_missed_decisions(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = await prepare(api, "lock")
    polling = await case.poll(2)
    monkeypatch.setattr(holds, "_DECISIONS_KEPT", 0)
    api.node.machine = Machine.load(api.node.machine.dump())
    await case.release(1)
    assert (await polling).status == 200
    polling = await case.poll(3)
    await case.release(2)
    assert (await polling).status == 200


@pytest.mark.parametrize("kind", KINDS)
async def test_members_that_do_not_fit_are_named(api: Api, kind: str) -> None:
    case = await prepare(api, kind)
    assert (await case.acquire(None, wait="1s", poll="1s")).body["field"] == "poll"
    assert (await case.acquire(2, poll="soon")).body["field"] == "poll"
    assert (await case.acquire(None, wait="2h")).body["field"] == "wait"
    assert (await case.acquire(0)).body["field"] == "hold"
    assert (await case.acquire(2, ttl="1s")).body["field"] == "ttl"
    assert (await case.release(1, token=5)).body["field"] == "token"
    assert "number of the hold" in (await case.release(None)).body["detail"]


async def test_other_waits_do_not_keep_a_grant_from_its_waiter(make_api: MakeApi) -> None:
    api = await make_api(waits_max=1)
    session = (await api.post("/v1/sessions", {"ttl": 30})).body["session"]
    acquire, hold = "/v1/locks/l/acquire", {"session": session, "hold": 1, "wait": "1h"}
    await api.post(acquire, hold)
    api.start(api.post(acquire, hold | {"hold": 2}))
    await until(lambda: api.node.machine.core.parked)
    assert (await api.post(acquire, hold)).status == 200
