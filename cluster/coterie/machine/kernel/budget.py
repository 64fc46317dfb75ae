"""The budget of a log entry. Every node applies every entry, and does nothing else meanwhile.

Work is counted in *steps* of about 100 bytecodes by the code that does it. An *action* is a
request, a timer, a grant to one waiter, or the removal of one object. It starts only while steps are left, and
then runs whole; the limits in `api/limits.py` keep it short. All other actions wait for a later entry.

Counts decide in which entry something happens. So they must depend only on the replicated state: never count the
work of a cache or of a lazily cleaned heap, which a snapshot does not contain.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from coterie.api import limits

T = TypeVar("T")

ACTION: Final = 10
"""Steps of an action on one object, without its loops."""

BYTES_PER_STEP: Final = 500
"""Of payloads in outcomes, which are encoded for the digest."""

ITEMS_PER_STEP: Final = 20
"""Of a loop in C, such as the intersection of two sets."""


class Budget:
    """Counts the steps of the current entry.

    Attributes:
        left: steps that remain in the current part; negative after an action that needed more.
        floor: the value of `left` at which the current batch has used all steps of a request.
    """

    __slots__ = ("_given", "floor", "left")

    def __init__(self) -> None:
        self.left = self._given = 0
        self.floor = -math.inf

    @property
    def total(self) -> int:
        """All steps since this object was created. It is not part of the state."""
        return self._given - self.left

    def begin_part(self) -> None:
        """Begin one of the three equal parts of an entry; see `Machine.apply`."""
        steps = limits.STEPS_PER_ENTRY // 3
        self._given += steps - self.left
        self.left = steps

    def spend(self, steps: int) -> None:
        """Count steps."""
        self.left -= steps

    def allows(self, steps: int) -> bool:
        """Return whether the current request may take this many further steps."""
        return steps <= limits.STEPS_PER_REQUEST and self.left - steps >= self.floor

    def end_of_loop(self, part: int = 2) -> float:
        """Return the value of `left` at which `some` stops, if it begins now."""
        return max(self.floor, self.left - limits.STEPS_PER_REQUEST // part)

    def some(self, items: Iterable[T], part: int = 2) -> Iterator[T]:
        """Yield items for a loop that may stop early, until it has used a part of the steps of a request.

        Each item costs a step, and there is at least one. Their number does not depend on other requests.
        """
        end = self.end_of_loop(part)
        for item in items:
            self.left -= 1
            yield item
            if self.left <= end:
                return

    @contextmanager
    def for_batch(self) -> Iterator[None]:
        """Let the commands of a block share the steps of one request."""
        self.floor = self.left - limits.STEPS_PER_REQUEST
        yield
        self.floor = -math.inf

    @contextmanager
    def from_batch(self) -> Iterator[None]:
        """Let the actions of a block use the steps that the current batch has left."""
        floor = int(self.floor)
        self.left, self.floor = self.left - floor, -math.inf
        yield
        self.left, self.floor = self.left + floor, floor
