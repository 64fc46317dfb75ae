"""Simulate power loss, full, failing and slow disks by a shim in the node's process, and kill the
process at a given point.

This module controls the shim (`shim.c`), and restores unsynced changes after a kill. It does not
interpret the files.

The node's folder is flat. The files of the shim are in a folder next to it on the same file system,
because it uses hard links.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import mmap
import os
import random
import shutil
import struct
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Final

SOURCE: Final = Path(__file__).with_name("shim.c")
CONTROL_BYTES: Final = 64
SECTOR_BYTES: Final = 512

_ORDERS: Final = (
    "write_errno",
    "write_after",
    "sync_errno",
    "sync_after",
    "sync_delay_ms",
    "half_write",
    "name_errno",
    "is_full",
)
_COUNTS: Final = ("writes", "syncs", "names", "faults")
_END_AT: Final = 4 * (len(_ORDERS) + len(_COUNTS))
_RECORD: Final = struct.Struct("<QQQ")  # offset, length of the old bytes that follow, old size


class Operation(IntEnum):
    """The operation during which a node is killed. Messages are to peers and clients."""

    WRITE = 1
    SYNC = 2
    CREATE = 3
    RENAME = 4
    UNLINK = 5
    TRUNCATE = 6
    SEND = 7


class Moment(IntEnum):
    """The moment within an operation; only writes and messages have a middle."""

    BEFORE = 0
    HALF = 1
    AFTER = 2


class CannotBuildError(Exception):
    """The shim cannot be compiled on this machine; the message contains the compiler's output."""


@dataclass(frozen=True, slots=True)
class Loss:
    """The changes lost by a power loss.

    Attributes:
        names: number of undone directory operations.
        writes: number of undone writes by file.
        bytes_torn: remaining bytes of a partially undone write.
    """

    names: int
    writes: dict[str, int]
    bytes_torn: int = 0


def build(tools: Path) -> Path | None:
    """Return the shim, and compile it first if necessary; None without a C compiler.

    Raises:
        CannotBuildError: the compiler failed.
    """
    text = SOURCE.read_bytes()
    library = tools / f"jepsen-shim-{hashlib.sha256(text).hexdigest()[:16]}.so"
    if library.exists():
        return library
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        return None
    tools.mkdir(parents=True, exist_ok=True)
    # Rename the complete file, because two runs may build at the same time.
    fresh = tools / f"{library.name}.{os.getpid()}"
    options = ["-shared", "-fPIC", "-O2", "-std=gnu11", "-Wall"]
    command = [compiler, *options, "-o", str(fresh), str(SOURCE), "-ldl"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        raise CannotBuildError(f"{' '.join(command)}: {ended.stderr}")
    fresh.replace(library)
    return library


class NodeDisk:
    """The disk of one node.

    Args:
        data: the folder of the node.
        side: folder for undo information; on the same file system.
    """

    def __init__(self, data: Path, side: Path):
        self._data = data.absolute()
        self._side = side.absolute()
        self._control: mmap.mmap | None = None

    def prepare(self) -> None:
        """Create the side folder, without errors."""
        self._side.mkdir(parents=True, exist_ok=True)
        file = self._side / "control"
        if not file.exists():
            file.write_bytes(bytes(CONTROL_BYTES))
        if self._control is None:
            with file.open("r+b") as opened:
                self._control = mmap.mmap(opened.fileno(), CONTROL_BYTES)

    def close(self) -> None:
        """Close the control file."""
        if self._control is not None:
            self._control.close()
            self._control = None

    def environ(self) -> dict[str, str]:
        """Return the environment variables for the node's process, in addition to LD_PRELOAD."""
        return {"JEPSEN_DISK_ROOT": str(self._data), "JEPSEN_DISK_SIDE": str(self._side)}

    # Errors, from now on.

    def reset_faults(self) -> None:
        """End all errors; the process is no longer killed."""
        self.end_nowhere()
        self._order()

    def fail_writes(self, *, after: int = 0, full: bool = False) -> None:
        """Let writes fail after `after` successful ones, with EIO, or with ENOSPC if the disk is
        full. In the latter case, the first one writes half of its data, and no files can be
        created.
        """
        if full:
            code = errno.ENOSPC
            self._order(write_errno=code, write_after=after, half_write=1, is_full=1)
        else:
            self._order(write_errno=errno.EIO, write_after=after)

    def fail_syncs(self, *, after: int = 0) -> None:
        """Let syncs fail with EIO after `after` successful ones."""
        self._order(sync_errno=errno.EIO, sync_after=after)

    def fail_names(self, *, full: bool) -> None:
        """Let creating, renaming and removing files fail."""
        self._order(name_errno=errno.ENOSPC if full else errno.EIO)

    def slow_syncs(self, delay_ms: int) -> None:
        """Delay every sync."""
        self._order(sync_delay_ms=delay_ms)

    # Killing the process.

    def end_at(
        self, operation: Operation, moment: Moment, *, letter: str = "", after: int = 0
    ) -> None:
        """Kill the process and its children by SIGKILL at a given point, once.

        If the process leads a process group, as nodes do, the whole group is killed.

        Args:
            letter: only files whose names start with it; "/" is the folder itself, for its sync.
            after: number of such operations before the kill.
        """
        assert self._control is not None, "not prepared"
        self.end_nowhere()
        struct.pack_into("<I", self._control, _END_AT + 4, after)
        word = operation | moment << 8 | (ord(letter) if letter else 0) << 16
        struct.pack_into("<I", self._control, _END_AT, word)

    def end_nowhere(self) -> None:
        """Cancel the kill."""
        assert self._control is not None, "not prepared"
        struct.pack_into("<I", self._control, _END_AT, 0)

    @property
    def end_is_near(self) -> bool:
        """Return whether the process has not reached the point yet."""
        assert self._control is not None, "not prepared"
        return bool(struct.unpack_from("<I", self._control, _END_AT)[0])

    @property
    def counts(self) -> dict[str, int]:
        """Return the number of "writes", "syncs", "names", and simulated "faults"."""
        assert self._control is not None, "not prepared"
        words = struct.unpack_from("<4I", self._control, 4 * len(_ORDERS))
        return dict(zip(_COUNTS, words, strict=True))

    # Power loss.

    def lose_power(self, rng: random.Random | None = None) -> Loss:
        """Undo all changes that were not synced. The process and its children must have ended.

        Args:
            rng: lose a random part, as disks do: the last directory operations, and the last writes
                of each file, one of them partially; by default, everything unsynced is lost.
        """
        names = self._undo_names(rng)
        writes: dict[str, int] = {}
        torn = 0
        # An empty node may have been killed before it has created its folder.
        for file in sorted(self._data.iterdir()) if self._data.exists() else ():
            if not file.is_file() or file.name == "lock":
                continue
            count, kept = self._undo_writes(file, rng)
            torn += kept
            if count:
                writes[file.name] = count
        # The remaining changes are now on disk.
        for left in self._side.iterdir():
            if left.name != "control":
                left.unlink()
        return Loss(names, writes, torn)

    def _undo_names(self, rng: random.Random | None) -> int:
        changes = [
            line.split("\t")
            for end in (".syncing", "")
            for line in _lines(self._side / f"names.undo{end}")
        ]
        lost = len(changes) if rng is None or rng.random() < 0.5 else rng.randint(0, len(changes))
        for kind, first, second, link in reversed(changes[len(changes) - lost :]):
            # Recorded before the operation, which the kill may have prevented.
            with contextlib.suppress(FileNotFoundError):
                match kind:
                    case "C":
                        (self._data / first).unlink()
                    case "R" if not (self._data / first).exists():
                        (self._data / second).rename(self._data / first)
                        if link:
                            (self._side / link).rename(self._data / second)
                    case "U" if link and not (self._data / first).exists():
                        (self._side / link).rename(self._data / first)
        return lost

    def _undo_writes(self, file: Path, rng: random.Random | None) -> tuple[int, int]:
        """Undo the last writes to a file; return their number, and the remaining bytes of a partial
        one.
        """
        inode = file.stat().st_ino
        records = [
            record
            for end in (".syncing", "")
            for record in _records(self._side / f"{inode}.undo{end}")
        ]
        if not records:
            return 0, 0
        lost = len(records)
        if rng is not None:
            lost = rng.choice([0, lost, lost, rng.randint(1, lost)])
        if not lost:
            return 0, 0
        torn = 0
        with file.open("r+b") as opened:
            for number, (offset, old_size, old) in enumerate(reversed(records[-lost:]), start=1):
                now_size = opened.seek(0, os.SEEK_END)
                kept = 0
                if number == lost and rng is not None and rng.random() < 0.5:
                    # The first lost write may have been partially stored.
                    room = max(0, now_size - offset)
                    kept = rng.randint(0, room // SECTOR_BYTES) * SECTOR_BYTES
                opened.seek(offset + kept)
                opened.write(old[kept:])
                opened.truncate(max(old_size, min(now_size, offset + kept) if kept else 0))
                torn += kept
        return lost, torn

    def _order(self, **orders: int) -> None:
        assert self._control is not None, "not prepared"
        words = [orders.get(name, 0) for name in _ORDERS]
        # Write the errors last, because a countdown must be set before its error.
        for place, word in sorted(
            enumerate(words), key=lambda pair: _ORDERS[pair[0]][-5:] == "errno"
        ):
            struct.pack_into("<I", self._control, 4 * place, word)


def _lines(file: Path) -> list[str]:
    if not file.exists():
        return []
    # An incomplete line was written before an operation that did not happen.
    return file.read_text(encoding="utf-8").split("\n")[:-1]


def _records(file: Path) -> Iterator[tuple[int, int, bytes]]:
    """Iterate over offset, previous size of the file, and previous bytes; oldest first."""
    if not file.exists():
        return
    data = file.read_bytes()
    at = 0
    while at + _RECORD.size <= len(data):
        offset, count, old_size = _RECORD.unpack_from(data, at)
        at += _RECORD.size
        yield offset, old_size, data[at : at + count]
        at += count
