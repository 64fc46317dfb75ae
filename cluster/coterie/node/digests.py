"""Find nodes whose state has diverged: compare running digests at equal log positions.

A running digest covers all outcomes so far, so the digests of two nodes that differ once differ at all
later positions. Each status has the current digest of its node, for peers that are not ahead of it, and an earlier one at a
position that all nodes note.

After a start, a node first reports the digest in its journal, and nothing from its unchecked replay (`replay.py`). So a
node that was behind is compared with the past of the others, even if all have restarted with a faulty version.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection

logger = logging.getLogger(__name__)

DIVERGED = (
    "the state of this node differs from that of most nodes: during an upgrade, install their version on it, "
    "even if you have to go back; otherwise restart it, and replace it if it differs again"
)

DISPUTED = (
    "the state of this node differs from that of another one, and too few nodes run to decide which is "
    "right: start all other nodes; during an upgrade, with the earlier version"
)

EVERY = 256
"""A power of two: every node notes its digest at the multiples of this position."""

_KEPT = 64


class Digests:
    """The digests of this node, and the results of comparing them with those of the other nodes.

    Attributes:
        newest: position and digest that this node reports to the others.
        awaited: the digests of peers at positions that this node has not reached, by position and peer.
        differing: the peers with another digest, and the position at which this was found.
        verdict: why this node must not serve clients, DIVERGED or DISPUTED; None if it may.
    """

    def __init__(self) -> None:
        self.newest = (0, "")
        self.awaited: dict[int, dict[str, str]] = {}
        self.differing: dict[str, int] = {}
        self.verdict: str | None = None
        self._agreed_at: dict[str, int] = {}
        self._own: dict[int, str] = {}

    @property
    def is_diverged(self) -> bool:
        """Whether most nodes had another digest at the last `judge`."""
        return self.verdict == DIVERGED

    def note(self, index: int, digest: str) -> None:
        """Process the digest of this node at a multiple of `EVERY`, or at an awaited position."""
        if index % EVERY == 0:
            self.newest = index, digest
            self._own[index] = digest
            if len(self._own) > _KEPT:
                del self._own[next(iter(self._own))]
        for peer, reported in self.awaited.pop(index, {}).items():
            self._compare(peer, index, digest, reported)

    def receive(self, peer: str, index: int, digest: str, applied: tuple[int, str]) -> None:
        """Compare the digest that a peer reports; if this node is behind, compare it later.

        Args:
            applied: the current position and digest of this node.
        """
        if index > applied[0]:
            # The first reports stay, because they precede all requests of a node that catches up.
            if len(self.awaited) < _KEPT or index in self.awaited:
                self.awaited.setdefault(index, {})[peer] = digest
        elif own := applied[1] if index == applied[0] else self._own.get(index):
            self._compare(peer, index, own, digest)

    def judge(self, peers: Collection[str], is_connected: Callable[[str], bool]) -> bool:
        """Update `verdict`, given all other members; return whether it has changed."""
        for removed in self.differing.keys() - peers:
            del self.differing[removed]
        verdict = self._verdict(peers, is_connected) if self.differing else None
        if verdict == self.verdict:
            return False
        self.verdict = verdict
        if verdict:
            logger.critical(
                "%s: other digests than on %s", verdict, ", ".join(sorted(self.differing))
            )
        else:
            logger.warning("the state of this node is no longer in doubt")
        return True

    def _verdict(self, peers: Collection[str], is_connected: Callable[[str], bool]) -> str | None:
        half = (len(peers) + 1) / 2
        if len(self.differing) > half:
            return DIVERGED
        # Two nodes with different states can still commit entries, and each could grant the same lock.
        disputed = [
            index for peer, index in self.differing.items() if self.verdict or is_connected(peer)
        ]
        if not disputed:
            return None
        # A connected peer counts until it differs, so that one faulty node does not interrupt the others.
        # But once this node has stopped serving, only equal digests let it continue.
        agreeing = sum(
            self._agreed_at.get(peer, 0) >= max(disputed)
            or (is_connected(peer) and not self.verdict)
            for peer in peers
            if peer not in self.differing
        )
        return None if 1 + agreeing > half else DISPUTED

    def _compare(self, peer: str, index: int, own: str, digest: str) -> None:
        if own == digest:
            self._agreed_at[peer] = max(index, self._agreed_at.get(peer, 0))
            if peer in self.differing and index >= self.differing[peer]:
                del self.differing[peer]
        elif peer not in self.differing:
            self.differing[peer] = index
            logger.warning(
                "at entry %d, the digest is %s here, but %s on %s", index, own, digest, peer
            )

    def forget_own(self, index: int) -> None:
        """The state was replaced by the snapshot of this position: start again."""
        self.awaited = {at: digests for at, digests in self.awaited.items() if at > index}
        self._own.clear()
        self.differing.clear()
