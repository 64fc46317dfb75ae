"""Revocations: a grant is taken away without two holders, for every kind of grant."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.tickets import LockResource, UnlockResource
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, ApiResponse
from tests.gateway.routes.test_grants import Kind, is_free, prepare
from tests.polling import until

PARTS = {"lock": "", "semaphore": "", "ticket": "t", "task": "t"}


@dataclass
class Holding:
    """A session with a TTL of 10 s that holds the object "x"."""

    api: Api
    name: str
    kind: Kind
    session: str
    token: int

    async def revoke(self, **body: Any) -> ApiResponse:
        return await self.api.post(self.kind.acquire.rpartition("/")[0] + "/revoke", body)

    async def renew(self) -> ApiResponse:
        return await self.api.renew(self.session)

    async def release(self) -> ApiResponse:
        return await self.api.post(*self.kind.releasing(self.session, self.token))

    async def waiting(self, **body: Any) -> asyncio.Task[ApiResponse]:
        """Start a revocation that waits."""
        task = asyncio.create_task(self.revoke(wait="1m", **body))
        await until(lambda: self.api.node.parked == 1)
        return task


async def hold(api: Api, name: str) -> Holding:
    kind, session = await prepare(api, name), await api.open("10s")
    return Holding(
        api, name, kind, session, kind.token((await api.post(*kind.request(session))).body)
    )


@pytest.fixture(params=PARTS)
async def held(request: pytest.FixtureRequest, api: Api) -> Holding:
    return await hold(api, request.param)


async def test_a_revoked_grant_stays_until_it_is_released(api: Api, held: Holding) -> None:
    await api.advance(4_000)
    holders = [{"session": held.session, "token": held.token}]
    status = (await held.revoke(reason="deploy")).body
    assert status == {"ended": False, "ends_within_ms": 6_000, "holders": holders}
    assert not await is_free(api, held.kind)
    refused = await held.renew()
    grant = {"kind": held.name, "name": "x", "token": held.token, "reason": "deploy"}
    assert (refused.status, refused.body["code"]) == (409, "revoked")
    assert refused.body["grants"] == [
        grant | {"part": PARTS[held.name], "force": False, "hold": -held.token}
    ]
    shown = (await api.get(f"/v1/sessions/{held.session}")).body
    assert (shown["revoked"], shown["expires_in_ms"]) == (refused.body["grants"], 6_000)
    waiting = await held.waiting()
    assert (await held.release()).status == 200
    assert (await waiting).body == {"ended": True, "ends_within_ms": 0, "holders": holders}
    assert (await held.renew()).body["expires_in_ms"] == 10_000


async def test_no_request_renews_the_session_of_a_revoked_grant(api: Api, held: Holding) -> None:
    other, session = await api.open(), await api.open("10s")
    await held.release()
    await api.post(*held.kind.request(session))
    waiting = await held.waiting()
    await api.advance(9_999)
    many = (await api.post("/v1/sessions/keepalive", {"sessions": [session, other]})).body
    assert (many["expired"], many["revoked"], [*many["alive"]]) == ([session], [session], [other])
    for refused in (
        await api.renew(session),
        await api.post("/v1/pools/x/work", {"session": session}),
    ):
        assert refused.body["code"] == "revoked"
    assert not waiting.done()
    await api.advance(1)
    assert (await waiting).body["ended"]
    assert await is_free(api, held.kind)


async def test_after_force_renewals_fail_until_the_holder_has_released(
    api: Api, held: Holding
) -> None:
    waiting = await held.waiting()
    assert (await held.revoke(force=True, wait="1m")).body["ended"]
    assert (await waiting).body["ended"]
    assert await is_free(api, held.kind)
    for _ in range(2):
        assert [grant["force"] for grant in (await held.renew()).body["grants"]] == [True]
    await held.release()
    assert (await held.renew()).status == 200
    assert not await is_free(api, held.kind)


async def test_a_wait_that_is_over_reports_the_remaining_time(api: Api, held: Holding) -> None:
    waiting = asyncio.create_task(held.revoke(wait="3s"))
    await until(lambda: api.node.parked == 1)
    await api.advance(3_000)
    status = (await waiting).body
    assert (status["ended"], status["ends_within_ms"]) == (False, 7_000)


async def test_a_token_protects_the_next_holder(api: Api, held: Holding) -> None:
    await held.release()
    nothing = {"ended": True, "ends_within_ms": 0, "holders": []}
    assert (await held.revoke(token=held.token)).body == nothing
    await api.post(*held.kind.request(held.session))
    assert (await held.revoke(token=held.token, force=True)).body["code"] == "stale_token"
    assert (await held.renew()).status == 200


async def test_only_the_release_of_the_revoked_grant_counts(api: Api, held: Holding) -> None:
    token = (await api.acquire("other", held.session)).body["token"]
    await held.revoke()
    for wrong in (held.token, token):
        await api.post("/v1/locks/other/release", {"session": held.session, "token": wrong})
    await api.post(*held.kind.releasing(await api.open(), held.token))
    assert (await held.renew()).status == 409


async def test_the_holder_gets_a_push_with_the_reason(api: Api, held: Holding) -> None:
    channel = await ChannelClient.open(api)
    await channel.call(f"POST /v1/sessions/{held.session}/keepalive", {"session": held.session})
    await held.revoke(reason="deploy")
    [(name, data)] = await channel.pushes()
    assert (name, data["token"], data["reason"]) == ("revoked", held.token, "deploy")


async def test_work_renews_a_session_that_names_its_revoked_grant(api: Api, held: Holding) -> None:
    await held.revoke()
    await api.advance(9_000)
    body = {"session": held.session, "limit": 0, "revoked": [-held.token]}
    assert (await api.post("/v1/pools/x/work", body)).status == 200
    await api.advance(1_000)
    assert await is_free(api, held.kind)
    assert (await api.get(f"/v1/sessions/{held.session}")).body["expires_in_ms"] == 9_000


async def test_a_revoked_session_is_never_renewed(api: Api, held: Holding) -> None:
    path = f"/v1/sessions/{held.session}"
    waiting = asyncio.create_task(api.post(f"{path}/revoke", {"reason": "old", "wait": "1m"}))
    await until(lambda: api.node.parked == 1)
    assert not await is_free(api, held.kind)
    await held.release()
    [grant] = (await held.renew()).body["grants"]
    assert (grant["kind"], grant["name"], grant["reason"]) == ("session", held.session, "old")
    await api.post("/v1/locks/x/release", {"session": held.session, "token": grant["token"]})
    assert (await held.renew()).status == 409
    assert not waiting.done()
    await api.close_session(held.session)
    assert (await waiting).body["ended"]


@pytest.mark.parametrize("size", [0, 251])
async def test_force_closes_a_session(api: Api, size: int) -> None:
    held = await hold(api, "lock")
    for number in range(size):
        await api.acquire(f"x{number}", held.session)
    forced = await api.post(f"/v1/sessions/{held.session}/revoke", {"force": True, "wait": "1m"})
    assert forced.body["ended"]
    assert await is_free(api, held.kind)
    assert (await held.renew()).status == 410


async def test_all_readers_of_a_lock_are_revoked(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    sessions = [await api.open(ttl) for ttl in ("10s", "30s", "20s")]
    for session in sessions:
        await api.acquire("x", session, mode="shared")
    with monkeypatch.context() as patch:
        patch.setattr(limits, "REVOKED_GRANTS_MAX", 2)
        assert (await api.post("/v1/locks/x/revoke")).body["code"] == "too_many_grants"
    status = (await api.post("/v1/locks/x/revoke")).body
    assert ([one["session"] for one in status["holders"]], status["ends_within_ms"]) == (
        sessions,
        30_000,
    )
    waiting = asyncio.create_task(api.post("/v1/locks/x/revoke", {"wait": "1m"}))
    await until(lambda: api.node.parked == 1)
    await api.advance(20_000)
    assert api.node.parked == 1
    await api.advance(10_000)
    assert (await waiting).body["ended"]


async def test_some_units_are_not_the_whole_grant(api: Api) -> None:
    await api.call("PUT", "/v1/semaphores/x", {"limit": 2})
    body = {"session": await api.open()}
    token = (await api.post("/v1/semaphores/x/acquire", body | {"units": 2})).body["token"]
    await api.post("/v1/semaphores/x/revoke")
    for status in (409, 200):
        await api.post("/v1/semaphores/x/release", body | {"token": token, "units": 1})
        assert (await api.renew(body["session"])).status == status


@pytest.mark.parametrize("how", ["finish", "leave", "removed"])
async def test_every_end_of_a_task_counts(api: Api, how: str) -> None:
    held = await hold(api, "task")
    assert (await held.revoke(task="other", token=held.token)).body["holders"] == []
    await held.revoke(task="t")
    path, body = held.kind.releasing(held.session, held.token)
    if how == "removed":
        await api.delete("/v1/pools/x")
    assert (await held.renew()).status == 409
    if how == "leave":
        del body["tasks"]
    await api.post(path if how == "removed" else f"/v1/pools/x/{how}", body)
    assert (await held.renew()).status == 200


@pytest.mark.parametrize("is_issued_again", [False, True])
@pytest.mark.parametrize("how", ["revoked", "closed"])
async def test_a_claim_outlasts_its_ticket(api: Api, how: str, is_issued_again: bool) -> None:
    held = await hold(api, "ticket")
    issuer = (await api.get("/v1/resources/x/tickets/t")).body["issuer"]
    if how == "closed":
        await api.post(f"/v1/sessions/{issuer}/revoke", {"force": True})
    else:
        await api.delete("/v1/resources/x/tickets/t")
    if is_issued_again:
        second = await api.open()
        await api.post("/v1/resources/x/tickets", {"session": second, "ticket": "t"})
    assert not await is_free(api, held.kind)
    assert [grant["token"] for grant in (await held.renew()).body["grants"]] == [held.token]
    assert (await held.release()).status == 200
    assert (await held.renew()).status == 200
    if is_issued_again:
        assert (await api.get("/v1/resources/x")).body["free_count"] == 1
        # It does not return to the session that revoked it.
        await api.close_session(second)
    assert (await api.get("/v1/resources/x")).status == 404


async def test_another_claim_of_a_session_does_not_get_the_ticket_that_it_holds(api: Api) -> None:
    held = await hold(api, "ticket")
    body = {"session": held.session, "ticket": "t"}
    assert (await api.post("/v1/resources/x/claim", body)).body["code"] == "no_ticket_free"


async def test_the_history_shows_force(api: Api) -> None:
    await (await hold(api, "lock")).revoke(force=True)
    assert [one["end"] for one in (await api.get("/v1/locks/x/history")).body["grants"]] == [
        "revoked"
    ]


@pytest.mark.parametrize(
    ("first_wait", "waits_again"), [("0s", False), ("1m", False), ("1m", True)]
)
async def test_a_repeated_revocation_is_about_the_same_grant(
    api: Api, held: Holding, first_wait: str, waits_again: bool
) -> None:
    """Its first request waits until its connection is lost."""
    request = f"POST {held.kind.acquire.rpartition('/')[0]}/revoke", {"wait": first_wait}, "k"
    lost, channel = await ChannelClient.open(api), await ChannelClient.open(api)
    await lost.send([1, *request])
    await until(lambda: api.node.machine.sessions.get(held.session).revoked)
    await lost.socket.close()
    await until(lambda: not api.node.parked)
    if waits_again:
        await channel.send([1, *request])
        await until(lambda: api.node.parked)
    await held.release()
    assert not waits_again or (await channel.next(1))[1]["ended"]
    await api.post(*held.kind.request(held.session))
    holders = [{"session": held.session, "token": held.token}]
    assert (await channel.call(*request)).body == {
        "ended": True,
        "ends_within_ms": 0,
        "holders": holders,
    }
    assert (await held.renew()).status == 200


async def test_a_revoked_session_neither_keeps_nor_gets_jobs(api: Api) -> None:
    await prepare(api, "jobs")
    await api.post("/v1/tubes/x/jobs", {"body": "second"})
    body = {"session": await api.open()}
    [job] = (await api.post("/v1/tubes/x/reserve", body)).body["jobs"]
    await api.post(f"/v1/sessions/{body['session']}/revoke")
    assert (await api.post("/v1/jobs/1/touch", {"token": job["token"]})).code == "revoked"
    for path in ("/v1/tubes/x/reserve", "/v1/jobs/2/reserve"):
        assert (await api.post(path, body)).code == "revoked"
    assert (await api.post("/v1/jobs/1/delete", {"token": job["token"]})).status == 200


@pytest.mark.parametrize("force", [False, True])
async def test_a_lock_of_ticketd_can_be_revoked(api: Api, force: bool) -> None:
    session = await api.open()
    api.node.carry_out(LockResource(session, "x"))
    assert (await api.post("/v1/resources/x/revoke", {"force": force})).body["ended"] == force
    assert (await api.renew(session)).status == 409
    api.node.carry_out(UnlockResource(session, "x"))
    assert (await api.renew(session)).status == 200
