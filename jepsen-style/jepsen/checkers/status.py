"""K15: the status that a node reports about itself and its leader is true, or was true a moment
before.

A status that is outdated for a short time, or was delayed by a busy machine, is accepted. It is a
violation if every response for a whole second, in which the node was running, contains the same
false statement.

Facts, both with key = node and `asked_ns` (time of the request; the time of the line is that of the
response):

- `node.view`: its `GET /v1/cluster` (`role`, `leader`, `term`, `ready`), the response of `GET
  /readyz` just after it (`readyz`), and the state known to the testbed at the time of the request:
  for how long the reported leader had not been running (`gone_ms`), for how long a direction
  between them had been blocked (`shut_ms`), and whether messages between nodes were delayed (`late`): then old
  messages may arrive at any time, and nothing is judged.
- `node.read`: a linearizable read at the node; `outcome` is "ok", the code of a refusal, or "late".

False statements:

- the node is leader, but another node has been leader in a later term for longer than a leader
  keeps its role without responses;
- it is ready in a term that another node has ended for longer than that and one more election
  timeout;
- it is ready, but has no leader;
- it is ready, but its leader has not been running for longer than a follower waits;
- it is ready, but a direction to or from its leader has been blocked for longer than the timeout of a
  silent connection;
- `/readyz` contradicts it;
- it is ready for five seconds with a running, reachable leader, but answers no read.

A node that was killed, suspended or starved sends no response in the meantime, and its first
response afterwards may be outdated. A gap between two responses therefore counts only as much as
the normal interval. After a long gap, the timeout of a silent connection starts again, because the
node may have unread messages from the time of its suspension.
"""

from __future__ import annotations

import bisect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from jepsen.checkers.reading import MS, Violations, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict, undecided

ELECTION_MS: Final = 900
"""The longest election timeout; also how long a leader keeps its role without responses from a
majority."""

SILENCE_MS: Final = 2_500
"""Timeout of a connection on which nothing is received."""

TRUTH_MS: Final = 1_000
AWAKE_MS: Final = 600
"""Maximum time between two responses that counts as running time of the node."""

SUSPENDED_MS: Final = 1_000
"""Time between two responses above which the node may have been suspended."""

SERVED_MS: Final = 5_000


@dataclass(slots=True)
class _Run:
    """Consecutive responses of a node with the same false statement."""

    what: str = ""
    awake_ms: int = 0
    lines: list[Line] = field(default_factory=list)

    def add(self, what: str, line: Line) -> None:
        """Add a response; one with another statement, or without a false one, starts again."""
        if what != self.what:
            self.what, self.awake_ms, self.lines = what, 0, []
        if not what:
            return
        if self.lines:
            gap_ms = (line.time_ns - self.lines[-1].time_ns) // MS
            self.awake_ms += min(gap_ms, AWAKE_MS)
        self.lines.append(line)


class _Leaders:
    """The known leaders by term, and since when."""

    def __init__(self) -> None:
        self._since_ns: list[int] = []
        self._lines: list[Line] = []

    def note(self, line: Line) -> None:
        """Add a node that reports to be leader; only increasing terms are stored."""
        if line.value["role"] == "leader" and (
            not self._lines or int(line.value["term"]) > int(self._lines[-1].value["term"])
        ):
            self._since_ns.append(line.time_ns)
            self._lines.append(line)

    def known(self, at_ns: int) -> Line | None:
        """Return the newest leader known at this time."""
        found = bisect.bisect_right(self._since_ns, at_ns)
        return self._lines[found - 1] if found else None


class Status:
    """K15: the reported status becomes true within a second."""

    name = "K15 status"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        views = facts(lines, "node.view")
        if not views:
            return undecided(self.name, "no status was requested")
        leaders = _Leaders()
        runs: dict[str, _Run] = {}
        seen_ns: dict[str, int] = {}
        woke_ns: dict[str, int] = {}
        checked = 0
        for line in views:
            if line.key not in seen_ns or line.time_ns - seen_ns[line.key] > SUSPENDED_MS * MS:
                woke_ns[line.key] = line.time_ns
            seen_ns[line.key] = line.time_ns
            leaders.note(line)
            run = runs.setdefault(line.key, _Run())
            if line.value["late"]:
                run.add("", line)
                continue
            checked += 1
            what, witness = _untrue(line, leaders, (line.time_ns - woke_ns[line.key]) // MS)
            run.add(what, line)
            if run.awake_ms >= TRUTH_MS:
                complaints.add(
                    f"{line.key} {what}, and reported this for {_length_ms(run.lines)} ms",
                    witness,
                    run.lines[0],
                    line,
                )
                run.add("", line)
        reads = facts(lines, "node.read")
        for node in runs:
            _served(
                node,
                [line for line in views if line.key == node],
                [line for line in reads if line.key == node],
                complaints,
            )
        return complaints.verdict(
            f"{counted(checked, 'response')} of {counted(len(runs), 'node')} judged, of {len(views)}; "
            f"{counted(len(reads), 'read')} beside them"
        )


def _untrue(line: Line, leaders: _Leaders, running_ms: int) -> tuple[str, Line | None]:
    """Return the false statement in a response, and the line that contradicts it; empty if there is
    none. The node has responded without a long gap for `running_ms`.
    """
    value, asked_ns = line.value, int(line.value["asked_ns"])
    term, leader, ready = int(value["term"]), value["leader"], bool(value["ready"])
    if value["role"] == "leader":
        newer = leaders.known(asked_ns - ELECTION_MS * MS)
        if newer is not None and int(newer.value["term"]) > term:
            return f"is leader in term {term}, after {_leader_of(newer)}", newer
    if ready:
        newer = leaders.known(asked_ns - 2 * ELECTION_MS * MS)
        if newer is not None and int(newer.value["term"]) > term:
            return f"is ready in term {term} after {_leader_of(newer)}", newer
        if leader is None:
            return "is ready, but has no leader", None
        if leader != line.key and int(value["gone_ms"]) >= ELECTION_MS:
            return f"is ready, but its leader {leader} is not running", None
        if leader != line.key and min(int(value["shut_ms"]), running_ms) >= SILENCE_MS:
            return f"is ready, but cannot reach its leader {leader}", None
    if bool(value["readyz"]) != ready:
        return f"is {'' if ready else 'not '}ready, but /readyz contradicts this", None
    return "", None


def _leader_of(line: Line) -> str:
    return f"{line.key} was leader in term {line.value['term']}"


def _length_ms(some: Sequence[Line]) -> int:
    return (some[-1].time_ns - some[0].time_ns) // MS


def _served(
    node: str, views: Sequence[Line], reads: Sequence[Line], complaints: Violations
) -> None:
    """A node that is ready all the time answers reads."""
    answered = sorted(line.time_ns for line in reads if line.value["outcome"] == "ok")
    for some in _ready_runs(views):
        run = _Run()
        for line in some:
            # An answered read proves that the node worked until then.
            after = bisect.bisect_left(answered, run.lines[0].time_ns) if run.lines else 0
            if run.lines and after < len(answered) and answered[after] <= line.time_ns:
                run.add("", line)
            run.add("is ready", line)
            if run.awake_ms < SERVED_MS:
                continue
            first = run.lines[0]
            asked = [
                read
                for read in reads
                if int(read.value["asked_ns"]) >= first.time_ns and read.time_ns <= line.time_ns
            ]
            if asked:
                complaints.add(
                    f"{node} is ready, but has answered no read for {_length_ms(run.lines)} ms",
                    first,
                    asked[-1],
                    line,
                )
                break


def _ready_runs(views: Sequence[Line]) -> Iterator[list[Line]]:
    """Return consecutive responses of a node that is ready and has a running leader."""
    some: list[Line] = []
    for line in views:
        value = line.value
        if value["ready"] and not (value["late"] or value["gone_ms"] or value["shut_ms"]):
            some.append(line)
            continue
        if some:
            yield some
        some = []
    if some:
        yield some
