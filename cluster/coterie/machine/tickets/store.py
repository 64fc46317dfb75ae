"""The transitions of tickets: `tickets.py` and `ticketd.py` check whether they are allowed."""

from __future__ import annotations

from bisect import insort
from typing import Any

from coterie.api.base import Outcome
from coterie.api.tickets import ResourceNotFound, TicketNotFound, TicketRevoked
from coterie.machine.core import Core
from coterie.machine.events import Event
from coterie.machine.primitive import Primitive, thing_in
from coterie.machine.sessions import Owned, Session
from coterie.machine.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    Resource,
    Resources,
    Ticket,
    by_order,
)


class TicketStore(Primitive):
    """All tickets, by resource."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.resources = Resources()

    def _session(self, session: str) -> Session:
        found = self._core.sessions.owner(session)
        assert found is not None, f"session {session} has ended, but not its tickets"
        return found

    def _ticket_of(self, name: str, ticket: str) -> Ticket | ResourceNotFound | TicketNotFound:
        resource = self.resources.get(name)
        if resource is None:
            return ResourceNotFound(name)
        return resource.tickets.get(ticket) or TicketNotFound(name, ticket)

    def _take_over(self, name: str, resource: Resource, ticket: Ticket, session: Session) -> None:
        core, issued = self._core, owned(name, ISSUED, ticket)
        if ticket.is_orphan:
            ticket.is_orphan = False
            del resource.orphans[ticket.name]
            if ticket.claim is None:
                self._freed(name, resource, ticket)
        else:
            issuer = self._session(ticket.issuer)
            issuer.lost(issued)
            self._emit("lost", name, ticket, issuer.id, ticket.token, by=session.id)
        ticket.issuer, ticket.token, ticket.since_ms = session.id, core.tokens.next(), core.now_ms
        session.took(issued, ticket.token)
        self._emit("issued", name, ticket, session.id, ticket.token)

    def _revoke(self, name: str, resource: Resource, ticket: Ticket, *, by: Session) -> Outcome:
        """Revoke a ticket; its issuer and its claimant lose it."""
        if not ticket.is_orphan:
            issuer = self._session(ticket.issuer)
            issuer.lost(owned(name, ISSUED, ticket))
            self._emit("revoked", name, ticket, issuer.id, ticket.token, by=by.id)
        claimant = self._drop(name, resource, ticket, by=by.id)
        return TicketRevoked(name, ticket.name, claimant)

    def _drop(self, name: str, resource: Resource, ticket: Ticket, *, by: str) -> str | None:
        """Delete a ticket that its issuer has already lost; return the session of its claimant."""
        claim = ticket.claim
        if claim is not None:
            claimant = self._core.sessions.owner(claim.session)
            if claimant is not None:
                claimant.lost(owned(name, CLAIMED, ticket))
            self.resources.unclaim(resource, ticket)
            self._emit("revoked", name, ticket, claim.session, claim.token, by=by)
        self.resources.drop(resource, ticket)
        self.resources.forget_if_empty(resource)
        return None if claim is None else claim.session

    def _freed(self, name: str, resource: Resource, ticket: Ticket) -> None:
        """Mark a ticket as free, if it can be claimed, and schedule `settle` if claims wait."""
        if not resource.can_be_free(ticket):
            return
        insort(resource.free, ticket, key=by_order)
        if resource.queue:
            insort(resource.freed, ticket, key=by_order)
            self._core.unsettle(KIND, name)

    def _emit(
        self,
        what: str,
        name: str,
        ticket: Ticket,
        session: str,
        token: int,
        *,
        by: str | None = None,
    ) -> None:
        more: tuple[tuple[str, Any], ...] = (("ticket", ticket.name),)
        if by is not None:
            more = (*more, ("by", by))
        self._core.events.append(Event(what, KIND, name, session, token, more))


thing = thing_in(KIND, "name")


def owned(name: str, what: str, ticket: Ticket) -> Owned:
    """Return what a session owns; it can both issue and claim a ticket."""
    return KIND, name, what + ticket.name
