"""Exactly-once execution: stored outcomes of requests, which repeats of a request get again.

Outcomes are stored by origin and number, for nodes that repeat requests after a change of leader, and
by Idempotency-Key, for clients that repeat requests at any node.

`ack` is the number below which an origin needs no outcomes any more. It skips requests that wait, so
that one long wait does not keep all later outcomes in memory. The outcome of a wait is stored until
its origin has applied the entry that contains it, because a disconnected node may have to read it from
a snapshot.

`keys.py` has the tables of keys. An outcome that changed nothing, such as a refusal, is repeated only for copies
of the request that were sent before it: a client that repeats the request later gets a new attempt. A slot keeps
any outcome.
Renewals are never answered from storage, and `repeats.py` updates other outcomes.
Source: Ongaro's thesis 6.3 (linearizable semantics); Lee et al., RIFL (2015).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.schema import levels
from coterie.api.schema.base import Command, KeyReused, KeysFull, Outcome
from coterie.machine.kernel.budget import ACTION, Budget
from coterie.machine.kernel.entry import Group, Origin, RequestId
from coterie.machine.kernel.keys import SLOT, Key, KeyTable, sixteenths_for, split
from coterie.machine.kernel.parts import parts_of
from coterie.machine.kernel.waits import Wait

_encode = msgspec.msgpack.Encoder().encode

# While the slots use less than this part of their table, no principal is near its share, and all outcomes stay.
_CROWDED_PART = 8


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
    by_seq: dict[int, Outcome | Wait] = field(default_factory=dict)
    undelivered: OrderedDict[int, int] = field(default_factory=OrderedDict)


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
        origins: the stored outcomes, by node.
        keys: the Idempotency-Keys of users.
        slots: the slots of client libraries.
        waiting: the waits by request, sorted.
    """

    __slots__ = ("_budget", "_waiting_keys", "keys", "origins", "slots", "waiting")

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self.waiting: SortedDict[RequestId, Wait] = SortedDict()
        self.origins: dict[str, OriginOutcomes] = {}
        self.keys = KeyTable()
        self.slots = KeyTable()
        self._waiting_keys: dict[str, Wait] = {}

    @property
    def key_memory(self) -> int:
        """Estimated bytes of keys and slots."""
        return self.keys.memory + self.slots.memory

    def table_of(self, key: str) -> KeyTable:
        """Return the table in which a key belongs."""
        return self.slots if key.startswith(SLOT) else self.keys

    def stored(self, key: str) -> Key | None:
        """Return the record of a key, or of a later call in its slot."""
        name, number, _ = split(key)
        settled = self.table_of(key).by_name.get(name)
        return settled if settled is not None and settled.number >= number else None

    def is_dropped(self, key: str) -> bool:
        """Return whether the outcome of a key, or of a later call in its slot, was dropped after its timeout."""
        name, number, _ = split(key)
        return number <= self.slots.dropped_number(name)

    def admit(self, group: Group) -> bool:
        """Drop the outcomes that the origin of a group has received. Return whether its node has restarted."""
        (node, boot), ack = group.origin, group.ack
        answers = self.origins.get(node)
        if answers is None or answers.boot < boot:
            self.origins[node] = OriginOutcomes(boot, ack)
            return answers is not None
        if answers.boot == boot:
            if answers.ack < ack:
                _acknowledge(answers, ack, self._budget)
            if answers.undelivered:
                _forget_delivered(answers, group.delivered, self._budget)
        return False

    def answer(self, request: RequestId) -> Outcome | Wait | None:
        """Return the outcome of a request, or its wait; None if it is not stored."""
        answers = self.origins.get(request.node)
        if answers is None or answers.boot != request.boot:
            return None
        return answers.by_seq.get(request.seq)

    def store(self, request: RequestId, outcome: Outcome, index: int) -> None:
        """Replace the wait of a request by its outcome.

        Args:
            index: the log position of the current entry.
        """
        answers = self.origins.get(request.node)
        if answers is not None and answers.boot == request.boot and request.seq in answers.by_seq:
            answers.by_seq[request.seq] = outcome
            answers.undelivered[request.seq] = index

    def waits_of(self, origin: Origin) -> list[int]:
        """Return the numbers of an origin's requests that wait, in increasing order."""
        node, boot = origin
        waiting = self.waiting.irange(RequestId(node, boot, 0), RequestId(node, boot + 1, -1))
        return [request.seq for request in waiting]

    def first_wait_before(self, node: str, boot: int) -> RequestId | None:
        """Return the first request of an earlier start of a node that still waits."""
        return next(self.waiting.irange(RequestId(node, 0, 0), RequestId(node, boot, -1)), None)

    def find_key(
        self, key: str, applied: int = 0
    ) -> tuple[bytes | None, Outcome | Wait | None] | None:
        """Return the fingerprint and the outcome (or wait) of the first request with a key.

        The outcome is None if the request should be tried again: it changed nothing, and the node
        had already applied it when it received the repeat.

        Args:
            applied: log position of the node when it received the repeat.
        """
        wait = self._waiting_keys.get(key)
        if wait is not None:
            return wait.fingerprint, wait
        settled = self.stored(key)
        if settled is None:
            return None
        if settled.number != split(key)[1]:
            return settled.fingerprint, KeyReused(key)
        is_over = (
            settled.outcome.changed_nothing
            and applied >= settled.position
            and not key.startswith(SLOT)
        )
        return settled.fingerprint, None if is_over else settled.outcome

    def hold_key(self, wait: Wait) -> None:
        """Store a key whose request waits. If it is withdrawn, the refusal of an earlier attempt is valid
        again for copies of that attempt.
        """
        if wait.key is not None:
            self._waiting_keys[wait.key] = wait

    def release_key(self, wait: Wait) -> None:
        """Drop the wait of a key whose request was withdrawn. A repeat is a new request."""
        if wait.key is not None:
            del self._waiting_keys[wait.key]

    def make_room(
        self, key: str, command: Command, now_ms: int, quota: int, age_ms: int
    ) -> KeysFull | None:
        """Drop old keys if a new one needs their room; return the refusal if they are too young.

        Args:
            quota: the memory for the state, of which each table gets a part; 0 if there is no limit.
            age_ms: the minimum age of the keys of users.
        """
        parts, table = parts_of(quota), self.table_of(key)
        size = parts.slots if table is self.slots else parts.keys
        if table.memory * _CROWDED_PART < size:
            return None  # Most requests end here.
        if table is self.slots:
            age_ms = limits.SLOT_MS
        if table.make_room(
            split(key)[0], size, sixteenths_for(command), now_ms - age_ms, self._budget
        ):
            return None
        return KeysFull(age_ms, table is self.slots)

    def settle_key(
        self, key: str, fingerprint: bytes | None, outcome: Outcome, now_ms: int, index: int
    ) -> None:
        """Store the outcome of the first request with a key."""
        self._budget.left -= 4
        self._waiting_keys.pop(key, None)
        (name, number, timeout_ms), stored = split(key), outcome.without_payloads()
        self.table_of(key).add(
            Key(name, fingerprint, now_ms, index, stored, number, size_of(stored), timeout_ms)
        )

    def forget_key(self, now_ms: int, quota: int) -> bool:
        """Drop an expired key or slot, or an outcome that is not needed. Return False if there is none."""
        keys, slots = self.keys, self.slots
        if keys.expire(now_ms - limits.IDEMPOTENCY_KEY_MS) or slots.expire(now_ms - limits.SLOT_MS):
            return True
        if (
            not slots.can_drop_outcome(now_ms)
            or slots.memory * _CROWDED_PART < parts_of(quota).slots
        ):
            return False
        self._budget.spend(ACTION // 2)
        slots.drop_outcome(now_ms)
        return True


def size_of(value: Outcome | Command) -> int:
    """Return the approximate size of an outcome or a command in bytes."""
    return len(_encode(levels.stable(value)))


def _acknowledge(answers: OriginOutcomes, ack: int, budget: Budget) -> None:
    """Drop outcomes below `ack`, except those of waits.

    The cost is limited by the number of stored outcomes, however far `ack` jumps. If they are very many,
    `ack` advances only in part, and the next groups continue.
    """
    by_seq = answers.by_seq
    if len(by_seq) > limits.STEPS_PER_REQUEST // 4:
        ack = min(ack, answers.ack + limits.STEPS_PER_REQUEST // 4)
    budget.left -= min(ack - answers.ack, len(by_seq)) // 4
    below: Iterable[int] = range(answers.ack, ack)
    if ack - answers.ack > len(by_seq):
        below = [seq for seq in by_seq if seq < ack]
    answers.ack = ack
    for seq in below:
        if seq in by_seq and seq not in answers.undelivered and type(by_seq[seq]) is not Wait:
            del by_seq[seq]


def _forget_delivered(answers: OriginOutcomes, delivered: int, budget: Budget) -> None:
    """Drop the outcomes of waits that the origin has received, for whole entries."""
    undelivered, last = answers.undelivered, None
    while undelivered:
        seq, index = next(iter(undelivered.items()))
        if index > delivered or (budget.left <= 0 and last not in {None, index}):
            return
        budget.left, last = budget.left - 1, index
        del undelivered[seq]
        if seq < answers.ack:
            del answers.by_seq[seq]
