"""Open channels, and close them when the node shuts down."""

from __future__ import annotations

from aiohttp import HttpVersion11, web

from coterie.api.channel import CBOR, JSON, NodeDraining
from coterie.gateway.channel.connection import Channel
from coterie.gateway.channel.pushes import SessionPushes
from coterie.gateway.context import Context
from coterie.gateway.operations.parsing import bad_request
from coterie.gateway.replies import CLUSTER_HEADER, Problem
from coterie.net import websocket
from coterie.net.http import SERVER, HttpConnection, RequestHead


class ChannelHandler:
    """The channels of a gateway."""

    def __init__(self, context: Context) -> None:
        self.channels: set[Channel] = set()
        self._context = context
        self._pushes = SessionPushes(context)

    async def serve(
        self, request: web.BaseRequest, head: RequestHead, connection: HttpConnection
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
            authorization=head.field(b"authorization"),
            is_cbor=headers.get("Sec-WebSocket-Protocol") == CBOR,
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

    def drain(self) -> None:
        """Send the clients to other nodes. Each channel is closed after its last response."""
        self._pushes.close()
        if self.channels:
            status = self._context.node.status()
            others = [node for node in status.nodes if node.id != status.node]
            data = NodeDraining([node.http for node in others if node.connected and node.http])
            for channel in self.channels:
                channel.push(0, "draining", data, None)
