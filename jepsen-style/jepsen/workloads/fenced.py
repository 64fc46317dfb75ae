"""Clients that read, change and write an external store under a lock, with pauses.

The store is an object in this process, so the order of its operations is known. A *fenced* store
refuses tokens older than the newest it has seen, also for reads, because a client that read before
another one was granted the lock has outdated data. The unfenced store is the negative control: it
must lose updates, otherwise the experiment could not have detected any. Source: Gray & Cheriton
(leases); Chubby (sequencers); etcd#11457.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.fenced_store import FencedStore, UnfencedStore
from jepsen.checkers.locks import MutualExclusion, Tokens
from jepsen.checkers.sessions import Sessions
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, KeptSession, Workload, wait_unless_stopped

TTL_MS: Final = 800
WAIT_MS: Final = 2_000
STALL_S: Final = 2.0
"""Longer than the TTL of a session and the tolerance for its end."""


class Refused(Exception):
    """The store has seen a newer token.

    Attributes:
        newest: that token.
    """

    def __init__(self, newest: int):
        super().__init__(f"there was a newer token: {newest}")
        self.newest = newest


class Store:
    """Values by item, and the newest token of each.

    Args:
        is_fenced: whether it refuses older tokens.
    """

    def __init__(self, *, is_fenced: bool):
        self._is_fenced = is_fenced
        self._values: dict[str, str | None] = {}
        self._newest: dict[str, int] = {}

    def read(self, item: str, token: int) -> str | None:
        """Return the current value.

        Raises:
            Refused: the token is outdated.
        """
        self._see(item, token)
        return self._values.get(item)

    def write(self, item: str, token: int, value: str) -> str | None:
        """Write a value, and return the previous one.

        Raises:
            Refused: the token is outdated.
        """
        self._see(item, token)
        previous, self._values[item] = self._values.get(item), value
        return previous

    def _see(self, item: str, token: int) -> None:
        newest = self._newest.get(item, 0)
        if self._is_fenced and token < newest:
            raise Refused(newest)
        self._newest[item] = max(newest, token)


class Fenced(Workload):
    """Two items, each protected by a lock of the same name."""

    name = "fenced"
    # The data is in the store, outside the cluster. The store also keeps the tokens that it has seen.
    allows_lost_writes = True
    is_fenced = True
    count = 2

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._store = Store(is_fenced=self.is_fenced)
        self._written = 0

    def checkers(self) -> Sequence[Checker]:
        return [FencedStore(), MutualExclusion(), Tokens(), Sessions()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            kept = self.session(client, TTL_MS)
            yield self._update(client, kept, number)
            yield kept.keep()

    async def settle(self, arena: Arena) -> None:
        async with self.links(arena) as links:
            await self.close_sessions(links.client(0, f"{self.name}/settle"))

    async def _update(self, client: Client, kept: KeptSession, number: int) -> None:
        cycle = 0
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            # Two clients always use the same item and pause there, however short the run is.
            item = self.unique(client.arena, number % self.count)
            reply = await call(
                client, "lock.acquire", item, retry_s=RETRY_S, session=session, wait_ms=WAIT_MS
            )
            if not reply.is_ok:
                await kept.learn(reply)
                continue
            cycle += 1
            stalls = number < self.count and cycle % 4 == 1
            await self._change(client, kept, item, reply.body["token"], stalls=stalls)
            released = await call(
                client,
                "lock.release",
                item,
                retry_s=RETRY_S,
                session=session,
                token=reply.body["token"],
            )
            await kept.learn(released)

    async def _change(
        self, client: Client, kept: KeptSession, item: str, token: int, *, stalls: bool
    ) -> None:
        """Read, pause, and write, whatever happened to the lock in the meantime."""
        try:
            read = self._store.read(item, token)
        except Refused as refused:
            client.note("store.read", item, {"token": token}, _problem(refused), "fenced")
            return
        client.note("store.read", item, {"token": token}, {"value": read})
        kept.is_asleep = stalls
        await client.arena.rest(STALL_S if stalls else self.pace_s * client.rng.random())
        await wait_unless_stopped(client.arena, client.slot)
        kept.is_asleep = False
        self._written += 1
        value = f"{client.name}-{self._written}"
        asked = {"token": token, "read": read, "value": value}
        try:
            previous = self._store.write(item, token, value)
        except Refused as refused:
            client.note("store.write", item, asked, _problem(refused), "fenced")
            return
        client.note("store.write", item, asked, {"previous": previous})


class Unfenced(Fenced):
    """The negative control: the same store without its check."""

    name = "unfenced"
    is_fenced = False

    def checkers(self) -> Sequence[Checker]:
        return [UnfencedStore(), MutualExclusion(), Tokens(), Sessions()]


def _problem(refused: Refused) -> dict[str, Any]:
    return {"code": "fenced", "newest": refused.newest}
