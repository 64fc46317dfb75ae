"""K5: turns are granted in order of arrival, waiters are not overtaken, and positions never
increase.

A is before B only if this is certain: A had a response, or was seen in the queue, before B sent its
request.

| f | key | invoke | ok |
|---|---|---|---|
| `fifo.make` | fifo | `wait_timeout_ms`, `accept_timeout_ms`, `done_timeout_ms` | – |
| `fifo.join` | fifo | – | `ticket`, `position`, `state` |
| `fifo.read` | fifo | `ticket` | `ticket`, `state`, `position`, `token`; gone: `code` |
| `fifo.wait` | fifo | `ticket`, `wait_ms` | `ticket`, `state`, `token`; refused: `code` (`not_your_turn`), `position` |
| `fifo.done` | fifo | `ticket`, `token` | – |
| `fifo.leave` | fifo | `ticket` | – |

`Turns()` checks fifos. `Waiters()` checks the queues of locks and semaphores: if a session was in
`waiters` of a `lock.read` or `semaphore.read` before another one sent its request (with the same or
a later priority), it must be granted first. If it is never granted, the other one must not be granted
while it is still seen waiting. This includes repeated requests if they have a `hold`. Without one, a wait ends
with its connection.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence

from jepsen.checkers.reading import (
    Call,
    Hold,
    Rates,
    Violations,
    calls,
    counted,
    is_stale,
    overlaps,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Turns:
    """K5: fifos grant turns in order, and one at a time."""

    name = "K5 turns in order"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        complaints = Violations(self.name)
        fifos = sorted({call.key for call in made if call.f.startswith("fifo.")})
        turns = 0
        for fifo in fifos:
            some = [call for call in made if call.key == fifo and call.f.startswith("fifo.")]
            waits = [call for call in some if call.f == "fifo.wait" and call.is_ok]
            turns += len({call.answer.get("token") for call in waits})
            _in_order(fifo, some, waits, complaints)
            _positions(fifo, some, complaints)
            for one, other in overlaps(_turn_holds(fifo, some, rates)):
                complaints.add(
                    f"tickets {one.session} and {other.session} of {fifo!r} have a turn at "
                    f"the same time",
                    one.call,
                    other.call,
                )
        return complaints.verdict(
            f"{counted(turns, 'turn')} of {counted(len(fifos), 'fifo')}", str(rates), seen=turns
        )


def _in_order(
    fifo: str, some: Sequence[Call], waits: Sequence[Call], complaints: Violations
) -> None:
    """A ticket that certainly came earlier has the smaller token."""
    joins = {str(c.answer["ticket"]): c for c in some if c.f == "fifo.join" and c.is_ok}
    turns = [
        (joins[str(wait.value["ticket"])], wait)
        for wait in waits
        if str(wait.value["ticket"]) in joins
    ]
    by_end = sorted(turns, key=lambda turn: turn[0].end_ns)
    at = 0
    newest: tuple[Call, Call] | None = None
    for join, wait in sorted(turns, key=lambda turn: turn[0].start_ns):
        while at < len(by_end) and by_end[at][0].end_ns < join.start_ns:
            if newest is None or by_end[at][1].answer["token"] > newest[1].answer["token"]:
                newest = by_end[at]
            at += 1
        if newest is not None and wait.answer["token"] < newest[1].answer["token"]:
            complaints.add(
                f"in {fifo!r}, ticket {wait.value['ticket']} came after "
                f"{newest[1].value['ticket']}, but had its turn first",
                newest[0],
                newest[1],
                join,
                wait,
            )


def _positions(fifo: str, some: Sequence[Call], complaints: Violations) -> None:
    """The position of a ticket never increases."""
    seen: dict[str, list[Call]] = {}
    for call in some:
        ticket = call.value.get("ticket") or call.answer.get("ticket")
        position = call.answer.get("position")
        if ticket and position is not None and (call.is_ok or call.code == "not_your_turn"):
            seen.setdefault(str(ticket), []).append(call)
    for ticket, reads in seen.items():
        by_end = sorted(reads, key=lambda call: call.end_ns)
        at = 0
        least: Call | None = None
        for call in reads:
            while at < len(by_end) and by_end[at].end_ns < call.start_ns:
                if least is None or by_end[at].answer["position"] < least.answer["position"]:
                    least = by_end[at]
                at += 1
            if least is not None and call.answer["position"] > least.answer["position"]:
                complaints.add(
                    f"the position of ticket {ticket} of {fifo!r} increased from "
                    f"{least.answer['position']} to "
                    f"{call.answer['position']}",
                    least,
                    call,
                )


def _turn_holds(fifo: str, some: Sequence[Call], rates: Rates) -> Iterator[Hold]:
    """Return the turns, each from its response until it may have ended; the ticket is the holder."""
    done_ms = [
        int(call.value["done_timeout_ms"])
        for call in some
        if call.f == "fifo.make" and "done_timeout_ms" in call.value
    ]
    # Without a timeout of its own, a turn may be of any length.
    most_ns = rates.surely_ns(min(done_ms)) if done_ms else 0
    by_ticket: dict[str, list[Call]] = {}
    for call in some:
        if "ticket" in call.value:
            by_ticket.setdefault(str(call.value["ticket"]), []).append(call)
    for ticket, about in by_ticket.items():
        ends = [c.start_ns for c in about if c.f in {"fifo.done", "fifo.leave"}]
        waits = [c for c in about if c.f == "fifo.wait" and c.may_have_happened]
        for call in waits:
            if call.is_ok:
                # An earlier request, whose response was lost, may have accepted the turn.
                since_ns = min(wait.start_ns for wait in waits)
                until_ns = min([since_ns + most_ns, *ends])
                token = int(call.answer["token"])
                yield Hold(("fifo", fifo), ticket, token, call, call.end_ns, until_ns)


class Waiters:
    """K5: a request that was seen waiting for a lock or semaphore is granted before later ones."""

    name = "K5 waiters in order"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        complaints = Violations(self.name)
        asked: dict[tuple[str, str], list[Call]] = {}
        for call in made:
            for name in _asks(call):
                asked.setdefault((call.f.partition(".")[0], name), []).append(call)
        queues = {target: _Queue(target[1], about) for target, about in asked.items()}
        behind = seen = 0
        # The first read that saw each request in each queue.
        first_reads: dict[tuple[int, str], Call] = {}
        for read in made:
            room = read.f.partition(".")[0]
            if read.f not in {"lock.read", "semaphore.read"} or not read.is_ok or is_stale(read):
                continue
            queue = queues.get((room, read.key))
            for waiter in read.answer.get("waiters") or ():
                seen += 1
                first = None if queue is None else queue.request(str(waiter.get("session")), read)
                if queue is None or first is None:
                    continue
                earlier = first_reads.setdefault((first.start, read.key), read)
                for other in queue.between(earlier.end_ns, read.start_ns):
                    if queue.is_behind(first, other):
                        text = (
                            f"{other.session} got {read.key!r} while {first.session} still waited"
                        )
                        complaints.add(text, first, other, read)
                later = queue.after(read.end_ns)
                behind += len(later)
                one = _token(first, read.key)
                # In most cases, all later requests have larger tokens, and nothing needs to be
                # compared.
                if one is None or not later or queue.least_token(later) > one:
                    continue
                for other in (queue.calls[at] for at in later):
                    two = _token(other, read.key)
                    if two is not None and two < one and queue.is_behind(first, other):
                        complaints.add(
                            f"{other.session} requested {read.key!r} while {first.session} was "
                            f"waiting, but was granted first: {two} before {one}",
                            first,
                            read,
                            other,
                        )
        return complaints.verdict(
            f"{counted(seen, 'waiter')} seen in queues, {counted(behind, 'later request')}"
        )


class _Queue:
    """All requests for one object, in the order in which they were sent."""

    def __init__(self, name: str, about: Sequence[Call]) -> None:
        self._name = name
        self.calls = sorted(about, key=lambda call: call.start_ns)
        self._starts = [call.start_ns for call in self.calls]
        self._of_session: dict[str, list[Call]] = {}
        for call in self.calls:
            self._of_session.setdefault(call.session, []).append(call)
        # The minimum of each request and all later ones.
        self._least: list[float] = [math.inf] * (len(self.calls) + 1)
        for at in range(len(self.calls) - 1, -1, -1):
            token = _token(self.calls[at], name) if self.calls[at].is_ok else None
            self._least[at] = (
                self._least[at + 1] if token is None else min(token, self._least[at + 1])
            )

    def after(self, time_ns: int) -> range:
        """Return the indexes of requests sent after this time."""
        return range(bisect_right(self._starts, time_ns), len(self.calls))

    def between(self, from_ns: int, to_ns: int) -> list[Call]:
        """Return the requests that began and ended in a period."""
        began = self.calls[bisect_right(self._starts, from_ns) : bisect_right(self._starts, to_ns)]
        return [call for call in began if call.end_ns < to_ns]

    def least_token(self, places: range) -> float:
        """Return the smallest token of these requests."""
        return self._least[places.start]

    def request(self, session: str, read: Call) -> Call | None:
        """Return the request by which the session was seen waiting; None if it is ambiguous."""
        mine = [c for c in self._of_session.get(session, ()) if c.start_ns < read.end_ns]
        in_progress = [c for c in mine if c.end_ns > read.start_ns]
        if len(in_progress) != 1 or any(one.is_open for one in mine if one is not in_progress[0]):
            return None
        first = in_progress[0]
        return None if first.is_repeated and "hold" not in first.value else first

    def is_behind(self, first: Call, later: Call) -> bool:
        """Return whether a later request was granted, and has no better priority."""
        priority, later_priority = (int(one.value.get("priority") or 0) for one in (first, later))
        return later.is_ok and later_priority >= priority


def _asks(call: Call) -> Iterable[str]:
    if call.f in {"lock.acquire", "semaphore.acquire"}:
        return (call.key,)
    if call.f == "lock.acquire_many":
        return [str(lock["name"]) for lock in call.value.get("locks", ())]
    return ()


def _token(call: Call, name: str) -> int | None:
    if call.f == "lock.acquire_many":
        for lock in call.answer.get("locks", ()):
            if lock["name"] == name:
                return int(lock["token"])
        return None
    token = call.answer.get("token")
    return None if token is None else int(token)
