"""The requests that this node has accepted and not answered yet.

It records which requests may have reached a log, so that every error can state whether the request
certainly did not happen.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

import msgspec

from coterie.api.schema.base import Outcome
from coterie.errors import CoterieError, NoLeader, ShuttingDown
from coterie.node.window import WriteWindow
from coterie.shares import FairQuota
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


def ignore_reply(reply: Reply) -> None:
    """Do nothing; for requests without a client."""


def no_leader(*, definite: bool) -> NoLeader:
    """Return the error for a request that has waited too long for a leader."""
    detail = "no leader: this node can reach fewer than a majority of the nodes"
    return NoLeader(detail, definite=definite)


def shutting_down() -> ShuttingDown:
    """Return the error for a request that certainly does not happen, because the node stops."""
    return ShuttingDown("this node is shutting down; use another node")


class PendingRequest(msgspec.Struct, eq=False):
    """A request in progress. Times are monotonic seconds.

    Attributes:
        deadline: time limit until it is applied; for a parked request, until it ends.
        parks_for: how long it may remain parked after `deadline`, in seconds.
        attempts: how often it was sent to a leader; if 0, it certainly did not happen.
        sent_at: time of the last attempt.
        is_sent: it was sent to the current leader, and has no outcome yet.
        is_parked: it was applied and waits in a queue of the state machine; it is never sent again.
        is_abandoned: its client has disconnected.
        is_cancelled: its client has cancelled it, so a grant is undone even if it has a key.
        is_leaving: its removal from its queue was requested, because this node shuts down.
        waits_for_leader: it waits for a leader until its deadline.
        quota: counts it for its principal, until it is applied.
        places, places_owner: its part of the window until it is applied, and the name under which that counts.
    """

    encoded: ForwardedRequest
    on_reply: OnReply
    accepted_at: float
    deadline: float
    parks_for: float
    waits_for_leader: bool = False
    quota: FairQuota | None = None
    places: int = 0
    places_owner: str = ""
    attempts: int = 0
    sent_at: float = 0.0
    is_sent: bool = False
    is_parked: bool = False
    is_abandoned: bool = False
    is_cancelled: bool = False
    is_leaving: bool = False

    @property
    def is_final(self) -> bool:
        """Whether its client will not ask for the outcome again after it was abandoned."""
        return self.is_cancelled or self.encoded.key is None


class Pending:
    """Assigns numbers to requests, and stores them until they are answered.

    Attributes:
        ordinary, urgent: the requests of principals that are not applied yet, by `units_of`. They still
            count if their clients have disconnected. A principal's own flood does not block its keepalives.
    """

    def __init__(self, *, limit: int, round_trip: float = 0.0) -> None:
        self.ordinary, self.urgent = FairQuota(limit - limit // 4), FairQuota(limit // 4)
        self.window = WriteWindow(round_trip)
        self._limit = limit
        self._requests: dict[int, PendingRequest] = {}
        self._parked = 0
        self._internal = 0
        self._sent_bytes = 0
        self._next_seq = 1
        self._ack = 1

    def __len__(self) -> int:
        return len(self._requests)

    @property
    def parked(self) -> int:
        return self._parked

    @property
    def internal(self) -> int:
        """Number of internal commands that are not applied yet."""
        return self._internal

    @property
    def sent_bytes(self) -> int:
        """Total size of the requests that the leader has received and not answered."""
        return self._sent_bytes

    @property
    def is_full(self) -> bool:
        """Return whether the limit of requests in progress is reached.

        Parked requests only need memory, so they do not count.
        """
        return len(self._requests) - self._parked - self._internal >= self._limit

    def next_seq(self) -> int:
        seq, self._next_seq = self._next_seq, self._next_seq + 1
        return seq

    def add(self, request: PendingRequest) -> None:
        self._requests[request.encoded.seq] = request
        self._internal += request.encoded.internal

    def get(self, seq: int) -> PendingRequest | None:
        return self._requests.get(seq)

    def get_each(self, seqs: list[int]) -> list[PendingRequest]:
        """Return those of the requests that are still in progress."""
        return list(filter(None, map(self._requests.get, seqs)))

    def remove(self, seq: int) -> PendingRequest | None:
        """Remove and return a request; return None if it is unknown."""
        request = self._requests.pop(seq, None)
        if request is not None:
            self._mark_unsent(request)
            if request.quota is not None:
                _leave_quota(request, request.quota)
            if request.places:
                self.window.leave(request.places_owner, request.places)
            self._internal -= request.encoded.internal
            if request.is_parked:
                self._parked -= 1
        return request

    def mark_sent(self, request: PendingRequest, now: float) -> None:
        """Note that a request was sent to a leader."""
        request.attempts += 1
        request.sent_at = now
        if not request.is_sent:
            request.is_sent = True
            self._sent_bytes += len(request.encoded.body)

    def mark_all_unsent(self) -> None:
        """Note that the leader has changed, or may not have received the requests."""
        for request in self._requests.values():
            self._mark_unsent(request)

    def _mark_unsent(self, request: PendingRequest) -> None:
        if request.is_sent:
            request.is_sent = False
            self._sent_bytes -= len(request.encoded.body)

    def park(self, seq: int) -> PendingRequest | None:
        """The state machine has queued the request: its outcome follows in a later entry."""
        request = self._requests.get(seq)
        if request is not None and not request.is_parked:
            self._mark_unsent(request)
            if request.quota is not None:
                _leave_quota(request, request.quota)
            self.leave_window(seq)
            request.is_parked = True
            request.deadline += request.parks_for
            self._parked += 1
        return request

    def leave_window(self, seq: int) -> None:
        """Free the places of a request that is applied, and whose reply follows later."""
        request = self._requests.get(seq)
        if request is not None and request.places:
            self.window.leave(request.places_owner, request.places)
            request.places = 0

    @property
    def ack(self) -> int:
        """Return the number below which all requests are answered, or parked and never sent again.

        Parked requests are skipped. Otherwise one long wait would make the state machine keep all
        later outcomes of this node.
        """
        ack = self._ack
        while ack < self._next_seq:
            present = self._requests.get(ack)
            if present is not None and not present.is_parked:
                break
            ack += 1
        self._ack = ack
        return ack

    def unparked(self) -> Iterator[tuple[int, PendingRequest]]:
        """Iterate over the requests that must still reach a leader, in order of their numbers."""
        return ((seq, request) for seq, request in self.items() if not request.is_parked)

    def items(self) -> list[tuple[int, PendingRequest]]:
        return list(self._requests.items())


def units_of(body: bytes) -> int:
    """Return how much an encoded command counts for its principal: one for each kilobyte."""
    return 1 + len(body) // 1024


def _leave_quota(request: PendingRequest, quota: FairQuota) -> None:
    quota.add(request.encoded.principal, -units_of(request.encoded.body))
    request.quota = None
