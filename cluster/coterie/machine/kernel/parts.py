"""The parts of the memory *quota*, which is the memory for the state. They add up to it, so none can push out another.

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
        small: further room for data, of which a tube may have at most as much as it leaves free.
        reserve: further room for sessions, locks, reservations and waits.
        errors: the messages and tracebacks of tasks, and of jobs that are not finished.
        keys, slots: the two tables of `keys.py`.
        unpacked: the further memory of jobs that stay objects to save time; see `primitives/jobs/table.py`.
        finished: the limit of finished jobs, within `objects`.
    """

    data: int
    small: int
    reserve: int
    errors: int
    keys: int
    slots: int
    unpacked: int
    finished: int

    @property
    def objects(self) -> int:
        """The room of all objects."""
        return self.data + self.small + self.reserve


def parts_of(quota: int) -> Parts:
    """Divide a quota of this many bytes; 0: there is no limit."""
    return _divide(
        quota or _UNLIMITED,
        limits.KEYS_MEMORY_MAX,
        limits.FINISHED_BYTES_MAX,
        limits.UNPACKED_JOBS_MAX,
    )


@lru_cache(maxsize=4)
def _divide(quota: int, keys_max: int, finished_max: int, unpacked_max: int) -> Parts:
    reserve, errors = quota // limits.RESERVE_DIVISOR, quota // limits.ERRORS_DIVISOR
    keys = min(quota // limits.KEYS_DIVISOR, keys_max)
    slots = min(keys, limits.SLOTS_MEMORY_MAX)
    finished = min(quota // limits.FINISHED_DIVISOR, finished_max)
    unpacked = min(quota // limits.UNPACKED_DIVISOR, unpacked_max * limits.UNPACKED_JOB_BYTES)
    others = quota // limits.SMALL_DIVISOR, reserve, errors, keys, slots, unpacked
    return Parts(quota - sum(others), *others, finished)


def parts_of_ceiling(size: int) -> Parts:
    """Divide the `memory_limit` of a role. It is all for objects: errors and finished jobs are extra."""
    small, reserve = size // limits.SMALL_DIVISOR, size // limits.RESERVE_DIVISOR
    data, information = size - small - reserve, size // limits.CEILING_INFORMATION_DIVISOR
    reserve = max(reserve, limits.CEILING_RESERVE_BYTES_MIN)
    return Parts(data, small, reserve, information, 0, 0, 0, information)
