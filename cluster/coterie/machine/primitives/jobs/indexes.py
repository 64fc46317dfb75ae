"""Indexes that find failed jobs by their error or by their former key, without a search through a tube.

`Tube.failed_keys` has the failed jobs that had a key; several can have had the same one.

A retry must get past any number of jobs whose key is taken, and know when it is done. So `Tube.retriable` has only the
failed jobs without a key, and for each free key the newest job that had it, which will take the key from the others.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import groupby, takewhile
from typing import TypeAlias

from sortedcontainers import SortedDict

from coterie.machine.kernel.packed import Numbers
from coterie.machine.primitives.jobs.tubes import FAILED, RETRYING, Job, Tube

FailureKey: TypeAlias = tuple[str, str, str, int]
"""Tube, name, error type and state."""


def key_of_failure(job: Job) -> FailureKey:
    """Return the group of a failed or retrying job."""
    return job.tube.name, job.name or "", job.error_type, job.state


class FailureIndex:
    """The failed and retrying jobs, by tube, name and error type.

    Attributes:
        ids: the groups that have jobs.
    """

    def __init__(self) -> None:
        self.ids: SortedDict[FailureKey, Numbers] = SortedDict()

    def ids_of(self, key: FailureKey) -> Numbers:
        """Return the ids of a group, to be changed."""
        ids: Numbers | None = self.ids.get(key)
        if ids is None:
            ids = self.ids[key] = Numbers(8)
        return ids

    def count(self, job: Job, sign: int) -> None:
        """Add (1) or remove (-1) a job."""
        ids = self.ids_of(key := key_of_failure(job))
        (ids.add if sign > 0 else ids.remove)(job.id)
        if not ids.size:
            del self.ids[key]

    def groups(self, tube: str) -> Iterator[tuple[int, int, int]]:
        """Yield for each name and error type the id of a job, and the numbers of failed and of retrying jobs."""
        keys = takewhile(lambda key: key[0] == tube, self.ids.irange((tube,)))
        for group, _ in groupby(keys, lambda key: key[:3]):
            failed, retrying = (self.ids.get((*group, state), ()) for state in (FAILED, RETRYING))
            yield (failed or retrying).highest(), len(failed), len(retrying)


def count_failed(jobs: Mapping[int, Job], job: Job, sign: int) -> None:
    """Add (1) a failed job to the two indexes of its tube, or remove it (-1). `jobs` are all jobs by id."""
    tube, key = job.tube, job.key
    if key is None:
        _count_retriable(job, sign)
    elif tube.job_of(key) is None:
        count_free_key(jobs, tube, key, -1)
        tube.failed_keys.count(key, job.id, sign)
        count_free_key(jobs, tube, key, 1)
    else:
        tube.failed_keys.count(key, job.id, sign)


def count_free_key(jobs: Mapping[int, Job], tube: Tube, key: str, sign: int) -> None:
    """Note that a key becomes free (1), or is taken (-1)."""
    if (id := tube.failed_keys.newest(key)) is not None:
        _count_retriable(jobs[id], sign)


def _count_retriable(job: Job, sign: int) -> None:
    retriable = job.tube.retriable
    (retriable.add if sign > 0 else retriable.remove)(job.entry)
