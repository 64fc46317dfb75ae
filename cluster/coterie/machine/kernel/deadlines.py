"""Deadlines: heaps for the timers of the state machine.

The heap contains (deadline, kind, order, target). The target has its current deadline, which may be
later than in the heap, or DISARMED. Such outdated entries are corrected or dropped when they reach the
top of the heap. A keepalive therefore only sets an attribute. Nodes drop such entries at different
times, so a dead entry must never become valid again. Timers are not part of snapshots: their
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
SCHEDULE_DUE = 11
RESOURCE_SWEPT = 12
TASK_RETRY = 13
SESSIONS_REVOKED = 14
TUBE_RATE = 15
FINISHED_JOBS_EXPIRE = 16
ROOM_OPENS = 17

_COMPACT_FROM = 64
_CORRECTED_MAX = 200


class Timed(Protocol):
    """A target, with its deadline in ms of cluster time, or DISARMED. It must be equal only to itself."""

    deadline_ms: int


_Entry = tuple[int, int, int, Timed]


class Deadlines:
    """Timers in the order (deadline, kind, order)."""

    __slots__ = ("_dead", "_dead_of", "_heap", "_valid")

    def __init__(self) -> None:
        self._heap: list[_Entry] = []
        # For each target that has dead entries: their number, and its valid entry if it is armed.
        self._dead_of: dict[Timed, int] = {}
        self._valid: dict[Timed, _Entry] = {}
        self._dead = 0

    def __len__(self) -> int:
        """Return the number of armed timers."""
        return len(self._heap) - self._dead

    def arm(self, kind: int, order: int, target: Timed) -> None:
        """Arm a target that is not armed. (kind, order) must be unique.

        Its `deadline_ms` may be changed to a later time afterwards; for an earlier one, see `advance`.
        """
        entry = target.deadline_ms, kind, order, target
        heapq.heappush(self._heap, entry)
        if target in self._dead_of:
            self._valid[target] = entry

    def advance(self, kind: int, order: int, target: Timed, deadline_ms: int) -> None:
        """Move the deadline of an armed target to an earlier time; do nothing if it is not earlier."""
        if deadline_ms < target.deadline_ms:
            target.deadline_ms = deadline_ms
            entry = self._valid[target] = deadline_ms, kind, order, target
            heapq.heappush(self._heap, entry)
            self._count_dead(target)

    def disarm(self, target: Timed) -> None:
        """Disarm a target, if it is armed."""
        if target.deadline_ms == DISARMED:
            return
        target.deadline_ms = DISARMED
        if self._valid:
            self._valid.pop(target, None)
        self._count_dead(target)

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
        self._valid.pop(target, None)
        return kind, target

    def _correct(self) -> bool:
        """Move or drop the top of the heap if it is outdated. Return False if it is not."""
        heap = self._heap
        deadline_ms, kind, order, target = entry = heap[0]
        if target in self._dead_of and self._valid.get(target) is not entry:
            heapq.heappop(heap)
            self._dead -= 1
            if others := self._dead_of.pop(target) - 1:
                self._dead_of[target] = others
            else:
                self._valid.pop(target, None)
        elif target.deadline_ms == deadline_ms:
            return False
        else:
            entry = target.deadline_ms, kind, order, target
            heapq.heapreplace(heap, entry)
            if target in self._valid:
                self._valid[target] = entry
        return True

    def _count_dead(self, target: Timed) -> None:
        heap, dead_of, valid = self._heap, self._dead_of, self._valid
        dead_of[target] = dead_of.get(target, 0) + 1
        self._dead += 1
        # Amortised O(1): n entries are compacted after at least n / 2 calls.
        if len(heap) >= _COMPACT_FROM and self._dead * 2 > len(heap):
            # Keep the entries, although some have outdated deadlines: new tuples take four times as long.
            self._heap = [entry for entry in heap if entry[3] not in dead_of]
            self._heap += valid.values()
            heapq.heapify(self._heap)
            self._dead, self._dead_of, self._valid = 0, {}, {}
