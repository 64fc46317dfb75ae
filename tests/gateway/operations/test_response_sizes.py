"""Responses have a limit in bytes, even if JSON needs six for each character."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, get_args, get_type_hints

import msgspec
import pytest

from coterie.api.contract import OPERATIONS
from coterie.api.jobs import PutJob
from coterie.gateway.operations import paging
from tests.gateway.auth.test_access import guarded
from tests.gateway.conftest import Api, MakeApi

TEXT = "\x01" * 600
IDS = "abcde"

Fill = Callable[[str, str], tuple[str, str, dict[str, Any]]]
"""Returns the request that stores a payload, from an id and a session."""

LISTS: dict[str, tuple[str, Fill]] = {
    "GET /v1/tubes/{tube}/jobs": (
        "jobs",
        lambda id, session: ("POST", "/v1/tubes/x/jobs", {"body": TEXT}),
    ),
    "GET /v1/pools/{pool}": (
        "tasks",
        lambda id, session: ("PUT", "/v1/pools/x/tasks", {"tasks": [{"id": id, "data": TEXT}]}),
    ),
    "GET /v1/schedules": (
        "schedules",
        lambda id, session: (
            "PUT",
            f"/v1/schedules/{id}",
            {"every": "1h", "job": {"tube": "x", "body": TEXT}},
        ),
    ),
    "GET /v1/resources": (
        "resources",
        lambda id, session: (
            "POST",
            f"/v1/resources/{id}/tickets",
            {"session": session, "ticket": "t", "data": TEXT},
        ),
    ),
    "GET /v1/sessions": (
        "sessions",
        lambda id, session: ("POST", "/v1/sessions", {"ttl": 30, "meta": {"x": TEXT}}),
    ),
}


def has_payload(kind: Any) -> bool:
    if hasattr(kind, "__struct_fields__"):
        return any(map(has_payload, get_type_hints(kind).values()))
    return kind in (bytes, msgspec.Raw) or any(map(has_payload, get_args(kind)))


def test_all_lists_with_payloads_are_tested() -> None:
    # `test_job_parts.py` has the list of parts.
    assert {*LISTS, "GET /v1/jobs/{job}/parts"} == {
        one.call
        for one in OPERATIONS
        if any(query.name == "limit" for query in one.query) and has_payload(one.response)
    }


@pytest.mark.parametrize("call", LISTS)
async def test_a_page_ends_at_its_size(
    api: Api, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    monkeypatch.setattr(paging, "BYTES_MAX", 10_000)
    (items, fill), session = LISTS[call], await api.open()
    for id in IDS:
        assert (await api.call(*fill(id, session))).status < 300
    path = call.removeprefix("GET ").format(tube="x", pool="x")
    pages = [(await api.get(path)).body]
    while "next" in pages[-1]:
        pages.append((await api.get(f"{path}?after={pages[-1]['next']}")).body)
    assert [json.dumps(page[items]).count(json.dumps(TEXT)) for page in pages] == [2, 2, 1]


@pytest.mark.parametrize(
    ("call", "most"),
    [
        ("resources/x/claim", 42),
        ("tubes/x/reserve", 2),
        ("pools/x/work", 3),
        ("locks/x/revoke", 16),
    ],
)
async def test_a_batch_has_few_large_results(api: Api, call: str, most: int) -> None:
    command = {"call": f"POST /v1/{call}"}
    if "revoke" not in call:
        command["session"] = await api.open()
    for number, status in ((most, 200), (most + 1, 400)):
        assert (await api.post("/v1/batch", {"commands": [command] * number})).status == status


@pytest.mark.parametrize(("character", "status"), [("\n", 200), ("\x01", 413)])
async def test_the_text_of_a_task_is_limited_as_json(api: Api, character: str, status: int) -> None:
    body = {"tasks": [{"id": "a", "data": character * 4_096}]}
    assert (await api.call("PUT", "/v1/pools/x/tasks", body)).status == status


@pytest.mark.parametrize(("size", "turns"), [(100, 0), (60_000, 1)])
async def test_a_large_result_waits_for_its_turn(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch, size: int, turns: int
) -> None:
    api, root = await guarded(make_api)
    api.node.carry_out(PutJob("x", b"x" * size))
    share = api.gateway._context.scheduler.long
    defer, deferred = share.run_later, []
    monkeypatch.setattr(share, "run_later", lambda *args: (deferred.append(args), defer(*args)))
    assert len((await root.call("POST /v1/tubes/x/reserve")).body["jobs"]) == 1
    assert len(deferred) == turns
