"""Behaviour of all routes: limits, content types, keys, errors and disconnects."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest
from multidict import CIMultiDict

from coterie import errors
from coterie.api.locks import AcquireLock
from coterie.wire import cbor
from tests.gateway.conftest import Api, MakeApi
from tests.polling import until


async def test_an_unknown_path_is_404(api: Api) -> None:
    """With a problem document and a hint."""
    for path in ("/v2/locks", "/v1/locks/a/b/acquire", "/v1/locks//", "/v1//locks"):
        got = await api.get(path)
        assert (got.status, got.code) == (404, "not_found"), path
        assert got.headers["Content-Type"] == "application/problem+json"
        assert got.headers["Coterie-Index"] == "0"


async def test_a_wrong_method_is_405(api: Api) -> None:
    """With Allow."""
    got = await api.get("/v1/locks/orders/acquire")
    assert (got.status, got.code, got.headers["Allow"]) == (405, "method_not_allowed", "POST")
    got = await api.call("PATCH", "/v1/sessions/x")
    assert (got.status, got.headers["Allow"]) == (405, "GET, HEAD")


async def test_json_ends_with_a_newline(any_api: Api) -> None:
    """This also applies to problems."""
    session = await any_api.open()
    for target in ("/v1/locks", "/v1/locks/a?consistency=stale", "/v1/nothing", "/openapi.json"):
        got = await any_api.get(target)
        assert got.raw.endswith(b"}\n"), target
    got = await any_api.post("/v1/locks/a/acquire", {"session": session})
    assert got.raw.endswith(b"}\n")
    got = await any_api.post("/v1/locks/a/acquire", {"session": session}, as_cbor=True)
    assert not got.raw.endswith(b"\n")


async def test_a_large_body_is_413(api: Api) -> None:
    """With and without Content-Length."""
    large = b'{"ttl":1000,"name":"' + b"x" * 70_000 + b'"}'
    got = await api.post("/v1/sessions", data=large)
    assert (got.status, got.code) == (413, "too_large")
    assert got.headers["Connection"] == "close"

    async def pieces() -> Any:
        for start in range(0, len(large), 1000):
            yield large[start : start + 1000]

    got = await api.post("/v1/sessions", data=pieces())
    assert (got.status, got.code) == (413, "too_large")
    assert api.node.taken == []


async def test_a_compressed_body_is_refused(api: Api) -> None:
    """The server never decompresses."""
    got = await api.post("/v1/sessions", data=b"\x1f\x8b", headers={"Content-Encoding": "gzip"})
    assert (got.status, got.code) == (415, "unsupported_media_type")


async def test_the_default_content_type_of_curl_is_accepted(api: Api) -> None:
    """`curl -d` works without a header, but forms of other sites are refused."""
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    got = await api.post("/v1/sessions", data=b'{"ttl": "30s"}', headers=form)
    assert (got.status, got.headers["Content-Type"]) == (201, "application/json")
    from_browser = {**form, "Origin": "http://elsewhere.example"}
    got = await api.post("/v1/sessions", data=b'{"ttl": "30s"}', headers=from_browser)
    assert (got.status, got.code, got.body["field"]) == (403, "cross_site", "Origin")


async def test_cbor(api: Api) -> None:
    """The response has the type of the request, unless Accept has another."""
    got = await api.post("/v1/sessions", {"ttl": "30s"}, as_cbor=True)
    assert (got.status, got.headers["Content-Type"]) == (201, "application/cbor")
    assert got.body["ttl_ms"] == 30_000
    got = await api.post("/v1/sessions", {"ttl": "30 s"}, as_cbor=True)
    assert got.headers["Content-Type"] == "application/problem+cbor"
    assert got.body["field"] == "ttl"
    got = await api.get("/v1/sessions", headers={"Accept": "application/cbor"})
    assert cbor.decode(got.raw, max_bytes=10_000)["sessions"][0]["ttl_ms"] == 30_000
    got = await api.post(
        "/v1/sessions", {"ttl": "30s"}, as_cbor=True, headers={"Accept": "application/json"}
    )
    assert json.loads(got.raw)["ttl_ms"] == 30_000


async def test_an_unknown_parameter_is_refused(api: Api) -> None:
    """A mistyped `wait` is an error, not a request without a wait."""
    session = await api.open()
    got = await api.post("/v1/locks/orders/acquire?wiat=5s", {"session": session})
    assert (got.status, got.body["field"]) == (400, "wiat")
    assert (await api.get("/v1/cluster?verbose=1")).body["field"] == "verbose"


async def test_an_invalid_key_is_refused(api: Api) -> None:
    got = await api.post("/v1/sessions", {"ttl": "1s"}, headers={"Idempotency-Key": "a b"})
    assert (got.status, got.body["field"]) == (400, "Idempotency-Key")
    assert api.node.taken == []


async def test_two_keys_are_refused(api: Api) -> None:
    """A proxy might use the other one."""
    twice = CIMultiDict([("Idempotency-Key", "a"), ("Idempotency-Key", "b")])
    url = f"http://{api.host}:{api.port}/v1/sessions"
    async with api.session.post(url, json={"ttl": "1s"}, headers=twice) as got:
        assert (got.status, (await got.json(content_type=None))["field"]) == (
            400,
            "Idempotency-Key",
        )
    assert api.node.taken == []


async def test_a_stale_read_needs_no_leader(api: Api) -> None:
    """It has the maximum age of the data. Other reads are refused."""
    await api.open()
    got = await api.get("/v1/sessions")
    assert "Coterie-Stale-Ms" not in got.headers
    api.node.leader = None
    got = await api.get("/v1/sessions")
    assert (got.status, got.code, got.headers["Retry-After"]) == (503, "no_leader", "1")
    assert (got.body["retryable"], got.body["definite"]) == (True, True)
    got = await api.get("/v1/sessions?consistency=stale")
    assert (got.status, len(got.body["sessions"])) == (200, 1)
    assert got.headers["Coterie-Stale-Ms"] == "1234"


@pytest.mark.parametrize(
    ("error", "status", "code", "is_definite"),
    [
        (errors.NoLeader("nobody leads"), 503, "no_leader", True),
        (errors.Timeout("no answer in time"), 504, "timeout", False),
        (errors.ShuttingDown("leaving"), 503, "shutting_down", True),
    ],
)
async def test_errors_of_the_node_are_problems(
    api: Api, error: errors.CoterieError, status: int, code: str, is_definite: bool
) -> None:
    """`definite` is passed on."""
    api.node.fail_with = error
    got = await api.post("/v1/sessions", {"ttl": "1s"})
    assert (got.status, got.code, got.body["definite"]) == (status, code, is_definite)
    assert ("Retry-After" in got.headers) == (status == 503)


async def test_a_full_node_responds_503(api: Api) -> None:
    api.node.refuse_with = errors.Overloaded("full")
    got = await api.post("/v1/sessions", {"ttl": "1s"})
    assert (got.status, got.code, got.body["definite"]) == (503, "overloaded", True)


@pytest.mark.parametrize(("is_finished", "status"), [(True, 200), (False, 409)])
async def test_a_node_catches_up_before_it_asks_to_finish_the_upgrade(
    api: Api, monkeypatch: pytest.MonkeyPatch, is_finished: bool, status: int
) -> None:
    """Another node may have just confirmed `upgrade finish`."""
    session, read = await api.open(), api.node.read
    api.node.refuse_with = errors.Refused("", code="upgrade_not_finished", status=409, reason={})

    def catch_up(*args: Any, **options: Any) -> None:
        if is_finished:
            api.node.refuse_with = None
        read(*args, **options)

    monkeypatch.setattr(api.node, "read", catch_up)
    assert (await api.acquire("orders", session, wait="1s")).status == status


async def test_an_internal_error_has_no_details(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    """They are in the log only. The problem is not definite."""
    api.node.refuse_with = RuntimeError("secret detail")
    got = await api.post("/v1/sessions", {"ttl": "1s"})
    assert (got.status, got.code, got.body["definite"]) == (500, "internal", False)
    assert b"secret" not in got.raw
    api.node.refuse_with = None
    assert (await api.post("/v1/sessions", {"ttl": "1s"})).status == 201


async def test_a_disconnected_client_leaves_the_queue(api: Api) -> None:
    holder, waiter = await api.open(), await api.open()
    await api.acquire("orders", holder)
    waiting = api.start(api.acquire("orders", waiter, wait="1h"))
    await api.until_queued("orders", 1)
    waiting.cancel()
    await api.until_queued("orders", 0)
    assert len(api.node.abandoned) == 1
    assert api.node.parked == 0


async def test_requests_above_a_limit_are_refused(make_api: MakeApi) -> None:
    """Keepalives, waits and health checks have their own limits."""
    api = await make_api(requests_max=2, keepalives_max=1, waits_max=1)
    session = await api.open()
    api.node.is_silent = True
    calls = [api.start(api.post("/v1/sessions", {"ttl": "1s"})) for _ in range(2)]
    await until_taken(api, 3)
    got = await api.acquire("orders", session)
    assert (got.status, got.code, got.body["definite"]) == (503, "overloaded", True)
    assert got.headers["Retry-After"] == "1"
    assert (await api.get("/v1/locks/orders")).status == 503
    assert (await api.get("/readyz")).status == 200
    assert (await api.get("/metrics")).status == 200
    calls.append(api.start(api.renew(session)))
    await until_taken(api, 4)
    assert (await api.renew(session)).status == 503
    calls.append(api.start(api.acquire("orders", session, wait="1s")))
    await until_taken(api, 5)
    assert isinstance(api.node.taken[-1], AcquireLock)
    assert (await api.acquire("orders", session, wait="1s")).status == 503
    for call in calls:
        call.cancel()
    await until(lambda: len(api.node.abandoned) == 4)
    api.node.is_silent = False
    assert (await api.acquire("orders", session)).status == 200


async def until_taken(api: Api, count: int) -> None:
    """Wait until the node has received this number of commands."""
    await until(lambda: len(api.node.taken) == count)


async def test_responses_are_not_cached(api: Api) -> None:
    """The header also has no versions of libraries."""
    for got in (await api.get("/v1/cluster"), await api.get("/nowhere")):
        assert got.headers["Cache-Control"] == "no-store"
        assert got.headers["Server"] == "Coterie"


async def test_refusals_have_a_log_position(api: Api) -> None:
    holder, other = await api.open(), await api.open()
    await api.acquire("orders", holder)
    got = await api.acquire("orders", other)
    assert (got.status, got.headers["Coterie-Index"]) == (409, "4")


async def test_concurrent_requests_get_their_own_responses(api: Api) -> None:
    """One request for a lock is granted, and the others get its holder."""
    sessions = [await api.open() for _ in range(20)]
    got = await asyncio.gather(*(api.acquire("orders", session) for session in sessions))
    granted = [one for one in got if one.status == 200]
    assert len(granted) == 1
    assert {one.body["holder"] for one in got if one.status == 409} == {granted[0].body["session"]}
