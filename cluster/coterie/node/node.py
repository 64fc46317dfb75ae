"""The node: send commands to the leader, apply committed entries, and respond.

A plain object that gets the time as an argument. `round` does all the work. Only the disk can block
it. Requests go through gateway, node, leader, batch and log. The node that received a request
responds to it in `apply`.
"""

from __future__ import annotations

import logging
import math
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import chain

from coterie import errors
from coterie.api.schema import levels
from coterie.api.schema.base import Abandon, Command, Outcome, Queued, Void, Withdrawn
from coterie.api.schema.levels import LevelNotSupported, RaiseLevel
from coterie.machine.kernel.entry import Origin, RequestId
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.node import digests, schedules
from coterie.node.batcher import Batcher
from coterie.node.capacity import Capacity, Report
from coterie.node.clock import ClusterClock, WallClock
from coterie.node.digests import Digests
from coterie.node.disks import SyncTimes
from coterie.node.founding import Founding
from coterie.node.garbage import dismantle
from coterie.node.membership import MembersAdmin
from coterie.node.peers import ClusterStatus, NodeStatus, Peers
from coterie.node.pending import OnReply, Pending, PendingRequest, RequestAnswered, RequestFailed
from coterie.node.reads import Reads
from coterie.node.recovery import RestoreOptions
from coterie.node.settings import Counters, NodeSettings
from coterie.node.upgrade import level_of_all
from coterie.peers.admission import Admission, PeerHello, Reason
from coterie.peers.dialling import Addresses, addresses_to_dial
from coterie.replication import positions
from coterie.replication.application import ProposalResult
from coterie.replication.engine import Engine
from coterie.storage.background import Background, inline
from coterie.storage.backups import BackupInfo, BackupStream
from coterie.storage.disk import Disk
from coterie.storage.journal import Journal
from coterie.storage.snapshots import Dumper, DumpFailed, SnapshotStore
from coterie.wire import batch, commands, frames, snapshot
from coterie.wire.cbor import WireError
from coterie.wire.commands import NewerThanLevel
from coterie.wire.frames import (
    Forward,
    ForwardedRequest,
    ForwardRefused,
    FoundingRequest,
    FoundingResponse,
    MembersRequest,
    MembersResponse,
    PeerMessage,
    RaftMessage,
    ReadRequest,
    ReadResponse,
    Status,
    Storage,
    TransferRequest,
    TransferResponse,
)
from coterie.wire.members import Members

logger = logging.getLogger(__name__)

_FORWARD_BYTES_MAX = 1 << 20
_SLOTS_PER_ROUND = 50
_INTERNAL_MAX = 1_000
_SLOTS_S_MAX = 0.02
_SLOTS_AGAIN_S = 10.0
_STORE_EVERY_S = 60.0
"""How often a node stores what its peers have acknowledged, for the case that all lose power at once."""

# Memory of a node without state and log, under load.
_PROCESS_BYTES = 64 << 20


_DIVERGED = (
    "the state of this node differs from that of most nodes: restart it; if it differs again, replace "
    "the node"
)


def _ignore(reply: RequestAnswered | RequestFailed) -> None:
    """Ignore the reply to an internal command."""


class Node:
    """One member of the cluster.

    Args:
        disk: the data folder; the node recovers its journal and snapshots from it.
        clock: monotonic seconds. wall_ms: milliseconds since 1970.
        send: sends one frame to a peer, and may drop it. push: sends buffered frames immediately,
            because a disk sync follows.
        dumper: creates the writer for this node's snapshots.
        background: runs the decoding of received snapshots.
        wake: called if a round should follow soon.
        follow: called with the addresses to dial, whenever the connections must be checked again.
        memory: returns the used share of the memory limit, given the maximum that it can need.
        storage: returns the use of the disk.
    Raises:
        JournalCorrupt, SnapshotCorrupt, EngineFault: the data folder is damaged; the message
            explains what to do. No message was sent to peers.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        admission: Admission,
        disk: Disk,
        clock: Callable[[], float],
        wall_ms: Callable[[], int],
        rng: random.Random,
        send: Callable[[str, bytes], object],
        dumper: Callable[[SnapshotStore], Dumper],
        background: Background = inline,
        push: Callable[[], None] = lambda: None,
        wake: Callable[[], None] = lambda: None,
        follow: Callable[[Addresses], None] = lambda addresses: None,
        memory: Callable[[int], float] = lambda size: 0.0,
        storage: Callable[[Engine], Storage | None] = lambda engine: None,
    ) -> None:
        self.settings = settings
        self.identity = identity = admission.identity
        self.counters = Counters()
        self.machine = Machine(settings.newest_level)
        self._codec = commands.at(self.machine.level)
        # Steps that free the states which snapshots have replaced.
        self._dismantling: Iterator[bool] | None = None
        self.draining = False
        self._origin = Origin(identity.node, identity.boot)
        self._clock = clock
        self._wall_ms = wall_ms
        self.wall_clock = WallClock(wall_ms, clock, len(settings.peers))
        self._rng = rng
        self._send_frame = send
        self._push = push
        self._wake = wake
        self._follow = follow
        self._measure_memory = memory
        self._measure_storage = storage
        self._storage: Storage | None = None
        self._memory = 0.0
        # The log grows until the next snapshot, and only whole segments are removed.
        self._capacity = Capacity(settings.engine.snapshot_bytes + settings.segment_bytes)
        self._admission = admission
        admission.levels = levels.LEAST, settings.newest_level
        self._cluster_clock = ClusterClock()
        self._pending = Pending(limit=settings.pending_max)
        self._batcher = Batcher(
            requests_max=settings.queue_requests_max, bytes_max=settings.queue_bytes_max
        )
        self._inbox: list[tuple[PeerHello, bytes]] = []
        self._inbox_bytes = 0
        self._fresh: list[int] = []
        self._is_checking_loss = False
        # Parked requests of disconnected clients whose outcome is not certain yet.
        self._abandoned: dict[int, PendingRequest] = {}
        # Outcomes of closes whose sessions are still ending.
        self._closing: dict[int, Outcome] = {}
        self._reads = Reads()
        self._sync_times = SyncTimes(settings.slow_disk_after)
        self._peers = Peers(settings.peers, fresh_for=2 * settings.status_every)
        # Each start uses different numbers, because the reply to an old question contains an
        # outdated index.
        self._next_question = (identity.boot << 32) + 1
        self._transfers: dict[int, tuple[OnReply, float]] = {}
        self._handed_over: list[tuple[OnReply, float]] = []
        self._listeners: dict[Callable[[], None], None] = {}
        self._backup: BackupStream | None = None
        self._backup_at_ms: int | None = None
        # Set by the application, which reads the files.
        self.expired_certificates: tuple[str, ...] = ()
        self._digests = Digests()
        self._diverged = False
        self._upgradable_since = math.inf
        self._told_index = 0
        # On the leader: slots that tasks requested up to this revision are computed, and stored or
        # in progress.
        self._slots_asked = 0
        self._slots_again_at = 0.0
        now = clock()
        self._round_at = now
        self._sweep_at = now
        self._tick_at = now
        self._status_at = now
        self._store_at = now + _STORE_EVERY_S
        self._sealed_at = now
        self._leader_lost_at = now
        # The time of the leader's last status, and its commit index then.
        self._reported = (-math.inf, 0)
        self._current_at = -math.inf
        self._leader_since = now
        # For traces: when the last entry was applied, and (last index, start, end) of the latest syncs.
        self._committed_at = now
        self._syncs: deque[tuple[int, float, float]] = deque(maxlen=16)
        journal = Journal.open(
            disk,
            segment_bytes=settings.segment_bytes,
            newest=identity.segment,
            on_used=identity.learn_segment,
        )
        snapshots = SnapshotStore(disk)
        self.engine = Engine(
            node=settings.node,
            identity=identity.unique,
            journal=journal,
            snapshots=snapshots,
            dumper=dumper(snapshots),
            background=background,
            application=self,
            rng=rng,
            settings=settings.engine,
        )
        identity.begin(positions.position_at(self.engine, self.engine.last_index))
        admission.committed = positions.last_committed(self.engine)
        self._leadership = self.engine.leadership
        self._members_admin = MembersAdmin(
            self.engine,
            node=settings.node,
            admission=admission,
            starts=lambda: {n: o.boot for n, o in self.machine.requests.origins.items()},
            send=self._send,
            is_connected=self._peers.is_connected,
            is_promotable=lambda name: name in self._capacity.promotable,
            replace_lost=settings.replace_lost,
            first_id=self._next_question,
        )
        self._founding = Founding(
            settings,
            engine=self.engine,
            admission=admission,
            send=self._send,
            background=background,
            wall_ms=wall_ms,
            on_founded=self._on_founded,
            first_id=self._next_question,
            now=now,
        )
        admission.on_change = self._follow_peers
        self._follow_peers()
        if self.engine.members is None:
            logger.info(self._founding.advice(now))

    # ---- requests from the gateway

    def submit(
        self,
        command: Command,
        on_reply: OnReply,
        *,
        timeout_ms: int = 10_000,
        key: str | None = None,
        fingerprint: bytes | None = None,
        patient: bool = False,
    ) -> int:
        """Submit a command; `on_reply` is called later, exactly once.

        Args:
            timeout_ms: time limit until the command is applied; a wait that the command requests is
                added.
            key, fingerprint: the client's Idempotency-Key and the digest of the request.
            patient: wait for a leader until the timeout; otherwise at most `no_leader_after`.
        Returns:
            a handle for `abandon`.
        Raises:
            Overloaded, ShuttingDown, Refused: the command was not accepted and certainly does not
                happen.
        """
        if self.draining:
            raise errors.ShuttingDown("this node is shutting down; use another node")
        if self._diverged:
            raise errors.NotReady(_DIVERGED)
        if not self._is_member:
            raise errors.NotReady(self._why_not_a_member(self._clock()))
        self._capacity.check(command)
        pending = self._pending
        if pending.is_full:
            raise errors.Overloaded(
                f"this node has {len(pending)} requests in progress; try again in a second"
            )
        try:
            body = self._codec.encode(command)
        except NewerThanLevel as error:
            raise errors.Refused(
                f"{error}: finish its upgrade first, with `coterie upgrade finish`",
                code="upgrade_not_finished",
                status=409,
                reason={},
            ) from None
        if len(body) > commands.COMMAND_BYTES_MAX:
            # Checked before the log, because the size of an entry is limited, and a leader stops if
            # an entry is too large.
            raise errors.Refused(
                f"the request takes {len(body)} bytes in the log, but the limit is "
                f"{commands.COMMAND_BYTES_MAX}; divide it",
                code="too_large",
                status=413,
                reason={},
            )
        seq = pending.next_seq()
        now = self._clock()
        pending.add(
            PendingRequest(
                ForwardedRequest(
                    seq,
                    body,
                    key,
                    fingerprint,
                    0 if key is None else self.machine.index,
                    work=command.work,
                ),
                on_reply,
                taken_at=now,
                deadline=now + timeout_ms / 1000,
                parks_for=getattr(command, "wait_ms", 0) / 1000,
                is_patient=patient,
            )
        )
        if not self._fresh and (self.engine.can_take_entry or not self.engine.is_leader):
            self._wake()
        # Otherwise it is sent with the earlier ones, or in the round that completes the entry in progress.
        self._fresh.append(seq)
        self.counters.commands_taken += 1
        return seq

    def issue(self, command: Command, on_reply: OnReply = _ignore) -> None:
        """Submit an internal command, such as one that undoes a grant that no client received.

        It is never refused and has no deadline. It is repeated until it is applied, unless the
        process ends.
        """
        seq, now = self._pending.next_seq(), self._clock()
        request = ForwardedRequest(seq, self._codec.encode(command), internal=True)
        self._pending.add(PendingRequest(request, on_reply, now, math.inf, 0.0, is_abandoned=True))
        self._fresh.append(seq)
        self._wake()

    def abandon(self, handle: int, *, is_cancelled: bool = False) -> None:
        """Abandon a request because its client has disconnected. If it is parked, it leaves its
        queue.
        """
        waiting = self._pending.get(handle)
        if waiting is None:
            return
        waiting.is_abandoned, waiting.is_cancelled = True, is_cancelled
        waiting.on_reply = _ignore
        if not waiting.sent:
            self._pending.settle(handle)
        elif waiting.is_parked:
            self._pending.settle(handle)
            self._abandon(handle, waiting)

    def read(self, on_ready: OnReply, *, timeout_ms: int = 10_000) -> None:
        """Call `on_ready` when the local state reflects all writes acknowledged before this call."""
        self.counters.reads += 1
        self._reads.add(on_ready, self._clock() + timeout_ms / 1000)
        self._wake()

    def transfer(self, to: str | None, on_reply: OnReply) -> None:
        """Transfer leadership to `to`, or to the best follower; reply when the new leader is known."""
        names = [] if self.engine.members is None else self.engine.members.voters
        if to is not None and to not in names:
            detail = f'unknown node "{to}"; use one of {", ".join(sorted(names))}'
            reason: dict[str, object] = {"nodes": sorted(names)}
            on_reply(
                RequestFailed(
                    errors.Refused(detail, code="node_not_found", status=404, reason=reason)
                )
            )
            return
        if to is not None and to == self.engine.leader:
            on_reply(RequestAnswered(None, self.engine.applied_index))
            return
        if self.engine.is_leader:
            self._transfer_here(to, on_reply)
        elif self.engine.leader is None:
            on_reply(
                RequestFailed(errors.NoLeader("no leader, so leadership cannot be transferred"))
            )
        else:
            question = self._ask()
            self._transfers[question] = (on_reply, self._clock() + 3.0)
            self._send(self.engine.leader, TransferRequest(question, to))
        self._wake()

    def finish_upgrade(self, on_reply: OnReply) -> None:
        """Raise the feature level of the cluster to the newest one, which all nodes must read.

        Raises:
            Refused: a node does not read it, or has not reported recently.
        """
        level = level_of_all(self.status().nodes)
        # Soon, because a node may go back to the earlier version.
        self.submit(RaiseLevel(level, self.settings.version), on_reply, timeout_ms=3_000)

    def backup(self) -> BackupStream:
        """Start a backup of the local state, after a `read`; see `NodeApi`.

        The process copies the memory that changes meanwhile, so there is one at a time.
        """
        if self._backup is not None and self._backup.is_running:
            raise errors.Overloaded(
                "another backup of this node is in progress; use another node, or wait"
            )
        index = self.machine.index
        info = BackupInfo(
            cluster=self.identity.cluster,
            node=self.settings.node,
            index=index,
            term=self.engine.term_at(index) or self.engine.term,
            last_token=self.machine.tokens.last,
            level=self.machine.level,
            wall_ms=self._wall_ms(),
            version=self.settings.version,
        )

        def on_sent() -> None:
            self._backup_at_ms = info.wall_ms

        try:
            self._backup = BackupStream(info, self.dump, on_sent)
        except DumpFailed as error:
            raise errors.Overloaded(f"{error}; try again later") from error
        return self._backup

    def init(self, restore: RestoreOptions | None, on_reply: OnReply) -> None:
        """Found a cluster of this node and its peers; see `NodeApi`."""
        self._sweep_at = self._clock()
        self._founding.init(restore, on_reply, self._sweep_at)
        self._wake()

    def receive_backup(self, name: str, offset: int, data: bytes) -> None:
        """Store a piece of a backup for `init`; see `NodeApi`."""
        self._founding.receive_backup(name, offset, data, self._clock())

    def change_members(
        self, request: MembersRequest, on_reply: OnReply, *, timeout_ms: int = 10_000
    ) -> None:
        """Add, remove, promote, demote, replace or move a node; reply when the change is committed."""

        def on_changed(reply: RequestAnswered | RequestFailed) -> None:
            if isinstance(reply, RequestFailed):
                on_reply(reply)
            else:
                # The caller expects that this node knows the change, unless it was removed.
                self.read(lambda _: on_reply(reply), timeout_ms=1_000)

        now = self._clock()
        no_leader_at = now if self.engine.members is None else now + self.settings.no_leader_after
        self._members_admin.request(request, on_changed, now + timeout_ms / 1000, no_leader_at)
        self._sweep_at = now
        self._wake()

    def drain(self) -> None:
        """Accept no new commands. Requests in progress continue, but parked ones leave their
        queues.

        If a lock were granted after this node has stopped, its client would not know that it holds
        the lock. Such a request ends with ShuttingDown when it has left its queue.
        """
        self.draining = True
        self._store_at = self._status_at = self._clock()
        for seq, waiting in self._pending.items():
            if waiting.is_parked:
                self._withdraw(seq, waiting)

    def on_applied(self, callback: Callable[[], None], /) -> Callable[[], None]:
        """Call `callback` after every round that changed the local state; return a function that
        cancels this.

        The callback must be fast and must not raise.
        """
        self._listeners[callback] = None
        return lambda: self._listeners.pop(callback, None)

    def trace(self) -> dict[str, float]:
        """Return the steps of the entry that is being applied; see `NodeApi`."""
        steps = {}
        for index, began, ended in self._syncs:
            if index >= self.machine.index:
                steps = {"append": began, "sync": ended}
                break
        steps["commit"] = self._committed_at
        now = self._clock()
        return {step: now - ended for step, ended in steps.items()}

    def now_ms(self) -> int:
        """Return the estimated cluster time in ms; only for remaining times in reads."""
        return max(self.machine.now_ms, self._cluster_clock.guess_ms(self._clock()))

    @property
    def applied_index(self) -> int:
        """Log position that the local state reflects."""
        return self.engine.applied_index

    @property
    def in_progress(self) -> int:
        """Number of requests in progress, without parked requests."""
        return len(self._pending) - self._pending.parked

    @property
    def parked(self) -> int:
        """Number of requests that wait in a queue of the state machine."""
        return self._pending.parked

    def status(self) -> ClusterStatus:
        """Return the state of the cluster as known to this node.

        While a disk sync blocks the rounds, the node receives no messages. It then reports no
        leader, not even itself, as soon as the other nodes may have elected a new one.
        """
        engine, now = self.engine, self._clock()
        is_stalled = self._is_stalled(now)
        leader = None if is_stalled else engine.leader
        role = "follower" if is_stalled else engine.role
        why, members = self._why_not_ready(now), engine.committed_members
        here = NodeStatus(
            id=self.settings.node,
            http=self.settings.http,
            state=role,
            applied=engine.applied_index,
            lag=max(0, engine.commit_index - engine.applied_index),
            connected=True,
            last_heard_ms=0,
            digest=self.machine.digest,
            version=self.settings.version,
            fronts=self.settings.fronts,
            newest_level=self.settings.newest_level,
            diverged=self._diverged,
            memory=round(self._memory, 3),
            storage=self._storage,
            backup_at_ms=self._backup_at_ms,
            access=self.settings.access,
            expired_certificates=self.expired_certificates,
        )
        peers = self._peers.statuses(
            now,
            leader=leader,
            commit_index=engine.commit_index,
            skews_ms=self.wall_clock.skews_ms(),
            differing=() if self._diverged else self._digests.differing,
        )
        return ClusterStatus(
            cluster=self.identity.cluster,
            node=self.settings.node,
            leader=leader,
            term=engine.term,
            commit=engine.commit_index,
            applied=engine.applied_index,
            digest=self.machine.digest,
            role=role,
            ready=why is None,
            why_not_ready=why,
            stale_ms=self.stale_ms(),
            nodes=tuple(
                replace(node, **self._members_admin.membership(node.id))
                for node in sorted([here, *peers], key=lambda node: node.id)
            ),
            level=self.machine.level,
            cluster_id=self.cluster_id,
            memory=self._memory,
            voters=() if members is None else members.voters,
            refusals={
                p: r for p, r in self._admission.refusals.items() if p in self._peers.not_connected
            },
        )

    @property
    def cluster_id(self) -> str | None:
        """See `NodeApi`."""
        members = self.engine.members
        return None if members is None else members.cluster_id

    @property
    def has_other_voters(self) -> bool:
        """Whether another node could lead."""
        members = self.engine.members
        return members is not None and len(members.voters) > 1

    @property
    def has_two_states(self) -> bool:
        """Whether a received state or a replaced one is in memory beside the current one."""
        return self.engine.is_decoding or self._dismantling is not None

    def stale_ms(self) -> int | None:
        """Return the maximum age of the local state; None if it is unknown.

        After a restart, until the node has caught up, this is the age of the last applied entry.
        """
        now = self._clock()
        if self._diverged:
            return None
        if self.engine.is_settled_leader:
            return int((now - self._round_at) * 1000) if self._is_stalled(now) else 0
        current_at = self._last_current_at()
        if current_at > -math.inf:
            return int((now - current_at) * 1000)
        wall_ms = self.machine.core.wall_ms
        return max(0, self.wall_clock.now_ms() - wall_ms) if wall_ms else None

    # ---- called by the driver

    def connected(self, peer: str) -> None:
        """The connection to `peer` is established: send again what may have been lost."""
        self._peers.connect(peer)
        self.engine.connected(peer)
        if peer == self.engine.leader:
            self._send_unresolved(self._clock())
        # The status is sent at the end of the next round, because the current term may not be on
        # disk yet.
        self._status_at = self._clock()
        self._wake()

    def disconnected(self, peer: str) -> None:
        """The connection to `peer` is closed."""
        self._peers.disconnect(peer)
        # Its data folder can be exchanged now, and this node may be restarted before it is back.
        self._store_at = self._status_at = self._clock()
        self.wall_clock.forget(peer)
        self.engine.disconnected(peer)

    def receive(self, sender: PeerHello, frame: bytes) -> None:
        """Queue a frame from an authenticated peer for the next round.

        If a slow disk delays the round and too many frames are queued, the frame is dropped. Peers
        repeat it, as after a loss in the network.
        """
        self._inbox_bytes += len(frame)
        if self._inbox_bytes <= self.settings.inbox_bytes_max:
            self._inbox.append((sender, frame))

    def receiving(self, peer: str) -> None:
        """A part of a frame has arrived from `peer`."""
        if self.engine.receiving(peer):
            self._wake()

    def round(self) -> float:
        """Run one round: process messages and requests, run one tick, write to disk, send messages.

        Returns:
            seconds until the next round is due; 0 means immediately.
        Raises:
            Exception: any exception is fatal; the process must stop.
        """
        if self.begin_round():
            self.wait_for_disk()
        return self.end_round()

    def begin_round(self) -> bool:
        """Run the part of a round before the disk sync.

        Returns:
            whether `wait_for_disk` must be called before `end_round`. It may run in a thread. Until `end_round`, no other round may begin, but all other methods may be
            called.
        """
        self.identity.check_not_a_copy()
        self.engine.committed = self._admission.committed
        now = self._clock()
        # A leader may keep its role over a longer stop if the other nodes were stopped as well.
        stood_still = now - self._round_at - self.settings.engine.check_quorum
        if stood_still > 0 and self._cluster_clock.leads:
            self._cluster_clock.exclude(stood_still)
        self._round_at = now
        self.counters.rounds += 1
        if self._dismantling is not None and not next(self._dismantling, False):
            self._dismantling = None
        inbox, self._inbox, self._inbox_bytes = self._inbox, [], 0
        for sender, frame in inbox:
            self._on_frame(sender, frame, now)
        self._follow_leadership(now)
        if now >= self._sweep_at:
            self._sweep_at = now + self.settings.sweep_every
            self._sweep(now)
        if self._cluster_clock.leads and self.machine.tasks.slots:
            self._propose_slots()
        if self._fresh:
            self._send_fresh(now)
        if self._reads.has_new and not self._diverged:
            self._start_reads(now)
        engine = self.engine
        if engine.tick_wanted or now >= self._tick_at:
            engine.tick(self._send_ahead)
            self._tick_at = self._clock() + engine.next_tick_in(self.settings.round_every)
            self._follow_leadership(now)
        elif self._has_payload(now):
            engine.propose()
            self._tick_at = now + self.settings.round_every
        elif engine.commit_index > engine.applied_index and self.in_progress:
            engine.apply_committed()
        self._follow_state()
        return engine.begin_flush(self._send_frame, self._push)

    def _follow_state(self) -> None:
        """Complete the reads that have waited for the local state, and call the listeners."""
        if self._reads.has_confirmed and not self._diverged:
            self._reads.serve(self.engine.applied_index)
        if self.machine.index != self._told_index:
            self._told_index = self.machine.index
            if self._cluster_clock.leads:
                now_ms = self._cluster_clock.now_ms(self._clock())
                self._batcher.applied(self.machine.now_ms, now_ms)
            # The new state may cause more work, such as a snapshot, so this node is not idle yet.
            self._tick_at = min(self._tick_at, self._round_at + self.settings.round_every)
            for listener in list(self._listeners):
                listener()

    def wait_for_disk(self) -> float:
        """Write the new data to disk and sync it; return the duration in seconds."""
        began = self._clock()
        self.engine.wait_for_disk()
        seconds = self._clock() - began
        self._syncs.append((self.engine.last_index, began, began + seconds))
        self.counters.count_sync(seconds)
        return seconds

    def end_round(self) -> float:
        """Run the part of a round after the disk sync: send the messages that depend on it; see
        `round`.
        """
        engine = self.engine
        engine.end_flush(self._send_frame)
        if engine.commit_index > engine.applied_index and not engine.tick_wanted:
            # A follower without requests of its own responds to the leader first.
            self._push()
            engine.apply_committed()
            self._follow_state()
        now = self._clock()
        if now >= self._status_at:
            self._tell_peers(now)
        return self._next_round(now)

    def close(self) -> None:
        """Respond to all waiting requests and close the journal. No round may follow."""
        error = errors.ShuttingDown(
            "this node stopped before it received the outcome", definite=False
        )
        for seq in dict(self._pending.items()):
            self._fail(seq, error)
        self._reads.close()
        self._founding.close()
        self.engine.close()

    # ---- called by the engine

    def apply(self, index: int, payload: bytes) -> None:
        """Apply a committed entry, and respond to the requests of this node in it."""
        self._committed_at = self._clock()
        entry = batch.decode(payload, self._codec)
        answers = self.machine.apply(index, entry)
        self._codec = commands.at(self.machine.level)
        self._admission.level = self.machine.level
        if index % digests.EVERY == 0:
            self._digests.note(index, self.machine.digest)
        self.counters.entries_applied += 1
        self.counters.commands_applied += len(answers)
        self._cluster_clock.see(self._committed_at, self.machine.now_ms)
        if self._closing:
            closing, self._closing = self._closing, {}
            for seq, closed in closing.items():
                self._on_outcome(seq, closed, index)
        node, boot = self._origin
        for answer in answers:
            request = answer.request
            if request.node != node:
                if self._cluster_clock.leads:
                    self.engine.notices.hurry(request.node)
            elif request.boot == boot:
                self._on_outcome(request.seq, answer.outcome, index)

    def skip(self, index: int) -> None:
        """Apply the first entry of a new leader, which is empty."""
        self.machine.skip(index)

    @property
    def level(self) -> int:
        """The feature level of the cluster."""
        return self.machine.level

    @property
    def newest_level(self) -> int:
        """The newest feature level that this version reads."""
        return self.machine.newest

    def apply_members(self, index: int, members: Members) -> None:
        """Apply committed members: they are not part of the state. Refuse those that were removed."""
        self.machine.skip(index)
        self._admission.removed = members.removed
        self._follow_peers()

    def follow_members(self, members: Members | None, settled: Members | None) -> None:
        """Use the members in force: report them, and connect to them."""
        self._admission.members = members
        if settled is not None:
            self._admission.removed = settled.removed
        ours = None if members is None else members.nodes.get(self.settings.node)
        self._is_member = False
        if ours is not None and ours.identity == self.identity.unique:
            self._is_member = True
            if ours.first_start > self._origin.boot:
                # Requests of an earlier node with this name have lower numbers.
                self.identity.raise_boot(ours.first_start)
                self._origin = Origin(self.identity.node, self.identity.boot)
        self._admission.on_change()

    def _follow_peers(self) -> None:
        """Report the members, connect to them, and close the connections that are no longer allowed."""
        settings, engine = self.settings, self.engine
        names = self._members_admin.shown() or settings.peers
        others = [name for name in names if name != settings.node]
        self._peers.follow(others)
        self.wall_clock.follow(len(others))
        has_leader = engine.leader is not None
        self._follow(
            addresses_to_dial(settings.node, engine.members, settings.peers, has_leader=has_leader)
        )

    def dump(self) -> Iterable[bytes]:
        """Return the state of the machine in chunks."""
        if self._diverged:
            # After a restart, the last snapshot and the log may give the right state.
            raise ValueError(_DIVERGED)
        return snapshot.encode(self.machine.dump())

    def decode(self, chunks: Iterable[bytes]) -> Machine:
        """Return the state in a snapshot. This may run in a thread."""
        return Machine.load(snapshot.decode(chunks), self.settings.newest_level)

    def load(self, index: int, machine: Machine) -> None:
        """Replace the state by a snapshot. Its tables contain the outcomes of requests that it
        includes.
        """
        self._dismantling = chain(self._dismantling or (), dismantle(self.machine))
        self.machine = machine
        self._codec = commands.at(self.machine.level)
        self._admission.level = self.machine.level
        if self.machine.index != index:
            raise WireError(
                f"the snapshot of entry {index} contains the state of entry {self.machine.index}"
            )
        self._digests.forget_own()
        self._cluster_clock.see(self._clock(), self.machine.now_ms)
        for seq in sorted(self._abandoned):
            outcome = self.machine.answer(RequestId(*self._origin, seq))
            if outcome is not None and type(outcome) is not Queued:
                self._on_outcome(seq, outcome, index)
        for seq, _ in self._pending.items():  # noqa: PERF102 - it is changed meanwhile
            outcome = self.machine.answer(RequestId(*self._origin, seq))
            if outcome is not None:
                self._on_outcome(seq, outcome, index)
        for seq in self.machine.waits_of(self._origin):
            if self._pending.get(seq) is None:
                # The client disconnected before the snapshot showed that the request is in a queue.
                self._abandon(seq, None)

    def next_payload(self) -> bytes | None:
        """Return the next entry: the queued requests, or only the time if a deadline is due."""
        # The time of the round. A pause within the round is noticed at the start of the next one.
        now = self._round_at
        if not self._cluster_clock.leads or not self._is_due(now):
            return None
        self._sealed_at = now
        payload, count = self._batcher.seal(
            self._cluster_clock.now_ms(now), self.wall_clock.now_ms()
        )
        self.counters.entries_sealed += 1
        self.counters.commands_sealed += count
        return payload

    def on_outcome(self, payload: bytes, outcome: ProposalResult) -> None:
        """Do nothing: every origin repeats requests without an outcome under the same ids."""

    # ---- outcomes

    def _on_outcome(self, seq: int, outcome: Outcome, index: int) -> None:
        # `isinstance` is slow for Structs, and this runs for each request.
        kind = type(outcome)
        if kind is Queued:
            waiting = self._pending.park(seq)
            if waiting is None or waiting.is_abandoned:
                # Abandoned before it was applied: only this node can remove it from its queue.
                self._abandon(seq, self._pending.settle(seq))
            elif self.draining:
                self._withdraw(seq, waiting)
        elif self.machine.sessions.ending and self.machine.is_closing(outcome):
            # After the response, the client expects that all objects of the session are free.
            self._closing[seq] = outcome
        elif kind is not Void:
            # Void is the outcome of a late copy of a request that was already answered or
            # abandoned.
            waiting = self._pending.settle(seq)
            if waiting is None:
                if seq in self._abandoned:
                    self._undo(self._abandoned.pop(seq), outcome)
                return
            if waiting.is_abandoned and waiting.is_final:
                self._undo(waiting, outcome)
            if kind is Withdrawn and waiting.is_leaving:
                # The withdrawal is applied, so the request was certainly never granted.
                waiting.on_reply(
                    RequestFailed(
                        errors.ShuttingDown("this node is shutting down; use another node")
                    )
                )
            else:
                waiting.on_reply(RequestAnswered(outcome, index))

    def _fail(self, seq: int, error: errors.CoterieError) -> None:
        waiting = self._pending.settle(seq)
        if waiting is not None:
            waiting.on_reply(RequestFailed(error))
            if waiting.is_parked:
                self._abandon(seq, waiting)

    def _abandon(self, seq: int, waiting: PendingRequest | None) -> None:
        """Remove the parked request of a disconnected client from its queue."""
        if waiting is not None and waiting.is_final:
            self._abandoned[seq] = waiting
        self._take_out(seq)

    def _withdraw(self, seq: int, waiting: PendingRequest) -> None:
        """Remove a parked request from its queue, and respond to its client afterwards."""
        if not waiting.is_leaving:
            waiting.is_leaving = True
            self._take_out(seq)

    def _take_out(self, seq: int) -> None:
        """End a wait by a command, because replicated queues can only change through the log."""
        # After this command is applied, no outcome of the wait can follow.
        self.issue(Abandon(seq), lambda _reply: self._forget_abandoned(seq))

    def _forget_abandoned(self, seq: int) -> None:
        self._abandoned.pop(seq, None)

    def _undo(self, waiting: PendingRequest, outcome: Outcome) -> None:
        """Undo a grant that its client will never receive."""
        has_key = waiting.request.key is not None
        for command in undo(outcome, level=self.machine.level, has_key=has_key):
            self.issue(command)

    # ---- to the leader

    def _send_fresh(self, now: float) -> None:
        leader, pending = self.engine.leader, self._pending
        if leader is None:
            # They are sent with all unresolved requests when there is a leader.
            self._fresh.clear()
            return
        if leader != self.settings.node and self._is_leader_busy():
            return
        fresh, self._fresh = self._fresh, []
        self._hand_over(pending.get_each(fresh), now)

    def _send_unresolved(self, now: float) -> None:
        self._fresh.clear()
        self._pending.mark_all_unsent()
        self._hand_over([waiting for _, waiting in self._pending.unparked()], now)

    def _is_leader_busy(self) -> bool:
        """Return whether the leader already has enough requests. More would fill the connection and
        break it.
        """
        return self._pending.in_hand_bytes >= self.settings.forward_bytes_max

    def _hand_over(self, waiting: list[PendingRequest], now: float) -> None:
        """Send requests to the leader: to the local batcher, or in frames of up to one megabyte."""
        leader, pending, counters = self.engine.leader, self._pending, self.counters
        if leader is None or not waiting:
            return
        # They cover all entries applied so far.
        ack, heard = pending.ack, self.machine.index
        if leader == self.settings.node:
            for one in waiting:
                counters.commands_resent += one.sent > 0
                pending.hand_over(one, now)
                if not self._batcher.add(self._origin, ack, one.request, heard):
                    self._refuse(one.request.seq)
            return
        part: list[ForwardedRequest] = []
        size = 0
        for place, one in enumerate(waiting):
            if not one.is_in_hand and self._is_leader_busy():
                # Sent when outcomes arrive, before all newer requests.
                self._fresh += [later.request.seq for later in waiting[place:]]
                break
            counters.commands_forwarded += 1
            counters.commands_resent += one.sent > 0
            pending.hand_over(one, now)
            part.append(one.request)
            size += len(one.request.body)
            if size >= _FORWARD_BYTES_MAX or len(part) >= 1_000:
                self._send(leader, Forward(self._origin.boot, ack, tuple(part), heard))
                part, size = [], 0
        if part:
            self._send(leader, Forward(self._origin.boot, ack, tuple(part), heard))

    def _refuse(self, seq: int) -> None:
        """Handle a full queue on the leader. The error is definite only if no other copy of the
        request can be in progress.
        """
        waiting = self._pending.get(seq)
        if waiting is None or waiting.is_parked:
            return
        if waiting.request.internal:
            waiting.sent_at = -math.inf  # The next sweep sends it again.
        else:
            self._fail(
                seq,
                errors.Overloaded(
                    "the queue of the leader is full; try again in a second",
                    definite=waiting.sent <= 1,
                ),
            )

    def _follow_leadership(self, now: float) -> None:
        """Detect a change of role, leader or term, and send unresolved requests to the new leader."""
        engine = self.engine
        leadership = engine.leadership
        if leadership != self._leadership:
            before, self._leadership = self._leadership, leadership
            self._log_leadership(before[1], before[2], now)
            if engine.leader != before[1]:
                self.counters.leader_changes += 1
            if engine.leader is None and before[1] is not None:
                self._leader_lost_at = now
            if not engine.is_leader:
                self._cluster_clock.follow()
                self._batcher.clear()
            self._admission.lead(engine.is_leader)
            self._status_at = now
            if engine.leader is not None:
                self._settle_handover()
                self._reads.ask_again()
                self._send_unresolved(now)
        if not self._cluster_clock.leads and engine.is_settled_leader:
            self._begin_to_lead(now)

    def _log_leadership(self, leader: str | None, term: int, now: float) -> None:
        """Log that this node is no longer the leader, and that there is a new one.

        Args:
            leader, term: before the change.
        """
        engine, here = self.engine, self.settings.node
        if (engine.leader, engine.term) == (leader, term):
            return
        if leader == here:
            if self._handed_over:
                reason = "leadership transferred"
            elif engine.term > term:
                reason = "another node has a newer term"
            else:
                reason = "no response from a majority"
            led_ms = int((now - self._leader_since) * 1000)
            fields = {"term": term, "reason": reason, "led_ms": led_ms}
            logger.info("no longer the leader", extra=fields)
        if engine.leader is not None:
            lost_ms = 0 if leader is not None else int((now - self._leader_lost_at) * 1000)
            fields = {"leader": engine.leader, "term": engine.term, "without_leader_ms": lost_ms}
            logger.info("new leader", extra=fields)
            self._leader_since = now

    def _begin_to_lead(self, now: float) -> None:
        self._slots_asked = 0
        self._sealed_at = now
        self._cluster_clock.lead(now, self.machine.now_ms)
        # The followers are ready when they know what is committed.
        self._status_at = now
        if self.machine.level < self.machine.newest:
            # Now, because the first clients of a new cluster may already use new features.
            self._consider_upgrade(now)

    def _propose_slots(self) -> None:
        """On the leader: compute the next slots that scheduled tasks requested.

        A round computes only a few slots, and fewer if each takes long: for a cron that missed a
        thousand slots, every one is examined. Each revision is processed once, because internal
        commands are repeated until they are applied. Requests that are still open when no slot is
        in progress are processed again.
        """
        now = self._clock()
        until = now + _SLOTS_S_MAX
        if now >= self._slots_again_at and not self._pending.internal:
            self._slots_again_at = now + _SLOTS_AGAIN_S
            self._slots_asked = 0
        for wanted in self.machine.tasks.wanting(self._slots_asked, _SLOTS_PER_ROUND):
            if self._pending.internal >= _INTERNAL_MAX or self._clock() >= until:
                return
            self._slots_asked = wanted.revision
            try:
                command = schedules.answer(wanted, self.wall_clock.now_ms())
            except ValueError:
                continue  # This node does not know the time zone; another leader may.
            self.issue(command)

    def _sweep(self, now: float) -> None:
        """Fail requests that are too late, and send again requests that may be lost."""
        self._follow_digests()
        if self._cluster_clock.leads and self.machine.level < self.machine.newest:
            self._consider_upgrade(now)
        settings, leader = self.settings, self.engine.leader
        again: list[PendingRequest] = []
        lost_at = None if leader is not None else self._leader_lost_at
        for seq, waiting in self._pending.items():
            if now >= waiting.deadline:
                self._fail(seq, _too_late(waiting, leader))
            elif waiting.is_parked:
                continue  # The request keeps its place in the queue during an election.
            elif lost_at is not None:
                # For a request that was sent, wait for its outcome. One that was not sent is
                # handled like a read.
                since = max(lost_at, waiting.taken_at) if waiting.sent else lost_at
                # Commands that free resources wait for any leader, except while this node shuts
                # down.
                is_wanted = waiting.is_abandoned and not self.draining
                is_patient = is_wanted or waiting.is_patient
                if not is_patient and now - since >= settings.no_leader_after:
                    self._fail(seq, _no_leader(waiting))
            elif waiting.is_in_hand and now - waiting.sent_at >= settings.resend_after * min(
                waiting.sent, 8
            ):
                again.append(waiting)
        if again:
            self._resend_if_lost(again, now)
        if leader is not None and not len(self._pending) and self._has_former_waits():
            # Any command of this process makes the state machine remove the waits of the previous
            # one.
            self.issue(Abandon(0))
        is_lost = leader is None and now - self._leader_lost_at >= settings.no_leader_after
        error = errors.NotReady(_DIVERGED) if self._diverged else None
        self._reads.sweep(now, _no_leader(None) if is_lost else error)
        self._members_admin.step(now)
        self._founding.step(now)
        if leader is not None:
            for question in self._reads.lost(now):
                self._send(leader, ReadRequest(question))
        for question, (on_reply, deadline) in list(self._transfers.items()):
            if now >= deadline:
                del self._transfers[question]
                on_reply(RequestFailed(errors.Timeout("no response from the leader")))
        late = [one for one in self._handed_over if now >= one[1]]
        if late:
            self._handed_over = [one for one in self._handed_over if now < one[1]]
            for on_reply, _ in late:
                on_reply(RequestFailed(errors.Timeout("no new leader was found in time")))

    def _resend_if_lost(self, overdue: list[PendingRequest], now: float) -> None:
        """Send those requests again that still have no outcome after two linearizable reads.

        On a slow link, they may still be in transit. The first read reaches the leader after them,
        and the second one includes the entry that was in progress then. The leader's own requests
        cannot be lost, but only refused.
        """

        def resend(reply: RequestAnswered | RequestFailed) -> None:
            self._is_checking_loss = False
            # If the oldest one has its outcome now, the others may still be in the leader's queue.
            if isinstance(reply, RequestAnswered) and overdue[0].is_in_hand:
                lost = [one for one in overdue if one.is_in_hand and one.sent_at < now]
                self._hand_over(lost, self._clock())

        refused = [one for one in overdue if one.sent_at == -math.inf]
        if refused:
            self._hand_over(refused, now)
        elif not self.engine.is_leader and not self._is_checking_loss:
            self._is_checking_loss = True
            self._reads.add(lambda _: self._reads.add(resend, math.inf), math.inf)

    def _follow_digests(self) -> None:
        """Stop serving if the state of this node differs from that of most nodes."""
        differing = self._digests.differing
        differing.intersection_update(self._peers.names)
        diverged = 2 * len(differing) > len(self._peers.names) + 1
        if diverged != self._diverged:
            self._diverged = diverged
            self.engine.may_lead = not diverged
            names = ", ".join(sorted(differing))
            if diverged:
                logger.critical("%s: other digests than on %s", _DIVERGED, names)
                error = errors.Timeout("the state of this node is wrong; repeat at another node")
                for seq, waiting in [*self._pending.items()]:
                    if not waiting.is_abandoned:
                        self._fail(seq, error)
            else:
                logger.warning("the state of this node is equal to that of the other nodes again")
        if diverged and self.engine.is_leader:
            self._transfer_here(None, _ignore)

    def _consider_upgrade(self, now: float) -> None:
        """On the leader: raise the level of a new cluster at once, of others after a stated time."""
        try:
            level = level_of_all(self.status().nodes)
        except errors.Refused:
            self._upgradable_since = math.inf
            return
        self._upgradable_since = min(self._upgradable_since, now)
        after = self.settings.finish_upgrade_after
        is_due = after is not None and now >= self._upgradable_since + after
        if is_due or self.machine.tokens.last == 0:
            self._upgradable_since = math.inf
            self.issue(RaiseLevel(level, self.settings.version))

    def _has_former_waits(self) -> bool:
        """Return whether requests of this node's previous process still wait in queues; their
        clients have disconnected.
        """
        answers = self.machine.requests.origins.get(self._origin.node)
        return answers is not None and answers.boot < self._origin.boot and answers.has_waits

    # ---- reads (thesis 6.4)

    def _start_reads(self, now: float) -> None:
        leader = self.engine.leader
        if leader is None or not (self.engine.is_settled_leader or leader != self.settings.node):
            return
        reads = self._reads.take_new()
        if leader == self.settings.node:
            self.engine.read_index(lambda index: self._reads.confirm(reads, index))
        else:
            question = self._ask()
            self._reads.ask(question, reads, now)
            self._send(leader, ReadRequest(question))

    # ---- leadership transfer

    def _transfer_here(self, to: str | None, on_reply: OnReply) -> None:
        def on_done(error: str | None) -> None:
            if error is None:
                self._handed_over.append((on_reply, self._clock() + 3.0))
            else:
                on_reply(RequestFailed(_transfer_error(error)))

        self.engine.transfer(to, on_done)

    def _consider_disks(self, interval_s: float) -> None:
        """Transfer leadership to a follower whose disk is much faster."""
        members, lag_max = self.engine.members, self.settings.engine.transfer_lag_max
        voters = () if members is None else members.voters
        peers = {
            peer: sync_s
            for peer, sync_s in self._peers.sync_times().items()
            if peer in voters and (self.engine.lag_of(peer) or 0) <= lag_max
        }
        to = self._sync_times.faster_peer(interval_s, peers)
        if to is not None:
            fields = {"to": to, "sync_ms": int(self._sync_times.mean_s * 1000)}
            fields |= {"its_sync_ms": int(peers[to] * 1000), "term": self.engine.term}
            logger.warning("slow disk: transferring leadership", extra=fields)
            self._transfer_here(to, _ignore)

    def _settle_handover(self) -> None:
        """The leader is known: complete requests that wait for a leadership transfer."""
        handed_over, self._handed_over = self._handed_over, []
        for on_reply, _ in handed_over:
            on_reply(RequestAnswered(None, self.engine.applied_index))

    def _on_transfer_request(self, peer: str, request: TransferRequest, now: float) -> None:
        def on_reply(reply: RequestAnswered | RequestFailed) -> None:
            error = reply.error.code if isinstance(reply, RequestFailed) else None
            self._send(peer, TransferResponse(request.id, self.engine.leader, error))

        if self.engine.is_leader:
            self._transfer_here(request.to, on_reply)
        else:
            self._send(peer, TransferResponse(request.id, self.engine.leader, "not_leader"))

    def _on_transfer_answer(self, peer: str, answer: TransferResponse, now: float) -> None:
        known = self._transfers.pop(answer.id, None)
        if known is None:
            return
        if answer.error is None:
            known[0](RequestAnswered(None, self.engine.applied_index))
        else:
            known[0](RequestFailed(_transfer_error(answer.error)))

    # ---- from peers

    def _on_frame(self, sender: PeerHello, frame: bytes, now: float) -> None:
        peer = sender.node
        self._peers.hear(peer, now)
        try:
            message = frames.decode(frame)
        except WireError:
            # The frame is from a node with another version, or caused by a bug. Ignore it.
            self.counters.frames_refused += 1
            return
        admission, engine = self._admission, self.engine
        if not admission.admit_message(sender, message):
            return
        if isinstance(message, RaftMessage):
            engine.receive(peer, message)
            admission.note(
                sender.identity, sender.start, positions.stored_by_sender(message, engine)
            )
            return
        if type(message) is Status:
            admission.learn(sender, message, positions.position_at(engine, engine.last_index))
            self.identity.check_not_a_copy()
        _HANDLERS[type(message)](self, peer, message, now)

    def _on_forward(self, peer: str, forward: Forward, now: float) -> None:
        if not self.engine.is_leader:
            return  # The sender repeats it to the next leader.
        origin, ack = Origin(peer, forward.boot), forward.ack
        refused = [
            request.seq
            for request in forward.requests
            if not self._batcher.add(origin, ack, request, forward.heard)
        ]
        if refused:
            self._send(peer, ForwardRefused(forward.boot, tuple(refused), errors.Overloaded.code))

    def _on_refused(self, peer: str, refused: ForwardRefused, now: float) -> None:
        if refused.boot == self._origin.boot:
            for seq in refused.seqs:
                self._refuse(seq)

    def _on_read_request(self, peer: str, request: ReadRequest, now: float) -> None:
        self.engine.read_index(lambda index: self._send(peer, ReadResponse(request.id, index)))

    def _on_read_answer(self, peer: str, answer: ReadResponse, now: float) -> None:
        # A node that is not the leader returns None: the question is sent again, maybe to another.
        if answer.index is not None:
            self._reads.answer(answer.id, answer.index)

    def _on_status(self, peer: str, status: Status, now: float) -> None:
        self._peers.note(peer, status, now)
        index, digest = status.digest_at
        if index:
            self._digests.receive(peer, index, digest)
        self.wall_clock.hear(peer, status.wall_ms)
        if status.role == "leader" and status.term == self.engine.term:
            self._cluster_clock.see(now, status.now_ms)
            self._note_commit(now, status.commit_index)

    def _on_founding_request(self, peer: str, request: FoundingRequest, now: float) -> None:
        self._founding.on_request(peer, request, now)

    def _on_founding_response(self, peer: str, response: FoundingResponse, now: float) -> None:
        self._founding.on_response(peer, response, now)

    def _on_founded(self, level: int) -> None:
        if level > self.machine.level:
            # As the first command, because the first clients may already use new features.
            self.issue(RaiseLevel(level, self.settings.version))

    def _on_members_request(self, peer: str, request: MembersRequest, now: float) -> None:
        self._members_admin.on_request(peer, request)

    def _on_members_response(self, peer: str, response: MembersResponse, now: float) -> None:
        self._members_admin.on_response(response)

    def _send(self, peer: str, message: PeerMessage) -> None:
        self._send_frame(peer, frames.encode(message))

    def _ask(self) -> int:
        question, self._next_question = self._next_question, self._next_question + 1
        return question

    def _tell_peers(self, now: float) -> None:
        if self._admission.is_refused(Reason.LEVEL):
            # The log here may not have the entry that says so, and gets no more entries.
            newest = self.machine.newest
            since = "its upgrade was finished"
            raise LevelNotSupported(f"{newest + 1} or higher", since=since, newest=newest)
        self._status_at = now + self.settings.status_every
        self._measure_capacity(now)
        interval_s = self._sync_times.measure(now, self.counters.syncs, self.counters.sync_seconds)
        if self._cluster_clock.leads:
            self._note_commit(now, self.engine.applied_index)
            self._consider_disks(interval_s)
        self._note_own_position(now)
        for peer in self._peers.connected:
            self._send_status(peer)

    def _note_own_position(self, now: float) -> None:
        """Update what the peers learn about this data folder. All of it is on disk."""
        admission, engine = self._admission, self.engine
        admission.committed = max(admission.committed, positions.last_committed(engine))
        position = positions.position_at(engine, engine.commit_index)
        admission.note(self.identity.unique, self.identity.start, position)
        if now >= self._store_at:
            self._store_at = now + _STORE_EVERY_S
            admission.store()

    def _measure_capacity(self, now: float) -> None:
        engine, state_bytes = self.engine, self.machine.bytes_max
        self._storage = self._measure_storage(engine)
        self._memory = self._measure_memory(
            state_bytes + engine.journal.size_bytes + _PROCESS_BYTES
        )
        reports = self._peers.reports(now, engine.members_index)
        reports[self.settings.node] = Report(self._memory, self._storage)
        self._capacity.update(reports, engine.members.voters if engine.members else (), state_bytes)

    def _send_status(self, peer: str) -> None:
        engine, settings = self.engine, self.settings
        leads = self._cluster_clock.leads
        self._send(
            peer,
            Status(
                boot=self._origin.boot,
                role=engine.role if leads or not engine.is_leader else "follower",
                term=engine.term,
                commit_index=engine.commit_index,
                applied_index=engine.applied_index,
                digest=self.machine.digest,
                http=settings.http,
                version=settings.version,
                fronts=settings.fronts,
                now_ms=self._cluster_clock.now_ms(self._round_at) if leads else 0,
                wall_ms=self._wall_ms(),
                least_level=levels.LEAST,
                newest_level=settings.newest_level,
                digest_at=self._digests.newest,
                sync_us=int(self._sync_times.mean_s * 1e6),
                starts=self._admission.starts(),
                memory=int(self._memory * 1_000),
                storage=self._storage,
                backup_at_ms=self._backup_at_ms,
                access=self.settings.access,
                expired_certificates=self.expired_certificates,
                acknowledged=self._admission.acknowledged(),
                not_connected_to=self._peers.not_connected,
            ),
        )

    # ---- status

    def _is_stalled(self, now: float) -> bool:
        """Return whether no round has begun for so long that a leader would have stepped down."""
        return now - self._round_at >= self.settings.engine.check_quorum

    def _why_not_ready(self, now: float) -> str | None:
        engine = self.engine
        if self.draining:
            return "shutting down"
        if self._diverged:
            return _DIVERGED
        if self._is_stalled(now):
            stalled_ms = int((now - self._round_at) * 1000)
            return (
                f"stopped for {stalled_ms} ms: its disk does not respond, or the process was "
                f"suspended"
            )
        if not self._is_member or (engine.leader is None and self._admission.refused_by):
            return self._why_not_a_member(now)
        if engine.leader is None:
            return "no leader"
        if engine.is_leader and not engine.is_settled_leader:
            return "leader, but earlier commits are not confirmed yet"
        lag = max(engine.commit_index, self._reported[1]) - engine.applied_index
        if lag > 10_000:
            return f"{lag} entries behind the leader"
        if not engine.is_leader and self._last_current_at() < self._leader_lost_at:
            return f"catching up with the leader: {max(lag, 0)} entries behind"
        if not engine.is_leader and not self._peers.is_connected(engine.leader):
            return "the leader is not reachable"
        return None

    def _why_not_a_member(self, now: float) -> str:
        members, name = self.engine.members, self.settings.node
        for peer, refusal in self._admission.refused_by.items():
            return f"{peer} refuses this node: {refusal.detail}"
        if members is None:
            return self._founding.advice(now)
        if name not in members.nodes:
            return "this node was removed from the cluster, or has not received its addition yet"
        return (
            f"the members in the log name another data folder for {name}; if this does not end, run "
            f"coterie members replace {name}"
        )

    def _note_commit(self, now: float, commit_index: int) -> None:
        """Note what the leader has committed at this time."""
        self._current_at = self._last_current_at()
        self._reported = now, commit_index

    def _last_current_at(self) -> float:
        """Return the last time at which the local state is known to have reflected all commits."""
        reported_at, commit_index = self._reported
        return reported_at if self.engine.applied_index >= commit_index else self._current_at

    def _has_payload(self, now: float) -> bool:
        """Return whether a tick would create an entry."""
        return self._cluster_clock.leads and self.engine.can_take_entry and self._is_due(now)

    def _send_ahead(self) -> None:
        self.engine.send_ahead(self._send_frame, self._push)

    def _is_due(self, now: float) -> bool:
        """On the leader: return whether there is content for an entry, even if it is only the time."""
        if self._batcher.due_ms <= self._cluster_clock.now_ms(now):
            return True
        if self.engine.last_index > self.engine.applied_index:
            # The entry in progress contains a time. Deadlines that are due are checked when it is
            # applied.
            return False
        deadline_ms = self.machine.next_deadline_ms()
        if deadline_ms is not None and (
            deadline_ms <= self._cluster_clock.now_ms(now)
            or now - self._sealed_at >= self.settings.time_every
        ):
            return True
        return self.machine.is_due_at(self.wall_clock.now_ms())

    def _next_round(self, now: float) -> float:
        engine = self.engine
        if engine.tick_wanted or self._inbox:
            return 0.0
        # The status may be a little late, so that it is sent together with a heartbeat.
        delay = max(min(self._tick_at, self._status_at + self.settings.sweep_every) - now, 0.0)
        if self._cluster_clock.leads and engine.can_take_entry:
            due_in = (self._batcher.due_ms - self._cluster_clock.now_ms(now)) / 1000
            if due_in <= 0 or self._fresh:
                return 0.0
            delay = min(delay, due_in)
            deadline_ms = self.machine.next_deadline_ms()
            if deadline_ms is not None:
                until = (deadline_ms - self._cluster_clock.now_ms(now)) / 1000
                until = min(until, self._sealed_at + self.settings.time_every - now)
                delay = min(delay, max(until, 0.001))
            slot_ms = self.machine.next_wall_ms()
            if slot_ms is not None:
                delay = min(delay, max((slot_ms - self.wall_clock.now_ms()) / 1000, 0.001))
        return delay


def _no_leader(waiting: PendingRequest | None) -> errors.NoLeader:
    return errors.NoLeader(
        "no leader: this node can reach fewer than a majority of the nodes",
        definite=waiting is None or waiting.sent == 0,
    )


def _too_late(waiting: PendingRequest, leader: str | None) -> errors.CoterieError:
    if waiting.sent:
        return errors.Timeout(
            "no response in time; repeat the request with the same Idempotency-Key"
        )
    if leader is not None:
        return errors.Overloaded(
            "the leader did not accept the request in time; try again in a second"
        )
    return _no_leader(waiting)


_TRANSFER_ERRORS = {
    "no_candidate": "no node is connected, running and sufficiently up to date to take over",
    "transfer_running": "another leadership transfer is in progress",
    "transfer_timed_out": "the target did not take over in time; this node remains the leader",
    "not_leader": "the node is no longer the leader; try again",
}


def _transfer_error(code: str) -> errors.CoterieError:
    detail = _TRANSFER_ERRORS.get(code, "the leadership transfer failed")
    error = errors.Refused(detail, code=code, status=409, reason={})
    error.retryable = True
    return error


_HANDLERS: dict[type[PeerMessage], Callable[..., None]] = {
    Forward: Node._on_forward,
    ForwardRefused: Node._on_refused,
    ReadRequest: Node._on_read_request,
    ReadResponse: Node._on_read_answer,
    Status: Node._on_status,
    FoundingRequest: Node._on_founding_request,
    FoundingResponse: Node._on_founding_response,
    MembersRequest: Node._on_members_request,
    MembersResponse: Node._on_members_response,
    TransferRequest: Node._on_transfer_request,
    TransferResponse: Node._on_transfer_answer,
}
