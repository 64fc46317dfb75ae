"""The node: its parts, and the round that runs them in order.

A write goes from `Requests` to the leader's `Proposer`, through the engine's log to each `Replica`, and
its outcome back to `Requests`. No part knows the node. All are plain objects that get the time as an
argument, and only the disk can block them.
"""

from __future__ import annotations

import itertools
import logging
import random
from collections.abc import Callable
from typing import Any

from coterie import errors
from coterie.api.schema.base import Command
from coterie.machine.machine import Machine
from coterie.node.backups import Backups
from coterie.node.capacity import Capacity
from coterie.node.clock import WallClock
from coterie.node.founding import Founding
from coterie.node.health import Health
from coterie.node.leadership import Leadership
from coterie.node.membership import MembersAdmin
from coterie.node.peers import ClusterStatus, Peers
from coterie.node.pending import OnReply, ignore_reply, no_leader
from coterie.node.proposer import DueTimeProposer, Proposer
from coterie.node.reads import Reads
from coterie.node.recovery import RestoreOptions
from coterie.node.refusals import RecentRefusals
from coterie.node.replay import ReplayCheck
from coterie.node.replica import Replica
from coterie.node.requests import Requests
from coterie.node.settings import Counters, NodeSettings
from coterie.node.transfer import Transfers
from coterie.node.upgrade import Upgrades
from coterie.node.window import DELAY_S, WriteWindow
from coterie.peers.admission import Admission, PeerHello
from coterie.peers.dialling import Addresses, addresses_to_dial
from coterie.replication import positions
from coterie.replication.engine import Engine
from coterie.replication.guard import LogsDiverged
from coterie.shares import FairQuota
from coterie.storage.background import Background, inline
from coterie.storage.backups import BackupStream
from coterie.storage.disk import Disk
from coterie.storage.journal import Journal
from coterie.storage.snapshots import Dumper, SnapshotStore
from coterie.wire import frames
from coterie.wire.cbor import WireError
from coterie.wire.frames import MembersRequest, PeerMessage, RaftMessage, Status, Storage

logger = logging.getLogger(__name__)

_STORE_EVERY_S = 60.0
"""How often a node stores what its peers have acknowledged, for the case that all lose power at once."""

_SYNCS_PER_WRITE = 5
"""A write waits for the gap between entries, and for the disks of the leader and a follower."""


class Node:
    """One member of the cluster; implements `NodeApi`.

    Args:
        disk: the data folder; the node recovers its journal and snapshots from it.
        clock: monotonic seconds. wall_ms: milliseconds since 1970.
        send: sends one frame to a peer, and may drop it. push: sends buffered frames immediately,
            because a disk sync follows.
        dumper: creates the writer for this node's snapshots.
        background: prepares the first state of a restored cluster.
        on_loading: called with the share of a snapshot that the node has loaded.
        wake: called if a round should follow soon.
        follow: called with the addresses to dial, whenever the connections must be checked again.
        memory: returns the resident memory, as a share of `memory_max`.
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
        on_loading: Callable[[float], None] = lambda share: None,
        push: Callable[[], None] = lambda: None,
        wake: Callable[[], None] = lambda: None,
        follow: Callable[[Addresses], None] = lambda addresses: None,
        memory: Callable[[], float] = lambda: 0.0,
        storage: Callable[[Engine], Storage | None] = lambda engine: None,
    ) -> None:
        self.settings = settings
        self.identity = identity = admission.identity
        self.counters = counters = Counters()
        self.wall_clock = WallClock(wall_ms, clock)
        self._admission = admission
        self._clock = clock
        self._wall_ms = wall_ms
        self._send_frame = send
        self._push = push
        self._wake = wake
        self._follow = follow
        self._inbox: list[tuple[PeerHello, bytes]] = []
        self._inbox_bytes = 0
        self._listeners: dict[Callable[[], None], None] = {}
        self._notified_index = 0
        now = self._sweep_at = self._tick_at = self._status_at = clock()
        self._store_at = now + _STORE_EVERY_S
        # Each start uses other ids, because the response to an old read contains an outdated index.
        request_ids = itertools.count((identity.boot << 32) + 1)

        def send_message(peer: str, message: PeerMessage) -> None:
            send(peer, frames.encode(message))

        journal = Journal.open(
            disk,
            segment_bytes=settings.segment_bytes,
            newest=identity.segment,
            on_used=identity.learn_segment,
        )
        self.replica = replica = Replica(
            settings,
            admission=admission,
            replay=ReplayCheck(journal, settings.version),
            counters=counters,
            clock=clock,
        )
        snapshots = SnapshotStore(disk, on_loading)
        self.engine = engine = Engine(
            node=settings.node,
            identity=identity.unique,
            journal=journal,
            snapshots=snapshots,
            dumper=dumper(snapshots),
            application=replica,
            rng=rng,
            settings=settings.engine,
        )
        replica.replays_to = engine.last_index
        identity.begin(positions.position_at(engine, engine.last_index))
        admission.committed = positions.last_committed(engine)
        admission.sample_at = lambda index: positions.sample_at(engine, index)
        self._capacity = capacity = Capacity(settings, lambda: replica.machine)
        self.refusals = RecentRefusals(settings.node, lambda: replica.machine, clock)
        self._peers = peers = Peers(settings.peers, fresh_for=settings.unreachable_after)
        engine.has_replayed = lambda peer: peers.has_replayed(peer, clock())
        self.leadership = Leadership(settings, engine=engine, counters=counters, now=now)
        self._reads = Reads(
            engine,
            send=send_message,
            request_ids=request_ids,
            ask_again_after=settings.read_again_after,
        )
        engine.source = self._proposer = Proposer(
            settings,
            engine=engine,
            replica=replica,
            leadership=self.leadership,
            capacity=capacity,
            wall_clock=self.wall_clock,
            counters=counters,
            send=send_message,
            now=now,
        )
        self.requests = requests = Requests(
            settings,
            engine=engine,
            replica=replica,
            leadership=self.leadership,
            capacity=capacity,
            refusals=self.refusals,
            can_propose=self._proposer.can_propose,
            reads=self._reads,
            counters=counters,
            send=send_message,
            clock=clock,
            wake=wake,
        )
        replica.on_entry, replica.on_snapshot = requests.on_entry, requests.on_snapshot
        replica.on_compared = self._follow_digests
        self._scheduler = DueTimeProposer(
            replica, requests, wall_clock=self.wall_clock, clock=clock
        )
        self._upgrades = Upgrades(settings, replica=replica, requests=requests, admission=admission)
        self._backups = Backups(
            settings,
            engine=engine,
            replica=replica,
            disk=disk,
            cluster=identity.cluster,
            wall_ms=self.wall_clock.now_ms,
        )
        self._transfers = Transfers(
            settings,
            engine=engine,
            leadership=self.leadership,
            peers=peers,
            counters=counters,
            send=send_message,
            clock=clock,
            request_ids=request_ids,
        )
        self._members = MembersAdmin(
            settings,
            engine=engine,
            admission=admission,
            replica=replica,
            peers=peers,
            capacity=capacity,
            send=send_message,
            read=self.read,
            request_ids=request_ids,
        )
        self._founding = Founding(
            settings,
            engine=engine,
            admission=admission,
            send=send_message,
            background=background,
            disk=disk,
            wall_ms=wall_ms,
            request_ids=request_ids,
            now=now,
        )
        self.health = Health(
            settings,
            engine=engine,
            admission=admission,
            replica=replica,
            leadership=self.leadership,
            peers=peers,
            members=self._members,
            founding=self._founding,
            capacity=capacity,
            refusals=self.refusals,
            wall_clock=self.wall_clock,
            clock=clock,
            memory=memory,
            storage=storage,
        )
        self._handlers: dict[type[PeerMessage], Callable[[str, Any, float], None]] = {
            frames.Forward: self._proposer.on_forward,
            frames.ForwardRefused: requests.on_refused,
            frames.ReadRequest: self._reads.on_request,
            frames.ReadResponse: self._reads.on_response,
            frames.Status: self.health.on_status,
            frames.FoundingRequest: self._founding.on_request,
            frames.FoundingResponse: self._founding.on_response,
            frames.MembersRequest: self._members.on_request,
            frames.MembersResponse: self._members.on_response,
            frames.TransferRequest: self._transfers.on_request,
            frames.TransferResponse: self._transfers.on_response,
        }
        admission.on_change = self._follow_peers
        self._follow_peers()
        if engine.members is None:
            logger.info(self._founding.advice(now))

    # ---- called by the gateway and the fronts; see `NodeApi`

    @property
    def machine(self) -> Machine:
        return self.replica.machine

    @property
    def cluster_id(self) -> str | None:
        members = self.engine.members
        return None if members is None else members.cluster_id

    @property
    def applied_index(self) -> int:
        return self.engine.applied_index

    @property
    def in_progress(self) -> int:
        pending = self.requests.pending
        return len(pending) - pending.parked

    @property
    def parked(self) -> int:
        return self.requests.pending.parked

    @property
    def window(self) -> WriteWindow:
        return self.requests.pending.window

    def quotas(self) -> dict[str, FairQuota]:
        pending, memory = (
            self.requests.pending,
            self.machine.core.accounts.as_quota(self._capacity.quota),
        )
        return {"writes": pending.ordinary, "urgent-writes": pending.urgent, "memory-bytes": memory}

    def submit(
        self,
        command: Command,
        on_reply: OnReply,
        *,
        timeout_ms: int = 10_000,
        key: str | None = None,
        fingerprint: bytes | None = None,
        waits_for_leader: bool = False,
        principal: str = "",
        is_windowed: bool = False,
    ) -> int:
        try:
            self.health.check(command, principal, key)
            return self.requests.submit(
                command,
                on_reply,
                timeout_ms,
                key,
                fingerprint,
                waits_for_leader,
                principal,
                is_windowed,
            )
        except errors.CoterieError as error:
            self.refusals.add_error(error, command, principal)
            raise

    def issue(
        self, command: Command, on_reply: OnReply = ignore_reply, *, principal: str = ""
    ) -> None:
        self.requests.issue(command, on_reply, principal)

    def abandon(self, handle: int, *, is_cancelled: bool = False) -> None:
        self.requests.abandon(handle, is_cancelled=is_cancelled)

    def read(self, on_ready: OnReply, *, timeout_ms: int = 10_000) -> None:
        self.counters.reads += 1
        self._reads.add(on_ready, self._clock() + timeout_ms / 1000)
        self._wake()

    def on_applied(self, callback: Callable[[], None], /) -> Callable[[], None]:
        self._listeners[callback] = None
        return lambda: self._listeners.pop(callback, None)

    def now_ms(self) -> int:
        now, clock = self._clock(), self.leadership.term.clock
        guess_ms = clock.now_ms(now) if clock else self.replica.follower_clock.guess_ms(now)
        return max(self.machine.now_ms, guess_ms)

    def wall_ms(self) -> int:
        return self.wall_clock.now_ms()

    def stale_ms(self) -> int | None:
        return self.health.stale_ms()

    def status(self) -> ClusterStatus:
        return self.health.status()

    def finish_upgrade(self, on_reply: OnReply) -> None:
        # Soon, because a node may go back to the earlier version.
        self.submit(self._upgrades.command(self.status().nodes), on_reply, timeout_ms=3_000)

    def init(self, restore: RestoreOptions | None, on_reply: OnReply) -> None:
        self._sweep_at = self._clock()
        self._founding.init(restore, on_reply, self._sweep_at)
        self._wake()

    def receive_backup(self, name: str, offset: int, data: bytes) -> None:
        self._founding.receive_backup(name, offset, data, self._clock())

    def change_members(
        self, request: MembersRequest, on_reply: OnReply, *, timeout_ms: int = 10_000
    ) -> None:
        self._sweep_at = self._clock()
        self._members.request(request, on_reply, self._sweep_at, timeout_ms)
        self._wake()

    def backup(self) -> BackupStream | None:
        return self._backups.start(self._clock())

    def transfer(self, to: str | None, on_reply: OnReply) -> None:
        self._transfers.request(to, on_reply)
        self._wake()

    # ---- called by the driver

    def connected(self, peer: str) -> None:
        """The connection to `peer` is established: send again what may have been lost."""
        self._peers.connect(peer)
        self.engine.connected(peer)
        if peer == self.engine.leader:
            self.requests.send_unresolved(self._clock())
        # The status is sent at the end of the next round, because the current term may not be on
        # disk yet.
        self._status_at = self._clock()
        self._wake()

    def disconnected(self, peer: str) -> None:
        """The connection to `peer` is closed."""
        self._peers.disconnect(peer)
        # Its data folder can be exchanged now, and this node may be restarted before it is back.
        self._store_at = self._status_at = self._clock()
        self._transfers.on_disconnected(peer)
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

    def drain(self) -> None:
        """Accept no new commands. Requests in progress continue, but parked ones leave their queues."""
        self.health.is_draining = True
        self._store_at = self._status_at = self._clock()
        self.requests.drain()

    def close(self) -> None:
        """Respond to all waiting requests and close the journal. No round may follow."""
        self.requests.close()
        self._reads.close()
        self._founding.close()
        self.engine.close()

    def end_backup(self) -> None:
        """End the process of a backup, and wait for it. Call this when no client reads the backup any more."""
        self._backups.close()

    # ---- the round

    def round(self) -> float:
        """Run one round: process messages and requests, run one tick, write to disk, send messages.

        Returns:
            seconds until the next round is due; 0 means immediately.
        Raises:
            RestartNeeded: the process must start again; see `EngineSettings.swap_bytes_max`.
            Exception: any other exception is fatal; the process must stop.
        """
        if self.begin_round():
            self.wait_for_disk()
        return self.end_round()

    def begin_round(self) -> bool:
        """Run the part of a round before the disk sync.

        Returns:
            whether `wait_for_disk` must be called before `end_round`. It may run in a thread. Until
            `end_round`, no other round may begin, but all other methods may be called.
        """
        engine, replica, settings = self.engine, self.replica, self.settings
        self.identity.check_not_a_copy()
        engine.committed = self._admission.committed
        now = self.health.round_at = self._clock()
        self._proposer.begin_round(now)
        self.counters.rounds += 1
        inbox, self._inbox, self._inbox_bytes = self._inbox, [], 0
        for sender, frame in inbox:
            self._on_frame(sender, frame, now)
        self._follow_leadership(now)
        if now >= self._sweep_at:
            self._sweep_at = now + settings.sweep_every
            self._sweep(now)
        if self.leadership.term.clock and replica.machine.schedules.due_times:
            self._scheduler.step(self.leadership.term)
        self.requests.submit_renewals(now)
        if self.requests.has_new:
            self.requests.send_new(now)
        if self._reads.has_new and not replica.digests.verdict:
            self._reads.ask_leader(now)
        if engine.tick_wanted or now >= self._tick_at:
            engine.tick(self._send_ahead)
            self._tick_at = self._clock() + engine.next_tick_in(settings.round_every)
            self._follow_leadership(now)
        elif self._proposer.has_payload():
            engine.propose()
            self._tick_at = now + settings.round_every
        elif engine.commit_index > engine.applied_index and self.in_progress:
            engine.apply_committed()
        self._follow_state()
        return engine.begin_flush(self._send_frame, self._push)

    def wait_for_disk(self) -> float:
        """Write the new data to disk and sync it; return the duration in seconds."""
        began = self._clock()
        self.engine.wait_for_disk()
        seconds = self._clock() - began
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
            self._report(now)
        return self._next_round(now)

    def _on_frame(self, sender: PeerHello, frame: bytes, now: float) -> None:
        peer = sender.node
        self._peers.note_frame(peer, now)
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
            try:
                engine.receive(peer, message)
            except LogsDiverged as error:
                self.identity.mark_as_diverged(str(error))
                raise
            stored = positions.stored_by_sender(message, engine)
            admission.note(sender.identity, sender.start, stored)
            return
        if type(message) is Status:
            admission.learn(sender, message, positions.position_at(engine, engine.last_index))
            self.identity.check_not_a_copy()
        self._handlers[type(message)](peer, message, now)

    def _send_ahead(self) -> None:
        self.engine.send_ahead(self._send_frame, self._push)

    def _sweep(self, now: float) -> None:
        """Let each part check its deadlines."""
        self._follow_digests()
        if self.replica.digests.is_diverged and self.engine.is_leader:
            self._transfers.request(None, ignore_reply)
        self._consider_upgrade(now)
        self.requests.sweep(now)
        error: errors.CoterieError | None = None
        without_leader = 0.0 if self.engine.leader is not None else now - self.leadership.lost_at
        if without_leader >= self.settings.no_leader_after:
            error = no_leader(definite=True)
        elif self.replica.digests.verdict:
            error = errors.NotReady(self.replica.digests.verdict)
        self._reads.sweep(now, error)
        self._members.step(now)
        self._founding.step(now)
        self._transfers.sweep(now)
        self._backups.sweep(now)
        self.engine.is_snapshot_due = (
            self.replica.is_snapshot_due() or self._capacity.needs_smaller_snapshot
        )
        if self.health.has_readiness_changed(now):
            self._status_at = now

    def _report(self, now: float) -> None:
        """Send the status to the peers. All that it states is on disk."""
        admission, engine = self._admission, self.engine
        self._upgrades.check_not_left_behind()
        self._status_at = now + self.settings.status_every
        self.health.measure(now)
        self._transfers.choose_leader(now)
        self.health.log_progress(now)
        admission.committed = max(admission.committed, positions.last_committed(engine))
        position = positions.position_at(engine, engine.commit_index)
        admission.note(self.identity.unique, self.identity.start, position)
        # In a deleted folder, these writes would fail and end the process, which has the last copy of the data.
        is_whole = self.health.missing_file is None
        engine.may_compact = is_whole and not self.replica.replay.is_pending
        if is_whole:
            if self.health.has_disk_space:
                self.identity.store_backup(self.replica.last_backup)
            if now >= self._store_at:
                self._store_at = now + _STORE_EVERY_S
                admission.store()
        sync_s = self.leadership.term.pace.sync_s = self._transfers.sync_times.mean_s
        self.window.delay_s = self.settings.after(
            DELAY_S + _SYNCS_PER_WRITE * sync_s, round_trips=2
        )
        frame = frames.encode(self.health.message(now, wall_ms=self._wall_ms(), sync_s=sync_s))
        for peer in self._peers.connected:
            self._send_frame(peer, frame)

    def _next_round(self, now: float) -> float:
        if self.engine.tick_wanted or self._inbox:
            return 0.0
        # The status may be a little late, so that it is sent together with a heartbeat.
        delay = max(min(self._tick_at, self._status_at + self.settings.sweep_every) - now, 0.0)
        return min(
            delay,
            self.requests.renewals_due_in(now),
            self._proposer.due_in(now, has_new=self.requests.has_new),
        )

    # ---- changes that concern several parts

    def _follow_leadership(self, now: float) -> None:
        engine = self.engine
        if self.leadership.follow(now, is_transferring=self._transfers.has_handed_over):
            self._admission.lead(engine.is_leader)
            self._status_at = now
            if engine.leader is not None:
                self._transfers.on_new_leader()
                self._reads.on_new_leader()
                self.requests.send_unresolved(now)
        if not self.leadership.term.clock and engine.is_settled_leader:
            self._proposer.lead(now)
            # Before its first entry, because the quota can depend on the entries that it has just applied.
            self.health.measure(now)
            # The followers are ready when they know what is committed.
            self._status_at = now
            # Now, because a new cluster serves no client before it has its level.
            self._consider_upgrade(now)

    def _follow_state(self) -> None:
        """Complete the reads that have waited for the local state, and call the listeners."""
        replica = self.replica
        if self._reads.has_confirmed and not replica.digests.verdict:
            self._reads.serve()
        if replica.machine.index != self._notified_index:
            self._notified_index = replica.machine.index
            self._proposer.on_applied(self._clock())
            # The new state may cause more work, such as a snapshot, so this node is not idle yet.
            self._tick_at = min(self._tick_at, self.health.round_at + self.settings.round_every)
            for listener in list(self._listeners):
                listener()

    def _follow_peers(self) -> None:
        """Report the members, connect to them, and close the connections that are no longer allowed."""
        settings, engine = self.settings, self.engine
        others = [name for name in self._members.shown() or settings.peers if name != settings.node]
        if tuple(others) != self._peers.names:
            # If a member was removed, its `memory_max` must no longer limit the others.
            self._status_at = self._clock()
        self._peers.follow(others)
        voters = engine.members.voters if engine.members else settings.peers
        self.wall_clock.follow(name for name in voters if name != settings.node)
        has_leader = engine.leader is not None
        self._follow(
            addresses_to_dial(settings.node, engine.members, settings.peers, has_leader=has_leader)
        )

    def _follow_digests(self) -> None:
        """Stop serving if the state of this node is in doubt, and also leading if most nodes have another."""
        digests = self.replica.digests
        if digests.judge(self._peers.names, self._peers.is_connected):
            self.engine.may_lead = not digests.is_diverged
            if digests.is_diverged:
                self.replica.replay.forget()
            if digests.verdict:
                detail = "the state of this node may be wrong; repeat at another node"
                self.requests.fail_clients(errors.Timeout(detail))

    def _consider_upgrade(self, now: float) -> None:
        term = self.leadership.term
        if term.clock and self._upgrades.is_possible:
            self._upgrades.step(term, self.status().nodes, now)
