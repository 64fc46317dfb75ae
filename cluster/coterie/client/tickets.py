"""Tickets: sessions issue them for a resource, and other sessions claim them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar

from coterie.api.schema.durations import Length
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.held import Grant, Held
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import LeaseRenewer, OnState, call_safely
from coterie.client.leases.session import SessionLease
from coterie.client.objects import BaseObject
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import Payload, payload_in
from coterie.client.rpc.requests import ApiRequest, Request
from coterie.client.rpc.responses import ResourceView
from coterie.errors import CoterieError

# Prefix of a claimed ticket among the objects that a session holds; offered tickets do not have it.
CLAIMED = "claimed:"
# How often a session checks whether it has got back a ticket that another session took over.
OFFER_CHECK_MS = 2_000


class Resource(BaseObject):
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


class Claim(HeldBySession):
    """A ticket issued by another session.

    The claim is lost when the issuer revokes the ticket, or ends. Release it then, as `async with` does:
    until that, no other session gets the ticket, and this session cannot be renewed.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> async with client.session() as other, other.claim("printers") as claim:
        ...     print(claim.ticket, claim.data)
        floor-1 10.0.0.7
    """

    kind: ClassVar[str] = "ticket"

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        name: str,
        ticket: str | None = None,
        *,
        wait: Length = "30s",
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._requested = ticket

    @property
    def ticket(self) -> str:
        """Name of the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        name: str = self._current_grant().details.ticket
        return name

    @property
    def issuer(self) -> str:
        """Id of the session that issued the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        issuer: str = self._current_grant().details.issuer
        return issuer

    @property
    def data(self) -> Payload | None:
        """Data that the issuer has attached to the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        data: Payload | None = payload_in(self._current_grant().details.data)
        return data

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        claim = partial(operations.claim_ticket, self.name, session=self._session.id)
        if (held := self._session.take_resumed("ticket", self.name, self._is_wanted)) is not None:
            return partial(claim, ticket=held.part.removeprefix(CLAIMED))
        # A session can hold several tickets: each claim gets another one.
        return partial(claim, ticket=self._requested, another=True)

    def _is_wanted(self, part: str) -> bool:
        return part.startswith(CLAIMED) and self._requested in {None, part.removeprefix(CLAIMED)}

    def _release_request(self, grant: Grant) -> Request:
        # The ticket of a grant that ended before its response is unknown; only the token counts then.
        ticket = self.name if grant.details is None else grant.details.ticket
        return operations.release_ticket(
            self.name, session=self._session.id, ticket=ticket, token=grant.token
        )

    async def _is_valid(self, grant: Grant) -> bool:
        request = operations.check_ticket(self.name, grant.details.ticket, token=grant.token)
        return (await self._connection.send(request)).valid

    def _exclusive_names(self) -> tuple[str, ...]:
        # At feature level 1, a ticket requested by name is granted again to the session that holds it.
        return () if self._requested is None else (f"{self.name}\0{self._requested}",)


class Offer(Held):
    """A ticket issued by this session. It exists until the session ends or revokes it.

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
        *,
        on_state: OnState | None = None,
    ):
        super().__init__(f"{resource}/{ticket}", on_state=on_state)
        self._session = session
        self.resource = resource
        self.ticket = ticket
        self._data = data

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
                self.resource, session=self._session.id, ticket=self.ticket, data=self._data
            )
        )
        self._grant, self._why_lost = Grant(issued.token), None
        self._session.held.add(self)
        self._session.offers[self.name] = self

    async def revoke(self) -> None:
        """Revoke the ticket. A session that has claimed it must stop and release it.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await offer.revoke()
        """
        self._grant = None
        self._session.offers.pop(self.name, None)
        request = operations.revoke_ticket(self.resource, self.ticket, session=self._session.id)
        await self._session.connection.call(request)

    def _lose(self, reason: str) -> None:
        if self._why_lost is None:
            super()._lose(reason)
            regaining = asyncio.get_running_loop().create_task(self._regain())
            self._session.cancel_at_close(regaining)

    async def _regain(self) -> None:
        """Issue the ticket again when the cluster has returned it; end if it was revoked."""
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
    on_state: OnState | None,
) -> Offer:
    """Issue a ticket; see `Session.issue`."""
    offer = Offer(session, resource, ticket, data, on_state=on_state)
    await offer._issue()
    return offer
