"""Sorted names: listing them by prefix."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import TypeAlias

from sortedcontainers import SortedDict, SortedList

_UNUSED_MAX = 1_000


class Names:
    """Sorted names that are often removed and added again, such as those of locks.

    A removed name stays in the list for a while, because removing it takes longer than all the rest of a
    release.
    """

    __slots__ = ("_count", "_sorted", "_unused")

    def __init__(self) -> None:
        self._count = 0
        self._sorted = SortedList()
        self._unused: dict[str, None] = {}

    def __iter__(self) -> Iterator[str]:
        return self.irange()

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: str) -> bool:
        return name not in self._unused and name in self._sorted

    def compact(self) -> None:
        """Take the removed names out of the list."""
        for name in self._unused:
            self._sorted.remove(name)
        self._unused.clear()

    def irange(
        self, minimum: str = "", inclusive: tuple[bool, bool] = (True, True)
    ) -> Iterator[str]:
        """Iterate in order from a name."""
        unused = self._unused
        found = self._sorted.irange(minimum, inclusive=inclusive)
        return (name for name in found if name not in unused)

    def add(self, name: str) -> None:
        """Add a name that is not present."""
        self._count += 1
        unused = self._unused
        if name in unused:
            del unused[name]
            return
        self._sorted.add(name)

    def remove(self, name: str) -> None:
        """Remove a name that is present."""
        self._count -= 1
        self._unused[name] = None
        if len(self._unused) > _UNUSED_MAX:
            self.compact()


Sorted: TypeAlias = SortedList | SortedDict | Names


def with_prefix(names: Sorted, prefix: str, after: str | None = None) -> Iterator[str]:
    """Iterate over the names that start with `prefix`, in order.

    Args:
        after: start after this name, which need not exist.
    """
    if after is not None and after >= prefix:
        found = names.irange(minimum=after, inclusive=(False, True))
    else:
        found = names.irange(minimum=prefix)
    return takewhile(lambda name: name.startswith(prefix), found)
