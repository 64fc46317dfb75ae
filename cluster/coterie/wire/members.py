"""The members of a cluster, as an entry of the log contains them."""

from __future__ import annotations

from typing import Annotated

import msgspec

from coterie.wire import cbor
from coterie.wire.cbor import WireError
from coterie.wire.frames import Count, NodeName, Text

MEMBERS_BYTES_MAX = 1 << 20

_DEPTH_MAX = 6


class Member(msgspec.Struct, frozen=True, array_like=True):
    """One node of the cluster.

    Attributes:
        address: `host:port` for connections from peers.
        identity: random id of its data folder. A node with another one has lost its data.
        is_voter: counts in majorities. A learner receives the log, but does not vote.
        promote: make this learner a voter as soon as it has the log.
        first_start: number of its first start. Requests are identified by node and start, and an earlier
            node may have had the same name.
    """

    address: str
    identity: Annotated[str, msgspec.Meta(max_length=128)]
    is_voter: bool = True
    promote: bool = False
    first_start: Count = 0


class FormerAddress(msgspec.Struct, frozen=True, array_like=True):
    """An address that a data folder had before its node was removed, replaced or moved.

    An old copy of the folder may be started there.
    """

    name: NodeName
    address: str
    identity: Annotated[str, msgspec.Meta(max_length=128)]


class Members(msgspec.Struct, frozen=True, array_like=True):
    """All nodes of the cluster, from one position of the log on.

    Attributes:
        cluster_id: random id, created with the cluster. It tells apart clusters with the same name.
        nodes: the members by name.
        removed: identities of the latest nodes that were removed; peers refuse them.
        last_start: the highest `first_start` so far.
        former: the latest addresses that members have left.
        first_level: the feature level that the cluster must have before it serves clients.
    """

    cluster_id: Annotated[str, msgspec.Meta(max_length=128)]
    nodes: dict[NodeName, Member]
    removed: tuple[Text, ...] = ()
    last_start: Count = 0
    former: tuple[FormerAddress, ...] = ()
    first_level: Count = 1

    @property
    def voters(self) -> tuple[str, ...]:
        """Return the names of the voters."""
        return tuple(name for name, member in self.nodes.items() if member.is_voter)

    @property
    def joining(self) -> tuple[str, ...]:
        """Return the names of the learners that become voters when they have the log."""
        return tuple(name for name, member in self.nodes.items() if member.promote)


def split_address(address: str) -> tuple[str, int]:
    """Return host and port of `host:port`; an IPv6 address may be in brackets."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def encode_members(members: Members) -> bytes:
    """Encode the members; equal members give equal bytes."""
    return cbor.encode(msgspec.to_builtins(members))


def decode_members(data: bytes) -> Members:
    """Decode the members.

    Raises:
        WireError: the data is malformed.
    """
    value = cbor.decode(data, max_bytes=MEMBERS_BYTES_MAX, max_depth=_DEPTH_MAX)
    try:
        return msgspec.convert(value, Members)
    except msgspec.ValidationError as error:
        raise WireError(f"members: {error}") from None
