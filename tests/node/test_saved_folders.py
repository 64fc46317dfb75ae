"""`coterie recover` continues from the log that an election among its data folders would choose."""

from __future__ import annotations

import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from coterie.api.jobs import PutJob
from coterie.machine.kernel.entry import Origin
from coterie.machine.machine import Machine
from coterie.node.recovery import FolderUnusable, back_up_newest, read_backup
from coterie.replication.base import REGULAR
from coterie.storage.identity import Identity
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotStore
from coterie.wire import batch, commands, snapshot
from coterie.wire.frames import ForwardedRequest, SnapshotHead
from jepsen.simulation.disk import SimDisk
from tests.replication.group import add_founders, founders_of

Log = Sequence[int]
"""The terms of the entries from position 2 on."""


def entry(index: int, term: int) -> bytes:
    """Return an entry that puts a job into a tube with the name of its term."""
    request = ForwardedRequest(seq=index, body=commands.encode(PutJob(str(term), b"")))
    return batch.encode(0, 0, [batch.EncodedGroup(Origin("a", 1), index, [request])])


def save(folder: Path, log: Log, *, in_snapshot: Log = (), compacted: int = 0) -> Path:
    """Write a data folder whose journal lacks the first `compacted` entries."""
    disk = SimDisk(random.Random(0))
    Identity.open(disk, cluster="test", node=folder.name, fresh_unique=folder.name)
    journal = Journal.open(disk, reserve=False)
    journal.setCurrentTerm(9, None)
    add_founders(journal, founders_of("abc"))
    for index, term in enumerate(log, 2):
        journal.add(REGULAR + entry(index, term), index, term)
    journal.deleteEntriesTo(compacted)
    journal.sync()
    if in_snapshot:
        machine = Machine()
        for index, term in enumerate(in_snapshot, 2):
            machine.apply(index, batch.decode(entry(index, term), commands.at(machine.level)))
        head = SnapshotHead(machine.index, in_snapshot[-1])
        SnapshotStore(disk).write(head, snapshot.encode(machine.dump()))
    folder.mkdir()
    for name in disk.names():
        (folder / name).write_bytes(disk.read(name))
    return folder


def recovered(*folders: Path) -> Log:
    """Return the entries whose jobs are in the recovered state."""
    file = folders[0].with_name("backup")
    with file.open("wb") as opened:
        back_up_newest(folders, opened.fileno())
    info, machine = read_backup(file)
    log = [int(job.tube.name) for job in machine.jobs.store.jobs.values()]
    assert (info.term, info.index) == (log[-1], len(log) + 1)
    return log


@pytest.mark.parametrize("count", [0, 1, 2, 3])
@pytest.mark.parametrize("older", [[1, 1, 1, 1, 1], [1, 2, 2], [1, 3]], ids=str)
def test_the_newest_log_is_used_and_not_the_longest(tmp_path: Path, older: Log, count: int) -> None:
    """The order of the folders does not matter, nor how many entries are in a snapshot."""
    newest = [1, 3, 3]
    a = save(tmp_path / "a", older)
    b = save(tmp_path / "b", newest, in_snapshot=newest[:count], compacted=count)
    assert recovered(a, b) == recovered(b, a) == newest


@pytest.mark.parametrize("replaced", [[1], [1, 1, 1, 1, 1], [1, 3, 3, 3, 3]], ids=str)
def test_a_log_that_a_snapshot_replaces_is_not_used(tmp_path: Path, replaced: Log) -> None:
    """The node lost power after it had stored the snapshot, and before it cleared its journal."""
    folder = save(tmp_path / "a", replaced, in_snapshot=[1, 2, 2])
    assert recovered(folder) == [1, 2, 2]


@pytest.mark.parametrize("in_snapshot", [[], [1]], ids=str)
def test_a_folder_without_its_newest_snapshot_is_refused(tmp_path: Path, in_snapshot: Log) -> None:
    """The state would lack the writes between the snapshot and the journal."""
    folder = save(tmp_path / "a", [1, 1, 1, 1, 1], in_snapshot=in_snapshot, compacted=3)
    with pytest.raises(FolderUnusable, match=r"leave it out.*\n.*journal starts at entry 4"):
        recovered(folder)


def test_a_folder_without_entries_is_refused(tmp_path: Path) -> None:
    """The recovered cluster would be empty."""
    with pytest.raises(FolderUnusable, match="the node has no data"):
        recovered(save(tmp_path / "a", []))
