"""Open connections come before new ones."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack

import pytest

from coterie.net.limits import Limits
from coterie.net.listener import ACCEPTS_PER_ITERATION, BUSY_CONNECTIONS, Listener

pytestmark = pytest.mark.both_loops


@pytest.mark.parametrize(
    ("waiting", "most"), [(BUSY_CONNECTIONS - 1, ACCEPTS_PER_ITERATION), (BUSY_CONNECTIONS, 1)]
)
async def test_a_busy_server_accepts_slowly(waiting: int, most: int) -> None:
    by_iteration = [0]

    class Counted(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            by_iteration[-1] += 1
            transport.close()

    limits = Limits(limit=99, head_timeout_s=99, clock=lambda: 0.0)
    listener = Listener(limits, Counted, waiting=range(waiting))
    await listener.start("127.0.0.1", 0, None)
    with ExitStack() as clients:
        for _ in range(20):
            clients.enter_context(socket.create_connection(listener.addresses[0]))
        while sum(by_iteration) < 20:
            by_iteration.append(0)
            await asyncio.sleep(0)
    await listener.stop()
    assert max(by_iteration) == most
