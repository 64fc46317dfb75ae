"""The settings and event counters of a node."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from coterie.api.limits import KEY_MIN_AGE_MS
from coterie.api.schema import levels
from coterie.peers.transport import TransportTimeouts
from coterie.replication.engine import EngineSettings
from coterie.storage.journal import SEGMENT_BYTES


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The settings of a node. Durations are in seconds.

    Attributes:
        peers: addresses of the other nodes by name, as the settings name them.
        address: the address of this node for its peers; may be empty.
        listen_first: after its start, an empty node takes part in no foundation for this time, in which
            members of an existing cluster dial it.
        round_trip: the longest round trip to a peer; 0 in one data centre. See `after`.
        replace_lost: replace a member that comes back with an empty data folder.
        http: address of this node's HTTP API for clients.
        fronts: address of every enabled front, by name.
        access: clients need access tokens.
        key_min_age_ms: the time for which Idempotency-Keys are kept while this node is the leader.
        memory_max: the memory limit in bytes; 0 if there is none.
        snapshot_steps: the work between two snapshots of a small state; see `kernel/budget.py`.
        forward_bytes_max: total size of requests that another leader has received and not answered.
        inbox_bytes_max: total size of frames from peers that may wait for the next round.
        round_every: maximum time between two rounds, unless the node only waits for a heartbeat.
        sweep_every: interval between two checks of the requests in progress.
        time_every: maximum time between two entries while there are deadlines. A new leader
            continues from the last entry, so this limits the delay of a deadline.
        status_every: interval between two status messages to the peers.
        newest_level: the newest feature level that this version reads.
        finish_upgrade_after: the leader raises the feature level when all nodes have been able to read
            the new one for this time; None: only on request.
        slow_disk_after: a leader whose disk is much slower than that of a follower hands over after
            this time.
        leader_priority: a leader hands over to a voter with a higher one.
        priority_after: the time for which a voter with a higher priority must have been healthy.
    """

    node: str
    peers: Mapping[str, str] = field(default_factory=dict)
    address: str = ""
    listen_first: float = 1.0
    round_trip: float = 0.0
    replace_lost: bool = False
    http: str = ""
    version: str = ""
    fronts: dict[str, str] = field(default_factory=dict)
    access: bool = False
    key_min_age_ms: int = KEY_MIN_AGE_MS
    memory_max: int = 0
    engine: EngineSettings = field(default_factory=EngineSettings)
    segment_bytes: int = SEGMENT_BYTES
    snapshot_steps: int = 700_000
    pending_max: int = 20_000
    queue_requests_max: int = 50_000
    queue_bytes_max: int = 64 << 20
    forward_bytes_max: int = 16 << 20
    inbox_bytes_max: int = 128 << 20
    round_every: float = 0.02
    sweep_every: float = 0.1
    time_every: float = 0.5
    status_every: float = 0.5
    newest_level: int = levels.LEVEL
    finish_upgrade_after: float | None = None
    slow_disk_after: float = 10.0
    leader_priority: int = 0
    priority_after: float = 10.0

    def after(self, seconds: float, *, round_trips: int) -> float:
        """Return a timeout that is `seconds` in one data centre, and grows by some round trips."""
        return seconds + round_trips * self.round_trip

    @property
    def resend_after(self) -> float:
        """After this time without an outcome, a follower checks whether a request was lost."""
        return self.after(1.0, round_trips=2)

    @property
    def read_again_after(self) -> float:
        """After this time without a response, a follower repeats the request for a read."""
        return self.after(0.3, round_trips=2)

    @property
    def no_leader_after(self) -> float:
        """Time that a request waits for a leader: the longest election timeout, and an election."""
        return self.after(2.5, round_trips=12)

    @property
    def unreachable_after(self) -> float:
        """A peer without a message for this time is shown as unreachable."""
        return self.after(2 * self.status_every, round_trips=4)

    @property
    def transport(self) -> TransportTimeouts:
        """The timeouts of the connections to peers. TCP, TLS and the handshake take five round trips."""
        near = TransportTimeouts()
        return replace(
            near,
            silence_s=self.after(near.silence_s, round_trips=4),
            handshake_s=self.after(near.handshake_s, round_trips=5),
        )


SYNC_BOUNDS_S = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 1.0, math.inf)


@dataclass(slots=True)
class Counters:
    """Event counters since the start.

    Attributes:
        entries_pipelined: sealed entries that followed an uncommitted one.
        sync_buckets: numbers of syncs, by the first of SYNC_BOUNDS_S that they did not exceed.
    """

    rounds: int = 0
    entries_sealed: int = 0
    entries_pipelined: int = 0
    commands_sealed: int = 0
    entries_applied: int = 0
    commands_applied: int = 0
    commands_taken: int = 0
    commands_forwarded: int = 0
    commands_resent: int = 0
    reads: int = 0
    frames_refused: int = 0
    leader_changes: int = 0
    syncs: int = 0
    sync_seconds: float = 0.0
    sync_buckets: list[int] = field(default_factory=lambda: [0] * len(SYNC_BOUNDS_S))

    def count_sync(self, seconds: float) -> None:
        """Count a disk sync of this duration."""
        self.syncs += 1
        self.sync_seconds += seconds
        self.sync_buckets[bisect_left(SYNC_BOUNDS_S, seconds)] += 1
