"""Resources with their tickets, claims and queues, indexed for constant or logarithmic access.

A ticket is *in service* if it can be claimed whenever it has no claim. Free tickets take *turns*: the one whose last
claim is the oldest goes first.

A claim can ask for several tickets. While it waits, the free tickets that match it are *kept* from later claims,
which could otherwise take them one by one for ever. The *hand-over* gives freed tickets to the waiting claims.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import chain, filterfalse
from operator import attrgetter
from typing import ClassVar, TypeAlias

from sortedcontainers import SortedDict

from coterie.api.schema.base import Value
from coterie.api.tickets import Labels
from coterie.machine.kernel.budget import ITEMS_PER_STEP, Budget
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.waits import QueueEntry

KIND = "ticket"

# Prefixes of the third member of an `Owned`.
ISSUED, CLAIMED = "issued:", "claimed:"

PERMANENT = ""
"""The issuer of a ticket that needs no session."""

Place: TypeAlias = tuple[int, int]
"""Priority and arrival: the order of a queue."""


@dataclass(slots=True, eq=False)
class Claim:
    """The claim of a session on a ticket. Its note counts for `principal`, which is that of the session."""

    session: str
    token: int
    since_ms: int
    note: str | None = None
    principal: str = ""


class Offer(Value, frozen=True):
    """A ticket as a session issued it."""

    session: str
    data: bytes | None
    is_text: bool | None
    labels: Labels = ()


def ticket_bytes(data: bytes | None, labels: Labels, previous_issues: tuple[Offer, ...]) -> int:
    """Return `Ticket.data_bytes` for a ticket with these values."""
    all_labels = sum(map(_labels, previous_issues), labels)
    return (
        size(data) + label_bytes(all_labels) + sizes(previous_issues) + 100 * len(previous_issues)
    )


@dataclass(slots=True, eq=False)
class Ticket:
    """One ticket.

    Attributes:
        order: token of the first issue; tickets of a resource are sorted by it.
        issuer: session that issued it, which may have ended if `is_orphan`; PERMANENT without one.
        token: the token of the current issue; a new one if another session takes it over.
        since_ms: time of the current issue.
        claim: None while the ticket is free.
        is_orphan: it has no issuer any more, and cannot be claimed. It is deleted by the next sweep, or
            when its revoked claim ends; but not while `is_drained`.
        previous_issues: previous issues by other sessions, the newest last. When its issuer ends, it
            returns to the last one whose session still exists.
        principal: the principal of its issuer. The previous issues count for it, too.
        last_claim: token of its latest claim; 0 without one.
        is_drained: an operator has drained it.
        is_leaving: its issuer has drained it. The next issue ends that.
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
    labels: Labels = ()
    last_claim: int = 0
    is_drained: bool = False
    is_leaving: bool = False
    claim: Claim | None = None

    @property
    def data_bytes(self) -> int:
        return ticket_bytes(self.data, self.labels, self.previous_issues)

    def has(self, labels: Labels) -> bool:
        """Return whether it has all these labels."""
        return all(map(self.labels.__contains__, labels))


@dataclass(slots=True, eq=False)
class ClaimQueueEntry(QueueEntry):
    """A waiting claim.

    Attributes:
        ticket: the requested one; None for any.
        labels, count: the wanted labels and number of tickets, as in the command.
    """

    kind: ClassVar[str] = KIND
    has_payload: ClassVar[bool] = True

    session: str
    ticket: str | None
    labels: Labels = ()
    count: int | None = None
    priority: int = 0
    note: str | None = None

    @property
    def place(self) -> Place:
        """Its order in the queue."""
        return self.priority, self.arrival

    @property
    def needed(self) -> int:
        """Number of tickets that it needs."""
        return self.count or 1

    @property
    def group(self) -> tuple[Labels, int] | None:
        """The key of its group; None if it needs one ticket, by name or any."""
        return (self.labels, self.needed) if self.labels or self.needed > 1 else None

    @property
    def data_bytes(self) -> int:
        return 100 + text_bytes(self.name, self.note) + label_bytes(self.labels)

    def accepts(self, ticket: Ticket) -> bool:
        """Return whether a ticket is among those that it asks for."""
        return self.ticket in {None, ticket.name} and ticket.has(self.labels)


Queue: TypeAlias = list[ClaimQueueEntry]
"""Queue entries in order of their places."""


@dataclass(slots=True, eq=False)
class Group:
    """The waiting claims with the same labels and count. Only the first one can be served next.

    Attributes:
        matching: number of tickets in service with these labels.
        free: the matching tickets without a claim. They are few, unless a hand-over is pending.
    """

    labels: frozenset[tuple[str, str]]
    needed: int
    matching: int
    free: set[Ticket]
    queue: Queue = field(default_factory=list)

    @property
    def kept(self) -> AbstractSet[Ticket]:
        """The free tickets that are kept from later claims; none if too few tickets match to serve this group."""
        return self.free if self.matching >= self.needed else frozenset()


@dataclass(slots=True, eq=False)
class Resource:
    """One resource.

    Attributes:
        is_lock: its only ticket has its name; the issuer of the ticket holds the lock.
        deadline_ms: the time of the sweep that deletes orphaned tickets, and the resource if it is empty;
            DISARMED if none is scheduled.
        sweep: unique order of that timer; 0 before the first.
        tickets: the tickets by name, in order of first issue.
        orphans: tickets without an issuer, by name.
        by_label: the tickets in service that have a label. These sets are never iterated in order.
        in_service: number of tickets that can be claimed while they have no claim.
        free: tickets in service without a claim, in order of their turns.
        claimed: tickets by token of the claim, oldest first.
        by_session: the tickets that each session has claimed, oldest first.
        freed: free tickets that waiting claims may get, in order of their turns. Empty after the hand-over.
        queue: all waiting claims.
        by_ticket: the waiting claims for one ticket without labels, by requested ticket.
        groups: all other waiting claims, by their labels and count.
    """

    counts_as: ClassVar[str] = "resources"

    name: str
    budget: Budget
    principal: str = ""
    is_lock: bool = False
    deadline_ms: int = DISARMED
    sweep: int = 0
    orphans: dict[str, Ticket] = field(default_factory=dict)
    tickets: dict[str, Ticket] = field(default_factory=dict)
    by_label: dict[tuple[str, str], set[Ticket]] = field(default_factory=dict)
    in_service: int = 0
    free: list[Ticket] = field(default_factory=list)
    claimed: OrderedDict[int, Ticket] = field(default_factory=OrderedDict)
    by_session: dict[str, list[Ticket]] = field(default_factory=dict)
    freed: list[Ticket] = field(default_factory=list)
    queue: Queue = field(default_factory=list)
    by_ticket: dict[str | None, Queue] = field(default_factory=dict)
    groups: dict[tuple[Labels, int], Group] = field(default_factory=dict)

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    @property
    def is_swept(self) -> bool:
        """Whether a sweep is scheduled; the resource exists until then."""
        return self.deadline_ms != DISARMED

    def steps_for(self, labels: Labels) -> int:
        """Return the steps to add a ticket with these labels to the indexes, or to remove it."""
        return 2 + len(labels) // 3 + len(self.groups)

    def is_in_service(self, ticket: Ticket) -> bool:
        """Return whether a ticket can be claimed while it has no claim."""
        return not (self.is_lock or ticket.is_orphan or ticket.is_drained or ticket.is_leaving)

    def include(self, ticket: Ticket) -> None:
        """Add a ticket to the indexes, after a change."""
        if not self.is_in_service(ticket):
            return
        self.budget.spend(self.steps_for(ticket.labels))
        self.in_service += 1
        for label in ticket.labels:
            self.by_label.setdefault(label, set()).add(ticket)
        for group in self._groups_of(ticket):
            group.matching += 1
            if ticket.claim is None:
                group.free.add(ticket)
        if ticket.claim is None:
            insort(self.free, ticket, key=_turn)
            if self.queue:
                insort(self.freed, ticket, key=_turn)

    def exclude(self, ticket: Ticket) -> None:
        """Remove a ticket from the indexes, before a change."""
        if not self.is_in_service(ticket):
            return
        self.budget.spend(self.steps_for(ticket.labels))
        self.in_service -= 1
        for label in dict.fromkeys(ticket.labels):
            self.by_label[label].remove(ticket)
            if not self.by_label[label]:
                del self.by_label[label]
        released: set[Ticket] = set()
        for group in self._groups_of(ticket):
            if group.matching == group.needed:
                released |= (
                    group.free
                )  # Too few tickets match now, so the group stops keeping these.
            group.matching -= 1
            group.free.discard(ticket)
        self._offer_again(released)
        _remove(self.free, ticket)
        _remove(self.freed, ticket)

    def _groups_of(self, ticket: Ticket) -> Iterable[Group]:
        labels = frozenset(ticket.labels)
        return [group for group in self.groups.values() if group.labels <= labels]

    def _offer_again(self, tickets: AbstractSet[Ticket]) -> None:
        """Add tickets to `freed`, so that the next hand-over offers them to the waiting claims."""
        if tickets:
            new = sorted(tickets - set(self.freed), key=_turn)
            self.budget.spend(len(new) + 2 * len(self.freed) // ITEMS_PER_STEP)
            for ticket in new:
                insort(self.freed, ticket, key=_turn)

    def with_labels(self, labels: Labels) -> set[Ticket]:
        """Return the tickets in service that have all of one or more labels, free or not."""
        first, *others = sorted([self.by_label.get(label, set()) for label in labels], key=len)
        others = [one for one in others if len(one) < self.in_service]
        self.budget.spend(len(labels) // 3 + len(first) * len(others) // (2 * ITEMS_PER_STEP))
        return first.intersection(*others) if others else first

    def among(self, wanted: set[Ticket], tickets: Collection[Ticket]) -> Iterator[Ticket]:
        """Iterate over those of the tickets that are wanted, in their order."""
        if not wanted:
            return iter(())
        self.budget.spend(len(tickets) // ITEMS_PER_STEP)
        return filter(wanted.__contains__, tickets)

    def free_for(self, entry: ClaimQueueEntry) -> list[Ticket] | None:
        """Return the tickets that a claim can get now, or None if it must wait. The claim need not be in the queue."""
        free: Iterable[Ticket] = self.free
        if entry.ticket is not None:
            named = self.tickets.get(entry.ticket)
            free = [named] if named and named.claim is None and self.is_in_service(named) else []
        elif entry.group in self.groups:
            free = self.among(self.groups[entry.group].free, self.free)
        elif entry.labels and self.free:
            free = self.among(self.with_labels(entry.labels), self.free)
        kept = [one.kept for one in self.groups.values() if one.queue[0].place < entry.place]
        self.budget.spend(len(self.groups) + sum(map(len, kept)) // ITEMS_PER_STEP)
        kept_for_earlier_claims = set().union(*kept)
        found = []
        for ticket in filterfalse(kept_for_earlier_claims.__contains__, free):
            self.budget.spend(1)
            if all(head.place >= entry.place for head in self._simple_heads(ticket)):
                found.append(ticket)
                if len(found) == entry.needed:
                    return found
        return None

    def own(self, session: str) -> Ticket | None:
        """Return the ticket that a session has held longest, except orphaned ones."""
        held = self.by_session.get(session, ())
        self.budget.spend(len(held) // ITEMS_PER_STEP)
        return next(filterfalse(attrgetter("is_orphan"), held), None)

    def ahead(self, entry: ClaimQueueEntry) -> int:
        """Return how many claims are before this one; if it names a ticket, only those that accept it."""
        queues = [self.queue]
        if entry.ticket is not None:
            queues = [self.by_ticket.get(wanted, []) for wanted in (None, entry.ticket)]
            if (ticket := self.tickets.get(entry.ticket)) is not None:
                queues += [group.queue for group in self._groups_of(ticket)]
        return sum(_rank(queue, entry) for queue in queues)

    def first_for(self, ticket: Ticket) -> ClaimQueueEntry | None:
        """Return the first claim that gets or keeps a free ticket."""
        self.budget.spend(2 + len(self.groups) // 3)
        heads = [group.queue[0] for group in self.groups.values() if ticket in group.kept]
        return min((*heads, *self._simple_heads(ticket)), key=_place, default=None)

    def _simple_heads(self, ticket: Ticket) -> list[ClaimQueueEntry]:
        """Return the first waiting claim for any one ticket, and the first for this ticket by name."""
        return [queue[0] for wanted in (None, ticket.name) if (queue := self.by_ticket.get(wanted))]

    def enter(self, entry: ClaimQueueEntry) -> None:
        """Add an entry to the queue."""
        if (key := entry.group) is None:
            queue = self.by_ticket.setdefault(entry.ticket, [])
        else:
            if key not in self.groups:
                matching, free = self.in_service, set(self.free)
                self.budget.spend(2 * len(free) // ITEMS_PER_STEP)
                if entry.labels:
                    wanted = self.with_labels(entry.labels)
                    matching, free = len(wanted), free & wanted
                self.groups[key] = Group(frozenset(entry.labels), entry.needed, matching, free)
            queue = self.groups[key].queue
        insort(queue, entry, key=_place)
        insort(self.queue, entry, key=_place)

    def exit(self, entry: ClaimQueueEntry) -> None:
        """Remove an entry from the queue."""
        del self.queue[_rank(self.queue, entry)]
        if (key := entry.group) is None:
            queue = self.by_ticket[entry.ticket]
            if len(queue) == 1:
                del self.by_ticket[entry.ticket]
        else:
            queue = self.groups[key].queue
            self._offer_again(self.groups[key].kept)
            if len(queue) == 1:
                del self.groups[key]
        del queue[_rank(queue, entry)]


class Resources:
    """All resources that have tickets or waiters.

    Attributes:
        names: all resources by name, sorted.
        tickets, claims, waiters: their total numbers.
        data_bytes: total size of the data of all tickets.
    """

    def __init__(self, core: Core) -> None:
        self._accounts = core.accounts
        self.budget = core.budget
        self._mark_dirty = core.mark_dirty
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
            resource = Resource(name, self.budget, principal)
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
        resource.include(ticket)
        self._serve_later(resource)

    @contextmanager
    def changing(self, resource: Resource, ticket: Ticket) -> Iterator[None]:
        """Update the indexes around a change of the claim, the labels or the state of a ticket."""
        resource.exclude(ticket)
        yield
        resource.include(ticket)
        self._serve_later(resource)

    def _serve_later(self, resource: Resource) -> None:
        if resource.freed:
            self._mark_dirty(KIND, resource.name)

    def orphan(self, resource: Resource, ticket: Ticket) -> None:
        """Make a ticket an orphan."""
        with self.changing(resource, ticket):
            ticket.is_orphan = True
        resource.orphans[ticket.name] = ticket

    def label(self, resource: Resource, ticket: Ticket, labels: Labels) -> None:
        """Replace the labels of a ticket that is issued again. This ends a drain by its issuer."""
        if labels != ticket.labels or ticket.is_leaving:
            with self.changing(resource, ticket), self._accounts.changing(ticket):
                ticket.labels, ticket.is_leaving = labels, False

    def drop(self, resource: Resource, ticket: Ticket) -> None:
        """Remove a ticket without a claim."""
        resource.exclude(ticket)
        self._serve_later(resource)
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
        with self.changing(resource, ticket):
            ticket.claim = claim
        self._count_note(claim, 1)
        resource.claimed[claim.token] = ticket
        resource.by_session.setdefault(claim.session, []).append(ticket)
        self.claims += 1

    def unclaim(self, resource: Resource, ticket: Ticket) -> None:
        """Remove the claim of a ticket."""
        claim = ticket.claim
        assert claim is not None
        held = resource.by_session[claim.session]
        del held[bisect_left(held, claim.token, key=_claim_token)]
        if not held:
            del resource.by_session[claim.session]
        with self.changing(resource, ticket):
            ticket.claim = None
        self._count_note(claim, -1)
        del resource.claimed[claim.token]
        self.claims -= 1

    def _count_note(self, claim: Claim, sign: int) -> None:
        if claim.note is not None:
            self._accounts.change(claim.principal, KIND, 0, sign * text_bytes(claim.note))

    def enter(self, resource: Resource, entry: ClaimQueueEntry) -> None:
        """Add an entry to the queue."""
        resource.enter(entry)
        self.waiters += 1

    def exit(self, resource: Resource, entry: ClaimQueueEntry) -> None:
        """Remove an entry from the queue."""
        resource.exit(entry)
        self.waiters -= 1
        self._serve_later(resource)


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


def label_bytes(labels: Labels) -> int:
    """Return the memory of labels, with their index."""
    return 450 * len(labels) + text_bytes(*chain(*labels))


def _rank(queue: Queue, entry: ClaimQueueEntry) -> int:
    return bisect_left(queue, entry.place, key=_place)


def _remove(tickets: list[Ticket], ticket: Ticket) -> None:
    """Remove a ticket from a list in order of turns, if it is there."""
    rank = bisect_left(tickets, _turn(ticket), key=_turn)
    if rank < len(tickets) and tickets[rank] is ticket:
        del tickets[rank]


by_order = attrgetter("order")
_labels = attrgetter("labels")
_turn = attrgetter("last_claim", "order")
_place = attrgetter("priority", "arrival")
_claim_token = attrgetter("claim.token")
