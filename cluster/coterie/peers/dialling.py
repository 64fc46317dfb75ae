"""Which addresses a node dials, and on which connection it sends.

Plain objects without I/O. The transport and the simulator both use them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, Protocol, TypeAlias, TypeVar

from coterie.wire.members import FormerAddress, Members

Addresses: TypeAlias = Mapping[str, tuple[str, ...]]
"""The `host:port` addresses of each peer, in the order in which they are tried."""

C = TypeVar("C")


def addresses_to_dial(
    node: str, members: Members | None, peers: Mapping[str, str], *, has_leader: bool
) -> Addresses:
    """Return the nodes that `node` connects to: the members, at their addresses in the log.

    The setting `peers` is for the first contact. It also helps if the log is out of date, because a node
    was down while others were added or moved.
    """
    logged = {} if members is None else {name: m.address for name, m in members.nodes.items()}
    names = logged if logged and has_leader else {**logged, **peers}
    found = {
        name: tuple(dict.fromkeys(filter(None, (logged.get(name), peers.get(name)))))
        for name in names
        if name != node
    }
    return {name: addresses for name, addresses in found.items() if addresses}


def addresses_to_probe(node: str, members: Members | None) -> list[FormerAddress]:
    """Return the former places at which `node` looks for old copies.

    A copy from the time when its node was the only voter needs no peer to lead, and may dial none.
    """
    if members is None or node not in members.nodes:
        return []
    return [former for former in members.former if former.address != members.nodes[node].address]


class Observer(Protocol):
    """Is notified when frames can be sent to a peer, and when they cannot."""

    def on_connected(self, peer: str) -> None:
        """Frames can be sent to this peer, on a new connection."""

    def on_disconnected(self, peer: str) -> None:
        """The connection that was used for this peer is closed; buffered frames may be lost."""


class Senders(Generic[C]):
    """Chooses the connection on which frames are sent to each peer.

    It is the one that this node has opened, or else the one that the peer has opened. So two nodes can
    work together if only one of them knows the address of the other.

    Attributes:
        chosen: the connection to send on, by peer.
    """

    def __init__(self, observer: Observer) -> None:
        self.chosen: dict[str, C] = {}
        self._observer = observer

    def choose(self, peer: str, outbound: C | None, inbound: C | None) -> None:
        """Choose again after a connection was opened or closed; the arguments are the open ones."""
        before, now = self.chosen.get(peer), inbound if outbound is None else outbound
        if now is before:
            return
        if before is not None and before is not inbound:
            del self.chosen[peer]
            self._observer.on_disconnected(peer)
        if now is not None:
            self.chosen[peer] = now
            self._observer.on_connected(peer)
