"""Which nodes may connect to this one, and which of their messages count.

All of them have proved that they know the cluster's secret. Plain objects without I/O, except for what
`Identity` stores: an old copy of a data folder must also be refused after a restart of its peers.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from coterie.storage import copies
from coterie.storage.identity import Identity
from coterie.wire.frames import (
    Acknowledged,
    AppendResponse,
    PeerMessage,
    Position,
    PreVoteResponse,
    RaftMessage,
    SnapshotResponse,
    Status,
    VoteResponse,
)
from coterie.wire.members import FormerAddress, Members

FIELD_BYTES_MAX = 128
"""Maximum length of a cluster name, node name or identity in UTF-8."""

DIVERGED: Final = f"has other committed entries: {copies.KEEP_FOLDER}"

_COUNTED: Final = frozenset({AppendResponse, SnapshotResponse, VoteResponse, PreVoteResponse})
"""Messages that count for a majority."""

_Text = Annotated[str, msgspec.Meta(max_length=FIELD_BYTES_MAX)]
_Number = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class Reason(enum.IntEnum):
    """Why a handshake failed; REFUSED contains the number."""

    MALFORMED = 1
    VERSION = 2
    SECRET = 3
    CLUSTER = 4
    WRONG_NODE = 5
    ITSELF = 6
    REMOVED = 7
    IDENTITY = 8
    START = 9
    LEVEL = 10
    CERTIFICATE = 11
    DIVERGED = 12


class PeerRefusal(NamedTuple):
    """Why a peer is not accepted. `is_proven`: the refusing node has authenticated it."""

    reason: Reason
    detail: str
    is_proven: bool = False


class PeerHello(msgspec.Struct, frozen=True, kw_only=True):
    """What a node says of itself. Unknown fields are ignored, so later versions can add some.

    Attributes:
        cluster: name of the cluster in the settings.
        cluster_id: random id of the cluster; empty for a node that belongs to none yet.
        identity: random id of the data folder; empty for a `Probe`.
        start: id of this start. history: the ids of the latest starts of the data folder.
        least, most: feature levels that the node can read.
        began: see `Identity.began`. acknowledged: the known positions of the other side.
        committed: see `Admission`. sample: the digest of a committed entry. leads: it is the leader.
    """

    cluster: _Text
    node: _Text
    identity: _Text
    start: _Text
    history: tuple[_Text, ...] = ()
    cluster_id: _Text = ""
    least: _Number = 1
    most: _Number = 1
    began: dict[_Text, Position] = {}
    acknowledged: Acknowledged = {}
    committed: tuple[_Number, _Number] = (0, 0)
    sample: tuple[_Number, _Number, _Number] | None = None
    leads: bool = False


class Admission:
    """Introduces this node, and decides which others are accepted.

    Args:
        identity: the identity of this node's data folder; it stores the starts of the peers.
        secrets: the secrets of the cluster. The first one is used to connect, and all are accepted. They can
            change.

    Attributes:
        members: the members in force; None until this node belongs to a cluster.
        removed: identities of nodes whose removal is committed. Before that, such a node may still be
            elected, and then it takes the removal back.
        levels: the least and the greatest feature level that this version can read.
        level: feature level of the cluster.
        peers: the latest accepted hello of each node.
        refused_by: why peers refuse this node, by their names.
        refusals: by peer, why the last handshake was refused, by either side.
        reached: the peers that this node has dialled successfully.
        contact: while this node belongs to no cluster, the latest member of one that it has met.
        committed: term and index of the last entry that this node or a peer knows to be committed.
        sample_at: see `replication.positions.sample_at`.
        on_change: called when the open connections must be checked again.
    Raises:
        ValueError: a secret is empty, or a name is empty or too long.
    """

    def __init__(self, identity: Identity, secrets: Sequence[bytes]) -> None:
        if not all(secrets) or not secrets:
            raise ValueError("the secret of the cluster is missing")
        for what, text in (
            ("cluster name", identity.cluster),
            ("node name", identity.node),
            ("identity", identity.unique),
        ):
            if not 0 < len(text.encode()) <= FIELD_BYTES_MAX:
                raise ValueError(f"{what} {text!r} must take 1 to {FIELD_BYTES_MAX} bytes")
        self.secrets = secrets
        self.members: Members | None = None
        self.removed: Collection[str] = ()
        self.levels = 1, 1
        self.level = 1
        self.peers: dict[str, PeerHello] = {}
        self.refused_by: dict[str, PeerRefusal] = {}
        self.refusals: dict[str, str] = {}
        self.reached: set[str] = set()
        self._unproven: set[str] = set()
        self.contact: PeerHello | None = None
        self.committed = 0, 0
        self.on_change: Callable[[], None] = lambda: None
        self.sample_at: Callable[[int | None], copies.Sample | None] = lambda index: None
        self.identity = identity
        self._leads = False
        # By name, the identity of a member that came back with an empty folder or an old copy.
        self._lost: dict[str, str] = {}
        self._acknowledged = {
            folder: dict(known) for folder, known in identity.acknowledged.items()
        }

    @property
    def node(self) -> str:
        """The name of this node."""
        return self.identity.node

    @property
    def cluster_id(self) -> str:
        """The id of the cluster of this node; empty if it belongs to none yet."""
        return self.identity.cluster_id if self.members is None else self.members.cluster_id

    # ---- connections

    def hello(self, peer: str, folder: str = "") -> PeerHello:
        """Return the current hello of this node for a peer.

        Args:
            folder: identity of the peer's data folder; default: the one that the members name.
        """
        identity, (least, most) = self.identity, self.levels
        theirs = folder or self._identity_of(peer)
        return PeerHello(
            cluster=identity.cluster,
            cluster_id=self.cluster_id,
            node=identity.node,
            identity=identity.unique,
            start=identity.start,
            history=identity.history,
            least=least,
            most=most,
            began=copies.latest(identity.began),
            acknowledged={theirs: self._seen_of(theirs)} if theirs else {},
            committed=self.committed,
            sample=self.sample_at(None),
            leads=self._leads,
        )

    def probe(self, former: FormerAddress) -> Probe:
        """Return a probe that stops an old copy at a former place."""
        seen = {former.identity: self._seen_of(former.identity)}
        return Probe(self.identity.cluster, self.node, self.secrets, seen)

    def meet(self, peer: PeerHello) -> None:
        """Learn from an authenticated peer, also if one side refuses the other."""
        if peer.cluster_id and not self.cluster_id:
            self.contact = peer
        self._check_own_folder(peer.node, peer.acknowledged)

    def admit(self, peer: PeerHello, own: PeerHello | None = None) -> PeerRefusal | None:
        """Accept the authenticated peer of a new connection, or return why it is refused; see `check`."""
        refusal = self.check(peer, own)
        if refusal is None:
            self.peers[peer.node] = peer
            if own is not None:
                self.reached.add(peer.node)
            if copies.has_gap(peer.history, peer.began, self._seen_of(peer.identity)):
                # An old copy detects this itself, and stops before it sends a message.
                self._unproven.add(peer.node)
            else:
                self._believe(peer)
        elif peer.identity:
            self.refusals[peer.node] = f"{self.node} refused it: {refusal.detail}"
            if refusal.reason in (Reason.IDENTITY, Reason.START):
                self._lost[peer.node] = self._identity_of(peer.node)
            self._stop_if_diverged(peer, refusal)
        return refusal

    def _believe(self, peer: PeerHello) -> None:
        """Learn the start and the last committed entry of a peer that is not an old copy."""
        self._unproven.discard(peer.node)
        if self.identity.knows_starts:
            self.identity.learn_start(peer.identity, peer.start)
        if peer.cluster_id == self.cluster_id:
            self.committed = max(self.committed, peer.committed)

    def _stop_if_diverged(self, peer: PeerHello, refusal: PeerRefusal) -> None:
        """Stop for good if a leader has another log. After its next snapshot, this would not be noticed."""
        if refusal.reason is Reason.DIVERGED and peer.leads:
            self.identity.mark_as_diverged(f"{peer.node} is the leader, and {DIVERGED}")

    def note_refusal(self, peer: str, refusal: PeerRefusal, hello: PeerHello | None) -> None:
        """Remember that a peer has refused this node; `hello` is None unless it has proved this."""
        if hello is not None:
            self._stop_if_diverged(hello, refusal)
        self.refused_by[peer] = refusal
        self.refusals[peer] = f"it refused {self.node}: {refusal.detail}"

    def check(self, peer: PeerHello, own: PeerHello | None) -> PeerRefusal | None:
        """Return why a connection is not allowed, or no longer; None if it is.

        Args:
            own: the hello of this node on it; None if it was not sent yet.
        """
        name = peer.node
        if peer.cluster != self.identity.cluster:
            return PeerRefusal(
                Reason.CLUSTER,
                f"{name} belongs to cluster {peer.cluster!r}, this node to "
                f"{self.identity.cluster!r}",
            )
        if not peer.identity:
            return PeerRefusal(Reason.MALFORMED, f"{name} sent no identity")
        if self.cluster_id and peer.cluster_id not in ("", self.cluster_id):
            return PeerRefusal(
                Reason.CLUSTER,
                f"{name} belongs to another cluster with the same name: one of them was "
                "restored or created again",
            )
        if self.cluster_id and own is not None and not (own.cluster_id or peer.cluster_id):
            # Neither side would notice if the other one joined another cluster.
            return PeerRefusal(Reason.CLUSTER, "this node has joined a cluster, and connects again")
        if peer.identity in self.removed:
            return PeerRefusal(Reason.REMOVED, f"{name} was removed from this cluster")
        # A follower accepts another folder of the same cluster: newer members, which have not arrived here,
        # may name it.
        if self._is_other_folder(peer) and (self._leads or not peer.cluster_id):
            return PeerRefusal(
                Reason.IDENTITY,
                f"{name} has lost its data: it has the identity {peer.identity} instead of "
                f"{self._identity_of(name)}; run coterie members replace {name}",
            )
        if self.members is not None and peer.most < self.level:
            return PeerRefusal(
                Reason.LEVEL,
                f"{name} reads feature levels up to {peer.most}, but the cluster uses "
                f"{self.level}: upgrade it",
            )
        if copies.is_old_copy(peer.history, peer.began, self._seen_of(peer.identity)):
            return PeerRefusal(
                Reason.START,
                f"{name} has acknowledged more than it has now: its data folder is an old copy, or a "
                f"copy of it runs; start it with an empty one and run coterie members replace {name}",
            )
        if peer.sample and peer.cluster_id == self.cluster_id:
            ours = self.sample_at(peer.sample[0])
            if ours is not None and ours[:2] == peer.sample[:2] and ours != peer.sample:
                return PeerRefusal(Reason.DIVERGED, f"{name} {DIVERGED}")
        return None

    def lead(self, leads: bool) -> None:
        """Note that the leader has changed, and whether it is this node. The first leader begins to vouch for starts."""
        self._leads = leads
        if leads and not self.identity.knows_starts:
            self.identity.learn_start(self.identity.unique, self.identity.start)
        self.on_change()

    def is_refused(self, reason: Reason) -> bool:
        """Return whether a member has proved that it refuses this node for this reason."""
        return self.members is not None and any(
            refusal.reason is reason and refusal.is_proven for refusal in self.refused_by.values()
        )

    def is_lost(self, name: str, *, is_connected: bool) -> bool:
        """Return whether a member came back with an empty data folder, another one, or an old copy."""
        if is_connected and name in self.peers:
            return self._is_other_folder(self.peers[name])
        return name in self._lost and self._lost[name] == self._identity_of(name) != ""

    def _identity_of(self, name: str) -> str:
        """Return the data folder that the members name; empty if they name none."""
        member = None if self.members is None else self.members.nodes.get(name)
        return "" if member is None else member.identity

    def _is_other_folder(self, peer: PeerHello) -> bool:
        return self._identity_of(peer.node) not in ("", peer.identity)

    # ---- messages

    def admit_message(self, sender: PeerHello, message: PeerMessage) -> bool:
        """Return whether a message may be processed.

        An empty node joins the cluster of the first message for its engine.

        Args:
            sender: the hello of the connection on which it arrived.
        """
        cluster_id = self.cluster_id
        if cluster_id and sender.cluster_id not in ("", cluster_id):
            return False  # It was received before this node joined its cluster.
        if sender.node in self._unproven and sender.start == self.peers[sender.node].start:
            self._believe(sender)
        if not isinstance(message, RaftMessage):
            return True
        if not cluster_id:
            if not sender.cluster_id:
                return False
            self.identity.join(sender.cluster_id)
            self.on_change()
        # Another folder has lost the votes and entries of this member, and must not count for it.
        return type(message) not in _COUNTED or not self._is_other_folder(sender)

    def learn(self, sender: PeerHello, status: Status, position: Position) -> None:
        """Learn what a peer knows about the data folders of the members.

        A node that was down may not know how far a node has come whose data folder is set back. A new
        data folder knows nothing, and learns from the leader before it stores anything itself: it could take
        an old copy for the right one, and spread this error.

        Args:
            position: the log position of this node.
        """
        identity, name = self.identity, sender.node
        self.refused_by.pop(name, None)
        self.refusals.pop(name, None)
        if not self._is_other_folder(sender):
            self._lost.pop(name, None)
        if not self.cluster_id and sender.cluster_id:
            self.contact = sender
        self._check_own_folder(name, status.acknowledged, position)
        is_leader = status.role == "leader" and status.term == position[0]
        if not (identity.knows_starts or is_leader):
            return
        for folder, start in {**status.starts, sender.identity: sender.start}.items():
            if folder != identity.unique and start > identity.latest_start(folder):
                identity.learn_start(folder, start)
                self.on_change()
        for folder, positions in status.acknowledged.items():
            for start, acknowledged in positions.items():
                self.note(folder, start, acknowledged)

    # ---- old copies

    def starts(self) -> dict[str, str]:
        """Return the latest known start of each member, by identity."""
        known = {folder: self.identity.latest_start(folder) for folder in self._identities()}
        return {folder: start for folder, start in known.items() if start}

    def acknowledged(self) -> Acknowledged:
        """Return what the members have acknowledged, including this one and former ones."""
        return {folder: self._seen_of(folder) for folder in self._identities()}

    def store(self) -> None:
        """Make `acknowledged` durable."""
        self.identity.store_acknowledged(self.acknowledged())

    def _identities(self) -> list[str]:
        if self.members is None:
            return []
        members = [member.identity for member in self.members.nodes.values() if member.identity]
        return members + [former.identity for former in self.members.former]

    def _seen_of(self, folder: str) -> dict[str, Position]:
        start = self.identity.latest_start(folder)
        return copies.latest(
            ({start: copies.NOTHING} if start else {}) | self._acknowledged.get(folder, {})
        )

    def note(self, folder: str, start: str, position: Position) -> None:
        """Remember that a start of the data folder `who` has stored a position."""
        known = self._acknowledged.get(folder, {})
        if position <= known.get(start, copies.NOTHING) or not self.identity.knows_starts:
            return
        if start in known:
            known[start] = position
        else:
            self._acknowledged[folder] = copies.latest({**known, start: position})
        if start != self.identity.latest_start(folder) and folder != self.identity.unique:
            self.on_change()  # The start that is connected may have begun below it.

    def _check_own_folder(
        self, witness: str, acknowledged: Acknowledged, position: Position | None = None
    ) -> None:
        """Stop this node for good if it is an old copy. Otherwise it could form a majority with nodes that
        have no evidence.

        Args:
            position: the present one. It is too low if a virtual machine was set back with its memory.
        """
        identity = self.identity
        seen = acknowledged.get(identity.unique, {})
        is_set_back = position is not None and position < seen.get(identity.start, position)
        if is_set_back or copies.is_old_copy(identity.history, identity.began, seen):
            identity.mark_as_copy(witness)


class Probe(Admission):
    """Introduces a node without its identity and cluster id, and learns nothing.

    Every listener refuses it, and uses only `acknowledged`. So it disturbs neither another cluster nor an
    empty node.
    """

    def __init__(
        self, cluster: str, node: str, secrets: Sequence[bytes], acknowledged: Acknowledged
    ) -> None:
        self.secrets = secrets
        self._hello = PeerHello(
            cluster=cluster, node=node, identity="", start="", acknowledged=acknowledged
        )

    def hello(self, peer: str, folder: str = "") -> PeerHello:
        """See `Admission`."""
        return self._hello

    def meet(self, peer: PeerHello) -> None:
        """Learn nothing."""

    def note_refusal(self, peer: str, refusal: PeerRefusal, hello: PeerHello | None) -> None:
        """Ignore it."""

    def admit(self, peer: PeerHello, own: PeerHello | None = None) -> PeerRefusal:
        """Refuse the peer."""
        return PeerRefusal(Reason.MALFORMED, f"{peer.node} has accepted a probe")
