"""Random pauses between retries, so that many clients do not retry at the same time.

This is decorrelated jitter: Brooker, "Exponential Backoff And Jitter".
"""

from __future__ import annotations

import random


class Backoff:
    """The pauses of one call.

    Args:
        first_ms: the shortest pause.
        max_ms: the longest pause.
        rng: random number generator, for tests.
    """

    __slots__ = ("_first_ms", "_last_ms", "_max_ms", "_rng")

    def __init__(self, first_ms: int, max_ms: int, rng: random.Random | None = None):
        self._first_ms = first_ms
        self._max_ms = max_ms
        self._last_ms = first_ms
        self._rng = rng

    def next_ms(self) -> int:
        """Return the next pause: at most three times the last one, and at most `max_ms`."""
        if self._rng is None:
            # Seeding takes as long as a whole call, and most calls have no pause.
            self._rng = random.Random()
        drawn_ms = self._rng.randint(self._first_ms, max(self._first_ms, 3 * self._last_ms))
        self._last_ms = min(self._max_ms, drawn_ms)
        return self._last_ms
