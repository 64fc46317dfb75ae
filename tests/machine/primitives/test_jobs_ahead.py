"""Jobs that are reserved ahead, and their return."""

from __future__ import annotations

import pytest

from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    JobsReturned,
    PutJob,
    Rate,
    ReleaseJob,
    ReserveJobs,
    ReturnJobs,
    SetTube,
)
from coterie.api.schedules import JobTemplate, RunSchedule, SetSchedule, Timing
from tests.machine.drive import Drive
from tests.machine.snapshots import reloaded


@pytest.fixture
def drive() -> Drive:
    drive = Drive()
    drive.wall_ms = 1_000_000
    return drive


def put(drive: Drive, count: int = 1, tube: str = "t", **options) -> None:
    for _ in range(count):
        drive.one(PutJob(tube, b"x", **options))


def reserve(drive: Drive, at_once: int, ahead: int = 0, tube: str = "t") -> dict[int, int]:
    """Return the tokens by job."""
    outcome = drive.one(ReserveJobs((tube,), limit=at_once + ahead, ahead=ahead, worker="w"))
    return {one.job: one.token for one in outcome.jobs}


def with_group(drive: Drive) -> None:
    put(drive, group="g")


def of_schedule(drive: Drive) -> None:
    drive.one(SetSchedule("s", Timing(every_ms=3_600_000), JobTemplate("t")))
    drive.one(RunSchedule("s"))


def reserved_before(drive: Drive) -> None:
    put(drive, priority=-1)
    [(job, token)] = reserve(drive, 1).items()
    drive.one(ReleaseJob(job, token, priority=0))


@pytest.mark.parametrize("put_other", [with_group, of_schedule, reserved_before])
@pytest.mark.parametrize(("at_once", "jobs"), [(0, 2), (1, 2), (3, 3), (4, 4)])
def test_no_job_is_given_ahead_from_the_first_other_one_on(drive, put_other, at_once, jobs) -> None:
    put(drive, 2, priority=-1 if put_other is with_group else 0)
    put_other(drive)
    put(drive, 5, priority=1)
    assert sorted(reserve(drive, at_once, 5)) == [*range(1, jobs + 1)]


def test_a_tube_with_a_rate_gives_no_job_ahead(
    drive,
) -> None:
    drive.one(SetTube("t", rate=Rate(100, 1_000)))
    put(drive, 5)
    assert [*reserve(drive, 1, 3), *reserve(drive, 0, 3)] == [1]


def test_a_request_that_waits_gets_no_job_ahead(
    drive,
) -> None:
    assert drive.one(ReserveJobs(("t",), limit=3, ahead=3, wait_ms=1_000)).jobs == ()
    drive.ask(ReserveJobs(("t",), limit=4, ahead=3, wait_ms=1_000))
    drive.ask(*[PutJob("t", b"x")] * 3)
    assert drive.machine.jobs.views.count("t", "reserved") == 1


def test_returned_jobs_keep_their_places_and_are_not_given_ahead_again(
    drive,
) -> None:
    put(drive, 5)
    _, *ahead = reserve(drive, 1, 2).items()
    assert drive.one(ReturnJobs("t", (*ahead[::-1], ahead[0], (9, 1)))) == JobsReturned(2)
    assert reserve(drive, 0, 3) == {}
    again = drive.one(ReserveJobs(("t",), limit=3)).jobs
    assert [(one.job, one.attempt, one.failures) for one in again] == [(n, 1, 0) for n in (2, 3, 4)]


def test_a_returned_job_shows_no_start(drive) -> None:
    put(drive)
    held, views = reserve(drive, 0, 1), drive.machine.jobs.views
    assert views.job(1, 0).started_at_ms == drive.wall_ms
    drive.one(ReturnJobs("t", (*held.items(),)))
    assert (views.job(1, 0).attempts, views.job(1, 0).started_at_ms) == (0, None)


def test_a_return_ignores_the_jobs_of_other_tubes(
    drive,
) -> None:
    put(drive)
    assert drive.one(ReturnJobs("other", (*reserve(drive, 1).items(),))) == JobsReturned(0)


@pytest.mark.parametrize(
    "command", [PutJob("t", b"new", key="k", replace=True), CancelJob(1, running=True)]
)
def test_a_return_cancels_a_job_that_was_replaced_or_cancelled_while_it_waited(
    drive, command
) -> None:
    put(drive, key="k", keep_ms=60_000)
    held = reserve(drive, 0, 1)
    drive.one(command)
    drive.machine = reloaded(drive.machine)
    assert drive.one(ReturnJobs("t", (*held.items(),))) == JobsReturned(1)
    assert drive.machine.jobs.store.finished.by_id[1].state == "cancelled"


def test_a_replaced_job_that_has_started_can_still_succeed(
    drive,
) -> None:
    put(drive, key="k", keep_ms=60_000)
    [(job, token)] = reserve(drive, 0, 1).items()
    put(drive, key="k", replace=True)
    drive.one(DeleteJob(job, token))
    assert drive.machine.jobs.store.finished.by_id[1].state == "done"
