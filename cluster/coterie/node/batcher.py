"""Collect requests for the next log entry while the previous one is synced and replicated.

The batcher does not decode commands. Its queues are bounded: a request that does not fit is refused
immediately, and certainly does not happen.

There are three queues, so that no client can lose a lease because others send much: urgent commands,
such as keepalives and releases, ordinary ones, and large ones, such as batches. An entry takes a limited
amount of work from each. A connection has one request in progress, and a channel a limited number, so
within a queue, the order of arrival lets clients take turns.
"""

from __future__ import annotations

from collections import deque

from coterie.api.contract import COMMANDS
from coterie.machine.entry import Origin
from coterie.wire import batch, cbor
from coterie.wire.batch import EncodedGroup
from coterie.wire.frames import ForwardedRequest

# Size of an encoded request without its body: numbers, lengths, and the key.
_OVERHEAD_BYTES = 48

# A request with more work than this is large.
_WORK_LARGE = 100

# Their encoded numbers, which are the second item of an encoded command.
_URGENT = frozenset(cbor.encode(kind.__struct_config__.tag) for kind in COMMANDS if kind.is_urgent)


class _Queue:
    """Requests in order of arrival, and their size."""

    __slots__ = ("bytes", "requests")

    def __init__(self) -> None:
        self.requests: deque[tuple[Origin, ForwardedRequest, int]] = deque()
        self.bytes = 0


class Batcher:
    """The requests for the next log entries.

    Args:
        requests_max, bytes_max: limits of each queue. Internal commands have the same space in
            addition: they free resources that clients wait for, so clients must not block them.
        entry_work_max, entry_bytes_max: limits for what one entry takes from a queue. Nodes need about
            10 µs for each unit of work, and do nothing else meanwhile.
    """

    def __init__(
        self,
        *,
        requests_max: int = 50_000,
        bytes_max: int = 64 << 20,
        entry_work_max: int = 1_000,
        entry_bytes_max: int = 1 << 20,
    ) -> None:
        self._requests_max = requests_max
        self._bytes_max = bytes_max
        self._entry_work_max = entry_work_max
        self._entry_bytes_max = entry_bytes_max
        self._urgent, self._ordinary, self._large = self._queues = _Queue(), _Queue(), _Queue()
        # `ack` and `heard` by origin.
        self._acks: dict[Origin, tuple[int, int]] = {}
        # The last acknowledgement stored: consecutive requests often have the same origin.
        self._noted: tuple[Origin, int, int] | None = None

    def __len__(self) -> int:
        return len(self._urgent.requests) + len(self._ordinary.requests) + len(self._large.requests)

    def add(self, origin: Origin, ack: int, request: ForwardedRequest, heard: int = 0) -> bool:
        """Queue one request. Return False if the queue is full; the request certainly does not
        happen.
        """
        body = request.body
        size = len(body) + len(request.key or "") + _OVERHEAD_BYTES
        if request.work > _WORK_LARGE:
            queue = self._large
        elif body[1:2] in _URGENT or body[1:3] in _URGENT or request.internal:
            queue = self._urgent
        else:
            queue = self._ordinary
        room = 2 if request.internal else 1
        if (
            len(queue.requests) >= room * self._requests_max
            or queue.bytes + size > room * self._bytes_max
        ):
            return False
        queue.requests.append((origin, request, size))
        queue.bytes += size
        noted = self._noted
        if noted is None or noted[0] is not origin or noted[1] != ack or noted[2] != heard:
            self._noted = origin, ack, heard
            known = self._acks.get(origin, (0, 0))
            self._acks[origin] = max(ack, known[0]), max(heard, known[1])
        return True

    def seal(self, now_ms: int, wall_ms: int) -> tuple[bytes, int]:
        """Create an entry from queued requests, up to its limits. A request that exceeds them is the only
        one of its queue.

        Returns:
            the encoded batch and the number of its requests. If the queue is empty, the entry
            contains only the time.
        """
        groups: dict[Origin, list[ForwardedRequest]] = {}
        group: list[ForwardedRequest] = []
        count, last = 0, None
        for queue in self._queues:
            requests, work, room = queue.requests, self._entry_work_max, self._entry_bytes_max
            taken = 0
            while requests:
                origin, request, size = requests[0]
                work -= request.work
                room -= size
                if taken and (work < 0 or room < 0):
                    break
                requests.popleft()
                queue.bytes -= size
                taken += 1
                if origin is not last:
                    group, last = groups.setdefault(origin, []), origin
                group.append(request)
            count += taken
        encoded = []
        for origin, group in groups.items():
            ack, heard = self._acks.get(origin, (0, 0))
            encoded.append(EncodedGroup(origin, ack, group, heard))
        payload = batch.encode(now_ms, wall_ms, encoded)
        if not len(self):
            self._forget_acks()
        return payload, count

    def clear(self) -> None:
        """Remove all requests when this node is no longer the leader: their origins send them to
        the next leader.
        """
        self._urgent, self._ordinary, self._large = self._queues = _Queue(), _Queue(), _Queue()
        self._forget_acks()

    def _forget_acks(self) -> None:
        self._acks.clear()
        self._noted = None
