"""Recognize an old copy of a data folder: it lacks votes and entries that its node has acknowledged.

Each start of a node has an id, and its folder records the position at which the start began. The other
nodes remember the highest position that each start has acknowledged. A folder is an old copy if it does
not know one of these starts, or if it began a later start below such a position.

A position is (current term, term of an entry, its index). Within a term, a node never removes an entry that it
has acknowledged, so the position of a real folder never falls below an acknowledged one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

from coterie.wire.frames import Position

HISTORY_MAX: Final = 100
"""Number of its own starts that a data folder remembers."""

STARTS_KEPT: Final = 4
"""Number of starts of each peer whose positions are kept and sent."""

NOTHING: Final = (0, 0, 0)

Sample: TypeAlias = tuple[int, int, int]
"""Index, term and checksum of an entry. Raft compares only terms, but a copy can vote in a term again, which then
has two leaders and two logs."""

KEEP_FOLDER: Final = (
    "the logs have diverged, probably because a node was started from an old copy of its data folder. KEEP THIS "
    "DATA FOLDER: it may have the only copy of acknowledged writes. Stop all nodes, and run coterie recover --from "
    "with only the folder whose writes you need. If the other nodes have a leader and you need only their writes, "
    "start this node with an empty folder instead"
)


def is_old_copy(
    history: Sequence[str], began: Mapping[str, Position], acknowledged: Mapping[str, Position]
) -> bool:
    """Return whether a data folder contradicts what other nodes have seen of it.

    Args:
        history: ids of its latest starts, in order.
        began: its position at the beginning of these starts, where it is known.
        acknowledged: by start, the highest position that another node has seen.
    """
    for start, position in acknowledged.items():
        is_forgotten = len(history) >= HISTORY_MAX and start < history[0]
        if start not in history and not is_forgotten:
            return True
        if any(later > start and at < position for later, at in began.items()):
            return True
    return False


def has_gap(
    history: Sequence[str], began: Mapping[str, Position], acknowledged: Mapping[str, Position]
) -> bool:
    """Return whether `is_old_copy` cannot judge a hello, because it lacks the positions of unknown starts.

    A copy that has led alone may have a higher term at its latest starts.
    """
    if not began or not acknowledged:
        return False
    return any(max(acknowledged) < start < min(began) for start in history)


def latest(positions: Mapping[str, Position], count: int = STARTS_KEPT) -> dict[str, Position]:
    """Return the positions of the latest starts."""
    return dict(sorted(positions.items())[-count:])
