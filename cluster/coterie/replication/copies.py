"""Recognize an old copy of a data folder: it lacks votes and entries that its node has acknowledged.

Each start of a node has an id, and its folder records the position at which the start began. The other
nodes remember the highest position that each start has acknowledged. A folder is an old copy if it does
not know one of these starts, or if it began a later start below such a position.

A position is (current term, term of an entry, its index). Within a term, a node never removes an entry that it
has acknowledged, so the position of a real folder never falls below an acknowledged one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from coterie.replication.base import REGULAR, EngineBase
from coterie.wire.frames import Append, AppendResponse, Position, RaftMessage

HISTORY_MAX: Final = 100
"""Number of its own starts that a data folder remembers."""

STARTS_KEPT: Final = 4
"""Number of starts of each peer whose positions are kept and sent."""

NOTHING: Final = (0, 0, 0)


def position_at(engine: EngineBase, index: int) -> Position:
    """Return the position of this node with an entry of its log."""
    return engine.term, engine.term_at(index) or 0, index


def last_committed(engine: EngineBase) -> tuple[int, int]:
    """Return term and index of the last entry that this node knows to be committed, also after a restart.

    The commit index is not stored. But a leader appends commands only within its window, so they prove
    that the entries before it are committed.
    """
    index = engine.last_index
    while (
        index > engine.commit_index and (entry := engine.entry(index)) and entry[1][:1] != REGULAR
    ):
        index -= 1
    index = max(index - engine.settings.window, engine.commit_index)
    return engine.term_at(index) or 0, index


def stored_by_sender(message: RaftMessage, engine: EngineBase) -> Position:
    """Return a position that the sender of a message has on its disk, after the engine has processed it."""
    index = 0
    if type(message) is Append:
        # Not its entries: a leader sends them before it has stored them.
        index = min(message.commit_index, engine.commit_index)
    elif type(message) is AppendResponse and message.success and message.term == engine.term:
        index = message.next_index - 1
    return message.term, engine.term_at(index) or 0, index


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

    A copy that has led alone may have a higher term at its latest starts. Release 0.2.0 sends no positions.
    """
    if not began or not acknowledged:
        return False
    return any(max(acknowledged) < start < min(began) for start in history)


def latest(positions: Mapping[str, Position], count: int = STARTS_KEPT) -> dict[str, Position]:
    """Return the positions of the latest starts."""
    return dict(sorted(positions.items())[-count:])
