"""Parse a history for the checkers: calls with their responses, facts, and certain lifetimes of
sessions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from jepsen.history import Line, Type
from jepsen.verdicts import Verdict, accept, reject, undecided

MS: Final = 1_000_000
"""In nanoseconds."""

FOR_EVER_NS: Final = 1 << 62

NODE_STATUSES: Final = frozenset({408, 429, *range(500, 600)})
NODE_CODES: Final = frozenset(
    {
        "",
        "hung_up",
        "late",
        "lost",
        "no_leader",
        "overloaded",
        "timeout",
        "too_many_requests",
        "unavailable",
        "unreachable",
    }
)
"""Error codes of a node or a connection, as opposed to refusals by the cluster."""

SESSION_GONE: Final = frozenset({"session_expired", "session_not_found"})


@dataclass(frozen=True, slots=True)
class Call:
    """A request with its outcome, including all attempts.

    Attributes:
        f, key, value: of the request.
        answer: response of an ok; for a refusal the problem document, if known.
        code: code of a refusal by the cluster; otherwise empty.
        is_ok, is_open: successful; unknown. If both are False, it was refused or certainly did not
            happen.
        start, end: indexes of lines; `end` is None while the call is open.
        end_ns: FOR_EVER_NS while the call is open.
        is_repeated: there were several attempts, so its position in a queue may have changed.
        lines: the lines of the call.
    """

    process: int
    f: str
    key: str
    value: Mapping[str, Any]
    answer: Mapping[str, Any]
    code: str
    is_ok: bool
    is_open: bool
    start: int
    end: int | None
    start_ns: int
    end_ns: int
    is_repeated: bool
    lines: tuple[Line, ...]

    @property
    def session(self) -> str:
        """Return the session of the request, or an empty text."""
        if self.f in {"session.keepalive", "session.close", "session.read"}:
            return self.key
        return str(self.value.get("session") or "")

    @property
    def changed_nothing(self) -> bool:
        """Return whether it was refused or reserved no job, so that a repeated request is tried
        again.
        """
        return bool(self.code) or (self.is_ok and self.answer.get("jobs") == [])

    @property
    def may_have_happened(self) -> bool:
        """Return whether it took effect or may have."""
        return self.is_ok or self.is_open


def calls(lines: Sequence[Line]) -> list[Call]:
    """Return all calls in the order in which they started; attempts with the same `request_id` are
    combined.
    """
    attempts = list(_attempts(lines))
    by_request: dict[str, list[Call]] = {}
    for call in attempts:
        request = call.value.get("request_id")
        if request:
            by_request.setdefault(str(request), []).append(call)
    made = []
    for call in attempts:
        same = by_request.get(str(call.value.get("request_id") or ""), [call])
        if same[0] is not call:
            continue
        whole = call if len(same) == 1 else _together(same)
        if whole.changed_nothing and any(one.code == "grant_ended" for one in same):
            # An earlier attempt took effect, and its response is lost.
            whole = replace(
                whole, answer={}, code="", is_ok=False, is_open=True, end=None, end_ns=FOR_EVER_NS
            )
        made.append(whole)
    return made


def attempts(lines: Sequence[Line]) -> list[Call]:
    """Return all attempts separately."""
    return list(_attempts(lines))


def _attempts(lines: Sequence[Line]) -> Iterator[Call]:
    ends: dict[int, Line] = {}
    begun: dict[int, Line] = {}
    starts: list[Line] = []
    for line in lines:
        if line.process < 0:
            continue
        if line.type is Type.INVOKE:
            begun[line.process] = line
            starts.append(line)
        elif (start := begun.pop(line.process, None)) is not None:
            ends[start.index] = line
    for start in starts:
        yield _call(start, ends.get(start.index))


def _call(start: Line, end: Line | None) -> Call:
    is_open = end is None or end.type is Type.INFO
    answer = end.value if end is not None and isinstance(end.value, dict) else {}
    code = ""
    if end is not None and not is_open:
        code = str(answer.get("code") or (end.error if end.type is Type.FAIL else ""))
        if code in NODE_CODES or answer.get("status") in NODE_STATUSES:
            code = ""
    moved = end is not None and bool(end.node) and bool(start.node) and end.node != start.node
    return Call(
        process=start.process,
        f=start.f,
        key=start.key,
        value=start.value if isinstance(start.value, dict) else {},
        answer={} if is_open else answer,
        code=code,
        is_ok=end is not None and end.type is Type.OK and not answer.get("code"),
        is_open=is_open,
        start=start.index,
        end=None if is_open or end is None else end.index,
        start_ns=start.time_ns,
        end_ns=FOR_EVER_NS if is_open or end is None else end.time_ns,
        is_repeated=moved or answer.get("attempts", 1) > 1,
        lines=(start,) if end is None else (start, end),
    )


def _together(same: Sequence[Call]) -> Call:
    """Combine the attempts of a request: its end is the first attempt that took effect, or the
    first response.
    """
    answered = [call for call in same if call.is_ok or call.code]
    answered = [call for call in answered if not call.changed_nothing] or answered
    open_ones = [call for call in same if call.is_open]
    shown = min(answered or same, key=lambda call: call.end_ns)
    is_open = not answered and bool(open_ones)
    first = same[0]
    lines = {line.index: line for call in (first, shown) for line in call.lines}
    return Call(
        process=first.process,
        f=first.f,
        key=first.key,
        value=first.value,
        answer={} if is_open else shown.answer,
        code="" if is_open else shown.code,
        is_ok=shown.is_ok,
        is_open=is_open,
        start=first.start,
        end=None if is_open else shown.end,
        start_ns=first.start_ns,
        end_ns=FOR_EVER_NS if is_open else shown.end_ns,
        is_repeated=True,
        lines=tuple(lines[index] for index in sorted(lines)),
    )


def facts(lines: Iterable[Line], *names: str) -> list[Line]:
    """Return the facts (lines without a client) with one of these `f`; by default all."""
    return [line for line in lines if line.process < 0 and (not names or line.f in names)]


def is_stale(call: Call) -> bool:
    """Return whether the request accepts the local state of a node."""
    return bool(call.value.get("consistency") == "stale")


@dataclass(frozen=True, slots=True)
class Rates:
    """The range of the rates of the nodes' monotonic clocks, relative to that of the clients.

    Read from the lines of the nemesis: a fault with "clock" in its name contains the `rate` of the
    clock.
    """

    fastest: float = 1.0
    slowest: float = 1.0

    @classmethod
    def of(cls, lines: Iterable[Line]) -> Rates:
        """Return the largest range."""
        rates = [
            float(line.value["rate"])
            for line in lines
            if line.process < 0
            and "clock" in line.f
            and isinstance(line.value, dict)
            and _is_rate(line.value)
        ]
        return cls(max([1.0, *rates]), min([1.0, *rates]))

    def surely_ns(self, ms: float) -> int:
        """Return the shortest real time in which `ms` pass on a leader."""
        return int(ms * MS / self.fastest)

    def at_most_ns(self, ms: float) -> int:
        """Return the longest."""
        return int(ms * MS / self.slowest)

    def __str__(self) -> str:
        if (self.fastest, self.slowest) == (1.0, 1.0):
            return "all clocks have the same rate"
        return (
            f"clocks of nodes ran at {self.slowest:g} to {self.fastest:g} times the rate of the "
            f"clients"
        )


def _is_rate(value: Mapping[str, Any]) -> bool:
    rate = value.get("rate")
    return isinstance(rate, int | float) and not isinstance(rate, bool) and rate > 0


@dataclass(slots=True)
class Lifetime:
    """The known lifetime of a session.

    Attributes:
        opened: the call that opened it.
        renewals: acknowledged renewals, including the opening.
        indefinite: renewals without a response.
        close_ns: time when the first request to close it was sent; FOR_EVER_NS if there is none.
        sure_until_ns: until then it was certainly alive, unless it was closed.
        ended: the first line that reports its end, and the time of that line.
    """

    session: str
    ttl_ms: int
    opened: Call
    renewals: list[Call] = field(default_factory=list)
    indefinite: list[Call] = field(default_factory=list)
    close_ns: int = FOR_EVER_NS
    sure_until_ns: int = 0
    ended: Line | None = None
    ended_lines: tuple[Line, ...] = ()

    @property
    def held_until_ns(self) -> int:
        """Return the time until which it certainly holds its objects, unless it releases them."""
        return min(self.sure_until_ns, self.close_ns)


class Lifetimes:
    """All sessions whose opening is in the history."""

    def __init__(self, lines: Sequence[Line], made: Sequence[Call], rates: Rates) -> None:
        self.by_session: dict[str, Lifetime] = {}
        for call in made:
            if call.f == "session.open" and call.is_ok and call.answer.get("session"):
                session = str(call.answer["session"])
                ttl_ms = int(call.answer.get("ttl_ms") or call.value.get("ttl_ms") or 0)
                self.by_session.setdefault(session, Lifetime(session, ttl_ms, call, [call]))
        for call in made:
            for session in _renewed(call):
                if (lifetime := self.by_session.get(session)) is not None:
                    (lifetime.indefinite if call.is_open else lifetime.renewals).append(call)
            if (
                call.f == "session.close"
                and (lifetime := self.by_session.get(call.key)) is not None
            ):
                lifetime.close_ns = min(lifetime.close_ns, call.start_ns)
            for session in _gone(call):
                if call.end is not None:
                    self._saw_end(session, lines[call.end], call.lines)
            if call.f == "session.close" and call.is_ok and call.end is not None:
                self._saw_end(call.key, lines[call.end], call.lines)
        for line in facts(lines, "watch.event"):
            value = line.value if isinstance(line.value, dict) else {}
            if value.get("kind") == "session" and value.get("what") in {"expired", "closed"}:
                self._saw_end(str(value.get("name")), line, (line,))
        for lifetime in self.by_session.values():
            lifetime.sure_until_ns = max(
                call.start_ns + rates.surely_ns(lifetime.ttl_ms) for call in lifetime.renewals
            )

    def _saw_end(self, session: str, line: Line, shown: tuple[Line, ...]) -> None:
        lifetime = self.by_session.get(session)
        if lifetime is not None and (lifetime.ended is None or line.index < lifetime.ended.index):
            lifetime.ended, lifetime.ended_lines = line, shown

    def held_until_ns(self, session: str) -> int:
        """See `Lifetime`; 0 for an unknown session."""
        lifetime = self.by_session.get(session)
        return 0 if lifetime is None else lifetime.held_until_ns


def _renewed(call: Call) -> Iterable[str]:
    """Return the sessions that the call has renewed, or may have."""
    if call.f == "session.keepalive" and call.may_have_happened:
        return (call.key,)
    if call.f == "task.work" and call.may_have_happened:
        return (call.session,)
    if call.f == "session.keepalive_many":
        if call.is_open:
            return [str(session) for session in call.value.get("sessions", ())]
        if call.is_ok:
            return [str(session) for session in call.answer.get("alive", {})]
    return ()


def _gone(call: Call) -> Iterable[str]:
    """Return the sessions whose end is reported in the response."""
    if call.code in SESSION_GONE:
        return (str(call.answer.get("session") or call.session),)
    if call.f == "session.keepalive_many" and call.is_ok:
        return [str(session) for session in call.answer.get("expired", ())]
    return ()


@dataclass(frozen=True, slots=True)
class Hold:
    """A grant that a session certainly had, from its response until the session may have lost it.

    Attributes:
        what: an object with at most one holder: a lock, a ticket, a job.
        token: fencing token of the grant.
    """

    what: tuple[str, ...]
    session: str
    token: int
    call: Call
    from_ns: int
    until_ns: int
    shared: bool = False
    units: int = 1

    @property
    def is_sure(self) -> bool:
        """Return whether there was a time at which it was certainly held."""
        return self.from_ns < self.until_ns

    def covers(self, call: Call) -> bool:
        """Return whether it was held during the whole request."""
        return self.from_ns < call.start_ns and call.end_ns < self.until_ns


def overlaps(holds: Iterable[Hold]) -> Iterator[tuple[Hold, Hold]]:
    """Return pairs of different grants of one object that were certainly held at the same time."""
    by_target: dict[tuple[str, ...], list[Hold]] = {}
    for hold in holds:
        if hold.is_sure:
            by_target.setdefault(hold.what, []).append(hold)
    for some in by_target.values():
        some.sort(key=lambda hold: hold.from_ns)
        active: list[Hold] = []
        for hold in some:
            active = [other for other in active if other.until_ns > hold.from_ns]
            for other in active:
                if (other.token, other.session) != (hold.token, hold.session) and not (
                    other.shared and hold.shared
                ):
                    yield other, hold
            active.append(hold)


class Violations:
    """The violations found by a checker."""

    def __init__(self, check: str) -> None:
        self._check = check
        self._found: list[tuple[str, tuple[Line, ...]]] = []

    def add(self, text: str, *shown: Call | Line | None) -> None:
        """Add a violation with the lines that prove it."""
        lines: list[Line] = []
        for one in shown:
            if isinstance(one, Call):
                lines.extend(one.lines)
            elif one is not None:
                lines.append(one)
        self._found.append((text, tuple(lines)))

    def verdict(self, summary: str, *notes: str, seen: int = 1) -> Verdict:
        """Return the verdict: the summary, or the violation with the fewest lines.

        Args:
            seen: number of checked items; if it is 0, the result is undecided.
        """
        if not self._found and not seen:
            return undecided(self._check, f"nothing to check: {summary}", *notes)
        if not self._found:
            return accept(self._check, summary, *notes)
        text, lines = min(
            self._found,
            key=lambda one: (len(one[1]), one[1][-1].index if one[1] else 0),
        )
        others = [other for other, _ in self._found if other != text]
        more = [f"also: {other}" for other in others[:5]]
        if len(others) > 5:
            more.append(f"and {len(others) - 5} more")
        return reject(self._check, f"{text} ({summary})", lines, *notes, *more)


def counted(count: int, noun: str) -> str:
    """Return a number with its noun."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
