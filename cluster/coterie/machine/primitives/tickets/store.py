"""The transitions of tickets: `tickets.py` and `ticketd.py` check whether they are allowed."""

from __future__ import annotations

from typing import Any

from coterie.api.schema.base import Outcome
from coterie.api.tickets import ResourceNotFound, TicketNotFound, TicketRemoved
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import Grant, target_in
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.primitives.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    PERMANENT,
    Resource,
    Resources,
    Ticket,
)


class TicketStore:
    """All tickets, by resource."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.resources = Resources(core)

    def ticket_of(self, name: str, ticket: str) -> Ticket | ResourceNotFound | TicketNotFound:
        """Return a ticket, or the refusal for the part that is missing."""
        resource = self.resources.get(name)
        if resource is None:
            return ResourceNotFound(name)
        return resource.tickets.get(ticket) or TicketNotFound(name, ticket)

    def create(
        self,
        resource: Resource,
        name: str,
        session: Session | None,
        data: bytes | None,
        is_text: bool | None,
    ) -> Ticket:
        """Issue a new ticket; without a session, a permanent one."""
        core = self._core
        token, principal = core.tokens.next(), session.principal if session else core.principal
        ticket = Ticket(name, token, PERMANENT, token, core.now_ms, data, is_text, principal)
        self.resources.add(resource, ticket)
        self._give(resource, ticket, session, "issued")
        return ticket

    def take_over(self, resource: Resource, ticket: Ticket, session: Session | None) -> None:
        """Issue a ticket of another session, or an orphaned one."""
        if ticket.is_orphan:
            with self.resources.changing(resource, ticket):
                ticket.is_orphan = False
            del resource.orphans[ticket.name]
        else:
            issuer = self._core.holder(ticket.issuer)
            issuer.remove_grant(owned(resource, ISSUED, ticket))
            self.emit(
                "lost",
                resource,
                ticket,
                issuer.id,
                ticket.token,
                by=None if session is None else session.id,
            )
        self.assign(resource, ticket, session, "issued")

    def assign(
        self, resource: Resource, ticket: Ticket, session: Session | None, what: str
    ) -> None:
        """Make a session the issuer of a ticket, under a new token."""
        ticket.token, ticket.since_ms = self._core.tokens.next(), self._core.now_ms
        self._give(resource, ticket, session, what)

    def _give(self, resource: Resource, ticket: Ticket, session: Session | None, what: str) -> None:
        ticket.issuer = PERMANENT if session is None else session.id
        if session is not None:
            session.add_grant(owned(resource, ISSUED, ticket), ticket.token)
        self.emit(what, resource, ticket, ticket.issuer, ticket.token)

    def remove(
        self, resource: Resource, ticket: Ticket, *, by: str | None, ends_drain: bool = False
    ) -> Outcome:
        """Remove a ticket, and revoke its claim. `by` is the session that does it, if any."""
        if not ticket.is_orphan:
            if ticket.issuer != PERMANENT:
                self._core.holder(ticket.issuer).remove_grant(owned(resource, ISSUED, ticket))
            self.emit("removed", resource, ticket, ticket.issuer, ticket.token, by=by)
        elif ticket.is_drained and ends_drain:
            self.emit("removed", resource, ticket, PERMANENT, ticket.token, by=by)
        claimant = self.drop(resource, ticket, by=by, ends_drain=ends_drain)
        return TicketRemoved(resource.name, ticket.name, claimant)

    def drop(
        self, resource: Resource, ticket: Ticket, *, by: str | None, ends_drain: bool = False
    ) -> str | None:
        """Delete a ticket that its issuer has already lost; return the session of its claimant.

        It stays as an orphan while the claimant may still use it, and while an operator's drain lasts.
        """
        core, claim = self._core, ticket.claim
        if ticket.is_drained:
            self._keep_as_orphan(resource, ticket)
            ticket.is_drained = not ends_drain
        if claim is not None:
            claimant = core.sessions.get(claim.session)
            # Clients of ticketd lose their claims at once, and do not release them.
            if claimant is not None and not claimant.sweep_ms:
                self._keep_as_orphan(resource, ticket)
                core.revoke(self.grant_of(resource, ticket), "the ticket has ended")
                return claim.session
            claimant = core.sessions.owner(claim.session)
            if claimant is not None:
                claimant.remove_grant(owned(resource, CLAIMED, ticket))
            self.resources.unclaim(resource, ticket)
            self.emit("revoked", resource, ticket, claim.session, claim.token, by=by)
        if not ticket.is_drained:
            self.resources.drop(resource, ticket)
            self.resources.forget_if_empty(resource)
        return None if claim is None else claim.session

    def _keep_as_orphan(self, resource: Resource, ticket: Ticket) -> None:
        self.resources.orphan(resource, ticket)
        self.resources.change(ticket, ticket.data, ticket.is_text, (), ticket.principal)

    def unclaim(self, resource: Resource, ticket: Ticket) -> None:
        """Remove the claim of a ticket."""
        self.resources.unclaim(resource, ticket)
        self.drop_if_unused(resource, ticket)

    def drop_if_unused(self, resource: Resource, ticket: Ticket) -> None:
        """Delete an orphan without a claim and a drain, unless a sweep will do that."""
        if ticket.is_orphan and not (ticket.claim or ticket.is_drained or resource.is_swept):
            self.drop(resource, ticket, by=ticket.issuer)

    def grant_of(self, resource: Resource, ticket: Ticket) -> Grant:
        """Return the claim of a ticket that has one."""
        assert ticket.claim is not None
        claimant = self._core.holder(ticket.claim.session)
        return Grant(claimant, owned(resource, CLAIMED, ticket), ticket.claim.token, ticket.name)

    def emit(
        self,
        what: str,
        resource: Resource,
        ticket: Ticket,
        session: str,
        token: int,
        *,
        by: str | None = None,
    ) -> None:
        """Add an event of a ticket. `by` is the session that has caused it."""
        self._core.budget.spend(4 + len(ticket.labels) // 2 + len(ticket.previous_issues))
        more: tuple[tuple[str, Any], ...] = (("ticket", ticket.name),)
        if by is not None:
            more = (*more, ("by", by))
        self._core.events.append(Event(what, KIND, resource.name, session or None, token, more))


target = target_in(KIND, "name")


def owned(resource: Resource, what: str, ticket: Ticket) -> Owned:
    """Return what a session owns; it can both issue and claim a ticket."""
    return KIND, resource.name, what + ticket.name
