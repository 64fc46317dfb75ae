"""Indexes that find jobs by their failure or by their former key, without a search through a tube."""

from __future__ import annotations

from collections.abc import Iterator

from sortedcontainers import SortedList

from coterie.machine.primitives.jobs.tubes import FAILED, ID_MASK, Job


class FailureIndex:
    """The failed and retrying jobs, by tube, name and error type."""

    def __init__(self) -> None:
        # These three, the state, and the id.
        self._entries: SortedList[tuple[str, str, str, int, int]] = SortedList()

    def count(self, job: Job, sign: int) -> None:
        """Add (1) or remove (-1) a job."""
        change = self._entries.add if sign > 0 else self._entries.remove
        change((job.tube.name, job.name or "", job.error_type, job.state, job.id))

    def groups(self, tube: str) -> Iterator[tuple[int, int, int]]:
        """Yield for each name and error type the id of a job, and the numbers of failed and of retrying jobs."""
        entries = self._entries
        start = entries.bisect((tube,))
        while start < len(entries) and (group := entries[start][:3])[0] == tube:
            middle, end = entries.bisect((*group, FAILED)), entries.bisect((*group, FAILED + 1))
            yield entries[end - 1][-1], end - middle, middle - start
            start = end


class FormerKeys:
    """Jobs by the key that they have freed. Several jobs of a tube can have had the same key."""

    def __init__(self) -> None:
        self._entries: SortedList[tuple[str, str, int]] = SortedList()

    def count(self, tube: str, key: str | None, id: int, sign: int) -> None:
        """Add (1) or remove (-1) a job, if it has a key."""
        if key is not None:
            (self._entries.add if sign > 0 else self._entries.remove)((tube, key, id))

    def newest(self, tube: str, key: str) -> int | None:
        """Return the highest id of the jobs that had a key."""
        found = self._entries.irange((tube, key), (tube, key, ID_MASK), reverse=True)
        return next((id for _, _, id in found), None)
