"""What each worker has reserved, so that a suspect can run alone; see `failures.py`.

An idle worker gets a suspect at once. If it is offered to a busy one, the suspect is *deferred*: it is delayed,
and that worker is *blocked*, so that it gets no job and becomes idle. The first idle worker gets the suspect before
any other job, and is blocked during the attempt. Other workers continue. So does this one whenever it is idle and
cannot have the suspect, for example because its tube is paused.

A worker may never become idle, for example if its job waits for another one. So a deferral ends after a time, and the
suspect then runs beside other jobs. That time doubles with each death, until it is longer than those jobs.

A worker without a name or a session is never known to be busy or idle.
"""

from __future__ import annotations

from typing import Final

import msgspec
from sortedcontainers import SortedList

from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.tubes import KIND, Hold, Job, Tube, TubeQueueEntry

_UNBLOCKED: Final = "unblocked worker"
"""The kind of the hand-over to a worker that may get jobs again. Its name is the key of the worker."""


def deferral_ms(job: Job) -> int:
    """Return how long a suspect waits for an idle worker: 30 s after one death, and at most about an hour."""
    return 15_000 << min(job.counters.deaths, 8)


def key_of(principal: str, name: str | None, *, is_front: bool) -> str | None:
    """Return the key of a worker with a name or a session; None if the rule does not apply to it."""
    return None if name is None or is_front else f"{principal}\n{name}"


class _Load(msgspec.Struct, gc=False):
    """The reservations of a worker. `first` is None as soon as it has had two at the same time."""

    first: Hold | None
    holds: int = 0
    suspects: int = 0


class Workers:
    """The workers that have reservations, by key. `jobs` are all jobs by id."""

    def __init__(self, core: Core, jobs: dict[int, Job]) -> None:
        self._core = core
        self._jobs = jobs
        self._loads: dict[str, _Load] = {}
        # Tube and id of the deferred suspects, and the workers that they block.
        self._deferred: SortedList[tuple[str, int]] = SortedList()
        self._draining: dict[str, None] = {}
        # By name, and in order of arrival.
        self._waits: dict[str, dict[int, TubeQueueEntry]] = {}
        core.settlers[_UNBLOCKED] = self._settle

    def is_busy(self, key: str | None) -> bool:
        """Return whether a worker has a reservation."""
        return key in self._loads

    def is_blocked(self, key: str | None) -> bool:
        """Return whether a worker runs a suspect, or has to become idle for one."""
        load = self._loads.get(key or "")
        return load is not None and (load.suspects > 0 or key in self._draining)

    def deferred_in(self, tube: Tube) -> Job | None:
        """Return the oldest deferred suspect of a tube, if the tube allows its reservation now."""
        if not self._draining:
            return None
        self._core.budget.spend(1)
        name, id = next(self._deferred.irange((tube.name,)), (None, 0))
        return self._jobs[id] if name == tube.name and tube.allows(self._jobs[id]) else None

    def add(self, hold: Hold) -> None:
        """Count a reservation, and mark it and the worker's other ones as shared."""
        if (
            key := key_of(hold.principal, hold.worker or hold.session, is_front=hold.is_front)
        ) is None:
            return
        if (load := self._loads.get(key)) is None:
            load = self._loads[key] = _Load(None if hold.is_shared else hold)
        else:
            hold.is_shared = True
            if load.first is not None:
                load.first.is_shared, load.first = True, None
        load.holds += 1
        load.suspects += hold.is_suspect

    def remove(self, hold: Hold) -> None:
        """Undo `add`."""
        if (
            key := key_of(hold.principal, hold.worker or hold.session, is_front=hold.is_front)
        ) is None:
            return
        load = self._loads[key]
        load.holds -= 1
        load.suspects -= hold.is_suspect
        if not load.holds:
            del self._loads[key]
        if hold.is_suspect or (not load.holds and self._draining):
            self._core.mark_dirty(_UNBLOCKED, key)

    def count_deferred(self, key: str, job: Job, sign: int) -> None:
        """Note that a suspect begins (1) or ends (-1) to wait for a worker."""
        if sign > 0:
            self._deferred.add((job.tube.name, job.id))
            self._draining[key] = None
        else:
            self._deferred.remove((job.tube.name, job.id))
            del self._draining[key]
            self._core.mark_dirty(_UNBLOCKED, key)

    def count_wait(self, entry: TubeQueueEntry, sign: int) -> None:
        """Note that a worker begins (1) or ends (-1) to wait for jobs."""
        if (name := entry.worker or entry.session) is None or entry.is_front:
            return
        if sign > 0:
            self._waits.setdefault(name, {})[entry.arrival] = entry
        else:
            del self._waits[name][entry.arrival]
            if not self._waits[name]:
                del self._waits[name]

    def _settle(self, key: str) -> None:
        budget = self._core.budget
        for entry in budget.some(self._waits.get(key.partition("\n")[2], {}).values()):
            budget.spend(len(entry.tubes) // 8)
            for tube in entry.tubes:
                if tube.ready or self.deferred_in(tube):
                    self._core.mark_dirty(KIND, tube.name)
