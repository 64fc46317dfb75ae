"""Waiting rooms over HTTP."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coterie.api.rooms import SetRoom
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, ApiResponse, MakeApi
from tests.gateway.solo_node import SoloNode

SETTINGS = {"window_size": 2, "window_interval": "20s", "active_windows": 2}
MADE = {"room": "r", "window_size": 2, "window_interval_ms": 20_000, "active_windows": 2}
MADE |= {"opens_at_ms": None, "paused": False, "gate": False, "stay_ms": None, "stay_max_ms": None}
MADE |= {"rate": {"limit": 2, "per_ms": 20_000}}


async def join(api: Api, **options: Any) -> ApiResponse:
    """Join the room, and return the response."""
    got = await api.post("/v1/rooms/r/join", **options)
    assert got.status == 201, got.body
    return got


async def status(api: Api, token: str, **options: Any) -> ApiResponse:
    """Request the status of a pass."""
    headers = {"Authorization": f"Bearer {token}", **options.pop("headers", {})}
    return await api.get("/v1/rooms/r/status", headers=headers, **options)


async def test_create_and_change_a_room(any_api: Api) -> None:
    made = await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    assert (made.status, made.body) == (201, {**MADE, "room_token": made.body["room_token"]})
    same = await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    assert (same.status, same.body) == (200, made.body)
    changed = await any_api.call("PUT", "/v1/rooms/r", {**SETTINGS, "window_size": 5})
    rate = {"limit": 5, "per_ms": 20_000}
    assert (changed.status, changed.body) == (200, {**made.body, "window_size": 5, "rate": rate})


async def test_places_are_admitted_window_by_window(any_api: Api) -> None:
    await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    places = [await join(any_api) for _ in range(4)]
    first, fourth = places[0].body, places[3].body
    assert {**first, "token": ""} == {
        "token": "",
        "room": "r",
        "position": 1,
        "status": "active",
        "ahead": 0,
        "eta_ms": 0,
    }
    assert {**fourth, "token": ""} == {
        "token": "",
        "room": "r",
        "position": 4,
        "status": "waiting",
        "ahead": 1,
        "eta_ms": 20_000,
    }
    got = await status(any_api, fourth["token"])
    assert got.status == 200
    assert got.body == {"position": 4, "status": "waiting", "ahead": 1, "eta_ms": 20_000}
    await any_api.advance(20_000)
    got = await status(any_api, fourth["token"])
    assert got.body == {"position": 4, "status": "active", "ahead": 0, "eta_ms": 0}
    await join(any_api)
    await any_api.advance(20_000)
    assert (await status(any_api, first["token"])).body["status"] == "expired"
    shown = (await any_api.get("/v1/rooms/r")).body
    assert shown == {
        **MADE,
        "room_token": shown["room_token"],
        "joined": 5,
        "waiting": 0,
        "active": 3,
        "expired": 2,
        "window_end": 6,
        "next_slide_in_ms": None,
    }
    assert (await any_api.get("/v1/rooms")).body == {"rooms": [shown]}


async def test_a_repeated_join_returns_the_same_pass(any_api: Api) -> None:
    await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    first, again = [await join(any_api, headers={"Idempotency-Key": "j"}) for _ in range(2)]
    assert first.raw == again.raw
    assert (await join(any_api)).body["position"] == 2


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({}, "pass_missing"),
        ({"Authorization": "Basic eDp5"}, "pass_invalid"),
        ({"Authorization": "Bearer"}, "pass_invalid"),
        ({"Authorization": "Bearer nonsense"}, "pass_invalid"),
        ({"Authorization": "Bearer a.b.c"}, "pass_invalid"),
    ],
)
async def test_an_invalid_pass_is_refused_with_a_challenge(
    any_api: Api, headers: dict[str, str], code: str
) -> None:
    await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    got = await any_api.get("/v1/rooms/r/status", headers=headers)
    assert (got.status, got.code) == (401, code)
    assert got.headers["WWW-Authenticate"].startswith('Bearer realm="coterie waiting room"')
    assert ('error="invalid_token"' in got.headers["WWW-Authenticate"]) == (code != "pass_missing")


async def test_a_pass_is_valid_for_one_room(any_api: Api) -> None:
    """Not for another room, and not for a later one of the same name."""
    await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    await any_api.call("PUT", "/v1/rooms/s", SETTINGS)
    token = (await join(any_api)).body["token"]
    headers = {"Authorization": f"Bearer {token}"}
    other = await any_api.get("/v1/rooms/s/status", headers=headers)
    assert (other.status, other.code) == (401, "pass_invalid")
    assert (await any_api.delete("/v1/rooms/r")).status == 204
    gone = await status(any_api, token)
    assert (gone.status, gone.code) == (404, "room_not_found")
    await any_api.call("PUT", "/v1/rooms/r", SETTINGS)
    former = await status(any_api, token)
    assert (former.status, former.code) == (401, "pass_invalid")


async def test_a_pass_is_valid_at_every_node_of_its_cluster_only(make_api: MakeApi) -> None:
    node = LocalNode()
    first, second, foreign = await make_api(node), await make_api(node), await make_api()
    for api in (first, foreign):
        await api.call("PUT", "/v1/rooms/r", SETTINGS)
    token = (await join(first)).body["token"]
    await first.post("/v1/rooms/r/key/rotate", {"revoke": True})
    assert (await status(second, token)).body["position"] == 1
    assert (await status(foreign, token)).code == "pass_invalid"


async def test_a_room_is_set_up_with_a_rate_and_a_stay(api: Api) -> None:
    async def shown(**body: Any) -> list[Any]:
        got = await api.call("PUT", "/v1/rooms/r", body)
        names = ("rate", "window_size", "window_interval_ms", "stay_ms", "stay_max_ms")
        return [got.body[name] for name in names]

    rate = {"limit": 300, "per_ms": 60_000}
    made = await shown(gate=True, rate={"limit": 300, "per": "1m"})
    assert made == [rate, 5, 1_000, 1_800_000, 7_200_000]
    assert await shown(stay="1d") == [rate, 5, 1_000, 86_400_000, 345_600_000]
    assert (await shown(stay=None, stay_max="10m"))[3:] == [600_000, 600_000]
    assert (await shown(window_size=7))[:3] == [{"limit": 7, "per_ms": 1_000}, 7, 1_000]
    assert (await shown(rate={"per": "7m"}))[:3] == [{"limit": 7, "per_ms": 420_000}, 1, 60_000]
    refused = await api.call("PUT", "/v1/rooms/r", {"stay": "11m"})
    assert refused.body["detail"] == "stay_max: 10m is shorter than stay (11m); change one of them"


async def test_the_room_of_session_queue_has_no_gate(api: Api) -> None:
    api.node.carry_out(SetRoom("r", 1, 1_000, 1, check_every_ms=3_000))
    got = await api.call("PUT", "/v1/rooms/r", {"gate": True})
    assert (got.status, got.body["field"]) == (400, "gate")


async def test_places_survive_a_restart(make_api: MakeApi, solo: Callable[[], SoloNode]) -> None:
    node = solo()
    api = await make_api(node.node)
    await api.call("PUT", "/v1/rooms/r", SETTINGS)
    token = (await join(api)).body["token"]
    node.close()
    again = await make_api(solo().node)
    assert (await status(again, token)).body["position"] == 1
    assert (await join(again)).body["position"] == 2


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({}, "rate"),
        ({"gate": True, "paused": True}, "rate"),
        ({"rate": {"per": "1m"}}, "rate.limit"),
        ({"rate": {"limit": 1, "per": "0s"}}, "rate.per"),
        ({**SETTINGS, "rate": {"limit": 1}}, "rate"),
        ({**SETTINGS, "stay": "8d"}, "stay"),
        ({**SETTINGS, "stay": "2m", "stay_max": "1m"}, "stay_max"),
        ({**SETTINGS, "window_size": 0}, "window_size"),
        ({**SETTINGS, "window_size": 10**10}, "window_size"),
        ({**SETTINGS, "window_interval": "10ms"}, "window_interval"),
        ({**SETTINGS, "window_interval": "2y"}, "window_interval"),
        ({**SETTINGS, "window_interval": None}, "window_interval"),
        ({**SETTINGS, "active_windows": 0}, "active_windows"),
        ({**SETTINGS, "more": 0}, "more"),
    ],
)
async def test_the_field_of_invalid_settings_is_reported(api: Api, body: Any, field: str) -> None:
    got = await api.call("PUT", "/v1/rooms/r", body)
    assert (got.status, got.body["field"]) == (400, field)


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/rooms/none"),
        ("GET", "/v1/rooms/none/status"),
        ("POST", "/v1/rooms/none/join"),
        ("DELETE", "/v1/rooms/none"),
    ],
)
async def test_an_unknown_room_is_404(api: Api, method: str, path: str) -> None:
    got = await api.call(method, path)
    assert (got.status, got.code, got.body["name"]) == (404, "room_not_found", "none")


async def test_cbor(api: Api) -> None:
    made = await api.call("PUT", "/v1/rooms/r", SETTINGS, as_cbor=True)
    assert made.headers["Content-Type"] == "application/cbor"
    taken = await join(api, headers={"Accept": "application/cbor"})
    assert (taken.headers["Content-Type"], taken.body["position"]) == ("application/cbor", 1)
    got = await status(api, "x", headers={"Accept": "application/cbor"})
    assert (got.headers["Content-Type"], got.code) == ("application/problem+cbor", "pass_invalid")
