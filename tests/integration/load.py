"""Clients that use locks while a test does something else to the cluster.

Random faults, histories and their checkers are in `jepsen-style/`.
"""

from __future__ import annotations

import asyncio
import itertools
from abc import ABC, abstractmethod
from typing import Self

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import path_of
from coterie.client.rpc.retry import Policy
from coterie.errors import Refused
from jepsen.progress import progress, until
from tests.integration.cluster import CALL_S, NAMES, Cluster, Reply

# Time after which a client uses another node.
LOAD_POLICY = Policy(attempt_ms=3_000, connect_ms=1_000)
WAIT_MS = 2_000
CALL_MS = int(CALL_S * 1_000)
# How long clients hold a lock. Without this, they would use all processors, and delay elections and restarts.
HOLD_S = 0.03

_numbers = itertools.count(1)


class Clients(ABC):
    """Clients that run during the block. An error of a client fails the test.

    Attributes:
        successes: number of acknowledged operations.
    """

    def __init__(self, cluster: Cluster, count: int):
        self.successes = 0
        self._cluster = cluster
        self._count = count
        self._is_over = False
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self._tasks = [asyncio.create_task(self._client(number)) for number in range(self._count)]
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, _: object) -> None:
        self._is_over = True

        async def are_done() -> bool:
            return all(task.done() for task in self._tasks)

        try:
            if error is None:
                await until(are_done, "the end of all clients")
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
        if error is None:
            self._check_clients()

    async def grow(self, more: int) -> None:
        """Wait for this number of new successes."""
        wanted = self.successes + more

        async def grown() -> bool:
            self._cluster.check_none_crashed()
            self._check_clients()
            return self.successes >= wanted

        await until(grown, f"{more} more successes")

    def _check_clients(self) -> None:
        for task in self._tasks:
            if task.done():
                task.result()

    def _count_success(self) -> None:
        self.successes += 1
        progress.mark()

    @abstractmethod
    async def _client(self, number: int) -> None:
        """Run one client until `_is_over`."""


class Load(Clients):
    """Clients that acquire and release a few locks during the block.

    Each client also holds a lock of its own all the time. Clients use all nodes, and repeat
    requests if that is safe. Each grant is a success. At the end, the state of the cluster is checked.

    Attributes:
        tokens: the latest fencing token of each shared lock.
    """

    def __init__(
        self, cluster: Cluster, *, clients: int, locks: int, asked: tuple[str, ...] | None = None
    ):
        super().__init__(cluster, clients)
        self.tokens: dict[str, int] = {}
        self._in_use: set[str] = set()
        self._asked = asked or tuple(cluster.members)
        self._locks = locks
        # Not `id`, which can be reused, while the locks are still held.
        self.name = f"load-{next(_numbers)}"
        self._own: dict[str, tuple[str, int]] = {}

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        await self.grow(self._count)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, _: object) -> None:
        await super().__aexit__(kind, error, _)
        if error is None:
            await self._check_state()

    async def _client(self, number: int) -> None:
        # Each client starts with another node.
        at = number % len(self._asked)
        urls = [self._cluster.members[name].url for name in self._asked[at:] + self._asked[:at]]
        async with AsyncClient(urls, policy=LOAD_POLICY, timeout_ms=CALL_MS) as client:
            session = (await client.open_session(ttl_ms=3_600_000)).session
            own = f"{self.name}/own/{number}"
            grant = await client.acquire(session, own, wait_ms=WAIT_MS)
            self._own[own] = grant.id, grant.token
            lock = f"{self.name}/{number % self._locks}"
            while not self._is_over:
                await self._cycle(client, session, lock)

    async def _cycle(self, client: AsyncClient, session: str, lock: str) -> None:
        try:
            grant = await client.acquire(session, lock, wait_ms=WAIT_MS)
        except Refused as refused:
            # The SDK cancels an overdue attempt, and the node then undoes its grant.
            assert refused.code in {"lock_held", "grant_ended"}, refused
            return
        assert lock not in self._in_use, f"{lock} has two holders"
        assert grant.token > self.tokens.get(lock, 0), f"the token of {lock} did not increase"
        self._in_use.add(lock)
        self.tokens[lock] = grant.token
        self._count_success()
        await asyncio.sleep(HOLD_S)
        self._in_use.remove(lock)
        await client.release(session, lock, grant.token)

    async def _check_state(self) -> None:
        """Check on all nodes that the own locks are held, and the others are free."""
        cluster = self._cluster
        await cluster.agree()
        locks = [f"{self.name}/{number}" for number in range(self._locks)]
        expected = {own: [holder] for own, holder in self._own.items()}
        expected |= {lock: [] for lock in locks}
        for node in cluster.members:
            held = await asyncio.gather(*(cluster.holders(node, name) for name in expected))
            assert dict(zip(expected, held, strict=True)) == expected, node
            for waiting in await asyncio.gather(*(cluster.waiters(node, name) for name in locks)):
                assert waiting == [], node


class Traffic(Clients):
    """Clients that detect every interruption during the block.

    Each client uses only one node, opens new connections, and repeats a request only if the
    response allows it. Each acquire and each release is a success.
    """

    def __init__(self, cluster: Cluster, *, clients: int = 6):
        super().__init__(cluster, clients)

    async def _client(self, number: int) -> None:
        cluster, node = self._cluster, NAMES[number % len(NAMES)]
        # A new name, because a test that has failed leaves its locks held.
        lock = f"traffic-{next(_numbers)}"
        session = await cluster.open_session(node)
        cycle = 0
        while not self._is_over:
            cycle += 1
            granted = await self._asked(node, lock, "acquire", {"session": session}, cycle)
            held = {"session": session, "token": granted.body["token"]}
            assert await self._holders(node, lock) == [(session, held["token"])]
            await asyncio.sleep(HOLD_S)
            await self._asked(node, lock, "release", held, cycle)

    async def _holders(self, node: str, lock: str) -> list[tuple[str, int]]:
        while True:
            reply = await self._cluster.get(node, path_of("locks", lock))
            if reply.status == 200:
                return [(one["session"], one["token"]) for one in reply.body["holders"]]
            assert reply.body["retryable"] is True, reply

    async def _asked(
        self, node: str, lock: str, verb: str, body: dict[str, object], cycle: int
    ) -> Reply:
        path, key = path_of("locks", lock, verb), f"{body['session']}-{verb}-{cycle}"
        while True:
            reply = await self._cluster.ask(node, "POST", path, body, key=key)
            if reply.status == 200:
                self._count_success()
                return reply
            assert reply.body["retryable"] is True, reply
