"""The law *no barging*, for locks, semaphores and claims in all workloads.

No hold is granted before a conflicting one that is earlier in the log, has no worse priority, still waits, and
could be served if all holders released. Nor before one with a better priority.

A numbered hold counts as waiting until the log has a reason for its end, whatever the queues of the state machine
contain. That alone would not notice a client that gives up its position, and asks again with a new number. So the
programs of `handles.py` name their calls in the note, and each call must wait with one number.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from coterie.api.holds import HoldWaiting
from coterie.api.locks import AcquireLock, AcquireLocks
from coterie.api.revocations import Revoked
from coterie.api.schema.base import Outcome, Queued, Refusal
from coterie.api.semaphores import SemaphoreTooSmall
from coterie.api.tickets import ClaimTicket, TicketClaimed
from coterie.machine.holds import Acquire, Release
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.waits import Wait
from jepsen.simulation.checker import Checker, Complain, Entry

LAW = "no barging"
_CALL = "call "


def note_of_call(number: int, wait_s: float) -> str:
    """Return the note for a call of the SDK that waits this long."""
    return f"{_CALL}{number} {int(wait_s * 1_000)}"


@dataclass(slots=True, eq=False)
class Contender:
    """An acquire, and its place in the log: the index of the entry, and its rank there.

    Attributes:
        wait: for one without a number, what its requests share.
    """

    command: Acquire
    place: tuple[int, int]
    until_ms: int
    wait: object = field(default=None, repr=False)

    def is_before(self, other: Contender, index: int) -> bool:
        """Return whether it had to be served before one that was granted in this entry."""
        priority, others = self.command.priority or 0, other.command.priority or 0
        if self.place < other.place:
            return priority <= others
        return priority < others and self.place[0] < index


class Fairness(Checker):
    """Compare each grant with the acquires that still wait after its entry."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._requests: dict[RequestId, Contender] = {}
        # Also those of a node's previous start, which can be granted or joined until an entry has steps to remove them.
        self._ever_queued: dict[RequestId, Contender] = {}
        self._holds: dict[tuple[str, int], Contender] = {}
        self._used: set[tuple[str, int]] = set()
        # By session and note: when the call began to wait.
        self._calls: dict[tuple[str, str], int] = {}
        self._decisions = 0

    def applied(self, entry: Entry) -> None:
        ranks = {request: rank for rank, request in enumerate(entry.requests)}

        def contender(request: RequestId, command: Acquire) -> Contender:
            return Contender(command, (entry.index, ranks[request]), entry.now_ms + command.wait_ms)

        for request, command in entry.queued:
            if isinstance(command, Acquire):
                self._add_request(entry, request, contender(request, command))
        served: list[tuple[Contender, Outcome | None]] = []
        released = []
        for request, command, outcome in entry.fresh:
            if isinstance(command, Release) and command.hold is not None:
                released.append((command.session, command.hold))
            elif isinstance(command, Acquire):
                new = self._ever_queued.get(request) or contender(request, command)
                if self._is_new(entry, new, outcome) and outcome.granted():
                    served.append((new, outcome))
        served += self._granted_holds(entry)
        self._end_waits(entry, released)
        for winner, grant in served:
            for waiter in (*self._requests.values(), *self._holds.values()):
                if _conflict(entry, waiter.command, winner.command, grant):
                    self.count("grants beside a waiter")
                    if waiter.is_before(winner, entry.index):
                        self.complain(LAW, f"at {entry.index}, {winner} overtook {waiter}")

    def _add_request(self, entry: Entry, request: RequestId, new: Contender) -> None:
        """A repeat with a key joins the wait of the first request, which may have ended in this entry."""
        new.wait = entry.machine.requests.answer(request)
        if type(new.wait) is Wait:
            joined = (one for one in self._ever_queued.values() if one.wait is new.wait)
        else:
            joined = (one for one in self._requests.values() if one.command == new.command)
        self._requests[request] = self._ever_queued[request] = next(joined, new)

    def _is_new(self, entry: Entry, new: Contender, outcome: Outcome) -> bool:
        """Note the first acquire of a hold. Return False for later ones."""
        command = new.command
        if command.hold is None:
            return True
        hold = command.session, command.hold
        if hold in self._used or isinstance(outcome, Refusal):
            return False
        self._used.add(hold)
        note = _note_of(command)
        since_ms = self._calls.get((command.session, note))
        if type(outcome) is HoldWaiting:
            self._holds[hold] = new
            if note.startswith(_CALL):
                self._calls.setdefault((command.session, note), entry.now_ms)
            # Near its end, the two clocks may disagree about whether the wait is over.
            if since_ms is not None and 2 * command.wait_ms > int(note.rpartition(" ")[2]):
                self.complain(LAW, f"{command} has given up its position of {since_ms} ms")
        return True

    def _granted_holds(self, entry: Entry) -> Iterator[tuple[Contender, Outcome | None]]:
        decisions = entry.machine.core.decisions
        for session, number, refusal in decisions.since(self._decisions) or ():
            if refusal is None and (session, number) not in self._holds:
                self.complain(
                    LAW,
                    f"at {entry.index}, hold {number} of {session} was granted, but did not wait",
                )
            elif refusal is None:
                served = self._holds.pop((session, number))
                self._calls.pop((session, _note_of(served.command)), None)
                self.count("holds granted after a wait")
                yield served, entry.machine.holds.state(served.command, entry.now_ms)
            elif (hold := self._holds.get((session, number))) is not None and (
                isinstance(refusal, SemaphoreTooSmall | Revoked) or hold.until_ms <= entry.now_ms
            ):
                del self._holds[session, number]
        self._decisions = decisions.total

    def _end_waits(self, entry: Entry, released: list[tuple[str, int]]) -> None:
        self._requests = {
            request: waiter
            for request, waiter in self._requests.items()
            if type(entry.machine.answer(request)) is Queued
        }
        self._holds = {
            hold: waiter
            for hold, waiter in self._holds.items()
            if hold not in released
            and hold[0] not in entry.ending
            and (waiter.until_ms > entry.now_ms or entry.is_late)
        }


def _note_of(command: Acquire) -> str:
    return getattr(command, "note", None) or ""


def _modes(command: Acquire) -> dict[str, bool]:
    """Return the names of its objects, and whether it shares them."""
    if isinstance(command, AcquireLocks):
        return dict(command.locks)
    return {command.name: isinstance(command, AcquireLock) and command.shared}


def _conflict(entry: Entry, waiter: Acquire, winner: Acquire, grant: Outcome | None) -> bool:
    wanted, taken = _modes(waiter), _modes(winner)
    common = [name for name in wanted if name in taken and not (wanted[name] and taken[name])]
    if waiter.kind != winner.kind or not common:
        return False
    if isinstance(waiter, ClaimTicket):
        usable = _usable(entry, waiter)
        tickets = grant.all() if isinstance(grant, TicketClaimed) else ()
        return len(usable) >= waiter.added and any(one.ticket in usable for one in tickets)
    return True


def _usable(entry: Entry, claim: ClaimTicket) -> set[str]:
    """Return the tickets that a claim accepts, and that were in service at each grant of the entry."""
    resource = entry.machine.tickets.resources.get(claim.name)
    if resource is None:
        return set()
    usable = {
        name
        for name, ticket in resource.tickets.items()
        if claim.ticket in {None, name}
        and set(claim.labels or ()) <= set(ticket.labels)
        and not (ticket.is_orphan or ticket.is_drained or ticket.is_leaving)
    }
    has_granted = False
    for event in entry.events:
        if (event.kind, event.name) == (claim.kind, claim.name):
            has_granted |= event.what == "granted"
            if has_granted and event.what in {"issued", "returned", "resumed", "changed"}:
                usable.discard(dict(event.more)["ticket"])
    return usable
