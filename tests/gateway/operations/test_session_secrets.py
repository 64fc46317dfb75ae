"""Only its secret acts for a session, and only the response that opens it has the secret."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from coterie.api.sessions import id_of
from coterie.gateway.operations.route import Write
from coterie.gateway.operations.router import Router
from coterie.gateway.server import NATIVE_ROUTES
from tests.gateway.auth.audit_lines import AuditLines
from tests.gateway.auth.test_access import guarded
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.example_runner import run_examples
from tests.sessions import UNKNOWN

ROUTER = Router((route.method, route.path, route) for route in NATIVE_ROUTES)
SECRET = re.compile(r"-[0-9a-f]{12,16}\.([0-9a-f]{32})")
MEMBERS = {"session", "sessions"}
KEY = {"Idempotency-Key": "order-4711"}
OPENINGS = [
    "/v1/sessions",
    "/v1/locks/x/acquire",
    "/v1/semaphores/x/acquire",
    "/v1/resources/x/claim",
]


def forgeries(secret: str) -> Iterator[str]:
    id = id_of(secret)
    yield from (id, f"{id}.", f"{id}.{'0' * 32}", f"{id}.{id.split('-')[1] * 2}", secret[:-1])


async def test_no_operation_acts_for_a_session_without_its_secret(api: Api) -> None:
    """Each example that can have a session is sent over HTTP, on a channel, and in a batch."""
    examples = {
        one.request.route(ROUTER).operation: one.request
        async for one in run_examples(api)
        if one.got.status < 300 and one.request.route(ROUTER)
    }
    channel, victim = await ChannelClient.open(api), await api.open()
    taken, without_secret = len(api.node.taken), []
    for route in (route for route in NATIVE_ROUTES if isinstance(route, Write)):
        assert not MEMBERS & {query.name for query in route.query}
        members = MEMBERS.intersection(route.body.__struct_fields__)
        if not members and "/sessions/{" in route.path:
            without_secret.append(route.operation)
        for member in members:
            example = examples[route.operation]
            path = route.path.format(id=victim) if "{id}" in route.path else example.target
            body = {
                k: v for k, v in (example.body or {}).items() if k not in {"ttl", "wait", "poll"}
            }
            call = f"{route.method} {path}"
            for forged in forgeries(victim.secret):
                body[member] = forged if member == "session" else [victim, forged]
                for got in (
                    await api.call(route.method, path, body),
                    await channel.call(call, body),
                    await api.post("/v1/batch", {"commands": [{"call": call, **body}]}),
                ):
                    assert got.status == 400, call
                    assert "is not the secret" in got.body["detail"], call
                    assert forged not in str(got.body)
    assert without_secret == ["revokeSession"]
    assert len(api.node.taken) == taken


@pytest.mark.parametrize("verb", ["keepalive", "close"])
async def test_the_secret_of_another_session_is_refused(api: Api, verb: str) -> None:
    victim, own = await api.open(), await api.open()
    for body in ({"session": own}, None):
        got = await api.post(f"/v1/sessions/{victim}/{verb}", body)
        assert (got.status, got.body["field"]) == (400, "session")
    assert (await api.renew(UNKNOWN)).code == "session_not_found"


async def test_a_secret_appears_only_once(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is in no other response, and in no event, push, command, log, audit line or span."""
    api, root = await guarded(make_api, audit_writes=True)
    api.session.headers.update(root.headers)
    audit, otel = AuditLines(monkeypatch), Mock()
    monkeypatch.setattr(api.gateway._context, "otel", otel)
    channel = await ChannelClient.open(api)
    seen: list[Any] = []
    randoms: list[str] = []
    with capture_logs() as logs:
        async for request, _, got in run_examples(api):
            if request.target == "/openapi.json":
                continue  # Its examples have made-up secrets.
            seen += [got.raw, dict(got.headers)]
            if found := SECRET.findall(str(got.raw)):
                assert "ttl" in request.body, request
                randoms += found
        session = await channel.session()
        await api.acquire("pushed", session)
        # A client's mistake does not spread the secret either.
        secret = session.secret
        for call, body in (
            (f"GET /v1/sessions/{secret}", None),
            (f"GET /v1/explain?session={secret}", None),
            (f"POST /v1/sessions/{secret}/close", {"session": secret}),
            ("POST /v1/batch", {"commands": [{"call": f"POST /v1/sessions/{secret}/revoke"}]}),
        ):
            for got in (await root.call(call, body), await channel.call(call, body)):
                assert "use its `id` in URLs" in got.body["detail"]
                seen.append(got.body)
        await api.close_session(session)
    events = (await api.get("/v1/events?limit=1000")).body
    records = [await channel.pushes(), events, api.node.taken, audit.take(), otel.mock_calls]
    assert all(session in str(record) for record in records)
    text = str([seen, records, logs])
    assert {text.count(random) for random in randoms} == {1}
    assert secret[-32:] not in text


async def prepare(api: Api) -> None:
    await api.call("PUT", "/v1/semaphores/x", {"limit": 1})
    await api.post("/v1/resources/x/tickets", {"ticket": "t"})


@pytest.mark.parametrize("path", OPENINGS)
async def test_two_clients_with_one_key_share_nothing(any_api: Api, path: str) -> None:
    await prepare(any_api)
    first, second = [await any_api.post(path, {"ttl": "1m"}, headers=KEY) for _ in range(2)]
    assert id_of(first.body["session"]) == first.body["id"] != second.body.get("id")
    assert second.status == (201 if path == "/v1/sessions" else 409)
    batch = {"commands": [{"call": f"POST {path}", "ttl": "1m"}]}
    got = await any_api.post("/v1/batch", batch, headers=KEY)
    assert (got.status, got.body["field"]) == (400, "Idempotency-Key")


async def test_a_batch_returns_the_secret_of_each_session_that_it_opens(api: Api) -> None:
    await prepare(api)
    session = await api.open()
    commands = [{"call": "POST /v1/locks/y/acquire", "session": session}]
    commands += [{"call": f"POST {path}", "ttl": "1m"} for path in (*OPENINGS, OPENINGS[1])]
    answers = (await api.post("/v1/batch", {"commands": commands})).body["answers"]
    own, *opened, refused = [answer["body"] for answer in answers]
    assert own["session"] == own["id"] == session
    assert refused["holder"] == opened[1]["id"]
    secrets = [body["session"] for body in opened]
    assert len({secret[-32:] for secret in secrets}) == len(OPENINGS)
    renewed = await api.post("/v1/sessions/keepalive", {"sessions": secrets})
    assert list(renewed.body["alive"]) == [body["id"] for body in opened]
