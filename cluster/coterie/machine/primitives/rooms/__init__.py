"""Waiting rooms: `rooms.py` executes the commands, the other modules contain its data structures."""

from typing import NamedTuple


# The record of feature level 1 names the module of this class, so it cannot move.
class WindowStep(NamedTuple):
    """One step of a window: it admitted the places up to `end`."""

    end: int
    at_ms: int
