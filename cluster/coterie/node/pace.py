"""Decide when a leader may append an entry while earlier ones are not committed yet."""

from __future__ import annotations

import math
from collections import deque

from coterie.node.batcher import Sealed

# An entry follows an uncommitted one only after a gap. A fast network commits earlier, and so keeps its large
# entries. A round waits for the disk, so entries that follow more closely would delay the commit of earlier ones.
_GAP_S = 0.002
_GAP_SYNCS = 3

# No entry follows uncommitted ones with this much work. A backlog must stay in the batcher, where keepalives
# and other principals can overtake it. Bytes count too, because links can be slow.
_UNCOMMITTED_WORK_MAX = 2_000
_BYTES_PER_WORK = 256


class Pace:
    """Decides whether the next entry may follow the uncommitted ones. Times are monotonic seconds.

    Attributes:
        sync_s: the average duration of a sync.
    """

    def __init__(self) -> None:
        self.sync_s = 0.0
        self._gap_ends_at = -math.inf
        # Index and work of the entries that were uncommitted at the last call of `next_at`.
        self._entries: deque[tuple[int, int]] = deque()
        self._work = 0

    def add(self, index: int, sealed: Sealed, now: float) -> None:
        """Note a new entry."""
        work = sealed.work + len(sealed.payload) // _BYTES_PER_WORK
        self._entries.append((index, work))
        self._work += work
        self._gap_ends_at = now + max(_GAP_S, _GAP_SYNCS * self.sync_s)

    def next_at(self, commit_index: int) -> float:
        """Return when the next entry may follow; infinite if only after a commit."""
        entries = self._entries
        while entries and entries[0][0] <= commit_index:
            self._work -= entries.popleft()[1]
        if not entries:
            return -math.inf
        return self._gap_ends_at if self._work < _UNCOMMITTED_WORK_MAX else math.inf
