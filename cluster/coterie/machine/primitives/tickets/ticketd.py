"""What only clients of ticketd expect of tickets. Their sessions have a `sweep_ms`.

What such a session leaves when it is closed (orphaned tickets, resources without tickets) stays until
the next sweep. A ticket that was taken over from it does not return, and a drain does not keep its
tickets. And a resource can be a lock: the first command decides whether it is a lock or has tickets, until it
is deleted.

Two `internal` fields are plain options of native commands: `refresh` also renews the session, and
`anybody` skips the check of the issuer.
Source: ticketd (turbosquid).
"""

from __future__ import annotations

from itertools import filterfalse

from coterie.api import limits
from coterie.api.schema.base import Command, Outcome, Refusal
from coterie.api.tickets import (
    ClaimTicket,
    LockResource,
    NoTicketFree,
    NotIssuer,
    ResourceNotFound,
    TicketIssued,
    TicketNotFound,
    UnlockResource,
    WrongKind,
)
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import RESOURCE_SWEPT
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Check, Handler
from coterie.machine.kernel.sessions import Session, next_sweep
from coterie.machine.primitives.tickets.resources import Resource, Ticket, by_order
from coterie.machine.primitives.tickets.store import TicketStore, target


class Ticketd:
    """Locks of resources, and what closed sessions leave until the next sweep."""

    def __init__(self, core: Core, store: TicketStore) -> None:
        self._core = core
        self._store = store
        self.handlers: dict[type[Command], Handler] = {
            LockResource: self.lock,
            UnlockResource: self.unlock,
        }
        self.timers = {RESOURCE_SWEPT: self._swept}
        self.checks: dict[type[Command], Check] = {
            LockResource: Check(target, self._refuse_lock),
            UnlockResource: Check(target, self._refuse_unlock),
        }

    def lock(self, command: LockResource, _: RequestId) -> Outcome:
        """Lock a resource; its holder gets the same grant again."""
        if (refusal := self._refuse_lock(command)) is not None:
            return refusal
        name, session = command.name, self._core.holder(command.session)
        resource = self._store.resources.ensure(name, self._core.principal)
        resource.is_lock = True
        ticket = resource.tickets.get(name)
        is_new = ticket is None
        if ticket is None:
            ticket = self._store.create(resource, name, session, b"", False)
        elif ticket.is_orphan:
            self._store.resources.change(ticket, b"", False, (), session.principal)
            self._store.take_over(resource, ticket, session)
        return TicketIssued(name, name, session.id, ticket.token, is_new, None, None)

    def unlock(self, command: UnlockResource, _: RequestId) -> Outcome:
        """Release the lock of a resource."""
        if (refusal := self._refuse_unlock(command)) is not None:
            return refusal
        resource = self._store.resources[command.name]
        session = self._core.holder(command.session)
        self.keep_until_sweep(resource, session)
        return self._store.remove(resource, resource.tickets[command.name], by=session.id)

    def _refuse_lock(self, command: LockResource) -> Refusal | None:
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        resource = self._store.resources.get(name)
        if resource is not None and not resource.is_lock:
            return WrongKind(name, False)
        ticket = None if resource is None else resource.tickets.get(name)
        if ticket is not None and not ticket.is_orphan:
            if ticket.issuer == session.id:
                return None
            held_ms = core.now_ms - ticket.since_ms
            return NoTicketFree(name, name, 1, 1, ticket.issuer, held_ms, ticket.token, 0, 1)
        if (refusal := core.check_session_limit(session)) is not None:
            return refusal
        return None if resource else core.full("resources", limits.RESOURCES_MAX, name)

    def _refuse_unlock(self, command: UnlockResource) -> Refusal | None:
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        resource = self._store.resources.get(name)
        if resource is None:
            return ResourceNotFound(name)
        if not resource.is_lock:
            return WrongKind(name, False)
        ticket = resource.tickets.get(name)
        if ticket is None or ticket.is_orphan:
            return TicketNotFound(name, name)
        if ticket.issuer != session.id:
            return NotIssuer(name, name, session.id, ticket.issuer)
        return None

    def own_ticket(self, command: ClaimTicket) -> Ticket | None:
        """Return the ticket that such a session already has: its next claim gets the same one."""
        session = self._core.sessions.get(command.session)
        if session is None or not session.sweep_ms or command.hold is not None:
            return None
        resource = self._store.resources.get(command.name)
        return None if resource is None else resource.own(session.id)

    def orphan(self, resource: Resource, ticket: Ticket, issuer: Session) -> bool:
        """Keep the ticket of such a session until the next sweep; return False for other sessions."""
        if not issuer.remains_until_ms:
            return False
        self._store.resources.orphan(resource, ticket)
        ticket.is_drained = False
        self._sweep_at(resource, issuer.remains_until_ms)
        return True

    def keep_until_sweep(self, resource: Resource, session: Session) -> None:
        """Keep a resource whose last ticket such a session removes."""
        if session.sweep_ms and len(resource.tickets) == 1:
            self._sweep_at(resource, next_sweep(self._core.now_ms, session.sweep_ms))

    def _sweep_at(self, resource: Resource, until_ms: int) -> None:
        """Keep a resource until a sweep, unless one is already scheduled."""
        if not resource.is_swept:
            resource.deadline_ms, resource.sweep = until_ms, self._core.tokens.next()
            self._core.deadlines.arm(RESOURCE_SWEPT, resource.sweep, resource)

    def _swept(self, resource: Resource) -> None:
        """Delete orphaned tickets, and the resource if it is empty."""
        # In order of issue: a snapshot does not contain the order in which they were orphaned.
        budget = self._core.budget
        orphans = sorted(filterfalse(self._stays, resource.orphans.values()), key=by_order)
        budget.spend(len(resource.orphans) // 2)
        rest = iter(orphans)
        for ticket in budget.some(rest, 8):
            budget.spend(ACTION + len(ticket.labels))
            self._store.drop(resource, ticket, by=ticket.issuer)
        if any(rest):
            self._sweep_at(resource, self._core.now_ms + 1)
        if not orphans:
            self._store.resources.forget_if_empty(resource)

    def _stays(self, orphan: Ticket) -> bool:
        """Return whether an orphan only waits for the end of its revoked claim, or of its drain."""
        if orphan.previous_issues:
            return False
        if (claim := orphan.claim) is None:
            return orphan.is_drained
        session = self._core.sessions.get(claim.session)
        return bool(session and not session.sweep_ms and claim.token in (session.revoked or ()))


def ends_drains(session: Session) -> bool:
    """Return whether the tickets that a session leaves or removes are deleted even if they are drained."""
    return bool(session.sweep_ms)


def can_get_ticket_back(issuer: Session) -> bool:
    """Return whether a ticket that is taken over from a session can return to it."""
    return not issuer.sweep_ms
