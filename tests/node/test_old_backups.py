"""A backup of version 0.4.0 can be restored.

That version has written `tests/data/0.4.0.backup`, so never write it again. It has every kind of object, sessions
that hold and wait, and requests in the backlog. The body of each job describes its case.
"""

from __future__ import annotations

import zlib
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from coterie.api.fifos import AwaitTurn, FinishTurn
from coterie.api.jobs import (
    PutJob,
    Rate,
    ReserveJob,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.api.locks import AcquireLock
from coterie.api.rooms import AdmissionRate, JoinRoom
from coterie.api.schema.base import Refusal
from coterie.api.tasks import Work
from coterie.cli.admin.backup import verify
from coterie.gateway.credentials.principals import Principals
from coterie.machine import invariants
from coterie.node import old_backups
from coterie.node.recovery import read_backup
from tests.cli.running import finish
from tests.machine.drive import Drive
from tests.node.test_recovery import restore

BACKUP = Path(__file__).parents[1] / "data" / "0.4.0.backup"
HOUR = 3_600_000
DAY = 24 * HOUR


@pytest.fixture
def drive() -> Drive:
    """Return the first state of the restored cluster."""
    drive = Drive(restore(BACKUP.read_bytes(), keep_tokens=["*"]).decoded)
    drive.wall_ms = drive.machine.core.wall_ms
    assert invariants.summary(drive.machine) == []
    return drive


def test_it_can_be_verified() -> None:
    result = CliRunner().invoke(verify, [str(BACKUP)])
    assert (result.exit_code, "0.4.0" in result.output) == (0, True), result.output


def test_locks_are_free_and_fencing_tokens_are_higher(drive: Drive) -> None:
    [session] = drive.open(HOUR)
    assert drive.one(AcquireLock(session, "orders")).token > read_backup(BACKUP)[0].last_token


def test_jobs(drive: Drive) -> None:
    machine = drive.machine
    views = (machine.jobs.views.job(id, machine.now_ms) for id in machine.jobs.store.jobs)
    jobs = {job.body: job for job in views}
    assert {body: (job.tube, job.state) for body, job in jobs.items()} == {
        b"ready": ("mail", "ready"),
        b"delayed": ("mail", "delayed"),
        b"dated": ("mail", "delayed"),
        b"reserved": ("mail", "ready"),
        b"reserved without a session": ("mail", "reserved"),
        b"retrying": ("mail", "retrying"),
        b"buried": ("mail", "failed"),
        b"given up": ("mail", "failed"),
        b"next in group": ("mail", "ready"),
        b"dead letter": ("mail", "failed"),
        b"has a dead letter tube": ("mail", "ready"),
        b"too slow": ("mail", "ready"),
        b"suspect": ("video", "ready"),
        b"neighbour": ("video", "ready"),
        b"has the key": ("reports", "failed"),
        b"report": ("reports", "ready"),
        b"left": ("left", "ready"),
        b"batch": ("batch", "ready"),
        b"\xff\x00": ("paused", "ready"),
    }
    assert (jobs[b"ready"].key, jobs[b"ready"].priority) == ("order-1", 5)
    assert (jobs[b"given up"].group, jobs[b"given up"].retry) == ("ann", Retry(1))
    assert jobs[b"buried"].last_error.message == "no address"
    assert jobs[b"too slow"].last_error.type == "time_to_run_exceeded"
    assert jobs[b"report"].schedule.task == "report"
    finished = machine.jobs.store.finished.by_id.values()
    assert {job.body: job.result for job in finished} == {b"done": b"sent", b"cancelled": None}
    repeat = drive.one(PutJob("mail", b"ready"), key="ready", fingerprint=b"f")
    assert repeat.job == jobs[b"ready"].job


def test_a_dead_letter_blocks_no_group_and_can_be_retried(drive: Drive) -> None:
    views = drive.machine.jobs.views
    drive.one(SetTube("mail", group_limit=1))
    ann, ben = (drive.one(PutJob("mail", b"", group=name)).job for name in ("ann", "ben"))
    assert views.job(views.job(ann, 0).blocked_by, 0).body == b"given up"
    assert (views.job(ben, 0).blocked_by, "mail.dead" in views.names) == (None, False)
    dead = views.id_of("mail", "order-3")
    drive.one(RetryJobs("mail", ids=(dead,)))
    again = drive.one(ReserveJob(dead)).reservation
    assert (again.body, again.key, again.max_failures) == (b"dead letter", "order-3", 1)


def test_states_that_this_backup_lacks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A dead letter is reserved, and its former tube is gone. A blocked worker waits although jobs are ready."""

    def changed(row: list[Any]) -> list[Any]:
        for job in row[1] if row[0] == "jobs" else ():
            if job[2] == b"reserved":
                job[14][7] = "gone"  # came_from
        if row[0] == "tube places":
            row[1][0][0] = ["empty", "video"]
        return row

    converted = old_backups.converted
    monkeypatch.setattr(old_backups, "converted", lambda rows: converted(map(changed, rows)))
    machine = restore(BACKUP.read_bytes(), keep_tokens=["*"]).decoded
    assert [job.body for job in machine.jobs.views.in_state("gone", "failed")] == [b"reserved"]
    assert invariants.summary(machine) == []


def test_schedules_and_tasks(drive: Drive) -> None:
    cron, shards = (drive.machine.tasks.pools[name] for name in ("cron", "shards"))
    assert {*cron.tasks} == {"nightly", "paused", "refused", "report", "sweep"}
    nightly = cron.tasks["nightly"].timing.schedule
    assert (nightly.cron, nightly.timezone) == ("0 3 * * *", "Europe/Berlin")
    assert ({*shards.tasks}, shards.cap) == ({"held", "failed"}, 3)
    assert cron.tasks["report"].job.retry == Retry(3)
    [session] = drive.open(HOUR)
    drive.wall_ms += 60_000
    assert [task.id for task in drive.one(Work(session, "cron")).tasks] == ["sweep"]


def test_settings(drive: Drive) -> None:
    machine = drive.machine
    mail = machine.jobs.views.tube("mail", machine.now_ms)
    assert (mail.group_limit, mail.rate, mail.keep_ms) == (2, Rate(100, 1_000), 7 * DAY)
    assert mail.retry == Retry(5, HOUR, DAY)
    assert drive.one(ReserveJobs(("paused",))).jobs == ()
    assert machine.semaphores.get("gpus").limit == 4
    tickets = machine.tickets.resources["lab"].tickets
    assert ({*tickets}, tickets["phone"].labels) == ({"phone", "broken"}, (("os", "android"),))


def test_rooms_and_fifos(drive: Drive) -> None:
    sale = drive.machine.rooms.get("sale")
    assert (sale.rate, sale.keys.secret) == (AdmissionRate(2, 60_000), b"s" * 32)
    assert drive.one(JoinRoom("sale")).position > 9
    assert drive.machine.rooms.get("launch").opening is not None
    for ticket in "123":
        for command in AwaitTurn, FinishTurn:
            assert not isinstance(drive.one(command("deploys", ticket * 32)), Refusal)


def test_roles_and_access_tokens(drive: Drive) -> None:
    access = drive.machine.access
    assert {*access.tokens.names} == {"web", "ci"}
    principal = Principals([b"secret"], is_on=True).find(access, "Bearer ct_web_" + "a" * 64, ())
    assert (principal.name, principal.roles, principal.rate) == ("web", ("shop",), 100)


async def test_a_folder_of_that_version_is_refused_with_the_way_to_keep_its_data(
    tmp_path: Path,
) -> None:
    """`make run` calls `coterie dev`."""
    body, folder = b'{"format":11}', tmp_path / "n1"
    folder.mkdir()
    (folder / "identity").write_bytes(b"%08x %s\n" % (zlib.crc32(body), body))
    for command in ("dev", "--data", tmp_path), ("serve", "--node", "n1", "--data", folder):
        code, _, err = await finish(*map(str, command))
        assert (code != 0, "coterie init --from-backup" in err) == (True, True), err
