"""Renewals of several sessions with one request."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest
from aiohttp import web

from coterie.api.sessions import KEEPALIVES_MAX
from coterie.client.aio import AsyncClient
from coterie.client.leases.keepalives import SESSIONS_MAX, RenewedSession, renew_sessions
from coterie.client.rpc.requests import Request, Response
from coterie.errors import Indefinite, LockLost, SessionExpired, Timeout
from coterie.testing.served_node import ServedNode
from tests.client.network import InterceptedClient
from tests.client.proxied_node import ProxiedNode

pytestmark = pytest.mark.both_loops


class Counting(InterceptedClient):
    """A client that counts the sessions of each renewal."""

    def __init__(self, endpoint: str) -> None:
        super().__init__(endpoint)
        self.sent: list[int] = []
        self.is_disconnected = False

    async def call(self, request: Request, **options: Any) -> Response:
        if not request.path.endswith("keepalive"):
            return await super().call(request, **options)
        named: Any = {} if request.body is None else request.body
        self.sent.append(len(named.get("sessions", "1")))
        if self.is_disconnected:
            raise Timeout("no answer")
        return await super().call(request, **options)


async def until_renewed(client: Counting, times: int) -> None:
    """Return after this many renewals; the test's time limit is the deadline."""
    while sum(client.sent) < times:
        await asyncio.sleep(0.01)


async def test_sessions_that_are_due_together_share_a_request(served: ServedNode) -> None:
    """They become synchronized, whenever they were opened."""
    async with Counting(served.endpoint) as client, contextlib.AsyncExitStack() as stack:
        reported: list[str] = []
        await stack.enter_async_context(client.session(ttl="1s", on_state=reported.append))
        await until_renewed(client, 1)
        assert client.sent == [1]
        for _ in range(9):
            await stack.enter_async_context(client.session(ttl="1s", on_state=reported.append))
            await asyncio.sleep(0.01)
        client.sent.clear()
        await until_renewed(client, 60)
        assert max(client.sent) == 10
        assert len(client.sent) < 30
        assert reported == []


async def test_only_the_expired_session_is_lost(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others are renewed. Without pushes, the renewal reports it."""
    monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    async with Counting(served.endpoint) as client:
        sessions = [await client.session(ttl="1s", owner="process").open() for _ in range(5)]
        await client.close_session(sessions[2].secret)
        while sessions[2].state != "lost":
            await asyncio.sleep(0.01)
        with pytest.raises(LockLost, match="has expired"):
            sessions[2].ensure_held()
        await until_renewed(client, sum(client.sent) + 10)
        assert [session.state for session in sessions] == ["held"] * 2 + ["lost"] + ["held"] * 2


async def test_a_failed_request_is_repeated_for_all_sessions(served: ServedNode) -> None:
    """None is lost as long as there is time."""
    async with Counting(served.endpoint) as client:
        sessions = [await client.session(ttl="2s", owner="process").open() for _ in range(3)]
        client.is_disconnected = True
        await until_renewed(client, 3)
        client.is_disconnected = False
        client.sent.clear()
        await until_renewed(client, 6)
        assert [session.state for session in sessions] == ["held"] * 3


async def test_closing_one_session_does_not_affect_the_others(served: ServedNode) -> None:
    """Even during their renewal."""
    async with Counting(served.endpoint) as client:
        sessions = [await client.session(ttl="1s", owner="process").open() for _ in range(4)]
        await until_renewed(client, 2)
        await sessions[0].close()
        client.sent.clear()
        await until_renewed(client, 9)
        assert [session.state for session in sessions] == ["free"] + ["held"] * 3


async def test_a_response_must_contain_each_session() -> None:
    """Otherwise it is invalid."""

    async def gate(path: str) -> web.Response:
        return web.json_response(
            {"alive": {"a": 5}, "expired": ["b"], "holds_revisions": {}, "revoked": []}
        )

    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        server.gate = gate
        found = await renew_sessions(client._connection, ["a", "b"], 10_000)
        assert [type(found[name]) for name in "ab"] == [RenewedSession, SessionExpired]
        with pytest.raises(Indefinite, match="each session"):
            await renew_sessions(client._connection, ["a", "c"], 10_000)


def test_a_node_accepts_the_largest_request() -> None:
    """The client does not import the limit of the server."""
    assert SESSIONS_MAX <= KEEPALIVES_MAX
    assert SessionExpired.code == "session_expired"
