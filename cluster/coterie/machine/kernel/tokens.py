"""Fencing tokens: one counter for the whole cluster.

A token is larger than all earlier ones, and at least the index of its log entry. The index alone would
not be unique, because an entry contains many commands.
Source: Chubby (sequencers); Kleppmann, "How to do distributed locking" (2016).
"""

from __future__ import annotations


class Tokens:
    """Issues tokens. `last` is the newest one, `index` that of the current log entry."""

    __slots__ = ("index", "last")

    def __init__(self, last: int = 0, index: int = 0) -> None:
        self.last = last
        self.index = index

    def next(self) -> int:
        """Return a new token."""
        self.last = self.index if self.last < self.index else self.last + 1
        return self.last
