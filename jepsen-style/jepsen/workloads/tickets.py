"""Tickets of a resource: issued by some clients, claimed by others, removed, and ended with their
issuers.

The name of a ticket contains its issuer, so two issuers never use the same one. A client without a
response ends its session.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.durability import Durability
from jepsen.checkers.locks import Tokens
from jepsen.checkers.sessions import Sessions
from jepsen.checkers.tickets import Claims
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, KeptSession, Workload

ISSUER_TTL_MS: Final = 4_000
CLAIMANT_TTLS_MS: Final = (1_500, 3_000)
TICKETS: Final = 3
"""Number of tickets per issuer."""


class Tickets(Workload):
    """Two issuers, some claimants, and one client that reads."""

    name = "tickets"
    clients = 6
    issuers = 2

    def checkers(self) -> Sequence[Checker]:
        return [Claims(), Tokens(), Sessions(), Durability()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.issuers):
            client = links.client(number, f"{self.name}/issuer/{number}")
            kept = self.session(client, ISSUER_TTL_MS)
            yield self._issue(client, kept, number)
            yield kept.keep()
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            kept = self.session(client, client.rng.choice(CLAIMANT_TTLS_MS))
            yield self._claim(client, kept, RETRY_S if number % 2 else 0.0)
            yield kept.keep()
        yield self._read(links.client(0, f"{self.name}/look"))

    async def settle(self, arena: Arena) -> None:
        async with self.links(arena) as links:
            client = links.client(0, f"{self.name}/settle")
            await call(client, "ticket.read", self.unique(arena), retry_s=SETTLE_S)
            await self.close_sessions(client)
            await call(client, "ticket.read", self.unique(arena), retry_s=SETTLE_S)

    async def _issue(self, client: Client, kept: KeptSession, number: int) -> None:
        rng, name = client.rng, self.unique(client.arena)
        changes = 0
        offered: set[str] = set()
        of: str | None = None
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            if session != of:
                # All tickets ended with the previous session.
                of, offered = session, set()
            ticket = f"{number}-{rng.randrange(TICKETS)}"
            changes += 1
            # Some issued tickets are not changed, so that claims last longer.
            if ticket not in offered or rng.random() < 0.2:
                data = f"{client.name}-{changes}"
                reply = await call(
                    client,
                    "ticket.issue",
                    name,
                    retry_s=RETRY_S,
                    session=session,
                    ticket=ticket,
                    data=data,
                )
                offered.add(ticket)
            elif rng.random() < 0.1:
                reply = await call(
                    client, "ticket.remove", name, retry_s=RETRY_S, session=session, ticket=ticket
                )
                offered.discard(ticket)
            else:
                continue
            await kept.learn(reply)
            if rng.random() < 0.01:
                await kept.give_up()

    async def _claim(self, client: Client, kept: KeptSession, retry_s: float) -> None:
        rng, name = client.rng, self.unique(client.arena)
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            fields: dict[str, Any] = {"session": session}
            if rng.random() < 0.7:
                fields["wait_ms"] = rng.randrange(100, 1_500)
            if rng.random() < 0.2:
                fields["ticket"] = f"{rng.randrange(self.issuers)}-{rng.randrange(TICKETS)}"
            reply = await call(client, "ticket.claim", name, retry_s=retry_s, **fields)
            if not reply.is_ok:
                await kept.learn(reply)
                continue
            await self.pause(client)
            released = await call(
                client,
                "ticket.release",
                name,
                retry_s=retry_s,
                session=session,
                ticket=reply.body["ticket"],
                token=reply.body["token"],
            )
            await kept.learn(released)
            if rng.random() < 0.03:
                await kept.give_up()

    async def _read(self, client: Client) -> None:
        while await self.pause(client):
            await call(client, "ticket.read", self.unique(client.arena))
