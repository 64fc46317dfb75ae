"""Planted bugs in single primitives: locks, semaphores, tickets, fifos, rooms, jobs, schedules, tasks,
batches.

The workload of the primitive must find them.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from copy import copy
from typing import Any, Final

from msgspec.structs import replace

from coterie.api.batch import Batch
from coterie.api.fifos import WAITING
from coterie.api.jobs import Cancelled, PutJob, Rate
from coterie.api.rooms import JoinRoom
from coterie.machine import batch
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.primitives.fifos.fifos import Fifos
from coterie.machine.primitives.jobs import flows
from coterie.machine.primitives.jobs.finished import FinishedJobs
from coterie.machine.primitives.jobs.flows import Flow
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.jobs.parts import Parts
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import Groups, Job, Reservation, Tube
from coterie.machine.primitives.locks import locks as locks_module
from coterie.machine.primitives.locks import records as book_module
from coterie.machine.primitives.locks.locks import Locks
from coterie.machine.primitives.locks.records import Lock, LockTable
from coterie.machine.primitives.rooms.gate import Gate
from coterie.machine.primitives.rooms.room import Room, WindowStep, WindowTimer
from coterie.machine.primitives.rooms.rooms import Rooms
from coterie.machine.primitives.schedules.due_times import DueTimes
from coterie.machine.primitives.schedules.records import DueTime
from coterie.machine.primitives.semaphores import Semaphore, Semaphores
from coterie.machine.primitives.tasks import tasks as tasks_module
from coterie.machine.primitives.tasks.pools import PoolWorker, Task, TaskPool
from coterie.machine.primitives.tasks.stopping import PendingStops
from coterie.machine.primitives.tasks.tasks import Tasks
from coterie.machine.primitives.tickets.resources import ClaimQueueEntry, Resource, Ticket
from coterie.machine.primitives.tickets.tickets import Tickets
from coterie.node import schedules
from jepsen.zoo.bug import Plant, Real, Simulated, edited, replaced, together

Off = AbstractContextManager[Any]


# Locks.


def _every_request_fits() -> Off:
    """A lock without waiters is granted to every request, even if it is held."""
    return replaced(locks_module, is_compatible=lambda lock, shared: True)


def _release_unchecked() -> Off:
    """A release ends the grant of the current holder, whatever its token (etcd#22082)."""
    release = Locks.release

    def late(self: Locks, command: Any, request: Any) -> Any:
        lock = self._by_name.get(command.name)
        if lock is not None and len(lock.holders) == 1:
            (grant,) = lock.holders.values()
            command = type(command)(grant.session, command.name, grant.token)
        return release(self, command, request)

    return replaced(Locks, release=late)


def _several_overtaken() -> Off:
    """A free lock is granted to any request, although others wait for it and for further locks."""

    def is_open(lock: Lock, shared: bool, priority: int, arrival: int) -> bool:
        ahead = lock.queue[: book_module.rank_of(lock, priority, arrival)]
        return all(one.is_several for *_, one in ahead) and book_module.is_compatible(lock, shared)

    return replaced(locks_module, is_open=is_open)


def _priority_inverted() -> Off:
    """The waiter with the lowest priority is served first."""
    return edited(Locks, "_wait", ("=command.priority", "=-command.priority"))


def _held_is_no_obstacle() -> Off:
    """Several locks are granted to the first request in all queues, even if they are held."""
    return edited(
        Locks,
        "is_grantable",
        ("is_compatible(lock, shared)", "(entry.is_several or not lock.holders)"),
    )


def _last_left_out() -> Off:
    """The last of several locks is not granted."""
    return edited(Locks, "_grant_several", ("shared in locks", "shared in [*locks][:-1] or locks"))


def _dead_keep_a_lock() -> Off:
    """A session that ends keeps one of its locks."""
    take = LockTable.take

    def forgetful(self: LockTable, name: str, *grant: Any) -> None:
        if name != "sim-west":
            take(self, name, *grant)

    return replaced(LockTable, take=forgetful)


def _not_looked_at_beforehand() -> Off:
    """An atomic batch is executed like any other."""
    return replaced(batch.Batches, _refused=lambda self, command: None)


def _only_first_looked_at() -> Off:
    """Only the first command of an atomic batch is checked in advance."""
    refused = batch.Batches._refused

    def hasty(self: batch.Batches, command: Batch) -> Any:
        return refused(self, Batch(command.commands[:1], atomic=True))

    return replaced(batch.Batches, _refused=hasty)


# Semaphores and tickets.


def _one_unit_more() -> Off:
    """There is one unit more than the limit."""
    return replaced(Semaphore, fits=lambda self, units: self.held + units <= self.limit + 1)


def _queue_barged() -> Off:
    """A small request overtakes waiting ones."""
    return edited(Semaphores, "_refuse_acquire", ("if rank == 0 and semaphore", "if semaphore"))


def _units_outlive() -> Off:
    """The units of a session are not released when it ends."""
    return replaced(Semaphores, free=lambda self, session, owned_key, token: None)


def _claimed_twice() -> Off:
    """A claimed ticket is granted again."""
    find = Tickets._find

    def generous(self: Tickets, entry: ClaimQueueEntry) -> Any:
        found = find(self, entry)
        resource = self.resources.get(entry.name)
        if found is None and resource is not None and not resource.is_lock:
            for ticket in filter(entry.accepts, resource.tickets.values()):
                if ticket.claim is not None:
                    self.resources.unclaim(resource, ticket)
                    return [ticket]
        return found

    return replaced(Tickets, _find=generous)


def _free_not_handed_on() -> Off:
    """A ticket that becomes free is not granted to a waiting request."""
    return replaced(Tickets, settle=lambda self, name: None)


def _last_served_first() -> Off:
    """The last request that waits for a ticket is served first."""
    return replaced(Resource, first_for=lambda self, ticket: (self.queue or [None])[-1])


# Fifos and rooms.


def _turn_skipped() -> Off:
    """The second ticket gets its turn before the first."""
    settle = Fifos.settle

    def hasty(self: Fifos, name: str) -> None:
        fifo = self._by_name.get(name)
        if fifo is not None and fifo.queue is not None and len(fifo.queue) > 1:
            first, second = fifo.queue[0], fifo.queue[1]
            if first.state == second.state == WAITING and second.entry is not None:
                entry = fifo.remove_wait(second)
                assert entry is not None
                self._core.grant(entry, self._accept(second, 1))
                return
        settle(self, name)

    return replaced(Fifos, settle=hasty)


def _turns_overlap() -> Off:
    """The next turn starts before the previous one is over."""
    settle = Fifos.settle

    def hasty(self: Fifos, name: str) -> None:
        settle(self, name)
        fifo = self._by_name.get(name)
        if fifo is not None and fifo.queue is not None and len(fifo.queue) > 1:
            second = fifo.queue[1]
            if second.state == WAITING and second.entry is not None:
                entry = fifo.remove_wait(second)
                assert entry is not None
                self._core.grant(entry, self._accept(second, 1))

    return replaced(Fifos, settle=hasty)


def _place_twice() -> Off:
    """Every fifth place of a room is assigned twice."""
    join = Rooms.join

    def generous(self: Rooms, command: JoinRoom, request: Any) -> Any:
        room = self._by_name.get(command.room)
        if room is not None and room.joined % 5 == 4 and room.timer is not None:
            room.joined -= 1
        return join(self, command, request)

    return replaced(Rooms, join=generous)


def _slides_twice() -> Off:
    """The window moves by two steps at once."""
    slide = Rooms._slide

    def twice(self: Rooms, clock: WindowTimer) -> None:
        room = clock.room
        room.steps.append(WindowStep(room.window_end + room.window_size, self._core.now_ms))
        slide(self, clock)

    return replaced(Rooms, _slide=twice)


def _confirmed_twice() -> Off:
    """A replayed cookie counts as another visitor."""
    return replaced(Gate, awaits=lambda gate, rank: gate.base < rank <= gate.invited_to)


def _gate_without_rate() -> Off:
    """Admissions between two steps are not counted."""
    return edited(Gate, "admit", ("self.free -= ready.bit_count()", "pass"))


def _pause_ignored() -> Off:
    """A paused room admits visitors."""
    return replaced(Room, is_closed=property(lambda room: room.opening is not None))


# Jobs.


def _any_job_token() -> Off:
    """A late worker can still change a job, as with old clients of beanstalkd."""
    strict = Jobs._check_token

    def lax(self: Jobs, command: Any) -> Any:
        refusal = strict(self, command)
        job = self.store.jobs.get(command.job)
        return refusal if job is None or job.reservation is None else None

    return replaced(Jobs, _check_token=lax)


def _step_early() -> Off:
    """A step ends while one of its parts is still in progress, unless it is the last step."""

    def is_busy(flow: Flow) -> bool:
        return flow.failed + bool(flow.batches and not flow.failed) < flow.parts.size

    return replaced(Flow, is_busy=property(is_busy))


def _part_started_twice() -> Off:
    """The last part of each request becomes two jobs."""
    start = Parts._start_part

    def twice(self: Parts, flow: Flow, batch: flows.Batch) -> None:
        if batch.started == len(batch.jobs) - 1:
            start(self, flow, replace(batch, jobs=batch.jobs * 2))
        start(self, flow, batch)

    return replaced(Parts, _start_part=twice)


def _reserved_cancelled() -> Off:
    """A reserved job can be cancelled, although its worker has it."""
    cancel = Jobs._cancel

    def ruthless(self: Jobs, job_id: int | None, running: bool) -> Cancelled:
        job = None if job_id is None else self.store.jobs.get(job_id)
        if job is None or job.reservation is None:
            return cancel(self, job_id, running)
        self.store.remove((job,), "cancelled")
        return Cancelled(job.id, True, "gone", None)

    return replaced(Jobs, _cancel=ruthless)


def _cancel_request_lost() -> Off:
    """A job whose worker was asked to stop runs again if that worker dies."""
    return edited(JobStore, "_on_ttr", ("self.cancel_if_requested(job)", "False"))


def _delays_cut() -> Off:
    """A delayed job is available after nine tenths of its delay."""
    make_ready = JobStore.make_ready

    def hasty(self: JobStore, job: Job, delay_ms: int = 0, *others: Any) -> None:
        make_ready(self, job, delay_ms - delay_ms // 10, *others)

    return replaced(JobStore, make_ready=hasty)


def _delays_ignored() -> Off:
    """A delayed job is available immediately."""
    make_ready = JobStore.make_ready

    def hasty(self: JobStore, job: Job, delay_ms: int = 0, *others: Any) -> None:
        make_ready(self, job)

    return replaced(JobStore, make_ready=hasty)


def _reservations_cut() -> Off:
    """A reservation ends after half of the TTR."""
    arm_reservation = JobStore.arm_reservation

    def hasty(self: JobStore, *reservations: Reservation) -> None:
        for each in reservations:
            each.deadline_ms -= (each.deadline_ms - each.since_ms) // 2
        arm_reservation(self, *reservations)

    return replaced(JobStore, arm_reservation=hasty)


def _failed_dropped() -> Off:
    """A job that has failed too often is deleted."""
    give_up = JobStore.give_up

    def careless(self: JobStore, job: Job, reservation: Reservation | None) -> None:
        give_up(self, job, reservation)
        self.dequeue(job)
        del self.jobs.objects[job.id]

    return replaced(JobStore, give_up=careless)


def _timed_out_dropped() -> Off:
    """A job whose reservation timed out is deleted."""
    on_ttr = JobStore._on_ttr

    def careless(self: JobStore, reservation: Reservation) -> None:
        job = self.jobs[reservation.job]
        on_ttr(self, reservation)
        if job.id in self.jobs and job.reservation is None:
            self.remove((job,), "deleted")

    timers = JobStore.__init__

    def init(self: JobStore, core: Core) -> None:
        timers(self, core)
        kind = next(kind for kind, does in self.timers.items() if does == self._on_ttr)
        self.timers = {**self.timers, kind: lambda hold: careless(self, hold)}

    return replaced(JobStore, __init__=init)


def _keys_of_jobs_ignored() -> Off:
    """A job is stored without its key, so a second put with that key makes a second job."""
    add = JobStore.add

    def careless(self: JobStore, job: Job) -> None:
        job.key = None
        add(self, job)

    return replaced(JobStore, add=careless)


def _group_limit_exceeded() -> Off:
    """A group can have one more reserved job than its limit."""
    first = Groups.first

    def generous(self: Groups, tube: Tube, *others: Any) -> Any:
        tube = copy(tube)
        limit = tube.settings.group_limit
        tube.settings = replace(tube.settings, group_limit=limit and limit + 1)
        return first(self, tube, *others)

    return replaced(Groups, first=generous)


def _retries_overtaken() -> Off:
    """A group that runs in order continues while a job waits for its retry."""
    first_of = Groups._first_of

    def careless(self: Groups, jobs: Any, name: str, *start: int) -> Job | None:
        return None if jobs is self._started else first_of(self, jobs, name, *start)

    return replaced(Groups, _first_of=careless)


def _rate_exceeded() -> Off:
    """A tube allows one more reservation than its rate."""
    configure = JobStore.configure

    def generous(self: JobStore, tube: Tube, settings: Any) -> None:
        rate = settings.rate and Rate(settings.rate.limit + 1, settings.rate.per_ms)
        configure(self, tube, replace(settings, rate=rate))

    return replaced(JobStore, configure=generous)


def _reserved_job_replaced() -> Off:
    """A put with `replace` cancels a job that a worker has reserved."""

    def careless(self: Jobs, command: PutJob) -> None:
        if (job := self.store.by_key(command.tube, command.key)) is not None:
            self.store.cancel(job)

    return replaced(Jobs, _free_key=careless)


def _results_dropped() -> Off:
    """A finished job is kept without its result."""
    keep = FinishedJobs.keep
    return replaced(FinishedJobs, keep=lambda self, job, state, *_: keep(self, job, state))


def _retried_jobs_dropped() -> Off:
    """A job that is retried is deleted."""
    retry = JobStore.retry

    def careless(self: JobStore, job: Job) -> None:
        retry(self, job)
        self.remove((job,), "deleted")

    return replaced(JobStore, retry=careless)


def _retry_ignores_keys() -> Off:
    """A failed job is retried although another job has its key."""
    return replaced(Job, key_holder=None)


def _two_jobs_per_due_time() -> Off:
    """A due time of a schedule puts its job twice."""
    put_for = Jobs.put_for
    return replaced(Jobs, put_for=lambda *arguments: put_for(*arguments) and put_for(*arguments))


def _dead_keep_jobs() -> Off:
    """The reservations of a session that ended remain until they time out."""
    return replaced(Jobs, free=lambda self, session, owned_key, token: None)


# Tasks.


def _any_task_token() -> Off:
    """A task can be finished without its token."""
    find = tasks_module._find

    def lax(pool: TaskPool, id: str, session: str | None, token: int | None) -> Any:
        return find(pool, id, None, None)

    return replaced(tasks_module, _find=lax)


def _unfair() -> Off:
    """The first worker gets all tasks."""

    def all_there_is(pool: TaskPool, worker: PoolWorker, room: int) -> list[Task]:
        return [pool.by_number[number] for number in pool.free][:room]

    return replaced(TaskPool, next_for=all_there_is)


def _shares_wrong() -> Off:
    """A share is three times too large."""
    # The property itself, which has no type.
    share: Any = vars(TaskPool)["share"].fget
    return replaced(TaskPool, share=property(lambda pool: 3 * share(pool) + 1))


def _dead_keep_tasks() -> Off:
    """When a session ends, only its place as a worker is released."""
    free = Tasks.free

    def forgetful(self: Tasks, session: Session, owned_key: Owned, token: int) -> None:
        if not owned_key[2]:
            free(self, session, owned_key, token)

    return replaced(Tasks, free=forgetful)


def _not_held_back() -> Off:
    """A task that is removed and put again is available before its last worker has stopped."""
    return replaced(PendingStops, has=lambda *_: False)


def _new_data_finished() -> Off:
    """A change of a task's data during its run is ignored."""
    return replaced(Task, is_renewed=property(lambda _: False, lambda *_: None))


# Schedules.


def _due_times_wait_for_the_wrong_time() -> Off:
    """Due times computed by a clock that was far ahead are kept when it is corrected."""
    return replaced(DueTimes, is_ahead_of=lambda *_: False)


def _due_times_left_out() -> Off:
    """The leader skips a due time without counting it."""
    following = schedules.following

    def hasty(*asked: Any) -> schedules.NextDueTime:
        found = following(*asked)
        every_ms = asked[0].every_ms
        return (
            found
            if found.due_at_ms is None
            else found._replace(due_at_ms=found.due_at_ms + every_ms)
        )

    return replaced(schedules, following=hasty)


def _late_due_times_run() -> Off:
    """The catch-up window is ignored."""
    due = DueTimes.due

    def eager(self: DueTimes, due_time: DueTime) -> None:
        due_time.run_at_ms = self._core.wall_ms
        due(self, due_time)

    return replaced(DueTimes, due=eager)


def _due_times_twice() -> Off:
    """A schedule forgets its last due time, which is then started twice."""
    due = DueTimes.due

    def amnesiac(self: DueTimes, due_time: DueTime) -> None:
        due(self, due_time)
        due_time.schedule.after_ms -= 5_000

    return replaced(DueTimes, due=amnesiac)


_SECONDS = 15.0

PLANTS: Final = (
    Plant(
        "plant-barge",
        "a lock is granted although it is held",
        "locks",
        _every_request_fits,
        Simulated(frozenset({"mutual exclusion"})),
        Real(frozenset({"K2 mutual exclusion", "K1 linearizable locks"}), "locks", "none", 8.0),
    ),
    Plant(
        "locks-release",
        "a release does not check the token",
        "locks",
        _release_unchecked,
        Simulated(frozenset({"locks", "mutual exclusion"})),
        Real(frozenset({"K2 mutual exclusion", "K1 linearizable locks"}), "locks", "none", 8.0),
    ),
    Plant(
        "locks-overtaken",
        "later requests overtake a request for several locks",
        "locks",
        _several_overtaken,
        Simulated(frozenset({"no barging"}), "mixed", "multilocks", seconds=_SECONDS),
    ),
    Plant(
        "locks-priority",
        "the priorities of waiters are inverted",
        "locks",
        _priority_inverted,
        Simulated(frozenset({"no barging"}), "mixed", "multilocks", seconds=_SECONDS),
    ),
    Plant(
        "locks-several-held",
        "a request for several locks is granted although one is held",
        "locks",
        _held_is_no_obstacle,
        Simulated(frozenset({"mutual exclusion"}), "mixed", "multilocks", seconds=_SECONDS),
    ),
    Plant(
        "locks-several-last",
        "the last of several locks is not granted",
        "locks",
        _last_left_out,
        Simulated(frozenset({"all or none"}), "mixed", "multilocks", seconds=_SECONDS),
    ),
    Plant(
        "locks-orphan",
        "an ended session keeps one of its locks",
        "locks",
        _dead_keep_a_lock,
        Simulated(
            frozenset({"no orphaned grants", "locks"}),
            "mixed",
            "multilocks",
            seconds=_SECONDS,
        ),
    ),
    Plant(
        "batch-none",
        "an atomic batch is not checked in advance",
        "batches",
        _not_looked_at_beforehand,
        Simulated(frozenset({"all or none"}), "mixed", "batch", seconds=_SECONDS),
    ),
    Plant(
        "batch-first",
        "only the first command of an atomic batch is checked in advance",
        "batches",
        _only_first_looked_at,
        Simulated(frozenset({"all or none"}), "mixed", "batch", seconds=_SECONDS),
    ),
    Plant(
        "semaphores-capacity",
        "a semaphore grants one unit more than its limit",
        "semaphores",
        _one_unit_more,
        Simulated(frozenset({"capacity"}), "mixed", "semaphores", seconds=_SECONDS),
        Real(frozenset({"K4 capacity"}), "semaphores", "none", 8.0),
    ),
    Plant(
        "semaphores-barge",
        "a new request overtakes the waiters of a semaphore",
        "semaphores",
        _queue_barged,
        Simulated(frozenset({"no barging", "semaphores"}), "mixed", "semaphores", seconds=_SECONDS),
        Real(frozenset({"K5 waiters in order"}), "semaphores", "none", 8.0),
    ),
    Plant(
        "semaphores-orphan",
        "an ended session keeps its units",
        "semaphores",
        _units_outlive,
        Simulated(
            frozenset({"no orphaned grants", "semaphores"}),
            "mixed",
            "semaphores",
            seconds=_SECONDS,
        ),
    ),
    Plant(
        "tickets-twice",
        "a ticket is claimed twice",
        "tickets",
        _claimed_twice,
        Simulated(frozenset({"one claimant", "tickets"}), "mixed", "tickets", seconds=_SECONDS),
        Real(frozenset({"K4 tickets"}), "tickets", "none", 8.0),
    ),
    Plant(
        "tickets-stuck",
        "a free ticket is not granted to a waiter",
        "tickets",
        _free_not_handed_on,
        Simulated(frozenset({"no stuck waiter"}), "mixed", "tickets", seconds=_SECONDS),
    ),
    Plant(
        "tickets-last",
        "the last waiter for a ticket is served first",
        "tickets",
        _last_served_first,
        Simulated(frozenset({"no barging"}), "mixed", "tickets", seconds=_SECONDS),
    ),
    Plant(
        "tickets-drained",
        "a drained ticket is claimed",
        "tickets",
        lambda: edited(Resource, "is_in_service", ("ticket.is_drained", "False")),
        Simulated(frozenset({"drained tickets stay free"}), "mixed", "tickets", seconds=_SECONDS),
    ),
    Plant(
        "tickets-labels",
        "a claim gets a ticket without its labels",
        "tickets",
        lambda: together(
            replaced(Ticket, has=lambda self, labels: True),
            replaced(Resource, with_labels=lambda self, labels: set(self.tickets.values())),
        ),
        Simulated(
            frozenset({"claims get what they ask for"}), "mixed", "tickets", seconds=_SECONDS
        ),
    ),
    Plant(
        "tickets-some",
        "a claim for several tickets gets only the free ones",
        "tickets",
        lambda: edited(Resource, "free_for", ("len(found) == entry.needed", "found")),
        Simulated(
            frozenset({"claims get what they ask for"}), "mixed", "tickets", seconds=_SECONDS
        ),
    ),
    Plant(
        "fifos-skip",
        "a turn is skipped",
        "fifos",
        _turn_skipped,
        Simulated(frozenset({"turns in order"}), "mixed", "fifos", seconds=_SECONDS),
        Real(frozenset({"K5 turns in order"}), "fifos", "none", 8.0),
    ),
    Plant(
        "fifos-overlap",
        "two turns are active at the same time",
        "fifos",
        _turns_overlap,
        Simulated(frozenset({"turns in order", "turns"}), "mixed", "fifos", seconds=_SECONDS),
    ),
    Plant(
        "rooms-place",
        "two visitors get the same position",
        "rooms",
        _place_twice,
        Simulated(frozenset({"places in order", "places"}), "mixed", "rooms", seconds=_SECONDS),
        Real(frozenset({"K4 waiting room"}), "rooms", "none", 8.0),
    ),
    Plant(
        "rooms-replay",
        "a gate counts a repeated confirmation",
        "rooms",
        _confirmed_twice,
        Simulated(frozenset({"a place counts once"}), "mixed", "rooms", seconds=_SECONDS),
    ),
    Plant(
        "rooms-gate-rate",
        "a gate admits more places than its step allows",
        "rooms",
        _gate_without_rate,
        Simulated(frozenset({"the gate keeps its rate"}), "mixed", "rooms", seconds=_SECONDS),
    ),
    Plant(
        "rooms-pause",
        "a paused room admits visitors",
        "rooms",
        _pause_ignored,
        Simulated(frozenset({"the gate keeps its rate"}), "mixed", "rooms", seconds=_SECONDS),
    ),
    Plant(
        "rooms-window",
        "the window moves two steps at once",
        "rooms",
        _slides_twice,
        Simulated(
            frozenset({"one step per interval", "places"}), "mixed", "rooms", seconds=_SECONDS
        ),
        Real(frozenset({"K4 waiting room"}), "rooms", "none", 8.0),
    ),
    Plant(
        "jobs-token",
        "the token of a reservation is not checked",
        "jobs",
        _any_job_token,
        Simulated(frozenset({"a late token is stale"}), "mixed", "jobs", seconds=_SECONDS),
        Real(frozenset({"K7 jobs", "K1 linearizable jobs"}), "jobs", "client-pause"),
    ),
    Plant(
        "jobs-cancel",
        "a reserved job can be cancelled",
        "jobs",
        _reserved_cancelled,
        Simulated(frozenset({"no worker after a cancel"}), "mixed", "jobs", seconds=_SECONDS),
        Real(frozenset({"K7 jobs", "K1 linearizable jobs"}), "jobs", "none", 8.0),
    ),
    Plant(
        "jobs-cancel-running",
        "a requested cancel is lost when the reservation times out",
        "jobs",
        _cancel_request_lost,
        Simulated(
            frozenset({"a requested cancel takes effect"}), "mixed", "jobs", seconds=_SECONDS
        ),
    ),
    Plant(
        "flows-early",
        "the next step does not wait for the last part",
        "jobs",
        _step_early,
        Simulated(frozenset({"no step early"}), "mixed", "flows", seconds=_SECONDS),
        Real(frozenset({"K7 flows"}), "flows", "none", 8.0),
    ),
    Plant(
        "flows-twice",
        "the last part of a step starts twice",
        "jobs",
        _part_started_twice,
        Simulated(frozenset({"a step starts once"}), "mixed", "flows", seconds=_SECONDS),
        Real(frozenset({"K7 flows"}), "flows", "none", 8.0),
    ),
    Plant(
        "jobs-early",
        "a delayed job is ready after 90 % of its delay",
        "jobs",
        _delays_cut,
        Simulated(frozenset({"no job early"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-at-once",
        "a delayed job is ready immediately",
        "jobs",
        _delays_ignored,
        Simulated(frozenset({"no job early"}), "mixed", "jobs", seconds=_SECONDS),
        Real(frozenset({"K7 jobs"}), "jobs", "none", 8.0),
    ),
    Plant(
        "jobs-ttr",
        "a reservation ends after half of its time-to-run",
        "jobs",
        _reservations_cut,
        Simulated(frozenset({"one worker at a time", "jobs"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-failed",
        "a job that failed too often is dropped",
        "jobs",
        _failed_dropped,
        Simulated(frozenset({"jobs", "no job lost"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-lost",
        "a job is deleted when its reservation times out",
        "jobs",
        _timed_out_dropped,
        Simulated(frozenset({"jobs", "no job lost"}), "mixed", "jobs", seconds=_SECONDS),
        Real(frozenset({"K7 jobs"}), "jobs", "client-pause"),
    ),
    Plant(
        "jobs-keys",
        "two jobs have the same key",
        "jobs",
        _keys_of_jobs_ignored,
        Simulated(frozenset({"one job per key"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-group-limit",
        "a group exceeds its limit by one job",
        "jobs",
        _group_limit_exceeded,
        Simulated(frozenset({"the limit of a group"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-group-order",
        "a job overtakes one of its group that waits for a retry",
        "jobs",
        _retries_overtaken,
        Simulated(frozenset({"a group runs in order"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-rate",
        "a tube exceeds its rate by one job",
        "jobs",
        _rate_exceeded,
        Simulated(frozenset({"the rate of a tube"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-replace",
        "a put replaces a reserved job",
        "jobs",
        _reserved_job_replaced,
        Simulated(frozenset({"no worker after a cancel"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-result",
        "a finished job loses its result",
        "jobs",
        _results_dropped,
        Simulated(frozenset({"a finished job is kept"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-retry",
        "a failed job is deleted instead of retried",
        "jobs",
        _retried_jobs_dropped,
        Simulated(frozenset({"jobs"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-retry-key",
        "a failed job is retried although another job has its key",
        "jobs",
        _retry_ignores_keys,
        Simulated(frozenset({"one job per key"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "jobs-due-time",
        "a due time of a schedule puts two jobs",
        "jobs",
        _two_jobs_per_due_time,
        Simulated(frozenset({"one job per due time"}), "mixed", "jobs,schedules", seconds=_SECONDS),
    ),
    Plant(
        "jobs-orphan",
        "an ended session keeps its jobs",
        "jobs",
        _dead_keep_jobs,
        Simulated(frozenset({"jobs"}), "mixed", "jobs", seconds=_SECONDS),
    ),
    Plant(
        "tasks-token",
        "the token of a task is not checked",
        "tasks",
        _any_task_token,
        Simulated(frozenset({"one holder of a task"}), "mixed", "tasks", seconds=_SECONDS),
    ),
    Plant(
        "tasks-first",
        "the first worker gets all tasks",
        "tasks",
        _unfair,
        Simulated(frozenset({"fair shares"}), "mixed", "tasks", seconds=_SECONDS),
        Real(frozenset({"K8 tasks"}), "tasks", "none", 8.0),
    ),
    Plant(
        "tasks-share",
        "shares are unfair",
        "tasks",
        _shares_wrong,
        Simulated(frozenset({"fair shares"}), "mixed", "tasks", seconds=_SECONDS),
    ),
    Plant(
        "tasks-orphan",
        "an ended session keeps its tasks",
        "tasks",
        _dead_keep_tasks,
        Simulated(
            frozenset({"tasks", "no exception in apply"}), "mixed", "tasks", seconds=_SECONDS
        ),
    ),
    Plant(
        "tasks-two",
        "a task that was removed and put again is run by two workers",
        "tasks",
        _not_held_back,
        Simulated(frozenset({"one holder of a task"}), "mixed", "tasks", seconds=_SECONDS),
    ),
    Plant(
        "tasks-data",
        "new data for a running task is deleted when the run finishes",
        "tasks",
        _new_data_finished,
        Simulated(frozenset({"tasks"}), "mixed", "tasks", seconds=_SECONDS),
    ),
    Plant(
        "due-times-clock",
        "schedules stop after the wall clock was ahead for a few seconds",
        "schedules",
        _due_times_wait_for_the_wrong_time,
        Simulated(frozenset({"schedules go on"}), "mixed", "schedules", seconds=_SECONDS),
    ),
    Plant(
        "due-times-missed",
        "a due time is skipped without being counted",
        "schedules",
        _due_times_left_out,
        Simulated(frozenset({"due times"}), "mixed", "schedules", seconds=_SECONDS),
        Real(frozenset({"K8 tasks"}), "tasks", "none", 8.0),
    ),
    Plant(
        "due-times-late",
        "a run starts after its catch-up window",
        "schedules",
        _late_due_times_run,
        Simulated(frozenset({"due times"}), "mixed", "schedules", seconds=_SECONDS),
    ),
    Plant(
        "due-times-twice",
        "a due time is fired twice",
        "schedules",
        _due_times_twice,
        Simulated(frozenset({"due times"}), "mixed", "schedules", seconds=_SECONDS),
    ),
)
