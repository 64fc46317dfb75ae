"""The common part of workloads: concurrent clients, and their sessions.

All requests are recorded.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.clients import Ask, Client, Links, Reply
from jepsen.history import Type
from jepsen.verdicts import Checker

SETTLE_S: Final = 30.0
"""Time limit for repeating an operation after the end of all faults; by then it must succeed."""

RETRY_S: Final = 6.0
"""Time for which a client with retries repeats an operation under faults."""

ReplyFilter = Callable[[Ask, Reply], Reply]


class Workload(ABC):
    """The operations of clients, and their checkers.

    The runner calls `prepare`, then `run` under faults until it has set `arena.stop`, ends all
    faults, calls `settle`, and passes the whole history to each of `checkers`.

    Args:
        pace_s: mean pause of a client between two operations.
        clients: number of clients; by default chosen by the workload.
        reply_filter: see `Links`.

    Attributes:
        allows_lost_writes: its checkers pass after a fault that `loses_writes`.
    """

    name = ""
    allows_lost_writes = False
    clients = 6

    def __init__(
        self,
        *,
        pace_s: float = 0.12,
        clients: int | None = None,
        reply_filter: ReplyFilter | None = None,
    ):
        self.pace_s = pace_s
        if clients is not None:
            self.clients = clients
        self.sessions: list[KeptSession] = []
        self._reply_filter = reply_filter

    def links(self, arena: Arena) -> Links:
        """Return connections for one phase; closed at the end of the block."""
        return Links(arena, self._reply_filter)

    async def prepare(self, arena: Arena) -> None:  # noqa: B027 - most need nothing
        """Create the objects that the workload needs."""

    async def run(self, arena: Arena) -> None:
        """Run all clients."""
        async with self.links(arena) as links:
            await together(self.tasks(links))

    async def settle(self, arena: Arena) -> None:  # noqa: B027 - some leave nothing
        """End remaining work, and read the final state."""

    @abstractmethod
    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        """Return the concurrent activities of the run."""

    @abstractmethod
    def checkers(self) -> Sequence[Checker]:
        """Return the checkers for this workload. They share no state with a run."""

    async def pause(self, client: Client) -> bool:
        """Pause between two operations, and while the slot is paused.

        Returns:
            Whether the run continues.
        """
        arena = client.arena
        if not await arena.rest(self.pace_s * client.rng.uniform(0.3, 1.7)):
            return False
        await wait_unless_stopped(arena, client.slot)
        return not arena.stop.is_set()

    def unique(self, arena: Arena, *parts: object) -> str:
        """Return a name that no other run on the same cluster uses."""
        suffix = arena.rng_for(self.name).getrandbits(32)
        return "/".join([self.name, f"{suffix:08x}", *map(str, parts)])

    def session(self, client: Client, ttl_ms: int) -> KeptSession:
        """Return a session for a client; `close_sessions` ends it."""
        self.sessions.append(KeptSession(client, ttl_ms))
        return self.sessions[-1]

    async def close_sessions(self, client: Client) -> None:
        """End all remaining sessions. Called after the end of all faults."""
        for kept in self.sessions:
            if kept.session is not None:
                await call(client, "session.close", kept.session, retry_s=SETTLE_S)
                kept.session = None


class KeptSession:
    """A session of the cluster, and a process that renews it.

    Attributes:
        session: its id; None if there is none.
        is_asleep: it is currently not renewed.
    """

    def __init__(self, client: Client, ttl_ms: int):
        self.ttl_ms = ttl_ms
        self.session: str | None = None
        self.is_asleep = False
        self._client = client
        self._keeper = client.links.client(client.slot, f"{client.name}/keeper")

    async def open(self) -> str | None:
        """Return the session; open a new one if there is none. Return None if this fails."""
        if self.session is None:
            reply = await call(self._client, "session.open", retry_s=RETRY_S, ttl_ms=self.ttl_ms)
            if reply.is_ok:
                self.session = str(reply.body["session"])
        return self.session

    async def give_up(self) -> None:
        """Close the session, because its grants are unknown, or to test its end."""
        if self.session is not None:
            session, self.session = self.session, None
            await call(self._client, "session.close", session, retry_s=RETRY_S)

    def drop(self) -> None:
        """Stop using the session without closing it, as after a crash; it ends by its TTL."""
        self.session = None

    async def learn(self, reply: Reply) -> None:
        """Update the state from the response to a write of the session."""
        if reply.outcome is Type.INFO:
            await self.give_up()
        elif reply.error in {"session_expired", "session_not_found"}:
            self.drop()

    async def keep(self) -> None:
        """Renew the session until the end of the run."""
        arena = self._client.arena
        while await arena.rest(self.ttl_ms / 4_000):
            await wait_unless_stopped(arena, self._client.slot)
            session = self.session
            if session is None or self.is_asleep or arena.stop.is_set():
                continue
            reply = await call(
                self._keeper,
                "session.keepalive",
                session,
                retry_s=self.ttl_ms / 3_000,
                timeout_s=self.ttl_ms / 4_000,
            )
            if reply.status in {404, 410} and session == self.session:
                self.drop()


async def together(tasks: Iterable[Awaitable[Any]]) -> None:
    """Run several activities concurrently; the first exception cancels the others."""
    async with asyncio.TaskGroup() as group:
        for task in tasks:
            group.create_task(_as_coroutine(task))


async def wait_unless_stopped(arena: Arena, slot: int) -> None:
    """Wait while the slot is paused, but at most until the end of the run."""
    if not arena.is_paused(slot):
        return
    waits = [
        asyncio.ensure_future(arena.wait_resumed(slot)),
        asyncio.ensure_future(arena.stop.wait()),
    ]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()


async def _as_coroutine(task: Awaitable[Any]) -> None:
    await task
