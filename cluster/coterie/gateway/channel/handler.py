"""Open channels, and share the time of the node between them."""

from __future__ import annotations

from collections import OrderedDict
from functools import lru_cache
from typing import Final

import structlog
from aiohttp import HttpVersion11, web

from coterie.api.channel import CBOR, JSON
from coterie.gateway.channel.connection import Call, Channel
from coterie.gateway.channel.pushes import SessionPushes
from coterie.gateway.operations.context import Context
from coterie.gateway.operations.parsing import bad_request
from coterie.gateway.operations.route import Stream
from coterie.gateway.replies import CLUSTER_HEADER, Problem
from coterie.net import websocket
from coterie.net.http import SERVER, Connection, RequestHead

_TURNS_S: Final = 0.005
"""Time for the operations of all channels in each iteration of the event loop."""

_CACHED_CALLS_MAX: Final = 2048


class ChannelHandler:
    """The channels of a gateway."""

    def __init__(self, context: Context) -> None:
        self.channels: set[Channel] = set()
        self._context = context
        self._pushes = SessionPushes(context)
        self._find_call = lru_cache(_CACHED_CALLS_MAX)(self._parse_call)
        # Channels with work, in order of their turns.
        self._busy: OrderedDict[Channel, None] = OrderedDict()

    async def serve(
        self, request: web.BaseRequest, head: RequestHead, connection: Connection
    ) -> web.StreamResponse:
        """Open a channel, and return when it is closed. It needs no token: each operation is checked.

        Raises:
            Problem: the handshake is refused.
        """
        headers = self._accept(request, head)
        response = web.StreamResponse(status=101, headers=headers)
        channel = Channel(
            self._context,
            connection,
            self._pushes,
            authorization=head.fields.get(b"authorization"),
            is_cbor=headers.get("Sec-WebSocket-Protocol") == CBOR,
            find_call=self._find_call,
            schedule=self._schedule,
            on_closed=self.channels.discard,
        )
        await response.prepare(request)
        self.channels.add(channel)
        await channel.run()
        return response

    def _accept(self, request: web.BaseRequest, head: RequestHead) -> dict[str, str]:
        """Return the header fields of the response to a handshake."""
        context = self._context
        # Browsers let any page open a WebSocket to any address.
        context.check_sender(head, reads_are_safe=False)
        is_open = request.version == HttpVersion11 and request.keep_alive
        if head.method != "GET" or request.body_exists or not is_open:
            raise bad_request(
                "Upgrade",
                "expected a WebSocket handshake: GET, with HTTP/1.1 and Connection: Upgrade",
            )
        if context.is_draining:
            raise Problem("shutting_down", "this node is shutting down; use another node")
        try:
            headers = websocket.accept(head.fields, (JSON, CBOR)) | {"Server": SERVER}
        except ValueError as error:
            problem = bad_request(*str(error).split(": ", 1))
            problem.headers = {"Sec-WebSocket-Version": "13"}
            raise problem from None
        if context.node.cluster_id is not None:
            headers[CLUSTER_HEADER] = context.node.cluster_id
        return headers

    def _parse_call(self, call: str) -> Call:
        """Parse the method and path of an operation. Most clients repeat theirs, so the result is cached.

        Raises:
            Problem: there is no such operation.
        """
        method, _, target = call.partition(" ")
        if not target.startswith("/") or not target.isprintable():
            raise bad_request(
                "call", "expected method and path, as in POST /v1/locks/orders/acquire"
            )
        path, _, query = target.partition("#")[0].partition("?")
        route = self._context.find_route(method, path)
        is_file = route.method == "GET" and route.answer is None and not isinstance(route, Stream)
        if is_file or method == "HEAD":
            raise bad_request("call", "is not available on a channel; send an HTTP request")
        try:
            return route, path, query, route.read_target(path, query)
        except Problem:
            return route, path, query, None  # The exchange reports it, and counts it for its route.

    def _schedule(self, channel: Channel) -> None:
        """Give a channel turns until it has no more work.

        Turns take a limited part of each loop iteration, so a flood delays neither the log nor the
        keepalives of other clients.
        """
        if not self._busy:
            self._context.loop.call_soon(self._run_turns)
        self._busy[channel] = None

    def _run_turns(self) -> None:
        busy, clock = self._busy, self._context.clock
        until = clock() + _TURNS_S
        while busy:
            channel, _ = busy.popitem(last=False)
            try:
                if channel.take_turn():
                    busy[channel] = None
            except Exception:  # noqa: BLE001 - logged; the other channels continue
                _log.exception("a channel failed")
                channel.connection.force_close()
            if busy and clock() >= until:
                self._context.loop.call_soon(self._run_turns)
                return

    def drain(self) -> None:
        """Send the clients to other nodes. Each channel is closed after its last response."""
        self._pushes.close()
        if self.channels:
            status = self._context.node.status()
            others = [node for node in status.nodes if node.id != status.node]
            data = {"nodes": [node.http for node in others if node.connected and node.http]}
            for channel in self.channels:
                channel.push(0, "draining", data, None)


_log = structlog.get_logger("coterie.gateway")
