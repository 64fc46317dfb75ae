"""The journal restores all durable data, or refuses to start."""

from __future__ import annotations

import dataclasses
import pathlib
import random
import sys
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given, note, settings
from hypothesis import strategies as st

from coterie.storage import journal as records
from coterie.storage.disk import Disk, DiskFailed, OsDisk
from coterie.storage.journal import Entry, Journal, JournalCorrupt, JournalMisuse
from coterie.version import FORMAT
from jepsen.simulation.disk import SimDisk, Stopped
from tests.walks import scaled

SEGMENT_BYTES = 300
FIRST = "journal-00000001.seg"
SECOND = "journal-00000002.seg"

Restart = Callable[[], Disk]


@pytest.fixture(params=["os", "sim", "sim-reserved"])
def restart(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> Iterator[Restart]:
    """Create a disk of each type; each call ends the previous process and returns the disk."""
    if request.param == "os":
        disks: list[OsDisk] = []

        def again() -> Disk:
            for disk in disks:
                disk.close()
            disks.append(OsDisk(tmp_path / "data"))
            return disks[-1]

        yield again
        disks[-1].close()
    else:
        sim = SimDisk(random.Random(0))

        def crash() -> Disk:
            sim.crash(power=True)
            return sim

        yield crash


def open_small(disk: Disk) -> Journal:
    """Open a journal with very small segments."""
    return Journal.open(disk, segment_bytes=SEGMENT_BYTES, reserve=False)


def fill(journal: Journal, first: int, last: int, term: int = 1, size: int = 40) -> None:
    """Add and sync entries one by one."""
    if term > journal.getCurrentTerm():
        journal.setCurrentTerm(term, None)
    for index in range(first, last + 1):
        journal.add(bytes([index % 256]) * size, index, term)
        journal.sync()


def indexes(journal: Journal) -> list[int]:
    """Return the indexes of all entries."""
    return [entry[1] for entry in journal[:]]


# ---- the interface --------------------------------------------------------------------------


def test_a_new_journal_is_empty(restart: Restart) -> None:
    """Also after a restart."""
    journal = Journal.open(restart())
    assert len(journal) == 0
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (0, None)
    assert (journal.dirty, journal.hard_state_changed) == (False, False)
    assert journal.getRaftCommitIndex() == 1
    journal.close()
    journal = Journal.open(restart())
    assert (len(journal), journal.getCurrentTerm(), journal.getVotedForNodeId()) == (0, 0, None)
    journal.close()


def test_synced_data_survives_a_restart(restart: Restart) -> None:
    """Entries, term and vote are restored."""
    journal = Journal.open(restart())
    journal.setCurrentTerm(3, "node-é")
    journal.add(b"one", 1, 0)
    journal.add(b"", 2, 3)
    journal.add(bytes(100_000), 3, 3)
    assert journal.dirty
    assert journal.hard_state_changed
    assert journal.synced_index == 0
    journal.sync()
    assert not journal.dirty
    assert not journal.hard_state_changed
    assert journal.synced_index == 3
    expected = [(b"one", 1, 0), (b"", 2, 3), (bytes(100_000), 3, 3)]
    assert journal[:] == expected
    size_bytes = journal.size_bytes
    journal.close()
    journal = Journal.open(restart())
    assert journal[:] == expected
    assert journal[-1] == expected[-1]
    assert journal[1:2] == expected[1:2]
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (3, "node-é")
    assert journal.size_bytes == size_bytes > 100_000
    assert journal.synced_index == 3
    journal.close()


def test_nothing_is_written_before_sync() -> None:
    """Setting term and vote only changes the buffer, so it cannot fail halfway."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk)
    before = disk.operations
    journal.setCurrentTerm(1, "a")
    journal.add(b"x", 1, 1)
    journal.setRaftCommitIndex(1)
    journal.onOneSecondTimer()
    assert disk.operations == before
    journal.sync()
    assert disk.operations == before + 2, "one write and one sync"
    journal.sync()
    assert disk.operations == before + 2, "a clean journal writes nothing"


def test_cuts_and_compactions_survive(restart: Restart) -> None:
    """They are records like any other, in several segments."""
    journal = open_small(restart())
    fill(journal, 1, 30)
    journal.deleteEntriesFrom(20)
    assert journal.synced_index == 20
    fill(journal, 21, 40, term=2)
    journal.deleteEntriesTo(12)
    journal.sync()
    assert indexes(journal) == list(range(13, 41))
    terms = [entry[2] for entry in journal[:]]
    journal.close()
    journal = open_small(restart())
    assert indexes(journal) == list(range(13, 41))
    assert [entry[2] for entry in journal[:]] == terms == [1] * 8 + [2] * 20
    journal.close()


def test_a_clear_begins_anew(restart: Restart) -> None:
    """After a received snapshot, the log starts at its entries."""
    journal = open_small(restart())
    fill(journal, 1, 10)
    journal.clear()
    assert journal.size_bytes == journal.synced_index == 0
    journal.add(b"previous", 99, 1)
    journal.add(b"last", 100, 1)
    journal.sync()
    fill(journal, 101, 103)
    journal.close()
    journal = open_small(restart())
    assert indexes(journal) == list(range(99, 104))
    journal.close()


def test_old_segments_go_once_their_entries_are_compacted(restart: Restart) -> None:
    """The size of the directory follows that of the log."""
    disk = restart()
    journal = open_small(disk)
    fill(journal, 1, 100)
    assert len(disk.names()) > 20
    journal.deleteEntriesTo(95)
    assert FIRST in disk.names(), "nothing goes before the record is durable"
    journal.sync()
    assert len(disk.names()) <= 3
    assert FIRST not in disk.names()
    journal.close()
    journal = open_small(restart())
    assert indexes(journal) == list(range(96, 101))
    journal.close()


def test_a_clear_frees_the_segments_of_a_longer_log() -> None:
    """A snapshot may end before uncommitted entries of this log."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 30)
    journal.clear()
    journal.add(b"", 9, 1)
    journal.add(b"", 10, 1)
    journal.sync()
    assert len(disk.names()) == 1
    disk.crash(power=True)
    assert indexes(open_small(disk)) == [9, 10]


def test_repeated_compaction_does_not_fill_the_disk(restart: Restart) -> None:
    """Compact, append and restart a hundred times: the disk does not fill up."""
    journal = open_small(restart())
    fill(journal, 1, 2)
    for turn in range(100):
        fill(journal, 3 + turn * 3, 5 + turn * 3)
        journal.deleteEntriesTo(len(journal) - 2)
        journal.sync()
        if turn % 10 == 0:
            journal.close()
            disk = restart()
            journal = open_small(disk)
            assert len(disk.names()) <= 4
    assert indexes(journal) == [301, 302]
    journal.close()


def test_memory_bytes_covers_the_objects_of_an_entry() -> None:
    journal = Journal.open(SimDisk(random.Random(0)), reserve=False)
    journal.setCurrentTerm(1_000, None)
    journal.add(b"x" * 40, 2**40, 1_000)
    # Python allocates multiples of 16 bytes, and the list has a pointer.
    real = 8 + sum(-(-sys.getsizeof(one) // 16) * 16 for one in (journal[0], *journal[0]))
    assert real <= journal.memory_bytes == journal.memory_bytes_before(1) < 1.2 * real


def test_size_bytes_follows_every_change() -> None:
    """The size that triggers a compaction is the size that it would free."""
    journal = Journal.open(SimDisk(random.Random(0)))
    fill(journal, 1, 10, size=100)
    one = journal.size_bytes // 10
    assert one > 100
    journal.deleteEntriesFrom(8)
    assert journal.size_bytes == 8 * one
    journal.deleteEntriesTo(3)
    assert journal.size_bytes == 5 * one
    journal.clear()
    assert journal.size_bytes == 0


# ---- misuse ---------------------------------------------------------------------------------


def test_misuse_is_refused() -> None:
    """Operations that would damage the log are internal errors, and fatal."""
    journal = Journal.open(SimDisk(random.Random(0)))
    journal.setCurrentTerm(5, "a")
    with pytest.raises(JournalMisuse, match="term 4 after term 5"):
        journal.setCurrentTerm(4, None)
    with pytest.raises(JournalMisuse, match="vote of term 5"):
        journal.setCurrentTerm(5, "b")
    with pytest.raises(JournalMisuse, match="vote of term 5"):
        journal.setCurrentTerm(5, None)
    with pytest.raises(JournalMisuse, match="start at 1"):
        journal.add(b"", 0, 1)
    with pytest.raises(JournalMisuse, match="above the current term"):
        journal.add(b"", 1, 6)
    fill(journal, 1, 5, term=5)
    with pytest.raises(JournalMisuse, match="entry 7 does not follow entry 5"):
        journal.add(b"", 7, 5)
    with pytest.raises(JournalMisuse, match="entry 5 does not follow entry 5"):
        journal.add(b"", 5, 5)
    with pytest.raises(JournalMisuse, match="term 4 after term 5"):
        journal.add(b"", 6, 4)
    with pytest.raises(JournalMisuse, match="compact to position 5 of 5"):
        journal.deleteEntriesTo(5)
    with pytest.raises(JournalMisuse, match="remove from entry 1"):
        journal.deleteEntriesFrom(0)
    assert indexes(journal) == [1, 2, 3, 4, 5]


def test_committed_entries_are_not_cut() -> None:
    """Entries up to the commit index cannot be removed; later ones can."""
    journal = Journal.open(SimDisk(random.Random(0)))
    fill(journal, 1, 6)
    journal.setRaftCommitIndex(4)
    journal.setRaftCommitIndex(2)
    with pytest.raises(JournalMisuse, match="up to 4 are committed"):
        journal.deleteEntriesFrom(3)
    journal.deleteEntriesFrom(4)
    assert indexes(journal) == [1, 2, 3, 4]


def test_the_floor_guards_committed_entries_over_a_restart() -> None:
    """A restart forgets the commit index, but not its floor."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk)
    fill(journal, 1, 6)
    journal.setRaftCommitIndex(4)
    journal.onOneSecondTimer()
    assert journal.dirty
    journal.sync()
    journal.onOneSecondTimer()
    assert not journal.dirty, "an idle node writes nothing"
    disk.crash(power=True)
    journal = Journal.open(disk)
    assert journal.floor == 4
    assert journal.getRaftCommitIndex() == 1
    with pytest.raises(JournalMisuse, match="up to 4 are committed"):
        journal.deleteEntriesFrom(3)
    journal.deleteEntriesFrom(4)


# ---- failing disks --------------------------------------------------------------------------


@pytest.mark.parametrize("switch", ["full", "write_fails", "sync_fails"])
def test_a_failed_write_or_sync_is_never_tried_again(switch: str) -> None:
    """After the first failure every sync fails, even if the disk works again."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk)
    fill(journal, 1, 1)
    journal.add(b"x", 2, 1)
    setattr(disk, switch, True)
    with pytest.raises(DiskFailed, match="simulated"):
        journal.sync()
    setattr(disk, switch, False)
    operations = disk.operations
    with pytest.raises(DiskFailed, match="earlier"):
        journal.sync()
    assert disk.operations == operations
    assert journal.synced_index == 1


def test_cached_data_of_a_failed_sync_is_written_again() -> None:
    """After a failed sync, the page cache may contain data that is marked as clean but is not on
    disk.
    """
    for seed in range(50):
        disk = SimDisk(random.Random(seed))
        journal = open_small(disk)
        fill(journal, 1, 3)
        journal.add(b"x", 4, 1)
        disk.sync_fails = True
        with pytest.raises(DiskFailed):
            journal.sync()
        disk.sync_fails = False
        disk.crash(power=False)
        journal = open_small(disk)
        assert indexes(journal) == [1, 2, 3, 4]
        disk.crash(power=True)
        assert indexes(open_small(disk)) == [1, 2, 3, 4], f"lost with seed {seed}"


def test_a_closed_journal_refuses_to_sync() -> None:
    """A late round cannot write to a closed journal."""
    journal = Journal.open(SimDisk(random.Random(0)))
    journal.close()
    journal.close()
    journal.setCurrentTerm(1, None)
    with pytest.raises(DiskFailed, match="closed"):
        journal.sync()


# ---- recovery: incomplete writes and damage -------------------------------------------------


def synced_disk() -> SimDisk:
    """Create a disk with one segment and four writes: three entries and a floor."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk, segment_bytes=1 << 20, reserve=False)
    fill(journal, 1, 3)
    journal.setRaftCommitIndex(2)
    journal.onOneSecondTimer()
    journal.sync()
    return disk


def replaced(disk: SimDisk, name: str, data: bytes) -> SimDisk:
    """Return a copy of the disk with another content of one file."""
    other = disk.copy(random.Random(0))
    other.put(name, data)
    return other


@pytest.mark.parametrize("tail", [b"\0" * 50, b"\x10\0\0\0", b"garbage" * 9, b"\0\0\0\0abcd"])
def test_a_torn_tail_is_cut(tail: bytes) -> None:
    """Everything after the last complete record of the last segment is removed."""
    disk = synced_disk()
    data = disk.read(FIRST)
    torn = replaced(disk, FIRST, data + tail)
    journal = Journal.open(torn, reserve=False)
    assert indexes(journal) == [1, 2, 3]
    fill(journal, 4, 5)
    torn.crash(power=True)
    assert indexes(Journal.open(torn, reserve=False)) == [1, 2, 3, 4, 5]
    assert torn.read(FIRST)[: len(data)] == data


def test_every_cut_of_the_last_write_is_a_torn_tail() -> None:
    """A file that ends within the last write loses nothing of earlier writes."""
    disk = synced_disk()
    data = disk.read(FIRST)
    last_write = data.rindex(b"batch") - 10
    for size in range(last_write, len(data)):
        journal = Journal.open(replaced(disk, FIRST, data[:size]), reserve=False)
        assert indexes(journal) == [1, 2, 3], f"cut at {size}"


def test_old_records_after_a_torn_write_do_not_validate() -> None:
    """The chain of checksums ends at the first different record."""
    disk = synced_disk()
    other = SimDisk(random.Random(0))
    journal = Journal.open(other, segment_bytes=1 << 20, reserve=False)
    fill(journal, 1, 1)
    journal.add(b"?" * 40, 2, 1)
    journal.sync()
    new, old = other.read(FIRST), disk.read(FIRST)
    assert len(new) < len(old)
    with pytest.raises(JournalCorrupt, match="a later write follows at byte"):
        Journal.open(replaced(disk, FIRST, new + old[len(new) :]))


def test_every_flipped_bit_before_the_last_write_is_refused() -> None:
    """Damage to data that was certainly durable is never treated as an incomplete write."""
    disk = synced_disk()
    data = disk.read(FIRST)
    last_write = data.rindex(b"batch") - 10 + 1
    for bit in range(last_write * 8 - 8):
        flipped = bytearray(data)
        flipped[bit // 8] ^= 1 << bit % 8
        with pytest.raises(JournalCorrupt):
            Journal.open(replaced(disk, FIRST, bytes(flipped)), reserve=False)


def test_every_flipped_bit_of_the_last_write_is_cut_and_loses_no_other() -> None:
    """Damage to the last write cannot be distinguished from an incomplete write; here, it is only
    the floor.
    """
    disk = synced_disk()
    data = disk.read(FIRST)
    last_write = data.rindex(b"batch") - 10 + 1
    for bit in range(last_write * 8, len(data) * 8):
        flipped = bytearray(data)
        flipped[bit // 8] ^= 1 << bit % 8
        journal = Journal.open(replaced(disk, FIRST, bytes(flipped)), reserve=False)
        assert indexes(journal) == [1, 2, 3]


def test_every_flipped_bit_of_an_older_segment_is_refused() -> None:
    """Also in the last record of a segment, and in the first one of the next."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 4)
    assert disk.names() == [FIRST, SECOND]
    for name in disk.names():
        data = disk.read(name)
        bits = len(data) * 8 if name == FIRST else (data.rindex(b"batch") - 10) * 8
        for bit in range(bits):
            flipped = bytearray(data)
            flipped[bit // 8] ^= 1 << bit % 8
            with pytest.raises(JournalCorrupt):
                open_small(replaced(disk, name, bytes(flipped)))


def test_an_older_segment_cut_anywhere_is_refused() -> None:
    """The next segment shows that the end is missing, even if it is between two records."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 6)
    data = disk.read(FIRST)
    for size in range(len(data)):
        for shorter in (data[:size], data[:size] + bytes(len(data) - size)):
            with pytest.raises(JournalCorrupt):
                open_small(replaced(disk, FIRST, shorter))


def test_a_missing_segment_is_refused() -> None:
    """In the middle or at the start: its contents are lost."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 20)
    for name in disk.names()[:-1]:
        gone = disk.copy(random.Random(0))
        gone.unlink(name)
        with pytest.raises(JournalCorrupt, match=r"missing|starts at entry"):
            open_small(gone)


def test_a_log_that_ends_below_its_floor_is_refused() -> None:
    """Missing committed entries are a loss, not an incomplete write."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk, segment_bytes=1 << 20, reserve=False)
    fill(journal, 1, 3)
    journal.setRaftCommitIndex(3)
    journal.onOneSecondTimer()
    journal.sync()
    # Complete records in the right order, one of which is invalid: this is an internal error.
    journal._floor = journal._commit = 0
    journal.deleteEntriesFrom(2)
    journal.sync()
    with pytest.raises(JournalCorrupt, match="cut from entry 3, floor 3"):
        Journal.open(disk, reserve=False)


@pytest.mark.parametrize("kept", [0, 1])
def test_a_removed_segment_is_missed(restart: Restart, kept: int) -> None:
    """The other segments do not show it, but the number of the last used segment does."""
    used: list[int] = []
    disk = restart()
    journal = Journal.open(disk, segment_bytes=SEGMENT_BYTES, reserve=False, on_used=used.append)
    assert used == []
    fill(journal, 1, 40)
    assert used == list(range(1, used[-1] + 1)) and used[-1] > 2
    names = sorted(name for name in disk.names() if name.endswith(".seg"))
    for name in names[kept:]:
        disk.unlink(name)
    disk.sync_directory()
    with pytest.raises(JournalCorrupt, match=f"segment {used[-1]} is missing"):
        Journal.open(restart(), segment_bytes=SEGMENT_BYTES, reserve=False, newest=used[-1])


def test_a_segment_without_a_record_was_never_used() -> None:
    """The process stopped while creating it: it is removed and created again."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 2)
    for left in (b"", bytes(300), disk.read(FIRST)[:20], b"\xff" * 50):
        begun = disk.copy(random.Random(0))
        begun.put(SECOND, left)
        journal = open_small(begun)
        assert begun.names() == [FIRST]
        fill(journal, 3, 9)
        begun.crash(power=True)
        assert indexes(open_small(begun)) == list(range(1, 10))


def test_an_unused_segment_is_gone_before_the_one_before_it_grows() -> None:
    """If it reappeared, an incomplete write before it would look like damage."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 2)
    disk.put(SECOND, b"")
    for seed in range(40):
        left = disk.copy(random.Random(seed))
        journal = open_small(left)
        journal.add(b"x", 3, 1)
        left.stop_at = left.operations
        with pytest.raises(Stopped):
            journal.sync()
        left.stop_at = None
        left.crash(power=True)
        assert indexes(open_small(left)) in ([1, 2], [1, 2, 3]), f"seed {seed}"


def test_a_broken_end_before_an_unused_segment_is_refused() -> None:
    """A segment is complete and durable before the next one is created, so its end cannot be
    incomplete.
    """
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 2)
    disk.put(FIRST, disk.read(FIRST)[:-1])
    disk.put(SECOND, b"")
    with pytest.raises(JournalCorrupt, match="there is a later segment"):
        open_small(disk)


def test_a_lost_end_that_leads_to_the_same_indexes_is_refused() -> None:
    """The next segment contains the checksum at the end of the previous one."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 3, size=20)
    journal.deleteEntriesFrom(2)
    journal.add(b"other" * 20, 3, 1)
    journal.sync()
    assert disk.names() == [FIRST, SECOND]
    data = disk.read(FIRST)
    with pytest.raises(JournalCorrupt, match="does not end where it should"):
        open_small(replaced(disk, FIRST, data[: data.rindex(b"batch") - 10]))


def test_a_used_segment_without_its_first_record_is_refused() -> None:
    """A damaged first record must not make a segment look unused."""
    disk = SimDisk(random.Random(0))
    journal = open_small(disk)
    fill(journal, 1, 4)
    assert disk.names() == [FIRST, SECOND]
    data = disk.read(SECOND)
    with pytest.raises(JournalCorrupt, match="no start record, but a synced write"):
        open_small(replaced(disk, SECOND, bytes(40) + data[40:]))


def test_a_refusal_has_file_offset_reason_and_remedy() -> None:
    """One sentence contains everything that an operator needs."""
    disk = synced_disk()
    data = bytearray(disk.read(FIRST))
    data[data.index(b"\2" * 40)] ^= 1
    with pytest.raises(JournalCorrupt) as caught:
        Journal.open(replaced(disk, FIRST, bytes(data)))
    error = caught.value
    assert error.file == FIRST
    assert 0 < error.offset <= len(data) // 2
    assert "a record has a wrong checksum" in error.reason
    assert FIRST in str(error)
    assert "replace this node" in str(error)


def entry_record(index: int, term: int) -> bytes:
    return records._ENTRY.pack(records._KIND_ENTRY, index, term)


def number_record(kind: int, number: int) -> bytes:
    return records._INDEX.pack(kind, number)


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (entry_record(5, 2), "entry 5 follows entry 3"),
        (entry_record(4, 1), "entry 4: term 1 after term 2"),
        (entry_record(4, 3), "the log ends in term 3, but the stored term is 2"),
        (entry_record(4, 2)[:-1], "a record of kind 3 has the wrong length"),
        (number_record(records._KIND_HARD_STATE, 1), "term 1 after term 2"),
        (
            number_record(records._KIND_HARD_STATE, 2) + b"\x01\xff",
            "a version or a vote is not UTF-8",
        ),
        (number_record(records._KIND_FLOOR, 4), "floor 4 is after the last entry, 3"),
        (number_record(records._KIND_CUT_FROM, 1), "cut from entry 1, floor 0, last 3"),
        (number_record(records._KIND_CUT_FROM, 4), "cut from entry 4, floor 0, last 3"),
        (number_record(records._KIND_FIRST_KEPT, 1), "first kept entry 1 of 1 to 3"),
        (number_record(records._KIND_FIRST_KEPT, 4), "first kept entry 4 of 1 to 3"),
        (b"\x63", "unknown kind of record: 99"),
    ],
)
def test_an_impossible_record_with_a_valid_checksum_is_refused(record: bytes, reason: str) -> None:
    """A bug, or faulty memory, may have written it."""
    disk = SimDisk(random.Random(0))
    journal = Journal.open(disk, reserve=False)
    fill(journal, 1, 3, term=2)
    journal._emit(record)
    journal.sync()
    with pytest.raises(JournalCorrupt) as caught:
        Journal.open(disk)
    assert (caught.value.file, caught.value.reason) == (FIRST, reason)
    assert 0 < caught.value.offset <= disk.size(FIRST)


def test_a_newer_format_is_refused() -> None:
    """After a downgrade, the message names the version instead of reporting a damaged disk."""
    from zlib import crc32

    disk = SimDisk(random.Random(0))
    Journal.open(disk, reserve=False)
    data = disk.read(FIRST)
    payload = bytearray(data[8:])
    payload[9] = FORMAT + 1
    crc = crc32(payload, 1).to_bytes(4, "little")
    with pytest.raises(JournalCorrupt, match=f"has format {FORMAT + 1}"):
        Journal.open(replaced(disk, FIRST, data[:4] + crc + payload))


def test_other_files_in_the_directory_are_left_alone(restart: Restart) -> None:
    """Snapshots and files of the operator do not belong to the journal."""
    disk = restart()
    for name in ("snapshot-1-1.snap", "journal-old.seg", "notes"):
        disk.create(name).close()
    disk.sync_directory()
    Journal.open(disk).close()
    assert disk.names() == [FIRST, "journal-old.seg", "notes", "snapshot-1-1.snap"]


# ---- comparison with a model ----------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True)
class State:
    """The contents of a journal."""

    entries: tuple[Entry, ...]
    term: int
    vote: str | None


def state_of(journal: Journal) -> State:
    """Return the contents of a journal."""
    return State(tuple(journal[:]), journal.getCurrentTerm(), journal.getVotedForNodeId())


class Pair:
    """A journal, and the states that a crash may leave."""

    def __init__(self, disk: SimDisk) -> None:
        self.disk = disk
        self.journal = open_small(disk)
        self.commit = 1
        self.legal = [state_of(self.journal)]  # the synced state, then one per later record

    def step(self, operation: str, amount: int) -> None:
        """Perform an operation on both; `amount` from 0 to 99 determines its extent."""
        journal = self.journal
        before = self.legal[-1]
        entries, term, vote = before.entries, before.term, before.vote
        last = entries[-1][1] if entries else 0
        if operation == "add" or not entries:
            entry = (bytes([amount]) * (amount * amount // 40), last + 1, term)
            journal.add(*entry)
            entries = (*entries, entry)
        elif operation == "term":
            term, vote = term + 1 + amount // 50, (None, "a", "b")[amount % 3]
            journal.setCurrentTerm(term, vote)
        elif operation == "vote":
            vote = vote or "c"
            journal.setCurrentTerm(term, vote)
        elif operation == "cut":
            lowest = max(self.commit, journal.floor, entries[0][1]) + 1
            index = lowest + amount % 5
            if index <= last:
                position = index - entries[0][1]
                journal.deleteEntriesFrom(position)
                entries = entries[:position]
        elif operation == "compact":
            count = len(entries) * amount // 100
            journal.deleteEntriesTo(count)
            entries = entries[count:]
        elif operation == "install":
            journal.clear()
            self.legal.append(State((), term, vote))
            first = max(self.commit, last + 10 - amount // 4)
            entries = ()
            for index in (first, first + 1):
                journal.add(b"snapshot", index, term)
                entries = (*entries, (b"snapshot", index, term))
                self.legal.append(State(entries, term, vote))
            self.commit = first + 1
            journal.setRaftCommitIndex(self.commit)
        elif operation == "commit":
            self.commit = max(self.commit, last - amount % 7)
            journal.setRaftCommitIndex(self.commit)
            journal.onOneSecondTimer()
        self.legal.append(State(entries, term, vote))
        assert state_of(journal) == self.legal[-1]

    def sync(self) -> None:
        """Sync; afterwards, only one state is possible."""

        def synced(_: float) -> None:
            self.legal = self.legal[-1:]

        self.disk.on_sync = synced
        try:
            self.journal.sync()
        finally:
            self.disk.on_sync = None
        assert self.journal.synced_index == (len(self.journal) and self.journal[-1][1])
        assert not self.journal.dirty

    def sync_and_die(self, after: int) -> None:
        """Stop at a disk operation during a sync, or after it."""
        self.disk.stop_at = self.disk.operations + after
        try:
            self.sync()
        except Stopped:
            pass
        self.disk.stop_at = None

    def restart(self, *, power: bool) -> None:
        """Crash and recover, with one more crash during the recovery."""
        self.disk.crash(power=power)
        self.disk.stop_at = self.disk.operations + self.disk.rng.randrange(12)
        try:
            open_small(self.disk)
        except Stopped:
            self.disk.crash(power=power)
        self.disk.stop_at = None
        self.journal = open_small(self.disk)
        found = state_of(self.journal)
        assert found in self.legal
        assert self.journal.floor <= self.commit
        self.commit = max(1, self.journal.floor)
        self.legal = [found]


OPERATIONS = ["add", "add", "add", "term", "vote", "cut", "compact", "install", "commit"]

steps = st.lists(
    st.tuples(
        st.sampled_from([*OPERATIONS, "sync", "sync", "sync", "die", "kill", "power"]),
        st.integers(0, 99),
    ),
    max_size=60,
)


@settings(max_examples=scaled(250))
@given(seed=st.integers(0, 1 << 32), plan=steps)
def test_any_history_recovers_to_a_legal_state(seed: int, plan: list[tuple[str, int]]) -> None:
    """The result contains at least all synced data and at most all written data."""
    note(f"replay: SimDisk(random.Random({seed})), steps {plan}")
    pair = Pair(SimDisk(random.Random(seed)))
    for operation, amount in plan:
        if operation == "sync":
            pair.sync()
        elif operation == "die":
            pair.sync_and_die(amount % 8)
            pair.restart(power=amount < 70)
        elif operation in ("kill", "power"):
            pair.restart(power=operation == "power")
        else:
            pair.step(operation, amount)
    pair.restart(power=True)


@pytest.mark.parametrize("seed", range(scaled(10)))
def test_a_long_history_recovers_to_a_legal_state(seed: int) -> None:
    """Many more steps than hypothesis uses; the seed is in the name of the test."""
    rng = random.Random(seed)
    pair = Pair(SimDisk(random.Random(seed)))
    for _ in range(600):
        chance = rng.random()
        if chance < 0.3:
            pair.sync()
        elif chance < 0.34:
            pair.sync_and_die(rng.randrange(8))
            pair.restart(power=rng.random() < 0.7)
        else:
            pair.step(rng.choice(OPERATIONS), rng.randrange(100))


def scripted(pair: Pair) -> None:
    """Several segments, a truncation, a compaction that removes segments, and a snapshot, always
    synced.
    """
    for operation, amount in [
        *[("term", 1), ("add", 70), ("add", 60), ("commit", 3), ("add", 60), ("cut", 0)],
        *[("term", 2), ("add", 70), ("add", 65), ("compact", 60), ("add", 50), ("add", 30)],
        *[("add", 70), ("add", 70), ("compact", 90), ("add", 30), ("install", 0), ("add", 60)],
        *[("compact", 50), ("term", 1), ("add", 60)],
    ]:
        pair.step(operation, amount)
        if operation != "term":
            pair.sync()


def test_a_stop_at_every_byte_and_every_operation_is_survived() -> None:
    """With several segments, a truncation, compactions and a snapshot, by kill and by power loss."""
    disk = SimDisk(random.Random(0))
    disk.trace = []
    scripted(Pair(disk))
    trace = disk.trace
    what = " ".join(name for name, _ in trace)
    assert what.count("create") >= 4
    assert what.count("unlink") >= 3
    for number, (name, size) in enumerate(trace):
        for part in range(size + 1):
            disk = SimDisk(random.Random(number))
            disk.stop_at, disk.stop_part = number, part
            pair = None
            try:
                pair = Pair(disk)
                scripted(pair)
            except Stopped:
                pass
            disk.stop_at = None
            # Before the journal was open for the first time, it must be empty.
            legal = [State((), 0, None)] if pair is None else pair.legal
            for seed in range(1 + scaled(1)):
                left = disk.copy(random.Random(seed))
                left.crash(power=seed > 0)
                found = state_of(open_small(left))
                where = f"stop {part} bytes into {name} ({number}), seed {seed}"
                assert found in legal, where
                left.crash(power=True)
                assert state_of(open_small(left)) == found, f"{where}, then power loss"
