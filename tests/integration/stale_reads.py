"""Reads at a node that is cut off, and the check that none of them is stale.

All times are from the clock of one process, so they show the order of events.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from coterie.client.rpc.requests import path_of
from jepsen.progress import until
from tests.integration.cluster import Cluster, Reply


@dataclass(slots=True)
class Hold:
    """An acknowledged grant.

    Attributes:
        granted_s: when the client received the response.
        left_s: when the client started to release it; None before that.
    """

    lock: str
    session: str
    token: int
    granted_s: float
    left_s: float | None = None


async def hold(cluster: Cluster, node: str, lock: str, session: str) -> Hold:
    """Acquire a free lock through a node."""
    token = await cluster.granted(node, lock, session)
    return Hold(lock, session, token, time.monotonic())


async def leave(cluster: Cluster, node: str, held: Hold) -> None:
    """Release a lock through a node."""
    held.left_s = time.monotonic()
    await cluster.released(node, held.lock, held.session, held.token)


def check_reads(replies: list[Reply], holds: list[Hold]) -> None:
    """Check that reads include everything that was acknowledged before they were sent.

    Args:
        replies: responses to linearizable reads of a lock. Errors must be definite.
        holds: all grants of this lock.

    Raises:
        AssertionError: with the response, and the grant that it should have.
    """
    for reply in replies:
        if reply.status != 200:
            assert reply.status in {503, 504} and reply.body["definite"], reply
            continue
        known = [hold for hold in holds if hold.granted_s < reply.sent_s]
        newest = max(known, key=lambda hold: hold.token, default=None)
        if newest is None:
            continue
        shown = [holder["token"] for holder in reply.body["holders"]]
        if shown:
            assert shown[0] >= newest.token, f"{reply} after {newest}"
        else:
            left_s = newest.left_s
            assert left_s is not None and left_s < reply.responded_s, f"{reply} after {newest}"


class Reads:
    """Repeated reads of a lock at a node during the block.

    Attributes:
        replies: all responses in order.
    """

    def __init__(self, cluster: Cluster, node: str, lock: str, *, lanes: int = 4):
        self.replies: list[Reply] = []
        self._cluster = cluster
        self._node = node
        self._lock = lock
        self._lanes = lanes
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self._tasks = [asyncio.create_task(self._read()) for _ in range(self._lanes)]
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result

    async def until(self, fits: Callable[[Reply], bool]) -> Reply:
        """Wait for a new response that matches."""
        seen = len(self.replies)

        async def found() -> Reply | None:
            return next(filter(fits, self.replies[seen:]), None)

        reply: Reply = await until(found, f"such an answer of {self._node}")
        return reply

    def check(self, holds: list[Hold]) -> None:
        """Check that no response is stale, given all grants of this lock."""
        check_reads(self.replies, holds)

    async def _read(self) -> None:
        path = path_of("locks", self._lock)
        while True:
            self.replies.append(await self._cluster.get(self._node, path))
