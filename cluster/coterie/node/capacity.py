"""Refuse new data before the memory or the disk of a voter is full."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from coterie.api.schema.base import DATA_MEMORY_MAX, Command
from coterie.errors import DiskFull, MemoryFull
from coterie.replication.engine import Engine
from coterie.storage.snapshots import JOURNAL_ROOM_BYTES
from coterie.wire.frames import Storage

logger = logging.getLogger(__name__)


class Report(NamedTuple):
    """The latest status of a node.

    Attributes:
        memory: used share of its memory limit.
        has_state: it had already received the state, so the numbers include it.
    """

    memory: float
    disk: Storage | None
    has_state: bool = True


class _Use(NamedTuple):
    """The share of a node's memory limit that is used, or of its free disk space that is needed."""

    share: float
    node: str
    resource: str


_NO_USE = _Use(0.0, "", "memory")


class Capacity:
    """The fullest memory or disk of all voters. Learners do not count: the cluster works without them.

    Args:
        log_bytes: disk space that the log needs until it is compacted.

    Attributes:
        promotable: nodes that would not make the cluster refuse new data if they became voters.
    """

    def __init__(self, log_bytes: int) -> None:
        self._log_bytes = log_bytes
        self._fullest = _NO_USE
        self.promotable: set[str] = set()

    def check(self, command: Command) -> None:
        """Raise MemoryFull or DiskFull if there is not enough space for a command."""
        if self._fullest.share <= command.memory_max:
            return
        share, node, resource = self._fullest
        hint = "delete jobs or other objects, or give it"
        if resource == "memory":
            raise MemoryFull(f"node {node} uses {share:.0%} of its memory_max; {hint} more memory")
        raise DiskFull(
            f"node {node} needs its free disk space for the log and the next snapshot; {hint} a "
            "larger disk"
        )

    def update(
        self, reports: Mapping[str, Report], voters: Collection[str], state_bytes: int
    ) -> None:
        """Use the latest reports of the nodes.

        Args:
            state_bytes: maximum size of the state.
        """
        uses = list(self._uses(reports, state_bytes))
        was_full = self._fullest.share > DATA_MEMORY_MAX
        self._fullest = max((use for use in uses if use.node in voters), default=_NO_USE)
        is_full = self._fullest.share > DATA_MEMORY_MAX
        self.promotable = {node for node, report in reports.items() if report.has_state}
        # If the cluster is full anyway, a lost voter must still be replaced.
        if not is_full:
            self.promotable -= {use.node for use in uses if use.share > DATA_MEMORY_MAX}
        if is_full and not was_full:
            share, node, resource = self._fullest
            fields = {"full_node": node, "share": round(share, 2)}
            logger.warning("%s nearly full: refusing new data", resource, extra=fields)
        elif was_full and not is_full:
            logger.warning("space available again: accepting new data")

    def _uses(self, reports: Mapping[str, Report], state_bytes: int) -> Iterator[_Use]:
        for node, (memory, disk, _) in reports.items():
            yield _Use(memory, node, "memory")
            if disk is not None:
                # The files shrink only with the next snapshot, but deletions must count immediately.
                snapshot_bytes = min(state_bytes, (disk.snapshot_bytes or 0) + disk.log_bytes)
                needed = snapshot_bytes + self._log_bytes + JOURNAL_ROOM_BYTES
                yield _Use(needed / max(disk.disk_free_bytes, 1), node, "disk")


def measure_storage(engine: Engine, folder: Path) -> Storage | None:
    """Return the sizes of the disk, the log and the newest snapshot; None if the system reports an error.

    Args:
        folder: the data folder of the node.
    """
    snapshot, file = engine.snapshots.latest, None
    try:
        disk = shutil.disk_usage(folder)
        if snapshot is not None:
            file = (folder / f"snapshot-{snapshot.index}-{snapshot.term}.snap").stat()
    except OSError:
        return None
    return Storage(
        disk_bytes=disk.used + disk.free,
        disk_free_bytes=disk.free,
        log_bytes=engine.journal.size_bytes,
        snapshot_bytes=None if file is None else file.st_size,
        snapshot_at_ms=None if file is None else int(file.st_mtime * 1_000),
    )
