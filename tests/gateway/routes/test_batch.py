"""Batches over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.gateway.openapi.document import document
from coterie.gateway.operations.route import Write
from coterie.gateway.server import NATIVE_ROUTES
from tests.gateway.conftest import Api
from tests.sessions import UNKNOWN


def take(name: str, session: str, **more: Any) -> dict[str, Any]:
    """Return a command that acquires a lock."""
    return {"call": f"POST /v1/locks/{name}/acquire", "session": session, **more}


@pytest.mark.parametrize("as_cbor", [False, True])
async def test_responses_are_those_of_single_commands(any_api: Api, as_cbor: bool) -> None:
    """Refusals are problem documents among the responses."""
    ann = await any_api.open()
    commands = [
        take("a", ann),
        {"call": "POST /v1/sessions", "ttl": "30s", "name": "bob"},
        # The operation id of version 0.2.
        {"call": "releaseLock", "name": "a", "session": ann, "token": 0},
        {"call": "POST /v1/locks/b/acquire", "body": {"session": ann, "mode": "shared"}},
        {"call": "closeSession", "id": str(ann), "session": ann},
    ]
    before = any_api.gateway._node.applied_index
    got = await any_api.post("/v1/batch", {"commands": commands}, as_cbor=as_cbor)
    assert got.status == 200, got.body
    assert any_api.gateway._node.applied_index == before + 1
    results = got.body["answers"]
    assert [result["status"] for result in results] == [200, 201, 409, 200, 204]
    assert results[0]["body"]["name"] == "a"
    assert results[1]["body"]["session"].count("-") == 1
    assert results[2]["body"]["code"] == "stale_token"
    assert results[3]["body"]["mode"] == "shared"
    assert results[4]["body"] is None


async def test_fields_have_their_http_names(api: Api) -> None:
    """Batches and error messages use the field name `for`, which is a keyword in Python."""
    commands = [
        {"call": "POST /v1/tubes/mail/jobs", "body": "x"},
        {"call": "PUT /v1/tubes/mail/pause", "for": "10s"},
    ]
    got = await api.post("/v1/batch", {"commands": commands})
    assert [result["status"] for result in got.body["answers"]] == [201, 200], got.body
    assert (await api.get("/v1/tubes/mail")).body["paused"]
    got = await api.call("PUT", "/v1/tubes/mail/pause", {"duration": "10s"})
    assert (got.status, got.body["field"]) == (400, "duration")
    assert "expected one of: for" in got.body["detail"]


async def test_an_atomic_batch_does_all_or_nothing(any_api: Api) -> None:
    """The problem has the index and the refusal of the command."""
    ann, bob = await any_api.open(), await any_api.open()
    await any_api.acquire("b", bob)
    commands = [take("a", ann), take("b", ann), take("c", ann)]
    got = await any_api.post("/v1/batch", {"commands": commands, "atomic": True})
    assert (got.status, got.code, got.body["at"]) == (409, "batch_refused", 1)
    assert got.body["refusal"]["code"] == "lock_held"
    assert got.body["refusal"]["holder"] == bob
    assert (await any_api.get("/v1/locks/a")).body["holders"] == []
    got = await any_api.post("/v1/batch", {"commands": commands[::2], "atomic": True})
    assert [result["status"] for result in got.body["answers"]] == [200, 200]


async def test_a_refused_batch_is_retryable_if_its_command_is(api: Api) -> None:
    """A held lock may be free later, but a stale token remains stale."""
    ann, bob = await api.open(), await api.open()
    await api.acquire("b", bob)
    release = {"call": "POST /v1/locks/b/release", "session": ann, "token": 1}
    for command, code in ((take("b", ann), "lock_held"), (release, "stale_token")):
        got = await api.post("/v1/batch", {"commands": [command], "atomic": True})
        assert (got.code, got.body["refusal"]["code"]) == ("batch_refused", code)
        assert got.body["retryable"] is got.body["refusal"]["retryable"] is (code == "lock_held")


async def test_an_atomic_batch_refuses_a_cancel_that_is_too_late(any_api: Api) -> None:
    """A reserved job cannot be cancelled; outside of an atomic batch, the response is 200."""
    job = (await any_api.post("/v1/tubes/mail/jobs", {"body": "old"})).body["job"]
    await any_api.post("/v1/tubes/mail/reserve", {})
    cancel = {"call": f"DELETE /v1/jobs/{job}"}
    successor = {"call": "POST /v1/tubes/mail/jobs", "body": "new"}
    commands = {"commands": [cancel, successor], "atomic": True}
    refused = await any_api.post("/v1/batch", commands)
    assert (refused.code, refused.body["at"]) == ("batch_refused", 0)
    assert refused.body["refusal"]["code"] == "job_reserved"
    assert (await any_api.get("/v1/tubes/mail")).body["total_jobs"] == 1
    assert (await any_api.delete(f"/v1/jobs/{job}")).body["cancelled"] is False


async def test_an_atomic_batch_has_one_command_per_object(any_api: Api) -> None:
    """Two commands for one object are refused."""
    ann = await any_api.open()
    commands = [take("a", ann), take("b", ann), take("a", ann)]
    got = await any_api.post("/v1/batch", {"commands": commands, "atomic": True})
    assert (got.status, got.code, got.body["field"]) == (400, "bad_request", "commands[2]")
    assert "commands[0]" in got.body["detail"]


async def test_a_key_covers_the_whole_batch(any_api: Api) -> None:
    """A repeat gets the same responses, with the same job."""
    key = {"Idempotency-Key": "once"}
    body = {"commands": [{"call": "POST /v1/tubes/t/jobs", "body": "a"}]}
    first = await any_api.post("/v1/batch", body, headers=key)
    again = await any_api.post("/v1/batch", body, headers=key)
    assert first.body == again.body
    body["commands"][0]["body"] = "b"
    other = await any_api.post("/v1/batch", body, headers=key)
    assert other.status == 422


PAYLOADS: tuple[Any, ...] = (
    "Hi",
    "",
    {"base64": "AQI="},
    {"body": "Hi"},
    {"body": "Hi", "priority": 5},
    {"to": "ann", "body": "Hi"},
    {"body": {"body": {"body": "Hi"}}, "delay": "1h", "call": "GET /"},
    {"data": None, "tasks": [{"id": 1}]},
    {},
    [],
    ["body", 2.5, None],
    17,
    2**63,
    1e300,
    False,
    [[[[[[[[[[["as deep as it may be"]]]]]]]]]]],
)


@pytest.mark.parametrize("as_cbor", [False, True])
async def test_payloads_are_stored_unchanged(api: Api, as_cbor: bool) -> None:
    """For jobs, tickets and tasks."""
    session = await api.open()
    kept: list[list[Any]] = []
    for many in (False, True):
        calls: list[tuple[str, str, dict[str, Any]]] = []
        for at, payload in enumerate(PAYLOADS):
            ticket = {"session": session, "ticket": str(at), "data": payload}
            tasks = {"tasks": [{"id": str(at), "data": payload}]}
            calls += [
                ("POST", f"/v1/tubes/{many}/jobs", {"body": payload}),
                ("POST", f"/v1/resources/{many}/tickets", ticket),
                ("PUT", f"/v1/pools/{many}/tasks", tasks),
            ]
        if many:
            commands = [{"call": f"{method} {path}", **body} for method, path, body in calls]
            got = await api.post("/v1/batch", {"commands": commands}, as_cbor=as_cbor)
            assert got.status == 200, got.body
            assert {result["status"] for result in got.body["answers"]} <= {200, 201}
        else:
            for method, path, body in calls:
                got = await api.call(method, path, body, as_cbor=as_cbor)
                assert got.status in {200, 201}, got.body
        jobs = (await api.get(f"/v1/tubes/{many}/jobs")).body["jobs"]
        tickets = (await api.get(f"/v1/resources/{many}")).body["tickets"]
        tasks = (await api.get(f"/v1/pools/{many}")).body["tasks"]
        kept.append([job["body"] for job in jobs])
        kept += [[thing["data"] for thing in things] for things in (tickets, tasks)]
    assert kept[0] == list(PAYLOADS)
    assert kept[:3] == kept[3:]


async def test_query_parameters_can_be_fields(api: Api) -> None:
    """They can also be in the path, as in the API."""
    commands = [
        {"call": "DELETE /v1/tubes/t/jobs?key=a"},
        {"call": "DELETE /v1/tubes/t/jobs", "key": "b"},
    ]
    got = await api.post("/v1/batch", {"commands": commands})
    assert all(result["status"] < 300 for result in got.body["answers"]), got.body


async def test_a_join_returns_a_signed_pass(api: Api) -> None:
    """As outside of a batch."""
    room = {"window_size": 1, "window_interval": "1s", "active_windows": 1}
    commands = [
        {"call": "PUT /v1/rooms/sale", **room},
        {"call": "POST /v1/rooms/sale/join"},
    ]
    got = await api.post("/v1/batch", {"commands": commands})
    assert got.body["answers"][1]["body"]["token"].count(".") == 2


@pytest.mark.parametrize(
    ("commands", "field"),
    [
        ([], "commands"),
        ([{}], "commands[0].call"),
        ([{"call": 3}], "commands[0].call"),
        ([{"call": "GET /v1/locks/a"}], "commands[0].call"),
        ([{"call": "POST /v1/batch", "commands": []}], "commands[0].call"),
        ([{"call": "post_batch", "commands": []}], "commands[0].call"),
        ([{"call": "nonsense"}], "commands[0].call"),
        ([{"call": "acquireLock", "session": UNKNOWN}], "commands[0].name"),
        ([take("a", UNKNOWN), take("a%", UNKNOWN)], "commands[1].name"),
        ([take("a", UNKNOWN, wait="3s")], "commands[0].wait"),
        ([take("a", UNKNOWN, wait="soon")], "commands[0].wait"),
        ([take("a", UNKNOWN, mood="good")], "commands[0].mood"),
        ([{"call": "POST /v1/locks/a/acquire"}], "commands[0].session"),
        ([take("a", UNKNOWN, body={"session": UNKNOWN})], "commands[0].session"),
        ([{"call": "POST /v1/locks/a/acquire", "body": {}, "note": ""}], "commands[0].note"),
        (5 * [{"call": "POST /v1/tubes/t/reserve"}], "commands[2].call"),
        (33 * [{"call": "POST /v1/jobs/1/reserve"}], "commands[16].call"),
        (1001 * [{"call": "POST /v1/tubes/t/reserve"}], "commands"),
    ],
)
async def test_invalid_commands_are_refused(api: Api, commands: Any, field: str) -> None:
    """The problem names the command and the field, and nothing is executed."""
    got = await api.post("/v1/batch", {"commands": commands})
    assert (got.status, got.body["field"]) == (400, field), got.body
    assert api.node.taken == []


async def test_atomic_batches_allow_only_some_commands(
    api: Api,
) -> None:
    """The refusal lists the allowed commands."""
    body = {"commands": [{"call": "POST /v1/sessions", "ttl": "3s"}], "atomic": True}
    got = await api.post("/v1/batch", body)
    assert (got.status, got.body["field"]) == (400, "commands[0].call")
    assert "POST /v1/locks/{name}/acquire" in got.body["detail"]


def test_commands_can_be_operation_ids() -> None:
    """Operation ids are those of /openapi.json."""
    text = document(NATIVE_ROUTES, "0").decode()
    for route in NATIVE_ROUTES:
        if isinstance(route, Write):
            assert f'"operationId":"{route.operation}"' in text
