"""Durable files: append, sync and rename.

Only this module calls fsync. It does not interpret the contents. The simulator provides another
`Disk`. Source: Pillai et al., "All File Systems Are Not Created Equal" (the order of writes after a
power loss); Rebello et al., "Can Applications Recover from fsync Failures?".
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import pathlib
import sys
import tempfile
from collections.abc import Iterator
from typing import BinaryIO, Final, NoReturn, Protocol

from coterie.storage.background import in_thread

LOCK_NAME: Final = "lock"
RESERVE_STEP_BYTES: Final = 1 << 20
"""Files are extended with zeros in steps, because a whole segment at once would block the event
loop."""

_SPARE_DESCRIPTORS: Final = 4
_CHECKED_BYTES: Final = 64
_LARGE_FILE_BYTES: Final = 2 << 20
_FREED_STEP_BYTES: Final = 8 << 20

# After a larger write, Linux caches the file in units of that size, and each sync processes a whole unit.
_ZEROS: Final = bytes(4096)
_READ_BYTES: Final = 1 << 20


def sync(descriptor: int, *, data_only: bool = False) -> None:
    """Make a file or a directory survive a power loss.

    Args:
        data_only: metadata that is not needed to read the file, such as its times, may be lost.
    """
    if sys.platform == "darwin":
        # On macOS, fsync leaves the data in the cache of the drive.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Some network file systems have only fsync. Any other failure must not be retried.
            if error.errno != errno.ENOTSUP:
                raise
            os.fsync(descriptor)
    elif data_only:
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


class DiskFailed(Exception):
    """A disk operation failed. This is fatal to the process and never retried.

    After a failed sync, the kernel may have dropped the data and marked its pages as clean. A
    second sync would then succeed although the data is lost.
    """


class DiskLocked(Exception):
    """Another process uses this directory."""


class File(Protocol):
    """An append-only file. Data is durable only after `sync` has returned."""

    @property
    def size(self) -> int:
        """Number of appended bytes, without reserved space."""

    def append(self, data: bytes) -> None:
        """Append data with a single write.

        Raises:
            DiskFailed: the write failed; the process must stop.
        """

    def sync(self) -> None:
        """Return when all appended data is durable.

        Raises:
            DiskFailed: the sync failed, so it is unknown which data is durable; the process must
                stop.
        """

    def close(self) -> None:
        """Close the file without a sync; may be called twice."""


class Disk(Protocol):
    """A flat directory of files. Every method raises DiskFailed if the operation fails."""

    def names(self) -> list[str]:
        """Return all file names, sorted, without the lock file."""

    def read(self, name: str) -> bytes:
        """Return the contents of a file, including reserved space."""

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """Return at most `size` bytes from `offset`; fewer only at the end of the file."""

    def temporary(self, free_bytes_min: int = 0) -> BinaryIO | None:
        """Create a file without a name; None if that fails, or the disk has less space.

        Nothing in it is durable, so its errors are not fatal.
        """

    def size(self, name: str) -> int:
        """Return the size of a file, including reserved space."""

    def create(self, name: str, reserve: int = 0) -> File:
        """Create a file that does not exist yet.

        Args:
            name: file name without a folder.
            reserve: number of bytes to fill with zeros in advance, so that a later sync writes only
                data and no metadata. After a crash, they are read as zeros.
        """

    def reopen(
        self, name: str, size: int, *, reserve: int = 0, rewrite_from: int | None = None
    ) -> File:
        """Truncate a file and append to it; its contents are durable on return.

        Args:
            name: an existing file.
            size: number of bytes to keep.
            reserve: the bytes to preallocate, as in `create`.
            rewrite_from: write the bytes from here to `size` again. After a failed sync, the page
                cache may contain data that is marked as clean but is not on disk. It must be
                written again before a sync can make it durable.
        """

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing an existing one. Durable after `sync_directory`."""

    def unlink(self, name: str, *, frees_later: bool = False) -> None:
        """Remove a file. Durable after `sync_directory`.

        Args:
            frees_later: do not wait until its space is free, which takes 200 ms and more for a large file.
                Use it only if the next write does not need that space.
        """

    def sync_directory(self) -> None:
        """Return when all created, renamed and removed files so far are durable."""

    def free_bytes(self) -> int:
        """Return the space available to unprivileged processes."""


class UnnamedFile:
    """An open file that has no name any more. The system frees its space when it is closed.

    Attributes:
        size: the bytes that are not free yet.
    """

    def __init__(self, file: BinaryIO) -> None:
        found = os.fstat(file.fileno())
        self._file = file
        # If an operator has made another link to the file, it must stay whole.
        self.size = 0 if found.st_nlink else found.st_size

    def close(self) -> None:
        """Close it; a large file in a thread, because a snapshot or a backup takes 200 ms and more."""
        if self.size >= _LARGE_FILE_BYTES:
            in_thread(self._free)
        else:
            self._free()

    def _free(self) -> None:
        try:
            with self._file:
                # In steps, because a sync of the journal may have to wait for one.
                while self.size > _FREED_STEP_BYTES:
                    self.size = self._file.truncate(self.size - _FREED_STEP_BYTES)
        finally:
            self.size = 0


class OsDisk:
    """A directory of the operating system, locked by one process.

    It stores paths instead of descriptors, so that a forked child can close all descriptors and
    still write to the directory.
    """

    def __init__(self, path: pathlib.Path) -> None:
        """Lock the directory; create it if it does not exist.

        Raises:
            DiskLocked: another process uses it.
            DiskFailed: it cannot be created or opened.
        """
        self._path = path.absolute()
        self._failure = ""
        self._spare: list[int] = []
        # The files that are open for writing, by name.
        self.opened: dict[str, _OsFile] = {}
        # The sizes of the other files, since `find` has first seen them; -1 for a damaged one.
        self._sizes: dict[str, int] = {}
        self._unlinked: list[UnnamedFile] = []
        with self._fatal("open", "directory"):
            self._path.mkdir(parents=True, exist_ok=True)
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
            self._lock = os.open(self._path / LOCK_NAME, flags, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(self._lock, 32, 0).decode("ascii", "replace").strip()
            self.close()
            raise DiskLocked(
                f"{self._path}: used by process {holder or 'unknown'}; "
                "two nodes cannot share a data directory; stop the other node first"
            ) from error
        os.ftruncate(self._lock, 0)
        with contextlib.suppress(OSError):  # The disk may be full until the node has cleaned up.
            os.pwrite(self._lock, f"{os.getpid()}\n".encode("ascii"), 0)

    @property
    def path(self) -> pathlib.Path:
        """The absolute path."""
        return self._path

    def close(self) -> None:
        """Unlock the directory; may be called twice."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1
        self._spend_spare()

    def names(self) -> list[str]:
        """See `Disk`."""
        with self._reading("list", "directory"), os.scandir(self._path) as entries:
            return sorted(
                entry.name
                for entry in entries
                if entry.name != LOCK_NAME and entry.is_file(follow_symlinks=False)
            )

    def read(self, name: str) -> bytes:
        """See `Disk`."""
        with self._reading("read", name):
            return self._at(name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """See `Disk`."""
        with self._reading("read", name), self._at(name).open("rb", buffering=0) as file:
            parts: list[bytes] = []
            while size > 0:
                part = os.pread(file.fileno(), size, offset)
                if not part:
                    break
                parts.append(part)
                offset += len(part)
                size -= len(part)
            return parts[0] if len(parts) == 1 else b"".join(parts)

    def temporary(self, free_bytes_min: int = 0) -> BinaryIO | None:
        """See `Disk`."""
        with contextlib.suppress(OSError):
            if self.usage()[1] >= free_bytes_min:
                return tempfile.TemporaryFile(dir=self._path)
        return None

    def size(self, name: str) -> int:
        """See `Disk`."""
        with self._reading("look at", name):
            return self._at(name).stat().st_size

    def create(self, name: str, reserve: int = 0) -> _OsFile:
        """See `Disk`."""
        self.check()
        with self._fatal("create", name):
            flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            file = _OsFile(self, name, os.open(self._at(name), flags, 0o600), 0, reserve)
        if reserve:
            file.reserve_step(0)
            file.sync()
        return file

    def reopen(
        self, name: str, size: int, *, reserve: int = 0, rewrite_from: int | None = None
    ) -> _OsFile:
        """See `Disk`."""
        self.check()
        with self._fatal("reopen", name):
            descriptor = os.open(self._at(name), os.O_RDWR | os.O_CLOEXEC)
            try:
                if os.fstat(descriptor).st_size < size:
                    raise OSError(f"shorter than the {size} bytes to keep")
                os.ftruncate(descriptor, size)
                if rewrite_from is not None:
                    _rewrite(descriptor, rewrite_from, size)
            except OSError:
                os.close(descriptor)
                raise
        file = _OsFile(self, name, descriptor, size, reserve)
        if reserve:
            file.reserve_step(size)
        file.sync()
        return file

    def rename(self, old: str, new: str) -> None:
        """See `Disk`."""
        self.check()
        self._sizes.pop(new, None)
        with self._fatal("rename", old):
            self._at(old).replace(self._at(new))

    def unlink(self, name: str, *, frees_later: bool = False) -> None:
        """See `Disk`."""
        self.check()
        path, file = self._at(name), None
        if frees_later:
            with contextlib.suppress(OSError):
                file = path.open("r+b")
        try:
            with self._fatal("unlink", name):
                path.unlink()
        finally:
            if file is not None:
                unnamed = UnnamedFile(file)
                self._unlinked = [*(one for one in self._unlinked if one.size), unnamed]
                unnamed.close()

    def sync_directory(self) -> None:
        """See `Disk`."""
        self.check()
        with self._fatal("sync", "directory"):
            descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                sync(descriptor)
            finally:
                os.close(descriptor)

    def free_bytes(self) -> int:
        """See `Disk`."""
        with self._reading("look at", "directory"):
            found = os.statvfs(self._path)
            return found.f_bavail * found.f_frsize

    def usage(self) -> tuple[int, int]:
        """Return the used and the available bytes of the file system, even if the directory was deleted."""
        found = os.fstatvfs(self._lock)
        return (found.f_blocks - found.f_bfree) * found.f_frsize, found.f_bavail * found.f_frsize

    def unfreed_bytes(self) -> int:
        """Return the space of the removed files that is not free yet; see `unlink`."""
        return sum(file.size for file in self._unlinked)

    def find(self, name: str) -> os.stat_result | None:
        """Return the status of a file; None if it was deleted, or another process has changed it."""
        try:
            found = self._at(name).stat()
        except (FileNotFoundError, NotADirectoryError):
            return None
        if (file := self.opened.get(name)) is not None:
            return found if file.is_intact(found) else None
        return found if self._sizes.setdefault(name, found.st_size) == found.st_size else None

    def note_closing(self, name: str) -> None:
        """Forget an open file, but not that another process has changed it."""
        with contextlib.suppress(OSError):
            if self.find(name) is None:
                self._sizes[name] = -1
        self.opened.pop(name, None)

    def fail(self, what: str, name: str, error: OSError) -> NoReturn:
        """Store the first failure and raise it; the files call this too."""
        reason = error.strerror or str(error)
        self._failure = f"{what} of {name} in {self._path} failed: {reason}"
        raise DiskFailed(f"{self._failure}; the process must stop") from error

    def check(self) -> None:
        """Raise an error if an operation has failed before, because the state of the disk is
        unknown.
        """
        if self._failure:
            raise DiskFailed(f"earlier failure: {self._failure}; nothing is written afterwards")

    @contextlib.contextmanager
    def _fatal(self, what: str, name: str) -> Iterator[None]:
        self._sizes.pop(name, None)
        self._spend_spare()
        try:
            yield
        except OSError as error:
            self.fail(what, name, error)
        finally:
            self._keep_spare()

    @contextlib.contextmanager
    def _reading(self, what: str, name: str) -> Iterator[None]:
        self._spend_spare()
        try:
            yield
        except OSError as error:
            reason = error.strerror or str(error)
            raise DiskFailed(f"{what} of {name} in {self._path} failed: {reason}") from error
        finally:
            self._keep_spare()

    def _keep_spare(self) -> None:
        """Reserve descriptors, so that clients cannot use up those that the disk needs."""
        with contextlib.suppress(OSError):
            while len(self._spare) < _SPARE_DESCRIPTORS:
                self._spare.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))

    def _spend_spare(self) -> None:
        while self._spare:
            os.close(self._spare.pop())

    def _at(self, name: str) -> pathlib.Path:
        if not name or name in (".", "..", LOCK_NAME) or "/" in name or "\0" in name:
            raise ValueError(f"{name!r} is not a plain file name")
        return self._path / name


class _OsFile:
    """An open file with its descriptor, its size, and the end of its reserved space."""

    __slots__ = ("_descriptor", "_disk", "_filled", "_name", "_reserve", "_seen", "_size")

    def __init__(self, disk: OsDisk, name: str, descriptor: int, size: int, reserve: int) -> None:
        self._disk = disk
        self._name = name
        self._descriptor = descriptor
        self._size = size
        self._filled = size
        self._reserve = reserve
        # The offset and the last bytes of the data at the last check.
        self._seen = 0, b""
        disk.opened[name] = self

    @property
    def size(self) -> int:
        """See `File`."""
        return self._size

    def append(self, data: bytes) -> None:
        """See `File`."""
        self._disk.check()
        end = self._size + len(data)
        try:
            if self._filled < end and self._filled < self._reserve:
                self.reserve_step(end)
            written = os.pwrite(self._descriptor, data, self._size)
            while written < len(data):
                # The kernel may write less: the disk is nearly full, the data exceeds 2 GiB, or a
                # signal arrived.
                rest = memoryview(data)[written:]
                written += os.pwrite(self._descriptor, rest, self._size + written)
        except OSError as error:
            self._disk.fail("write", self._name, error)
        self._size = end

    def sync(self) -> None:
        """See `File`."""
        self._disk.check()
        try:
            sync(self._descriptor, data_only=True)
        except OSError as error:
            self._disk.fail("sync", self._name, error)

    def close(self) -> None:
        """See `File`."""
        if self._descriptor >= 0:
            self._disk.note_closing(self._name)
            os.close(self._descriptor)
            self._descriptor = -1

    def is_intact(self, named: os.stat_result) -> bool:
        """Return whether its name still leads to it, and its data was not overwritten since the last check."""
        offset, data = self._seen
        if os.pread(self._descriptor, len(data), offset) != data:
            return False
        offset = max(0, self._size - _CHECKED_BYTES)
        self._seen = offset, os.pread(self._descriptor, self._size - offset, offset)
        return os.path.samestat(named, os.fstat(self._descriptor))

    def reserve_step(self, end: int) -> None:
        """Fill the next part of the reserved space with zeros, one step beyond `end`.

        Zeros are written because a write into space that is only allocated changes metadata, which
        costs time in a sync.
        """
        target = min(self._reserve, end + RESERVE_STEP_BYTES)
        try:
            while self._filled < target:
                zeros = memoryview(_ZEROS)[: target - self._filled]
                self._filled += os.pwrite(self._descriptor, zeros, self._filled)
        except OSError as error:
            self._disk.fail("write", self._name, error)


def _rewrite(descriptor: int, start: int, end: int) -> None:
    """Write the same bytes again; a crash in between changes nothing."""
    while start < end:
        part = os.pread(descriptor, min(_READ_BYTES, end - start), start)
        if not part:
            raise OSError(f"ends at {start}, before {end}")
        start += os.pwrite(descriptor, part, start)
