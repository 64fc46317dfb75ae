"""The lowest layer of the engine: settings, startup and outgoing messages of a member.

It creates the library's object with replacements for some of its parts. It makes no decisions about
votes, entries or snapshots.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from typing import Any

from pysyncobj import syncobj
from pysyncobj.config import FAIL_REASON, SyncObjConf

from coterie.api.schema.levels import LevelNotSupported
from coterie.replication import library
from coterie.replication.application import Application
from coterie.replication.guard import EngineFault, LeaderState, PreVote
from coterie.replication.library import LEADER, NoPoller, Outbox, Peer
from coterie.replication.membership import MembersLog
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotCorrupt, SnapshotStore
from coterie.wire import frames
from coterie.wire.cbor import WireError
from coterie.wire.frames import (
    Append,
    AppendResponse,
    RaftMessage,
    Snapshot,
    SnapshotHead,
    TermNotice,
)
from coterie.wire.members import Member, Members, decode_members

REGULAR = b"\x00"
NO_OP = b"\x01"
MEMBERS = b"\x02"
"""The first byte of an entry: a payload of the application, an empty entry, or new members."""

_ROLES = ("follower", "candidate", "leader")


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineSettings:
    """Durations in seconds, sizes in bytes.

    `election_min`, `election_max`: range of the random election timeout. `heartbeat`: maximum time
    between two appends of a leader. `check_quorum`: a leader without responses from a majority for
    this time steps down. `window`: number of uncommitted entries that a leader allows; `node/proposer.py`
    has further limits. `payload_bytes_max`: the library would split an entry of `append_bytes_max`.
    `apply_*`: limits of one round; with a backlog, its time can grow to `apply_backlog_s_max`.
    `snapshot_entries`, `snapshot_bytes`: limits of the log in memory; see `catchup.py`. `transfer_log_bytes`: a higher limit
    while a follower catches up with a large state. `kept_entries`: how many
    entries before a snapshot stay for a follower that returns; a start has to read them. `append_window_bytes`: size of unconfirmed entries
    for one follower; it must be less than the send buffer. `listen_first`: after a restart, the only voter
    waits for this time before it leads. If it is an old copy, the members of its cluster stop it meanwhile.
    `swap_bytes_max`: a running follower replaces its state by a snapshot only if each has at most this counted memory.
    Otherwise it raises `RestartNeeded`, so set this only if the process can restart.
    """

    election_min: float = 0.4
    election_max: float = 0.9
    heartbeat: float = 0.1
    check_quorum: float = 0.9
    listen_first: float = 1.0
    window: int = 256
    payload_bytes_max: int = (4 << 20) - 2
    append_bytes_max: int = 4 << 20
    append_window_bytes: int = 16 << 20
    apply_entries_max: int = 512
    apply_bytes_max: int = 256 << 10
    apply_s_max: float = 0.01
    apply_backlog_s_max: float = 0.1
    snapshot_entries: int = 50_000
    snapshot_bytes: int = 64 << 20
    transfer_log_bytes: int = 0
    swap_bytes_max: float = math.inf
    kept_entries: int = 10_000
    snapshot_chunk_bytes: int = 64 << 10
    snapshot_window_bytes: int = 2 << 20
    transfer_lag_max: int = 1_000


def fit_journal(journal: Journal, snapshot: SnapshotHead | None) -> None:
    """Make the journal continue at the end of the snapshot, or raise EngineFault (G3, G5)."""
    if snapshot is None:
        if len(journal) == 0:
            # The first entry is never sent.
            journal.add(NO_OP, 1, 0)
        elif journal[0][1] != 1:
            raise EngineFault(
                f"the journal starts at entry {journal[0][1]}, but there is no snapshot of "
                "the earlier entries: the data folder is incomplete; replace this node"
            )
        return
    if snapshot.term > journal.getCurrentTerm():
        raise EngineFault(
            f"the newest snapshot ends in term {snapshot.term} but the stored term is "
            f"{journal.getCurrentTerm()}: the data folder is damaged; replace this node"
        )
    if len(journal):
        first = journal[0][1]
        if first > snapshot.index:
            raise EngineFault(
                f"the journal starts at entry {first}, after the end of the newest snapshot "
                f"({snapshot.index}): the data folder is incomplete; replace this node"
            )
        position = snapshot.index - first
        if position < len(journal) and journal[position][2] == snapshot.term:
            if position > 1:
                journal.deleteEntriesTo(position - 1)
            return
        # The node stopped after a received snapshot was renamed and before its journal was
        # synced.
    restart_journal(journal, snapshot)


def restart_journal(journal: Journal, snapshot: SnapshotHead) -> None:
    """Start a new log after a snapshot.

    An empty command replaces the last entry of the snapshot. It is the first entry of the log,
    and the first entry is never sent: a follower that needs it gets the snapshot.
    """
    journal.clear()
    journal.add(NO_OP, snapshot.index, snapshot.term)


def _install_received(snapshots: SnapshotStore, application: Application) -> Any:
    """Install a snapshot that the previous process has received, and return its state; None if there is none."""
    try:
        return snapshots.install_received(application.decode)
    except LevelNotSupported:
        raise
    except (SnapshotCorrupt, ValueError) as error:
        # With its old state, the node would get the same snapshot, and restart for it without end.
        reason = error.reason if isinstance(error, SnapshotCorrupt) else error
        raise EngineFault(
            f"the snapshot from the leader cannot be loaded: {reason}; it was removed, and this node has "
            "kept its own data. Check the disk, and start the node again; if this repeats, report a bug"
        ) from error


class EngineBase(syncobj.SyncObj):
    """The part of a Raft member that does not depend on the others."""

    _SyncObj__raftState: int

    def __init__(
        self,
        *,
        node: str,
        identity: str,
        journal: Journal,
        snapshots: SnapshotStore,
        application: Application,
        rng: random.Random,
        settings: EngineSettings,
    ) -> None:
        self.settings = settings
        self.application = application
        self.journal = journal
        self.snapshots = snapshots
        # Set when there is work for a tick. Most messages are processed completely when they are
        # received, and then the round needs no tick.
        self.tick_wanted = True
        self._rng = rng
        # All nodes that this one has been connected to or that are members. Numbers are never used
        # again.
        self._peers: dict[str, Peer] = {}
        self._members = MembersLog()
        self._followed: dict[str, Member] = {}
        self._name = node
        self._identity = identity
        # The other voters, and the learners.
        self._voters: dict[str, Peer] = {}
        self._learners: dict[str, Peer] = {}
        self._leading = LeaderState()
        self._out: list[tuple[str, bool, bytes]] = []
        self._is_synced = False
        self._prevote = PreVote(rng.getrandbits(48))
        self._leader_seen_at = float("-inf")
        self._answer_beat = 0
        received = _install_received(snapshots, application)
        # Before the base class, whose constructor reads all properties.
        fit_journal(journal, snapshots.latest)
        conf = SyncObjConf(
            autoTick=False,
            password=None,
            journalFile=None,
            fullDumpFile=None,
            useFork=False,
            dynamicMembershipChange=False,
            commandsWaitLeader=False,
            # With batching enabled, the library creates no notifier pipe, and the engine controls
            # when to send.
            appendEntriesUseBatch=True,
            appendEntriesBatchSizeBytes=settings.append_bytes_max,
            raftMinTimeout=settings.election_min,
            raftMaxTimeout=settings.election_max,
            appendEntriesPeriod=settings.heartbeat,
            leaderFallbackTimeout=settings.check_quorum,
            connectionTimeout=max(3.5, settings.election_max),
            # The engine triggers compaction, by size and number of entries.
            logCompactionMinTime=10**9,
            logCompactionMinEntries=10**12,
        )
        super().__init__(Peer(0, node), [], conf, transport=Outbox(self._on_send))
        self._poller = NoPoller()
        # G3: otherwise, the log would be stored in memory only.
        self._SyncObj__raftLog = journal
        self._recover(received)

    # ---- public state

    term: int = library.attribute("_SyncObj__raftCurrentTerm")
    voted_for: str | None = library.attribute("_SyncObj__votedForNodeId")
    commit_index: int = library.attribute("_SyncObj__raftCommitIndex")
    applied_index: int = library.attribute("_SyncObj__raftLastApplied")

    @property
    def role(self) -> str:
        """Return follower, candidate or leader."""
        return _ROLES[self._SyncObj__raftState]

    @property
    def is_leader(self) -> bool:
        return self._SyncObj__raftState == LEADER

    @property
    def leader(self) -> str | None:
        """Return the name of the leader, or None if it is unknown."""
        leader = self._SyncObj__raftLeader
        return None if leader is None else str(leader.id)

    @property
    def first_index(self) -> int:
        return self.journal[0][1]

    @property
    def last_index(self) -> int:
        return self.journal[-1][1]

    @property
    def members(self) -> Members | None:
        """The members in force; None if this node has never been a member of a cluster."""
        return self._members.latest

    @property
    def members_index(self) -> int:
        """Log position of the members in force."""
        return self._members.latest_index

    @property
    def committed_members(self) -> Members | None:
        """Like `members`, but without a change that the next leader may take back."""
        return self._members.committed(self.commit_index)

    @property
    def is_voter(self) -> bool:
        """Whether this node counts in majorities.

        While a new data folder catches up, old members name its predecessor. It must not be elected as that
        voter, because it lacks the entries that the predecessor has acknowledged.
        """
        members = self._members.latest
        member = None if members is None else members.nodes.get(self._name)
        return member is not None and member.is_voter and member.identity in ("", self._identity)

    @property
    def is_settled_leader(self) -> bool:
        """Whether this node is the leader and has applied the first entry of its term, so that it
        knows all committed entries.
        """
        return bool(
            self._SyncObj__raftState == LEADER
            and self._SyncObj__raftLastApplied >= self._SyncObj__noopIDx
        )

    @property
    def leadership(self) -> tuple[int, str | None, int]:
        """Return role, leader and term, to detect a change by comparison."""
        leader = self._SyncObj__raftLeader
        return (
            self._SyncObj__raftState,
            None if leader is None else leader.id,
            self._SyncObj__raftCurrentTerm,
        )

    def lag_of(self, peer: str) -> int | None:
        """On a leader: return the number of entries that the peer has not confirmed."""
        if not self.is_leader:
            return None
        return int(self.last_index - self._SyncObj__raftMatchIndex.get(self._peer(peer), 0))

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None if the log does not contain it."""
        journal = self.journal
        position = index - journal[0][1]
        return journal[position][2] if 0 <= position < len(journal) else None

    def entry(self, index: int) -> tuple[int, bytes] | None:
        """Return (term, command) of the entry at `index`; None if the log does not contain it."""
        position = index - self.first_index
        if position < 0 or position >= len(self.journal):
            return None
        command, _, term = self.journal[position]
        return term, command

    # ---- startup

    def _recover(self, state: Any) -> None:
        """Load the term, the vote and the state (G3, G5).

        Args:
            state: the state of the latest snapshot, if it is already decoded; otherwise None.
        """
        journal, snapshot = self.journal, self.snapshots.latest
        term = journal.getCurrentTerm()
        if journal[-1][2] > term:
            raise EngineFault(
                f"the log ends in term {journal[-1][2]} but the stored term is {term}: "
                "the data folder is damaged; replace this node"
            )
        start = 1 if snapshot is None else snapshot.index
        self._SyncObj__raftCurrentTerm = term
        self._SyncObj__votedForNodeId = journal.getVotedForNodeId()
        # The commit index is not stored: entries after the snapshot are committed again.
        self._SyncObj__raftCommitIndex = start
        self._SyncObj__raftLastApplied = start
        self._SyncObj__needLoadDumpFile = False
        journal.setRaftCommitIndex(start)
        if snapshot is not None:
            if state is None:
                state = self.application.decode(self.snapshots.chunks(snapshot))
            self.application.load(snapshot.index, state)
            self._members.restart(snapshot)
        for position in range(len(journal)):
            command, index, _ = journal[position]
            self._note_members(index, command)
        self._follow_members()

    # ---- members: G14

    def _peer(self, name: str) -> Peer:
        peer = self._peers.get(name)
        if peer is None:
            peer = self._peers[name] = Peer(len(self._peers) + 1, name)
        return peer

    def _note_members(self, index: int, command: bytes) -> bool:
        """Use the members of an entry, if it contains any."""
        if command[:1] != MEMBERS:
            return False
        try:
            latest = decode_members(command[1:])
        except WireError as error:
            raise EngineFault(f"entry {index} contains invalid members: {error}") from None
        self._members.add(index, latest, applied=self.applied_index)
        return True

    def _follow_members(self) -> None:
        """Tell the library which nodes get the log, and which of them count."""
        latest = self._members.latest
        before, nodes = self._followed, {} if latest is None else latest.nodes
        self._followed = nodes
        others = {name: self._peer(name) for name in nodes if name != self._name}
        self._voters = {name: peer for name, peer in others.items() if nodes[name].is_voter}
        self._learners = {name: peer for name, peer in others.items() if name not in self._voters}
        self._SyncObj__otherNodes = set(self._voters.values())
        self._SyncObj__readonlyNodes = set(self._learners.values())
        for name in before.keys() - nodes.keys():
            self._SyncObj__raftMatchIndex.pop(self._peer(name), None)
        for name, peer in others.items():
            if name not in before or before[name].identity != nodes[name].identity:
                self._SyncObj__raftNextIndex[peer] = self.last_index + 1
                self._SyncObj__raftMatchIndex[peer] = 0
                self._SyncObj__lastResponseTime[peer] = self._now()
                self._leading.counts_from[name] = self._leading.reads.beat + 1
        self.application.follow_members(latest, self._members.at(self.applied_index))

    # ---- outgoing messages: G2 and G11

    @property
    def _outbox(self) -> Any:
        return self._SyncObj__transport

    _now = staticmethod(library.now)

    def _post(self, peer: str, message: RaftMessage) -> None:
        """Send a message after the next disk sync. Appends do not depend on it: see `_send_append`."""
        self._out.append((peer, False, frames.encode(message)))

    def _on_send(self, peer: Peer, message: dict[str, Any]) -> bool:
        """Process a message of the library; the highest layer implements this for all of them."""
        raise NotImplementedError

    def _answer(self, peer: str, next_index: int, *, reset: bool, success: bool) -> None:
        self._post(
            peer,
            AppendResponse(
                term=self.term,
                beat=self._answer_beat,
                next_index=next_index,
                reset=reset,
                success=success,
            ),
        )

    # ---- shared by all layers

    def _floor(self) -> int:
        return max(self.commit_index, self.applied_index)

    def known_committed(self) -> int:
        """Return the last entry that is known to be committed, also from before the start."""
        return max(self._floor(), self.journal.floor)

    def backlog(self) -> int:
        """Return the number of entries that are known to be committed, but are not applied."""
        return self.known_committed() - self.applied_index

    def _from_present_leader(self, peer: Peer, message: Append | Snapshot) -> bool:
        """Return whether a message is from the current leader, and note that it is alive. Called
        before the library's handler.
        """
        if message.term < self.term:
            self._post(peer.id, TermNotice(term=self.term))
            return False
        if message.term == self.term and self.is_leader:
            raise EngineFault(
                f"{peer.id} is also leader in term {self.term}: there are two leaders; stop"
            )
        self._leader_seen_at = self._now()
        self._prevote.reset()
        return True

    def _note_response(self, peer: Peer, beat: int) -> None:
        self._leading.responded_at[peer.id] = self._now()
        self._leading.reads.echo(peer.id, beat)

    def _fail_waiting(self) -> None:
        waiting = self._SyncObj__commandsWaitingCommit
        for index in list(waiting):
            for _, callback in waiting.pop(index):
                callback(None, FAIL_REASON.UNKNOWN_OUTCOME)
