"""All jobs and tubes, and the transitions of a job from one state to another.

A transition updates counters, events, timers and waiters. `jobs.py` checks whether it is allowed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import heapify, heappop, heappush
from typing import Any

from sortedcontainers import SortedDict, SortedList

from coterie.api import limits
from coterie.api.failures import TIME_TO_RUN_EXCEEDED, Failure, LastError
from coterie.api.jobs import DeadLetter, PutJob, ReleaseJob, Reservation, SetTube
from coterie.api.tasks import LastRun
from coterie.machine.kernel.budget import ACTION, BYTES_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import (
    FINISHED_JOBS_EXPIRE,
    JOB_DUE,
    JOB_TTR,
    TUBE_RATE,
    TUBE_RESUMES,
)
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.sessions import Session
from coterie.machine.primitives.jobs import compat, failures, rates
from coterie.machine.primitives.jobs.finished import FinishedJobs
from coterie.machine.primitives.jobs.scheduled import ScheduledJobs
from coterie.machine.primitives.jobs.tubes import (
    BURIED,
    DELAYED,
    ID_BITS,
    ID_MASK,
    KIND,
    READY,
    RESERVED,
    DelayTimer,
    Group,
    Groups,
    Hold,
    Job,
    PauseTimer,
    RateTimer,
    Taker,
    Tube,
    TubeQueueEntry,
)
from coterie.machine.primitives.jobs.workers import Workers, deferral_ms, key_of

RUN_WAIT_MS = 30 * 86_400_000
"""How long a retried job of a schedule waits at most for the other runs."""


class JobStore:
    """All live jobs and the tubes they are in.

    Attributes:
        jobs: the jobs by id, in order of ids.
        tubes: the tubes by name, sorted.
        kept: the tubes that clients of beanstalkd keep.
        finished: jobs that are kept after they were done or cancelled.
        scheduled: jobs of schedules that are in progress.
        last_id: id of the newest job.
        skipped: ids that were not used because they were keys, or because of a restore.
        tubes_made, burials: numbers of the last created tube and the last buried job.
        timeouts: number of reservations that exceeded their TTR.
        bytes: size of all bodies and last errors.
        waiters: number of queue entries.
        counts: jobs by state.
        urgent: ready jobs with a priority below Tube.URGENT_BELOW.
        dates: delayed jobs with a date: (wall time << 64) + id, sorted.
        dead: dead letters that are not reserved: (former tube, tube, id), sorted.
        timers: handlers of deadlines by kind.
    """

    def __init__(self, core: Core) -> None:
        self.core = core
        self.jobs: dict[int, Job] = {}
        self.tubes: SortedDict[str, Tube] = SortedDict()
        self.kept = compat.KeptTubes(core, self.tubes, self.tube, self.remove_if_unused)
        self.finished = FinishedJobs(core)
        self.scheduled = ScheduledJobs()
        self.workers = Workers(core, self.jobs)
        self.last_id = 0
        self.skipped = 0
        self.tubes_made = 0
        self.burials = 0
        self.timeouts = 0
        self.bytes = 0
        self.waiters = 0
        self.counts = [0, 0, 0, 0]
        self.urgent = 0
        self.dates: SortedList[int] = SortedList()
        self.dead: SortedList[tuple[str, str, int]] = SortedList()
        self.timers: Mapping[int, Callable[[Any], None]] = {
            JOB_DUE: self._on_due,
            JOB_TTR: self._on_ttr,
            TUBE_RESUMES: self.resumed,
            TUBE_RATE: self._on_rate,
            FINISHED_JOBS_EXPIRE: self.finished.expire,
        }

    # Tubes.

    def tube(self, name: str, principal: str) -> Tube:
        """Return the tube with this name; create it for a principal if necessary."""
        tube: Tube | None = self.tubes.get(name)
        if tube is None:
            self.core.budget.spend(ACTION // 2)
            self.tubes_made += 1
            self.tubes[name] = tube = Tube(name, self.tubes_made, self.jobs, principal)
            tube.served = self.core.tokens.last
            self.core.accounts.add(tube)
        return tube

    def remove_if_unused(self, tube: Tube) -> None:
        """Remove a tube that is no longer needed."""
        if not tube.is_needed:
            self.core.budget.spend(3)
            self.core.accounts.remove(self.tubes.pop(tube.name))

    def pause(self, tube: Tube, for_ms: int, ends_ms: int) -> None:
        """Pause a tube until `ends_ms`. It must not be paused yet."""
        tube.pause = PauseTimer(tube, for_ms, ends_ms)
        self.core.deadlines.arm(TUBE_RESUMES, tube.number, tube.pause)

    def resumed(self, pause: PauseTimer) -> None:
        """Resume a tube. The timer of the pause is disarmed already."""
        tube = pause.tube
        tube.pause = None
        self.core.events.append(Event("resumed", KIND, tube.name))
        self._wake(tube)
        self.remove_if_unused(tube)

    def configure(self, tube: Tube, settings: SetTube) -> None:
        """Replace the settings of a tube. Recent reservations count for a new rate too."""
        with self.core.accounts.changing(tube):
            tube.group_limit, tube.rate = settings.group_limit, settings.rate
        tube.keep_ms, tube.retry = settings.keep_ms, settings.retry
        if tube.rate is None:
            tube.starts = ()
        rates.throttle(self.core, tube)
        self._wake(tube)
        self.remove_if_unused(tube)

    def _on_rate(self, timer: RateTimer) -> None:
        timer.tube.throttle = None
        self._wake(timer.tube)

    def enter(self, entry: TubeQueueEntry) -> None:
        """Add a queue entry to the queues of its tubes."""
        for tube in entry.tubes:
            tube.waiters.insert(tube.rank(entry), entry)
        self.waiters += 1
        self.workers.count_wait(entry, 1)

    def leave(self, entry: TubeQueueEntry) -> None:
        """Remove a queue entry from the queues of its tubes."""
        self.core.budget.spend(4 * len(entry.tubes))
        self.waiters -= 1
        self.workers.count_wait(entry, -1)
        for tube in entry.tubes:
            del tube.waiters[tube.rank(entry)]
            if tube.waiters and tube.ready:
                # It may have been among too many blocked waiters for `next_waiter`.
                self._wake(tube)
            self.remove_if_unused(tube)

    def entries(self) -> Iterator[TubeQueueEntry]:
        """Yield all queue entries by their first tube, in queue order."""
        return (
            entry
            for name, tube in self.tubes.items()
            for entry in tube.waiters
            if entry.name == name
        )

    def _wake(self, tube: Tube) -> None:
        if tube.waiters:
            self.core.mark_dirty(KIND, tube.name)

    # Adding and removing jobs.

    def next_id(self, tube: Tube, key: str | None) -> int:
        """Return the id of a new job. A job without a key never gets an id that is a key of its tube."""
        self.last_id += 1
        if key is None and tube.keys is not None:
            id = compat.first_free_id(tube, self.last_id, self.core)
            self.skipped += id - self.last_id
            self.last_id = id
        return self.last_id

    def add(self, job: Job) -> None:
        """Add a new job, which is not in a queue yet."""
        self.jobs[job.id] = job
        self._attach(job)

    def _attach(self, job: Job) -> None:
        """Count a job in its tube, with its group and its key."""
        self._weigh(job, 1)
        if job.group is not None:
            groups = self.groups_of(job.tube)
            if job.group not in groups:
                groups[job.group] = Group(self.core.tokens.next())
            groups[job.group].size += 1
        if job.has_live_key:
            assert job.key is not None
            if job.tube.keys is None:
                job.tube.keys = {}
            job.tube.keys[job.key] = job.id

    def _detach(self, job: Job) -> None:
        """Undo `_attach`."""
        tube = job.tube
        self._weigh(job, -1)
        if job.group is not None:
            groups = self.groups_of(tube)
            groups[job.group].size -= 1
            if not groups[job.group].size:
                del groups[job.group]
            if not groups:
                with self.core.accounts.changing(tube):
                    tube.groups = None
        if job.has_live_key:
            self._forget_key(job)

    def groups_of(self, tube: Tube) -> dict[str, Group]:
        """Return the groups of a tube by name, to be changed."""
        if tube.groups is None:
            with self.core.accounts.changing(tube):
                tube.groups = Groups(self.jobs)
        return tube.groups.by_name

    def remove(self, job: Job, why: str) -> None:
        """Remove a job in any state, but not its tube. `why` is the event."""
        hold = job.hold
        if hold is None:
            self.dequeue(job)
        else:
            self.report(job, self.end_hold(job), "finished" if why == "deleted" else why)
        self.core.budget.left -= 3
        del self.jobs[job.id]
        self._detach(job)
        self.emit(why, job, hold)

    def cancel(self, job: Job) -> None:
        """Cancel a job that is not reserved, but do not remove its tube."""
        self.remove(job, "cancelled")
        if job.keep_ms:
            self.finished.keep(job, "cancelled")

    def take_key(self, job: Job) -> None:
        """Let a job continue without its key."""
        with self.core.accounts.changing(job):
            self._forget_key(job)
            job.key = None

    def _weigh(self, job: Job, sign: int) -> None:
        """Add the size of a job to the totals, or subtract it."""
        self.bytes += sign * job.size
        self.core.accounts.add(job, sign)

    def _forget_key(self, job: Job) -> None:
        tube = job.tube
        assert job.key is not None
        assert tube.keys is not None
        del tube.keys[job.key]
        if not tube.keys:
            tube.keys = None

    # Transitions. A job is always in the queue of its state, except during a transition.

    def enqueue(self, job: Job) -> None:
        """Add a job to the queue of its state."""
        self._count(job, 1)
        job.tube.queues[job.state].add(job)

    def enqueue_all(self, jobs: Iterable[Job]) -> None:
        """Add the jobs of a snapshot to their queues; three times as fast as one by one."""
        queues: dict[tuple[str, int], list[int]] = {}
        for job in jobs:
            self._count(job, 1)
            queues.setdefault((job.tube.name, job.state), []).append(job.entry)
        for (name, state), entries in queues.items():
            self.tubes[name].queues[state].fill(entries)

    def dequeue(self, job: Job) -> None:
        """Remove a job from its queue."""
        tube, state = job.tube, job.state
        self._count(job, -1)
        tube.queues[state].remove(job)
        if state == DELAYED:
            self._forget_date(job)
            self.arm(tube)
            if job.history is not None:
                job.history.deferred_for, job.history.waits_for_run = None, False
        if job.group is not None and state != READY and tube.waiters:
            # The job may have blocked its group.
            self.core.mark_dirty(KIND, tube.name)

    def _count(self, job: Job, by: int) -> None:
        state = job.state
        self.core.budget.left -= 3 if job.group is None else 14
        self.counts[state] += by
        if state == READY and job.priority < Tube.URGENT_BELOW:
            self.urgent += by
            job.tube.urgent += by
        if job.history is not None and job.history.came_from is not None:
            self.core.budget.left -= ACTION // 2
            job.tube.dead += by
            if state != RESERVED:
                change = self.dead.add if by > 0 else self.dead.remove
                change((job.history.came_from, job.tube.name, job.id))
        elif job.schedule is not None and state != BURIED:
            self.core.budget.left -= 4
            self.scheduled.count(job.schedule, job, by)
        if state == DELAYED and job.history is not None and job.history.deferred_for:
            self.workers.count_deferred(job.history.deferred_for, job, by)
        if job.group is not None:
            assert job.tube.groups is not None
            job.tube.groups.count(job.group, job, by)

    def delay_of(self, command: PutJob | ReleaseJob) -> tuple[int, int | None]:
        """Return the delay of a job in cluster time, and its date or None."""
        wall_ms = self.core.wall_ms
        if command.at_ms is not None:
            return max(0, command.at_ms - wall_ms), command.at_ms
        delay_ms = command.delay_ms or 0
        return delay_ms, wall_ms + delay_ms if command.counts_downtime else None

    def make_ready(self, job: Job, delay_ms: int = 0, at_ms: int | None = None) -> None:
        """Make a job ready after a delay or at a date, whichever comes first.

        Cluster time stands still without a leader. A job that was put while the wall clock was wrong
        has a wrong delay or a wrong date, but never both.
        """
        tube = job.tube
        if delay_ms <= 0:
            if job.history is not None:
                job.history.ready_ms = self.core.now_ms
            job.mark_ready()
            self.enqueue(job)
            self._wake(tube)
        else:
            job.mark_delayed(self.core.now_ms + delay_ms)
            self.enqueue(job)
            self.arm(tube)
            if at_ms is not None:
                self.set_date(job, at_ms)

    def end_delay(self, job: Job) -> None:
        """Make a delayed job ready."""
        self.dequeue(job)
        self.make_ready(job)
        self.emit("due", job)

    def kick(self, job: Job) -> None:
        """Make a buried or delayed job ready."""
        was_buried = job.state == BURIED
        self.dequeue(job)
        job.counters.kicks += 1
        self._restart_failures(job)
        self.emit("kicked", job)
        self.make_ready(job, self._wait_for_run(job) if was_buried else 0)

    def _wait_for_run(self, job: Job) -> int:
        """Return the delay of a job that was given up and is retried: it must not overlap another run."""
        if (
            job.schedule is None
            or job.is_dead
            or not self.scheduled.schedules.is_busy(job.schedule)
        ):
            return 0
        job.counters.waits_for_run = True
        return RUN_WAIT_MS

    def revive(self, job: Job, tube: Tube) -> None:
        """Return a dead letter to its former tube. It gets its key back, unless another job has it."""
        source, counters = job.tube, job.counters
        self.dequeue(job)
        self._detach(job)
        job.dead_letter = DeadLetter(source.name, counters.dead_after or None)
        if job.key is not None and tube.job_of(job.key) is not None:
            job.key = None
        counters.came_from, counters.dead_after = None, 0
        counters.kicks += 1
        self._move(job, tube, "kicked")

    def _move(self, job: Job, tube: Tube, what: str) -> None:
        """Make a detached job ready in another tube."""
        self.core.budget.spend(ACTION)
        source, job.tube = job.tube, tube
        self._attach(job)
        self._restart_failures(job)
        tube.total += 1
        self.emit(what, job, came_from=source.name)
        self.make_ready(job, self._wait_for_run(job))
        self.remove_if_unused(source)

    # Reservations.

    def take(self, tubes: Sequence[Tube], limit: int, taker: Taker) -> tuple[Reservation, ...]:
        """Reserve the first jobs of these tubes: by priority, then by the turns of the tubes."""
        budget, session = self.core.budget, taker.session
        budget.spend(len(tubes))
        name = taker.name or (None if session is None else session.id)
        key = key_of(taker.principal, name, is_front=taker.is_front)
        if key is not None:
            if not self.workers.is_busy(key):
                for suspect in filter(None, map(self.workers.deferred_in, tubes)):
                    return (self.reserve(suspect, taker),)
            if self.workers.is_blocked(key):
                return ()
        firsts = [first for tube in tubes if (first := self._offer(tube, taker))]
        if not firsts:
            return ()
        heapify(firsts)
        if session is not None:
            # The queue entry of a waiting session is counted until it gets its first job.
            room = limits.OWNED_PER_SESSION_MAX - session.size
            limit = min(limit, max(room, 1))
        taken: list[Reservation] = []
        size = 0
        for _ in budget.some(range(limit)):
            best = heappop(firsts)[-1]
            if best.history is not None and key is not None and failures.is_suspect(best):
                if not self.workers.is_busy(key):
                    best.history.has_waited = False
                    return (self.reserve(best, taker),)
                if not best.history.has_waited:
                    if not taken:
                        self._defer(best, key)
                    break
            size += len(best.body)
            if taken and size > limits.RESERVED_BYTES_MAX:
                break
            taken.append(self.reserve(best, taker))
            if len(taken) < limit and (first := self._offer(best.tube, taker)):
                heappush(firsts, first)
            if not firsts:
                break
        return tuple(taken)

    def _offer(self, tube: Tube, taker: Taker) -> tuple[int, int, int, Job] | None:
        """Return the next job of a tube, after numbers that order it among tubes. Entries are unique."""
        if (first := tube.next_job(self.core.budget)) is None:
            return None
        entry, job = first
        return job.priority, 0 if taker.is_front else tube.served, entry, job

    def _defer(self, job: Job, key: str) -> None:
        """Delay a suspect until a worker is idle, and block this one."""
        self.core.budget.spend(ACTION)
        self.dequeue(job)
        job.counters.deferred_for = key
        self.make_ready(job, deferral_ms(job))

    def next_waiter(self, tube: Tube) -> TubeQueueEntry | None:
        """Return the waiter that is offered the next job of a tube, if there is one; for a suspect, an idle one."""
        budget, workers = self.core.budget, self.workers
        first, deferred = tube.next_job(budget), workers.deferred_in(tube)
        if first is None and deferred is None:
            return None
        is_suspect = first is not None and failures.is_suspect(first[1])
        found = None
        for entry in budget.some(tube.waiters, 8):
            key = key_of(entry.principal, entry.worker or entry.session, is_front=entry.is_front)
            is_busy = workers.is_busy(key)
            if deferred is not None and key is not None and not is_busy:
                return entry
            if first is not None and not workers.is_blocked(key):
                if deferred is None and not (is_suspect and is_busy):
                    return entry
                found = found or entry
        return found

    def reserve(self, job: Job, taker: Taker) -> Reservation:
        """Reserve a job."""
        core, tube, session = self.core, job.tube, taker.session
        core.budget.spend(4 + len(tube.starts) // 2 + len(job.body) // BYTES_PER_STEP)
        lasts_ms = job.ttr_ms if taker.hold_ms is None else taker.hold_ms
        self.dequeue(job)
        tube.served = token = core.tokens.next()
        if job.group is not None:
            self.groups_of(tube)[job.group].turn = token
        elif tube.groups is not None:
            tube.turn = token
        if tube.rate is not None:
            rates.count(core, tube)
        session_id = None if session is None else session.id
        hold = Hold(
            job.id,
            token,
            session_id,
            core.now_ms,
            core.now_ms + lasts_ms,
            taker.name,
            taker.principal,
            taker.is_front,
            job.history is not None and not job.history.has_waited and failures.is_suspect(job),
        )
        counters = job.counters
        counters.attempts += 1
        counters.started_ms, counters.has_waited = core.wall_ms, False
        job.mark_reserved(hold)
        self.enqueue(job)
        self.arm_hold(hold)
        if session is not None:
            session.add_grant((KIND, tube.name, str(job.id)), token)
        self.emit("reserved", job, hold)
        return Reservation(
            job.id,
            tube.name,
            job.body,
            job.is_text,
            token,
            self.promised_ms(hold),
            job.priority,
            counters.attempts,
            job.key,
            counters.recent_failures,
            job.dead_letter,
            job.group,
            job.keep_ms,
            job.name,
            failures.max_failures(job, is_front=taker.is_front),
        )

    def promised_ms(self, hold: Hold) -> int:
        """Return how long a reservation certainly lasts: it also ends with its session."""
        deadline_ms = hold.deadline_ms
        if hold.session is not None:
            deadline_ms = min(deadline_ms, self.core.holder(hold.session).deadline_ms)
        return max(0, deadline_ms - self.core.now_ms)

    def arm_hold(self, hold: Hold) -> None:
        """Set the timer of a reservation, and count it."""
        self.core.accounts.add(hold)
        self.workers.add(hold)
        self.core.bulk_deadlines.arm(JOB_TTR, hold.token, hold)

    def end_hold(self, job: Job) -> Hold:
        """End the reservation of a job, which is then in no queue."""
        core, hold = self.core, job.hold
        assert hold is not None, "the job is not reserved"
        core.bulk_deadlines.disarm(hold)
        core.accounts.remove(hold)
        self.workers.remove(hold)
        self.dequeue(job)
        job.hold = None
        session = self.session_of(hold)
        if session is not None:
            session.remove_grant((KIND, job.tube.name, str(job.id)))
        return hold

    def report(self, job: Job, hold: Hold, result: str, session: Session | None = None) -> None:
        """Report the end of an attempt to the schedule of a job, if it has one; see `LastRun`."""
        if job.schedule is not None and not job.is_dead:
            core, session = self.core, session or self.session_of(hold)
            worker = hold.worker or (session and (session.name or session.id)) or ""
            run = LastRun(result, worker, core.wall_ms, core.now_ms - hold.since_ms)
            self.scheduled.schedules.attempt_ended(job.schedule, run, job)

    def session_of(self, hold: Hold) -> Session | None:
        """Return the session of a reservation, if it still exists."""
        return None if hold.session is None else self.core.sessions.owner(hold.session)

    def fail(
        self,
        job: Job,
        failure: Failure,
        session: Session | None,
        traceback: str | None = None,
        *,
        is_death: bool = False,
    ) -> None:
        """Count a failed attempt, and store its error.

        Args:
            session: session of the worker, which may have just ended.
            is_death: the worker has not reported the failure.
        """
        self.core.budget.spend(ACTION)
        if (short := self.core.accounts.storable(job.principal, failure)) is not failure:
            failure, traceback = short, None
        worker = failure.worker
        if worker is None and session is not None:
            worker = session.name or session.id
        counters = job.counters
        self._weigh(job, -1)
        self.core.tallies.count(KIND, job.tube.name, "failed")
        counters.failures += 1
        counters.deaths = counters.deaths + 1 if is_death else 0
        counters.last_error = LastError(failure.type, failure.message, worker, self.core.wall_ms)
        counters.traceback = traceback
        self._weigh(job, 1)

    def _restart_failures(self, job: Job) -> None:
        job.counters.earlier_failures, job.counters.deaths = job.counters.failures, 0

    def after_failure(
        self,
        job: Job,
        hold: Hold,
        delay_ms: int = 0,
        at_ms: int | None = None,
        session: Session | None = None,
    ) -> None:
        """Give a job up if too many attempts have failed, or else make it ready as `make_ready` does."""
        self.report(job, hold, "failed", session)
        if failures.is_exhausted(job, hold):
            self.give_up(job, None)
        else:
            self.make_ready(job, delay_ms, at_ms)

    def give_up(self, job: Job, hold: Hold | None, *, may_move: bool = True) -> None:
        """Move a job that is in no queue to its dead letter tube, or else bury it.

        It is also buried if a limit prevents the creation of that tube. A move frees its key. So does
        the burial of a job of a schedule, because the next runs need the key.

        Args:
            hold: the reservation that ends with this.
        """
        core, letter, counters = self.core, job.dead_letter, job.counters
        core.tallies.count_loss(KIND, job.tube.name, "given up", core.wall_ms)
        if job.schedule is not None and not job.is_dead:
            self.scheduled.schedules.given_up(job.schedule, job)
        if letter is not None and may_move and self._has_room_for(letter.tube, job.principal):
            self._detach(job)
            counters.came_from, job.dead_letter = job.tube.name, None
            counters.dead_after = letter.after or 0
            self._move(job, self.tube(letter.tube, job.principal), "dead_lettered")
            return
        if job.schedule is not None and job.has_live_key:
            self.take_key(job)
        counters.buries += 1
        self.emit("buried", job, hold)
        self.burials += 1
        job.mark_buried(self.burials)
        self.enqueue(job)

    def _has_room_for(self, tube: str, principal: str) -> bool:
        return tube in self.tubes or not self.core.full(
            "tubes", limits.TUBES_MAX, tube, principal=principal
        )

    # Dates.

    def set_date(self, job: Job, at_ms: int) -> None:
        """Make a delayed job ready soon after this wall time at the latest."""
        job.at_ms = at_ms
        self.dates.add(at_ms << ID_BITS | job.id)

    def _forget_date(self, job: Job) -> None:
        if job.at_ms is not None:
            self.dates.remove(job.at_ms << ID_BITS | job.id)
            job.at_ms = None

    def next_date_ms(self) -> int | None:
        """Return the wall time at which the next job is ready by its date."""
        if not self.dates:
            return None
        at_ms: int = self.dates[0] >> ID_BITS
        return at_ms + limits.JOB_DATE_MARGIN_MS

    def process_date(self) -> bool:
        """Make the first job with a past date ready; return False if there is none."""
        core, next_ms = self.core, self.next_date_ms()
        if next_ms is None or next_ms > core.wall_ms:
            return False
        job = self.jobs[self.dates[0] & ID_MASK]
        assert job.at_ms is not None
        compat.set_due(job, core.now_ms - (core.wall_ms - job.at_ms))
        self.end_delay(job)
        return True

    # Timers.

    def arm(self, tube: Tube) -> None:
        """Set the timer of a tube to its first delayed job."""
        due, first = tube.due, tube.delayed.first()
        if due is not None:
            if first is not None and due.entry == first.entry:
                return
            self.core.delays.disarm(due)
            tube.due = None
        if first is not None:
            tube.due = DelayTimer(tube, first.entry, first.rank)
            self.core.delays.arm(JOB_DUE, first.id, tube.due)

    def _on_due(self, due: DelayTimer) -> None:
        """Make the first delayed job of a tube ready."""
        due.tube.due, job = None, self.jobs[due.entry & ID_MASK]
        if job.history is not None and job.history.deferred_for:
            job.history.has_waited = True
        self.end_delay(job)

    def _on_ttr(self, hold: Hold) -> None:
        """End a reservation whose TTR is exceeded."""
        job = self.jobs[hold.job]
        self.end_hold(job)
        job.counters.timeouts += 1
        self.timeouts += 1
        self.fail(job, Failure(TIME_TO_RUN_EXCEEDED), self.session_of(hold), is_death=True)
        self.emit("timed_out", job, hold)
        self.after_failure(job, hold)

    # Events.

    def emit(
        self, what: str, job: Job, hold: Hold | None = None, came_from: str | None = None
    ) -> None:
        """Emit an event about a job."""
        more: tuple[tuple[str, Any], ...] = (("job", job.id),)
        if job.key is not None:
            more = (*more, ("key", job.key))
        if came_from is not None:
            more = (*more, ("came_from", came_from))
        session, token = (None, 0) if hold is None else (hold.session, hold.token)
        self.core.events.append(Event(what, KIND, job.tube.name, session, token, more))
