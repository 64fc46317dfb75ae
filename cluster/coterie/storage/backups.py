"""Backups: the state of a running node as a stream, in the format of a snapshot file.

The first chunk is a JSON document, `BackupInfo`. The others are the state, as in a snapshot. The end of
the format contains a checksum of everything before it, so an incomplete stream is recognised. It is written
only if the whole state could be decoded again; see `Dump`.
"""

from __future__ import annotations

import contextlib
import itertools
import mmap
import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from coterie.storage.disk import UnnamedFile, sync
from coterie.storage.snapshots import (
    Dump,
    SnapshotCorrupt,
    SnapshotReader,
    describe,
    fork_writer,
    reap,
    write_snapshot,
)
from coterie.version import LAST_COMMITS
from coterie.wire.frames import SnapshotHead

PIECE_BYTES: Final = 1 << 20

# A client must read each part within the write timeout.
_SENT_BYTES: Final = 64 << 10

_FORMAT: Final = "coterie backup"


class BackupInfo(msgspec.Struct, frozen=True, kw_only=True):
    """Where and when a backup was made.

    Attributes:
        cluster, node: names of the cluster, and of the node that wrote the backup.
        cluster_id: the id of the cluster, which changes with each `coterie init`; empty in formats 15 and 20.
        index, term: the last log entry that it includes.
        last_token: the newest fencing token.
        level: feature level of the cluster.
        wall_ms: time in ms since 1970.
        version: the version of the node.
    """

    cluster: str
    cluster_id: str = ""
    node: str
    index: int
    term: int
    last_token: int
    level: int
    wall_ms: int
    version: str
    format: str = _FORMAT


class BackupInvalid(Exception):
    """The file is not a complete backup; do not use it."""


def write_backup(descriptor: int, info: BackupInfo, dump: Dump) -> None:
    """Write a backup to a pipe or an open file."""
    _write(_PipeFile(descriptor), info, dump)


def _write(file: _PipeFile, info: BackupInfo, dump: Dump) -> None:
    chunks = itertools.chain([msgspec.json.encode(info)], dump())
    head = SnapshotHead(info.index, info.term, level=info.level)
    write_snapshot(file, head, chunks)


class BackupStream:
    """A backup in progress: a forked child process writes it, and the node continues meanwhile.

    The child has a copy of the state, so no snapshot can be written until it has ended. It therefore writes to a
    temporary file, the spool. Without one, it writes to the pipe, and has to wait for a slow reader.

    Attributes:
        pipe: becomes readable when `read` can return more.
        on_sent: the reader calls it when it has passed on the whole backup.
    """

    def __init__(
        self,
        info: BackupInfo,
        dump: Dump,
        on_sent: Callable[[], None] = lambda: None,
        spool: BinaryIO | None = None,
    ) -> None:
        """Start the process.

        Raises:
            DumpFailed: there are too many files or processes.
        """
        self.on_sent = on_sent
        self.spool = spool
        self.is_open = True
        self._offset = 0
        self._status: int | None = None
        # The pipe carries the backup, so the child reports an error in shared memory.
        self._error = mmap.mmap(-1, mmap.PAGESIZE)

        def write(sending: int) -> None:
            try:
                _write(
                    _SpoolFile(spool.fileno(), sending) if spool else _PipeFile(sending), info, dump
                )
            except Exception as error:
                self._error.write(describe(error).encode())
                raise

        self._pid, self.pipe = fork_writer(write, spool.fileno() if spool else None)

    @property
    def is_running(self) -> bool:
        """Whether the process has not ended yet."""
        if self._status is None:
            self._status = reap(self._pid, os.WNOHANG)
        return self._status is None

    def read(self) -> bytes | None:
        """Return the next bytes; None if there are none yet; nothing at the end.

        Raises:
            BackupInvalid: the process failed, so the backup is incomplete.
        """
        try:
            data = os.read(self.pipe, PIECE_BYTES)
        except BlockingIOError:
            data = None
        if self.spool:
            if part := os.pread(self.spool.fileno(), _SENT_BYTES, self._offset):
                self._offset += len(part)
                return part
            if data:
                return None
        if data == b"":
            # A process releases its memory before its descriptors, so this does not block.
            self.wait()
            if self._status:
                reason = self._error[:].rstrip(b"\0").decode(errors="replace")
                raise BackupInvalid(
                    reason or f"the process that wrote the backup ended with status {self._status}"
                )
        return data

    def wait(self) -> None:
        """Wait until the process has ended."""
        if self._status is None:
            self._status = reap(self._pid, 0)

    def kill(self, reason: str = "") -> None:
        """Stop the process, unless it has ended; `read` then soon returns the end."""
        if self.is_running:
            self._error[: len(reason)] = reason.encode()
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
        if self.spool:
            UnnamedFile(self.spool).close()
            self.spool = None

    def close(self) -> None:
        """Free all resources after the end."""
        self.kill()
        self.is_open = False
        os.close(self.pipe)
        self._error.close()


class _PipeFile:
    """A pipe as a `File`."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.size = 0

    def append(self, data: bytes) -> None:
        self.size += len(data)
        rest = memoryview(data)
        while rest:
            rest = rest[os.write(self._descriptor, rest) :]

    def sync(self) -> None:
        """Do nothing: the reader stores the data."""

    def close(self) -> None:
        """Do nothing: the process ends."""


class _SpoolFile(_PipeFile):
    """A temporary file, and a pipe that wakes its reader."""

    def __init__(self, descriptor: int, pipe: int) -> None:
        super().__init__(descriptor)
        self._pipe = pipe

    def sync(self) -> None:
        """Announce the new data, and sync it; see `SYNC_EVERY_BYTES`."""
        os.write(self._pipe, b"+")
        sync(self._descriptor, data_only=True)


class BackupReader:
    """Verifies a backup that is read in pieces of any size.

    Args:
        name, advice: the texts for error messages.

    Attributes:
        info: None until it is received.
    """

    def __init__(self, name: str, advice: str = "; use another backup") -> None:
        self._name, self._advice = name, advice
        self._reader = SnapshotReader(name, LAST_COMMITS)
        self.info: BackupInfo | None = None

    @property
    def size(self) -> int:
        """Number of bytes so far."""
        return self._reader.size

    @property
    def format(self) -> int:
        """The format of its state; known from the first chunk on."""
        return self._reader.format

    def feed(self, piece: bytes) -> list[bytes]:
        """Return the parts of the state that are now complete.

        Raises:
            BackupInvalid: this is not a backup, or it is damaged.
        """
        try:
            chunks = self._reader.feed(piece)
        except SnapshotCorrupt as error:
            raise self._invalid(error.reason) from None
        if self.info is None and chunks:
            try:
                self.info = msgspec.json.decode(chunks.pop(0), type=BackupInfo)
            except msgspec.MsgspecError:
                raise self._invalid("this is a snapshot of a node, not a backup") from None
        return chunks

    def finish(self) -> BackupInfo:
        """Return the description of the backup after its last piece.

        Raises:
            BackupInvalid: it is incomplete.
        """
        try:
            self._reader.finish()
        except SnapshotCorrupt as error:
            raise self._invalid(error.reason) from None
        assert self.info is not None
        return self.info

    def _invalid(self, reason: str) -> BackupInvalid:
        return BackupInvalid(f"{self._name}: {reason}{self._advice}")


def read_state(file: Path, reader: BackupReader) -> Iterator[bytes]:
    """Return the state in a backup in chunks; use it only after the last one.

    Raises:
        BackupInvalid: the file is not a complete backup.
        OSError: it cannot be read.
    """
    with file.open("rb") as opened:
        while piece := opened.read(PIECE_BYTES):
            yield from reader.feed(piece)
    reader.finish()
