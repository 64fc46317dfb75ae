"""The replication engine: subclasses of PySyncObj 0.3.17 with additional safety checks.

Only this module and the layers below it (`base.py`, `catchup.py`, `elections.py`) use private
names of the library. The engine decides what is appended, synced, sent and applied, and in which
order. It does not access the clock, the disk or the network itself, and does not interpret
commands.

An event loop runs the rounds: `receive` for every message, `tick` once, `flush` once (first to
disk, then to the network). Between ticks, `propose` and `apply_committed` do the most frequent work at
a lower cost. Any exception must stop the process, because the memory may then contain
data that is not on disk.

Source: Ongaro & Ousterhout (2014); Ongaro's thesis (2014). The guards G1 to G14 are explained in
`README.md` of this package.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterable
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec
from pysyncobj.config import FAIL_REASON

from coterie.replication.application import Application, Source
from coterie.replication.base import MEMBERS, NO_OP, REGULAR, EngineSettings
from coterie.replication.catchup import RestartNeeded
from coterie.replication.elections import Elections
from coterie.replication.guard import EngineFault, check_append, normalise
from coterie.replication.library import LEADER, Peer, check_library, use_clock
from coterie.replication.membership import refuse_change
from coterie.storage.journal import Journal
from coterie.storage.snapshots import Dumper, SnapshotStore
from coterie.wire import frames
from coterie.wire.frames import (
    Append,
    AppendResponse,
    PreVoteRequest,
    PreVoteResponse,
    RaftMessage,
    Snapshot,
    SnapshotHead,
    SnapshotResponse,
    TermNotice,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from coterie.wire.members import Members, decode_members, encode_members

__all__ = [
    "Application",
    "Engine",
    "EngineSettings",
    "FirstState",
    "RestartNeeded",
    "check_library",
    "use_clock",
]


class FirstState(NamedTuple):
    """The state with which a restored cluster begins: a snapshot, and what `decode` returned for it."""

    head: SnapshotHead
    chunks: Iterable[bytes]
    decoded: Any


class Engine(Elections):
    """A member of a Raft group.

    Args:
        node: name of this node.
        identity: the random id of its data folder.
        journal, snapshots: recovered from the same disk. If they are empty, the node waits for a leader,
            or for `found`.
        dumper: writes this node's snapshots in the background.
        application: the state machine.
        rng: random numbers for election timeouts and nonces.
    Attributes:
        source: the source of new entries; set it before the first tick.
    Raises:
        EngineFault: journal and snapshots do not match; the message explains what to do.
    """

    def __init__(
        self,
        *,
        node: str,
        identity: str,
        journal: Journal,
        snapshots: SnapshotStore,
        dumper: Dumper,
        application: Application,
        rng: random.Random,
        settings: EngineSettings,
    ) -> None:
        self.source: Source | None = None
        self._encoded: tuple[Append, bytes] | None = None
        self._appends_sent = 0
        # The receivers of the commit notification that is being sent.
        self._notified: Collection[str] = ()
        self._answer_is_wanted = True
        self._answer_claim: int | None = None
        # When a round has left committed entries to the next one.
        self._behind_at = math.inf
        self._ahead: Callable[[], None] | None = None
        super().__init__(
            node=node,
            identity=identity,
            journal=journal,
            snapshots=snapshots,
            dumper=dumper,
            application=application,
            rng=rng,
            settings=settings,
        )

    @property
    def can_take_entry(self) -> bool:
        """Whether this node is a leader that knows all committed entries and may append one more."""
        return bool(
            self._SyncObj__raftState == LEADER
            and self._leading.handover is None
            and self.journal[-1][1] - self._SyncObj__raftCommitIndex < self.settings.window
            and self._SyncObj__raftLastApplied >= self._SyncObj__noopIDx
        )

    # ---- a round

    def connected(self, peer: str) -> None:
        """Messages can be sent to `peer`."""
        self._outbox._onNodeConnected(self._peer(peer))
        if self.is_leader:
            # Begin with a heartbeat, so that the peer knows its leader before a large frame.
            self._SyncObj__raftNextIndex[self._peer(peer)] = self.last_index + 1

    def disconnected(self, peer: str) -> None:
        """The connection to `peer` is closed; recent messages may be lost."""
        self._outbox._onNodeDisconnected(self._peer(peer))
        self._leading.pipelines[peer].clear()

    def receive(self, peer: str, message: RaftMessage) -> None:
        """Check a message and pass it to the library. `peer` is the authenticated sender (G11)."""
        sender = self._peer(peer)
        kind = type(message)
        if kind is not Append and kind is not AppendResponse:
            self.tick_wanted = True
        _HANDLERS[kind](self, sender, message)

    def receiving(self, peer: str) -> bool:
        """A part of a frame has arrived; return whether there is a message to flush.

        On a slow link, heartbeats and their responses may wait behind large frames for seconds, so
        any bytes show that the sender is alive.
        """
        sender, now = self._peer(peer), self._now()
        if self.is_leader:
            self._SyncObj__lastResponseTime[sender] = now
        elif peer == self.leader and now - self._leader_seen_at >= self.settings.heartbeat:
            # This message only restarts the election timeout, and its response confirms nothing.
            self._on_snapshot(sender, Snapshot(self.term, beat=0, head=None, offset=0, data=b""))
            return True
        return False

    def tick(self, ahead: Callable[[], None] | None = None) -> None:
        """Run one tick: leadership transfer, pre-vote, the library's tick, commit notification,
        confirmed reads.

        Args:
            ahead: called if an entry was appended, before committed entries are applied. It calls
                `send_ahead`, so that followers can work while this node applies entries.
        """
        now = self._now()
        self._ahead = ahead
        self.tick_wanted = False
        self._resolve_deposed(now)
        self._consider_election(now)
        self._consider_compaction()
        commit_index, appends_sent = self.commit_index, self._appends_sent
        self._onTick(0.0)
        self._ahead = None
        if self._held_deadline is not None:
            self._SyncObj__raftElectionDeadline = self._held_deadline
        if self.is_leader:
            if self.commit_index > commit_index and self._appends_sent == appends_sent:
                self._leading.notices.committed(now)
            # G10, commit notification: otherwise followers would apply the entry one heartbeat later.
            self._notified = self._leading.notices.take_due(now, self._peers)
            if self._notified:
                self._SyncObj__sendAppendEntries()
                self._notified = ()
            for read in self._leading.reads.take_ready(self.applied_index, self._voters):
                read.on_ready(read.index)
            self._step_handover(now)
        if self._SyncObj__raftCommitIndex > self._SyncObj__raftLastApplied:
            self.tick_wanted = True

    def next_tick_in(self, interval: float) -> float:
        """Return the seconds from this tick to the next one, unless a message needs it earlier.

        Args:
            interval: the usual time. A member that only waits for a heartbeat may pause for longer.
        """
        if self.is_leader:
            wait = (
                min(self._SyncObj__newAppendEntriesTime, self._leading.notices.due_at) - self._now()
            )
            is_idle = self._leading.handover is None and self.commit_index == self.last_index
        else:
            # A new election deadline is always further away than this.
            wait = self.settings.election_min / 2
            is_idle = (
                self.leader is not None and self._now() + wait < self._SyncObj__raftElectionDeadline
            )
        return float(wait if is_idle and not self._serializer.busy else min(wait, interval))

    def propose(self) -> None:
        """Run only the part of a tick that appends the next payload."""
        self._checkCommandsToApply()

    def apply_committed(self) -> None:
        """Run only the part of a tick that applies entries."""
        self._SyncObj__applyLogEntries()
        if self.commit_index > self.applied_index:
            self.tick_wanted = True

    def flush(
        self, send: Callable[[str, bytes], object], push: Callable[[], None] = lambda: None
    ) -> None:
        """Write to disk, then send messages (G2): every message relies only on synced data.

        Args:
            send: queues a frame. push: called before the disk sync, so that queued frames are sent.
        """
        if self.begin_flush(send, push):
            self.wait_for_disk()
        self.end_flush(send)

    def begin_flush(self, send: Callable[[str, bytes], object], push: Callable[[], None]) -> bool:
        """Run the first part of a flush; return whether `wait_for_disk` must be called before
        `end_flush`.
        """
        self.send_ahead(send, push)
        return self.journal.begin_sync()

    def send_ahead(self, send: Callable[[str, bytes], object], push: Callable[[], None]) -> None:
        """Send new entries to followers before this leader has stored them; the message does not
        claim that it has. This is not allowed if term or vote changed in this round.
        """
        if self._out and self.is_leader and not self.journal.hard_state_changed:
            out, self._out = self._out, []
            for peer, is_append, frame in out:
                if is_append:
                    send(peer, frame)
                else:
                    self._out.append((peer, False, frame))
            if self.journal.dirty:
                push()

    def wait_for_disk(self) -> None:
        """Run the second part of a flush: wait for the disk. It may run in another thread while no
        round runs.
        """
        self.journal.wait_for_disk()
        self._is_synced = True

    def end_flush(self, send: Callable[[str, bytes], object]) -> None:
        """Run the last part of a flush: send the messages that rely on the synced data."""
        if self._is_synced:
            self._is_synced = False
            self.journal.end_sync()
        self._encoded = None
        out, self._out = self._out, []
        for peer, _, frame in out:
            send(peer, frame)

    def store_progress(self) -> None:
        """Sync the progress of the journal after the last round, which may have ended at `wait_for_disk`."""
        self.end_flush(lambda peer, frame: None)
        self.journal.record_progress()
        self.journal.sync()

    def close(self) -> None:
        """Close the journal without a sync; all data that matters is already durable."""
        self.journal.close()

    def read_index(self, on_ready: Callable[[int | None], None]) -> None:
        """Request the index at which a linearizable read is allowed; None if this node is not the
        leader (G12).
        """
        if not self.is_leader or self.commit_index < self._SyncObj__noopIDx:
            on_ready(None)
            return
        self._leading.reads.add(self.commit_index, on_ready)
        self._SyncObj__newAppendEntriesTime = 0
        self.tick_wanted = True

    def notify_soon(self, peer: str) -> None:
        """Send the commit index to `peer` without delay, because one of its clients waits."""
        if self.is_leader:
            self._leading.notices.hurry(peer)

    # ---- messages from the library: G2 and G11

    def _on_send(self, peer: Peer, message: dict[str, Any]) -> bool:
        """Convert a message of the library and put it into the outbox."""
        kind, name, term = message["type"], peer.id, self.term
        if kind == "append_entries":
            self._send_append(peer, message)
        elif kind == "next_node_idx":
            self._send_append_answer(name, message)
        elif kind == "request_vote":
            self._post(
                name,
                VoteRequest(
                    term=message["term"],
                    last_index=message["last_log_index"],
                    last_term=message["last_log_term"],
                    handover=self._campaign_is_handover,
                ),
            )
        elif kind == "response_vote":
            self._post(name, VoteResponse(term=message["term"]))
        elif kind == "timeout_now":
            # The target must have exactly this log (G13).
            self._post(name, TimeoutNow(term=term, last_index=self.last_index))
        # All other messages (forwarded commands, utility responses) are never sent (G10, G11).
        return True

    def _send_append(self, peer: Peer, message: dict[str, Any]) -> None:
        if peer.id in self._learners and self._is_being_demoted(peer.id):
            # With this entry it could not be elected, and would not vote for the nodes that lack it.
            self._let_out(peer)
            return
        if "serialized" in message:
            self._send_snapshot(peer, message["serialized"])
            return
        entries, pipeline = message["entries"], self._leading.pipelines[peer.id]
        if entries and pipeline.bytes_on_its_way >= self.settings.append_window_bytes:
            # The library has marked the entries as sent, and would continue with the following
            # ones.
            self._SyncObj__raftNextIndex[peer] = message["prevLogIdx"] + 1
            self._let_out(peer)
            pipeline.is_held = True
            entries = []
        is_notice = self._notified and not entries
        if is_notice and peer.id not in self._notified:
            return
        append = Append(
            term=message["term"],
            # A notification is not a heartbeat, and needs no response.
            beat=0 if is_notice else self._leading.reads.beat,
            commit_index=message["commit_index"],
            prev_index=message["prevLogIdx"],
            prev_term=message["prevLogTerm"],
            entries=tuple(map(_AS_IN_APPEND, entries)),
        )
        # Followers at the same position get the same bytes, so encode them only once.
        known = self._encoded
        if known is None or known[0] != append:
            self._encoded = known = (append, frames.encode(append))
        if entries:
            pipeline.add(entries[-1][1], len(known[1]))
        self._out.append((peer.id, True, known[1]))

    def _send_append_answer(self, peer: str, message: dict[str, Any]) -> None:
        success, reset, next_index = message["success"], message["reset"], message["next_node_idx"]
        if not success:
            # G4: committed entries always match, so one round trip repairs any conflict.
            reset, next_index = True, self._floor() + 1
        elif not self._answer_is_wanted:
            return
        elif self._answer_claim is not None:
            next_index = self._answer_claim
        self._answer(peer, next_index, reset=reset, success=success)

    # ---- appends: G4 and G6

    def _on_append(self, peer: Peer, append: Append) -> None:
        if not self._from_present_leader(peer, append):
            return
        check_append(append, self, self.known_committed())
        normal = normalise(append, self, self._floor())
        self._answer_beat, self._answer_claim = append.beat, normal.claim
        self._answer_is_wanted = append.beat > 0 or bool(append.entries)
        self._SyncObj__onMessageReceived(
            peer,
            {
                "type": "append_entries",
                "term": append.term,
                "commit_index": normal.commit_index,
                "prevLogIdx": normal.prev_index,
                "prevLogTerm": normal.prev_term,
                "entries": [(command, index, term) for index, term, command in normal.entries],
            },
        )
        self._answer_claim = None
        for index, term, command in normal.entries:
            if command[:1] == MEMBERS and self.term_at(index) == term:
                self._note_members(index, command)
                self._follow_members()

    def _on_append_answer(self, peer: Peer, answer: AppendResponse) -> None:
        # G6: ignore a response from another term, or for an entry after the end of this log.
        if not self.is_leader or answer.term != self.term:
            return
        if not 1 <= answer.next_index <= self.last_index + 1:
            return
        if peer not in self._SyncObj__raftMatchIndex:
            return
        if answer.success and answer.beat < self._leading.counts_from.get(peer.id, 0):
            return
        pipeline, next_index = self._leading.pipelines[peer.id], self._SyncObj__raftNextIndex[peer]
        self._SyncObj__onMessageReceived(
            peer,
            {
                "type": "next_node_idx",
                "next_node_idx": answer.next_index,
                "reset": answer.reset,
                "success": answer.success,
            },
        )
        transfer = self._leading.snapshots.get(peer.id)
        if transfer is not None and answer.success and answer.next_index > transfer.head.index:
            self.forget_transfer(peer)
        # The library goes back after every response, and would send the entries in transit again.
        goes_back = answer.reset and not answer.success and answer.beat > pipeline.rejected_beat
        match = self._SyncObj__raftMatchIndex[peer]
        next_index = answer.next_index if goes_back else next_index
        self._SyncObj__raftNextIndex[peer] = max(next_index, match + 1)
        if goes_back:
            pipeline.clear()
            pipeline.rejected_beat = self._leading.reads.beat
        elif pipeline.confirm(match):
            self._SyncObj__newAppendEntriesTime = 0
            self.tick_wanted = True
        self._note_response(peer, answer.beat)
        if (
            match > self._SyncObj__raftCommitIndex
            or self._leading.reads.waiting
            or self._leading.handover is not None
        ):
            self.tick_wanted = True

    def _SyncObj__sendAppendEntries(self) -> None:
        """Number the heartbeat (G12), and count the peers excluded by `_let_out` as connected
        again.
        """
        if not self._notified:
            self._leading.reads.beat += 1
            self._leading.notices.sent_to_all()
        self._appends_sent += 1
        super()._SyncObj__sendAppendEntries()
        for peer in self._left_out:
            self._SyncObj__connectedNodes.add(peer)
        self._left_out.clear()

    def _SyncObj__onBecomeLeader(self) -> None:
        super()._SyncObj__onBecomeLeader()
        self._sync_if_alone()

    def _sync_if_alone(self) -> None:
        """Sync an entry that was appended before the library counts copies: the only voter commits it
        in the same round (G2).
        """
        if not self._voters:
            self.journal.sync()

    def _SyncObj__deleteEntriesFrom(self, index: int) -> None:
        """A newer leader overwrites the end of this log, so a change of the members in that part fails."""
        waiting = self._SyncObj__commandsWaitingCommit
        for position in [i for i in waiting if i >= index]:
            for _, callback in waiting.pop(position):
                callback(None, FAIL_REASON.DISCARDED)
        super()._SyncObj__deleteEntriesFrom(index)
        if self._members.cut(index):
            self._follow_members()

    # ---- members: G14 ----

    def found(self, members: Members, state: FirstState | None = None) -> None:
        """Begin the log of a new cluster, durably. The others get it when they have elected this node.

        Args:
            state: the first state of a restored cluster.
        Raises:
            SnapshotRefused: the state does not fit on the disk; this node is still empty.
        """
        if self.members is not None or self.last_index > 1:
            raise EngineFault("only a node with an empty data folder can found a cluster")
        if state is None:
            command = MEMBERS + encode_members(members)
            self.journal.add(command, 2, 0)
            self.journal.sync()
            self._note_members(2, command)
            self._follow_members()
        else:
            # The journal must have the term before the snapshot exists.
            self._SyncObj__setCurrentTerm(max(self.term, state.head.term), None)
            self.journal.sync()
            head = msgspec.structs.replace(state.head, members=encode_members(members))
            self._install(self.snapshots.write(head, state.chunks), state.decoded)
        # No other node can be elected, so wait only for the connections.
        self._SyncObj__raftElectionDeadline = self._now() + self.settings.heartbeat
        self._listens_until = self._now()
        self.tick_wanted = True

    def change_members(self, members: Members, on_done: Callable[[str | None], None]) -> None:
        """Replace the members. They are in force immediately.

        Args:
            members: at most one voter is added, removed or exchanged for a learner.
            on_done: called with None when the change is committed, otherwise with an error code:
                not_leader, change_running, is_leader, one_at_a_time, other_identity, behind,
                no_majority; or unknown, if it may still be committed by another leader.
        """
        refusal = self._refuse_members(members)
        if refusal is not None:
            on_done(refusal)
            return

        def on_outcome(_: object, reason: int) -> None:
            on_done(None if reason == FAIL_REASON.SUCCESS else "unknown")

        command = MEMBERS + encode_members(members)
        self._append(command)
        self._SyncObj__commandsWaitingCommit[self.last_index].append((self.term, on_outcome))
        self._note_members(self.last_index, command)
        self._follow_members()
        self._sync_if_alone()
        self._SyncObj__sendAppendEntries()
        self.tick_wanted = True

    def _refuse_members(self, members: Members) -> str | None:
        before = self.members
        if not self.is_settled_leader or before is None:
            return "not_leader"
        if self._leading.handover is not None or self._members.latest_index > self.commit_index:
            return "change_running"
        refusal = refuse_change(before, members, self._name)
        if refusal is not None:
            return refusal
        others = [name for name in members.voters if name != self._name]
        for name in others:
            if name not in self._voters and not self._has_log(name):
                return "behind"
        fresh = self._now() - self.settings.check_quorum
        responding = 1 + sum(self._leading.responded_at.get(name, fresh) > fresh for name in others)
        return None if responding > len(members.voters) / 2 else "no_majority"

    def _is_being_demoted(self, learner: str) -> bool:
        """Return whether a learner is a voter of the committed members, with the same data folder."""
        before, after = self.committed_members, self.members
        if before is None or after is None:
            return False
        return (
            learner in before.voters
            and before.nodes[learner].identity == after.nodes[learner].identity
        )

    def _has_log(self, learner: str) -> bool:
        """Return whether a learner has nearly the whole log."""
        match = self._SyncObj__raftMatchIndex.get(self._learners.get(learner), 0)
        return bool(match and self.last_index - match <= self.settings.transfer_lag_max)

    # ---- commands: G9 and G10 ----

    def _checkCommandsToApply(self) -> None:
        """Append the next payload if this node is the leader and may append one more entry."""
        source = self.source
        if source is None or not self.can_take_entry:
            return
        payload = source.next_payload()
        if payload is None:
            return
        if len(payload) > self.settings.payload_bytes_max:
            raise EngineFault(
                f"a payload of {len(payload)} bytes was split; entries must never be split"
            )

        self._append(REGULAR + payload)
        self._leading.notices.appended(self._now())
        self._SyncObj__sendAppendEntries()
        if not self._voters:
            # In a cluster of one node, the flush of this round commits the entry.
            self.tick_wanted = True

    def _append(self, command: bytes) -> None:
        """Append an entry. The library's queue is not used, because it keeps commands after a pause."""
        self.journal.add(command, self.last_index + 1, self.term)

    def _SyncObj__applyLogEntries(self) -> bool:
        """Apply a limited number of entries, because heartbeats must continue, also after a
        restart.
        """
        commit_index = self._SyncObj__raftCommitIndex
        if self._ahead is not None and commit_index > self.applied_index and self.is_leader:
            # The next entry may be appended as soon as the previous one is committed. Followers
            # wait for it, so this comes before applying.
            last_index = self.last_index
            self._checkCommandsToApply()
            if self.last_index > last_index:
                self._ahead()
        if commit_index > self._SyncObj__raftLastApplied + 1:
            self._apply_some(commit_index)
        else:
            self._behind_at = math.inf
            super()._SyncObj__applyLogEntries()
        return False  # Nothing has to be sent.

    def _apply_some(self, commit_index: int) -> None:
        """Apply entries until one of the limits of a round is reached.

        The size of an entry does not show its work: hundreds of sessions may expire in an empty one.
        A backlog gets as much time as the rest of the process has had. Otherwise, a node with many clients would
        fall behind the others, and its renewals with it.
        """
        settings, size, now = self.settings, 0, self._now()
        until = now + max(
            settings.apply_s_max, min(now - self._behind_at, settings.apply_backlog_s_max)
        )
        position = self.applied_index + 1 - self.first_index
        count = min(commit_index - self.applied_index, settings.apply_entries_max)
        try:
            for command, index, _ in self.journal[position : position + count]:
                # The library applies everything that is committed.
                self._SyncObj__raftCommitIndex = index
                super()._SyncObj__applyLogEntries()
                size += len(command)
                if size >= settings.apply_bytes_max or self._now() >= until:
                    break
        finally:
            self._SyncObj__raftCommitIndex = commit_index
        self._behind_at = self._now() if self.applied_index < commit_index else math.inf

    def _SyncObj__doApplyCommand(self, command: bytes) -> None:
        """Pass the payload to the application instead of unpickling it."""
        index = self._SyncObj__raftLastApplied + 1
        kind = command[:1]
        if kind == REGULAR:
            self.application.apply(index, command[1:])
        elif kind == NO_OP:
            self.application.skip(index)
        elif kind == MEMBERS:
            self.application.apply_members(index, decode_members(command[1:]))
        else:
            raise EngineFault(f"entry {index} has the unknown kind {kind!r}")


_AS_IN_APPEND = itemgetter(1, 2, 0)
"""Converts an entry of the journal to (index, term, command)."""

_HANDLERS: dict[type[RaftMessage], Callable[[Engine, Peer, Any], None]] = {
    Append: Engine._on_append,
    AppendResponse: Engine._on_append_answer,
    Snapshot: Engine._on_snapshot,
    SnapshotResponse: Engine._on_snapshot_answer,
    VoteRequest: Engine._on_vote_request,
    VoteResponse: Engine._on_vote_answer,
    PreVoteRequest: Engine._on_prevote_request,
    PreVoteResponse: Engine._on_prevote_answer,
    TimeoutNow: Engine._on_timeout_now,
    TermNotice: Engine._on_term_notice,
}
