"""Proxies between one client and all nodes, for tests that need no toxiproxy."""

from __future__ import annotations

import asyncio

from tests.integration.cluster import NAMES, Cluster


class Proxies:
    """Proxies to all nodes, which can block all data or break all connections.

    Attributes:
        endpoints: addresses of the proxies.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._open = {name: asyncio.Event() for name in NAMES}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._cut: set[asyncio.StreamWriter] = set()
        self.endpoints: dict[str, str] = {}

    async def __aenter__(self) -> Proxies:
        for name in NAMES:
            self._open[name].set()

            async def serve(
                reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str = name
            ) -> None:
                await self._carry(name, reader, writer)

            server = await asyncio.start_server(serve, "127.0.0.1", 0)
            self._servers.append(server)
            host, port = server.sockets[0].getsockname()
            self.endpoints[name] = f"{host}:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def silence(self, *names: str) -> None:
        """Block all data in both directions."""
        for name in names:
            self._open[name].clear()

    def open(self, *names: str) -> None:
        """Deliver the blocked data, and all new data."""
        for name in names:
            self._open[name].set()

    def break_off(self) -> None:
        """Break all connections."""
        for writer in self._cut:
            writer.transport.abort()

    async def _carry(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self._cut.add(writer)
        node_writer = None
        try:
            await self._open[name].wait()
            address = self._cluster.members[name].http
            node_reader, node_writer = await asyncio.open_connection(*address)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._copy(name, reader, node_writer))
                group.create_task(self._copy(name, node_reader, writer))
        except* OSError:
            pass
        finally:
            self._cut.discard(writer)
            for each in (writer, node_writer):
                if each is not None:
                    each.transport.abort()

    async def _copy(
        self,
        name: str,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        while data := await reader.read(65_536):
            await self._open[name].wait()
            writer.write(data)
            await writer.drain()
        writer.close()
