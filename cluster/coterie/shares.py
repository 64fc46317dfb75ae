"""Fair shares: one rule for everything that clients share, and turns for everything that they wait for.

A *quota* is a limit that clients share, such as the connections of a node.
**An owner may take at most as much of a quota as remains for the others.** One owner gets half of it, and
n owners that all want more get 1/(n+1) each, so there is always room for one more.
Source: Choudhury & Hahne, "Dynamic queue length thresholds for shared-memory packet switches" (1998).

An owner is one of these texts:

- the name of a principal. `ROOT` also has a reserve beyond the limit.
- `stranger(address)`, for a client without a valid token. All of them share a small allowance, which
  their addresses divide by the same rule.
- `EVERYBODY`, if access control is off. It may take the whole quota.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from heapq import heappop, heappush
from ipaddress import IPv6Address
from itertools import count
from typing import Final, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

EVERYBODY: Final = ""
ROOT: Final = "root"
"""The principal and the id of the root token."""

STRANGERS: Final = "\0"
"""The owners of clients without a token begin with this character, which no name contains."""


def stranger(host: str) -> str:
    """Return the owner of a client without a token, given its IP address.

    One machine usually has a whole /64 network of IPv6, so that counts as one address.
    """
    if ":" in host:
        address = IPv6Address(host)
        host = str(address.ipv4_mapped or IPv6Address(int(address) >> 64 << 64))
    return STRANGERS + host


def is_stranger(owner: str) -> bool:
    """Return whether an owner is a client without a token."""
    return STRANGERS in owner


def group_of(owner: str) -> str:
    """Return the owner for `Turns` in which all strangers together count as one principal."""
    return STRANGERS if is_stranger(owner) else owner


def share(used: int, free: int) -> int:
    """Return how much an owner may have of a quota, given its current use and the free amount."""
    return (used + free) // 2


class FairQuota:
    """How much each owner uses of something that is limited.

    Args:
        allowance: the limit of all strangers together, and the reserve of root; by default a sixteenth.

    Attributes:
        total: the sum of all owners.
        used: the used amounts by owner, without those that use nothing.
        of_strangers: the sum of all clients without a token.
        refused: how often `take` has returned False.
    """

    __slots__ = ("allowance", "limit", "of_strangers", "refused", "total", "used")

    def __init__(self, limit: int, allowance: int = 0) -> None:
        self.limit = limit
        self.allowance = allowance or max(limit // 16, 1)
        self.total = self.of_strangers = self.refused = 0
        self.used: dict[str, int] = {}

    def limit_of(self, owner: str) -> int:
        """Return how much an owner may have now. It changes with the use of the others."""
        used, free = self.used.get(owner, 0), self.limit - self.total
        if owner == EVERYBODY:
            return used + free
        if owner == ROOT:
            return max(share(used, free), self.allowance)
        if is_stranger(owner):
            free = min(free, self.allowance - self.of_strangers)
        return max(share(used, free), 0)

    def has_room(self, owner: str, amount: int = 1) -> bool:
        """Return whether an owner may take more.

        An owner that has nothing may take any amount while something is free, so that a single large
        request is not refused for ever.
        """
        used = self.used.get(owner, 0)
        if used + amount <= self.limit_of(owner):
            return True
        if is_stranger(owner) and self.of_strangers >= self.allowance:
            return False
        return not used and self.total < self.limit

    def take(self, owner: str, amount: int = 1) -> bool:
        """Add to the use of an owner if it has room; return whether it has."""
        total = self.total + amount
        # While half of the quota is free, only strangers can exceed their share. Most requests end here.
        if total + total <= self.limit and STRANGERS not in owner:
            self.used[owner] = self.used.get(owner, 0) + amount
            self.total = total
        elif self.has_room(owner, amount):
            self.add(owner, amount)
        else:
            self.refused += 1
            return False
        return True

    def add(self, owner: str, amount: int) -> None:
        """Change the use of an owner, whatever the rule says. A negative amount gives something back."""
        self.total += amount
        if used := self.used.get(owner, 0) + amount:
            self.used[owner] = used
        else:
            self.used.pop(owner, None)
        if STRANGERS in owner:
            self.of_strangers += amount


class Turns(Generic[K, V]):
    """A queue in which owners take turns, so that each gets the same time, however much it adds.

    Take an item with `pop`, process it, and report its cost with `done`. Until then, its owner has no
    turn. Source: Goyal et al., "Start-time fair queueing" (1996).
    """

    __slots__ = ("_heap", "_now", "_order", "_queues")

    def __init__(self) -> None:
        self._queues: dict[str, OrderedDict[K, V]] = {}
        # The owners that wait for a turn, by the cost at which it begins.
        self._heap: list[tuple[float, int, str]] = []
        self._order = count()
        self._now = 0.0

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def add(self, owner: str, key: K, value: V) -> None:
        """Add an item after the others of its owner. An item with the same key keeps its position."""
        queue = self._queues.get(owner)
        if queue is None:
            queue = self._queues[owner] = OrderedDict()
            heappush(self._heap, (self._now, next(self._order), owner))
        queue[key] = value

    def discard(self, owner: str, key: K) -> None:
        """Remove an item, if it is in the queue."""
        if owner in self._queues:
            self._queues[owner].pop(key, None)

    def pop(self, in_order_max: float = math.inf) -> tuple[str, K, V] | None:
        """Remove and return the next item with its owner; None if no owner can have a turn.

        Args:
            in_order_max: if that owner has more items, take its newest instead of its oldest.
        """
        while self._heap:
            self._now, _, owner = heappop(self._heap)
            if queue := self._queues[owner]:
                return owner, *queue.popitem(len(queue) > in_order_max)
            del self._queues[owner]
        return None

    def done(self, owner: str, cost: float) -> None:
        """End the turn of an owner. Its next one begins when the others have had the same cost."""
        heappush(self._heap, (self._now + cost, next(self._order), owner))
