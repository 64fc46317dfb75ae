"""Positions that the log proves; `storage/copies.py` compares them to recognize old copies of a data folder."""

from __future__ import annotations

import zlib

from coterie.replication.base import REGULAR, EngineBase
from coterie.storage.copies import Sample
from coterie.wire.frames import Append, AppendResponse, Position, RaftMessage

# An entry begins with the time of its leader.
_SAMPLE_BYTES = 256
_SAMPLE_DISTANCE_MAX = 100


def position_at(engine: EngineBase, index: int) -> Position:
    """Return the position of this node with an entry of its log."""
    return engine.term, engine.term_at(index) or 0, index


def last_committed(engine: EngineBase) -> tuple[int, int]:
    """Return term and index of the last entry that this node knows to be committed, also after a restart."""
    index = engine.known_committed()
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


def sample_at(engine: EngineBase, index: int | None) -> Sample | None:
    """Return the sample of an entry with commands; None if the log has no such entry there.

    Args:
        index: None for a recently committed one.
    """
    if index is None:
        last = engine.known_committed()
        found = (sample_at(engine, at) for at in range(last, last - _SAMPLE_DISTANCE_MAX, -1))
        return next(filter(None, found), None)
    term, command = engine.entry(index) or (0, b"")
    return (index, term, zlib.crc32(command[:_SAMPLE_BYTES])) if command[:1] == REGULAR else None
