"""The journal: stores the log, the term and the vote in numbered, append-only segments.

Added records are buffered, and durable after `sync`. Unreadable records are never ignored. Commands
are not interpreted.

A segment is `journal-00000001.seg`, `-00000002`, ... A record consists of

    u32 length of the payload, u32 CRC-32 of the payload seeded with the CRC before it, payload

The first record of a segment is seeded with the segment's number, so that old bytes after an
incomplete write never continue the chain. A length of zero ends the records. Payloads (first byte:
kind; little-endian integers):

    start       magic, version, segment number, CRC that ended the segment before, and the
                state at this point: term, vote, first kept index, floor, last index
    batch       magic, segment number, own offset, own CRC; opens every write
    entry       index, term, command
    cut_from    index: this entry and all after it are gone
    first_kept  index: all entries before it are gone
    hard_state  term, vote
    clear       all entries are gone
    floor       index: everything up to here was committed
    applied     index, digest, version: see `Applied`

Truncation and compaction are records; nothing is rewritten. A batch is written only after the
previous one was synced. A batch record *after* unreadable bytes therefore proves that those bytes
had been durable: the disk is damaged, and the node does not start. Unreadable bytes without a batch
after them are an incomplete write that was never acknowledged; they are removed.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Callable
from typing import Final, Self, TypeAlias
from zlib import crc32

from coterie.storage.disk import Disk, DiskFailed, File
from coterie.version import FORMAT, describe_format

Entry: TypeAlias = tuple[bytes, int, int]
"""Command, index and term, in the format that pysyncobj expects."""

Applied: TypeAlias = tuple[int, bytes, str]
"""The last applied entry, the digest of all results up to it (8 bytes), and the version that computed them."""

NOTHING_APPLIED: Final[Applied] = (0, bytes(8), "")

SEGMENT_BYTES: Final = 4 << 20
"""A start reads each segment as a whole, including its compacted entries, so segments are small."""
COMMAND_BYTES_MAX: Final = 1 << 30
ENTRY_OVERHEAD_BYTES: Final = 25
"""Size of an entry's record without its command."""
_ENTRY_OBJECTS_BYTES: Final = 168
"""What an entry needs in memory beyond the size of its record: a tuple, two numbers and a header."""

_START_MAGIC: Final = b"COTERIEJ"
_BATCH_MAGIC: Final = b"\x93batch\xd1\x0a"
_NOTHING_COMMITTED: Final = 1
"""Entry 1 is the empty entry that every node writes itself; it counts as committed."""

_KIND_START: Final = 1
_KIND_BATCH: Final = 2
_KIND_ENTRY: Final = 3
_KIND_CUT_FROM: Final = 4
_KIND_FIRST_KEPT: Final = 5
_KIND_HARD_STATE: Final = 6
_KIND_CLEAR: Final = 7
_KIND_FLOOR: Final = 8
_KIND_APPLIED: Final = 9

_PREFIX: Final = struct.Struct("<II")  # length, CRC
_START: Final = struct.Struct("<B8sIIIQQQQ")  # then the vote
_BATCH: Final = struct.Struct("<B8sIQI")
_BATCH_OWN: Final = struct.Struct("<8sIQ")  # covered by the CRC inside a batch record
_ENTRY: Final = struct.Struct("<BQQ")  # then the command
_INDEX: Final = struct.Struct("<BQ")
_TERM: Final = struct.Struct("<BQ")  # then the vote
_APPLIED: Final = struct.Struct("<BQ8s")  # then the version
_CLEAR: Final = bytes([_KIND_CLEAR])

_BATCH_MAGIC_AT: Final = _PREFIX.size + 1


class JournalCorrupt(Exception):
    """The journal is damaged; the node must not start.

    Attributes:
        file: the segment.
        offset: the offset of the first invalid byte, if known.
        reason: description of the damage.
    """

    def __init__(self, file: str, offset: int, reason: str) -> None:
        super().__init__(
            f"{file} at byte {offset}: {reason}. Entries that this node has acknowledged may be "
            "unreadable, so it does not start. Do not truncate or delete the file: move the data "
            "directory away, check the disk, and replace this node so that its peers "
            "send it a snapshot"
        )
        self.file = file
        self.offset = offset
        self.reason = reason


class JournalMisuse(Exception):
    """The engine requested an operation that would damage the log. This is an internal error, and
    fatal.
    """


class Journal(list["Entry"]):
    """The log in memory, and its records on disk.

    It is a list of entries, because the library reads one a hundred times per command, and a list
    does this without Python code. Only the methods below may change it.

    It implements the journal interface of pysyncobj, which counts positions from the first kept
    entry: `deleteEntriesFrom(3)` keeps three entries.

    Attributes:
        applied: set by the node. Each write records it, so it needs no sync of its own. Its segment is
            removed only when a snapshot contains its entry.
    """

    def __init__(
        self, disk: Disk, *, segment_bytes: int, reserve: bool, on_used: Callable[[int], None]
    ) -> None:
        """Use `open` instead."""
        super().__init__()
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._reserve = segment_bytes if reserve else 0
        self._size_bytes = 0
        self._term = 0
        self._vote: str | None = None
        self._floor = 0
        self._commit = 0
        self.applied = self._recorded_applied = NOTHING_APPLIED
        self._first_kept = 0  # index of the first entry; 0 if there is none
        # Buffered records, the CRC after them, and the state that they change.
        self._buffer: list[bytes] = []
        self._crc = 0
        self._hard_state_changed = False
        self._synced_index = 0
        # The segments on disk, oldest first: number, highest index added to it.
        self._segments: list[list[int]] = []
        self._file: File | None = None
        self._failed = False
        self._on_used = on_used
        self._used = 0  # number of the last segment passed to `on_used`

    @classmethod
    def open(
        cls,
        disk: Disk,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        reserve: bool = True,
        newest: int = 0,
        on_used: Callable[[int], None] = lambda number: None,
    ) -> Self:
        """Recover the journal from disk, or create an empty one.

        On return, all recovered records are durable, including those that a killed process wrote
        but did not sync.

        Args:
            disk: the directory; other files in it are ignored.
            segment_bytes: length after which a new segment is started.
            reserve: fill segments with zeros in advance (see `Disk.create`).
            newest: number of the last segment passed to `on_used`; it must exist.
            on_used: called when the first write to a segment is durable, before the node relies on
                it. The number must be stored elsewhere, because the other segments do not show that
                a segment was removed.

        Raises:
            JournalCorrupt: the node must not start.
            DiskFailed: a disk operation failed.
        """
        journal = cls(disk, segment_bytes=segment_bytes, reserve=reserve, on_used=on_used)
        journal._used = newest
        journal._recover()
        return journal

    # ---- in addition to pysyncobj's interface -----------------------------------------------

    def sync(self) -> None:
        """Make all buffered records durable with one write and one sync; do nothing if there are
        none.

        Raises:
            DiskFailed: the process must stop; nothing is retried.
        """
        if self.begin_sync():
            self.wait_for_disk()
            self.end_sync()

    def begin_sync(self) -> bool:
        """Run the first part of a sync: write the buffered records. Return False if there are none.

        No records may be added until `end_sync`.

        Raises:
            DiskFailed: as for `sync`.
        """
        if self._failed:
            raise DiskFailed("journal: an earlier write or sync failed, or is in progress")
        if not self._buffer:
            return False
        if self._file is None:
            raise DiskFailed("journal: closed")
        self.record_progress()
        # Set first and reset last, so that any interruption leaves the journal unusable.
        self._failed = True
        self._file.append(b"".join(self._buffer))
        self._buffer.clear()
        return True

    def wait_for_disk(self) -> None:
        """Run the second part of a sync: wait for the disk. It only uses the file, so it may run in
        any thread.

        Raises:
            DiskFailed: as for `sync`.
        """
        assert self._file is not None
        self._file.sync()

    def end_sync(self) -> None:
        """Run the last part of a sync: the written records are now durable.

        If the segment is full, start a new one, and remove segments that contain only compacted
        entries.

        Raises:
            DiskFailed: as for `sync`.
            JournalMisuse: records were added during the sync.
        """
        file = self._file
        assert file is not None
        if self._buffer:
            raise JournalMisuse("records were added during a sync")
        self._hard_state_changed = False
        self._synced_index = self[-1][1] if self else 0
        if self._segments[-1][0] > self._used:
            self._used = self._segments[-1][0]
            self._on_used(self._used)
        if file.size >= self._segment_bytes:
            file.close()
            self._start_segment(self._segments[-1][0] + 1)
        self._remove_old_segments()
        self._failed = False

    def record_progress(self) -> None:
        """Buffer the commit index and `applied` if they have changed.

        The commit index is the floor: a log that ends before it has lost entries.
        """
        floor = min(self._commit, self[-1][1]) if self else 0
        if floor > self._floor:
            self._floor = floor
            self._emit(_INDEX.pack(_KIND_FLOOR, floor))
        if self.applied != self._recorded_applied:
            index, digest, version = self._recorded_applied = self.applied
            self._emit(_APPLIED.pack(_KIND_APPLIED, index, digest) + version.encode())

    @property
    def dirty(self) -> bool:
        """Whether there are buffered records, so that a sync is needed before the node relies on
        them.
        """
        return bool(self._buffer)

    @property
    def hard_state_changed(self) -> bool:
        """Whether the term or the vote has changed since the last sync."""
        return self._hard_state_changed

    @property
    def size_bytes(self) -> int:
        """Size of the records of all kept entries, which a compaction could free."""
        return self._size_bytes

    @property
    def memory_bytes(self) -> int:
        """The memory that all kept entries need."""
        return self._size_bytes + _ENTRY_OBJECTS_BYTES * len(self)

    def memory_bytes_before(self, position: int) -> int:
        """Return the memory that `deleteEntriesTo` would free."""
        return _record_bytes(self[:position]) + _ENTRY_OBJECTS_BYTES * position

    @property
    def file_names(self) -> list[str]:
        """The segments, which a restart needs."""
        return [_segment_name(number) for number, _ in self._segments]

    @property
    def synced_index(self) -> int:
        """The last durable index; 0 if there is none."""
        return self._synced_index

    @property
    def floor(self) -> int:
        """The highest commit index that is recorded or buffered; 0 if there is none."""
        return self._floor

    # ---- pysyncobj's interface --------------------------------------------------------------

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append one entry.

        Raises:
            JournalMisuse: there is a gap, or the term is lower than the previous one or higher than
                the current one.
        """
        entries = self
        if entries:
            _, last_index, last_term = entries[-1]
            if idx != last_index + 1:
                raise JournalMisuse(f"entry {idx} does not follow entry {last_index}")
            if term < last_term:
                raise JournalMisuse(f"entry {idx}: term {term} after term {last_term}")
        elif idx < 1:
            raise JournalMisuse(f"entry {idx}: indexes start at 1")
        if term > self._term:
            raise JournalMisuse(f"entry {idx}: term {term} is above the current term {self._term}")
        if len(command) > COMMAND_BYTES_MAX:
            raise JournalMisuse(
                f"entry {idx}: {len(command)} bytes; the limit is {COMMAND_BYTES_MAX}"
            )
        if not self._buffer:
            self._open_batch()
        # Performance-critical: two packs, two CRCs, no copy of the command.
        head = _ENTRY.pack(_KIND_ENTRY, idx, term)
        self._crc = crc = crc32(command, crc32(head, self._crc))
        self._buffer += (_PREFIX.pack(len(head) + len(command), crc), head, command)
        if not entries:
            self._first_kept = idx
        entries.append((command, idx, term))
        self._size_bytes += ENTRY_OVERHEAD_BYTES + len(command)
        segment = self._segments[-1]
        segment[1] = max(segment[1], idx)

    def clear(self) -> None:
        """Remove all entries, because a durable snapshot replaces them.

        The last entries of the snapshot must be added before the next sync.
        """
        super().clear()
        self._size_bytes = 0
        self._synced_index = 0
        self._first_kept = 0
        # The snapshot contains all committed entries, but may end before this log did.
        self._floor = 0
        self.applied = self._recorded_applied = NOTHING_APPLIED
        for segment in self._segments:
            segment[1] = 0
        self._emit(_CLEAR)

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Remove the entries from this position on.

        Raises:
            JournalMisuse: one of them is committed.
        """
        entries = self
        if entryFrom < 0:
            raise JournalMisuse(f"remove from position {entryFrom}")
        if entryFrom >= len(entries):
            return
        index = entries[entryFrom][1]
        committed = max(self._commit, self._floor, _NOTHING_COMMITTED)
        if entryFrom == 0 or index <= committed:
            raise JournalMisuse(
                f"remove from entry {index}: entries up to {committed} are committed, "
                f"entry {entries[0][1]} is the first"
            )
        self._size_bytes -= _record_bytes(entries[entryFrom:])
        del entries[entryFrom:]
        self._synced_index = min(self._synced_index, index - 1)
        self._emit(_INDEX.pack(_KIND_CUT_FROM, index))

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Remove the entries before this position, because a durable snapshot contains them.

        Raises:
            JournalMisuse: no entry would remain.
        """
        entries = self
        if entryTo <= 0:
            return
        if entryTo >= len(entries):
            raise JournalMisuse(f"compact to position {entryTo} of {len(entries)} entries")
        self._size_bytes -= _record_bytes(entries[:entryTo])
        del entries[:entryTo]
        self._first_kept = entries[0][1]
        self._emit(_INDEX.pack(_KIND_FIRST_KEPT, self._first_kept))

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Set the commit index in memory, to protect committed entries. Each write records it
        as the floor.
        """
        self._commit = max(self._commit, raftCommitIndex)

    def getRaftCommitIndex(self) -> int:
        """Return 1: after a start, only the snapshot is known to be committed, and the engine sets
        its index.
        """
        return _NOTHING_COMMITTED

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        """Set the term and the vote in it. They are buffered, so this cannot fail halfway.

        Raises:
            JournalMisuse: the term decreases, or the vote of a term changes.
        """
        if term < self._term:
            raise JournalMisuse(f"term {term} after term {self._term}")
        if term == self._term and self._vote not in (None, votedForNodeId):
            raise JournalMisuse(f"vote of term {term}: {self._vote}, now {votedForNodeId}")
        self._term = term
        self._vote = votedForNodeId
        self._hard_state_changed = True
        self._emit(_TERM.pack(_KIND_HARD_STATE, term) + _vote_bytes(votedForNodeId))

    def getCurrentTerm(self) -> int:
        """Return the last term that was set; 0 if there is none."""
        return self._term

    def getVotedForNodeId(self) -> str | None:
        """Return the vote in that term, or None."""
        return self._vote

    def onOneSecondTimer(self) -> None:
        """Record the progress, because no other write may follow."""
        self.record_progress()

    def close(self) -> None:
        """Close without a sync: all data that matters is already durable."""
        if self._file is not None:
            self._file.close()
            self._file = None

    # ---- writing ----------------------------------------------------------------------------

    def _emit(self, payload: bytes) -> None:
        """Buffer a record."""
        if not self._buffer:
            self._open_batch()
        self._crc = crc32(payload, self._crc)
        self._buffer += (_PREFIX.pack(len(payload), self._crc), payload)

    def _open_batch(self) -> None:
        """Start a write with a record that contains its position."""
        offset = self._file.size if self._file is not None else 0
        own = _BATCH_OWN.pack(_BATCH_MAGIC, self._segments[-1][0], offset)
        payload = b"%c%b%b" % (_KIND_BATCH, own, crc32(own).to_bytes(4, "little"))
        self._crc = crc32(payload, self._crc)
        self._buffer += (_PREFIX.pack(len(payload), self._crc), payload)

    def _start_segment(self, number: int) -> None:
        """Create the next segment. Use it only after the file and its name are durable."""
        payload = _START.pack(
            _KIND_START,
            _START_MAGIC,
            FORMAT,
            number,
            self._crc,
            self._term,
            self._first_kept,
            self._floor,
            self[-1][1] if self else 0,
        ) + _vote_bytes(self._vote)
        crc = crc32(payload, number)
        file = self._disk.create(_segment_name(number), self._reserve)
        file.append(_PREFIX.pack(len(payload), crc) + payload)
        file.sync()
        self._disk.sync_directory()
        self._file = file
        self._crc = crc
        self._segments.append([number, 0])

    def _remove_old_segments(self) -> None:
        """Remove the segments that contain only compacted entries, oldest first.

        This is called when the record of the compaction is durable. The removal needs no sync: if a
        segment reappears after a crash, replaying it has the same result.
        """
        segments = self._segments
        while len(segments) > 1 and segments[0][1] < self._first_kept:
            self._disk.unlink(_segment_name(segments[0][0]), frees_later=True)
            del segments[0]

    # ---- recovery ---------------------------------------------------------------------------

    def _recover(self) -> None:
        """Read all segments, remove an incomplete write at the end of the last one, and append from
        there.
        """
        disk = self._disk
        numbers = _segment_numbers(disk)
        if numbers:
            # Data that a killed process left in the page cache must be durable before the node
            # relies on it.
            disk.sync_directory()
        torn_allowed = True
        newest = self._used
        if newest > max(numbers, default=0):
            raise JournalCorrupt(
                _segment_name(newest), 0, f"segment {newest} is missing, although it was written to"
            )
        if numbers and self._never_used(numbers):
            disk.unlink(_segment_name(numbers.pop()))
            # The removal must be durable. If the segment reappeared after more records were added
            # to the previous one, an incomplete write there would look like damage.
            disk.sync_directory()
            torn_allowed = False
        if not numbers:
            self._start_segment(1)
            return
        replay = _Replay()
        end = 0
        for number in numbers:
            is_last = number == numbers[-1]
            data = disk.read(_segment_name(number))
            end = replay.segment(number, data, is_last=is_last, torn_allowed=torn_allowed)
            del data  # Before the next segment is read.
        last_name = _segment_name(numbers[-1])
        replay.check_end(last_name, end)
        self[:] = replay.entries
        self._size_bytes = _record_bytes(self)
        self._term = replay.term
        self._vote = replay.vote
        self._floor = replay.floor
        self.applied = self._recorded_applied = replay.applied
        self._first_kept = replay.first_kept
        self._crc = replay.crc
        self._segments = replay.segments
        self._file = disk.reopen(
            last_name, end, reserve=self._reserve, rewrite_from=replay.batch_offset
        )
        self._synced_index = replay.end_index
        # The process may have stopped between the record of a compaction and the removal of files.
        self._remove_old_segments()

    def _never_used(self, numbers: list[int]) -> bool:
        """Return whether the process stopped while it created the last segment.

        Raises:
            JournalCorrupt: a segment is missing, or was used and cannot be read.
        """
        for before, number in itertools.pairwise(numbers):
            if number != before + 1:
                name = _segment_name(number)
                raise JournalCorrupt(name, 0, f"the previous segment {before + 1} is missing")
        number = numbers[-1]
        name = _segment_name(number)
        data = self._disk.read(name)
        length, crc = _PREFIX.unpack_from(data) if len(data) >= _PREFIX.size else (0, 0)
        body = data[_PREFIX.size : _PREFIX.size + length]
        if length and len(body) == length and crc32(body, number) == crc:
            return False
        synced = _batch_after(data, number, 0)
        if synced is not None:
            raise JournalCorrupt(name, 0, f"no start record, but a synced write at byte {synced}")
        if len(numbers) == 1 and number != 1:
            raise JournalCorrupt(name, 0, "no start record and no previous segment")
        if number <= self._used:
            raise JournalCorrupt(name, 0, "no start record, although it was written to")
        return True


class _Replay:
    """The state after the records read so far."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.term = 0
        self.vote: str | None = None
        self.floor = 0
        self.applied = NOTHING_APPLIED
        self.first_kept = 0
        self.end_index = 0  # last index of the log, even if its segment is already removed
        self.crc = 0
        self.batch_offset = 0  # position of the last write
        self.segments: list[list[int]] = []
        self._name = ""
        self._offset = 0

    def segment(self, number: int, data: bytes, *, is_last: bool, torn_allowed: bool) -> int:
        """Read one segment.

        Returns:
            The offset after its last record.

        Raises:
            JournalCorrupt: see the module.
        """
        self._name = _segment_name(number)
        self.batch_offset = 0
        previous_crc = self.crc
        crc = number
        offset = 0
        size = len(data)
        view = memoryview(data)
        unpack = _PREFIX.unpack_from
        broken = ""
        while True:
            if offset + _PREFIX.size > size:
                broken = "incomplete head of a record" if offset < size else ""
                break
            length, stored = unpack(data, offset)
            if length == 0:
                broken = "a checksum without a record" if stored else ""
                break
            start = offset + _PREFIX.size
            if start + length > size:
                broken = f"a record of {length} bytes exceeds the file"
                break
            payload = view[start : start + length]
            found = crc32(payload, crc)
            if found != stored:
                broken = "a record has a wrong checksum"
                break
            crc = found
            self._offset = offset
            kind = payload[0]
            try:
                if offset == 0:
                    self._start(payload, number, previous_crc)
                elif kind == _KIND_ENTRY:
                    self._entry(payload)
                else:
                    self._other(kind, payload)
            except struct.error:
                self._refuse(f"a record of kind {kind} has the wrong length")
            except UnicodeDecodeError:
                self._refuse("a version or a vote is not UTF-8")
            offset = start + length
        self.crc = crc
        if not offset:
            raise JournalCorrupt(self._name, 0, broken or "no start record")
        if is_last:
            synced = _batch_after(data, number, offset)
            if synced is not None:
                reason = broken or "the records end"
                raise JournalCorrupt(
                    self._name, offset, f"{reason}, but a later write follows at byte {synced}"
                )
        if broken and not (is_last and torn_allowed):
            raise JournalCorrupt(self._name, offset, f"{broken}, but there is a later segment")
        return offset

    def check_end(self, name: str, offset: int) -> None:
        """Check the result after all segments are read.

        Raises:
            JournalCorrupt: the result is inconsistent.
        """
        first = self.entries[0][1] if self.entries else 0
        if first != self.first_kept:
            raise JournalCorrupt(
                name, offset, f"the log starts at entry {first} instead of {self.first_kept}"
            )
        if self.end_index < self.floor:
            raise JournalCorrupt(
                name,
                offset,
                f"the log ends at entry {self.end_index}, but entry {self.floor} was committed",
            )
        if self.entries and self.entries[-1][2] > self.term:
            raise JournalCorrupt(
                name,
                offset,
                f"the log ends in term {self.entries[-1][2]}, but the stored term is {self.term}",
            )

    def _refuse(self, reason: str) -> None:
        raise JournalCorrupt(self._name, self._offset, reason)

    def _start(self, payload: memoryview, number: int, previous_crc: int) -> None:
        """Process the first record of a segment: it contains the whole state if no segment precedes
        it; otherwise, compare the state.
        """
        kind, magic, version, own, crc, term, first_kept, floor, end_index = _START.unpack_from(
            payload
        )
        if kind != _KIND_START or magic != _START_MAGIC or own != number:
            self._refuse("not a journal segment")
        if version != FORMAT:
            self._refuse(f"it {describe_format(version)}")
        vote = _vote(payload[_START.size :])
        if self.segments:
            # The checksum alone proves that the previous segment was read completely.
            if crc != previous_crc:
                self._refuse("the previous segment does not end where it should")
            stored = (term, vote, first_kept, floor, end_index)
            if stored != (self.term, self.vote, self.first_kept, self.floor, self.end_index):
                self._refuse("the previous segments lead to a different state")
        else:
            self.term, self.vote = term, vote
            self.first_kept, self.floor, self.end_index = first_kept, floor, end_index
        self.segments.append([number, 0])

    def _entry(self, payload: memoryview) -> None:
        _, index, term = _ENTRY.unpack_from(payload)
        if self.first_kept == 0:
            self.first_kept = index
        elif index != self.end_index + 1:
            self._refuse(f"entry {index} follows entry {self.end_index}")
        if self.entries and term < self.entries[-1][2]:
            self._refuse(f"entry {index}: term {term} after term {self.entries[-1][2]}")
        self.entries.append((bytes(payload[_ENTRY.size :]), index, term))
        self.end_index = index
        segment = self.segments[-1]
        segment[1] = max(segment[1], index)

    def _other(self, kind: int, payload: memoryview) -> None:
        if kind == _KIND_BATCH:
            _, magic, _, offset, _ = _BATCH.unpack(payload)
            if magic != _BATCH_MAGIC or offset != self._offset:
                self._refuse("the recorded position of a write is wrong")
            self.batch_offset = self._offset
        elif kind == _KIND_CUT_FROM:
            self._cut_from(_INDEX.unpack(payload)[1])
        elif kind == _KIND_FIRST_KEPT:
            self._keep_from(_INDEX.unpack(payload)[1])
        elif kind == _KIND_HARD_STATE:
            term = _TERM.unpack_from(payload)[1]
            if term < self.term:
                self._refuse(f"term {term} after term {self.term}")
            self.term, self.vote = term, _vote(payload[_TERM.size :])
        elif kind == _KIND_CLEAR:
            self.entries.clear()
            self.first_kept = self.floor = self.end_index = 0
            self.applied = NOTHING_APPLIED
            for segment in self.segments:
                segment[1] = 0
        elif kind == _KIND_FLOOR:
            self.floor = _INDEX.unpack(payload)[1]
            if self.floor > self.end_index:
                self._refuse(f"floor {self.floor} is after the last entry, {self.end_index}")
        elif kind == _KIND_APPLIED:
            _, index, digest = _APPLIED.unpack_from(payload)
            self.applied = index, digest, str(payload[_APPLIED.size :], "utf-8")
        else:
            self._refuse(f"unknown kind of record: {kind}")

    def _cut_from(self, index: int) -> None:
        if not max(self.floor, self.first_kept) < index <= self.end_index:
            self._refuse(f"cut from entry {index}, floor {self.floor}, last {self.end_index}")
        # The first entry may be later than `first_kept`, because its segment is already removed.
        if self.entries:
            del self.entries[max(0, index - self.entries[0][1]) :]
        self.end_index = index - 1

    def _keep_from(self, index: int) -> None:
        if not self.first_kept < index <= self.end_index:
            self._refuse(f"first kept entry {index} of {self.first_kept} to {self.end_index}")
        if self.entries:
            del self.entries[: max(0, index - self.entries[0][1])]
        self.first_kept = index


def _segment_name(number: int) -> str:
    return f"journal-{number:08d}.seg"


def _segment_numbers(disk: Disk) -> list[int]:
    """Return the numbers of all segments in ascending order."""
    return sorted(
        int(name[8:-4])
        for name in disk.names()
        if name.startswith("journal-") and name.endswith(".seg") and name[8:-4].isdecimal()
    )


def _batch_after(data: bytes, number: int, offset: int) -> int | None:
    """Return the position of a batch record after `offset`, or None. This does not rely on the
    length of any record.
    """
    at = data.find(_BATCH_MAGIC, offset)
    while at >= 0:
        start = at - _BATCH_MAGIC_AT
        own = _BATCH_OWN.pack(_BATCH_MAGIC, number, max(start, 0))
        stored = data[at : at + len(own) + 4]
        if start > offset and stored == own + crc32(own).to_bytes(4, "little"):
            return start
        at = data.find(_BATCH_MAGIC, at + 1)
    return None


def _record_bytes(entries: list[Entry]) -> int:
    return sum([len(entry[0]) for entry in entries]) + ENTRY_OVERHEAD_BYTES * len(entries)


def _vote_bytes(vote: str | None) -> bytes:
    return b"" if vote is None else b"\x01" + vote.encode("utf-8")


def _vote(payload: memoryview) -> str | None:
    return None if not payload else str(payload[1:], "utf-8")
