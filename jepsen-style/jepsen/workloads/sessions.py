"""Sessions that are opened, renewed for a while or not at all, and closed or left to expire.

The checkers compare the times at which clients sent requests with the times at which others
received responses, all from one clock. Each session holds its own lock, which must be released with
it.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.locks import MutualExclusion
from jepsen.checkers.sessions import Sessions as SessionsChecker
from jepsen.checkers.streams import Streams
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, Workload, together, wait_unless_stopped
from jepsen.workloads.watching import Stream

TTLS_MS: Final = (300, 600, 1_000, 2_000)
READ_EVERY_S: Final = 0.1
READS_MAX: Final = 200
"""Number of reads of a session that is not renewed: for twenty times its TTL."""


class Sessions(Workload):
    """Clients that use one short session after another, a reader for each session, and streams."""

    name = "sessions"
    streams = 2

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._alive: dict[int, str] = {}
        self._streams: list[Stream] = []

    def checkers(self) -> Sequence[Checker]:
        return [SessionsChecker(), Streams(), MutualExclusion()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.clients):
            yield self._live(links.client(number, f"{self.name}/{number}"), number)
            yield self._read(links.client(number + 1, f"{self.name}/look/{number}"), number)
        yield self._renew_many(links.client(0, f"{self.name}/many"))
        prefix = f"/locks/{self.name}/"
        self._streams = [
            Stream(
                links, number, self.unique(links.arena, "stream", number), ["/sessions/", prefix]
            )
            for number in range(self.streams)
        ]
        for stream in self._streams:
            yield stream.follow(links)

    async def settle(self, arena: Arena) -> None:
        """Use a few more sessions without faults, to check whether they expire in time."""
        async with self.links(arena) as links:
            await together(
                self._last(links.client(number, f"{self.name}/settle/{number}"), number, ttl_ms)
                for number, ttl_ms in enumerate(TTLS_MS)
            )

    async def _last(self, client: Client, number: int, ttl_ms: int) -> None:
        """Open a session, do not renew it, and read it until it has expired."""
        opened = await call(client, "session.open", retry_s=SETTLE_S, ttl_ms=ttl_ms)
        if not opened.is_ok:
            return
        session, lock = opened.body["session"], self.unique(client.arena, "last", number)
        await call(client, "lock.acquire", lock, retry_s=SETTLE_S, session=session)
        for _ in range(READS_MAX):
            reply = await call(client, "session.read", session, retry_s=SETTLE_S)
            if reply.status in {404, 410}:
                break
            await client.pause(ttl_ms / 10_000)
        await call(client, "lock.read", lock, retry_s=SETTLE_S)

    async def _live(self, client: Client, number: int) -> None:
        rng, lifetimes = client.rng, 0
        while await self.pause(client):
            lifetimes += 1
            ttl_ms = rng.choice(TTLS_MS)
            opened = await call(client, "session.open", retry_s=RETRY_S, ttl_ms=ttl_ms)
            if not opened.is_ok:
                continue
            session = opened.body["session"]
            self._alive[number] = session
            lock = self.unique(client.arena, number, lifetimes)
            await call(client, "lock.acquire", lock, session=session)
            for _ in range(rng.choice((0, 1, 3, 8))):
                await client.arena.rest(ttl_ms / 1_000 * rng.uniform(0.1, 0.8))
                await wait_unless_stopped(client.arena, client.slot)
                renewed = await call(client, "session.keepalive", session)
                if renewed.status in {404, 410}:
                    break
            if rng.random() < 0.25:
                await call(client, "session.close", session, retry_s=RETRY_S)
            else:
                await client.arena.rest(1.5 * ttl_ms / 1_000)
            await call(client, "lock.read", lock)

    async def _read(self, client: Client, number: int) -> None:
        while await client.arena.rest(READ_EVERY_S * client.rng.uniform(0.3, 1.7)):
            if number in self._alive:
                await call(client, "session.read", self._alive[number])

    async def _renew_many(self, client: Client) -> None:
        """Renew several sessions in one step, and fewer each time."""
        rng = client.rng
        while await self.pause(client):
            sessions: list[str] = []
            for _ in range(3):
                opened = await call(client, "session.open", retry_s=RETRY_S, ttl_ms=TTLS_MS[2])
                if opened.is_ok:
                    sessions.append(opened.body["session"])
            while sessions and await client.arena.rest(TTLS_MS[2] / 3_000):
                await wait_unless_stopped(client.arena, client.slot)
                await call(client, "session.keepalive_many", sessions=sessions)
                if rng.random() < 0.3:
                    sessions.pop()
