"""Limits for connections, and for the memory of their incomplete requests and unsent responses.

There are no timers for slow clients: a connection that has exceeded its time limit is closed by the
next new connection, or by a periodic sweep.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Final, Protocol

from coterie.host import descriptors
from coterie.shares import EVERYBODY, FairQuota, is_stranger, stranger

SURPLUS_MAX: Final = 16
"""Number of connections above the limit of a server, for health checks. A further one replaces the
oldest."""

SILENT_S: Final = 1.0
"""If there are too many connections, one that has sent no request for this time is replaced. With access
control, a new connection has this time to send a token."""

BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
UNSENT_BYTES_MAX: Final = 256 * 1024 * 1024
UNCOUNTED_BYTES: Final = 4096
"""Connections that buffer less are not counted, so ordinary requests cause no work."""


class Closable(Protocol):
    """A connection."""

    def force_close(self) -> None:
        """Close the connection, even if a request is in progress."""


class Owners:
    """The owner of each connection (see `coterie.shares`), and the connections of each owner.

    Attributes:
        strangers: the connections of clients without a token, oldest first.
    """

    def __init__(self) -> None:
        self.of: dict[Closable, str] = {}
        self.strangers: OrderedDict[Closable, None] = OrderedDict()
        self._connections: dict[str, OrderedDict[Closable, None]] = {}

    def add(self, connection: Closable, owner: str) -> None:
        """Add a connection as the newest one."""
        self.of[connection] = owner
        self._connections.setdefault(owner, OrderedDict())[connection] = None
        if is_stranger(owner):
            self.strangers[connection] = None

    def remove(self, connection: Closable) -> str:
        """Remove a connection, and return its owner."""
        owner = self.of.pop(connection)
        self.strangers.pop(connection, None)
        del self._connections[owner][connection]
        if not self._connections[owner]:
            del self._connections[owner]
        return owner

    def count(self, owner: str) -> int:
        """Return the number of connections of an owner."""
        return len(self._connections.get(owner, ()))

    def oldest(self, owner: str) -> Closable:
        """Return the oldest connection of an owner that has one."""
        return next(iter(self._connections[owner]))

    def stranger_to_close(self, newest: str) -> Closable:
        """Return the oldest connection of a stranger, or that of `newest` if this stranger has more."""
        oldest = next(iter(self.strangers))
        return self.oldest(newest) if self.count(newest) > self.count(self.of[oldest]) else oldest


class Buffers:
    """The bytes that connections keep in memory because their clients are slow.

    If an owner has more than its share, its connection that has been slow for the longest time is closed.
    Clients that never complete a request, or never read a response, therefore do not affect the others.

    Attributes:
        evicted: number of connections closed because of the limit.
    """

    def __init__(self, bytes_max: int) -> None:
        # The first request of every connection arrives before its token is checked.
        self.quota = FairQuota(bytes_max, allowance=bytes_max // 2)
        self.evicted = 0
        self._owners = Owners()
        self._sizes: dict[Closable, int] = {}

    def update(self, connection: Closable, size: int, owner: str = EVERYBODY) -> None:
        """Set the number of bytes that a connection keeps."""
        before = self._sizes.get(connection, 0)
        if before and (size < before or self._owners.of[connection] != owner):
            # It has made progress, so the rest is new.
            self._remove(connection)
            before = 0
        if size:
            if not before:
                self._owners.add(connection, owner)
            self._sizes[connection] = size
            self.quota.add(owner, size - before)
            while (slowest := self._connection_to_close(owner)) is not None:
                self._remove(slowest)
                self.evicted += 1
                slowest.force_close()

    def move(self, connection: Closable, owner: str) -> None:
        """Count the bytes of a connection for another owner."""
        if connection in self._sizes:
            self.update(connection, self._sizes[connection], owner)

    def _connection_to_close(self, owner: str) -> Closable | None:
        # The last connection stays, because one large message may exceed a share.
        quota, owners = self.quota, self._owners
        if owners.count(owner) > 1 and quota.used[owner] > quota.limit_of(owner):
            return owners.oldest(owner)
        if len(owners.strangers) > 1 and quota.of_strangers > quota.allowance:
            return next(iter(owners.strangers))
        return None

    def _remove(self, connection: Closable) -> None:
        self.quota.add(self._owners.remove(connection), -self._sizes.pop(connection))


BUFFERS: Final = Buffers(BUFFERED_BYTES_MAX)
UNSENT: Final = Buffers(UNSENT_BYTES_MAX)
"""Incomplete requests and unsent responses of all ports that do not know the principals of clients."""


class Limits:
    """The connections of one server.

    With access control, a connection belongs to a stranger until `identify` is called. The connections of
    strangers are closed first, and each principal has a share of the others.

    Args:
        limit: maximum number of connections. If it is reached, a new connection replaces one of a
            stranger, one that has not sent a request, or the one that has been idle longest.
        head_timeout_s: time limit for a request head, from the start of the connection or from the
            first byte of the head.
        idle_timeout_s: time limit between two requests.
        clock: monotonic time in seconds.
        has_principals: access control is on.
        received, unsent: count the bytes of incomplete requests, and of responses.

    Attributes:
        quota, strangers: the connections of principals, and those that have not sent a valid token.
        refused: number of connections above the limit. `quota` counts those above the share of a principal.
        evicted: number of connections closed to make room for new ones.
    """

    def __init__(
        self,
        *,
        limit: int,
        head_timeout_s: float,
        idle_timeout_s: float = 75.0,
        clock: Callable[[], float],
        has_principals: bool = False,
        received: Buffers = BUFFERS,
        unsent: Buffers = UNSENT,
    ):
        self.quota, self.strangers = FairQuota(limit), FairQuota(limit)
        self.has_principals = has_principals
        self.received = received
        self.unsent = unsent
        self.head_timeout_s = head_timeout_s
        self.idle_timeout_s = idle_timeout_s
        self._clock = clock
        # These are ordered by time, oldest first.
        self._silent: dict[Closable, float] = {}
        self._idle: dict[Closable, float] = {}
        self._surplus: dict[Closable, None] = {}
        self._open: dict[Closable, float] = {}
        self._owners = Owners()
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

    def owner_at(self, peer: object) -> str:
        """Return the owner of a new connection, given the address of its socket's peer."""
        if not self.has_principals:
            return EVERYBODY
        return stranger(peer[0] if isinstance(peer, tuple) else "")

    def newest(self, within_s: float) -> Iterator[Closable]:
        """Iterate over connections opened within the last `within_s` seconds that have not sent a
        request head.
        """
        after = self._clock() - within_s
        for connection, since in reversed(self._silent.items()):
            if since < after:
                return
            yield connection

    def opened(self, connection: Closable, owner: str = EVERYBODY) -> bool:
        """Add a new connection; return False if it exceeds the limit.

        The server must then close it after one response. It should only serve health checks.
        """
        now = self._clock()
        self.sweep(owner)
        regular = len(self._open) - len(self._surplus)
        is_allowed = (
            regular < self.quota.limit and descriptors.is_one_left(regular)
        ) or self._replace_one(now, owner)
        self._open[connection] = self._silent[connection] = now
        self._set_owner(connection, owner)
        if not is_allowed:
            self.refused += 1
            self._surplus[connection] = None
            if len(self._surplus) > SURPLUS_MAX:
                self._evict(next(iter(self._surplus)))
        return is_allowed

    def identify(self, connection: Closable, owner: str) -> bool:
        """Change the owner of a connection; return False if a principal has its share already."""
        if not is_stranger(owner) and not self.quota.has_room(owner):
            self.quota.refused += 1
            return False
        if connection in self._open:
            self._set_owner(connection, owner)
            self.received.move(connection, owner)
            self.unsent.move(connection, owner)
        return True

    def _set_owner(self, connection: Closable, owner: str | None) -> None:
        if connection in self._owners.of:
            self._count(self._owners.remove(connection), -1)
        if owner is not None:
            self._owners.add(connection, owner)
            self._count(owner, 1)

    def _count(self, owner: str, number: int) -> None:
        (self.strangers if is_stranger(owner) else self.quota).add(owner, number)

    def _replace_one(self, now: float, owner: str) -> bool:
        """Close a connection of a stranger, or one without a request; return whether there was any."""
        if self.strangers.total:
            self._evict(self._owners.stranger_to_close(owner))
            return True
        for waiting, least_s in ((self._silent, SILENT_S), (self._idle, 0.0)):
            for connection, since in waiting.items():
                if now - since < least_s:
                    break
                if connection not in self._surplus:
                    self._evict(connection)
                    return True
        return False

    def sweep(self, newest: str = EVERYBODY) -> None:
        """Close connections that have been idle or silent for too long, and those of too many strangers.

        Args:
            newest: the owner of a new connection.
        """
        now = self._clock()
        # While there is much room, they may be the idle connections of a proxy.
        strangers = self.strangers
        while strangers.total > strangers.allowance and 2 * len(self._open) > self.quota.limit:
            connection = self._owners.stranger_to_close(newest)
            if now - self._open[connection] < SILENT_S:
                break
            self._evict(connection)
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
        self._open.pop(connection, None)
        self._set_owner(connection, None)
        self._surplus.pop(connection, None)
        self._silent.pop(connection, None)
        self._idle.pop(connection, None)

    def set_queued(self, connection: Closable, is_queued: bool) -> None:
        """Set whether a new connection waits for the node. Its time to send a token starts afterwards."""
        if connection in self._open:
            self._open[connection] = math.inf if is_queued else self._clock()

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
