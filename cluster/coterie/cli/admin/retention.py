"""The folder of `coterie backup --keep`: the names of its backups, which ones to delete, and the room for a new one.

The folder may be on the disk of a node. That node needs free space for its log, and about four times the size of a
backup: for two snapshots, and for the two copies of the next backup.
"""

from __future__ import annotations

import contextlib
import errno
import re
import shutil
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coterie.storage.backups import BackupInfo

ABANDONED_S = 86_400
MIB = 1 << 20
FREE_BYTES_MIN = 256 * MIB
FREE_BACKUPS_MIN = 4


def name_of(info: BackupInfo) -> str:
    """Return the name of a backup in a folder."""
    at = datetime.fromtimestamp(info.wall_ms / 1_000, UTC)
    return f"{info.cluster}-{at:%Y%m%dT%H%M%SZ}{_ending(info)}"


def _ending(info: BackupInfo) -> str:
    """Return the part of a file's name after the time.

    After the loss of a disk, an operator may found an empty cluster with the old name. With the id in the name, its
    backups do not replace those that have the data.
    """
    return f"-{info.cluster_id[:8]}.backup"


class Retention:
    """Keeps the newest `keep` backups of a cluster, while one more is saved.

    Create it before the download: it deletes the files of processes that were killed, and measures the free space.
    """

    def __init__(self, folder: Path, keep: int):
        self._folder = folder
        self._keep = keep
        for left in folder.glob(".new.*.backup.tmp"):
            with contextlib.suppress(FileNotFoundError):
                if left.stat().st_mtime < time.time() - ABANDONED_S:
                    left.unlink()
        # Some file systems report the space of a deleted file late, so ask only once.
        self._free = shutil.disk_usage(folder).free
        self._replaced = 0
        self._checked: BackupInfo | None = None

    def check(self, info: BackupInfo, size: int) -> None:
        """Raise OSError if a new backup of `size` bytes would take the room that a node needs."""
        # This runs for each piece of a download. List the folder again only for another download.
        if info != self._checked:
            self._checked, self._replaced = info, 0
            for file in self._all_but(self._keep - 1, info):
                with contextlib.suppress(FileNotFoundError):
                    self._replaced += file.stat().st_size
        # A backup that replaces one of about its size takes no more room, and the old ones would only get older.
        is_replacement = self._replaced and size <= self._replaced * 1.1 + MIB
        if self.is_nearly_full(size) and not is_replacement:
            raise OSError(
                errno.ENOSPC,
                f"only {self._free // MIB} MiB are free, and a node on this disk needs {FREE_BYTES_MIN // MIB} MiB "
                f"and {FREE_BACKUPS_MIN} times the size of a backup; free some space, lower --keep, or use a larger disk",
            )

    def is_nearly_full(self, size: int) -> bool:
        """Return whether a node lacks room when the checked backup has replaced the oldest ones."""
        return self._free + self._replaced - size < FREE_BYTES_MIN + FREE_BACKUPS_MIN * size

    def delete_old(self, info: BackupInfo) -> None:
        """Delete the oldest backups, after the new one was saved."""
        for file in self._all_but(self._keep, info):
            file.unlink(missing_ok=True)

    def _all_but(self, newest: int, info: BackupInfo) -> list[Path]:
        """Return the backups of a cluster, without this number of the newest ones."""
        own = rf"{re.escape(info.cluster)}-[0-9]{{8}}T[0-9]{{6}}Z{re.escape(_ending(info))}"
        files = (file for file in self._folder.iterdir() if re.fullmatch(own, file.name))
        return sorted(files, reverse=True)[newest:]
