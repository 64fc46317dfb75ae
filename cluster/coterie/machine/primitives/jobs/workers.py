"""What each worker has reserved, so that a suspect can run alone; see `failures.py`.

An idle worker gets a suspect at once. For a busy one, the suspect is *deferred*: it is delayed until that
worker is idle. From then until the end of the suspect's attempt, the worker is *blocked*, and gets no other
job. Other workers continue. A worker without a name or a session is never known to be busy.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.tubes import KIND, Hold, Job, TubeQueueEntry

_UNBLOCKED: Final = "unblocked worker"
"""The kind of the hand-over to a worker that may get jobs again. Its name is the key of the worker."""

_WAITS_MAX: Final = 16
"""Waits of one worker that this hand-over serves. A process has one for each of its worker objects."""


def key_of(principal: str, name: str | None, *, is_front: bool) -> str | None:
    """Return the key of a worker with a name or a session; None if the rule does not apply to it."""
    return None if name is None or is_front else f"{principal}\n{name}"


class _Load(msgspec.Struct, gc=False):
    """The reservations of a worker. `first` is None as soon as it has had two at the same time."""

    first: Hold | None
    holds: int = 0
    suspects: int = 0


class Workers:
    """The workers that have reservations, by key.

    Args:
        end_delay: makes a delayed job ready.
    """

    def __init__(self, core: Core, end_delay: Callable[[Job], None]) -> None:
        self._core = core
        self._end_delay = end_delay
        self._loads: dict[str, _Load] = {}
        self._deferred: dict[str, Job] = {}
        # By name, and in order of arrival.
        self._waits: dict[str, dict[int, TubeQueueEntry]] = {}
        core.settlers[_UNBLOCKED] = self._settle

    def is_busy(self, key: str | None) -> bool:
        """Return whether a worker has a reservation."""
        return key in self._loads

    def is_blocked(self, key: str | None) -> bool:
        """Return whether a worker runs a suspect, or has to become idle for one."""
        load = self._loads.get(key or "")
        return key in self._deferred or (load is not None and load.suspects > 0)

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
        if hold.is_suspect or (not load.holds and key in self._deferred):
            self._core.mark_dirty(_UNBLOCKED, key)

    def count_deferred(self, key: str, job: Job, sign: int) -> None:
        """Note that a suspect begins (1) or ends (-1) to wait for a worker."""
        if sign > 0:
            self._deferred[key] = job
        else:
            del self._deferred[key]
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
        if key not in self._loads and key in self._deferred:
            job = self._deferred[key]
            # The worker has become idle for this job, so its tube is next.
            job.tube.served = 0
            self._end_delay(job)
        elif not self.is_blocked(key):
            for entry in islice(self._waits.get(key.partition("\n")[2], {}).values(), _WAITS_MAX):
                self._core.budget.spend(1 + len(entry.tubes) // 8)
                for tube in entry.tubes:
                    if tube.ready:
                        self._core.mark_dirty(KIND, tube.name)
