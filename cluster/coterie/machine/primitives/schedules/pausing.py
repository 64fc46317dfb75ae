"""Pause all schedules of a principal. There is no index by principal, so this examines all, in steps."""

from __future__ import annotations

from collections.abc import Iterable

from sortedcontainers import SortedDict

from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.primitive import Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.primitives.schedules.due_times import DueTimes
from coterie.machine.primitives.schedules.records import Schedule

PAUSING = "pausing"
"""Settling this kind, by the name of a principal, pauses its schedules."""


class _PositionRecord(Record):
    principal: str
    schedule: str


class Pausing:
    """The principals whose schedules are being paused.

    Attributes:
        positions: by principal, the name of the schedule that is examined next.
    """

    def __init__(
        self, core: Core, schedules: SortedDict[str, Schedule], due_times: DueTimes
    ) -> None:
        self._core = core
        self._schedules = schedules
        self._due_times = due_times
        self.positions: dict[str, str] = {}
        self.table = Table("pausing principals", _PositionRecord, self._dump, self._load)
        core.settlers[PAUSING] = self._continue

    def begin(self, principal: str) -> None:
        """Begin to pause the schedules of a principal, after the current action."""
        self.positions[principal] = ""
        self._core.mark_dirty(PAUSING, principal)

    def _continue(self, principal: str) -> None:
        core = self._core
        if (position := self.positions.get(principal)) is None:
            return  # A batch has begun it twice.
        for name in self._schedules.irange(position):
            if core.interrupts(PAUSING, principal):
                self.positions[principal] = name
                return
            core.budget.left -= 1
            schedule = self._schedules[name]
            if schedule.principal == principal and not schedule.paused:
                core.budget.spend(ACTION // 2)
                self._due_times.change(schedule, schedule.timing, paused=True)
        del self.positions[principal]

    def _dump(self) -> WeightedRows:
        return ((1, [principal, position]) for principal, position in self.positions.items())

    def _load(self, records: Iterable[_PositionRecord], restoring: Restoring) -> None:
        for record in records:
            self.positions[record.principal] = record.schedule
