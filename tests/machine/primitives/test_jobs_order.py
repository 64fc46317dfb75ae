"""A job has a time: its order, whatever the clocks do, and the times that a worker sees."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    ReleaseJob,
    Reserved,
    ReserveJob,
    ReserveJobs,
    RetryJobs,
    SetTube,
)
from tests.machine.primitives.test_jobs import FAILURE, MAIL, YEAR_MS, Clocks, ids, put, seen, taken
from tests.machine.snapshots import reloaded

START_MS = Clocks.START_MS
STEPS_MS = [-YEAR_MS, -5_000, -1, 1, 5_000, YEAR_MS]


@pytest.fixture
def clocks() -> Clocks:
    return Clocks()


def set_clock(clocks: Clocks, ahead_ms: int) -> None:
    """Load the machine from its snapshot, and set its wall clock."""
    clocks.drive.machine = reloaded(clocks.drive.machine)
    clocks.ahead_ms = ahead_ms
    clocks.at(clocks.drive.machine.now_ms)


@pytest.mark.parametrize(("in_put_order", "order"), [(False, [2, 4, 3, 1]), (True, [1, 2, 3, 4])])
def test_jobs_come_in_the_order_in_which_they_were_due(
    clocks: Clocks, in_put_order: bool, order: list[int]
) -> None:
    """Those of beanstalkd come in the order of their puts."""
    clocks.drive.ask(*(put(delay_ms=ms, in_put_order=in_put_order) for ms in (6_000, 2_000, 4_000)))
    clocks.at(3_000)
    clocks.drive.one(put(in_put_order=in_put_order))
    clocks.at(8_000)
    jobs = taken(clocks.drive, limit=9)
    assert ids(jobs) == order
    assert sorted(job.due_at_ms - START_MS for job in jobs) == [2_000, 3_000, 4_000, 6_000]


def test_a_job_with_a_past_date_is_ready_and_keeps_that_date(clocks: Clocks) -> None:
    clocks.drive.ask(put(), put(at_ms=START_MS - 5), put(at_ms=START_MS - 9))
    assert [
        (job.job, job.created_at_ms, job.due_at_ms) for job in taken(clocks.drive, limit=9)
    ] == [(3, START_MS, START_MS - 9), (2, START_MS, START_MS - 5), (1, START_MS, START_MS)]


@pytest.mark.parametrize("step_ms", STEPS_MS)
@pytest.mark.parametrize("at_ms", [None, START_MS - 60_000, START_MS + 60_000])
def test_equal_times_keep_the_order_of_their_puts(
    clocks: Clocks, at_ms: int | None, step_ms: int
) -> None:
    """A step forward is also what a time without a leader looks like."""
    for ahead_ms in 0, step_ms, 0, -step_ms, 0:
        set_clock(clocks, ahead_ms)
        clocks.drive.one(put(at_ms=at_ms))
    clocks.at(70_000)
    assert ids(taken(clocks.drive, limit=9)) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("step_ms", [-5_000, -1, 1, 1_000, 5_000])
def test_waiting_workers_get_equal_dates_in_the_order_of_their_puts(
    clocks: Clocks, step_ms: int
) -> None:
    drive = clocks.drive
    for ahead_ms in 0, step_ms:
        set_clock(clocks, ahead_ms)
        drive.ask(put(at_ms=START_MS + 60_000), ReserveJobs(MAIL, wait_ms=99_000))
    jobs = []
    for now_ms in sorted({*range(50_000, 70_000, 500), 59_999, 60_001}):
        clocks.at(now_ms)
        jobs += [one.jobs[0].job for *_, one in drive.outcomes if isinstance(one, Reserved)]
    assert jobs == [1, 2]


@pytest.mark.parametrize("wrong_ms", [-YEAR_MS, YEAR_MS])
def test_a_clock_that_was_wrong_leaves_later_jobs_in_order(clocks: Clocks, wrong_ms: int) -> None:
    """Although the tube was never empty."""
    for ahead_ms in 0, wrong_ms:
        set_clock(clocks, ahead_ms)
        clocks.drive.one(put())
    set_clock(clocks, 0)
    clocks.drive.ask(put(at_ms=START_MS + 4_000), put(delay_ms=2_000), put())
    for now_ms in 3_000, 5_000:
        clocks.at(now_ms)
        clocks.drive.one(put())
    assert ids(taken(clocks.drive, limit=9)) == [1, 2, 5, 4, 6, 3, 7]


def test_retries_change_neither_the_place_nor_the_times(clocks: Clocks) -> None:
    drive = clocks.drive
    drive.ask(put(delay_ms=2_000), put(delay_ms=1_000, keep_ms=99_000))
    for number in range(4):
        clocks.at(10_000 * (number + 1))
        [job] = taken(drive)
        assert (job.job, job.created_at_ms, job.due_at_ms) == (2, START_MS, START_MS + 1_000)
        drive.ask(
            *[
                [ReleaseJob(2, job.token, delay_ms=5_000)],
                [ReleaseJob(2, job.token, error=FAILURE)],
                [FailJob(2, job.token), RetryJobs("mail")],
                [DeleteJob(2, job.token)],
            ][number]
        )
    done = reloaded(drive.machine).jobs.views.finished(2, 0)
    assert (done.created_at_ms, done.due_at_ms) == (START_MS, START_MS + 1_000)


@pytest.mark.parametrize("is_reserved", [False, True])
def test_a_job_that_is_started_early_does_not_wait_behind_later_ones(
    clocks: Clocks, is_reserved: bool
) -> None:
    drive = clocks.drive
    drive.ask(put(delay_ms=YEAR_MS, group="ann"), put(group="ann"))
    clocks.at(1)
    if is_reserved:
        drive.one(ReleaseJob(1, drive.one(ReserveJob(1)).reservation.token))
    else:
        drive.one(RetryJobs("mail", ids=(1,)))
    drive.one(put(group="ann"))
    jobs = taken(drive, limit=9)
    assert (ids(jobs), jobs[1].due_at_ms) == ([2, 1, 3], START_MS + YEAR_MS)


def test_nothing_overtakes_an_attempted_job_of_an_ordered_group(clocks: Clocks) -> None:
    drive = clocks.drive
    drive.ask(SetTube("mail", 1), put(group="ann"))
    drive.ask(ReleaseJob(1, taken(drive)[0].token, error=FAILURE), put(group="ann", at_ms=5))
    assert taken(drive) == []
    clocks.at(5_000)
    assert ids(taken(drive, limit=9)) == [1]


def test_a_retried_job_of_an_ordered_group_comes_before_one_that_was_due_later(
    clocks: Clocks,
) -> None:
    drive = clocks.drive
    drive.one(SetTube("mail", 1, failed_blocks_group=False))
    drive.ask(put(group="ann"), put(group="ann", at_ms=5))
    drive.one(FailJob(2, taken(drive)[0].token))
    drive.ask(ReleaseJob(1, taken(drive)[0].token), RetryJobs("mail"))
    assert ids(taken(drive, limit=9)) == [2]


def test_the_oldest_ready_job_is_found_behind_better_priorities_and_past_dates(
    clocks: Clocks,
) -> None:
    clocks.drive.one(put(priority=1))
    for now_ms in range(1_000, 1_040):
        clocks.at(now_ms)
        clocks.drive.one(put())
    clocks.drive.one(put(priority=1, at_ms=5))
    assert clocks.drive.machine.jobs.views.tube("mail", 2_000).oldest_ready_ms == 2_000


@pytest.mark.parametrize("delay_ms", [None, 0])
def test_a_job_waits_a_second_from_its_fourth_release_without_a_delay(
    clocks: Clocks, delay_ms: int | None
) -> None:
    """Its handler got no other job. Releases with a delay or an error do not count."""
    drive = clocks.drive
    drive.ask(put(), put())
    drive.one(ReleaseJob(1, taken(drive)[0].token, delay_ms=0, error=FAILURE))
    drive.one(ReleaseJob(1, taken(drive)[0].token, delay_ms=1))
    waits_ms = []
    for number in range(1, 6):
        clocks.at(1_000 * number)
        set_clock(clocks, 0)
        moved = drive.one(
            ReleaseJob(1, drive.one(ReserveJob(1)).reservation.token, delay_ms=delay_ms)
        )
        waits_ms.append(moved.ready_in_ms)
    assert waits_ms == [0, 0, 0, 1_000, 1_000]
    assert (seen(drive, 1).state, ids(taken(drive))) == ("delayed", [2])


@pytest.mark.parametrize(("group_limit", "expected"), [(None, 6), (1, 1)])
def test_slow_jobs_that_are_always_released_let_others_run(
    clocks: Clocks, group_limit: int | None, expected: int
) -> None:
    """A round takes longer than their wait. Only an ordered group still waits for its first job."""
    drive, reached = clocks.drive, set()
    drive.one(SetTube("mail", group_limit))
    drive.ask(*(put(group="g") for _ in range(6)))
    for number in range(1, 30):
        for job in taken(drive):
            reached.add(job.job)
            clocks.at(1_200 * number)
            drive.one(ReleaseJob(job.job, job.token))
    assert len(reached) == expected


@pytest.mark.parametrize(
    ("error", "group_limit", "is_front", "expected"),
    [
        (None, None, False, [1, 1, 2]),
        (FAILURE, None, False, [1, 1, 1]),
        (None, 1, False, [1, 1, 1]),
        (None, None, True, [1, 1, 1]),
    ],
)
def test_a_job_that_is_postponed_again_goes_behind_the_ready_ones(
    clocks: Clocks, error: Any, group_limit: int | None, is_front: bool, expected: object
) -> None:
    """Otherwise, a few thousand jobs that an old worker cannot run would starve all jobs behind them."""
    drive, reached = clocks.drive, []
    drive.ask(SetTube("mail", group_limit), put(group="g"), put(group="g"))
    for number in range(1, 4):
        clocks.at(1_000 * number)
        set_clock(clocks, 0)
        [job] = taken(drive, is_front=is_front)
        reached.append(job.job)
        drive.one(ReleaseJob(job.job, job.token, delay_ms=1, error=error))
    assert reached == expected


def test_workers_of_the_fronts_can_always_release_at_once(clocks: Clocks) -> None:
    clocks.drive.one(put())
    for _ in range(9):
        [job] = taken(clocks.drive, is_front=True)
        assert clocks.drive.one(ReleaseJob(1, job.token)).state == "ready"
