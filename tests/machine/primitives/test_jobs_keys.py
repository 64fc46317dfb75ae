"""A key names one job: a failed job does not run again while another job has its key."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.jobs import (
    BlockedJob,
    CancelJob,
    DuplicateKey,
    FailJob,
    JobsRetried,
    KickJob,
    KickTube,
    ReserveJob,
    RetryJobs,
    TubeKicked,
)
from tests.machine.drive import Drive
from tests.machine.primitives.test_jobs import ids, put, seen, taken
from tests.machine.snapshots import reloaded


def put_failed(drive: Drive, key: str | None) -> int:
    """Put a job, give it up, and return its id."""
    id: int = drive.one(put(key=key)).job
    drive.one(FailJob(id, 0, force=True))
    return id


@pytest.fixture
def drive() -> Drive:
    """Return a state in which job 2 has the key of the failed job 1."""
    drive = Drive()
    put_failed(drive, "order-4711")
    drive.one(put(key="order-4711"))
    drive.machine = reloaded(drive.machine)
    return drive


@pytest.mark.parametrize("state", [None, "failed"])
@pytest.mark.parametrize("named", [None, (1,)])
def test_a_job_stays_failed_until_its_key_is_free(
    drive: Drive, state: str | None, named: tuple[int] | None
) -> None:
    retry = RetryJobs("mail", state, named)
    assert drive.one(retry) == JobsRetried("mail", retried=0, left=0, blocked=(BlockedJob(1, 2),))
    assert (seen(drive, 1).state, seen(drive, 1).blocked_by) == ("failed", 2)
    drive.one(CancelJob(2))
    assert seen(drive, 1).blocked_by is None
    assert drive.one(retry) == JobsRetried("mail", retried=1, left=0)
    assert [(job.job, job.key) for job in taken(drive, limit=9)] == [(1, "order-4711")]


def test_neither_a_kick_nor_a_reserve_by_id_starts_it(drive: Drive) -> None:
    for command in KickJob(1), ReserveJob(1):
        assert drive.one(command) == DuplicateKey("mail", "order-4711", 2, "ready")
    put_failed(drive, None)
    assert drive.one(KickTube("mail", 9)) == TubeKicked("mail", kicked=1, left=0)
    assert ids(taken(drive, limit=9)) == [2, 3]


def test_of_several_failed_jobs_with_one_key_only_the_newest_is_retried(drive: Drive) -> None:
    drive.one(FailJob(2, 0, force=True))
    assert drive.one(RetryJobs("mail")) == JobsRetried(
        "mail", retried=1, left=0, blocked=(BlockedJob(1, 2),)
    )


@pytest.mark.parametrize("selected", [(1, 2, 3), (3, 1, 2), (2, 3, 1)])
def test_the_order_of_ids_does_not_choose_the_job(selected: tuple[int, ...]) -> None:
    """The command line and the SDKs send the oldest first, which has the stalest data."""
    drive = Drive()
    for _ in selected:
        put_failed(drive, "k")
    outcome = drive.one(RetryJobs("mail", "failed", selected))
    assert (outcome.retried, set(outcome.blocked)) == (1, {BlockedJob(1, 3), BlockedJob(2, 3)})


def test_a_retry_of_many_jobs_goes_on_past_blocked_ones_and_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each request has steps for one job, and spends none on a blocked one."""
    drive = Drive()
    for number in range(limits.BLOCKED_JOBS_NAMED_MAX + 20):
        put_failed(drive, f"k{number}")
        drive.one(put(key=f"k{number}"))
    for key in None, "free", None:
        put_failed(drive, key)
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 2)
    responses = [drive.one(RetryJobs("mail")) for _ in range(3)]
    assert [(one.retried, one.left, len(one.blocked)) for one in responses] == [
        (1, 2, 0),
        (1, 1, 0),
        (1, 0, limits.BLOCKED_JOBS_NAMED_MAX),
    ]
