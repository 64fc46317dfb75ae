"""Tickets: sessions issue them for a resource, and other sessions claim them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from coterie.api.schema.durations import Length
from coterie.api.schema.settings import KEEP
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.held import Held
from coterie.client.leases.holds import Grant, Hold
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState, call_safely, check_callbacks
from coterie.client.leases.session import SessionLease
from coterie.client.objects import BaseObject
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import Default, Payload, payload_in, payload_of
from coterie.client.rpc.requests import ApiRequest, setting
from coterie.client.rpc.responses import ResourceView, TicketClaimed
from coterie.errors import CoterieError, NotIssuer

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
        await self._connection.call(operations.delete_ticket(self.name, ticket))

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
        data, labels: the data and the labels from its issuer.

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
    until that, or for the rest of the TTL, no other session gets the ticket.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> async with client.session() as other, other.claim("printers") as claim:
        ...     print(claim.ticket, claim.data)
        floor-1 10.0.0.7
    """

    kind: ClassVar[str] = "ticket"
    _is_counted: ClassVar[bool] = True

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

    def _acquire_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.claim_ticket(
            self.name,
            ticket=self._requested,
            labels=self._labels,
            count=None if self._count == 1 else self._count,
            priority=self._priority or None,
            note=self._note,
            **fields,
        )

    def _release_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.release_ticket(self.name, **fields)

    def _grant_in(self, granted: TicketClaimed) -> Grant:
        tickets = [
            Ticket(one.ticket, one.token, one.issuer, payload_in(one.data), one.labels)
            for one in granted.tickets or (granted,)
        ]
        return Grant(granted.token, tickets, tuple(each.token for each in tickets))

    async def _is_valid(self, grant: Grant) -> bool:
        for ticket in grant.details:
            request = operations.check_ticket(self.name, ticket.name, token=ticket.token)
            if not (await self._connection.send(request)).valid:
                return False
        return True


class _OfferHold(Hold):
    """One issue of a ticket. After its loss, the offer waits for the return of the ticket."""

    def __init__(self, offer: AsyncOffer, session: SessionLease) -> None:
        super().__init__(offer.kind, offer.name, session.renewer)
        self._offer = offer
        self._session = session

    def lose(self, reason: str, *, is_taken: bool = True) -> None:
        if self.state in {"held", "grace"}:
            super().lose(reason, is_taken=is_taken)
            self._session.until_closed(self._offer._regain())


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
    _hold: Hold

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
        super().__init__(f"{resource}/{ticket}")
        check_callbacks(on_state=on_state)
        self._on_state = on_state
        self._session = session
        self.resource = resource
        self.ticket = ticket
        self._data = data
        self._labels = _sent(labels)

    async def _issue(self) -> None:
        """Issue the ticket, or issue it again."""
        self._session.renewer.ensure_held()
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
        self._hold = _OfferHold(self, self._session)
        self._hold.begin(Grant(issued.token), self._on_state)
        self._session.add_offer(self._hold)

    async def remove(self) -> None:
        """Remove the ticket. A session that has claimed it must stop and release it.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await offer.remove()
        """
        offers, hold = self._session.offers, self._hold
        if offers.get(self.name) is not hold:
            return  # It was removed, and the name may belong to a newer offer.
        # First, so that the push of the removal is not taken for a loss.
        grant = hold.grant
        hold.end()
        request = operations.remove_ticket(self.resource, self.ticket, session=self._session.secret)
        try:
            await self._session.connection.call(request)
        except NotIssuer:
            if grant is not None:
                hold.begin(grant, None if hold.why_lost else self._on_state)
            hold.lose("it was taken over")
            raise
        if offers.get(self.name) is hold:
            del offers[self.name]

    async def _regain(self) -> None:
        """Issue the ticket again when the cluster has returned it; end if it was removed."""
        while self._session.offers.get(self.name) is self._hold:
            try:
                request = operations.get_ticket(self.resource, self.ticket)
                if (await self._session.connection.send(request)).issuer == self._session.id:
                    await self._issue()
                    LOG.warning('offer "%s" is held again', self.name)
                    if self._on_state is not None:
                        loop = self._session.renewer.loop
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
