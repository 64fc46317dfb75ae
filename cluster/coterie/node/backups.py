"""Start backups in turn with snapshots, because a node has memory for only one further copy of its state."""

from __future__ import annotations

import math
from collections.abc import Callable

from coterie import errors
from coterie.node.replica import Replica
from coterie.node.settings import NodeSettings
from coterie.replication.engine import Engine
from coterie.storage.backups import BackupInfo, BackupStream
from coterie.storage.disk import Disk
from coterie.storage.snapshots import JOURNAL_ROOM_BYTES, DumpFailed

_TURN_S = 1.0
"""A backup that has to wait keeps the next turn for this time after each attempt."""


class Backups:
    """The backups of one node, one at a time. Times are monotonic seconds."""

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        replica: Replica,
        disk: Disk,
        cluster: str,
        wall_ms: Callable[[], int],
    ) -> None:
        self._settings = settings
        self._engine = engine
        self._replica = replica
        self._disk = disk
        self._cluster = cluster
        self._wall_ms = wall_ms
        self._stream: BackupStream | None = None
        self._waits_until = -math.inf

    def start(self, now: float) -> BackupStream | None:
        """See `NodeApi.backup`."""
        engine, replica = self._engine, self._replica
        if self._stream is not None and self._stream.is_open:
            raise errors.Overloaded(
                "another backup of this node is in progress; use another node, or wait"
            )
        if engine.has_copy():
            self._waits_until, replica.is_backing_up = now + _TURN_S, True
            return None
        if engine.needs_copy() and now >= self._waits_until:
            return None
        info = self._info()

        def on_sent() -> None:
            replica.last_backup = max(replica.last_backup, (info.index, info.wall_ms))

        try:
            spool = self._disk.temporary(self._free_bytes_min())
            self._stream = BackupStream(info, replica.dump, on_sent, spool)
        except DumpFailed as error:
            raise errors.Overloaded(f"{error}; try again later") from error
        self._waits_until, replica.is_backing_up = -math.inf, True
        return self._stream

    def sweep(self, now: float) -> None:
        """End the turn of a backup whose process has ended, or has waited too long for its client."""
        stream = self._stream
        if stream is None or not stream.is_running:
            self._replica.is_backing_up = now < self._waits_until
        elif stream.is_open and stream.spool is None and self._engine.needs_copy():
            stream.kill("the download is too slow, and the disk has no room for a temporary file")

    def close(self) -> None:
        """End the process of a backup, and wait for it."""
        if self._stream is not None and self._stream.is_running:
            if self._stream.is_open:
                self._stream.kill()
            self._stream.wait()

    def _info(self) -> BackupInfo:
        machine, members = self._replica.machine, self._engine.members
        return BackupInfo(
            cluster=self._cluster,
            cluster_id="" if members is None else members.cluster_id,
            node=self._settings.node,
            index=machine.index,
            term=self._engine.term_at(machine.index) or self._engine.term,
            last_token=machine.tokens.last,
            level=machine.level,
            wall_ms=self._wall_ms(),
            version=self._settings.version,
        )

    def _free_bytes_min(self) -> int:
        """Return the disk space for a backup, the next snapshot and the log, with a reserve."""
        latest, log_bytes = self._engine.snapshots.latest, self._engine.journal.size_bytes
        size = min(self._replica.machine.bytes_max, (latest.size if latest else 0) + log_bytes)
        return 3 * size + 2 * (self._settings.engine.snapshot_bytes + JOURNAL_ROOM_BYTES)
