"""A simulated disk that loses data that was not synced, as badly as real disks do.

All random numbers come from the given generator. These faults are simulated:

    kill    written data remains, because the kernel has it. It is still not synced, so a
            power loss after the restart can remove it
    power   data that was not synced is cut at a random byte, perhaps followed by zeros or
            garbage, or it keeps its length and has holes. Files that were created, renamed
            or removed without a sync can revert, and so can truncations
    stop    the process dies before any disk operation; a write can be incomplete
    fail    the disk is full, or a write or sync fails. After a failed sync, the data can be
            read and counts as clean, but a power loss removes it
    flip    one bit of synced data changes
    slow    syncs take long
"""

from __future__ import annotations

import random
from collections.abc import Callable

from coterie.storage.disk import DiskFailed

BLOCK_BYTES = (1, 16, 512, 4096)
"""Sizes of the blocks in a hole."""


class Stopped(BaseException):
    """The process died at a disk operation. This is not an Exception, so that no code handles it."""


class Inode:
    """A file: its content for the process, and the durable part."""

    __slots__ = ("data", "doomed", "old_tail", "reserved", "synced", "writes")

    def __init__(self) -> None:
        self.data = bytearray()  # appended bytes
        self.synced = 0  # number of durable bytes
        self.reserved = 0  # minimum length of durable zeros
        self.old_tail = b""  # durable data after data[:synced], if a truncation was not synced
        self.doomed: list[tuple[int, int]] = []  # ranges that a failed sync has lost
        self.writes: list[int] = []  # start of the last writes

    def copy(self) -> Inode:
        """Return an independent copy."""
        other = Inode()
        other.data = bytearray(self.data)
        other.synced = self.synced
        other.reserved = self.reserved
        other.old_tail = self.old_tail
        other.doomed = list(self.doomed)
        other.writes = list(self.writes)
        return other


class SimFile:
    """An open file of a SimDisk. It is unusable after the next crash."""

    __slots__ = ("_disk", "_inode", "_life", "_name")

    def __init__(self, disk: SimDisk, name: str, inode: Inode) -> None:
        self._disk = disk
        self._name = name
        self._inode = inode
        self._life = disk.life

    @property
    def size(self) -> int:
        """Number of appended bytes."""
        return len(self._inode.data)

    def append(self, data: bytes) -> None:
        """Append data, or a part of it if the process dies or the disk fails."""
        disk = self._disk
        disk.alive(self._life)
        self._inode.writes.append(len(self._inode.data))
        if disk.full or disk.write_fails:
            self._inode.data += data[: disk.rng.randrange(len(data) + 1)]
            raise DiskFailed(f"write of {self._name} failed: simulated")
        if disk.stops_here(f"write of {self._name}", len(data)):
            part = disk.stop_part
            if part is None:
                part = disk.rng.randrange(len(data) + 1)
            self._inode.data += data[:part]
            raise Stopped(f"in a write of {self._name}")
        self._inode.data += data

    def sync(self) -> None:
        """Make all data durable, or fail and lose the new data."""
        disk = self._disk
        disk.alive(self._life)
        disk.stop_here(f"sync of {self._name}")
        disk.sync_inode(self._inode, self._name)

    def close(self) -> None:
        """Do nothing."""


class SimDisk:
    """An implementation of coterie.storage.disk.Disk in memory."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.life = 0  # number of restarts: files that were opened earlier are unusable
        self.operations = 0  # number of disk operations, including the one that killed the process
        self.trace: list[tuple[str, int]] | None = (
            None  # kind and number of bytes of each operation
        )
        self.fail_before = 0.0  # probability that the process dies at a disk operation
        self.stop_at: int | None = None  # die at this number of operations
        self.cut_installs = (
            0.0  # probability that the process dies soon after the sync of a received snapshot
        )
        self.stop_part: int | None = None  # then write this many bytes (None: a random number)
        self.full = False
        self.write_fails = False
        self.sync_fails = False
        self.capacity_bytes = 1 << 40
        self.sync_ms = 0.0  # duration of a sync, reported to on_sync
        self.on_sync: Callable[[float], None] | None = None
        self._live: dict[str, Inode] = {}
        self._durable: dict[str, Inode] = {}
        self._undone: list[
            tuple[str, str, Inode | None]
        ] = []  # directory operations that were not synced

    # ---- the interface ----------------------------------------------------------------------

    def names(self) -> list[str]:
        """Return all file names, sorted."""
        return sorted(self._live)

    def read(self, name: str) -> bytes:
        """Return the content of a file."""
        inode = self._find(name)
        return bytes(inode.data) + bytes(max(0, inode.reserved - len(inode.data)))

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """Return a part of a file."""
        inode = self._find(name)
        if offset + size <= len(inode.data) or inode.reserved <= len(inode.data):
            return bytes(inode.data[offset : offset + size])
        return self.read(name)[offset : offset + size]

    def temporary(self, free_bytes_min: int = 0) -> None:
        """Return no file, because a child process could not write to it."""

    def size(self, name: str) -> int:
        """Return the size of a file, including preallocated space."""
        inode = self._find(name)
        return max(len(inode.data), inode.reserved)

    def create(self, name: str, reserve: int = 0) -> SimFile:
        """Create a file. Its name is not durable yet, but its zeros are."""
        self.stop_here(f"create of {name}")
        if name in self._live:
            raise DiskFailed(f"create of {name} failed: File exists")
        if self.full or self.write_fails:
            raise DiskFailed(f"create of {name} failed: simulated")
        inode = Inode()
        inode.reserved = reserve
        self._live[name] = inode
        self._undone.append(("create", name, inode))
        return SimFile(self, name, inode)

    def reopen(
        self, name: str, size: int, *, reserve: int = 0, rewrite_from: int | None = None
    ) -> SimFile:
        """Truncate a file, write its end again if requested, and sync it."""
        inode = self._find(name)
        if size > max(len(inode.data), inode.reserved):
            raise DiskFailed(f"reopen of {name} failed: shorter than the {size} bytes to keep")
        self.stop_here(f"cut of {name}")
        inode.data += bytes(max(0, size - len(inode.data)))
        if size < inode.synced:
            inode.old_tail = bytes(inode.data[size : inode.synced]) + inode.old_tail
            inode.synced = size
        del inode.data[size:]
        inode.writes = [start for start in inode.writes if start < size]
        inode.reserved = max(size, reserve)
        if rewrite_from is not None:
            self.stop_here(f"second write of {name}")
            inode.doomed = [
                (start, min(end, rewrite_from))
                for start, end in inode.doomed
                if start < rewrite_from
            ]
        self.stop_here(f"sync of {name}")
        self.sync_inode(inode, name)
        return SimFile(self, name, inode)

    def rename(self, old: str, new: str) -> None:
        """Rename a file; not durable yet."""
        inode = self._find(old)
        self.stop_here(f"rename of {old}")
        del self._live[old]
        self._live[new] = inode
        self._undone.append((old, new, inode))

    def unlink(self, name: str, *, frees_later: bool = False) -> None:
        """Remove a file; not durable yet."""
        self._find(name)
        self.stop_here(f"unlink of {name}")
        del self._live[name]
        self._undone.append(("unlink", name, None))

    def sync_directory(self) -> None:
        """Make all names durable."""
        self.stop_here("sync of the directory")
        if self.sync_fails:
            raise DiskFailed("sync of the directory failed: simulated")
        self._durable = dict(self._live)
        self._undone.clear()
        self._report_sync()

    def free_bytes(self) -> int:
        """Return the free space."""
        if self.full:
            return 0
        return self.capacity_bytes - sum(len(inode.data) for inode in self._live.values())

    # ---- for tests and the simulator ----------------------------------------------------------

    def crash(self, *, power: bool) -> None:
        """End the process, with or without a power loss. Afterwards, the disk is usable again."""
        self.life += 1
        if not power:
            return
        for operation, name, inode in self._undone[: self.rng.randrange(len(self._undone) + 1)]:
            if operation == "unlink":
                self._durable.pop(name, None)
            elif operation == "create" or operation not in self._durable:
                assert inode is not None
                self._durable[name] = inode
            else:
                self._durable[name] = self._durable.pop(operation)
        self._undone.clear()
        for name in sorted(self._durable):
            self._lose(self._durable[name])
        self._live = dict(self._durable)

    def copy(self, rng: random.Random) -> SimDisk:
        """Return a copy of the disk with other random numbers, to try several results of a crash."""
        other = SimDisk(rng)
        twins: dict[int, Inode] = {}
        for inode in [*self._live.values(), *self._durable.values()]:
            twins.setdefault(id(inode), inode.copy())
        for _, _, touched in self._undone:
            if touched is not None:
                twins.setdefault(id(touched), touched.copy())
        other._live = {name: twins[id(inode)] for name, inode in self._live.items()}
        other._durable = {name: twins[id(inode)] for name, inode in self._durable.items()}
        other._undone = [
            (operation, name, None if inode is None else twins[id(inode)])
            for operation, name, inode in self._undone
        ]
        other.life = self.life
        return other

    def flip(self, rng: random.Random, *, prefix: str = "") -> tuple[str, int]:
        """Flip one bit of synced data.

        Args:
            rng: selects the file, the byte and the bit.
            prefix: of the names to choose from.

        Returns:
            the file and the offset of the byte.

        Raises:
            LookupError: no data is synced.
        """
        names = [n for n in sorted(self._live) if n.startswith(prefix) and self._live[n].synced]
        if not names:
            raise LookupError("nothing is synced")
        name = rng.choice(names)
        inode = self._live[name]
        offset = rng.randrange(inode.synced)
        inode.data[offset] ^= 1 << rng.randrange(8)
        return name, offset

    def is_of_last_write(self, name: str, offset: int) -> bool:
        """Return whether damage at this byte can look like an incomplete write.

        This is true for the last write of a file, and for the one before if nothing readable may be
        left of the last one.
        """
        return offset >= next(iter(self._live[name].writes[-2:]), 0)

    def put(self, name: str, data: bytes) -> None:
        """Set the durable content of a file."""
        inode = Inode()
        inode.data = bytearray(data)
        inode.synced = len(data)
        self._live[name] = self._durable[name] = inode

    def synced_size(self, name: str) -> int:
        """Return the number of durable bytes of a file."""
        return self._find(name).synced

    # ---- for SimFile --------------------------------------------------------------------------

    def alive(self, life: int) -> None:
        """Check that a file was opened after the last crash; otherwise, the test has a bug."""
        assert life == self.life, "a file opened before the crash was used after it"

    def stops_here(self, what: str, size: int = 0) -> bool:
        """Count a disk operation, and return whether the process dies in it."""
        number = self.operations
        if self.trace is not None:
            self.trace.append((what, size))
        self.operations += 1
        is_install = self.cut_installs and what.startswith("sync of snap") and "received" in what
        if is_install and self.rng.random() < self.cut_installs:
            self.stop_at = number + self.rng.randrange(12)
        if self.stop_at is not None and number == self.stop_at:
            return True
        return self.fail_before > 0.0 and self.rng.random() < self.fail_before

    def stop_here(self, what: str) -> None:
        """Die before an operation that is not a write, if it is time."""
        if self.stops_here(what):
            raise Stopped(f"before the {what}")

    def sync_inode(self, inode: Inode, name: str) -> None:
        """Make the data of a file durable. Nothing else does this."""
        if self.sync_fails:
            inode.doomed.append((inode.synced, len(inode.data)))
            inode.synced = len(inode.data)
            raise DiskFailed(f"sync of {name} failed: simulated")
        inode.synced = len(inode.data)
        inode.old_tail = b""
        # Earlier writes cannot be incomplete, but a truncation may remove one of them.
        del inode.writes[:-3]
        self._report_sync()

    # ---- internal -----------------------------------------------------------------------------

    def _report_sync(self) -> None:
        if self.on_sync is not None:
            self.on_sync(self.sync_ms)

    def _find(self, name: str) -> Inode:
        inode = self._live.get(name)
        if inode is None:
            raise DiskFailed(f"{name}: No such file")
        return inode

    def _lose(self, inode: Inode) -> None:
        """Simulate a power loss for one file. The remaining data is durable."""
        data, rng = inode.data, self.rng
        for start, end in inode.doomed:
            end = min(end, len(data))
            data[start:end] = bytes(max(0, end - start))
        inode.doomed.clear()
        if inode.old_tail and rng.random() < 0.5:
            data[inode.synced :] = inode.old_tail
        elif len(data) > inode.synced:
            tail = self._torn(bytes(data[inode.synced :]))
            data[inode.synced :] = tail
        inode.old_tail = b""
        inode.synced = len(data)

    def _torn(self, tail: bytes) -> bytes:
        """Return a random result for data that was not synced."""
        rng = self.rng
        kind = rng.randrange(6)
        if kind == 0:
            return b""
        if kind == 1:
            return tail
        cut = rng.randrange(len(tail) + 1)
        if kind == 2:
            return tail[:cut]
        if kind == 3:
            return tail[:cut] + bytes(rng.randrange(len(tail) - cut + 1))
        if kind == 4:
            return tail[:cut] + rng.randbytes(rng.randrange(len(tail) - cut + 1))
        # Pages are written in any order, so each block is written, zeros or garbage.
        size = rng.choice(BLOCK_BYTES)
        torn = bytearray(tail)
        blocks = (len(tail) + size - 1) // size
        for _ in range(rng.randrange(1, 4)):
            first = rng.randrange(blocks)
            start = first * size
            end = min(len(tail), start + size * rng.randrange(1, blocks - first + 1))
            torn[start:end] = (
                bytes(end - start) if rng.random() < 0.7 else rng.randbytes(end - start)
            )
        return bytes(torn)
