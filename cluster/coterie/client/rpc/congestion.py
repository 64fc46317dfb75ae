"""Let an overload end with its cause.

Suppose callers give up after 0.5 s, and try again. In a long queue, each call then starts just before its caller
gives up, so none succeeds, and the repeats keep the queue long. Two rules end that:

- The window shrinks while calls end without a response, so that the queues of the nodes become short.
- While callers give up, the newest call goes first, because it has time left.
"""

from __future__ import annotations

from typing import Final

PLACES_MIN: Final = 4
SLOW_S: Final = 0.05
"""A call that ends sooner without a response is not a sign of an overload."""


class Congestion:
    """The signs of an overload in one window. Times are those of the event loop.

    Attributes:
        closed: number of places that are out of use.
    """

    def __init__(self, places: int) -> None:
        self._places = places
        self.closed = 0
        self._patience_s = self._given_up_at = 0.0
        # Those of the calls that were given up; None stands for all calls that are not puts.
        self._tubes: set[str | None] = set()

    def on_served(self) -> None:
        """Open a place again. Call this only if one is closed."""
        self.closed -= 1
        if not self.closed:
            self._tubes.clear()

    def on_unserved(self, age_s: float) -> None:
        """Close places after a call that was sent."""
        if age_s >= SLOW_S:
            more = max(PLACES_MIN, (self._places - self.closed) // 8)
            self.closed = min(self.closed + more, self._places - PLACES_MIN)

    def on_given_up(self, tube: str | None, age_s: float, now: float) -> None:
        """Record that a caller has cancelled its call."""
        if self.closed and age_s >= SLOW_S:
            self._tubes.add(tube)
            self._patience_s, self._given_up_at = age_s, now

    def lets_overtake(self, tube: str | None, oldest_s: float, now: float) -> bool:
        """Return whether the newest call goes before the oldest one, which has this age.

        A call that has waited twice as long as the others has a patient caller, and must not starve.
        """
        return (
            self.closed >= self._places // 2
            and tube in self._tubes
            and now - self._given_up_at < self._patience_s / 2 < oldest_s < 2 * self._patience_s
        )
