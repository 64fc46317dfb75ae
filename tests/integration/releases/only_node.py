"""A cluster of one real node, with access control."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp

from coterie.config.values import Address
from coterie.launcher.cluster import HOST, LocalCluster, LocalMember
from jepsen.ports import claimed_ports
from tests.integration.cluster import CALL_S


class OnlyNode(LocalCluster):
    """The node n1. Its data is in the subfolder `n1`."""

    http: aiohttp.ClientSession

    async def ask(
        self, call: str, body: object = None, *, token: str | None = None, key: str | None = None
    ) -> Any:
        """Send a request such as `GET /v1/locks`, by default as root. Return the body, also that of an error."""
        method, path = call.split(" ")
        headers = {"Authorization": f"Bearer {token or self.root_token}"}
        headers |= {"Idempotency-Key": key} if key else {}
        url = self.endpoints[0] + path
        async with self.http.request(method, url, json=body, headers=headers) as response:
            return await response.json(content_type=None)

    async def serve(self) -> None:
        """Start the node of an existing cluster, and wait until it is ready."""
        await self.start()
        await self.until_ready(within_s=CALL_S)


@contextlib.asynccontextmanager
async def only_node(folder: Path, **settings: object) -> AsyncIterator[OnlyNode]:
    """Write the settings of a node, and kill it at the end of the block."""
    with contextlib.ExitStack() as claims:
        http, listen, front = (Address(HOST, port) for port in claimed_ports(3, claims))
        member = LocalMember("n1", http, listen, {"beanstalkd": front})
        node = OnlyNode(folder, [member], on_line=print, access=True)
        node.prepare()
        # With this little memory, a small backlog is already packed.
        node.configure("n1", memory_max="128MiB", front_role="fronts", **settings)
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(force_close=True)
        ) as node.http:
            try:
                yield node
            finally:
                await node.kill()
