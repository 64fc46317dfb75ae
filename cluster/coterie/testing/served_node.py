"""A gateway with a single node, whose time can follow real time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from coterie.client.rpc.clock import now_ms
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.testing.local_node import LocalNode


class ServedNode:
    """One node and its gateway.

    Attributes:
        endpoint: URL of the API.
        flows: cluster time follows real time.
    """

    def __init__(self, wall_ms: int | None = None) -> None:
        self.node = LocalNode(wall_ms=wall_ms)
        # A slow machine or a debugger is not an overload.
        self.gateway = Gateway(self.node, GatewaySettings(queue_timeout_ms=86_400_000))
        self.flows = True

    @property
    def endpoint(self) -> str:
        host, port = self.gateway.addresses[0]
        return f"{host}:{port}"

    async def flow(self) -> None:
        """Let cluster time follow real time."""
        before_ms = now_ms()
        while True:
            await asyncio.sleep(0.01)
            passed_ms, before_ms = now_ms() - before_ms, now_ms()
            if self.flows and passed_ms > 0:
                self.node.advance(passed_ms)


@contextlib.asynccontextmanager
async def running_node(wall_ms: int | None = None) -> AsyncIterator[ServedNode]:
    """Run a node until the end of the block. Schedules become due only if it has a `wall_ms`."""
    served = ServedNode(wall_ms)
    await served.gateway.start("127.0.0.1", 0)
    flowing = asyncio.create_task(served.flow())
    try:
        yield served
    finally:
        flowing.cancel()
        await asyncio.gather(flowing, return_exceptions=True)
        await served.gateway.stop(grace_s=0.1)
