"""Tables of Idempotency-Keys with their outcomes: one for the keys of users, and one for slots.

The key of a user, such as `order-4711`, stays for a day while there is room. It is never dropped before a minimum
age. A new key is refused instead: an error is better than a retry that is executed twice.

A key of the form `~name:number` uses a slot. Its client has one call in progress in each slot, and increases the
number for each call. Only the outcome with the highest number is stored, and lower numbers are refused. So a
client library needs memory for its concurrent calls, however many it makes.

The gateway adds the mark of the principal to a key, after a space. Each principal has its share of a table.
Keys do not count in accounts, because their principal could not delete them.
Source: RFC 8881, section 2.10.6 (the slots of NFS 4.1).
"""

from __future__ import annotations

import re
from collections import OrderedDict
from functools import lru_cache
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final

import msgspec

from coterie.api import limits
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.budget import ACTION, Budget
from coterie.shares import share

SLOT: Final = "~"
"""The first character of a key that uses a slot."""

_NUMBERED: Final = re.compile("(~[^ ]*):([0-9]{1,18})( .*)?")


@lru_cache(maxsize=1)  # A request needs it several times.
def split(key: str) -> tuple[str, int]:
    """Return the name under which a key is stored, and its number in the slot; 0 if it has none."""
    match = _NUMBERED.fullmatch(key)
    return (key, 0) if match is None else (match[1] + (match[3] or ""), int(match[2]))


class Key(msgspec.Struct, frozen=True, gc=False):
    """Outcome of the first request with a key, with its time and log position; see `split`."""

    name: str
    fingerprint: bytes | None
    settled_ms: int
    position: int
    outcome: Outcome
    number: int
    size: int

    @property
    def memory(self) -> int:
        """Estimated bytes. Small values need several times their encoded size."""
        return 600 + 4 * self.size


class Amounts:
    """How much each principal stores.

    Finding the largest amount does not need a look at all principals: the heap has an item for each of
    them, with its amount or a former, larger one. It is empty until it is first used.
    """

    __slots__ = ("_heap", "of")

    def __init__(self) -> None:
        self.of: dict[str, int] = {}
        self._heap: list[tuple[int, str]] = []

    def change(self, principal: str, by: int) -> None:
        """Change the amount of a principal."""
        amount = self.of.get(principal, 0) + by
        if not amount:
            del self.of[principal]
            return
        self.of[principal] = amount
        if by > 0 and self._heap:
            heappush(self._heap, (-amount, principal))
            if len(self._heap) > 2 * len(self.of) + 1_000:
                self._heap.clear()

    def largest(self) -> str:
        """Return the principal with the largest amount; of several, the first by name."""
        if len(self.of) == 1:
            return next(iter(self.of))
        heap = self._heap
        if not heap:
            heap += [(-amount, principal) for principal, amount in self.of.items()]
            heapify(heap)
        while True:
            former, principal = heap[0]
            amount = self.of.get(principal, 0)
            if amount == -former:
                return principal
            if amount:
                heapreplace(heap, (-amount, principal))
            else:
                heappop(heap)


class KeyTable:
    """Keys with their outcomes.

    Attributes:
        by_name: oldest first. A plain dict becomes slow if its first item is removed again and again.
        memory: estimated bytes of all.
    """

    __slots__ = ("_amounts", "_by_principal", "by_name", "memory")

    def __init__(self) -> None:
        self.by_name: OrderedDict[str, Key] = OrderedDict()
        self.memory = 0
        self._by_principal: dict[str, OrderedDict[str, Key]] = {}
        self._amounts = Amounts()

    def __len__(self) -> int:
        return len(self.by_name)

    @property
    def oldest(self) -> Key | None:
        """The key that is dropped first."""
        return next(iter(self.by_name.values()), None)

    def add(self, key: Key) -> None:
        """Add a key as the newest one. It replaces one with the same name, unless that has a higher number."""
        if (earlier := self.by_name.get(key.name)) is not None:
            if earlier.number > key.number:
                return
            self._remove(earlier)
        principal, memory = _principal_of(key.name), key.memory
        if principal not in self._by_principal:
            self._by_principal[principal] = OrderedDict()
        self.by_name[key.name] = self._by_principal[principal][key.name] = key
        self.memory += memory
        self._amounts.change(principal, memory)

    def make_room(self, name: str, size: int, until_ms: int, budget: Budget) -> bool:
        """Drop old keys until the principal of a key is within its share. Return whether there is room.

        They are those of the principal that stores the most, so that one client cannot push out the few keys
        of others.

        Args:
            size: bytes of the whole table.
            until_ms: later keys are too young to be dropped.
        """
        principal = _principal_of(name)
        if name in self.by_name:
            # It only replaces an outcome, so running clients continue while new ones are refused.
            size += size // 4
        # Two keys for each new one shrink the table, also while no steps are left.
        for _ in range(2 + max(0, budget.left) // (2 * ACTION)):
            own, free = self._amounts.of.get(principal, 0), size - self.memory
            # A few keys always fit, also after the large outcome of another principal.
            most = max(share(own, free), size // limits.ALLOWANCE_PART) if principal else own + free
            if own < most:
                return True
            owners = self._amounts.largest(), principal
            oldest = (
                next(iter(keys.values())) for keys in map(self._by_principal.get, owners) if keys
            )
            old = next((key for key in oldest if key.settled_ms <= until_ms), None)
            if old is None:
                return False
            budget.spend(ACTION // 2)
            self._remove(old)
        # After a large outcome, each request shrinks the table by a step.
        return self.memory < 2 * size

    def expire(self, until_ms: int) -> bool:
        """Drop the oldest key if it is not newer than this time. Return whether it was."""
        oldest = self.oldest
        if oldest is None or oldest.settled_ms > until_ms:
            return False
        self._remove(oldest)
        return True

    def _remove(self, key: Key) -> None:
        principal, memory = _principal_of(key.name), key.memory
        del self.by_name[key.name], self._by_principal[principal][key.name]
        if not self._by_principal[principal]:
            del self._by_principal[principal]
        self.memory -= memory
        self._amounts.change(principal, -memory)


def _principal_of(name: str) -> str:
    """Return the mark of the principal that has sent a key; empty if it had no token."""
    return name.partition(" ")[2]
