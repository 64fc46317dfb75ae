"""Safety invariants of the replication engine, checked after every step.

Each step is compared with everything that was observed before. The cost depends only on new data.
Source: Ongaro & Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 3.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple, Protocol

Entry = tuple[bytes, int, int]  # command, index, term

_NO_OP = b"\x01"


LIVENESS = "works again after healing"
"""The one law of liveness that every seed checks, after all faults have ended."""


class Violation(Exception):
    """An invariant was violated. `invariant` is its name in reports."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant
        self.detail = detail


class Replica(Protocol):
    """The state of an engine, as far as the checks need it."""

    @property
    def role(self) -> str:
        """Return follower, candidate or leader."""

    @property
    def serves(self) -> bool:
        """Return whether it is a leader that has all committed entries and a majority."""

    @property
    def term(self) -> int: ...

    @property
    def voters(self) -> Collection[str]:
        """Return the names of the nodes that count."""

    @property
    def voted_for(self) -> str | None: ...

    @property
    def hard_state(self) -> tuple[int, str | None]:
        """Return the durable term and vote."""

    @property
    def commit_index(self) -> int: ...

    @property
    def applied_index(self) -> int: ...

    @property
    def synced_index(self) -> int:
        """Return the index of the last durable entry."""

    @property
    def snapshot_index(self) -> int:
        """Return the last entry of the durable snapshot; 0 without one."""

    @property
    def log(self) -> Sequence[Entry]:
        """Return the log. Unchanged entries must be the same tuple objects; see `_walk`."""

    @property
    def is_transferring(self) -> bool:
        """Return the flag of the library for its own leadership transfer, which must never be set."""

    @property
    def digest(self) -> object:
        """Return the digest of the state machine at `applied_index`."""


class Committed(NamedTuple):
    """A committed entry, and the term in which it was first known to be committed."""

    command: bytes
    term: int
    commit_term: int


class _Seen:
    """The last observed state of a node."""

    __slots__ = (
        "applied",
        "commit",
        "compared",
        "durable",
        "first",
        "last",
        "leads",
        "role",
        "sent_vote",
        "shadow",
        "snapshot",
        "synced",
        "tail",
        "term",
        "vote",
    )

    def __init__(self) -> None:
        self.durable = 1  # highest committed index that is durable on this node
        self.synced = 0
        self.snapshot = 0
        self.first = 1
        self.last = 0
        self.sent_vote: tuple[int, str | None] = 0, None  # term and candidate of the latest one
        self.shadow: dict[int, Entry] = {}
        self.forget()

    def forget(self) -> None:
        """Drop the state that was only in memory when the process ended."""
        self.role = "down"
        self.term = -1
        self.vote: str | None = None
        self.commit = 1
        self.applied = 1
        self.leads = 0
        self.tail: Entry | None = None
        self.compared: Entry | None = None


class RaftInvariants:
    """Checks each step of a node against all other nodes and all earlier steps.

    Args:
        names: of all nodes.
        voters: of those that count at first.
        on_append: called with index and term when an entry is first observed.
        on_commit: called once per index, in order, when an entry is first known to be committed.
        digest_at: returns the correct digest at a committed index.
    """

    def __init__(
        self,
        names: Collection[str],
        voters: Collection[str],
        *,
        on_append: Callable[[int, int], None] = lambda index, term: None,
        on_commit: Callable[[int, int, bytes], None],
        digest_at: Callable[[int], object],
    ) -> None:
        self._seen = {name: _Seen() for name in names}
        # Of the last leader that has committed an entry.
        self._voters = frozenset(voters)
        self._wiped: set[str] = set()
        # By index and term of the last entry.
        self._voters_at: dict[tuple[int, int], frozenset[str]] = {}
        self._on_append = on_append
        self._on_commit = on_commit
        self._digest_at = digest_at
        self._registry: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._leaders: dict[int, str] = {}
        self._votes: dict[tuple[int, str], str] = {}
        # Positions 0 and 1 represent the first entry, which is the same in all logs.
        self.committed: list[Committed] = [Committed(b"", 0, 0)] * 2
        self._elected: set[tuple[int, str]] = set()

    @property
    def top(self) -> int:
        """Return the highest index that is known to be committed."""
        return len(self.committed) - 1

    @property
    def elections(self) -> int:
        """Return the number of elections with a winner."""
        return len(self._elected)

    @property
    def leaders(self) -> dict[int, str]:
        """Return the leader of each term."""
        return self._leaders

    # ---- called by the world -------------------------------------------------------------------

    def observe(self, name: str, replica: Replica) -> None:
        """Check a node after a step.

        Raises:
            Violation: the first violated invariant.
        """
        self.observe_log(name, replica)
        seen, applied = self._seen[name], replica.applied_index
        if applied != seen.applied:
            self._apply(name, seen, replica, applied)

    def observe_log(self, name: str, replica: Replica) -> None:
        """Check a node without its state machine; see `observe`."""
        seen = self._seen[name]
        self._check_hard_state(name, seen, replica)
        log = replica.log
        tail = log[-1]
        if tail is not seen.tail or log[0][1] != seen.first:
            self._walk(name, seen, log)
        commit = replica.commit_index
        if commit != seen.commit:
            self._advance(name, seen, replica, log, commit)
        synced = replica.synced_index
        if synced != seen.synced or seen.durable < self.top or seen.role == "down":
            seen.synced, seen.snapshot = synced, replica.snapshot_index
            self._check_kept(name, seen)
        role = replica.role
        if role != seen.role or (role == "leader" and seen.leads != seen.term):
            self._change_role(name, seen, role, replica.voters)

    def compare_voters(self, name: str, replica: Replica) -> None:
        """Check after a complete step that nodes with the same log have the same voters.

        Raises:
            Violation: their voters differ.
        """
        _, index, term = tail = replica.log[-1]
        if index == 1 or tail is self._seen[name].compared:
            return
        self._seen[name].compared = tail
        voters = frozenset(replica.voters)
        if not voters:
            return  # A new node knows none until it has the entry that added it.
        known = self._voters_at.setdefault((index, term), voters)
        if known != voters:
            raise Violation(
                "one voter at a time",
                f"{name} has the voters {sorted(voters)} at {index}, another node has {sorted(known)}",
            )

    def vote(self, name: str, term: int, candidate: str) -> None:
        """Check a vote that a node has sent. A candidate votes for itself.

        Raises:
            Violation: the node has voted for another candidate in this term.
        """
        before = self._votes.setdefault((term, name), candidate)
        if term > self._seen[name].sent_vote[0]:
            self._seen[name].sent_vote = term, candidate
        if before != candidate:
            raise Violation(
                "one vote per term", f"{name} voted for {before} and {candidate} in term {term}"
            )

    def stopped(self, name: str) -> None:
        """Note that the process of a node has ended. Its durable entries still count."""
        seen = self._seen[name]
        if self._voters == {name} and self.committed[-1].term < seen.term:
            # The only voter elects itself before it syncs. If it dies in between, that term never existed.
            self._elected.discard((seen.term, name))
        seen.forget()

    def durable(self, name: str) -> int:
        """Return the highest committed index that is durable on a node."""
        return self._seen[name].durable

    # ---- invariants -----------------------------------------------------------------------------

    def _check_hard_state(self, name: str, seen: _Seen, replica: Replica) -> None:
        term, vote = replica.term, replica.voted_for
        if (term, vote) != replica.hard_state:
            raise Violation(
                "hard state",
                f"{name} uses term {term} and vote {vote}, but its journal has "
                f"{replica.hard_state}",
            )
        if replica.is_transferring:
            raise Violation("transfer flag", f"{name} has the library's hand-over flag set")
        if seen.term < 0 and (term, vote) != (sent := seen.sent_vote) and term <= sent[0]:
            raise Violation(
                "one vote per term",
                f"{name} has sent the vote {sent}, and starts with {term, vote}",
            )
        if term != seen.term:
            if term < seen.term:
                raise Violation("term", f"{name} went back from term {seen.term} to {term}")
            seen.term = term
            seen.vote = None
        if vote != seen.vote:
            if seen.vote is not None:
                raise Violation(
                    "one vote per term",
                    f"{name} changed its vote of term {term} from {seen.vote} to {vote}",
                )
            seen.vote = vote

    def _walk(self, name: str, seen: _Seen, log: Sequence[Entry]) -> None:
        """Examine the new part of a log.

        Logs only lose entries at the start or end, and grow at the end. So if an entry is the same
        object as at the last check, all entries before it are unchanged.
        """
        shadow = seen.shadow
        fresh: list[Entry] = []
        position = len(log) - 1
        while position >= 0 and shadow.get(log[position][1]) is not log[position]:
            fresh.append(log[position])
            position -= 1
        first, last = log[0][1], log[-1][1]
        for index in range(last + 1, seen.last + 1):
            shadow.pop(index, None)
        for index in range(seen.first, min(first, seen.last + 1)):
            shadow.pop(index, None)
        if last < seen.commit:
            raise Violation(
                "committed entries stay",
                f"{name} truncated its log to {last}, below its own commit index {seen.commit}",
            )
        before = log[position] if position >= 0 else None
        for entry in reversed(fresh):
            command, index, term = entry
            if before is not None and (index != before[1] + 1 or term < before[2]):
                raise Violation(
                    "log matching", f"{name} has entry {index}/{term} after {before[1]}/{before[2]}"
                )
            if command != _NO_OP or index > first:
                # The first entry may represent the last one of a snapshot: with its term, but
                # without a command.
                self._register(name, command, index, term, None if before is None else before[2])
                if index <= seen.commit and index <= self.top:
                    self._compare(name, index, command, term)
            shadow[index] = before = entry
        seen.first, seen.last, seen.tail = first, last, log[-1]

    def _register(
        self, name: str, command: bytes, index: int, term: int, before: int | None
    ) -> None:
        known = self._registry.get((index, term))
        # A founder may die before its first entry is on disk. Only a leader can send an entry.
        if known is None or (term == 0 and not self.elections):
            self._registry[index, term] = (command, before)
            self._on_append(index, term)
        elif known[0] != command:
            raise Violation(
                "log matching", f"{name} has a different command at index {index} of term {term}"
            )
        elif known[1] is None:
            self._registry[index, term] = (command, before)
        elif before is not None and known[1] != before:
            raise Violation(
                "log matching",
                f"{name} has term {before} before index {index} of term {term}, "
                f"others have {known[1]}",
            )

    def _compare(self, name: str, index: int, command: bytes, term: int) -> None:
        right = self.committed[index]
        if index > 1 and (right.term != term or right.command != command):
            raise Violation(
                "committed entries never change",
                f"{name} has committed term {term} at index {index}, "
                f"but term {right.term} was committed there in term {right.commit_term}",
            )

    def _advance(
        self, name: str, seen: _Seen, replica: Replica, log: Sequence[Entry], commit: int
    ) -> None:
        if commit < seen.commit:
            raise Violation(
                "commit index", f"{name} went back from commit {seen.commit} to {commit}"
            )
        if commit > seen.last:
            raise Violation(
                "commit index", f"{name} committed {commit}, but its log ends at {seen.last}"
            )
        risen = False
        first = seen.first
        for index in range(seen.commit + 1, commit + 1):
            if index < first:
                if index > self.top:
                    raise Violation(
                        "committed entries never change",
                        f"{name} has a snapshot up to {first}, but the highest commit index is {self.top}",
                    )
                continue
            command, _, term = log[index - first]
            if index <= self.top:
                if command != _NO_OP or index > first:
                    self._compare(name, index, command, term)
            else:
                self.committed.append(Committed(command, term, replica.term))
                self._on_commit(index, term, command)
                risen = True
        seen.commit = commit
        if risen and seen.role == replica.role == "leader" and seen.leads == replica.term:
            # Figure 8 of the paper: entries of earlier terms can still be replaced.
            term = log[commit - first][2]
            if term != replica.term:
                raise Violation(
                    "leaders commit by their own term",
                    f"{name} leads term {replica.term} and commits {commit} of term {term}",
                )
        if risen and replica.role == "leader":
            self._follow(name, frozenset(replica.voters))
        if risen:
            seen.synced, seen.snapshot = replica.synced_index, replica.snapshot_index
            for other in self._seen.values():
                self._count_durable(other)
            self._check_majority(f"when {name} committed it")

    def _count_durable(self, seen: _Seen) -> bool:
        """Update the durable index of a node; return False if it has decreased."""
        index = min(seen.synced, self.top)
        shadow, committed = seen.shadow, self.committed
        while index >= seen.first:
            entry = shadow.get(index)
            if entry is not None and (entry[2] == committed[index].term or index == 1):
                break
            index -= 1
        # Entry 1 is the same on all nodes. Entries of a durable snapshot need no log.
        index = max(1, min(seen.snapshot, self.top), index if index >= seen.first else 0)
        fell = index < seen.durable
        seen.durable = index
        return not fell

    def _check_kept(self, name: str, seen: _Seen) -> None:
        before = seen.durable
        if not self._count_durable(seen):
            self._check_majority(
                f"after the durable index of {name} fell from {before} to {seen.durable}"
            )
            raise Violation(
                "durability",
                f"{name} had committed entry {before} on disk and now has only {seen.durable}",
            )

    def _check_majority(self, when: str) -> None:
        needed = len(self._voters) // 2 + 1 - len(self._wiped & self._voters)
        holders_of_top = sum(self._seen[name].durable >= self.top for name in self._voters)
        if holders_of_top < needed:
            holders = {name: seen.durable for name, seen in self._seen.items()}
            raise Violation(
                "durability",
                f"committed entry {self.top} is not on the disks of a majority {when}: {holders}, "
                f"voters {sorted(self._voters)}, wiped {sorted(self._wiped)}",
            )

    def _follow(self, name: str, voters: frozenset[str]) -> None:
        """Check that majorities overlap: only one voter has changed."""
        if voters != self._voters:
            if len(voters ^ self._voters) > 1:
                raise Violation(
                    "one voter at a time",
                    f"{name} commits with {sorted(voters)} after {sorted(self._voters)}",
                )
            # A node that lost its disk counts again only after it was removed and has the log.
            self._wiped -= self._voters - voters
            self._voters = voters

    def wiped(self, name: str) -> None:
        """A node has lost its disk."""
        self._seen[name] = _Seen()
        if name in self._voters:
            self._wiped.add(name)

    def _change_role(self, name: str, seen: _Seen, role: str, voters: Collection[str]) -> None:
        seen.role = role
        if role != "leader":
            return
        term = seen.term
        seen.leads = term
        other = self._leaders.setdefault(term, name)
        if other != name:
            raise Violation("election safety", f"{other} and {name} both lead term {term}")
        if (term, name) in self._elected:
            raise Violation("election safety", f"{name} was elected twice in term {term}")
        self._elected.add((term, name))
        self._check_completeness(name, seen, term)
        votes = {name} | {one for one in voters if self._votes.get((term, one)) == name}
        if 2 * len(votes) <= len(voters):
            detail = f"{name} leads term {term} with the votes of {sorted(votes)}"
            raise Violation("election safety", f"{detail}; the voters are {sorted(voters)}")

    def _check_completeness(self, name: str, seen: _Seen, term: int) -> None:
        shadow = seen.shadow
        for index in range(self.top, max(seen.first, 2) - 1, -1):
            right = self.committed[index]
            if right.commit_term >= term:
                continue
            entry = shadow.get(index)
            if entry is not None and entry[0] == _NO_OP and index <= seen.first:
                continue
            if entry is None or entry[2] != right.term or entry[0] != right.command:
                raise Violation(
                    "leader completeness",
                    f"{name} leads term {term} without entry {index} of term {right.term}, "
                    f"committed in term {right.commit_term}",
                )

    def _apply(self, name: str, seen: _Seen, replica: Replica, applied: int) -> None:
        if applied < seen.applied:
            raise Violation(
                "state machine safety", f"{name} went back from {seen.applied} to {applied}"
            )
        if applied > seen.commit:
            raise Violation(
                "state machine safety",
                f"{name} applied {applied}, but its commit index is {seen.commit}",
            )
        seen.applied = applied
        if replica.digest != self._digest_at(applied):
            raise Violation(
                "state machine safety", f"the state of {name} at {applied} does not match the log"
            )
