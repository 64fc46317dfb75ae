"""The requests that this node has accepted and not answered yet.

It records which requests may have reached a log, so that every error can state whether the request
certainly did not happen.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

import msgspec

from coterie.api.schema.base import Outcome
from coterie.errors import CoterieError
from coterie.wire.frames import ForwardedRequest


class RequestAnswered(msgspec.Struct, frozen=True, gc=False):
    """A reply from the cluster. `index` is the log position that it reflects. Reads have no
    outcome.
    """

    outcome: Outcome | None
    index: int


@dataclass(frozen=True, slots=True)
class RequestFailed:
    """A failed request. The error states whether the request certainly did not happen."""

    error: CoterieError


Reply = RequestAnswered | RequestFailed
OnReply = Callable[[Reply], None]


class PendingRequest(msgspec.Struct, eq=False):
    """A request in progress. Times are monotonic seconds.

    Attributes:
        deadline: time limit until it is applied; for a parked request, until it ends.
        parks_for: how long it may remain parked after `deadline`, in seconds.
        sent: how often it was sent to a leader; if 0, it certainly did not happen.
        sent_at: time of the last attempt.
        is_in_hand: it was sent to the current leader, and has no outcome yet.
        is_parked: it was applied and waits in a queue of the state machine; it is never sent again.
        is_abandoned: its client has disconnected.
        is_cancelled: its client has cancelled it, so a grant is undone even if it has a key.
        is_leaving: its removal from its queue was requested, because this node shuts down.
        is_patient: it waits for a leader until its deadline.
    """

    request: ForwardedRequest
    on_reply: OnReply
    taken_at: float
    deadline: float
    parks_for: float
    sent: int = 0
    sent_at: float = 0.0
    is_in_hand: bool = False
    is_parked: bool = False
    is_abandoned: bool = False
    is_cancelled: bool = False
    is_leaving: bool = False
    is_patient: bool = False

    @property
    def is_final(self) -> bool:
        """Whether its client will not ask for the outcome again after it was abandoned."""
        return self.is_cancelled or self.request.key is None


class Pending:
    """Assigns numbers to requests, and stores them until they are answered."""

    def __init__(self, *, limit: int) -> None:
        self._limit = limit
        self._waiting: dict[int, PendingRequest] = {}
        self._parked = 0
        self._internal = 0
        self._in_hand_bytes = 0
        self._next_seq = 1
        self._ack = 1

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def parked(self) -> int:
        return self._parked

    @property
    def internal(self) -> int:
        """Number of internal commands that are not applied yet."""
        return self._internal

    @property
    def in_hand_bytes(self) -> int:
        """Total size of the requests that the leader has received and not answered."""
        return self._in_hand_bytes

    @property
    def is_full(self) -> bool:
        """Return whether the limit of requests in progress is reached.

        Parked requests only need memory, so they do not count.
        """
        return len(self._waiting) - self._parked - self._internal >= self._limit

    def next_seq(self) -> int:
        seq, self._next_seq = self._next_seq, self._next_seq + 1
        return seq

    def add(self, waiting: PendingRequest) -> None:
        self._waiting[waiting.request.seq] = waiting
        self._internal += waiting.request.internal

    def get(self, seq: int) -> PendingRequest | None:
        return self._waiting.get(seq)

    def get_each(self, seqs: list[int]) -> list[PendingRequest]:
        """Return those of the requests that are still in progress."""
        return list(filter(None, map(self._waiting.get, seqs)))

    def settle(self, seq: int) -> PendingRequest | None:
        """Remove and return a request; return None if it is unknown."""
        waiting = self._waiting.pop(seq, None)
        if waiting is not None:
            self._take_back(waiting)
            self._internal -= waiting.request.internal
            if waiting.is_parked:
                self._parked -= 1
        return waiting

    def hand_over(self, waiting: PendingRequest, now: float) -> None:
        """Note that a request was sent to a leader."""
        waiting.sent += 1
        waiting.sent_at = now
        if not waiting.is_in_hand:
            waiting.is_in_hand = True
            self._in_hand_bytes += len(waiting.request.body)

    def mark_all_unsent(self) -> None:
        """Note that the leader has changed, or may not have received the requests."""
        for waiting in self._waiting.values():
            self._take_back(waiting)

    def _take_back(self, waiting: PendingRequest) -> None:
        if waiting.is_in_hand:
            waiting.is_in_hand = False
            self._in_hand_bytes -= len(waiting.request.body)

    def park(self, seq: int) -> PendingRequest | None:
        """The state machine has queued the request: its outcome follows in a later entry."""
        waiting = self._waiting.get(seq)
        if waiting is not None and not waiting.is_parked:
            self._take_back(waiting)
            waiting.is_parked = True
            waiting.deadline += waiting.parks_for
            self._parked += 1
        return waiting

    @property
    def ack(self) -> int:
        """Return the number below which all requests are answered, or parked and never sent again.

        Parked requests are skipped. Otherwise one long wait would make the state machine keep all
        later outcomes of this node.
        """
        ack, waiting = self._ack, self._waiting
        while ack < self._next_seq:
            present = waiting.get(ack)
            if present is not None and not present.is_parked:
                break
            ack += 1
        self._ack = ack
        return ack

    def unparked(self) -> Iterator[tuple[int, PendingRequest]]:
        """Iterate over the requests that must still reach a leader, in order of their numbers."""
        return ((seq, w) for seq, w in list(self._waiting.items()) if not w.is_parked)

    def items(self) -> list[tuple[int, PendingRequest]]:
        return list(self._waiting.items())
