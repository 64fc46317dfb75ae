"""Refuse new data before the memory or the disk of a voter is full, and size the memory that principals share."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from coterie.api.rooms import SetRoom
from coterie.api.schema.base import DATA_MEMORY_MAX, Command
from coterie.errors import DiskFull, MemoryFull, MemoryShareExceeded
from coterie.machine.machine import Machine
from coterie.replication.engine import Engine
from coterie.shares import EVERYBODY, ROOT
from coterie.storage import identity
from coterie.storage.disk import OsDisk
from coterie.storage.snapshots import JOURNAL_ROOM_BYTES
from coterie.wire.frames import Storage

logger = logging.getLogger(__name__)

PROCESS_BYTES = 64 << 20
"""Memory of a node without state and log, under load."""

_BUFFER_BYTES = 48 << 20
"""Memory for large requests in progress, for events, and for the history of grants."""

# The buffers of a flood count in no account, so they can fill the memory although the pool has room. A principal
# that stores less than this can then still add data, up to a larger share of the memory limit.
_LITTLE_BYTES = 512 << 10
_LITTLE_MEMORY_MAX = 0.85


class Report(NamedTuple):
    """The latest status of a node.

    Attributes:
        memory: used share of its memory limit.
        has_state: it had already received the state, so the numbers include it.
        memory_max: its memory limit in bytes; 0 if unknown.
    """

    memory: float
    disk: Storage | None
    has_state: bool = True
    memory_max: int = 0


class _Use(NamedTuple):
    """The share of a node's memory limit that is used, or of its free disk space that is needed."""

    share: float
    node: str
    resource: str

    @property
    def advice(self) -> str:
        hint = "delete jobs or other objects, or give it"
        if self.resource == "memory":
            return f"node {self.node} uses {self.share:.0%} of its memory_max; {hint} more memory"
        return (
            f"node {self.node} needs its free disk space for the log and the next snapshot; {hint} a "
            "larger disk"
        )


_NO_USE = _Use(0.0, "", "memory")


class Capacity:
    """The fullest memory or disk of all voters. Learners do not count: the cluster works without them.

    Args:
        snapshot_bytes, segment_bytes: the settings.

    Attributes:
        promotable: nodes that would not make the cluster refuse new data if they became voters.
        pool: bytes that principals share; 0 if no voter reports a limit. See `machine/kernel/accounts.py`.
    """

    def __init__(self, snapshot_bytes: int, segment_bytes: int) -> None:
        # The log grows until the next snapshot, and only whole segments are removed from the disk.
        self._log_bytes = snapshot_bytes + segment_bytes
        self._reserved_bytes = snapshot_bytes + PROCESS_BYTES + _BUFFER_BYTES
        self._pool_used = 0
        self.pool = 0
        self._fullest = _NO_USE
        self.promotable: set[str] = set()

    def check(self, command: Command, principal: str, machine: Machine) -> None:
        """Raise MemoryFull or DiskFull if there is not enough space for a command of a principal."""
        share, _, resource = self._fullest
        accounts = machine.core.accounts
        if share <= command.memory_max or (
            share <= _LITTLE_MEMORY_MAX
            and resource == "memory"
            and principal not in {EVERYBODY, ROOT}
            and accounts.of(principal).total < _LITTLE_BYTES
        ):
            if (
                principal
                and command.adds
                and (refusal := accounts.refusal(principal, command, self.pool))
            ):
                raise MemoryShareExceeded(refusal.detail())
            return
        # An operator must still be able to pause a room, or to lower its rate.
        if type(command) is SetRoom and not accounts.grows(command, principal):
            return
        raise (MemoryFull if resource == "memory" else DiskFull)(self._fullest.advice)

    @property
    def why_full(self) -> str | None:
        """Why new data is refused, and what to do; None if it is accepted."""
        return self._fullest.advice if self._fullest.share > DATA_MEMORY_MAX else None

    def update(
        self,
        reports: Mapping[str, Report],
        voters: Collection[str],
        state_bytes: int,
        pool_used: int,
    ) -> None:
        """Use the latest reports of the nodes.

        Args:
            state_bytes: maximum size of the state.
            pool_used: bytes of the pool that are in use.
        """
        # The reports of peers are older, and may not include the latest growth.
        measured, self._pool_used = min(self._pool_used, pool_used), pool_used
        known = (report for node, report in reports.items() if node in voters and report.memory_max)
        self.pool = min((self._pool_of(report, measured) for report in known), default=0)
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

    def _pool_of(self, report: Report, used: int) -> int:
        """Return how large the pool can be before a node refuses data, given its use at the time of the report."""
        most = int(DATA_MEMORY_MAX * report.memory_max)
        free = most - int(report.memory * report.memory_max)
        # The process, its buffers and the log can grow faster than they are measured.
        planned = max(most - self._reserved_bytes, most // 4)
        return min(planned, max(used + free, self._pool_used + 2 * _LITTLE_BYTES))

    def _uses(self, reports: Mapping[str, Report], state_bytes: int) -> Iterator[_Use]:
        for node, (memory, disk, _, _) in reports.items():
            yield _Use(memory, node, "memory")
            if disk is not None:
                # The files shrink only with the next snapshot, but deletions must count immediately.
                snapshot_bytes = min(state_bytes, (disk.snapshot_bytes or 0) + disk.log_bytes)
                needed = snapshot_bytes + self._log_bytes + JOURNAL_ROOM_BYTES
                yield _Use(needed / max(disk.disk_free_bytes, 1), node, "disk")


def measure_storage(engine: Engine, disk: OsDisk) -> Storage | None:
    """Return the state of the disk, the log and the newest snapshot; None if the system reports an error."""
    snapshot, names = engine.snapshots.latest, [identity.FILE_NAME, *engine.journal.file_names]
    if snapshot is not None:
        names.append(f"snapshot-{snapshot.index}-{snapshot.term}.snap")
    try:
        used_bytes, free_bytes = disk.usage()
        files = {name: disk.find(name) for name in names}
    except OSError:
        return None
    file = None if snapshot is None else files[names[-1]]
    return Storage(
        disk_bytes=used_bytes + free_bytes,
        disk_free_bytes=free_bytes,
        log_bytes=engine.journal.size_bytes,
        snapshot_bytes=None if file is None else file.st_size,
        snapshot_at_ms=None if file is None else int(file.st_mtime * 1_000),
        snapshot_error=engine.snapshot_error,
        missing_file=next((name for name, found in files.items() if found is None), None),
    )
