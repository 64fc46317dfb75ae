"""The use of a node's quotas by each owner; see `coterie.shares`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from heapq import nlargest
from typing import Final

from coterie.api.access import ShareView
from coterie.shares import EVERYBODY, STRANGERS, FairQuota, is_stranger

ANONYMOUS: Final = "anonymous-connections"
"""The quota in which only clients without a token have shares."""


class Usage:
    """The quotas of a node.

    Args:
        quotas: returns them by name.
        is_shared: access control is on; otherwise all clients are one owner.
    """

    def __init__(
        self,
        node: str = "",
        quotas: Callable[[], Mapping[str, FairQuota]] = dict,
        *,
        is_shared: bool = False,
    ) -> None:
        self._is_shared = is_shared
        self.node = node
        self.quotas = quotas

    def of(self, owner: str) -> list[ShareView]:
        """Return the shares of one owner, also those that it does not use."""
        owner = owner if self._is_shared else EVERYBODY
        return [
            _view(name, quota, owner) for name, quota in self.quotas().items() if name != ANONYMOUS
        ]

    def largest(self, most: int) -> Iterator[ShareView]:
        """Iterate over the largest shares of each quota."""
        for name, quota in self.quotas().items():
            for owner in nlargest(most, quota.used, quota.used.__getitem__):
                yield _view(name, quota, owner)


def _view(name: str, quota: FairQuota, owner: str) -> ShareView:
    used, limit = quota.used.get(owner, 0), quota.limit_of(owner)
    if is_stranger(owner):
        return ShareView(name, "", owner.removeprefix(STRANGERS), used, limit)
    return ShareView(name, owner, None, used, limit)
