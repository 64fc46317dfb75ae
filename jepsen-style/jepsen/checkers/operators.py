"""K13 and K14, whatever an operator does: a majority elects a leader, and there is only one cluster.

Facts:

- `node.view` (see `status`) with the `cluster_id` that the node reports; null if it is empty.
- `init.asked`: an operator founds a cluster, after all nodes of the previous one were stopped.
- `init.refused`, `init.accepted` with key = node: the response to `init` while members have their data.
- `majority.left`: only a majority has been running since `since_ns`; `leader` is the node that it has elected,
  or null after the time limit. It is not judged if another fault was in effect.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen.checkers.reading import Violations, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict


class OneCluster:
    """K14: only `init` or `recover` founds another cluster, and never beside a member of the first."""

    name = "K14 one cluster"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        first: dict[str, Line] = {}
        may_be_new = True
        for line in facts(lines, "node.view", "init.asked", "init.accepted"):
            if line.f == "init.asked":
                may_be_new = True
            elif line.f == "init.accepted":
                complaints.add(f"{line.key} accepted init beside members of a cluster", line)
            elif (id := line.value["cluster_id"]) and id not in first:
                if not may_be_new:
                    what = f"{line.key} belongs to a new cluster that no operator has founded"
                    complaints.add(what, *first.values(), line)
                first[id], may_be_new = line, False
        refused = len(facts(lines, "init.refused"))
        return complaints.verdict(
            f"{counted(len(first), 'cluster')}; init was refused {counted(refused, 'time')}"
        )


class Elections:
    """K13: a running, connected majority elects a leader."""

    name = "K13 elections"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        faults_open = calm_since_ns = elected = 0
        for line in lines:
            if line.process == -1 and isinstance(line.value, dict) and "phase" in line.value:
                # A node that moves back is still in its own fault.
                if line.f != "moved":
                    faults_open += 1 if line.value["phase"] == "begin" else -1
                    calm_since_ns = line.time_ns
            elif line.f == "majority.left":
                if line.value["leader"] is not None:
                    elected += 1
                elif not faults_open and calm_since_ns <= int(line.value["since_ns"]):
                    complaints.add(f"the majority with {line.key} elected no leader", line)
        return complaints.verdict(f"{counted(elected, 'leader')} elected by a bare majority")
