"""Exactly-once execution: stored outcomes of requests, which repeats of a request get again.

Outcomes are stored by origin and number, for nodes that repeat requests after a change of leader, and
by Idempotency-Key, for clients that repeat requests at any node.

`ack` is the number below which an origin needs no outcomes any more. It skips requests that wait, so
that one long wait does not keep all later outcomes in memory. The outcome of a wait is stored until
its origin has applied the entry that contains it, because a disconnected node may have to read it from
a snapshot.

A key is stored for a day of cluster time, or until there are too many for the limits or for the memory. Then
the principal that stores the most loses its oldest key, so that one client cannot push out the keys of
others. Keys do not count in accounts, because their principal could not delete them. The gateway adds
the principal to a key after a space, which the keys of clients cannot contain. An outcome that changed
nothing, such as a refusal, is repeated only for copies of the request that were sent before it: a
client that repeats the request later gets a new attempt. Keys that begin with FINAL keep any outcome.
Renewals are never answered from storage, and `repeats.py` updates other outcomes.
Source: Ongaro's thesis 6.3 (linearizable semantics); Lee et al., RIFL (2015).
"""

from __future__ import annotations

import math
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush, heapreplace
from operator import itemgetter
from typing import Final

import msgspec

from coterie.api import limits
from coterie.api.schema import levels
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.entry import Group, Origin, RequestId
from coterie.machine.kernel.waits import Parked

_encode = msgspec.msgpack.Encoder().encode


FINAL: Final = "~"


@dataclass(slots=True, eq=False)
class OriginOutcomes:
    """Outcomes and waits of the requests of one origin, by number.

    Attributes:
        boot: number of the node's start.
        ack: outcomes below it have been dropped, except those in `undelivered`.
        undelivered: waits that have ended, with the index of the entry, in order of the index.
    """

    boot: int
    ack: int = 0
    by_seq: dict[int, Outcome | Parked] = field(default_factory=dict)
    undelivered: OrderedDict[int, int] = field(default_factory=OrderedDict)

    @property
    def has_waits(self) -> bool:
        """Whether any of its requests waits."""
        return any(isinstance(answer, Parked) for answer in self.by_seq.values())


class Key(msgspec.Struct, frozen=True, gc=False):
    """Outcome of the first request with an Idempotency-Key, with its time and log position."""

    text: str
    fingerprint: bytes | None
    settled_ms: int
    position: int
    outcome: Outcome
    size: int


class Amounts:
    """How much each principal stores.

    Finding the largest amount does not need a look at all principals: the heap has an item for each of
    them, with its amount or a former, larger one. It is empty until it is first used.
    """

    __slots__ = ("_heap", "of")

    def __init__(self) -> None:
        self.of: dict[str, int] = {}
        self._heap: list[tuple[int, str]] = []

    def change(self, principal: str, by: int) -> None:
        """Change the amount of a principal."""
        amount = self.of.get(principal, 0) + by
        if not amount:
            del self.of[principal]
            return
        self.of[principal] = amount
        if by > 0 and self._heap:
            heappush(self._heap, (-amount, principal))
            if len(self._heap) > 2 * len(self.of) + 1_000:
                self._heap.clear()

    def largest(self) -> str:
        """Return the principal with the largest amount; of several, the first by name."""
        if len(self.of) == 1:
            return next(iter(self.of))
        heap = self._heap
        if not heap:
            heap += [(-amount, principal) for principal, amount in self.of.items()]
            heapify(heap)
        while True:
            former, principal = heap[0]
            amount = self.of.get(principal, 0)
            if amount == -former:
                return principal
            if amount:
                heapreplace(heap, (-amount, principal))
            else:
                heappop(heap)


class Receivers:
    """Counts the requests that have received a grant after the first one, by its token.

    A grant is undone only if all of them were cancelled. Only the newest counts are kept.

    Attributes:
        unknown_until: grants up to this token may have had any number of receivers.
    """

    __slots__ = ("further", "unknown_until")

    def __init__(self) -> None:
        self.further: OrderedDict[int, int] = OrderedDict()
        self.unknown_until = 0

    def add(self, token: int, number: int, most: int) -> None:
        """Count further receivers of a grant, and keep at most `most` counts."""
        if token > self.unknown_until:
            self.further[token] = self.further.get(token, 0) + number
            if len(self.further) > most:
                self.unknown_until = max(self.unknown_until, self.further.popitem(last=False)[0])

    def remove(self, token: int) -> bool:
        """Remove a receiver that was cancelled. Return whether it certainly was the last one."""
        if further := self.further.get(token):
            self.further[token] = further - 1
            return False
        return token > self.unknown_until


class RequestMemory:
    """Stored outcomes.

    Attributes:
        origins: by node.
        keys: Idempotency-Keys with an outcome, oldest first.
        key_bytes: total size of their outcomes.
        key_memory: their estimated memory.
    """

    __slots__ = (
        "_by_principal",
        "_bytes",
        "_counts",
        "_waiting_keys",
        "key_bytes",
        "key_memory",
        "keys",
        "origins",
    )

    def __init__(self) -> None:
        self.origins: dict[str, OriginOutcomes] = {}
        # A plain dict becomes slow if its first item is removed again and again.
        self.keys: OrderedDict[str, Key] = OrderedDict()
        self.key_bytes = 0
        self.key_memory = 0
        self._waiting_keys: dict[str, Parked] = {}
        # Oldest first, and with some that have been dropped.
        self._by_principal: defaultdict[str, deque[Key]] = defaultdict(deque)
        self._counts = Amounts()
        self._bytes = Amounts()

    def admit(self, group: Group) -> tuple[OriginOutcomes | None, list[tuple[RequestId, Parked]]]:
        """Return the outcomes of a group's origin, after dropping those that it has received.

        Returns:
            the outcomes, or None if the group is of an earlier start of the node; and the waits of the
            earlier start if this is the first group of a new one. The caller withdraws them.
        """
        (node, boot), ack = group.origin, group.ack
        answers = self.origins.get(node)
        if answers is None or answers.boot < boot:
            self.origins[node] = OriginOutcomes(boot, ack)
            if answers is None:
                return self.origins[node], []
            return self.origins[node], _waits(node, answers)
        if answers.boot > boot:
            return None, []
        if answers.ack < ack:
            _acknowledge(answers, ack)
        _forget_delivered(answers, group.delivered)
        return answers, []

    def answer(self, request: RequestId) -> Outcome | Parked | None:
        """Return the outcome of a request, or its wait; None if it is not stored."""
        answers = self.origins.get(request.node)
        if answers is None or answers.boot != request.boot:
            return None
        return answers.by_seq.get(request.seq)

    def store(self, request: RequestId, outcome: Outcome, index: int) -> None:
        """Replace the wait of a request by its outcome.

        Args:
            index: of the current entry.
        """
        answers = self.origins.get(request.node)
        if answers is not None and answers.boot == request.boot and request.seq in answers.by_seq:
            answers.by_seq[request.seq] = outcome
            answers.undelivered[request.seq] = index

    def waits_of(self, origin: Origin) -> list[int]:
        """Return the numbers of an origin's requests that wait, in increasing order."""
        answers = self.origins.get(origin.node)
        if answers is None or answers.boot != origin.boot:
            return []
        return [request.seq for request, _ in _waits(origin.node, answers)]

    def find_key(
        self, key: str, applied: int = 0
    ) -> tuple[bytes | None, Outcome | Parked | None] | None:
        """Return the fingerprint and the outcome (or wait) of the first request with a key.

        The outcome is None if the request should be tried again: it changed nothing, and the node
        had already applied it when it received the repeat.

        Args:
            applied: log position of the node when it received the repeat.
        """
        parked = self._waiting_keys.get(key)
        if parked is not None:
            return parked.fingerprint, parked
        settled = self.keys.get(key)
        if settled is None:
            return None
        is_over = (
            settled.outcome.changed_nothing
            and applied >= settled.position
            and not key.startswith(FINAL)
        )
        return settled.fingerprint, None if is_over else settled.outcome

    def hold_key(self, parked: Parked) -> None:
        """Store a key whose request waits. If it is withdrawn, the refusal of an earlier attempt is valid
        again for copies of that attempt.
        """
        if parked.key is not None:
            self._waiting_keys[parked.key] = parked

    def release_key(self, parked: Parked) -> None:
        """Drop the wait of a key whose request was withdrawn. A repeat is a new request."""
        if parked.key is not None:
            del self._waiting_keys[parked.key]

    def settle_key(
        self,
        key: str,
        fingerprint: bytes | None,
        outcome: Outcome,
        now_ms: int,
        index: int,
        *,
        pool: int = 0,
    ) -> None:
        """Store the outcome of the first request with a key, after making room for it.

        Args:
            pool: the memory that principals share, of which keys get a part; 0 if there is no limit.
        """
        self._waiting_keys.pop(key, None)
        if key in self.keys:
            self._forget_key(key)
        settled = Key(key, fingerprint, now_ms, index, outcome, size_of(outcome))
        room = pool // limits.KEYS_PART if pool else math.inf
        if self.key_memory > room:
            # If the pool has shrunk, each request drops only a few more keys.
            room = max(room, limits.KEYS_MEMORY_MIN, self.key_memory - _memory_of(settled) - 10_000)
        # An outcome contains all jobs that were reserved, so it may be large.
        while self.keys:
            if len(self.keys) >= limits.IDEMPOTENCY_KEYS_MAX:
                amounts = self._counts
            elif (
                self.key_bytes + settled.size > limits.IDEMPOTENCY_BYTES_MAX
                or self.key_memory > room
            ):
                amounts = self._bytes
            else:
                break
            self._forget_key(self._by_principal[amounts.largest()][0].text)
        self.add_key(settled)

    def add_key(self, settled: Key) -> None:
        """Add a key with its outcome as the newest one."""
        principal, memory = _principal_of(settled.text), _memory_of(settled)
        self.keys[settled.text] = settled
        self.key_bytes += settled.size
        self.key_memory += memory
        self._by_principal[principal].append(settled)
        self._counts.change(principal, 1)
        self._bytes.change(principal, memory)

    def _forget_key(self, key: str) -> None:
        settled = self.keys.pop(key)
        principal, memory = _principal_of(key), _memory_of(settled)
        self.key_bytes -= settled.size
        self.key_memory -= memory
        self._counts.change(principal, -1)
        self._bytes.change(principal, -memory)
        count, stored = self._counts.of.get(principal, 0), self._by_principal[principal]
        if not count:
            del self._by_principal[principal]
            return
        while self.keys.get(stored[0].text) is not stored[0]:
            stored.popleft()
        if len(stored) > 2 * count + 100:
            live = [one for one in stored if self.keys.get(one.text) is one]
            self._by_principal[principal] = deque(live)

    def forget_keys(self, now_ms: int) -> None:
        """Drop expired keys, at most a fixed number per log entry."""
        keys, left = self.keys, limits.KEYS_FORGOTTEN_PER_ENTRY_MAX
        while keys and left:
            key = next(iter(keys))
            if keys[key].settled_ms + limits.IDEMPOTENCY_KEY_MS > now_ms:
                return
            self._forget_key(key)
            left -= 1


def _principal_of(key: str) -> str:
    """Return the mark of the principal that has sent a key; empty if it had no token."""
    return key.partition(" ")[2]


def _memory_of(key: Key) -> int:
    """Return the estimated memory of a key. Small values need several times their encoded size."""
    return 600 + 4 * key.size


def size_of(outcome: Outcome) -> int:
    """Return the approximate size of an outcome in bytes."""
    return len(_encode(levels.stable(outcome)))


def _acknowledge(answers: OriginOutcomes, ack: int) -> None:
    """Drop outcomes below `ack`, except those of waits.

    The cost is limited by the number of stored outcomes, however far `ack` jumps.
    """
    by_seq = answers.by_seq
    below: Iterable[int] = range(answers.ack, ack)
    if ack - answers.ack > len(by_seq):
        below = [seq for seq in by_seq if seq < ack]
    answers.ack = ack
    for seq in below:
        if seq in by_seq and seq not in answers.undelivered and type(by_seq[seq]) is not Parked:
            del by_seq[seq]


def _forget_delivered(answers: OriginOutcomes, delivered: int) -> None:
    """Drop the outcomes of waits that the origin has received."""
    undelivered = answers.undelivered
    while undelivered:
        seq, index = next(iter(undelivered.items()))
        if index > delivered:
            return
        del undelivered[seq]
        if seq < answers.ack:
            del answers.by_seq[seq]


def _waits(node: str, answers: OriginOutcomes) -> list[tuple[RequestId, Parked]]:
    """Return the waiting requests of an origin, in order of their numbers."""
    by_seq = answers.by_seq.items()
    waiting = [(seq, answer) for seq, answer in by_seq if isinstance(answer, Parked)]
    waiting.sort(key=itemgetter(0))
    return [(RequestId(node, answers.boot, seq), parked) for seq, parked in waiting]
