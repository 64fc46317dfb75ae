"""An old copy of a node's disk, and which nodes could know that it is one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coterie.storage.identity import IdentityMismatch
from coterie.wire import frames
from coterie.wire.frames import Append, AppendResponse, RaftMessage

if TYPE_CHECKING:
    from jepsen.simulation.world import Host


class OldCopy:
    """A snapshot of the volume of a node, which may be running.

    Attributes:
        is_in_use: the node has this copy instead of its disk.
    """

    def __init__(self, host: Host) -> None:
        assert host.replica is not None
        self.disk = host.disk.copy(host.world.rng_for(f"copy {host.identity} {host.world.now_us}"))
        self.disk.crash(power=False)
        self.is_in_use = False
        self._world = host.world
        self._term, self._last = host.replica.term, host.replica.log[-1][1]
        # The processes that have received more than the copy has, as (name, number of the start).
        self._witnesses: set[tuple[str, int]] = set()

    def witnessed(self, receiver: Host, frame: bytes) -> None:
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

    def met(self, host: Host, other: Host, *, has_dialled: bool) -> None:
        """Check after a handshake that the copy stops for good if the other node is a witness."""
        if (other.name, other.boot) not in self._witnesses:
            return
        if host.admission is None or other.admission is None or other.admission.members is None:
            return
        members = other.admission.members
        # A node that dials expects the present folder of a member.
        known = [*members.nodes.values(), *(members.former if has_dialled else ())]
        if all(one.identity != host.identity for one in known):
            return
        try:
            host.admission.identity.check_not_a_copy()
        except IdentityMismatch:
            return
        self._world.complain(
            "an old copy is refused", f"{host.name} goes on after it met {other.name}"
        )

    def sends(self, frame: bytes) -> None:
        """Note a frame of the copy. If it takes part in Raft, no guarantee holds any more."""
        if isinstance(frames.decode(frame), RaftMessage) and not self._world.is_doomed:
            self._world.is_doomed = True
            self._world.count("copies that no reachable node could detect")
