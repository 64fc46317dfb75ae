"""A backup of version 0.5.0 can be restored.

That version has written `tests/data/releases/0.5.0/cluster.backup`, so never write it again. It has jobs, tasks and schedules in all
states, sessions that hold and wait, and stored outcomes. The body of each job describes its case, and the name of each
Idempotency-Key its outcome.
"""

from __future__ import annotations

import zlib
from pathlib import Path

import pytest
from click.testing import CliRunner

from coterie.api import limits
from coterie.api.jobs import (
    BlockedJob,
    CancelJob,
    JobsRetried,
    JobView,
    PutJob,
    Rate,
    ReserveJobs,
    Retry,
    RetryJobs,
)
from coterie.api.locks import AcquireLock
from coterie.api.rooms import JoinRoom
from coterie.api.schedules import JobTemplate, ScheduleView
from coterie.cli.admin.backup import verify
from coterie.gateway.credentials.principals import Principals
from coterie.machine import invariants
from coterie.machine.machine import Machine
from coterie.node.old_backups import converted
from coterie.node.recovery import conversion_notes, read_backup
from coterie.storage.backups import BackupReader, read_state
from coterie.testing.local_node import LocalNode
from coterie.wire import snapshot
from tests.cli.running import finish
from tests.machine.drive import Drive
from tests.node.test_recovery import restore

BACKUP = Path(__file__).parents[1] / "data/releases/0.5.0/cluster.backup"
HOUR = 3_600_000
DAY = 24 * HOUR
START_MS = 1_798_891_200_000
"""The wall time at which the old cluster started: 2027-01-02T12:00:00Z."""
PUT_MS = START_MS + 133_000
"""When most jobs were put."""


@pytest.fixture
def drive() -> Drive:
    """Return the first state of the restored cluster."""
    drive = Drive(restore(BACKUP.read_bytes(), keep_tokens=["*"]).decoded)
    drive.wall_ms = drive.machine.core.wall_ms
    assert invariants.summary(drive.machine) == []
    return drive


def jobs_by_body(drive: Drive) -> dict[bytes, JobView]:
    """Return the jobs that no schedule has put, including finished ones."""
    views, store = drive.machine.jobs.views, drive.machine.jobs.store
    now_ms = drive.machine.now_ms
    found = (views.job(id, now_ms) or views.finished(id, now_ms) for id in range(1, 45))
    assert len(store.jobs) + len(store.finished.by_id) == 43
    return {job.body: job for job in found if job and not job.schedule}


def test_it_can_be_verified() -> None:
    result = CliRunner().invoke(verify, [str(BACKUP)])
    assert (result.exit_code, "0.5.0" in result.output) == (0, True), result.output
    assert "  runner/json\n" in result.output, "it shows what the restore will pause"


def test_locks_are_free_and_fencing_tokens_are_higher(drive: Drive) -> None:
    [session] = drive.open(HOUR)
    assert drive.one(AcquireLock(session, "orders")).token > read_backup(BACKUP)[0].last_token


def test_jobs(drive: Drive) -> None:
    jobs = jobs_by_body(drive)
    assert {body: job.state for body, job in jobs.items() if job.state != "ready"} == {
        b"delayed": "delayed",
        b"dated": "delayed",
        b"postponed": "delayed",
        b"goyaad delayed": "delayed",
        b"beanstalkd delayed": "delayed",
        b"reserved without a session": "reserved",
        b"batch": "reserved",
        b"retrying": "retrying",
        b"failed": "failed",
        b"blocks its group": "failed",
        b"done": "done",
        b"cancelled": "cancelled",
    }
    assert (jobs[b"ready"].key, jobs[b"ready"].priority) == ("order-1", 5)
    assert (jobs[b"failed"].last_error.message, jobs[b"retrying"].traceback) == (
        "no address",
        "line 7",
    )
    assert jobs[b"next in group"].blocked_by == jobs[b"blocks its group"].job
    assert (jobs[b"suspect"].suspect, jobs[b"done"].result) == (True, "sent")


def test_a_repeated_request_gets_its_stored_outcome(drive: Drive) -> None:
    jobs = jobs_by_body(drive)
    assert drive.one(PutJob("mail", b""), key="put", fingerprint=b"f").job == jobs[b"ready"].job
    [again] = drive.one(ReserveJobs(("one",)), key="reserved", fingerprint=b"f").jobs
    assert (again.body, again.due_at_ms) == (b"reserved without a session", PUT_MS)


def test_jobs_have_their_times_and_keep_their_order(drive: Drive) -> None:
    jobs, views = jobs_by_body(drive), drive.machine.jobs.views
    for body, due_at_ms in {
        b"ready": PUT_MS,
        b"delayed": PUT_MS + HOUR,
        b"dated": START_MS + DAY,
        b"retrying": PUT_MS,
        b"cancelled": PUT_MS + HOUR,
        b"goyaad overdue": PUT_MS - HOUR,
    }.items():
        assert (jobs[body].created_at_ms, jobs[body].due_at_ms) == (PUT_MS, due_at_ms)
    [buffered] = (job for job in views.in_state("runs", "ready") if job.body == b"buffered")
    assert buffered.due_at_ms == START_MS + 60_000
    # The clock of the new cluster is behind.
    drive.wall_ms -= DAY
    drive.one(PutJob("beans", b"new", priority=1024))
    bodies = {
        tube: [job.body.decode().split(" ", 1)[-1] for job in views.in_state(tube, "ready")]
        for tube in ("default", "beans")
    }
    assert bodies["default"][:4] == ["overdue", "after 2 s", "after 4 s", "after 6 s"]
    assert bodies["beans"] == ["after 6 s", "after 0 s", "after 4 s", "new"]
    drive.wall_ms += DAY
    drive.one(PutJob("mail", b"new", at_ms=START_MS - HOUR))
    drive.at(drive.machine.now_ms + 2 * DAY)
    assert [job.body for job in views.in_state("mail", "ready")][-4:-1] == [
        b"delayed",
        b"new",
        b"dated",
    ]


def test_a_failed_job_whose_key_is_taken_stays_failed(drive: Drive) -> None:
    jobs = jobs_by_body(drive)
    blocked = BlockedJob(jobs[b"failed"].job, jobs[b"has its key"].job)
    assert drive.one(RetryJobs("mail", "failed")) == JobsRetried("mail", 0, 0, (blocked,))
    assert drive.one(RetryJobs("mail"), key="retried", fingerprint=b"f") == JobsRetried(
        "mail", 1, 0
    )


def test_tasks(drive: Drive) -> None:
    tasks = drive.machine.tasks
    assert {name: [*pool.ids] for name, pool in tasks.pools.items() if pool.tasks} == {
        "default.removed": ['schedule "old"'],
        "mixed": ["other plain", "plain"],
        "shards": ["delayed", "failed", "held"],
    }
    assert "cron" not in tasks.pools, "it had only schedules"
    delayed, failed, held = tasks.tasks_of("shards", drive.machine.now_ms)
    assert (delayed.state, failed.state, held.state) == ("delayed", "failed", "free")
    assert (held.data, failed.last_error.message, tasks.pools["shards"].cap) == (
        b"0",
        "no address",
        9,
    )


def schedule(drive: Drive, name: str) -> ScheduleView:
    view = drive.machine.schedules.view(name, drive.machine.now_ms)
    assert view is not None, name
    return view


def test_schedules_keep_their_settings_and_their_state(drive: Drive) -> None:
    nightly, jittered = schedule(drive, "cron/nightly"), schedule(drive, "cron/jittered")
    assert (nightly.cron, nightly.timezone, nightly.principal) == (
        "0 3 * * *",
        "Europe/Berlin",
        "web",
    )
    retry = Retry(2, 5_000)
    assert nightly.job == JobTemplate(
        "cron", b"pg_dump", True, 5, 120_000, "dump", "db", DAY, "dump", retry
    )
    assert jittered.job == JobTemplate("cron", b'{"a":1}', None, name="jittered", retry=Retry(3))
    assert jittered.next_due_at_ms < jittered.next_run_at_ms
    names = "buffered", "failing", "in progress", "paused job", "retried"
    states = [schedule(drive, f"cron/{name}").state for name in names]
    assert states == ["ready", "failed", "running", "paused", "ready"]
    assert schedule(drive, "cron/buffered").job.body == b"buffered"


def test_schedules_continue_with_their_jobs(drive: Drive) -> None:
    for name in "cron/buffered", "cron/retried":
        [first] = schedule(drive, name).runs
        drive.one(CancelJob(first.job))
        assert len(schedule(drive, name).runs) == 1, "the run that has waited starts"
    drive.wall_ms = due_ms = schedule(drive, "cron/nightly").next_run_at_ms
    drive.at(drive.machine.now_ms)
    assert [run.due_at_ms for run in schedule(drive, "cron/nightly").runs] == [due_ms]


def test_the_restore_lists_the_schedules_of_runners_which_are_paused(drive: Drive) -> None:
    reader = BackupReader("old")
    of_runners, renamed = conversion_notes(reader, read_state(BACKUP, reader))
    listed = [line.strip() for line in of_runners.splitlines() if line.startswith("  ")]
    ids = "given up", "held", "json", "limited", "paused"
    assert listed == ["mixed/by runner", *(f"runner/{id}" for id in ids)]
    assert all(schedule(drive, name).paused for name in listed)
    assert "--tube" in of_runners and "--permanent" in of_runners
    names = [line.split()[0] for line in renamed.splitlines()[1:]]
    assert [len(name) for name in names] == [len("a/b/c~") + 12, limits.NAME_BYTES_MAX]
    assert {schedule(drive, name).job.body for name in ("a/b/c", names[0])} == {b"of a", b"of a/b"}


def test_a_pause_of_all_schedules_of_a_principal_is_completed() -> None:
    """The backup was made while `coterie tokens delete --pause-schedules` was in progress."""
    rows = [*snapshot.decode(read_state(BACKUP, BackupReader("old")))]
    owner = read_backup(BACKUP)[1].schedules.by_name["cron/nightly"].principal
    kinds = [row[0] for row in rows]
    rows.insert(kinds.index("end"), ["pending", [["pausing", owner]]])
    rows.insert(kinds.index("roles"), ["pausing principals", [[owner, "", ""]]])
    machine = Machine.load(converted(15, rows))
    assert invariants.summary(machine) == []
    assert all(one.paused for one in machine.schedules.by_name.values() if one.principal == owner)


def test_roles_get_schedules_as_they_had_tasks_and_no_tube(drive: Drive) -> None:
    rights = drive.machine.access.roles.names
    assert rights["operator"] == ("admin tasks", "read jobs", "admin schedules")
    assert rights["shop"][2:] == (
        *("use tasks/cron", "read tasks/shards"),
        *("use schedules/cron", "read schedules/shards"),
    )
    assert (rights["locks"], rights["prefixed"]) == (("use locks",), ("use */cron",))


def test_settings(drive: Drive) -> None:
    machine = drive.machine
    mail = machine.jobs.views.tube("mail", machine.now_ms)
    assert (mail.group_limit, mail.rate, mail.keep_ms) == (2, Rate(100, 1_000), 7 * DAY)
    assert mail.retry == Retry(5, HOUR, DAY)
    assert not machine.jobs.views.tube("empty", machine.now_ms).failed_blocks_group
    assert drive.one(ReserveJobs(("paused",))).jobs == ()
    assert machine.semaphores.get("gpus").limit == 4
    assert drive.one(JoinRoom("sale")).position > 1


def test_roles_and_access_tokens(drive: Drive) -> None:
    access = drive.machine.access
    assert {*access.tokens.names} == {"web", "ops", "site", "ci"}
    node = LocalNode()
    node.machine = drive.machine
    principal = Principals([b"secret"], is_on=True).find(node, "Bearer ct_web_" + "a" * 64, ())
    assert (principal.name, principal.roles, principal.rate) == ("web", ("shop",), 100)


@pytest.mark.parametrize(("found", "commit"), [(15, "9498a1b8"), (20, "7d8fddae")])
async def test_a_folder_is_left_unchanged_with_the_steps_to_keep_its_data(
    found: int, commit: str, tmp_path: Path
) -> None:
    """`make run` calls `coterie dev`."""
    body, folder = b'{"format":%d}' % found, tmp_path / "n1"
    folder.mkdir()
    (folder / "identity").write_bytes(identity := b"%08x %s\n" % (zlib.crc32(body), body))
    for command in ("dev", "--data", tmp_path), ("serve", "--node", "n1", "--data", folder):
        code, _, err = await finish(*map(str, command))
        assert (code != 0, commit in err, "coterie init --from-backup" in err) == (True,) * 3, err
    assert [*tmp_path.rglob("*")] == [folder, folder / "identity"]
    assert (folder / "identity").read_bytes() == identity
