"""Clients that do no more than they must: stop when a renewal fails, or when the TTL has passed since you sent
the last successful one.

They send every request twice with its Idempotency-Key, also renewals, as if the first response was lost,
and believe the second response. They ignore pushes, and acquire again while a release may still be on its way.
Some acquire with a TTL instead of a session. Meanwhile, an operator revokes their grants and
sessions, and the ticket that they claim disappears and is issued again.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.uses import OneHolder
from jepsen.clients import Client, Links, Reply
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, Workload, wait_unless_stopped

TTL_MS: Final = 1_000
WAIT_MS: Final = 400
UNITS: Final = 2
KINDS: Final = ("lock", "semaphore", "ticket", "job")
REVOKE: Final = {"lock": "lock.revoke", "semaphore": "semaphore.revoke", "ticket": "claim.revoke"}

Repeated = tuple[Reply, int]
"""The second response, and the time of the history at which its request was sent."""


class Naive(Workload):
    """Three clients each for a lock, a semaphore, a ticket and a tube."""

    name = "naive"
    clients = 12

    def __init__(self, **options: Any):
        super().__init__(**options)
        # By kind: the newest grant, even if its client has not believed it yet.
        self._granted: dict[str, dict[str, Any]] = {}

    def checkers(self) -> Sequence[Checker]:
        return [OneHolder()]

    async def prepare(self, arena: Arena) -> None:
        async with self.links(arena) as links:
            client, name = links.client(0, f"{self.name}/prepare"), self.unique(arena)
            await call(client, "semaphore.set", name, retry_s=SETTLE_S, limit=UNITS)
            await call(client, "job.put", name, retry_s=SETTLE_S, body="work", ttr_ms=TTL_MS)

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.clients):
            client, kind = links.client(number, f"{self.name}/{number}"), KINDS[number % len(KINDS)]
            if kind == "job":
                yield self._work(client)
            else:
                yield (self._hold_with_ttl if number < len(KINDS) else self._hold)(client, kind)
        yield self._issue(links.client(0, f"{self.name}/issuer"))
        yield self._operate(links.client(1, f"{self.name}/operator"))

    async def _twice(self, client: Client, f: str, key: str, /, **fields: Any) -> Repeated:
        """Send a request, and after a pause, send it again."""
        send = partial(call, client, f, key, request_id=client.new_key(), **fields)
        first = await send()
        if first.is_ok and (kind := f.partition(".")[0]) in REVOKE and "wait_ms" in fields:
            self._granted[kind] = first.body
        await client.arena.rest(TTL_MS / 1_000 * client.rng.choice((0.0, 0.0, 0.1, 0.4)))
        sent_ns = _now_ns(client)
        return await send(retry_s=TTL_MS / 1_000), sent_ns

    async def _hold(self, client: Client, kind: str) -> None:
        while await self.pause(client):
            opened, _ = await self._twice(client, "session.open", "", ttl_ms=TTL_MS)
            if not opened.is_ok:
                continue
            session = opened.body["session"]
            renew = partial(self._twice, client, "session.keepalive", session)
            while not client.arena.stop.is_set():
                renewed, sent_ns = await renew()
                if not renewed.is_ok:
                    break
                hold = {"session": session, "hold": client.new_hold()}
                granted, _ = await self._acquire(client, kind, **hold)
                if granted.is_ok:
                    await self._use_grant(client, kind, granted, sent_ns)
                await self._twice(client, f"{kind}.release", self.unique(client.arena), **hold)
            await self._twice(client, "session.close", session)

    async def _hold_with_ttl(self, client: Client, kind: str) -> None:
        while await self.pause(client):
            granted, sent_ns = await self._acquire(client, kind, ttl_ms=TTL_MS)
            if granted.is_ok:
                await self._use_grant(client, kind, granted, sent_ns)
                members = {"session", "token", "ticket"} & granted.body.keys()
                grant = {member: granted.body[member] for member in members}
                await self._twice(client, f"{kind}.release", self.unique(client.arena), **grant)

    async def _acquire(self, client: Client, kind: str, **fields: Any) -> Repeated:
        acquire = "ticket.claim" if kind == "ticket" else f"{kind}.acquire"
        name = self.unique(client.arena)
        # On a busy machine, two waits take the whole TTL, so a wrong grant after them is never used.
        wait_ms = client.rng.choice((0, WAIT_MS, WAIT_MS))
        if "ttl_ms" in fields and client.rng.random() < 0.8:
            # A repeat is another contender, which mostly finds the object taken by the first.
            sent_ns = _now_ns(client)
            return await call(client, acquire, name, wait_ms=wait_ms, **fields), sent_ns
        return await self._twice(client, acquire, name, wait_ms=wait_ms, **fields)

    async def _use_grant(self, client: Client, kind: str, granted: Reply, renewed_ns: int) -> None:
        name = self.unique(client.arena)
        grant = {member: granted.body[member] for member in ("session", "token")}
        renew = partial(self._twice, client, "session.keepalive", grant["session"])
        limit = UNITS if kind == "semaphore" else 1
        await self._use(client, f"{kind} {name}", {**grant, "limit": limit}, renew, renewed_ns)

    async def _work(self, client: Client) -> None:
        tube = self.unique(client.arena)
        while await self.pause(client):
            reserved, _ = await self._twice(client, "job.reserve", tube, wait_ms=WAIT_MS)
            for job in reserved.body["jobs"] if reserved.is_ok else ():
                grant = {"job": job["job"], "token": job["token"]}
                renew = partial(self._twice, client, "job.touch", tube, **grant)
                touched, sent_ns = await renew()
                if touched.is_ok:
                    await self._use(client, f"job {tube}", {**grant, "limit": 1}, renew, sent_ns)
                    await self._twice(client, "job.release", tube, **grant)

    async def _use(
        self,
        client: Client,
        target: str,
        grant: dict[str, Any],
        renew: Callable[[], Awaitable[Repeated]],
        renewed_ns: int,
    ) -> None:
        """Use a grant for some renewals, and sometimes for the rest of the TTL."""
        began_ns = _now_ns(client)
        for _ in range(client.rng.choice((0, 1, 2, 12))):
            await wait_unless_stopped(client.arena, client.slot)
            if not await client.arena.rest(self.pace_s):
                break
            renewed, sent_ns = await renew()
            if not renewed.is_ok:
                break
            renewed_ns = sent_ns
        else:
            await client.arena.rest(TTL_MS / 1_000 * client.rng.choice((0, 0, 1)))
        times = {"began_ns": began_ns, "renewed_ns": renewed_ns, "ttl_ms": TTL_MS}
        client.note("grant.use", target, grant | times, {})

    async def _issue(self, client: Client) -> None:
        """Issue the ticket under one session after another."""
        name = self.unique(client.arena)
        while await self.pause(client):
            opened = await call(client, "session.open", retry_s=RETRY_S, ttl_ms=3 * TTL_MS)
            if opened.is_ok:
                session = opened.body["session"]
                await call(client, "ticket.issue", name, session=session, ticket="t")
                await client.arena.rest(4 * TTL_MS / 1_000 * client.rng.random())
                await call(client, "session.close", session, retry_s=RETRY_S)

    async def _operate(self, client: Client) -> None:
        """Revoke the newest grant of a kind, or its session."""
        rng = client.rng
        while await client.arena.rest(5 * self.pace_s * rng.random()):
            kind = rng.choice(KINDS)
            if (grant := self._granted.pop(kind, None)) is None:
                continue
            f, key, fields = "session.revoke", grant["session"], {}
            if rng.random() < 0.8:
                f, key, fields = REVOKE[kind], self.unique(client.arena), {"token": grant["token"]}
                fields |= {"ticket": "t"} if kind == "ticket" else {}
            await call(client, f, key, retry_s=RETRY_S, force=rng.random() < 0.3, **fields)


def _now_ns(client: Client) -> int:
    return time.monotonic_ns() - client.arena.recorder.began_ns
