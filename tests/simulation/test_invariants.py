"""The checks of the replication engine must detect invalid histories, and report the right invariant."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from jepsen.simulation.invariants import Entry, RaftInvariants, Violation

NAMES = ("a", "b", "c")


@dataclass
class Fake:
    """The reported state of a node."""

    log: list[Entry]
    term: int = 1
    role: str = "follower"
    voted_for: str | None = None
    commit_index: int = 1
    applied_index: int = 1
    synced_index: int = 1
    snapshot_index: int = 0
    is_transferring: bool = False
    digest: object = "state 1"
    voters: tuple[str, ...] = NAMES
    stored: tuple[int, str | None] | None = field(default=None)

    @property
    def hard_state(self) -> tuple[int, str | None]:
        return (self.term, self.voted_for) if self.stored is None else self.stored


class Bench:
    """Three nodes with their checks. A log is a string of terms, such as "1123"."""

    def __init__(self) -> None:
        self.checker = RaftInvariants(
            NAMES,
            NAMES,
            on_commit=lambda index, term, command: None,
            digest_at=lambda index: f"state {index}",
        )
        self.nodes = {name: Fake([(b"", 1, 0)]) for name in NAMES}
        for name in NAMES:
            self.see(name)

    def see(self, name: str, **changes: object) -> None:
        node = self.nodes[name]
        for key, value in changes.items():
            setattr(node, key, value)
        for voter in NAMES if changes.get("role") == "leader" else ():
            self.checker._votes.setdefault((node.term, voter), name)
        self.checker.observe(name, node)

    def grow(self, name: str, terms: str, *, mark: bytes = b"x") -> None:
        """Append synced entries with these terms."""
        node = self.nodes[name]
        for digit in terms:
            index = node.log[-1][1] + 1
            node.log.append((b"%s %d" % (mark, index), index, int(digit)))
        node.synced_index = node.log[-1][1]

    def agree(self, terms: str, term: int = 1) -> None:
        """Replicate entries to all nodes, and commit them in this term with leader a."""
        for name in NAMES:
            self.grow(name, terms)
            self.see(name, term=term)
        self.see("a", role="leader")
        top = self.nodes["a"].log[-1][1]
        for name in NAMES:
            self.see(name, commit_index=top, applied_index=top, digest=f"state {top}")


@pytest.fixture
def bench() -> Bench:
    """Return three new nodes."""
    return Bench()


def violated(law: str) -> pytest.RaisesExc[Violation]:
    """Expect a violation of this invariant."""
    return pytest.raises(Violation, check=lambda violation: violation.invariant == law)


def test_a_valid_history_is_accepted(bench: Bench) -> None:
    """With elections, replication, an overwritten entry, compaction and a restart."""
    bench.agree("111")
    bench.grow("a", "1", mark=b"lost")
    bench.see("a")
    bench.see("b", term=2, voted_for="b", role="candidate")
    bench.see("b", role="leader")
    bench.grow("b", "2")
    bench.grow("c", "2")
    bench.see("c", term=2, voted_for="b")
    bench.see("b", commit_index=5, applied_index=5, digest="state 5")
    a = bench.nodes["a"]
    del a.log[4:]
    bench.grow("a", "2")
    bench.see("a", term=2, role="follower", commit_index=5, applied_index=5, digest="state 5")
    del a.log[:3]
    bench.see("a", snapshot_index=4)
    bench.checker.stopped("a")
    bench.nodes["a"] = Fake(
        list(a.log), term=2, commit_index=5, applied_index=5, synced_index=5, digest="state 5"
    )
    bench.see("a", snapshot_index=4)
    assert bench.checker.top == 5
    assert bench.checker.leaders == {1: "a", 2: "b"}


def test_two_leaders_of_a_term_are_detected(bench: Bench) -> None:
    bench.see("a", role="leader")
    with violated("election safety"):
        bench.see("b", role="leader")


def test_a_second_election_in_a_term_is_detected(bench: Bench) -> None:
    """If a node forgets its term, it can win again."""
    bench.see("a", role="leader")
    bench.see("a", role="follower")
    with violated("election safety"):
        bench.see("a", role="leader")


def test_a_leader_without_the_votes_of_a_majority_is_detected(bench: Bench) -> None:
    bench.checker.vote("b", 1, "b")
    bench.checker.vote("c", 1, "b")
    with violated("election safety"):
        bench.see("a", role="leader")


def test_a_vote_that_a_restart_loses_is_detected(bench: Bench) -> None:
    """Before the node has voted again."""
    bench.checker.vote("c", 1, "a")
    bench.checker.stopped("c")
    with violated("one vote per term"):
        bench.see("c")


def test_two_votes_in_a_term_are_detected(bench: Bench) -> None:
    """Also after a restart."""
    bench.checker.vote("c", 1, "a")
    bench.checker.vote("c", 1, "a")
    bench.checker.stopped("c")
    with violated("one vote per term"):
        bench.checker.vote("c", 1, "b")


def test_a_changed_vote_is_detected_in_memory(bench: Bench) -> None:
    """Before it is sent."""
    bench.see("c", voted_for="a")
    with violated("one vote per term"):
        bench.see("c", voted_for="b")


def test_a_decreased_term_is_detected(bench: Bench) -> None:
    bench.see("c", term=3)
    with violated("term"):
        bench.see("c", term=2)


def test_memory_and_journal_must_have_the_same_term_and_vote(bench: Bench) -> None:
    with violated("hard state"):
        bench.see("c", term=2, stored=(1, None))


def test_the_leadership_transfer_of_the_library_must_be_unused(bench: Bench) -> None:
    """Its flag would remain set after the term."""
    with violated("transfer flag"):
        bench.see("c", is_transferring=True)


def test_different_commands_at_an_index_are_detected(bench: Bench) -> None:
    """With the same term."""
    bench.grow("a", "1")
    bench.see("a")
    bench.grow("b", "1", mark=b"other")
    with violated("log matching"):
        bench.see("b")


def test_different_previous_entries_are_detected(bench: Bench) -> None:
    bench.grow("a", "13")
    bench.see("a", term=3)
    bench.grow("b", "23")
    with violated("log matching"):
        bench.see("b", term=3)


def test_a_gap_in_a_log_is_detected(bench: Bench) -> None:
    bench.nodes["a"].log += [(b"x", 2, 1), (b"x", 4, 1)]
    with violated("log matching"):
        bench.see("a")


def test_a_changed_entry_before_new_ones_is_detected(bench: Bench) -> None:
    bench.agree("111")
    b = bench.nodes["b"]
    bench.see("b", commit_index=4)
    del b.log[2:]
    bench.grow("b", "22")
    with violated("committed entries never change"):
        bench.see("b", term=2)


def test_a_removed_committed_entry_is_detected(bench: Bench) -> None:
    bench.agree("111")
    del bench.nodes["b"].log[2:]
    with violated("committed entries stay"):
        bench.see("b")


def test_conflicting_commits_are_detected(bench: Bench) -> None:
    bench.grow("a", "1")
    bench.grow("b", "1")
    bench.see("b")
    bench.see("a", commit_index=2)
    bench.grow("c", "2")
    with violated("committed entries never change"):
        bench.see("c", term=2, commit_index=2)


def test_a_commit_index_after_the_log_is_detected(bench: Bench) -> None:
    with violated("commit index"):
        bench.see("a", commit_index=2)


def test_a_decreased_commit_index_is_detected(bench: Bench) -> None:
    bench.agree("11")
    with violated("commit index"):
        bench.see("b", commit_index=2)


def test_a_snapshot_of_uncommitted_entries_is_detected(bench: Bench) -> None:
    with violated("committed entries never change"):
        bench.see("c", log=[(b"", 8, 1), (b"", 9, 1)], synced_index=9, commit_index=9)


def test_a_leader_without_a_committed_entry_is_detected(bench: Bench) -> None:
    bench.grow("a", "1")
    bench.grow("b", "1")
    bench.see("b")
    bench.see("a", role="leader", commit_index=2)
    with violated("leader completeness"):
        bench.see("c", term=2, role="leader")


def test_a_late_leader_of_an_old_term_is_valid(bench: Bench) -> None:
    """It may lack entries of later terms, because it cannot commit any."""
    bench.grow("a", "3")
    bench.grow("b", "3")
    bench.see("b", term=3)
    bench.see("a", term=3, role="leader", commit_index=2)
    bench.see("c", term=2, role="leader")


def test_a_commit_without_a_durable_majority_is_detected(bench: Bench) -> None:
    bench.grow("a", "1")
    bench.grow("b", "1")
    bench.see("b")
    with violated("durability"):
        bench.see("a", commit_index=2, synced_index=1)


def test_a_committed_entry_lost_by_a_power_loss_is_detected(bench: Bench) -> None:
    bench.agree("111")
    bench.checker.stopped("b")
    with violated("durability"):
        bench.nodes["b"] = Fake([(b"", 1, 0)])
        bench.see("b")


def test_a_durable_snapshot_replaces_the_journal(bench: Bench) -> None:
    bench.agree("1111")
    replaced = {"log": [(b"\x01", 5, 1)], "synced_index": 0}
    bench.see("b", **replaced, snapshot_index=5)
    assert bench.checker.durable("b") == 5
    with violated("durability"):
        bench.see("c", **replaced, snapshot_index=0)


def test_the_disk_of_a_stopped_node_counts(bench: Bench) -> None:
    bench.agree("11")
    bench.checker.stopped("c")
    bench.checker.stopped("b")
    bench.see("a")
    assert bench.checker.durable("b") == 3


def test_different_states_at_an_index_are_detected(bench: Bench) -> None:
    bench.agree("1")
    with violated("state machine safety"):
        bench.grow("b", "1")
        bench.grow("a", "1")
        bench.see("a")
        bench.see("b", commit_index=3, applied_index=3, digest="another state")


def test_applying_an_uncommitted_entry_is_detected(bench: Bench) -> None:
    with violated("state machine safety"):
        bench.see("a", applied_index=2)
