"""Connection state and reported status of the other nodes."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol

from coterie.api.cluster import LimitReached
from coterie.api.cluster_symptoms import ROUND_TRIP_MS_MAX, lack_of_cpu
from coterie.node.capacity import Report
from coterie.wire.frames import PeerMessage, Status, Storage

Send = Callable[[str, PeerMessage], None]
"""Sends a message to a peer, and may drop it."""

ROUND_TRIP_MARGIN_MS: Final = 50
"""The timeouts also suit a round trip that is longer than the setting by this much."""

# Number of recent round trips to keep. The shortest one counts, because the others include time in queues.
_ROUND_TRIPS_KEPT: Final = 10


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One member as known to this node. `state` is leader, follower, candidate or unreachable.

    clock_skew_ms: how far its wall clock is ahead of this node's; None if unknown.
    newest_level: the newest feature level that its version reads; None if it has not reported recently.
    diverged: its state differs from that of this node; for this node, from that of most nodes.
    address: the address of the node for its peers. member: voter, learner, joining (a learner that becomes a voter when
    it has the log), lost (a member that came back without its data, or with an old copy) or none.
    why_not_promoted: see `membership.why_not_promoted`.
    memory: used share of its memory limit. storage, backup_at_ms, access, expired_certificates,
    not_connected_to, round_trip_ms, measured_round_trip_ms, leader_priority, why_not_ready, problems, measures,
    lag_ms, limits_reached: see `Status`.
    """

    id: str
    http: str
    state: str
    applied: int
    lag: int
    connected: bool
    last_heard_ms: int | None
    digest: str
    version: str
    fronts: dict[str, str]
    clock_skew_ms: int | None = None
    newest_level: int | None = None
    diverged: bool = False
    address: str = ""
    member: str = "none"
    why_not_promoted: str | None = None
    memory: float | None = None
    storage: Storage | None = None
    backup_at_ms: int | None = None
    access: bool | None = None
    expired_certificates: tuple[str, ...] = ()
    not_connected_to: tuple[str, ...] = ()
    round_trip_ms: int | None = None
    measured_round_trip_ms: int | None = None
    leader_priority: int | None = None
    why_not_ready: str | None = None
    problems: tuple[str, ...] = ()
    measures: dict[str, int] = field(default_factory=dict)
    lag_ms: int | None = None
    limits_reached: tuple[LimitReached, ...] = ()

    @property
    def is_working(self) -> bool:
        """Whether it is reachable and ready, and stores its data."""
        if self.state == "unreachable" or self.diverged or self.why_not_ready:
            return False
        return self.storage is None or self.storage.missing_file is None


class RoundTrips(Protocol):
    """The part of a `NodeStatus`, or of its view in a client, that is about round trips."""

    @property
    def id(self) -> str: ...
    @property
    def member(self) -> str: ...
    @property
    def round_trip_ms(self) -> int | None: ...
    @property
    def measured_round_trip_ms(self) -> int | None: ...
    @property
    def measures(self) -> Mapping[str, int]: ...


def why_round_trips_are_long(
    node: RoundTrips, nodes: Sequence[RoundTrips]
) -> Literal["distance", "cpu", "network"] | None:
    """Return why a node measures longer round trips than its `round_trip_ms` allows; None if it does not.

    Messages also wait on a full link, and at a node that lacks CPU time. No setting helps there.
    """
    measured = node.measured_round_trip_ms or 0
    if node.round_trip_ms is None or measured <= node.round_trip_ms + ROUND_TRIP_MARGIN_MS:
        return None
    if measured > ROUND_TRIP_MS_MAX:
        return "network"
    return "cpu" if any(lack_of_cpu(one.id, one.measures) for one in nodes) else "distance"


def round_trip_problems(nodes: Sequence[RoundTrips]) -> dict[str, str]:
    """Describe where `round_trip_ms` is too low, by node, and whether it differs among voters, as "".

    A distant learner may have a higher value than the voters, because it takes no part in elections.
    """
    problems = {
        node.id: f"{node.id} measures {node.measured_round_trip_ms} ms to a voter, but has round_trip_ms = {node.round_trip_ms}"
        for node in nodes
        if why_round_trips_are_long(node, nodes) == "distance"
    }
    voters = [node for node in nodes if node.member == "voter" and node.round_trip_ms is not None]
    if len({node.round_trip_ms for node in voters}) > 1:
        values = ", ".join(f"{node.id} has {node.round_trip_ms}" for node in voters)
        problems[""] = f"round_trip_ms differs among the voters: {values}"
    return problems


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The state of the cluster as known to this node.

    memory: resident memory of this node, as a share of its `memory_max`.
    quota: bytes for the state; 0 if there is no limit.
    why_full: why this node refuses new data.
    voters: the members that count in majorities, also if they are lost.
    uncommitted_voters: the voters after a change of the members that is not committed; else empty.
    refusals: why a handshake was refused, for members that are not connected.
    """

    cluster: str
    node: str
    leader: str | None
    term: int
    commit: int
    applied: int
    digest: str
    role: str
    ready: bool
    why_not_ready: str | None
    stale_ms: int | None
    nodes: tuple[NodeStatus, ...]
    level: int = 1
    cluster_id: str | None = None
    memory: float = 0.0
    quota: int = 0
    why_full: str | None = None
    voters: tuple[str, ...] = ()
    uncommitted_voters: tuple[str, ...] = ()
    refusals: Mapping[str, str] = field(default_factory=dict)

    @property
    def missing_connections(self) -> list[tuple[str, str]]:
        """The pairs of members that this node reaches, but that do not reach each other."""
        reached = {node.id: node for node in self.nodes if node.state != "unreachable"}
        pairs = {
            (min(name, other), max(name, other))
            for name, node in reached.items()
            for other in node.not_connected_to
            if other in reached
        }
        return sorted(pairs)

    @property
    def failures_tolerated(self) -> int:
        """How many more voters may fail while a majority remains in which all reach each other.

        Each pair without a connection counts as the failure of one of the two.
        """
        working = {node.id for node in self.nodes if node.member == "voter" and node.is_working}
        missing = self.missing_connections
        while ends := Counter(n for pair in missing if working.issuperset(pair) for n in pair):
            working.remove(max(ends, key=ends.__getitem__))
        return max(0, len(working) - len(self.voters) // 2 - 1)


@dataclass(slots=True)
class _Received:
    status: Status | None = None
    at: float = float("-inf")
    status_at: float = float("-inf")
    round_trips_ms: deque[int] = field(default_factory=lambda: deque(maxlen=_ROUND_TRIPS_KEPT))


class Peers:
    """The other members. Times are monotonic seconds.

    Attributes:
        names: the peers to report.
    Args:
        fresh_for: a peer without a message for this time is unreachable.
    """

    def __init__(self, names: Iterable[str], *, fresh_for: float) -> None:
        self.names = tuple(names)
        self._received: defaultdict[str, _Received] = defaultdict(_Received)
        self._connected: set[str] = set()
        self._fresh_for = fresh_for

    @property
    def connected(self) -> list[str]:
        """Return the connected peers, in order of their names."""
        return sorted(self._connected)

    @property
    def not_connected(self) -> tuple[str, ...]:
        """Return the other peers."""
        return tuple(name for name in self.names if name not in self._connected)

    def is_connected(self, peer: str | None) -> bool:
        """Return whether messages can be sent to a peer."""
        return peer in self._connected

    def is_reachable(self, peer: str, now: float) -> bool:
        """Return whether a peer is connected, and has sent a message recently."""
        return peer in self._connected and now - self._received[peer].at < self._fresh_for

    def connect(self, peer: str) -> None:
        """The connection to `peer` is established."""
        self._connected.add(peer)

    def disconnect(self, peer: str) -> None:
        """The connection to `peer` is closed."""
        self._connected.discard(peer)

    def follow(self, names: Iterable[str]) -> None:
        """Report these nodes from now on."""
        self.names = tuple(names)

    def note_frame(self, peer: str, now: float) -> None:
        """Note that a valid frame of `peer` was received."""
        self._received[peer].at = now

    def note(self, peer: str, status: Status, now: float) -> None:
        """Store the status reported by `peer`."""
        self._received[peer].status = status
        self._received[peer].status_at = now

    def note_echo(self, peer: str, echo_ms: int, now: float) -> None:
        """Measure a round trip; see `Status.echoes_ms`."""
        # An echo from before a restart of this machine can be ahead of its clock.
        if (round_trip_ms := int(now * 1000) - echo_ms) >= 0:
            self._received[peer].round_trips_ms.append(round_trip_ms)

    def echoes_ms(self, now: float) -> dict[str, int]:
        """Return the echoes for the status of this node."""
        return {
            peer: status.sent_ms + int((now - self._received[peer].status_at) * 1000)
            for peer in sorted(self._connected)
            if (status := self._received[peer].status) is not None and status.sent_ms is not None
        }

    def longest_round_trip_ms(self, among: Collection[str]) -> int | None:
        """Return the longest round trip to one of these peers; None until one is measured."""
        kept = (self._received[peer].round_trips_ms for peer in self._connected if peer in among)
        return max((min(some) for some in kept if len(some) == _ROUND_TRIPS_KEPT), default=None)

    def current(self, now: float) -> dict[str, Status]:
        """Return the status of each connected peer that has reported recently."""
        return {
            peer: received.status
            for peer, received in sorted(self._received.items())
            if received.status is not None
            and peer in self._connected
            and now - received.status_at < 2 * self._fresh_for
        }

    def replaying(self, now: float) -> set[str]:
        """Return the peers that report that they replay their logs."""
        return {peer for peer, status in self.current(now).items() if status.is_replaying}

    def has_replayed(self, peer: str, now: float) -> bool:
        """Return whether a peer reports that it does not replay its log."""
        status = self.current(now).get(peer)
        return status is not None and not status.is_replaying

    def reports(self, now: float, members_index: int) -> dict[str, Report]:
        """Return the memory and disk of the peers that have reported recently.

        Args:
            members_index: log position of the members in force.
        """
        return {
            peer: Report(
                status.memory / 1_000,
                status.storage,
                status.applied_index >= members_index,
                status.memory_max,
                status.why_not_ready is None,
            )
            for peer, received in self._received.items()
            if (status := received.status) is not None
            and now - received.status_at < 2 * self._fresh_for
        }

    def memory_limits(self) -> dict[str, int]:
        """Return the `memory_max` that each peer has reported last, even if it is absent now."""
        return {
            peer: received.status.memory_max
            for peer, received in self._received.items()
            if received.status is not None
        }

    def statuses(
        self,
        now: float,
        *,
        leader: str | None,
        commit_index: int,
        skews_ms: Mapping[str, int],
        differing: Collection[str],
    ) -> list[NodeStatus]:
        """Return the status of every peer as known to this node."""
        return [
            self._status(
                peer, self._received[peer], now, leader, commit_index, skews_ms.get(peer), differing
            )
            for peer in self.names
        ]

    def _status(
        self,
        peer: str,
        received: _Received,
        now: float,
        leader: str | None,
        commit_index: int,
        skew_ms: int | None,
        differing: Collection[str],
    ) -> NodeStatus:
        status = received.status
        is_fresh = now - received.status_at < 2 * self._fresh_for
        is_connected = peer in self._connected
        applied = 0 if status is None else status.applied_index
        if not self.is_reachable(peer, now):
            state = "unreachable"
        elif peer == leader:
            state = "leader"
        elif status is None or status.role == "leader":
            state = "follower"
        else:
            state = status.role
        return NodeStatus(
            id=peer,
            http="" if status is None else status.http,
            state=state,
            applied=applied,
            lag=max(0, commit_index - applied),
            connected=is_connected,
            last_heard_ms=None if received.at == float("-inf") else int((now - received.at) * 1000),
            digest="" if status is None else status.digest,
            version="" if status is None else status.version,
            fronts={} if status is None else status.fronts,
            clock_skew_ms=skew_ms,
            newest_level=status.newest_level if status is not None and is_fresh else None,
            diverged=peer in differing,
            memory=None if status is None else status.memory / 1_000,
            storage=None if status is None else status.storage,
            backup_at_ms=None if status is None else status.backup_at_ms,
            access=None if status is None else status.access,
            expired_certificates=() if status is None else status.expired_certificates,
            not_connected_to=() if status is None else status.not_connected_to,
            round_trip_ms=None if status is None else status.round_trip_ms,
            measured_round_trip_ms=None if status is None else status.measured_round_trip_ms,
            leader_priority=None if status is None else status.leader_priority,
            why_not_ready="it has not reported yet" if status is None else status.why_not_ready,
            problems=() if status is None else status.problems,
            measures={} if status is None else status.measures,
            lag_ms=status.lag_ms if status is not None and is_fresh else None,
            limits_reached=status.limits_reached if status is not None and is_fresh else (),
        )
