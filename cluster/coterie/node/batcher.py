"""Collect requests for the next log entry while the previous ones are synced and replicated.

The batcher does not decode commands. Its queues are bounded: a request that does not fit is refused
immediately, and certainly does not happen.

There are three queues, so that no client can lose a lease because others send much: urgent commands,
such as keepalives and releases, ordinary ones, and large ones, such as batches. An entry takes a limited
amount of work (`Command.size`) from each. Within a queue, principals take turns, and each has its share of the space (see
`coterie.shares`). The requests of one principal keep their order.

Nodes do nothing else while they apply a large request. If there are also ordinary requests, large ones
therefore get only a third of the time.

While a principal has a backlog in the state machine, only its urgent requests are taken. So that backlog stays
within the entries that were in progress.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Container, Sequence
from typing import NamedTuple, TypeAlias

from coterie.api.contract import COMMANDS
from coterie.api.limits import KEY_MIN_AGE_MS
from coterie.machine.kernel.entry import Origin
from coterie.wire import batch, cbor
from coterie.wire.batch import EncodedGroup
from coterie.wire.frames import ForwardedRequest

# Size of an encoded request without its body: numbers, lengths, and the key.
_OVERHEAD_BYTES = 48

# A request with more work or more bytes than this is large.
WORK_LARGE = 100
BYTES_LARGE = 256 << 10

# Large requests pause for this multiple of the time that the last ones took, within a limit.
_PAUSE = 2
_PAUSE_MS_MAX = 250
# They do so for this time after an ordinary request.
_SHARED_MS = 1_000

# Their encoded numbers, which are the second item of an encoded command.
_URGENT = frozenset(cbor.encode(kind.__struct_config__.tag) for kind in COMMANDS if kind.is_urgent)


_Item: TypeAlias = tuple[Origin, ForwardedRequest, int]
"""A request with its origin and its size."""


class Sealed(NamedTuple):
    """An encoded entry, the number of its requests, and the sum of their `Command.size`."""

    payload: bytes
    requests: int
    work: int


class _Line:
    """The requests of one principal in order of arrival, and their size."""

    __slots__ = ("bytes", "requests")

    def __init__(self) -> None:
        self.requests: deque[_Item] = deque()
        self.bytes = 0


class _Queue:
    """Requests by principal, in the order of their turns; and their number and size.

    Attributes:
        internal: number of the internal commands among them.
    """

    __slots__ = ("bytes", "count", "internal", "lines")

    def __init__(self) -> None:
        self.lines: OrderedDict[str, _Line] = OrderedDict()
        self.count = self.bytes = self.internal = 0

    def has_any(self, held: Container[str]) -> bool:
        """Return whether it has requests of a principal that is not held back."""
        return bool(self.count) and (not held or any(one not in held for one in self.lines))

    def take(self, work: int, room: int, held: Container[str]) -> list[_Item]:
        """Remove requests up to an amount of work and bytes, or a single one that exceeds them.

        Each principal gets the same part, but at least one request if that fits.
        """
        lines = self.lines
        taken: list[_Item] = []
        work_part, room_part = work // len(lines), room // len(lines)
        for _ in range(len(lines)):
            principal, line = next(iter(lines.items()))
            if principal in held:
                lines.move_to_end(principal)
                continue
            requests, before = line.requests, len(taken)
            if taken and (requests[0][1].work > work or requests[0][2] > room):
                break  # It has the first turn of the next entry.
            work_max, bytes_max = min(work_part, work), min(room_part, room)
            own_work = own_bytes = 0
            while requests:
                _, request, size = requests[0]
                if own_bytes and (
                    own_work + request.work > work_max or own_bytes + size > bytes_max
                ):
                    break
                own_work += request.work
                own_bytes += size
                taken.append(requests.popleft())
            work, room = work - own_work, room - own_bytes
            line.bytes -= own_bytes
            self.bytes -= own_bytes
            self.count -= len(taken) - before
            if requests:
                lines.move_to_end(principal)
            else:
                del lines[principal]
        if self.internal:
            self.internal -= sum(request.internal for _, request, _ in taken)
        return taken


class Batcher:
    """The requests for the next log entries.

    Args:
        requests_max, bytes_max: limits of each queue. Internal commands have the same space in
            addition: they free resources that clients wait for, so clients must not block them.
        entry_work_max, entry_bytes_max: limits for what one entry takes from a queue. They limit the
            time to decode it, and to execute its urgent requests.

    Attributes:
        held: the principals that have a backlog in the state machine.
    """

    def __init__(
        self,
        *,
        requests_max: int = 50_000,
        bytes_max: int = 64 << 20,
        entry_work_max: int = 300,
        entry_bytes_max: int = 1 << 20,
    ) -> None:
        self.held: Container[str] = ()
        self._requests_max = requests_max
        self._bytes_max = bytes_max
        self._entry_work_max = entry_work_max
        self._entry_bytes_max = entry_bytes_max
        self._urgent, self._ordinary, self._large = self._queues = _Queue(), _Queue(), _Queue()
        # `ack` and `delivered` by origin.
        self._acks: dict[Origin, tuple[int, int]] = {}
        # Cluster times: of the last entries with ordinary and with large requests, and the end of the pause.
        # That is infinite until the large ones are applied.
        self._ordinary_ms = self._large_ms = self._pause_ends_ms = -math.inf

    def __len__(self) -> int:
        return self._urgent.count + self._ordinary.count + self._large.count

    @property
    def due_ms(self) -> float:
        """Cluster time from which an entry would contain requests; infinite if that is unknown."""
        if self._urgent.count or self._ordinary.has_any(self.held):
            return 0
        return self._pause_ends_ms if self._large.has_any(self.held) else math.inf

    def applied(self, entry_ms: int, now_ms: int) -> None:
        """Note that the leader has applied the entry with this time."""
        if self._pause_ends_ms == math.inf and entry_ms >= self._large_ms:
            self._pause_ends_ms = now_ms + min(_PAUSE * (now_ms - self._large_ms), _PAUSE_MS_MAX)

    def add(
        self, origin: Origin, ack: int, requests: Sequence[ForwardedRequest], delivered: int = 0
    ) -> list[int]:
        """Queue requests. Return the numbers of those that do not fit; they certainly do not happen."""
        refused, half, half_bytes = [], self._requests_max // 2, self._bytes_max // 2
        for request in requests:
            body, principal = request.body, request.principal
            size = len(body) + len(request.key or "") + _OVERHEAD_BYTES
            if body[1:2] in _URGENT or body[1:3] in _URGENT:
                queue = self._urgent
            elif request.work > WORK_LARGE or size > BYTES_LARGE:
                queue = self._large
            else:
                queue = self._urgent if request.internal else self._ordinary
            line = queue.lines.get(principal)
            # While half of a queue is free, no principal has its share.
            if (queue.count >= half or queue.bytes + size > half_bytes) and not self._fits(
                queue, request, size
            ):
                refused.append(request.seq)
                continue
            if line is None:
                line = queue.lines[principal] = _Line()
            line.requests.append((origin, request, size))
            line.bytes += size
            queue.count += 1
            queue.bytes += size
            if request.internal:
                queue.internal += 1
        if len(refused) < len(requests):
            known = self._acks.get(origin, (0, 0))
            self._acks[origin] = max(ack, known[0]), max(delivered, known[1])
        return refused

    def _fits(self, queue: _Queue, request: ForwardedRequest, size: int) -> bool:
        free, free_bytes = self._requests_max - queue.count, self._bytes_max - queue.bytes
        if request.internal:
            free, free_bytes = free + self._requests_max, free_bytes + self._bytes_max
        elif request.principal:
            # Internal commands reduce only the space of their own principal.
            free += queue.internal
            if (line := queue.lines.get(request.principal)) is not None:
                free, free_bytes = free - len(line.requests), free_bytes - line.bytes
        return free > 0 and size <= free_bytes

    def seal(
        self,
        now_ms: int,
        wall_ms: int,
        *,
        memory_quota: int = 0,
        key_min_age_ms: int = KEY_MIN_AGE_MS,
    ) -> Sealed:
        """Create an entry from queued requests, up to its limits. A request that exceeds them is the only
        one of its queue. If the queues are empty, the entry contains only the time.

        Args:
            memory_quota, key_min_age_ms: see `batch.encode`.
        """
        groups: dict[Origin, list[ForwardedRequest]] = {}
        group: list[ForwardedRequest] = []
        count, work, last = 0, 0, None
        if self._ordinary.count:
            self._ordinary_ms = now_ms
        has_large = self._large.has_any(self.held) and now_ms >= self._pause_ends_ms
        if has_large and now_ms < self._ordinary_ms + _SHARED_MS:
            self._large_ms, self._pause_ends_ms = now_ms, math.inf
        for queue in self._queues if has_large else (self._urgent, self._ordinary):
            held = () if queue is self._urgent else self.held
            taken = (
                queue.take(self._entry_work_max, self._entry_bytes_max, held) if queue.count else ()
            )
            for origin, request, _ in taken:
                if origin is not last:
                    group, last = groups.setdefault(origin, []), origin
                group.append(request)
                work += request.work
            count += len(taken)
        encoded = []
        for origin, group in groups.items():
            ack, delivered = self._acks.get(origin, (0, 0))
            encoded.append(EncodedGroup(origin, ack, group, delivered))
        payload = batch.encode(
            now_ms, wall_ms, encoded, memory_quota=memory_quota, key_min_age_ms=key_min_age_ms
        )
        if not len(self):
            self._acks.clear()
        return Sealed(payload, count, work)

    def clear(self) -> None:
        """Remove all requests when this node is no longer the leader: their origins send them to
        the next leader.
        """
        self._urgent, self._ordinary, self._large = self._queues = _Queue(), _Queue(), _Queue()
        self._pause_ends_ms = -math.inf
        self._acks.clear()
