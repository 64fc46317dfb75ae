"""Decide when a leader notifies its followers of a commit.

Usually it does so immediately. But while entries follow each other closely, the next one carries the commit
index anyway, and a notification would double the number of messages. Then only followers whose clients wait
for an outcome are notified immediately, and the others if no entry follows within `DELAY_S`.
"""

from __future__ import annotations

import math
from collections.abc import Collection

DELAY_S = 0.002

_STREAK_MIN = 8
"""Number of entries that must have followed closely, so that another one is expected."""


class CommitNotices:
    """The notifications that a leader owes. Times are monotonic seconds.

    Attributes:
        due_at: when all followers must be notified; infinite if they know the commit index.
    """

    def __init__(self) -> None:
        self.due_at = math.inf
        self._waiting: set[str] = set()
        self._streak = 0
        self._streak_ends_at = -math.inf

    def appended(self, now: float) -> None:
        """Note a new entry."""
        self._streak = self._streak + 1 if now < self._streak_ends_at else 0
        self._streak_ends_at = math.inf

    def committed(self, now: float) -> None:
        """Note a commit that no message has reported yet."""
        self._streak_ends_at = now + DELAY_S
        self.due_at = min(self.due_at, now + DELAY_S if self._streak >= _STREAK_MIN else now)

    def hurry(self, peer: str) -> None:
        """Note that a client of this peer waits for a committed entry."""
        self._waiting.add(peer)

    def sent_to_all(self) -> None:
        """Note that the commit index was sent to all followers."""
        self.due_at = math.inf

    def take_due(self, now: float, peers: Collection[str]) -> Collection[str]:
        """Return the peers to notify now."""
        waiting, self._waiting = self._waiting, set()
        if now >= self.due_at:
            self.sent_to_all()
            return peers
        return () if self.due_at == math.inf else waiting
