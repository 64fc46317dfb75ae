"""Positions that the log proves."""

from __future__ import annotations

from coterie.replication.positions import last_committed, position_at, sample_at, stored_by_sender
from coterie.wire.frames import Append, AppendResponse, VoteResponse
from tests.replication.group import Make, numbered


def test_a_position_has_the_current_term_and_that_of_its_entry(make: Make) -> None:
    group = make()
    group.elect("a")
    engine = group.engine("a")
    assert position_at(engine, 1) == (engine.term, 0, 1)
    assert position_at(engine, engine.last_index) == (engine.term, engine.term, engine.last_index)


def test_a_message_proves_only_a_position_that_its_sender_has_stored(make: Make) -> None:
    """With a higher one, a real folder would count as an old copy. With a lower one, a copy would pass."""
    group = make()
    engine = group.elect("a")
    group.commit(*numbered(3))
    term, last = engine.term, engine.last_index
    for message, position in (
        (Append(term, 1, last - 1, last, term, ()), (term, term, last - 1)),
        (Append(term, 1, last + 5, last + 5, term, ()), (term, term, last)),
        (AppendResponse(term, 1, last, reset=False, success=True), (term, term, last - 1)),
        (AppendResponse(term, 1, last, reset=True, success=False), (term, 0, 0)),
        (AppendResponse(term - 1, 1, last, reset=False, success=True), (term - 1, 0, 0)),
        (VoteResponse(term), (term, 0, 0)),
    ):
        assert stored_by_sender(message, engine) == position


def test_samples_tell_apart_two_logs_with_the_same_terms(make: Make) -> None:
    """A sample is from the last committed entry with commands, and is equal on all members."""
    samples = []
    for payload in (b"one", b"another"):
        group = make()
        engine = group.elect("a")
        assert sample_at(engine, None) is None
        group.commit(b"first", payload)
        index, term = engine.last_index, engine.term
        other = group.elect("b")
        sample = sample_at(engine, None)
        assert sample[:2] == (index, term)
        assert sample == sample_at(other, index)
        assert [at for at in range(-9, index + 9) if sample_at(other, at)] == [index - 1, index]
        assert last_committed(engine) == (other.term, index + 1)
        samples.append(sample)
    assert samples[0][:2] == samples[1][:2]
    assert samples[0] != samples[1]
