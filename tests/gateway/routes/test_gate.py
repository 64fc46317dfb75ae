"""The gate of a waiting room over HTTP."""

from __future__ import annotations

import asyncio
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import jwt
import pytest

from coterie.api.rooms import ConfirmPlace, JoinRoom
from coterie.app import room_page
from coterie.config.settings import ConfigError
from coterie.errors import Overloaded
from coterie.gateway.gate import keeper
from coterie.host.clock import wall_ms
from coterie.testing.local_node import LocalNode
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import Api, ApiResponse, MakeApi
from tests.polling import until

GATE = "/v1/rooms/r/gate"
SETTINGS = {"window_size": 1, "window_interval": "1m", "active_windows": 2}


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> LocalNode:
    """Return a node whose wall clock is also that of its gateways."""
    node = LocalNode(wall_ms=wall_ms() // 60_000 * 60_000)
    monkeypatch.setattr("coterie.gateway.server.wall_ms", node.wall_ms)
    return node


@pytest.fixture
async def api(make_api: MakeApi, node: LocalNode) -> Api:
    made: Api = await make_api(node)
    await made.call("PUT", "/v1/rooms/r", SETTINGS)
    return made


async def visit(api: Api, token: str = "", **headers: str) -> ApiResponse:
    """Come to the gate with a cookie, and ask for JSON."""
    fields = {"Accept": "application/json", "Cookie": f"a=b; coterie_r={token}"}
    return await api.get(GATE, headers=fields | headers)


def token_of(got: ApiResponse) -> str:
    """Return the value of the new cookie."""
    return str(got.headers["Set-Cookie"].partition(";")[0].removeprefix("coterie_r="))


async def test_a_visitor_waits_is_admitted_and_expires(api: Api) -> None:
    first, second = await visit(api), await visit(api)
    assert (first.status, second.status, second.headers["Retry-After"]) == (200, 401, "3")
    waiting = {
        "status": "waiting",
        "refresh_ms": 3_000,
        "ahead": 0,
        "eta_ms": 60_000,
        "progress": 0,
    }
    assert second.body == waiting
    await api.advance(45_000)
    assert (await visit(api, token_of(second))).body == waiting | {"eta_ms": 15_000, "progress": 74}
    await api.advance(15_000)
    assert (await visit(api, token_of(second))).status == 200
    await api.advance(60_000)
    assert (await visit(api)).status == 200
    assert (await visit(api, token_of(first))).body["status"] == "waiting"


async def test_polls_and_replays_cause_one_write_and_one_admission(api: Api) -> None:
    admission, _, third = [token_of(await visit(api)) for _ in range(3)]
    await api.advance(66_000)
    api.node.taken.clear()
    await asyncio.gather(*(visit(api, token) for token in (admission, third) * 20))
    await api.advance(54_000)
    assert {(await visit(api, third)).status for _ in range(5)} == {200}
    assert [type(command) for command in api.node.taken] == [ConfirmPlace]
    await api.advance(600_000)
    assert (await visit(api)).status == 200


async def test_a_site_verifies_admissions_with_the_key_of_the_room(api: Api) -> None:
    admission, waiting = [token_of(await visit(api)) for _ in range(2)]
    await api.call("PUT", "/v1/rooms/s", SETTINGS)
    key, other = [(await api.get(f"/v1/rooms/{room}/key")).body["key"] for room in "rs"]
    claims = jwt.decode(admission, key, ["HS256"])
    assert (claims["room"], claims["exp"]) == ("r", api.node.wall_ms() // 1000 + 120)
    for token, wrong in ((waiting, key), (admission, other)):
        with pytest.raises(jwt.InvalidSignatureError):
            jwt.decode(token, wrong, ["HS256"])
    for forged in (jwt.encode(claims, other), jwt.encode(claims, "", "none"), admission[:-2], "é"):
        assert (await visit(api, forged)).status == 401
    for odd in ({"sub": "x"}, {"sub": "9" * 19}, {"made": 2**63}, {"iat": -(2**62), "sub": "2"}):
        assert (await visit(api, jwt.encode(claims | odd | {"exp": 0}, key))).status == 401
    await api.delete("/v1/rooms/r")
    await api.call("PUT", "/v1/rooms/r", SETTINGS | {"paused": True})
    assert (await visit(api, admission)).body["status"] == "paused"


@pytest.mark.parametrize("unknown", [{"made": 1_000}, {"sub": "1000"}])
async def test_a_place_that_the_cluster_has_lost_is_replaced(
    api: Api, unknown: dict[str, Any]
) -> None:
    """A cluster that was founded again with the same keys gets cookies of its predecessor."""
    key = (await api.get("/v1/rooms/r/key")).body["key"]
    claims = jwt.decode(token_of(await visit(api)), key, ["HS256"])
    lost = jwt.encode(claims | unknown | {"exp": 0}, key)
    assert (await visit(api, lost)).status == 401  # This node may only be behind.
    await api.advance(60_000)
    assert (await visit(api, lost)).status == 200


async def test_early_visitors_learn_nothing_about_their_rank(api: Api) -> None:
    opens_at_ms = api.node.wall_ms() + 600_000
    got = await api.call("PUT", "/v1/rooms/r", SETTINGS | {"opens_at": opens_at_ms / 1000})
    assert got.body["opens_at_ms"] == opens_at_ms
    early = [await visit(api) for _ in range(20)]
    body = {
        "status": "early",
        "refresh_ms": 60_000,
        "ahead": None,
        "eta_ms": 600_000,
        "progress": None,
    }
    assert [one.body for one in early] == [body] * 20
    await api.call("PUT", "/v1/rooms/r", SETTINGS | {"paused": True})
    await api.advance(600_000)
    aheads = [(await visit(api, token_of(one))).body["ahead"] for one in early]
    assert aheads != sorted(aheads) == list(range(20))


async def test_reading_the_status_confirms_a_place(api: Api) -> None:
    """So clients of `join` and `status` keep working after a visitor has used the gate."""
    await visit(api)
    await visit(api)
    headers = {"Authorization": f"Bearer {(await api.post('/v1/rooms/r/join')).body['token']}"}
    await api.advance(66_000)
    await api.get("/v1/rooms/r/status", headers=headers)
    await api.advance(54_000)
    assert (await api.get("/v1/rooms/r/status", headers=headers)).body["status"] == "active"


async def test_joins_are_limited_per_address(make_api: MakeApi, node: LocalNode, api: Api) -> None:
    proxied = await make_api(
        node, trusted_proxies=(ip_network("127.0.0.1"),), room_joins_per_minute=1
    )

    async def status(address: str) -> Any:
        return (await visit(proxied, **{"X-Forwarded-For": address})).body["status"]

    await visit(api)
    addresses = ("1.1.1.1", "2.2.2.2, 1.1.1.1", "2001:db8::1", "2001:db8::2", "2001:db8:1::1")
    assert [await status(one) for one in addresses] == ["waiting", "limited"] * 2 + ["waiting"]
    await api.advance(60_000)
    assert await status("1.1.1.1") == "waiting"


async def test_overload_is_not_an_error(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a flood would open a proxy that lets visitors pass after an error."""
    monkeypatch.setattr(keeper, "WRITES_MAX", 2)
    api.node.refuse_with = Overloaded("busy")
    assert [(await visit(api)).body["status"] for _ in range(3)] == ["busy"] * 3
    api.node.refuse_with, api.node.is_silent = None, True
    joins = [api.start(visit(api)) for _ in range(5)]
    await until(lambda: sum(one.done() for one in joins) == 3)
    assert [type(command) for command in api.node.taken].count(JoinRoom) == 2


async def test_only_admitted_visitors_pass_without_a_leader(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    admission, waiting = [token_of(await visit(api)) for _ in range(2)]
    monkeypatch.setattr(api.node, "stale_ms", lambda: keeper.DOWN_MS)
    assert [(await visit(api, one)).status for one in (admission, waiting, "")] == [200, 503, 503]


async def test_the_page_has_nothing_of_the_request(make_api: MakeApi) -> None:
    api = await make_api(room_page="$room: $status $position $eta, $5 $other")
    await api.call("PUT", "/v1/rooms/%3Cb%3E;", SETTINGS | {"paused": True})
    headers = {
        "Origin": "https://<i>",
        "Sec-Fetch-Site": "cross-site",
        "X-Forwarded-Proto": "https",
    }
    got = await api.get("/v1/rooms/%3Cb%3E;/gate?next=//evil", headers=headers)
    assert (got.status, got.body) == (401, "&lt;b&gt;;: paused 1 , $5 $other")
    assert got.headers["Set-Cookie"].startswith("coterie_%3Cb%3E%3B=ey")
    assert got.headers["Set-Cookie"].endswith("HttpOnly; SameSite=Lax; Secure")


def test_a_missing_template_is_one_wrong_setting(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        room_page(tmp_path / "a")
    assert caught.value.problems == (f'room_page: "{tmp_path}/a": no such file or directory',)


async def test_the_proxy_needs_use_and_the_key_needs_admin(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    await root.call("PUT /v1/rooms/r", SETTINGS)
    reader, proxy = await client(root, "a", "read rooms/r"), await client(root, "b", "use rooms/r")
    assert [(await one.call(f"GET {GATE}")).status for one in (reader, proxy)] == [403, 200]
    assert [(await one.call("GET /v1/rooms/r/key")).status for one in (proxy, root)] == [403, 200]
