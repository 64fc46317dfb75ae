"""Queue entries and waits.

A `QueueEntry` is a position in a queue. A `Parked` is a wait with its deadline. Several waits share an
entry if a session requests the same object repeatedly. Several requests share a wait if they have
the same Idempotency-Key.

When the last wait of an entry ends without a grant, the entry leaves its queue, because its client
may be gone. The client may also have lost only its connection, or wait in several short requests. If
it returns soon, it gets its old position (`KeptPositions`).
"""

from __future__ import annotations

from bisect import insort
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple, TypeAlias, TypeVar, final

from coterie.api import limits
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.sizes import text_bytes


@dataclass(slots=True, eq=False)
class QueueEntry:
    """Base of entries in the queues of all primitives.

    Attributes:
        kind: of the primitive.
        name: of the object.
        session: None for waiters without a session.
        arrival: `order` of its first wait, which orders the entries of the whole cluster.
        since_ms: cluster time since when its owner waits.
        parked: its waits by their order.
    """

    kind: ClassVar[str]

    name: str
    session: str | None
    arrival: int
    since_ms: int
    parked: dict[int, Parked] = field(default_factory=dict, init=False)

    @property
    def names(self) -> tuple[str, ...]:
        """Names of all objects that the entry is for."""
        return (self.name,)

    @property
    def queue_count(self) -> int:
        """Number of queues that it is in, which is the work to remove it."""
        return len(self.names)

    @property
    def data_bytes(self) -> int:
        """Memory of its names, and of its places in their queues."""
        names = self.names
        return 100 * len(names) + text_bytes(*names)

    @property
    def keeps_position(self) -> bool:
        """Whether its owner gets the position back if it returns soon."""
        return True

    @property
    def has_effect(self) -> bool:
        """Whether its requests changed something that a repeat must not change again."""
        return False

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Return (name, position) for each object.

        Args:
            position: returns the position of an entry for one object.
        """
        yield self.name, position(self)

    def expires_in_ms(self, now_ms: int) -> int:
        """Return the time until the last wait times out."""
        return max(0, max(wait.deadline_ms for wait in self.parked.values()) - now_ms)


P = TypeVar("P", bound=QueueEntry)


def put_in_order(entries: dict[int, P], entry: P) -> None:
    """Add an entry in order of arrival. It is the last one unless its owner has returned."""
    is_last = not entries or next(reversed(entries)) < entry.arrival
    entries[entry.arrival] = entry
    if not is_last:
        for arrival in sorted(entries):
            entries[arrival] = entries.pop(arrival)


@final
@dataclass(slots=True, eq=False)
class Parked:
    """One wait. The requests that share it get the same outcome.

    Attributes:
        order: order of arrival, unique among all waits.
        deadline_ms: cluster time at which it times out; DISARMED once it has ended.
        requests: in order of arrival.
        key: Idempotency-Key of the requests.
        fingerprint: of the first request with the key.
    """

    counts_as: ClassVar[str] = "waits"

    order: int
    deadline_ms: int
    entry: QueueEntry
    principal: str = ""
    key: str | None = None
    fingerprint: bytes | None = None
    requests: dict[RequestId, None] = field(default_factory=dict)

    @property
    def data_bytes(self) -> int:
        return self.entry.data_bytes


Owner: TypeAlias = tuple[str, str, str]
"""Session (or Idempotency-Key without one), kind, and the names of the objects, one per line."""


class KeptPosition(NamedTuple):
    """The position of an entry that left its queue. Its owner may return to it until `until_ms`."""

    owner: Owner
    arrival: int
    since_ms: int
    until_ms: int
    principal: str = ""


class KeptPositions:
    """Positions of entries that recently left their queues without a grant, oldest first."""

    __slots__ = ("_by_arrival", "_by_owner", "_count")

    def __init__(self, count: Callable[[str, str, int, int], None]) -> None:
        """Args: count is `Accounts.change`."""
        self._count = count
        self._by_arrival: OrderedDict[int, KeptPosition] = OrderedDict()
        # Their arrivals. A session can have several entries in the queue of a semaphore.
        self._by_owner: dict[Owner, list[int]] = {}

    def __iter__(self) -> Iterator[KeptPosition]:
        return iter(self._by_arrival.values())

    def add(self, kept: KeptPosition) -> None:
        """Add a position. If there are too many, drop the oldest one."""
        if len(self._by_arrival) >= limits.KEPT_POSITIONS_MAX:
            self.forget(next(iter(self._by_arrival)))
        self._by_arrival[kept.arrival] = kept
        self._count(kept.principal, "positions", 1, text_bytes(*kept.owner))
        insort(self._by_owner.setdefault(kept.owner, []), kept.arrival)

    def find(self, owner: Owner, now_ms: int) -> KeptPosition | None:
        """Return the first position to which this owner can still return."""
        for arrival in self._by_owner.get(owner, ()):
            kept = self._by_arrival[arrival]
            if kept.until_ms > now_ms:
                return kept
        return None

    def forget(self, arrival: int) -> None:
        """Drop a position, if it is kept: its owner has returned, or was granted the object."""
        kept = self._by_arrival.pop(arrival, None)
        if kept is not None:
            self._count(kept.principal, "positions", -1, -text_bytes(*kept.owner))
            arrivals = self._by_owner[kept.owner]
            arrivals.remove(arrival)
            if not arrivals:
                del self._by_owner[kept.owner]

    def forget_first(self, owner: Owner, now_ms: int) -> None:
        """Drop the position that `find` returns, if there is one."""
        if owner in self._by_owner and (kept := self.find(owner, now_ms)) is not None:
            self.forget(kept.arrival)

    def forget_old(self, now_ms: int) -> None:
        """Drop expired positions, at most a fixed number per log entry."""
        if not self._by_arrival:
            return
        for _ in range(limits.POSITIONS_FORGOTTEN_PER_ENTRY_MAX):
            oldest = next(iter(self._by_arrival.values()), None)
            if oldest is None or oldest.until_ms > now_ms:
                return
            self.forget(oldest.arrival)
