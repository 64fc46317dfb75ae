"""A simple model of waiters that left a queue recently, and can return to their position."""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api import limits


@dataclass
class KeptPositionsModel:
    """(owner, thing, arrival, since_ms, until_ms) of each place."""

    places: list[tuple[str, object, int, int, int]] = field(default_factory=list)

    def left(self, owner: str, thing: object, arrival: int, since_ms: int, now_ms: int) -> None:
        """The last wait in a place ended without a grant."""
        self.places = [place for place in self.places if place[4] > now_ms]
        until_ms = now_ms + limits.PLACE_KEPT_MS
        self.places.append((owner, thing, arrival, since_ms, until_ms))
        self.places = self.places[-limits.LEFT_PLACES_MAX :]

    def arrival(self, owner: str, thing: object, new: int, now_ms: int) -> tuple[int, int]:
        """Return the arrival number and the start time for a new request."""
        own = [
            (arrival, since_ms)
            for who, what, arrival, since_ms, until_ms in self.places
            if (who, what) == (owner, thing) and until_ms > now_ms
        ]
        return min(own, default=(new, now_ms))

    def came(self, arrival: int) -> None:
        """Drop a position: its owner is in the queue again, or was served at once."""
        self.places = [place for place in self.places if place[2] != arrival]
