"""A backup of any state, for the tests of restores."""

from __future__ import annotations

from coterie.machine.machine import Machine
from coterie.storage.backups import BackupInfo, write_backup
from coterie.wire import snapshot
from jepsen.simulation.backups import written


def backup_of(machine: Machine, *, term: int = 1) -> bytes:
    """Return a backup of a state."""
    info = BackupInfo(
        cluster="simulation",
        node="n1",
        index=machine.index,
        term=term,
        last_token=machine.tokens.last,
        level=machine.level,
        wall_ms=machine.core.wall_ms,
        version="",
    )
    return written(
        lambda descriptor: write_backup(descriptor, info, lambda: snapshot.save(machine))
    )
