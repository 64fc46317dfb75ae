"""Queue entries and waits.

A `QueueEntry` is a position in a queue. A `Wait` records who waits at that position, and until when:

- The wait of a numbered hold needs no open request, so it continues if the connection breaks.
- Any other wait belongs to a request, and to its repeats with the same Idempotency-Key. It ends when the clients of
  all these requests have disconnected.

Most entries have one wait. Only a worker of a pool and a ticket of a FIFO queue can have several, because more than one
request can ask for the same turn. An entry leaves its queue when its last wait ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import ClassVar, final

from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.sizes import text_bytes


@dataclass(slots=True, eq=False)
class QueueEntry:
    """Base of entries in the queues of all primitives.

    Attributes:
        kind: the kind of the primitive.
        has_payload: its grant contains data of any size.
        name: the name of the object.
        session: None for waiters without a session.
        arrival: `order` of its first wait, which orders the entries of the whole cluster.
        since_ms: the cluster time at which its owner began to wait.
        waits: its waits, by `Wait.order`.
    """

    kind: ClassVar[str]
    has_payload: ClassVar[bool] = False

    name: str
    session: str | None
    arrival: int
    since_ms: int
    waits: dict[int, Wait] = field(default_factory=dict, init=False)

    @property
    def names(self) -> tuple[str, ...]:
        """Names of all objects that the entry is for."""
        return (self.name,)

    @property
    def queue_count(self) -> int:
        """Number of queues that it is in. The steps to remove it depend on this."""
        return 1

    @property
    def request_count(self) -> int:
        """Number of requests that wait in it."""
        return sum(map(len, map(attrgetter("requests"), self.waits.values())))

    @property
    def data_bytes(self) -> int:
        """Memory of its names, and of its places in their queues."""
        names = self.names
        return 100 * len(names) + text_bytes(*names)

    @property
    def has_effect(self) -> bool:
        """Whether its requests have already changed the state, so that a repeat must not be executed again."""
        return False

    def positions(self, position: Callable[[QueueEntry], int]) -> Iterator[tuple[str, int]]:
        """Return (name, position) for each object.

        Args:
            position: returns the position of an entry for one object.
        """
        yield self.name, position(self)

    def expires_in_ms(self, now_ms: int) -> int:
        """Return the time until the last wait times out."""
        return max(0, max(wait.deadline_ms for wait in self.waits.values()) - now_ms)


@final
@dataclass(slots=True, eq=False)
class Wait:
    """One wait. The requests that share it get the same outcome.

    Attributes:
        order: order of arrival, unique among all waits.
        deadline_ms: cluster time at which it times out; DISARMED once it has ended.
        requests: the waiting requests, in order of arrival.
        key: Idempotency-Key of the requests.
        fingerprint: the fingerprint of the first request with the key.
        hold: the number of its hold in the session of the entry; 0 if it belongs to requests.
    """

    counts_as: ClassVar[str] = "waits"

    order: int
    deadline_ms: int
    entry: QueueEntry
    principal: str = ""
    key: str | None = None
    fingerprint: bytes | None = None
    hold: int = 0
    requests: dict[RequestId, None] = field(default_factory=dict)

    @property
    def data_bytes(self) -> int:
        return self.entry.data_bytes
