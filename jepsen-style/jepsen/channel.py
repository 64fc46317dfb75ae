"""A plain client of the channel. It shares no code with the node or the SDK."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from typing import Any

import aiohttp

RETRY_S = 0.5


class Channel:
    """One WebSocket to a node, which is opened again whenever it has failed."""

    def __init__(self, pool: aiohttp.ClientSession, url: str) -> None:
        self._socket: aiohttp.ClientWebSocketResponse[bool] | None = None
        self._ids = itertools.count(1)
        self._pending: dict[int, asyncio.Future[list[Any] | None]] = {}
        self._running = asyncio.create_task(self._run(pool, f"{url}/v1/channel"))

    @property
    def is_open(self) -> bool:
        return self._socket is not None

    async def call(self, *operation: object) -> list[Any]:
        """Send call, body, key and headers on an open channel; return status, body and index.

        Raises:
            ConnectionError: the channel was closed before the response.
        """
        socket, id = self._socket, next(self._ids)
        assert socket is not None
        future = self._pending[id] = asyncio.get_running_loop().create_future()
        try:
            await socket.send_json([[id, *operation]])
            response: list[Any] | None = await future
        except asyncio.CancelledError:
            with contextlib.suppress(ConnectionError):
                await socket.send_json([[id, "cancel"]])
            raise
        finally:
            del self._pending[id]
        if response is None:
            raise ConnectionResetError("the channel was closed")
        return response

    async def close(self) -> None:
        self._running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._running

    async def _run(self, pool: aiohttp.ClientSession, url: str) -> None:
        no_wait = aiohttp.ClientWSTimeout(ws_close=0.1)
        while True:
            with contextlib.suppress(aiohttp.ClientError, OSError):
                async with asyncio.timeout(4 * RETRY_S):
                    socket = await pool.ws_connect(url, heartbeat=2.0, timeout=no_wait)
                async with socket:
                    await self._read(socket)
            await asyncio.sleep(RETRY_S)

    async def _read(self, socket: aiohttp.ClientWebSocketResponse[bool]) -> None:
        self._socket = socket
        try:
            while (message := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
                for item in message.json():
                    self._resolve(item[0], item[1:4])
        finally:
            self._socket = None
            for id in self._pending:
                self._resolve(id, None)

    def _resolve(self, id: int, response: list[Any] | None) -> None:
        # Pushes have the id 0, which is never pending.
        if (future := self._pending.get(id)) is not None and not future.done():
            future.set_result(response)
