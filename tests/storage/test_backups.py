"""Reading backups: only a complete one is accepted."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.storage.backups import (
    BackupInfo,
    BackupInvalid,
    BackupReader,
    read_state,
    write_backup,
)
from coterie.storage.disk import OsDisk
from coterie.storage.snapshots import SnapshotStore
from coterie.wire.frames import SnapshotHead

INFO = BackupInfo(
    cluster="c", node="n1", index=7, term=2, last_token=5, level=1, wall_ms=3, version="1"
)
STATE = [b"first", b"second"]


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    with (tmp_path / "backup").open("wb") as file:
        write_backup(file.fileno(), INFO, lambda: iter(STATE))
    return tmp_path / "backup"


def test_a_backup_is_read_in_pieces_of_any_size(backup: Path) -> None:
    data, reader = backup.read_bytes(), BackupReader("x")
    assert [chunk for byte in data for chunk in reader.feed(bytes([byte]))] == STATE
    assert (reader.finish(), reader.size) == (INFO, len(data))
    assert list(read_state(backup, BackupReader("x"))) == STATE


def test_an_incomplete_or_damaged_backup_is_refused(backup: Path) -> None:
    data = backup.read_bytes()
    for wrong in (b"", data[:-1], data.replace(b"second", b"Second"), b"text" * 100):
        backup.write_bytes(wrong)
        with pytest.raises(BackupInvalid, match=r"^x: .+; use another backup$"):
            list(read_state(backup, BackupReader("x")))


def test_a_snapshot_is_not_a_backup(tmp_path: Path) -> None:
    disk = OsDisk(tmp_path)
    SnapshotStore(disk).write(SnapshotHead(7, 2), STATE)
    disk.close()
    with pytest.raises(BackupInvalid, match="x: this is a snapshot of a node, not a backup;"):
        list(read_state(tmp_path / "snapshot-7-2.snap", BackupReader("x")))
