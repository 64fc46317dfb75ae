"""The slots of schedules.

The state machine does not know cron or time zones. A schedule requests its next slot, the leader computes it
(`node/schedules.py`) and proposes it, and the state machine stores it and starts one run when it is due.

Slots use wall time. Each slot of a schedule is after the last one, and is fired, skipped (a run was still in
progress) or missed (it was due longer ago than the catch-up window). If the wall clock is set back by more
than `CLOCK_STEP_MS`, slots that were computed before are requested again. A wrong clock therefore affects
only the runs of that time.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

from sortedcontainers import SortedDict

from coterie.api.limits import CLOCK_STEP_MS
from coterie.api.schedules import SetSlot, SlotRequest, Timing
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import SCHEDULE_SLOT
from coterie.machine.kernel.events import Event
from coterie.machine.primitives.schedules.records import KIND, Schedule, Slot
from coterie.machine.primitives.schedules.runs import Runs


class Slots:
    """The timers of schedules, and the requests for their next slots."""

    def __init__(self, core: Core, runs: Runs) -> None:
        self._core = core
        self._runs = runs
        self._requested = SortedDict()
        # (seen_ms, revision) of every schedule that is not paused.
        self._seen = SortedDict()

    def __len__(self) -> int:
        """Return the number of schedules that need their next slot."""
        return len(self._requested)

    def start(self, schedule: Schedule) -> None:
        """Request the first slot after now, for a schedule that is new or stopped."""
        schedule.after_ms = self._no_earlier(schedule.after_ms)
        self._request_slot(schedule)

    def change(self, schedule: Schedule, timing: Timing, paused: bool) -> None:
        """Give a schedule another timing, pause it, or resume it. Its next slot is after now.

        If a slot was due and only waited for its jitter, it runs now; but a pause skips it.
        """
        due, was_paused = self.stop(schedule), schedule.paused
        schedule.timing, schedule.paused, schedule.failures = timing, paused, 0
        self.start(schedule)
        if due is not None:
            self._run_slot(schedule, due)
        if paused != was_paused:
            self._core.events.append(Event("paused" if paused else "resumed", KIND, schedule.name))
        self._runs.idle(schedule.name)

    def set(self, schedule: Schedule, command: SetSlot) -> bool:
        """Set the next slot. Return False if the command is outdated."""
        slot_ms = command.slot_ms
        if self._requested.get(command.revision) is not schedule:
            return False
        if slot_ms is not None and slot_ms <= schedule.after_ms:
            return False
        if schedule.seen_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # The clock was set back, and `follow_clock` has not reached this schedule yet.
            return False
        if command.wall_ms > self._core.wall_ms + CLOCK_STEP_MS:
            # Computed with a clock that was set back since, or by a leader with another clock.
            self.stop(schedule)
            self._request_slot(schedule)
            return False
        del self._requested[command.revision]
        del self._seen[schedule.seen_ms, schedule.revision]
        schedule.seen_ms = self._core.wall_ms
        self._seen[schedule.seen_ms, schedule.revision] = schedule
        if command.missed:
            self._miss(schedule, command.missed)
        if slot_ms is None:
            schedule.is_over = True
        else:
            self.arm(schedule, slot_ms, slot_ms + command.jitter_ms, command.catchup_ms)
        return True

    def arm(self, schedule: Schedule, slot_ms: int, due_ms: int, catchup_ms: int) -> None:
        """Set the timer of the next slot."""
        schedule.slot = Slot(schedule, slot_ms, due_ms, due_ms, catchup_ms)
        self._core.wall_deadlines.arm(SCHEDULE_SLOT, schedule.revision, schedule.slot)

    def due(self, slot: Slot) -> None:
        """Start the run of a slot, unless it is too late, and request the next slot."""
        schedule = slot.schedule
        schedule.slot = None
        schedule.after_ms = self._run_slot(schedule, slot)
        self._request_slot(schedule)

    def is_ahead_of(self, wall_ms: int) -> bool:
        """Return whether slots were computed with a clock that was far ahead of this time."""
        return bool(self._seen) and self._seen.peekitem()[0][0] > wall_ms + CLOCK_STEP_MS

    def follow_clock(self) -> bool:
        """Request a slot again that was computed before the clock was set back; False if there is none."""
        wall_ms = self._core.wall_ms
        if not self.is_ahead_of(wall_ms):
            return False
        schedule = self._seen.peekitem()[1]
        self.stop(schedule)
        schedule.after_ms = min(schedule.after_ms, wall_ms)
        self._request_slot(schedule)
        return True

    def requests(self, after: int = 0, limit: int = 100) -> list[SlotRequest]:
        """Return the requests for slots, oldest first. Each stays until its first `SetSlot`.

        Args:
            after: start after this revision; a newer request has a larger one.
        """
        revisions = self._requested.irange(minimum=after, inclusive=(False, True))
        return [self._requested[revision].request for revision in islice(revisions, limit)]

    def register(self, schedule: Schedule) -> None:
        """Add a schedule to the indexes, and its request for a slot if it needs one."""
        self._core.budget.spend(4)
        if not schedule.paused:
            self._seen[schedule.seen_ms, schedule.revision] = schedule
        if schedule.needs_slot:
            self._requested[schedule.revision] = schedule

    def stop(self, schedule: Schedule) -> Slot | None:
        """Cancel the next slot. Return it if it was due and only waited for its jitter."""
        self._core.budget.spend(3)
        self._requested.pop(schedule.revision, None)
        self._seen.pop((schedule.seen_ms, schedule.revision), None)
        slot, schedule.slot = schedule.slot, None
        if slot is None:
            return None
        self._core.wall_deadlines.disarm(slot)
        return slot if slot.slot_ms <= self._core.wall_ms else None

    def _no_earlier(self, after_ms: int) -> int:
        """Return now, or the last slot if that is later and was not computed with a wrong clock."""
        wall_ms = self._core.wall_ms
        return wall_ms if after_ms > wall_ms + CLOCK_STEP_MS else max(after_ms, wall_ms)

    def _run_slot(self, schedule: Schedule, slot: Slot) -> int:
        """Run a slot, unless it is too late. Return the time after which the next one must be."""
        wall_ms = self._core.wall_ms
        if slot.slot_ms <= schedule.ran_ms <= wall_ms:
            # The slot has run already, before the clock was set back.
            return schedule.ran_ms
        if wall_ms - slot.due_ms > (schedule.timing.window_ms or slot.catchup_ms):
            self._miss(schedule, 1, ("slot_ms", slot.slot_ms))
        else:
            schedule.ran_ms = slot.slot_ms
            (self._runs.skip if schedule.paused else self._runs.fire)(schedule, slot.slot_ms)
        return slot.slot_ms

    def _miss(self, schedule: Schedule, count: int, *more: tuple[str, Any]) -> None:
        core = self._core
        schedule.missed += count
        schedule.missed_ms = core.wall_ms
        core.tallies.count(KIND, schedule.name, "missed", count)
        core.events.append(Event("missed", KIND, schedule.name, more=(*more, ("slots", count))))

    def _request_slot(self, schedule: Schedule) -> None:
        self._seen.pop((schedule.seen_ms, schedule.revision), None)
        schedule.revision = self._core.tokens.next()
        schedule.seen_ms = self._core.wall_ms
        schedule.is_over = False
        self.register(schedule)
