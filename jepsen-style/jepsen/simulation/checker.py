"""The base of the checkers of workloads.

A checker receives only the committed log, so unit tests can pass it an invalid history.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from coterie.api.schema.base import Command, Outcome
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


class Wait(NamedTuple):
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
        gone: sessions that have lost their last object in this entry, each at most once.
        ending: sessions that may lose objects in this entry: those of `gone`, and those whose end takes
            several entries.
        expired: sessions whose TTL ended in this entry.
        events: of this entry.
        machine: the state machine after the entry. Do not change it.
        tokens: new tokens, and their purpose.
        requests: all that have an outcome or wait in this entry, in order.
    """

    index: int
    now_ms: int
    now_us: int
    fresh: list[NewOutcome]
    queued: list[Wait]
    left: list[RequestId]
    gone: frozenset[str]
    expired: frozenset[str]
    events: list[Event]
    machine: Machine
    complain: Complain
    tokens: dict[int, object]
    requests: tuple[RequestId, ...] = ()
    ending: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        self.ending |= self.gone

    @property
    def is_late(self) -> bool:
        """Whether the budget has left timers or hand-overs to later entries. Nothing may be early even then."""
        return self.machine.is_behind

    def has_lost(self, session: str | None, token: int) -> bool:
        """Return whether the end of its session has taken a grant, in this entry or before."""
        if session in self.gone or session not in self.ending:
            return session in self.gone
        return token not in self.machine.sessions.ending[session].owned.values()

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


def views_of(objects: Any, now_ms: int) -> list[Any]:
    """Return the views of all objects of a primitive, by name."""
    return [objects.view(name, now_ms) for name in objects.names]
