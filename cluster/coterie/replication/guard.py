"""The safety checks that PySyncObj lacks, as functions and plain objects.

They do not access the library, the disk, the network or the clock: the engine provides the input
and carries out the decisions.

Source: Ongaro & Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014), section 5
(append), 6 (votes), 7 (snapshots); Ongaro's thesis (2014) 3.10 (transfer), 6.4 (read index), 9.6
(pre-vote).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Protocol

import msgspec

from coterie.replication.notices import CommitNotices
from coterie.storage.copies import KEEP_FOLDER
from coterie.wire.frames import Append, SnapshotHead


class EngineFault(Exception):
    """A safety property of Raft is violated. The process must stop, and must not send anything."""


class LogsDiverged(EngineFault):
    """The leader lacks an entry that this node knows to be committed."""


class LogView(Protocol):
    """The part of the local log that the checks need."""

    @property
    def last_index(self) -> int: ...

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None if the log does not contain it."""
        ...


class NormalisedAppend(msgspec.Struct, frozen=True):
    """An append that the library can process without removing matching entries.

    Attributes:
        entries: (index, term, command), without entries that the log already contains.
        commit_index: at most the last entry that this message proves.
        claim: next index for the response, if the library would claim too much.
    """

    prev_index: int
    prev_term: int
    entries: tuple[tuple[int, int, bytes], ...]
    commit_index: int
    claim: int | None


def normalise(append: Append, log: LogView, floor: int) -> NormalisedAppend:
    """Change an append so that the library removes entries only from the first conflict on.

    The library removes everything after `prev_index`, even matching entries, so a late duplicate
    would erase acknowledged entries. It would also advance the commit index over entries that the
    leader has not confirmed.

    Args:
        append: a message of the current or a higher term that has passed `check_append`.
        floor: max(commit index, applied index); all entries up to it are final.
    Raises:
        EngineFault: the log lacks the entry at the floor.
    """
    prev_index, prev_term, entries = append.prev_index, append.prev_term, append.entries
    end = prev_index + len(entries)
    floor_term = log.term_at(floor)
    if floor_term is None:
        raise EngineFault(f"the log has no entry at its own commit index {floor}")
    if end < floor:
        # All entries are final already.
        prev_index, prev_term, entries, end = floor, floor_term, (), floor
    elif prev_index < floor:
        prev_index, prev_term, entries = floor, floor_term, entries[floor - prev_index :]

    claim = None
    if log.term_at(prev_index) == prev_term:
        known = 0
        for index, term, _ in entries:
            if log.term_at(index) != term:
                break
            prev_index, prev_term, known = index, term, known + 1
        entries = entries[known:]
        if not entries and log.last_index > prev_index:
            # The end of the log may be from a former leader. Keep it, but confirm only what the
            # message proves.
            last_term = log.term_at(log.last_index)
            assert last_term is not None
            prev_index, prev_term, claim = log.last_index, last_term, end + 1
    return NormalisedAppend(prev_index, prev_term, entries, min(append.commit_index, end), claim)


def check_append(append: Append, log: LogView, committed: int) -> None:
    """Raise LogsDiverged if an append contradicts the entries up to `committed`.

    If two logs have the same term at one index, all earlier entries match. So the last one is enough.
    """
    count = committed - append.prev_index
    if count >= 0:
        entries = append.entries[:count]
        theirs = entries[-1][1] if entries else append.prev_term
        index = append.prev_index + len(entries)
        check_committed(index, log.term_at(index), theirs)


def check_committed(index: int, ours: int | None, theirs: int) -> None:
    """Raise LogsDiverged unless a committed entry has the same term on the leader.

    Args:
        ours: None if the entry is compacted.
    """
    if ours is not None and ours != theirs:
        raise LogsDiverged(
            f"committed entry {index} has term {ours} on this node and term {theirs} on the leader: {KEEP_FOLDER}"
        )


def log_is_current(last: tuple[int, int], ours: tuple[int, int]) -> bool:
    """Return whether a log that ends at `last` = (term, index) is at least as new as this one
    (Raft, section 5.4.1).
    """
    return last >= ours


@dataclass(slots=True)
class PreVote:
    """Asks for votes before an election, so that a node that was disconnected cannot depose a
    leader.

    Each question has a nonce. If the term, the vote or the leader changes, or an election starts,
    responses to earlier questions are ignored.
    """

    nonce: int
    granted: set[str] = field(default_factory=set)
    has_majority: bool = False

    def ask(self) -> int:
        """Start a new question; return its nonce."""
        self.reset()
        return self.nonce

    def reset(self) -> None:
        self.nonce += 1
        self.granted.clear()
        self.has_majority = False

    def answer(self, peer: str, nonce: int) -> None:
        """Count a granted pre-vote, one per peer, and only for the current question."""
        if nonce == self.nonce:
            self.granted.add(peer)


@dataclass(slots=True)
class _Read:
    beat: int
    index: int
    on_ready: Callable[[int | None], None]


@dataclass(slots=True)
class ReadIndex:
    """Confirms by a majority of heartbeat responses that this node is still the leader (thesis,
    section 6.4).

    This does not depend on clocks: a read is served when a majority has answered a heartbeat that
    was sent after the read arrived, and the state includes the commit index of that time.
    """

    beat: int = 0
    echoed: dict[str, int] = field(default_factory=dict)
    waiting: list[_Read] = field(default_factory=list)

    def add(self, commit_index: int, on_ready: Callable[[int | None], None]) -> None:
        """Wait for the next heartbeat; `on_ready` gets the index for the read, or None if the node
        is no longer the leader.
        """
        self.waiting.append(_Read(self.beat + 1, commit_index, on_ready))

    def echo(self, peer: str, beat: int) -> None:
        if beat > self.echoed.get(peer, 0):
            self.echoed[peer] = beat

    def take_ready(self, applied_index: int, peers: Collection[str]) -> list[_Read]:
        """Remove and return the reads whose heartbeat was answered by a majority, including this
        node.
        """
        if not self.waiting:
            return []
        needed = (len(peers) + 1) // 2
        if needed == 0:
            confirmed = self.beat + 1
        else:
            beats = sorted((self.echoed.get(peer, 0) for peer in peers), reverse=True)
            confirmed = beats[needed - 1]
        ready = [r for r in self.waiting if r.beat <= confirmed and r.index <= applied_index]
        if ready:
            self.waiting = [
                r for r in self.waiting if r.beat > confirmed or r.index > applied_index
            ]
        return ready


@dataclass(slots=True)
class LeadershipTransfer:
    """A transfer of leadership in progress (thesis, section 3.10).

    Meanwhile, no command enters the log. It ends when this node steps down, or at `deadline`.
    """

    target: str
    deadline: float
    on_done: Callable[[str | None], None]
    sent: bool = False


@dataclass(slots=True)
class Pipeline:
    """Appends that one follower has not confirmed: their last indexes and sizes.

    A follower that is far behind gets its entries in parts. All at once would exceed the send
    buffer, which closes the connection, and the transfer would start again.

    Attributes:
        is_held: further entries are waiting for a confirmation.
        rejected_beat: the latest heartbeat before the leader last went back in the log. The follower
            also rejects the other messages up to it, which must not make the leader go back again.
    """

    on_its_way: deque[tuple[int, int]] = field(default_factory=deque)
    bytes_on_its_way: int = 0
    is_held: bool = False
    rejected_beat: int = -1

    def add(self, last_index: int, size: int) -> None:
        """Add a sent append of `size` bytes."""
        self.on_its_way.append((last_index, size))
        self.bytes_on_its_way += size

    def confirm(self, match_index: int) -> bool:
        """Remove appends up to `match_index`; return whether further entries were waiting for this."""
        on_its_way, before = self.on_its_way, self.bytes_on_its_way
        while on_its_way and on_its_way[0][0] <= match_index:
            self.bytes_on_its_way -= on_its_way.popleft()[1]
        if not self.is_held or self.bytes_on_its_way == before:
            return False
        self.is_held = False
        return True

    def clear(self) -> None:
        """Remove all appends, because they are lost or will be sent again."""
        self.on_its_way.clear()
        self.bytes_on_its_way = 0
        self.is_held = False


@dataclass(slots=True)
class SnapshotTransfer:
    """Progress of sending a snapshot file to one follower, with a window of unconfirmed bytes.

    A chunk is sent again only if the follower has responded to a later heartbeat without confirming
    it. To a timer, a slow link looks like a lost chunk, and copies would make the link slower.

    Attributes:
        asked: the offset in the latest response of the follower.
        sent_beat: the heartbeat that the latest chunk was sent with.
        is_probing: after a loss, only one chunk is sent until the follower confirms it. It may
            refuse all chunks, because its disk is full.
    """

    head: SnapshotHead
    acknowledged: int = 0
    asked: int = 0
    sent: int = 0
    sent_beat: int = 0
    is_probing: bool = False

    @property
    def is_refused(self) -> bool:
        """Whether the follower responds, but has not taken the first chunk."""
        return self.is_probing and not self.asked

    def next_offset(self, window_bytes: int) -> int | None:
        """Return the offset of the next chunk; None if the window is full or everything is sent."""
        window_bytes = 1 if self.is_probing else window_bytes
        if self.sent >= self.head.size or self.sent - self.acknowledged >= window_bytes:
            return None
        return self.sent

    def acknowledge(self, offset: int) -> bool:
        """Note that the follower has all bytes below `offset`; return whether this is progress."""
        self.asked = min(offset, self.head.size)
        if self.asked <= self.acknowledged:
            return False
        self.acknowledged = self.asked
        self.sent = max(self.sent, self.asked)
        self.is_probing = False
        return True

    def echo(self, beat: int) -> None:
        """Note that the follower has responded to a heartbeat, which arrived after earlier chunks."""
        if beat > self.sent_beat and self.sent > self.asked:
            self.sent = self.acknowledged = self.asked
            self.is_probing = True


@dataclass(slots=True)
class LeaderState:
    """All state that the engine adds to the library's for one term as leader.

    The engine replaces the whole object when it wins or loses the leadership (G8). So nothing in it
    has to be reset, and no response of an earlier term can count in a later one.

    Attributes:
        pipelines, snapshots, responded_at: the appends and the snapshot in transit, and the time of the last response, by follower.
        sent_snapshots: by follower, the position of the last snapshot that was sent to its end.
        counts_from: by member that was added in this term, the first heartbeat whose response
            counts. An earlier response may be from a former member with this name.
    """

    reads: ReadIndex = field(default_factory=ReadIndex)
    notices: CommitNotices = field(default_factory=CommitNotices)
    pipelines: defaultdict[str, Pipeline] = field(default_factory=lambda: defaultdict(Pipeline))
    snapshots: dict[str, SnapshotTransfer] = field(default_factory=dict)
    sent_snapshots: dict[str, int] = field(default_factory=dict)
    responded_at: dict[str, float] = field(default_factory=dict)
    counts_from: dict[str, int] = field(default_factory=dict)
    handover: LeadershipTransfer | None = None
