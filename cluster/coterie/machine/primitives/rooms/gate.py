"""The front of the queue of a room with a gate, which admits only visitors who are still there.

In each round, the gate invites further places, shortly before their turn. The next request of an invited
visitor confirms the place. Confirmed places are admitted strictly in order. An unconfirmed place blocks
those behind it for a whole round after its invitation, and is then skipped. If it is confirmed later,
it is next. Every admission counts for the current step, so late visitors cause no burst.

A counter could not recognize a repeated confirmation. So the gate has two bits for each place near the end
of the window, and for no other: at most `2 * ROOM_GATE_PLACES_MAX` places, however long the queue is.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass

from coterie.api import limits


@dataclass(slots=True)
class Gate:
    """All places are ranks. The argument `end` is the last place that was admitted or skipped.

    Attributes:
        base: places up to this one have expired. The next one has the lowest bit.
        free: admissions that remain in the current step.
        confirmed: bits of the confirmed places that still wait.
        admitted: bits of the admitted places.
        invited_to: places up to this one can be confirmed.
        due_to: the last invited place that was assigned when the round began.
        overdue_to: the same for the previous round; places up to this one can be skipped.
        round_ms: time of the next round.
    """

    base: int
    free: int
    confirmed: int = 0
    admitted: int = 0
    invited_to: int = 0
    due_to: int = 0
    overdue_to: int = 0
    round_ms: int = 0

    @property
    def steps(self) -> int:
        """The work of a change, which grows with the number of bits; see `kernel/budget.py`."""
        return 10 + max(self.confirmed.bit_length(), self.admitted.bit_length()) // 500

    def is_admitted(self, rank: int) -> bool:
        """Return whether a place after `base` is admitted."""
        return bool(self.admitted >> (rank - self.base - 1) & 1)

    def awaits(self, rank: int) -> bool:
        """Return whether a place is invited, and has neither been confirmed nor expired."""
        if not self.base < rank <= self.invited_to:
            return False
        return not (self.confirmed | self.admitted) >> (rank - self.base - 1) & 1

    def confirmed_before(self, rank: int) -> int | None:
        """Return the confirmed places that wait before a confirmed place; None for other places."""
        if rank <= self.base or not self.confirmed >> (rank - self.base - 1) & 1:
            return None
        return _lowest(self.confirmed, rank - self.base - 1).bit_count()

    @property
    def first_confirmed(self) -> int:
        """The first confirmed place that waits; there must be one."""
        return self.base + (self.confirmed & -self.confirmed).bit_length()

    def confirm(self, rank: int) -> None:
        """Note that the visitor of a place is there."""
        self.confirmed |= 1 << (rank - self.base - 1)

    def invite(self, end: int, joined: int, wanted: int, more_max: int) -> None:
        """Begin a round: invite up to `more_max` places, so that about `wanted` will be confirmed."""
        start = max(self.overdue_to, self.base)
        asked = max(self.due_to - start, 0)
        came = _lowest((self.confirmed | self.admitted) >> (start - self.base), asked).bit_count()
        more = (wanted - self.confirmed.bit_count()) * (asked + 1) // (came + 1)
        last = max(self.due_to, end) + min(more, more_max)
        self.invited_to = max(self.invited_to, min(last, end + limits.ROOM_GATE_PLACES_MAX))
        self.overdue_to, self.due_to = self.due_to, min(self.invited_to, joined)

    def admit(self, end: int) -> int:
        """Admit confirmed places while the step has room; return the new end of the window."""
        reach = max(end, self.overdue_to) - self.base
        rest = self.confirmed >> reach
        reach += (rest ^ (rest + 1)).bit_length() - 1  # Up to the first unconfirmed place.
        ready = _lowest(self.confirmed, reach)
        if ready.bit_count() >= self.free:
            reach = bisect_left(
                range(reach), self.free, key=lambda n: _lowest(ready, n).bit_count()
            )
            ready = _lowest(ready, reach)
        self.free -= ready.bit_count()
        self.confirmed ^= ready
        self.admitted |= ready
        return max(end, self.base + reach)

    def forget(self, expired_to: int, end: int) -> None:
        """Drop the bits of expired places, and of those too far behind the end of the window."""
        base = max(self.base, expired_to, end - limits.ROOM_GATE_PLACES_MAX)
        self.confirmed >>= base - self.base
        self.admitted >>= base - self.base
        self.base = base


def _lowest(bits: int, number: int) -> int:
    return bits & ((1 << number) - 1)
