"""Parse `/metrics` of nodes, and compute rates from two samples."""

from __future__ import annotations

from collections.abc import Mapping


def totals(text: str) -> dict[str, float]:
    """Return the sum of each metric over its labels; nothing if the text is not valid."""
    from prometheus_client.parser import text_string_to_metric_families

    sums: dict[str, float] = {}
    try:
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                sums[sample.name] = sums.get(sample.name, 0.0) + sample.value
    except ValueError:
        return {}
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
