"""Indexes that find jobs by their failure or by their former key, without a search through a tube."""

from __future__ import annotations

from collections.abc import Iterator

from sortedcontainers import SortedList

from coterie.machine.primitives.jobs.tubes import FAILED, ID_BITS, ID_MASK, Job, Tube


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


class FailedJobs:
    """The failed jobs by their former key, and those that can be retried.

    A retry must get past any number of jobs whose key is taken, and know when it is done. So `retriable` has only the jobs
    without a key, and for each free key the newest job that had it, which will take the key from the others.

    Args:
        jobs: all jobs by id.
    """

    def __init__(self, jobs: dict[int, Job]) -> None:
        self._jobs = jobs
        self.keys = FormerKeys()
        # The number of the tube and the entry of the job in one integer.
        self._retriable: SortedList[int] = SortedList()

    def count(self, job: Job, sign: int) -> None:
        """Add (1) or remove (-1) a job."""
        tube, key = job.tube, job.key
        if key is None:
            self._index(job, sign)
        elif tube.job_of(key) is None:
            self.count_free_key(tube, key, -1)
            self.keys.count(tube.name, key, job.id, sign)
            self.count_free_key(tube, key, 1)
        else:
            self.keys.count(tube.name, key, job.id, sign)

    def count_free_key(self, tube: Tube, key: str, sign: int) -> None:
        """Note that a key becomes free (1), or is taken (-1)."""
        if (id := self.keys.newest(tube.name, key)) is not None:
            self._index(self._jobs[id], sign)

    def retriable(self, tube: Tube) -> Iterator[Job]:
        """Yield the job of a tube that has failed first and can be retried, until there is none. The caller retries each."""
        start, end = _range_of(tube)
        while (first := next(self._retriable.irange(start, end), None)) is not None:
            yield self._jobs[first & ID_MASK]

    def count_retriable(self, tube: Tube) -> int:
        """Return the number of jobs that `retriable` would yield."""
        start, end = _range_of(tube)
        return int(self._retriable.bisect(end) - self._retriable.bisect(start))

    def _index(self, job: Job, sign: int) -> None:
        change = self._retriable.add if sign > 0 else self._retriable.remove
        change(job.tube.number << 2 * ID_BITS | job.entry)


def _range_of(tube: Tube) -> tuple[int, int]:
    return tube.number << 2 * ID_BITS, tube.number + 1 << 2 * ID_BITS
