"""The due times of schedules.

The state machine does not know cron or time zones. A schedule requests its next due time, and the leader computes it
(`node/schedules.py`) and proposes it. The state machine stores it, and starts one run when that time has come.

Due times are wall times, and each one is later than the one before it. A due time is *fired* (it puts a job),
*skipped* (a run was still in progress) or *missed* (it was longer ago than the catch-up window).

If the wall clock is set back by more than `CLOCK_STEP_MS`, the due times that were computed before are requested
again. So a clock that was a year ahead does not stop the schedules for a year.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

from sortedcontainers import SortedDict

from coterie.api.limits import CLOCK_STEP_MS
from coterie.api.schedules import DueTimeRequest, SetDueTime, Timing
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import SCHEDULE_DUE
from coterie.machine.kernel.events import Event
from coterie.machine.primitives.schedules.records import KIND, DueTime, Schedule
from coterie.machine.primitives.schedules.runs import Runs


class DueTimes:
    """The timers of schedules, and the requests for their next due times."""

    def __init__(self, core: Core, runs: Runs) -> None:
        self._core = core
        self._runs = runs
        self._requested = SortedDict()
        # (seen_ms, revision) of every schedule that is not paused.
        self._seen = SortedDict()

    def __len__(self) -> int:
        """Return the number of schedules that need their next due time."""
        return len(self._requested)

    def start(self, schedule: Schedule) -> None:
        """Request the first due time after now, for a schedule that is new or stopped."""
        schedule.after_ms = self._no_earlier(schedule.after_ms)
        self._request_due_time(schedule)

    def change(self, schedule: Schedule, timing: Timing, paused: bool) -> None:
        """Give a schedule another timing, pause it, or resume it. Its next due time is after now.

        A run whose due time has come, and that only waits for its jitter, starts now. A pause skips it instead.
        """
        due, was_paused = self.stop(schedule), schedule.paused
        schedule.timing, schedule.paused, schedule.failures = timing, paused, 0
        self.start(schedule)
        if due is not None:
            self._start_run(schedule, due)
        if paused != was_paused:
            self._core.events.append(Event("paused" if paused else "resumed", KIND, schedule.name))
        self._runs.idle(schedule.name)

    def set(self, schedule: Schedule, command: SetDueTime) -> bool:
        """Set the next due time. Return False if the command is outdated."""
        due_at_ms = command.due_at_ms
        if self._requested.get(command.revision) is not schedule:
            return False
        if due_at_ms is not None and due_at_ms <= schedule.after_ms:
            return False
        if schedule.seen_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # The clock was set back, and `follow_clock` has not reached this schedule yet.
            return False
        if command.wall_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # Computed with a clock that was set back since, or by a leader with another clock.
            self.stop(schedule)
            self._request_due_time(schedule)
            return False
        del self._requested[command.revision]
        del self._seen[schedule.seen_ms, schedule.revision]
        schedule.seen_ms = self._core.wall_ms
        self._seen[schedule.seen_ms, schedule.revision] = schedule
        if command.missed:
            self._miss(schedule, command.missed)
        if due_at_ms is None:
            schedule.is_over = True
        else:
            self.arm(schedule, due_at_ms, due_at_ms + command.jitter_ms, command.catchup_ms)
        return True

    def arm(self, schedule: Schedule, due_at_ms: int, run_at_ms: int, catchup_ms: int) -> None:
        """Set the timer of the next due time."""
        schedule.due_time = DueTime(schedule, due_at_ms, run_at_ms, run_at_ms, catchup_ms)
        self._core.wall_deadlines.arm(SCHEDULE_DUE, schedule.revision, schedule.due_time)

    def due(self, due_time: DueTime) -> None:
        """Start the run whose timer has fired, unless it is too late, and request the next due time."""
        schedule = due_time.schedule
        schedule.due_time = None
        schedule.after_ms = self._start_run(schedule, due_time)
        self._request_due_time(schedule)

    def is_ahead_of(self, wall_ms: int) -> bool:
        """Return whether due times were computed with a clock that was far ahead of this time."""
        return bool(self._seen) and self._seen.peekitem()[0][0] > wall_ms + CLOCK_STEP_MS

    def follow_clock(self) -> bool:
        """Request one due time again if it was computed before the clock was set back. Return False if there is none."""
        wall_ms = self._core.wall_ms
        if not self.is_ahead_of(wall_ms):
            return False
        schedule = self._seen.peekitem()[1]
        self.stop(schedule)
        schedule.after_ms = min(schedule.after_ms, wall_ms)
        self._request_due_time(schedule)
        return True

    def requests(self, after: int = 0, limit: int = 100) -> list[DueTimeRequest]:
        """Return the requests for due times, oldest first. Each stays until its first `SetDueTime`.

        Args:
            after: start after this revision; a newer request has a larger one.
        """
        revisions = self._requested.irange(minimum=after, inclusive=(False, True))
        return [self._requested[revision].request for revision in islice(revisions, limit)]

    def register(self, schedule: Schedule) -> None:
        """Add a schedule to the indexes, and its request for a due time if it needs one."""
        self._core.budget.spend(4)
        if not schedule.paused:
            self._seen[schedule.seen_ms, schedule.revision] = schedule
        if schedule.needs_due_time:
            self._requested[schedule.revision] = schedule

    def stop(self, schedule: Schedule) -> DueTime | None:
        """Cancel the next due time. Return it if it has come, and its run only waited for the jitter."""
        self._core.budget.spend(3)
        self._requested.pop(schedule.revision, None)
        self._seen.pop((schedule.seen_ms, schedule.revision), None)
        due_time, schedule.due_time = schedule.due_time, None
        if due_time is None:
            return None
        self._core.wall_deadlines.disarm(due_time)
        return due_time if due_time.due_at_ms <= self._core.wall_ms else None

    def _no_earlier(self, after_ms: int) -> int:
        """Return now, or the last due time if that is later and was not computed with a wrong clock."""
        wall_ms = self._core.wall_ms
        return wall_ms if after_ms > wall_ms + CLOCK_STEP_MS else max(after_ms, wall_ms)

    def _start_run(self, schedule: Schedule, due_time: DueTime) -> int:
        """Start the run for a due time, unless it is too late. Return the time after which the next one must be."""
        wall_ms = self._core.wall_ms
        if due_time.due_at_ms <= schedule.ran_ms <= wall_ms:
            # The schedule has already run for this due time, before the clock was set back.
            return schedule.ran_ms
        if wall_ms - due_time.run_at_ms > (schedule.timing.window_ms or due_time.catchup_ms):
            self._miss(schedule, 1, ("due_at_ms", due_time.due_at_ms))
        else:
            schedule.ran_ms = due_time.due_at_ms
            self._runs.due(schedule, due_time.due_at_ms)
        return due_time.due_at_ms

    def _miss(self, schedule: Schedule, count: int, *more: tuple[str, Any]) -> None:
        core = self._core
        schedule.missed += count
        schedule.missed_ms = core.now_ms
        core.tallies.count(KIND, schedule.name, "missed", count)
        core.events.append(Event("missed", KIND, schedule.name, more=(*more, ("due_times", count))))

    def _request_due_time(self, schedule: Schedule) -> None:
        self._seen.pop((schedule.seen_ms, schedule.revision), None)
        schedule.revision = self._core.tokens.next()
        schedule.seen_ms = self._core.wall_ms
        schedule.is_over = False
        self.register(schedule)
