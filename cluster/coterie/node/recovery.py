"""The first state of a cluster that is restored from a backup, or from the data folders of a lost one.

Fencing tokens and log positions must never decrease, also for clients and resources that have seen
later ones than the backup. The new cluster therefore starts at a position that depends on the time, see
`raised_index`.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import io
import logging
import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from typing import BinaryIO, Final

from coterie.api.access import DeleteToken
from coterie.api.schema.base import Command
from coterie.api.schema.levels import LEAST, LevelNotSupported
from coterie.api.sessions import CloseSession
from coterie.errors import Refused
from coterie.machine import invariants
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.node import old_backups
from coterie.node.garbage import dismantle
from coterie.replication.base import MEMBERS, REGULAR, fit_journal
from coterie.replication.engine import FirstState
from coterie.replication.guard import EngineFault
from coterie.storage.backups import (
    BackupInfo,
    BackupInvalid,
    BackupReader,
    read_state,
    write_backup,
)
from coterie.storage.disk import LOCK_NAME
from coterie.storage.identity import Identity, IdentityMismatch, OtherFormat
from coterie.storage.journal import Journal, JournalCorrupt
from coterie.storage.snapshots import SnapshotCorrupt, SnapshotStore
from coterie.version import __version__
from coterie.wire import batch, commands, snapshot
from coterie.wire.frames import SnapshotHead
from coterie.wire.members import decode_members

logger = logging.getLogger(__name__)

EPOCH_S: Final = 1_767_225_600
"""2026-01-01. Positions of restored clusters count from here."""

INDEXES_PER_S: Final = 1 << 20
"""More than the log entries and tokens of a cluster in one second."""

FIRST_INDEX_MAX: Final = 2**53 - 2**51
"""Tokens must stay below 2**53. A clock reaches this after 200 years, and the rest lasts for 68 more."""

_RAISE_WITHOUT_CLOCK: Final = 1 << 32


class FolderUnusable(Exception):
    """A data folder cannot be read. The message explains what to do."""


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """How to restore a backup.

    Attributes:
        backup: name of its upload.
        above: a fencing token that all new ones must exceed.
        keep_tokens: ids of the access tokens that stay valid, or "*"; None if there must be none.
        accept_broken_rules: restore it even if it breaks invariants.
    """

    backup: str
    above: int = 0
    keep_tokens: Sequence[str] | None = None
    accept_broken_rules: bool = False


class _ChunkFile:
    """The chunks of a state in a temporary file, which is closed with this object."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._sizes: list[int] = []
        weakref.finalize(self, file.close)

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(0)
        return map(self._file.read, self._sizes)

    def extend(self, chunks: Iterable[bytes]) -> None:
        """Add chunks; raise Refused if they do not fit."""
        try:
            self._file.seek(0, io.SEEK_END)
            for chunk in chunks:
                self._sizes.append(self._file.write(chunk))
            self._file.flush()
        except OSError as error:
            with contextlib.suppress(OSError):
                self._file.close()
            raise _invalid(
                f"cannot store the backup: {error.strerror}; give this node a larger disk"
            ) from None

    def clear(self) -> None:
        self._file.truncate(0)
        self._sizes.clear()


class Upload:
    """A backup that a client sends in pieces. It is kept in a temporary file, or else in memory."""

    def __init__(self, name: str, file: BinaryIO | None = None) -> None:
        self.name = name
        self._reader = BackupReader("the uploaded backup")
        self._chunks = _ChunkFile(file or io.BytesIO())

    def append(self, name: str, offset: int, data: bytes) -> None:
        """Add the next piece, or ignore a repeated one.

        Raises:
            Refused: an earlier piece is missing, or this one is damaged or does not fit.
        """
        self._check(name)
        if offset > self._reader.size:
            raise _invalid(f"offset: {offset}; expected {self._reader.size}, the bytes so far")
        try:
            if offset == self._reader.size and (chunks := self._reader.feed(data)):
                self._chunks.extend(chunks)
        except Refused:
            self.name = ""
            raise
        except BackupInvalid as error:
            raise _invalid(str(error)) from None

    def load(self, name: str, level: int) -> tuple[BackupInfo, Machine]:
        """Return the complete backup. This may run in a thread.

        Args:
            level: the newest feature level that all nodes read.
        Raises:
            Refused: it is incomplete or invalid, or needs a later version.
        """
        self._check(name)
        try:
            return self._reader.finish(), _load(self._reader, self._chunks, level)
        except (BackupInvalid, LevelNotSupported, ValueError) as error:
            raise _invalid(str(error)) from None

    def take_file(self) -> _ChunkFile:
        """Drop the backup, and return its empty file. Another restore needs a new upload."""
        self.name = ""
        self._chunks.clear()
        return self._chunks

    def _check(self, name: str) -> None:
        if name != self.name:
            raise _invalid(
                f'backup: this node has no upload "{name}", because it was restarted, or has begun another '
                "upload or restore; send the backup again"
            )


def _load(reader: BackupReader, chunks: Iterable[bytes], newest: int | None = None) -> Machine:
    """Return the state in the chunks of a backup, also of an earlier version."""
    rest = snapshot.decode(chunks)
    # Read the first row now, so that the reader knows the format.
    rows = chain([*islice(rest, 1)], rest)
    return Machine.load(old_backups.converted(reader.format, rows), newest)


def conversion_notes(reader: BackupReader, chunks: Iterable[bytes]) -> list[str]:
    """Read all chunks of a backup. If it is of an earlier version, return what an operator must do after its restore.

    Raises:
        ValueError: the chunks are not a state.
    """
    rest = iter(chunks)
    # Read the first chunk now, so that the reader knows the format.
    all_chunks = chain([*islice(rest, 1)], rest)
    notes = old_backups.notes(reader.format, snapshot.decode(all_chunks))
    deque(rest, maxlen=0)
    return notes


def _invalid(detail: str) -> Refused:
    return Refused(detail, code="backup_invalid", status=409, reason={})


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


def first_state(
    upload: Upload, options: RestoreOptions, *, now_ms: int, level: int, newest: int
) -> FirstState:
    """Return the state with which a restored cluster begins. This may run in a thread.

    Args:
        level, newest: the newest feature levels that all founders read, and that this node reads.
    Raises:
        Refused: see `Upload.load`; the operator has not decided about broken rules or access tokens; or
            the fencing tokens would be too large.
    """
    info, machine = upload.load(options.backup, level)
    _check_rules(machine, is_accepted=options.accept_broken_rules)
    deleted = _tokens_to_delete(machine, options.keep_tokens)
    now_ms += _lead_ms(machine, info.wall_ms)
    chunks = upload.take_file()
    try:
        renew(machine, now_ms=now_ms, above=options.above, deleted_tokens=deleted)
        chunks.extend(snapshot.encode(machine.dump()))
        dismantle(machine)
        # The rest has cycles, and would keep its memory from being used for the new state.
        del machine
        gc.collect()
        # Loaded again, so that this node begins exactly like the others.
        machine = Machine.load(snapshot.decode(chunks), newest)
    except Refused:
        raise
    except Exception as error:
        logger.exception("cannot restore the backup")
        raise _invalid(
            f"the state in the backup is too damaged: {error!r}; use another backup"
        ) from error
    if machine.index > FIRST_INDEX_MAX:
        raise _invalid(
            f"fencing tokens would start at {machine.index}, above the limit of {FIRST_INDEX_MAX}; "
            "check the clock of this node"
        )
    # Seconds: no cluster has an election in each. Terms stay unique, also for monitoring.
    term = max(info.term + 1, machine.index // INDEXES_PER_S)
    head = SnapshotHead(machine.index, term, level=machine.level)
    return FirstState(head, chunks, machine)


def _check_rules(machine: Machine, *, is_accepted: bool) -> None:
    """Refuse a state that breaks invariants, or only log them."""
    broken = invariants.summary(machine)
    if broken and not is_accepted:
        raise _invalid(
            "the backup is complete, but a bug has left objects that break these rules; use another "
            "backup, or restore this one with --accept-broken-rules:\n  " + "\n  ".join(broken)
        )
    for rule in broken:
        logger.warning("the backup breaks a rule: %s", rule)


def _lead_ms(machine: Machine, backup_ms: int) -> int:
    """Return how far the tokens were ahead of the clock at the backup, as after a high `above`.

    A restore keeps this lead. Otherwise, all restores of the backup would start at one position.
    """
    if backup_ms <= EPOCH_S * 1000:
        return 0
    last = max(machine.index, machine.tokens.last)
    return max(0, (EPOCH_S + last // INDEXES_PER_S + 1) * 1000 - backup_ms)


def _tokens_to_delete(machine: Machine, keep: Sequence[str] | None) -> list[str]:
    """Return the access tokens to delete. The backup cannot show which were deleted after it."""
    tokens = machine.access.tokens.names
    unknown = sorted(set(keep or ()) - {"*", *tokens})
    if unknown or (keep is None and tokens):
        listed = "".join(f"\n  {id} of {token.principal}" for id, token in tokens.items())
        problem = f'the backup has no token "{unknown[0]}"' if unknown else "not given"
        raise Refused(
            f"keep_tokens: {problem}; access tokens that were deleted after the backup would work "
            f"again, so choose which of these to keep (--keep-tokens all, none or ID,…):{listed}",
            code="tokens_undecided",
            status=409,
            reason={},
        )
    return [] if keep is None or "*" in keep else [id for id in tokens if id not in keep]


def renew(
    machine: Machine, *, now_ms: int, above: int = 0, deleted_tokens: Sequence[str] = ()
) -> None:
    """Change the state for a new cluster.

    Positions, tokens and ids are raised. All sessions are closed. Requests that waited are withdrawn, because their
    connections are closed, and the outcomes stored for the old nodes are dropped. Idempotency-Keys are kept.
    """
    index = raised_index(max(machine.index, machine.tokens.last, above), now_ms)
    machine.tokens.last = index - 1
    for primitive in machine.primitives:
        primitive.skip_ids(index)
    while machine.missing_sessions:
        # Closing it releases what a bug has left behind.
        machine.sessions.add(machine.missing_sessions.pop())
    commands: list[Command] = [CloseSession(session.id) for session in machine.sessions]
    commands += map(DeleteToken, deleted_tokens)
    # No client has received the outcome of these requests.
    machine.core.backlog.clear()
    machine.core.releases.clear()
    machine.core.blocked.clear()
    origins = machine.requests.origins
    # The first group of a new start withdraws the waits of the previous one.
    groups = [Group(Origin(node, known.boot + 1), 1, ()) for node, known in origins.items()]
    requests = tuple(LogRequest(seq, command) for seq, command in enumerate(commands, 1))
    groups.append(Group(Origin("", 1), 1, requests))
    machine.apply(index, LogEntry(machine.now_ms, machine.core.wall_ms, tuple(groups)))
    machine.finish_late_work()
    origins.clear()


def read_backup(file: Path) -> tuple[BackupInfo, Machine]:
    """Read a backup, and check its checksums and types.

    Raises:
        BackupInvalid: it is incomplete or damaged.
        OSError, ValueError: it cannot be read.
    """
    reader = BackupReader(str(file))
    machine = _load(reader, read_state(file, reader))
    return reader.finish(), machine


def back_up_newest(folders: Sequence[Path], descriptor: int) -> list[str]:
    """Write a backup of the data folder with the newest log, including its last entries.

    Returns:
        Warnings: the rules that its state breaks, and whether its results differ from those of its node.
    Raises:
        FolderUnusable: a folder is in use, is damaged, has no data, or belongs to another cluster than the
            others.
    """
    ends, clusters = {}, {}
    for folder in folders:
        with _reading(folder):
            saved = SavedFolder(folder)
            ends[folder], clusters[saved.cluster_id()] = saved.end, folder
    clusters.pop(None, None)
    if len(clusters) > 1:
        named = " and ".join(map(str, clusters.values()))
        raise FolderUnusable(f"{named} belong to different clusters; use the folders of one")
    # The log that wins an election has all acknowledged entries (thesis, section 3.6.1).
    newest = max(ends, key=ends.__getitem__)
    with _reading(newest):
        info, machine, warnings = SavedFolder(newest).replay()
        write_backup(descriptor, info, lambda: snapshot.save(machine))
    return warnings + [f"the state breaks a rule: {rule}" for rule in invariants.summary(machine)]


@contextlib.contextmanager
def _reading(folder: Path) -> Iterator[None]:
    """Name the folder in the errors of the block."""
    try:
        yield
    except OtherFormat as error:
        raise FolderUnusable(f"{folder}: {error}") from error
    except (EngineFault, IdentityMismatch, JournalCorrupt, SnapshotCorrupt, ValueError) as error:
        raise FolderUnusable(
            f"{folder}: the folder cannot be read; leave it out, and use those of other nodes, or a "
            f"backup\nIts node would report: {error}"
        ) from error


class SavedFolder:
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
        # As at the start of a node, because the journal may not continue the snapshot.
        fit_journal(self._journal, self._snapshots.latest)
        _, index, term = self._journal[-1]
        self.end = term, index
        """Term and position of the last entry."""
        if self.end <= (0, 1):
            raise FolderUnusable(f"{folder}: the node has no data; use the folder of another one")

    def cluster_id(self) -> str | None:
        """Return the id of its cluster; None if the node had not received the members yet."""
        latest = self._snapshots.latest
        logged = (command[1:] for command, _, _ in self._journal if command[:1] == MEMBERS)
        members = next(logged, b"" if latest is None else latest.members)
        return decode_members(members).cluster_id if members else None

    def replay(self) -> tuple[BackupInfo, Machine, list[str]]:
        """Load the snapshot, and apply all entries after it. Return a warning if the results have changed."""
        applied_index, digest, version = self._journal.applied
        warnings = []
        latest, machine = self._snapshots.latest, Machine(level=LEAST)
        if latest is not None:
            machine = Machine.load(snapshot.decode(self._snapshots.chunks(latest)))
        for command, index, _ in self._journal:
            if index <= max(machine.index, 1):
                continue  # Nodes do not apply the first entry either.
            if command[:1] == REGULAR:
                machine.apply(index, batch.decode(command[1:], commands.at(machine.level)))
            else:
                machine.skip(index)
            if index == applied_index and machine.running_digest != digest:
                warnings.append(
                    f"the log has other results than in version {version}, which wrote it, so finished "
                    "jobs may return, and others may be missing; if you can, recover with exactly that version"
                )
        info = BackupInfo(
            cluster=self._identity.cluster,
            node=self._identity.node,
            index=machine.index,
            term=self.end[0],
            last_token=machine.tokens.last,
            level=machine.level,
            wall_ms=machine.core.wall_ms,
            version=__version__,
        )
        return info, machine, warnings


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

    def temporary(self, free_bytes_min: int = 0) -> None: ...
    def rename(self, old: str, new: str) -> None: ...
    def unlink(self, name: str, *, frees_later: bool = False) -> None: ...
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
