"""Fixtures: HTTP servers with a node in the same process, and a client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
import yarl
from pysyncobj import syncobj

from coterie.gateway.server import Gateway, GatewaySettings
from coterie.host.clock import monotonic
from coterie.testing.local_node import LocalNode
from coterie.wire import cbor
from jepsen.at_rest import leftovers
from tests.gateway.solo_node import STEP_MS, SoloNode
from tests.polling import until
from tests.sessions import Session, with_secrets


@dataclass(frozen=True, slots=True)
class ApiResponse:
    """An HTTP response."""

    status: int
    headers: Any
    raw: bytes
    body: Any

    @property
    def code(self) -> str:
        """Return the code of a problem."""
        return str(self.body["code"])


class Api:
    """A client that sends paths unchanged, and returns any response."""

    def __init__(self, gateway: Gateway, node: Any, session: aiohttp.ClientSession):
        self.gateway = gateway
        self._begin(*gateway.addresses[0], node, session)

    @classmethod
    def at(cls, host: str, port: int, session: aiohttp.ClientSession) -> Api:
        """Return a client of another server."""
        made = cls.__new__(cls)
        made._begin(host, port, None, session)
        return made

    def _begin(self, host: str, port: int, node: Any, session: aiohttp.ClientSession) -> None:
        self.host, self.port = host, port
        self.node = node
        self.session = session
        # Its `advance` moves the clock.
        self.time = node
        self._started: list[asyncio.Task[ApiResponse]] = []

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        data: bytes | None = None,
        headers: dict[str, str] | None = None,
        as_cbor: bool = False,
    ) -> ApiResponse:
        head = dict(headers or {})
        if body is not None:
            body = with_secrets(body)
            data = cbor.encode(body) if as_cbor else _json(body)
            head.setdefault("Content-Type", "application/cbor" if as_cbor else "application/json")
        url = yarl.URL(f"http://{self.host}:{self.port}{path}", encoded=True)
        async with self.session.request(
            method, url, data=data, headers=head, skip_auto_headers=["Content-Type"]
        ) as response:
            raw = await response.read()
            return ApiResponse(response.status, response.headers, raw, _value(response, raw))

    async def get(self, path: str, **options: Any) -> ApiResponse:
        return await self.call("GET", path, **options)

    async def post(self, path: str, body: Any = None, **options: Any) -> ApiResponse:
        return await self.call("POST", path, body, **options)

    async def delete(self, path: str, **options: Any) -> ApiResponse:
        return await self.call("DELETE", path, **options)

    async def open(self, ttl: str | int = "30s", **more: Any) -> Session:
        got = await self.post("/v1/sessions", {"ttl": ttl, **more})
        assert got.status == 201, got.body
        return Session.of(got.body["session"])

    async def renew(self, session: str, **more: Any) -> ApiResponse:
        return await self.post(f"/v1/sessions/{session}/keepalive", {"session": session, **more})

    async def close_session(self, session: str, **options: Any) -> ApiResponse:
        return await self.post(f"/v1/sessions/{session}/close", {"session": session}, **options)

    async def acquire(self, name: str, session: str, **more: Any) -> ApiResponse:
        return await self.post(f"/v1/locks/{name}/acquire", {"session": session, **more})

    def start(self, call: Coroutine[Any, Any, ApiResponse]) -> asyncio.Task[ApiResponse]:
        """Start a request that will wait. It is cancelled at the end of the test."""
        task = asyncio.get_running_loop().create_task(call)
        self._started.append(task)
        return task

    async def until_queued(self, name: str, length: int) -> None:
        """Wait until the queue of a lock has this length."""
        await until(lambda: self._is_queued(name, length))

    async def _is_queued(self, name: str, length: int) -> bool:
        got = await self.get(f"/v1/locks/{name}?consistency=stale")
        return bool(got.body["queue_length"] == length)

    async def advance(self, ms: int) -> None:
        """Advance cluster time."""
        self.time.advance(ms)

    async def close(self) -> None:
        """Cancel the started requests."""
        for task in self._started:
            task.cancel()
        await asyncio.gather(*self._started, return_exceptions=True)
        await self.session.close()


def _json(body: Any) -> bytes:
    return msgspec.json.encode(body)


def _value(response: aiohttp.ClientResponse, raw: bytes) -> Any:
    if not raw:
        return None
    if response.content_type.endswith("cbor"):
        return cbor.decode(raw, max_bytes=1 << 20)
    if response.content_type.endswith("json"):
        return msgspec.json.decode(raw)
    return raw if response.content_type == "application/octet-stream" else raw.decode()


MakeApi = Callable[..., Any]


@pytest.fixture
async def make_api() -> AsyncIterator[MakeApi]:
    """Return a function that starts servers, which are stopped after the test."""
    made: list[Api] = []

    async def make(node: Any = None, clock: Any = None, port: int = 0, **settings: Any) -> Api:
        served = LocalNode() if node is None else node
        gateway = Gateway(
            served,
            GatewaySettings(**{"linger_ms": 20, "queue_timeout_ms": 600_000} | settings),
            clock=clock or monotonic,
        )
        await gateway.start("127.0.0.1", port)
        session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        made.append(Api(gateway, served, session))
        return made[-1]

    yield make
    for api in made:
        await api.close()
        await api.gateway.stop(grace_s=0.1)
    for api in made:
        await _assert_at_rest(api)


async def _assert_at_rest(api: Api) -> None:
    """Check that a gateway without clients, and its node, count no work in progress any more."""

    def is_at_rest() -> bool:
        if isinstance(api.time, SoloNode):
            api.time.advance(STEP_MS)
        return not leftovers(api.gateway)

    try:
        await until(is_at_rest, deadline_s=10.0)
    except TimeoutError:
        pytest.fail(f"work is left at rest: {leftovers(api.gateway)}")


@pytest.fixture
async def api(make_api: MakeApi) -> Api:
    """Start a server with a local node."""
    made: Api = await make_api()
    return made


@pytest.fixture
def solo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], SoloNode]]:
    """Return a function that creates real nodes, each in a cluster of its own."""
    monkeypatch.setattr(syncobj, "monotonicTime", syncobj.monotonicTime)
    made: list[SoloNode] = []

    def make() -> SoloNode:
        made.append(SoloNode(tmp_path / "data"))
        made[-1].lead()
        return made[-1]

    yield make
    for node in made:
        node.close()


@pytest.fixture(params=["local", "solo"])
async def any_api(
    request: pytest.FixtureRequest, solo: Callable[[], SoloNode], make_api: MakeApi
) -> Api:
    """Start a server with a local node, and another with a real node, which stops after the server."""
    made: Api
    if request.param == "local":
        made = await make_api()
    else:
        node = solo()
        made = await make_api(node.node)
        made.time = node
    return made
