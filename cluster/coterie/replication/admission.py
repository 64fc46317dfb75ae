"""Which nodes may connect to this one, after they have proved that they know the cluster's secret.

Plain objects without I/O, except that the highest start of each peer is stored durably: an old copy of
a data folder must also be refused after a restart of its peers.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, NamedTuple

import msgspec

from coterie.replication.identity import Identity
from coterie.wire.members import Members

FIELD_BYTES_MAX = 128
"""Maximum length of a cluster name, node name or identity in UTF-8."""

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


class PeerRefusal(NamedTuple):
    """Why a peer is not accepted, for the log."""

    reason: Reason
    detail: str


class PeerHello(msgspec.Struct, frozen=True, kw_only=True):
    """What a node says of itself. Unknown fields are ignored, so later versions can add some.

    Attributes:
        cluster: name of the cluster in the settings.
        cluster_id: random id of the cluster; empty for a node that belongs to none yet.
        identity: random id of the data folder; empty for a probe that only tests the connection.
        start: id of this start. history: those of the latest starts of the data folder.
        least, most: feature levels that the node can read.
    """

    cluster: _Text
    node: _Text
    identity: _Text
    start: _Text
    history: tuple[_Text, ...] = ()
    cluster_id: _Text = ""
    least: _Number = 1
    most: _Number = 1


class Admission:
    """Introduces this node, and decides which others are accepted.

    Args:
        identity: of this node's data folder; it stores the starts of the peers.
        secrets: of the cluster. The first one is used to connect, and all are accepted. They can
            change.

    Attributes:
        members: those in force; None until this node belongs to a cluster.
        removed: identities of nodes whose removal is committed. Before that, such a node may still be
            elected, and then it takes the removal back.
        levels: the least and the greatest feature level that this version can read.
        level: feature level of the cluster.
        peers: the latest accepted hello of each node.
        lost: nodes that came back with an empty data folder, by name.
        refused_by: why peers refuse this node, by their names.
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
        self.lost: dict[str, PeerHello] = {}
        self.refused_by: dict[str, PeerRefusal] = {}
        self.identity = identity

    @property
    def node(self) -> str:
        """The name of this node."""
        return self.identity.node

    def hello(self) -> PeerHello:
        """Return what this node says of itself now."""
        identity, members, (least, most) = self.identity, self.members, self.levels
        return PeerHello(
            cluster=identity.cluster,
            cluster_id="" if members is None else members.cluster_id,
            node=identity.node,
            identity=identity.unique,
            start=identity.start,
            history=identity.history,
            least=least,
            most=most,
        )

    def starts(self) -> dict[str, str]:
        """Return the latest known start of each member, by identity."""
        members = () if self.members is None else self.members.nodes.values()
        known = {member.identity: self.identity.latest_start(member.identity) for member in members}
        return {identity: start for identity, start in known.items() if start}

    def lead(self) -> bool:
        """Begin to vouch for starts, as the first leader; return whether the peers must be admitted again."""
        is_first = not self.identity.knows_starts
        if is_first:
            self.identity.learn_start(self.identity.unique, self.identity.start)
        return is_first

    def learn_starts(self, starts: Mapping[str, str], *, from_leader: bool) -> bool:
        """Store what a peer knows; return whether a connection may have to be closed.

        A node that was down may not know the latest start of a node whose data folder is set back. A new
        data folder knows none, and learns them from the leader before it stores any itself: it could take
        an old copy for the right one, and tell the others.
        """
        if not (self.identity.knows_starts or from_leader):
            return False
        ours, latest = self.identity.unique, self.identity.latest_start
        newer = {who: at for who, at in starts.items() if who != ours and at > latest(who)}
        for identity, start in newer.items():
            self.identity.learn_start(identity, start)
        return bool(newer)

    def is_refused(self, reason: Reason) -> bool:
        """Whether as many members as a majority of the voters refuse this node for this reason."""
        count = sum(refusal.reason is reason for refusal in self.refused_by.values())
        return self.members is not None and count > len(self.members.voters) / 2

    def is_replaced(self, peer: str) -> bool:
        """Whether the members here name an earlier data folder of a connected peer.

        Newer members, which have not arrived here, name its present one. It may be the leader that sends
        them, but must not vote as its predecessor.
        """
        member = None if self.members is None else self.members.nodes.get(peer)
        hello = self.peers.get(peer)
        return bool(member and hello and member.identity not in ("", hello.identity))

    def admit(self, peer: PeerHello) -> PeerRefusal | None:
        """Return why an authenticated peer is refused; None if it is accepted."""
        name, members = peer.node, self.members
        if peer.cluster != self.identity.cluster:
            return PeerRefusal(
                Reason.CLUSTER,
                f"{name} belongs to cluster {peer.cluster!r}, this node to "
                f"{self.identity.cluster!r}",
            )
        if not peer.identity:
            return PeerRefusal(Reason.MALFORMED, f"{name} sent no identity")
        if members is not None:
            if peer.cluster_id not in ("", members.cluster_id):
                return PeerRefusal(
                    Reason.CLUSTER,
                    f"{name} belongs to another cluster with the same name: one of them was "
                    "restored or created again",
                )
            if peer.identity in self.removed:
                return PeerRefusal(Reason.REMOVED, f"{name} was removed from this cluster")
            member = members.nodes.get(name)
            if not peer.cluster_id and member and member.identity not in ("", peer.identity):
                # A node with an empty or different disk has lost votes and acknowledged entries that
                # the cluster relies on.
                self.lost[name] = peer
                return PeerRefusal(
                    Reason.IDENTITY,
                    f"{name} has lost its data: it has the identity {peer.identity} instead of "
                    f"{member.identity}; run coterie members replace {name}",
                )
            if peer.most < self.level:
                return PeerRefusal(
                    Reason.LEVEL,
                    f"{name} reads feature levels up to {peer.most}, but the cluster uses "
                    f"{self.level}: upgrade it",
                )
        latest = self.identity.latest_start(peer.identity)
        if latest and latest not in peer.history:
            # The node does not know what it acknowledged since then.
            return PeerRefusal(
                Reason.START,
                f"{name} has been started later than this: its data folder is an old copy, or a copy "
                f"of it runs; start it with an empty one and run coterie members replace {name}",
            )
        if self.identity.knows_starts:
            self.identity.learn_start(peer.identity, peer.start)
        self.lost.pop(name, None)
        self.peers[name] = peer
        return None
