"""Snapshots: files that contain the whole state; they are always verified, and sent in parts.

A file with a final name is complete and durable. If the latest snapshot is damaged, the node does
not use an older one instead. The state is not interpreted.

    file    snapshot-<index>-<term>.snap      unfinished: *.tmp, removed at the next start
            snapshot.received                 complete, from a peer, but not decoded yet
    head    magic, u32 version, u64 index, u64 term, u32 level, u32 length of the members, members, u32 CRC-32
    chunk   u32 length, u32 CRC-32 seeded with the chunk's number, bytes
    end     u32 0xFFFFFFFF, u32 0, u64 number of chunks, SHA-256 of everything before it

The order is always: write, sync, read back, rename, sync the directory. Only then is the snapshot the
latest one, and only then are older ones removed. A snapshot from a peer is also decoded before that rename.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import hashlib
import os
import re
import signal
import struct
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Final, NoReturn, Protocol, TypeAlias, TypeVar
from zlib import crc32

import msgspec

from coterie.storage.disk import Disk, DiskFailed, File
from coterie.version import FORMAT, describe_format
from coterie.wire.frames import SnapshotHead

CHUNK_BYTES_MAX: Final = 64 << 20
SYNC_EVERY_BYTES: Final = 1 << 20
"""A long file is synced in small parts, because a sync of the journal waits for other writes to the disk."""

_PIECE_BYTES: Final = 1 << 20
JOURNAL_ROOM_BYTES: Final = 8 << 20
"""Space that snapshots leave free: if the journal cannot be written, the process ends."""
_MAGIC: Final = b"COTERIES"
_END: Final = 0xFFFFFFFF

_HEAD: Final = struct.Struct("<8sIQQII")
_CRC: Final = struct.Struct("<I")
_FRAME: Final = struct.Struct("<II")
_COUNT: Final = struct.Struct("<Q")
_MEMBERS_BYTES_MAX: Final = 1 << 20
_SHA_BYTES: Final = 32
_END_BYTES: Final = _FRAME.size + _COUNT.size + _SHA_BYTES

_NAME: Final = re.compile(r"snapshot-([0-9]+)-([0-9]+)\.snap")
_RECEIVED: Final = "snapshot.received"

# Copied instead of created: creating one needs a lock of the TLS library, which another thread may
# hold during a fork.
_SHA256: Final = hashlib.sha256()

T = TypeVar("T")

Dump: TypeAlias = Callable[[], Iterable[bytes]]
"""Returns the state in chunks; called once, in the child process if there is one.

It raises an exception, at the latest after the last chunk, if the chunks could not be decoded again.
"""


class SnapshotCorrupt(Exception):
    """A snapshot is damaged; the node must not use it.

    Attributes:
        file: its name.
        reason: description of the damage.
    """

    def __init__(self, file: str, reason: str) -> None:
        super().__init__(
            f"{file}: {reason}. No older snapshot is used, because later log entries may already "
            "be removed: move the data directory away, check the disk, and replace this node so "
            "that its peers send it a snapshot"
        )
        self.file = file
        self.reason = reason


class SnapshotRefused(Exception):
    """The snapshot was not stored: it is outdated, or the disk is full or faulty."""


class DumpFailed(Exception):
    """A snapshot could not be created. The latest one remains, and a later attempt may succeed."""


class SnapshotStore:
    """The snapshots in one directory; usually only the latest one."""

    def __init__(
        self, disk: Disk, on_loading: Callable[[float], None] = lambda share: None
    ) -> None:
        """Remove incomplete files, and verify the latest snapshot.

        Args:
            on_loading: called with the share of a file that has been decoded.

        Raises:
            SnapshotCorrupt: the latest one is damaged; the node must not start.
            DiskFailed: a disk operation failed.
        """
        self._disk = disk
        self._on_loading = on_loading
        self._kept: dict[SnapshotHead, str] = {}
        self._holds: dict[SnapshotHead, int] = {}
        self._latest: SnapshotHead | None = None
        self._receiving: SnapshotReceiver | None = None
        found: list[tuple[int, int, str]] = []
        remove_unfinished(disk)
        for name in disk.names():
            if match := _NAME.fullmatch(name):
                found.append((int(match[1]), int(match[2]), name))
        if not found:
            return
        # A killed process may have renamed it without a sync, and the journal will rely on it.
        disk.sync_directory()
        found.sort()
        index, term, name = found.pop()
        latest = self._verify(name)
        if (latest.index, latest.term) != (index, term):
            raise SnapshotCorrupt(name, f"it contains entry {latest.index}, term {latest.term}")
        self._latest = latest
        self._kept[latest] = name
        for _, _, name in found:
            disk.unlink(name)

    @property
    def latest(self) -> SnapshotHead | None:
        """The latest snapshot, which is complete and durable; None if there is none."""
        return self._latest

    def chunks(self, snapshot: SnapshotHead) -> Iterator[bytes]:
        """Return the state in its original chunks.

        The file was verified when it became the latest one. So this checks only the CRC of each chunk, and after the
        last chunk that of the whole file.

        Raises:
            SnapshotCorrupt: may be raised at any time; the state must not be used.
            SnapshotRefused: the snapshot has been removed.
        """
        return self._chunks_of(self._name_of(snapshot), snapshot)

    def read(self, snapshot: SnapshotHead, offset: int, size: int) -> bytes:
        """Return at most `size` bytes of the file from `offset`, to be sent to a peer.

        Raises:
            SnapshotRefused: the snapshot has been removed; start again with the latest one.
        """
        return self._disk.read_at(self._name_of(snapshot), offset, size)

    def hold(self, snapshot: SnapshotHead) -> None:
        """Keep the file, even if there is a newer snapshot, until `release` is called as often."""
        self._name_of(snapshot)
        self._holds[snapshot] = self._holds.get(snapshot, 0) + 1

    def release(self, snapshot: SnapshotHead) -> None:
        """Undo one call of `hold`."""
        holds = self._holds.pop(snapshot, 0) - 1
        if holds > 0:
            self._holds[snapshot] = holds
        self._remove_old()

    def write(self, head: SnapshotHead, chunks: Iterable[bytes]) -> SnapshotHead:
        """Write a snapshot and make it the latest one. It is durable on return.

        Raises:
            SnapshotRefused: the latest one is newer.
            DiskFailed: a disk operation failed.
        """
        return self.adopt(self.prepare(head, chunks))

    def prepare(self, head: SnapshotHead, chunks: Iterable[bytes]) -> SnapshotHead:
        """Write, sync and read back a snapshot under a temporary name, for `adopt` or `discard`.

        Args:
            head: its size and CRC are ignored; those of the result are correct.

        Raises:
            SnapshotRefused: the disk is nearly full, or returns other bytes; the file is removed.
            DiskFailed: a disk operation failed. Exceptions of `chunks` are passed on, and the file
                is removed.
        """
        self.discard(head)
        name = _dump_name(head)
        file = self._disk.create(name)
        try:
            write_snapshot(file, head, map(self._fitting, chunks))
            return self._read_back(name)
        except DiskFailed:
            raise
        except Exception:
            self._disk.unlink(name)
            raise
        finally:
            file.close()

    def adopt(self, prepared: SnapshotHead) -> SnapshotHead:
        """Make a prepared snapshot the latest one.

        Returns:
            The latest snapshot; another file if there already was one of the same entry.

        Raises:
            SnapshotRefused: the latest one is newer; the prepared one is removed.
        """
        return self._install(_dump_name(prepared), prepared)

    def discard(self, head: SnapshotHead) -> None:
        """Remove the prepared snapshot of an entry, if it exists."""
        name = _dump_name(head)
        if name in self._disk.names():
            self._disk.unlink(name)

    def begin(self, snapshot: SnapshotHead) -> SnapshotReceiver:
        """Start to receive a snapshot from a peer; a previous transfer is cancelled.

        Raises:
            SnapshotRefused: the latest one is at least as new, or the disk is full.
        """
        if self._receiving is not None:
            self._receiving.abort()
        latest = self._latest
        if latest is not None and snapshot.index <= latest.index:
            raise SnapshotRefused(
                f"snapshot of entry {snapshot.index}: the latest one includes entry {latest.index}"
            )
        self._check_space(snapshot.size)
        name = f"snapshot-{snapshot.index}-{snapshot.term}.received.tmp"
        self._receiving = SnapshotReceiver(self, self._disk, name, snapshot)
        return self._receiving

    def install_received(self, decode: Callable[[Iterator[bytes]], T]) -> T | None:
        """Decode the snapshot of a finished transfer, which may be from before the start, and make it the latest one.

        Returns:
            The result of `decode`; None if there is no such snapshot.

        Raises:
            SnapshotCorrupt: the file is damaged. It is removed, as after an exception of `decode`, and the
                previous snapshot remains the latest.
        """
        if _RECEIVED not in self._disk.names():
            return None
        try:
            received = self._verify(_RECEIVED)
            state = decode(self._chunks_of(_RECEIVED, received))
        except DiskFailed:
            raise
        except Exception:
            self._disk.unlink(_RECEIVED)
            raise
        self._install(_RECEIVED, received)
        return state

    # ---- used by SnapshotReceiver -----------------------------------------------------------

    def _ended(self, receiving: SnapshotReceiver) -> None:
        if self._receiving is receiving:
            self._receiving = None

    # ---- internal ---------------------------------------------------------------------------

    def _check_space(self, size: int) -> None:
        free_bytes = self._disk.free_bytes()
        if size + JOURNAL_ROOM_BYTES > free_bytes:
            raise SnapshotRefused(
                f"the snapshot does not fit: the disk has {free_bytes} bytes free"
            )

    def _fitting(self, chunk: bytes) -> bytes:
        self._check_space(len(chunk))
        return chunk

    def _read_back(self, name: str) -> SnapshotHead:
        try:
            return self._verify(name)
        except SnapshotCorrupt as error:
            raise SnapshotRefused(
                f"the new file is damaged: {error.reason}; check the disk"
            ) from None

    def _install(self, temporary: str, snapshot: SnapshotHead) -> SnapshotHead:
        """Rename a synced file, make the name durable, then remove older snapshots."""
        latest = self._latest
        if latest is not None and snapshot.index <= latest.index:
            self._disk.unlink(temporary)
            if (snapshot.index, snapshot.term) == (latest.index, latest.term):
                # It contains the same state, and the existing file may be in use.
                return latest
            raise SnapshotRefused(
                f"snapshot of entry {snapshot.index}: the latest one includes entry {latest.index}"
            )
        name = f"snapshot-{snapshot.index}-{snapshot.term}.snap"
        self._disk.rename(temporary, name)
        self._disk.sync_directory()
        self._latest = snapshot
        self._kept[snapshot] = name
        self._remove_old()
        return snapshot

    def _remove_old(self) -> None:
        """Remove files that are neither the latest nor held. If one reappears after a crash, the
        next start removes it.
        """
        for snapshot in [*self._kept]:
            if snapshot != self._latest and snapshot not in self._holds:
                self._disk.unlink(self._kept.pop(snapshot), frees_later=True)

    def _name_of(self, snapshot: SnapshotHead) -> str:
        name = self._kept.get(snapshot)
        if name is None:
            raise SnapshotRefused(f"the snapshot of entry {snapshot.index} has been removed")
        return name

    def _pieces(self, name: str) -> Iterator[bytes]:
        offset = 0
        while piece := self._disk.read_at(name, offset, _PIECE_BYTES):
            yield piece
            offset += len(piece)

    def _verify(self, name: str) -> SnapshotHead:
        reader = SnapshotReader(name)
        for piece in self._pieces(name):
            reader.feed(piece)
        return reader.finish()

    def _chunks_of(self, name: str, snapshot: SnapshotHead) -> Iterator[bytes]:
        reader = SnapshotReader(name, checks_sha=False)
        for piece in self._pieces(name):
            yield from reader.feed(piece)
            self._on_loading(reader.size / snapshot.size)
        if reader.finish() != snapshot:
            raise SnapshotCorrupt(name, "the file has changed since it was verified")


class SnapshotReceiver:
    """A snapshot that is being received. It replaces nothing before `SnapshotStore.install_received`."""

    def __init__(self, store: SnapshotStore, disk: Disk, name: str, snapshot: SnapshotHead) -> None:
        """Use `SnapshotStore.begin` instead."""
        self._store = store
        self._disk = disk
        self._name = name
        self._file: File | None = disk.create(name)
        self._reader = SnapshotReader(name)
        self._unsynced_bytes = 0
        self.snapshot = snapshot

    @property
    def wanted(self) -> int:
        """The next expected offset."""
        return self._reader.size

    def append(self, offset: int, data: bytes) -> int:
        """Append data at `offset`; ignore it if this is not the expected offset.

        Returns:
            The next expected offset.

        Raises:
            SnapshotCorrupt: the data cannot belong to the snapshot; the transfer is cancelled.
            SnapshotRefused: the transfer has already ended.
        """
        file = self._open_file()
        if offset != self.wanted:
            return self.wanted
        if offset + len(data) > self.snapshot.size:
            self._give_up(f"more than the {self.snapshot.size} bytes announced")
        try:
            self._reader.feed(data)
        except SnapshotCorrupt:
            self.abort()
            raise
        file.append(data)
        self._unsynced_bytes += len(data)
        if self._unsynced_bytes >= SYNC_EVERY_BYTES:
            file.sync()
            self._unsynced_bytes = 0
        return self.wanted

    def finish(self) -> None:
        """Verify the snapshot, and keep it for `SnapshotStore.install_received`.

        A power loss may still remove the file, but cannot leave a part of it.

        Raises:
            SnapshotCorrupt: it differs from the announced one; the transfer is cancelled.
            SnapshotRefused: the transfer has already ended.
        """
        file = self._open_file()
        self._verify()
        file.sync()
        file.close()
        self._file = None
        self._disk.rename(self._name, _RECEIVED)
        self._store._ended(self)

    def abort(self) -> None:
        """Remove the received data; may be called after the transfer has ended."""
        if self._file is not None:
            self._file.close()
            self._file = None
            self._disk.unlink(self._name)
            self._store._ended(self)

    def _verify(self) -> None:
        try:
            found = self._reader.finish()
        except SnapshotCorrupt:
            self.abort()
            raise
        if found != self.snapshot:
            self._give_up(f"announced {self.snapshot}, received {found}")

    def _open_file(self) -> File:
        if self._file is None:
            raise SnapshotRefused(f"the transfer of entry {self.snapshot.index} has ended")
        return self._file

    def _give_up(self, reason: str) -> NoReturn:
        self.abort()
        raise SnapshotCorrupt(self._name, reason)


class Dumper(Protocol):
    """Creates a snapshot of the state at the time of `start`."""

    @property
    def busy(self) -> bool:
        """Whether a snapshot was started and its result not yet returned."""

    def start(self, head: SnapshotHead, dump: Dump) -> None:
        """Start a snapshot; must not be called while busy."""

    def poll(self) -> SnapshotHead | None:
        """Return the snapshot once, when it is durable and the latest one; otherwise None.

        Raises:
            DumpFailed: raised once; a new snapshot can be started.
        """

    def cancel(self) -> None:
        """Cancel the snapshot in progress and remove its file. Must be called before a received one
        is installed.
        """


class InlineDumper:
    """Writes the snapshot in `start`; for small states and for the simulator."""

    def __init__(self, store: SnapshotStore) -> None:
        self._store = store
        self._prepared: SnapshotHead | None = None
        self._failure: Exception | None = None

    @property
    def busy(self) -> bool:
        """See `Dumper`."""
        return self._prepared is not None or self._failure is not None

    def start(self, head: SnapshotHead, dump: Dump) -> None:
        """See `Dumper`."""
        assert not self.busy, "a snapshot is in progress"
        try:
            self._prepared = self._store.prepare(head, dump())
        except DiskFailed:
            raise
        except Exception as error:  # noqa: BLE001  (as in a child: whatever it is, poll tells)
            self._failure = error

    def poll(self) -> SnapshotHead | None:
        """See `Dumper`."""
        prepared, failure = self._prepared, self._failure
        self._prepared = self._failure = None
        if failure is not None:
            raise DumpFailed(describe(failure)) from failure
        return None if prepared is None else _adopt(self._store, prepared)

    def cancel(self) -> None:
        """See `Dumper`."""
        if self._prepared is not None:
            self._store.discard(self._prepared)
        self._prepared = self._failure = None


class ForkDumper:
    """Writes the snapshot in a forked child, which has a copy of the state, while the parent
    continues.

    The child shares only the directory with the parent. All descriptors are redirected to the null
    device. They are not closed, because a late destructor could otherwise close a number that the
    child uses for its file. The child writes and syncs a temporary file, reports the result through
    a pipe, and leaves by `_exit`, so that no handler or destructor of the parent runs twice. The
    parent renames the file in `poll`.
    """

    def __init__(self, store: SnapshotStore) -> None:
        self._store = store
        self._pid = 0
        self._pipe = -1
        self._head = SnapshotHead(0, 0)
        self._failure = ""

    @property
    def busy(self) -> bool:
        """See `Dumper`."""
        return self._pid != 0 or self._failure != ""

    @property
    def pid(self) -> int:
        """The process id of the child; 0 if there is none."""
        return self._pid

    def start(self, head: SnapshotHead, dump: Dump) -> None:
        """See `Dumper`."""
        assert not self.busy, "a snapshot is in progress"

        def write(sending: int) -> None:
            try:
                result = self._store.prepare(head, dump())
                message = b"+" + _RESULT.pack(result.size, result.crc)
            except BaseException as error:  # noqa: BLE001  (the parent logs it)
                message = b"-" + describe(error).encode()
            os.write(sending, message[:_MESSAGE_BYTES_MAX])

        try:
            self._pid, self._pipe = fork_writer(write)
        except DumpFailed as error:
            self._failure = str(error)
        self._head = head

    def poll(self) -> SnapshotHead | None:
        """Check the child without waiting; install its file (see `Dumper`)."""
        if self._failure:
            failure, self._failure = self._failure, ""
            raise DumpFailed(failure)
        if not self._pid:
            return None
        status = reap(self._pid, os.WNOHANG)
        if status is None:
            return None
        message = self._collect()
        if message[:1] == b"+":
            size, crc = _RESULT.unpack(message[1:])
            head = msgspec.structs.replace(self._head, size=size, crc=crc)
            return _adopt(self._store, head)
        self._store.discard(self._head)
        reason = message[1:].decode("utf-8", "replace") or f"the child ended with status {status}"
        raise DumpFailed(reason)

    def cancel(self) -> None:
        """See `Dumper`."""
        self._failure = ""
        if self._pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
            reap(self._pid, 0)
            self._collect()
            self._store.discard(self._head)

    def _collect(self) -> bytes:
        """Return the child's report after its end; a new snapshot can be started."""
        try:
            return os.read(self._pipe, _MESSAGE_BYTES_MAX)
        except BlockingIOError:
            # There is no report, and another child process has the other end of the pipe open.
            return b""
        finally:
            os.close(self._pipe)
            self._pid = 0
            self._pipe = -1


def describe(error: BaseException) -> str:
    """Return why a dump has failed, short enough for the status of a node."""
    return f"{type(error).__name__}: {error}"[:300].encode("utf-8", "replace").decode()


def _adopt(store: SnapshotStore, prepared: SnapshotHead) -> SnapshotHead:
    try:
        return store.adopt(prepared)
    except SnapshotRefused as error:
        raise DumpFailed(str(error)) from error


def remove_unfinished(disk: Disk) -> None:
    """Remove the temporary files of snapshots that an earlier process did not finish."""
    for name in _unfinished(disk):
        disk.unlink(name)


def unfinished_bytes(disk: Disk) -> int:
    """Return the size of the snapshots that are being written or received."""
    try:
        return sum(map(disk.size, _unfinished(disk)))
    except DiskFailed:
        return 0  # A child process has just removed its file, or an operator the folder.


def _unfinished(disk: Disk) -> list[str]:
    return [name for name in disk.names() if name.startswith("snapshot-") and name.endswith(".tmp")]


def _dump_name(head: SnapshotHead) -> str:
    return f"snapshot-{head.index}-{head.term}.dump.tmp"


# ---- file format ----------------------------------------------------------------------------


def write_snapshot(file: File, head: SnapshotHead, chunks: Iterable[bytes]) -> SnapshotHead:
    """Write a file and sync it."""
    sha = _SHA256.copy()
    crc = 0
    parts: list[bytes] = []
    gathered = 0
    unsynced = 0

    def flush() -> None:
        nonlocal crc, gathered, unsynced
        data = b"".join(parts)
        parts.clear()
        crc = crc32(data, crc)
        file.append(data)
        unsynced += gathered
        gathered = 0
        if unsynced >= SYNC_EVERY_BYTES:
            file.sync()
            unsynced = 0

    def put(data: bytes) -> None:
        nonlocal gathered
        sha.update(data)
        parts.append(data)
        gathered += len(data)

    members = head.members
    first = _HEAD.pack(_MAGIC, FORMAT, head.index, head.term, head.level, len(members)) + members
    put(first + _CRC.pack(crc32(first)))
    count = 0
    for chunk in chunks:
        if len(chunk) > CHUNK_BYTES_MAX:
            raise ValueError(f"a chunk of {len(chunk)} bytes; the limit is {CHUNK_BYTES_MAX}")
        put(_FRAME.pack(len(chunk), crc32(chunk, count)))
        put(chunk)
        count += 1
        if gathered >= _PIECE_BYTES:
            flush()
    put(_FRAME.pack(_END, 0) + _COUNT.pack(count))
    parts.append(sha.digest())
    gathered += _SHA_BYTES
    flush()
    file.sync()
    return msgspec.structs.replace(head, size=file.size, crc=crc)


class SnapshotReader:
    """Verifies a file that is read in pieces of any size, and returns its chunks.

    Args:
        earlier_formats: the formats that are accepted beside the current one.
        checks_sha: False for a file that was verified before; compare the result of `finish` instead.

    Attributes:
        format: the format of the file, known when its head is read.
    """

    def __init__(
        self, name: str, earlier_formats: Container[int] = (), *, checks_sha: bool = True
    ) -> None:
        self.size = 0
        self.format = FORMAT
        self._earlier_formats = earlier_formats
        self._name = name
        self._crc = 0
        self._sha = _SHA256.copy() if checks_sha else None
        self._rest = bytearray()
        self._head: SnapshotHead | None = None
        self._count = 0
        self._ended = False

    def feed(self, piece: bytes) -> list[bytes]:
        """Process the next piece.

        Returns:
            The chunks that are now complete and verified.

        Raises:
            SnapshotCorrupt: the file is not a valid snapshot.
        """
        self.size += len(piece)
        self._crc = crc32(piece, self._crc)
        self._rest += piece
        chunks: list[bytes] = []
        at = 0
        while True:
            taken = self._step(at, chunks)
            if not taken:
                break
            at += taken
        del self._rest[:at]
        return chunks

    def finish(self) -> SnapshotHead:
        """Return the properties of the snapshot after the last piece.

        Raises:
            SnapshotCorrupt: the file is incomplete.
        """
        if self._head is None or not self._ended:
            raise SnapshotCorrupt(
                self._name, f"the file is incomplete: it ends after {self.size} bytes"
            )
        return msgspec.structs.replace(self._head, size=self.size, crc=self._crc)

    def _step(self, at: int, chunks: list[bytes]) -> int:
        """Read one part at `at`; return 0 if it is incomplete."""
        rest = self._rest
        ready = len(rest) - at
        if self._ended:
            if ready:
                raise SnapshotCorrupt(self._name, "there is data after the end")
            return 0
        if self._head is None:
            return self._read_head(bytes(rest[at:]))
        if ready < _FRAME.size:
            return 0
        length, crc = _FRAME.unpack_from(rest, at)
        if length == _END:
            return self._read_end(bytes(rest[at : at + _END_BYTES]))
        if length > CHUNK_BYTES_MAX:
            raise SnapshotCorrupt(
                self._name, f"chunk {self._count} has an invalid length of {length} bytes"
            )
        taken: int = _FRAME.size + length
        if ready < taken:
            return 0
        with memoryview(rest) as view:
            chunk = bytes(view[at + _FRAME.size : at + taken])
        if crc32(chunk, self._count) != crc:
            raise SnapshotCorrupt(self._name, f"the checksum of chunk {self._count} is wrong")
        self._hash(_FRAME.pack(length, crc), chunk)
        self._count += 1
        chunks.append(chunk)
        return taken

    def _read_head(self, data: bytes) -> int:
        if len(data) < _HEAD.size:
            return 0
        magic, version, index, term, level, members_bytes = _HEAD.unpack_from(data)
        if magic != _MAGIC:
            raise SnapshotCorrupt(self._name, "not a snapshot")
        if version != FORMAT and version not in self._earlier_formats:
            raise SnapshotCorrupt(self._name, f"it {describe_format(version)}")
        self.format = version
        end: int = _HEAD.size + members_bytes
        if members_bytes > _MEMBERS_BYTES_MAX:
            raise SnapshotCorrupt(self._name, f"the head has {end} bytes")
        if len(data) < end + _CRC.size:
            return 0
        if _CRC.unpack_from(data, end)[0] != crc32(data[:end]):
            raise SnapshotCorrupt(self._name, "the checksum of the head is wrong")
        members = data[_HEAD.size : end]
        self._head = SnapshotHead(index, term, level=level, members=members)
        self._hash(data[: end + _CRC.size])
        return end + _CRC.size

    def _read_end(self, data: bytes) -> int:
        if len(data) < _END_BYTES:
            return 0
        self._hash(data[:-_SHA_BYTES])
        if self._sha is not None and data[-_SHA_BYTES:] != self._sha.digest():
            raise SnapshotCorrupt(self._name, "the checksum of the file is wrong")
        if _COUNT.unpack_from(data, _FRAME.size)[0] != self._count:
            raise SnapshotCorrupt(self._name, f"the number of chunks is wrong: {self._count}")
        self._ended = True
        return _END_BYTES

    def _hash(self, *parts: bytes) -> None:
        if self._sha is not None:
            for part in parts:
                self._sha.update(part)


# ---- child process --------------------------------------------------------------------------

_RESULT: Final = struct.Struct("<QI")
_MESSAGE_BYTES_MAX: Final = 4096  # A pipe can buffer this much, so the child never blocks.
_PR_SET_PDEATHSIG: Final = 1

_LIBC: Final = ctypes.CDLL(None)


def fork_writer(write: Callable[[int], None], kept: int | None = None) -> tuple[int, int]:
    """Run `write` in a forked child process, which has a copy of the state.

    Args:
        write: gets the writing end of a pipe.
        kept: the only other descriptor that the child keeps.
    Returns:
        The process id, and the reading end of the pipe, which does not block. The child exits with
        0 if `write` returned.
    Raises:
        DumpFailed: there are too many files or processes.
    """
    parent = os.getpid()
    try:
        receiving, sending = os.pipe()
    except OSError as error:
        raise DumpFailed(f"cannot create a pipe: {error}") from error
    os.set_blocking(receiving, False)
    # The child must not receive signals before it has reset the parent's handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        pid = os.fork()
        if pid == 0:
            _child(parent, sending, kept, mask, write)
    except OSError as error:
        os.close(receiving)
        raise DumpFailed(f"cannot create a process: {error}") from error
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.close(sending)
    return pid, receiving


def _child(
    parent: int, sending: int, kept: int | None, mask: set[int], write: Callable[[int], None]
) -> NoReturn:
    """Run the child process. It must not return or raise."""
    status = 1
    try:
        # A garbage collection would copy all pages of the state, and run destructors of the parent.
        gc.disable()
        _leave_parent(parent, (sending, kept), mask)
        write(sending)
        status = 0
    finally:
        os._exit(status)


def _leave_parent(parent: int, kept: tuple[int | None, ...], mask: set[int]) -> None:
    """Release everything inherited from the parent except some descriptors."""
    # The signal is sent when the forking thread ends, so `start` must be called in the main thread.
    if hasattr(_LIBC, "prctl"):
        _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:
        os._exit(1)
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor in _open_descriptors():
        if descriptor not in (*kept, null):
            os.dup2(null, descriptor, inheritable=False)
    signal.set_wakeup_fd(-1)
    for number in signal.valid_signals():
        if number in (signal.SIGINT, signal.SIGTERM) or callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _open_descriptors() -> list[int]:
    """Return all descriptors in use, or all possible numbers."""
    for folder in ("/proc/self/fd", "/dev/fd"):
        with contextlib.suppress(OSError):
            return [int(name) for name in os.listdir(folder)]  # noqa: PTH208  (no Path: numbers)
    return list(range(min(os.sysconf("SC_OPEN_MAX"), 1 << 16)))


def reap(pid: int, flags: int) -> int | None:
    """Return the status of an ended child; None while it runs."""
    try:
        ended, status = os.waitpid(pid, flags)
    except ChildProcessError:
        # Other code has already waited for the child; the pipe contains the result.
        return 0
    return os.waitstatus_to_exitcode(status) if ended else None
