"""The numbered holds of a session, and the numbers that it has used. `machine/holds.py` has their rules."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from coterie.api import limits
from coterie.api.schema.base import Outcome, Refusal
from coterie.machine.kernel.outcomes import size_of
from coterie.machine.kernel.waits import Wait

_TABLE_BYTES: Final = 700
_HOLD_BYTES: Final = 500
_BOUND_BYTES: Final = 40
_DECISIONS_KEPT: Final = 10_000


class Hold(msgspec.Struct, eq=False):
    """A hold that has not ended. It has either a `wait` or a `grant`.

    Attributes:
        kind, name: the kind and the name of its object. The name is empty for several locks.
        fingerprint: digest of the modes, counts and other names in its acquire.
        grant: the response to its acquire, without the data of tickets.
        tokens: the fencing tokens of the grant that the session has not released. They may be revoked.
    """

    number: int
    kind: str
    name: str
    fingerprint: bytes
    wait: Wait | None = None
    grant: Outcome | None = None
    tokens: list[int] = []


class SessionHolds:
    """The holds of one session.

    Args:
        count: adds bytes to the account of the session's principal.
        used: the ranges of used numbers, as their sorted bounds: first, last + 1, first, last + 1, …

    Attributes:
        bytes: the sum of all calls of `count`.
    """

    __slots__ = ("_count", "by_number", "by_token", "bytes", "used")

    def __init__(self, count: Callable[[int], None], used: Iterable[int] = ()) -> None:
        self._count = count
        self.by_number: dict[int, Hold] = {}
        self.by_token: dict[int, Hold] = {}
        self.used = list(used)
        self.bytes = 0
        self._grow(_TABLE_BYTES + _BOUND_BYTES * len(self.used))

    def is_used(self, number: int) -> bool:
        """Return whether the hold with this number exists, or has ended."""
        return bisect_right(self.used, number) % 2 == 1

    def use(self, number: int) -> None:
        """Mark a number as used. If there are too many gaps, the lowest one counts as used too."""
        used = self.used
        if used and used[-1] == number:
            used[-1] = number + 1  # Most numbers arrive in order.
            return
        at, length = bisect_right(used, number), len(used)
        if at % 2:
            return
        used[at:at] = number, number + 1
        # Join the new range with those that it touches.
        for start in at + 2, at:
            if 0 < start < len(used) and used[start - 1] == used[start]:
                del used[start - 1 : start + 1]
        if len(used) > 2 * limits.HOLD_RANGES_MAX:
            del used[1:3]
        self._grow(_BOUND_BYTES * (len(used) - length))

    def add(self, hold: Hold) -> None:
        """Add a hold that waits or is granted."""
        self.by_number[hold.number] = hold
        for token in hold.tokens:
            self.by_token[token] = hold
        self._count_hold(hold, 1)

    def decide(self, hold: Hold, outcome: Outcome) -> None:
        """Keep a hold if its outcome is a grant; else end it."""
        if hold.wait is not None:
            hold.wait = None
            self._remove(hold)
        if grants := outcome.granted():
            hold.grant, hold.tokens = outcome.without_payloads(), [grant.token for grant in grants]
            self.add(hold)

    def on_released(self, token: int) -> None:
        """End a hold with the release of its last token."""
        if (hold := self.by_token.pop(token, None)) is not None:
            hold.tokens.remove(token)
            if not hold.tokens:
                self._remove(hold)

    def _remove(self, hold: Hold) -> None:
        del self.by_number[hold.number]
        self._count_hold(hold, -1)

    def _count_hold(self, hold: Hold, sign: int) -> None:
        self._grow(sign * (_HOLD_BYTES + (0 if hold.grant is None else size_of(hold.grant))))

    def _grow(self, size: int) -> None:
        if size:
            self.bytes += size
            self._count(size)


class Decision(NamedTuple):
    """The wait of a hold is over. Without a refusal, it was granted."""

    session: str
    number: int
    refusal: Refusal | None


class Decisions:
    """The latest decisions, for the requests that wait at this node. They are not part of the state.

    Attributes:
        total: the number of all decisions so far.
    """

    def __init__(self) -> None:
        self.total = 0
        self._latest: deque[Decision] = deque(maxlen=_DECISIONS_KEPT)

    def add(self, decision: Decision) -> None:
        """Add the newest decision."""
        self.total += 1
        self._latest.append(decision)

    def since(self, total: int) -> list[Decision] | None:
        """Return the decisions after the first `total` ones; None if some are no longer kept."""
        number = self.total - total
        if number > len(self._latest):
            return None
        return list(islice(reversed(self._latest), number))[::-1]
