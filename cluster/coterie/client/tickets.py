"""Tickets: sessions issue them for a resource, and other sessions claim them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

from coterie.api.schema.durations import Length
from coterie.api.schema.settings import KEEP
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.held import Grant, Held
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import LeaseRenewer, OnState, call_safely
from coterie.client.leases.session import SessionLease
from coterie.client.objects import BaseObject
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import Default, Payload, payload_in, payload_of
from coterie.client.rpc.requests import ApiRequest, Request, setting
from coterie.client.rpc.responses import ResourceView, TicketClaimed
from coterie.errors import CoterieError, GrantEnded, NotIssuer, Refused

# Prefix of a claimed ticket among the objects that a session holds; offered tickets do not have it.
CLAIMED = "claimed:"
# How often a session checks whether it has got back a ticket that another session took over.
OFFER_CHECK_MS = 2_000


class AsyncResource(BaseObject):
    """A resource: its tickets, and the sessions that hold them.

    Examples:
        >>> offer = await session.issue("printers", "floor-1")
        >>> await client.resource("printers").show()
        ResourceView(name='printers', tickets=[TicketView(ticket='floor-1', ...)], ...)
    """

    async def show(self) -> ResourceView:
        """Return the tickets, their holders, and the waiters.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await client.resource("printers").show()
            ResourceView(name='printers', tickets=[TicketView(ticket='floor-1', ...)], ...)
        """
        return await self._connection.send(operations.get_resource(self.name))

    async def add(
        self,
        ticket: str,
        data: Payload | None = KEEP,
        *,
        labels: Mapping[str, str] | None = KEEP,
        default: Default | None = None,
    ) -> None:
        """Issue a permanent ticket, or change its data or labels. It needs the right `admin`.

        The arguments are those of `AsyncSession.issue`. One that is left out stays as it is; None removes it.

        Examples:
            >>> await client.resource("phones").add("pixel-7", labels={"os": "android"})
        """
        value = setting(data, lambda given: payload_of(given, default))
        await self._connection.send(
            operations.issue_ticket(
                self.name, ticket=ticket, data=value, labels=setting(labels, dict)
            )
        )

    async def remove(self, ticket: str) -> None:
        """Remove a ticket of any issuer; its holder must stop. It needs the right `admin`.

        Examples:
            >>> await client.resource("phones").add("pixel-7")
            >>> await client.resource("phones").remove("pixel-7")
        """
        await self._connection.call(operations.remove_ticket(self.name, ticket))

    async def drain(self, ticket: str) -> None:
        """Let the holder of a ticket finish, and grant it to no other claim. It needs the right `admin`.

        Examples:
            >>> await client.resource("phones").add("pixel-7")
            >>> await client.resource("phones").drain("pixel-7")
        """
        await self._connection.send(operations.drain_ticket(self.name, ticket))

    async def resume(self, ticket: str) -> None:
        """Let a drained ticket be claimed again. It needs the right `admin`.

        Examples:
            >>> await client.resource("phones").add("pixel-7")
            >>> await client.resource("phones").resume("pixel-7")
        """
        await self._connection.send(operations.resume_ticket(self.name, ticket))


@dataclass(frozen=True, slots=True)
class Ticket:
    """A claimed ticket.

    Attributes:
        token: the fencing token of its claim.
        issuer: id of the session that issued it; empty for a permanent ticket.
        data, labels: from its issuer.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> async with client.claim("printers") as claim:
        ...     claim.tickets
        [Ticket(name='floor-1', token=..., data='10.0.0.7', labels={})]
    """

    name: str
    token: int
    issuer: str
    data: Payload | None
    labels: Mapping[str, str]


class AsyncClaim(HeldBySession):
    """A claim on a ticket, or on several. `token`, `ticket`, `issuer` and `data` are those of the first.

    The claim is lost when an issuer removes its ticket, or ends. Release it then, as `async with` does:
    until that, no other session gets the ticket, and this session cannot be renewed.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> async with client.session() as other, other.claim("printers") as claim:
        ...     print(claim.ticket, claim.data)
        floor-1 10.0.0.7
    """

    kind: ClassVar[str] = "ticket"
    _has_distinct_grants: ClassVar[bool] = True

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        name: str,
        ticket: str | None = None,
        labels: Mapping[str, str] | None = None,
        count: int = 1,
        wait: Length = "30s",
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._requested = ticket
        self._labels = _sent(labels)
        self._count = count
        self._priority = priority
        self._note = note

    @property
    def tickets(self) -> list[Ticket]:
        """All tickets of the claim.

        Raises:
            LockLost: the claim is not held.
        """
        return list(self._current_grant().details)

    @property
    def ticket(self) -> str:
        """Name of the ticket.

        Raises:
            LockLost: the claim is not held.
        """
        return self.tickets[0].name

    @property
    def issuer(self) -> str:
        """Id of the session that issued the ticket; empty for a permanent ticket.

        Raises:
            LockLost: the claim is not held.
        """
        return self.tickets[0].issuer

    @property
    def data(self) -> Payload | None:
        """Data that the issuer has attached to the ticket.

        Raises:
            LockLost: the claim is not held.
        """
        return self.tickets[0].data

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        claim = partial(
            operations.claim_ticket,
            self.name,
            session=self._session.secret,
            priority=self._priority or None,
            note=self._note,
        )
        is_plain = not self._labels and self._count == 1
        if is_plain and (held := self._session.take_resumed("ticket", self.name, self._is_wanted)):
            return partial(claim, ticket=held.part.removeprefix(CLAIMED))
        count = None if self._count == 1 else self._count
        # A session can hold several tickets: each claim gets another one.
        return partial(
            claim, ticket=self._requested, labels=self._labels, count=count, another=True
        )

    def _is_wanted(self, part: str) -> bool:
        return part.startswith(CLAIMED) and self._requested in {None, part.removeprefix(CLAIMED)}

    def _grant_in(self, granted: TicketClaimed) -> Grant:
        tickets = [
            Ticket(one.ticket, one.token, one.issuer, payload_in(one.data), one.labels)
            for one in granted.tickets or (granted,)
        ]
        return Grant(granted.token, tickets)

    def _tokens(self, grant: Grant) -> set[int]:
        return {ticket.token for ticket in grant.details}

    def _parts(self, grant: Grant) -> list[Grant]:
        return [Grant(ticket.token, [ticket]) for ticket in grant.details]

    async def _send_release(self, grant: Grant) -> Refused | None:
        refusals = await asyncio.gather(*map(super()._send_release, self._parts(grant)))
        return next(filter(None, refusals), None)

    def _release_request(self, grant: Grant) -> Request:
        return operations.release_ticket(
            self.name, session=self._session.secret, ticket=grant.details[0].name, token=grant.token
        )

    async def _release_rest(self, ended: GrantEnded) -> None:
        # The refusal has only the first token; those of the other tickets follow it.
        tokens = range(ended.token, ended.token + self._count)
        grants = await self._grants_of_session()
        names = {one.token: one.part.removeprefix(CLAIMED) for one in grants}
        rest = [Ticket(names[token], token, "", None, {}) for token in tokens if token in names]
        await self._send_release(Grant(ended.token, rest))

    async def _is_valid(self, grant: Grant) -> bool:
        for ticket in grant.details:
            request = operations.check_ticket(self.name, ticket.name, token=ticket.token)
            if not (await self._connection.send(request)).valid:
                return False
        return True


class AsyncOffer(Held):
    """A ticket issued by this session. It exists until the session ends or removes it.

    If another session issues the same ticket, it takes the ticket over. The state is then `lost`, and
    `held` again when that session has ended.

    Attributes:
        resource: name of the resource.
        ticket: name of the ticket.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> offer.state
        'held'
    """

    kind: ClassVar[str] = "offer"

    def __init__(
        self,
        session: SessionLease,
        resource: str,
        ticket: str,
        data: object = None,
        labels: Mapping[str, str] | None = None,
        *,
        on_state: OnState | None = None,
    ):
        super().__init__(f"{resource}/{ticket}", on_state=on_state)
        self._session = session
        self.resource = resource
        self.ticket = ticket
        self._data = data
        self._labels = _sent(labels)

    @property
    def _renewer(self) -> LeaseRenewer:
        return self._session.renewer

    def _is_used_by_others(self, user: object) -> bool:
        # No work depends on it.
        return False

    async def _issue(self) -> None:
        """Issue the ticket, or issue it again."""
        self._renewer.ensure_held()
        issued = await self._session.connection.send(
            operations.issue_ticket(
                self.resource,
                session=self._session.secret,
                ticket=self.ticket,
                # A ticket that has returned must not keep the labels of another provider.
                data=setting(self._data),
                labels=setting(self._labels),
            )
        )
        self._grant, self._why_lost = Grant(issued.token), None
        self._session.held.add(self)
        self._session.offers[self.name] = self

    async def remove(self) -> None:
        """Remove the ticket. A session that has claimed it must stop and release it.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await offer.remove()
        """
        offers = self._session.offers
        if offers.get(self.name) is not self:
            return  # It was removed, and the name may belong to a newer offer.
        # First, so that the push of the removal is not taken for a loss.
        grant, self._grant = self._grant, None
        request = operations.remove_ticket(self.resource, self.ticket, session=self._session.secret)
        try:
            await self._session.connection.call(request)
        except NotIssuer:
            self._grant = grant
            self._lose("it was taken over")
            raise
        if offers.get(self.name) is self:
            del offers[self.name]

    def _lose(self, reason: str) -> None:
        if self._why_lost is None:
            super()._lose(reason)
            regaining = asyncio.get_running_loop().create_task(self._regain())
            self._session.cancel_at_close(regaining)

    async def _regain(self) -> None:
        """Issue the ticket again when the cluster has returned it; end if it was removed."""
        while self._session.offers.get(self.name) is self:
            try:
                request = operations.get_ticket(self.resource, self.ticket)
                if (await self._session.connection.send(request)).issuer == self._session.id:
                    await self._issue()
                    LOG.warning('offer "%s" is held again', self.name)
                    if self._on_state is not None:
                        loop = self._renewer.loop
                        call_safely(loop, f"on_state of {self.name}: held", self._on_state, "held")
                    return
            except CoterieError as error:
                if error.code in {"ticket_not_found", "resource_not_found"}:
                    return
            await asyncio.sleep(OFFER_CHECK_MS / 1_000)


async def issue(
    session: SessionLease,
    resource: str,
    ticket: str,
    data: object,
    labels: Mapping[str, str] | None,
    on_state: OnState | None,
) -> AsyncOffer:
    """Issue a ticket; see `AsyncSession.issue`."""
    offer = AsyncOffer(session, resource, ticket, data, labels, on_state=on_state)
    await offer._issue()
    return offer


def _sent(labels: Mapping[str, str] | None) -> dict[str, str] | None:
    """Return labels for a request, or None if there are none."""
    return dict(labels) if labels else None
