"""The base of the checkers of workloads.

A checker receives only the committed log, so unit tests can pass it an invalid history.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coterie.api import limits
from coterie.api.schema.base import Command, Outcome, Queued
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine

Complain = Callable[[str, str], None]
"""Called with the name of a violated rule, and details."""


class NewOutcome(NamedTuple):
    """A new outcome in an entry, and its command.

    `command` is None if it could not be decoded.
    """

    request: RequestId
    command: Command | None
    outcome: Outcome


class Parked(NamedTuple):
    """A request that started to wait in an entry."""

    request: RequestId
    command: Command | None


@dataclass(slots=True)
class Entry:
    """A committed entry, after the state machine has applied it.

    Attributes:
        index: its position in the log.
        now_ms: cluster time.
        now_us: true time. Cluster time can be slower, and depends on the clock of the leader.
        fresh: new outcomes in order, including refusals. Repeated outcomes (same request, or same
            Idempotency-Key) are not included.
        queued: requests that started to wait. Their outcomes are in this entry or a later one.
        left: requests that left their queue without an outcome, because the client disconnected.
        gone: sessions that ended in this entry, each at most once.
        expired: those of them that expired.
        events: of this entry.
        machine: the state machine after the entry. Do not change it.
        tokens: new tokens, and their purpose.
    """

    index: int
    now_ms: int
    now_us: int
    fresh: list[NewOutcome]
    queued: list[Parked]
    left: list[RequestId]
    gone: frozenset[str]
    expired: frozenset[str]
    events: list[Event]
    machine: Machine
    complain: Complain
    tokens: dict[int, object]

    def gave(self, token: int, what: object) -> None:
        """Note a new token. Their order is checked after all checkers have processed the entry."""
        known = self.tokens.setdefault(token, what)
        if known != what:
            self.complain("tokens rise", f"{what} and {known} have the same token at {self.index}")


class Checker:
    """An independent model of a primitive, which checks the state machine. Each run has its own.

    Attributes:
        counts: number of events by type, for the summary, to show that the workload did something.
    """

    def __init__(self, complain: Complain) -> None:
        self.complain = complain
        self.counts: dict[str, int] = {}

    def count(self, what: str, number: int = 1) -> None:
        """Add to the summary."""
        self.counts[what] = self.counts.get(what, 0) + number

    def applied(self, entry: Entry) -> None:
        """Process a committed entry. Called for all entries in order, also for empty ones."""

    def acknowledged(self, request: RequestId, outcome: Outcome) -> None:
        """Check an outcome that a client receives. It agrees with the log."""

    def check(self, machine: Machine) -> None:
        """Compare the whole state. Called periodically, and at the end."""

    def finish(self, machine: Machine) -> None:
        """Run the final checks, when all faults have ended and all nodes agree."""


@dataclass(slots=True)
class Waiter:
    """A queue entry.

    Attributes:
        names: of the objects that it waits for.
        variant: tells apart the entries of a session for the same objects.
        is_indefinite: its order is unknown, because the session has repeated the request, or has come back.
    """

    session: str
    names: frozenset[str]
    priority: int = 0
    variant: object = None
    order: int = 0
    requests: set[RequestId] = field(default_factory=set)
    is_indefinite: bool = False

    def is_before(self, other: Waiter) -> bool:
        """Return whether it certainly has to be served before another one."""
        is_sure = not self.is_indefinite and not other.is_indefinite
        return is_sure and (self.priority, self.order) < (other.priority, other.order)


class Waiters:
    """The queue entries of a primitive, and the sessions that can return to their positions.

    Args:
        waiter_of: returns a new entry for a command; None for commands of other checkers.
    """

    def __init__(
        self, checker: Checker, waiter_of: Callable[[Command | None], Waiter | None]
    ) -> None:
        self._checker = checker
        self._waiter_of = waiter_of
        self._waiting: dict[object, Waiter] = {}
        self._by_request: dict[RequestId, Waiter] = {}
        self._returns_until_ms: dict[tuple[str, frozenset[str]], int] = {}
        self._orders = 0

    def follow(self, entry: Entry) -> list[Waiter]:
        """Process a log entry. Return the queue entries that waited before it, and still do."""
        before = list(self._waiting.values())
        # A session may leave, and return with another variant, in one entry.
        for waiter in before:
            if not _still_waiting(waiter, entry):
                self._left(waiter, entry)
        # Add new entries first: a repeat may share a wait whose first request ends in this entry.
        for request, command in entry.queued:
            if (new := self._arrive(command, entry)) is not None:
                self._checker.count("waited")
                self._orders += 1
                known = self._waiting.setdefault((new.session, new.names, new.variant), new)
                known.is_indefinite |= known is not new
                known.requests.add(request)
        self._by_request = {one: w for w in self._waiting.values() for one in w.requests}
        for key, waiter in list(self._waiting.items()):
            # Another check detects lost events.
            waiter.requests = _still_waiting(waiter, entry)
            if not waiter.requests:
                del self._waiting[key]
                self._left(waiter, entry)
        return [waiter for waiter in before if waiter.requests]

    def served(self, fresh: NewOutcome, entry: Entry) -> Waiter:
        """Return the queue entry of a request that was granted; without a wait, it is the last one."""
        waiter = self._by_request.get(fresh.request) or self._arrive(fresh.command, entry)
        assert waiter is not None
        return waiter

    def _arrive(self, command: Command | None, entry: Entry) -> Waiter | None:
        new = self._waiter_of(command)
        if new is not None:
            new.order = self._orders + 1
            new.is_indefinite = (
                self._returns_until_ms.get((new.session, new.names), 0) > entry.now_ms
            )
        return new

    def _left(self, waiter: Waiter, entry: Entry) -> None:
        self._returns_until_ms[waiter.session, waiter.names] = (
            entry.now_ms + limits.POSITION_KEPT_MS
        )


def _still_waiting(waiter: Waiter, entry: Entry) -> set[RequestId]:
    return {one for one in waiter.requests if isinstance(entry.machine.answer(one), Queued)}


def views_of(objects: Any, now_ms: int) -> list[Any]:
    """Return the views of all objects of a primitive, by name."""
    return [objects.view(name, now_ms) for name in objects.names]
