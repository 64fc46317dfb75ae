"""An old copy of a node's disk, and which nodes could know that it is one."""

from __future__ import annotations

import random
from typing import Protocol

from coterie.peers.admission import Admission
from coterie.storage.identity import IdentityMismatch
from coterie.wire import frames
from coterie.wire.frames import Append, AppendResponse, RaftMessage
from jepsen.simulation.disk import SimDisk
from jepsen.simulation.invariants import Replica


class Peer(Protocol):
    """The process of a node, as far as it is needed here."""

    name: str
    boot: int
    identity: str
    replica: Replica | None
    admission: Admission | None


class OldCopy:
    """A snapshot of the volume of a node, which may be running.

    Attributes:
        is_in_use: the node has this copy instead of its disk.
    """

    def __init__(self, disk: SimDisk, replica: Replica, rng: random.Random) -> None:
        self.disk = disk.copy(rng)
        self.disk.crash(power=False)
        self.is_in_use = False
        self._term, self._last = replica.term, replica.log[-1][1]
        # The processes that have received more than the copy has, as (name, number of the start).
        self._witnesses: set[tuple[str, int]] = set()

    def witnessed(self, receiver: Peer, frame: bytes) -> None:
        """Note that a node has processed a frame of the original disk."""
        message, replica = frames.decode(frame), receiver.replica
        if replica is None or receiver.admission is None or not isinstance(message, RaftMessage):
            return
        index = 0
        if isinstance(message, AppendResponse) and message.success and replica.role == "leader":
            index = message.next_index - 1 if message.term == replica.term else 0
        elif isinstance(message, Append):
            index = min(message.commit_index, replica.commit_index)
        is_more = (message.term, index) > (self._term, self._last) and index >= replica.log[0][1]
        if is_more and receiver.admission.identity.knows_starts:
            self._witnesses.add((receiver.name, receiver.boot))

    def has_escaped(self, host: Peer, other: Peer, *, has_dialled: bool) -> bool:
        """Return whether the copy continues after a handshake with a witness, which must stop it."""
        if (other.name, other.boot) not in self._witnesses:
            return False
        if host.admission is None or other.admission is None or other.admission.members is None:
            return False
        members = other.admission.members
        # A node that dials expects the present folder of a member.
        known = {one.identity for one in members.nodes.values()}
        if has_dialled:
            known |= {one.identity for one in members.former}
        if host.identity not in known:
            return False
        try:
            host.admission.identity.check_not_a_copy()
        except IdentityMismatch:
            return False
        return True
