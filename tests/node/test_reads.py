"""Reads: from a new read to its reply, or to its timeout."""

from __future__ import annotations

from coterie.errors import NoLeader
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.node.reads import ASKED_AGAIN_AFTER_S, Reads


def taken(reads: Reads, *, deadline: float = 10.0) -> list[Reply]:
    """Add a read; return its replies."""
    told: list[Reply] = []
    reads.add(told.append, deadline)
    return told


def test_a_read_is_served_once_its_position_is_applied() -> None:
    """Not earlier, and not twice."""
    reads = Reads()
    told = taken(reads)
    reads.confirm(reads.take_new(), 7)
    reads.serve(6)
    assert (told, reads.has_new, reads.has_confirmed) == ([], False, True)
    reads.serve(8)
    reads.serve(9)
    assert told == [RequestAnswered(None, 8)]
    assert not reads.has_confirmed


def test_a_follower_confirms_no_reads() -> None:
    """The read is new again, so that another node is asked."""
    reads = Reads()
    told = taken(reads)
    reads.confirm(reads.take_new(), None)
    assert reads.has_new and told == []


def test_a_lost_question_is_sent_again_by_its_own_age() -> None:
    """A recent question is not repeated, and the answer to any copy counts."""
    reads = Reads()
    old = taken(reads)
    reads.ask(1, reads.take_new(), 5.0)
    young = taken(reads)
    reads.ask(2, reads.take_new(), 5.2)
    again_at = 5.0 + ASKED_AGAIN_AFTER_S
    assert (reads.lost(again_at), reads.lost(again_at)) == ([1], [])
    reads.answer(1, 3)
    reads.answer(1, 4)
    reads.serve(3)
    assert (old, young) == ([RequestAnswered(None, 3)], [])
    assert not reads.has_new


def test_a_read_times_out_in_every_state() -> None:
    """In every state; a read changes nothing, so the error is definite."""
    reads = Reads()
    confirmed = taken(reads, deadline=1.0)
    reads.confirm(reads.take_new(), 99)
    asked = taken(reads, deadline=1.0)
    reads.ask(1, reads.take_new(), 0.9)
    new = taken(reads, deadline=1.0)
    reads.sweep(1.0, None)
    reads.sweep(2.0, None)
    for told in (confirmed, asked, new):
        (reply,) = told
        assert isinstance(reply, RequestFailed) and reply.error.definite


def test_without_a_leader_all_reads_get_the_error() -> None:
    """All reads get the error passed by the node."""
    reads = Reads()
    told = taken(reads)
    error = NoLeader("nobody leads")
    reads.sweep(1.0, error)
    assert told == [RequestFailed(error)]


def test_closing_fails_all_reads() -> None:
    """No read remains when the node has stopped."""
    reads = Reads()
    first = taken(reads)
    reads.ask(1, reads.take_new(), 0.0)
    second = taken(reads)
    reads.close()
    assert [type(told[0]) for told in (first, second)] == [RequestFailed, RequestFailed]
    assert not reads.has_new
