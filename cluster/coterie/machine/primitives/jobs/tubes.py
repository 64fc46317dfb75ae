"""Data structures of jobs: the job, its tube, reservations, queues, and groups.

There may be millions of delayed jobs, so they must cost little memory and no time. A queue is a sorted
list of integers, (rank << 64) + id: an integer sorts like the pair, and is half as large. A job stores
its integer, and is therefore found and removed without a search. Jobs are not tracked by the garbage
collector, whose runs would otherwise take longer with each job.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import InitVar, dataclass, field
from itertools import islice
from operator import attrgetter
from typing import ClassVar

import msgspec
from sortedcontainers import SortedList

from coterie.api.failures import LastError
from coterie.api.jobs import STATES, DeadLetter, PutJob, Rate, Retry, ScheduledBy
from coterie.machine.kernel.budget import Budget
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.sizes import error_bytes, text_bytes
from coterie.machine.kernel.waits import QueueEntry

READY, DELAYED, RESERVED, BURIED = range(4)

KIND = "tube"

GROUPS_BYTES = 2_500
"""Memory of the indexes that a tube has while any of its jobs has a group."""

RATE_BYTES = 4_500
"""Memory of the recent reservations of a tube with a rate."""

ID_BITS = 64
ID_MASK = (1 << ID_BITS) - 1

GROUPED = 1 << 3 * ID_BITS
"""Added to the entry of a ready job that has a group, so that the first job without one needs no search."""


class JobCounters(msgspec.Struct, gc=False, array_like=True, forbid_unknown_fields=True):
    """Counters of a job. Created when the first one changes.

    Attributes:
        earlier_failures: the part of `failures` before the last kick or move to a dead letter tube.
        traceback: the traceback of the last error.
        dead_after: the limit of the rule that has moved the job, which applies again after a retry; 0 without one.
        ready_ms: cluster time at which the job last became ready; 0 if unknown.
        started_ms: wall time of the last reservation; 0 without one.
        deaths: the last failures in a row that were a timeout or an expired session.
        deferred_for: it is a suspect that is delayed, and blocks the worker with this key; see `workers.py`.
        has_waited: no worker became idle during that delay, so its next attempt need not be alone.
        waits_for_run: it was retried by hand, and is delayed until its schedule has no other run.
    """

    attempts: int = 0
    failures: int = 0
    last_error: LastError | None = None
    timeouts: int = 0
    releases: int = 0
    buries: int = 0
    kicks: int = 0
    came_from: str | None = None
    earlier_failures: int = 0
    traceback: str | None = None
    dead_after: int = 0
    ready_ms: int = 0
    started_ms: int = 0
    deaths: int = 0
    deferred_for: str | None = None
    waits_for_run: bool = False
    has_waited: bool = False

    @property
    def recent_failures(self) -> int:
        """The failures that count towards a limit."""
        return self.failures - self.earlier_failures

    @property
    def data_bytes(self) -> int:
        return error_bytes(self.last_error) + text_bytes(self.came_from, self.traceback)


class Hold(msgspec.Struct, gc=False, eq=False):
    """One reservation.

    Attributes:
        job: id of the job. A reference would make a cycle.
        deadline_ms: DISARMED after the reservation has ended.
        is_front: see `ReserveJobs`.
        is_suspect, is_shared: the job is a suspect; its worker has had another job at the same time.
    """

    counts_as: ClassVar[str] = "reservations"

    job: int
    token: int
    session: str | None
    since_ms: int
    deadline_ms: int
    worker: str | None
    principal: str = ""
    is_front: bool = False
    is_suspect: bool = False
    is_shared: bool = False

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.worker)


class Taker(msgspec.Struct, gc=False):
    """The worker that reserves jobs. Most attributes are those of `ReserveJobs`."""

    principal: str
    session: Session | None
    is_front: bool
    hold_ms: int | None = None
    name: str | None = None


def content_bytes(job: Job | PutJob) -> int:
    """Return the memory of the values that a job gets from its put."""
    size = len(job.body)
    if job.key is not None:
        size += 100 + text_bytes(job.key)
    if job.dead_letter is not None:
        size += 100 + text_bytes(job.dead_letter.tube)
    if job.group is not None:
        # As if it were the only job of its group.
        size += 600 + text_bytes(job.group)
    if job.name is not None:
        size += 60 + text_bytes(job.name)
    if job.retry is not None:
        size += 150
    return size


class Job(msgspec.Struct, gc=False, eq=False):
    """One job.

    Attributes:
        created_ms: cluster time at which the job was put.
        entry: its integer in the queue of its state.
        hold: the current reservation.
        history: None if all counters are 0.
        at_ms: wall time at which a delayed job is ready at the latest.
        keep_ms: how long it stays after it is done or cancelled.
        schedule: the task that has put it.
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
    group: str | None = None
    keep_ms: int = 0
    name: str | None = None
    retry: Retry | None = None
    schedule: ScheduledBy | None = None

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
        past = self.history
        if past is None or (error := past.last_error) is None:
            return len(self.body)
        return len(self.body) + len(f"{error.type}{error.message}{past.traceback or ''}".encode())

    @property
    def data_bytes(self) -> int:
        size = content_bytes(self)
        if self.schedule is not None:
            size += 700 + text_bytes(self.schedule.pool, self.schedule.task)
        return size if self.history is None else size + self.history.data_bytes

    @property
    def has_live_key(self) -> bool:
        """Whether other jobs of the tube cannot have its key. A dead letter does not reserve its key."""
        return self.key is not None and not self.is_dead

    @property
    def is_out_of_turn(self) -> bool:
        """Whether it is a run that was given up, and must not block the other runs of its schedule."""
        return self.schedule is not None and (self.state == BURIED or self.counters.waits_for_run)

    @property
    def is_dead(self) -> bool:
        """Whether it was moved to its dead letter tube."""
        return self.history is not None and self.history.came_from is not None

    @property
    def ready_ms(self) -> int:
        """The cluster time at which a ready job became ready."""
        return (self.history and self.history.ready_ms) or self.created_ms + self.delay_ms

    def mark_ready(self) -> None:
        """Set the entry for the ready queue: by priority, then by id."""
        self.state = READY
        self.entry = self.priority << 2 * ID_BITS | self.id
        if self.group is not None:
            self.entry += GROUPED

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

    def firsts(self) -> Iterator[Job]:
        """Yield the first job until the queue is empty. The caller removes each."""
        return iter(self.first, None)

    def ready_since_ms(self, examined: int) -> int | None:
        """Return the earliest time at which a job became ready, among the first few that matter."""
        times: list[int] = []
        entry = next(iter(self._entries), None)
        while entry is not None and len(times) < examined:
            job = self._jobs[entry & ID_MASK]
            times.append(job.ready_ms)
            # The other jobs of its rank were put later, so they cannot have been ready before it was put.
            last = entry | ID_MASK if job.ready_ms == job.created_ms else entry
            entry = next(self._entries.irange(last + 1), None)
        return min(times, default=None)

    def after(self, entry: int | None, limit: int | None) -> list[Job]:
        """Return at most `limit` jobs after an entry, which need not exist. None: no limit."""
        later = self._entries.irange(entry, inclusive=(False, True))
        return [self._jobs[entry & ID_MASK] for entry in islice(later, limit)]


class Group(msgspec.Struct, gc=False):
    """The jobs of a tube that name the same group.

    Attributes:
        turn: token of its last reservation, or of its creation. The group with the smallest one is next.
        size, reserved: numbers of its jobs.
        offers: its entries in `Groups`, each with its key.
    """

    turn: int
    size: int = 0
    reserved: int = 0
    offers: tuple[tuple[int, int], ...] = ()


class Groups:
    """The groups of one tube, and the job that each of them offers next.

    A group offers its first ready job. With a limit of 1, a job that has been reserved before comes first
    instead, and the group offers nothing while that job is delayed or buried; but see
    `Job.is_out_of_turn`. Offers exist for all limits at once, so a new limit changes
    nothing here.

    Attributes:
        by_name: the groups that have jobs.
    """

    __slots__ = ("_jobs", "_offers", "_ready", "_reserved", "_started", "by_name")

    def __init__(self, jobs: dict[int, Job]) -> None:
        """Create an empty table. `jobs` are all jobs by id."""
        self._jobs = jobs
        self.by_name: dict[str, Group] = {}
        # (group, entry) of ready jobs; (group, id) of jobs that have been reserved, but are not now.
        self._ready: SortedList[tuple[str, int]] = SortedList()
        self._started: SortedList[tuple[str, int]] = SortedList()
        # (group, id) of reserved jobs.
        self._reserved: SortedList[tuple[str, int]] = SortedList()
        # Priority, turn and id in one integer. Key 1 has the offers for a limit of 1; each other key has
        # those for this limit and all larger ones.
        self._offers: dict[int, SortedList[int]] = {}

    def first(self, limit: int | None, budget: Budget | None) -> tuple[int, Job] | None:
        """Return the first job that a limit allows, after the turn of its group."""
        if budget is not None:
            budget.spend(1 + len(self._offers) // 2)
        if limit == 1:
            offer = self._offers[1][0] if 1 in self._offers else None
        else:
            allowed = (one[0] for key, one in self._offers.items() if 1 < key <= (limit or key))
            offer = min(allowed, default=None)
        return None if offer is None else (offer >> ID_BITS & ID_MASK, self._jobs[offer & ID_MASK])

    def count(self, name: str, job: Job, by: int) -> None:
        """Note that a job enters (1) or leaves (-1) the queue of its state."""
        group = self.by_name[name]
        change = SortedList.add if by > 0 else SortedList.remove
        if job.state == READY:
            change(self._ready, (name, job.entry))
        if job.state == RESERVED:
            group.reserved += by
            change(self._reserved, (name, job.id))
        elif job.history and job.history.attempts and not job.is_out_of_turn:
            change(self._started, (name, job.id))
        for key, offer in group.offers:
            self._offers[key].remove(offer)
            if not self._offers[key]:
                del self._offers[key]
        group.offers = tuple(
            (key, (next_job.priority << ID_BITS | group.turn) << ID_BITS | next_job.id)
            for key, next_job in self._next_jobs(name, group)
        )
        for key, offer in group.offers:
            if key not in self._offers:
                self._offers[key] = SortedList()
            self._offers[key].add(offer)

    def allows(self, job: Job, limit: int) -> bool:
        """Return whether a limit allows the next attempt of a job that has had one."""
        assert job.group is not None
        is_next = limit > 1 or self._first_of(self._started, job.group) is job
        return is_next and self.by_name[job.group].reserved < limit

    def blocker_of(self, job: Job, limit: int) -> Job | None:
        """Return a job that keeps the group of a ready job from starting one; None if there is none."""
        assert job.group is not None
        if self.by_name[job.group].reserved >= limit:
            return self._first_of(self._reserved, job.group)
        head = self._first_of(self._started, job.group) if limit == 1 else None
        return None if head is None or head.state == READY else head

    def _next_jobs(self, name: str, group: Group) -> Iterator[tuple[int, Job]]:
        if (ready := self._first_of(self._ready, name)) is None:
            return
        yield max(2, group.reserved + 1), ready
        if not group.reserved:
            head = self._first_of(self._started, name) or ready
            if head.state == READY:
                yield 1, head

    def _first_of(self, jobs: SortedList[tuple[str, int]], name: str) -> Job | None:
        group, entry = next(jobs.irange((name,)), (None, 0))
        return self._jobs[entry & ID_MASK] if group == name else None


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
class RateTimer:
    """The timer of a tube that has used up its rate."""

    tube: Tube
    deadline_ms: int

    def __lt__(self, other: RateTimer) -> bool:
        return False


@dataclass(slots=True, eq=False)
class TubeQueueEntry(QueueEntry):
    """A waiting worker, in the queue of each of its tubes with the same arrival number."""

    kind: ClassVar[str] = KIND
    has_payload: ClassVar[bool] = True

    tubes: tuple[Tube, ...]
    limit: int
    hold_ms: int | None
    worker: str | None
    is_front: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """Names of its tubes."""
        return tuple(tube.name for tube in self.tubes)

    @property
    def principal(self) -> str:
        """That of its request."""
        return next(iter(self.parked.values())).principal

    @property
    def queue_count(self) -> int:
        return len(self.tubes)

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Yield each tube with the position in its queue."""
        for tube in self.tubes:
            yield tube.name, tube.rank(self) + 1


@dataclass(slots=True, eq=False)
class Tube:
    """One tube that has jobs, waiters or settings, or is paused or kept.

    Attributes:
        number: tubes are numbered in order of creation.
        queues: queues of jobs by state.
        ready, delayed: two of these queues.
        waiters: the waiting workers, in order of arrival.
        keys: ids of jobs by key; None if empty.
        keepers: tokens by session that keeps the tube; None if empty.
        urgent: number of ready jobs with a priority below URGENT_BELOW.
        dead: number of jobs that were moved here as dead letters.
        group_limit, rate, keep_ms, retry: its settings.
        groups: None if no job has a group.
        turn: the turn of the jobs without a group, which take turns with the groups; see `Group`.
        served: token of its last reservation, or the last token before its creation. Among the tubes of
            a worker, the one with the smallest is next.
        starts: recent reservations; see `rates.py`.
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
    group_limit: int | None = None
    rate: Rate | None = None
    keep_ms: int = 0
    groups: Groups | None = None
    turn: int = 0
    starts: tuple[tuple[int, int], ...] = ()
    throttle: RateTimer | None = None
    retry: Retry | None = None
    served: int = 0
    queues: tuple[JobQueue, ...] = field(init=False)
    ready: JobQueue = field(init=False)
    delayed: JobQueue = field(init=False)

    def __post_init__(self, jobs: dict[int, Job]) -> None:
        self.queues = tuple(JobQueue(jobs) for _ in STATES)
        self.ready, self.delayed = self.queues[READY], self.queues[DELAYED]

    @property
    def data_bytes(self) -> int:
        size = text_bytes(self.name)
        if self.groups is not None:
            size += GROUPS_BYTES
        return size if self.rate is None else size + RATE_BYTES

    @property
    def is_available(self) -> bool:
        """Whether a job can be reserved now."""
        return self.next_job() is not None

    def allows(self, job: Job) -> bool:
        """Return whether the pause, the rate and the group limit allow the next attempt of a job."""
        if self.pause is not None or self.throttle is not None:
            return False
        groups, limit = self.groups, self.group_limit
        return job.group is None or groups is None or not limit or groups.allows(job, limit)

    def next_job(self, budget: Budget | None = None) -> tuple[int, Job] | None:
        """Return the job that can be reserved now, after its entry without `GROUPED`."""
        job = self.ready.first()
        if job is None or self.pause is not None or self.throttle is not None:
            return None
        if (
            self.groups is not None
            and (offer := self.groups.first(self.group_limit, budget)) is not None
        ):
            turn, offered = offer
            if job.group is not None or (offered.priority, turn) < (job.priority, self.turn):
                return offered.entry - GROUPED, offered
        return (job.entry, job) if job.group is None else None

    @property
    def is_needed(self) -> bool:
        """Whether the tube must be kept."""
        if self.waiters or self.pause is not None or self.keepers is not None:
            return True
        settings = self.group_limit, self.rate, self.keep_ms, self.retry
        return any(map(len, self.queues)) or any(settings)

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

    def ready_for_ms(self, now_ms: int) -> int | None:
        """Return the longest time for which a job has been ready; None without one."""
        since_ms = self.ready.ready_since_ms(examined=16)
        return None if since_ms is None else max(0, now_ms - since_ms)

    def paused_for(self, now_ms: int) -> tuple[int, int]:
        """Return the length of the pause and its remaining time; 0 if not paused."""
        if self.pause is None:
            return 0, 0
        return self.pause.for_ms, max(0, self.pause.deadline_ms - now_ms)


_by_arrival = attrgetter("arrival")
