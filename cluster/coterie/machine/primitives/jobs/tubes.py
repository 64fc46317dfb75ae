"""Data structures of jobs: the job, its tube, reservations, and queues.

There may be millions of delayed jobs, so they must cost little memory and no time. A queue is a sorted
list of integers, (rank << 64) + id: an integer sorts like the pair, and is half as large. A job stores
its integer, and is therefore found and removed without a search. Jobs are not tracked by the garbage
collector, whose runs would otherwise take longer with each job.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import InitVar, dataclass, field
from itertools import islice
from operator import attrgetter
from typing import ClassVar

import msgspec
from sortedcontainers import SortedList

from coterie.api.failures import LastError
from coterie.api.jobs import STATES, DeadLetter
from coterie.machine.kernel.sizes import error_bytes, text_bytes
from coterie.machine.kernel.waits import QueueEntry

READY, DELAYED, RESERVED, BURIED = range(4)

KIND = "tube"

ID_BITS = 64
ID_MASK = (1 << ID_BITS) - 1


class JobCounters(msgspec.Struct, gc=False, array_like=True, forbid_unknown_fields=True):
    """Counters of a job. Created when the first one changes.

    Attributes:
        earlier_failures: the part of `failures` before the last kick or move to a dead letter tube.
    """

    newer: ClassVar[Mapping[str, int]] = {"earlier_failures": 2}

    attempts: int = 0
    failures: int = 0
    last_error: LastError | None = None
    timeouts: int = 0
    releases: int = 0
    buries: int = 0
    kicks: int = 0
    came_from: str | None = None
    earlier_failures: int = 0

    @property
    def recent_failures(self) -> int:
        """The failures that count towards a limit."""
        return self.failures - self.earlier_failures


class Hold(msgspec.Struct, gc=False, eq=False):
    """One reservation.

    Attributes:
        job: id of the job. A reference would make a cycle.
        deadline_ms: DISARMED after the reservation has ended.
    """

    counts_as: ClassVar[str] = "reservations"

    job: int
    token: int
    session: str | None
    since_ms: int
    deadline_ms: int
    worker: str | None
    principal: str = ""

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.worker)


class Job(msgspec.Struct, gc=False, eq=False):
    """One job.

    Attributes:
        created_ms: cluster time at which the job was put.
        entry: its integer in the queue of its state.
        hold: the current reservation.
        history: None if all counters are 0.
        at_ms: wall time at which a delayed job is ready at the latest.
    """

    counts_as: ClassVar[str] = "jobs"

    id: int
    tube: Tube
    body: bytes
    is_text: bool | None
    key: str | None
    priority: int
    delay_ms: int
    ttr_ms: int
    created_ms: int
    dead_letter: DeadLetter | None
    principal: str = ""
    state: int = READY
    entry: int = 0
    hold: Hold | None = None
    history: JobCounters | None = None
    at_ms: int | None = None

    @property
    def due_ms(self) -> int | None:
        """The due time, if the job is ordered by it; see `compat.DueJob`."""
        return None

    @property
    def counters(self) -> JobCounters:
        """Return the counters, to be changed."""
        if self.history is None:
            self.history = JobCounters()
        return self.history

    @property
    def size(self) -> int:
        """Size of the body and the last error in bytes."""
        error = None if self.history is None else self.history.last_error
        if error is None:
            return len(self.body)
        return len(self.body) + len(error.type.encode()) + len(error.message.encode())

    @property
    def data_bytes(self) -> int:
        size = len(self.body)
        if self.key is not None:
            size += 100 + text_bytes(self.key)
        if self.dead_letter is not None:
            size += 100 + text_bytes(self.dead_letter.tube)
        if self.history is not None:
            size += error_bytes(self.history.last_error) + text_bytes(self.history.came_from)
        return size

    @property
    def has_live_key(self) -> bool:
        """Whether other jobs of the tube cannot have its key. A dead letter does not reserve its key."""
        return self.key is not None and (self.history is None or self.history.came_from is None)

    def mark_ready(self) -> None:
        """Set the entry for the ready queue: by priority, then by id."""
        self.state = READY
        self.entry = self.priority << 2 * ID_BITS | self.id

    def mark_delayed(self, due_ms: int) -> None:
        """Set the entry for the delayed queue: by due time, then by id."""
        self.state = DELAYED
        self.entry = due_ms << ID_BITS | self.id

    def mark_reserved(self, hold: Hold) -> None:
        """Set the entry for the reserved queue: in order of reservation."""
        self.state = RESERVED
        self.hold = hold
        self.entry = hold.token << ID_BITS | self.id

    def mark_buried(self, number: int) -> None:
        """Set the entry for the buried queue: in order of burial."""
        self.state = BURIED
        self.entry = number << ID_BITS | self.id

    @property
    def rank(self) -> int:
        """First part of the entry: priority, due time, token or burial number."""
        return self.entry >> ID_BITS


class JobQueue:
    """Jobs of one tube in one state, in order of their entries."""

    __slots__ = ("_entries", "_jobs")

    def __init__(self, jobs: dict[int, Job]) -> None:
        """Create an empty queue. `jobs` are all jobs by id."""
        self._jobs = jobs
        self._entries = SortedList()

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, job: Job) -> None:
        """Add a job by its entry."""
        self._entries.add(job.entry)

    def fill(self, entries: Iterable[int]) -> None:
        """Add many jobs at once."""
        self._entries.update(entries)

    def remove(self, job: Job) -> None:
        """Remove a job."""
        self._entries.remove(job.entry)

    def first(self) -> Job | None:
        """Return the first job, or None."""
        entries = self._entries
        return self._jobs[entries[0] & ID_MASK] if entries else None

    def oldest(self, ranks: int) -> Job | None:
        """Return the job with the smallest id, among those of the first few ranks."""
        ids: list[int] = []
        entry = next(iter(self._entries), None)
        while entry is not None and len(ids) < ranks:
            ids.append(entry & ID_MASK)
            entry = next(self._entries.irange((entry | ID_MASK) + 1), None)
        return self._jobs[min(ids)] if ids else None

    def after(self, entry: int | None, limit: int | None) -> list[Job]:
        """Return at most `limit` jobs after an entry, which need not exist. None: no limit."""
        later = self._entries.irange(entry, inclusive=(False, True))
        return [self._jobs[entry & ID_MASK] for entry in islice(later, limit)]


@dataclass(slots=True, eq=False)
class DelayTimer:
    """The timer of the first delayed job of a tube.

    Timers of the same time fire in order of job ids over all tubes. A timer can be set again for the same
    time and job while the old one is still in the heap, which then compares the two: neither is smaller.
    """

    tube: Tube
    entry: int
    deadline_ms: int

    def __lt__(self, other: DelayTimer) -> bool:
        return False


@dataclass(slots=True, eq=False)
class PauseTimer:
    """The timer of a paused tube."""

    tube: Tube
    for_ms: int
    deadline_ms: int

    def __lt__(self, other: PauseTimer) -> bool:
        return False


@dataclass(slots=True, eq=False)
class TubeQueueEntry(QueueEntry):
    """A waiting worker, in the queue of each of its tubes with the same arrival number."""

    kind: ClassVar[str] = KIND

    tubes: tuple[Tube, ...]
    limit: int
    hold_ms: int | None
    worker: str | None

    @property
    def names(self) -> tuple[str, ...]:
        """Names of its tubes."""
        return tuple(tube.name for tube in self.tubes)

    @property
    def queue_count(self) -> int:
        return len(self.tubes)

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Yield each tube with the position in its queue."""
        for tube in self.tubes:
            yield tube.name, tube.rank(self) + 1


@dataclass(slots=True, eq=False)
class Tube:
    """One tube that has jobs or waiters, or is paused or kept.

    Attributes:
        number: tubes are numbered in order of creation.
        queues: queues of jobs by state.
        ready, delayed: two of these queues.
        waiters: in order of arrival.
        keys: ids of jobs by key; None if empty.
        keepers: tokens by session that keeps the tube; None if empty.
        urgent: number of ready jobs with a priority below URGENT_BELOW.
        dead: number of jobs that were moved here as dead letters.
    """

    URGENT_BELOW: ClassVar[int] = 1024
    counts_as: ClassVar[str] = "tubes"

    name: str
    number: int
    jobs: InitVar[dict[int, Job]]
    principal: str = ""
    total: int = 0
    deletes: int = 0
    pauses: int = 0
    urgent: int = 0
    dead: int = 0
    waiters: list[TubeQueueEntry] = field(default_factory=list)
    keys: dict[str, int] | None = None
    keepers: dict[str, int] | None = None
    due: DelayTimer | None = None
    pause: PauseTimer | None = None
    queues: tuple[JobQueue, ...] = field(init=False)
    ready: JobQueue = field(init=False)
    delayed: JobQueue = field(init=False)

    def __post_init__(self, jobs: dict[int, Job]) -> None:
        self.queues = tuple(JobQueue(jobs) for _ in STATES)
        self.ready, self.delayed = self.queues[READY], self.queues[DELAYED]

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name)

    @property
    def is_available(self) -> bool:
        """Whether a job can be reserved now."""
        return self.pause is None and len(self.ready) > 0

    @property
    def is_needed(self) -> bool:
        """Whether the tube must be kept."""
        if self.waiters or self.pause is not None or self.keepers is not None:
            return True
        return any(map(len, self.queues))

    def job_of(self, key: str) -> int | None:
        """Return the id of the job with this key."""
        return None if self.keys is None else self.keys.get(key)

    def rank(self, entry: TubeQueueEntry) -> int:
        """Return the number of waiters ahead."""
        waiters = self.waiters
        # Most entries are added at the end, and removed at the start.
        if not waiters or waiters[0] is entry:
            return 0
        if waiters[-1].arrival < entry.arrival:
            return len(waiters)
        return bisect_left(waiters, entry.arrival, key=_by_arrival)

    def paused_for(self, now_ms: int) -> tuple[int, int]:
        """Return the length of the pause and its remaining time; 0 if not paused."""
        if self.pause is None:
            return 0, 0
        return self.pause.for_ms, max(0, self.pause.deadline_ms - now_ms)


_by_arrival = attrgetter("arrival")
