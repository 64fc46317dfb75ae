"""Pause all schedules of a principal. Tasks have no index by principal, so this examines all, in steps."""

from __future__ import annotations

from collections.abc import Iterable
from typing import cast

from sortedcontainers import SortedDict

from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.primitive import Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.primitives.tasks.pools import TaskPool
from coterie.machine.primitives.tasks.store import TaskStore

PAUSING = "pausing"
"""Settling this kind, by the name of a principal, pauses its schedules."""


class _PositionRecord(Record):
    principal: str
    pool: str
    task: str


class Pausing:
    """The principals whose schedules are being paused.

    Attributes:
        positions: by principal, the pool and the id of the task that is examined next.
    """

    def __init__(self, core: Core, store: TaskStore) -> None:
        self._core = core
        self._pools = cast("SortedDict[str, TaskPool]", store.pools)
        self._slots = store.slots
        self.positions: dict[str, tuple[str, str]] = {}
        self.table = Table("pausing principals", _PositionRecord, self._dump, self._load)
        core.settlers[PAUSING] = self._continue

    def begin(self, principal: str) -> None:
        """Begin to pause the schedules of a principal, after the current action."""
        self.positions[principal] = "", ""
        self._core.mark_dirty(PAUSING, principal)

    def _continue(self, principal: str) -> None:
        core, pools = self._core, self._pools
        if (position := self.positions.get(principal)) is None:
            return  # A batch has begun it twice.
        first_pool, first_id = position
        for name in pools.irange(first_pool):
            pool, start = pools[name], first_id if name == first_pool else ""
            if core.interrupts(PAUSING, principal):
                self.positions[principal] = name, start
                return
            for id in pool.ids.irange(start):
                if core.interrupts(PAUSING, principal):
                    self.positions[principal] = name, id
                    return
                core.budget.left -= 1
                task = pool.tasks[id]
                if task.principal == principal and task.timing is not None:
                    core.budget.spend(ACTION // 2 + len(task.runs))
                    self._slots.pause(task, True)
            core.budget.spend(2)
        del self.positions[principal]

    def _dump(self) -> WeightedRows:
        return ((1, [principal, *position]) for principal, position in self.positions.items())

    def _load(self, records: Iterable[_PositionRecord], restoring: Restoring) -> None:
        for record in records:
            self.positions[record.principal] = record.pool, record.task
