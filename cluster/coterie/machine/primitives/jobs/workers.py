"""The reservations of each worker, so that it gets few suspects at a time; see `failures.py`.

The rule does not apply to a worker without a name or a session, or to the clients of beanstalkd and goyaad. Each of
their jobs counts as their only one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.tubes import KIND, Reservation, Tube, TubeQueueEntry

_SUSPECTS_PART: Final = 4
"""A worker can hold one suspect, and this part of those that are ready in a tube."""

_NEXT_SUSPECT: Final = "next suspect"
"""The kind of pending work that offers suspects to a worker whose suspect has ended."""


def key_of(principal: str, name: str | None, *, is_front: bool = False) -> str | None:
    """Return the key of a worker with a name or a session; None if the rule does not apply to it."""
    return None if name is None or is_front else f"{principal}\n{name}"


def worker_of(one: Reservation | TubeQueueEntry) -> str | None:
    """Return the key of the worker that has a reservation, or waits for one."""
    return key_of(one.principal, one.worker or one.session, is_front=one.is_front)


class _Load(msgspec.Struct, gc=False):
    """The reservations of a worker. `first` is None as soon as it has had two at the same time."""

    first: Reservation | None
    reservations: int = 0
    suspects: int = 0


class Workers:
    """The workers that have reservations, by key."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._loads: dict[str, _Load] = {}
        # By name, and in order of arrival.
        self._waits: dict[str, dict[int, TubeQueueEntry]] = {}
        core.settlers[_NEXT_SUSPECT] = self._offer_suspects

    def takes_suspect(self, key: str | None, tube: Tube) -> bool:
        """Return whether a worker may get a suspect of a tube now."""
        return (
            key not in self._loads or self._loads[key].suspects <= tube.suspects // _SUSPECTS_PART
        )

    def add(self, reservations: Sequence[Reservation], is_suspect: bool) -> None:
        """Count the reservations of a run, and mark them and the worker's other ones as shared."""
        first = reservations[0]
        if (key := worker_of(first)) is None:
            return
        if (load := self._loads.get(key)) is None:
            load = self._loads[key] = _Load(None if first.is_shared else first)
        load.reservations += len(reservations)
        load.suspects += is_suspect
        if load.reservations > 1:
            for each in reservations:
                each.is_shared = True
            if load.first is not None:
                load.first.is_shared, load.first = True, None

    def remove(self, reservation: Reservation, is_suspect: bool, count: int) -> None:
        """Undo `add` for a run of this length, given its first reservation."""
        if (key := worker_of(reservation)) is None:
            return
        load = self._loads[key]
        load.reservations -= count
        if not load.reservations:
            del self._loads[key]
        if is_suspect:
            load.suspects -= 1
            self._core.mark_dirty(_NEXT_SUSPECT, key)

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

    def _offer_suspects(self, key: str) -> None:
        budget = self._core.budget
        for entry in budget.some(self._waits.get(key.partition("\n")[2], {}).values()):
            budget.spend(len(entry.tubes) // 8)
            for tube in entry.tubes:
                if tube.suspects:
                    self._core.mark_dirty(KIND, tube.name)
