"""Schedules: each one puts a job when it is due, and knows nothing about workers.

`due_times.py` decides when a schedule is due, and `runs.py` puts and follows its jobs. The timer fires and the job is put
in the same step, so a failover neither loses nor repeats it.

Source: Oban's cron and River's periodic jobs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.jobs import Retry
from coterie.api.schedules import (
    DeleteSchedule,
    DueTimeOutdated,
    DueTimeSet,
    RunSchedule,
    ScheduleDeleted,
    ScheduleNotFound,
    ScheduleRan,
    ScheduleSet,
    ScheduleSummary,
    ScheduleView,
    SetDueTime,
    SetSchedule,
)
from coterie.api.schema.base import InvalidSetting, Refusal
from coterie.machine.kernel.accounts import OBJECT_BYTES, own_bytes
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import SCHEDULE_DUE
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import Table, WallTimePrimitive, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.schedules.due_times import DueTimes
from coterie.machine.primitives.schedules.records import (
    KIND,
    LAYOUT,
    Schedule,
    ScheduleRecord,
    template_bytes,
)
from coterie.machine.primitives.schedules.runs import Runs
from coterie.machine.primitives.schedules.views import members_of
from coterie.shares import EVERYBODY, ROOT


class Schedules(WallTimePrimitive):
    """All schedules.

    Attributes:
        by_name: the schedules, sorted; read-only for other modules.
    """

    kind = KIND

    def __init__(self, core: Core, jobs: Jobs) -> None:
        self._core = core
        self.by_name: SortedDict[str, Schedule] = SortedDict()
        self.names = self.by_name
        self._flows = jobs.store.flows
        self.runs = Runs(core, jobs, self.by_name)
        self.due_times = DueTimes(core, self.runs)
        self.handlers = {
            SetSchedule: self.set,
            DeleteSchedule: self.delete,
            RunSchedule: self.run,
            SetDueTime: self.set_due_time,
        }
        self.timers = {SCHEDULE_DUE: self.due_times.due}
        self.growths = {SetSchedule: self._growth}
        self.tables = (Table("schedules", ScheduleRecord, self._dump, self._load),)

    # Commands.

    def set(self, command: SetSchedule, _: RequestId) -> ScheduleSet | Refusal:
        """Create a schedule, or change the settings that the command names."""
        core, name = self._core, command.name
        core.budget.spend(ACTION)
        schedule = self.by_name.get(name)
        new = settings_after(command, schedule)
        if (refusal := self._refusal(command, new, schedule)) is not None:
            return refusal
        if schedule is None:
            schedule = Schedule(name, new.timing, new.job, new.paused, core.principal)
            self.by_name[name] = schedule
            core.accounts.add(schedule)
            core.events.append(Event("created", KIND, name))
            self.due_times.start(schedule)
            return ScheduleSet(name, "created", new.paused)
        is_changed = (new.timing, new.job) != (schedule.timing, schedule.job)
        if command.names_job:
            with core.accounts.changing(schedule):
                schedule.job, schedule.principal = new.job, core.principal
        if is_changed:
            core.events.append(Event("configured", KIND, name))
        if (new.timing, new.paused) != (schedule.timing, schedule.paused):
            self.due_times.change(schedule, new.timing, new.paused)
            is_changed = True
        return ScheduleSet(name, "changed" if is_changed else "unchanged", new.paused)

    def delete(self, command: DeleteSchedule, _: RequestId) -> ScheduleDeleted | Refusal:
        """Delete a schedule, but not its jobs."""
        core, name = self._core, command.name
        if (schedule := self.by_name.pop(name, None)) is None:
            return ScheduleNotFound(name)
        self.due_times.stop(schedule)
        core.accounts.remove(schedule)
        core.tallies.forget(KIND, name)
        core.events.append(Event("removed", KIND, name))
        return ScheduleDeleted(name)

    def run(self, command: RunSchedule, _: RequestId) -> ScheduleRan | Refusal:
        """Start a run as if the schedule were due now, even if it is paused."""
        schedule = self.by_name.get(command.name)
        return ScheduleNotFound(command.name) if schedule is None else self.runs.run_now(schedule)

    def set_due_time(self, command: SetDueTime, _: RequestId) -> DueTimeSet | Refusal:
        """Set the next due time, as computed by the leader, unless it is outdated."""
        schedule = self.by_name.get(command.name)
        return (
            DueTimeSet()
            if schedule and self.due_times.set(schedule, command)
            else DueTimeOutdated()
        )

    def _refusal(
        self, command: SetSchedule, new: SetSchedule, schedule: Schedule | None
    ) -> Refusal | None:
        """Return why a schedule cannot have the `new` settings, or None."""
        core, timing = self._core, new.timing
        if schedule is None and not (timing.every_ms or timing.cron or new.job.tube):
            return ScheduleNotFound(command.name)
        if bool(timing.every_ms) == bool(timing.cron):
            return InvalidSetting("every" if timing.every_ms else "cron", "every_or_cron")
        if timing.every_ms and timing.timezone:
            return InvalidSetting("timezone", "needs_cron")
        if timing.cron and timing.start_ms:
            return InvalidSetting("start", "needs_every")
        if not new.job.tube:
            return InvalidSetting("job.tube", "new_job")
        if schedule is None:
            return core.full("schedules", limits.SCHEDULES_MAX, command.name)
        is_other = core.principal not in {schedule.principal, ROOT, EVERYBODY}
        if is_other and command.names_job and not command.job.tube:
            # The node that checked the right for the tube may not have known this job yet.
            return InvalidSetting("job", "job_of_other_principal")
        return None

    def _growth(self, commands: Sequence[SetSchedule], principal: str) -> int:
        total = 0
        for command in commands:
            schedule = self.by_name.get(command.name)
            if command.names_job:
                size = text_bytes(command.name) + template_bytes(
                    settings_after(command, schedule).job
                )
                before = 0 if schedule is None else own_bytes(principal, schedule)
                total += max(0, OBJECT_BYTES["schedules"] + size - before)
        return total

    # The interface of primitives.

    def settle(self, name: str) -> None:
        """Start the run that has waited for the end of the last one."""
        self.runs.start_next(name)

    def is_ahead_of(self, wall_ms: int) -> bool:
        return self.due_times.is_ahead_of(wall_ms)

    def process_wall_time(self) -> bool:
        return self.due_times.follow_clock()

    # Reading.

    def summary(self, name: str, now_ms: int) -> ScheduleSummary:
        """Return a schedule that exists, without its history."""
        return ScheduleSummary(
            **members_of(
                self.by_name[name], self.runs.of(name), self._flows, self._core.outages, now_ms
            )
        )

    def view(self, name: str, now_ms: int) -> ScheduleView | None:
        """Return one schedule; None if it does not exist."""
        if (schedule := self.by_name.get(name)) is None:
            return None
        history = self._core.tallies.runs.get(name) or [*filter(None, [schedule.last_run])]
        return ScheduleView(
            **members_of(schedule, self.runs.of(name), self._flows, self._core.outages, now_ms),
            history=history,
        )

    # Snapshots.

    def _dump(self) -> WeightedRows:
        for schedule in self.by_name.values():
            due_time = schedule.due_time
            times = (
                None
                if due_time is None
                else [due_time.due_at_ms, due_time.run_at_ms, due_time.catchup_ms]
            )
            weight = 2 + weight_of(schedule.data_bytes + schedule.error_bytes)
            yield weight, LAYOUT.dump(schedule, due_time=times)

    def _load(self, records: Iterable[ScheduleRecord], _: Restoring) -> None:
        for record in records:
            schedule = self.by_name[record.name] = LAYOUT.load(record, due_time=None)
            self._core.accounts.add(schedule)
            if record.due_time is not None:
                self.due_times.arm(schedule, *record.due_time)
            self.due_times.register(schedule)


def settings_after(command: SetSchedule, schedule: Schedule | None) -> SetSchedule:
    """Return a command with all settings that a schedule has after it; see `api/schema/settings.py`."""
    new = command.settings.merge(command, command.named, schedule)
    if new.job.retry == Retry():
        new = replace(new, job=replace(new.job, retry=None))
    if new.timing.cron and not new.timing.timezone:
        return replace(new, timing=replace(new.timing, timezone="UTC"))
    return new
