"""Parse `/metrics` of nodes, and compute rates from two samples.

Standard: the text format of Prometheus, as far as Coterie's nodes use it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

# The value of a label may contain braces and spaces.
_LABELS = r'\{(?:[^"}]|"(?:[^"\\]|\\.)*")*\}'
_LINE = re.compile(rf"([a-zA-Z_:][\w:]*)({_LABELS})? ([^ ]+)")


def totals(text: str) -> dict[str, float]:
    """Return the sum of each metric over its labels."""
    sums: dict[str, float] = {}
    for line in text.splitlines():
        match = None if line.startswith("#") else _LINE.match(line)
        if match is None:
            continue
        try:
            sums[match[1]] = sums.get(match[1], 0.0) + float(match[3])
        except ValueError:
            continue
    return sums


class CounterRates:
    """Rates of one node's counters between its last two samples.

    A node updates its metrics at most once a second, so a sample that equals the previous one is
    ignored.
    """

    def __init__(self) -> None:
        self._at_s = 0.0
        self._sample: Mapping[str, float] = {}
        self._rates: dict[str, float] = {}

    def add(self, sample: Mapping[str, float], at_s: float) -> None:
        """Add a sample, taken at this time of a monotonic clock."""
        if sample == self._sample:
            return
        before, seconds = self._sample, at_s - self._at_s
        self._rates = {
            name: (value - before[name]) / seconds
            for name, value in sample.items()
            # A counter decreases when the node restarts.
            if seconds > 0 and name in before and value >= before[name]
        }
        self._sample, self._at_s = sample, at_s

    def of(self, name: str) -> float | None:
        """Return the increase of a counter per second, or None if it is not known."""
        return self._rates.get(name)
