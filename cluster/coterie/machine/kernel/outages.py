"""The times in which cluster time stood still, so that views can show real ages.

Objects store cluster times. Without this record, a lock that was granted before ten minutes without a leader
would look ten minutes younger. No outcome depends on it.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter
from typing import Final

OUTAGE_MS_MIN: Final = 1_000
"""Shorter outages, and the drift of the clocks, are recorded when their sum reaches this."""

OUTAGES_MAX: Final = 1_000


class Outages:
    """How far wall time has been ahead of cluster time.

    Attributes:
        leads: the cluster time of each change, with the lead from then on; oldest first.
    """

    __slots__ = ("leads",)

    def __init__(self) -> None:
        self.leads: list[tuple[int, int]] = []

    @property
    def start_ms(self) -> int | None:
        """The cluster time at which the record begins; None below level 2."""
        return self.leads[0][0] if self.leads else None

    def note(self, now_ms: int, wall_ms: int) -> None:
        """Compare the two times of an entry."""
        leads = self.leads
        if not leads or abs(wall_ms - now_ms - leads[-1][1]) >= OUTAGE_MS_MIN:
            if leads and leads[-1][0] == now_ms:
                leads.pop()
            leads.append((now_ms, wall_ms - now_ms))
            del leads[:-OUTAGES_MAX]

    def age_ms(self, since_ms: int, now_ms: int) -> int:
        """Return the real time between two cluster times. A wall clock that was set back does not shorten it."""
        leads, lost_ms = self.leads, 0
        if leads and since_ms < leads[-1][0]:
            then = leads[max(0, bisect_right(leads, since_ms, key=itemgetter(0)) - 1)]
            lost_ms = max(0, leads[-1][1] - then[1])
        return max(0, now_ms - since_ms) + lost_ms
