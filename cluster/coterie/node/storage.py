"""The use of a node's disk."""

from __future__ import annotations

import shutil
from pathlib import Path

from coterie.replication.engine import Engine
from coterie.wire.frames import Storage


def measure(engine: Engine, folder: Path) -> Storage | None:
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
