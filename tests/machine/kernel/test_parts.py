"""The parts of the quota: information is given up before work is refused, and data never takes the reserve."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.access import SetToken
from coterie.api.failures import SHORTENED, Failure
from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    JobPut,
    JobView,
    PurgeTube,
    PutJob,
    Reserved,
    ReserveJobs,
)
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.schema.base import MemoryUsed
from coterie.api.tasks import NewTask, PutTasks, ReleaseTasks, Work
from coterie.machine.kernel.parts import parts_of
from coterie.node.memory_use import memory_use
from tests.machine.drive import Drive
from tests.machine.kernel.test_accounts import HOUR, Client, set_ceiling
from tests.machine.snapshots import load_checked

QUOTA = 2 << 20
PARTS = parts_of(QUOTA)
PUT = PutJob("t", b"x" * 2_000)
ERROR = Failure("OSError", "m" * 1_000)


@pytest.fixture(params=["", "root", "ann"], ids=["no access control", "root", "principal"])
def client(request: pytest.FixtureRequest) -> Client:
    drive = Drive()
    drive.memory_quota = QUOTA
    return Client(drive, request.param)


def fail_one(client: Client, tube: str) -> JobView:
    taken = client.send(ReserveJobs((tube,)))
    assert isinstance(taken, Reserved)
    [job] = taken.jobs
    client.send(FailJob(job.job, job.token, error=ERROR, traceback="t" * 4_000))
    view = client.drive.machine.jobs.views.job(job.job, 0)
    assert view is not None
    return view


@pytest.mark.parametrize("quota", [1, QUOTA, 768 << 20, 12 << 30])
def test_the_parts_add_up(quota: int) -> None:
    parts = parts_of(quota)
    assert parts.objects + parts.errors + parts.keys + parts.slots + parts.unpacked == quota
    assert parts.data >= quota / 2  # `Accounts.has_ample_room` relies on this.


def test_a_full_backlog_can_fail_and_be_purged(client: Client) -> None:
    accounts = client.drive.machine.core.accounts
    jobs, refusal = client.fill(lambda _: PUT)
    assert refusal == MemoryUsed()
    before = accounts.object_bytes
    views = [fail_one(client, "t") for _ in range(jobs)]
    assert accounts.object_bytes <= before <= PARTS.data
    assert accounts.total - accounts.object_bytes <= PARTS.errors
    stored = [(len(one.last_error.message), one.traceback) for one in views if one.last_error]
    assert [*dict.fromkeys(stored)] == [(1_000, "t" * 4_000), (200, SHORTENED), (0, SHORTENED)]
    assert isinstance(client.send(AcquireLock(client.open(), "l")), LockGranted)
    client.send(PurgeTube("t"))
    assert isinstance(client.send(PUT), JobPut)


def test_the_errors_of_one_tube_leave_room_for_those_of_others(client: Client) -> None:
    tracebacks = {}
    for tube in *["broken"] * 200, "other":
        client.send(PutJob(tube, b""))
        tracebacks[tube] = fail_one(client, tube).traceback
    assert tracebacks == {"broken": SHORTENED, "other": "t" * 4_000}


def test_the_errors_of_tasks_stay_within_their_part(client: Client) -> None:
    machine = client.drive.machine
    client.send(PutTasks("p", tuple(NewTask(str(number)) for number in range(200))))
    client.send(Work(client.session, "p"))
    for task in [*machine.tasks.pools["p"].tasks.values()]:
        client.send(ReleaseTasks(client.session, "p", ((task.id, task.token),), error=ERROR))
    errors = [task.last_error for task in machine.tasks.pools["p"].tasks.values()]
    assert {error and error.message for error in errors} == {ERROR.message, ""}
    assert machine.core.accounts.by_kind["errors"] <= PARTS.errors


def test_finished_jobs_take_no_room_from_new_ones(client: Client) -> None:
    machine = client.drive.machine
    jobs, _ = client.fill(lambda _: PutJob("t", PUT.body, keep_ms=24 * HOUR))
    for job in range(1, jobs + 1):
        client.send(DeleteJob(job))
    assert client.fill(lambda _: PUT)[0] == jobs
    assert machine.core.accounts.total <= PARTS.objects
    kept = [*machine.jobs.store.finished.by_id]
    assert kept == [*range(kept[0], jobs + 1)] and kept[0] > 1
    assert [
        memory_use(machine, QUOTA, ms, lambda *_: True).finished_kept_ms for ms in (0, HOUR)
    ] == [0, None]


def test_only_a_principal_with_a_limit_of_its_own_has_a_share() -> None:
    drive = Drive()
    drive.memory_quota = QUOTA
    set_ceiling(drive, "bob", 100_000)
    Client(drive, "bob").fill(lambda _: PutJob("t", b"x" * 500))
    Client(drive, "eve").fill(lambda _: PUT)
    assert [*memory_use(drive.machine, QUOTA, 0, lambda *_: True).shares] == ["bob"]


def test_an_expired_token_is_removed_by_cluster_time() -> None:
    drive = Drive()
    for id, ttl_ms in ("old", HOUR), ("renewed", HOUR), ("renewed", 2 * HOUR), ("endless", 0):
        drive.one(SetToken(id, "0" * 64, "ann", (), ttl_ms))
    drive.wall_ms = 100 * limits.EXPIRED_TOKEN_MS
    drive.at(HOUR + limits.EXPIRED_TOKEN_MS - 1)
    machine = drive.machine = load_checked(drive.machine.dump())
    assert "old" in machine.access.tokens.names
    drive.at(HOUR + limits.EXPIRED_TOKEN_MS)
    assert [*machine.access.tokens.names] == ["endless", "renewed"]
