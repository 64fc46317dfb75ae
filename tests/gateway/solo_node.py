"""A real node with a real disk, alone in its cluster. The test controls its clock."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

from coterie.node.node import Node
from coterie.node.recovery import RestoreOptions
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission
from coterie.replication.engine import use_clock
from coterie.storage.disk import OsDisk
from coterie.storage.identity import Identity
from coterie.storage.snapshots import InlineDumper

STEP_MS = 125
"""Exact as a float, so that durations are exact."""

_ROUNDS_MAX = 1_000
_ROUNDS_AFTER_WAKE = 4


class SoloNode:
    """A node with its disk and clock.

    Args:
        folder: for its data.
    """

    def __init__(self, folder: Path) -> None:
        self.disk = OsDisk(folder)
        self._now_s = 1000.0
        self._rounds_due = 0
        self._loop = asyncio.get_running_loop()
        use_clock(self._clock)
        identity = Identity.open(self.disk, cluster="solo", node="n1", fresh_unique=folder.name)
        self.node = Node(
            NodeSettings(node="n1", listen_first=0.0),
            admission=Admission(identity, (b"secret",)),
            disk=self.disk,
            clock=self._clock,
            wall_ms=lambda: 1,
            rng=random.Random(7),
            send=lambda _peer, _frame: None,
            dumper=InlineDumper,
            wake=self._wake,
        )

    def lead(self, restore: RestoreOptions | None = None) -> None:
        """Advance the clock until the node is the leader; an empty one founds its cluster first."""
        if self.node.engine.members is None:
            self.node.init(restore, lambda _reply: None)
        for _ in range(100):
            self.advance(STEP_MS)
            if self.node.status().ready:
                return
        raise AssertionError(f"no leader of one node: {self.node.status()}")

    def advance(self, ms: int) -> None:
        """Advance the clock in small steps, with rounds of the node after each."""
        assert ms % STEP_MS == 0
        for _ in range(ms // STEP_MS):
            self._now_s += STEP_MS / 1000
            for count in range(_ROUNDS_MAX):
                if self.node.round() > 0.0 and count >= _ROUNDS_AFTER_WAKE:
                    break

    def close(self) -> None:
        """Stop the node, and release its folder."""
        self.node.close()
        self.disk.close()

    def _clock(self) -> float:
        return self._now_s

    def _wake(self) -> None:
        # An entry is committed in the round after its sync. The clock stands still, so run these
        # rounds now.
        if not self._rounds_due:
            self._loop.call_soon(self._round)
        self._rounds_due = _ROUNDS_AFTER_WAKE

    def _round(self) -> None:
        self._rounds_due -= 1
        if self.node.round() == 0.0 or self._rounds_due:
            self._rounds_due = max(self._rounds_due, 1)
            self._loop.call_soon(self._round)
