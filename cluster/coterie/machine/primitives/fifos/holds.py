"""Hold times, and the waiting time that they predict.

All numbers are integers, so that every node computes the same estimate.
"""

from __future__ import annotations

from dataclasses import dataclass

from coterie.api import limits
from coterie.api.fifos import HoldTimes

_SCALE = 1024


@dataclass(slots=True, eq=False)
class HoldStatistics:
    """Hold times of one queue.

    Attributes:
        count: number of all holds that ended.
        scaled: moving average in 1/1024 ms; the last hold has a weight of 1/8.
        recent: the last holds, oldest first.
    """

    count: int = 0
    scaled: int = 0
    recent: tuple[int, ...] = ()

    def add(self, hold_ms: int) -> None:
        """Add a hold that has ended."""
        self.count += 1
        weight = min(self.count, limits.HOLDS_AVERAGED)
        self.scaled += (hold_ms * _SCALE - self.scaled) // weight
        self.recent = (*self.recent, hold_ms)[-limits.HOLDS_KEPT_MAX :]

    def eta_ms(self, ahead: int, held_ms: int) -> int | None:
        """Return the estimated waiting time; None if no hold has ended yet.

        Args:
            ahead: number of tickets ahead, including the current holder.
            held_ms: how long the current holder has held it so far.
        """
        if ahead == 0:
            return 0
        if self.count == 0:
            return None
        mean_ms = self.mean_ms
        return max(0, mean_ms - held_ms) + (ahead - 1) * mean_ms

    @property
    def mean_ms(self) -> int:
        """Moving average of the holds; 0 before the first."""
        return (self.scaled + _SCALE // 2) // _SCALE

    def view(self) -> HoldTimes:
        """Return the hold times for clients."""
        if not self.recent:
            return HoldTimes(self.count, None, None)
        rank = (len(self.recent) * 9 + 9) // 10
        return HoldTimes(self.count, self.mean_ms, sorted(self.recent)[rank - 1])
