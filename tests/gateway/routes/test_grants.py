"""One rule makes any client safe: stop when a renewal fails, or when the TTL has passed.

The tests use HTTP, the channel and batches, and every kind of grant.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias

import msgspec
import pytest

from coterie.api.primitives import PRIMITIVES
from coterie.api.revocations import RevokeStatus
from coterie.api.rooms import RoomJoined, RoomSet
from coterie.api.schema.base import Outcome
from coterie.api.sessions import SessionOpened
from coterie.api.tasks import TasksFinished, TasksReleased
from coterie.machine.machine import Machine
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api
from tests.polling import until

Body: TypeAlias = dict[str, Any]
NOT_GRANTS = (TasksFinished, TasksReleased, RevokeStatus, RoomSet, RoomJoined, SessionOpened)
"""Their tokens are those of refusals or other clients, or identify a room. An opening is never repeated."""
Send: TypeAlias = Callable[[str, Body, str | None], Awaitable[tuple[int, Body]]]


@pytest.fixture(params=["http", "channel", "batch"])
async def send(request: pytest.FixtureRequest, api: Api) -> Send:
    """Return a function that posts a body with a key, and returns status and body."""
    channel = await ChannelClient.open(api)

    async def post(path: str, body: Body, key: str | None) -> tuple[int, Body]:
        headers = {"Idempotency-Key": key} if key else {}
        if request.param == "batch":
            # The second command makes the cluster store the outcome of the batch.
            other = {"call": "PUT /v1/semaphores/other", "limit": 1}
            commands = [{"call": f"POST {path}", **body}, other]
            got = await api.post("/v1/batch", {"commands": commands}, headers=headers)
            if got.status != 200:
                return got.status, got.body
            return got.body["answers"][0]["status"], got.body["answers"][0]["body"]
        if request.param == "channel":
            got = await channel.call(f"POST {path}", body, key)
        else:
            got = await api.post(path, body, headers=headers)
        return got.status, got.body

    return post


@dataclass(frozen=True)
class Kind:
    """Requests for the object "x" of a primitive, which has room for one holder."""

    acquire: str
    release: str
    fields: Body
    has_session: bool = True

    def request(self, session: str) -> tuple[str, Body]:
        return self.acquire, {
            "session": session,
            **self.fields,
        } if self.has_session else self.fields

    def token(self, granted: Body) -> int:
        listed = granted.get("locks") or granted.get("jobs") or granted.get("tasks") or [granted]
        return int(listed[0]["token"])

    def releasing(self, session: str, token: int) -> tuple[str, Body]:
        if not self.has_session:
            return self.release, {"token": token}
        if "pools" in self.release:
            return self.release, {"session": session, "tasks": [{"id": "t", "token": token}]}
        ticket = {"ticket": "t"} if "resources" in self.release else {}
        return self.release, {"session": session, "token": token, **ticket}


KINDS = {
    "lock": Kind("/v1/locks/x/acquire", "/v1/locks/x/release", {}),
    "locks": Kind("/v1/locks/acquire", "/v1/locks/x/release", {"locks": [{"name": "x"}]}),
    "semaphore": Kind("/v1/semaphores/x/acquire", "/v1/semaphores/x/release", {}),
    "ticket": Kind("/v1/resources/x/claim", "/v1/resources/x/release", {}),
    "task": Kind("/v1/pools/x/work", "/v1/pools/x/release", {}),
    "jobs": Kind("/v1/tubes/x/reserve", "/v1/jobs/1/release", {}, has_session=False),
    "job": Kind("/v1/jobs/1/reserve", "/v1/jobs/1/release", {}, has_session=False),
    "turn": Kind("{turn}/wait", "{turn}/done", {}, has_session=False),
}


async def prepare(api: Api, name: str) -> Kind:
    """Create the objects, and return the requests for one of them."""
    await api.call("PUT", "/v1/semaphores/x", {"limit": 1})
    await api.post("/v1/resources/x/tickets", {"session": await api.open("1h"), "ticket": "t"})
    await api.call("PUT", "/v1/pools/x/tasks", {"tasks": [{"id": "t"}]})
    await api.post("/v1/tubes/x/jobs", {"body": "b", "ttr": "10s"})
    if name != "turn":
        return KINDS[name]
    await api.post("/v1/fifos", {"name": "x"})
    turn = f"/v1/fifos/x/tickets/{(await api.post('/v1/fifos/x/tickets', {})).body['ticket']}"
    return Kind(f"{turn}/wait", f"{turn}/done", {}, has_session=False)


async def is_free(api: Api, kind: Kind) -> bool:
    """Return whether another client can get the object; it then has it."""
    if "fifos" in kind.acquire:
        return bool((await api.get(kind.acquire.removesuffix("/wait"))).body["state"] == "notified")
    got = await api.post(*kind.request(await api.open("1h")))
    return got.status == 200 and got.body.get("jobs") != [] and got.body.get("tasks") != []


# Grants with their own TTL.


@pytest.mark.parametrize("name", ["lock", "semaphore", "ticket"])
async def test_an_acquire_with_a_ttl_needs_no_session(api: Api, send: Send, name: str) -> None:
    kind = await prepare(api, name)
    status, grant = await send(kind.acquire, {"ttl": "10s"}, None)
    assert status == 200
    await api.advance(9_000)
    assert (await send(kind.acquire, {"ttl": "10s"}, None))[0] == 409
    keepalive, own = f"/v1/sessions/{grant['id']}/keepalive", {"session": grant["session"]}
    assert (await send(keepalive, own | {"ttl": "1h"}, "longer"))[1]["expires_in_ms"] == 3_600_000
    assert len((await api.get("/v1/sessions")).body["sessions"]) == 2  # With the issuer.
    assert (await send(*kind.releasing(grant["session"], grant["token"]), "release"))[0] == 200
    assert (await send(keepalive, own, "again"))[0] == 410
    assert await is_free(api, kind)


@pytest.mark.parametrize("name", ["lock", "semaphore", "ticket"])
@pytest.mark.parametrize(
    ("body", "detail"),
    [
        ({}, 'session: is missing; send the secret of a session, or a ttl such as "30s"'),
        ({"session": "1-a", "ttl": "5s"}, "ttl: cannot be used together with session"),
        ({"ttl": 0}, "ttl: "),
    ],
)
async def test_an_acquire_needs_a_session_or_a_ttl(
    api: Api, name: str, body: Body, detail: str
) -> None:
    got = await api.post(KINDS[name].acquire, body)
    assert got.status == 400
    assert got.body["detail"].startswith(detail)


async def test_an_atomic_batch_cannot_open_a_temporary_session(api: Api) -> None:
    commands = [{"call": "acquireLock", "name": "x", "ttl": "5s"}]
    got = await api.post("/v1/batch", {"commands": commands, "atomic": True})
    assert (got.status, got.body["field"]) == (400, "commands[0].ttl")


async def test_the_channel_of_an_acquire_with_a_ttl_gets_the_pushes(api: Api) -> None:
    channel = await ChannelClient.open(api)
    await channel.call("POST /v1/locks/x/acquire", {"ttl": "10s"})
    await api.post("/v1/locks/x/revoke", {})
    assert [name for name, _ in await channel.pushes()] == ["revoked"]


# Renewals.


@pytest.mark.parametrize("call", ["one", "many", "work"])
async def test_a_repeated_renewal_renews_the_session(api: Api, send: Send, call: str) -> None:
    await prepare(api, "task")
    session = await api.open("10s")
    requests: dict[str, tuple[str, Body]] = {
        "one": (f"/v1/sessions/{session}/keepalive", {"session": session}),
        "many": ("/v1/sessions/keepalive", {"sessions": [session]}),
        "work": ("/v1/pools/x/work", {"session": session}),
    }
    for _ in range(3):
        assert (await send(*requests[call], call))[0] < 300
        await api.advance(6_000)
        assert (await api.get(f"/v1/sessions/{session}")).body["expires_in_ms"] == 4_000
    await api.close_session(session)
    status, body = await send(*requests[call], call)
    assert body["expired"] == [session] if call == "many" else status in {409, 410}


async def test_a_repeated_touch_extends_the_reservation(api: Api, send: Send) -> None:
    kind = await prepare(api, "jobs")
    body = {"token": kind.token((await api.post(kind.acquire, {})).body)}
    for _ in range(3):
        assert (await send("/v1/jobs/1/touch", body, "k"))[0] == 200
        await api.advance(6_000)
    assert not await is_free(api, kind)
    await api.advance(4_000)
    assert (await send("/v1/jobs/1/touch", body, "k"))[1]["code"] == "not_reserved"


# Repeats.


def test_every_response_with_a_token_is_checked_before_it_is_repeated() -> None:
    """A new primitive fails here until its outcomes declare their grants and remaining times."""
    refreshers = Machine().refreshers
    operations = [one for module in PRIMITIVES for one in module.OPERATIONS]
    for operation in operations:
        command, outcome = operation.command, operation.response
        if command is None or command.renews:
            continue
        assert outcome is not None
        assert issubclass(outcome, Outcome)
        schema = msgspec.json.encode(msgspec.json.schema(outcome))
        has_grants = b"fencing token of the grant" in schema and outcome not in NOT_GRANTS
        assert has_grants == (outcome.granted is not Outcome.granted), outcome
        assert has_grants == (outcome in refreshers), outcome
        remaining = {field for field in outcome.__struct_fields__ if field.endswith("_in_ms")}
        assert remaining == set(outcome.countdowns), outcome


@pytest.mark.parametrize("name", sorted(KINDS.keys() - {"task"}))
async def test_a_grant_is_repeated_only_until_it_ends(api: Api, send: Send, name: str) -> None:
    kind, session = await prepare(api, name), await api.open()
    first = await send(*kind.request(session), "k")
    assert await send(*kind.request(session), "k") == first
    token = kind.token(first[1])
    assert (await api.post(*kind.releasing(session, token))).status == 200
    status, body = await send(*kind.request(session), "k")
    assert (status, body["code"], body["token"]) == (409, "grant_ended", token)


async def test_a_repeat_has_the_remaining_times(api: Api, send: Send) -> None:
    kind = await prepare(api, "jobs")
    await send(kind.acquire, {}, "reserve")
    pause = partial(api.call, "PUT", "/v1/tubes/x/pause", headers={"Idempotency-Key": "pause"})
    await pause({"for": "1m"})
    await api.advance(7_000)
    assert (await send(kind.acquire, {}, "reserve"))[1]["jobs"][0]["ttr_ms"] == 3_000
    assert (await pause({"for": "1m"})).body["resumes_in_ms"] == 53_000
    await api.advance(3_000)
    assert (await send(kind.acquire, {}, "reserve"))[1]["code"] == "grant_ended"


# Cancels.


async def cancel(api: Api, path: str, body: Body, key: str | None) -> None:
    """Send a request and its cancel in one message, so that the cancel arrives before the outcome."""
    channel = await ChannelClient.open(api)
    await channel.send([1, f"POST {path}", body, key], [1, "cancel"])
    assert (await channel.next(1))[0] == 499
    await until(lambda: api.node.in_progress == 0)


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("name", KINDS)
async def test_a_cancel_undoes_the_grant(
    api: Api, name: str, in_batch: bool, key: str | None
) -> None:
    kind = await prepare(api, name)
    path, body = kind.request(await api.open())
    if in_batch:
        path, body = "/v1/batch", {"commands": [{"call": f"POST {path}", **body}]}
    await cancel(api, path, body, key)
    job = (await api.get("/v1/jobs/1")).body
    assert (job["state"], job["attempts"], job["failures"]) == ("ready", 0, 0)
    assert await is_free(api, kind)


@pytest.mark.parametrize("key", ["first", "other"])
@pytest.mark.parametrize("name", KINDS)
async def test_a_cancel_leaves_a_grant_that_another_request_has_received(
    api: Api, name: str, key: str
) -> None:
    kind = await prepare(api, name)
    request = kind.request(await api.open())
    await api.post(*request, headers={"Idempotency-Key": "first"})
    await cancel(api, *request, key)
    assert not await is_free(api, kind)


async def test_a_cancelled_upgrade_does_not_release_the_lock(api: Api) -> None:
    session = await api.open()
    await api.acquire("x", session, mode="shared")
    await cancel(api, *KINDS["lock"].request(session), None)
    assert not await is_free(api, KINDS["lock"])


# Sessions that end in steps.


async def test_the_end_of_a_large_session_is_pushed_before_its_first_release(api: Api) -> None:
    channel = await ChannelClient.open(api)
    session = await channel.session()
    for number in range(251):
        await api.acquire(f"x{number}", session)
    await channel.pushes()
    await api.close_session(session)
    assert [name for name, _ in await channel.pushes()] == ["closed"]
