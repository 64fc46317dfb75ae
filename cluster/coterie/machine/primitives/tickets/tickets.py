"""Tickets of resources: one session issues them, others claim them, and they end with their issuer.

A resource exists while it has tickets or waiters. Issuing an existing ticket replaces its data, and
its issuer if that is another session; its order and its claim stay. When that session ends, the
ticket returns to the last previous issuer that still exists.

A permanent ticket has no issuer, and sessions cannot change it. A drained ticket keeps its claim, and gets no
further one.

A claim gets the requested ticket, or the free ones with its labels whose last claims are the oldest. Waiting
claims are in order of priority, then arrival, and a free ticket belongs to the first one that accepts it. A
claim for several tickets gets all in one step. Until then, later claims do not get the free ones that it
accepts, so it cannot starve; unless the resource has too few for it, so it cannot block them for nothing.

When the session of an issuer ends, or a ticket is removed, its claim is revoked. The ticket stays as an
orphan until that claim ends, so it has no second claimant even if it is issued again. If an operator has
drained it, the orphan stays until an operator resumes or deletes it, so its next issue is drained too.

Clients of ticketd expect other rules: see `ticketd.py`.
Sources: ticketd (turbosquid); Gray & Cheriton (leases); Chubby (sequencers).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import TypeAlias

from msgspec import UNSET

from coterie.api import limits
from coterie.api.schema.base import Command, NotHolder, Outcome, QueueFull, Refusal, StaleToken
from coterie.api.tickets import (
    TICKET_SETTINGS,
    ClaimedTicket,
    ClaimTicket,
    ClaimWaiter,
    DeleteTicket,
    DrainTicket,
    IssuePermanentTicket,
    IssueTicket,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResourceView,
    ResumeTicket,
    TicketClaimed,
    TicketDrained,
    TicketIssued,
    TicketReleased,
    TicketView,
    WrongKind,
)
from coterie.machine.kernel.accounts import OBJECT_BYTES, new_bytes
from coterie.machine.kernel.budget import ACTION, BYTES_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Blocker, Check, Grant, Primitive
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry, Wait
from coterie.machine.primitives.tickets.records import tables
from coterie.machine.primitives.tickets.resources import (
    CLAIMED,
    ISSUED,
    KIND,
    PERMANENT,
    Claim,
    ClaimQueueEntry,
    Offer,
    Resource,
    Ticket,
    is_utf8,
    size,
    ticket_bytes,
)
from coterie.machine.primitives.tickets.store import TicketStore, owned, target
from coterie.machine.primitives.tickets.ticketd import Ticketd, can_get_ticket_back, ends_drains

AnyIssue: TypeAlias = IssueTicket | IssuePermanentTicket

SHOWN_BYTES_MAX = 1024 * 1024
"""Total data of tickets in the view of a resource."""


class Tickets(Primitive):
    """All tickets, by resource."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._store = TicketStore(core)
        self._ticketd = Ticketd(core, self._store)
        self.resources = self._store.resources
        self.timers = self._ticketd.timers
        self.names = self.resources.names
        self.handlers = {
            **self._ticketd.handlers,
            IssueTicket: self.issue,
            RemoveTicket: self.remove,
            IssuePermanentTicket: self.issue,
            DeleteTicket: self.remove,
            DrainTicket: self.drain,
            ResumeTicket: self.drain,
            ClaimTicket: self.claim,
            ReleaseTicket: self.release,
        }
        self.refreshers = {TicketIssued: self._refresh, TicketClaimed: self._refresh}
        self.checks = {
            **self._ticketd.checks,
            IssueTicket: Check(target, self._refuse_issue, self._steps),
            RemoveTicket: Check(target, self._refuse_change, self._steps),
            IssuePermanentTicket: Check(target, self._refuse_issue, self._steps),
            DeleteTicket: Check(target, self._refuse_change, self._steps),
            DrainTicket: Check(target, self._refuse_change, self._steps),
            ResumeTicket: Check(target, self._refuse_change, self._steps),
            ClaimTicket: Check(target, self._refuse_claim, self._steps),
            ReleaseTicket: Check(target, self._refuse_release, self._steps),
        }
        self.growths = {IssueTicket: self._growth, IssuePermanentTicket: self._growth}
        self.tables = tables(self.resources, core.deadlines)

    # Commands.

    def issue(self, command: AnyIssue, _: RequestId) -> Outcome:
        """Issue a new ticket, or an existing one again; `settle` serves the claims that wait for it."""
        if (refusal := self._refuse_issue(command)) is not None:
            return refusal
        command = self._merged(command)
        core, name, data, labels = self._core, command.name, command.data, command.labels or ()
        core.budget.spend(ACTION + len(labels) + size(data) // BYTES_PER_STEP)
        # Data that is not UTF-8 is returned as bytes, even if the client called it text.
        is_text = command.is_text and is_utf8(data)
        session, issuer, principal = None, PERMANENT, core.principal
        if isinstance(command, IssueTicket):
            session = self._core.holder(command.session)
            issuer, principal = session.id, session.principal
            if command.refresh and not session.revoked:
                core.renew(session)
        resource = self.resources.ensure(name, core.principal)
        ticket = resource.tickets.get(command.ticket)
        taken_from = None
        is_new = ticket is None
        if ticket is None:
            ticket = self._store.create(resource, command.ticket, session, data, is_text)
        else:
            before = ticket.data, ticket.is_text, ticket.labels, ticket.is_leaving
            if ticket.issuer != issuer and not ticket.is_orphan:
                taken_from = ticket.issuer
            previous = self._affordable(self._previous_issues(ticket, issuer), ticket, principal)
            self.resources.change(ticket, data, is_text, previous, principal)
            if taken_from is not None or ticket.is_orphan:
                self._store.take_over(resource, ticket, session)
            elif before != (data, is_text, labels, False):
                self._store.emit("changed", resource, ticket, issuer, ticket.token)
        self.resources.label(resource, ticket, labels)
        return TicketIssued(
            name=name,
            ticket=ticket.name,
            session=issuer,
            token=ticket.token,
            created=is_new,
            taken_from=taken_from,
            claimant=None if ticket.claim is None else ticket.claim.session,
        )

    def remove(self, command: RemoveTicket | DeleteTicket, _: RequestId) -> Outcome:
        """Remove a ticket, and revoke its claim."""
        if (refusal := self._refuse_change(command)) is not None:
            return refusal
        resource = self.resources[command.name]
        ticket = resource.tickets[command.ticket]
        if isinstance(command, DeleteTicket):
            return self._store.remove(resource, ticket, by=None, ends_drain=True)
        session = self._core.holder(command.session)
        self._ticketd.keep_until_sweep(resource, session)
        return self._store.remove(resource, ticket, by=session.id, ends_drain=ends_drains(session))

    def drain(self, command: DrainTicket | ResumeTicket, _: RequestId) -> Outcome:
        """Take a ticket out of service, or put it back."""
        if (refusal := self._refuse_change(command)) is not None:
            return refusal
        resource = self.resources[command.name]
        ticket = resource.tickets[command.ticket]
        with self.resources.changing(resource, ticket):
            if isinstance(command, DrainTicket) and command.session is not None:
                ticket.is_leaving = True
            else:
                ticket.is_drained = isinstance(command, DrainTicket)
        what = "drained" if isinstance(command, DrainTicket) else "resumed"
        self._store.emit(what, resource, ticket, ticket.issuer, ticket.token)
        claimant = None if ticket.claim is None else ticket.claim.session
        is_drained = ticket.is_drained or (ticket.is_leaving and not ticket.is_orphan)
        self._store.drop_if_unused(resource, ticket)
        return TicketDrained(resource.name, ticket.name, is_drained, claimant)

    def claim(self, command: ClaimTicket, _: RequestId) -> Outcome | Wait:
        """Grant tickets, let the request wait for them, or refuse."""
        core, name, entry = self._core, command.name, self._entry_of(command)
        if (own := self._ticketd.own_ticket(command)) is not None:
            core.budget.spend(size(own.data) // BYTES_PER_STEP)
            again = _claimed(name, [own], is_list=False)
            core.granted_again(again.token)
            return again
        found = self._find(entry)
        if isinstance(found, Outcome):
            return found
        resource = self.resources.get(name)
        if found is not None:
            assert resource is not None
            return self._grant(resource, self._core.holder(entry.session), entry, found)
        if command.wait_ms <= 0:
            core.tallies.add_refusal(KIND, name, core.now_ms)
            return self.on_timeout(entry)
        if (no_room := core.refusal_to_wait()) is not None:
            return no_room
        if resource is None:
            if (refusal := core.full("resources", limits.RESOURCES_MAX, name)) is not None:
                return refusal
            resource = self.resources.ensure(name, core.principal)
        if len(resource.queue) >= limits.WAITERS_PER_RESOURCE_MAX:
            return QueueFull("waiters of a resource", limits.WAITERS_PER_RESOURCE_MAX)
        most = limits.CLAIM_GROUPS_PER_RESOURCE_MAX
        if len(resource.groups) >= most and entry.group not in (None, *resource.groups):
            return QueueFull("different labels and counts that wait for a resource", most)
        self.resources.enter(resource, entry)
        return core.park(entry, command.wait_ms)

    def release(self, command: ReleaseTicket, _: RequestId) -> Outcome:
        """Release a ticket, if the session holds it under this token."""
        if (refusal := self._refuse_release(command)) is not None:
            return refusal
        name, session = command.name, self._core.holder(command.session)
        resource = self.resources[name]
        ticket = resource.tickets[command.ticket or ""]
        claim = ticket.claim
        assert claim is not None
        session.remove_grant(owned(resource, CLAIMED, ticket))
        self._store.unclaim(resource, ticket)
        self._store.emit("released", resource, ticket, session.id, claim.token)
        return TicketReleased(name, ticket.name)

    # The interface of all primitives.

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release a ticket whose issuer or claimant has ended."""
        name, part = owned_key[1], owned_key[2]
        resource = self.resources.get(name)
        if part.startswith(ISSUED):
            assert resource is not None
            ticket = resource.tickets[part.removeprefix(ISSUED)]
            self._store.emit("lost", resource, ticket, session.id, token)
            if not self._ticketd.orphan(resource, ticket, session) and not self._return(
                resource, ticket
            ):
                self._store.drop(resource, ticket, by=session.id, ends_drain=ends_drains(session))
            return
        held = None if resource is None else resource.tickets.get(part.removeprefix(CLAIMED))
        if resource is None or held is None or held.claim is None or held.claim.token != token:
            return  # The session had issued the ticket itself, so it has just been deleted.
        self._store.unclaim(resource, held)
        self._store.emit("lost", resource, held, session.id, token)

    def steps_to_free(self, session: Session, owned_key: Owned) -> int:
        return self._steps_to_change(owned_key[1])

    def _steps(self, command: Command) -> int:
        return (
            ACTION
            + 3 * command.size
            + command.added * self._steps_to_change(command.object_names()[-1])
        )

    def _steps_to_change(self, name: str) -> int:
        """Return the most steps that the change of one ticket of a resource takes."""
        if (resource := self.resources.get(name)) is None:
            return ACTION
        return ACTION * (4 if resource.by_label else 1) + 4 * len(resource.groups)

    def revocable(self, name: str, part: str | None = None) -> dict[int, Ticket]:
        """Return the claimed tickets of a resource; if it is a lock of ticketd, its only ticket."""
        resource = self.resources.get(name)
        if resource is None:
            return {}
        ticket = resource.tickets.get(name if part is None else part)
        if resource.is_lock:
            return {ticket.token: ticket} if ticket and not ticket.is_orphan else {}
        if part is None:
            return resource.claimed
        return {ticket.claim.token: ticket} if ticket and ticket.claim else {}

    def grant_of(self, name: str, token: int) -> Grant:
        resource, ticket = self.resources[name], self.revocable(name)[token]
        if not resource.is_lock:
            return self._store.grant_of(resource, ticket)
        return Grant(self._core.holder(ticket.issuer), owned(resource, ISSUED, ticket), token, name)

    def leave(self, entry: ClaimQueueEntry) -> None:
        """Remove a claim from the queue."""
        resource = self.resources[entry.name]
        self.resources.exit(resource, entry)
        self.resources.forget_if_empty(resource)

    def settle(self, name: str) -> None:
        """Grant the tickets that became free to waiting claims."""
        core, resource = self._core, self.resources.get(name)
        if resource is None:
            return
        freed = resource.freed
        # Claims that lack tickets. Only a grant can change that.
        blocked: set[ClaimQueueEntry | None] = set()
        while freed and not core.interrupts(KIND, name):
            entry = resource.first_for(freed[0])
            tickets: list[Ticket] | None = None
            if entry is not None and entry not in blocked:
                tickets = freed[:1] if entry.needed == 1 else resource.free_for(entry)
            if entry is None or tickets is None:
                blocked.add(entry)
                del freed[0]
                continue
            blocked.clear()
            session = core.grantable_session(entry)
            if session is None:
                continue  # The end of the session removed its claims, and perhaps this ticket.
            self.resources.exit(resource, entry)
            core.grant(entry, self._grant(resource, session, entry, tickets))

    def position(self, entry: ClaimQueueEntry) -> int:
        """Return the position among the claims for the same ticket, from 1."""
        return self.resources[entry.name].ahead(entry) + 1

    def on_timeout(self, entry: ClaimQueueEntry) -> NoTicketFree:
        """Return the refusal of a claim, with its current or possible position."""
        name, wanted, resource = entry.name, entry.ticket, self.resources.get(entry.name)
        if resource is None:
            return NoTicketFree(name, wanted, 0, 0, None, 0, None, 0, 1)
        matching = None
        if entry.labels and wanted is None:
            tickets = resource.with_labels(entry.labels)
            matching, claims = len(tickets), resource.among(tickets, resource.claimed.values())
            claim = next((one.claim for one in claims), None)
        else:
            claim = next(_claims_against(resource, entry), None)
        self._core.budget.spend(len(resource.groups))
        if entry.group is not None:
            matching = resource.in_service if matching is None else matching
        elif wanted is not None:
            named = resource.tickets.get(wanted)
            matching = 0 if named and (named.is_drained or named.is_leaving) else None
        elif resource.in_service < len(resource.tickets):
            matching = resource.in_service
        return NoTicketFree(
            name=name,
            ticket=wanted,
            tickets=len(resource.tickets),
            claimed=len(resource.claimed),
            holder=None if claim is None else claim.session,
            held_for_ms=0 if claim is None else self._core.now_ms - claim.since_ms,
            holder_token=None if claim is None else claim.token,
            queue_length=len(resource.queue) - bool(entry.waits),
            position=resource.ahead(entry) + 1,
            holder_note=None if claim is None else claim.note,
            matching=matching,
        )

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
        if not isinstance(entry, ClaimQueueEntry):
            entry = self._entry_of(ClaimTicket(session, name))
        for claim in _claims_against(resource, entry):
            yield Blocker(claim.session, claim.token, claim.since_ms, None, claim.note)
        ahead = takewhile(lambda other: other.place < entry.place, resource.queue)
        rivals = (other for other in ahead if _compete(resource, entry, other))
        for position, other in enumerate(rivals, 1):
            yield Blocker(other.session, None, other.since_ms, position)

    # Reading.

    def check(self, name: str, ticket: str, token: int) -> tuple[bool, int | None]:
        """Return whether the claim of a ticket has this token, and the token of the claim."""
        found = self._store.ticket_of(name, ticket)
        claim = None if isinstance(found, Refusal) else found.claim
        return (False, None) if claim is None else (claim.token == token, claim.token)

    def ticket(self, name: str, ticket: str, now_ms: int) -> TicketView | None:
        """Return the state of one ticket; None if it does not exist."""
        found = self._store.ticket_of(name, ticket)
        return None if isinstance(found, Refusal) else _view(self._core, found, now_ms)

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
            tickets.append(
                _view(self._core, ticket, now_ms, with_data=data_bytes <= SHOWN_BYTES_MAX)
            )
        waiters = [
            ClaimWaiter(
                session=entry.session,
                ticket=entry.ticket,
                position=resource.ahead(entry) + 1,
                waited_ms=self._core.outages.age_ms(entry.since_ms, now_ms),
                expires_in_ms=entry.expires_in_ms(now_ms),
                labels=dict(entry.labels),
                count=entry.needed,
                priority=entry.priority,
                note=entry.note,
            )
            for entry in resource.queue
        ]
        free, principal = len(resource.free), resource.principal or UNSET
        return ResourceView(name, tickets, waiters, len(tickets), free, len(waiters), principal)

    # Implementation. The methods `_refuse_…` return the refusal of a command, or None.

    def _merged(self, command: AnyIssue) -> AnyIssue:
        """Add the settings that a ticket keeps. A new issuer gets none: the data may be an old address."""
        resource = self.resources.get(command.name)
        ticket = None if resource is None else resource.tickets.get(command.ticket)
        issuer = command.session if isinstance(command, IssueTicket) else PERMANENT
        if ticket is None or ticket.is_orphan or ticket.issuer != issuer:
            return command
        return TICKET_SETTINGS.merge(command, command.named, ticket)

    def _growth(self, commands: Sequence[AnyIssue], principal: str) -> int:
        total = new_bytes("resources", (one.name for one in commands), self.resources.names)
        for command in map(self._merged, commands):
            resource = self.resources.get(command.name)
            ticket = None if resource is None else resource.tickets.get(command.ticket)
            previous = () if ticket is None else ticket.previous_issues
            after = ticket_bytes(command.data, command.labels or (), previous)
            if ticket is not None and ticket.principal == principal:
                total += max(0, after - ticket.data_bytes)
            else:
                # The issuer holds the ticket as a grant.
                grant = OBJECT_BYTES[KIND] + text_bytes(command.name + ISSUED + command.ticket)
                total += OBJECT_BYTES["tickets"] + after + grant
        return total

    def _refuse_issue(self, command: AnyIssue) -> Refusal | None:
        core, name, session, issuer = self._core, command.name, None, PERMANENT
        if isinstance(command, IssueTicket):
            issuer = command.session
            if (session := core.sessions.get(issuer)) is None:
                return core.session_refusal(issuer)
        resource = self.resources.get(name)
        if resource is not None and resource.is_lock:
            return WrongKind(name, True)
        ticket = None if resource is None else resource.tickets.get(command.ticket)
        former = None if ticket is None or ticket.is_orphan else ticket.issuer
        if session is not None and former != issuer:
            if former == PERMANENT:
                return NotIssuer(name, command.ticket, issuer, PERMANENT)
            if (refusal := core.check_session_limit(session)) is not None:
                return refusal
        if resource is None:
            return core.full("resources", limits.RESOURCES_MAX, name)
        if ticket is None and len(resource.tickets) >= limits.TICKETS_PER_RESOURCE_MAX:
            return QueueFull("tickets of a resource", limits.TICKETS_PER_RESOURCE_MAX)
        return None

    def _refuse_change(
        self, command: RemoveTicket | DeleteTicket | DrainTicket | ResumeTicket
    ) -> Refusal | None:
        session = command.session if isinstance(command, RemoveTicket | DrainTicket) else None
        if session is not None and self._core.sessions.get(session) is None:
            return self._core.session_refusal(session)
        ticket = self._store.ticket_of(command.name, command.ticket)
        if isinstance(ticket, Refusal):
            return ticket
        if not isinstance(command, RemoveTicket) and self.resources[command.name].is_lock:
            return WrongKind(command.name, True)
        anybody = (
            isinstance(command, RemoveTicket) and command.anybody and ticket.issuer != PERMANENT
        )
        if session is not None and ticket.issuer != session and not anybody:
            return NotIssuer(command.name, ticket.name, session, ticket.issuer)
        return None

    def _refuse_claim(self, command: ClaimTicket) -> Refusal | None:
        found = self._find(entry := self._entry_of(command))
        if found is None:
            return self.on_timeout(entry)
        return found if isinstance(found, Refusal) else None

    def _refuse_release(self, command: ReleaseTicket) -> Refusal | None:
        name, token = command.name, command.token
        session = self._core.sessions.get(command.session)
        if session is None:
            return self._core.session_refusal(command.session)
        ticket = self._store.ticket_of(name, command.ticket or "")
        if isinstance(ticket, Refusal):
            return ticket
        claim, label = ticket.claim, f"{name}/{ticket.name}"
        if claim is not None and claim.session == session.id and token in {None, claim.token}:
            return None
        if claim is None or token is None or token == claim.token:
            return NotHolder(label, session.id, KIND)
        return StaleToken(label, token, claim.token, KIND)

    def _entry_of(self, command: ClaimTicket) -> ClaimQueueEntry:
        """Return the queue entry that a claim would have."""
        core, labels = self._core, command.labels or ()
        wanted = command.ticket, labels, command.count, command.priority or 0, command.note
        return ClaimQueueEntry(
            command.name, command.session, core.next_arrival(), core.now_ms, *wanted
        )

    def _find(self, entry: ClaimQueueEntry) -> list[Ticket] | Refusal | None:
        """Return free tickets, or the reason not to wait.

        None: the claim can wait.
        """
        core, name = self._core, entry.name
        session = core.acquiring_session(entry.session)
        if not isinstance(session, Session):
            return session
        resource = self.resources.get(name)
        if resource is None:
            return core.check_session_limit(session, entry.needed)
        if resource.is_lock:
            return WrongKind(name, True)
        return core.check_session_limit(session, entry.needed) or resource.free_for(entry)

    def _refresh(self, outcome: TicketIssued | TicketClaimed) -> Outcome | None:
        session = self._core.sessions.get(outcome.session)
        if isinstance(outcome, TicketIssued):
            tokens = {ISSUED + outcome.ticket: outcome.token}
        else:
            tokens = {CLAIMED + one.ticket: one.token for one in outcome.all()}
        is_held = session is not None and all(
            session.owned.get((KIND, outcome.name, part)) == token for part, token in tokens.items()
        )
        if is_held and isinstance(outcome, TicketClaimed):
            tickets = [self.resources[outcome.name].tickets[one.ticket] for one in outcome.all()]
            return _claimed(outcome.name, tickets, is_list=outcome.tickets is not None)
        return outcome if is_held else None

    def _previous_issues(self, ticket: Ticket, session: str) -> tuple[Offer, ...]:
        """Return the previous issuers to which a ticket can return after this session."""
        sessions, offers = self._core.sessions, ticket.previous_issues
        if session == PERMANENT:
            return ()
        issuer = None if ticket.is_orphan or ticket.is_leaving else sessions.get(ticket.issuer)
        if issuer is not None and can_get_ticket_back(issuer):
            offers = (*offers, Offer(issuer.id, ticket.data, ticket.is_text, ticket.labels))
        live = [each for each in offers if each.session != session and sessions.get(each.session)]
        return tuple(live[-limits.TICKET_PREVIOUS_ISSUES_MAX :])

    def _affordable(
        self, previous: tuple[Offer, ...], ticket: Ticket, principal: str
    ) -> tuple[Offer, ...]:
        """Return the newest of a ticket's previous issues for which a principal has memory.

        A refusal would be worse: the claims of a provider that restarts would end.
        """
        accounts, before = self._core.accounts, ticket_bytes(None, (), ticket.previous_issues)
        while (more := ticket_bytes(None, (), previous) - before) > 0:
            if accounts.refusal_to_add(principal, "tickets", more, accounts.quota) is None:
                break
            previous = previous[1:]
        return previous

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
            self.resources.label(resource, ticket, former.labels)
            self._store.assign(resource, ticket, session, "returned")
            return True
        return False

    def _grant(
        self, resource: Resource, session: Session, entry: ClaimQueueEntry, tickets: list[Ticket]
    ) -> TicketClaimed:
        core = self._core
        core.tallies.refused[KIND].pop(resource.name, None)
        for ticket in tickets:
            core.budget.spend(size(ticket.data) // BYTES_PER_STEP)
            claim = Claim(
                session.id, core.tokens.next(), core.now_ms, entry.note, session.principal
            )
            self.resources.hold(resource, ticket, claim)
            # Clients of ticketd always get the ticket that was issued first.
            if not session.sweep_ms:
                ticket.last_claim = claim.token
            session.add_grant(owned(resource, CLAIMED, ticket), claim.token)
            self._store.emit("granted", resource, ticket, session.id, claim.token)
        return _claimed(resource.name, tickets, is_list=entry.count is not None)


def _claims_against(resource: Resource, entry: ClaimQueueEntry) -> Iterator[Claim]:
    """Iterate over the claims of the tickets that an entry accepts, oldest first."""
    named = None if entry.ticket is None else [resource.tickets.get(entry.ticket)]
    for ticket in named or resource.claimed.values():
        if ticket is not None and ticket.claim is not None and ticket.has(entry.labels):
            yield ticket.claim


def _compete(resource: Resource, one: ClaimQueueEntry, other: ClaimQueueEntry) -> bool:
    """Return whether two claims may want the same ticket."""
    if (name := one.ticket or other.ticket) is None:
        labels = dict(one.labels)
        return all(labels.get(label, value) == value for label, value in other.labels)
    if (ticket := resource.tickets.get(name)) is not None:
        return one.accepts(ticket) and other.accepts(ticket)
    return one.ticket in {None, name} and other.ticket in {None, name}


def _view(core: Core, ticket: Ticket, now_ms: int, *, with_data: bool = True) -> TicketView:
    claim = ticket.claim
    return TicketView(
        ticket=ticket.name,
        issuer=ticket.issuer,
        token=ticket.token,
        issued_for_ms=core.outages.age_ms(ticket.since_ms, now_ms),
        data=ticket.data if with_data else None,
        is_text=ticket.is_text,
        data_bytes=None if ticket.data is None else len(ticket.data),
        claimant=None if claim is None else claim.session,
        claim_token=None if claim is None else claim.token,
        held_for_ms=None if claim is None else core.outages.age_ms(claim.since_ms, now_ms),
        note=None if claim is None else claim.note,
        labels=dict(ticket.labels),
        drained=ticket.is_drained or ticket.is_leaving,
        orphaned=ticket.is_orphan,
        principal=ticket.principal or UNSET,
        revoked_ends_in_ms=None
        if claim is None
        else core.sessions.revoked_ends_in_ms(claim.session, claim.token, now_ms),
    )


def _claimed(name: str, tickets: list[Ticket], *, is_list: bool) -> TicketClaimed:
    claims = [(ticket, ticket.claim) for ticket in tickets if ticket.claim is not None]
    listed = tuple(
        ClaimedTicket(one.name, claim.token, one.issuer, one.data, one.is_text, one.labels)
        for one, claim in claims
    )
    first, session = listed[0], claims[0][1].session
    members = first.token, first.issuer, first.data, first.is_text, first.pairs
    return TicketClaimed(name, first.ticket, session, *members, listed if is_list else None)
