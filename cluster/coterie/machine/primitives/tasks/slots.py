"""Slots of scheduled tasks.

The state machine does not know cron or time zones. A task requests its next slot, the leader computes it
(`node/schedules.py`) and proposes it, and the state machine stores it and starts one run when it is due.

Slots use wall time. Each slot of a task is after the last one, and is fired, skipped (a run was still in
progress) or missed (it was due longer ago than the catch-up window). If the wall clock is set back by more
than `CLOCK_STEP_MS`, slots that were computed before are requested again. A wrong clock therefore affects
only the runs of that time.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Any

from sortedcontainers import SortedDict

from coterie.api.limits import CLOCK_STEP_MS, RUNS_PER_TASK_MAX
from coterie.api.tasks import (
    ALLOW,
    BUFFER,
    FAILED,
    RunResult,
    Schedule,
    SetSlot,
    SlotRequest,
)
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TASK_SLOT
from coterie.machine.kernel.events import Event
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.tasks.job_runs import JobRuns
from coterie.machine.primitives.tasks.pools import KIND, Slot, Task, TaskPool, TaskTiming
from coterie.machine.primitives.tasks.runs import Runs


class Slots:
    """Timers of scheduled tasks, and requests for their next slots.

    Attributes:
        jobs: the runs that are jobs.
        missed: slots missed since the start of this node. Not part of the replicated state.
    """

    def __init__(self, core: Core, runs: Runs, jobs: Jobs, pools: Mapping[str, TaskPool]) -> None:
        self.jobs = JobRuns(core, jobs, pools, runs, self._start_buffered)
        self._core = core
        self._runs = runs
        self.missed = 0
        self._requested = SortedDict()
        # (seen_ms, revision) of every schedule that is not paused.
        self._seen = SortedDict()

    def __len__(self) -> int:
        """Return the number of tasks that need their next slot."""
        return len(self._requested)

    def schedule(self, task: Task, schedule: Schedule, paused: bool) -> None:
        """Set the schedule of a task. Its first slot is after now.

        If a slot of the old schedule was due and only waited for its jitter, it runs now.
        """
        task.set_failures(0)
        before, core = task.timing, self._core
        revision, wall_ms = core.tokens.next(), core.wall_ms
        timing = task.timing = TaskTiming(schedule, paused, revision, wall_ms, wall_ms)
        due = None
        if before is not None:
            due = self._stop(before)
            timing.after_ms = self._no_earlier(before.after_ms)
            timing.ran_ms = before.ran_ms
            timing.buffered_ms = before.buffered_ms
            timing.fired = before.fired
            timing.skipped = before.skipped
            timing.missed = before.missed
        self.restore(task)
        if due is not None:
            self._run_slot(task, timing, due)
        if paused:
            self._runs.block(task)
        else:
            self._resume(task)

    def unschedule(self, task: Task) -> None:
        """Remove the schedule of a task, but not its runs."""
        assert task.timing is not None
        self._stop(task.timing)
        task.set_failures(0)
        task.timing = None
        self._runs.unblock(task)

    def pause(self, task: Task, paused: bool) -> None:
        """Pause or resume a schedule. Free runs are blocked during the pause."""
        timing = task.timing
        assert timing is not None
        if timing.paused == paused:
            return
        if paused:
            if (due := self._stop(timing)) is not None:
                self._run_slot(task, timing, due)
            timing.paused = True
            task.set_failures(0)
            self._runs.block(task)
        else:
            timing.paused = False
            timing.after_ms = self._no_earlier(timing.after_ms)
            self._request_slot(task, timing)
            self._resume(task)
        self._emit("paused" if paused else "resumed", task, ())

    def set(self, task: Task, command: SetSlot) -> bool:
        """Set the next slot. Return False if the command is outdated."""
        timing, slot_ms = task.timing, command.slot_ms
        if timing is None or self._requested.get(command.revision) is not task:
            return False
        if slot_ms is not None and slot_ms <= timing.after_ms:
            return False
        if timing.seen_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # The clock was set back, and `follow_clock` has not reached this schedule yet.
            return False
        if command.wall_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # Computed with a clock that was set back since, or by a leader with another clock.
            self._stop(timing)
            self._request_slot(task, timing)
            return False
        del self._requested[command.revision]
        del self._seen[timing.seen_ms, timing.revision]
        timing.seen_ms = self._core.wall_ms
        self._seen[timing.seen_ms, timing.revision] = task
        if command.missed:
            self._miss(task, timing, command.missed, ())
        if slot_ms is None:
            timing.is_over = True
        else:
            self.arm(task, timing, slot_ms, slot_ms + command.jitter_ms, command.catchup_ms)
        return True

    def arm(
        self, task: Task, timing: TaskTiming, slot_ms: int, due_ms: int, catchup_ms: int
    ) -> None:
        """Set the timer of the next slot."""
        timing.slot = Slot(task, slot_ms, due_ms, due_ms, catchup_ms)
        self._core.wall_deadlines.arm(TASK_SLOT, timing.revision, timing.slot)

    def due(self, slot: Slot) -> None:
        """Start the run of a slot, unless it is too late, and request the next slot."""
        task = slot.task
        timing = task.timing
        assert timing is not None
        timing.slot = None
        timing.after_ms = self._run_slot(task, timing, slot)
        self._request_slot(task, timing)

    def is_ahead_of(self, wall_ms: int) -> bool:
        """Return whether slots were computed with a clock that was far ahead of this time."""
        return bool(self._seen) and self._seen.peekitem()[0][0] > wall_ms + CLOCK_STEP_MS

    def follow_clock(self) -> bool:
        """Request a slot again that was computed before the clock was set back; False if there is none."""
        wall_ms = self._core.wall_ms
        if not self.is_ahead_of(wall_ms):
            return False
        task = self._seen.peekitem()[1]
        timing = task.timing
        self._stop(timing)
        timing.after_ms = min(timing.after_ms, wall_ms)
        self._request_slot(task, timing)
        return True

    def fire(self, task: Task, slot_ms: int) -> RunResult:
        """Start a run for a slot, subject to the overlap rule. It replaces runs that were given up.

        It also ends the backoff of a run, which would otherwise stop the schedule long after an outage.
        """
        timing = task.timing
        assert timing is not None
        for run in list(task.runs):
            # Runs from before the task had a job are replaced too, unless they are held.
            if run.state == FAILED or (task.job is not None and run.session is None):
                self._runs.end(run, "replaced")
        self._runs.end_backoffs(task)
        self.jobs.end_backoffs(task)
        overlap, running = timing.schedule.overlap, len(task.runs) + self.jobs.count(task)
        may_overlap = overlap == ALLOW and running < RUNS_PER_TASK_MAX
        if not running or (may_overlap and not self._core.no_room("runs", 1, task.principal)):
            return self._start(task, timing, slot_ms)
        if overlap == BUFFER and timing.buffered_ms is None:
            timing.buffered_ms = slot_ms
            self._emit("buffered", task, (("slot_ms", slot_ms),))
            return "buffered"
        return self._skip(task, timing, (("slot_ms", slot_ms),))

    def ended(self, task: Task) -> None:
        """Start the buffered slot after the last run has ended, unless paused."""
        if task.job is None:
            self._start_buffered(task)
        else:
            self.jobs.start_buffered_later(task.pool.name, task.id)

    def _start_buffered(self, task: Task) -> None:
        timing = task.timing
        assert timing is not None
        is_running = task.runs or self.jobs.count(task)
        if timing.buffered_ms is not None and not timing.paused and not is_running:
            slot_ms, timing.buffered_ms = timing.buffered_ms, None
            self._start(task, timing, slot_ms)

    def slot_requests(self, after: int, limit: int) -> list[SlotRequest]:
        """Return at most `limit` requests with a revision above `after`, in order."""
        revisions = self._requested.irange(minimum=after, inclusive=(False, True))
        return [self._requested[revision].wanted for revision in islice(revisions, limit)]

    def restore(self, task: Task) -> None:
        """Register a schedule, and its request for a slot if it needs one."""
        timing = task.timing
        assert timing is not None
        self._core.budget.spend(4)
        if not timing.paused:
            self._seen[timing.seen_ms, timing.revision] = task
        if timing.needs_slot:
            self._requested[timing.revision] = task

    def _no_earlier(self, after_ms: int) -> int:
        """Return now, or the last slot if that is later and was not computed with a wrong clock."""
        wall_ms = self._core.wall_ms
        return wall_ms if after_ms > wall_ms + CLOCK_STEP_MS else max(after_ms, wall_ms)

    def _resume(self, task: Task) -> None:
        self._runs.unblock(task)
        if not task.runs:
            self.ended(task)

    def _run_slot(self, task: Task, timing: TaskTiming, slot: Slot) -> int:
        """Run a slot, unless it is too late. Return the time after which the next one must be."""
        wall_ms = self._core.wall_ms
        if slot.slot_ms <= timing.ran_ms <= wall_ms:
            # The slot has run already, before the clock was set back.
            return timing.ran_ms
        if wall_ms - slot.due_ms > (timing.schedule.window_ms or slot.catchup_ms):
            self._miss(task, timing, 1, (("slot_ms", slot.slot_ms),))
        else:
            timing.ran_ms = slot.slot_ms
            if task.job is not None and self._core.is_in_atomic_batch:
                # The job could take the key, or the room, that was checked for a later command.
                self._core.after_batch.append(partial(self.fire, task, slot.slot_ms))
            else:
                self.fire(task, slot.slot_ms)
        return slot.slot_ms

    def _miss(
        self, task: Task, timing: TaskTiming, count: int, more: tuple[tuple[str, Any], ...]
    ) -> None:
        timing.missed += count
        self.missed += count
        self._core.tallies.count_loss(KIND, task.pool.name, "missed", self._core.wall_ms, count)
        self._emit("missed", task, (*more, ("slots", count)))

    def _request_slot(self, task: Task, timing: TaskTiming) -> None:
        self._seen.pop((timing.seen_ms, timing.revision), None)
        timing.revision = self._core.tokens.next()
        timing.seen_ms = self._core.wall_ms
        timing.is_over = False
        self.restore(task)

    def _stop(self, timing: TaskTiming) -> Slot | None:
        """Cancel the next slot. Return it if it was due and only waited for its jitter."""
        self._core.budget.spend(3)
        self._requested.pop(timing.revision, None)
        self._seen.pop((timing.seen_ms, timing.revision), None)
        slot, timing.slot = timing.slot, None
        if slot is None:
            return None
        self._core.wall_deadlines.disarm(slot)
        return slot if slot.slot_ms <= self._core.wall_ms else None

    def _start(self, task: Task, timing: TaskTiming, slot_ms: int) -> RunResult:
        if task.job is None:
            self._runs.add(task, slot_ms, manual=True)
        elif (refusal := self.jobs.put(task, slot_ms)) is not None:
            return self._skip(task, timing, (("slot_ms", slot_ms), ("error", refusal.code)))
        timing.fired += 1
        self._emit("fired", task, (("slot_ms", slot_ms),))
        return "started"

    def _skip(self, task: Task, timing: TaskTiming, more: tuple[tuple[str, Any], ...]) -> RunResult:
        timing.skipped += 1
        self._emit("skipped", task, more)
        return "skipped"

    def _emit(self, what: str, task: Task, more: tuple[tuple[str, Any], ...]) -> None:
        named = (("task", task.id), *more)
        self._core.events.append(Event(what, KIND, task.pool.name, more=named))
