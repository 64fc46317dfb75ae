"""Check that a restart gives the log the same results as before.

A node that starts applies all entries after its snapshot again. A version with another rule would rewrite history:
finished jobs could return, and a lock could get a second holder. The peers do not notice this if they restart with
that version too. So the journal stores the running digest of the last applied entry, and the replay must reach it.

Writes and ordinary reads wait for the check by themselves, because they wait until all committed entries are applied.
Stale reads and snapshots do not, so they test `is_pending`.
"""

from __future__ import annotations

from coterie.storage.journal import NOTHING_APPLIED, Journal


class ReplayDiffers(Exception):
    """The log has other results than before the start. Its digest and the snapshot are unchanged."""

    def __init__(self, index: int, wrote: str, runs: str) -> None:
        super().__init__(
            f"the log up to entry {index} has other results in this version ({runs}) than in version "
            f"{wrote}, which wrote it; if you have just upgraded this node, go back to that version, which "
            "can still use the data folder. Otherwise replace this node, or run coterie recover if most "
            "nodes stop. Please report this bug"
        )


class ReplayCheck:
    """Compares the replay with the digest in the journal, and then keeps that digest current.

    Attributes:
        is_pending: the replay has not reached the recorded entry, so the state may be wrong.
    """

    def __init__(self, journal: Journal, version: str) -> None:
        self.is_pending = journal.applied != NOTHING_APPLIED
        self._journal = journal
        self._version = version

    @property
    def recorded(self) -> tuple[int, str]:
        """The position and the digest in the journal; position 0 if there is none."""
        index, digest, _ = self._journal.applied
        return index, digest.hex()

    def on_entry(self, index: int, digest: bytes) -> None:
        """Check or record the running digest after an entry.

        Raises:
            ReplayDiffers: the node must stop.
        """
        if not self.is_pending:
            self._journal.applied = index, digest, self._version
            return
        recorded_index, recorded_digest, version = self._journal.applied
        if index == recorded_index:
            if digest != recorded_digest:
                raise ReplayDiffers(index, version, self._version)
            self.is_pending = False

    def on_snapshot(self, index: int) -> None:
        """End the check if a snapshot contains the recorded entry, which is then never applied again."""
        if index >= self._journal.applied[0]:
            self.is_pending = False

    def forget(self) -> None:
        """Drop the digest with the next sync, because it is wrong, and would refuse a correct replay."""
        self._journal.applied = NOTHING_APPLIED
        self._journal.record_progress()
