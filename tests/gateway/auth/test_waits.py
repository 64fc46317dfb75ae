"""Waits end when their client loses its token or a right."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from typing import Any

import pytest

from coterie.api.access import DeleteToken, SetRole, SetToken
from coterie.api.batch import Batch
from coterie.api.contract import OPERATIONS
from coterie.api.jobs import PutJob
from coterie.api.locks import ReleaseLock
from coterie.gateway.auth import waits
from coterie.gateway.auth.waits import WaitChecker
from coterie.gateway.credentials.principals import Principal, Principals, root_token
from coterie.testing.local_node import LocalNode
from tests.gateway.auth.test_access import SECRET, Caller, client, guarded
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.solo_node import SoloNode
from tests.polling import until
from tests.sessions import Session

WAIT = {"wait": "1h"}
RESERVE = "POST /v1/tubes/t/reserve"
DIGEST = hashlib.sha256(b"secret").hexdigest()


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waits, "_IDLE_S", 0.001)


async def session_of(caller: Caller) -> dict[str, str]:
    return {
        "session": Session.of(
            (await caller.call("POST /v1/sessions", {"ttl": "30s"})).body["session"]
        )
    }


async def blocked_calls(api: Api, root: Caller, ann: Caller) -> dict[str, tuple[str, Any]]:
    """Return a request of `ann` that has to wait, for each operation."""
    ours, theirs = await session_of(ann), await session_of(root)
    await root.call("PUT /v1/semaphores/x", {"limit": 1})
    await root.call("POST /v1/fifos", {"name": "x"})
    for pool, tasks in (("x", []), ("held", [{"id": "a"}])):
        await root.call(f"PUT /v1/pools/{pool}/tasks", {"tasks": tasks})
    await root.call("POST /v1/resources/x/tickets", theirs | {"ticket": "a"})
    for call in ("locks/x/acquire", "semaphores/x/acquire", "resources/x/claim", "pools/held/work"):
        assert (await root.call(f"POST /v1/{call}", theirs)).status == 200
    tickets = [(await each.call("POST /v1/fifos/x/tickets")).body["ticket"] for each in (root, ann)]
    names = {"name": "x", "tube": "x", "fifo": "x", "pool": "x", "ticket": tickets[1]} | theirs
    bodies: dict[str, tuple[dict[str, str], Any]] = {
        "POST /v1/locks/{name}/acquire": ({}, ours),
        "POST /v1/locks/acquire": ({}, ours | {"locks": [{"name": "x"}]}),
        "POST /v1/semaphores/{name}/acquire": ({}, ours),
        "POST /v1/resources/{name}/claim": ({}, ours),
        "POST /v1/fifos/{fifo}/tickets/{ticket}/wait": ({}, {}),
        "POST /v1/tubes/{tube}/reserve": ({}, {}),
        "POST /v1/reserve": ({}, {"tubes": ["x"]}),
        "POST /v1/pools/{pool}/work": ({}, ours),
        "POST /v1/locks/{name}/revoke": ({}, {}),
        "POST /v1/semaphores/{name}/revoke": ({}, {}),
        "POST /v1/resources/{name}/revoke": ({}, {}),
        "POST /v1/pools/{name}/revoke": ({"name": "held"}, {}),
        "POST /v1/sessions/{session}/revoke": ({}, {}),
    }
    return {
        call: (call.format_map(names | other), body | WAIT)
        for call, (other, body) in bodies.items()
    }


@pytest.mark.parametrize("is_channel", [False, True])
@pytest.mark.parametrize(
    ("change", "status"), [(DeleteToken("ann"), 401), (SetRole("of-ann", ("read *",)), 403)]
)
async def test_every_wait_ends(
    make_api: MakeApi, is_channel: bool, change: Any, status: int
) -> None:
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "admin *")
    calls = await blocked_calls(api, root, ann)
    assert calls.keys() == {
        one.call for one in OPERATIONS if one.command and "wait_ms" in one.command.__struct_fields__
    }
    started = []
    for call in calls.values():
        caller = await ChannelClient.open(api, headers=ann.headers) if is_channel else ann
        started.append(api.start(caller.call(*call)))
        await until(lambda: api.node.parked == len(started) or started[-1].done())
        assert not started[-1].done(), (call, started[-1].result())
    api.node.carry_out(change)
    for name, got in zip(calls, await asyncio.gather(*started), strict=True):
        is_withdrawn = status == 401 and not name.endswith("/revoke")
        assert got.body["code"] == "withdrawn" if is_withdrawn else got.status == status, name
    assert (api.node.parked, api.node.machine.core.parked, api.gateway.in_progress) == (0, 0, 0)


async def test_a_wait_stays_while_its_rights_suffice(make_api: MakeApi) -> None:
    api, root = await guarded(make_api)
    ann, bob = (
        await client(root, "ann", "use jobs", "use locks"),
        await client(root, "bob", "use jobs"),
    )
    stays, ends = (api.start(caller.call(RESERVE, WAIT)) for caller in (ann, bob))
    await until(lambda: api.node.parked == 2)
    api.node.carry_out(Batch((SetRole("of-ann", ("use jobs/t",)), DeleteToken("bob"))))
    assert (await ends).code == "withdrawn"
    await root.call("POST /v1/tubes/t/jobs", {"body": "x"})
    assert len((await stays).body["jobs"]) == 1


async def test_a_wait_ends_when_its_token_expires(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No log entry is written then. The clock of this machine, which is decades ahead, does not count."""
    now_ms = 0
    api, _ = await guarded(make_api)
    monkeypatch.setattr(api.node, "wall_ms", lambda: now_ms)
    started = []
    for ttl_ms in (1_000, 2_000):
        api.node.carry_out(SetToken(f"t{ttl_ms}", DIGEST, "ann", ("admin",), ttl_ms))
        started.append(api.start(Caller(api, f"ct_t{ttl_ms}_secret").call(RESERVE, WAIT)))
    await until(lambda: api.node.parked == 2)
    for now_ms, waiting in zip((1_000, 2_000), started, strict=True):
        assert (await waiting).code == "withdrawn"
        assert api.node.parked == (now_ms == 1_000)


@pytest.mark.parametrize("key", [{}, {"Idempotency-Key": "k"}])
async def test_a_grant_after_the_deletion_is_undone(
    make_api: MakeApi, solo: Callable[[], SoloNode], key: dict[str, str]
) -> None:
    """Both are in one log entry. A repeat does not get the grant either, even with a new token."""
    node = solo().node
    api = await make_api(node, principals=Principals([SECRET], is_on=True))
    root = Caller(api, root_token(SECRET))
    ann = await client(root, "ann", "use jobs", "use locks")
    ours, theirs = await session_of(ann), await session_of(root)
    token = (await root.call("POST /v1/locks/l/acquire", theirs)).body["token"]
    calls = [
        (RESERVE, WAIT, key),
        ("POST /v1/locks/l/acquire", ours | WAIT, dict.fromkeys(key, "other")),
    ]
    started = [api.start(ann.call(call, body, **head)) for call, body, head in calls]
    await until(lambda: node.parked == 2)
    release = ReleaseLock(str(theirs["session"]), "l", token)
    node.issue(Batch((DeleteToken("ann"), PutJob("t", b"x"), release)))
    assert [(await each).status for each in started] == [409, 409]
    await until(lambda: not node.in_progress)
    assert (len(node.machine.locks), node.machine.counts().jobs_reserved) == (0, 0)
    if key:
        await client(root, "ann", "use jobs", "use locks")
        for call, body, head in calls:
            assert (await ann.call(call, body, **head)).code == "grant_ended"


async def test_a_grant_stays_if_another_request_receives_it(make_api: MakeApi) -> None:
    """Two tokens of one principal share a wait by their Idempotency-Key, and one is deleted."""
    api, _ = await guarded(make_api)
    started = []
    for id in ("old", "new"):
        api.node.carry_out(SetToken(id, DIGEST, "ann", ("admin",)))
        call = Caller(api, f"ct_{id}_secret").call(RESERVE, WAIT, **{"Idempotency-Key": "k"})
        started.append(api.start(call))
    await until(lambda: api.node.parked == 2)
    api.node.carry_out(Batch((DeleteToken("old"), PutJob("t", b"x"))))
    assert [(await each).status for each in started] == [409, 200]
    await until(lambda: not api.node.in_progress)
    assert api.node.machine.counts().jobs_reserved == 1


@pytest.mark.parametrize("is_granted", [False, True])
async def test_a_hold_outlasts_the_access_token_of_a_poll(
    make_api: MakeApi, is_granted: bool
) -> None:
    """Its client has a new token, with which it may have received the grant already."""
    api, root = await guarded(make_api)
    for id in ("old", "new"):
        api.node.carry_out(SetToken(id, DIGEST, "ann", ("admin",)))
    old, new = Caller(api, "ct_old_secret"), Caller(api, "ct_new_secret")
    acquire, theirs = "POST /v1/locks/l/acquire", await session_of(root)
    token = (await root.call(acquire, theirs)).body["token"]
    hold = await session_of(old) | WAIT | {"hold": 1}
    poll = api.start(old.call(acquire, hold))
    await until(lambda: api.node.machine.core.parked == 1)
    releases = [ReleaseLock(str(theirs["session"]), "l", token)] if is_granted else []
    api.node.carry_out(Batch((DeleteToken("old"), *releases)))
    assert (await poll).code == "withdrawn"
    polled = await new.call(acquire, hold | {"poll": 0})
    assert polled.body.get("code") == (None if is_granted else "still_waiting")


async def test_one_pass_covers_many_changes() -> None:
    node, principal, checked = LocalNode(), Principal("ann", ()), []
    checker = WaitChecker(node, Principals())
    checks = [lambda at=at: checked.append(at) or principal for at in range(1_000)]
    for check in checks:
        checker.add(check, principal)
    for passes in (1, 2):
        for number in range(100):
            node.carry_out(SetToken(str(number), DIGEST, "other", ()))
        await until(lambda passes=passes: len(checked) >= passes * len(checks))
    assert sorted(checked) == sorted(2 * [*range(len(checks))])


async def test_the_names_of_a_wait_count_as_bytes(make_api: MakeApi) -> None:
    """The request is small, but its names need much memory until it ends."""
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "use jobs")

    async def used() -> list[int]:
        shares = (await ann.call("GET /v1/usage")).body["shares"]
        return [one["used"] for one in shares if one["quota"] == "request-bytes"]

    tubes = [str(number) for number in range(100)]
    waiting = api.start(ann.call("POST /v1/reserve", WAIT | {"tubes": tubes}))
    await until(lambda: api.node.parked == 1)
    assert await used() == [12_800]
    api.node.carry_out(PutJob("7", b"x"))
    await waiting
    assert await used() == [0]
