"""The engine in small groups: a test for each defect of the library that a guard corrects.

Engine, journal and snapshot store are those used in production; clock, network and disk are
simulated. G1 to G13 are the guards of `cluster/coterie/replication/README.md`.
"""

from __future__ import annotations

import dataclasses
import itertools
import json
import pickle
import random
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import msgspec
import pytest

from coterie.api.schema.levels import LevelNotSupported
from coterie.replication.engine import EngineSettings
from coterie.replication.guard import EngineFault
from coterie.replication.library import use_clock
from coterie.storage.disk import DiskFailed
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotStore
from coterie.wire import frames
from coterie.wire.frames import (
    Append,
    AppendResponse,
    PreVoteRequest,
    PreVoteResponse,
    Snapshot,
    SnapshotHead,
    SnapshotResponse,
    TermNotice,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from tests.replication.group import (
    STEP_S,
    FakeMachine,
    Group,
    Make,
    Packet,
    Rule,
    carries,
    numbered,
)

SMALL = EngineSettings(
    window=100, snapshot_entries=20, snapshot_chunk_bytes=100, snapshot_window_bytes=300
)
"""Frequent compaction and small chunks; a leader appends many entries without a response."""

WIDE = EngineSettings(window=1000)
"""No compaction; a leader appends many entries without a response."""


def durable(group: Group, name: str) -> Journal:
    """Return the journal that would remain on a member's disk after a power loss at this moment."""
    disk = group.disk(name).copy(random.Random(0))
    disk.crash(power=True)
    return Journal.open(disk, segment_bytes=1 << 20, reserve=False)


def alone(group: Group, name: str = "b") -> None:
    """Keep one member running, a follower in term 0; the test acts as its leader."""
    for other in group.names:
        if other != name:
            group.crash(other)


def entries(start: int, *terms: int) -> tuple[tuple[int, int, bytes], ...]:
    """Return entries with normal payloads from an index on."""
    return tuple((start + at, term, b"\x00%d" % (start + at)) for at, term in enumerate(terms))


def append(prev_index: int, prev_term: int, *terms: int, commit: int = 1, term: int = 1) -> Append:
    """Create an append of normal entries."""
    return Append(
        term=term,
        beat=1,
        commit_index=commit,
        prev_index=prev_index,
        prev_term=prev_term,
        entries=entries(prev_index + 1, *terms),
    )


# ---- term and vote: G1, G2 ------------------------------------------------------------------


def test_a_vote_is_durable_before_its_answer_leaves(make: Make) -> None:
    """When a vote is sent, it would survive a power loss."""
    group = make()
    seen: list[str] = []

    def look(packet: Packet) -> bool:
        if isinstance(packet.message, VoteResponse):
            journal = durable(group, packet.source)
            assert journal.getCurrentTerm() == packet.message.term
            assert journal.getVotedForNodeId() == packet.target
            seen.append(packet.source)
        return False

    group.copy(look)
    group.elect()
    assert seen


def test_a_candidate_has_its_own_vote_durable_before_it_asks(make: Make) -> None:
    """It votes for itself, so after a power loss it must not vote for another candidate in the same
    term.
    """
    group = make()
    seen: list[str] = []

    def look(packet: Packet) -> bool:
        if isinstance(packet.message, VoteRequest):
            journal = durable(group, packet.source)
            assert journal.getCurrentTerm() == packet.message.term
            assert journal.getVotedForNodeId() == packet.source
            seen.append(packet.source)
        return False

    group.copy(look)
    group.elect()
    assert seen


def test_a_term_is_durable_before_it_is_sent(make: Make) -> None:
    """No message contains a term that could be lost by a power loss."""
    group = make()

    def look(packet: Packet) -> bool:
        assert durable(group, packet.source).getCurrentTerm() >= packet.message.term
        return False

    group.copy(look)
    group.elect("a")
    group.isolate("a")
    group.until(lambda: group.leader in ("b", "c"))
    group.heal()
    group.until(group.is_level)


def test_a_vote_survives_power_loss_and_is_not_given_twice(make: Make) -> None:
    """Another candidate in the same term gets no response."""
    group = make()
    alone(group)
    group.inject("a", "b", VoteRequest(term=5, last_index=9, last_term=4, handover=False))
    group.step()
    assert (group.engine("b").term, group.engine("b").voted_for) == (5, "a")
    group.restart("b")
    assert (group.engine("b").term, group.engine("b").voted_for) == (5, "a")
    group.inject("c", "b", VoteRequest(term=5, last_index=9, last_term=4, handover=False))
    group.step()
    assert [p.target for p in group.sent_by("b", VoteResponse)] == ["a"]


@pytest.mark.parametrize(("last_index", "voted_for"), [(8, None), (9, "a")])
def test_a_candidate_needs_the_entry_that_a_peer_knows_to_be_committed(
    make: Make, last_index: int, voted_for: str | None
) -> None:
    """Although the voter does not have it."""
    group = make()
    alone(group)
    group.engine("b").committed = 4, 9
    group.inject("a", "b", VoteRequest(term=5, last_index=last_index, last_term=4, handover=False))
    group.step()
    assert group.engine("b").voted_for == voted_for


def test_a_vote_that_cannot_be_written_is_not_given(make: Make) -> None:
    """A failed sync ends the round, and no message was sent."""
    group = make()
    alone(group)
    group.disk("b").sync_fails = True
    group.inject("a", "b", VoteRequest(term=5, last_index=9, last_term=4, handover=False))
    with pytest.raises(DiskFailed):
        group.step()
    assert group.sent_by("b", VoteResponse) == []


def test_an_acknowledgement_leaves_only_after_its_entries_are_durable(make: Make) -> None:
    """Entries that a follower acknowledges would survive a power loss."""
    group = make()
    seen: list[int] = []

    def look(packet: Packet) -> bool:
        message = packet.message
        if isinstance(message, AppendResponse) and message.success:
            journal = durable(group, packet.source)
            assert journal[-1][1] >= message.next_index - 1
            seen.append(message.next_index)
        return False

    group.copy(look)
    group.elect()
    group.commit(*numbered(5))
    assert max(seen) == group.engine("a").last_index + 1


def test_a_leader_counts_only_its_synced_entries(make: Make) -> None:
    """When a commit index is sent, the leader's own copy is durable as well."""
    group = make()

    def look(packet: Packet) -> bool:
        if isinstance(packet.message, Append):
            assert durable(group, packet.source)[-1][1] >= packet.message.commit_index
        return False

    group.copy(look)
    group.elect()
    group.commit(*numbered(5))


def test_entries_of_a_leader_travel_while_it_writes_its_own(make: Make) -> None:
    """The message does not claim that the leader has stored them: it is sent before the sync (G2)."""
    group = make()
    group.elect("a")
    doings = group.members["a"].doings
    doings.clear()
    group.commit(b"x")
    carrying = next(
        at
        for at, doing in enumerate(doings)
        if isinstance(doing, Packet)
        and isinstance(doing.message, Append)
        and any(command == b"\x00x" for _, _, command in doing.message.entries)
    )
    assert "sync" in doings[carrying:]
    assert "sync" not in doings[:carrying]


def test_nothing_promised_leaves_while_the_disk_is_waited_for(make: Make) -> None:
    """A flush has three parts: a follower sends messages only in the last one, a leader may send
    entries earlier.
    """
    group = make()
    leader = group.elect("a")
    group.propose("a", b"x")
    sent: list[tuple[str, object]] = []

    def send(peer: str, frame: bytes) -> None:
        sent.append((peer, frames.decode(frame)))

    leader.tick()
    leader.read_index(lambda _: None)
    assert leader.begin_flush(send, lambda: None)
    carried = [message for _, message in sent if isinstance(message, Append)]
    assert len(carried) == len(sent) == 2
    leader.wait_for_disk()
    leader.end_flush(send)
    follower = group.engine("b")
    follower.receive("a", carried[0])
    follower.tick()
    sent.clear()
    assert follower.begin_flush(send, lambda: None)
    assert sent == []
    follower.wait_for_disk()
    assert sent == []
    assert durable(group, "b")[-1][1] == follower.last_index
    follower.end_flush(send)
    (answer,) = [message for _, message in sent]
    assert isinstance(answer, AppendResponse) and answer.next_index == follower.last_index + 1


def test_the_next_entry_travels_while_the_one_before_is_applied(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A commit allows the next entry, which is sent before the committed one is applied."""
    group = make()
    leader = group.elect("a")
    group.propose("a", b"first")
    leader.tick()
    leader.flush(lambda *_: None)
    has_it = AppendResponse(
        term=leader.term, next_index=leader.last_index + 1, reset=False, success=True, beat=0
    )
    leader.receive("b", has_it)
    group.propose("a", b"second")
    doings: list[object] = []
    monkeypatch.setattr(group.machine("a"), "apply", lambda _, payload: doings.append(payload))

    def ahead() -> None:
        leader.send_ahead(lambda *sent: doings.append(frames.decode(sent[1])), lambda: None)

    leader.tick(ahead)
    sent_twice, applied = doings[:-1], doings[-1]
    assert [message.entries[-1][2] for message in sent_twice] == [b"\x00second"] * 2
    assert {message.commit_index for message in sent_twice} == {leader.commit_index}
    assert applied == b"first"
    assert leader.last_index == leader.commit_index + 1


def test_a_new_leader_syncs_before_its_first_append(make: Make) -> None:
    """In the round in which a term starts, all messages are sent after the sync."""
    group = make(1)
    group.until(lambda: group.leader == "a")
    assert group.members["a"].doings[0] == "sync"
    assert durable(group, "a").getCurrentTerm() == group.engine("a").term


def test_a_term_that_goes_back_stops_the_process(make: Make) -> None:
    """Terms only increase; anything else is an internal error."""
    group = make(1)
    group.until(lambda: group.leader == "a")
    engine = group.engine("a")
    with pytest.raises(EngineFault, match="term would decrease"):
        engine._SyncObj__setCurrentTerm(engine.term - 1, None)


# ---- appends: G4 ----------------------------------------------------------------------------


def test_a_late_duplicate_of_an_old_append_erases_nothing(make: Make) -> None:
    """Neither committed entries, nor acknowledged ones that are not committed yet."""
    group = make(settings=WIDE)
    group.elect("a")
    old = group.copy(lambda p: carries(Append, "a", "b")(p) and bool(p.message.entries), limit=1)
    group.commit(b"one")
    group.commit(b"two", b"three")
    # From here on, b acknowledges entries, but the leader does not receive this.
    group.drop(carries(AppendResponse))
    group.propose("a", *numbered(5))
    group.run(0.05)
    engine = group.engine("b")
    last, commit, applied = engine.last_index, engine.commit_index, engine.applied_index
    assert last > commit
    group.send_again(old.caught[0])
    group.step()
    assert (engine.last_index, engine.commit_index, engine.applied_index) == (last, commit, applied)
    # It confirms only what that message proved, and nothing after the final entries.
    answer = group.sent_by("b", AppendResponse)[-1].message
    assert answer == AppendResponse(
        term=engine.term,
        beat=old.caught[0].message.beat,
        next_index=commit + 1,
        reset=False,
        success=True,
    )
    group.heal()
    group.until(group.is_level)
    assert group.machine("b").payloads == [b"one", b"two", b"three", *numbered(5)]


def test_an_old_append_confirms_only_the_entries_that_it_proves(make: Make) -> None:
    """A follower with entries of a former leader must not confirm them to the new leader (G4)."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 1, 1, 1))
    group.step()
    assert group.engine("b").last_index == 4
    # A leader of term 2 has the same entry 2, but not entries 3 and 4.
    group.inject("c", "b", append(1, 0, 1, term=2))
    group.step()
    assert group.engine("b").last_index == 4
    answer = group.sent_by("b", AppendResponse)[-1].message
    assert (answer.success, answer.next_index) == (True, 3)


def test_a_message_commits_no_more_than_it_proves(make: Make) -> None:
    """Entries of a former leader are not committed by the commit index of the next one (G4)."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 1, 1, 1))
    group.step()
    group.inject("c", "b", append(1, 0, 1, term=2, commit=4))
    group.step()
    assert group.engine("b").commit_index == 2


def test_entries_are_cut_from_the_first_conflict_on(make: Make) -> None:
    """If a new leader's log differs, its entries replace the others only from there on."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 1, 1, 1))
    group.step()
    group.inject("c", "b", append(1, 0, 1, 2, term=2))
    group.step()
    engine = group.engine("b")
    assert [engine.term_at(index) for index in range(1, 5)] == [0, 1, 2, None]


def test_a_conflict_of_200_entries_is_repaired_in_one_round_trip(make: Make) -> None:
    """A refusal contains the last index that certainly matches, so the leader continues there
    immediately.
    """
    group = make(settings=WIDE)
    group.elect("a")
    group.isolate("a")
    group.propose("a", *numbered(250))
    group.until(lambda: group.engine("a").last_index > 200)
    group.until(lambda: group.leader in ("b", "c"))
    leader = group.leader
    assert leader is not None
    group.propose(leader, *numbered(220, "new"))
    group.until(lambda: group.engine(leader).commit_index > 220)
    group.machine("a").queue.clear()
    group.heal()
    mark = len(group.sent)
    group.until(group.is_level)
    refusals = [
        p
        for p in group.sent[mark:]
        if p.source == "a" and isinstance(p.message, AppendResponse) and not p.message.success
    ]
    assert 1 <= len(refusals) <= 2
    assert group.machine("a").payloads == numbered(220, "new")


def test_a_leader_that_differs_in_a_final_entry_stops_the_process(make: Make) -> None:
    """Different logs are never repaired by removing acknowledged entries."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 1, 1, commit=3))
    group.step()
    group.inject("c", "b", append(2, 2, 2, term=2))
    with pytest.raises(EngineFault, match="diverged"):
        group.step()


def test_a_second_leader_in_our_own_term_stops_the_process(make: Make) -> None:
    """Election safety is violated, so no message may be sent."""
    group = make()
    engine = group.elect("a")
    group.inject("b", "a", append(1, 0, term=engine.term))
    with pytest.raises(EngineFault, match="two leaders"):
        group.step()


def test_an_append_of_an_old_term_is_answered_with_the_term(make: Make) -> None:
    """The sender learns that it is no longer leader, and nothing else happens."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 3, term=3))
    group.step()
    group.inject("c", "b", append(1, 0, 2, term=2))
    group.step()
    last = group.sent_by("b")[-1]
    assert (last.target, last.message) == ("c", TermNotice(term=3))
    assert group.engine("b").leader == "a"


@pytest.mark.parametrize(
    "message",
    [
        append(1, 0, 2, 2, commit=3, term=2),
        Snapshot(term=2, beat=1, head=SnapshotHead(3, 1), offset=0, data=b""),
        VoteRequest(term=2, last_index=9, last_term=2, handover=True),
    ],
    ids=["append", "snapshot", "vote"],
)
def test_a_request_of_an_old_term_changes_nothing(make: Make, message: frames.RaftMessage) -> None:
    group = make()
    alone(group)
    engine = group.engine("b")
    group.inject("a", "b", append(1, 0, 1, 1, commit=2, term=3))
    group.step()
    group.inject("c", "b", message)
    group.step()
    assert (engine.leader, engine.voted_for) == ("a", None)
    assert (engine.commit_index, engine.term_at(3)) == (2, 1)
    assert [p.message for p in group.sent_by("b") if p.target == "c"] == [TermNotice(term=3)]


# ---- snapshot messages and the commit index: G5 ---------------------------------------------


def test_a_snapshot_message_moves_the_commit_index_nowhere(make: Make) -> None:
    """It updates only the leader; entries that may not match are not committed."""
    group = make()
    alone(group)
    group.inject("a", "b", append(1, 0, 1, 1, 1))
    group.step()
    group.inject("c", "b", Snapshot(term=2, beat=7, head=None, offset=0, data=b""))
    group.step()
    engine = group.engine("b")
    assert (engine.commit_index, engine.last_index) == (1, 4)
    assert (engine.term, engine.leader) == (2, "c")
    head = SnapshotHead(index=90, term=2, size=5000, crc=1)
    group.inject("c", "b", Snapshot(term=2, beat=8, head=head, offset=0, data=b"x" * 10))
    group.step()
    assert (engine.commit_index, engine.last_index) == (1, 4)


# ---- responses and votes: G6 ----------------------------------------------------------------


@pytest.mark.parametrize(("back", "counts"), [(0, True), (1, False)])
def test_an_answer_of_an_old_term_does_not_count(make: Make, back: int, counts: bool) -> None:
    """An acknowledgement from an earlier leadership proves nothing about this log."""
    group = make(settings=WIDE)
    group.elect("a")
    group.engine("a").transfer("b", lambda _: None)
    group.until(lambda: group.leader == "b" and group.is_level())
    engine = group.elect("a")
    group.drop(carries(AppendResponse))
    group.propose("a", *numbered(3))
    group.run(0.01)
    commit = engine.commit_index
    assert commit < engine.last_index
    group.inject(
        "b",
        "a",
        AppendResponse(
            term=engine.term - back,
            beat=1,
            next_index=engine.last_index + 1,
            reset=False,
            success=True,
        ),
    )
    group.step()
    group.step()
    assert (engine.commit_index > commit) is counts


def test_a_vote_delivered_twice_counts_once(make: Make) -> None:
    """In a group of five, one voter with repeated votes does not elect a leader; a second voter
    does.
    """
    group = make(5)
    votes = group.hold(carries(VoteResponse))
    group.until(lambda: len(votes.caught) >= 2)
    first, second = votes.caught[:2]
    candidate = group.engine(first.target)
    assert first.source != second.source
    for _ in range(3):
        group.send_again(first)
        group.step()
    assert candidate.role == "candidate"
    group.send_again(second)
    group.step()
    assert candidate.is_leader


def test_a_vote_of_an_old_term_counts_nothing(make: Make) -> None:
    """It belongs to an earlier candidacy."""
    group = make()
    votes = group.hold(carries(VoteResponse))
    group.until(lambda: bool(votes.caught))
    old = votes.caught[0]
    candidate = group.engine(old.target)
    group.until(
        lambda: (
            candidate.role == "candidate"
            and candidate.term > old.message.term
            and any(
                p.source == old.source and p.message.term == candidate.term for p in votes.caught
            )
        )
    )
    group.send_again(old)
    group.step()
    assert candidate.role == "candidate"
    # The vote of the same voter in this term still counts.
    present = next(
        p for p in votes.caught if (p.source, p.message.term) == (old.source, candidate.term)
    )
    group.send_again(present)
    group.step()
    assert candidate.is_leader


def test_a_next_index_beyond_the_log_is_ignored(make: Make) -> None:
    """The leader only sends entries of its log, whatever a follower requests."""
    group = make()
    engine = group.elect("a")
    for beyond in (engine.last_index + 2, 10**6, 0):
        for success in (True, False):
            group.inject(
                "b",
                "a",
                AppendResponse(
                    term=engine.term, beat=1, next_index=beyond, reset=True, success=success
                ),
            )
    group.step()
    assert engine.lag_of("b") == 0
    group.commit(*numbered(3))


def test_a_late_refusal_does_not_lower_the_match_index(make: Make) -> None:
    """The next index of a follower stays above its confirmed entries (G6)."""
    group = make()
    engine = group.elect("a")
    group.commit(*numbered(3))
    group.inject(
        "b",
        "a",
        AppendResponse(term=engine.term, beat=1, next_index=2, reset=True, success=False),
    )
    mark = len(group.sent)
    group.run(0.3)
    resent = [p for p in group.sent[mark:] if isinstance(p.message, Append) and p.message.entries]
    assert resent == []
    assert engine.lag_of("b") == 0


def test_a_message_of_a_non_member_is_dropped(make: Make) -> None:
    """Only members are accepted (G11)."""
    group = make()
    engine = group.elect("a")
    engine.receive("x", VoteRequest(term=99, last_index=99, last_term=99, handover=True))
    engine.receive("x", TermNotice(term=99))
    group.run(0.2)
    assert engine.is_leader and engine.term < 99


# ---- pre-vote, stickiness, step-down: G7, G8 ------------------------------------------------


def test_a_returning_follower_does_not_depose_a_healthy_leader(make: Make) -> None:
    """However long it was disconnected, it has not become a candidate, and the term does not
    change.
    """
    group = make()
    engine = group.elect("a")
    term = engine.term
    group.isolate("b")
    group.run(5.0)
    assert group.engine("b").role == "follower" and group.engine("b").leader is None
    assert group.engine("b").term == term
    group.heal()
    group.run(2.0)
    assert (group.leader, engine.term) == ("a", term)
    assert group.engine("b").leader == "a"


def test_a_follower_with_a_leader_grants_no_prevote_and_no_vote(make: Make) -> None:
    """A leader grants none either, because the candidate may be the one that is disconnected."""
    group = make()
    engine = group.elect("a")
    term, last = engine.term, engine.last_index
    mark = len(group.sent)
    for target in ("a", "b"):
        group.inject(
            "c",
            target,
            PreVoteRequest(
                term=term, next_term=term + 1, last_index=last + 9, last_term=term, nonce=1
            ),
        )
        group.inject(
            "c",
            target,
            VoteRequest(term=term + 1, last_index=last + 9, last_term=term + 1, handover=False),
        )
    group.run(0.02)
    granted = [
        p for p in group.sent[mark:] if isinstance(p.message, PreVoteResponse | VoteResponse)
    ]
    assert granted == []
    assert group.leader == "a" and group.engine("b").term == term


def test_a_prevote_is_not_granted_to_a_log_that_is_behind(make: Make) -> None:
    """Even without a leader."""
    group = make()
    group.elect("a")
    group.commit(*numbered(3))
    alone(group)
    group.run(0.5)
    engine = group.engine("b")
    request = PreVoteRequest(
        term=engine.term,
        next_term=engine.term + 1,
        last_index=engine.last_index - 1,
        last_term=engine.term,
        nonce=7,
    )
    mark = len(group.sent)
    group.inject("c", "b", request)
    group.step()
    assert group.sent[mark:] == []


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_only_a_majority_starts_an_election(make: Make, size: int) -> None:
    group = make(size)
    for name in group.names[size // 2 :]:
        group.crash(name)
    group.run(2.0)
    assert {group.engine(name).term for name in group.running} == {0}
    group.start(group.names[-1])
    group.until(lambda: group.leader)


def test_a_prevote_in_an_old_term_gets_the_current_term(make: Make) -> None:
    """Otherwise, a node with an older term could never catch up by itself."""
    group = make()
    engine = group.elect("a")
    group.inject("b", "a", PreVoteRequest(term=0, next_term=1, last_index=1, last_term=0, nonce=1))
    group.step()
    assert TermNotice(term=engine.term) in [p.message for p in group.sent_by("a", TermNotice)]


def test_a_prevote_changes_nothing_at_the_receiver(make: Make) -> None:
    """Neither term nor vote change."""
    group = make()
    alone(group)
    group.run(1.0)
    engine = group.engine("b")
    before = (engine.term, engine.voted_for)
    group.inject("c", "b", PreVoteRequest(term=8, next_term=9, last_index=9, last_term=8, nonce=1))
    group.step()
    assert len(group.sent_by("b", PreVoteResponse)) == 1
    assert (engine.term, engine.voted_for) == before


def test_late_prevote_answers_start_no_election_against_a_new_leader(make: Make) -> None:
    """Responses in transit are ignored after a message from a leader."""
    group = make()
    group.until(lambda: bool(group.sent))
    asker = group.sent[0].source
    held = group.hold(carries(PreVoteResponse, target=asker))
    engine = group.engine(asker)
    group.until(lambda: engine.leader not in (None, asker))
    term, started = engine.term, engine.elections_started
    assert held.caught
    held.release()
    group.run(0.1)
    assert (engine.term, engine.elections_started) == (term, started)


def test_late_prevote_answers_start_no_election_against_a_leader_that_is_back(make: Make) -> None:
    """The leader was silent for a moment in the same term, and is then active again."""
    group = make()
    engine = group.elect("a")
    term, mark = engine.term, len(group.sent)
    grants = group.hold(carries(PreVoteResponse))
    for other in ("b", "c"):
        group.cut("a", other)
    group.until(lambda: bool(grants.caught))
    asker = group.engine(grants.caught[0].target)
    group.heal()
    engine.read_index(lambda _: None)
    group.until(lambda: asker.leader == "a")
    grants.release()
    group.run(0.1)
    assert (group.leader, engine.term, asker.term) == ("a", term, term)
    assert [p for p in group.sent[mark:] if isinstance(p.message, VoteRequest)] == []


def test_a_candidate_that_wins_late_forgets_its_next_prevote(make: Make) -> None:
    """Otherwise, that old answer would count towards an election after it has stepped down."""
    group = make(5)
    votes = group.hold(carries(VoteResponse))
    group.until(lambda: len(votes.caught) == 4)
    name = votes.caught[0].target
    engine, (friend, *others) = group.engine(name), sorted(set(group.names) - {name})
    for other in others:
        group.hold(carries(PreVoteResponse, source=other))
    for other in (friend, *others):
        group.hold(carries(PreVoteResponse, target=other))
    group.until(lambda: engine._prevote.granted == {friend})
    votes.release()
    group.until(lambda: engine.is_leader)
    assert engine._prevote.granted == set()


def test_a_leader_cut_off_steps_down_within_a_second_and_serves_no_read_meanwhile(
    make: Make,
) -> None:
    """Its reads fail, because it is no longer leader."""
    group = make()
    engine = group.elect("a")
    group.isolate("a")
    told: list[int | None] = []

    def ask_until_deposed() -> bool:
        if engine.is_leader:
            engine.read_index(told.append)
        return not engine.is_leader

    group.until(ask_until_deposed, within=1.0)
    assert set(told) == {None}
    assert engine.leader is None


def test_after_stepping_down_the_next_election_does_not_come_at_once(make: Make) -> None:
    """The deadline from before its leadership has passed and is not used."""
    group = make()
    engine = group.elect("a")
    group.run(3.0)
    group.isolate("a")
    group.inject("b", "a", TermNotice(term=engine.term + 5))
    group.step()
    assert engine.role == "follower"
    group.run(group.settings.election_min - 0.01)
    assert group.sent_by("a", PreVoteRequest) == []
    group.until(lambda: bool(group.sent_by("a", PreVoteRequest)), within=1.0)


def test_a_node_without_connections_does_not_campaign(make: Make) -> None:
    """A node without connections does not increase its term again and again."""
    group = make()
    alone(group)
    group.run(5.0)
    assert group.engine("b").term == 0
    assert group.sent_by("b") == []


def test_an_isolated_follower_forgets_its_leader(make: Make) -> None:
    """It reports immediately that there is no leader, but does not become a candidate."""
    group = make()
    group.elect("a")
    alone(group)
    engine, term = group.engine("b"), group.engine("b").term
    group.until(lambda: engine.leader is None, within=1.0)
    mark = len(group.sent)
    group.run(3.0)
    assert (engine.role, engine.leader, engine.term) == ("follower", None, term)
    assert group.sent[mark:] == []
    group.start("a")
    group.until(lambda: engine.leader is not None and group.is_level(), within=5.0)


def test_a_group_elects_again_after_the_leader_is_lost(make: Make) -> None:
    """Stickiness ends when the leader is silent."""
    group = make()
    group.elect("a")
    group.crash("a")
    group.until(lambda: group.leader in ("b", "c"), within=3.0)
    group.commit(*numbered(3))


def test_a_node_with_a_higher_term_can_rejoin(make: Make) -> None:
    """It refuses the leader's appends and sends its term, and a new election includes it again."""
    group = make()
    engine = group.elect("a")
    group.inject("b", "c", TermNotice(term=engine.term + 7))
    group.until(lambda: group.engine("c").term >= 8)
    group.until(lambda: group.engine("c").leader is not None and group.is_level())
    assert engine.term > 8
    group.commit(b"x")


# ---- reads: G12 -----------------------------------------------------------------------------


def test_a_read_is_served_at_or_after_everything_committed_before_it(make: Make) -> None:
    """On a healthy leader, this takes a round trip and no log entry."""
    group = make()
    engine = group.elect("a")
    group.commit(*numbered(3))
    last = engine.last_index
    told: list[int | None] = []
    engine.read_index(told.append)
    group.run(0.02)
    assert told == [last]
    assert engine.last_index == last


def test_a_read_on_a_follower_or_an_unsettled_leader_is_refused_at_once(make: Make) -> None:
    """A leader that has not committed an entry of its own term does not know the commit index."""
    group = make()
    group.elect("a")
    told: list[int | None] = []
    group.engine("b").read_index(told.append)
    assert told == [None]
    group.drop(carries(AppendResponse))
    group.crash("a")
    group.until(lambda: group.leader is not None)
    assert group.leader is not None
    engine = group.engine(group.leader)
    assert not engine.is_settled_leader
    engine.read_index(told.append)
    assert told == [None, None]


def test_an_isolated_leader_never_answers_a_read_with_an_old_index(make: Make) -> None:
    """Other nodes continue; the read waits here, and fails when the leader steps down."""
    group = make()
    engine = group.elect("a")
    group.isolate("a")
    told: list[int | None] = []
    engine.read_index(told.append)
    group.until(lambda: group.leader in ("b", "c"), within=3.0)
    leader = group.leader
    assert leader is not None
    group.propose(leader, b"newer")
    group.until(lambda: b"newer" in group.machine(leader).payloads)
    group.run(1.0)
    assert told == [None]


def test_answers_to_earlier_heartbeats_confirm_no_read(make: Make) -> None:
    """They may have been sent before another leader was elected."""
    group = make()
    engine = group.elect("a")
    old = group.hold(carries(AppendResponse, target="a"))
    group.run(0.25)
    assert old.caught
    group.isolate("a")
    told: list[int | None] = []
    engine.read_index(told.append)
    old.release()
    group.run(0.1)
    assert engine.is_leader
    assert told == []


def test_one_of_four_followers_confirms_no_read(make: Make) -> None:
    """In a group of five, a majority is three."""
    group = make(5)
    engine = group.elect("a")
    group.drop(lambda p: isinstance(p.message, AppendResponse) and p.source != "b")
    told: list[int | None] = []
    engine.read_index(told.append)
    group.run(0.5)
    assert told == []
    group.heal()
    group.run(0.2)
    assert told == [engine.commit_index]


def test_a_single_node_serves_reads_and_writes(make: Make) -> None:
    """It is its own majority."""
    group = make(1)
    group.until(group.is_level)
    group.commit(*numbered(3))
    told: list[int | None] = []
    group.engine("a").read_index(told.append)
    group.step()
    assert told == [group.engine("a").last_index]


# ---- commands: G9, G10 ----------------------------------------------------------------------


def test_a_follower_takes_no_command(make: Make) -> None:
    """Its queue is unchanged; forwarding happens above Raft."""
    group = make()
    group.elect("a")
    group.propose("b", b"x")
    group.run(0.5)
    assert list(group.machine("b").queue) == [b"x"]


def test_a_leader_takes_no_command_before_its_term_has_begun(make: Make) -> None:
    """Its empty entry must be applied first: only then it knows all committed entries."""
    group = make(settings=WIDE)
    group.drop(carries(AppendResponse))
    group.until(lambda: group.leader is not None)
    assert group.leader is not None
    group.propose(group.leader, b"x")
    group.run(0.2)
    assert list(group.machine(group.leader).queue) == [b"x"]


def test_one_entry_is_in_progress_at_a_time(make: Make) -> None:
    """The other payloads wait and form the next entry (group commit)."""
    group = make(settings=EngineSettings(window=1))
    engine = group.elect("a")
    group.drop(carries(AppendResponse))
    group.propose("a", *numbered(5))
    group.run(0.1)
    assert engine.last_index - engine.commit_index == 1
    assert len(group.machine("a").queue) == 4


def test_followers_learn_of_a_commit_without_waiting_for_a_heartbeat(make: Make) -> None:
    """The commit notification: one message after the round trip, all members have applied the
    entry.
    """
    group = make(settings=EngineSettings(heartbeat=0.13))
    group.elect("a")
    group.until(lambda: bool(group.sent_by("a", Append)) and group.sent[-1].due < group.steps - 5)
    group.propose("a", b"x")
    group.run(0.012)
    assert all(b"x" in group.machine(name).payloads for name in group.names)


def test_a_notice_of_a_commit_is_not_answered(make: Make) -> None:
    """There is one response per entry and follower, and none to the notification."""
    group = make(settings=EngineSettings(heartbeat=0.13))
    group.elect("a")
    group.until(lambda: bool(group.sent_by("a", Append)) and group.sent[-1].due < group.steps - 5)
    known = len(group.sent)
    group.propose("a", b"x")
    group.run(0.012)
    since = [packet.message for packet in group.sent[known:]]
    appends = [message for message in since if isinstance(message, Append)]
    answers = [message for message in since if isinstance(message, AppendResponse)]
    assert [(append.beat > 0, len(append.entries)) for append in appends] == [(True, 1)] * 2 + [
        (False, 0)
    ] * 2
    assert [answer.beat for answer in answers] == [appends[0].beat] * 2


def test_a_notice_to_a_follower_that_lacks_the_entries_is_answered(make: Make) -> None:
    """Otherwise, it would get the entries one heartbeat later."""
    group = make(settings=EngineSettings(heartbeat=0.13))
    engine = group.elect("a")
    group.until(group.is_level)
    last, commit = engine.last_index, engine.commit_index
    notice = Append(engine.term, 0, commit, last + 7, engine.term, ())
    known = len(group.sent)
    group.inject("a", "c", notice)
    group.run(0.006)
    answers = [p.message for p in group.sent[known:] if isinstance(p.message, AppendResponse)]
    assert [(answer.success, answer.next_index) for answer in answers] == [(False, commit + 1)]


def test_a_read_waits_for_a_heartbeat_and_not_for_a_notice(make: Make) -> None:
    """A response to a notification contains beat 0 and confirms no read."""
    group = make()
    engine = group.elect("a")
    group.until(group.is_level)
    ready: list[int | None] = []
    group.drop(carries(AppendResponse))
    engine.read_index(ready.append)
    for name in ("b", "c"):
        group.inject(name, "a", AppendResponse(engine.term, 0, engine.last_index + 1, False, True))
    group.run(0.05)
    assert ready == []


def test_an_overwritten_proposal_is_not_applied(make: Make) -> None:
    """An entry of another leader replaced it."""
    group = make()
    engine = group.elect("a")
    group.isolate("a")
    group.propose("a", b"lost")
    group.until(lambda: group.leader in ("b", "c"), within=3.0)
    group.heal()
    group.until(group.is_level)
    assert b"lost" not in group.machine("a").payloads
    assert engine.role == "follower"


def test_a_payload_is_appended_although_the_process_is_paused(make: Make) -> None:
    """After a pause, the library leaves a command in its queue, from which a later term could append it."""
    group = make()
    engine = group.elect("a")
    before, readings = engine.last_index, itertools.count()
    group.propose("a", b"taken")
    use_clock(lambda: group.now() + 0.2 * next(readings))
    engine.propose()
    assert not group.machine("a").queue
    assert engine.last_index == before + 1


def test_a_proposal_of_a_deposed_leader_can_still_be_committed(make: Make) -> None:
    """The next leader has the entry."""
    group = make()
    engine = group.elect("a")
    group.drop(carries(AppendResponse, target="a"))
    group.propose("a", b"kept")
    group.run(0.01)
    assert group.engine("b").last_index == engine.last_index
    group.isolate("a")
    group.until(lambda: group.leader in ("b", "c"), within=3.0)
    group.until(
        lambda: group.leader in ("b", "c") and b"kept" in group.machine(group.leader).payloads
    )
    group.heal()
    group.until(group.is_level)
    assert engine.role == "follower"
    assert group.machine("a").payloads == [b"kept"]


def test_a_snapshot_replaces_the_proposals_of_a_deposed_leader(make: Make) -> None:
    """The snapshot replaces its log, and is shorter."""
    group = make(settings=SMALL)
    engine = group.elect("a")
    group.isolate("a")
    group.propose("a", *numbered(90, "lost"))
    group.run(0.25)
    assert engine.last_index > 90
    # The others continue without it until their logs start after the last common entry.
    group.until(lambda: group.leader in ("b", "c"), within=3.0)
    leader = group.leader
    assert leader is not None
    group.propose(leader, *numbered(45, "kept"))
    group.until(lambda: not group.machine(leader).queue and group.engine(leader).first_index > 20)
    assert engine.snapshots_installed == 0
    group.heal()
    group.until(group.is_level)
    assert engine.snapshots_installed == 1
    group.run(2.0)
    assert group.machine("a").payloads == numbered(45, "kept")


def test_an_exception_in_apply_comes_out_of_the_round(make: Make) -> None:
    """The process ends, instead of applying the entry again on every tick."""
    group = make()
    group.elect("a")
    group.machine("b").raise_on = b"bad"
    group.propose("a", b"bad", b"good")
    with pytest.raises(ArithmeticError):
        group.run(1.0)
    assert [payload for _, payload in group.machine("b").applied] == [b"bad"]
    group.restart("b")
    group.until(group.is_level)
    assert group.machine("b").payloads == [b"bad", b"good"]


def test_an_oversized_payload_is_refused(make: Make) -> None:
    """Entries are never split, so a payload that is too large is an internal error."""
    group = make(settings=EngineSettings(payload_bytes_max=100))
    engine = group.elect("a")
    group.commit(b"x" * 100)
    last = engine.last_index
    group.propose("a", b"x" * 101)
    with pytest.raises(EngineFault, match="101 bytes"):
        group.run(0.1)
    assert engine.last_index == last


@pytest.mark.parametrize("command", [b"", b"\x03" + pickle.dumps(9), b"\x07"])
def test_an_entry_of_an_unknown_kind_stops_the_process(make: Make, command: bytes) -> None:
    """The library's entries for membership and version are never unpickled."""
    group = make()
    alone(group)
    message = Append(
        term=1, beat=1, commit_index=2, prev_index=1, prev_term=0, entries=((2, 1, command),)
    )
    group.inject("a", "b", message)
    with pytest.raises(EngineFault, match="entry 2 has the unknown kind"):
        group.run(0.01)
    assert group.machine("b").log == []


def test_a_long_log_is_applied_in_bounded_parts(make: Make) -> None:
    """Heartbeats continue after a restart, because one tick does not apply everything."""
    group = make(settings=EngineSettings(apply_entries_max=10))
    group.elect("a")
    group.commit(*numbered(95))
    group.restart("b")
    engine, steps = group.engine("b"), []

    def watch() -> bool:
        steps.append(engine.applied_index)
        return group.is_level()

    group.until(watch)
    assert max(after - before for before, after in itertools.pairwise(steps)) == 10


@pytest.mark.parametrize(("client_steps", "entries"), [(0, 3), (9, 7)])
def test_a_log_of_slow_entries_is_applied_in_parts_of_limited_time(
    make: Make, monkeypatch: pytest.MonkeyPatch, client_steps: int, entries: int
) -> None:
    """An entry of a few bytes takes long if many sessions expire in it. But clients must not get all the time."""
    group = make(
        settings=EngineSettings(apply_s_max=2.5 * STEP_S, apply_backlog_s_max=6.5 * STEP_S)
    )
    group.elect("a")
    group.commit(*numbered(30))
    group.restart("b")
    machine, steps = group.machine("b"), []
    apply = machine.apply

    def apply_slowly(index: int, payload: bytes) -> None:
        group.steps += 1
        apply(index, payload)

    def watch() -> bool:
        group.steps += client_steps
        steps.append(len(machine.applied))
        return group.is_level()

    monkeypatch.setattr(machine, "apply", apply_slowly)
    group.until(watch)
    assert max(after - before for before, after in itertools.pairwise(steps)) == entries


def test_a_round_applies_a_limited_number_of_bytes(make: Make) -> None:
    """A thousand small entries take a moment, a hundred large ones several seconds."""
    group = make(settings=EngineSettings(apply_bytes_max=1_000))
    group.elect("a")
    group.commit(*(bytes(300) for _ in range(30)))
    group.restart("b")
    machine, steps = group.machine("b"), []

    def watch() -> bool:
        steps.append(len(machine.applied))
        return group.is_level()

    group.until(watch)
    assert max(after - before for before, after in itertools.pairwise(steps)) == 4


def test_a_follower_that_missed_much_is_sent_it_as_it_confirms(make: Make) -> None:
    """All entries at once would exceed the send buffer, and close the connection again and again."""
    settings = EngineSettings(append_bytes_max=1_000, append_window_bytes=3_000)
    group = make(settings=settings, latency_steps=5)
    engine = group.elect("a")
    group.crash("b")
    group.commit(*(bytes(200) for _ in range(100)))
    mark, began, unconfirmed = len(group.sent), group.steps, []
    group.start("b")

    def watch() -> bool:
        lag = engine.lag_of("b")
        assert lag is not None
        unconfirmed.append(
            sum(
                len(packet.frame)
                for packet in group.sent[mark:]
                if carries(Append, "a", "b")(packet)
                and packet.message.entries
                and packet.message.entries[-1][0] > engine.last_index - lag
            )
        )
        return group.is_level()

    group.until(watch)
    assert 3_000 <= max(unconfirmed) < 4_500
    # Each part is sent when the previous one is confirmed: only the first waits for a heartbeat.
    assert group.steps - began < 50 + 10 * 12


# ---- snapshots: G5 --------------------------------------------------------------------------


def far_behind(group: Group, name: str = "b", count: int = 100) -> None:
    """Let one member miss enough entries to need a snapshot, then start it again."""
    group.elect("a")
    group.crash(name)
    group.commit(*numbered(count))
    group.start(name)


def test_the_library_opens_no_pipe(make: Make) -> None:
    """The engine decides when to send, and would never read or close it."""
    assert not hasattr(make().engine("a"), "_SyncObj__pipeNotifier")


def test_a_follower_far_behind_gets_a_snapshot_in_chunks(make: Make) -> None:
    """The rest of the log follows, and both have the same state."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(lambda: group.engine("b").snapshots_installed)
    confirmed = group.sent_by("b", AppendResponse)[-1]
    assert (confirmed.target, confirmed.message.success) == ("a", True)
    assert confirmed.message.next_index == group.engine("b").last_index + 1
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == 1
    assert group.machine("b").log == group.machine("a").log
    chunks = [p for p in group.sent_by("a", Snapshot) if p.message.data]
    assert len(chunks) > 5
    assert all(len(p.message.data) <= 100 for p in chunks)


@pytest.mark.parametrize("seed", range(6))
def test_a_snapshot_arrives_through_loss_duplicates_and_disorder(make: Make, seed: int) -> None:
    """A third of the messages is lost, and a third is delayed and sent twice in reverse order."""
    group = make(settings=SMALL, seed=seed)
    rng = random.Random(seed)
    far_behind(group)
    kinds = carries((Snapshot, SnapshotResponse))
    group.drop(lambda p: kinds(p) and rng.random() < 0.3)
    held = group.hold(lambda p: kinds(p) and rng.random() < 0.3)
    for _ in range(1500):
        group.run(0.02)
        for packet in reversed(held.caught):
            group.send_again(packet)
            group.send_again(packet)
        held.caught.clear()
        if group.is_level():
            break
    assert group.is_level(), group.describe()
    assert group.machine("b").log == group.machine("a").log
    assert group.engine("b").snapshots_installed == 1


RESTARTS = dataclasses.replace(SMALL, swap_bytes_max=0)


def until_b_ends_for_a_snapshot(group: Group) -> None:
    """Let b acknowledge some entries, miss many, and receive a snapshot that needs a restart."""
    group.elect("a")
    group.commit(*numbered(50, "old"))
    far_behind(group)
    group.until(lambda: "b" not in group.running)


@pytest.mark.parametrize(
    ("own_bytes", "swap_bytes_max", "restarts"),
    [(0, 100_000, False), (100_001, 100_000, True), (0, 1_000, True)],
    ids=["both small", "own large", "received large"],
)
def test_a_follower_restarts_unless_both_states_are_small(
    make: Make, monkeypatch: pytest.MonkeyPatch, own_bytes: int, swap_bytes_max: int, restarts: bool
) -> None:
    monkeypatch.setattr(FakeMachine, "state_bytes", own_bytes)
    group = make(settings=dataclasses.replace(SMALL, swap_bytes_max=swap_bytes_max))
    far_behind(group)
    group.until(group.is_level)
    assert ("b" not in group.running) == restarts
    assert len(group.machine("b").loads) == (not restarts)


def test_the_start_loads_only_the_received_snapshot(make: Make) -> None:
    group = make(settings=RESTARTS)
    until_b_ends_for_a_snapshot(group)
    engine = group.start("b")
    assert group.machine("b").loads == [group.engine("a").snapshots.latest.index]
    group.until(group.is_level)
    assert engine.snapshots_installed == 1
    assert group.machine("b").log == group.machine("a").log


def test_a_restart_ends_the_snapshot_that_the_follower_writes(make: Make) -> None:
    group = make(settings=RESTARTS)
    far_behind(group)
    dumper = group.members["b"].dumper
    dumper.cancel = Mock()
    group.until(lambda: "b" not in group.running)
    dumper.cancel.assert_called_once()


@pytest.mark.parametrize("fault", ["damaged", "invalid"])
def test_a_received_snapshot_that_cannot_be_loaded_replaces_nothing(make: Make, fault: str) -> None:
    """The start fails, so the node does not restart itself for the same snapshot again and again."""
    group = make(settings=RESTARTS)
    until_b_ends_for_a_snapshot(group)
    with pytest.MonkeyPatch.context() as patch:
        if fault == "damaged":
            group.disk("b").unlink("snapshot.received")
            group.disk("b").create("snapshot.received").append(b"x" * 100)
        else:
            patch.setattr(FakeMachine, "decode", Mock(side_effect=ValueError("invalid snapshot")))
        with pytest.raises(EngineFault, match="from the leader cannot be loaded"):
            group.start("b")
    engine = group.start("b")
    kept = group.machine("b").payloads + [command[1:] for command, _, _ in engine.journal]
    assert set(numbered(50, "old")) <= set(kept)
    assert engine.snapshots_installed == 0


def test_an_earlier_version_that_finds_a_received_snapshot_asks_for_its_upgrade(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = make(settings=RESTARTS)
    until_b_ends_for_a_snapshot(group)
    too_new = LevelNotSupported(2, since="this snapshot", newest=1)
    monkeypatch.setattr(FakeMachine, "decode", Mock(side_effect=too_new))
    with pytest.raises(LevelNotSupported):
        group.start("b")


def test_the_log_waits_for_a_follower_that_restarts(make: Make) -> None:
    """It is disconnected and silent, but would need one snapshot after the other without these entries."""
    group = make(settings=RESTARTS)
    until_b_ends_for_a_snapshot(group)
    group.run(30.0)
    group.commit(*numbered(10 * SMALL.snapshot_entries, "q"))
    group.start("b")
    group.until(group.is_level)
    assert "b" in group.running
    leader = group.engine("a")
    group.until(lambda: leader.applied_index - leader.first_index < SMALL.snapshot_entries)


def test_the_log_stops_waiting_for_a_restart_when_it_has_no_memory(make: Make) -> None:
    group = make(settings=dataclasses.replace(RESTARTS, snapshot_bytes=5_000))
    until_b_ends_for_a_snapshot(group)
    group.commit(*numbered(100, "q"))
    for payload in numbered(50, "r"):
        group.commit(payload)
        assert group.engine("a").journal.memory_bytes < 5_500


def delay_snapshot(group: Group) -> Rule:
    """Let b confirm the first chunk. Then let it respond to heartbeats, but get no more chunks."""
    group.until(lambda: any(p.message.offset for p in group.sent_by("b", SnapshotResponse)))
    return group.drop(lambda p: carries(Snapshot, target="b")(p) and bool(p.message.data))


@pytest.mark.parametrize(("follower", "share"), [("fast", 1), ("slow", 2), ("without room", 1)])
def test_the_memory_of_the_log_is_limited(
    make: Make, monkeypatch: pytest.MonkeyPatch, follower: str, share: int
) -> None:
    """A follower that responds may double it, unless it refuses the snapshot."""
    settings = EngineSettings(
        snapshot_bytes=5_000, snapshot_chunk_bytes=100, snapshot_window_bytes=300
    )
    group = make(settings=settings)
    far_behind(group)
    if follower == "slow":
        delay_snapshot(group)
    elif follower == "without room":
        monkeypatch.setattr(group.disk("b"), "free_bytes", lambda: 0)
    group.run(1.0)
    sizes = []
    for payload in numbered(70, "q"):
        group.propose("a", payload)
        group.run(0.03)
        sizes.append(group.engine("a").journal.memory_bytes)
    assert max(sizes) == pytest.approx(share * 5_000, abs=500)


def test_the_snapshot_of_a_removed_member_is_deleted(make: Make) -> None:
    """The leader has kept the file for a transfer that will never end."""
    group = make(settings=SMALL)
    far_behind(group)
    delay_snapshot(group)
    leader = group.engine("a")
    assert leader.members is not None
    others = {name: one for name, one in leader.members.nodes.items() if name != "b"}
    leader.change_members(msgspec.structs.replace(leader.members, nodes=others), lambda _: None)
    group.crash("b")
    group.commit(*numbered(3 * SMALL.snapshot_entries, "q"))
    assert sum(name.endswith(".snap") for name in group.disk("a").names()) == 1


def test_a_slow_follower_needs_one_snapshot_while_the_log_has_memory(make: Make) -> None:
    """Otherwise, it would load one after the other for as long as clients write."""
    group = make(settings=SMALL)
    far_behind(group)
    delay = delay_snapshot(group)
    group.until(lambda: delay.caught)
    leader = group.engine("a")
    for payload in numbered(10 * SMALL.snapshot_entries, "q"):
        group.propose("a", payload)
        group.until(lambda: not group.machine("a").queue)
        assert not leader.needs_copy(), "backups would wait"
    delay.end()
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == 1
    group.until(lambda: leader.applied_index - leader.first_index < SMALL.snapshot_entries)


@pytest.mark.parametrize(("transfer_log_bytes", "snapshots"), [(1 << 20, 1), (0, 2)])
def test_the_log_waits_longer_for_a_large_snapshot(
    make: Make, transfer_log_bytes: int, snapshots: int
) -> None:
    group = make(
        settings=dataclasses.replace(
            SMALL, snapshot_bytes=2_000, transfer_log_bytes=transfer_log_bytes
        )
    )
    group.elect("a")
    group.isolate("b", noticed=True)
    group.propose("a", *numbered(20, "p" * 500))
    group.until(lambda: group.engine("a").first_index > 15)
    group.heal()
    delay = delay_snapshot(group)
    group.until(lambda: delay.caught)
    for payload in numbered(20, "q" * 500):
        group.propose("a", payload)
        group.until(lambda: not group.machine("a").queue)
    delay.end()
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == snapshots


def test_a_receiver_that_restarts_in_the_middle_begins_again(make: Make) -> None:
    """It has lost the received part, and the leader continues from the requested offset."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(lambda: any(p.message.offset >= 500 for p in group.sent_by("b", SnapshotResponse)))
    group.restart("b")
    assert group.engine("b").applied_index == 1
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("a").log


def test_a_sender_that_restarts_in_the_middle_does_no_harm(make: Make) -> None:
    """Another leader, or the same one in a later term, completes the transfer."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(lambda: any(p.message.offset >= 500 for p in group.sent_by("b", SnapshotResponse)))
    group.restart("a")
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("a").log


def test_a_new_leader_with_an_older_snapshot_is_listened_to(make: Make) -> None:
    """An incomplete newer file from a former leader must not block the follower."""
    group = make(settings=SMALL)
    group.elect("a")
    group.crash("b")
    group.commit(*numbered(30))
    # From here on, a creates a new snapshot, and c does not.
    dumper = group.members["c"].dumper
    assert dumper is not None
    dumper.is_held = True
    group.commit(*numbered(70, "q"))
    newest, older = group.engine("a").snapshots.latest, group.engine("c").snapshots.latest
    assert newest is not None and older is not None and newest.index > older.index > 2
    group.start("b")
    group.until(lambda: any(p.message.offset >= 300 for p in group.sent_by("b", SnapshotResponse)))
    group.crash("a")
    group.until(lambda: group.leader == "c" and group.is_level())
    assert group.machine("b").log == group.machine("c").log


def test_an_entry_that_a_snapshot_swallowed_is_never_sent_as_an_empty_one(make: Make) -> None:
    """A member that has the entry only in a snapshot cannot send it to a follower whose log ends
    directly before it.
    """
    group = make(5, settings=SMALL)
    group.elect("a")
    group.crash("b")
    engine = group.engine("a")
    group.propose("a", *numbered(20 - engine.last_index))
    group.until(lambda: engine.last_index == 20 and group.is_level())
    group.isolate("c", noticed=True)
    group.propose("a", b"swallowed")
    group.until(lambda: engine.first_index > 1)
    group.start("b")
    group.until(lambda: group.engine("b").snapshots_installed == 1)
    engine.transfer("b", lambda _: None)
    group.until(lambda: group.leader == "b")
    assert (group.engine("b").first_index, group.engine("c").last_index) == (21, 20)
    group.heal()
    group.until(group.is_level)
    for name in group.names:
        assert group.machine(name).payloads[-1] == b"swallowed"


def test_a_corrupt_chunk_is_refused_and_the_snapshot_asked_for_again(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    """It is not loaded, and the previous state remains."""
    group = make(settings=SMALL)
    far_behind(group)
    caught = group.drop(
        lambda p: isinstance(p.message, Snapshot) and p.message.offset == 500, limit=1
    )
    group.until(lambda: bool(caught.caught))
    whole = caught.caught[0].message
    data = bytearray(whole.data)
    data[40] ^= 4
    group.inject(
        "a",
        "b",
        Snapshot(term=whole.term, beat=whole.beat, head=whole.head, offset=500, data=bytes(data)),
    )
    group.step()
    group.step()
    group.until(group.is_level)
    assert [p for p in group.sent_by("b", SnapshotResponse) if p.message.offset == 0]
    assert group.engine("b").snapshots_installed == 1
    assert group.machine("b").log == group.machine("a").log
    assert caplog.text.count("cannot install a snapshot from a") == 1


def state_file(group: Group, name: str) -> tuple[SnapshotHead, bytes]:
    """Return the latest snapshot of a member as it would be sent."""
    store = group.engine(name).snapshots
    latest = store.latest
    assert latest is not None
    return latest, store.read(latest, 0, latest.size)


def test_the_tail_is_kept_when_the_log_has_the_snapshots_entry(make: Make) -> None:
    """The entries were acknowledged: removing them would remove a copy from a majority."""
    group = make(settings=SMALL)
    far_behind(group)
    head, data = state_file(group, "a")
    log = [group.engine("a").term_at(index) for index in range(head.index, head.index + 3)]
    assert log[0] == head.term
    alone(group, "b")
    group.restart("b")
    engine = group.engine("b")
    # b has entries after the end of the snapshot, but does not know that any is committed.
    terms = [1] * (head.index - 2) + [head.term] * 4
    group.inject("a", "b", append(1, 0, *terms, term=head.term))
    group.step()
    assert (engine.last_index, engine.commit_index) == (head.index + 3, 1)
    group.inject("a", "b", Snapshot(term=head.term, beat=9, head=head, offset=0, data=data))
    group.run(0.02)
    assert engine.last_index == head.index + 3
    assert engine.snapshots_installed == 0
    assert engine.commit_index == engine.applied_index == head.index
    answer = group.sent_by("b", AppendResponse)[-1].message
    assert (answer.success, answer.next_index) == (True, head.index + 1)


def test_an_outdated_snapshot_is_answered_and_dropped(make: Make) -> None:
    """A late snapshot changes nothing; the response contains the current position."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(group.is_level)
    head, data = state_file(group, "a")
    engine, log = group.engine("b"), list(group.machine("b").log)
    commit = engine.commit_index
    assert head.index < commit
    group.inject("a", "b", Snapshot(term=engine.term, beat=1, head=head, offset=0, data=data))
    group.step()
    assert group.machine("b").log == log
    answer = group.sent_by("b", AppendResponse)[-1]
    assert (answer.target, answer.message.success) == ("a", True)
    assert answer.message.next_index == commit + 1
    assert engine.commit_index == commit


def test_a_dump_in_progress_does_not_trim_the_log_of_a_received_snapshot(make: Make) -> None:
    """It is cancelled before the log is replaced."""
    group = make(settings=SMALL)
    group.elect("a")
    dumper = group.members["b"].dumper
    assert dumper is not None
    dumper.is_held = True
    group.commit(*numbered(30))
    assert dumper.busy
    group.isolate("b", noticed=True)
    leader = group.leader
    assert leader is not None
    group.propose("a", *numbered(70, "q"))
    group.until(lambda: not group.machine("a").queue)
    group.run(0.1)
    group.heal()
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == 1
    assert dumper.cancelled == 1
    dumper.is_held = False
    group.commit(*numbered(30, "r"))
    assert group.machine("b").log == group.machine("a").log


def test_a_leader_does_not_step_down_during_a_long_transfer(make: Make) -> None:
    """Every acknowledged chunk shows that the follower is alive, even if no entry is committed."""
    settings = EngineSettings(
        snapshot_entries=20, snapshot_chunk_bytes=50, snapshot_window_bytes=50, window=100
    )
    group = make(settings=settings, latency_steps=25)
    far_behind(group)
    engine = group.engine("a")
    term = engine.term
    group.crash("c")
    began = group.steps
    group.until(group.is_level, within=60.0)
    assert (group.steps - began) * 0.002 > 2 * settings.check_quorum
    assert (engine.is_leader, engine.term) == (True, term)


def test_no_busy_spin_while_a_follower_waits_for_a_snapshot(make: Make) -> None:
    """While nothing can be sent, there are a few messages per heartbeat, not thousands."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(lambda: bool(group.sent_by("a", Snapshot)))
    group.drop(carries(SnapshotResponse, "b"))
    group.run(0.5)
    mark = len(group.sent)
    group.run(1.0)
    to_b = [p for p in group.sent[mark:] if (p.source, p.target) == ("a", "b")]
    assert 10 <= len(to_b) <= 40
    assert group.engine("a").is_leader


def test_a_compaction_waits_for_a_snapshot_on_its_way(make: Make) -> None:
    """Otherwise, a slow follower would immediately need the next one; but the log remains limited."""
    group = make(settings=SMALL)
    far_behind(group)
    group.until(lambda: bool(group.sent_by("b", SnapshotResponse)))
    first = group.engine("a").first_index
    sending = group.engine("a").snapshots.latest
    group.propose("a", *numbered(40, "q"))
    group.until(lambda: group.engine("b").snapshots_installed == 1)
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == 1
    assert sending is not None and group.machine("b").loads == [sending.index]
    group.commit(*numbered(30, "r"))
    assert group.engine("a").first_index > first


def test_a_snapshot_on_its_way_is_kept_until_it_has_arrived(make: Make) -> None:
    """Even if further writes cause a compaction of the log in the meantime."""
    group = make(settings=SMALL)
    far_behind(group)
    engine = group.engine("a")
    group.until(lambda: bool(group.sent_by("b", SnapshotResponse)))
    sending = engine.snapshots.latest
    assert sending is not None
    held = group.hold(carries(SnapshotResponse, "b"))
    group.propose("a", *numbered(150, "q"))
    group.until(lambda: engine.snapshots.latest != sending)
    held.release()
    group.until(lambda: bool(group.machine("b").loads))
    assert group.machine("b").loads == [sending.index]
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("a").log
    assert [file for file in group.disk("a").names() if str(sending.index) in file] == []


def test_a_failed_dump_is_reported_and_retried(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    """The log is kept in the meantime, so nothing is lost."""
    group = make(settings=SMALL)
    engine = group.elect("a")
    machine = group.machine("a")

    def broken() -> Iterator[bytes]:
        raise ValueError("no dump today")
        yield b""

    whole, machine.dump = machine.dump, broken  # type: ignore[method-assign]
    group.commit(*numbered(50))
    assert engine.snapshot_error is not None
    assert "no dump today" in caplog.text
    assert (engine.first_index, engine.snapshots.latest) == (1, None)
    machine.dump = whole  # type: ignore[method-assign]
    group.run(10.1)
    assert engine.snapshots.latest is not None
    assert engine.first_index > 1


def test_a_dump_that_hangs_is_reported_and_retried_with_more_time(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.replication.catchup.DUMP_TIMEOUT_S", 3.0)
    group = make(settings=SMALL)
    engine = group.elect("a")
    monkeypatch.setattr("coterie.storage.snapshots.InlineDumper.poll", lambda _: None)
    group.commit(*numbered(50))
    group.run(4)
    assert engine.snapshot_error == "not finished after 3 s"
    group.run(16)
    assert engine.snapshot_error == "not finished after 6 s"
    monkeypatch.undo()
    group.until(lambda: engine.snapshot_error is None)
    assert engine.first_index > 1


# ---- leadership transfer: G13 ---------------------------------------------------------------


def test_leadership_is_handed_over_under_load_without_unknown_outcomes(make: Make) -> None:
    """After a few messages, the target is leader; queued payloads remain queued."""
    group = make()
    engine = group.elect("a")
    term = engine.term
    told: list[str | None] = []
    load = iter(numbered(1000))

    def load_and(condition: Callable[[], bool]) -> Callable[[], bool]:
        def check() -> bool:
            if len(group.machine("a").queue) < 3:
                group.propose("a", next(load))
            return condition()

        return check

    group.until(load_and(lambda: engine.commit_index > 30))
    began = group.steps
    engine.transfer("c", told.append)
    group.until(load_and(lambda: group.leader == "c"))
    assert group.steps - began < 15
    assert told == [None]
    assert group.engine("c").term == term + 1
    group.until(group.is_level)
    assert group.machine("a").payloads == group.machine("c").payloads
    assert len(group.machine("a").queue) >= 1


def test_without_a_target_the_most_recently_active_peer_takes_over(make: Make) -> None:
    """A silent member is not a candidate."""
    group = make()
    engine = group.elect("a")
    group.isolate("b")
    group.run(0.3)
    told: list[str | None] = []
    engine.transfer(None, told.append)
    group.until(lambda: group.leader == "c")
    assert told == [None]


def test_a_hand_over_without_a_candidate_is_refused(make: Make) -> None:
    """No member is connected, has responded recently, or is up to date."""
    group = make(settings=EngineSettings(transfer_lag_max=10, window=100))
    engine = group.elect("a")
    told: list[str | None] = []
    group.engine("b").transfer(None, told.append)
    assert told == ["not_leader"]
    for peer in ("b", "c"):
        engine.disconnected(peer)
    engine.transfer(None, told.append)
    assert told[-1] == "no_candidate"
    for peer in ("b", "c"):
        engine.connected(peer)
    group.drop(carries(Append, target="b"))
    group.run(0.3)
    engine.transfer("b", told.append)
    assert told[-1] == "no_candidate"
    group.heal()
    lagging = group.drop(lambda p: carries(Append, target="b")(p) and bool(p.message.entries))
    group.propose("a", *numbered(20))
    group.run(0.15)
    assert (engine.lag_of("b") or 0) > 10
    engine.transfer("b", told.append)
    assert told[-1] == "no_candidate"
    lagging.end()
    assert engine.is_leader


@pytest.mark.parametrize(("silent", "successor"), [("b", "c"), ("c", "b")])
def test_a_hand_over_selects_the_peer_that_responded_last(
    make: Make, silent: str, successor: str
) -> None:
    """The other one may have just failed."""
    group = make()
    group.elect("a")
    group.commit(*numbered(1))
    group.until(group.is_level)
    group.cut(silent, "a")
    group.commit(*numbered(1))
    group.engine("a").transfer(None, lambda _: None)
    group.until(lambda: group.sent_by("a", TimeoutNow))
    assert group.sent_by("a", TimeoutNow)[0].target == successor


def test_a_second_hand_over_is_refused_while_one_is_in_progress(make: Make) -> None:
    """The first one continues."""
    group = make()
    engine = group.elect("a")
    told: list[str | None] = []
    engine.transfer("b", told.append)
    assert not engine.can_take_entry
    engine.transfer("c", told.append)
    assert told == ["transfer_running"]
    group.until(lambda: group.leader == "b")
    assert told == ["transfer_running", None]


def test_a_hand_over_times_out_and_the_leader_continues(make: Make) -> None:
    """After the shortest election timeout, payloads are appended again."""
    group = make()
    engine = group.elect("a")
    group.drop(carries(TimeoutNow))
    told: list[str | None] = []
    engine.transfer("b", told.append)
    group.propose("a", b"x")
    group.run(group.settings.election_min - 0.01)
    assert told == [] and list(group.machine("a").queue) == [b"x"]
    group.run(0.05)
    assert told == ["transfer_timed_out"]
    assert engine.is_leader
    assert group.machine("a").payloads == [b"x"]


def test_a_hand_over_waits_until_the_target_has_caught_up(make: Make) -> None:
    """The transfer waits until the last entry is matched and applied."""
    group = make()
    engine = group.elect("a")
    group.drop(lambda p: carries(Append, target="b")(p) and bool(p.message.entries))
    group.propose("a", b"x")
    group.run(0.02)
    engine.transfer("b", lambda _: None)
    group.run(0.3)
    assert group.sent_by("a", TimeoutNow) == []


@pytest.mark.parametrize("fault", ["sender", "term", "log", "candidate", "leader"])
def test_a_target_ignores_a_hand_over_in_any_other_state(make: Make, fault: str) -> None:
    """It must be a follower of this leader, in this term, with exactly this log."""
    group = make()
    leader = group.elect("a")
    engine = group.engine("b")
    term, last, source = engine.term, engine.last_index, "a"
    if fault == "sender":
        source = "c"
    elif fault == "term":
        term -= 1
    elif fault == "log":
        last += 1
    elif fault == "leader":
        engine, source = leader, "b"
    elif fault == "candidate":
        group.drop(carries(VoteResponse))
        group.crash("a")
        group.until(lambda: "candidate" in (group.engine("b").role, group.engine("c").role))
        name = "b" if group.engine("b").role == "candidate" else "c"
        engine, source = group.engine(name), "a"
        term, last = engine.term, engine.last_index
    started, before = engine.elections_started, engine.term
    target = next(name for name in group.running if group.engine(name) is engine)
    group.inject(source, target, TimeoutNow(term=term, last_index=last))
    group.run(0.01)
    assert (engine.elections_started, engine.term) == (started, before)


def test_a_hand_over_is_forgotten_when_the_term_changes_before_the_next_tick(make: Make) -> None:
    """The library's flag would remain set, and the node would ignore the next leader."""
    group = make()
    group.elect("a")
    engine = group.engine("b")
    term, last = engine.term, engine.last_index
    group.inject("a", "b", TimeoutNow(term=term, last_index=last))
    group.inject(
        "c", "b", VoteRequest(term=term + 1, last_index=last, last_term=term, handover=True)
    )
    group.step()
    assert (engine.voted_for, engine.role) == ("c", "follower")
    started = engine.elections_started
    group.run(0.02)
    assert engine.elections_started == started
    assert engine._SyncObj__transferInProgress is False


def test_a_vote_request_of_a_hand_over_passes_stickiness_but_no_other_rule(make: Make) -> None:
    """A candidate whose log is behind gets no vote, even with the flag of a transfer."""
    group = make()
    engine = group.elect("a")
    group.commit(*numbered(3))
    term = engine.term
    mark = len(group.sent)
    group.inject("b", "c", VoteRequest(term=term + 1, last_index=2, last_term=1, handover=True))
    group.step()
    assert [p for p in group.sent[mark:] if isinstance(p.message, VoteResponse)] == []
    assert group.engine("c").term == term + 1


# ---- start: G3, G5 --------------------------------------------------------------------------


def test_a_restart_applies_nothing_that_is_not_known_to_be_committed(make: Make) -> None:
    """The commit index is not stored: entries after the snapshot are committed again."""
    group = make()
    group.elect("a")
    group.commit(*numbered(5))
    alone(group, "b")
    group.restart("b")
    group.run(1.0)
    engine = group.engine("b")
    assert (engine.commit_index, engine.applied_index) == (1, 1)
    assert engine.last_index > 5
    assert group.machine("b").log == []


def test_a_whole_group_comes_back_from_a_power_loss(make: Make) -> None:
    """All acknowledged entries exist."""
    group = make(settings=SMALL)
    group.elect("a")
    group.commit(*numbered(50))
    for name in group.names:
        group.crash(name)
    for name in group.names:
        group.start(name)
    group.until(group.is_level)
    assert group.machine("a").payloads == numbered(50)


def refused(group: Group, name: str, match: str) -> None:
    """Check that a member does not start, and the message."""
    with pytest.raises(EngineFault, match=match):
        group.start(name)


def compacted(make: Make) -> Group:
    """Create a group with compacted logs, in which b is stopped."""
    group = make(settings=SMALL)
    group.elect("a")
    group.commit(*numbered(50))
    assert group.engine("b").first_index > 1
    group.crash("b", power=False)
    return group


def snapshot_names(group: Group, name: str) -> list[str]:
    """Return the names of a member's snapshot files."""
    return [file for file in group.disk(name).names() if file.endswith(".snap")]


def test_a_journal_without_its_snapshot_is_refused(make: Make) -> None:
    """The earlier entries are lost, so continuing would lose acknowledged data."""
    group = compacted(make)
    for file in snapshot_names(group, "b"):
        group.disk("b").unlink(file)
    refused(group, "b", "no snapshot")


def test_a_journal_that_begins_after_the_snapshot_is_refused(make: Make) -> None:
    """The entries in between are missing."""
    group = compacted(make)
    (old,) = snapshot_names(group, "b")
    data = group.disk("b").read(old)
    group.start("b")
    group.until(group.is_level)
    group.commit(*numbered(60, "q"))
    group.crash("b", power=False)
    for file in snapshot_names(group, "b"):
        group.disk("b").unlink(file)
    group.disk("b").put(old, data)
    refused(group, "b", "after the end of the newest snapshot")


def test_a_log_above_the_stored_term_is_refused(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Term and vote are lost, so the member could vote twice."""
    group = make()
    group.elect("a")
    group.crash("b", power=False)
    monkeypatch.setattr(Journal, "getCurrentTerm", lambda journal: 0)
    refused(group, "b", "the stored term is 0")


def test_a_snapshot_above_the_stored_term_is_refused(make: Make) -> None:
    """The journal does not belong to the snapshot if it lacks the term of the snapshot's entry."""
    group = make(settings=SMALL)
    far_behind(group)
    head, data = state_file(group, "a")
    group.crash("b", power=False)
    disk = group.disk("b")
    for file in disk.names():
        disk.unlink(file)
    Journal.open(disk, segment_bytes=1 << 16, reserve=False).sync()
    disk.put(f"snapshot-{head.index}-{head.term}.snap", data)
    refused(group, "b", "stored term")


def test_a_snapshot_whose_journal_was_not_trimmed_yet_loses_nothing(make: Make) -> None:
    """Stopped between the rename and the compaction: the first entries are removed, the others
    remain.
    """
    group = make()
    group.elect("a")
    group.commit(*numbered(50))
    group.crash("b", power=False)
    disk = group.disk("b")
    chunks = [
        json.dumps([index, None if payload is None else payload.decode()]).encode()
        for index, payload in group.machine("a").log
        if index <= 30
    ]
    term = group.engine("a").term_at(30)
    assert term is not None
    SnapshotStore(disk).write(SnapshotHead(30, term), chunks)
    last = group.engine("a").last_index
    engine = group.start("b")
    assert (engine.first_index, engine.last_index) == (29, last)
    assert engine.commit_index == engine.applied_index == 30
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("a").log


def test_a_received_snapshot_whose_journal_was_not_cleared_yet_is_taken(make: Make) -> None:
    """Stopped between the rename of the file and the sync of the journal: the file is used."""
    group = make(settings=SMALL)
    far_behind(group)
    head, data = state_file(group, "a")
    group.run(0.05)
    group.crash("b", power=False)
    disk = group.disk("b")
    for file in snapshot_names(group, "b"):
        disk.unlink(file)
    for file in [file for file in disk.names() if file.startswith("journal-")]:
        disk.unlink(file)
    journal = Journal.open(disk, segment_bytes=1 << 16, reserve=False)
    journal.setCurrentTerm(head.term, None)
    for _, index, term in [(b"", 1, 0), (b"", 2, 1), (b"", 3, 1)]:
        journal.add(b"\x00old", index, term)
    journal.sync()
    disk.put(f"snapshot-{head.index}-{head.term}.snap", data)
    engine = group.start("b")
    assert engine.first_index == engine.last_index == engine.applied_index == head.index
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("a").log


def first_word_is_a_snapshot(make: Make) -> Group:
    """Create a group in which a snapshot of one chunk is the first message of a new term for b."""
    group = make(settings=EngineSettings(window=100, snapshot_entries=20))
    group.elect("a")
    # Disconnected members get no messages, so their next index does not change.
    group.isolate("b", noticed=True)
    group.engine("a").transfer("c", lambda _: None)
    group.until(lambda: group.leader == "c" and group.engine("c").is_settled_leader)
    group.propose("c", *numbered(60))
    group.until(lambda: group.engine("a").applied_index == group.engine("c").last_index > 60)
    assert group.engine("b").term < group.engine("c").term
    group.heal()
    group.until(lambda: bool(group.sent_by("c", Snapshot)))
    group.disk("b").operations = 0
    return group


def test_power_may_be_lost_at_every_disk_operation_of_an_install(make: Make) -> None:
    """Also if the snapshot is the first message of a new term: the node always starts again."""
    group = first_word_is_a_snapshot(make)
    group.until(group.is_level)
    assert group.engine("b").snapshots_installed == 1
    operations = group.disk("b").operations
    assert operations > 5
    for stop_at in range(operations):
        dies_and_comes_back(first_word_is_a_snapshot(make), stop_at)


def dies_and_comes_back(group: Group, stop_at: int) -> None:
    """Member b loses power at one disk operation, starts, and catches up."""
    group.disk("b").stop_at = stop_at
    group.until(lambda: "b" not in group.running)
    group.start("b")
    group.until(group.is_level)
    assert group.machine("b").log == group.machine("c").log


@pytest.mark.parametrize("longer_by", [-1, 0, 5])
def test_a_power_loss_during_an_install_leaves_no_conflicting_tail(
    make: Make, longer_by: int
) -> None:
    """The old log of b is from an earlier term. A start has either this log or the snapshot."""
    source = make(settings=SMALL)
    far_behind(source, count=25)
    source.elect("c")
    source.commit(*numbered(25))
    head, data = state_file(source, "c")
    assert head.term > 1
    old, new = (1, head.index + longer_by, 1), (head.index, head.index, head.term)
    found = set()
    for stop_at in itertools.count():
        group = make()
        alone(group, "b")
        group.inject("a", "b", append(1, 0, *[1] * (head.index + longer_by - 1)))
        group.step()
        group.disk("b").stop_at = group.disk("b").operations + stop_at
        group.inject("c", "b", Snapshot(term=head.term, beat=1, head=head, offset=0, data=data))
        group.step()
        if "b" in group.running:
            break
        engine = group.start("b")
        found.add((engine.applied_index, engine.last_index, engine.term_at(engine.last_index)))
    assert found == {old, new}
