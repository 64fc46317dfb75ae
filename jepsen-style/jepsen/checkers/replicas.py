"""K11: nodes that have applied the same entries have the same state.

Equal indexes require equal digests, and at the end all nodes must have the same index.

Facts: `node.digest` with key = node and value `index` (applied), `digest`, and `final: true` for
those read at the end, after all changes. Results of `GET /v1/cluster` during the run can be added;
more of them make the check stronger.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen.checkers.reading import Violations, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict, undecided


class Replicas:
    """K11: equal entries lead to equal states."""

    name = "K11 equal replicas"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        by_index: dict[int, dict[str, Line]] = {}
        nodes: dict[int, set[str]] = {}
        last: dict[str, Line] = {}
        for line in facts(lines, "node.digest"):
            index, digest = int(line.value["index"]), str(line.value["digest"])
            digests = by_index.setdefault(index, {})
            digests.setdefault(digest, line)
            nodes.setdefault(index, set()).add(line.key)
            if len(digests) > 1:
                complaints.add(
                    f"states at index {index} differ: {sorted(digests)}", *digests.values()
                )
            if line.value.get("final"):
                last[line.key] = line
        if len({int(line.value["index"]) for line in last.values()}) > 1:
            complaints.add("the nodes have different positions at the end", *last.values())
        compared = sum(len(some) > 1 for some in nodes.values())
        if not compared:
            return undecided(self.name, "no position was reported by two nodes")
        return complaints.verdict(
            f"{counted(compared, 'position')} of {len(by_index)} reported by several nodes; "
            f"{counted(len(last), 'node')} at the end"
        )
