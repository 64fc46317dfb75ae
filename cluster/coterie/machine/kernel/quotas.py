"""Quotas: how many objects may exist whose names begin with a prefix; see `api.access.SetQuota`.

`Core.full` checks them wherever an object is created. Counting takes two binary searches in the sorted
names of the objects, so it does not depend on their number. The bytes of jobs are counted as they change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from sortedcontainers import SortedDict

from coterie.api.access import JOB_BYTES, JOB_OVERHEAD_BYTES, QuotaView
from coterie.api.schema.base import QueueFull
from coterie.machine.kernel.names import Sorted, count, has_more, with_prefix


class Quotas:
    """The quotas by the objects that they limit.

    Args:
        objects: the sorted names of all objects, by collection, such as "rooms".
    """

    def __init__(self, objects: Mapping[str, Sorted]) -> None:
        self._objects = objects
        self.names: SortedDict[str, int] = SortedDict()
        # Lengths of the prefixes, so that a name has to be looked up only a few times.
        self._lengths: dict[int, None] = {}
        # Bytes of jobs by tube, and by quota.
        self._stored: dict[str, int] = {}
        self._used: dict[str, int] = {}

    def set(self, objects: str, limit: int) -> None:
        """Set a quota."""
        self.names[objects] = limit
        collection, _, prefix = objects.partition("/")
        self._lengths[len(prefix)] = None
        if collection == JOB_BYTES:
            tubes = with_prefix(self._objects["tubes"], prefix)
            self._used[objects] = sum(self._stored.get(tube, 0) for tube in tubes)

    def delete(self, objects: str) -> bool:
        """Delete a quota. Return whether it existed."""
        if self.names.pop(objects, None) is None:
            return False
        self._used.pop(objects, None)
        self._lengths = dict.fromkeys(len(_prefix_of(other)) for other in self.names)
        return True

    def refusal(
        self, collection: str, new: Iterable[str]
    ) -> tuple[str, QueueFull] | tuple[None, None]:
        """Return the refusal if objects with these names would exceed a quota, and its prefix.

        Args:
            new: names of objects that do not exist.
        """
        wanted = Counter(quota for name in new for quota in self._of(name, collection, "*"))
        for quota, number in wanted.items():
            prefix, limit = _prefix_of(quota), self.names[quota]
            if has_more(self._objects[collection], prefix, limit - number):
                return prefix, self._reached(quota, collection)
        return None, None

    def store(self, tube: str, size: int, sign: int) -> None:
        """Count a job that was added to a tube (sign 1), or removed from it (-1)."""
        size = sign * _with_overhead(size)
        if stored := self._stored.pop(tube, 0) + size:
            self._stored[tube] = stored
        if self._used:
            for quota in self._of(tube, JOB_BYTES):
                self._used[quota] += size

    def refusal_to_store(self, tube: str, size: int, planned: dict[str, int]) -> QueueFull | None:
        """Return the refusal if a further job of this size would exceed a quota.

        Args:
            planned: bytes of earlier jobs of an atomic batch, by quota. This job is added.
        """
        for quota in self._of(tube, JOB_BYTES):
            planned[quota] = planned.get(quota, 0) + _with_overhead(size)
            if self._used[quota] + planned[quota] > self.names[quota]:
                return self._reached(quota, "bytes of jobs in tubes")
        return None

    def _reached(self, quota: str, objects: str) -> QueueFull:
        if prefix := _prefix_of(quota):
            objects += f' whose names begin with "{prefix}"'
        return QueueFull(objects, self.names[quota])

    def _of(self, name: str, *collections: str) -> Iterator[str]:
        """Return the quotas for an object."""
        for length in self._lengths:
            if length <= len(name):
                for collection in collections:
                    if (quota := f"{collection}/{name[:length]}") in self.names:
                        yield quota

    def view(self, name: str, now_ms: int) -> QuotaView:
        """Return a quota that exists."""
        collection, _, prefix = name.partition("/")
        if collection == JOB_BYTES:
            return QuotaView(name, self.names[name], self._used[name])
        of = self._objects.values() if collection == "*" else [self._objects[collection]]
        return QuotaView(name, self.names[name], max(count(names, prefix) for names in of))


def _with_overhead(size: int) -> int:
    # Also at level 1: jobs from before an upgrade count towards later quotas.
    return size + JOB_OVERHEAD_BYTES


def _prefix_of(objects: str) -> str:
    return objects.partition("/")[2]
