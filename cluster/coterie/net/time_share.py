"""The scheduler for the work of clients in the event loop.

A node has one thread, and a write needs about ten iterations of its loop. So each kind of work that clients can cause
gets a limited part of every iteration, and its steps wait for turns when that part is used up.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final, Protocol, TypeAlias

import structlog

from coterie.shares import EVERYBODY, Turns, group_of

SLOW_S: Final = 0.02
"""Duration of a slow step."""

_ITERATION_S_MAX: Final = 0.1

_PAUSE_S_MAX: Final = 1.0
"""A step may seem to take minutes because the process was stopped."""

Step: TypeAlias = Callable[[], bool | None]
"""Does a limited amount of work, and returns True if it needs another turn."""


class Source(Protocol):
    """A connection or a request. It has at most one step in a `TimeShare`, and is closed if that fails."""

    @property
    def owner(self) -> str: ...
    def force_close(self) -> None: ...


class TimeShare:
    """Runs the steps of one kind of work. Owners get the same time; see `coterie.shares`.

    A step cannot be interrupted, so after a slow one, its owner pauses for the same time. It therefore gets at most
    half, as of every quota.

    Args:
        iteration_s: the time in each loop iteration.
        keeps_up: when the time is used up, the next iteration has at least half of what the rest of the loop has
            taken. Renewals are among these steps, and on a slow machine, a fixed time would be too small a part.
        step_s_min: the least that a step counts for, if most of its work follows in other callbacks.
        rest: when the time is used up, all owners pause for this multiple of it.
        group: returns whose turns an owner uses. By default, all strangers count as one principal.
        is_congested: returns whether an owner must pause until the effects of its steps are processed.
        in_order_max: while an owner has more steps, its newest is first. If steps have a time limit and arrive too
            fast, some then succeed. In order of arrival, each would run when it is about to fail.
            Source: "adaptive LIFO" in Maurer, "Fail at scale" (2015).
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: Callable[[], float],
        iteration_s: float,
        *,
        keeps_up: bool = False,
        step_s_min: float = 0.0,
        rest: float = 0.0,
        group: Callable[[str], str] = group_of,
        is_congested: Callable[[str], bool] | None = None,
        in_order_max: float = math.inf,
    ) -> None:
        self._loop = loop
        self._clock = clock
        self._iteration_s = self._left_s = iteration_s
        self._keeps_up = keeps_up
        self._slow_s = SLOW_S
        self._used_up_at = 0.0
        self._step_s_min = step_s_min
        self._rest = rest
        self._in_order_max = in_order_max
        self._group = group
        self._is_congested = is_congested
        self._turns: Turns[Source, Step] = Turns()
        self._is_running = self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._turns)

    def run(self, source: Source, step: Step) -> None:
        """Run a step at once while there is time, and otherwise in a turn of its owner."""
        self._turns.add(self._group(source.owner), source, step)
        if not self._is_running:
            self._take_turns()

    def run_later(self, source: Source, step: Step) -> None:
        """Run a step in a turn of its owner, after the caller has returned."""
        self._turns.add(self._group(source.owner), source, step)
        self._schedule()

    def discard(self, source: Source) -> None:
        """Drop the step of a source, if it has one."""
        self._turns.discard(self._group(source.owner), source)

    def _take_turns(self) -> None:
        turns, clock = self._turns, self._clock
        if self._left_s <= 0:
            return  # The next turns are scheduled.
        self._is_running, now = True, clock()
        while self._left_s > 0 and (turn := turns.pop(self._in_order_max)) is not None:
            owner, source, step = turn
            try:
                if step():
                    turns.add(self._group(source.owner), source, step)
            except Exception:  # noqa: BLE001 - an error must not affect other connections
                _log.exception("internal error; connection closed")
                source.force_close()
            began, now = now, clock()
            seconds = max(now - began, self._step_s_min)
            self._left_s -= seconds
            if seconds > self._slow_s and owner != EVERYBODY:
                self._loop.call_later(min(seconds, _PAUSE_S_MAX), self._resume, owner)
            elif self._is_congested is not None and self._is_congested(owner):
                self._loop.call_later(self._iteration_s, self._resume, owner)
            else:
                turns.done(owner, seconds)
        self._is_running = False
        if self._left_s <= 0:
            self._used_up_at = now
            self._schedule(min(self._rest * (self._iteration_s - self._left_s), _PAUSE_S_MAX))

    def _resume(self, owner: str) -> None:
        if self._is_congested is not None and self._is_congested(owner):
            self._loop.call_later(self._iteration_s, self._resume, owner)
        else:
            self._turns.done(owner, 0.0)
            self._schedule()

    def _schedule(self, pause_s: float = 0.0) -> None:
        if not self._is_scheduled and not self._is_running:
            self._is_scheduled, loop = True, self._loop
            if pause_s:
                loop.call_later(pause_s, self._continue)
            else:
                loop.call_soon(self._continue)

    def _continue(self) -> None:
        left_s = self._iteration_s
        if self._left_s <= 0 and self._keeps_up:
            left_s = max(left_s, min((self._clock() - self._used_up_at) / 2, _ITERATION_S_MAX))
        # On a slow machine, any step can seem slow.
        self._slow_s = max(SLOW_S, 2 * left_s)
        self._is_scheduled, self._left_s = False, left_s
        self._take_turns()


_log = structlog.get_logger("coterie.net")
