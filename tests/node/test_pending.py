"""Pending requests: numbers, completion, parked requests, and acknowledgements."""

from __future__ import annotations

from coterie.node.pending import Pending, PendingRequest, Reply
from coterie.wire.frames import ForwardedRequest


def ignore(reply: Reply) -> None:
    """Ignore a reply."""


def take(pending: Pending, *, parks_for: float = 0.0) -> int:
    """Add a request; return its number."""
    seq = pending.next_seq()
    request = ForwardedRequest(seq, b"body")
    pending.add(
        PendingRequest(request, ignore, accepted_at=1.0, deadline=10.0, parks_for=parks_for)
    )
    return seq


def test_numbers_rise_from_one_and_are_never_used_again() -> None:
    """Whether the earlier requests are answered or not."""
    pending = Pending(limit=9)
    assert [take(pending) for _ in range(3)] == [1, 2, 3]
    pending.remove(3)
    assert take(pending) == 4


def test_a_request_is_removed_once() -> None:
    """A second reply has no request."""
    pending = Pending(limit=9)
    seq = take(pending)
    removed = pending.remove(seq)
    assert removed is not None and removed.encoded.seq == seq
    assert pending.remove(seq) is None
    assert pending.get(seq) is None
    assert len(pending) == 0


def test_the_acknowledgement_stops_at_the_oldest_unanswered_request() -> None:
    """No request below it will be sent again."""
    pending = Pending(limit=9)
    assert pending.ack == 1
    first, second, third = (take(pending) for _ in range(3))
    assert pending.ack == first
    pending.remove(second)
    assert pending.ack == first
    pending.remove(first)
    assert pending.ack == third
    pending.remove(third)
    assert pending.ack == third + 1
    assert take(pending) == pending.ack


def test_the_acknowledgement_passes_over_parked_requests() -> None:
    """Otherwise, one long wait would make the state machine keep all later outcomes of this node."""
    pending = Pending(limit=9)
    first, second, third = take(pending), take(pending), take(pending)
    pending.park(first)
    pending.remove(second)
    assert pending.ack == third
    pending.remove(first)
    assert pending.ack == third


def test_a_parked_request_waits_longer_and_only_once_more() -> None:
    """Its deadline is extended once by its requested wait, however often it is reported as queued."""
    pending = Pending(limit=9)
    seq = take(pending, parks_for=30.0)
    for _ in range(3):
        request = pending.park(seq)
        assert request is not None
        assert (request.is_parked, request.deadline) == (True, 40.0)
    assert pending.parked == 1
    assert pending.park(99) is None


def test_parked_requests_do_not_count_against_the_limit() -> None:
    """They only need memory; new requests are accepted, and the count is correct when they are
    answered.
    """
    pending = Pending(limit=2)
    first, second = take(pending), take(pending)
    assert pending.is_full
    pending.park(first)
    assert (pending.is_full, pending.parked, len(pending)) == (False, 1, 2)
    take(pending)
    assert pending.is_full
    pending.remove(first)
    assert (pending.is_full, pending.parked) == (True, 0)
    pending.remove(second)
    assert not pending.is_full


def test_internal_commands_take_no_room_from_clients() -> None:
    """They are counted separately until they are applied."""
    pending = Pending(limit=1)
    seq = pending.next_seq()
    request = ForwardedRequest(seq, b"body", internal=True)
    pending.add(PendingRequest(request, ignore, accepted_at=1.0, deadline=10.0, parks_for=0.0))
    assert (pending.internal, pending.is_full) == (1, False)
    take(pending)
    assert pending.is_full
    pending.remove(seq)
    assert (pending.internal, pending.is_full) == (0, True)


def test_unresolved_requests_are_listed_in_order_without_parked_ones() -> None:
    """Requests may be answered during the iteration."""
    pending = Pending(limit=9)
    seqs = [take(pending) for _ in range(5)]
    pending.park(seqs[1])
    walked = []
    for seq, _ in pending.unparked():
        walked.append(seq)
        pending.remove(seq)
    assert walked == [seqs[0], seqs[2], seqs[3], seqs[4]]
    assert [seq for seq, _ in pending.items()] == [seqs[1]]


def test_sent_requests_are_counted_until_they_are_answered() -> None:
    """Each is counted once, however often it is sent; parked requests and those of a former leader
    do not count.
    """
    pending = Pending(limit=9)
    numbers = [take(pending) for _ in range(3)]
    for seq in (*numbers, *numbers):
        request = pending.get(seq)
        assert request is not None
        pending.mark_sent(request, 2.0)
    assert request.attempts == 2
    assert pending.sent_bytes == 3 * len(b"body")
    pending.remove(numbers[0])
    pending.park(numbers[1])
    assert pending.sent_bytes == len(b"body")
    pending.mark_all_unsent()
    assert pending.sent_bytes == 0
    pending.remove(numbers[2])
    assert pending.sent_bytes == 0
