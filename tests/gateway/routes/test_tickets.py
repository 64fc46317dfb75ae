"""Tickets of resources over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from tests.gateway.conftest import Api, ApiResponse
from tests.polling import until
from tests.sessions import UNKNOWN

LAB = "/v1/resources/lab"


async def issue(api: Api, session: str, ticket: str, **more: Any) -> ApiResponse:
    """Issue a ticket of the resource "lab"."""
    return await api.post(f"{LAB}/tickets", {"session": session, "ticket": ticket, **more})


async def claim(api: Api, session: str, **more: Any) -> ApiResponse:
    """Claim a ticket of the resource "lab"."""
    return await api.post(f"{LAB}/claim", {"session": session, **more})


async def queued(api: Api, length: int) -> None:
    """Wait until this number of requests is in the queue."""

    async def is_so() -> bool:
        got = await api.get(f"{LAB}?consistency=stale")
        return got.status == 200 and bool(got.body["queue_length"] == length)

    await until(is_so)


async def test_issue_a_ticket_again(any_api: Api) -> None:
    """200 with the same token, until another session takes it over."""
    provider, other = await any_api.open(), await any_api.open()
    made = await issue(any_api, provider, "bench 1/a", data="x")
    assert made.status == 201
    assert made.headers["Location"] == f"{LAB}/tickets/bench%201%2Fa"
    assert made.headers["Coterie-Token"] == str(made.body["token"])
    assert made.body == {
        "name": "lab",
        "ticket": "bench 1/a",
        "token": made.body["token"],
        "session": provider,
        "created": True,
        "taken_from": None,
        "claimant": None,
    }
    again = await issue(any_api, provider, "bench 1/a", data="y")
    assert (again.status, again.body["token"]) == (200, made.body["token"])
    shown = (await any_api.get(made.headers["Location"])).body
    assert (shown["data"], shown["data_bytes"], shown["claimant"]) == ("y", 1, None)
    taken = await issue(any_api, other, "bench 1/a")
    assert (taken.status, taken.body["taken_from"]) == (200, provider)
    assert taken.body["token"] > made.body["token"]


async def test_a_claim_returns_the_data_of_the_ticket(any_api: Api) -> None:
    provider, claimant = await any_api.open(), await any_api.open()
    await issue(any_api, provider, "a", data='{"port": 7}')
    got = await claim(any_api, claimant)
    assert got.status == 200
    assert got.body == {
        "name": "lab",
        "ticket": "a",
        "token": got.body["token"],
        "session": claimant,
        "id": claimant,
        "hold": None,
        "labels": {},
        "tickets": None,
        "issuer": provider,
        "data": '{"port": 7}',
    }
    assert got.headers["Coterie-Token"] == str(got.body["token"])
    assert (await claim(any_api, claimant)).code == "no_ticket_free"
    assert (await claim(any_api, claimant, ticket="a")).code == "no_ticket_free"


async def test_data_can_be_any_json_value(any_api: Api) -> None:
    provider, claimant = await any_api.open(), await any_api.open()
    data = {"port": 7, "names": ["x", None]}
    await issue(any_api, provider, "a", data=data)
    assert (await claim(any_api, claimant)).body["data"] == data
    assert (await any_api.get(LAB)).body["tickets"][0]["data"] == data
    await issue(any_api, provider, "a", data=None)
    assert (await any_api.get(LAB)).body["tickets"][0]["data"] is None


async def test_a_claim_without_a_free_ticket_is_refused_with_the_reason(any_api: Api) -> None:
    provider, holder, other = [await any_api.open() for _ in range(3)]
    nothing = await claim(any_api, other)
    assert (nothing.status, nothing.code, nothing.body["tickets"]) == (409, "no_ticket_free", 0)
    await issue(any_api, provider, "a")
    grant = await claim(any_api, holder)
    await any_api.advance(250)
    got = await claim(any_api, other)
    assert (got.status, got.code) == (409, "no_ticket_free")
    assert (got.body["retryable"], got.body["definite"]) == (True, True)
    reason = {
        "name": "lab",
        "ticket": None,
        "tickets": 1,
        "claimed": 1,
        "holder": holder,
        "held_for_ms": 250,
        "holder_token": grant.body["token"],
        "queue_length": 0,
        "position": 1,
    }
    assert {name: got.body[name] for name in reason} == reason
    named = await claim(any_api, other, ticket="b")
    assert (named.body["ticket"], named.body["holder"]) == ("b", None)


async def test_waiting_claims_are_served_in_order(any_api: Api) -> None:
    provider, first, second = [await any_api.open() for _ in range(3)]
    one = any_api.start(claim(any_api, first, wait="30s"))
    await queued(any_api, 1)
    two = any_api.start(any_api.post(f"{LAB}/claim?wait=30s", {"session": second}))
    await queued(any_api, 2)
    await issue(any_api, provider, "a")
    got = await one
    assert (got.status, got.body["ticket"]) == (200, "a")
    assert not two.done()
    body = {"session": first, "ticket": "a", "token": got.body["token"]}
    released = await any_api.post(f"{LAB}/release", body)
    assert (released.status, released.body) == (200, {"released": True, "revoked": False})
    assert (await two).body["session"] == second


async def test_a_release_requires_the_current_token(any_api: Api) -> None:
    provider, holder, other = [await any_api.open() for _ in range(3)]
    await issue(any_api, provider, "a")
    token = (await claim(any_api, holder)).body["token"]

    async def release(session: str, ticket: str, token: int, resource: str = "lab") -> ApiResponse:
        body = {"session": session, "ticket": ticket, "token": token}
        return await any_api.post(f"/v1/resources/{resource}/release", body)

    stale = await release(holder, "a", token - 1)
    assert (stale.status, stale.code) == (409, "stale_token")
    assert stale.body["current_token"] == token
    stranger = await release(other, "a", token)
    assert (stranger.status, stranger.code) == (409, "not_holder")
    assert (await release(holder, "z", token)).code == "ticket_not_found"
    assert (await release(holder, "a", token, "attic")).code == "resource_not_found"
    assert (await release(holder, "a", token)).status == 200
    assert (await release(holder, "a", token)).code == "not_holder"


async def test_a_removed_ticket_ends_with_its_claim(any_api: Api) -> None:
    provider, claimant = await any_api.open(), await any_api.open()
    await issue(any_api, provider, "a")
    token = (await claim(any_api, claimant)).body["token"]
    path = f"{LAB}/tickets/a"
    check = f"{path}/check"
    assert (await any_api.post(check, {"token": token})).body == {
        "valid": True,
        "current_token": token,
    }
    refused = await any_api.post(f"{path}/remove", {"session": claimant})
    assert (refused.status, refused.code) == (409, "not_issuer")
    assert (refused.body["session"], refused.body["issuer"]) == (claimant, provider)
    got = await any_api.post(f"{path}/remove", {"session": provider})
    assert (got.status, got.body) == (200, {"claimant": claimant, "removed": True})
    await any_api.post(f"{LAB}/release", {"session": claimant, "ticket": "a", "token": token})
    assert (await any_api.post(check, {"token": token})).body == {
        "valid": False,
        "current_token": None,
    }
    assert (await any_api.get(f"/v1/sessions/{claimant}")).body["holds"] == []
    for gone_path, code in ((LAB, "resource_not_found"), (path, "ticket_not_found")):
        gone = await any_api.get(gone_path)
        assert (gone.status, gone.code) == (404, code)
    again = await any_api.post(f"{LAB}/tickets/a/remove", {"session": provider})
    assert (again.status, again.code) == (404, "resource_not_found")


async def test_tickets_end_with_the_session_of_their_issuer(any_api: Api) -> None:
    provider, claimant = await any_api.open(), await any_api.open()
    await issue(any_api, provider, "a")
    await issue(any_api, provider, "b")
    await claim(any_api, claimant)
    await any_api.close_session(provider)
    assert [one["claimant"] for one in (await any_api.get(LAB)).body["tickets"]] == [claimant]
    await any_api.close_session(claimant)
    assert (await any_api.get(LAB)).status == 404


async def add(api: Api, tickets: str, **more: Any) -> None:
    """Issue a permanent ticket for each letter."""
    for ticket in tickets:
        assert (await api.post(f"{LAB}/tickets", {"ticket": ticket, **more})).status == 201


async def test_only_an_administrator_changes_a_permanent_ticket(api: Api) -> None:
    await add(api, "a")
    session = await api.open()
    assert (await issue(api, session, "a")).code == "not_issuer"
    assert (await api.post(f"{LAB}/tickets/a/remove", {"session": session})).code == "not_issuer"
    assert (await api.delete(f"{LAB}/tickets/a")).status == 200
    assert (await api.get(LAB)).code == "resource_not_found"


async def test_a_claim_gets_several_tickets_by_label_or_none(api: Api) -> None:
    await add(api, "a")
    await add(api, "bcd", labels={"os": "mac", "cpu": "arm"}, data="x")
    wanted: dict[str, Any] = {"labels": {"os": "mac"}, "count": 2, "note": "build 812"}
    got = (await claim(api, await api.open(), **wanted)).body
    shared = {"issuer": "", "data": "x", "labels": {"os": "mac", "cpu": "arm"}}
    assert got["tickets"] == [
        {"ticket": "b", "token": got["token"], **shared},
        {"ticket": "c", "token": got["token"] + 1, **shared},
    ]
    refused = await claim(api, await api.open(), **wanted)
    assert refused.code == "no_ticket_free"
    assert (refused.body["matching"], refused.body["holder_note"]) == (3, "build 812")
    assert (await api.get(LAB)).body["free_count"] == 2


async def test_the_session_of_a_claim_ends_with_its_last_ticket(api: Api) -> None:
    await add(api, "ab")
    got = (await api.post(f"{LAB}/claim", {"ttl": "30s", "count": 2})).body
    for ticket, status in zip(got["tickets"], (200, 410), strict=True):
        body = {"session": got["session"], "ticket": ticket["ticket"], "token": ticket["token"]}
        assert (await api.post(f"{LAB}/release", body)).status == 200
        assert (await api.get(f"/v1/sessions/{got['id']}")).status == status


async def test_a_resumed_ticket_goes_to_the_waiter_with_priority(api: Api) -> None:
    await add(api, "a")
    assert (await api.post(f"{LAB}/tickets/a/drain")).body["drained"] is True
    api.start(claim(api, await api.open(), wait="30s"))
    await queued(api, 1)
    urgent = api.start(claim(api, await api.open(), wait="30s", priority=-1))
    await queued(api, 2)
    assert (await api.post(f"{LAB}/tickets/a/resume")).body["drained"] is False
    assert (await urgent).body["ticket"] == "a"


async def test_show_a_resource(any_api: Api) -> None:
    provider, holder, other = [await any_api.open() for _ in range(3)]
    first = (await issue(any_api, provider, "b", data={"base64": "/w=="})).body["token"]
    second = (await issue(any_api, provider, "a")).body["token"]
    token = (await claim(any_api, holder)).body["token"]
    waiting = any_api.start(claim(any_api, other, ticket="b", wait="10s"))
    await queued(any_api, 1)
    await any_api.advance(125)
    body = (await any_api.get(LAB)).body
    for ticket in body["tickets"]:
        assert ticket.pop("issued_for_ms") >= 125
    assert body == {
        "name": "lab",
        "tickets": [
            {
                "ticket": "b",
                "issuer": provider,
                "token": first,
                "data": {"base64": "/w=="},
                "data_bytes": 1,
                "claimant": holder,
                "claim_token": token,
                "held_for_ms": 125,
                "note": None,
                "labels": {},
                "drained": False,
                "orphaned": False,
                "revoked_ends_in_ms": None,
            },
            {
                "ticket": "a",
                "issuer": provider,
                "token": second,
                "data": None,
                "data_bytes": None,
                "claimant": None,
                "claim_token": None,
                "held_for_ms": None,
                "note": None,
                "labels": {},
                "drained": False,
                "orphaned": False,
                "revoked_ends_in_ms": None,
            },
        ],
        "waiters": [
            {
                "session": other,
                "ticket": "b",
                "position": 1,
                "waited_ms": 125,
                "expires_in_ms": 9_875,
                "labels": {},
                "count": 1,
                "priority": 0,
                "note": None,
            }
        ],
        "ticket_count": 2,
        "free_count": 1,
        "queue_length": 1,
    }
    waiting.cancel()


async def test_list_resources_by_prefix_in_pages(any_api: Api) -> None:
    session = await any_api.open()
    for name in ("a%2F3", "a%2F1", "b", "a%2F2"):
        body = {"session": session, "ticket": "t"}
        assert (await any_api.post(f"/v1/resources/{name}/tickets", body)).status == 201
    first = (await any_api.get("/v1/resources?prefix=a%2F&limit=2")).body
    assert [resource["name"] for resource in first["resources"]] == ["a/1", "a/2"]
    assert first["next"] == "a/2"
    second = (await any_api.get("/v1/resources?prefix=a%2F&limit=2&after=a%2F2")).body
    assert [resource["name"] for resource in second["resources"]] == ["a/3"]
    assert "next" not in second


async def test_data_of_the_maximum_length(any_api: Api) -> None:
    """In the longest form that JSON has for it; one byte more is refused."""
    provider, claimant = await any_api.open(), await any_api.open()
    assert (await issue(any_api, provider, "a", data="\x01" * 65_536)).status == 201
    assert (await claim(any_api, claimant)).body["data"] == "\x01" * 65_536
    more = await issue(any_api, provider, "b", data="x" * 65_537)
    assert (more.status, more.code) == (413, "too_large")


async def test_a_resource_is_shown_without_too_much_data(api: Api) -> None:
    """Each ticket can be requested alone."""
    provider = await api.open()
    for number in range(17):
        await issue(api, provider, f"{number:02}", data="x" * 65_536)
    tickets = (await api.get(LAB)).body["tickets"]
    assert [ticket["data"] is None for ticket in tickets] == [False] * 16 + [True]
    assert {ticket["data_bytes"] for ticket in tickets} == {65_536}
    assert (await api.get(f"{LAB}/tickets/16")).body["data"] == "x" * 65_536


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("tickets", {"ticket": "a", "labels": {"os": ""}}, "labels[...]"),
        ("tickets", {"session": "1-a"}, "ticket"),
        ("tickets", {"session": "1-a", "ticket": ""}, "ticket"),
        ("tickets", {"session": "1-a", "ticket": "x\x00"}, "ticket"),
        ("tickets", {"session": "1-a", "ticket": "a", "data": {"base64": 7}}, "data.base64"),
        ("tickets", {"session": "1-a", "ticket": "a", "data": {"base64": "x"}}, "data.base64"),
        ("claim", {}, "session"),
        ("claim", {"session": "1-a", "wait": "2h"}, "wait"),
        ("claim", {"session": "1-a", "ticket": 7}, "ticket"),
        ("claim", {"session": "1-a", "count": 17}, "count"),
        ("claim", {"session": "1-a", "ticket": "a", "count": 2}, "count"),
        ("claim", {"session": "1-a", "ticket": "a", "labels": {"os": "mac"}}, "labels"),
        ("claim", {"session": "1-a", "labels": {"os": "x\x00"}}, "labels"),
        ("claim", {"session": "1-a", "note": "x\x00"}, "note"),
        ("release", {"session": "1-a", "token": 1}, "ticket"),
        ("release", {"session": "1-a", "ticket": "a"}, "token"),
        ("tickets/a/check", {}, "token"),
    ],
)
async def test_the_invalid_field_is_reported(api: Api, path: str, body: Any, field: str) -> None:
    got = await api.post(f"{LAB}/{path}", body)
    assert (got.status, got.code, got.body["field"]) == (400, "bad_request", field)


async def test_an_ended_session_is_refused(api: Api) -> None:
    session = await api.open()
    await api.close_session(session)
    for ask in (issue(api, session, "a"), claim(api, session)):
        assert (await ask).status == 410
    for ask in (issue(api, UNKNOWN, "a"), claim(api, UNKNOWN)):
        assert (await ask).status == 404


async def test_cbor_contains_bytes_unchanged(api: Api) -> None:
    """JSON shows them as base64."""
    session = await api.open()
    body = {"session": session, "ticket": "a", "data": b"\x00\xff"}
    made = await api.post(f"{LAB}/tickets", body, as_cbor=True)
    assert (made.status, made.headers["Content-Type"]) == (201, "application/cbor")
    got = await api.post(f"{LAB}/claim", {"session": session, "hold": 1}, as_cbor=True)
    assert got.body["data"] == b"\x00\xff"
    assert (await claim(api, session, hold=1)).body["data"] == {"base64": "AP8="}
    await issue(api, session, "a", data="text")
    got = await api.post(f"{LAB}/claim", {"session": session, "hold": 1}, as_cbor=True)
    assert got.body["data"] == "text"
    body = {"session": session}
    refused = await api.post(f"{LAB}/claim", body, as_cbor=True)
    assert (refused.status, refused.headers["Content-Type"]) == (409, "application/problem+cbor")
    assert refused.code == "no_ticket_free"
