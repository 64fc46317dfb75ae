"""The use of a node's pools by each owner; see `coterie.shares`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from heapq import nlargest
from typing import Final

from coterie.api.access import ShareView
from coterie.shares import EVERYBODY, STRANGERS, FairPool, is_stranger

ANONYMOUS: Final = "anonymous-connections"
"""The pool in which only clients without a token have shares."""


class Usage:
    """The pools of a node.

    Args:
        pools: returns them by name.
        is_shared: access control is on; otherwise all clients are one owner.
    """

    def __init__(
        self,
        node: str = "",
        pools: Callable[[], Mapping[str, FairPool]] = dict,
        *,
        is_shared: bool = False,
    ) -> None:
        self._is_shared = is_shared
        self.node = node
        self.pools = pools

    def of(self, owner: str) -> list[ShareView]:
        """Return the shares of one owner, also those that it does not use."""
        owner = owner if self._is_shared else EVERYBODY
        return [
            _view(name, pool, owner) for name, pool in self.pools().items() if name != ANONYMOUS
        ]

    def largest(self, most: int) -> Iterator[ShareView]:
        """Iterate over the largest shares of each pool."""
        for name, pool in self.pools().items():
            for owner in nlargest(most, pool.used, pool.used.__getitem__):
                yield _view(name, pool, owner)


def _view(name: str, pool: FairPool, owner: str) -> ShareView:
    used, limit = pool.used.get(owner, 0), pool.limit_of(owner)
    if is_stranger(owner):
        return ShareView(name, "", owner.removeprefix(STRANGERS), used, limit)
    return ShareView(name, owner, None, used, limit)
