"""A simple model of waiters that left a queue recently, and can return to their position."""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api import limits


@dataclass
class KeptPositionsModel:
    """(owner, thing, arrival, since_ms, until_ms) of each place."""

    entries: list[tuple[str, object, int, int, int]] = field(default_factory=list)

    def left(self, owner: str, target: object, arrival: int, since_ms: int, now_ms: int) -> None:
        """The last wait in a place ended without a grant."""
        self.entries = [entry for entry in self.entries if entry[4] > now_ms]
        until_ms = now_ms + limits.POSITION_KEPT_MS
        self.entries.append((owner, target, arrival, since_ms, until_ms))
        self.entries = self.entries[-limits.KEPT_POSITIONS_MAX :]

    def arrival(self, owner: str, target: object, new: int, now_ms: int) -> tuple[int, int]:
        """Return the arrival number and the start time for a new request."""
        own = [
            (arrival, since_ms)
            for who, what, arrival, since_ms, until_ms in self.entries
            if (who, what) == (owner, target) and until_ms > now_ms
        ]
        return min(own, default=(new, now_ms))

    def came(self, arrival: int) -> None:
        """Drop a position: its owner is in the queue again, or was served at once."""
        self.entries = [entry for entry in self.entries if entry[2] != arrival]
