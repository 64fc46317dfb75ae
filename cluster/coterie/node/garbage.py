"""Free memory without long pauses.

Python's garbage collector stops the process for about 0.1 s per million objects that it examines, and a
million sessions with a lock each are ten million objects.
"""

from __future__ import annotations

import gc
import sys
from collections import deque

from sortedcontainers import SortedList

from coterie.host.memory import release_freed, resident_bytes
from coterie.machine.machine import Machine

_BLOCKS_PER_OBJECT = 20
"""Blocks of memory that an object of the state needs at most; usually it needs half of them."""

_GARBAGE_BLOCKS = 250_000


class Collector:
    """Examines young objects often, and all objects only if much garbage is likely."""

    def __init__(self) -> None:
        # The most blocks that a collection has left beyond those that the size of the state explains.
        self._unexplained = sys.getallocatedblocks()
        self._least_resident = 0

    def take_over(self) -> None:
        """Stop the full collections of this process. Call this before the state is loaded."""
        gc.collect()
        gc.freeze()  # These objects live as long as the process.
        gc.set_threshold(10_000, 1, 2**31 - 1)

    def collect_young(self) -> None:
        """Examine the new objects. Call this about once a second.

        Python starts a collection by the number of new objects minus freed ones. With a state of constant size,
        it would never start one, and the young objects would pile up for one long pause.
        """
        gc.collect(1)

    def collect_old(self, objects: int) -> None:
        """Examine all objects if the process has many more blocks of memory than its state can explain.

        Counting the blocks is cheap: ten million take 10 ms.

        Args:
            objects: number of objects in the state.
        """
        explained = objects * _BLOCKS_PER_OBJECT
        if sys.getallocatedblocks() - explained > self._unexplained + _GARBAGE_BLOCKS:
            gc.collect()
            self._unexplained = max(self._unexplained, sys.getallocatedblocks() - explained)

    def collect_large(self, memory_max: int) -> None:
        """Examine all objects if the process has grown beyond its limit. Call this about once a second.

        `collect_old` misses garbage that has few but large blocks, such as the body of a refused request, to which
        its traceback refers.
        """
        resident = resident_bytes()
        self._least_resident = min(self._least_resident, resident)
        if resident > max(memory_max, self._least_resident + memory_max // 8):
            gc.collect()
            release_freed()
            self._least_resident = resident_bytes()


def dismantle(machine: Machine) -> None:
    """Empty the tables of a state that is no longer used.

    The garbage collector does not track jobs, so it would never free the cycles through them. The records in the
    tables are not changed, nor are events and rights, which others may still read.
    """
    # Walk through all objects of the machine, and empty each container on the way. `found` grows in the loop.
    found: list[object] = [machine.core, *machine.primitives]
    seen = {id(one) for one in (*found, machine.core.events)}
    found.remove(machine.access)
    for one in found:
        if isinstance(one, dict | list | set | deque | SortedList):
            pop = one.popitem if isinstance(one, dict) else one.pop
            # One by one, so that a restore in a thread does not stop the event loop.
            while one:
                pop()
        elif type(one).__module__.startswith("coterie.machine."):
            parts = vars(one).values() if hasattr(one, "__dict__") else gc.get_referents(one)
            found += [part for part in parts if id(part) not in seen]
            seen.update(map(id, parts))
