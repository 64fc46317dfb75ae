"""A proxy between a client and the nodes, which understands HTTP and the channel, and applies faults."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeAlias

import aiohttp
import cbor2
from aiohttp import web
from yarl import URL

from conformance.catalog import Case
from conformance.faults import Fault, Request, Response, Subject, request_of, with_unknown_fields
from coterie.api import channel

# Not the address of the nodes: a port of the proxy could otherwise be that of a node that is starting.
# Other systems have only one loopback address.
HOST = "127.0.0.2" if sys.platform == "linux" else "127.0.0.1"
REQUEST_HEADERS = (
    "accept",
    "authorization",
    "content-type",
    "coterie-cluster",
    "idempotency-key",
    "last-event-id",
)
RESPONSE_HEADERS = ("content-type", "coterie-cluster", "coterie-index", "location", "retry-after")

Forward: TypeAlias = Callable[[], Awaitable[Response]]


class Cut(Exception):
    """The connection of the client has to be closed without a response."""


@dataclass
class Endpoint:
    """A port of the proxy, and the URL of its node. Nothing passes before `silent_until` is set."""

    number: int
    node: str
    url: str = ""
    silent_until: asyncio.Event | None = None
    connections: set[asyncio.Transport] = field(default_factory=set)

    async def after_silence(self) -> None:
        """Wait while the endpoint is silent."""
        if self.silent_until is not None:
            await self.silent_until.wait()

    def cut(self) -> None:
        """Close all connections of the client."""
        while self.connections:
            _abort(self.connections.pop())


class Proxy:
    """The endpoints of one case.

    Args:
        nodes: URL of the node for each endpoint.
        other: URL of a node of another cluster.
        http: for connections to the nodes.
        log: called with each line of the transcript.

    Attributes:
        faults: the first one that applies to a message is used.
    """

    def __init__(
        self,
        case: Case,
        nodes: Sequence[str],
        other: str,
        http: aiohttp.ClientSession,
        log: Callable[[str], None],
    ) -> None:
        self.case = case
        self.endpoints = [Endpoint(number, node) for number, node in enumerate(nodes, 1)]
        self.faults: list[Fault] = []
        self._other = other
        self._http = http
        self._log = log
        self._runners: list[web.ServerRunner] = []

    async def start(self, tls: ssl.SSLContext | None) -> None:
        """Listen on a free port for each endpoint."""
        for endpoint in self.endpoints:
            server = web.Server(
                partial(self._handle, endpoint), handler_cancellation=True, access_log=None
            )
            self._runners.append(runner := web.ServerRunner(server, shutdown_timeout=0.1))
            await runner.setup()
            site = web.SockSite(runner, socket.create_server((HOST, 0)), ssl_context=tls)
            await site.start()
            endpoint.url = site.name

    async def close(self) -> None:
        """Close all ports and connections."""
        self.cut()
        for runner in self._runners:
            await runner.cleanup()

    def cut(self) -> None:
        """Close all connections of the client."""
        for endpoint in self.endpoints:
            endpoint.cut()

    def log(self, endpoint: Endpoint, text: str) -> None:
        """Add a line to the transcript."""
        self._log(f"proxy{endpoint.number} {text}")

    # Faults.

    async def exchange(
        self, endpoint: Endpoint, request: Request, forward: Forward, relay: Relay | None = None
    ) -> list[Response]:
        """Pass a request to the node, and return the responses for the client.

        Args:
            relay: the channel of the request; None for HTTP.

        Raises:
            Cut: the request or its response is dropped.
        """
        self.log(endpoint, f"→ {'channel' if relay else 'http'} {request} {request.key or ''}")
        await endpoint.after_silence()
        fault = self._fault_for(str(request), "request")
        if fault is not None and request.key:
            fault.slots.add(request.key.partition(":")[0])
        if fault is None:
            responses = [await self._forward(endpoint, request, forward)]
        elif fault.action.endswith("_response"):
            response = await self._forward(endpoint, request, forward)
            responses = await self._apply_to_response(fault, endpoint, response)
        elif injected := await self._apply_to_request(fault, endpoint, request, relay):
            responses = [injected]
        else:
            responses = [await self._forward(endpoint, request, forward)]
            if fault.action == "drain":
                endpoint.silent_until = fault.resumed
        if self.case.unknown_fields:
            return [replace(each, body=with_unknown_fields(each.body)) for each in responses]
        return responses

    async def event(self, endpoint: Endpoint, data: Any) -> Any:
        """Return the data of a push or of an event of a watch, for the client.

        Raises:
            Cut: it is dropped.
        """
        self.log(endpoint, f"← event {(text := json.dumps(data))}")
        await endpoint.after_silence()
        if fault := self._fault_for(text, "event"):
            self._trigger(fault, endpoint)
            raise Cut
        return with_unknown_fields(data) if self.case.unknown_fields else data

    def _fault_for(self, text: str, subject: Subject) -> Fault | None:
        return next((each for each in self.faults if each.applies_to(text, subject)), None)

    def _trigger(self, fault: Fault, endpoint: Endpoint) -> None:
        self.log(endpoint, f"! {fault.action} {fault.code or ''}")
        fault.count += 1
        fault.endpoints.add(endpoint.number)
        fault.triggered.set()

    async def _forward(self, endpoint: Endpoint, request: Request, forward: Forward) -> Response:
        await endpoint.after_silence()
        response = await forward()
        self.log(endpoint, f"← {request.call} {response.status} {response.body}")
        await endpoint.after_silence()
        return response

    async def _apply_to_request(
        self, fault: Fault, endpoint: Endpoint, request: Request, relay: Relay | None
    ) -> Response | None:
        """Apply a fault; return the response if the request is not to be forwarded."""
        self._trigger(fault, endpoint)
        match fault.action:
            case "respond":
                if fault.for_ms is not None:
                    await fault.held()
                return fault.injected()
            case "drop_request":
                raise Cut
            case "delay_request":
                fault.delayed.append(request)
                raise Cut
            case "hold_request":
                await fault.held()
            case "silence":
                for each in self.endpoints:
                    each.silent_until = fault.resumed
            case "silence_endpoint":
                endpoint.silent_until = fault.resumed
            case "reroute" if endpoint.node != self._other:
                for each in self.endpoints:
                    each.node = each.node if each is endpoint else self._other
                self.cut()
                raise Cut
            case "drain" if relay is not None:
                await relay.send([0, "draining", {"nodes": []}, None])
        return None

    async def _apply_to_response(
        self, fault: Fault, endpoint: Endpoint, response: Response
    ) -> list[Response]:
        self._trigger(fault, endpoint)
        fault.response = fault.response or response.body
        if fault.action == "drop_response":
            raise Cut
        if fault.action == "repeat_response":
            return [response, response]
        await fault.held()
        return [response]

    # Connections.

    async def _handle(self, endpoint: Endpoint, request: web.BaseRequest) -> web.StreamResponse:
        if (connection := request.transport) is None:
            return web.Response()
        endpoint.connections.add(connection)
        headers = _only(request.headers, REQUEST_HEADERS)
        serve = self._serve_channel if request.path == channel.PATH else self._serve_http
        try:
            return await serve(endpoint, request, headers)
        except* (Cut, aiohttp.ClientError, OSError):
            _abort(connection)
        return web.Response()

    async def _serve_http(
        self, endpoint: Endpoint, request: web.BaseRequest, headers: dict[str, str]
    ) -> web.StreamResponse:
        # Not `request.read`, whose limit would refuse a large body before a node does.
        data = await request.content.read()
        call = f"{request.method} {request.raw_path}"
        stream: aiohttp.ClientResponse | None = None

        async def forward() -> Response:
            nonlocal stream
            url = URL(endpoint.node + request.raw_path, encoded=True)
            found = await stack.enter_async_context(
                self._http.request(request.method, url, headers=headers, data=data or None)
            )
            kept = _only(found.headers, RESPONSE_HEADERS)
            if found.content_type == "text/event-stream":
                stream = found
                return Response(found.status, None, kept)
            return Response(found.status, _decoded(await found.read()), kept)

        async with contextlib.AsyncExitStack() as stack:
            sent = Request(call, _decoded(data), headers.get("idempotency-key"))
            response, *_ = await self.exchange(endpoint, sent, forward)
            if stream is not None:
                return await self._serve_events(endpoint, request, response, stream)
        if isinstance(response.body, bytes | None):
            return web.Response(
                status=response.status, body=response.body, headers=response.headers
            )
        headers = {"content-type": "application/problem+json"} | response.headers
        body = json.dumps(response.body).encode()
        return web.Response(status=response.status, body=body, headers=headers)

    async def _serve_events(
        self,
        endpoint: Endpoint,
        request: web.BaseRequest,
        head: Response,
        stream: aiohttp.ClientResponse,
    ) -> web.StreamResponse:
        response = web.StreamResponse(headers=head.headers)
        await response.prepare(request)
        while message := await stream.content.readuntil(b"\n\n"):
            await endpoint.after_silence()
            lines = message.split(b"\n")
            for at, line in enumerate(lines):
                if line.startswith(b"data:"):
                    data = await self.event(endpoint, json.loads(line.removeprefix(b"data:")))
                    lines[at] = f"data: {json.dumps(data)}".encode()
            await response.write(b"\n".join(lines))
        return response

    async def _serve_channel(
        self, endpoint: Endpoint, request: web.BaseRequest, headers: dict[str, str]
    ) -> web.StreamResponse:
        self.log(endpoint, "→ handshake")
        await endpoint.after_silence()
        if fault := self._fault_for("", "handshake"):
            self._trigger(fault, endpoint)
            await fault.held()
        if not self.case.channel:
            return web.Response(status=400, text="this proxy does not pass on the header Upgrade")
        handshakes = []

        async def keep_response(
            sent: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
        ) -> aiohttp.ClientResponse:
            # `ws_connect` drops the headers of the response, and the body of a refusal.
            found = await send(sent)
            body = None if found.status == 101 else await found.read()
            kept = _only(found.headers, RESPONSE_HEADERS)
            handshakes.append(web.Response(status=found.status, body=body, headers=kept))
            return found

        offered = request.headers.get("Sec-WebSocket-Protocol", "").replace(",", " ").split()
        async with aiohttp.ClientSession(middlewares=[keep_response]) as http:
            try:
                node = await http.ws_connect(
                    endpoint.node + channel.PATH, headers=headers, protocols=offered, max_msg_size=0
                )
            except aiohttp.WSServerHandshakeError as refusal:
                self.log(endpoint, f"← handshake {refusal.status}")
                return handshakes[0]
            client = web.WebSocketResponse(protocols=[node.protocol or ""], compress=False)
            client.headers.update(handshakes[0].headers)
            async with node:
                await client.prepare(request)
                await Relay(self, endpoint, client, node).run()
        return client


class Relay:
    """Passes the items of one channel between the client and the node."""

    def __init__(
        self,
        proxy: Proxy,
        endpoint: Endpoint,
        client: web.WebSocketResponse,
        node: aiohttp.ClientWebSocketResponse,
    ) -> None:
        self._proxy = proxy
        self._endpoint = endpoint
        self._client = client
        self._node = node
        self._responses: dict[int, asyncio.Future[Response]] = {}

    async def run(self) -> None:
        """Relay until one side closes the channel."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._read_node())
            async for message in self._client:
                for item in self._items(message):
                    group.create_task(self._pass_on(item))
            raise Cut

    async def send(self, item: list[Any]) -> None:
        """Send an item to the client."""
        if self._proxy.case.unknown_fields:
            await self._write(self._client, [0, "future", {}, None], [*item, {}, "future"])
        else:
            await self._write(self._client, item)

    async def _pass_on(self, item: list[Any]) -> None:
        id, call, body, key = [*item, None, None][:4]
        if call == channel.CANCEL:
            self._proxy.log(self._endpoint, f"→ cancel {id}")
            await self._endpoint.after_silence()
            await self._write(self._node, item)
            return

        async def forward() -> Response:
            response = self._responses[id] = asyncio.Future[Response]()
            await self._write(self._node, item)
            return await response

        request = request_of(call, body, key)
        for each in await self._proxy.exchange(self._endpoint, request, forward, self):
            await self.send([id, each.status, each.body, each.index, each.headers])

    async def _read_node(self) -> None:
        async for message in self._node:
            for id, status, body, index, *rest in self._items(message):
                if isinstance(status, int):
                    self._responses.pop(id).set_result(Response(status, body, rest[0], index))
                    # Let the response pass before the items that follow it.
                    await asyncio.sleep(0)
                elif id or self._proxy.case.pushes:
                    await self.send(
                        [id, status, await self._proxy.event(self._endpoint, body), index]
                    )
        await self._endpoint.after_silence()
        if self._node.close_code == channel.DRAINED:
            await self._client.close(code=channel.DRAINED)
        raise Cut

    def _items(self, message: aiohttp.WSMessage) -> Any:
        if message.type == aiohttp.WSMsgType.ERROR:
            raise Cut
        return (json.loads if isinstance(message.data, str) else cbor2.loads)(message.data)

    async def _write(
        self, to: web.WebSocketResponse | aiohttp.ClientWebSocketResponse, *items: list[Any]
    ) -> None:
        if self._node.protocol == channel.CBOR:
            await to.send_bytes(cbor2.dumps(items))
        else:
            await to.send_json(items)


def _only(headers: Mapping[str, str], names: Sequence[str]) -> dict[str, str]:
    return {name: headers[name] for name in names if name in headers}


def _abort(connection: asyncio.Transport) -> None:
    # A TLS connection cannot be aborted after it was closed.
    if not connection.is_closing():
        connection.abort()


def _decoded(data: bytes) -> Any:
    """Return the JSON value of a body; None if it is empty, and its bytes if it is not JSON."""
    try:
        return json.loads(data) if data else None
    except ValueError:
        return data
