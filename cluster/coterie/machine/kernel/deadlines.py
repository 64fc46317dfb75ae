"""Deadlines: heaps for the timers of the state machine.

The heap contains (deadline, kind, order, target). The target has its current deadline, which may be
later than in the heap, or DISARMED. Such outdated entries are corrected or dropped when they reach the
top of the heap. A keepalive therefore only sets an attribute. Timers are not part of snapshots: their
owners store the deadlines, and arm them again after a load.
Source: Varghese & Lauck compare the alternatives; beanstalkd and asyncio do the same.
"""

from __future__ import annotations

import heapq
from typing import Protocol

DISARMED = -1

# Kinds of timers. At the same time, smaller kinds are due first. A session ends before a wait, so a
# waiter gets an object that is released at its own deadline.
SESSION_ENDS = 1
REVOKED_GRANT_ENDS = 2
WAIT_ENDS = 3
FIFO_ACCEPT = 4
FIFO_DONE = 5
FIFO_UNUSED = 6
ROOM_SLIDES = 7
JOB_DUE = 8
JOB_TTR = 9
TUBE_RESUMES = 10
TASK_SLOT = 11
RESOURCE_SWEPT = 12
TASK_RETRY = 13
SESSIONS_REVOKED = 14
TUBE_RATE = 15
FINISHED_JOBS_EXPIRE = 16
ROOM_OPENS = 17

_COMPACT_FROM = 64
_CORRECTED_MAX = 200


class Timed(Protocol):
    """A target, with its deadline in ms of cluster time, or DISARMED."""

    deadline_ms: int


_Entry = tuple[int, int, int, Timed]


class Deadlines:
    """Timers in the order (deadline, kind, order)."""

    __slots__ = ("_advanced", "_dead", "_heap")

    def __init__(self) -> None:
        self._heap: list[_Entry] = []
        # The one valid entry of each armed target that has been advanced.
        self._advanced: dict[Timed, _Entry] = {}
        self._dead = 0

    def __len__(self) -> int:
        """Return the number of armed timers."""
        return len(self._heap) - self._dead

    def arm(self, kind: int, order: int, target: Timed) -> None:
        """Arm a target once. (kind, order) must be unique.

        Its `deadline_ms` may be changed to a later time afterwards; for an earlier one, see `advance`.
        """
        heapq.heappush(self._heap, (target.deadline_ms, kind, order, target))

    def advance(self, kind: int, order: int, target: Timed, deadline_ms: int) -> None:
        """Move the deadline of an armed target to an earlier time; do nothing if it is not earlier."""
        if deadline_ms < target.deadline_ms:
            target.deadline_ms = deadline_ms
            entry = self._advanced[target] = deadline_ms, kind, order, target
            heapq.heappush(self._heap, entry)
            self._count_dead()

    def disarm(self, target: Timed) -> None:
        """Disarm a target, if it is armed."""
        if target.deadline_ms == DISARMED:
            return
        target.deadline_ms = DISARMED
        if self._advanced:
            self._advanced.pop(target, None)
        self._count_dead()

    def next_ms(self) -> int | None:
        """Return the earliest deadline; None if no timer is armed.

        If very many entries are outdated, return an earlier time. It differs between nodes, so it must
        not influence the state.
        """
        heap = self._heap
        for _ in range(_CORRECTED_MAX):
            if not heap or not self._correct():
                break
        return heap[0][0] if heap else None

    def first_due(self, now_ms: int) -> tuple[int, int, int] | None:
        """Return (deadline, kind, order) of the first timer if it is due."""
        heap = self._heap
        while heap and heap[0][0] <= now_ms:
            if not self._correct():
                return heap[0][:3]
        return None

    def pop_due(self, now_ms: int) -> tuple[int, Timed] | None:
        """Disarm and return (kind, target) of the first deadline that is due, if any."""
        if not self._heap or self.first_due(now_ms) is None:
            return None
        _, kind, _, target = heapq.heappop(self._heap)
        target.deadline_ms = DISARMED
        self._advanced.pop(target, None)
        return kind, target

    def _correct(self) -> bool:
        """Move or drop the top of the heap if it is outdated. Return False if it is not."""
        heap = self._heap
        deadline_ms, kind, order, target = entry = heap[0]
        if target.deadline_ms == deadline_ms:
            return False
        if self._is_dead(entry):
            heapq.heappop(heap)
            self._dead -= 1
        else:
            entry = target.deadline_ms, kind, order, target
            heapq.heapreplace(heap, entry)
            if target in self._advanced:
                self._advanced[target] = entry
        return True

    def _is_dead(self, entry: _Entry) -> bool:
        return entry[3].deadline_ms == DISARMED or self._advanced.get(entry[3], entry) is not entry

    def _count_dead(self) -> None:
        self._dead += 1
        heap, advanced = self._heap, self._advanced
        # Amortised O(1): n entries are compacted after at least n / 2 calls.
        if len(heap) >= _COMPACT_FROM and self._dead * 2 > len(heap):
            # Keep the entries, although some have outdated deadlines: new tuples take four times as long.
            heap = [entry for entry in heap if entry[3].deadline_ms != DISARMED]
            self._heap = [entry for entry in heap if not self._is_dead(entry)] if advanced else heap
            heapq.heapify(self._heap)
            self._dead = 0
