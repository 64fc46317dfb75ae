"""Tickets of resources: one session issues them, others claim them, and they end with their issuer.

A resource exists while it has tickets or waiters. Issuing an existing ticket replaces its data, and
its issuer if that is another session; its order and its claim stay. When that session ends, the
ticket returns to the last previous issuer that still exists.

A claim gets the requested ticket, or the free one that was issued first. Waiting claims are served
in order of arrival: a ticket that becomes free goes to the first claim that it can serve. So there
is never a free ticket while a claim for it waits.

When the session of an issuer ends, or a ticket is revoked, its claim is revoked. The ticket stays as an
orphan until that claim ends, so it has no second claimant even if it is issued again.

Clients of ticketd expect other rules: see `ticketd.py`.
Sources: ticketd (turbosquid); Gray & Cheriton (leases); Chubby (sequencers).
"""

from __future__ import annotations

from collections.abc import Iterator

from coterie.api import limits
from coterie.api.schema.base import NotHolder, Outcome, QueueFull, Refusal, StaleToken
from coterie.api.tickets import (
    ClaimTicket,
    ClaimWaiter,
    IssueTicket,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    ResourceView,
    RevokeTicket,
    TicketClaimed,
    TicketIssued,
    TicketReleased,
    TicketView,
    WrongKind,
)
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Blocker, Check, Grant
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.waits import Parked, QueueEntry
from coterie.machine.primitives.tickets.records import tables
from coterie.machine.primitives.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    Claim,
    ClaimQueueEntry,
    Offer,
    Resource,
    Ticket,
    is_utf8,
    remove,
    size,
    sizes,
)
from coterie.machine.primitives.tickets.store import owned, target
from coterie.machine.primitives.tickets.ticketd import TicketdStore, can_get_ticket_back

SHOWN_BYTES_MAX = 1024 * 1024
"""Total data of tickets in the view of a resource."""


class Tickets(TicketdStore):
    """All tickets, by resource."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        super().__init__(core)
        self.names = self.resources.names
        self.handlers = {
            **self.handlers,
            IssueTicket: self.issue,
            RevokeTicket: self.revoke,
            ClaimTicket: self.claim,
            ReleaseTicket: self.release,
        }
        self.refreshers = {TicketIssued: self._refresh, TicketClaimed: self._refresh}
        self.checks = {
            **self.checks,
            IssueTicket: Check(target, self._refuse_issue),
            RevokeTicket: Check(target, self._refuse_revoke),
            ClaimTicket: Check(target, self._refuse_claim),
            ReleaseTicket: Check(target, self._refuse_release),
        }
        self.tables = tables(self.resources, core.deadlines)

    # Commands.

    def issue(self, command: IssueTicket, _: RequestId) -> Outcome:
        """Issue a new ticket, or an existing one again; `settle` serves the claims that wait for it."""
        if (refusal := self._refuse_issue(command)) is not None:
            return refusal
        core, name, data = self._core, command.name, command.data
        # Data that is not UTF-8 is returned as bytes, even if the client called it text.
        is_text = command.is_text and is_utf8(data)
        session = self._session(command.session)
        if command.refresh:
            session.renew(core.now_ms)
        resource = self.resources.ensure(name, core.principal)
        ticket = resource.tickets.get(command.ticket)
        taken_from = None
        is_new = ticket is None
        if ticket is None:
            ticket = self._create(resource, command.ticket, session, data, is_text)
        else:
            changed = (ticket.data, ticket.is_text) != (data, is_text)
            if ticket.issuer != session.id and not ticket.is_orphan:
                taken_from = ticket.issuer
            previous = self._previous_issues(ticket, session.id)
            self.resources.change(ticket, data, is_text, previous, session.principal)
            if taken_from is not None or ticket.is_orphan:
                self._take_over(resource, ticket, session)
            elif changed:
                self._emit("changed", resource, ticket, session.id, ticket.token)
        return TicketIssued(
            name=name,
            ticket=ticket.name,
            session=session.id,
            token=ticket.token,
            created=is_new,
            taken_from=taken_from,
            claimant=None if ticket.claim is None else ticket.claim.session,
        )

    def revoke(self, command: RevokeTicket, _: RequestId) -> Outcome:
        """Revoke a ticket and its claim."""
        if (refusal := self._refuse_revoke(command)) is not None:
            return refusal
        resource = self.resources[command.name]
        ticket = resource.tickets[command.ticket]
        session = self._session(command.session)
        self._keep_until_sweep(resource, session)
        return self._revoke(resource, ticket, by=session)

    def claim(self, command: ClaimTicket, _: RequestId) -> Outcome | Parked:
        """Grant a ticket, let the request wait for one, or refuse.

        A session that already holds a ticket gets it again, unless it asks for another. A session
        that already waits keeps its position.
        """
        found = self._find(command)
        if isinstance(found, TicketClaimed):
            self._core.granted_again(found.token)
        if isinstance(found, Outcome):
            return found
        core, name, wanted = self._core, command.name, command.ticket
        session = self._session(command.session)
        resource = self.resources.get(name)
        arrival, since_ms = core.arrival(session.id, KIND, name)
        if found is not None:
            assert resource is not None
            core.kept_positions.forget(arrival)
            return self._grant(resource, session, found)
        entry = _shared_entry(resource, command)
        if command.wait_ms <= 0:
            return self._none_free(resource, session.id, name, wanted, entry)
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        if entry is None:
            if resource is None:
                if (refusal := core.full("resources", limits.RESOURCES_MAX, name)) is not None:
                    return refusal
                resource = self.resources.ensure(name, core.principal)
            if len(resource.queue) >= limits.WAITERS_PER_RESOURCE_MAX:
                return QueueFull("waiters of a resource", limits.WAITERS_PER_RESOURCE_MAX)
            entry = ClaimQueueEntry(name, session.id, arrival, since_ms, wanted, command.another)
            self.resources.enter(resource, entry)
        return core.park(entry, command.wait_ms)

    def release(self, command: ReleaseTicket, _: RequestId) -> Outcome:
        """Release a ticket, if the session holds it under this token."""
        if (refusal := self._refuse_release(command)) is not None:
            return refusal
        name, session = command.name, self._session(command.session)
        resource = self.resources[name]
        ticket = resource.tickets[command.ticket]
        claim = ticket.claim
        assert claim is not None
        session.remove_grant(owned(resource, CLAIMED, ticket))
        self.resources.unclaim(resource, ticket)
        self._freed(resource, ticket)
        self._emit("released", resource, ticket, session.id, claim.token)
        return TicketReleased(name, ticket.name)

    # The interface of all primitives.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release a ticket whose issuer or claimant has ended."""
        name, part = owned_key[1], owned_key[2]
        resource = self.resources.get(name)
        if part.startswith(ISSUED):
            assert resource is not None
            ticket = resource.tickets[part.removeprefix(ISSUED)]
            self._emit("lost", resource, ticket, session.id, token)
            if not self._orphan(resource, ticket, session) and not self._return(resource, ticket):
                self._drop(resource, ticket, by=session.id)
            return
        held = None if resource is None else resource.tickets.get(part.removeprefix(CLAIMED))
        if resource is None or held is None or held.claim is None or held.claim.token != token:
            return  # The session had issued the ticket itself, so it has just been deleted.
        self.resources.unclaim(resource, held)
        self._freed(resource, held)
        self._emit("lost", resource, held, session.id, token)

    def revocable(self, name: str) -> Iterator[Grant]:
        """Iterate over the claims of a resource; if it is a lock of ticketd, over its grant."""
        resource = self.resources.get(name)
        if resource is None:
            return
        yield from (self._grant_of(resource, ticket) for ticket in resource.claimed.values())
        if resource.is_lock and (lock := resource.tickets.get(name)) and not lock.is_orphan:
            yield Grant(self._session(lock.issuer), owned(resource, ISSUED, lock), lock.token, name)

    def leave(self, entry: ClaimQueueEntry) -> None:
        """Remove a claim from the queue. It did not block others."""
        resource = self.resources[entry.name]
        self.resources.exit(resource, entry)
        self.resources.forget_if_empty(resource)

    def settle(self, name: str) -> None:
        """Grant the tickets that became free to waiting claims."""
        core, resource = self._core, self.resources.get(name)
        if resource is None:
            return
        freed = resource.freed
        while freed:
            ticket = freed[0]
            entry = resource.first_for(ticket.name)
            if entry is None:
                del freed[0]
                continue
            session = core.grantable_session(entry)
            if session is None:
                continue  # The end of the session removed its claims, and perhaps this ticket.
            del freed[0]
            self.resources.exit(resource, entry)
            core.grant(entry, self._grant(resource, session, ticket))

    def position(self, entry: ClaimQueueEntry) -> int:
        """Return the position among the claims for the same ticket, from 1."""
        return self.resources[entry.name].ahead(entry.ticket, entry.arrival) + 1

    def on_timeout(self, entry: ClaimQueueEntry) -> Outcome:
        """Return the refusal of a claim that timed out."""
        resource = self.resources[entry.name]
        return self._none_free(resource, entry.session, entry.name, entry.ticket, entry)

    def entries(self) -> Iterator[QueueEntry]:
        """Return all waiting claims by resource, in order of arrival."""
        return (entry for _, resource in self.resources for entry in resource.queue)

    def refusal(self, name: str, session: str) -> Refusal | None:
        """Return the refusal of a claim for any ticket; None if the session would get one."""
        return self._refuse_claim(ClaimTicket(session, name))

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Yield the holders of matching tickets, then the claims ahead in the queue.

        The session itself can be among the holders. Each of them can end the wait, and so can a
        session that issues another ticket.
        """
        resource = self.resources.get(name)
        if resource is None:
            return
        wanted = entry.ticket if isinstance(entry, ClaimQueueEntry) else None
        if wanted is None:
            held = list(resource.claimed.values())
        else:
            named = resource.tickets.get(wanted)
            held = [] if named is None else [named]
        for ticket in held:
            if ticket.claim is not None:
                claim = ticket.claim
                yield Blocker(claim.session, claim.token, claim.since_ms, None)
        position = 0
        arrival, _ = self._core.arrival(session, KIND, name)
        for other in resource.queue:
            if other is entry or (entry is None and other.arrival > arrival):
                return
            if wanted is None or other.ticket is None or other.ticket == wanted:
                position += 1
                yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def check(self, name: str, ticket: str, token: int) -> tuple[bool, int | None]:
        """Return whether the claim of a ticket has this token, and the token of the claim."""
        found = self._ticket_of(name, ticket)
        claim = None if isinstance(found, Refusal) else found.claim
        return (False, None) if claim is None else (claim.token == token, claim.token)

    def ticket(self, name: str, ticket: str, now_ms: int) -> TicketView | None:
        """Return the state of one ticket; None if it does not exist."""
        found = self._ticket_of(name, ticket)
        return None if isinstance(found, Refusal) else _view(found, now_ms)

    def view(self, name: str, now_ms: int) -> ResourceView | None:
        """Return the state of one resource; None if it does not exist.

        Data of tickets is omitted above a total of SHOWN_BYTES_MAX.
        """
        resource = self.resources.get(name)
        if resource is None:
            return None
        tickets, data_bytes = [], 0
        for ticket in resource.tickets.values():
            data_bytes += size(ticket.data)
            tickets.append(_view(ticket, now_ms, with_data=data_bytes <= SHOWN_BYTES_MAX))
        waiters = [
            ClaimWaiter(
                session=entry.session,
                ticket=entry.ticket,
                position=resource.ahead(entry.ticket, entry.arrival) + 1,
                waited_ms=max(0, now_ms - entry.since_ms),
                expires_in_ms=entry.expires_in_ms(now_ms),
            )
            for entry in resource.queue
        ]
        free = len(resource.free)
        return ResourceView(name, tickets, waiters, len(tickets), free, len(waiters))

    # Implementation. The methods `_refuse_…` return the refusal of a command, or None.

    def _refuse_issue(self, command: IssueTicket) -> Refusal | None:
        core, name = self._core, command.name
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        resource = self.resources.get(name)
        if resource is not None and resource.is_lock:
            return WrongKind(name, True)
        ticket = None if resource is None else resource.tickets.get(command.ticket)
        is_issuer = ticket is not None and ticket.issuer == session.id and not ticket.is_orphan
        if not is_issuer and (refusal := core.check_session_limit(session)) is not None:
            return refusal
        spare = core.headroom - 1
        if resource is None:
            if (full := core.full("resources", limits.RESOURCES_MAX, name)) is not None:
                return full
        elif ticket is None and len(resource.tickets) >= limits.TICKETS_PER_RESOURCE_MAX:
            return QueueFull("tickets of a resource", limits.TICKETS_PER_RESOURCE_MAX)
        grown = size(command.data)
        if ticket is not None:
            grown += sizes(self._previous_issues(ticket, session.id)) - sizes(
                ticket.previous_issues
            )
            grown -= size(ticket.data)
        if grown <= 0:
            return None
        limit, total = limits.TICKET_DATA_BYTES_TOTAL_MAX, self.resources.data_bytes
        more = grown + spare * limits.TICKET_DATA_BYTES_MAX
        return core.too_large("tickets", "bytes of ticket data", limit, total, more)

    def _refuse_revoke(self, command: RevokeTicket) -> Refusal | None:
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        ticket = self._ticket_of(command.name, command.ticket)
        if isinstance(ticket, Refusal):
            return ticket
        if ticket.issuer != session.id and not command.anybody:
            return NotIssuer(command.name, ticket.name, session.id, ticket.issuer)
        return None

    def _refuse_claim(self, command: ClaimTicket) -> Refusal | None:
        found = self._find(command)
        if isinstance(found, Refusal):
            return found
        if found is not None:
            return None
        resource = self.resources.get(command.name)
        entry = _shared_entry(resource, command)
        return self._none_free(resource, command.session, command.name, command.ticket, entry)

    def _refuse_release(self, command: ReleaseTicket) -> Refusal | None:
        name, token = command.name, command.token
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        ticket = self._ticket_of(name, command.ticket)
        if isinstance(ticket, Refusal):
            return ticket
        claim, label = ticket.claim, f"{name}/{ticket.name}"
        if claim is not None and claim.session == session.id and token in {None, claim.token}:
            return None
        if claim is None or token is None or token == claim.token:
            return NotHolder(label, session.id, KIND)
        return StaleToken(label, token, claim.token, KIND)

    def _find(self, command: ClaimTicket) -> Ticket | TicketClaimed | Refusal | None:
        """Return a free ticket, the outcome of an existing claim, or the reason not to wait.

        None: the claim can wait.
        """
        core, name, wanted = self._core, command.name, command.ticket
        session = core.sessions.get(command.session)
        if session is None:
            return core.session_refusal(command.session)
        resource = self.resources.get(name)
        if resource is None:
            return core.check_session_limit(session)
        if resource.is_lock:
            return WrongKind(name, True)
        if command.another and (wanted is None or core.level >= 2):
            held = None
        else:
            held = resource.own(session.id) if wanted is None else resource.tickets.get(wanted)
        if held is not None and held.claim is not None and held.claim.session == session.id:
            return _claimed(name, held, held.claim)
        if (
            _shared_entry(resource, command) is None
            and (refusal := core.check_session_limit(session)) is not None
        ):
            return refusal
        return resource.free_for(wanted)

    def _refresh(self, outcome: TicketIssued | TicketClaimed) -> Outcome | None:
        session = self._core.sessions.get(outcome.session)
        part = (ISSUED if isinstance(outcome, TicketIssued) else CLAIMED) + outcome.ticket
        token = None if session is None else session.owned.get((KIND, outcome.name, part))
        return outcome if token == outcome.token else None

    def _previous_issues(self, ticket: Ticket, session: str) -> tuple[Offer, ...]:
        """Return the previous issuers to which a ticket can return after this session."""
        sessions, offers = self._core.sessions, ticket.previous_issues
        issuer = sessions.get(ticket.issuer)
        if issuer is not None and not ticket.is_orphan and can_get_ticket_back(issuer):
            offers = (*offers, Offer(issuer.id, ticket.data, ticket.is_text))
        live = [each for each in offers if each.session != session and sessions.get(each.session)]
        return tuple(live[-limits.TICKET_PREVIOUS_ISSUES_MAX :])

    def _return(self, resource: Resource, ticket: Ticket) -> bool:
        """Return a ticket to its last previous issuer that still exists, if there is one."""
        core = self._core
        for index, former in reversed(list(enumerate(ticket.previous_issues))):
            session = core.sessions.get(former.session)
            if session is None or core.check_session_limit(session) is not None:
                continue
            self.resources.change(
                ticket,
                former.data,
                former.is_text,
                ticket.previous_issues[:index],
                session.principal,
            )
            self._assign(resource, ticket, session, "returned")
            return True
        return False

    def _grant(self, resource: Resource, session: Session, ticket: Ticket) -> TicketClaimed:
        core = self._core
        remove(resource.free, ticket)
        claim = Claim(session.id, core.tokens.next(), core.now_ms)
        self.resources.hold(resource, ticket, claim)
        session.add_grant(owned(resource, CLAIMED, ticket), claim.token)
        self._emit("granted", resource, ticket, session.id, claim.token)
        return _claimed(resource.name, ticket, claim)

    def _none_free(
        self,
        resource: Resource | None,
        session: str,
        name: str,
        wanted: str | None,
        entry: ClaimQueueEntry | None,
    ) -> NoTicketFree:
        """Return the refusal of a claim, with its current or possible position."""
        if resource is None:
            return NoTicketFree(name, wanted, 0, 0, None, 0, None, 0, 1)
        if wanted is None:
            oldest = next(iter(resource.claimed.values()), None)
        else:
            oldest = resource.tickets.get(wanted)
        claim = None if oldest is None else oldest.claim
        arrival, _ = self._core.arrival(session, KIND, name)
        return NoTicketFree(
            name=name,
            ticket=wanted,
            tickets=len(resource.tickets),
            claimed=len(resource.claimed),
            holder=None if claim is None else claim.session,
            held_for_ms=0 if claim is None else self._core.now_ms - claim.since_ms,
            holder_token=None if claim is None else claim.token,
            queue_length=len(resource.queue) - (entry is not None),
            position=resource.ahead(wanted, entry.arrival if entry else arrival) + 1,
        )


def _shared_entry(resource: Resource | None, command: ClaimTicket) -> ClaimQueueEntry | None:
    """Return the queue entry of an earlier claim that this one repeats."""
    if resource is None or command.another:
        return None
    return resource.shared.get((command.session, command.ticket))


def _view(ticket: Ticket, now_ms: int, *, with_data: bool = True) -> TicketView:
    claim = ticket.claim
    return TicketView(
        ticket=ticket.name,
        issuer=ticket.issuer,
        token=ticket.token,
        issued_for_ms=max(0, now_ms - ticket.since_ms),
        data=ticket.data if with_data else None,
        is_text=ticket.is_text,
        data_bytes=None if ticket.data is None else len(ticket.data),
        claimant=None if claim is None else claim.session,
        claim_token=None if claim is None else claim.token,
        held_for_ms=None if claim is None else max(0, now_ms - claim.since_ms),
    )


def _claimed(name: str, ticket: Ticket, claim: Claim) -> TicketClaimed:
    return TicketClaimed(
        name, ticket.name, claim.session, claim.token, ticket.issuer, ticket.data, ticket.is_text
    )
