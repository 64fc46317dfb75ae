"""A limited history of the grants that have ended: which session held a lock at which time.

It is not part of the replicated state. A node that loads a snapshot starts a new history.

Short, medium and long grants are kept apart. Otherwise, one busy lock would displace the grant of a
nightly job within seconds. There is no index by name, because a release must stay cheap.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from itertools import chain
from typing import Final, TypeAlias

from coterie.api.locks import GrantEnd, HistoryCoverage

LENGTHS_MS: Final = (0, 1_000, 60_000)
"""Minimum length of the grants in each class."""

GRANTS_KEPT_MAX: Final = 20_000
"""Number of grants in each class."""

_SMALL_QUOTA: Final = 64 << 20
_LARGE_QUOTA: Final = 400 << 20
"""Between these sizes, the history grows with the quota, from about 3 to 20 MB."""

Row: TypeAlias = tuple[int, str, int, int, str, str | None, bool, str | None, GrantEnd | None]
"""Token, name, wall time of start and end, session, its name, shared, note, and how it ended.

A plain tuple is created fastest, and the garbage collector does not track it.
"""


class GrantHistory:
    """The latest grants that have ended.

    Attributes:
        start_ms: wall time of the snapshot with which it started; 0 if there was none.
    """

    def __init__(self) -> None:
        self.start_ms = 0
        self._classes = tuple(deque[Row | None](maxlen=GRANTS_KEPT_MAX) for _ in LENGTHS_MS)

    def __iter__(self) -> Iterator[Row]:
        return filter(None, chain(*self._classes))

    def add(self, row: Row, held_ms: int, size: int = 0, quota: int = 0) -> None:
        """Add a grant, and forget the oldest one of its class if that is full.

        Args:
            size: bytes of its texts. It takes a further place for each 128, which limits the memory.
            quota: the memory for the state; 0 if there is no limit. With a small one, each grant takes several places.
        """
        rows = self._classes[bisect_right(LENGTHS_MS, held_ms) - 1]
        places = (1 + size // 128) * (1 + _LARGE_QUOTA // max(quota, _SMALL_QUOTA) if quota else 1)
        if places > 1:
            rows += [None] * (places - 1)
        rows.append(row)

    def coverage(self) -> list[HistoryCoverage]:
        """Return since when no grant is missing, by minimum length."""
        starts = [
            next(filter(None, rows))[3] if len(rows) == rows.maxlen else self.start_ms
            for rows in self._classes
        ]
        return [HistoryCoverage(ms, max(starts[at:])) for at, ms in enumerate(LENGTHS_MS)]
