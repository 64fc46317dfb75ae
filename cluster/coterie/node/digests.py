"""Find nodes whose state has diverged: compare running digests at equal log positions.

A running digest covers all outcomes so far, so the digests of two nodes that differ once differ at all
later positions.

After a start, a node first reports the digest in its journal, and nothing from its unchecked replay (`replay.py`). So a
node that was behind is compared with the past of the others, even if all have restarted with a faulty version.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection

logger = logging.getLogger(__name__)

DIVERGED = (
    "the state of this node differs from that of most nodes: during an upgrade, install their version on it, "
    "even if you have to go back; otherwise restart it, and replace it if it differs again"
)

EVERY = 256
"""A power of two: every node notes its digest at the multiples of this position."""

_KEPT = 64
_REPORTS_KEPT = 8


class Digests:
    """The digests of this node, and the results of comparing them with those of the other nodes.

    Attributes:
        newest: position and digest that this node reports to the others.
        reported: the position that each peer has reported last. This node notes its digest there too.
        differing: peers whose digest differed at the last comparison.
        is_diverged: at the last `judge`, most nodes had another digest.
    """

    def __init__(self) -> None:
        self.newest = (0, "")
        self.differing: set[str] = set()
        self.reported: dict[str, int] = {}
        self.is_diverged = False
        self._own: dict[int, str] = {}
        self._reports: dict[str, deque[tuple[int, str]]] = {}

    def note(self, index: int, digest: str) -> None:
        """Store the digest of this node, and compare it with earlier reports of the others."""
        if index % EVERY == 0:
            self.newest = index, digest
        self._own[index] = digest
        if len(self._own) > _KEPT:
            del self._own[next(iter(self._own))]
        for peer, reports in self._reports.items():
            for reported_index, reported in reports:
                if reported_index == index:
                    self.compare(peer, index, digest, reported)

    def receive(self, peer: str, index: int, digest: str) -> None:
        """Compare the digest that a peer reports; if this node is behind, compare it later."""
        self.reported[peer] = index
        reports = self._reports.setdefault(peer, deque(maxlen=_REPORTS_KEPT))
        if (index, digest) not in reports:
            reports.append((index, digest))
            if index in self._own:
                self.compare(peer, index, self._own[index], digest)

    def judge(self, peers: Collection[str]) -> bool:
        """Update `is_diverged`, given all other members; return whether it has changed."""
        self.differing.intersection_update(peers)
        if self.is_diverged == (2 * len(self.differing) > len(peers) + 1):
            return False
        self.is_diverged = not self.is_diverged
        if self.is_diverged:
            logger.critical(
                "%s: other digests than on %s", DIVERGED, ", ".join(sorted(self.differing))
            )
        else:
            logger.warning("the state of this node is equal to that of the other nodes again")
        return True

    def compare(self, peer: str, index: int, own: str, digest: str) -> None:
        """Compare the digest of this node at a position with that of a peer."""
        if own == digest:
            self.differing.discard(peer)
        elif peer not in self.differing:
            self.differing.add(peer)
            logger.warning(
                "at entry %d, the digest is %s here, but %s on %s", index, own, digest, peer
            )

    def forget_own(self) -> None:
        """The state was replaced by a snapshot: start again."""
        self._own.clear()
        self.differing.clear()
