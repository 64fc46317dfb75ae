"""Each principal has a share of a node, and clients without a token have a small one."""

from __future__ import annotations

import gc
import hashlib
from collections.abc import Callable
from typing import Any

import pytest

from coterie.api.jobs import PutJob
from coterie.api.sessions import KeepAlive
from coterie.errors import ShareExceeded
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.exchange.base import Exchange
from coterie.gateway.operations import scheduler
from coterie.node.pending import ignore_reply
from tests.gateway.auth.test_access import SECRET, Caller, client
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.solo_node import SoloNode
from tests.gateway.test_server import Wire
from tests.polling import until
from tests.sessions import Session

RESERVE = "POST /v1/tubes/t/reserve"


async def tenants(make_api: MakeApi, **settings: Any) -> tuple[Api, Caller, Caller, Caller]:
    """Return an API with access control, its root, and the clients ann and bob."""
    api = await make_api(principals=Principals([SECRET], is_on=True), **settings)
    root = Caller(api, root_token(SECRET))
    return api, root, await client(root, "ann", "use *"), await client(root, "bob", "use locks")


def limits_reached(api: Api) -> list[tuple[str, str]]:
    assert not api.gateway.overloaded, "a share is not an overload of the cluster"
    return [(one.what, one.name) for one in api.node.refusals.reached()]


async def shares_of(caller: Caller, query: str = "") -> dict[tuple[str, str], tuple[int, int]]:
    shares = (await caller.call(f"GET /v1/usage{query}")).body["shares"]
    return {(one["quota"], one["principal"]): (one["used"], one["limit"]) for one in shares}


async def test_idle_workers_leave_room_for_the_waits_of_others(make_api: MakeApi) -> None:
    """The principal and the operator see why."""
    api, root, ann, bob = await tenants(make_api, waits_max=8)
    workers = await ChannelClient.open(api, headers=ann.headers)
    await workers.send(*([id, RESERVE, {"wait": "1h"}] for id in range(1, 6)))
    status, problem, _, fields = await workers.next(5)
    assert (status, problem["code"], fields) == (429, "share_exceeded", {"retry-after": "1"})
    assert problem["detail"].startswith('"ann" has 4 waiting requests at this node')
    session = Session.of((await bob.call("POST /v1/sessions", {"ttl": 30})).body["session"])
    got = await bob.call("POST /v1/locks/l/acquire", {"session": session, "wait": "1h"})
    assert got.status == 200
    assert (await shares_of(ann))["waits", "ann"] == (4, 4)
    assert (await shares_of(bob))["waits", "bob"] == (0, 2)
    assert (await bob.call("GET /v1/usage?all=true")).status == 403
    assert (await shares_of(root, "?all=true"))["waits", "ann"] == (4, 4)
    metrics = (await root.call("GET /metrics")).body
    assert 'coterie_principal_used{principal="ann",quota="waits"} 4.0' in metrics
    assert 'coterie_warning{object="ann",reason="limit_reached"} 1.0' in metrics
    assert limits_reached(api) == [("waiting requests of one principal", "ann")]
    await workers.socket.close()
    await until(lambda: not api.gateway.in_progress)


async def test_watches_are_shared(make_api: MakeApi) -> None:
    api, _, ann, bob = await tenants(make_api, watchers_max=4)
    channels = [await ChannelClient.open(api, headers=caller.headers) for caller in (ann, bob)]
    for channel, expected in zip(
        channels, (["open", "open", 429], ["open", 429, 429]), strict=True
    ):
        await channel.send(*([id, "GET /v1/watch"] for id in (1, 2, 3)))
        assert [(await channel.next(id))[0] for id in (1, 2, 3)] == expected
    assert limits_reached(api) == [("watchers of one principal", name) for name in ("ann", "bob")]


async def test_large_requests_count_in_bytes(make_api: MakeApi) -> None:
    """Also their heads, which stay in memory while they wait."""
    api, root, ann, _ = await tenants(make_api, memory_max=16 * 40_000)
    channel = await ChannelClient.open(api, headers=ann.headers)
    padded = {"traceparent": "x" * 8_000}
    await channel.send(*([id, RESERVE, {"wait": "1h"}, None, padded] for id in (1, 2, 3)))
    assert "bytes of requests" in (await channel.next(3))[1]["detail"]
    assert (await ann.call("POST /v1/tubes/u/jobs", {"body": "x" * 8_000})).status == 429
    assert (await root.call("POST /v1/tubes/u/jobs", {"body": "x" * 8_000})).status == 201
    await channel.socket.close()
    await until(lambda: not api.gateway.in_progress)
    assert (await shares_of(ann))["request-bytes", "ann"][0] == 0


async def test_a_principal_has_a_share_of_the_connections(make_api: MakeApi) -> None:
    api, _, ann, bob = await tenants(make_api, connections_max=9)
    channels = [await ChannelClient.open(api, headers=ann.headers) for _ in range(4)]
    got = await ann.call("GET /v1/whoami")
    assert (got.status, '"ann" has 4 connections' in got.body["detail"]) == (429, True)
    assert (await bob.call("GET /v1/whoami")).status == 200
    assert [(await each.call("GET /v1/whoami")).status for each in channels] == [200] * 4
    assert limits_reached(api) == [("connections of one principal", "ann")]


@pytest.mark.parametrize("token", ["", "Authorization: Bearer ct_nobody_x\r\n"])
@pytest.mark.parametrize(("path", "status"), [("/v1/sessions", 401), ("/unknown", 404)])
async def test_a_stranger_is_refused_before_its_body_is_read(
    make_api: MakeApi, token: str, path: str, status: int
) -> None:
    api, *_ = await tenants(make_api, body_timeout_ms=3_600_000)
    wire = await Wire.to(api)
    wire.send(
        f"POST {path} HTTP/1.1\r\nHost: localhost\r\n{token}Content-Length: 9\r\n\r\n".encode()
    )
    assert (await wire.until_closed()).startswith(b"HTTP/1.1 %d " % status)
    await wire.close()


async def test_unknown_tokens_wait_for_the_log_only_within_the_allowance(
    make_api: MakeApi, solo: Callable[[], SoloNode]
) -> None:
    api, root, *_ = await tenants(make_api, node=solo().node, requests_max=64)
    channel = await ChannelClient.open(api)
    items = (
        [id, "GET /v1/locks", None, None, {"authorization": f"Bearer ct_{id}_x"}]
        for id in range(1, 5)
    )
    await channel.send(*items)
    assert [(await channel.next(id))[0] for id in range(1, 5)] == [401, 401, 429, 429]
    assert limits_reached(api) == []
    assert not any(quota == "requests" for quota, _ in await shares_of(root, "?all=true"))


async def test_a_rate_does_not_keep_a_grant_from_its_waiter(make_api: MakeApi) -> None:
    """The unused grant would block the waiters of all principals."""
    _, root, ann, _ = await tenants(make_api, clock=lambda: 0.0)
    await root.call("POST /v1/fifos", {"name": "f"})
    ticket = (await ann.call("POST /v1/fifos/f/tickets")).body["ticket"]
    session = (await ann.call("POST /v1/sessions", {"ttl": 30})).body["session"]
    acquire, hold = "POST /v1/locks/l/acquire", {"session": session, "hold": 1, "wait": "1h"}
    await root.call("PUT /v1/roles/of-ann", {"rate": 1})
    for _ in range(3):
        assert (await ann.call(acquire, hold)).status == 200
        assert (await ann.call(f"POST /v1/fifos/f/tickets/{ticket}/wait")).status == 200
    assert (await ann.call(acquire, hold | {"hold": 2})).code == "rate_limited"


async def test_a_role_limits_the_rate_but_not_the_leases(make_api: MakeApi) -> None:
    """The lowest rate of a principal counts, and so does each command of a batch."""
    now = [0.0]
    api, root, _, bob = await tenants(make_api, clock=lambda: now[0])
    for role, rate in (("slow", 3), ("fast", 1_000)):
        await root.call(f"PUT /v1/roles/{role}", {"rights": ["use *"], "rate": rate})
    token = {"digest": hashlib.sha256(b"s").hexdigest(), "roles": ["fast", "slow", "reader"]}
    await root.call("PUT /v1/tokens/eve", token | {"principal": "eve"})
    eve = Caller(api, "ct_eve_s")
    session = Session.of((await eve.call("POST /v1/sessions", {"ttl": 30})).body["session"])
    grant = (await eve.call("POST /v1/locks/l/acquire", {"session": session})).body
    assert (await eve.call("GET /v1/usage")).body["rate"] == 3
    got = await eve.call("GET /v1/locks")
    assert (got.status, got.code, got.headers["Retry-After"]) == (429, "rate_limited", "1")
    assert (
        await eve.call(f"POST /v1/sessions/{session}/keepalive", {"session": session})
    ).status == 200
    release = {"session": session, "token": grant["token"]}
    assert (await eve.call("POST /v1/locks/l/release", release)).status == 200
    assert (await bob.call("GET /v1/locks")).status == 200
    now[0] = 1.0
    puts = {"commands": [{"call": "POST /v1/tubes/t/jobs", "body": "x"}] * 30}
    assert (await eve.call("POST /v1/batch", puts)).status == 200
    assert (await eve.call("GET /v1/locks")).headers["Retry-After"] == "10"
    await root.call("PUT /v1/roles/slow", {"rights": [], "rate": 40})
    assert (await eve.call("GET /v1/locks")).status == 200


async def test_slow_reads_of_a_client_that_has_left_take_no_time(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Releases do not wait for them either, even without access control."""
    monkeypatch.setattr(scheduler, "SLOW_S", -1.0)
    api = await make_api(requests_max=50)
    session = await api.open()
    token = (await api.acquire("l", session)).body["token"]
    pauses = api.gateway._context.scheduler
    pauses._slow_reads._is_scheduled = True
    await api.get("/v1/sessions")
    channel = await ChannelClient.open(api)
    await channel.send(*([id, "GET /v1/sessions"] for id in range(1, 51)))
    await until(lambda: len(pauses._slow_reads) == 50)
    got = await api.post("/v1/locks/l/release", {"session": session, "token": token})
    assert got.status == 200
    await channel.socket.close()
    await until(lambda: not api.gateway.in_progress)
    assert len(pauses._slow_reads) == 0


async def test_a_channel_keeps_no_requests_for_its_pushes(make_api: MakeApi) -> None:
    """Their header fields may be large, and would count for no principal."""
    api, _, ann, _ = await tenants(make_api)
    channel = await ChannelClient.open(api, headers=ann.headers)
    for _ in range(20):
        await channel.session()
    gc.collect()
    kept = [each for each in gc.get_objects() if issubclass(type(each), Exchange)]
    assert sum(each.client in api.gateway._channels.channels for each in kept) <= 1


async def test_writes_count_until_they_are_applied(solo: Callable[[], SoloNode]) -> None:
    """Also if their client has left. A principal's own flood does not block its keepalives."""
    alone = solo()
    node, large = alone.node, PutJob("t", bytes(500_000))
    handles = [node.submit(large, ignore_reply, principal="ann") for _ in range(15)]
    node.requests.send_new(0.0)
    for handle in handles:
        node.abandon(handle)
    with pytest.raises(ShareExceeded):
        node.submit(large, ignore_reply, principal="ann")
    node.submit(KeepAlive("1-a"), ignore_reply, principal="ann")
    node.submit(large, ignore_reply, principal="bob")
    assert node.in_progress == 15 + 2
    alone.advance(5_000)
    assert [node.quotas()[name].used for name in ("writes", "urgent-writes")] == [{}, {}]
