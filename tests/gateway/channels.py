"""A client of the channel for tests, on the WebSocket client of aiohttp."""

from __future__ import annotations

import itertools
from typing import Any

import aiohttp
import msgspec

from coterie.api.channel import CBOR, JSON, PATH
from coterie.wire import cbor
from tests.gateway.conftest import Api, ApiResponse
from tests.sessions import Session, with_secrets


class ChannelClient:
    """Sends items unchanged. The connection is closed with its `Api`."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket
        self._ids = itertools.count(1_000_000)
        self._received: list[list[Any]] = []

    @classmethod
    async def open(cls, api: Api, protocol: str = JSON, **options: Any) -> ChannelClient:
        url = f"http://{api.host}:{api.port}{PATH}"
        return cls(await api.session.ws_connect(url, protocols=[protocol], **options))

    async def send(self, *items: Any) -> None:
        items = with_secrets(items)
        if self.socket.protocol == CBOR:
            await self.socket.send_bytes(cbor.encode(items))
        else:
            await self.socket.send_str(msgspec.json.encode(items).decode())

    async def next(self, id: int) -> list[Any]:
        """Return the next item with this id, without the id."""
        while True:
            for at, item in enumerate(self._received):
                if item[0] == id:
                    return self._received.pop(at)[1:]
            if self.socket.protocol == CBOR:
                self._received += cbor.decode(await self.socket.receive_bytes(), max_bytes=1 << 24)
            else:
                self._received += await self.socket.receive_json()

    async def call(
        self, call: str, body: Any = None, key: str | None = None, **headers: str
    ) -> ApiResponse:
        id = next(self._ids)
        await self.send([id, call, body, key, headers])
        status, body, _, fields = await self.next(id)
        return ApiResponse(status, fields, b"", body)

    async def session(self) -> Session:
        return Session.of((await self.call("POST /v1/sessions", {"ttl": "30s"})).body["session"])

    async def pushes(self) -> list[tuple[str, Any]]:
        """Return the pushes that the node has sent until now."""
        await self.call("GET /livez")
        found = [(item[1], item[2]) for item in self._received if item[0] == 0]
        self._received = [item for item in self._received if item[0] != 0]
        return found
