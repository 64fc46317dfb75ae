"""K15: no node stops by itself or has an unhandled exception.

Each fact listed here is a failure.

Facts: `node.crash` (key = node, value `exit`, `log`: last lines), `node.traceback` (key = node,
value `text`), `node.leak` (key = node, value `what`, `from`, `to`), `node.served` (key = node). The runner records
`node.watched` once (value `nodes`), which shows that the nodes were monitored.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen.checkers.reading import Violations, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict, undecided

WORDS = {
    "node.crash": "stopped by itself",
    "node.traceback": "had an unhandled exception",
    "node.leak": "has a resource leak",
    "node.served": "served a read, although the others must refuse it",
}


class Hygiene:
    """K15: the nodes run without crashes, unhandled exceptions and leaks."""

    name = "K15 hygiene"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        watched: set[str] = set()
        for line in facts(lines, "node.watched", *WORDS):
            if line.f == "node.watched":
                watched.update(map(str, line.value["nodes"]))
            else:
                complaints.add(f"{line.key} {WORDS[line.f]}", line)
        verdict = complaints.verdict(f"{counted(len(watched), 'node')} watched")
        if verdict.valid and not watched:
            return undecided(self.name, "the nodes were not monitored")
        return verdict
