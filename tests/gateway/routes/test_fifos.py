"""FIFO queues over HTTP."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from coterie.api.fifos import ticket_id
from coterie.gateway.operations.session_secrets import redact
from tests.gateway.conftest import Api, ApiResponse
from tests.polling import until

MADE = {
    "fifo": "q",
    "wait_timeout_ms": 21_600_000,
    "accept_timeout_ms": 60_000,
    "done_timeout_ms": 1_200_000,
    "unused_destroy_timeout_ms": 2_592_000_000,
    "allow_overrides": False,
}


async def make(api: Api, **more: Any) -> ApiResponse:
    """Create the queue of these tests."""
    return await api.post("/v1/fifos", {"name": "q", **more})


async def take(api: Api, body: Any = None, **options: Any) -> str:
    """Take a ticket, and return it."""
    got = await api.post("/v1/fifos/q/tickets", body, **options)
    assert got.status == 201, got.body
    return str(got.body["ticket"])


async def wait(api: Api, ticket: str, body: Any = None, **options: Any) -> ApiResponse:
    """Wait for the turn of a ticket."""
    return await api.post(f"/v1/fifos/q/tickets/{ticket}/wait", body, **options)


async def done(api: Api, ticket: str, body: Any = None) -> ApiResponse:
    """End the turn of a ticket."""
    return await api.post(f"/v1/fifos/q/tickets/{ticket}/done", body)


async def until_waiting(api: Api, ticket: str, count: int) -> None:
    """Wait until this number of requests waits for a ticket."""

    async def is_so() -> bool:
        got = await api.get(f"/v1/fifos/q/tickets/{ticket}?consistency=stale")
        return bool(got.body["waiters"] == count)

    await until(is_so)


async def test_create_a_queue_with_default_timeouts(any_api: Api) -> None:
    """A repeat returns 200, and other settings are refused."""
    made = await make(any_api)
    assert (made.status, made.body) == (201, MADE)
    assert made.headers["Location"] == "/v1/fifos/q"
    again = await make(any_api, wait_timeout="6h", done_timeout=1_200)
    assert (again.status, again.body) == (200, MADE)
    other = await make(any_api, done_timeout="10m")
    assert (other.status, other.code) == (409, "fifo_exists")
    assert other.body["done_timeout_ms"] == 1_200_000


async def test_the_id_in_the_list_does_not_give_the_turn(any_api: Api) -> None:
    await make(any_api)
    ticket = await take(any_api)
    token = (await wait(any_api, ticket)).body["token"]
    id = (await any_api.get("/v1/fifos/q")).body["tickets"][0]["ticket"]
    path = f"/v1/fifos/q/tickets/{id}"
    assert redact(f"/v1/fifos/q/tickets/{ticket}") == path
    assert redact(f"/v1/%66ifos//tickets/{ticket}") == path.replace("/q/", "//")
    for refused in (
        await wait(any_api, id),
        await done(any_api, id, {"token": token}),
        await any_api.post(f"{path}/extend"),
        await any_api.delete(path),
    ):
        assert refused.status == 409
        assert refused.code == "not_your_ticket"
        assert ticket not in str(refused.body)
    assert (await any_api.get(path)).body["ticket"] == id
    assert (await wait(any_api, ticket)).body["token"] == token
    assert (await any_api.delete(f"{path}?force=true")).status == 204
    assert (await done(any_api, ticket)).code == "ticket_not_found"


async def test_a_queue_without_a_name_gets_a_random_one(any_api: Api) -> None:
    key = {"Idempotency-Key": "make"}
    first, again = [await any_api.post("/v1/fifos", {}, headers=key) for _ in range(2)]
    other = await any_api.post("/v1/fifos")
    assert first.status == again.status == other.status == 201
    assert first.body == again.body
    assert len({first.body["fifo"], other.body["fifo"]}) == 2


async def test_tickets_have_their_turns_in_order(any_api: Api) -> None:
    await make(any_api)
    first = await any_api.post("/v1/fifos/q/tickets")
    assert first.status == 201
    assert first.body == {
        "fifo": "q",
        "ticket": first.body["ticket"],
        "state": "notified",
        "position": 1,
        "ahead": 0,
        "eta_ms": 0,
        "eta_samples": 0,
    }
    one, two = first.body["ticket"], await take(any_api, {})
    assert first.headers["Location"] == f"/v1/fifos/q/tickets/{one}"
    turn = await wait(any_api, one)
    assert (turn.status, turn.body["state"]) == (200, "accepted")
    assert turn.headers["Coterie-Token"] == str(turn.body["token"])
    assert (await wait(any_api, one, {"wait": "5s"})).body == turn.body
    waiting = [any_api.start(wait(any_api, two, {"wait": "30s"})) for _ in range(2)]
    await until_waiting(any_api, two, 2)
    assert (await done(any_api, one, {"token": turn.body["token"]})).body == {"done": True}
    both = [await one for one in waiting]
    assert [got.status for got in both] == [200, 200]
    assert both[0].body == both[1].body
    assert both[0].body["token"] > turn.body["token"]
    assert (await done(any_api, two)).body == {"done": True}


async def test_a_wait_that_times_out_returns_the_position(any_api: Api) -> None:
    """And an estimate, once turns have ended."""
    await make(any_api)
    tickets = [await take(any_api) for _ in range(4)]
    await wait(any_api, tickets[0])
    got = await wait(any_api, tickets[1])
    assert (got.status, got.code, got.body["retryable"]) == (409, "not_your_turn", True)
    assert (got.body["position"], got.body["ahead"], got.body["eta_ms"]) == (2, 1, None)
    await any_api.advance(1_000)
    await done(any_api, tickets[0])
    await wait(any_api, tickets[1])
    late = any_api.start(wait(any_api, tickets[3], {"wait": "250ms"}))
    await until_waiting(any_api, tickets[3], 1)
    await any_api.advance(250)
    got = await late
    assert (got.status, got.body["position"], got.body["ahead"]) == (409, 3, 2)
    assert (got.body["eta_ms"], got.body["eta_samples"]) == (1_750, 1)


async def test_the_accept_and_done_timeouts(any_api: Api) -> None:
    await make(any_api, accept_timeout="1s", done_timeout="2s")
    one, two, three = [await take(any_api) for _ in range(3)]
    waiting = any_api.start(wait(any_api, two, {"wait": "30s"}))
    await until_waiting(any_api, two, 1)
    await any_api.advance(1_000)
    assert (await waiting).status == 200
    assert (await wait(any_api, one)).code == "ticket_not_found"
    await any_api.advance(2_000)
    assert (await done(any_api, two)).code == "ticket_not_found"
    got = await any_api.get(f"/v1/fifos/q/tickets/{three}")
    assert (got.body["state"], got.body["ends_in_ms"]) == ("notified", 1_000)


async def test_a_disconnected_client_does_not_accept_its_turn(any_api: Api) -> None:
    await make(any_api)
    one, two = await take(any_api), await take(any_api)
    await wait(any_api, one)
    gone = any_api.start(wait(any_api, two, {"wait": "30s"}))
    await until_waiting(any_api, two, 1)
    gone.cancel()
    await until_waiting(any_api, two, 0)
    await done(any_api, one)
    assert (await any_api.get(f"/v1/fifos/q/tickets/{two}")).body["state"] == "notified"


async def test_done_requires_an_accepted_turn_and_its_token(any_api: Api) -> None:
    await make(any_api)
    one = await take(any_api)
    got = await done(any_api, one)
    assert (got.status, got.code, got.body["state"]) == (409, "not_accepted", "notified")
    token = (await wait(any_api, one)).body["token"]
    got = await done(any_api, one, {"token": token - 1})
    assert (got.status, got.code, got.body["current_token"]) == (409, "stale_token", token)
    assert (await done(any_api, one, {"token": token})).status == 200
    got = await done(any_api, one, {"token": token})
    assert (got.status, got.code) == (404, "ticket_not_found")


async def test_give_up_a_ticket(any_api: Api) -> None:
    """Requests that wait for it are refused, and the next ticket moves up."""
    await make(any_api)
    one, two, three = [await take(any_api) for _ in range(3)]
    waiting = any_api.start(wait(any_api, two, {"wait": "30s"}))
    await until_waiting(any_api, two, 1)
    assert (await any_api.delete(f"/v1/fifos/q/tickets/{two}")).status == 204
    assert (await waiting).code == "ticket_not_found"
    assert (await any_api.delete(f"/v1/fifos/q/tickets/{one}")).status == 204
    assert (await any_api.delete(f"/v1/fifos/q/tickets/{one}")).status == 404
    assert (await wait(any_api, three)).status == 200


async def test_overrides_require_a_queue_that_allows_them(any_api: Api) -> None:
    await make(any_api)
    got = await any_api.post("/v1/fifos/q/tickets", {"done_timeout": "1s"})
    assert (got.status, got.code) == (409, "overrides_not_allowed")
    await any_api.post("/v1/fifos", {"name": "p", "allow_overrides": True})
    got = await any_api.post("/v1/fifos/p/tickets", {"accept_timeout": 0})
    ticket = got.body["ticket"]
    got = await any_api.get(f"/v1/fifos/p/tickets/{ticket}")
    assert got.body["ends_in_ms"] is None
    assert (await wait(any_api, ticket)).code == "ticket_not_found"


async def test_show_a_queue_with_pages_of_its_tickets(any_api: Api) -> None:
    await make(any_api)
    tickets = [await take(any_api) for _ in range(3)]
    token = (await wait(any_api, tickets[0])).body["token"]
    await any_api.advance(125)
    page = (await any_api.get("/v1/fifos/q?limit=2")).body
    rest = (await any_api.get(f"/v1/fifos/q?limit=2&after={page['next']}")).body
    ids = [ticket_id(ticket) for ticket in tickets]
    assert [one["ticket"] for one in (*page["tickets"], *rest["tickets"])] == ids
    assert "next" not in rest
    assert rest["tickets"][0]["position"] == 3
    assert page["tickets"][0] == {
        "fifo": "q",
        "ticket": ids[0],
        "state": "accepted",
        "position": 1,
        "ahead": 0,
        "eta_ms": 0,
        "eta_samples": 0,
        "waiters": 0,
        "age_ms": 125,
        "in_state_for_ms": 125,
        "ends_in_ms": 1_200_000 - 125,
        "token": token,
    }
    del page["tickets"], page["next"]
    hold_times = {"count": 0, "mean_ms": None, "p90_ms": None}
    more = {"length": 3, "hold_times": hold_times, "destroyed_in_ms": None}
    assert page == {**MADE, **more}
    listed = (await any_api.get("/v1/fifos?prefix=q")).body
    assert listed == {"fifos": [page]}


async def test_delete_an_empty_queue_or_use_force(any_api: Api) -> None:
    await make(any_api)
    _one, two = await take(any_api), await take(any_api)
    got = await any_api.delete("/v1/fifos/q")
    assert (got.status, got.code, got.body["tickets"]) == (409, "fifo_in_use", 2)
    waiting = any_api.start(wait(any_api, two, {"wait": "30s"}))
    await until_waiting(any_api, two, 1)
    assert (await any_api.delete("/v1/fifos/q?force=true")).status == 204
    assert (await waiting).code == "fifo_not_found"
    assert (await any_api.delete("/v1/fifos/q")).status == 404
    await make(any_api)
    assert (await any_api.delete("/v1/fifos/q?force=false")).status == 204


async def test_an_unused_queue_is_deleted(any_api: Api) -> None:
    await make(any_api, unused_destroy_timeout="10s")
    await any_api.advance(5_000)
    assert (await any_api.get("/v1/fifos/q")).body["destroyed_in_ms"] == 5_000
    await any_api.advance(5_000)
    assert (await any_api.get("/v1/fifos/q")).code == "fifo_not_found"


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("GET", "/v1/fifos/none", "fifo_not_found"),
        ("DELETE", "/v1/fifos/none", "fifo_not_found"),
        ("POST", "/v1/fifos/none/tickets", "fifo_not_found"),
        ("GET", "/v1/fifos/none/tickets/x", "fifo_not_found"),
        ("POST", "/v1/fifos/none/tickets/x/wait", "fifo_not_found"),
        ("POST", "/v1/fifos/none/tickets/x/done", "fifo_not_found"),
        ("DELETE", "/v1/fifos/none/tickets/x", "fifo_not_found"),
        ("GET", "/v1/fifos/q/tickets/x", "ticket_not_found"),
        ("POST", "/v1/fifos/q/tickets/x/wait", "ticket_not_found"),
        ("POST", "/v1/fifos/q/tickets/x/done", "ticket_not_found"),
        ("DELETE", "/v1/fifos/q/tickets/x", "ticket_not_found"),
    ],
)
async def test_an_unknown_queue_or_ticket_is_404(
    api: Api, method: str, path: str, code: str
) -> None:
    await make(api)
    got = await api.call(method, path)
    assert (got.status, got.code) == (404, code)


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("/v1/fifos", {"name": ""}, "name"),
        ("/v1/fifos", {"name": "a\nb"}, "name"),
        ("/v1/fifos", {"wait_timeout": "-1s"}, "wait_timeout"),
        ("/v1/fifos", {"accept_timeout": "400d"}, "accept_timeout"),
        ("/v1/fifos", {"done_timeout": True}, "done_timeout"),
        ("/v1/fifos", {"unused_destroy_timeout": "soon"}, "unused_destroy_timeout"),
        ("/v1/fifos", {"allow_overrides": "true"}, "allow_overrides"),
        ("/v1/fifos/q/tickets", {"wait_timeout": "x"}, "wait_timeout"),
        ("/v1/fifos/q/tickets", {"ticket": "mine"}, "ticket"),
        ("/v1/fifos/q/tickets/x/wait", {"wait": "2h"}, "wait"),
        ("/v1/fifos/q/tickets/x/wait?wait=1s", {"wait": "1s"}, "wait"),
        ("/v1/fifos/q/tickets/x/done", {"token": -1}, "token"),
    ],
)
async def test_the_invalid_field_is_reported(api: Api, path: str, body: Any, field: str) -> None:
    await make(api)
    got = await api.post(path, body)
    assert (got.status, got.body["field"]) == (400, field)


async def test_the_invalid_query_parameter_is_reported(api: Api) -> None:
    await make(api)
    for call, field in (
        (api.delete("/v1/fifos/q?force=yes"), "force"),
        (api.get("/v1/fifos/q?after=x"), "after"),
        (api.get("/v1/fifos/q?limit=0"), "limit"),
        (api.get("/v1/fifos/%00"), "fifo"),
        (api.get("/v1/fifos/q/tickets/%00"), "ticket"),
    ):
        got = await call
        assert (got.status, got.body["field"]) == (400, field)


async def test_cbor(api: Api) -> None:
    made = await api.post("/v1/fifos", {"name": "q"}, as_cbor=True)
    assert made.headers["Content-Type"] == "application/cbor"
    assert made.body == MADE
    ticket = await take(api, {}, as_cbor=True)
    other = await take(api, {}, as_cbor=True)
    got = await wait(api, other, {"wait": 0}, as_cbor=True)
    assert got.headers["Content-Type"] == "application/problem+cbor"
    assert (got.code, got.body["eta_ms"]) == ("not_your_turn", None)
    assert (await wait(api, ticket, {}, as_cbor=True)).body["state"] == "accepted"


async def test_a_repeated_wait_shares_the_turn(any_api: Api) -> None:
    """Both requests with the same key get it, and so does a later one."""
    await make(any_api)
    one, two = await take(any_api), await take(any_api)
    await wait(any_api, one)
    key = {"Idempotency-Key": "again"}
    both = [any_api.start(wait(any_api, two, {"wait": "30s"}, headers=key)) for _ in range(2)]
    await until_waiting(any_api, two, 2)
    await done(any_api, one)
    first, second = await asyncio.gather(*both)
    third = await wait(any_api, two, {"wait": "30s"}, headers=key)
    assert first.status == 200
    assert first.body == second.body == third.body


async def test_a_client_cannot_choose_the_id_of_a_ticket(api: Api) -> None:
    """Two joins with one id would leave an atomic batch half done."""
    for name in "ab":
        await api.post("/v1/fifos", {"name": name})
    joins = [{"call": f"POST /v1/fifos/{name}/tickets"} for name in "ab"]
    assert (await api.post("/v1/fifos/a/tickets", {"ticket": "mine"})).status == 400
    chosen = [join | {"ticket": "mine"} for join in joins]
    assert (await api.post("/v1/batch", {"commands": chosen, "atomic": True})).status == 400
    assert (await api.post("/v1/batch", {"commands": joins, "atomic": True})).status == 200
    assert api.node.machine.counts().fifo_tickets == 2
