"""A few contended locks, acquired with and without waiting, exclusively and shared, one and several
at a time.

A client ends its session after a request without a response, or a release that has failed. So a session has at most
one grant of a lock, as the model for linearizability requires. `naive.py` has clients that go on.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.durability import Durability
from jepsen.checkers.linear import LinearLocks
from jepsen.checkers.locks import MutualExclusion, Tokens
from jepsen.checkers.order import Waiters
from jepsen.checkers.sessions import Sessions
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, KeptSession, Workload

TTLS_MS = (1_500, 3_000, 6_000)


class Locks(Workload):
    """Clients of a few exclusive locks, and a reader for each node."""

    name = "locks"
    count = 3
    shared = 0.0
    several = 0.0

    def checkers(self) -> Sequence[Checker]:
        return [LinearLocks(), MutualExclusion(), Tokens(), Waiters(), Sessions(), Durability()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            # Some clients do not retry, so that there are open operations.
            retry_s = RETRY_S if number % 2 else 0.0
            kept = self.session(client, client.rng.choice(TTLS_MS))
            yield self._hold(client, kept, retry_s)
            yield kept.keep()
        for number in range(len(links.arena.nodes)):
            yield self._read(links.client(number, f"{self.name}/look/{number}"), number)

    async def settle(self, arena: Arena) -> None:
        async with self.links(arena) as links:
            client = links.client(0, f"{self.name}/settle")
            await self._read_all(client)
            await self.close_sessions(client)
            await self._read_all(client)

    def _names(self, arena: Arena) -> list[str]:
        return [self.unique(arena, number) for number in range(self.count)]

    async def _hold(self, client: Client, kept: KeptSession, retry_s: float) -> None:
        rng, names = client.rng, self._names(client.arena)
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            if rng.random() < self.several:
                await self._hold_several(client, kept, session, retry_s)
            else:
                await self._hold_one(client, kept, session, rng.choice(names), retry_s)
            if rng.random() < 0.02:
                await kept.give_up()

    async def _hold_one(
        self, client: Client, kept: KeptSession, session: str, name: str, retry_s: float
    ) -> None:
        rng = client.rng
        fields: dict[str, Any] = {"session": session, "mode": self._mode(client)}
        if retry_s:
            fields["hold"] = client.new_hold()
        if rng.random() < 0.6:
            fields["wait_ms"] = rng.randrange(100, 1_500)
            if rng.random() < 0.2:
                fields["priority"] = 1
        reply = await call(client, "lock.acquire", name, retry_s=retry_s, **fields)
        if not reply.is_ok:
            await kept.learn(reply)
            return
        token = reply.body["token"]
        await self.pause(client)
        if rng.random() < 0.3:
            await call(client, "lock.check", name, token=token)
        released = await call(
            client, "lock.release", name, retry_s=retry_s, session=session, token=token
        )
        if not released.is_ok:
            await kept.give_up()
        if released.is_ok and rng.random() < 0.3:
            # A second release has an outdated token, and must not affect the next holder.
            await call(client, "lock.release", name, session=session, token=token)

    async def _hold_several(
        self, client: Client, kept: KeptSession, session: str, retry_s: float
    ) -> None:
        rng = client.rng
        names = rng.sample(self._names(client.arena), 2)
        locks = [{"name": name, "mode": self._mode(client)} for name in names]
        wait_ms = rng.choice((0, 300, 1_200))
        reply = await call(
            client,
            "lock.acquire_many",
            retry_s=retry_s,
            session=session,
            hold=client.new_hold(),
            locks=locks,
            wait_ms=wait_ms,
        )
        if not reply.is_ok:
            await kept.learn(reply)
            return
        await self.pause(client)
        if rng.random() < 0.1:
            # The end of the session must release all its locks in one step.
            await kept.give_up()
            return
        held = [{"name": lock["name"], "token": lock["token"]} for lock in reply.body["locks"]]
        released = await call(
            client, "lock.release_many", retry_s=retry_s, session=session, locks=held
        )
        if not released.is_ok:
            await kept.give_up()

    def _mode(self, client: Client) -> str:
        return "shared" if client.rng.random() < self.shared else "exclusive"

    async def _read(self, client: Client, number: int) -> None:
        """Read all locks at one node, again and again.

        An isolated leader steps down a fraction of a second after the others have elected a new
        one. A reader that changes nodes would miss this time, while it waits for another node.
        """
        arena = client.arena
        while await self.pause(client):
            node = arena.nodes[number % len(arena.nodes)]
            for name in self._names(arena):
                await call(client, "lock.read", name, at=node)

    async def _read_all(self, client: Client) -> None:
        for name in self._names(client.arena):
            await call(client, "lock.read", name, retry_s=SETTLE_S)


class SharedLocks(Locks):
    """The same with many shared holders."""

    name = "shared-locks"
    shared = 0.6


class MultiLocks(Locks):
    """Several locks in one step, together with clients of single locks."""

    name = "multilocks"
    count = 4
    shared = 0.3
    several = 0.6
