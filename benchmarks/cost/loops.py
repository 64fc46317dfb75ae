"""Event loops that take turns in one thread, with a virtual clock, and count what they execute.

Each loop stands for a process. It runs until it would sleep; the clock advances after all have had their turn.
So the counts do not depend on the speed or the load of the machine.
"""

from __future__ import annotations

import asyncio
import functools
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from types import CodeType, FrameType
from typing import Any, TypeVar

T = TypeVar("T")

TICK_S = 0.000_25
TIMEOUT_S = 60
# In production, uvloop replaces these files of the event loop.
_NOT_COUNTED = (
    *("asyncio/base_events.py", "asyncio/selector_events.py", "asyncio/events.py"),
    *("asyncio/transports.py", "selectors.py", "cost/loops.py", "cost/cases.py"),
)
_now_s = [1_000.0]


def replace_system_calls() -> None:
    """Replace clocks, random numbers and syncs in this process. Call it before importing Coterie."""
    rng = random.Random(1)
    time.monotonic = functools.partial(_now_s.__getitem__, 0)
    time.time_ns = lambda: int((1.8e9 + _now_s[0]) * 1e9)
    time.clock_gettime_ns = lambda _: int(_now_s[0] * 1e9)
    os.urandom = vars(random)["_urandom"] = lambda size: rng.getrandbits(8 * size).to_bytes(size)
    os.fsync = os.fdatasync = _count_sync


def _count_sync(_file: int) -> None:
    asyncio.get_running_loop().events["syncs"] += 1


class Function:
    """The counts of one function. Each resumption of a coroutine is a call."""

    def __init__(self) -> None:
        self.bytecodes = self.calls = 0

    def trace(self, _frame: FrameType, event: str, _argument: object) -> Callable[..., object]:
        """Count an event of `sys.settrace`."""
        if event == "opcode":
            self.bytecodes += 1
        elif event == "return":
            self.calls += 1
        return self.trace


class Loop(asyncio.SelectorEventLoop):
    """An event loop that never sleeps.

    Attributes:
        events: the numbers of `wakeups`, `iterations` and `syncs`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.events: Counter[str] = Counter()
        self.functions: dict[CodeType, Function] = {}
        self._is_counting = False

    def start_counting(self) -> None:
        """Count from now on, which is about twenty times slower."""
        self.events.clear()
        self._is_counting = True

    def take_turn(self) -> None:
        """Run until there is nothing to do at the current time."""
        iterations = 0
        while self._has_work():
            iterations += 1
            self.stop()  # After one iteration.
            self.run_forever()
        self.events["iterations"] += iterations
        self.events["wakeups"] += iterations > 0

    def _has_work(self) -> bool:
        is_due = self._scheduled and self._scheduled[0].when() <= _now_s[0]
        return bool(self._ready or is_due or self._selector.select(0))

    def _run_once(self) -> None:
        sys.settrace(self._trace if self._is_counting else None)
        super()._run_once()
        sys.settrace(None)

    def _trace(self, frame: FrameType, _event: str, _argument: object) -> object:
        code = frame.f_code
        if code.co_filename.endswith(_NOT_COUNTED):
            return None
        if code not in self.functions:
            self.functions[code] = Function()
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return self.functions[code].trace


def run(work: Coroutine[Any, Any, T], turns: Sequence[Loop], tick_s: float = TICK_S) -> T:
    """Run a coroutine in the first loop, while all loops take their turns."""
    task = turns[0].create_task(work)
    deadline_s = _now_s[0] + TIMEOUT_S
    while not task.done():
        if _now_s[0] > deadline_s:
            raise TimeoutError(f"{task} has not ended after {TIMEOUT_S} s of virtual time")
        _now_s[0] += tick_s
        for loop in turns:
            loop.take_turn()
    return task.result()
