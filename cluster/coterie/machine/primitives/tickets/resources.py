"""Resources with their tickets, claims and queues, indexed for constant or logarithmic access."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import ClassVar, NamedTuple, TypeAlias

from sortedcontainers import SortedDict

from coterie.machine.kernel.accounts import Accounts
from coterie.machine.kernel.deadlines import DISARMED
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry

KIND = "ticket"

# Prefixes of the third member of an `Owned`.
ISSUED, CLAIMED = "issued:", "claimed:"


@dataclass(slots=True, eq=False)
class Claim:
    """The claim of a session on a ticket."""

    session: str
    token: int
    since_ms: int


class Offer(NamedTuple):
    """A ticket as a session issued it."""

    session: str
    data: bytes | None
    is_text: bool | None


@dataclass(slots=True, eq=False)
class Ticket:
    """One ticket.

    Attributes:
        order: token of the first issue; tickets of a resource are sorted by it.
        issuer: session that issued it; it may have ended if `is_orphan`.
        token: of the current issue; a new one if another session takes it over.
        since_ms: time of the current issue.
        claim: None while the ticket is free.
        is_orphan: it has no issuer any more, and cannot be claimed. It is deleted by the next sweep, or
            when its revoked claim ends.
        previous_issues: previous issues by other sessions, the newest last. When its issuer ends, it
            returns to the last one whose session still exists.
        principal: of its issuer. The previous issues count for it, too.
    """

    counts_as: ClassVar[str] = "tickets"

    name: str
    order: int
    issuer: str
    token: int
    since_ms: int
    data: bytes | None
    is_text: bool | None
    principal: str = ""
    is_orphan: bool = False
    previous_issues: tuple[Offer, ...] = ()
    claim: Claim | None = None

    @property
    def data_bytes(self) -> int:
        previous = self.previous_issues
        return size(self.data) + sizes(previous) + 100 * len(previous)


@dataclass(slots=True, eq=False)
class ClaimQueueEntry(QueueEntry):
    """A waiting claim.

    Attributes:
        ticket: the requested one; None for any.
        another: has an entry of its own; other repeated claims of a session share one.
    """

    kind: ClassVar[str] = KIND

    session: str
    ticket: str | None
    another: bool


Queue: TypeAlias = list[ClaimQueueEntry]
"""Queue entries in order of arrival."""


@dataclass(slots=True, eq=False)
class Resource:
    """One resource.

    Attributes:
        is_lock: its only ticket has its name; the issuer of the ticket holds the lock.
        deadline_ms: of the sweep that deletes orphaned tickets, and the resource if it is empty;
            DISARMED if none is scheduled.
        sweep: unique order of that timer; 0 before the first.
        tickets: by name, in order of first issue.
        orphans: tickets without an issuer, by name.
        free: tickets that can be claimed, in order of first issue.
        claimed: tickets by token of the claim, oldest first.
        by_session: the tickets that each session has claimed, oldest first.
        freed: tickets that became free in this step while claims wait, in order of first issue.
            Empty between steps.
        queue: all waiting claims.
        by_ticket: the same by requested ticket.
        shared: entries that repeated claims share, by session and requested ticket.
    """

    counts_as: ClassVar[str] = "resources"

    name: str
    principal: str = ""
    is_lock: bool = False
    deadline_ms: int = DISARMED
    sweep: int = 0
    orphans: dict[str, Ticket] = field(default_factory=dict)
    tickets: dict[str, Ticket] = field(default_factory=dict)
    free: list[Ticket] = field(default_factory=list)
    claimed: OrderedDict[int, Ticket] = field(default_factory=OrderedDict)
    by_session: dict[str, list[Ticket]] = field(default_factory=dict)
    freed: list[Ticket] = field(default_factory=list)
    queue: Queue = field(default_factory=list)
    by_ticket: dict[str | None, Queue] = field(default_factory=dict)
    shared: dict[tuple[str, str | None], ClaimQueueEntry] = field(default_factory=dict)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    @property
    def is_swept(self) -> bool:
        """Whether a sweep is scheduled; the resource exists until then."""
        return self.deadline_ms != DISARMED

    def can_be_free(self, ticket: Ticket) -> bool:
        """Return whether a ticket can be claimed while it has no claim."""
        return not self.is_lock and not ticket.is_orphan

    def free_for(self, wanted: str | None) -> Ticket | None:
        """Return the ticket that a claim for this one, or for any, can get now."""
        if wanted is None:
            return self.free[0] if self.free else None
        named = self.tickets.get(wanted)
        return named if named and named.claim is None and self.can_be_free(named) else None

    def withdraw(self, ticket: Ticket) -> None:
        """Remove a ticket from the free ones, if it is there."""
        remove(self.free, ticket)
        if self.freed:
            remove(self.freed, ticket)

    def orphan(self, ticket: Ticket) -> None:
        """Make a ticket an orphan."""
        self.withdraw(ticket)
        ticket.is_orphan = True
        self.orphans[ticket.name] = ticket

    def own(self, session: str) -> Ticket | None:
        """Return the ticket that a session has held longest, except orphaned ones."""
        held = self.by_session.get(session, ())
        return next((ticket for ticket in held if not ticket.is_orphan), None)

    def ahead(self, ticket: str | None, arrival: int) -> int:
        """Return how many claims are served before a claim for this ticket."""
        if ticket is None:
            return rank(self.queue, arrival)
        return sum(rank(self.by_ticket.get(wanted, []), arrival) for wanted in (None, ticket))

    def first_for(self, ticket: str) -> ClaimQueueEntry | None:
        """Return the first claim that this ticket can serve."""
        anybody, named = self.by_ticket.get(None), self.by_ticket.get(ticket)
        if anybody and named:
            return min(anybody[0], named[0], key=_arrival)
        queue = anybody or named
        return queue[0] if queue else None


class Resources:
    """All resources that have tickets or waiters.

    Attributes:
        names: all resources by name, sorted.
        tickets, claims, waiters: their total numbers.
        data_bytes: total size of the data of all tickets.
    """

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self.names: dict[str, Resource] = SortedDict()
        self.tickets = 0
        self.claims = 0
        self.waiters = 0
        self.data_bytes = 0

    def __getitem__(self, name: str) -> Resource:
        return self.names[name]

    def __iter__(self) -> Iterator[tuple[str, Resource]]:
        """Iterate over names and resources, by name."""
        return iter(self.names.items())

    def get(self, name: str) -> Resource | None:
        """Return the resource with this name, or None."""
        return self.names.get(name)

    def ensure(self, name: str, principal: str = "") -> Resource:
        """Return a resource; create it if necessary. The caller adds a ticket or a claim."""
        resource = self.names.get(name)
        if resource is None:
            resource = Resource(name, principal)
            self.store(resource)
        return resource

    def store(self, resource: Resource) -> None:
        """Add a new resource."""
        self.names[resource.name] = resource
        self._accounts.add(resource)

    def forget_if_empty(self, resource: Resource) -> None:
        """Delete a resource without tickets and waiters, unless a sweep is scheduled."""
        if not resource.tickets and not resource.queue and not resource.is_swept:
            self._accounts.remove(self.names.pop(resource.name))

    def add(self, resource: Resource, ticket: Ticket) -> None:
        """Add a ticket that is newer than all others of its resource."""
        resource.tickets[ticket.name] = ticket
        if ticket.is_orphan:
            resource.orphans[ticket.name] = ticket
        self.tickets += 1
        self._accounts.add(ticket)
        self.data_bytes += size(ticket.data) + sizes(ticket.previous_issues)

    def drop(self, resource: Resource, ticket: Ticket) -> None:
        """Remove a ticket without a claim."""
        resource.withdraw(ticket)
        del resource.tickets[ticket.name]
        resource.orphans.pop(ticket.name, None)
        self.tickets -= 1
        self._accounts.remove(ticket)
        self.data_bytes -= size(ticket.data) + sizes(ticket.previous_issues)

    def change(
        self,
        ticket: Ticket,
        data: bytes | None,
        is_text: bool | None,
        previous_issues: tuple[Offer, ...],
        principal: str,
    ) -> None:
        """Change the data of a ticket, its previous issues, and the principal for which they count."""
        self.data_bytes += (
            size(data) + sizes(previous_issues) - size(ticket.data) - sizes(ticket.previous_issues)
        )
        with self._accounts.changing(ticket):
            ticket.data, ticket.is_text, ticket.previous_issues = data, is_text, previous_issues
            ticket.principal = principal

    def hold(self, resource: Resource, ticket: Ticket, claim: Claim) -> None:
        """Add a claim that is newer than all others of the resource."""
        ticket.claim = claim
        resource.claimed[claim.token] = ticket
        resource.by_session.setdefault(claim.session, []).append(ticket)
        self.claims += 1

    def unclaim(self, resource: Resource, ticket: Ticket) -> None:
        """Remove the claim of a ticket; the caller adds the ticket to the free ones."""
        claim = ticket.claim
        assert claim is not None
        held = resource.by_session[claim.session]
        del held[bisect_left(held, claim.token, key=_claim_token)]
        if not held:
            del resource.by_session[claim.session]
        ticket.claim = None
        del resource.claimed[claim.token]
        self.claims -= 1

    def enter(self, resource: Resource, entry: ClaimQueueEntry) -> None:
        """Add an entry to the queue."""
        insort(resource.queue, entry, key=_arrival)
        insort(resource.by_ticket.setdefault(entry.ticket, []), entry, key=_arrival)
        if not entry.another:
            resource.shared[entry.session, entry.ticket] = entry
        self.waiters += 1

    def exit(self, resource: Resource, entry: ClaimQueueEntry) -> None:
        """Remove an entry from the queue."""
        queue = resource.by_ticket[entry.ticket]
        del resource.queue[rank(resource.queue, entry.arrival)]
        del queue[rank(queue, entry.arrival)]
        if not queue:
            del resource.by_ticket[entry.ticket]
        if not entry.another:
            del resource.shared[entry.session, entry.ticket]
        self.waiters -= 1


def is_utf8(data: bytes | None) -> bool:
    """Return whether there is data, and it is UTF-8."""
    if data is None:
        return False
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


def size(data: bytes | None) -> int:
    """Return the size of the data of a ticket."""
    return 0 if data is None else len(data)


def sizes(offers: tuple[Offer, ...]) -> int:
    """Return the total size of the data of previous issues."""
    return sum(size(offer.data) for offer in offers)


def rank(queue: Queue, arrival: int) -> int:
    """Return how many entries of a queue arrived earlier."""
    return bisect_left(queue, arrival, key=_arrival)


def remove(queue: list[Ticket], ticket: Ticket) -> None:
    """Remove a ticket from a list sorted by first issue, if it is there."""
    rank = bisect_left(queue, ticket.order, key=by_order)
    if rank < len(queue) and queue[rank] is ticket:
        del queue[rank]


by_order = attrgetter("order")
_arrival = attrgetter("arrival")
_claim_token = attrgetter("claim.token")
