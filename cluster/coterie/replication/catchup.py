"""Create snapshots, send them in chunks, receive them, and replace the log by them.

This implements guard G5: the library's serializer and transfer are never used.

A snapshot is written when the node requests one, or when the entries after the latest one fill the log. Some earlier entries
stay until the log is full, so frequent snapshots do not force a slow follower to load one.

Writing a snapshot needs a second copy of the state. A node has memory for only one, so it takes turns with the copies
of the application.

A follower replaces only a small state while it runs. For a large one, it stores the snapshot and restarts: Python would
keep most of the memory of the old state.
"""

from __future__ import annotations

import logging
from typing import Any

from pysyncobj.config import SERIALIZER_STATE

from coterie.api.schema.levels import LevelNotSupported
from coterie.replication.base import EngineBase, restart_journal
from coterie.replication.guard import SnapshotTransfer, check_committed
from coterie.replication.library import Peer
from coterie.storage.snapshots import (
    Dumper,
    DumpFailed,
    SnapshotCorrupt,
    SnapshotReceiver,
    SnapshotRefused,
    SnapshotStore,
)
from coterie.wire.frames import Snapshot, SnapshotHead, SnapshotResponse
from coterie.wire.members import encode_members

logger = logging.getLogger(__name__)

DUMP_TIMEOUT_S = 600.0
"""Time for writing a snapshot. It doubles after each timeout, so a slow machine still gets one."""

_LOG_SHARE_MAX = 2
"""While it waits, the log may grow to this multiple: of both limits for a backup, and of its memory for a follower."""

_TRANSFER_LOG_FACTOR = 4
"""For a follower, the log may also grow to this multiple of the snapshot. Writes at full speed add about twice its size
while it is written, sent and loaded."""

_SILENCE_S_MAX = 5.0
"""The log does not wait for a follower that has not responded for this time, unless it loads a snapshot."""

_STATE_BYTES_PER_FILE_BYTE = 16
"""A rough estimate, because the head of a snapshot does not state the counted memory."""


class RestartNeeded(Exception):
    """A received snapshot is stored, and the process must start again to load it. To the log, this is a crash."""

    def __init__(self, snapshot: SnapshotHead) -> None:
        super().__init__(f"a restart must load the snapshot of entry {snapshot.index}")
        self.snapshot = snapshot


class CatchUp(EngineBase):
    """A member that creates snapshots, and sends them to followers that need entries no longer in
    the log.
    """

    def __init__(self, *, snapshots: SnapshotStore, dumper: Dumper, **parts: Any) -> None:
        """Args: see `Engine`."""
        self.snapshots_installed = 0
        self.may_compact = True
        # Set by the node if a restart would repeat too much work, or a smaller snapshot would free needed space.
        self.is_snapshot_due = False
        # The memory of the entries that are kept although the latest snapshot contains them.
        self._compactable_bytes = 0
        # Why the last attempt to write a snapshot failed; None since there is a newer snapshot.
        self.snapshot_error: str | None = None
        self._receiving: tuple[int, SnapshotHead, SnapshotReceiver] | None = None
        self._not_taken: tuple[SnapshotHead, type[Exception]] | None = None
        self._why_not_taken = ""
        self._receiving_since = 0.0
        self._left_out: list[Peer] = []
        self._dump_not_before = float("-inf")
        own, began = snapshots.latest, self._now()
        super().__init__(snapshots=snapshots, **parts)
        if snapshots.latest is not None and snapshots.latest != own:
            self.snapshots_installed += 1
            self.log_snapshot("snapshot installed", snapshots.latest, began)
        self._serializer = _Serializer(self, dumper)
        # Without this the library pickles snapshots.
        self._SyncObj__serializer = self._serializer

    @property
    def install_error(self) -> str | None:
        """Why this node could not install the last snapshot of a leader; None unless it still waits for one."""
        if self._not_taken is None or self._receiving is not None or self.is_leader:
            return None
        return self._why_not_taken if self._not_taken[0].index > self.applied_index else None

    def has_copy(self) -> bool:
        """Return whether a snapshot is being written."""
        return self._serializer.busy

    def needs_copy(self) -> bool:
        """Return whether a snapshot must be written now, and cannot wait for a backup."""
        entries_max = _LOG_SHARE_MAX * self.settings.snapshot_entries
        is_overdue = self._entries_since_snapshot() >= entries_max or not self._log_may_grow()
        return is_overdue and self._may_dump() and self.snapshot_error is None

    def _consider_compaction(self) -> None:
        if self._receiving is not None and self._receiving[1].index <= self.applied_index:
            self._drop_receiving()  # Another leader has sent the entries instead.
        is_due = self.is_snapshot_due or self.snapshot_error is not None
        if self._log_share() >= 1:
            self._compact()
            settings = self.settings
            is_due |= self._entries_since_snapshot() >= settings.snapshot_entries
            is_due |= self.journal.memory_bytes - self._compactable_bytes >= settings.snapshot_bytes
        if is_due and self._may_dump() and not (self.has_copy() or self.application.has_copy):
            self.forceLogCompaction()

    def _may_dump(self) -> bool:
        has_news = self._entries_since_snapshot() >= 2
        return has_news and self.may_compact and self._now() >= self._dump_not_before

    def _log_share(self) -> float:
        """Return how full the log is: 1 at one of its limits."""
        return max(
            (self.applied_index - self.first_index) / self.settings.snapshot_entries,
            self.journal.memory_bytes / self.settings.snapshot_bytes,
        )

    def _log_may_grow(self) -> bool:
        return self.journal.memory_bytes < _LOG_SHARE_MAX * self.settings.snapshot_bytes

    def _may_wait_for_follower(self) -> bool:
        """Return whether the log has room for the writes during a transfer, which takes longer for a larger snapshot."""
        latest = self.snapshots.latest
        wanted = 0 if latest is None else _TRANSFER_LOG_FACTOR * latest.size
        return self._log_may_grow() or self.journal.memory_bytes < min(
            wanted, self.settings.transfer_log_bytes
        )

    def _entries_since_snapshot(self) -> int:
        return self.applied_index - self._compacts_to()

    def _compacts_to(self) -> int:
        """Return the first entry that remains after a compaction."""
        latest = self.snapshots.latest
        return max(self.first_index, 0 if latest is None else latest.index - 1)

    def _compact(self) -> None:
        """Remove entries that the latest snapshot contains: all if the log is full, otherwise the oldest."""
        end = self._compacts_to()
        first = end if self._log_share() >= 1 else end - self.settings.kept_entries
        # A follower that loses its entries may load snapshots until the writes end, so only memory ends the wait.
        if self.may_compact and not (
            self._may_wait_for_follower() and self._has_follower_before(first)
        ):
            before = self.journal.memory_bytes
            self.journal.deleteEntriesTo(first - self.first_index)
            self._compactable_bytes -= before - self.journal.memory_bytes

    def _has_follower_before(self, index: int) -> bool:
        """Return whether a follower that catches up still lacks an entry, and would need another snapshot."""
        since, matched = self._now() - _SILENCE_S_MAX, self._SyncObj__raftMatchIndex
        # A follower whose disk is too full may refuse for days. It gets the newest snapshot, so it needs no older entry.
        refusing = {name for name, one in self._leading.snapshots.items() if one.is_refused}
        # A follower that restarts to load its snapshot is disconnected, and then needs the entries after it.
        return any(
            matched.get(self._peer(name), sent) < sent and self.first_index <= sent < index
            for name, sent in self._leading.sent_snapshots.items()
            if name not in refusing
        ) or any(
            self._leading.responded_at.get(peer.id, since) > since
            and matched.get(peer, index) < index
            for peer in self._SyncObj__connectedNodes
            if peer.id not in refusing
        )

    def dump_succeeded(self) -> None:
        """Handle a snapshot that has become the latest one."""
        self.snapshot_error = None
        position = self._compacts_to() - self.first_index
        self._compactable_bytes = self.journal.memory_bytes_before(position)
        self._compact()

    def dump_failed(self, error: DumpFailed) -> None:
        """Handle a failed snapshot; the next attempt follows after ten seconds."""
        logger.error("no snapshot was written, so the log cannot be compacted and grows: %s", error)
        self.snapshot_error = str(error)
        self._dump_not_before = self._now() + 10.0

    def next_snapshot_chunk(self, peer: Peer) -> tuple[SnapshotHead, int, bool, bytes] | None:
        """Return the next chunk for `peer` in the library's format; None to wait."""
        transfer, latest = self._leading.snapshots.get(peer.id), self.snapshots.latest
        # The follower may have refused the snapshot because its disk is full. A newer one can be smaller.
        if transfer and transfer.is_refused and transfer.head != latest:
            self.forget_transfer(peer)
            transfer = None
        if transfer is None:
            if latest is None:
                return None
            # Keep the file, even if a newer snapshot replaces it during the transfer.
            self.snapshots.hold(latest)
            transfer = SnapshotTransfer(latest)
            self._leading.snapshots[peer.id] = transfer
        settings = self.settings
        offset = transfer.next_offset(settings.snapshot_window_bytes)
        if offset is None:
            return None
        data = self.snapshots.read(transfer.head, offset, settings.snapshot_chunk_bytes)
        transfer.sent, transfer.sent_beat = offset + len(data), self._leading.reads.beat
        if transfer.sent == transfer.head.size:
            self._leading.sent_snapshots[peer.id] = transfer.head.index
        # Never marked as the last chunk: the transfer ends when the follower accepts an append.
        return transfer.head, offset, False, data

    def forget_transfer(self, peer: Peer) -> None:
        """End the transfer: the peer has the whole snapshot, or its connection is closed."""
        transfer = self._leading.snapshots.pop(peer.id, None)
        if transfer is not None:
            self.snapshots.release(transfer.head)

    def _follow_members(self) -> None:
        super()._follow_members()
        # The library ends only the transfers to members. That to a removed node would keep its file on the disk.
        for name in self._leading.snapshots.keys() - self._followed.keys():
            self.forget_transfer(self._peer(name))

    def _send_snapshot(
        self, peer: Peer, chunk: tuple[SnapshotHead, int, bool, bytes] | None
    ) -> None:
        if chunk is None:
            self._let_out(peer)
            head, offset, data = None, 0, b""
        else:
            head, offset, _, data = chunk
        self._post(
            peer.id,
            Snapshot(
                term=self.term, beat=self._leading.reads.beat, head=head, offset=offset, data=data
            ),
        )

    def _let_out(self, peer: Peer) -> None:
        """Prevent the library from sending more to `peer` for now. Its loop ends only if the peer
        is not connected, so the peer counts as disconnected until the loop has ended.
        """
        self._SyncObj__connectedNodes.discard(peer)
        self._left_out.append(peer)

    def _on_snapshot_answer(self, peer: Peer, answer: SnapshotResponse) -> None:
        if not self.is_leader or answer.term != self.term:
            return
        # The answer shows that the follower is alive. Otherwise, the leader would step down during
        # a long transfer.
        self._SyncObj__lastResponseTime[peer] = self._now()
        self._note_response(peer, answer.beat)
        transfer = self._leading.snapshots.get(peer.id)
        if transfer is None:
            return
        if transfer.head.index == answer.index and transfer.acknowledge(answer.offset):
            self._SyncObj__newAppendEntriesTime = 0
        transfer.echo(answer.beat)

    def _on_snapshot(self, peer: Peer, message: Snapshot) -> None:
        if not self._from_present_leader(peer, message):
            return
        self._answer_beat, self._answer_is_wanted = message.beat, True
        # This only updates the election deadline, the leader and the term.
        self._SyncObj__onMessageReceived(
            peer,
            {
                "type": "append_entries",
                "term": message.term,
                "commit_index": 0,
                "serialized": None,
            },
        )
        head = message.head
        if head is not None and head.index <= self.known_committed():
            check_committed(head.index, self.term_at(head.index), head.term)
        if head is None:
            self._acknowledge_snapshot(peer, 0, 0)
        elif head.index <= self._floor():
            self._drop_receiving()
            self._answer(peer.id, self._floor() + 1, reset=True, success=True)
        elif self.term_at(head.index) == head.term:
            # The log already contains the last entry of the snapshot, and therefore all earlier
            # ones. Keep the acknowledged entries after it.
            self._drop_receiving()
            self._SyncObj__raftCommitIndex = head.index
            self.journal.setRaftCommitIndex(head.index)
            self._answer(peer.id, head.index + 1, reset=True, success=True)
        else:
            self._collect(peer, head, message)

    def _collect(self, peer: Peer, head: SnapshotHead, message: Snapshot) -> None:
        """Store a chunk; after the last one, verify, decode and install the snapshot.

        Raises:
            RestartNeeded: the next start installs it. Nothing was replaced or promised.
        """
        newest = self.application.newest_level
        if head.level > newest:
            # Nothing was replaced, so this node can start again after its upgrade.
            raise LevelNotSupported(
                head.level, since=f"the snapshot of log entry {head.index}", newest=newest
            )
        known = self._receiving
        if known is not None and known[0] == message.term and head.index < known[1].index:
            return  # A late chunk of an older transfer. A new leader may start at a lower offset.
        try:
            if known is None or known[1] != head:
                self._drop_receiving()
                known = message.term, head, self.snapshots.begin(head)
                self._receiving_since = self._now()
            self._receiving = message.term, head, known[2]
            receiving = known[2]
            wanted = receiving.append(message.offset, message.data)
            if wanted < head.size:
                self._acknowledge_snapshot(peer, head.index, wanted)
                return
            # This node's own snapshot would be older than the received one.
            self._serializer.cancel()
            if self.journal.hard_state_changed:
                # The journal must store its term before a start can find the file. Otherwise, a
                # power loss in between would leave a snapshot that the journal cannot continue
                # from.
                self.journal.sync()
            receiving.finish()
            larger = max(self.application.state_bytes, _STATE_BYTES_PER_FILE_BYTE * head.size)
            if larger > self.settings.swap_bytes_max:
                raise RestartNeeded(head)
            state = self.snapshots.install_received(self.application.decode)
        except (SnapshotCorrupt, SnapshotRefused) as error:
            # The old snapshot is still installed. Request this one again from the start.
            self._drop_receiving()
            self._why_not_taken = str(error)
            if self._not_taken != (head, type(error)):
                # Log this once; the snapshot is requested again until it is complete and there is
                # enough space.
                self._not_taken = head, type(error)
                logger.warning("cannot install a snapshot from %s: %s", peer.id, error)
            self._acknowledge_snapshot(peer, head.index, 0)
            return
        self._receiving = None
        self._install(head, state)
        self.log_snapshot("snapshot installed", head, self._receiving_since)
        self._answer(peer.id, head.index + 1, reset=True, success=True)

    def head_at(self, index: int, term: int) -> SnapshotHead:
        """Return the head of a snapshot of the present state."""
        members = self._members.at(index)
        return SnapshotHead(
            index,
            term,
            level=self.application.level,
            members=b"" if members is None else encode_members(members),
        )

    def _install(self, received: SnapshotHead, state: Any) -> None:
        self.application.load(received.index, state)
        # Also the entries after the snapshot: this log is replaced, but other logs may contain
        # them.
        self._fail_waiting()
        restart_journal(self.journal, received)
        self._compactable_bytes, self.is_snapshot_due = 0, False
        self._SyncObj__raftLastApplied = received.index
        self._SyncObj__raftCommitIndex = max(self.commit_index, received.index)
        self.journal.setRaftCommitIndex(self.commit_index)
        self._members.restart(received)
        self._follow_members()
        self.snapshots_installed += 1
        self.snapshot_error = None

    def log_snapshot(self, event: str, snapshot: SnapshotHead, since: float) -> None:
        """Log that a snapshot was written or installed; `since` is when this began."""
        fields = {"index": snapshot.index, "term": snapshot.term, "bytes": snapshot.size}
        logger.info(event, extra={**fields, "ms": int((self._now() - since) * 1000)})

    def _drop_receiving(self) -> None:
        if self._receiving is not None:
            self._receiving[2].abort()
            self._receiving = None

    def _acknowledge_snapshot(self, peer: Peer, index: int, offset: int) -> None:
        self._post(
            peer.id,
            SnapshotResponse(term=self.term, beat=self._answer_beat, index=index, offset=offset),
        )


class _Serializer:
    """Replaces the library's serializer, which uses pickle and its own files (G5)."""

    def __init__(self, engine: CatchUp, dumper: Dumper) -> None:
        self._engine = engine
        self._dumper = dumper
        self._began = 0.0
        self._timeout_s = DUMP_TIMEOUT_S

    def checkSerializing(self) -> tuple[int, int | None]:
        if not self._dumper.busy:
            return SERIALIZER_STATE.NOT_SERIALIZING, None
        try:
            done = self._poll()
        except DumpFailed as error:
            # The log is kept, so nothing is lost; try again later.
            self._engine.dump_failed(error)
            return SERIALIZER_STATE.FAILED, None
        if done is None:
            return SERIALIZER_STATE.SERIALIZING, None
        self._engine.dump_succeeded()
        self._engine.log_snapshot("snapshot written", done, self._began)
        return SERIALIZER_STATE.SUCCESS, 0  # The library removes no entries.

    def _poll(self) -> SnapshotHead | None:
        done, timeout_s = self._dumper.poll(), self._timeout_s
        if done is None and self._engine._now() - self._began > timeout_s:
            self._dumper.cancel()
            self._timeout_s *= 2
            raise DumpFailed(f"not finished after {timeout_s:g} s")
        return done

    def serialize(self, data: tuple[Any, ...], previous_index: int) -> None:
        _, index, term = data[1]
        self._began = self._engine._now()
        self._engine.is_snapshot_due = False
        self._engine.application.on_dump()
        self._dumper.start(self._engine.head_at(index, term), self._engine.application.dump)

    def cancel(self) -> None:
        self._dumper.cancel()

    @property
    def busy(self) -> bool:
        return self._dumper.busy

    def getTransmissionData(self, peer: Peer) -> tuple[SnapshotHead, int, bool, bytes] | None:
        return self._engine.next_snapshot_chunk(peer)

    def cancelTransmisstion(self, peer: Peer) -> None:  # the library's spelling
        self._engine.forget_transfer(peer)
