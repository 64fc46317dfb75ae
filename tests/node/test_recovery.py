"""Make a new cluster from a backup or from data folders."""

from __future__ import annotations

import contextlib
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from pysyncobj import syncobj

from coterie.api.access import SetToken
from coterie.api.jobs import CancelJob, PutJob, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.api.schema import levels
from coterie.api.sessions import KeepAlive, OpenSession
from coterie.cli.admin.backup import verify
from coterie.errors import Refused
from coterie.machine.kernel.core import TEMPORARY
from coterie.machine.kernel.primitive import Primitive
from coterie.machine.machine import Machine
from coterie.node.recovery import (
    EPOCH_S,
    FolderUnusable,
    RestoreOptions,
    Upload,
    back_up_newest,
    first_state,
    raised_index,
    read_backup,
    renew,
)
from coterie.replication.engine import FirstState
from coterie.storage.disk import OsDisk
from tests.cli.running import runner
from tests.gateway.solo_node import STEP_MS, SoloNode
from tests.machine.drive import Drive
from tests.machine.snapshots import load_checked
from tests.node.backups import backup_of

NOW_MS = (EPOCH_S + 10_000_000) * 1_000


def restore(backup: bytes, *, now_ms: int = NOW_MS, **options: Any) -> FirstState:
    """Upload a backup in pieces, each of them twice, and return the first state of its cluster."""
    upload = Upload("a")
    for offset in sorted([*range(0, len(backup), 100)] * 2):
        upload.append("a", offset, backup[offset : offset + 100])
    return first_state(
        upload,
        RestoreOptions("a", **options),
        now_ms=now_ms,
        level=levels.LEVEL,
        newest=levels.LEVEL,
    )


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


def test_no_restore_starts_near_the_limit_of_tokens() -> None:
    """With a clock that was wrong by centuries, tokens were too large for JavaScript."""
    backup = backup_of(busy()[0].machine)
    assert restore(backup, above=2**52).head.index > 2**52
    with pytest.raises(Refused, match="check the clock"):
        restore(backup, now_ms=NOW_MS + 300 * 365 * 86_400_000)


def test_a_backup_that_is_ahead_of_the_clock_keeps_its_lead() -> None:
    """After a high `above`, its restores started at the same token and the same ids."""
    _, _, machine = restore(backup_of(busy()[0].machine), above=2**50)
    machine.core.wall_ms = NOW_MS
    backup = backup_of(machine)
    first, second = (restore(backup, now_ms=NOW_MS + ms).head.index for ms in (5_000, 6_000))
    assert machine.index < first == second - 2**20


def test_sessions_are_closed() -> None:
    """Locks are free, jobs are ready, waits have ended; tokens continue above all earlier ones."""
    drive, ann, ben = busy()
    head, _, machine = restore(backup_of(drive.machine))
    assert head.term == 10_000_000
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


def test_a_requested_cancel_survives_a_restore() -> None:
    """Job 1 ends with its session. Job 2 has no session, so it stays reserved."""
    drive, _, _ = busy()
    drive.ask(PutJob("mail", b""), ReserveJobs(("mail",)))
    drive.ask(CancelJob(1, running=True), CancelJob(2, running=True))
    _, _, machine = restore(backup_of(drive.machine))
    jobs = machine.jobs.views.jobs("mail", ["ready", "reserved"], machine.now_ms, limit=9)
    assert [(job.job, job.cancel_requested) for job in jobs] == [(2, True)]


def restored(backup: list[list[Any]], seconds: int) -> Drive:
    """Return a cluster that was restored at this time, and has then restarted."""
    machine = load_checked(backup)
    renew(machine, now_ms=NOW_MS + seconds * 1_000)
    return Drive(load_checked(list(machine.dump())))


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
        *(machine.schedules, machine.tasks, machine.access, machine.revocations, machine.holds),
        machine.core.primitives[TEMPORARY],
    }


def test_a_second_restore_with_a_slow_clock_needs_above() -> None:
    backup, slow_ms = backup_of(busy()[0].machine), NOW_MS - 600_000
    first = restore(backup).head.index
    assert restore(backup, now_ms=slow_ms).head.index < first
    second = restore(backup, now_ms=slow_ms, above=first + 5).decoded
    assert min(second.tokens.last, second.jobs.store.last_id) > first + 5


def test_the_operator_decides_which_access_tokens_work_again() -> None:
    drive = Drive()
    for id in ("aa", "bb"):
        drive.one(SetToken(id, "0" * 64, f"owner-{id}", ()))
    backup = backup_of(drive.machine)
    for keep in (None, ["cc"]):
        with pytest.raises(Refused, match="aa of owner-aa\n  bb of owner-bb") as refused:
            restore(backup, keep_tokens=keep)
        assert refused.value.code == "tokens_undecided"
    for keep, kept in ((["*"], ["aa", "bb"]), (["bb"], ["bb"]), ([], [])):
        assert list(restore(backup, keep_tokens=keep).decoded.access.tokens.names) == kept


def test_broken_rules_are_reported_and_can_be_accepted(tmp_path: Path) -> None:
    """The grants of a missing session are then released like all others."""
    drive, ann, _ = busy()
    drive.machine.sessions.remove(drive.machine.sessions.get(ann))
    backup, rule = backup_of(drive.machine), f"session {ann}: expected that it exists"
    (tmp_path / "backup").write_bytes(backup)
    verified = runner().invoke(verify, [str(tmp_path / "backup")])
    assert verified.exit_code == 1
    assert rule in verified.stderr
    with pytest.raises(Refused, match=f"--accept-broken-rules:\n  {rule}"):
        restore(backup)
    counts = load_checked(restore(backup, accept_broken_rules=True).decoded.dump()).counts()
    assert (counts.locks, counts.jobs, counts.jobs_reserved) == (0, 1, 0)


def test_a_restore_needs_memory_for_one_copy_of_the_state(tmp_path: Path) -> None:
    drive = Drive()
    for number in range(400):
        drive.one(PutJob("t", number.to_bytes(2) * 30_000))
    with contextlib.closing(OsDisk(tmp_path)) as disk:
        backup, upload = backup_of(drive.machine), Upload("a", disk.temporary())
    tracemalloc.start()
    try:
        for offset in range(0, len(backup), 1 << 20):
            upload.append("a", offset, backup[offset : offset + (1 << 20)])
        level = levels.LEVEL
        first_state(upload, RestoreOptions("a"), now_ms=NOW_MS, level=level, newest=level)
        assert tracemalloc.get_traced_memory()[1] < 1.5 * len(backup)
    finally:
        tracemalloc.stop()


def test_an_incomplete_or_foreign_upload_is_refused() -> None:
    backup, upload = backup_of(Machine()), Upload("a")
    with pytest.raises(Refused, match="incomplete"):
        restore(backup[:-1])
    with pytest.raises(Refused, match="checksum"):
        restore(backup[:-1] + bytes([backup[-1] ^ 1]))
    with pytest.raises(Refused, match="offset: 7; expected 0"):
        upload.append("a", 7, backup)
    upload.append("a", 0, backup)
    with pytest.raises(Refused, match='no upload "b"'):
        upload.load("b", levels.LEVEL)
    with pytest.raises(Refused, match="level"):
        upload.load("a", levels.LEVEL - 1)


async def test_recover_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries after the snapshot are applied, the folder is not changed, and a node can start."""
    monkeypatch.setattr(syncobj, "monotonicTime", syncobj.monotonicTime)
    old, new, file = tmp_path / "old", tmp_path / "new", tmp_path / "backup"
    node = SoloNode(old)
    try:
        node.lead()
        for number in range(30):
            node.node.issue(PutJob("mail", b"%d" % number))
            node.advance(STEP_MS)
        digest = node.node.machine.digest
        with pytest.raises(FolderUnusable, match="a node uses this folder"):
            back_up_newest([old], -1)
    finally:
        node.close()
    before = {path: path.read_bytes() for path in old.iterdir()}
    with file.open("wb") as opened:
        back_up_newest([old], opened.fileno())
    assert {path: path.read_bytes() for path in old.iterdir()} == before
    info, machine = read_backup(file)
    assert (info.cluster, machine.digest) == ("solo", digest)
    with pytest.raises(FolderUnusable, match="not the data folder"):
        back_up_newest([tmp_path], -1)
    for is_first in (True, False):
        node = SoloNode(new)
        try:
            if is_first:
                node.node.receive_backup("a", 0, file.read_bytes())
            node.lead(RestoreOptions("a"))
            assert node.node.machine.counts().jobs == 30
            assert node.node.machine.index > 2**32
        finally:
            node.close()
    with pytest.raises(FolderUnusable, match="belong to different clusters"):
        back_up_newest([old, new], -1)
    for damaged in (min(new.glob("*.snap")), new / "identity"):
        damaged.write_bytes(damaged.read_bytes()[:-5])
        with pytest.raises(FolderUnusable, match=f"{new}: .* leave it out"):
            back_up_newest([new], -1)
