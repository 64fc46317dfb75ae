"""Jobs that are done or cancelled, and stay for their `keep` time.

They are in no queue, and do not keep their tube alive. If they need too much memory, or other objects need it, the
principal that has the most loses its oldest ones.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import ClassVar

import msgspec
from sortedcontainers import SortedList

from coterie.api import limits
from coterie.api.jobs import FinishedState, PartCounts
from coterie.machine.kernel.accounts import OBJECT_BYTES
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import FINISHED_JOBS_EXPIRE
from coterie.machine.kernel.primitive import Record, Table, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.jobs.tubes import ID_BITS, ID_MASK, Job, JobCounters

_TRIM = "finished jobs"
"""The kind of the clean-up that removes the oldest jobs."""

_KEY_BYTES = 160
"""Memory of a key without its characters, and of its job in `FormerKeys`."""


class FinishedJob(Record, gc=False):
    """A finished job, in memory and in snapshots.

    Attributes:
        expires_ms: cluster time at which it is removed.
        parts: the final counts of its parts.
    """

    counts_as: ClassVar[str] = "finished jobs"
    newer: ClassVar[Mapping[str, int]] = {"parts": 2}

    id: int
    tube: str
    body: bytes
    is_text: bool | None
    key: str | None
    group: str | None
    priority: int
    delay_ms: int
    ttr_ms: int
    created_ms: int
    created_at_ms: int
    due_at_ms: int
    keep_ms: int
    history: JobCounters | None
    principal: str
    state: FinishedState
    result: bytes | None
    result_is_text: bool | None
    expires_ms: int
    name: str | None = None
    parts: PartCounts | None = None

    @property
    def data_bytes(self) -> int:
        size = len(self.body) + len(self.result or b"")
        size += text_bytes(self.tube, self.key, self.group, self.name)
        if self.key is not None:
            size += _KEY_BYTES
        return size if self.history is None else size + self.history.error_bytes

    @property
    def entry(self) -> int:
        """Its position in lists, which have the newest job first."""
        return -self.id

    @property
    def memory(self) -> int:
        """All its bytes."""
        return OBJECT_BYTES[self.counts_as] + self.data_bytes


@dataclass(slots=True, eq=False)
class ExpiryTimer:
    """The timer of the finished job that expires first."""

    deadline_ms: int

    def __lt__(self, other: ExpiryTimer) -> bool:
        return False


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


class FinishedJobs:
    """All finished jobs that are kept.

    Attributes:
        by_id: the jobs, in the order in which they have finished.
        keys: the keys that they had.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.by_id: dict[int, FinishedJob] = {}
        self.keys = FormerKeys()
        # By principal: the ids of its jobs, oldest first, and their memory.
        self._ids: dict[str, OrderedDict[int, None]] = {}
        self._bytes_of: dict[str, int] = {}
        self._by_size: SortedList[tuple[int, str]] = SortedList()
        # Time of expiry and id in one integer.
        self._expiries: SortedList[int] = SortedList()
        # Tube, state and entry.
        self._listed: SortedList[tuple[str, str, int]] = SortedList()
        self._timer: ExpiryTimer | None = None
        core.settlers[_TRIM] = self.trim
        self.table = Table("finished jobs", FinishedJob, self._dump, self._load)

    @property
    def memory(self) -> int:
        """The bytes of all these jobs."""
        return self._core.accounts.by_kind[FinishedJob.counts_as]

    def keep(
        self,
        job: Job,
        state: FinishedState,
        result: bytes | None = None,
        is_text: bool | None = None,
    ) -> None:
        """Keep a job that was removed from its tube."""
        core = self._core
        finished = FinishedJob(
            job.id,
            job.tube.name,
            job.body,
            job.is_text,
            job.key,
            job.group,
            job.priority,
            job.delay_ms,
            job.ttr_ms,
            job.created_ms,
            job.created_at_ms,
            job.due_at_ms,
            job.keep_ms,
            job.history,
            job.principal,
            state,
            result,
            is_text,
            core.now_ms + job.keep_ms,
            job.name,
        )
        self._add(finished)
        self.trim(job.principal)

    def after(self, tube: str, state: str, entry: int | None) -> Iterator[FinishedJob]:
        """Yield the jobs of a tube in a state, after an entry, which need not exist."""
        start = (tube, state) if entry is None else (tube, state, entry)
        found = self._listed.irange(start, (tube, state, 0), (False, False))
        return (self.by_id[-entry] for _, _, entry in found)

    def count(self, tube: str, state: str) -> int:
        """Return the number of jobs of a tube in a state."""
        return int(self._listed.bisect((tube, state, 0)) - self._listed.bisect((tube, state)))

    def purge(self, id: int) -> None:
        """Remove a job before its time."""
        self._remove(id)
        self._arm()

    def make_room(self) -> bool:
        """Remove a job if other objects have taken its room. Return whether they have."""
        if not self.by_id or self.memory <= self._core.accounts.room_for_finished_jobs():
            return False
        self._drop_oldest(self._by_size[-1][1])
        self._arm()
        return True

    def _drop_oldest(self, principal: str) -> None:
        job, now_ms = self.by_id[next(iter(self._ids[principal]))], self._core.now_ms
        self._core.tallies.dropped_early = now_ms, now_ms - (job.expires_ms - job.keep_ms)
        self._remove(job.id)

    def trim(self, principal: str) -> None:
        """Remove jobs while those of this principal, or all together, need too much memory."""
        core = self._core
        most = core.accounts.room_for_finished_jobs()
        own_most = most
        if ceiling := core.accounts.ceilings.of(principal):
            others = core.accounts.of(principal).total - self._bytes_of.get(principal, 0)
            # Even beside a full backlog, results must stay long enough to be read.
            own_most = max(ceiling[0] - others, ceiling[0] // limits.CEILING_INFORMATION_DIVISOR)
        while True:
            has_too_many = self._bytes_of.get(principal, 0) > own_most
            if not (has_too_many or self.memory > most) or core.interrupts(_TRIM, principal):
                break
            self._drop_oldest(principal if has_too_many else self._by_size[-1][1])
        self._arm()

    def expire(self, timer: ExpiryTimer) -> None:
        """Remove the first job whose time is over."""
        self._remove(self._expiries[0] & ID_MASK)
        self._arm()

    def _arm(self) -> None:
        core, timer = self._core, self._timer
        at_ms = self._expiries[0] >> ID_BITS if self._expiries else None
        if timer is not None:
            if timer.deadline_ms == at_ms:
                return
            core.delays.disarm(timer)
        self._timer = timer = None if at_ms is None else ExpiryTimer(at_ms)
        if timer is not None:
            core.delays.arm(FINISHED_JOBS_EXPIRE, 0, timer)

    def _add(self, job: FinishedJob) -> None:
        self.by_id[job.id] = job
        self._ids.setdefault(job.principal, OrderedDict())[job.id] = None
        self._expiries.add(job.expires_ms << ID_BITS | job.id)
        self._listed.add((job.tube, job.state, job.entry))
        self._weigh(job, 1)

    def _remove(self, id: int) -> None:
        job = self.by_id.pop(id)
        del self._ids[job.principal][id]
        self._expiries.remove(job.expires_ms << ID_BITS | id)
        self._listed.remove((job.tube, job.state, job.entry))
        self._weigh(job, -1)

    def _weigh(self, job: FinishedJob, sign: int) -> None:
        principal, change = job.principal, sign * job.memory
        self._core.accounts.add(job, sign)
        self._core.budget.spend(ACTION)
        self.keys.count(job.tube, job.key, job.id, sign)
        before = self._bytes_of.pop(principal, 0)
        self._by_size.discard((before, principal))
        if after := before + change:
            self._bytes_of[principal] = after
            self._by_size.add((after, principal))
        else:
            del self._ids[principal]

    def _dump(self) -> WeightedRows:
        for job in self.by_id.values():
            yield weight_of(job.data_bytes), msgspec.to_builtins(job, builtin_types=(bytes,))

    def _load(self, records: Iterable[FinishedJob], _: Restoring) -> None:
        for job in records:
            self._add(job)
        self._arm()
