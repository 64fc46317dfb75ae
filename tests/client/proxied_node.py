"""A real node and its gateway, behind an HTTP proxy that a test controls.

The proxy does not support channels. Cluster time stands still: the test ends sessions.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable
from typing import Any, Self

import aiohttp
from aiohttp import web
from yarl import URL

from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock, RevokeLock
from coterie.api.sessions import CloseSession, OpenSession, SessionOpened, id_of
from coterie.client.rpc.requests import Request
from coterie.gateway.replies import Problem
from coterie.testing.served_node import ServedNode, running_node

Gate = Callable[[str], Awaitable[web.Response | None]]

_NOT_FORWARDED = {"host", "connection", "content-length", "transfer-encoding"}


class ProxiedNode:
    """A node behind a proxy.

    Args:
        served: the node of another proxy; by default, a new one.

    Attributes:
        gate: called before each request with its path. It may wait, or return a response instead.
        seen: (method, path, key) of every request, in order.
        writes: every request with a body, so that a test can send a copy.
        swallowed: the response to the next request whose path ends like this is never sent.
        cluster: replaces the response to `/v1/cluster`, for states that one node cannot have.
    """

    served: ServedNode

    def __init__(self, served: ServedNode | None = None) -> None:
        self._shared = served
        self.gate: Gate | None = None
        self.swallowed: str | None = None
        self.seen: list[tuple[str, str, str | None]] = []
        self.writes: list[Request] = []
        self.cluster: dict[str, Any] | None = None
        self.endpoint = ""
        self._arrived = asyncio.Condition()
        self._stack = contextlib.AsyncExitStack()
        server = web.Server(self._handle, access_log=None, handler_cancellation=True)
        self._runner = web.ServerRunner(server, shutdown_timeout=0.1)

    async def __aenter__(self) -> Self:
        self.served = self._shared or await self._stack.enter_async_context(running_node())
        self.served.flows = False
        self._http = await self._stack.enter_async_context(aiohttp.ClientSession())
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        self.endpoint = "{}:{}".format(*self._runner.addresses[0])
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
        await self._stack.aclose()

    # The proxy.

    async def stop(self) -> None:
        """Close all connections and stop listening."""
        if self._runner.sites:
            await self._runner.cleanup()

    async def until_seen(self, method: str, path_end: str, times: int = 1) -> None:
        """Return after this many requests of this kind."""
        async with self._arrived:
            await self._arrived.wait_for(lambda: self.count(method, path_end) >= times)

    def count(self, method: str, path_end: str) -> int:
        """Return the number of requests of this kind."""
        return sum(seen[0] == method and seen[1].endswith(path_end) for seen in self.seen)

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        if "Upgrade" in request.headers:
            return web.Response(status=404)
        body, key = await request.read(), request.headers.get("Idempotency-Key")
        if body:
            self.writes.append(Request(request.method, request.raw_path, json.loads(body), key))
        async with self._arrived:
            self.seen.append((request.method, request.rel_url.raw_path, key))
            self._arrived.notify_all()
        if self.gate is not None and (response := await self.gate(request.path)) is not None:
            return response
        if self.cluster is not None and request.path == "/v1/cluster":
            return web.json_response(self.cluster)
        url = URL(f"http://{self.served.endpoint}{request.raw_path}", encoded=True)
        async with self._http.request(
            request.method, url, headers=_forwarded(request), data=body or None
        ) as real:
            response = web.Response(
                status=real.status, headers=_forwarded(real), body=await real.read()
            )
        if self.swallowed is not None and request.path.endswith(self.swallowed):
            self.swallowed = None
            await asyncio.Future()
        return response

    # The state of the node.

    @property
    def sessions(self) -> list[str]:
        """The ids of the sessions, except for those that `hold` has opened."""
        return [each.id for each in self.served.node.machine.sessions if each.name != "other"]

    def holder(self, name: str) -> tuple[str, int] | None:
        """Return the session that holds a lock, and its token."""
        grants = self.served.node.machine.locks.revocable(name)
        return next(((grant.session, token) for token, grant in grants.items()), None)

    @property
    def waiters(self) -> int:
        """The number of requests that wait in a queue."""
        return self.served.node.machine.core.parked

    def hold(self, name: str, session: str | None = None) -> int:
        """Acquire a lock for a session, by default for a new one; return the token."""
        if session is None:
            opened = self.served.node.carry_out(OpenSession("other", 3_600_000, "other"))
            assert isinstance(opened, SessionOpened)
            session = opened.session
        granted = self.served.node.carry_out(AcquireLock(session, name))
        assert isinstance(granted, LockGranted)
        return granted.token

    def release(self, name: str) -> None:
        """Release a lock for its holder."""
        holder = self.holder(name)
        assert holder is not None
        self.served.node.carry_out(ReleaseLock(holder[0], name, holder[1]))

    def take(self, name: str) -> None:
        """Take a lock from its holders by force."""
        self.served.node.carry_out(RevokeLock(name=name, force=True))

    def grant_last(self, name: str) -> None:
        """Execute the last request, an acquire of this lock, without its response."""
        body: Any = self.writes[-1].body
        self.served.node.carry_out(AcquireLock(id_of(body["session"]), name, hold=body["hold"]))

    def end(self, session: str) -> None:
        """End a session. Without pushes, its client cannot distinguish this from an expiry."""
        self.served.node.carry_out(CloseSession(session))


def _forwarded(message: web.BaseRequest | aiohttp.ClientResponse) -> dict[str, str]:
    return {
        name: value for name, value in message.headers.items() if name.lower() not in _NOT_FORWARDED
    }


def problem(code: str, *, definite: bool = True, is_final: bool = False) -> web.Response:
    """Return the problem document of a node. With `is_final`, it is not retryable, whatever its code."""
    made = Problem(code, f"{code}, as the test has decided", definite=definite)
    document = made.document() | ({"retryable": False} if is_final else {})
    return web.json_response(document, status=made.status, content_type="application/problem+json")
