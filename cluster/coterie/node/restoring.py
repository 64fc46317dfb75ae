"""Make a new cluster from a backup, or from the data folders that are left of a lost one.

Fencing tokens and log positions must never decrease, also for clients and resources that have seen
later ones than the backup. The new cluster therefore starts at a position that depends on the time, see
`raised_index`. Everything here runs while no node runs.
"""

from __future__ import annotations

import contextlib
import fcntl
import secrets
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.api.sessions import CloseSession
from coterie.machine.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.replication.backups import BackupInfo, BackupReader, read_state
from coterie.replication.base import NO_OP, REGULAR
from coterie.replication.disk import LOCK_NAME, OsDisk
from coterie.replication.identity import Identity
from coterie.replication.journal import Journal
from coterie.replication.snapshots import SnapshotStore
from coterie.wire import batch, snapshot
from coterie.wire.frames import SnapshotHead
from coterie.wire.members import Member, Members, encode_members

EPOCH_S: Final = 1_767_225_600
"""2026-01-01. Positions of restored clusters count from here, and stay below 2**53 for 270 years."""

INDEXES_PER_S: Final = 1 << 20
"""More than the log entries and tokens of a cluster in one second."""

_RAISE_WITHOUT_CLOCK: Final = 1 << 32


class FolderUnusable(Exception):
    """A data folder cannot be read, or cannot be created here. The message explains what to do."""


@dataclass(slots=True)
class SavedState:
    """The state of a lost cluster.

    Attributes:
        cluster, node: names of the cluster, and of the node whose state this is.
        term: of the last log entry.
        wall_ms: time of the last log entry or of the backup, in ms since 1970.
    """

    cluster: str
    node: str
    term: int
    wall_ms: int
    machine: Machine


def raised_index(last: int, now_ms: int) -> int:
    """Return the log position at which a restored cluster starts.

    It follows the time, not only the backup: a second restore of the same backup must not grant
    the tokens of the first one again.

    Args:
        last: the greatest position and token in the backup.
        now_ms: time in ms since 1970.
    """
    index = (now_ms // 1000 - EPOCH_S) * INDEXES_PER_S
    # With a clock that is wrong by years, tokens still increase from this backup on.
    return index if index > last else last + _RAISE_WITHOUT_CLOCK


def read_backup(file: Path) -> tuple[BackupInfo, SavedState]:
    """Read a backup, and check all of it.

    Raises:
        BackupInvalid: it is incomplete or damaged.
        OSError, ValueError: it cannot be read.
    """
    reader = BackupReader(str(file))
    machine = Machine.load(snapshot.decode(read_state(file, reader)))
    info = reader.finish()
    return info, SavedState(info.cluster, info.node, info.term, info.wall_ms, machine)


def read_newest(folders: Sequence[Path]) -> SavedState:
    """Return the state of the data folder with the newest log, including its last entries.

    Raises:
        FolderUnusable: a folder is in use, or has no data.
        JournalCorrupt, SnapshotCorrupt, IdentityMismatch, OSError: a folder is damaged.
    """
    ends = {folder: _SavedFolder(folder).end for folder in folders}
    # The log that wins an election has all acknowledged entries (thesis, section 3.6.1).
    return _SavedFolder(max(ends, key=ends.__getitem__)).replay()


def renew(saved: SavedState, *, now_ms: int) -> None:
    """Change the state for a new cluster.

    Positions, tokens, ids and the term are raised. All sessions are closed. Requests that waited are withdrawn,
    because their connections are closed, and the outcomes stored for the old nodes are dropped.
    Idempotency-Keys are kept.
    """
    machine = saved.machine
    index = raised_index(max(machine.index, machine.tokens.last), now_ms)
    machine.tokens.last = index - 1
    for primitive in machine.primitives:
        primitive.skip_ids(index)
    # Seconds: no cluster has an election in each. Terms stay unique, also for monitoring.
    saved.term = max(saved.term + 1, index // INDEXES_PER_S)
    commands = [CloseSession(session.id) for session in machine.sessions]
    origins = machine.requests.origins
    # The first group of a new start withdraws the waits of the previous one.
    groups = [Group(Origin(node, known.boot + 1), 1, ()) for node, known in origins.items()]
    requests = tuple(LogRequest(seq, command) for seq, command in enumerate(commands, 1))
    groups.append(Group(Origin("", 1), 1, requests))
    machine.apply(index, LogEntry(machine.now_ms, machine.core.wall_ms, tuple(groups)))
    while machine.sessions.ending:
        machine.core.continue_ends()
    origins.clear()


def write_folders(
    saved: SavedState, folders: dict[str, Path], cluster: str, addresses: Mapping[str, str]
) -> None:
    """Write the data folder of each member of a new cluster.

    Args:
        folders: by the name of the node; each must be empty or missing.
        cluster: name of the new cluster.
        addresses: of the nodes, for connections between them. Nodes without one are found by the
            `peers` in the settings of the others.

    Raises:
        FolderUnusable: a folder is not empty.
        DiskFailed, OSError: a disk operation failed.
    """
    for folder in folders.values():
        check_empty(folder)
    # The nodes of the old cluster are refused, because their cluster has another id.
    members = Members(
        secrets.token_hex(16),
        {node: Member(addresses.get(node, ""), secrets.token_hex(16)) for node in folders},
    )
    for node, folder in folders.items():
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder, prefix="restoring-") as temporary:
            work = Path(temporary)
            disk = OsDisk(work)
            try:
                _write(disk, saved, node, cluster, members)
            finally:
                disk.close()
            (work / LOCK_NAME).unlink()
            # Without an identity, a node refuses to start: the folder is complete with the last file.
            for file in sorted(work.iterdir(), key=lambda path: path.name == "identity"):
                file.rename(folder / file.name)
        final = OsDisk(folder)
        final.sync_directory()
        final.close()


def check_empty(folder: Path) -> None:
    """Raise FolderUnusable if a folder contains anything."""
    if folder.exists() and any(path.name != "lost+found" for path in folder.iterdir()):
        raise FolderUnusable(f"{folder} is not empty; use a new folder")


def _write(disk: OsDisk, saved: SavedState, node: str, cluster: str, members: Members) -> None:
    identity = members.nodes[node].identity
    made = Identity.open(disk, cluster=cluster, node=node, fresh_unique=identity)
    machine = saved.machine
    chunks = snapshot.encode(machine.dump())
    head = SnapshotHead(
        machine.index, saved.term, level=machine.level, members=encode_members(members)
    )
    SnapshotStore(disk).write(head, chunks)
    journal = Journal.open(disk, on_used=made.learn_segment)
    journal.setCurrentTerm(saved.term, None)
    journal.add(NO_OP, machine.index, saved.term)
    journal.sync()
    journal._destroy()


class _SavedFolder:
    """The data folder of a node that does not run. It is not changed."""

    def __init__(self, folder: Path) -> None:
        try:
            with contextlib.suppress(FileNotFoundError), (folder / LOCK_NAME).open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise FolderUnusable(f"{folder}: a node uses this folder; stop it first") from None
        if not (folder / "identity").is_file():
            raise FolderUnusable(f"{folder}: not the data folder of a node; check the path")
        disk = _UnchangedDisk(folder)
        self._identity = Identity.read(disk)
        self._journal = Journal.open(disk, newest=self._identity.segment)
        self._snapshots = SnapshotStore(disk)
        latest = self._snapshots.latest
        self.end = max(
            (0, 0) if latest is None else (latest.term, latest.index),
            (self._journal[-1][2], self._journal[-1][1]) if self._journal else (0, 0),
        )
        """Term and position of the last entry."""
        if self.end == (0, 0):
            raise FolderUnusable(f"{folder}: the node has no data; use the folder of another one")

    def replay(self) -> SavedState:
        """Load the snapshot, and apply all entries after it."""
        latest, machine = self._snapshots.latest, Machine()
        if latest is not None:
            machine = Machine.load(snapshot.decode(self._snapshots.chunks(latest)))
        for command, index, _ in self._journal:
            if index <= max(machine.index, 1):
                continue  # Nodes do not apply the first entry either.
            if command[:1] == REGULAR:
                machine.apply(index, batch.decode(command[1:]))
            else:
                machine.skip(index)
        identity, wall_ms = self._identity, machine.core.wall_ms
        return SavedState(identity.cluster, identity.node, self.end[0], wall_ms, machine)


class _UnchangedDisk:
    """A folder as a `Disk` that ignores all changes: a journal repairs itself when it is opened."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def names(self) -> list[str]:
        return sorted(
            path.name
            for path in self._folder.iterdir()
            if path.is_file() and path.name != LOCK_NAME
        )

    def read(self, name: str) -> bytes:
        return (self._folder / name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        with (self._folder / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def size(self, name: str) -> int:
        return (self._folder / name).stat().st_size

    def create(self, name: str, reserve: int = 0) -> _UnchangedFile:
        return _UnchangedFile(0)

    def reopen(
        self, name: str, size: int, *, reserve: int = 0, rewrite_from: int | None = None
    ) -> _UnchangedFile:
        return _UnchangedFile(size)

    def rename(self, old: str, new: str) -> None: ...
    def unlink(self, name: str) -> None: ...
    def sync_directory(self) -> None: ...

    def free_bytes(self) -> int:
        return 0


class _UnchangedFile:
    """A `File` that drops what is written."""

    def __init__(self, size: int) -> None:
        self.size = size

    def append(self, data: bytes) -> None: ...
    def sync(self) -> None: ...
    def close(self) -> None: ...
