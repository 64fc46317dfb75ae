"""The parts of the *pool*, which is the memory for the state. They add up to it, so none can push out another.

Finished jobs have no part of their own. They use the room that objects leave, and are dropped when it is needed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from coterie.api import limits

_UNLIMITED: Final = 1 << 60


class Parts(NamedTuple):
    """Sizes in bytes.

    Attributes:
        data: the limit of all objects together, for requests that add data, such as jobs.
        reserve: further room for sessions, locks, reservations and waits.
        errors: the messages and tracebacks of tasks, and of jobs that are not finished.
        keys, slots: the two tables of `keys.py`.
        finished: the limit of finished jobs, within `data` and `reserve`.
    """

    data: int
    reserve: int
    errors: int
    keys: int
    slots: int
    finished: int


def parts_of(pool: int) -> Parts:
    """Divide a pool of this many bytes; 0: there is no limit."""
    return _divide(pool or _UNLIMITED, limits.KEYS_MEMORY_MAX, limits.FINISHED_BYTES_MAX)


@lru_cache(maxsize=4)
def _divide(pool: int, keys_max: int, finished_max: int) -> Parts:
    reserve, errors = pool // limits.RESERVE_PART, pool // limits.ERRORS_PART
    keys = min(pool // limits.KEYS_PART, keys_max)
    slots = min(keys, limits.SLOTS_MEMORY_MAX)
    finished = min(pool // limits.FINISHED_PART, finished_max)
    return Parts(pool - reserve - errors - keys - slots, reserve, errors, keys, slots, finished)
