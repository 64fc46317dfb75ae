"""How many writes of its clients a node has on their way through the log.

Nothing can overtake in the log, so each of these writes delays the renewals that follow. By Little's law, that delay
is their number divided by the throughput. A fixed number is therefore too small for a fast cluster, or costs leases
on a slow one. The window instead has room for as many writes as have recently ended within the acceptable delay.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

PLACES_MIN: Final = 128
"""The size of an idle window. Under load, it doubles with each round trip."""

_PLACES_PER_S: Final = 5_000
"""Times the round trip between the nodes, added to the idle size. On a slow network, it would grow too late for a burst."""

PLACES_MAX: Final = 1_024
"""More writes would not make a node faster."""

WORK_PER_PLACE: Final = 4
BYTES_PER_PLACE: Final = 8_192
"""These cost about as much as one small request. Work is `Command.size`."""

LARGE: Final = "\nlarge"
"""After the name of a principal, for its writes in the batcher's slow queue. They count like those of another principal,
so they leave room for its small ones."""

DELAY_S: Final = 0.25
"""The acceptable delay, with a fast network and disk."""


def places_of(work: int, size: int) -> int:
    """Return the places of a write with this `Command.size`, and this many bytes."""
    return 1 + work // WORK_PER_PLACE + size // BYTES_PER_PLACE


class WriteWindow:
    """The node counts the places; the gateway lets requests wait while `is_full`, and the fronts `queue`.

    Args:
        round_trip: the round trip between the nodes, in seconds.

    Attributes:
        delay_s: the acceptable delay.
        total: the places that are taken.
        size: the number of places, as of the last `resize`.
    """

    def __init__(self, round_trip: float = 0.0) -> None:
        self.delay_s = DELAY_S
        self.size = self._size_min = min(PLACES_MIN + int(round_trip * _PLACES_PER_S), PLACES_MAX)
        self.total = 0
        self._used: dict[str, int] = {}
        self._queues: dict[str, OrderedDict[Callable[[], object], int]] = {}
        # The places that were left in about the last `delay_s`.
        self._recent = 0.0
        self._resized_at = 0.0

    def enter(self, principal: str, places: int) -> None:
        """Count a write, also if the window is full."""
        self.total += places
        self._used[principal] = self._used.get(principal, 0) + places

    def leave(self, principal: str, places: int) -> None:
        """Note that a write was applied, or has failed."""
        self.total -= places
        self._recent += places
        if used := self._used.pop(principal) - places:
            self._used[principal] = used
        while (queue := self._queues.get(principal)) and not self.is_full(principal):
            on_entered, places = next(iter(queue.items()))
            self.withdraw(principal, on_entered)
            self.enter(principal, places)
            on_entered()

    def queue(self, principal: str, places: int, on_entered: Callable[[], object]) -> None:
        """Count a write when there is room, after the earlier ones of its principal. That may be now.

        The window is full only for principals that have places, so one of their own writes makes room.
        """
        if principal in self._queues or self.is_full(principal):
            self._queues.setdefault(principal, OrderedDict())[on_entered] = places
        else:
            self.enter(principal, places)
            on_entered()

    def withdraw(self, principal: str, on_entered: Callable[[], object]) -> None:
        """Remove a write from its queue."""
        del self._queues[principal][on_entered]
        if not self._queues[principal]:
            del self._queues[principal]

    def is_full(self, principal: str) -> bool:
        """Return whether all places are taken, and this principal has its equal part of them."""
        return (
            self.total >= self.size and self._used.get(principal, 0) * len(self._used) >= self.size
        )

    def resize(self, now: float) -> None:
        """Adapt the size to the throughput. Call it at any intervals, with monotonic seconds."""
        self._recent *= self.delay_s / (self.delay_s + now - self._resized_at)
        self._resized_at = now
        self.size = min(self._size_min + int(self._recent), PLACES_MAX)
