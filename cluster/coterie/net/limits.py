"""Limits for connections, and for the memory that incomplete requests use.

There are no timers for slow clients: a connection that has exceeded its time limit is closed by the
next new connection, or by a periodic sweep.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, Protocol

from coterie.host import descriptors

SURPLUS_MAX: Final = 16
"""Number of connections above the limit of a server, for health checks. A further one replaces the
oldest."""

SILENT_S: Final = 1.0
"""If there are too many connections, one that has sent no request for this time is replaced."""

BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
UNCOUNTED_BYTES: Final = 4096
"""Connections that buffer less are not counted, so ordinary requests cause no work."""


class Closable(Protocol):
    """A connection."""

    def force_close(self) -> None:
        """Close the connection, even if a request is in progress."""


class RequestBuffers:
    """The received bytes of incomplete requests, on all connections of this process.

    Above the limit, the connection that has been incomplete for the longest time is closed. Clients that
    never complete their requests therefore do not affect the others.

    Attributes:
        bytes: sum of all connections.
        evicted: number of connections closed because of the limit.
    """

    def __init__(self, bytes_max: int = BUFFERED_BYTES_MAX) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self.evicted = 0
        # Oldest first.
        self._sizes: dict[Closable, int] = {}

    def update(self, connection: Closable, size: int) -> None:
        """Set the number of bytes that a connection buffers."""
        before = self._sizes.get(connection, 0)
        if size < before:
            # It has completed a request, so the rest is new.
            del self._sizes[connection]
        if size:
            self._sizes[connection] = size
        self.bytes += size - before
        while self.bytes > self.bytes_max:
            oldest = next(iter(self._sizes))
            self.bytes -= self._sizes.pop(oldest)
            self.evicted += 1
            oldest.force_close()


BUFFERS: Final = RequestBuffers()
"""Shared by all ports, like the memory of the process."""


class Limits:
    """The connections of one server.

    Args:
        limit: maximum number of connections. If it is reached, a new connection replaces one that has
            not sent a request, or the one that has been idle longest.
        head_timeout_s: time limit for a request head, from the start of the connection or from the
            first byte of the head.
        idle_timeout_s: time limit between two requests.
        clock: monotonic time in seconds.

    Attributes:
        refused: number of connections above the limit.
        evicted: number of connections closed to make room for new ones.
    """

    def __init__(
        self,
        *,
        limit: int,
        head_timeout_s: float,
        idle_timeout_s: float = 75.0,
        clock: Callable[[], float],
    ):
        self._limit = limit
        self.head_timeout_s = head_timeout_s
        self.idle_timeout_s = idle_timeout_s
        self._clock = clock
        # These are ordered by time, oldest first.
        self._silent: dict[Closable, float] = {}
        self._idle: dict[Closable, float] = {}
        self._surplus: dict[Closable, None] = {}
        self._open: set[Closable] = set()
        self.refused = 0
        self.evicted = 0

    def __iter__(self) -> Iterator[Closable]:
        return iter(list(self._open))

    def __len__(self) -> int:
        return len(self._open)

    @property
    def silent(self) -> int:
        """Number of connections without a complete request head."""
        return len(self._silent)

    def newest(self, within_s: float) -> Iterator[Closable]:
        """Iterate over connections opened within the last `within_s` seconds that have not sent a
        request head.
        """
        after = self._clock() - within_s
        for connection, since in reversed(self._silent.items()):
            if since < after:
                return
            yield connection

    def opened(self, connection: Closable) -> bool:
        """Add a new connection; return False if it exceeds the limit.

        The server must then close it after one response. It should only serve health checks.
        """
        now = self._clock()
        self.sweep()
        regular = len(self._open) - len(self._surplus)
        is_allowed = (
            regular < self._limit and descriptors.is_one_left(regular)
        ) or self._replace_one(now)
        self._open.add(connection)
        self._silent[connection] = now
        if not is_allowed:
            self.refused += 1
            self._surplus[connection] = None
            if len(self._surplus) > SURPLUS_MAX:
                self._evict(next(iter(self._surplus)))
        return is_allowed

    def _replace_one(self, now: float) -> bool:
        """Close a connection without a request in progress; return whether there was any."""
        for waiting, least_s in ((self._silent, SILENT_S), (self._idle, 0.0)):
            for connection, since in waiting.items():
                if now - since < least_s:
                    break
                if connection not in self._surplus:
                    self._evict(connection)
                    return True
        return False

    def sweep(self) -> None:
        """Close connections that have been idle, or have sent no complete head, for too long."""
        now = self._clock()
        for waiting, timeout_s in (
            (self._silent, self.head_timeout_s),
            (self._idle, self.idle_timeout_s),
        ):
            while waiting:
                connection, since = next(iter(waiting.items()))
                if now - since < timeout_s:
                    break
                self.closed(connection)
                connection.force_close()

    def closed(self, connection: Closable) -> None:
        """Remove a connection, if it is registered."""
        self._open.discard(connection)
        self._surplus.pop(connection, None)
        self._silent.pop(connection, None)
        self._idle.pop(connection, None)

    def begin(self, connection: Closable) -> None:
        """Mark the connection as busy: the time limits of its request apply."""
        self._silent.pop(connection, None)
        self._idle.pop(connection, None)

    def begin_head(self, connection: Closable) -> None:
        """Start the time limit for a head that has arrived only in part."""
        if self._idle.pop(connection, None) is not None:
            self._silent[connection] = self._clock()

    def end(self, connection: Closable) -> None:
        """Mark the connection as idle."""
        self._idle[connection] = self._clock()

    def _evict(self, connection: Closable) -> None:
        self.closed(connection)
        self.evicted += 1
        connection.force_close()
