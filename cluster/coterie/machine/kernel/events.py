"""Events for watchers, and a limited history of them.

Events are not part of the replicated state. But all nodes produce the same events from an entry, so a
watcher can resume at any node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any

import msgspec

from coterie.api import limits
from coterie.api.primitives import COLLECTIONS


class Event(msgspec.Struct, frozen=True, gc=False):
    """A change of an object.

    Attributes:
        what: type of the event: granted, released, lost, expired, issued, revoked, put, reserved, …
        kind: the kind of the object.
        name: the name of the object.
        session: None if the event concerns no session.
        token: the fencing token of the grant; 0 if there is none.
        more: further members, in order. The one named in `PARTS` identifies a part of the object.
    """

    what: str
    kind: str
    name: str
    session: str | None = None
    token: int = 0
    more: tuple[tuple[str, Any], ...] = ()

    @property
    def path(self) -> str:
        """Path of the object or of its part, with unescaped names: `/fifos/f/tickets/t`."""
        path = path_of(self.kind, self.name)
        part = PARTS.get(self.kind)
        if part is not None:
            for member, value in self.more:
                if member == part:
                    return f"{path}/{part}s/{value}"
        return path


_EVENT_BYTES = 200
"""Memory of an event without its name and values, and of the list of an entry."""

PARTS = {"ticket": "ticket", "fifo": "ticket", "tube": "job", "task": "task"}
"""Names of the parts of objects, by kind."""


def path_of(kind: str, name: str) -> str:
    """Return the path of an object: `/locks/orders`."""
    return f"/{COLLECTIONS[kind]}/{name}"


class EventLog:
    """The latest events, by the index of their log entry.

    Attributes:
        first: the log has all events since this index.
    """

    __slots__ = ("_bytes", "_entries", "_kept", "first")

    def __init__(self) -> None:
        self._entries: deque[tuple[int, list[Event], int]] = deque()
        self._kept = self._bytes = 0
        self.first = 0

    def add(self, index: int, events: list[Event], quota: int = 0) -> None:
        """Add the events of an entry.

        Args:
            quota: the memory for the state; 0 if there is no limit.
        """
        size = _memory(events) if quota else 0
        most = max(quota // limits.EVENTS_DIVISOR, limits.EVENT_BYTES_MIN)
        self._entries.append((index, events, size))
        self._kept += len(events)
        self._bytes += size
        while len(self._entries) > 1 and (
            self._kept > limits.EVENTS_KEPT_MAX or self._bytes > most
        ):
            oldest, forgotten, size = self._entries.popleft()
            self._bytes -= size
            self._kept -= len(forgotten)
            self.first = oldest + 1

    def start(self, index: int) -> None:
        """Start after this index, because the state was loaded from a snapshot."""
        self._entries.clear()
        self._kept = self._bytes = 0
        self.first = index + 1

    def after(self, index: int) -> Iterator[tuple[int, list[Event]]]:
        """Iterate over the entries after this index, in order."""
        later: list[tuple[int, list[Event]]] = []
        for entry in reversed(self._entries):
            if entry[0] <= index:
                break
            later.append(entry[:2])
        later.reverse()
        return iter(later)


def _memory(events: list[Event]) -> int:
    """Return the memory of the events of an entry."""
    size = _EVENT_BYTES * (len(events) + 1)
    for event in events:
        size += event.name.__sizeof__()
        for _, value in event.more:
            size += value.__sizeof__()
    return size
