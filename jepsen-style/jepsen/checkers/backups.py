"""K12 for backups: a restored cluster has every write that was acknowledged before the backup.

Facts: `backup.restored` with key = the last job that was put before a backup, and value `found`: whether
the restored cluster has it.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen.checkers.reading import Violations, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Backups:
    """K12: a backup is complete."""

    name = "K12 backups"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        restored = list(facts(lines, "backup.restored"))
        for line in restored:
            if not line.value["found"]:
                complaints.add(f"job {line.key} was acknowledged, but is not in the backup", line)
        return complaints.verdict(
            f"{counted(len(restored), 'backup')} restored", seen=len(restored)
        )
