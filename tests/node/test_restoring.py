"""Make a new cluster from a backup or from data folders."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from pysyncobj import syncobj

from coterie.api.jobs import PutJob, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.api.sessions import KeepAlive, OpenSession
from coterie.machine.machine import Machine
from coterie.machine.primitive import Primitive
from coterie.node.restoring import (
    EPOCH_S,
    FolderUnusable,
    SavedState,
    raised_index,
    read_newest,
    renew,
    write_folders,
)
from coterie.replication.disk import OsDisk
from coterie.replication.identity import Identity
from coterie.replication.snapshots import SnapshotStore
from coterie.wire.members import decode_members
from tests.gateway.solo_node import STEP_MS, SoloNode
from tests.machine.drive import Drive

NOW_MS = (EPOCH_S + 10_000_000) * 1_000


def saved(machine: Machine) -> SavedState:
    return SavedState("orders", "n1", 3, NOW_MS, machine)


def busy() -> tuple[Drive, str, str]:
    """Return a state with a held lock, a client that waits for it, and a reserved job."""
    drive = Drive()
    ann = drive.one(OpenSession("a", 60_000)).session
    ben = drive.one(OpenSession("b", 60_000)).session
    drive.one(AcquireLock(ann, "x"))
    drive.one(AcquireLock(ben, "x", wait_ms=30_000), node="n2", boot=7)
    drive.one(PutJob("mail", b"hello"), key="once", fingerprint=b"f")
    drive.one(ReserveJobs(("mail",), session=ann))
    return drive, ann, ben


def test_positions_follow_the_time() -> None:
    """Two restores of one backup never start at the same position."""
    first, second = raised_index(5_000, NOW_MS), raised_index(5_000, NOW_MS + 1_000)
    assert 5_000 < first < second < 2**53
    assert second - first == 2**20
    # The clock was set to another year.
    assert raised_index(second, 0) > second


def test_sessions_are_closed() -> None:
    """Locks are free, jobs are ready, waits have ended; tokens continue above all earlier ones."""
    drive, ann, ben = busy()
    state = saved(drive.machine)
    renew(state, now_ms=NOW_MS)
    assert state.term == 10_000_000
    machine = Machine.load(list(drive.machine.dump()))
    counts = machine.counts()
    assert (counts.sessions, counts.locks, counts.parked, counts.answers) == (0, 0, 0, 0)
    assert (counts.jobs, counts.jobs_reserved, counts.keys) == (1, 0, 1)
    assert machine.index == raised_index(0, NOW_MS)
    again = Drive(machine)
    # The old session, and one that was opened after the backup.
    for session in (ann, f"{int(ben.partition('-')[0], 16) + 100:x}-c"):
        assert type(again.one(KeepAlive(session))).__name__ == "SessionExpired"
    new = again.one(OpenSession("n", 60_000)).session
    granted = again.one(AcquireLock(new, "x"))
    assert isinstance(granted, LockGranted)
    assert granted.token > machine.index - 5


def restored(backup: list[list[Any]], seconds: int) -> Drive:
    """Return a cluster that was restored at this time, and has then restarted."""
    state = saved(Machine.load(backup))
    renew(state, now_ms=NOW_MS + seconds * 1_000)
    return Drive(Machine.load(list(state.machine.dump())))


@pytest.mark.parametrize("check_every_ms", [0, 1_000])
def test_no_id_is_used_twice(check_every_ms: int) -> None:
    """Not those of the old cluster after the backup, and not those of an earlier restore."""

    def new_ids(drive: Drive) -> list[tuple[object, ...]]:
        ids: list[tuple[object, ...]] = []
        for name in ("in the backup", "created later"):
            drive.one(SetRoom(name, 1, 1_000, 1, check_every_ms=check_every_ms))
            joined = drive.one(JoinRoom(name))
            ids.append(("pass", joined.room_token, joined.position))
            ids.append(("job", drive.one(PutJob(name, b"")).job))
            ids.append(("session", drive.one(OpenSession("a", 60_000)).session))
        return ids

    old = Drive()
    old.one(SetRoom("in the backup", 1, 1_000, 1, check_every_ms=check_every_ms))
    visitors = [old.one(JoinRoom("in the backup")) for _ in range(3)]
    old.one(PutJob("in the backup", b""))
    backup = list(old.machine.dump())
    first, second = restored(backup, 0), restored(backup, 1)
    ids = [*new_ids(old), *new_ids(first), *new_ids(second)]
    assert len(set(ids)) == len(ids)
    assert second.machine.jobs.store.last_id < 2**53
    assert second.machine.jobs.store.last_id - second.machine.jobs.store.skipped == 3
    rooms, token = second.machine.rooms, visitors[0].room_token
    assert rooms.place("in the backup", token, visitors[-1].position, 0).status == "expired"
    view = rooms.view("in the backup", 0)
    assert (view.active, view.waiting) == (1, 0)


def test_every_primitive_skips_its_ids() -> None:
    """A new primitive must implement `skip_ids`, or be listed here if all its ids are tokens."""
    machine = Machine()
    assert {p for p in machine.primitives if type(p).skip_ids is Primitive.skip_ids} == {
        *(machine.locks, machine.semaphores, machine.tickets, machine.fifos),
        *(machine.tasks, machine.barriers, machine.access),
    }


def test_folders_belong_to_one_new_cluster(tmp_path: Path) -> None:
    """Each node knows the others, and refuses those of the old cluster."""
    state = saved(busy()[0].machine)
    renew(state, now_ms=NOW_MS)
    folders = {name: tmp_path / name for name in ("n1", "n2", "n3")}
    write_folders(state, folders, "orders", {})
    found, members = {}, []
    for name, folder in folders.items():
        disk = OsDisk(folder)
        found[name] = Identity.open(disk, cluster="orders", node=name, fresh_unique="other")
        head = SnapshotStore(disk).latest
        assert head is not None
        members.append(decode_members(head.members))
        disk.close()
    assert members == [members[0]] * 3
    identities = {name: identity.unique for name, identity in found.items()}
    assert {name: member.identity for name, member in members[0].nodes.items()} == identities
    assert len(set(identities.values())) == 3
    with pytest.raises(FolderUnusable, match="not empty"):
        write_folders(state, folders, "orders", {})


async def test_recover_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries after the snapshot are applied, the folder is not changed, and a node can start."""
    monkeypatch.setattr(syncobj, "monotonicTime", syncobj.monotonicTime)
    old, new = tmp_path / "old", tmp_path / "new"
    node = SoloNode(old)
    try:
        node.lead()
        for number in range(30):
            node.node.issue(PutJob("mail", b"%d" % number))
            node.advance(STEP_MS)
        digest = node.node.machine.digest
        with pytest.raises(FolderUnusable, match="a node uses this folder"):
            read_newest([old])
    finally:
        node.close()
    before = {path: path.read_bytes() for path in old.iterdir()}
    state = read_newest([old])
    assert {path: path.read_bytes() for path in old.iterdir()} == before
    assert (state.cluster, state.machine.digest) == ("solo", digest)
    with pytest.raises(FolderUnusable, match="not the data folder"):
        read_newest([tmp_path])
    renew(state, now_ms=NOW_MS)
    write_folders(state, {"n1": new}, "solo", {})
    for _ in range(2):
        node = SoloNode(new)
        try:
            node.lead()
            assert node.node.machine.counts().jobs == 30
            assert node.node.machine.index > state.machine.index
        finally:
            node.close()
